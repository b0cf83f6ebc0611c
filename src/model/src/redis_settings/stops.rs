//! Detects disruptions caused by an instance's settings: rejected writes, broken replication,
//! closed client connections.
//!
//! The same rules serve a plan, which uses the desired values and the latest INFO, and a rollout,
//! which queries the instance right before and after a change.

use std::collections::BTreeSet;

use super::value::{CLASSES, buffer_limits, bytes};
use crate::resp::{Reply, info_fields};

/// Redis's defaults, assumed when an instance's value is unknown.
const MAX_LAG_S: u64 = 10;
const PING_PERIOD_S: u64 = 10;
/// A common reply size. An output buffer limit below it closes connections immediately.
const REPLY_BYTES: u64 = 1 << 20;
const REPLICA_CLASS: usize = 1;

/// A disruption caused by an instance's settings. Variants are ordered by severity, worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SettingDisruption {
    /// Writes are rejected: fewer replicas are in sync than `min-replicas-to-write`.
    TooFewReplicas,
    /// Writes are rejected: memory use exceeds `maxmemory`, and no keys can be evicted.
    Full,
    /// Writes are rejected: the last save failed, and `stop-writes-on-bgsave-error` is set.
    FailedSave,
    /// New connections are rejected: `maxclients` is reached.
    Clients,
    /// Reads are rejected on a replica whose replication link is down.
    StaleReads,
    /// Connections with large requests or replies are closed.
    LargeClients,
    /// The primary closes replication links, because the output buffer limit is too small for a
    /// full resync.
    ReplicaBuffer,
    /// Replication links time out, because `repl-timeout` is not longer than the PING interval.
    ReplicaTimeout,
    /// Connections are closed after this many idle seconds.
    IdleClients(u64),
    /// Writes will be rejected after the next failover, which leaves one replica too few.
    WritesAfterFailover,
}

impl SettingDisruption {
    /// Whether clients get errors immediately.
    pub fn refuses_clients(self) -> bool {
        self <= Self::StaleReads
    }

    /// Returns the verb that describes this disruption in a message, in singular and plural form.
    pub fn verbs(self) -> [&'static str; 2] {
        match self {
            Self::TooFewReplicas | Self::Full | Self::FailedSave | Self::Clients | Self::StaleReads => {
                ["refuses", "refuse"]
            }
            Self::LargeClients | Self::ReplicaBuffer | Self::IdleClients(_) => ["closes", "close"],
            Self::ReplicaTimeout => ["loses", "lose"],
            Self::WritesAfterFailover => ["will refuse", "will refuse"],
        }
    }

    /// Returns the text that follows the verb: what is affected, and the cause.
    pub fn description(self) -> String {
        let text = match self {
            Self::TooFewReplicas => "all writes: fewer replicas are in sync than min-replicas-to-write requires",
            Self::Full => "writes: memory use exceeds maxmemory, and no key can be evicted",
            Self::FailedSave => "writes until a save succeeds: the last one failed (stop-writes-on-bgsave-error)",
            Self::Clients => "new clients, including cfgserver: maxclients has been reached",
            Self::StaleReads => "reads from replicas: their link to the primary is down (replica-serve-stale-data)",
            Self::LargeClients => "client connections: their requests or replies exceed a buffer limit",
            Self::ReplicaBuffer => "replication links: client-output-buffer-limit is too small for a full resync",
            Self::ReplicaTimeout => {
                "replication links repeatedly: repl-timeout must be longer than repl-ping-replica-period"
            }
            Self::IdleClients(seconds) => {
                return format!("client connections that are idle for {seconds} s (timeout)");
            }
            Self::WritesAfterFailover => {
                "all writes after a failover, until another replica is in sync (min-replicas-to-write)"
            }
        };
        text.to_owned()
    }

    /// Whether `before` already implied this disruption.
    fn follows_from(self, before: Self) -> bool {
        match (self, before) {
            (Self::IdleClients(now), Self::IdleClients(before)) => before <= now,
            _ => self == before,
        }
    }
}

