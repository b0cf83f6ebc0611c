//! A minimal model of a Redis instance for planner scenarios.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use cfgserver_failover::planner::Order;
use cfgserver_model::{
    AckingReplicas, Address, AofState, DataDir, FullSyncProgress, HostName, InstanceInfo, Lineage, LoadedKeys,
    MemorySizes, NamedReplica, ReplicaLine, RequestCounts, Role, RunId, Saving, ServerRelease, Snapshots, WriteMinimum,
};

/// How long a full copy of the data takes.
const FULL_SYNC_MS: u64 = 300;

/// What an old primary follows until its successor is promoted.
const NOWHERE: Address = Address { ip: IpAddr::V4(Ipv4Addr::UNSPECIFIED), port: 0 };

/// What an instance persists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Disk {
    Nothing,
    Snapshots,
    AppendOnly,
}

#[derive(Clone, Debug)]
pub(super) struct Server {
    pub(super) name: String,
    pub(super) address: Address,
    /// Its host name.
    pub(super) host: Option<HostName>,
    /// Whether it announces the host name to its primary instead of its address.
    pub(super) announces: bool,
    /// Where its primary lists it, if that is not its address.
    pub(super) listed_at: Option<Address>,
    pub(super) alive: bool,
    pub(super) hung: bool,
    /// A firewall refuses the connections of the nodes, but not those of replicas.
    pub(super) refuses_nodes: bool,
    pub(super) starts: u32,
    pub(super) started_at: u64,
    /// The application whose configuration file and folder it has.
    pub(super) files: String,
    pub(super) version: String,
    pub(super) follows: Option<Address>,
    /// Whether it follows its primary by host name.
    pub(super) by_name: bool,
    pub(super) link_up: bool,
    /// The process of the primary that the link leads to.
    linked_to: u32,
    pub(super) link_lost_at: u64,
    pub(super) ever_linked: bool,
    pub(super) syncing_until: Option<u64>,
    /// Its replication is stuck.
    pub(super) stuck: bool,
    pub(super) lineage: Lineage,
    pub(super) offset: u64,
    /// It keeps a part of its stream for replicas. The first replica of a master without one gets a new stream.
    has_backlog: bool,
    /// The first offset of its present replication id.
    pub(super) second_offset: u64,
    pub(super) keys: u64,
    /// Writes since it was started.
    pub(super) changes: u64,
    pub(super) saves: u64,
    /// A full resync from it starts only after seconds.
    pub(super) delays_full_sync: bool,
    /// It is a cache with this `maxmemory`.
    pub(super) evicts_at: Option<u64>,
    /// It evicts keys by itself when it has more.
    pub(super) keys_max: u64,
    /// What it had when it was started, as far as its version shows that.
    pub(super) loaded: LoadedKeys,
    pub(super) disk: Disk,
    evicted_keys: u64,
    pub(super) priority: u32,
    pub(super) loading: bool,
    /// It cannot save: refuses writes, and replies to PING with an error.
    pub(super) cannot_save: bool,
    pub(super) paused_until: u64,
    /// The target and the time limit of its own FAILOVER.
    pub(super) failing_over: Option<(Address, u64)>,
    /// Replies to the next order with this error.
    pub(super) refuses: Option<String>,
    /// Closes the connection under the next order, and does not carry it out.
    pub(super) drops: bool,
    /// Its `min-replicas-to-write`.
    minimum: u32,
    /// Its configuration file makes it start as a replica of nobody.
    is_fenced: bool,
}

impl Server {
    pub(super) fn new(name: &str, address: Address) -> Self {
        let mut server = Self {
            name: name.to_owned(),
            address,
            host: None,
            announces: false,
            listed_at: None,
            alive: true,
            hung: false,
            refuses_nodes: false,
            starts: 0,
            started_at: 0,
            files: "redis".to_owned(),
            version: "7.0.15".to_owned(),
            follows: None,
            by_name: false,
            link_up: false,
            linked_to: 0,
            link_lost_at: 0,
            ever_linked: false,
            syncing_until: None,
            stuck: false,
            lineage: Lineage { replid: "".into(), replid2: None },
            offset: 0,
            has_backlog: true,
            second_offset: 0,
            keys: 0,
            changes: 0,
            saves: 0,
            delays_full_sync: true,
            evicts_at: None,
            keys_max: u64::MAX,
            loaded: LoadedKeys::Unknown,
            disk: Disk::Snapshots,
            evicted_keys: 0,
            priority: 100,
            loading: false,
            cannot_save: false,
            paused_until: 0,
            failing_over: None,
            refuses: None,
            drops: false,
            minimum: 0,
            is_fenced: false,
        };
        server.fresh_lineage();
        server
    }

