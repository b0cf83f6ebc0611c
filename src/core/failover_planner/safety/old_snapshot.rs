//! Failover from a primary that was restarted with its last snapshot, while a replica has more. The replicas would copy the
//! old state within seconds. Whoever has most of the group's history is its primary.
//!
//! From Redis 7.0 on a primary that has loaded a snapshot shows how far it goes (`second_repl_offset`). A snapshot without a place
//! in a history is from before that began, which is when the first replica came; and one that loaded nothing has only what clients
//! have written since. Before 7.0, and after it has loaded an append-only file, only clearly fewer lasting keys than in a replica that
//! was in sync are a sign: a usual restart stays a restart.

use crate::core::defects::{self, Mutation};
use crate::core::failover_planner::candidates::selection::{Purpose, select};
use crate::core::failover_planner::data::estimate::{self, MOMENT_MS, lasting};
use crate::core::failover_planner::data::{Replica, freshness, recent_key_counts, still_has_data, waiting};
use crate::core::failover_planner::plan_builder::PlanBuilder;
use crate::core::failover_planner::safety::emptied_primary::is_emptied;
use crate::core::failover_planner::safety::identity::same_replid;
use crate::core::failover_planner::stages::no_failover;
use crate::core::failover_planner::{Memory, Scene};
use crate::core::model::{Address, Age, Facts, FailoverKind, Instant, Lineage, Loaded, Member, Role, RunId};

/// How long to wait for fresh INFO of the replicas.
const FRESH_WITHIN_MS: Age = 500;

/// A primary that may have less than its replicas: it is another process than on record, or was promoted with an old copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::core::failover_planner) struct Returned {
    /// When this leader noticed.
    pub(in crate::core::failover_planner) at: Instant,
    run_id: RunId,
    beginning: Beginning,
    /// Its replication ids at that moment, and the last byte of the history that it had when it was started or promoted. Redis
    /// forgets both when the first replica comes to a process that has never been connected.
    lineage: Option<Lineage>,
    end: Option<u64>,
}

/// Whether a restarted primary began without data. Clients write to it at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Beginning {
    Empty,
    /// All its keys may be from clients: its version does not show more.
    MaybeEmpty,
    WithData,
}

impl Beginning {
    /// By the first INFO of the process that this leader has.
    fn of(primary: &Facts) -> Self {
        // A snapshot of a replica may be from before the first key, or after the last one: its place in the history tells.
        let has_place = primary
            .lineage
            .as_ref()
            .is_some_and(|lineage| lineage.replid2.is_some());
        if primary.loaded_nothing() && !has_place {
            Self::Empty
        } else if estimate::may_have_started_empty(primary) {
            Self::MaybeEmpty
        } else {
            Self::WithData
        }
    }
}

impl Returned {
    /// The state of this at `now`, given what it was before. `was_empty`: until now, this leader saw the primary without any keys.
    pub(in crate::core::failover_planner) fn observe(
        known: Option<Self>,
        was_empty: bool,
        scene: &Scene<'_>,
        primary: &Facts,
        now: Instant,
    ) -> Option<Self> {
        let member = scene.group.primary_member()?;
        let is_restarted = member.was_restarted(primary);
        if !(is_restarted || member.old.is_some()) || !may_have_less(scene, member, primary) {
            return None;
        }
        let known = known.filter(|known| known.run_id == primary.run_id);
        known.or_else(|| {
            Some(Self {
                at: now,
                run_id: primary.run_id.clone(),
                beginning: match is_restarted {
                    true if was_empty => Beginning::Empty,
                    true => Beginning::of(primary),
                    false => Beginning::WithData,
                },
                lineage: primary.lineage.clone(),
                end: end_of_history(primary),
            })
        })
    }
}

/// Whether the data of a primary has to be compared with that of its replicas.
fn may_have_less(scene: &Scene<'_>, member: &Member, primary: &Facts) -> bool {
    // With `failover off`, an operator may have put a backup in place of the data.
    let decides = scene.group.config.left_alone(scene.times.wall).is_none();
    let is_emptied = is_emptied(scene.group, primary);
    // The process of a quarantined primary is never recorded.
    let is_known = !primary.loading && member.quarantine.is_none();
    let is_compared = decides && !is_emptied && is_known && primary.role == Role::Primary;
    is_compared && !defects::is_on(Mutation::OldSnapshotStays)
}

