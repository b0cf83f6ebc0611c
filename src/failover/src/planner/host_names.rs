//! Tracks members with host names: the name identifies the member, and its address is whatever the
//! name resolves to.
//!
//! ```text
//! named member, lookup due -> lookup action -> PlannerState -> at another address -> Relocate
//! replica that announced a name -------------> PlannerState -> at this address    -> Name
//! ```
//!
//! A failed lookup confirms nothing: the recorded process keeps its address, and a new process
//! there must prove by its replication state that it belongs to the group. `node::leader` calls the
//! resolver. The data at a new address is checked as after any restart, in `record_members` and
//! `safety`.

mod listed;
mod moves;

use std::collections::BTreeMap;
use std::net::IpAddr;

use cfgserver_model::{Address, DataDir, DurationMs, Group, Host, HostName, InstanceInfo, Instant, Member, RunId};
use cfgserver_state::Command;
pub(super) use listed::claim_listed;
pub use moves::AddressHolder;

use crate::planner::Action;
use crate::planner::plan_builder::PlanBuilder;
use crate::planner::safety::identity::{of_group_lineage, same_replid};

/// DNS lookup interval for a healthy member.
const CALM_MS: DurationMs = 10_000;
/// DNS lookup interval for a member that is unreachable or has a new run id.
const UNSETTLED_MS: DurationMs = 1_000;
/// DNS lookup interval for an unreachable or restarted primary until its outage is agreed. Replicas
/// resolve its name every second, and would resync from an empty successor.
const LOST_PRIMARY_MS: DurationMs = 250;
/// Maximum age of a lookup result that a decision may use.
const FRESH_MS: DurationMs = 3_000;
/// An instance that has not replied for this long may be gone, although its connection is open.
const SILENT_MS: DurationMs = 1_000;
/// How long a name must fail before replication alone identifies a new process. It may be another member, whose name is about to resolve.
const UNRESOLVED_MS: DurationMs = 5_000;
/// Spreads the first lookups of many groups.
const SPREAD: u64 = 97;

/// The state of DNS lookups for one host and port.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct HostLookup {
    pub(super) asked_at: Instant,
    pub(super) in_flight: bool,
    /// When the last lookup ended.
    pub(super) answered_at: Option<Instant>,
    /// The last result; `None` if the name could not be resolved.
    pub(super) found: Option<ResolvedHost>,
    /// The process at the address of the member when the last lookup began. The result says nothing about a later one.
    pub(super) about: Option<RunId>,
    /// When the first lookup about that process began.
    pub(super) about_since: Instant,
    /// The process at the member's address when the lookup in flight began.
    pub(super) asked_about: Option<RunId>,
}

impl HostLookup {
    fn leads_to(&self, address: Address) -> bool {
        self.found.as_ref().is_some_and(|found| found.ips.contains(&address.ip))
    }

    /// Whether the lookup began while this process had the address of the member, or found it behind the name.
    fn is_about(&self, info: &InstanceInfo) -> bool {
        let there = self.found.as_ref().and_then(|found| found.instance.as_ref());
        self.about.as_ref() == Some(&info.run_id) || there.is_some_and(|(_, there)| there.run_id == info.run_id)
    }
}

/// The result of a successful host lookup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResolvedHost {
    /// The resolved IP addresses; never empty. The first one is used if none of them is known.
    pub ips: Vec<IpAddr>,
    /// The instance at the first address, if the member is recorded at none of them, or the host is an IP address.
    pub instance: Option<(Address, InstanceInfo)>,
    /// The folder of that instance.
    pub dir: DataDir,
}

pub(super) fn member_named(group: &Group, host: &Host, port: u16) -> Option<Address> {
    match host {
        Host::Name(name) => group.member_named(name, port),
        Host::Ip(_) => None,
    }
}

