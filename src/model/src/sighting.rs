//! What one node currently sees of an instance: volatile and local, never in the log.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{
    Address, Age, Aof, AtomicWay, Epoch, GroupId, HostName, Instant, Lineage, Loaded, RunId, ServerRelease,
    StreamHistory, WriteRefusal,
};

/// The verdict of one node about an instance (Sentinel's SDOWN).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Verdict {
    /// Not judged yet.
    #[default]
    Unknown,
    /// Replies acceptably.
    Up,
    /// Silent, or unacceptable, for longer than its group allows.
    Down {
        /// When the verdict became Down.
        since: Instant,
    },
}

impl Verdict {
    pub fn is_down(self) -> bool {
        matches!(self, Self::Down { .. })
    }
}

/// The role that an instance reports in INFO.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Role {
    /// `role:master`.
    Primary,
    /// `role:slave`.
    Replica,
}

/// One `slaveN:` line of a primary's INFO.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaLine {
    /// Address that the replica announced.
    pub address: Address,
    /// Offset that the primary has seen acknowledged.
    pub offset: u64,
}

/// A `slaveN:` line of a replica that announced a host name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamedReplica {
    /// Host name that it announced.
    pub host: HostName,
    /// Port, never 0.
    pub port: u16,
    /// As for [`ReplicaLine`].
    pub offset: u64,
}

/// The fields of an instance's `INFO` reply that cfgserver uses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InstanceInfo {
    /// `run_id`.
    pub run_id: RunId,
    /// `redis_version` or `valkey_version`.
    pub release: ServerRelease,
    /// `role`.
    pub role: Role,
    /// `role:active-replica` (KeyDB): the instance is a replica, and accepts writes like a master.
    pub takes_writes: bool,
    /// `cluster_enabled:1`: the instance is a node of a Redis Cluster, or waits to become one.
    pub cluster_enabled: bool,
    /// `master_replid` and `master_replid2`; `None` before Redis 4.
    pub lineage: Option<Lineage>,
    /// `second_repl_offset`: the first offset at which the second replication id does not hold any more. 0 when there is
    /// none.
    pub second_offset: u64,
    /// `master_repl_offset`: what a primary has written to its stream.
    pub primary_offset: u64,
    /// `slave_repl_offset`: what a replica has processed. 0 when absent.
    pub replica_offset: u64,
    /// `master_host` and `master_port` of a replica, when they are an IP address and a port.
    pub primary: Option<Address>,
    /// `master_host` as written; empty on a primary.
    pub primary_host: String,
    /// `master_port` as written; 0 on a primary.
    pub primary_port: u16,
    /// `master_link_status:up`.
    pub primary_link_up: bool,
    /// `master_link_down_since_seconds` in milliseconds; 0 while the link is up. `None` if the process was never
    /// connected: servers then report -1, and before Redis 6.2.2 the time since 1970.
    pub primary_link_down_ms: Option<Age>,
    /// `master_sync_in_progress:1`.
    pub sync_in_progress: bool,
    /// How much of a copy in progress is there.
    pub copied: Copied,
    /// `loading_loaded_perc` in whole percent, while the instance loads its data.
    pub loaded_percent: Option<u8>,
    /// `slave_priority` (`replica_priority`). `None` on a master, which does not show it.
    pub priority: Option<u32>,
    /// `replica_announced`; true when absent.
    pub announced: bool,
    /// `loading:1`.
    pub loading: bool,
    /// Number of keys over all databases, from the keyspace section.
    pub keys: u64,
    /// How many of them expire.
    pub volatile_keys: u64,
    /// How many keys it loaded last.
    pub loaded: Loaded,
    /// `aof_enabled` and `aof_base_size`.
    pub aof: Aof,
    /// `evicted_keys`.
    pub evicted_keys: u64,
    /// `connected_clients`.
    pub clients: u64,
    pub requests: RequestCounts,
    /// `uptime_in_seconds`.
    pub uptime_s: u64,
    /// The memory of the instance and its host.
    pub memory: MemorySizes,
    /// `rdb_last_bgsave_status:err`
    pub snapshot_failed: bool,
    /// `aof_last_write_status:err` of a file that is in use.
    pub log_failed: bool,
    /// `min_slaves_good_slaves` is there: writes need a replica in sync.
    pub needs_replicas: bool,
    /// A `module:` line lacks the option `handle-atomic-slot-migration`.
    pub has_module_against_atomic: bool,
    /// `master_failover_state`: whether a Redis `FAILOVER` is in progress. `None` before Redis 6.2.
    pub failing_over: Option<bool>,
    /// The `slaveN:` lines of a primary.
    pub replicas: Vec<ReplicaLine>,
    /// The `slaveN:` lines with a host name.
    pub named_replicas: Vec<NamedReplica>,
    /// Which of them have acknowledged nothing for seconds: maybe they are gone, and a primary lists them for a minute.
    pub silent_replicas: Vec<Address>,
}