/// The settings that can cause a disruption, under the names that every Redis version knows.
pub const DISRUPTIVE_SETTINGS: [&str; 15] = [
    "min-slaves-to-write",
    "min-slaves-max-lag",
    "maxmemory",
    "maxmemory-policy",
    "stop-writes-on-bgsave-error",
    "save",
    "maxclients",
    "slave-serve-stale-data",
    "client-output-buffer-limit",
    "client-query-buffer-limit",
    "proto-max-bulk-len",
    "maxmemory-clients",
    "repl-timeout",
    "repl-ping-slave-period",
    "timeout",
];

/// Returns the disruptions in `after` that `before` did not already imply.
pub fn new_disruptions(
    before: &BTreeSet<SettingDisruption>,
    after: &BTreeSet<SettingDisruption>,
) -> BTreeSet<SettingDisruption> {
    let is_new = |stop: &&SettingDisruption| !before.iter().any(|before| stop.follows_from(*before));
    after.iter().filter(is_new).copied().collect()
}

/// Returns the disruptions that an instance's settings cause. `value` looks up a setting by any of
/// its names; `info` is the instance's INFO reply.
pub fn disruptions(value: &dyn Fn(&str) -> Option<String>, info: &[u8]) -> BTreeSet<SettingDisruption> {
    let info = RawInfo(info);
    let number = |name: &str| value(name)?.parse::<u64>().ok();
    let size = |name: &str| value(name).and_then(|text| bytes(&text));
    let is_yes = |name: &str| value(name).as_deref() == Some("yes");
    let is_primary = info.field("role") != Some("slave");
    let mut found = BTreeSet::new();
    let mut note = |stop, holds: bool| {
        if holds {
            found.insert(stop);
        }
    };

    let max_lag = number("min-slaves-max-lag").unwrap_or(MAX_LAG_S);
    let min_replicas = number("min-slaves-to-write").filter(|_| is_primary && max_lag > 0).unwrap_or(0);
    let replicas = info.replicas(max_lag);
    note(SettingDisruption::TooFewReplicas, replicas < min_replicas);
    note(SettingDisruption::WritesAfterFailover, min_replicas > 0 && replicas == min_replicas);

    let limit = size("maxmemory").unwrap_or(0);
    let used = info.number("used_memory").saturating_sub(info.number("mem_not_counted_for_evict"));
    let policy = value("maxmemory-policy").unwrap_or_default();
    let may_delete = match policy.as_str() {
        "noeviction" => false,
        policy => !policy.starts_with("volatile") || info.has_expiring_keys(),
    };
    note(SettingDisruption::Full, is_primary && limit > 0 && used > limit && !may_delete);

    let saves = value("save").is_some_and(|points| !points.is_empty());
    let has_failed = info.field("rdb_last_bgsave_status") == Some("err");
    note(SettingDisruption::FailedSave, is_primary && has_failed && saves && is_yes("stop-writes-on-bgsave-error"));

    let connections = info.number("connected_clients") + info.number("connected_slaves");
    note(SettingDisruption::Clients, number("maxclients").is_some_and(|most| most <= connections));
    let is_cut_off = !is_primary && info.field("master_link_status") == Some("down");
    note(SettingDisruption::StaleReads, is_cut_off && value("slave-serve-stale-data").as_deref() == Some("no"));

    let limits = value("client-output-buffer-limit").and_then(|text| buffer_limits(&text));
    let is_small = |class: usize| {
        let limits = limits.as_ref().and_then(|limits| limits.get(&class));
        limits.is_some_and(|[hard, soft, _]| [hard, soft].into_iter().any(|limit| (1..REPLY_BYTES).contains(limit)))
    };
    let largest_request = info.number("client_recent_max_input_buffer");
    let is_exceeded = |name| size(name).is_some_and(|limit| (1..=largest_request).contains(&limit));
    let of_clients = size("maxmemory-clients").unwrap_or(0);
    let has_large_clients = (0..CLASSES.len()).any(|class| class != REPLICA_CLASS && is_small(class))
        || is_exceeded("client-query-buffer-limit")
        || is_exceeded("proto-max-bulk-len")
        || (1..=info.number("mem_clients_normal")).contains(&of_clients);
    note(SettingDisruption::LargeClients, has_large_clients);
    note(SettingDisruption::ReplicaBuffer, is_small(REPLICA_CLASS));

    let period = number("repl-ping-slave-period").unwrap_or(PING_PERIOD_S);
    let replicates = !is_primary || info.number("connected_slaves") > 0;
    let is_short = number("repl-timeout").is_some_and(|timeout| timeout <= period);
    note(SettingDisruption::ReplicaTimeout, replicates && is_short);
    if let Some(seconds @ 1..) = number("timeout") {
        note(SettingDisruption::IdleClients(seconds), true);
    }
    found
}

