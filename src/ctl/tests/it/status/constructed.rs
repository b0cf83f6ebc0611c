//! A fleet without processes: its replicated state, and what a node sees of it.
//!
//! Each group has an instance in zone a (10.1.0.0/16) and one in zone b (10.2.0.0/16); twenty groups share their hosts.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use cfgserver_api::metrics;
use cfgserver_api::status::{FleetStatus, GroupStatus, StatusInput};
use cfgserver_api::view::{Clients, NoFiles, Stats, SwitchCounts, View};
use cfgserver_model::pools::{PoolConfig, PoolName, PoolServer, ServerName};
use cfgserver_model::replies::parse_info;
use cfgserver_model::ring::RingConfig;
use cfgserver_model::{
    Address, ClockReading, ClusterId, DurationMs, FailoverAbortReason, FailoverKind, Group, GroupId, GroupName,
    Instant, Lineage, LinkState, LossCount, LostWrites, Member, Node, NodeId, Revision, Role, RunId, Setting, Sighting,
    Sightings, Timestamp, Verdict, WriteLoss, WriteRefusal,
};
use cfgserver_protocol::{NodeStatus, PeerStatus};
use cfgserver_state::{
    AppliedFile, Command, CommandOutcome, Entry, FleetChange, HISTORY_LEVEL, LEVEL, NewDrain, NewGroup,
    PlannedWorkChange, PoolChange, State, SwitchProof, apply,
};

const GROUPS_PER_HOST: usize = 20;
const GIB: u64 = 1 << 30;
/// Silence after which an instance is down.
const DOWN_AFTER_MS: DurationMs = 3_000;

pub(super) struct ConstructedFleet {
    state: State,
    seen: BTreeMap<(GroupId, Address), Sighting>,
    pub(super) node: NodeStatus,
    now: Instant,
    pub(super) wall: Timestamp,
}

struct NoClients;

impl Clients for NoClients {
    fn list(&self) -> String {
        String::new()
    }

    fn count(&self) -> u64 {
        0
    }

    fn max(&self) -> u64 {
        0
    }

    fn subscribers(&self) -> u64 {
        0
    }
}

impl Sightings for ConstructedFleet {
    fn sighting(&self, group: GroupId, address: Address) -> Option<Sighting> {
        self.seen.get(&(group, address)).cloned()
    }
}

/// The instance of a group in zone a (1) or b (2).
fn address(zone: u8, group: usize) -> Address {
    let host = group / GROUPS_PER_HOST;
    let ip = Ipv4Addr::new(10, zone, (host / 250) as u8, (host % 250 + 1) as u8);
    Address::new(ip.into(), 6401 + (group % GROUPS_PER_HOST) as u16).unwrap()
}

fn run_id(address: Address) -> RunId {
    RunId::new(format!("{address}").replace(['.', ':'], "x"))
}

fn lineage(group: GroupId) -> Lineage {
    Lineage { replid: format!("{:040x}", group.0).into(), replid2: None }
}

impl ConstructedFleet {
    /// Five nodes, and pools with so many servers, each with a group of its own. The replicas are on record as in sync.
    pub(super) fn new(pools: &[(String, usize)]) -> Self {
        let mut fleet = Self::fresh(pools);
        let groups: Vec<Arc<Group>> = fleet.state.groups().cloned().collect();
        for group in groups {
            let member = |address: &Address| Member {
                run_id: Some(run_id(*address)),
                lineage: Some(lineage(group.id)),
                synced: true,
                non_empty: true,
                ..Member::default()
            };
            let members = group.members.keys().map(|address| (*address, member(address)));
            fleet.done(Command::Learn { group: group.id, on: group.version, members: members.collect() });
        }
        fleet
    }

