//! The leader's in-memory state for one group: its actions, their results, and since when
//! conditions have held.
//!
//! Volatile: a new leader starts with an empty state and continues from the committed stage (*the
//! log is enough*). So nothing here may be needed for safety; it only avoids repeated actions.

pub(super) mod watches;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cfgserver_model::replies::is_temporary_error;
use cfgserver_model::{
    Address, DurationMs, Epoch, Group, GroupConfig, Host, InstanceInfo, Instant, Revision, RunId, StartFence, Verdict,
    VoteKey,
};

use crate::planner::durations::SIMULTANEOUS_MS;
use crate::planner::input::PlannerInput;
use crate::planner::order::{FailoverPlan, Order};
use crate::planner::state::watches::{
    DurabilityWatch, EndedPrimary, HostLookup, LastDecision, ResolvedHost, StrandedClients, SuspectPrimary,
};

/// Backoff before an order is repeated.
pub(crate) const ORDER_RETRY_MS: DurationMs = 200;

/// One leader's volatile planning state for one group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PlannerState {
    /// When this node began to lead, or first saw the group as leader.
    pub(crate) took_over_at: Instant,
    /// The key of the votes, and since when this leader collects them.
    pub(crate) collected: Option<(VoteKey, Instant)>,
    /// Since when no majority sees the primary Up.
    pub(crate) undisputed_at: Option<Instant>,
    /// Since when any node sees the primary Down.
    pub(crate) alarm_at: Option<Instant>,
    /// Since when enough nodes agree that the primary is down.
    pub(crate) agreed_at: Option<Instant>,
    /// When the probe was last asked for fresh INFO.
    pub(crate) info_asked_at: Option<Instant>,
    /// Set while the primary may have less data than its replicas.
    pub(crate) suspect_primary: Option<SuspectPrimary>,
    /// Set while the primary's process has ended, and no other one serves at its address.
    pub(crate) ended_primary: Option<Box<EndedPrimary>>,
    /// When the primary went down; kept until the process that came back is recorded.
    pub(crate) lost_at: Option<Instant>,
    /// The primary, and since when it reports `role:slave`.
    pub(crate) demoted: Option<(Address, Instant)>,
    /// Since when an automatic failover is due, but switched off.
    pub(crate) held_back_at: Option<Instant>,
    /// Since when a member is seen with the wrong role or primary.
    pub(crate) wrong_since: BTreeMap<Address, Instant>,
    /// What this leader did in the open failover.
    pub(crate) attempt: Option<FailoverAttempt>,
    /// The epoch that this leader is opening, or has opened.
    pub(crate) opening: Option<Epoch>,
    /// The primary whose writes this leader has paused.
    pub(crate) paused: Option<PausedPrimary>,
    pub(crate) links: BTreeMap<Address, OrderLinkState>,
    /// The last order to each instance.
    pub(crate) orders: BTreeMap<Address, SentOrder>,
    /// Failed orders that are not repeated before the given time. `orders` cannot pace two that alternate, because each replaces the other.
    pub(crate) order_backoffs: Vec<(Address, Order, Instant)>,
    /// When members were last repaired.
    pub(crate) repaired_at: BTreeMap<Address, Instant>,
    /// When replicas could not connect to their keeper.
    pub(crate) keeper_refused_at: BTreeMap<Address, Instant>,
    /// When replicas were sent back to the primary, because they could not connect to their bridge.
    pub(crate) bridge_refused_at: BTreeMap<Address, Instant>,
    /// Members that have been Down, with the time they recovered; `None` while they are still Down.
    pub(crate) back_at: BTreeMap<Address, Option<Instant>>,
    /// Candidates whose promotion failed, and which are excluded for a while.
    pub(crate) failed_candidates: BTreeMap<Address, FailedCandidate>,
    /// The last process of each member whose loss was reported. The group's record keeps only the last report.
    pub(crate) reported: BTreeMap<Address, RunId>,
    /// The last switch, and when this leader first saw it.
    pub(crate) switch_known: Option<(Revision, Instant)>,
    /// Set while clients may still be connected to a former primary.
    pub(crate) stranded_clients: Option<Box<StrandedClients>>,
    /// The former primaries whose writes this leader blocks, and when that order was last sent or answered.
    pub(crate) writes_blocked_at: BTreeMap<Address, Instant>,
    pub(crate) lookups: BTreeMap<(Host, u16), HostLookup>,
    /// When leadership was last offered to another node.
    pub(crate) offered_at: Option<Instant>,
    /// The members at the last [`PlannerState::observe`].
    pub(crate) members: BTreeSet<Address>,
    /// The instances that were joining, or had left through planned work, at the last `observe`.
    pub(crate) outsiders: BTreeSet<Address>,
    /// An INFO from before this moment may still list an instance that was forgotten.
    pub(crate) forgotten_until: Option<Instant>,
    /// Set while the group has `confirming-replicas`.
    pub(crate) durability: Option<Box<DurabilityWatch>>,
    /// Orders from before this time were planned under `confirming-replicas`, and so have rewritten no file.
    pub(crate) durability_ended_at: Instant,
    /// For `CFG EXPLAIN`, and so that each decision is logged once.
    pub(crate) last_decision: Option<Box<LastDecision>>,
}

