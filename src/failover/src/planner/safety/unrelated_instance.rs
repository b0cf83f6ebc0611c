//! *Known identity*: detects an unrelated instance at a member's address, meaning one that was
//! never a member or has data that the group never had.
//!
//! A primary lists its replicas at the addresses they connect from. Behind a gateway another server
//! may listen there, and a dead member's address may be reused. Making that server a replica would
//! destroy its data.
//!
//! ```text
//! a master without keys, once a replica      a member: a container that has lost its data
//! has a replication id of the group          a member, unless the id is from an empty file and clients wrote all its keys
//! the group was restored from a backup       undecided until its primary is confirmed: the record is stale
//! a master, never observed as a replica      unrelated, even without keys
//! keys from another history                  unrelated
//! the former primary, back soon              a member, unless it loaded far more keys than it had
//! keys that were written only to it          unrelated, unless it is a recent primary that just started and has very few
//! keys from a file without a history         a member if some member recently had about as many
//! ```
//!
//! A primary's data is checked only when its host name moves. At its own address, its replicas
//! resync from it whatever the nodes do.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use cfgserver_model::{
    Address, Fork, Group, InstanceInfo, KeyCount, Lineage, LoadedKeys, Member, Quarantine, QuarantineKind,
    ReplicationPosition, Role, Sighting, StaleReason, Switch, Timestamp, Verdict,
};

use crate::planner::data::estimate::{self, LONG_AGO_MS, SHORT_GAP_MS, SIMULTANEOUS_MS};
use crate::planner::data::key_counts;
use crate::planner::safety::identity::{foreign_evidence, related, same_replid, was_primary, with_advice};
use crate::planner::{PlannerInput, PlannerState};

const NEVER_FOLLOWED: &str = "is a master, and was never seen as a replica of this group";

/// Returns why the instance at a member's address must not be reconfigured, or `None` if it may be.
/// Where applicable, the text ends with the command that adds it to the group.
pub(crate) fn quarantine_reason(
    input: &PlannerInput<'_>,
    address: Address,
    member: &Member,
    info: &InstanceInfo,
) -> Option<Quarantine> {
    let occupant = Occupant::of(input, address, member, info);
    foreign_evidence(input.group, input.fleet, address, member, info).or_else(|| {
        let why = occupant.why_unrelated().map(str::to_owned);
        let why = why.or_else(|| occupant.follows_by_name())?;
        Some(with_advice(input.group, address, &why))
    })
}

/// The process that answers at the address of a member, with the record of the group and the sightings of this node.
#[derive(Clone, Copy)]
pub(crate) struct Occupant<'a> {
    pub(super) group: &'a Group,
    pub(super) sightings: &'a BTreeMap<Address, Sighting>,
    /// The time of the log.
    pub(super) now: Timestamp,
    pub(super) address: Address,
    pub(super) member: &'a Member,
    pub(super) info: &'a InstanceInfo,
}

impl<'a> Occupant<'a> {
    pub(crate) fn of(input: &PlannerInput<'a>, address: Address, member: &'a Member, info: &'a InstanceInfo) -> Self {
        Self {
            group: input.group,
            sightings: input.sightings,
            now: input.times.log,
            address,
            member,
            info,
        }
    }