/// Resolves the names of members, and proposes the addresses of those that have moved. Runs before every stage.
pub(super) fn plan(builder: &mut PlanBuilder<'_>) {
    let group = builder.group;
    if group.hosts.is_empty() || !builder.input.fleet.resolves_names() {
        return;
    }
    for (address, host) in &group.hosts {
        if let Some(member) = group.members.get(address) {
            let pace = pace(builder, *address, member);
            request_lookup(builder, host, address.port, pace);
        }
    }
    moves::plan(builder);
}

/// When, and how often, a name is resolved.
#[derive(Clone, Copy)]
struct LookupSchedule {
    first: Instant,
    every_ms: DurationMs,
}

impl LookupSchedule {
    fn every(every_ms: DurationMs) -> Self {
        let first = Instant::default();
        Self { first, every_ms }
    }
}

fn pace(builder: &PlanBuilder<'_>, address: Address, member: &Member) -> LookupSchedule {
    let group = builder.group;
    let restarted = builder.info(address).filter(|(info, _)| member.was_restarted(info));
    if restarted.is_none() && builder.sees_up(address) && answers(builder, address) {
        let spread_ms = group.id.0.wrapping_mul(SPREAD) % CALM_MS;
        let (first, every_ms) = (builder.state.took_over_at.plus(spread_ms), CALM_MS);
        return LookupSchedule { first, every_ms };
    }
    LookupSchedule::every(match address == group.primary && group.outage.is_none() {
        _ if is_looking_up(builder, address) => 0,
        true => LOST_PRIMARY_MS,
        false => UNSETTLED_MS,
    })
}

/// Whether the probe is connected, and not waiting for a reply.
fn answers(builder: &PlanBuilder<'_>, address: Address) -> bool {
    let asked_at = builder.sighting(address).and_then(|seen| seen.ping_sent_at);
    builder.is_connected(address) && asked_at.is_none_or(|at| builder.now.since(at) < SILENT_MS)
}

/// Requests a lookup if it is due.
fn request_lookup(builder: &mut PlanBuilder<'_>, host: impl Into<Host>, port: u16, pace: LookupSchedule) {
    let host = host.into();
    let due = match builder.state.lookup(host.clone(), port) {
        Some(HostLookup { in_flight: true, .. }) => return,
        Some(lookup) => lookup.asked_at.plus(pace.every_ms),
        None => pace.first,
    };
    if builder.now < due {
        builder.wake_by(due);
        return;
    }
    let known = member_named(builder.group, &host, port);
    builder.act(Action::ResolveHost { host, port, known });
}

/// The last lookup of a name, if it is recent enough for a decision.
fn fresh_lookup<'a>(builder: &PlanBuilder<'a>, host: impl Into<Host>, port: u16) -> Option<&'a HostLookup> {
    let is_fresh = |lookup: &&HostLookup| lookup.answered_at.is_some_and(|at| builder.now.since(at) <= FRESH_MS);
    builder.state.lookup(host, port).filter(is_fresh)
}

/// Whether a member may be about to move: a new process has its address, and its name is being looked up or leads to another one.
pub(super) fn may_have_moved(builder: &PlanBuilder<'_>, address: Address) -> bool {
    let lookup = builder
        .group
        .hosts
        .get(&address)
        .and_then(|host| fresh_lookup(builder, host, address.port));
    let found = lookup
        .filter(|lookup| !lookup.leads_to(address))
        .and_then(|lookup| lookup.found.as_ref());
    let is_elsewhere = found.is_some_and(|found| found.instance.is_some());
    is_elsewhere || is_looking_up(builder, address)
}

/// Whether the name of a member has not been looked up since a new process answers at its address.
fn is_looking_up(builder: &PlanBuilder<'_>, address: Address) -> bool {
    let host = builder
        .group
        .hosts
        .get(&address)
        .filter(|_| builder.input.fleet.resolves_names());
    let member = builder.group.members.get(&address);
    host.zip(member)
        .zip(builder.info(address))
        .is_some_and(|((host, member), (info, _))| {
            let lookup = builder.state.lookup(host, address.port);
            member.was_restarted(&info) && !lookup.is_some_and(|lookup| lookup.is_about(&info))
        })
}

