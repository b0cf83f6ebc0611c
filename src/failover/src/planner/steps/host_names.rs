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
//! `replace_restarted`.

mod listed;
mod lookups;
mod moves;

use std::collections::BTreeMap;

use cfgserver_model::{Address, DurationMs, HostName, Member};
use cfgserver_state::Command;

use crate::planner::facts::names::{fresh_lookup, is_looking_up, is_replying};
use crate::planner::steps::host_names::lookups::{CALM_MS, LookupSchedule, UNSETTLED_MS, request_lookup};
use crate::planner::steps::plan_builder::PlanBuilder;
pub(crate) use listed::claim_listed;

/// DNS lookup interval for an unreachable or restarted primary until its outage is agreed. Replicas
/// resolve its name every second, and would resync from an empty successor.
const LOST_PRIMARY_MS: DurationMs = 250;
/// Spreads the first lookups of many groups.
const SPREAD: u64 = 97;

/// Resolves the names of members, and proposes the addresses of those that have moved. Runs before every stage.
pub(crate) fn plan(builder: &mut PlanBuilder<'_>) {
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

fn pace(builder: &PlanBuilder<'_>, address: Address, member: &Member) -> LookupSchedule {
    let group = builder.group;
    let restarted = builder.info(address).filter(|(info, _)| member.was_restarted(info));
    if restarted.is_none() && builder.sees_up(address) && is_replying(builder, address) {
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

/// Requests a lookup of a host name, and returns its address once a fresh result exists.
pub(crate) fn address_of(builder: &mut PlanBuilder<'_>, host: &HostName, port: u16) -> Option<Address> {
    request_lookup(builder, host, port, LookupSchedule::every(UNSETTLED_MS));
    let found = fresh_lookup(builder, host, port)?.found.as_ref()?;
    Address::new(*found.ips.first()?, port).ok()
}

/// Adds replicas that the primary lists by unknown host names, by the same rules as those with addresses.
pub(crate) fn discover(builder: &mut PlanBuilder<'_>, room: usize) {
    let Some((info, _)) = builder.info(builder.group.primary) else {
        return;
    };
    if !builder.input.fleet.resolves_names() {
        return;
    }
    let mut hosts = BTreeMap::new();
    for line in info.named_replicas.iter().take(room) {
        let unknown_at = |address: &Address| !builder.group.hosts.contains_key(address);
        let found = builder.state.lookup(&line.host, line.port).and_then(|lookup| lookup.found.clone());
        let ips = found.map(|found| found.ips).unwrap_or_default();
        let addresses = ips.into_iter().filter_map(|ip| Address::new(ip, line.port).ok());
        let addresses: Vec<Address> = addresses.filter(unknown_at).collect();
        let member = addresses.iter().find(|address| builder.group.members.contains_key(address));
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
