//! Collects the actions of a plan.

use std::ops::Deref;
use std::sync::Arc;

use cfgserver_model::{
    Address, DurationMs, FailoverStage, GroupId, InstanceInfo, Instant, ReconfStep, Revision, RunId,
};
use cfgserver_state::{Command, SwitchProof};

use crate::planner::case::{Case, Decision};
use crate::planner::facts::group::Facts;
use crate::planner::order::{Action, FailoverPlan, Order};
use crate::planner::rules::order_guard::broken_rule;
use crate::planner::state::{ORDER_RETRY_MS, OrderFailure, OrderLinkError, OrderLinkState, SentOrder};

/// Backoff before an order that the instance has refused is repeated.
const RETRY_REFUSED_MS: DurationMs = 10_000;
/// Backoff before a failed connection is reopened only to poll an instance.
const REOPEN_MS: DurationMs = 1_000;

/// The actions planned so far. Dereferences to the [`Facts`] on which they rest.
pub(crate) struct PlanBuilder<'a> {
    pub(crate) facts: &'a Facts<'a>,
    plan: FailoverPlan,
}

impl<'a> Deref for PlanBuilder<'a> {
    type Target = Facts<'a>;

    fn deref(&self) -> &Facts<'a> {
        self.facts
    }
}

/// State of the connection that carries orders to an instance.
pub(crate) enum OrderLinkStatus {
    /// Open to the expected process.
    Ready {
        /// The last INFO that was read on it.
        info: Arc<InstanceInfo>,
        facts_at: Instant,
        /// An INFO request is outstanding.
        reading: bool,
    },
    /// Open to another process.
    OtherProcess,
    /// Connections were refused just now.
    Refused,
    /// Being opened or reopened.
    NotYet,
}

/// Status of the last matching order to an instance.
pub(crate) enum LastOrderStatus<'a> {
    /// No matching order was sent in this stage.
    None,
    /// Sent, no reply yet.
    InFlight,
    /// The order got a reply or failed.
    Ended(&'a SentOrder),
}

impl<'a> PlanBuilder<'a> {
    pub(crate) fn new(facts: &'a Facts<'a>) -> Self {
        let plan = FailoverPlan::default();
        Self { facts, plan }
    }

    pub(crate) fn finish(self) -> FailoverPlan {
        self.plan
    }

    /// Names a case on which the plan rests.
    pub(crate) fn note(&mut self, case: Case) {
        if !self.plan.cases.contains(&case) {
            self.plan.cases.push(case);
        }
    }

    /// Notes the case of a decision, and returns what is to happen.
    pub(crate) fn follow<T>(&mut self, decision: Decision<T>) -> T {
        self.note(decision.case);
        decision.outcome
    }

    /// Records that a forbidden action was planned. The action is dropped.
    pub(crate) fn record_defect(&mut self, why: impl Into<String>) {
        self.plan.defect.get_or_insert(why.into());
    }

    /// Returns the group's id and version, which log commands are conditional on.
    pub(crate) fn target(&self) -> (GroupId, Revision) {
        (self.group.id, self.group.version)
    }

    /// Schedules the next planning run for `at` at the latest.
    pub(crate) fn wake_by(&mut self, at: Instant) {
        self.plan.wake_at = Some(self.plan.wake_at.map_or(at, |known| known.min(at)));
    }

    /// Whether this time has come. Otherwise the group is planned again then.
    pub(crate) fn is_due(&mut self, at: Instant) -> bool {
        if self.now < at {
            self.wake_by(at);
        }
        self.now >= at
    }

    /// Whether the plan already proposes a log command.
    pub(crate) fn has_proposal(&self) -> bool {
        self.plan.actions.iter().any(|action| matches!(action, Action::Propose(_)))
    }

    pub(crate) fn act(&mut self, action: Action) {
        if !self.plan.actions.contains(&action) {
            self.plan.actions.push(action);
        }
    }