/// Returns a synthetic INFO reply for the primary of a new group whose replicas are all in sync.
pub fn info_of_new_group(replicas: usize) -> String {
    let lines = (0..replicas).map(|number| format!("slave{number}:state=online,lag=0\r\n"));
    format!("role:master\r\nconnected_slaves:{replicas}\r\n{}", lines.collect::<String>())
}

/// The raw text of an INFO reply.
#[derive(Clone, Copy)]
struct RawInfo<'a>(&'a [u8]);

impl<'a> RawInfo<'a> {
    fn lines(self) -> impl Iterator<Item = (&'a str, &'a str)> {
        info_fields(self.0).map(|(field, value)| (field, value.trim_end()))
    }

    fn field(self, name: &str) -> Option<&'a str> {
        self.lines().find(|(field, _)| *field == name).map(|(_, value)| value)
    }

    /// Returns a numeric field, or 0 if it is missing.
    fn number(self, name: &str) -> u64 {
        self.field(name).and_then(|value| value.parse().ok()).unwrap_or(0)
    }

    /// The replicas that `min-replicas-to-write` counts.
    fn replicas(self, max_lag: u64) -> u64 {
        let is_good = |(field, value): &(&str, &str)| {
            let part = |name: &str| value.split(',').find_map(|part| part.strip_prefix(name));
            let number = field.strip_prefix("slave").map(str::parse::<u32>);
            matches!(number, Some(Ok(_)))
                && part("state=") == Some("online")
                && part("lag=").and_then(|lag| lag.parse::<u64>().ok()).is_some_and(|lag| lag <= max_lag)
        };
        self.lines().filter(is_good).count() as u64
    }

    fn has_expiring_keys(self) -> bool {
        let mut databases = self.lines().filter(|(field, _)| field.starts_with("db"));
        databases.any(|(_, value)| value.split(',').any(|part| part.starts_with("expires=") && part != "expires=0"))
    }
}

/// Returns the current disruptions, given the replies to INFO and to `CONFIG GET` for each of
/// [`DISRUPTIVE_SETTINGS`].
pub fn disruptions_from_replies(replies: &[Reply]) -> BTreeSet<SettingDisruption> {
    let Some((Reply::Bulk(info), settings)) = replies.split_first() else {
        return BTreeSet::new();
    };
    let value = |name: &str| {
        let place = DISRUPTIVE_SETTINGS.iter().position(|known| *known == name)?;
        match settings.get(place)? {
            Reply::Array(pair) => pair.get(1)?.as_text().map(str::to_owned),
            _ => None,
        }
    };
    disruptions(&value, info)
}

#[cfg(test)]
mod tests {
    use super::*;