    /// Dragonfly has no run id, and the replication id of a master is that of its process. Here it runs in a container:
    /// its process id is always the same.
    fn is_dragonfly(&self) -> bool {
        self.version.ends_with("dragonfly")
    }

    pub(super) fn run_id(&self) -> RunId {
        if self.is_dragonfly() {
            return RunId::substitute(self.address.port, Some(1));
        }
        RunId::new(format!("{}{}", self.name.to_lowercase(), self.starts))
    }

    fn fresh_lineage(&mut self) {
        self.lineage = Lineage { replid: format!("data-{}{}", self.name, self.starts).into(), replid2: None };
    }

    pub(super) fn dir(&self) -> DataDir {
        DataDir::Known(format!("/var/lib/{}", self.files).into())
    }

    pub(super) fn answers(&self) -> bool {
        self.alive && !self.hung
    }

    pub(super) fn restart(&mut self, keeps_data: bool) {
        self.alive = true;
        self.hung = false;
        self.starts += 1;
        self.changes = 0;
        self.link_up = false;
        self.ever_linked = false;
        self.syncing_until = None;
        self.paused_until = 0;
        self.loaded = LoadedKeys::Unknown;
        if self.is_fenced {
            self.follows = Some(NOWHERE);
        }
        if !keeps_data {
            self.keys = 0;
            self.offset = 0;
            self.shows_loaded();
        }
        if !keeps_data || self.is_dragonfly() {
            self.fresh_lineage();
        } else if self.disk == Disk::AppendOnly {
            // The AOF has every write, but no replication id.
            self.fresh_lineage();
            (self.offset, self.second_offset, self.has_backlog) = (0, 0, false);
        }
    }

    /// From Redis 7 on, INFO has how many keys a process has loaded. Before that, only how much was changed since.
    fn shows_loaded(&mut self) {
        self.loaded = match self.version.as_str() {
            _ if self.is_dragonfly() => LoadedKeys::Unknown,
            version if version.starts_with('7') => LoadedKeys::Snapshot(self.keys),
            _ => LoadedKeys::AtLeast(self.keys),
        };
    }

    /// The restarted process has loaded its last snapshot. As a master it begins a new stream; from Redis 7 on it knows where
    /// that comes from, unless the snapshot is from before its first replica.
    pub(super) fn load_snapshot(&mut self, offset: Option<u64>, keys: u64) {
        (self.offset, self.keys) = (offset.unwrap_or_default(), keys);
        self.has_backlog = false;
        self.shows_loaded();
        // A snapshot has only the newer replication id.
        self.lineage.replid2 = None;
        if self.follows.is_none() {
            let before = self.lineage.replid.clone();
            self.fresh_lineage();
            if let Some(offset) = offset.filter(|_| self.version.starts_with('7')) {
                self.lineage.replid2 = Some(before);
                self.second_offset = offset + 1;
                self.has_backlog = true;
            } else {
                self.offset = 0;
            }
        }
    }

    /// Its first replica has come.
    fn begin_stream(&mut self) {
        if !std::mem::replace(&mut self.has_backlog, true) {
            self.lineage = Lineage { replid: format!("{}, anew", self.lineage.replid).into(), replid2: None };
        }
    }

    /// Begins a full sync. It only ends with an order: Redis needs a minute to notice that its source is silent.
    pub(super) fn begin_endless_sync(&mut self, now: u64) {
        lose_link(self, now);
        self.syncing_until = Some(u64::MAX);
    }

    /// SLAVEOF NO ONE.
    pub(super) fn become_primary(&mut self) {
        if self.is_dragonfly() {
            self.follows = None;
            self.fresh_lineage();
        } else if self.follows.take().is_some() {
            let before = self.lineage.replid.clone();
            let replid: Arc<str> = format!("{before}+{}", self.name).into();
            self.lineage = Lineage { replid, replid2: Some(before) };
            self.second_offset = self.offset + 1;
        }
        self.link_up = false;
        self.syncing_until = None;
    }

    /// SLAVEOF with an address.
    pub(super) fn become_replica(&mut self, of: Address, now: u64) {
        if of == NOWHERE && self.follows.is_some() && !self.link_up {
            // A replica keeps the time at which it lost its link.
            self.syncing_until = None;
        } else if self.follows != Some(of) {
            self.link_up = false;
            self.link_lost_at = now;
            self.ever_linked = false;
        }
        self.follows = Some(of);
        self.by_name = false;
    }

