//! One instance: its process, its role, its data.

use std::collections::BTreeMap;

use cfgserver_model::{Address, NodeId, RunId};
use cfgserver_redis::RedisReply;

use super::{Index, Keeping, Minimum, Position};

/// An instance.
#[derive(Clone, Debug)]
pub(crate) struct Server {
    pub(crate) name: String,
    pub(crate) address: Address,
    /// The address at which it began.
    pub(crate) first_address: Address,
    /// The name that it announces, and by which its replicas follow it.
    pub(crate) host: Option<String>,
    /// An unrelated server has taken the address, and still has its own data.
    pub(crate) is_stranger: bool,
    pub(crate) files: Files,
    /// A process has been started with the data that it has now.
    pub(crate) has_run: bool,
    /// The group whose data it is meant to hold; `None`: a stranger at a reused address.
    pub(crate) home: Option<usize>,
    pub(crate) version: &'static str,
    pub(crate) host_up: bool,
    pub(crate) running: bool,
    /// Since when its parent, `cfgserver run`, has been asking for its role.
    pub(crate) asks_since: Option<u64>,
    /// Counts its processes.
    pub(crate) starts: u32,
    pub(crate) started_at: u64,
    /// When its last process ended.
    pub(crate) stopped_at: u64,
    /// The end of the data that it had then.
    pub(crate) stopped_with: Position,
    /// An operator has cut the last writes from its append-only file, to get back the keys that they had deleted.
    pub(crate) is_repaired: bool,
    pub(crate) hung_until: u64,
    pub(crate) loading_until: u64,
    pub(crate) paused_until: u64,
    /// FAILOVER: to whom, and until when it waits for that one.
    pub(crate) failing_over: Option<(Address, u64)>,
    pub(crate) priority: u32,
    pub(crate) follows: Option<Address>,
    /// What its configuration file says.
    pub(crate) saved_follows: Option<Address>,
    /// When an order of cfgserver made it follow, if that is why it does.
    pub(crate) ordered_to_follow_at: Option<u64>,
    /// It is a primary because somebody said so, and not cfgserver.
    pub(crate) promoted_by_hand: bool,
    pub(crate) replica: Replica,
    /// Raised with each change of its replication: what was planned before is void.
    pub(crate) generation: u32,
    /// Since when it has not had the link that it should have.
    pub(crate) link_lost_at: Option<u64>,
    /// When this process last lost a link that was up, as INFO shows it. A promotion clears it.
    pub(crate) disconnected_at: Option<u64>,
    pub(crate) lag_ms: u64,
    pub(crate) sync_ms: u64,
    pub(crate) load_ms: u64,
    /// Its data is in an append-only file, which knows nothing of streams.
    pub(crate) appends: bool,
    /// It has save points. Without them and an append-only file, it persists nothing.
    pub(crate) saves: bool,
    /// How long after a snapshot its save point is due, if that happens within a run.
    pub(crate) save_every_ms: Option<u64>,
    /// The snapshot that this process has last loaded or written: its end, its keys, and when.
    pub(super) snapshot: Position,
    pub(super) saved_keys: u64,
    pub(super) saved_at: u64,
    /// The offset of that snapshot, if a save point or a shutdown has written it. No crash leaves an older file.
    pub(super) saved_offset: u64,
    /// `repl-diskless-sync yes` with the default delay: a full resync begins some seconds after a replica has asked for it.
    pub(crate) delays_full_sync: bool,
    /// The source whose delay it waits for.
    pub(super) awaits_copy_from: Option<Index>,
    /// The stream and the offset of the snapshot that its last full sync left on its disk.
    pub(crate) last_full_sync: Option<(u32, u64)>,
    /// This process has been a replica with a complete copy.
    pub(crate) was_in_sync: bool,
    /// Its data was replaced by a full sync since it was last made a master.
    pub(crate) was_overwritten: bool,
    /// See [`Fleet::in_sync_at`](super::Fleet::in_sync_at).
    pub(super) in_sync_at: u64,
    /// When a process at this address last lost its link as a replica.
    pub(crate) replicated_until: u64,
    /// This process has loaded a file, or written one with a full copy.
    pub(crate) found_file: bool,
    /// Which stream it has, and how much of it; while a link is up it has more.
    pub(crate) lineage: u32,
    pub(crate) second_lineage: Option<u32>,
    /// The stream of the file that this process started with. The file stays as it is while it is being loaded.
    pub(crate) loaded_lineage: u32,
    /// It keeps a part of its stream for replicas. The first replica of a primary without one gets a new stream.
    pub(crate) has_backlog: bool,
    pub(crate) second_offset: u64,
    pub(crate) offset: u64,
    /// How many keys it loaded last, and how many its clients have changed since its last snapshot.
    pub(crate) loaded_keys: u64,
    pub(crate) changes: u64,
    /// It does not know its place in the stream any more, only its data.
    pub(crate) place_lost: bool,
    /// What it wrote as a primary, and when.
    pub(crate) written: Vec<(u64, u64)>,
    pub(crate) conns: BTreeMap<u64, Conn>,
    /// It has no configuration file: CONFIG REWRITE fails.
    pub(crate) no_config_file: bool,
    /// CONFIG is renamed.
    pub(crate) no_config_command: bool,
    /// CLIENT PAUSE is forbidden.
    pub(crate) no_pause_command: bool,
    /// It is no instance, but a keeper.
    pub(crate) keeps: Option<Keeping>,
    /// What CONFIG SET has changed.
    pub(crate) settings: BTreeMap<String, String>,
    /// Its `min-replicas-to-write` in memory, and in its configuration file.
    pub(crate) minimum: Minimum,
    pub(crate) saved_minimum: Minimum,
    /// The calls of `CONFIG REWRITE` to this process, and whether the last one was not from a node.
    pub(crate) rewrites: u64,
    pub(crate) was_rewritten_by_others: bool,
    /// The calls of `FLUSHALL` that have deleted single keys.
    pub(super) flushes: u64,
    /// This process has been a master from its start.
    pub(crate) started_as_primary: bool,
    /// After a power cut: the moment up to which its files have the writes.
    pub(crate) saved_until: Option<u64>,
    /// The replicas that have closed their connections where it could not notice, each with its last acknowledgement.
    pub(super) lost_acks: Vec<(Index, u64)>,
}