    /// The same before anything is on record of the instances: so no replica could take over.
    pub(super) fn fresh(pools: &[(String, usize)]) -> Self {
        let peer = |id| PeerStatus {
            id,
            matched: None,
            contact_ms: Some(30),
            down: false,
            release: None,
            ..PeerStatus::default()
        };
        let mut fleet = Self {
            state: State::default(),
            seen: BTreeMap::new(),
            node: NodeStatus {
                id: 1,
                leader: Some(3),
                contact_ms: Some(40),
                ready: true,
                peers: (2..=5).map(peer).collect(),
                ..NodeStatus::default()
            },
            now: Instant(90_000_000),
            wall: Timestamp(1_773_454_233_000),
        };
        // Two nodes are in each zone, and the last is in none.
        let node =
            |id: NodeId| Node { address: format!("10.{}.0.{}:26379", id.div_ceil(2), 10 + id), ..Node::default() };
        let nodes = (1..=5).map(|id| (id, node(id))).collect();
        fleet.done(Command::Nodes { nodes });
        let cluster = ClusterId("7f3a91c2".repeat(4).into());
        fleet.done(Command::Found { protected: false, defaults: Default::default(), cluster, level: 0 });
        let change = Box::new(fleet_of(pools));
        fleet.done(Command::ApplyFleet { change });
        let groups: Vec<GroupId> = fleet.state.groups().map(|group| group.id).collect();
        groups.into_iter().for_each(|id| fleet.see_group(id));
        fleet
    }

    pub(super) fn keep_nodes(&mut self, count: usize) {
        let kept = self.state.nodes().iter().take(count);
        let nodes = kept.map(|(id, node)| (*id, node.clone())).collect();
        self.done(Command::Nodes { nodes });
    }

    pub(super) fn done(&mut self, command: Command) {
        self.done_before(0, command);
    }

    /// Applies an entry from so many milliseconds ago.
    fn done_before(&mut self, ago_ms: DurationMs, command: Command) {
        // The fleet was made an hour ago.
        let at = Timestamp(self.wall.0 - if ago_ms == 0 { 3_600_000 } else { ago_ms });
        let outcome = apply(&mut self.state, &Entry::new(command, at)).outcome;
        assert!(!matches!(outcome, CommandOutcome::Rejected(_)), "{outcome:?}");
    }

    pub(super) fn revision(&self) -> Revision {
        self.state.revision()
    }

    pub(super) fn group(&self, name: &str) -> Arc<Group> {
        self.state.group_named(name).unwrap().clone()
    }

    /// What the node sees of the primary of a group, or of its replica.
    pub(super) fn seen(&mut self, name: &str, role: Role) -> &mut Sighting {
        let group = self.group(name);
        let is_it = |address: &&Address| (**address == group.primary) == (role == Role::Primary);
        let address = group.members.keys().find(is_it).unwrap();
        self.seen.get_mut(&(group.id, *address)).unwrap()
    }

    /// All instances of a group answer and are in sync.
    fn see_group(&mut self, id: GroupId) {
        let group = self.state.group(id).unwrap().clone();
        for address in group.members.keys() {
            let text = info(&group, *address);
            let sighting = Sighting {
                verdict: Verdict::Up,
                link: LinkState::Connected,
                ok_reply_at: self.now,
                reply_at: self.now,
                last_info: Some(Arc::new(parse_info(text.as_bytes()).unwrap())),
                last_info_at: Some(self.now),
                raw_info: Some(cfgserver_model::CachedInfo::new(text.as_bytes())),
                ..Sighting::default()
            };
            self.seen.insert((id, *address), sighting);
        }
    }

    /// Hosts died so many milliseconds ago, and their primaries were replaced.
    pub(super) fn lose_hosts(&mut self, is_lost: impl Fn(IpAddr) -> bool, ago_ms: DurationMs) {
        let groups: Vec<Arc<Group>> = self.state.groups().cloned().collect();
        for group in groups {
            let Some(lost) = group.members.keys().find(|address| is_lost(address.ip)).copied() else {
                continue;
            };
            if lost == group.primary {
                let (successor, _) = group.replicas().next().unwrap();
                self.replace(&group, *successor, ago_ms - DOWN_AFTER_MS - 100, None);
                self.see_group(group.id);
            }
            let died_at = self.now.minus(ago_ms);
            let sighting = self.seen.get_mut(&(group.id, lost)).unwrap();
            (sighting.ok_reply_at, sighting.link) = (died_at, LinkState::Disconnected);
            let since = died_at.plus(DOWN_AFTER_MS);
            sighting.verdict = Verdict::Down { since };
            let info = self.seen(group.name.as_str(), Role::Primary).last_info.as_mut().unwrap();
            Arc::make_mut(info).unresponsive_replicas = vec![cfgserver_model::UnresponsiveReplica::at(lost, 3)];
        }
    }