    /// Proposes a command for the log. One at a time: the next one is planned on the result of this one.
    pub(crate) fn propose(&mut self, command: Command) {
        if self.has_proposal() {
            return self.record_defect("one proposal for a group at a time");
        }
        self.act(Action::Propose(command));
    }

    /// Proposes to adopt a switch to this master. A rule has checked that it [may be adopted](crate::planner::rules::adoption::may_adopt).
    pub(crate) fn adopt(&mut self, primary: Address) {
        let (group, on) = self.target();
        if let Some(master) = self.facts.member(primary) {
            let proof = SwitchProof::of(&master.info);
            self.propose(Command::Adopt { group, on, primary, proof, why: None });
        }
    }

    /// Whether this plan has an order to the instance already.
    pub(crate) fn has_order_for(&self, address: Address) -> bool {
        let is_to = |action: &Action| matches!(action, Action::Order { address: to, .. } if *to == address);
        self.plan.actions.iter().any(is_to)
    }

    /// Adds an order to the plan, or records a defect if it breaks a safety rule. Only one order
    /// per instance may be outstanding, because replies could be mixed up.
    pub(crate) fn order(&mut self, address: Address, run_id: &RunId, order: Order) {
        let info = self.info(address).map(|(info, _)| info);
        let to = (address, run_id);
        if let Some(rule) = broken_rule(self.group, to, info.as_deref(), &order, self.input.times.wall) {
            return self.record_defect(rule);
        }
        if self.order_in_flight(address) {
            return self.record_defect("one order to an instance at a time");
        }
        self.act(Action::Order { address, run_id: run_id.clone(), order });
    }

    /// Sends an order, unless the instance has another one pending or has just had this one.
    pub(crate) fn order_with_backoff(&mut self, (address, run_id): (Address, &RunId), order: Order) {
        if let Some(until) = self.state.backoff_until(address, &order)
            && !self.is_due(until)
        {
            return;
        }
        if let LastOrderStatus::Ended(last) = self.last_order(address, Instant(0), |last| *last == order) {
            let is_refused = matches!(last.answer, Some(Err(OrderFailure::Refused(_))));
            let pause_ms = if is_refused { RETRY_REFUSED_MS } else { ORDER_RETRY_MS };
            if !self.is_due(last.at.plus(pause_ms)) {
                return;
            }
        }
        if !self.is_busy(address) && matches!(self.link(address, run_id), OrderLinkStatus::Ready { .. }) {
            self.order(address, run_id, order);
        }
    }

    /// Whether an order to the instance is awaiting its reply, or is part of this plan.
    pub(crate) fn is_busy(&self, address: Address) -> bool {
        self.order_in_flight(address) || self.has_order_for(address)
    }

    /// Whether a failover or a repair has yet to send its order to an instance, or to act on the reply, which another order would replace.
    pub(crate) fn is_being_repointed(&self, address: Address) -> bool {
        match self.group.failover.as_ref().map(|failover| &failover.stage) {
            Some(FailoverStage::Reconfigure { steps }) => steps.get(&address) == Some(&ReconfStep::Waiting),
            _ => self.state.wrong_since.contains_key(&address),
        }
    }

    /// Builds the order to replicate from `source`.
    pub(crate) fn replicaof_order(&self, source: Address, disconnect_clients: bool) -> Order {
        let place = self.group.endpoint(source, self.input.fleet.naming());
        Order::ReplicaOf { primary: place.address, host: place.host, disconnect_clients }
    }