/// Where an instance has its configuration and its data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Files {
    pub(crate) config_file: String,
    pub(crate) dir: String,
}

impl Files {
    /// The paths with which every member begins.
    pub(crate) fn packaged() -> Self {
        Self::of("redis")
    }

    pub(crate) fn of(application: &str) -> Self {
        Self { config_file: format!("/etc/{application}/redis.conf"), dir: format!("/var/lib/{application}") }
    }
}

/// Its link to the instance that it follows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Replica {
    /// None, and the next attempt is planned.
    Down,
    /// A full copy is being sent to it.
    Transfer { from: Index },
    /// The copy is loaded; what it had is gone.
    Loading { from: Index, copy: Copied },
    /// Streaming. Stalled: nothing has come since then, and nobody has noticed.
    Up { from: Index, stalled: Option<u64> },
}

/// What an instance had when it was copied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Copied {
    /// Which of its processes had it.
    pub(crate) starts: u32,
    pub(crate) home: Option<usize>,
    pub(crate) lineage: u32,
    pub(crate) offset: u64,
}

/// A connection, as the instance knows it.
#[derive(Clone, Debug)]
pub(crate) struct Conn {
    pub(crate) owner: Owner,
    /// Set by CLIENT SETNAME.
    pub(crate) name: Option<String>,
    /// Bytes of it were lost on the way: nothing that comes after them is read.
    pub(crate) dead: bool,
    /// Requests that it has not read yet, and whether the other side has closed it after them.
    pub(crate) on_the_way: u32,
    pub(crate) is_left: bool,
    /// Set by `CLIENT TRACKING ON`, and by `SUBSCRIBE`. Messages about changed keys need both.
    pub(super) is_tracking: bool,
    pub(super) is_subscribed: bool,
    /// The messages that come before its next reply.
    pub(super) messages: Vec<RedisReply>,
}

impl Conn {
    pub(crate) const fn new(owner: Owner) -> Self {
        Self {
            owner,
            name: None,
            dead: false,
            on_the_way: 0,
            is_left: false,
            is_tracking: false,
            is_subscribed: false,
            messages: Vec::new(),
        }
    }
}

/// Whose connection it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Owner {
    pub(crate) node: NodeId,
    pub(crate) life: u32,
}