/// The stage of the open failover, and when this leader first saw it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FailoverAttempt {
    pub(crate) epoch: Epoch,
    pub(crate) promoting: bool,
    pub(crate) entered_at: Instant,
    /// This leader opened the failover, so it knows whether Promote was sent.
    pub(crate) mine: bool,
    pub(crate) promote_sent: bool,
    /// `promote_sent` before the last order, in case that turns out not to have been sent.
    pub(crate) sent_before: bool,
}

/// A primary whose writes are paused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PausedPrimary {
    pub(crate) address: Address,
    pub(crate) run_id: RunId,
    /// When this leader paused the writes; `None` if a former leader may have done so.
    pub(crate) since: Option<Instant>,
    /// The primary's replication offset when it confirmed the pause.
    pub(crate) offset: Option<u64>,
}

/// The last known state of the order connection to an instance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum OrderLinkState {
    Opening,
    Open {
        info: Arc<InstanceInfo>,
        facts_at: Instant,
        /// An INFO request is outstanding.
        reading: bool,
    },
    Failed {
        at: Instant,
        fault: OrderLinkError,
    },
}

impl OrderLinkState {
    /// Backoff before a failed connection is reopened.
    const RETRY_MS: DurationMs = 100;

    /// Returns when a failed connection is reopened. From then on the failure is too old to say
    /// anything about the instance.
    pub(crate) fn retry_at(&self) -> Option<Instant> {
        match self {
            Self::Failed { at, .. } => Some(at.plus(Self::RETRY_MS)),
            Self::Opening | Self::Open { .. } => None,
        }
    }
}

/// An order that was sent, and its reply once there is one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SentOrder {
    pub(crate) order: Order,
    pub(crate) run_id: RunId,
    pub(crate) at: Instant,
    /// The failover of the order; `None` for a repair or the end of a pause.
    pub(crate) epoch: Option<Epoch>,
    pub(crate) answer: Option<Result<Option<Arc<InstanceInfo>>, OrderFailure>>,
}

/// Why an order failed, or why its effect is unknown.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OrderFailure {
    /// Another process has the address; nothing was sent.
    OtherProcess,
    /// The leader had no lease or could not commit, or the order was no longer valid; nothing was sent.
    LeaseLost,
    /// The instance refused, with this error.
    Refused(Arc<str>),
    /// The order was carried out, but the instance could not save its configuration.
    Unsaved,
    Unreachable,
    /// The connection broke, or no reply came in time: the effect is unknown.
    Unknown,
}

impl OrderFailure {
    /// Whether the instance has refused the order, and would do so again.
    pub(crate) fn is_lasting_refusal(&self) -> bool {
        matches!(self, Self::Refused(text) if !is_temporary_error(text))
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FailedCandidate {
    pub(crate) run_id: RunId,
    pub(crate) until: Instant,
    pub(crate) times: u32,
    pub(crate) why: Arc<str>,
}

/// Why an order connection could not be opened, or broke.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OrderLinkError {
    Refused,
    /// No reply, a broken connection, or an unreadable reply.
    Failed,
}

impl PlannerState {
    /// Creates the state of a leader that has just taken over.
    pub fn new(now: Instant) -> Self {
        Self { took_over_at: now, ..Self::default() }
    }

    /// Whether nothing is in progress for the group, so that its connections may be closed.
    pub fn is_idle(&self) -> bool {
        let order_under_way = self.orders.values().any(|order| order.answer.is_none());
        let quiet = self.alarm_at.is_none() && self.attempt.is_none() && self.paused.is_none();
        quiet && self.wrong_since.is_empty() && self.emptied_at().is_none() && !order_under_way
    }

