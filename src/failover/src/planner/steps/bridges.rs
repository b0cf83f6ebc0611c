//! Bridges (cascading replicas): in each remote region, one replica replicates from the primary and
//! the others replicate from it, so the data crosses the inter-region link once.
//!
//! A replica that is ahead of its new source gets a full resync. So a replica is paused before it
//! moves to the bridge, until the bridge has caught up with it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cfgserver_model::{Address, DurationMs, InstanceInfo, Instant, Role, RunId, Verdict};
use cfgserver_state::Command;

use crate::planner::facts::history::{Extent, Kinship};
use crate::planner::facts::identity::was_primary;
use crate::planner::facts::member::MemberFacts;
use crate::planner::facts::missing_keys::missing;
use crate::planner::facts::remote_promotion::is_in_remote_promotion;
use crate::planner::facts::topology::{DesiredSource, is_waiting_for_copy};
use crate::planner::input::PlannerInput;
use crate::planner::order::{Action, Order};
use crate::planner::steps::plan_builder::{OrderLinkStatus, PlanBuilder};
use crate::planner::steps::sources::{may_sync_from_primary, order_replicaof};

/// How long a bridge may be down or disconnected before a healthy replica in its region replaces
/// it.
const AWAY_MS: DurationMs = 5_000;
/// How long a paused replica waits for the bridge to catch up. After that it takes a full resync:
/// its extra data is not the group's.
const CATCH_UP_MS: DurationMs = 5_000;
/// How long a replica stays on the primary after it failed to connect to the bridge.
const REST_MS: DurationMs = 5 * 60_000;
/// Backoff before an order is repeated.
const RETRY_MS: DurationMs = 1_000;
/// INFO polling interval for the bridge while a replica waits for it.
const POLL_MS: DurationMs = 50;

/// Selects the bridges, then points the other replicas of their regions at them, one at a time.
pub(crate) fn plan(builder: &mut PlanBuilder<'_>) {
    if builder.has_proposal() || !builder.sees_up(builder.group.primary) {
        return;
    }
    let wanted = wanted(builder);
    if wanted != builder.group.bridges {
        let (group, on) = builder.target();
        return builder.propose(Command::Bridge { group, on, bridges: wanted });
    }
    for bridge in &builder.group.bridges {
        if let Some(Verdict::Down { since }) = builder.sighting(*bridge).map(|seen| seen.verdict)
            && builder.now < since.plus(AWAY_MS)
        {
            builder.wake_by(since.plus(AWAY_MS));
        }
    }
    if builder.group.bridges.iter().any(|bridge| is_away(builder, *bridge)) {
        // Wake up when a returned replica has been back for long enough to replace the unavailable bridge.
        let replicas = builder.group.replicas().map(|(address, _)| *address);
        let back = replicas.filter(|one| builder.sees_up(*one) && back_for(builder, *one) < AWAY_MS);
        let settled = back.filter_map(|one| Some(builder.state.came_back_at(one)?.plus(AWAY_MS)));
        if let Some(settled) = settled.min() {
            builder.wake_by(settled);
        }
    }
    let abroad: Vec<(Address, Address)> = builder
        .group
        .replicas()
        .filter(|(_, member)| member.quarantine.is_none())
        .filter_map(|(address, _)| match DesiredSource::of(builder.input, *address) {
            DesiredSource::Bridge(bridge) => Some((*address, bridge)),
            DesiredSource::Primary | DesiredSource::Keeper(_) => None,
        })
        .collect();
    // Repoint one replica at a time, because each may need a full resync.
    for (address, bridge) in abroad {
        if lead(builder, address, bridge) == BridgeAttachment::InProgress {
            return;
        }
    }
}

/// Returns the desired bridge of each region that needs one. The current bridge stays unless it is
/// unavailable, drained or unsuitable, and another replica is healthy.
fn wanted(builder: &PlanBuilder<'_>) -> BTreeSet<Address> {
    let (group, elsewhere) = (builder.group, builder.input.fleet);
    let home = elsewhere.region(group.primary);
    if home.is_empty() {
        return BTreeSet::new();
    }
    // Chained replicas do not count towards `min-replicas-to-write`, so bridges could make the primary refuse writes.
    if group.counts_replicas(builder.info(group.primary).as_ref().map(|(info, _)| &**info)) {
        return BTreeSet::new();
    }
    let mut abroad: BTreeMap<&str, Vec<Address>> = BTreeMap::new();
    for (address, member) in group.replicas() {
        let region = elsewhere.region(*address);
        let info = builder.info(*address);
        let is_left_alone = info.is_some_and(|(info, _)| is_in_remote_promotion(builder.input, *address, &info));
        if region != home && !region.is_empty() && member.quarantine.is_none() && !is_left_alone {
            abroad.entry(region).or_default().push(*address);
        }
    }
    let several = abroad.into_values().filter(|replicas| replicas.len() > 1);
    several.filter_map(|replicas| choose(builder, &replicas)).collect()
}

