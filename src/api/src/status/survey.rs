//! Builds the status snapshot of the whole fleet.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use cfgserver_maintenance::fleet::may_be_in_file;
use cfgserver_model::{Address, Group, GroupId, GroupName, Node, NodeId, PlannedWorkMode, settings};
use cfgserver_protocol::JoinedRow;
use cfgserver_state::{Regions, State, Zones};

use super::drains::{self, is_degraded_by_drain};
use super::findings::finding;
use super::gathered::{GroupScan, InstanceCounts};
use super::hosts::{Host, Hosts};
use super::lag::{self, ScannedReplica};
use super::nodes::is_drained;
use super::redis_clusters::RedisClustersSummary;
use super::{
    Finding, FleetStatus, GroupCounts, GroupHealth, Health, HostRow, Kind, NodeRow, PoolRow, SinceApply, StatusInput,
    Subject, ZoneRow, groups, places, recent,
};

/// Maximum rows per list, which keeps the document below a few megabytes for any fleet.
const ROWS_MAX: usize = 2_000;
/// Up to so many groups, the status lists them all.
const SMALL_FLEET_GROUPS: usize = 20;
/// Maximum number of example names per problem.
const EXAMPLES_MAX: usize = 5;

/// A fleet status snapshot, plus data for metrics that the JSON document omits.
pub struct FleetSurvey<'a> {
    /// The snapshot, without the rows of hosts, replicas and healthy groups.
    pub status: FleetStatus,
    /// The health of every group, in the order of their names.
    pub health: Vec<(&'a Group, GroupHealth)>,
    pub instances: InstanceCounts,
    /// The replicas, worst first. In a very large fleet, only the worst ones.
    pub replicas: Vec<ScannedReplica<'a>>,
    /// Number of replicas in all groups.
    pub replica_count: usize,
    /// Number of running primaries that reject writes, by error code.
    pub write_refusals: BTreeMap<String, u64>,
    hosts: Hosts,
}

impl FleetStatus {
    /// Builds the fleet status from one node's observations. Slow with thousands of groups.
    pub fn new(sources: &StatusInput<'_>) -> Self {
        let FleetSurvey { mut status, hosts, replicas, replica_count, .. } = FleetSurvey::new(sources);
        status.replicas = replicas.iter().take(ROWS_MAX).map(ScannedReplica::row).collect();
        status.left_out.replicas = (replica_count - status.replicas.len()) as u64;
        status.hosts = host_rows(sources, &hosts, &Zones::of(sources.state));
        if sources.state.group_count() <= SMALL_FLEET_GROUPS {
            let all = sources.state.groups_by_name();
            status.all_groups = all.map(|group| groups::row(sources, group)).collect();
        }
        status.failed_over = recent::failed_over(sources);
        status.truncate(ROWS_MAX);
        status
    }

    /// Truncates the lists that grow with the fleet to `rows` entries, and counts the omitted rows.
    pub fn truncate(&mut self, rows: usize) {
        self.left_out.hosts += shorten(&mut self.hosts, rows);
        self.left_out.pools += shorten(&mut self.pools, rows);
        self.left_out.attention += shorten(&mut self.attention, rows);
        self.left_out.one_place += shorten(&mut self.one_place, rows);
        self.left_out.replicas += shorten(&mut self.replicas, rows);
    }

    /// Adds findings to the problems or notes, in the order of their kinds, and downgrades the health accordingly.
    pub(super) fn add_findings(&mut self, found: impl IntoIterator<Item = Finding>) {
        for finding in found {
            let list = if finding.kind.is_note() { &mut self.notes } else { &mut self.problems };
            list.insert(list.partition_point(|other| other.kind <= finding.kind), finding);
        }
        if self.health == Health::Ok && !self.problems.is_empty() {
            self.health = Health::Degraded;
        }
    }
}

impl<'a> FleetSurvey<'a> {
    /// Returns the first few affected objects of each problem, as (kind, name) pairs.
    pub fn examples(&self, sources: &StatusInput<'_>) -> BTreeSet<(&str, &str)> {
        let status = &self.status;
        let mut examples = BTreeSet::new();
        for problem in &status.problems {
            let subject = problem.kind.subject();
            let groups = status.attention.iter().filter(|row| subject == Subject::Unhealthy(row.condition.health));
            let groups = groups.filter(|row| !is_degraded_by_drain(sources, row)).map(|row| &row.name);
            let names = problem.names.iter().chain(groups).take(EXAMPLES_MAX);
            examples.extend(names.map(|name| (problem.kind.as_str(), name.as_str())));
        }
        examples
    }