    /// Returns why this master is not the member. Always `None` while a restored group is unproven.
    pub(super) fn why_unrelated(self) -> Option<&'static str> {
        self.looks_strange().filter(|_| !self.group.unproven)
    }

    /// Whether the instance looks unrelated, but the group's restored record may be stale. It must
    /// not be recorded meanwhile, or it would count as a member.
    pub(crate) fn is_undecided(self) -> bool {
        self.group.unproven && self.looks_strange().is_some()
    }

    /// Whether the new process behind the primary's host name is an unrelated server. The DNS
    /// answer may be stale.
    pub(crate) fn is_unrelated_primary(self) -> bool {
        // A name that keeps leading there is the member: the group does not stay without a primary.
        let is_overdue = self.now.0.saturating_sub(self.lost_at().0) >= PlannerState::replica_wait_ms(self.group);
        !self.group.unproven && !is_overdue && !self.has_our_history() && self.has_other_keys()
    }

    fn looks_strange(self) -> Option<&'static str> {
        let Self {
            group, member, info, ..
        } = self;
        let is_promoted = member.promoted && !member.was_restarted(info);
        if self.address == group.primary || info.role != Role::Primary || info.loading || is_promoted {
            return None;
        }
        let was_primary = was_primary(group, self.address);
        // It may have gone on record in an outage, when there were no key counts to compare with.
        let is_unproven = member.old == Some(StaleReason::Restarted) && info.fork_position().is_none() && !was_primary;
        let is_too_large =
            || estimate::is_far_more(estimate::loaded_keys(info), &self.key_counts(group.primary_lineage()));
        if is_unproven && !member.was_restarted(info) && is_too_large() {
            return Some(Quarantine::FOREIGN_KEYS);
        }
        if self.has_our_history() {
            return (!was_primary && self.has_only_written_keys()).then_some(Quarantine::FOREIGN_KEYS);
        }
        if member.run_id.is_none() && !was_primary {
            return Some(NEVER_FOLLOWED);
        }
        self.has_other_keys().then_some(Quarantine::FOREIGN_KEYS)
    }

    /// Whether a new process got the group's history from an empty snapshot that a dead replica
    /// left in its directory, and all its keys from clients. The group's own clients write only to
    /// instances that have replicas.
    fn has_only_written_keys(self) -> bool {
        let Self { member, info, .. } = self;
        let is_new = member.was_restarted(info) || member.old == Some(StaleReason::Restarted);
        let others = self.sightings.iter().filter(|(other, _)| **other != self.address);
        let mut theirs = others.filter_map(|(_, seen)| seen.last_info.as_ref());
        let is_followed = theirs.any(|other| same_replid(other.lineage.as_ref(), info.lineage.as_ref()));
        is_new && info.keys > 0 && info.loaded_nothing() && !is_followed
    }

    /// Whether a master without a replication id of the group has keys that were never the group's.
    fn has_other_keys(self) -> bool {
        let Self { member, info, .. } = self;
        if info.keys == 0 {
            // The queue of another application is empty now and then.
            return self.is_known_for_keys() && self.is_written_to();
        }
        // A known stranger may show less later: it was restarted, or has saved its keys.
        if member.joining || self.is_known_for_keys() {
            return true;
        }
        let parent = info.lineage.as_ref().and_then(|lineage| lineage.replid2.as_ref());
        let is_child = parent.is_some() && parent == member.lineage.as_ref().map(|known| &known.replid);
        let is_on_record = member.run_id.as_ref() == Some(&info.run_id) || is_child;
        if is_on_record && (member.synced || member.non_empty) {
            return false;
        }
        let replaced = self.group.switches_from(self.address).next_back();
        let continues = is_child || replaced.is_some_and(|switch| self.followed_promoted_replica(switch));
        // A snapshot without keys may be from before it joined the group: then all its keys are from clients.
        if parent.is_some() && !info.loaded_nothing() && !continues {
            return true;
        }
        if self.address == self.group.primary {
            return self.is_too_large_for_primary();
        }
        if let Some(switch) = replaced.filter(|switch| self.was_just_replaced(switch)) {
            return self.is_too_large_for_former_primary(switch);
        }
        // A former primary is usually configured as a master, so it starts as one even after it has followed.
        if replaced.is_some_and(|switch| self.now.0 <= switch.at.0 + LONG_AGO_MS) && estimate::has_first_keys(info) {
            return false;
        }
        let began_empty = info.loaded_nothing() || estimate::may_have_started_empty(info);
        // A replica saves its place in the history of its primary: a start as a master shows that as well.
        let is_no_replicas_file = matches!(info.loaded, LoadedKeys::Snapshot(_));
        is_on_record
            || is_no_replicas_file
            || began_empty
            || !estimate::resembles(info, &self.key_counts(self.own_stream()))
    }

    /// Whether the former primary's snapshot may be a copy of a replica that was promoted by hand, and has been demoted since.
    fn followed_promoted_replica(self, switch: &Switch) -> bool {
        let parent = self.info.fork_position();
        let was_seen = |at: &ReplicationPosition| {
            let mut copies = self.other_copies();
            copies.any(|(_, seen, _)| !seen.offset_history.key_counts(&at.replid).is_empty())
        };
        // If nobody saw its stream, the offset is the only evidence: it continues over switches.
        let is_near = |fork: &Fork| estimate::is_near(self.info.second_offset, fork.first);
        parent.as_ref().is_some_and(was_seen) || switch.fork.as_ref().is_some_and(is_near)
    }

    fn is_too_large_for_primary(self) -> bool {
        let keys = match self.started_after(self.lost_at()) {
            true => estimate::loaded_keys(self.info),
            false => self.info.keys,
        };
        // The counts of its replicas alone say nothing: they may lag.
        let own = self.own_stream().zip(self.sightings.get(&self.address));
        let was_seen = own.is_some_and(|(stream, seen)| !seen.offset_history.key_counts(&stream.replid).is_empty());
        was_seen && estimate::is_far_more(keys, &self.key_counts(self.own_stream()))
    }

    fn is_too_large_for_former_primary(self, switch: &Switch) -> bool {
        let stream = self.own_stream();
        let samples = self.stream_counts(stream);
        let is_comparable = stream.is_none() || !samples.is_empty();
        // Its stream went on between the samples, and after the last one.
        let ends = samples.iter().map(|count| count.offset);
        let ends: BTreeSet<u64> = ends.chain(switch.fork.as_ref().map(|fork| fork.first)).collect();
        let gaps = ends.iter().zip(ends.iter().skip(1)).map(|(from, to)| to - from);
        // Its successor never replicated from it, or its record is that of a later process.
        let is_end_unknown = |fork: &Fork| stream.is_none_or(|stream| stream.replid != fork.replid);
        let unseen = (!switch.fork.as_ref().is_some_and(is_end_unknown)).then(|| gaps.max().unwrap_or_default());
        is_comparable && estimate::is_too_large_for_former_primary(self.info, &self.key_counts(stream), unseen)
    }

    /// Returns the member's last replication stream. It may have ended with a switch, and its keys
    /// may have been deleted since.
    fn own_stream(self) -> Option<&'a Lineage> {
        self.member.lineage.as_ref().filter(|_| self.member.synced)
    }

    /// Returns the recent key counts in `stream` and its parent: a file may be from before the last switch.
    fn stream_counts(self, stream: Option<&Lineage>) -> Vec<KeyCount> {
        let ids = stream.into_iter().flat_map(Lineage::ids);
        ids.flat_map(|replid| key_counts(self.sightings, replid)).collect()
    }

    /// Returns the recent key counts of all members in `stream`, plus those of the other members in
    /// any stream.
    fn key_counts(self, stream: Option<&Lineage>) -> Vec<KeyCount> {
        let mut counts = self.stream_counts(stream);
        // Another restarted instance may be an unrelated server itself.
        let is_proven = |(other, _, shown): &(Address, &Sighting, &InstanceInfo)| {
            let member = &self.group.members[other];
            *other == self.group.primary || member.old != Some(StaleReason::Restarted) && !member.was_restarted(shown)
        };
        for (_, seen, shown) in self.other_copies().filter(is_proven) {
            counts.extend(seen.offset_history.all_key_counts());
            counts.extend((!shown.loading).then(|| KeyCount::from_info_unchecked(shown)));
        }
        counts
    }

    fn is_known_for_keys(self) -> bool {
        self.member.quarantine.as_ref().map(|why| why.kind) == Some(QuarantineKind::ForeignKeys)
    }

    /// Whether the instance's replication offset has grown in the last few seconds.
    fn is_written_to(self) -> bool {
        let earlier = |(seen, end): (&Sighting, ReplicationPosition)| {
            Some(
                seen.offset_history
                    .offset_at(&end.replid, seen.last_info_at?.minus(SHORT_GAP_MS))?
                    < end.offset,
            )
        };
        self.sightings
            .get(&self.address)
            .zip(self.info.position())
            .and_then(earlier)
            == Some(true)
    }

    /// Returns the other members that have the group's data, with their last INFO.
    fn other_copies(self) -> impl Iterator<Item = (Address, &'a Sighting, &'a InstanceInfo)> {
        self.group.members.iter().filter_map(move |(other, member)| {
            let is_copy = (member.synced || *other == self.group.primary) && member.quarantine.is_none();
            let seen = self
                .sightings
                .get(other)
                .filter(|_| is_copy && *other != self.address)?;
            Some((*other, seen, seen.last_info.as_deref()?))
        })
    }

    /// Whether this may be the primary that `switch` replaced, restarted soon after, and not
    /// in sync since.
    fn was_just_replaced(self, switch: &Switch) -> bool {
        // That mark goes once it follows the new primary, but it keeps its own data until it has synced.
        let since = match self.member.old {
            Some(StaleReason::Since(since)) => since,
            _ if !self.member.synced => switch.at,
            _ => return false,
        };
        // Another server has been there for longer.
        let is_member = self.member.run_id.as_ref() == Some(&self.info.run_id) || self.started_after(since);
        since <= switch.at && is_member && self.started_at() <= switch.at.0 + LONG_AGO_MS
    }

    /// Returns when the primary was judged down, or the current time if it is up.
    fn lost_at(self) -> Timestamp {
        self.group.outage.as_ref().map_or(self.now, |outage| outage.since)
    }

    /// Whether the process can be the successor of one that was judged down at `lost_at`.
    fn started_after(self, lost_at: Timestamp) -> bool {
        self.started_at() + 2 * SIMULTANEOUS_MS >= lost_at.0
    }

    fn started_at(self) -> u64 {
        self.now.0.saturating_sub(self.info.uptime_s * 1_000)
    }

    /// Whether the instance has a current or former replication id of the group. The ids that other
    /// members report now count too, since the group may have moved on while no node was there to
    /// record it.
    fn has_our_history(self) -> bool {
        let Self { group, info, .. } = self;
        let copies = group.members.values().filter(|other| other.quarantine.is_none());
        let recorded = copies.chain([self.member]).filter(|copy| copy.synced);
        // A replica that restarts with an outdated `replicaof` copies whatever runs at that address.
        let primary = self
            .sightings
            .get(&group.primary)
            .filter(|seen| seen.verdict == Verdict::Up);
        let primary = primary.and_then(|seen| seen.last_info.as_ref());
        let has_stayed = primary.is_some_and(|its| its.role == Role::Primary && group.shares_history_with(its));
        let vouches = |(other, _, shown): &(Address, _, &InstanceInfo)| {
            let is_astray = has_stayed && shown.primary == Some(self.address);
            *other == group.primary || !is_astray && !self.is_known_for_keys()
        };
        let seen = self.other_copies().filter(vouches).map(|(.., other)| &other.lineage);
        let mut known = recorded.map(|copy| &copy.lineage).chain(seen);
        group.shares_history_with(info) || known.any(|known| related(info.lineage.as_ref(), known.as_ref()))
    }

    /// Returns a reason if the instance replicates unrelated data from a host name that no member
    /// has.
    fn follows_by_name(self) -> Option<String> {
        let Self { group, info, .. } = self;
        let is_named = info.primary.is_none() && info.primary_host.parse::<IpAddr>().is_err();
        if self.address == group.primary || !is_named || !info.is_streaming() || info.keys == 0 {
            return None;
        }
        // The primary gets a new replication id with its first replica: its INFO must not be older.
        let read_at = self.sightings.get(&self.address)?.last_info_at?;
        let primary = self
            .sightings
            .get(&group.primary)
            .filter(|seen| seen.last_info_at >= Some(read_at))?;
        let (its, ours) = (info.lineage.as_ref()?, primary.last_info.as_ref()?.lineage.as_ref()?);
        let (host, port) = (&info.primary_host, info.primary_port);
        (!its.related(ours) && !self.has_our_history())
            .then(|| format!("follows {host}:{port}, which is not in this group"))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