fn choose(builder: &PlanBuilder<'_>, replicas: &[Address]) -> Option<Address> {
    let is_drained = |address: Address| builder.input.fleet.is_drained(address);
    let stays = |bridge: &Address| {
        let may_stay = !is_away(builder, *bridge) && !is_drained(*bridge) && !lacks_keys(builder, *bridge);
        may_stay && can_all_follow(builder, *bridge, replicas)
    };
    let present = replicas.iter().copied().find(|one| builder.group.bridges.contains(one));
    if let Some(bridge) = present.filter(stays) {
        return Some(bridge);
    }
    let followers = |bridge: Address| {
        let follows = |other: &&Address| builder.info(**other).is_some_and(|(info, _)| info.primary == Some(bridge));
        replicas.iter().filter(follows).count()
    };
    // After a partition the replicas return one by one, so give the current bridge time to return before replacing it.
    let is_just_back = |one: &Address| present.is_some() && back_for(builder, *one) < AWAY_MS;
    let fit = replicas.iter().copied().filter(|one| may_pass_on(builder, *one, replicas) && !is_just_back(one));
    let next = fit.max_by_key(|one| {
        let has = builder
            .member(*one)
            .map(|member| (member.info.is_streaming(), followers(*one), Extent::received_by(&member.info)));
        (has, std::cmp::Reverse(*one))
    });
    // With no eligible successor, drop the bridge if another replica is up: it can replicate from the primary directly.
    let is_left =
        |one: &Address| Some(*one) != present && builder.sees_up(*one) && !is_drained(*one) && !is_just_back(one);
    next.or(present.filter(|_| !replicas.iter().any(is_left)))
}

/// Returns the time since a member was last Down.
fn back_for(builder: &PlanBuilder<'_>, address: Address) -> DurationMs {
    let back_at = builder.state.back_at.get(&address);
    back_at.map_or(DurationMs::MAX, |at| at.map_or(0, |at| builder.now.since(at)))
}

/// Whether all other replicas in the region can load this bridge's RDB. One that cannot loses its
/// data and retries immediately.
fn can_all_follow(builder: &PlanBuilder<'_>, bridge: Address, replicas: &[Address]) -> bool {
    let Some((info, _)) = builder.info(bridge) else {
        return true;
    };
    let is_there = |other: &&Address| builder.sees_up(**other) && !builder.input.fleet.is_drained(**other);
    replicas.iter().filter(is_there).all(|other| {
        let other = builder.info(*other);
        other.is_none_or(|(other, _)| other.release.can_load_data_of(&info.release))
    })
}

/// Whether a bridge has been down, or disconnected from the primary, for `AWAY_MS`. A full resync
/// does not count as disconnected.
fn is_away(builder: &PlanBuilder<'_>, bridge: Address) -> bool {
    let Some(seen) = builder.sighting(bridge) else {
        return false;
    };
    if let Verdict::Down { since } = seen.verdict {
        return builder.now.since(since) >= AWAY_MS;
    }
    if builder.info(builder.group.primary).is_some_and(|(primary, _)| is_waiting_for_copy(bridge, &primary)) {
        return false;
    }
    builder.info(bridge).is_some_and(|(info, at)| {
        let cut_off_ms = info.primary_link_down_ms.unwrap_or(DurationMs::MAX);
        let is_new = builder.now.since(at) < AWAY_MS;
        is_new && info.is_link_down() && !info.is_syncing_or_loading() && cut_off_ms >= AWAY_MS
    })
}

/// Whether a replica is eligible as a bridge. Before Redis 4, chained replicas have their own
/// offsets, and a full resync from a newer release would wipe an older one.
fn may_pass_on(builder: &PlanBuilder<'_>, address: Address, replicas: &[Address]) -> bool {
    let Some((info, _)) = builder.info(address) else {
        return false;
    };
    // A replica of the current bridge qualifies even without a link, which it loses when that bridge fails. A returned
    // former primary qualifies because it is about to be repointed at the current one.
    let is_behind = |followed| followed != address && builder.group.bridges.contains(&followed);
    let is_linked = match info.role {
        Role::Primary => was_primary(builder.group, address),
        Role::Replica if info.is_syncing_or_loading() => false,
        Role::Replica if info.primary == Some(builder.group.primary) => info.primary_link_up,
        Role::Replica => info.primary.is_some_and(is_behind),
    };
    let was_in_sync = builder.group.members.get(&address).is_some_and(|member| member.synced);
    let is_free = !builder.input.fleet.is_drained(address);
    let has_ids = builder.member(address).is_some_and(MemberFacts::has_ids);
    let is_there = builder.sees_up(address) && is_linked && is_free;
    let is_complete = !lacks_keys(builder, address);
    is_there && was_in_sync && has_ids && is_complete && can_all_follow(builder, address, replicas)
}

/// Whether a replica has dropped keys, which its own replicas would then lack too.
fn lacks_keys(builder: &PlanBuilder<'_>, address: Address) -> bool {
    builder.member(address).is_some_and(|member| missing(builder, member).is_some())
}