    pub fn new(sources: &StatusInput<'a>) -> Self {
        let state = sources.state;
        let (zones, in_regions) = (Zones::of(state), Regions::of(state));
        let GroupScan { health, mut attention, instances, mut replicas, mut hosts, found, places, regions } =
            GroupScan::new(sources, &zones, in_regions.as_ref());
        let clusters = RedisClustersSummary::new(sources, &mut hosts);
        let hosts = hosts.merge();
        let replica_count = replicas.len();
        lag::rank(&mut replicas);
        let (mut groups, mut without_pool) = (GroupCounts::default(), GroupCounts::default());
        for (group, health) in &health {
            groups.add(*health);
            if state.pools_of(&group.name).is_empty() {
                without_pool.add(*health);
            }
        }
        // The sort is stable, so groups of equal health stay in name order.
        attention.sort_by_key(|row| row.condition.health);
        let nodes = nodes(sources, &zones);
        let changing = changing(state);
        let one_place = places.rows();
        let mut findings = found.of_fleet(sources, &attention, &hosts);
        findings.extend(super::nodes::findings(sources, &nodes));
        findings.extend(drains::findings(sources, &attention));
        findings.extend(recent::problems(sources, &attention));
        findings.extend(waiting_work(sources, &changing));
        findings.extend(places::notes(&one_place));
        findings.extend(regions.findings());
        findings.extend(clusters.findings);
        let regions = regions.rows(sources, in_regions.as_ref(), &nodes);
        let source = sources.source();
        let mut status = FleetStatus {
            health: if source.is_current() { Health::Ok } else { Health::Unknown },
            planned_work: state.header().planned_work.at(sources.times.wall),
            nodes,
            groups,
            without_pool,
            pools: pools(state, &health),
            joined: JoinedRow::all(state),
            redis_clusters: clusters.rows,
            zones: zone_rows(state, &hosts, &zones),
            regions,
            attention,
            one_place,
            joining: found.joining,
            changing: changing.len() as u64,
            since_apply: since_apply(sources),
            source,
            ..FleetStatus::default()
        };
        status.add_findings(findings);
        status.truncate(ROWS_MAX);
        Self { status, health, instances, replicas, replica_count, write_refusals: found.write_refusals(), hosts }
    }
}

/// Reports the groups whose changes wait because maintenance is disabled or paused.
fn waiting_work(sources: &StatusInput<'_>, changing: &BTreeSet<GroupId>) -> Option<Finding> {
    let state = sources.state;
    let why = state.header().planned_work.blocker(sources.times.wall)?;
    let names = changing.iter().filter_map(|id| Some(&state.group(*id)?.name));
    let names = BTreeSet::from_iter(names);
    let text = format!("changes are waiting: {why}");
    // An operator has asked for a pause, but nobody may know that maintenance was never enabled.
    let is_off = state.header().planned_work == PlannedWorkMode::Off;
    finding(if is_off { Kind::MaintenanceWaiting } else { Kind::MaintenancePaused }, names.iter(), text)
}

/// Returns the groups with pending maintenance other than drains.
fn changing(state: &State) -> BTreeSet<GroupId> {
    let members = state.memberships().filter(|(_, membership)| membership.is_active());
    let parting = state.splits().filter_map(|(_, _, split)| state.group_named(split.from.as_str()));
    let merging = state.merges().filter_map(|(_, source, _)| state.group_named(source.as_str()));
    let groups = members.map(|(id, _)| *id).chain(parting.chain(merging).map(|group| group.id));
    let wishes = state.placement_goals().map(|(group, _)| group.id);
    groups.chain(wishes).collect()
}

/// Truncates `rows` and returns the number removed.
fn shorten<T>(rows: &mut Vec<T>, kept: usize) -> u64 {
    let left_out = rows.len().saturating_sub(kept);
    rows.truncate(kept);
    left_out as u64
}

fn nodes(sources: &StatusInput<'_>, zones: &Zones<'_>) -> Vec<NodeRow> {
    let row = |(id, node): (&NodeId, &Node)| {
        let peer = sources.node.peers.iter().find(|peer| peer.id == *id);
        NodeRow {
            id: *id,
            address: node.address.clone(),
            zone: zones.of_host(node.host()).to_owned(),
            down: peer.is_some_and(|peer| peer.down),
            drained: is_drained(sources, node),
            contact_ms: peer.and_then(|peer| peer.contact_ms),
            version: sources.node.release_of(*id).as_ref().map(ToString::to_string).unwrap_or_default(),
            http_address: http_address(sources, *id, node).unwrap_or_default(),
        }
    };
    sources.state.nodes().iter().map(row).collect()
}

/// Returns where a client that reaches a node finds its web UI.
fn http_address(sources: &StatusInput<'_>, id: NodeId, node: &Node) -> Option<String> {
    let listen = sources.node.node_options.get(&id)?.http_listen?;
    if listen.ip().is_unspecified() {
        let (host, _) = node.address.rsplit_once(':')?;
        return Some(format!("{host}:{}", listen.port()));
    }
    let is_local = node.host().parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback());
    (is_local || !listen.ip().is_loopback()).then(|| listen.to_string())
}