    /// Returns since when a failover has been due while automatic failover is off.
    pub fn blocked_since(&self) -> Option<Instant> {
        self.held_back_at
    }

    /// Whether a plan decides something that the plans before it have not, so that its cases should be logged.
    pub fn is_new_decision(&self, plan: &FailoverPlan) -> bool {
        let is_known = |last: &LastDecision| !last.is_over && last.cases == plan.cases;
        !plan.cases.is_empty() && !self.last_decision.as_deref().is_some_and(is_known)
    }

    /// Returns when the primary was found to have restarted without its data.
    pub(crate) fn emptied_at(&self) -> Option<Instant> {
        let emptied = self.suspect_primary.as_ref().filter(|returned| returned.is_emptied);
        emptied.map(|returned| returned.at)
    }

    /// Returns an instance's latest INFO. A replica's link is reported as down if that of its
    /// bridge is.
    pub(crate) fn latest_info(
        &self,
        input: &PlannerInput<'_>,
        address: Address,
    ) -> Option<(Arc<InstanceInfo>, Instant)> {
        let (info, at) = self.own_facts(input, address)?;
        let bridge = input.group.upstream_bridge(&info).filter(|bridge| *bridge != address);
        let bridge = bridge.and_then(|bridge| self.own_facts(input, bridge));
        let info = match bridge.filter(|(bridge, _)| info.primary_link_up && bridge.is_link_down()) {
            Some((bridge, _)) => Arc::new(InstanceInfo {
                primary_link_up: false,
                primary_link_down_ms: bridge.primary_link_down_ms,
                ..InstanceInfo::clone(&info)
            }),
            None => info,
        };
        Some((info, at))
    }

    /// The newest INFO of an instance, from the probe or from its order connection.
    fn own_facts(&self, input: &PlannerInput<'_>, address: Address) -> Option<(Arc<InstanceInfo>, Instant)> {
        let sighting = input.sightings.get(&address);
        let probed = sighting.and_then(|sighting| sighting.last_info.clone().zip(sighting.last_info_at));
        let read = match self.links.get(&address) {
            Some(OrderLinkState::Open { info, facts_at, .. }) => Some((info.clone(), *facts_at)),
            _ => None,
        };
        let newest = match (probed, read) {
            (Some(probed), Some(read)) => Some(if read.1 > probed.1 { read } else { probed }),
            (probed, read) => probed.or(read),
        };
        let facts_of = |info: Arc<InstanceInfo>| match info.is_active_replica && address == input.group.primary {
            true => Arc::new(InstanceInfo::clone(&info).as_recorded_primary()),
            false => info,
        };
        newest.map(|(info, at)| (input.with_resolved_names(facts_of(info)), at))
    }

    pub(crate) fn ordered(&mut self, address: Address, run_id: &RunId, order: &Order, now: Instant) {
        match order {
            Order::Promote => {
                if let Some(attempt) = &mut self.attempt {
                    attempt.sent_before = attempt.promote_sent;
                    attempt.promote_sent = true;
                }
            }
            Order::Pause { .. } | Order::Yield { .. } => {
                let entered_at = self.attempt.map_or(now, |attempt| attempt.entered_at);
                let known = self.paused.as_ref().filter(|paused| paused.address == address);
                let since = known.and_then(|paused| paused.since).filter(|since| *since >= entered_at);
                self.paused =
                    Some(PausedPrimary { address, run_id: run_id.clone(), since: since.or(Some(now)), offset: None });
            }
            Order::BlockWrites { .. } => _ = self.writes_blocked_at.insert(address, now),
            Order::ReplicaOf { .. }
            | Order::Hold
            | Order::Unpause
            | Order::StepDown { .. }
            | Order::TakeBack
            | Order::Disconnect
            | Order::Require { .. }
            | Order::CloseClients
            | Order::SaveFence(_) => {}
        }
        let order = SentOrder {
            order: order.clone(),
            run_id: run_id.clone(),
            at: now,
            epoch: self.attempt.map(|attempt| attempt.epoch),
            answer: None,
        };
        self.orders.insert(address, order);
    }

    /// Records that `cfgserver run` has seen this process exit.
    pub fn on_exit_reported(&mut self, process: &RunId, group: &Group) {
        let is_primary = group.active_durability().is_some_and(|record| record.process.as_ref() == Some(process));
        if let Some(watch) = self.durability.as_mut().filter(|_| is_primary) {
            watch.exited = Some(process.clone());
        }
    }