/// Whether a new process has a named member's address, and neither DNS nor its replication state
/// confirms that it is the member. The address may belong to another pod by now.
pub(super) fn address_in_doubt(
    builder: &PlanBuilder<'_>,
    address: Address,
    member: &Member,
    info: &InstanceInfo,
) -> bool {
    let host = builder.group.hosts.get(&address);
    let Some(host) = host.filter(|_| member.was_restarted(info) && builder.input.fleet.resolves_names()) else {
        return false;
    };
    let lookup = builder.state.lookup(host, address.port);
    match lookup.filter(|lookup| lookup.is_about(info)) {
        None => true,
        Some(lookup) if lookup.found.is_some() => !lookup.leads_to(address),
        Some(lookup) if builder.now.since(lookup.about_since) < UNRESOLVED_MS => true,
        Some(_) => !of_group_lineage(builder.group, member, info) && !is_attached(builder, address, info),
    }
}

/// Whether the process replicates from a member, or a recorded replica replicates from it. A
/// restart from an append-only file leaves no other evidence.
fn is_attached(builder: &PlanBuilder<'_>, address: Address, info: &InstanceInfo) -> bool {
    let is_its_replica = |(other, member): (&Address, &Member)| {
        builder.info(*other).is_some_and(|(replica, _)| {
            let is_in_sync = replica.primary_link_up && same_replid(replica.lineage.as_ref(), info.lineage.as_ref());
            !member.was_restarted(&replica) && replica.primary == Some(address) && is_in_sync
        })
    };
    let group = builder.group;
    info.primary.is_some_and(|source| group.has_address(source)) || group.replicas().any(is_its_replica)
}

/// Requests a lookup of a host name, and returns its address once a fresh result exists.
pub(super) fn address_of(builder: &mut PlanBuilder<'_>, host: &HostName, port: u16) -> Option<Address> {
    request_lookup(builder, host, port, LookupSchedule::every(UNSETTLED_MS));
    let found = fresh_lookup(builder, host, port)?.found.as_ref()?;
    Address::new(*found.ips.first()?, port).ok()
}

/// Adds replicas that the primary lists by unknown host names, by the same rules as those with addresses.
pub(super) fn discover(builder: &mut PlanBuilder<'_>, room: usize) {
    let Some((info, _)) = builder.info(builder.group.primary) else {
        return;
    };
    if !builder.input.fleet.resolves_names() {
        return;
    }
    let mut hosts = BTreeMap::new();
    for line in info.named_replicas.iter().take(room) {
        let unknown_at = |address: &Address| !builder.group.hosts.contains_key(address);
        let found = builder
            .state
            .lookup(&line.host, line.port)
            .and_then(|lookup| lookup.found.clone());
        let ips = found.map(|found| found.ips).unwrap_or_default();
        let addresses = ips.into_iter().filter_map(|ip| Address::new(ip, line.port).ok());
        let addresses: Vec<Address> = addresses.filter(unknown_at).collect();
        let member = addresses
            .iter()
            .find(|address| builder.group.members.contains_key(address));
        let chosen = member.or(addresses.first()).copied();
        let elsewhere = |address: &Address| builder.input.fleet.address(builder.group.id, *address).is_some();
        match chosen.filter(|address| !elsewhere(address)) {
            Some(address) => _ = hosts.insert(address, line.host.clone()),
            None => request_lookup(builder, &line.host, line.port, LookupSchedule::every(UNSETTLED_MS)),
        }
    }
    if !hosts.is_empty() && !builder.has_proposal() {
        let (group, on) = builder.target();
        builder.propose(Command::Name { group, on, hosts });
    }
}