/// Returns the pool rows, those with problems first.
fn pools(state: &State, health: &[(&Group, GroupHealth)]) -> Vec<PoolRow> {
    let health_of = |name: &GroupName| {
        let place = health.binary_search_by(|(group, _)| group.name.cmp(name));
        place.map(|at| health[at].1).unwrap_or_default()
    };
    let pools = state.pools().map(|pool| {
        let mut groups = GroupCounts::default();
        for server in &pool.config.servers {
            groups.add(health_of(&server.group));
        }
        let servers = pool.config.servers.len() as u64;
        let distinct: BTreeSet<&GroupName> = pool.config.servers.iter().map(|server| &server.group).collect();
        let distinct = distinct.len() as u64;
        PoolRow {
            name: pool.name.to_string(),
            servers,
            shared_groups: (distinct < servers).then_some(distinct),
            groups,
            requests_limit: pool.config.requests_per_second,
            ..PoolRow::default()
        }
    });
    let mut pools: Vec<PoolRow> = pools.collect();
    pools.sort_by_key(|pool| pool.groups.ok == pool.servers);
    pools
}

fn zone_rows(state: &State, hosts: &Hosts, zones: &Zones<'_>) -> Vec<ZoneRow> {
    let mut rows: BTreeMap<&str, ZoneRow> = BTreeMap::new();
    for (ip, host) in hosts.iter() {
        let name = zones.of_ip(*ip);
        let row = rows.entry(name).or_default();
        name.clone_into(&mut row.name);
        row.hosts += 1;
        row.down += u64::from(host.is_unreachable());
        row.drained += u64::from(state.is_drained(*ip));
        row.primaries += host.primaries;
        row.replicas += host.replicas;
        let memory = host.memory();
        row.memory.memory_used += memory.memory_used;
        row.memory.memory_limit += memory.memory_limit;
        if memory.percent() > row.fullest_percent {
            row.fullest = ip.to_string();
            row.fullest_percent = memory.percent();
        }
    }
    // Hosts in no zone come last.
    let mut rows: Vec<ZoneRow> = rows.into_values().collect();
    rows.sort_by_key(|row| row.name.is_empty());
    rows
}

/// Returns the host rows, sorted by number of down instances, then by memory usage.
fn host_rows(sources: &StatusInput<'_>, hosts: &Hosts, zones: &Zones<'_>) -> Vec<HostRow> {
    let row = |(ip, host): (&IpAddr, &Host)| HostRow {
        host: ip.to_string(),
        zone: zones.of_ip(*ip).to_owned(),
        instances: host.instances,
        drained: sources.state.is_drained(*ip),
        down: host.down,
        unknown: host.unknown,
        down_ms: host.is_unreachable().then(|| host.downtime(sources.now).ms),
        never_seen_up: host.is_unreachable() && host.downtime(sources.now).never_seen_up,
        primaries: host.primaries,
        replicas: host.replicas,
        memory: host.memory(),
        releases: host.releases.iter().cloned().collect(),
    };
    let mut rows: Vec<HostRow> = hosts.iter().map(row).collect();
    rows.sort_by_key(|row| (std::cmp::Reverse(row.down), std::cmp::Reverse(row.memory.percent())));
    rows
}

fn since_apply(sources: &StatusInput<'_>) -> Option<SinceApply> {
    let state = sources.state;
    let file = state.header().fleet.as_ref()?;
    let groups = state.groups().filter(|group| was_changed(state, group));
    Some(SinceApply {
        files: file.files.clone(),
        at_ms: file.at,
        by: file.by.as_ref().filter(|_| sources.shows_user_names).map_or_else(String::new, |by| by.short_name()),
        groups: groups.count() as u64,
    })
}

/// Whether a group has drifted from the last `apply`: it lacks an applied instance or setting, or
/// has gained an override.
fn was_changed(state: &State, group: &Group) -> bool {
    let Some(applied) = state.applied(group.id) else {
        return false;
    };
    let mut config = group.config.clone();
    for setting in &applied.own.settings {
        settings::apply(&mut config, setting);
    }
    let is_missing = |address: &Address| !group.members.contains_key(address);
    let is_given =
        |row: &settings::SettingSpec| applied.own.settings.iter().any(|setting| settings::belongs_to_row(row, setting));
    // A group that predates inheritance has no record of its overrides, so none are checked.
    let own = group.own.names.iter().flatten();
    let mut own = own.filter_map(|name| settings::find(name.as_bytes()));
    // As in `plan`: a file need not have passwords, nor a value that the group would inherit anyway.
    let is_drift = |row: &settings::SettingSpec| {
        let differs =
            || settings::settings_of_row(&group.config, row) != settings::settings_of_row(&state.inherited(group), row);
        may_be_in_file(row) && !is_given(row) && !row.is_secret && differs()
    };
    config != group.config || applied.instances.iter().any(is_missing) || own.any(is_drift)
}