    /// All instances of zone a have just been judged down, and no primary was replaced.
    pub(super) fn lose_first_zone(&mut self) {
        for ((_, address), sighting) in &mut self.seen {
            if address.to_string().starts_with("10.1.") {
                sighting.verdict = Verdict::Down { since: self.now };
            }
        }
    }

    /// The primary of a group died so many milliseconds ago, and nothing has replaced it.
    pub(super) fn lose_primary(&mut self, name: &str, ago_ms: DurationMs) {
        let since = self.now.minus(ago_ms).plus(DOWN_AFTER_MS);
        self.seen(name, Role::Primary).verdict = Verdict::Down { since };
    }

    /// The primary of a group is up and refuses writes.
    pub(super) fn refuse_writes(&mut self, name: &str, refusal: WriteRefusal) {
        self.seen(name, Role::Primary).write_refusals = vec![refusal];
    }

    /// The primary of a group was made a replica of another instance.
    pub(super) fn make_replica(&mut self, name: &str) {
        let other = *self.group(name).replicas().next().unwrap().0;
        let info = Arc::make_mut(self.seen(name, Role::Primary).last_info.as_mut().unwrap());
        (info.role, info.primary_host, info.primary_port) = (Role::Replica, other.ip.to_string(), other.port);
    }

    /// Adds groups of one instance: the fleet file wants one so, the other was only monitored.
    pub(super) fn add_single_instances(&mut self, wanted: &str, monitored: &str) {
        let [first, second] = [1, 2].map(|port| Address::new(Ipv4Addr::new(10, 1, 9, 9).into(), port).unwrap());
        let group = NewGroup { primary: first, instances: vec![(first, None)], quorum: 3, own: Default::default() };
        let change = FleetChange {
            groups: BTreeMap::from([(GroupName::new(wanted).unwrap(), group)]),
            ..FleetChange::default()
        };
        self.done(Command::ApplyFleet { change: Box::new(change) });
        self.done(Command::Monitor {
            name: GroupName::new(monitored).unwrap(),
            primary: second,
            host: None,
            quorum: 3,
            settings: Vec::new(),
        });
        for name in [wanted, monitored] {
            self.see_group(self.group(name).id);
        }
    }

    fn open(&mut self, group: &Group, candidate: Address, ago_ms: DurationMs, gap_ms: Option<DurationMs>) {
        self.done_before(
            ago_ms,
            Command::OpenFailover {
                group: group.id,
                on: group.version,
                kind: FailoverKind::Automatic,
                votes: 3,
                silent_ms: None,
                candidate,
                run_id: run_id(candidate),
                check: Default::default(),
                gap_ms,
                cutoffs: BTreeMap::new(),
                why: None,
            },
        );
    }

    /// A failover has just promoted a replica that lacked the writes of so many milliseconds.
    pub(super) fn accept_gap(&mut self, name: &str, gap_ms: DurationMs) {
        let group = self.group(name);
        self.done(Command::Raise { level: LEVEL });
        self.replace(&group, *group.replicas().next().unwrap().0, 1, Some(gap_ms));
        self.see_group(group.id);
    }

    fn replace(&mut self, group: &Group, successor: Address, ago_ms: DurationMs, gap_ms: Option<DurationMs>) {
        let id = group.id;
        self.open(group, successor, ago_ms, gap_ms);
        let opened = self.state.group(id).unwrap().clone();
        let proof = SwitchProof { run_id: run_id(successor), lineage: Some(lineage(id)), fork: None };
        self.done_before(
            ago_ms,
            Command::CompletePromotion { group: id, on: opened.version, epoch: opened.epoch, proof },
        );
        self.done_before(
            ago_ms,
            Command::EndFailover {
                group: id,
                on: self.state.group(id).unwrap().version,
                epoch: opened.epoch,
                timed_out: false,
            },
        );
    }

    /// It was found so many milliseconds ago that a former primary had writes alone.
    pub(super) fn lose_writes(&mut self, name: &str, ago_ms: DurationMs) {
        let group = self.group(name);
        let lost = LostWrites {
            confirmed: None,
            instance: group.replicas().next().map_or(group.primary, |(address, _)| *address),
            at: Timestamp(self.wall.0 - ago_ms),
            loss: WriteLoss::Counted(LossCount { writes: 7, keys: 5, bytes: 924, at_least: false }),
            saved: None,
            kept: None,
            switch: None,
            run_id: None,
        };
        self.done(Command::Raise { level: LEVEL });
        self.done_before(ago_ms, Command::LoseWrites { group: group.id, lost });
    }

