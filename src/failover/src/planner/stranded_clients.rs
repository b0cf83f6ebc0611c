//! Disconnects the clients of a former primary after a switch, so that they look up the primary again.
//!
//! Its demotion does that once, but a client that asks a node which has not applied the switch yet reconnects to the former primary. Many
//! clients then stay: they check no role, and do not reconnect after `READONLY`. A former primary that is loading cannot be demoted at all.

use std::collections::{BTreeMap, BTreeSet};

use cfgserver_model::{
    Address, DurationMs, Failover, FailoverStage, GroupMode, Instant, NodeId, ReconfStep, Role, Switch,
};

use crate::planner::Order;
use crate::planner::data::freshness::LONG_AGO_MS;
use crate::planner::plan_builder::PlanBuilder;

/// How long the nodes have to apply a switch. A node that is later causes another round when it catches up.
const LATE_NODE_MS: DurationMs = 3_000;
/// How long a client may take to connect after a node has given it the old address.
const CONNECT_MS: DurationMs = 250;
/// A new leader takes over the work for switches of this age, which its predecessor may not have finished.
const INHERITED_MS: DurationMs = 30_000;

/// The former primaries of recent switches, and how far the last switch has spread.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct StrandedClients {
    /// When this leader first saw the last switch.
    seen_at: Instant,
    /// The nodes that have voted on the new primary, and so give out its address.
    informed: BTreeSet<NodeId>,
    last_informed_at: Instant,
    /// The former primaries, and when their clients were last disconnected.
    instances: BTreeMap<Address, Option<Instant>>,
}

impl StrandedClients {
    pub(super) fn observe(builder: &PlanBuilder<'_>) -> Option<Box<Self>> {
        let (group, state, now) = (builder.group, builder.state, builder.now);
        let last = group.switches.last()?;
        let mut known = state.stranded_clients.clone();
        let handled = state.switch_known.map(|(revision, _)| revision);
        if handled != Some(last.revision) {
            let mut instances = known.map(|known| known.instances).unwrap_or_default();
            for switch in &group.switches {
                if Some(switch.revision) > handled && is_recent(builder, switch) {
                    instances.entry(group.former_primary_of(switch)).or_default();
                }
            }
            known = Some(Box::new(Self {
                seen_at: now,
                informed: BTreeSet::new(),
                last_informed_at: now,
                instances,
            }));
        }
        let mut stranded = known?;
        for node in builder.input.tally.reachable.keys() {
            if stranded.informed.insert(*node) {
                stranded.last_informed_at = now;
            }
        }
        let final_round = stranded.are_all_informed(builder).then(|| stranded.next_round(builder));
        stranded.instances.retain(|address, disconnected_at| {
            let is_done = final_round.is_some() && *disconnected_at >= final_round;
            !is_done && *address != group.primary && group.members.contains_key(address)
        });
        let is_over = stranded.instances.is_empty() || now.since(stranded.seen_at) >= LONG_AGO_MS;
        (!is_over).then_some(stranded)
    }

    /// Records that an order which was sent at `sent_at` has disconnected the clients of an instance, or was denied.
    pub(super) fn on_disconnected(&mut self, address: Address, sent_at: Instant) {
        if let Some(disconnected_at) = self.instances.get_mut(&address) {
            *disconnected_at = Some(sent_at);
        }
    }

    fn are_all_informed(&self, builder: &PlanBuilder<'_>) -> bool {
        self.informed.len() >= builder.input.tally.electorate as usize
    }

    fn next_round(&self, builder: &PlanBuilder<'_>) -> Instant {
        let settled = self.last_informed_at.plus(CONNECT_MS);
        if self.are_all_informed(builder) {
            settled
        } else {
            settled.max(self.seen_at.plus(LATE_NODE_MS))
        }
    }
}

fn is_recent(builder: &PlanBuilder<'_>, switch: &Switch) -> bool {
    builder.input.times.log.0.saturating_sub(switch.at.0) < INHERITED_MS
}

/// Whether the probe of a former primary may have been disconnected along with its clients a moment ago. A switchover back to it must not
/// be refused for that.
pub(super) fn may_have_closed_probe(builder: &PlanBuilder<'_>, address: Address) -> bool {
    let last = builder.group.switches_from(address).next_back();
    last.zip(builder.sighting(address)).is_some_and(|(switch, seen)| {
        let switched_at = builder.instant_of(switch.at);
        let has_survived = seen.reply_at >= switched_at && !seen.refused;
        has_survived && builder.now.since(switched_at) <= LATE_NODE_MS + CONNECT_MS
    })
}

pub(super) fn plan(builder: &mut PlanBuilder<'_>) {
    let (group, Some(stranded)) = (builder.group, builder.state.stranded_clients.as_deref()) else {
        return;
    };
    if group.config.mode == GroupMode::Observe || group.failover.as_ref().is_some_and(Failover::is_undecided) {
        return;
    }
    let round = stranded.next_round(builder);
    for (&address, &disconnected_at) in &stranded.instances {
        let is_reachable = builder.accepts_commands(address) && builder.is_connected(address);
        let Some((member, (info, _))) = group.members.get(&address).zip(builder.info(address)) else {
            continue;
        };
        if !is_reachable || member.quarantine.is_some() || builder.identify(address, member, &info).is_unrelated() {
            continue;
        }
        // The clients of a master that is loading wait for it, and would write to it as soon as it has finished.
        let is_loading_master = info.role == Role::Primary && info.loading;
        if !is_loading_master && (info.role == Role::Primary || is_being_repointed(builder, address)) {
            continue;
        }
        let is_urgent = is_loading_master && disconnected_at.is_none();
        if is_urgent || disconnected_at < Some(round) && builder.is_due(round) {
            builder.order_with_backoff((address, &info.run_id), Order::CloseClients);
        }
    }
}

/// Whether a failover or a repair has yet to send its order to an instance, or to act on the reply, which another order would replace.
fn is_being_repointed(builder: &PlanBuilder<'_>, address: Address) -> bool {
    match builder.group.failover.as_ref().map(|failover| &failover.stage) {
        Some(FailoverStage::Reconfigure { steps }) => steps.get(&address) == Some(&ReconfStep::Waiting),
        _ => builder.state.wrong_since.contains_key(&address),
    }
}