    /// Carries out an order, or returns the text of an error.
    pub(super) fn carry_out(&mut self, order: &Order, now: u64) -> Result<(), String> {
        if let Some(text) = self.refuses.take() {
            return Err(text);
        }
        match order {
            Order::Promote => {
                self.give_failover_up();
                self.become_primary();
            }
            Order::ReplicaOf { primary, .. } => {
                self.give_failover_up();
                self.become_replica(*primary, now);
            }
            Order::Pause { ms } | Order::BlockWrites { ms } => self.paused_until = now + ms,
            Order::Unpause => self.paused_until = 0,
            Order::CloseClients => {}
            Order::Require { replicas } => self.minimum = *replicas,
            Order::SaveFence(_) => self.is_fenced = true,
            Order::Hold | Order::Disconnect | Order::StepDown { .. } => self.become_replica(NOWHERE, now),
            Order::Yield { to, ms, .. } => {
                self.paused_until = now + ms;
                self.failing_over = Some((*to, now + ms));
            }
            Order::TakeBack => {
                self.give_failover_up();
                self.paused_until = 0;
                self.become_primary();
            }
        }
        Ok(())
    }

    /// FAILOVER ABORT: until then Redis refuses SLAVEOF.
    fn give_failover_up(&mut self) {
        if self.failing_over.take().is_some() {
            self.become_primary();
        }
    }

    /// Whether replication has nothing to do.
    fn settled(&self, others: &BTreeMap<Address, Self>) -> bool {
        if self.failing_over.is_some() {
            return false;
        }
        let Some(primary) = self.follows.and_then(|address| others.get(&address)) else {
            return !self.link_up && self.syncing_until.is_none();
        };
        if !self.answers() {
            return true;
        }
        if !primary.answers() || primary.loading || self.stuck {
            return !self.link_up && self.syncing_until.is_none();
        }
        let same_keys = self.keys == primary.keys.min(self.keys_max);
        let same = self.offset == primary.offset && same_keys && self.lineage == primary.lineage;
        self.link_up && same && self.linked_to == primary.starts
    }

    pub(super) fn facts(&self, others: &BTreeMap<Address, Self>, now: u64) -> InstanceInfo {
        let replica = self.follows.is_some();
        let attached = |other: &&Self| {
            let attached = other.link_up || other.syncing_until.is_some();
            other.follows == Some(self.address) && other.answers() && attached
        };
        let lines = || others.values().filter(attached);
        let followed = self.follows.and_then(|address| others.get(&address));
        let followed_name = followed.and_then(|other| other.host.as_ref()).filter(|_| self.by_name);
        let primary_host = match followed_name {
            Some(host) => host.to_string(),
            None => self.follows.map(|address| address.ip.to_string()).unwrap_or_default(),
        };
        InstanceInfo {
            run_id: self.run_id(),
            config_file: Some(format!("/etc/{}.conf", self.files).into()),
            primary_silent_ms: 0,
            unsaved_changes: self.changes,
            snapshots: Snapshots { saved_at_s: self.saves, is_saving: false },
            release: ServerRelease::redis(self.version.clone()),
            role: if replica { Role::Replica } else { Role::Primary },
            is_active_replica: false,
            cluster_enabled: false,
            lineage: Some(self.lineage.clone()),
            second_offset: self.second_offset,
            primary_offset: if self.is_dragonfly() { 0 } else { self.offset },
            replica_offset: if replica { self.offset } else { 0 },
            primary: self.follows.filter(|of| !self.by_name && of.port != 0),
            primary_host,
            primary_port: self.follows.map_or(0, |address| address.port),
            primary_link_up: self.link_up,
            primary_link_down_ms: if self.link_up {
                Some(0)
            } else {
                self.ever_linked.then(|| now - self.link_lost_at)
            },
            sync_in_progress: self.syncing_until.is_some(),
            sync_progress: FullSyncProgress::Nothing,
            loaded_percent: None,
            priority: replica.then_some(self.priority),
            announced: true,
            loading: self.loading,
            keys: self.keys,
            volatile_keys: 0,
            loaded: self.loaded,
            aof: match self.disk {
                Disk::AppendOnly if self.loaded == LoadedKeys::Snapshot(0) && !self.ever_linked => AofState::Created,
                Disk::AppendOnly => AofState::InUse,
                _ => AofState::Off,
            },
            aof_bytes: 0,
            average_ttl_ms: 0,
            aof_base_bytes: 0,
            evicted_keys: self.evicted_keys,
            clients: 1,
            uptime_s: (now - self.started_at) / 1_000,
            memory: MemorySizes {
                limit: self.evicts_at.unwrap_or_default(),
                evicts: self.evicts_at.is_some(),
                ..MemorySizes::default()
            },
            snapshot_failed: false,
            aof_write_failed: false,
            needs_replicas: self.minimum > 0,
            write_minimum: WriteMinimum::Is { replicas: self.minimum, max_lag_s: WriteMinimum::MAX_LAG_S },
            saving: Some(Saving { rewrites: 0, syncs_always: false }),
            acking_replicas: AckingReplicas {
                all: u32::try_from(lines().filter(|other| other.link_up).count()).unwrap(),
                anonymous: 0,
            },
            module_blocks_atomic_migration: false,
            capacity: cfgserver_model::Capacity::default(),
            failing_over: (!self.version.starts_with('5')).then_some(self.failing_over.is_some()),
            replicas: lines()
                .filter(|other| !other.announces)
                .map(|other| ReplicaLine { address: other.listed_at.unwrap_or(other.address), offset: other.offset })
                .collect(),
            named_replicas: lines()
                .filter(|other| other.announces)
                .filter_map(|other| {
                    Some(NamedReplica { host: other.host.clone()?, port: other.address.port, offset: other.offset })
                })
                .collect(),
            unresponsive_replicas: Vec::new(),
            replication: Default::default(),
            requests: RequestCounts::default(),
        }
    }
}

