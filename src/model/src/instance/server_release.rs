//! Releases of Redis and Valkey: which commands they have, and whose data they can load.

use std::fmt;

/// The release of an instance, as INFO reports it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServerRelease {
    product: Product,
    /// Such as `7.0.15`; empty when unknown.
    version: String,
}

/// Products with their own version numbers and RDB formats. Others pass for Redis: Dragonfly reports the
/// release that it is compatible with, and KeyDB its own number, such as 6.3.4.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Product {
    #[default]
    Redis,
    Valkey,
}

/// The command set used for atomic slot migration. Both nodes must support the same one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AtomicMigrationProtocol {
    /// `CLUSTER MIGRATION`, sent to the destination node.
    Redis,
    /// `CLUSTER MIGRATESLOTS`, sent to the source node.
    Valkey,
}

type MajorMinor = (u32, u32);

/// RDB versions (`RDB_VERSION`), each with the first Redis release that writes it, newest first.
const REDIS_FILES: [(MajorMinor, u32); 9] = [
    ((8, 8), 14),
    ((8, 6), 13),
    ((7, 4), 12),
    ((7, 2), 11),
    ((7, 0), 10),
    ((5, 0), 9),
    ((4, 0), 8),
    ((3, 2), 7),
    ((0, 0), 6),
];
/// RDB versions of Valkey, which forked from Redis 7.2, in the same form.
const VALKEY_FILES: [(MajorMinor, u32); 4] = [((10, 0), 82), ((9, 2), 81), ((9, 0), 80), ((0, 0), 11)];
/// The last RDB version that Redis and Valkey share.
const SHARED_FILES: u32 = 11;
/// The first of Valkey's own RDB versions.
const VALKEYS_FIRST_FILES: u32 = 80;

impl ServerRelease {
    /// A release of Redis, from `redis_version`.
    pub fn redis(version: impl Into<String>) -> Self {
        Self { product: Product::Redis, version: version.into() }
    }

    /// A release of Valkey, from `valkey_version`. Its `redis_version` is 7.2.4 in every release.
    pub fn valkey(version: impl Into<String>) -> Self {
        Self { product: Product::Valkey, version: version.into() }
    }

    /// The version without the name of the product; empty when unknown.
    pub fn version(&self) -> &str {
        &self.version
    }

    /// Returns the version for an instance table: the bare number for Redis, with the product name
    /// for Valkey. Empty if unknown.
    pub fn label(&self) -> String {
        match self.product {
            Product::Valkey if !self.version.is_empty() => self.to_string(),
            Product::Redis | Product::Valkey => self.version.clone(),
        }
    }

    /// Whether the instance supports `CLIENT PAUSE WRITE` and `FAILOVER`.
    pub fn supports_write_pause(&self) -> bool {
        self.product == Product::Valkey || self.numbers().unwrap_or_default() >= (6, 2)
    }

    /// Whether the process aborts if it replays an `XCLAIM` of its append-only file while writes are paused. Each `XREADGROUP` leaves one.
    pub(crate) fn crashes_in_paused_replay(&self) -> bool {
        !self.is_at_least((7, 0), (0, 0))
    }

    /// Whether the append-only file is a folder, with a base file of its own.
    pub(crate) fn has_aof_base_file(&self) -> bool {
        self.is_at_least((7, 0), (0, 0))
    }

    /// Whether `min-replicas-to-write` also stops scripts from writing: since Redis 6.2.7. There is no Redis 6.3: that is KeyDB, whose
    /// scripts ignore the setting.
    pub fn applies_minimum_to_scripts(&self) -> bool {
        self.is_at_least((7, 0), (0, 0)) || self.patch_of_redis_6_2().is_some_and(|patch| patch >= 7)
    }

    /// Whether a Redis Cluster node can be elected immediately after its shard's previous election.
    pub fn has_no_election_cooldown(&self) -> bool {
        self.product == Product::Valkey && self.numbers().unwrap_or_default() >= (9, 0)
    }

    /// Whether a Redis Cluster primary that has handed over keeps its clients paused for ten seconds.
    pub fn stays_paused_after_switchover(&self) -> bool {
        self.patch_of_redis_6_2().is_some_and(|patch| patch < 8)
    }

    fn patch_of_redis_6_2(&self) -> Option<u32> {
        if self.product != Product::Redis {
            return None;
        }
        self.version.strip_prefix("6.2.")?.parse().ok()
    }

    /// Returns the release's protocol for atomic slot migration, if it has one.
    pub fn atomic_migration_protocol(&self) -> Option<AtomicMigrationProtocol> {
        let way = match self.product {
            Product::Redis => AtomicMigrationProtocol::Redis,
            Product::Valkey => AtomicMigrationProtocol::Valkey,
        };
        self.is_at_least((8, 4), (9, 0)).then_some(way)
    }

    /// Whether a primary waits for its replicas in each `CLUSTER SETSLOT`.
    pub fn replicates_setslot(&self) -> bool {
        self.product == Product::Valkey && self.is_at_least((0, 0), (8, 0))
    }

