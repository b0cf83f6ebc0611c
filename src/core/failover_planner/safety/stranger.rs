//! *Known identity*: an instance at the address of a member that has never been one, or has data that the group never had.
//!
//! A primary lists its replicas at the addresses from which they connect. Behind a gateway, another server may listen there; and
//! the address of a dead member may get a new owner. As a replica, that server would lose its data.
//!
//! ```text
//! a master without keys, once a replica      one of ours: a container that has lost its data
//! it has a replication id of the group       one of ours, unless that comes from an empty file and clients wrote all its keys
//! the group is from a backup                 not judged until its primary has been seen: the record is old
//! a master, never seen as a replica here     a stranger, also without keys
//! keys from another history                  a stranger
//! the former primary, back soon              one of ours, unless it loaded far more keys than it had
//! keys that were written to it alone         a stranger, unless it is a recent primary that has just started and has very few
//! keys from a file without a history         one of ours if a member had about as many lately
//! ```
//!
//! Data of a primary is judged only when its name moves. At its own address, its replicas copy it whatever the nodes do.

use std::collections::BTreeMap;
use std::net::IpAddr;

use crate::core::failover_planner::data::estimate::{self, LONG_AGO_MS, MOMENT_MS, TOGETHER_MS};
use crate::core::failover_planner::data::key_counts;
use crate::core::failover_planner::safety::identity::{
    evidence, has_id_of_its_own, related, same_replid, was_primary, with_advice,
};
use crate::core::failover_planner::{Memory, Scene};
use crate::core::model::{
    Address, Facts, Group, KeyCount, Lineage, Loaded, Member, OldCopy, Quarantine, QuarantineKind, Role, Sighting,
    Switch, Timestamp,
};

const NEVER_FOLLOWED: &str = "is a master, and was never seen as a replica of this group";

/// Why the instance at the address of a member gets no orders of this group; `None` if it may. The text ends with what to type if it
/// belongs to the group.
pub(in crate::core::failover_planner) fn why_no_orders(
    scene: &Scene<'_>,
    address: Address,
    member: &Member,
    facts: &Facts,
) -> Option<Quarantine> {
    let group = scene.group;
    let known = evidence(group, scene.elsewhere, address, member, facts);
    known.or_else(|| {
        let strange = is_strange(group, scene.sightings, scene.times.log, address, member, facts);
        let why = strange.map(str::to_owned);
        let why = why.or_else(|| follows_by_name(scene, address, member, facts))?;
        Some(with_advice(group, address, &why))
    })
}

/// What is strange about a master at the address of a member, by the record and the sightings of this node. `now` is the time of the
/// log.
pub(in crate::core::failover_planner) fn is_strange(
    group: &Group,
    sightings: &BTreeMap<Address, Sighting>,
    now: Timestamp,
    address: Address,
    member: &Member,
    facts: &Facts,
) -> Option<&'static str> {
    if group.unproven {
        return None;
    }
    looks_strange(group, sightings, now, address, member, facts)
}

/// Whether a master will be judged as strange, unless the record of its group turns out to be old. If it went on record meanwhile, it would
/// count as one of the group.
pub(in crate::core::failover_planner) fn is_undecided(
    scene: &Scene<'_>,
    address: Address,
    member: &Member,
    facts: &Facts,
) -> bool {
    let (group, now) = (scene.group, scene.times.log);
    group.unproven && looks_strange(group, scene.sightings, now, address, member, facts).is_some()
}

fn looks_strange(
    group: &Group,
    sightings: &BTreeMap<Address, Sighting>,
    now: Timestamp,
    address: Address,
    member: &Member,
    facts: &Facts,
) -> Option<&'static str> {
    let is_judged = address != group.primary && facts.role == Role::Primary && !facts.loading;
    if !is_judged || member.promoted {
        return None;
    }
    // It may have gone on record in an outage, when there were no key counts to compare with.
    let is_unproven =
        member.old == Some(OldCopy::Restarted) && facts.fork_position().is_none() && !was_primary(group, address);
    let lately = || key_counts_beside(group, sightings, address, group.primary_lineage());
    if is_unproven && !member.was_restarted(facts) && estimate::is_far_more(estimate::loaded_keys(facts), &lately()) {
        return Some(Quarantine::FOREIGN_KEYS);
    }
    if has_its_history(group, sightings, address, member, facts) {
        return has_only_written_keys(group, sightings, address, member, facts).then_some(Quarantine::FOREIGN_KEYS);
    }
    if member.run_id.is_none() && !was_primary(group, address) {
        return Some(NEVER_FOLLOWED);
    }
    has_other_keys(group, sightings, now, address, member, facts).then_some(Quarantine::FOREIGN_KEYS)
}