/// Opens a failover to the replica with most of the history, if the primary is back with less. Returns whether anything else
/// has to wait for that decision.
pub(in crate::core::failover_planner) fn plan(builder: &mut PlanBuilder<'_>) -> bool {
    let Some(since) = builder.memory.returned.as_ref().map(|returned| returned.at) else {
        return false;
    };
    builder.open_links_early();
    builder.refresh_info_since(since);
    let fresh = |address: Address| builder.facts(address).is_some_and(|(_, at)| at >= since);
    let mut replicas = builder.group.replicas();
    let waits =
        replicas.any(|(address, member)| member.quarantine.is_none() && builder.sees_up(*address) && !fresh(*address));
    let deadline = since.plus(FRESH_WITHIN_MS);
    if waits && builder.now < deadline {
        builder.wake_by(deadline);
        return true;
    }
    let selection = select(builder.scene, builder.memory, Purpose::Returned { since }, builder.now);
    let Some((candidate, run_id)) = selection.chosen else {
        return false;
    };
    no_failover::open(builder, FailoverKind::Emptied, candidate, run_id);
    true
}

/// Whether the primary has less than a replica that is there: an open failover must end, so that this can be decided.
pub(in crate::core::failover_planner) fn is_suspected(builder: &PlanBuilder<'_>) -> bool {
    let has_more =
        |(address, member): (&Address, &Member)| builder.is_connected(*address) && had_more(builder, *address, member);
    builder.memory.returned.is_some() && builder.group.replicas().any(has_more)
}

/// Whether the new process of the primary is not recorded yet, because a replica that may have more is away, or is back as another
/// process and not recorded itself.
pub(in crate::core::failover_planner) fn is_undecided(builder: &mut PlanBuilder<'_>) -> bool {
    let group = builder.group;
    let since = builder.memory.returned.as_ref().map(|returned| returned.at);
    let Some(since) = since.filter(|_| group.failover.is_none()) else {
        return false;
    };
    // The process of a quarantined replica is never recorded.
    let is_ours = |(_, member): &(&Address, &Member)| member.synced && member.quarantine.is_none();
    let mut replicas = group.replicas().filter(is_ours);
    if replicas.any(|(address, member)| is_back(builder, *address, member)) {
        return true;
    }
    let limit = since.plus(Memory::back_within_ms(group));
    let mut replicas = group.replicas().filter(is_ours);
    let waits = builder.now < limit && replicas.any(|(address, member)| may_return(builder, *address, member, since));
    if waits {
        builder.wake_by(limit);
    }
    waits
}

/// Whether a replica that was restarted has more than the primary, or is still loading. Its INFO is read every second, however long
/// that takes.
fn is_back(builder: &PlanBuilder<'_>, address: Address, member: &Member) -> bool {
    let facts = builder.sighting(address).and_then(|seen| seen.facts.as_ref());
    let Some(facts) = facts.filter(|_| builder.is_connected(address)) else {
        return false;
    };
    let is_another = member.run_id.as_ref() != Some(&facts.run_id);
    is_another && (facts.loading || had_more(builder, address, member))
}

/// Whether a replica that does not answer may have more than the primary, which came back at `since`.
fn may_return(builder: &PlanBuilder<'_>, address: Address, member: &Member, since: Instant) -> bool {
    let Some(seen) = builder.sighting(address) else {
        return true;
    };
    if builder.is_connected(address) {
        // A busy host takes longer to answer. What the replica had before is too little to decide by.
        let is_old = seen.facts_at.is_none_or(|at| at < since);
        // The replica replies again, and counts as up with its next reply.
        return is_old || !builder.sees_up(address) && had_more(builder, address, member);
    }
    // A node that was just started does not know what the replica had.
    let may_have_more = seen.facts.is_none() || had_more(builder, address, member);
    may_have_more
        && !waiting::is_gone_with_its_data(builder, address)
        && builder.memory.was_lost_with_primary(builder.scene, address, since)
}

/// Whether a replica had more by its last INFO.
fn had_more(builder: &PlanBuilder<'_>, address: Address, member: &Member) -> bool {
    let facts = builder.facts(address);
    facts.is_some_and(|(facts, _)| {
        has_more(
            builder,
            Replica {
                address,
                member,
                facts: &facts,
            },
        )
    })
}