    /// Records that a proposal failed, or that its result is unknown.
    pub fn proposal_failed(&mut self) {
        // If the failover was committed anyway, this leader continues it as a new leader would, and does not cancel it.
        if self.attempt.is_none() {
            self.opening = None;
        }
    }

    /// Records an INFO reply on an order connection, or its failure.
    pub fn info_read(&mut self, address: Address, result: Result<InstanceInfo, OrderLinkError>, now: Instant) {
        self.link_opened(address, result, now);
    }

    /// Records the reply to an order, or its failure.
    pub fn on_order_reply(
        &mut self,
        address: Address,
        result: Result<Option<InstanceInfo>, OrderFailure>,
        now: Instant,
    ) {
        let result = result.map(|info| info.map(Arc::new));
        match &result {
            Ok(Some(info)) => self.read_after_order(address, info, now),
            Ok(None) | Err(OrderFailure::OtherProcess | OrderFailure::Unknown | OrderFailure::Unsaved) => {
                self.links.remove(&address);
            }
            Err(OrderFailure::Unreachable) => {
                let fault = OrderLinkError::Refused;
                self.links.insert(address, OrderLinkState::Failed { at: now, fault });
            }
            Err(OrderFailure::LeaseLost | OrderFailure::Refused(_)) => {}
        }
        let Some(order) = self.orders.get_mut(&address) else {
            return;
        };
        let nothing_sent = matches!(result, Err(OrderFailure::OtherProcess | OrderFailure::LeaseLost));
        // Clear only this instance's pause: the next failover may have paused another primary meanwhile.
        let of_another = |paused: &PausedPrimary| paused.address != address;
        match (&order.order, nothing_sent) {
            (Order::Promote, true) => {
                if let Some(attempt) = &mut self.attempt {
                    attempt.promote_sent = attempt.sent_before;
                }
            }
            // Counting from the reply leaves room for other orders to an instance that answers slowly.
            (Order::BlockWrites { .. }, _) if result.is_ok() => _ = self.writes_blocked_at.insert(address, now),
            // Forget the pause even if the order failed: it expires automatically.
            (Order::Unpause, _) => {
                self.paused = self.paused.take().filter(of_another);
                self.writes_blocked_at.remove(&address);
            }
            (Order::TakeBack, _) if result.is_ok() => self.paused = self.paused.take().filter(of_another),
            _ => {}
        }
        let is_final = result.as_ref().err().is_none_or(OrderFailure::is_lasting_refusal);
        if let Some(stranded) = &mut self.stranded_clients
            && is_final
            && order.order.sends_clients_away()
        {
            stranded.on_disconnected(address, order.at);
        }
        if let (Order::SaveFence(_), Some(watch)) = (&order.order, &mut self.durability)
            && (is_final || result == Err(OrderFailure::Unsaved))
        {
            let info = result.as_ref().ok().and_then(Option::as_ref);
            let fence = StartFence {
                process: order.run_id.clone(),
                is_saved: result.is_ok(),
                rewrites: info.and_then(|info| info.saving).map(|saving| saving.rewrites),
            };
            watch.saved_fences.insert(address, fence);
        }
        // An order that could not be saved has still taken effect.
        if !matches!(result, Ok(_) | Err(OrderFailure::Unsaved)) {
            let until = order.at.plus(ORDER_RETRY_MS);
            self.order_backoffs.push((address, order.order.clone(), until));
        }
        order.answer = Some(result);
    }

    /// Returns when an order that has just failed may be repeated, even if others have followed it.
    pub(crate) fn backoff_until(&self, address: Address, order: &Order) -> Option<Instant> {
        let mut backoffs = self.order_backoffs.iter();
        let latest = backoffs.rfind(|(to, failed, _)| *to == address && failed == order);
        latest.map(|(_, _, until)| *until)
    }

    fn read_after_order(&mut self, address: Address, info: &Arc<InstanceInfo>, now: Instant) {
        self.links.insert(address, OrderLinkState::Open { info: info.clone(), facts_at: now, reading: false });
        let pausing = matches!(self.orders.get(&address), Some(order) if matches!(order.order, Order::Pause { .. }));
        if let Some(paused) = self.paused.as_mut().filter(|paused| pausing && paused.address == address) {
            paused.offset = Some(info.primary_offset);
        }
    }

    /// Maximum time until an instance that has left the group is detached.
    pub(crate) const DETACHED_MS: DurationMs = 5_000;