/// Whether an order takes a replica from its bridge back to the primary.
pub(crate) fn sends_back(input: &PlannerInput<'_>, address: Address, order: &Order) -> bool {
    let group = input.group;
    let is_to_primary = matches!(order, Order::ReplicaOf { primary, .. } if *primary == group.primary);
    let follows_bridge = || {
        let info = input.sightings.get(&address)?.last_info.clone()?;
        let followed = input.with_resolved_names(info).primary?;
        Some(DesiredSource::of(input, address) == DesiredSource::Bridge(followed))
    };
    is_to_primary && group.failover.is_none() && follows_bridge() == Some(true)
}

/// Progress of pointing a replica at its bridge.
#[derive(PartialEq, Eq)]
enum BridgeAttachment {
    /// The replica replicates from its bridge, or nothing can be done now.
    Settled,
    InProgress,
}

/// Takes the next step to make a replica replicate from its region's bridge.
fn lead(builder: &mut PlanBuilder<'_>, address: Address, bridge: Address) -> BridgeAttachment {
    let info = builder.info(address).filter(|_| builder.accepts_commands(address));
    let Some((info, facts_at)) = info.filter(|(info, _)| info.role == Role::Replica) else {
        return BridgeAttachment::Settled;
    };
    if is_in_remote_promotion(builder.input, address, &info) {
        return BridgeAttachment::Settled;
    }
    if info.primary == Some(bridge) {
        let copies = info.is_syncing_or_loading();
        return if copies { BridgeAttachment::InProgress } else { BridgeAttachment::Settled };
    }
    let is_recorded = builder.recorded_process(address).is_some();
    let refused = builder.state.bridge_refused_at.get(&address);
    let rests = refused.is_some_and(|at| builder.now.since(*at) < REST_MS);
    if !is_recorded || rests || info.is_syncing_or_loading() || !is_well(builder, bridge) {
        return BridgeAttachment::Settled;
    }
    // The bridge passes on the primary's data, which may have been lost, even since the replica was put on hold.
    let last = builder.state.orders.get(&address);
    if !may_sync_from_primary(builder, (&info, facts_at), Instant(0)) {
        return match last.is_some_and(|last| last.order == Order::Hold) {
            true => BridgeAttachment::InProgress,
            false => BridgeAttachment::Settled,
        };
    }
    if let Some(last) = last {
        let failed = matches!(last.answer, Some(Err(_)));
        if last.answer.is_none() || failed && builder.now < last.at.plus(RETRY_MS) {
            builder.wake_by(builder.now.plus(RETRY_MS));
            return BridgeAttachment::InProgress;
        }
    }
    let seen_at = builder.sighting(address).and_then(|seen| seen.last_info_at);
    let OrderLinkStatus::Ready { info, facts_at, reading } = builder.link(address, &info.run_id) else {
        return BridgeAttachment::InProgress;
    };
    if seen_at.is_some_and(|at| at > facts_at) {
        // The probe has newer INFO, so read it again here: the replica's link may be back up.
        if !reading {
            builder.act(Action::ReadInfo(address));
        }
        return BridgeAttachment::InProgress;
    }
    if info.is_streaming() {
        builder.order(address, &info.run_id, Order::Hold);
    } else if has_as_much(builder, bridge, &info, facts_at) {
        order_replicaof(builder, (address, &info.run_id), bridge, false);
    }
    BridgeAttachment::InProgress
}

/// Whether a bridge is replicating from the primary and has the group's data.
fn is_well(builder: &PlanBuilder<'_>, bridge: Address) -> bool {
    let Some((info, _)) = builder.info(bridge).filter(|_| builder.sees_up(bridge)) else {
        return false;
    };
    let member = builder.group.members.get(&bridge).filter(|member| member.has_current_data());
    let is_recorded = member.is_some_and(|member| member.run_id.as_ref() == Some(&info.run_id));
    is_recorded && info.is_streaming() && info.primary == Some(builder.group.primary)
}

/// Whether a bridge has caught up with a replica that was paused at `since`. Also true after
/// `CATCH_UP_MS`, and for an unrelated history, which needs a full resync anyway.
fn has_as_much(builder: &mut PlanBuilder<'_>, bridge: Address, replica: &Arc<InstanceInfo>, since: Instant) -> bool {
    let Some(run_id): Option<RunId> = builder.info(bridge).map(|(info, _)| info.run_id.clone()) else {
        return false;
    };
    let OrderLinkStatus::Ready { info, facts_at, reading } = builder.link(bridge, &run_id) else {
        return false;
    };
    let is_related = Kinship::between(replica, &info).is_related();
    if !is_related || info.replica_offset >= replica.replica_offset || builder.now.since(since) >= CATCH_UP_MS {
        return true;
    }
    let due = facts_at.plus(POLL_MS);
    if !reading && builder.now >= due {
        builder.act(Action::ReadInfo(bridge));
    } else {
        builder.wake_by(due.max(builder.now.plus(1)));
    }
    false
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