    /// Reports what the last switch of a group has lost; or its primary, if there was no switch.
    pub(super) fn report_loss(&mut self, name: &str, loss: WriteLoss) {
        let group = self.group(name);
        let switch = group.switches.last();
        let lost = LostWrites {
            confirmed: None,
            instance: switch.map_or(group.primary, |switch| switch.from),
            at: self.wall,
            loss,
            saved: None,
            kept: None,
            switch: switch.map(|switch| switch.revision),
            run_id: None,
        };
        self.done(Command::Raise { level: LEVEL });
        self.done_before(1, Command::LoseWrites { group: group.id, lost });
    }

    /// A failover was given up so many milliseconds ago, because the primary was back.
    pub(super) fn give_up(&mut self, name: &str, ago_ms: DurationMs) {
        let group = self.group(name);
        self.open(&group, *group.replicas().next().unwrap().0, ago_ms, None);
        let Group { version: on, epoch, .. } = *self.group(name);
        self.done_before(
            ago_ms,
            Command::AbortFailover { group: group.id, on, epoch, fault: FailoverAbortReason::PrimaryBack },
        );
    }

    pub(super) fn set(&mut self, group: &str, setting: Setting) {
        self.done(Command::Set { name: GroupName::new(group).unwrap(), settings: vec![setting] });
    }

    /// The primary of a group has not replied for so long, and counts as up.
    pub(super) fn silence_primary(&mut self, name: &str, ms: DurationMs) {
        let group = self.group(name);
        let sighting = self.seen.get_mut(&(group.id, group.primary)).unwrap();
        sighting.ok_reply_at = Instant(self.now.0 - ms);
        sighting.ping_sent_at = Some(sighting.ok_reply_at);
    }

    /// The same, but its host acknowledges the probes.
    pub(super) fn occupy_primary(&mut self, name: &str, ms: DurationMs) {
        self.silence_primary(name, ms);
        let group = self.group(name);
        let sighting = self.seen.get_mut(&(group.id, group.primary)).unwrap();
        sighting.busy_since = sighting.ping_sent_at;
    }

    /// The host is drained for an hour.
    pub(super) fn drain(&mut self, host: &str) {
        let copies = |group: &Arc<Group>| (group.id, group.members.keys().copied().collect());
        let drain = NewDrain {
            hosts: BTreeSet::from([host.parse().unwrap()]),
            until: Timestamp(self.wall.0 + 3_600_000),
            reason: "kernel update".into(),
            partly: false,
            write_loss: false,
            until_undrain: false,
            ignored_proxies: BTreeSet::new(),
            copies: self.state.groups().map(copies).collect(),
        };
        let change = PlannedWorkChange::Drain(Box::new(drain));
        self.done(Command::Planned { change });
    }

    fn sources(&self) -> StatusInput<'_> {
        StatusInput {
            state: &self.state,
            sightings: self,
            node: &self.node,
            now: self.now,
            times: ClockReading::both(self.wall),
            shows_user_names: true,
        }
    }

    /// The replica of a group has lacked so many bytes of its primary for so many milliseconds.
    pub(super) fn delay_replica(&mut self, name: &str, bytes: u64, ms: DurationMs) {
        let then = self.now.minus(ms);
        let primary = self.seen(name, Role::Primary);
        let info = Arc::make_mut(primary.last_info.as_mut().unwrap());
        info.primary_offset = info.replicas[0].offset + bytes;
        Arc::make_mut(&mut primary.offset_history).record(info, then);
    }

    /// Each zone is a region.
    pub(super) fn in_regions(&mut self) {
        let file = self.state.header().fleet.as_deref().unwrap();
        let region = |name: &str, zone: &str| (name.to_owned(), vec![zone.to_owned()]);
        let file = AppliedFile { regions: BTreeMap::from([region("bj", "a"), region("nj", "b")]), ..file.clone() };
        self.done(Command::Raise { level: LEVEL });
        self.done(Command::ApplyFleet { change: Box::new(FleetChange { file: Some(file), ..FleetChange::default() }) });
    }

    pub(super) fn status(&self) -> FleetStatus {
        FleetStatus::new(&self.sources())
    }

    /// From now on the cluster has a history.
    pub(super) fn keep_history(&mut self) {
        self.done(Command::Raise { level: HISTORY_LEVEL });
    }

    /// The metrics of the node, which was started a day ago.
    pub(super) fn metrics(&self, counts: &mut SwitchCounts) -> String {
        let mut node = self.node.clone();
        node.started = self.now.minus(24 * 3_600_000);
        let view = View {
            state: Arc::new(self.state.clone()),
            knowledge: self,
            node: &node,
            clients: &NoClients,
            runtime_settings: Arc::default(),
            scripts: Arc::default(),
            files: &NoFiles,
            stats: &Stats::default(),
            now: self.now,
            times: ClockReading::both(self.wall),
        };
        metrics::render(&view, &self.sources(), counts)
    }

    pub(super) fn group_status(&self, name: &str) -> GroupStatus {
        GroupStatus::new(&self.sources(), &self.group(name))
    }
}