    /// Whether the instance has `CLUSTER SLOT-STATS`.
    pub fn has_slot_stats(&self) -> bool {
        self.is_at_least((8, 2), (8, 0))
    }

    /// Whether the fields of a hash can have a time to live.
    pub fn has_field_expiry(&self) -> bool {
        self.is_at_least((7, 4), (9, 0))
    }

    /// Whether the instance has `CLIENT NO-TOUCH`.
    pub fn has_no_touch(&self) -> bool {
        self.is_at_least((7, 2), (0, 0))
    }

    /// Whether `EXPIRE` with a time in the past raises the event `expired`, not `del`.
    pub fn reports_past_times_as_expiry(&self) -> bool {
        self.product == Product::Valkey
    }

    /// Whether the expiry of a hash's last field is replicated with a deletion of the key.
    pub fn deletes_expired_hashes_explicitly(&self) -> bool {
        self.product == Product::Valkey
    }

    /// Whether `HINCRBY` is replicated as its result once a field of the hash has a time to live.
    pub fn replicates_increments_of_expiring_fields_as_values(&self) -> bool {
        self.product == Product::Valkey && self.has_field_expiry()
    }

    pub fn has_functions(&self) -> bool {
        self.is_at_least((7, 0), (0, 0))
    }

    /// Whether a replica knows which slots of its primary are open.
    pub fn replicates_open_slots(&self) -> bool {
        self.product == Product::Valkey && self.numbers().unwrap_or_default() >= (8, 0)
    }

    fn is_at_least(&self, redis: MajorMinor, valkey: MajorMinor) -> bool {
        self.numbers().unwrap_or_default() >= if self.product == Product::Redis { redis } else { valkey }
    }

    /// Whether the instance disconnects its replicas when it becomes a replica itself.
    pub fn disconnects_replicas_on_demotion(&self) -> bool {
        self.product == Product::Redis && self.numbers().unwrap_or_default() < (7, 0)
    }

    /// Whether this release can load any dataset that `other` can hold. True if either release is
    /// unknown.
    ///
    /// Valkey 9 sends older instances an older RDB format, but refuses to if a hash field has an
    /// expiry.
    pub fn can_load_data_of(&self, other: &Self) -> bool {
        let (Some(own), Some(others)) = (self.data_files(), other.data_files()) else {
            return true;
        };
        let is_foreign = self.product == Product::Valkey && other.product == Product::Redis && others.0 > SHARED_FILES;
        own >= others && !is_foreign
    }

    /// Whether this release can load an RDB file of this version (`RDB_VERSION`). True if the
    /// release is unknown.
    pub fn can_load_rdb(&self, version: u32) -> bool {
        let Some((own, unknown_numbers)) = self.data_files() else {
            return true;
        };
        let is_valkeys = version >= VALKEYS_FIRST_FILES;
        let is_foreign = match self.product {
            Product::Redis => is_valkeys,
            Product::Valkey => version > SHARED_FILES && !is_valkeys,
        };
        !is_foreign && (own >= version || unknown_numbers != MajorMinor::default())
    }

    /// Whether this release can be a replica of `primary`. An older release of the same product may
    /// load the data yet lack commands that the primary sends, and would then diverge silently.
    pub fn can_replicate_from(&self, primary: &Self) -> bool {
        let is_older = match (self.numbers(), primary.numbers()) {
            (Some(own), Some(primarys)) => self.product == primary.product && own < primarys,
            _ => false,
        };
        self.can_load_data_of(primary) && !is_older
    }

    /// Whether both are the same product, and differ at most in their patch level.
    pub fn is_of_series(&self, other: &Self) -> bool {
        self.product == other.product && self.numbers() == other.numbers()
    }

    /// Formats this release for display next to `other`, omitting the product name if it is the
    /// same.
    pub fn label_next_to(&self, other: &Self) -> String {
        if self.product == other.product && !self.version.is_empty() { self.version.clone() } else { self.to_string() }
    }

    /// `(7, 0)` for `7.0.15`.
    fn numbers(&self) -> Option<MajorMinor> {
        let mut parts = self.version.split('.').map_while(|part| part.parse::<u32>().ok());
        Some((parts.next()?, parts.next().unwrap_or(0)))
    }

    /// Returns the RDB version that this release writes. A release newer than the table may write a
    /// newer format, so its own numbers are returned as a tie-breaker that ranks it above all
    /// earlier ones.
    fn data_files(&self) -> Option<(u32, MajorMinor)> {
        let files = match self.product {
            Product::Redis => &REDIS_FILES[..],
            Product::Valkey => &VALKEY_FILES,
        };
        let numbers = self.numbers()?;
        let (first, version) = files.iter().find(|(first, _)| *first <= numbers)?;
        let is_unknown = files.first().is_some_and(|(newest, _)| newest == first) && numbers > *first;
        Some((*version, if is_unknown { numbers } else { MajorMinor::default() }))
    }
}