    /// Returns the state of the order connection to process `run_id`, and plans to open it if
    /// necessary.
    pub(crate) fn link(&mut self, address: Address, run_id: &RunId) -> OrderLinkStatus {
        match self.state.links.get(&address) {
            Some(OrderLinkState::Open { info, facts_at, reading }) if info.run_id == *run_id => {
                OrderLinkStatus::Ready { info: info.clone(), facts_at: *facts_at, reading: *reading }
            }
            Some(OrderLinkState::Open { facts_at, .. }) => {
                // The probe notices a restart first, so this connection may still lead to the old process. Reopen it.
                if self.probed_since(address, *facts_at, run_id) {
                    self.act(Action::OpenLink(address));
                    return OrderLinkStatus::NotYet;
                }
                OrderLinkStatus::OtherProcess
            }
            // The instance has replied to a probe since the failure, so it is back: reconnect without a backoff.
            Some(OrderLinkState::Failed { at, .. })
                if self.sighting(address).is_some_and(|seen| seen.ok_reply_at > *at) =>
            {
                self.act(Action::OpenLink(address));
                OrderLinkStatus::NotYet
            }
            Some(link @ OrderLinkState::Failed { fault, .. }) => {
                let again = self.reopen(address, link);
                match fault {
                    OrderLinkError::Refused if !again => OrderLinkStatus::Refused,
                    OrderLinkError::Refused | OrderLinkError::Failed => OrderLinkStatus::NotYet,
                }
            }
            Some(OrderLinkState::Opening) => OrderLinkStatus::NotYet,
            None => {
                self.act(Action::OpenLink(address));
                OrderLinkStatus::NotYet
            }
        }
    }

    /// Returns the last INFO on a member's order connection, and when it was read, if that connection is idle. Otherwise opens it.
    pub(crate) fn idle_link(&mut self, address: Address) -> Option<(Arc<InstanceInfo>, Instant)> {
        let run_id =
            self.recorded_process(address).filter(|_| self.accepts_commands(address) && !self.is_busy(address))?;
        if let Some(OrderLinkState::Failed { at, .. }) = self.state.links.get(&address)
            && !self.is_due(at.plus(REOPEN_MS))
        {
            return None;
        }
        match self.link(address, &run_id) {
            OrderLinkStatus::Ready { info, facts_at, reading: false } => Some((info, facts_at)),
            _ => None,
        }
    }

    fn probed_since(&self, address: Address, at: Instant, run_id: &RunId) -> bool {
        self.sighting(address).is_some_and(|sighting| {
            let same = sighting.last_info.as_ref().is_some_and(|info| info.run_id == *run_id);
            same && sighting.last_info_at.is_some_and(|facts_at| facts_at > at)
        })
    }

    /// Opens connections to all members that may soon need orders, so that a failover does not wait for them.
    pub(crate) fn open_links_early(&mut self) {
        for (address, member) in &self.group.members {
            if member.quarantine.is_some() || !self.accepts_commands(*address) {
                continue;
            }
            match self.state.links.get(address) {
                None => self.act(Action::OpenLink(*address)),
                Some(link) => _ = self.reopen(*address, link),
            }
        }
    }

    /// Reopens a connection if its last failure is old enough. Returns whether it does.
    fn reopen(&mut self, address: Address, link: &OrderLinkState) -> bool {
        let Some(retry_at) = link.retry_at() else {
            return false;
        };
        let due = retry_at <= self.now;
        if due {
            self.act(Action::OpenLink(address));
        } else {
            self.wake_by(retry_at);
        }
        due
    }

    /// Requests INFO of all members, unless that was done since `at`.
    pub(crate) fn refresh_info_since(&mut self, at: Instant) {
        if self.state.info_asked_at.is_none_or(|asked| asked < at) {
            self.act(Action::RefreshInfo);
        }
    }

    /// Returns the status of the last order to `address`, if it matches `is_it` and was sent at or
    /// after `since`.
    pub(crate) fn last_order(
        &self,
        address: Address,
        since: Instant,
        is_it: impl Fn(&Order) -> bool,
    ) -> LastOrderStatus<'a> {
        match self.state.orders.get(&address) {
            Some(memory) if memory.at >= since && is_it(&memory.order) => match memory.answer {
                None => LastOrderStatus::InFlight,
                Some(_) => LastOrderStatus::Ended(memory),
            },
            _ => LastOrderStatus::None,
        }
    }

    /// Whether an order to the instance is awaiting its reply. No other may be sent meanwhile.
    pub(crate) fn order_in_flight(&self, address: Address) -> bool {
        self.state.orders.get(&address).is_some_and(|order| order.answer.is_none())
    }
}