    /// Returns when this leader paused the primary's writes, if they are paused.
    pub fn writes_paused_since(&self) -> Option<Instant> {
        self.paused.as_ref()?.since
    }

    /// Records an opened connection with its first INFO, or its failure.
    pub fn link_opened(&mut self, address: Address, result: Result<InstanceInfo, OrderLinkError>, now: Instant) {
        let link = match result {
            Ok(info) => OrderLinkState::Open { info: Arc::new(info), facts_at: now, reading: false },
            Err(fault) => OrderLinkState::Failed { at: now, fault },
        };
        self.links.insert(address, link);
    }

    /// Records that an unused connection was closed.
    pub fn link_closed(&mut self, address: Address) {
        self.links.remove(&address);
    }

    /// Records that leadership was offered to another node, for any group, and that all connections were closed for
    /// that. The cool-down begins anew for every group: otherwise many groups would pass leadership on one after the
    /// other.
    pub fn leadership_offered(&mut self, now: Instant) {
        self.links.clear();
        self.offered_at = Some(now);
    }

    /// Returns the last INFO on an instance's order connection.
    pub(crate) fn link_info(&self, address: Address) -> Option<&InstanceInfo> {
        match self.links.get(&address)? {
            OrderLinkState::Open { info, .. } => Some(info),
            _ => None,
        }
    }

    /// Returns when the order connection was refused, if that was the last result.
    pub(crate) fn link_refused_at(&self, address: Address) -> Option<Instant> {
        match self.links.get(&address)? {
            OrderLinkState::Failed { at, fault: OrderLinkError::Refused } => Some(*at),
            _ => None,
        }
    }

    /// Whether a connection must be opened: there is none, or it failed a while ago.
    pub(crate) fn lacks_link(&self, address: Address, now: Instant) -> bool {
        let link = self.links.get(&address);
        link.is_none_or(|link| link.retry_at().is_some_and(|at| at <= now))
    }

    pub(crate) fn link_is_open(&self, address: Address) -> bool {
        matches!(self.links.get(&address), Some(OrderLinkState::Open { .. }))
    }

    /// Whether a connection to the instance is open, being opened, or has failed.
    pub fn has_link(&self, address: Address) -> bool {
        self.links.contains_key(&address)
    }

    /// Returns how long to wait for an unreachable replica that may replace a primary that
    /// restarted with less data. The primary serves meanwhile but gets no new replicas, so this
    /// wait always ends.
    pub(crate) fn replica_wait_ms(group: &Group) -> DurationMs {
        let wait_ms = group.config.accept_loss_after_ms;
        wait_ms.unwrap_or(GroupConfig::ACCEPT_LOSS_AFTER_MS)
    }

    /// Returns when a member recovered from Down; `None` if it is still Down, or never was.
    pub(crate) fn came_back_at(&self, address: Address) -> Option<Instant> {
        *self.back_at.get(&address)?
    }

    /// Whether an instance may return soon after the primary, which came back at `returned_at`: it
    /// went down with the primary, as in a power cut, or later. One that went down earlier is not
    /// waited for.
    pub(crate) fn was_lost_with_primary(
        &self,
        input: &PlannerInput<'_>,
        address: Address,
        returned_at: Instant,
    ) -> bool {
        let lost_at = self.lost_at.map_or(returned_at, |lost_at| lost_at.min(returned_at));
        match input.sightings.get(&address).map(|seen| seen.verdict) {
            Some(Verdict::Down { since }) => since.plus(SIMULTANEOUS_MS) >= lost_at,
            _ => true,
        }
    }

    /// Records the result of a host lookup (`None` if it failed). Returns whether the name changed
    /// between resolvable and unresolvable.
    pub fn on_host_resolved(&mut self, host: &Host, port: u16, found: Option<ResolvedHost>, now: Instant) -> bool {
        let lookup = self.lookups.entry((host.clone(), port)).or_default();
        let could = lookup.found.is_some() || lookup.answered_at.is_none();
        let can = found.is_some();
        (lookup.in_flight, lookup.answered_at, lookup.found) = (false, Some(now), found);
        if lookup.about != lookup.asked_about {
            (lookup.about, lookup.about_since) = (lookup.asked_about.take(), lookup.asked_at);
        }
        could != can
    }

    pub(crate) fn lookup(&self, host: impl Into<Host>, port: u16) -> Option<&HostLookup> {
        self.lookups.get(&(host.into(), port))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