/// One millisecond of replication.
pub(super) fn replicate(servers: &mut BTreeMap<Address, Server>, now: u64) {
    if servers.values().all(|server| server.settled(servers)) {
        return;
    }
    fail_over(servers, now);
    let asks = |server: &Server| server.answers() && !server.stuck && !server.link_up;
    let asked: Vec<Address> =
        servers.values().filter(|server| asks(server)).filter_map(|server| server.follows).collect();
    for address in asked {
        let primary = servers.get_mut(&address);
        if let Some(primary) = primary.filter(|primary| primary.answers() && primary.follows.is_none()) {
            primary.begin_stream();
        }
    }
    let before = servers.clone();
    for server in servers.values_mut() {
        let Some(primary) = server.follows.and_then(|address| before.get(&address)) else {
            lose_link(server, now);
            continue;
        };
        if !server.answers() || server.loading || server.syncing_until == Some(u64::MAX) {
            continue;
        }
        if !primary.answers() || primary.loading || server.stuck {
            lose_link(server, now);
            continue;
        }
        if server.linked_to != primary.starts {
            server.linked_to = primary.starts;
            lose_link(server, now);
        }
        // An instance that has stepped down answers `NOMASTERLINK`.
        if !server.link_up && primary.follows == Some(NOWHERE) {
            server.syncing_until = None;
            continue;
        }
        if !server.link_up && server.syncing_until.is_none() {
            let related = server.lineage.related(&primary.lineage) && server.offset <= primary.offset;
            let wait_ms = if related { 1 } else { FULL_SYNC_MS };
            server.syncing_until = Some(now + wait_ms);
        }
        if server.syncing_until.is_some_and(|until| until <= now) {
            server.syncing_until = None;
            server.link_up = true;
            server.ever_linked = true;
            server.has_backlog = true;
        }
        if server.link_up {
            server.lineage = primary.lineage.clone();
            server.second_offset = primary.second_offset;
            if server.offset != primary.offset {
                server.evicted_keys += primary.keys.saturating_sub(server.keys_max);
            }
            server.offset = primary.offset;
            server.keys = primary.keys.min(server.keys_max);
        }
    }
}

/// FAILOVER: the replica reports its offset once a second; then the roles change.
fn fail_over(servers: &mut BTreeMap<Address, Server>, now: u64) {
    let before = servers.clone();
    for server in before.values() {
        let Some((to, until)) = server.failing_over else {
            continue;
        };
        let target = &before[&to];
        let is_linked = target.answers() && target.link_up && target.follows == Some(server.address);
        let equal = is_linked && target.offset == server.offset;
        let over = now >= until || (equal && now.is_multiple_of(100));
        if !over {
            continue;
        }
        if equal {
            servers.get_mut(&to).unwrap().become_primary();
            servers.get_mut(&server.address).unwrap().become_replica(to, now);
        }
        servers.get_mut(&server.address).unwrap().failing_over = None;
    }
}

fn lose_link(server: &mut Server, now: u64) {
    if server.link_up {
        server.link_up = false;
        server.link_lost_at = now;
    }
    server.syncing_until = None;
}