/// How many requests an instance has served.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RequestCounts {
    /// `total_commands_processed`.
    pub total: u64,
    /// `instantaneous_ops_per_sec`.
    pub per_second: u64,
}

/// What INFO reports about memory, in bytes. 0 stands for unknown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemorySizes {
    /// `used_memory`.
    pub used: u64,
    /// `maxmemory`; also 0 if there is no limit.
    pub limit: u64,
    /// `total_system_memory`: what the host has.
    pub installed: u64,
    /// `mem_not_counted_for_evict`: buffers that do not count for the limit.
    pub uncounted: u64,
    /// `maxmemory_policy` is another one than `noeviction`.
    pub evicts: bool,
}

/// How much of a copy an instance has received, as far as its version shows that.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Copied {
    /// No copy is in progress, or its source is still preparing it.
    #[default]
    Nothing,
    /// `master_sync_read_bytes`, of `master_sync_total_bytes` (Redis 6.2 and later).
    Part {
        /// Bytes received.
        read: u64,
        /// Bytes of the whole copy.
        total: u64,
    },
    /// The same while the source does not know the size: it sends the copy without writing it to its disk first.
    Read(u64),
    /// `master_sync_left_bytes` (Redis before 6.2).
    AllBut(u64),
}

impl Copied {
    /// The copied part of so much data. A copy is smaller than the data in memory.
    pub fn of(self, data: u64) -> u64 {
        match self {
            Self::Nothing => 0,
            Self::Part { read, total } => {
                let part = u128::from(data) * u128::from(read.min(total)) / u128::from(total.max(1));
                u64::try_from(part).unwrap_or(data)
            }
            Self::Read(read) => read.min(data),
            Self::AllBut(left) => data.saturating_sub(left),
        }
    }
}

impl InstanceInfo {
    /// What an old primary follows, with port 0, from when it steps down until its successor is promoted: nothing.
    pub const NO_PRIMARY: &str = "0.0.0.0";

    /// How two nodes of a Redis Cluster move many slots at once, if both can. Valkey refuses unless all its modules say that they cope.
    pub fn atomic_way_with(&self, other: &Self) -> Option<AtomicWay> {
        let [own, others] = [self, other].map(|node| {
            let way = node.release.atomic_way();
            way.filter(|way| *way != AtomicWay::Valkey || !node.has_module_against_atomic)
        });
        own.filter(|_| own == others)
    }

    /// Whether the instance was a primary, and has stepped down for a successor that was not promoted yet.
    pub fn has_stepped_down(&self) -> bool {
        self.role == Role::Replica && self.primary_host == Self::NO_PRIMARY && self.primary_port == 0
    }

    /// The hosts that a detached instance follows, at port 0. Which one it is says whether it served stale data before
    /// (`replica-serve-stale-data`): the instance itself remembers that, also after a restart and in another cluster.
    pub const DETACHED_SERVED: Ipv4Addr = Ipv4Addr::LOCALHOST;
    /// It did not, and keeps that when it joins a group again.
    pub const DETACHED_SILENT: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);

    /// The setting under the name that every version of Redis knows.
    pub const STALE_READS: &str = "slave-serve-stale-data";

    /// Whether an instance that is to follow this address must serve no reads any more, and did so before.
    pub fn is_detached_from_reads(primary: Address) -> bool {
        primary.port == 0 && primary.ip == IpAddr::V4(Self::DETACHED_SERVED)
    }

    /// Whether the instance was taken out of its group by plan. It follows port 0, and serves neither reads nor writes.
    pub fn is_detached(&self) -> bool {
        let host = self.primary_host.parse::<Ipv4Addr>();
        let is_nowhere = host.is_ok_and(|host| [Self::DETACHED_SERVED, Self::DETACHED_SILENT].contains(&host));
        self.role == Role::Replica && is_nowhere && self.primary_port == 0
    }

    /// The facts of an instance that is recorded as primary. Two KeyDB servers may follow each other and both accept
    /// writes: the recorded one then counts as a master, not as a primary that was made a replica.
    pub fn of_primary(mut self) -> Self {
        if self.takes_writes {
            self.role = Role::Primary;
        }
        self
    }
}

