//! What the lookups of host names show about the process at a member's address.

use cfgserver_model::{Address, DurationMs, Group, Host};

use crate::planner::facts::group::Facts;
use crate::planner::facts::history::Kinship;
use crate::planner::facts::member::{Link, MemberFacts, Process};
use crate::planner::state::watches::HostLookup;

/// An instance that has not replied for this long may be gone, although its connection is open.
pub(crate) const NO_REPLY_MS: DurationMs = 1_000;
/// Maximum age of a lookup result that a decision may use.
const FRESH_MS: DurationMs = 3_000;
/// How long a name must fail before replication alone identifies a new process. It may be another member, whose name is about to resolve.
const UNRESOLVED_MS: DurationMs = 5_000;

pub(crate) fn member_named(group: &Group, host: &Host, port: u16) -> Option<Address> {
    match host {
        Host::Name(name) => group.member_named(name, port),
        Host::Ip(_) => None,
    }
}

/// Whether the probe is connected, and not waiting for a reply.
pub(crate) fn is_replying(facts: &Facts<'_>, address: Address) -> bool {
    let asked_at = facts.sighting(address).and_then(|seen| seen.ping_sent_at);
    facts.is_connected(address) && asked_at.is_none_or(|at| facts.now.since(at) < NO_REPLY_MS)
}

/// The last lookup of a name, if it is recent enough for a decision.
pub(crate) fn fresh_lookup<'a>(facts: &Facts<'a>, host: impl Into<Host>, port: u16) -> Option<&'a HostLookup> {
    let is_fresh = |lookup: &&HostLookup| lookup.answered_at.is_some_and(|at| facts.now.since(at) <= FRESH_MS);
    facts.state.lookup(host, port).filter(is_fresh)
}

/// Whether a member may be about to move: a new process has its address, and its name is being looked up or leads to another one.
pub(crate) fn may_have_moved(facts: &Facts<'_>, address: Address) -> bool {
    let lookup = facts.group.hosts.get(&address).and_then(|host| fresh_lookup(facts, host, address.port));
    let found = lookup.filter(|lookup| !lookup.leads_to(address)).and_then(|lookup| lookup.found.as_ref());
    let is_elsewhere = found.is_some_and(|found| found.instance.is_some());
    is_elsewhere || is_looking_up(facts, address)
}

/// Whether the name of a member has not been looked up since a new process answers at its address.
pub(crate) fn is_looking_up(facts: &Facts<'_>, address: Address) -> bool {
    let Some((host, member)) = facts.group.hosts.get(&address).zip(facts.member(address)) else {
        return false;
    };
    let lookup = facts.state.lookup(host, address.port);
    let is_new = member.process == Process::Restarted && !lookup.is_some_and(|lookup| lookup.is_about(&member.info));
    is_new && facts.input.fleet.resolves_names()
}

/// Whether a new process has a named member's address, and neither DNS nor its replication state
/// confirms that it is the member. The address may belong to another pod by now.
pub(crate) fn address_in_doubt(facts: &Facts<'_>, member: &MemberFacts<'_>) -> bool {
    let Some(host) = facts.group.hosts.get(&member.address) else {
        return false;
    };
    if member.process != Process::Restarted || !facts.input.fleet.resolves_names() {
        return false;
    }
    let lookup = facts.state.lookup(host, member.address.port);
    match lookup.filter(|lookup| lookup.is_about(&member.info)) {
        None => true,
        Some(lookup) if lookup.found.is_some() => !lookup.leads_to(member.address),
        Some(lookup) if facts.now.since(lookup.about_since) < UNRESOLVED_MS => true,
        Some(_) => !member.history.is_as_recorded() && !is_part_of_replication(facts, member),
    }
}

/// Whether the process replicates from a member, or a recorded replica replicates from it. A
/// restart from an append-only file leaves no other evidence.
pub(crate) fn is_part_of_replication(facts: &Facts<'_>, member: &MemberFacts<'_>) -> bool {
    let is_its_replica = |replica: &MemberFacts<'_>| {
        let is_in_sync = replica.link == Link::Up && Kinship::between(&replica.info, &member.info) == Kinship::Same;
        is_in_sync && replica.process != Process::Restarted && replica.info.primary == Some(member.address)
    };
    member.info.primary.is_some_and(|source| facts.group.has_address(source)) || facts.replicas().any(is_its_replica)
}