impl fmt::Display for ServerRelease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let product = match self.product {
            Product::Redis => "Redis",
            Product::Valkey => "Valkey",
        };
        let version = Some(self.version.as_str()).filter(|version| !version.is_empty());
        write!(f, "{product} {}", version.unwrap_or("of an unknown release"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn release(text: &str) -> ServerRelease {
        match text.strip_prefix('v') {
            Some(version) => ServerRelease::valkey(version),
            None => ServerRelease::redis(text),
        }
    }

    /// As real servers do it: a replica of the first release that copies a primary of the second one, with every kind of data.
    #[test]
    fn older_data_can_be_loaded_and_newer_data_only_up_to_the_same_file_version() {
        let can_load = |replica: &str, primary: &str| release(replica).can_load_data_of(&release(primary));
        let all = ["6.2.14", "7.0.15", "8.2.3", "v8.1.8", "v9.1.2"];
        let loaded: Vec<String> = all
            .iter()
            .map(|replica| all.iter().map(|primary| if can_load(replica, primary) { '+' } else { '-' }).collect())
            .collect();
        assert_eq!(loaded, ["+----", "++---", "++++-", "++-+-", "++-++"]);
        for (replica, primary) in [("5.0.14", "6.2.14"), ("7.4.0", "8.4.0"), ("v7.2.9", "v8.1.4"), ("7.2.4", "v8.1.4")]
        {
            assert!(can_load(replica, primary), "{replica} {primary}");
        }
        for (replica, primary) in
            [("4.0.14", "5.0.14"), ("8.4.0", "8.6.0"), ("8.6.2", "8.8.0"), ("v9.1.2", "v9.2.0"), ("v8.0.1", "7.4.0")]
        {
            assert!(!can_load(replica, primary), "{replica} {primary}");
        }
        assert!(can_load("", "8.6.0") && can_load("6.2.14", ""), "nothing is known");
    }

    /// A replica that copies data which it cannot load loses its own.
    #[test]
    fn a_release_that_the_table_does_not_know_counts_as_newer_than_all_before_it() {
        let can_load = |replica: &str, primary: &str| release(replica).can_load_data_of(&release(primary));
        for (older, newer) in [("8.8.0", "8.10.1"), ("8.10.1", "9.0.0"), ("7.0.15", "9.0.0"), ("v10.0.1", "v10.1.0")] {
            assert!(!can_load(older, newer) && can_load(newer, older), "{older} {newer}");
        }
        assert!(can_load("9.0.0", "9.0.3"), "patches do not matter");
        assert!(can_load("9.0.0", "v8.1.8"));
    }

    #[test]
    fn a_data_file_is_loaded_by_its_version() {
        let newest = |text: &str| (0..100).filter(|version| release(text).can_load_rdb(*version)).max();
        assert_eq!(["7.0.15", "8.6.2", "8.8.0"].map(newest), [Some(10), Some(13), Some(14)]);
        assert_eq!(["v8.1.8", "v9.1.2"].map(newest), [Some(11), Some(80)]);
        assert!(!release("v9.1.2").can_load_rdb(12), "Valkey loads no files of later Redis releases");
        assert!(release("").can_load_rdb(99) && release("9.0.0").can_load_rdb(15), "not known");
    }

    #[test]
    fn an_older_release_of_the_same_product_does_not_follow_a_newer_one() {
        let can_follow = |replica: &str, primary: &str| release(replica).can_replicate_from(&release(primary));
        assert!(can_follow("7.0.2", "7.0.15"), "patches do not matter");
        assert!(!can_follow("6.0.16", "6.2.14"), "it lacks commands, though it can load the data");
        assert!(!can_follow("v8.0.1", "v8.1.4"));
        assert!(can_follow("v8.1.4", "7.2.4") && can_follow("8.2.3", "v8.1.8"), "other numbers");
    }

    #[test]
    fn writes_are_held_back_from_redis_6_2_on_and_by_every_valkey() {
        for (text, pauses) in [
            ("6.0.16", false),
            ("6.2.0", true),
            ("7.0.15", true),
            ("10.0", true),
            ("v7.2.5", true),
            ("", false),
            ("x", false),
        ] {
            assert_eq!(release(text).supports_write_pause(), pauses, "{text}");
        }
    }

    #[test]
    fn scripts_ignore_the_minimum_of_replicas_before_redis_6_2_7_and_on_keydb() {
        for (text, applies) in
            [("6.0.20", false), ("6.2.6", false), ("6.2.7", true), ("6.3.4", false), ("7.0.0", true), ("v7.2.5", true)]
        {
            assert_eq!(release(text).applies_minimum_to_scripts(), applies, "{text}");
        }
    }

    #[test]
    fn the_product_is_named_once() {
        let (newer, older) = (release("v9.0.1"), release("v8.1.4"));
        assert_eq!(format!("{older}, {}", newer.label_next_to(&older)), "Valkey 8.1.4, 9.0.1");
        assert_eq!(newer.label_next_to(&release("7.0.15")), "Valkey 9.0.1");
        assert_eq!([newer.label(), release("7.0.15").label(), release("").label()], ["Valkey 9.0.1", "7.0.15", ""]);
        assert_eq!(release("").label_next_to(&release("7.0.15")), "Redis of an unknown release");
    }
}