impl Server {
    pub(crate) fn new(name: String, address: Address, home: Option<usize>, lineage: u32) -> Self {
        Self {
            name,
            address,
            first_address: address,
            host: None,
            is_stranger: false,
            files: Files::packaged(),
            has_run: true,
            home,
            version: "7.0.15",
            host_up: true,
            running: true,
            asks_since: None,
            starts: 1,
            started_at: 0,
            stopped_at: 0,
            stopped_with: (lineage, 0),
            is_repaired: false,
            found_file: true,
            hung_until: 0,
            loading_until: 0,
            paused_until: 0,
            failing_over: None,
            priority: 100,
            follows: None,
            saved_follows: None,
            ordered_to_follow_at: None,
            promoted_by_hand: false,
            replica: Replica::Down,
            generation: 0,
            link_lost_at: None,
            disconnected_at: None,
            lag_ms: 1,
            sync_ms: 200,
            load_ms: 20,
            appends: false,
            saves: true,
            save_every_ms: None,
            snapshot: (lineage, 0),
            saved_keys: 0,
            saved_at: 0,
            saved_offset: 0,
            delays_full_sync: false,
            awaits_copy_from: None,
            last_full_sync: None,
            was_in_sync: true,
            was_overwritten: false,
            in_sync_at: 0,
            replicated_until: 0,
            lineage,
            second_lineage: None,
            loaded_lineage: lineage,
            has_backlog: true,
            second_offset: 0,
            offset: 0,
            loaded_keys: 0,
            changes: 0,
            place_lost: false,
            written: Vec::new(),
            conns: BTreeMap::new(),
            no_config_file: false,
            no_config_command: false,
            no_pause_command: false,
            keeps: None,
            settings: BTreeMap::new(),
            minimum: Minimum::default(),
            saved_minimum: Minimum::default(),
            rewrites: 0,
            was_rewritten_by_others: false,
            flushes: 0,
            started_as_primary: false,
            saved_until: None,
            lost_acks: Vec::new(),
        }
    }

    /// The run id of the process that runs, or ran last.
    pub(crate) fn run_id(&self) -> RunId {
        self.run_id_of(self.starts)
    }

    /// The run id of its process with this number.
    pub(crate) fn run_id_of(&self, start: u32) -> RunId {
        let ip = match self.first_address.ip {
            std::net::IpAddr::V4(ip) => u32::from(ip),
            std::net::IpAddr::V6(_) => 0,
        };
        RunId::new(format!("{ip:08x}{:08x}{start:024x}", self.address.port))
    }

    /// The value of `config_file` in INFO.
    pub(crate) fn config_file(&self) -> &str {
        if self.no_config_file { "" } else { &self.files.config_file }
    }

    /// It takes connections and answers, sooner or later.
    pub(crate) fn alive(&self) -> bool {
        self.running && self.host_up
    }

    pub(crate) fn hung(&self, now: u64) -> bool {
        self.hung_until > now
    }

    /// CLIENT PAUSE with WRITE, and FAILOVER, exist since Redis 6.2.
    pub(crate) fn pauses_writes(&self) -> bool {
        !["2", "6.0"].iter().any(|old| self.version.starts_with(old))
    }

    /// Users exist since Redis 6.
    pub(crate) fn has_users(&self) -> bool {
        !self.version.starts_with('2')
    }

    /// PING is answered with LOADING.
    pub(crate) fn loading(&self, now: u64) -> bool {
        self.loading_until > now || matches!(self.replica, Replica::Loading { .. })
    }

    /// Whether INFO of a restarted master shows where its data comes from.
    pub(crate) fn shows_origin(&self) -> bool {
        self.version.starts_with('7') && !self.appends
    }

    /// `CONFIG REWRITE`. Returns whether it has a file to write.
    pub(crate) fn rewrite_config(&mut self) -> bool {
        self.rewrites += 1;
        if !self.no_config_file {
            (self.saved_follows, self.saved_minimum) = (self.follows, self.minimum);
        }
        !self.no_config_file
    }

    /// It has loaded or written a snapshot, and counts changes from there.
    pub(super) const fn note_snapshot(&mut self, end: Position, keys: u64, now: u64) {
        (self.snapshot, self.saved_keys, self.saved_at) = (end, keys, now);
        (self.saved_offset, self.changes) = (0, 0);
    }

    pub(crate) fn syncs_always(&self) -> bool {
        self.appends && self.settings.get("appendfsync").is_some_and(|value| value == "always")
    }

    pub(crate) fn persists(&self) -> bool {
        self.appends || self.saves
    }

    /// It is a master that answers.
    pub(crate) fn serves(&self, now: u64) -> bool {
        self.running && self.is_primary() && !self.loading(now)
    }

    pub(crate) fn is_primary(&self) -> bool {
        self.follows.is_none()
    }

    /// A full copy is on its way to it.
    pub(crate) fn syncing(&self) -> bool {
        matches!(self.replica, Replica::Transfer { .. } | Replica::Loading { .. })
    }

    pub(crate) fn link_up(&self) -> bool {
        matches!(self.replica, Replica::Up { .. })
    }
}
