//! Points a member at its [source](crate::planner::facts::topology), once that is safe. Shared by failovers, repairs, bridges and keepers.

use std::sync::Arc;

use cfgserver_model::defects::{self, Mutation};
use cfgserver_model::{Address, DurationMs, InstanceInfo, Instant, RunId};

use crate::planner::facts::sync_source::is_safe_sync_source;
use crate::planner::steps::plan_builder::{OrderLinkStatus, PlanBuilder};

/// Maximum age of the replica's and the primary's INFO, outside of failovers.
const FRESH_MS: DurationMs = 2_000;
/// Interval at which a failed safety check is repeated.
const LOOK_MS: DurationMs = 2_000;
/// The promotion closes the probe's connection together with those of clients. For this long the new primary counts as
/// connected without one.
const RECONNECT_MS: DurationMs = 200;

/// *Careful repair*: whether a replica can resync from the committed primary now without losing
/// data. If that is not established, requests fresh INFO and schedules another check.
pub(crate) fn may_sync_from_primary(
    builder: &mut PlanBuilder<'_>,
    (info, facts_at): (&Arc<InstanceInfo>, Instant),
    since: Instant,
) -> bool {
    let fresh_since = builder.now.minus(FRESH_MS).max(since);
    if builder.now.since(facts_at) <= FRESH_MS && primary_is_well(builder, Some(info), fresh_since) {
        return true;
    }
    builder.refresh_info_since(fresh_since);
    builder.wake_by(builder.now.plus(LOOK_MS));
    false
}

/// Whether a replica can safely resync from the new primary during a failover, which reads INFO
/// often. An empty process may have come back at that address, and every replica pointed at it
/// would lose its data.
pub(crate) fn may_sync_from_new_primary(builder: &mut PlanBuilder<'_>, address: Address) -> bool {
    let own = builder.info(address).map(|(info, _)| info);
    let is_well = primary_is_well(builder, own.as_deref(), Instant(0));
    if !is_well {
        // A new leader's INFO may be from before the promotion.
        builder.refresh_info_since(builder.attempt().entered_at);
    }
    is_well
}

/// Whether the committed primary is up and was observed, at or after `since`, as a master, as the
/// recorded process, and with all data of `other`.
fn primary_is_well(builder: &PlanBuilder<'_>, other: Option<&InstanceInfo>, since: Instant) -> bool {
    let (group, primary) = (builder.group, builder.group.primary);
    let is_in_failover = group.failover.is_some();
    if defects::is_on(Mutation::CarelessRepair) && !is_in_failover {
        return true;
    }
    let was_just_promoted = is_in_failover && builder.now.since(builder.attempt().entered_at) <= RECONNECT_MS;
    let is_there = builder.sees_up(primary) && (builder.is_connected(primary) || was_just_promoted);
    let seen = builder.info(primary).filter(|(_, at)| *at >= since);
    is_there && seen.is_some_and(|(info, _)| is_safe_sync_source(group, &info, other))
}

/// Orders a member to replicate from `source`, provided that it is connected and no other order is
/// in flight. Returns whether the order was planned.
pub(crate) fn order_replicaof(
    builder: &mut PlanBuilder<'_>,
    (address, run_id): (Address, &RunId),
    source: Address,
    disconnect_clients: bool,
) -> bool {
    let is_on_record = builder.group.may_attach(address) || defects::is_on(Mutation::ConfirmerNotRecorded);
    if builder.order_in_flight(address) || builder.has_order_for(address) || !is_on_record {
        return false;
    }
    let OrderLinkStatus::Ready { .. } = builder.link(address, run_id) else {
        return false;
    };
    let order = builder.replicaof_order(source, disconnect_clients);
    builder.order(address, run_id, order);
    true
}
