//! Gives a group with `confirming-replicas` its next primary when the recorded one answers as a restarted process. That process has only
//! its files, and does not serve, so it counts as dead.
//!
//! ```text
//! a replica is proven to have every confirmed write  ->  an ordinary failover, at once
//! otherwise  ->  wait for all members -> disconnect them -> promote the best data -> report that confirmed writes may be lost
//! ```

use cfgserver_model::defects::{self, Mutation};
use cfgserver_model::{Address, Durability, Instant};

use crate::planner::case::{Case, Decision};
use crate::planner::facts::group::Facts;
use crate::planner::facts::history::Kinship;
use crate::planner::facts::member::{Link, MemberFacts};
use crate::planner::facts::restart::needs_recovery;
use crate::planner::facts::witnesses::possible_confirmers;
use crate::planner::rules::best_data::{best_data, is_promotable};
use crate::planner::rules::selection::Selection;

/// What to do about the restarted primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Recovery {
    /// Fail over to this member, which may be the restarted primary.
    Promote(Address),
    /// Disconnect all members, and then promote the one with the [best data](best_data()).
    CompareMembers,
    Wait,
}

/// `selection` has the replicas that are proven to have every confirmed write.
pub(crate) fn decide(facts: &Facts<'_>, primary: &MemberFacts<'_>, selection: &Selection) -> Decision<Recovery> {
    if let Some((candidate, _)) = selection.chosen {
        Case::HasEveryConfirmedWrite.so(Recovery::Promote(candidate))
    } else if may_stay(facts, primary) {
        let next = if primary.info.loading { Recovery::Wait } else { Recovery::Promote(primary.address) };
        Case::AlreadyServes.so(next)
    } else if facts.input.is_failover_off() {
        Case::FailoverOff.so(Recovery::Wait)
    } else {
        Case::BestData.so(Recovery::CompareMembers)
    }
}

/// Whether the restarted primary keeps its role unless a replica is proven to have every confirmed write.
pub(crate) fn may_stay(facts: &Facts<'_>, primary: &MemberFacts<'_>) -> bool {
    let info = &primary.info;
    if facts.input.is_failover_off() {
        // This is how an operator restores a backup. But nobody means to replace all keys with nothing.
        return info.keys > 0 || info.loading || !facts.unquarantined().any(|member| may_have_keys(facts, member));
    }
    // The primary has started without its fence, and may have had writes confirmed since.
    let has_replicas =
        info.acking_replicas.all > 0 || facts.replicas().any(|replica| replica.to_primary == Kinship::Same);
    primary.link == Link::Master && has_replicas
}

fn may_have_keys(facts: &Facts<'_>, address: Address) -> bool {
    match facts.answer(address) {
        Some(info) => info.keys > 0,
        None => facts.group.members.get(&address).is_some_and(|member| member.non_empty),
    }
}

/// Whether the recovery still waits for a member that has not shown its data.
pub(crate) fn is_awaited(facts: &Facts<'_>, record: &Durability, address: Address, since: Instant) -> bool {
    let seen = facts.sighting(address);
    let is_loading = facts.member(address).is_some_and(|member| member.info.loading);
    if is_loading && facts.is_connected(address) && facts.accepts_commands(address) {
        return true;
    }
    let limit_ms = facts.group.config.accept_loss_after_ms;
    if facts.answer(address).is_some() {
        return limit_ms.is_none_or(|ms| facts.now < since.plus(ms));
    }
    let may_have_writes = address == facts.group.primary || possible_confirmers(facts, record).contains(&address);
    if !may_have_writes || defects::is_on(Mutation::RecoveryDoesNotWait) {
        return false;
    }
    let Some(limit_ms) = limit_ms else {
        return true;
    };
    let replied_at = seen.map_or(since, |seen| seen.reply_at.max(seen.watched_since));
    let served_at = facts.sighting(facts.group.primary);
    let served_at = served_at.and_then(|seen| seen.continuity.served_at);
    // A member that was away for that long while the primary still served is given up already.
    let was_given_up = served_at.is_some_and(|at| replied_at.plus(limit_ms) <= at);
    !was_given_up && facts.now < replied_at.max(since).plus(limit_ms)
}

/// Returns the member that `ALLOW-OLD-DATA` without a target promotes, if the recorded primary is one of the choices.
pub(crate) fn default_target(facts: &Facts<'_>) -> Option<Address> {
    let record = facts.group.active_durability().filter(|_| needs_recovery(facts))?;
    best_data(facts, record).filter(|best| is_promotable(facts, *best))
}