/// Whether a new process has the history of the group from a snapshot without keys, which a dead replica left in its directory, and
/// all its keys from clients. Clients of the group write to former primaries and to instances that others follow.
fn has_only_written_keys(
    group: &Group,
    sightings: &BTreeMap<Address, Sighting>,
    address: Address,
    member: &Member,
    facts: &Facts,
) -> bool {
    let is_new = member.was_restarted(facts) || member.old == Some(OldCopy::Restarted);
    let mut others = sightings.iter().filter(|(other, _)| **other != address);
    let is_followed = others.any(|(_, seen)| {
        let theirs = seen.facts.as_ref().and_then(|other| other.lineage.as_ref());
        same_replid(theirs, facts.lineage.as_ref())
    });
    is_new && facts.keys > 0 && facts.loaded_nothing() && !is_followed && !was_primary(group, address)
}

/// Whether the new process behind the name of the primary is an unrelated server: the answer of the resolver may be outdated.
pub(in crate::core::failover_planner) fn is_unrelated_primary(
    scene: &Scene<'_>,
    member: &Member,
    facts: &Facts,
) -> bool {
    let (group, sightings) = (scene.group, scene.sightings);
    let now = scene.times.log;
    // A name that keeps leading there is the member: the group does not stay without a primary.
    let is_overdue = group
        .outage
        .as_ref()
        .is_some_and(|outage| now.0.saturating_sub(outage.since.0) >= Memory::back_within_ms(group));
    let is_accepted = group.unproven || is_overdue || has_its_history(group, sightings, group.primary, member, facts);
    !is_accepted && has_other_keys(group, sightings, now, group.primary, member, facts)
}

/// Whether a master without a replication id of the group has keys that were never the group's.
fn has_other_keys(
    group: &Group,
    sightings: &BTreeMap<Address, Sighting>,
    now: Timestamp,
    address: Address,
    member: &Member,
    facts: &Facts,
) -> bool {
    // Later it may show less: it was restarted, or has saved its keys.
    let is_known_for_it = is_known_for_keys(member);
    if facts.keys == 0 {
        // The queue of another application is empty now and then.
        return is_known_for_it && sightings.get(&address).is_some_and(|seen| is_written_to(seen, facts));
    }
    if member.joining || is_known_for_it {
        return true;
    }
    if has_id_of_its_own(member, facts) {
        return false;
    }
    let before = facts.lineage.as_ref().and_then(|lineage| lineage.replid2.as_ref());
    let goes_on = before.is_some_and(|id| member.lineage.as_ref().is_some_and(|known| known.replid == *id));
    let is_on_record = member.run_id.as_ref() == Some(&facts.run_id) || goes_on;
    if is_on_record && (member.synced || member.non_empty) {
        return false;
    }
    // A snapshot without keys may be from before it joined the group: then all its keys are from clients.
    if before.is_some() && !facts.loaded_nothing() && !goes_on {
        return true;
    }
    // Its own stream may have ended with a switch, and the keys may have been deleted since.
    let own_stream = member.lineage.as_ref().filter(|_| member.synced);
    let counts = key_counts_beside(group, sightings, address, own_stream);
    if address == group.primary {
        let lost_at = group.outage.as_ref().map_or(now, |outage| outage.since);
        let keys = match started_after(facts, now, lost_at) {
            true => estimate::loaded_keys(facts),
            false => facts.keys,
        };
        // The counts of its replicas alone say nothing: they may lag.
        let own = own_stream.zip(sightings.get(&address));
        let was_seen = own.is_some_and(|(stream, seen)| !seen.written.key_counts(&stream.replid).is_empty());
        return was_seen && estimate::is_far_more(keys, &counts);
    }
    let replaced = group.switches_from(address).next_back();
    if replaced.is_some_and(|switch| was_just_primary(switch, now, member, facts)) {
        // Its stream went on after the last sample.
        let last_sample = key_counts(sightings, own_stream).iter().map(|count| count.offset).max();
        let fork = replaced.and_then(|switch| switch.fork.as_ref());
        let unseen = fork
            .zip(last_sample)
            .map_or(0, |(fork, last)| fork.first.saturating_sub(last));
        let is_comparable = own_stream.is_none() || last_sample.is_some();
        return is_comparable && estimate::is_too_large_for_former_primary(facts, &counts, unseen);
    }
    // A former primary is usually configured as a master, so it starts as one even after it has followed.
    if replaced.is_some_and(|switch| now.0 <= switch.at.0 + LONG_AGO_MS) && estimate::has_first_keys(facts) {
        return false;
    }
    let began_empty = facts.loaded_nothing() || estimate::may_have_started_empty(facts);
    // A replica saves its place in the history of its primary: a start as a master shows that as well.
    let is_no_replicas_file = matches!(facts.loaded, Loaded::Snapshot(_));
    is_on_record || is_no_replicas_file || began_empty || !estimate::resembles(facts, &counts)
}