fn fleet_of(pools: &[(String, usize)]) -> FleetChange {
    let mut change = FleetChange::default();
    let mut number = 0;
    for (pool, count) in pools {
        let pool = PoolName::new(pool).unwrap();
        let mut servers = Vec::new();
        for server in 1..=*count {
            let name = ServerName::new(&format!("server{server:03}")).unwrap();
            let group = pool.group_name_for(&name).unwrap();
            // One half of the primaries is in each zone.
            let [one, other] = [1, 2].map(|zone| address(zone, number));
            let instances = vec![(one, None), (other, None)];
            change.groups.insert(
                group.clone(),
                NewGroup {
                    primary: if number % 2 == 0 { one } else { other },
                    instances,
                    quorum: 3,
                    own: vec![Setting::DownAfterMs(DOWN_AFTER_MS)].into(),
                },
            );
            servers.push(PoolServer { name, weight: 1, group });
            number += 1;
        }
        let config = Some(Arc::new(PoolConfig::new(RingConfig::default(), servers)));
        change.pools.insert(pool, PoolChange { on: 0, config });
    }
    let zone = |name: &str, network: &str| (name.to_owned(), vec![network.to_owned()]);
    change.file = Some(AppliedFile {
        zones: BTreeMap::from([zone("a", "10.1.0.0/16"), zone("b", "10.2.0.0/16")]),
        files: vec!["fleet.toml".to_owned()],
        ..AppliedFile::default()
    });
    change
}

/// What an instance says of itself. The third host of each zone is nearly full, and can evict a key.
fn info(group: &Group, address: Address) -> String {
    let is_full = matches!(address.ip, IpAddr::V4(ip) if ip.octets()[2..] == [0, 3]);
    let used = if is_full { 12 * GIB } else { 6 * GIB };
    let mut text = format!(
        "# Server\r\nredis_version:7.0.15\r\nrun_id:{}\r\nuptime_in_seconds:1000\r\n# Memory\r\nused_memory:{used}\r\n\
         total_system_memory:{}\r\nmaxmemory:{}\r\nmaxmemory_policy:volatile-lru\r\n# Replication\r\n",
        run_id(address),
        256 * GIB,
        12_800 * (GIB >> 10)
    );
    if address == group.primary {
        text.push_str("role:master\r\n");
        for (index, (Address { ip, port }, _)) in group.replicas().enumerate() {
            writeln!(text, "slave{index}:ip={ip},port={port},state=online,offset=4000,lag=0\r").unwrap();
        }
    } else {
        let Address { ip, port } = group.primary;
        write!(
            text,
            "role:slave\r\nmaster_host:{ip}\r\nmaster_port:{port}\r\nmaster_link_status:up\r\n\
             master_sync_in_progress:0\r\nslave_repl_offset:5000\r\nslave_priority:100\r\n"
        )
        .unwrap();
    }
    let replid = lineage(group.id).replid;
    write!(text, "master_replid:{replid}\r\nmaster_repl_offset:5000\r\n# Keyspace\r\ndb0:keys=7,expires=1\r\n")
        .unwrap();
    text
}