    const PRIMARY: &str = "role:master\r\nconnected_clients:30\r\nconnected_slaves:1\r\nused_memory:2000000\r\n\
                           rdb_last_bgsave_status:err\r\nslave0:ip=10.0.0.2,port=1,state=online,offset=7,lag=1\r\n\
                           slave1:ip=10.0.0.3,port=1,state=wait_bgsave,offset=0,lag=0\r\ndb0:keys=5,expires=0,avg_ttl=0\r\n";
    const REPLICA: &str = "role:slave\r\nmaster_link_status:down\r\nconnected_clients:3\r\n";

    fn found(info: &str, settings: &[(&str, &str)]) -> Vec<SettingDisruption> {
        let value = |name: &str| {
            let setting = settings.iter().find(|(known, _)| *known == name);
            setting.map(|(_, value)| (*value).to_owned())
        };
        disruptions(&value, info.as_bytes()).into_iter().collect()
    }

    #[test]
    fn each_setting_stops_what_it_stops_in_redis() {
        for (info, settings, stop) in [
            (PRIMARY, &[("min-slaves-to-write", "2")][..], SettingDisruption::TooFewReplicas),
            (PRIMARY, &[("min-slaves-to-write", "1")], SettingDisruption::WritesAfterFailover),
            (PRIMARY, &[("maxmemory", "1000000"), ("maxmemory-policy", "noeviction")], SettingDisruption::Full),
            (PRIMARY, &[("maxmemory", "1000000"), ("maxmemory-policy", "volatile-lru")], SettingDisruption::Full),
            (PRIMARY, &[("stop-writes-on-bgsave-error", "yes"), ("save", "60 1")], SettingDisruption::FailedSave),
            (PRIMARY, &[("maxclients", "31")], SettingDisruption::Clients),
            (REPLICA, &[("slave-serve-stale-data", "no")], SettingDisruption::StaleReads),
            (PRIMARY, &[("client-output-buffer-limit", "normal 1kb 0 0")], SettingDisruption::LargeClients),
            (PRIMARY, &[("client-output-buffer-limit", "replica 0 64kb 1")], SettingDisruption::ReplicaBuffer),
            (PRIMARY, &[("repl-timeout", "5")], SettingDisruption::ReplicaTimeout),
            (REPLICA, &[("repl-timeout", "3"), ("repl-ping-slave-period", "3")], SettingDisruption::ReplicaTimeout),
            (PRIMARY, &[("timeout", "5")], SettingDisruption::IdleClients(5)),
        ] {
            assert_eq!(found(info, settings), [stop], "{settings:?}");
        }
    }

    #[test]
    fn usual_settings_stop_nothing() {
        for (info, settings) in [
            (PRIMARY, &[("min-slaves-to-write", "3"), ("min-slaves-max-lag", "0")][..]),
            (PRIMARY, &[("maxmemory", "1000000"), ("maxmemory-policy", "allkeys-lru")]),
            (PRIMARY, &[("maxmemory", "0"), ("maxmemory-policy", "noeviction")]),
            (PRIMARY, &[("stop-writes-on-bgsave-error", "yes"), ("save", "")]),
            (PRIMARY, &[("maxclients", "10000"), ("timeout", "0"), ("repl-timeout", "60")]),
            (PRIMARY, &[("client-output-buffer-limit", "normal 0 0 0 slave 268435456 67108864 60")]),
            (REPLICA, &[("min-slaves-to-write", "1"), ("slave-serve-stale-data", "yes")]),
        ] {
            assert_eq!(found(info, settings), [], "{settings:?}");
        }
    }

    #[test]
    fn only_what_a_change_begins_to_stop_counts() {
        let before = BTreeSet::from([SettingDisruption::Full, SettingDisruption::IdleClients(300)]);
        let after =
            BTreeSet::from([SettingDisruption::Full, SettingDisruption::IdleClients(5), SettingDisruption::Clients]);
        assert_eq!(
            new_disruptions(&before, &after),
            BTreeSet::from([SettingDisruption::Clients, SettingDisruption::IdleClients(5)])
        );
        assert_eq!(new_disruptions(&after, &before), BTreeSet::new(), "idle clients may stay for longer");
    }
}