/// How many keys any member had lately in `stream`, and the other members in whatever stream.
fn key_counts_beside(
    group: &Group,
    sightings: &BTreeMap<Address, Sighting>,
    address: Address,
    stream: Option<&Lineage>,
) -> Vec<KeyCount> {
    let mut counts = key_counts(sightings, stream);
    for (_, seen, shown) in copies_beside(group, sightings, address) {
        counts.extend(seen.written.all_key_counts());
        counts.extend((!shown.loading).then(|| KeyCount::shown(shown)));
    }
    counts
}

fn is_known_for_keys(member: &Member) -> bool {
    member
        .quarantine
        .as_ref()
        .is_some_and(|why| why.kind == QuarantineKind::ForeignKeys)
}

/// Whether the stream of a master has grown in the last moments.
fn is_written_to(seen: &Sighting, facts: &Facts) -> bool {
    let earlier = facts.position().zip(seen.facts_at);
    earlier.is_some_and(|(end, at)| {
        seen.written
            .until(&end.replid, at.minus(MOMENT_MS))
            .is_some_and(|had| had < end.offset)
    })
}

/// The other members that have the data of the group, with their last INFO.
fn copies_beside<'a>(
    group: &'a Group,
    sightings: &'a BTreeMap<Address, Sighting>,
    address: Address,
) -> impl Iterator<Item = (Address, &'a Sighting, &'a Facts)> {
    let others = group.members.iter().filter(move |(other, member)| {
        **other != address && (member.synced || **other == group.primary) && member.quarantine.is_none()
    });
    others.filter_map(|(other, _)| {
        let seen = sightings.get(other)?;
        Some((*other, seen, seen.facts.as_deref()?))
    })
}

/// Whether this may be the primary that `switch` replaced, restarted soon after, which has not followed since.
fn was_just_primary(switch: &Switch, now: Timestamp, member: &Member, facts: &Facts) -> bool {
    // That mark goes once it has followed the new primary: its clients know that one by then.
    let Some(OldCopy::Since(since)) = member.old else {
        return false;
    };
    // Another server has been there for longer.
    let is_former = member.run_id.as_ref() == Some(&facts.run_id);
    let was_restarted = is_former || started_after(facts, now, since);
    since <= switch.at && was_restarted && started_at(facts, now) <= switch.at.0 + LONG_AGO_MS
}

/// Whether a process can be the successor of one that was judged down at `lost_at`.
fn started_after(facts: &Facts, now: Timestamp, lost_at: Timestamp) -> bool {
    started_at(facts, now) + 2 * TOGETHER_MS >= lost_at.0
}

fn started_at(facts: &Facts, now: Timestamp) -> u64 {
    now.0.saturating_sub(facts.uptime_s * 1_000)
}

/// Whether the instance has a replication id that the group has, or had. The group may have moved on while no node was there to record
/// it: what its other members report now counts as well.
fn has_its_history(
    group: &Group,
    sightings: &BTreeMap<Address, Sighting>,
    address: Address,
    member: &Member,
    facts: &Facts,
) -> bool {
    let copies = group.members.values().filter(|other| other.quarantine.is_none());
    let recorded = copies
        .chain([member])
        .filter(|copy| copy.synced)
        .map(|copy| &copy.lineage);
    // A replica that restarts with an outdated `replicaof` copies a known stranger, and does not vouch for it.
    let seen = copies_beside(group, sightings, address)
        .filter(|(other, ..)| *other == group.primary || !is_known_for_keys(member));
    let seen = seen.map(|(.., other)| &other.lineage);
    group.has_history_of(facts)
        || recorded
            .chain(seen)
            .any(|known| related(facts.lineage.as_ref(), known.as_ref()))
}

/// What a replica follows by a host name that no member has, if it gets other data from there.
fn follows_by_name(scene: &Scene<'_>, address: Address, member: &Member, facts: &Facts) -> Option<String> {
    let is_named = facts.primary.is_none() && facts.primary_host.parse::<IpAddr>().is_err();
    if address == scene.group.primary || !is_named || !facts.is_receiving() || facts.keys == 0 {
        return None;
    }
    // The primary gets a new replication id with its first replica: its INFO must not be older.
    let read_at = scene.sightings.get(&address)?.facts_at?;
    let primary = scene.sightings.get(&scene.group.primary)?;
    let has_other_id = primary.facts_at.is_some_and(|at| at >= read_at) && {
        let (its, ours) = (facts.lineage.as_ref()?, primary.facts.as_ref()?.lineage.as_ref()?);
        !its.related(ours) && !has_its_history(scene.group, scene.sightings, address, member, facts)
    };
    let (host, port) = (&facts.primary_host, facts.primary_port);
    has_other_id.then(|| format!("follows {host}:{port}, which is not in this group"))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
