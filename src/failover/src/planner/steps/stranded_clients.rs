//! Disconnects the clients of a former primary after a switch, so that they look up the primary again.
//!
//! Its demotion does that once, but a client that asks a node which has not applied the switch yet reconnects to the former primary. Many
//! clients then stay: they check no role, and do not reconnect after `READONLY`. A former primary that is loading cannot be demoted at all.

use std::collections::BTreeSet;

use cfgserver_model::{DurationMs, Failover, GroupMode, Instant, Role, Switch};

use crate::planner::durations::{CLIENT_CONNECT_MS, LATE_NODE_MS, LONG_AGO_MS};
use crate::planner::facts::group::Facts;
use crate::planner::order::Order;
use crate::planner::state::watches::StrandedClients;
use crate::planner::steps::plan_builder::PlanBuilder;

/// A new leader takes over the work for switches of this age, which its predecessor may not have finished.
const INHERITED_MS: DurationMs = 30_000;

pub(crate) fn observe(facts: &Facts<'_>) -> Option<Box<StrandedClients>> {
    let (group, state, now) = (facts.group, facts.state, facts.now);
    let last = group.switches.last()?;
    let mut known = state.stranded_clients.clone();
    let handled = state.switch_known.map(|(revision, _)| revision);
    if handled != Some(last.revision) {
        let mut instances = known.map(|known| known.instances).unwrap_or_default();
        for switch in &group.switches {
            if Some(switch.revision) > handled && is_recent(facts, switch) {
                instances.entry(group.former_primary_of(switch)).or_default();
            }
        }
        known = Some(Box::new(StrandedClients {
            seen_at: now,
            informed: BTreeSet::new(),
            last_informed_at: now,
            instances,
        }));
    }
    let mut stranded = known?;
    for node in facts.input.tally.reachable.keys() {
        if stranded.informed.insert(*node) {
            stranded.last_informed_at = now;
        }
    }
    let final_round = are_all_informed(&stranded, facts).then(|| next_round(&stranded, facts));
    stranded.instances.retain(|address, disconnected_at| {
        let is_done = final_round.is_some() && *disconnected_at >= final_round;
        !is_done && *address != group.primary && group.members.contains_key(address)
    });
    let is_over = stranded.instances.is_empty() || now.since(stranded.seen_at) >= LONG_AGO_MS;
    (!is_over).then_some(stranded)
}

fn are_all_informed(stranded: &StrandedClients, facts: &Facts<'_>) -> bool {
    stranded.informed.len() >= facts.input.tally.electorate as usize
}

fn next_round(stranded: &StrandedClients, facts: &Facts<'_>) -> Instant {
    let settled = stranded.last_informed_at.plus(CLIENT_CONNECT_MS);
    if are_all_informed(stranded, facts) { settled } else { settled.max(stranded.seen_at.plus(LATE_NODE_MS)) }
}

fn is_recent(facts: &Facts<'_>, switch: &Switch) -> bool {
    facts.input.times.log.0.saturating_sub(switch.at.0) < INHERITED_MS
}

pub(crate) fn plan(builder: &mut PlanBuilder<'_>) {
    let (group, Some(stranded)) = (builder.group, builder.state.stranded_clients.as_deref()) else {
        return;
    };
    if group.config.mode == GroupMode::Observe || group.failover.as_ref().is_some_and(Failover::is_undecided) {
        return;
    }
    let round = next_round(stranded, builder);
    for (&address, &disconnected_at) in &stranded.instances {
        let is_reachable = builder.accepts_commands(address) && builder.is_connected(address);
        let Some(member) = builder.facts.member(address).filter(|member| is_reachable && member.is_trusted()) else {
            continue;
        };
        let info = &member.info;
        // An instance that loads its files cannot be demoted, and its clients would wait there until it has finished.
        let is_starting = info.loading && (info.role == Role::Primary || member.record.was_restarted(info));
        if !is_starting && (info.role == Role::Primary || builder.is_being_repointed(address)) {
            continue;
        }
        let is_urgent = is_starting && disconnected_at.is_none();
        if is_urgent || disconnected_at < Some(round) && builder.is_due(round) {
            builder.order_with_backoff((address, &info.run_id), Order::CloseClients);
        }
    }
}