/// State of the probe's connection to an instance.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LinkState {
    #[default]
    Disconnected,
    /// Connected and usable.
    Connected,
}

/// What this node currently sees of one instance.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sighting {
    /// Up, Down or not judged yet.
    pub verdict: Verdict,
    /// The instance replies, but refuses the login of this node, or has too many clients. A Down verdict then does not
    /// show whether it serves others.
    pub locked: bool,
    /// The instance is recorded as primary, was restarted, and has not replied PONG since (Sentinel's `master_reboot`).
    /// Set only if reboot-down-after is in use.
    pub rebooting: bool,
    /// A Lua script blocked the instance, and `SCRIPT KILL` was sent.
    pub script_killed: bool,
    /// The last attempt to connect was refused: the host is up, and the process is gone.
    pub refused: bool,
    /// `CONFIG GET save` is not empty; `None` if the instance has not answered that.
    pub has_save_points: Option<bool>,
    /// The last reply of a process at this address while it was a replica in sync. It outlasts that process.
    pub in_sync_at: Option<Instant>,
    /// The probe's connection.
    pub link: LinkState,
    /// Requests without a reply on the probe's connection.
    pub pending: u32,
    /// When the probe of this instance began.
    pub watched_since: Instant,
    /// When the oldest unanswered PING was sent.
    pub ping_sent_at: Option<Instant>,
    /// Time of the last acceptable reply (`+PONG`, `-LOADING`, `-MASTERDOWN`); the start of probing before the first.
    pub ok_reply_at: Instant,
    /// Time of the last reply of any kind; the start of probing before the first.
    pub reply_at: Instant,
    /// Last INFO, parsed.
    pub facts: Option<Arc<InstanceInfo>>,
    /// When that INFO arrived.
    pub facts_at: Option<Instant>,
    /// What it had written at earlier moments, if it is a primary.
    pub written: Arc<StreamHistory>,
    /// That INFO as text, cut at [`Sighting::INFO_BYTES_MAX`].
    pub info: Option<Arc<[u8]>>,
    /// Why it refuses writes, if it reports that it is a master.
    pub refuses_writes: Vec<WriteRefusal>,
    /// When the reported role last changed.
    pub role_since: Instant,
    /// The last error of the instance or the socket.
    pub error: Option<Arc<str>>,
}

impl Sighting {
    /// Why nothing is known of an instance that is [`locked`](Self::locked).
    pub const LOCKED: &str = "refuses the login of the nodes, or has too many clients";

    /// Bytes that are kept of an INFO. Redis writes about 5 KB.
    pub const INFO_BYTES_MAX: usize = 16 << 10;

    /// Why no INFO of an instance that replies to PING was ever usable. Then nothing is known about it; of a primary,
    /// not even its replicas.
    pub fn info_fault(&self) -> Option<&str> {
        let answers_only = self.verdict == Verdict::Up && self.facts.is_none();
        self.error.as_deref().filter(|_| answers_only)
    }

    /// The last sign of life of an instance that is down: outages begin there, and not with the verdict.
    pub fn last_sign(&self) -> Option<Instant> {
        match self.verdict {
            Verdict::Down { since } => Some(since.min(self.ok_reply_at)),
            Verdict::Unknown | Verdict::Up => None,
        }
    }

    /// The last error; empty when there is none.
    pub fn last_error(&self) -> &str {
        self.error.as_deref().unwrap_or_default()
    }
}

/// What a vote is about. A vote counts for its own key only.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct VoteKey {
    pub group: GroupId,
    /// The config epoch of the group: a switch invalidates older votes.
    pub epoch: Epoch,
    /// The primary's address.
    pub address: Address,
    /// The primary's recorded run id; `None` when it is not known yet.
    pub run_id: Option<RunId>,
}