/// Whether a replica has more of the group's history than the restarted primary.
pub(in crate::core::failover_planner) fn has_more(builder: &PlanBuilder<'_>, rival: Replica<'_>) -> bool {
    let (member, replica) = (rival.member, rival.facts);
    let (Some((primary, _)), Some(returned)) = (builder.facts(builder.group.primary), &builder.memory.returned) else {
        return false;
    };
    let copies_it = same_replid(replica.lineage.as_ref(), primary.lineage.as_ref());
    if !member.synced || copies_it || replica.keys == 0 || replica.loading || follows_promoted(builder, replica) {
        return false;
    }
    // Clients write to the primary meanwhile: it stays if they have had the time to write more than they would get back.
    let written_keys = primary.keys.saturating_sub(loaded_keys(&primary, returned));
    let served_ms = builder.now.since(returned.at).max(primary.uptime_s * 1_000);
    if replica.keys < written_keys && served_ms > MOMENT_MS {
        return false;
    }
    // A primary that serves is not replaced by stale data.
    let has_served =
        returned.beginning != Beginning::WithData || returned.end.is_some_and(|end| primary.primary_offset > end);
    if freshness::is_leftover(builder, rival) || has_served && freshness::lags_too_far(builder, rival) {
        return false;
    }
    if returned.beginning == Beginning::Empty {
        return still_has_data(builder, rival);
    }
    if let Some(end) = returned.end {
        let beyond = position(builder, returned.lineage.as_ref(), replica).saturating_sub(end);
        let written = primary.primary_offset.saturating_sub(end);
        return beyond > written || written == 0 && was_written_to(builder, member, returned, &primary, replica);
    }
    // It keeps its data until it has received a new copy.
    let same_process = member.run_id.as_ref() == Some(&replica.run_id);
    let was_in_sync = member.old.is_none() && same_process;
    let same_data = same_replid(replica.lineage.as_ref(), builder.group.primary_lineage());
    let may_be_new = returned.beginning == Beginning::MaybeEmpty;
    (was_in_sync || may_be_new)
        && same_data
        && estimate::has_lost_keys(&primary, replica, &recent_key_counts(builder), may_be_new)
}

/// Whether a replica was promoted by hand while the primary was away, and has all that the primary has, and keys that were written
/// since. Without replicas of its own, its offset does not show them. In another region it keeps them itself.
fn was_written_to(
    builder: &PlanBuilder<'_>,
    member: &Member,
    returned: &Returned,
    primary: &Facts,
    replica: &Facts,
) -> bool {
    let end = returned.end.unwrap_or(u64::MAX).max(1);
    let has_all = || position(builder, returned.lineage.as_ref(), replica) >= end;
    replica.role == Role::Primary && !member.promoted && lasting(replica) > lasting(primary) && has_all()
}

/// Whether a replica copies one that was promoted in another region, which has more itself.
fn follows_promoted(builder: &PlanBuilder<'_>, replica: &Facts) -> bool {
    let source = builder.group.followed_replica(replica);
    let source = source.and_then(|source| builder.group.members.get(&source));
    source.is_some_and(|source| source.promoted)
}

/// How many keys of the primary are certainly from before its start, or not known to be newer.
fn loaded_keys(primary: &Facts, returned: &Returned) -> u64 {
    match (returned.beginning, primary.loaded) {
        (Beginning::Empty, _) => 0,
        (_, Loaded::Snapshot(keys)) => keys,
        _ => primary.keys,
    }
}

/// The last byte of the history that the primary had when it was started or promoted.
fn end_of_history(primary: &Facts) -> Option<u64> {
    let origin = primary.lineage.as_ref().and_then(|lineage| lineage.replid2.as_ref());
    match (origin, primary.loaded) {
        (Some(_), _) => primary.second_offset.checked_sub(1),
        // Since the first replica came, Redis saves the place in the history with each snapshot.
        (None, Loaded::Snapshot(_)) => Some(0),
        (None, _) => None,
    }
}

/// How far a replica has the history that the primary's data is from. Offsets go on over a change of the primary.
fn position(builder: &PlanBuilder<'_>, primary: Option<&Lineage>, replica: &Facts) -> u64 {
    let (Some(before), Some(its)) = (primary, &replica.lineage) else {
        return 0;
    };
    let is_newest = same_replid(replica.lineage.as_ref(), builder.group.primary_lineage());
    if is_newest || Some(&its.replid) == before.replid2.as_ref() {
        replica.data_offset()
    } else if its.replid2.is_some() && its.replid2 == before.replid2 && its.replid != before.replid {
        // It was restarted as a master itself.
        replica.second_offset.saturating_sub(1)
    } else {
        0
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
