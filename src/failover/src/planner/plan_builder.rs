//! Builder of a plan: what the stages read, and the actions so far.

use std::sync::Arc;

use cfgserver_model::{
    Address, DataDir, DurationMs, Group, GroupId, InstanceInfo, Instant, LinkState, Member, Revision, RunId, Sighting,
    Timestamp,
};
use cfgserver_state::Command;

use crate::planner::safety::identity::{Identity, identify};
use crate::planner::safety::order_guard::broken_rule;
use crate::planner::state::{FailedCandidate, FailoverAttempt, ORDER_RETRY_MS, OrderLinkState, SentOrder};
use crate::planner::{Action, FailoverPlan, Order, OrderFailure, OrderLinkError, PlannerInput, PlannerState};

/// Backoff before an order that the instance has refused is repeated.
const RETRY_REFUSED_MS: DurationMs = 10_000;

/// The context of one planning run: the inputs that the stages read, and the actions planned so
/// far.
pub(super) struct PlanBuilder<'a> {
    pub(super) input: &'a PlannerInput<'a>,
    pub(super) group: &'a Group,
    pub(super) state: &'a PlannerState,
    pub(super) now: Instant,
    actions: Vec<Action>,
    wake_at: Option<Instant>,
    defect: Option<String>,
}

/// State of the connection that carries orders to an instance.
pub(super) enum OrderLinkStatus {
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
pub(super) enum LastOrderStatus<'a> {
    /// No matching order was sent in this stage.
    None,
    /// Sent, no reply yet.
    InFlight,
    /// The order got a reply or failed.
    Ended(&'a SentOrder),
}

impl<'a> PlanBuilder<'a> {
    pub(super) fn new(input: &'a PlannerInput<'a>, state: &'a PlannerState, now: Instant) -> Self {
        Self {
            input,
            group: input.group,
            state,
            now,
            actions: Vec::new(),
            wake_at: None,
            defect: None,
        }
    }

    pub(super) fn finish(self) -> FailoverPlan {
        FailoverPlan {
            actions: self.actions,
            wake_at: self.wake_at,
            defect: self.defect,
        }
    }

    /// Records that a forbidden action was planned. The action is dropped.
    pub(super) fn record_defect(&mut self, why: impl Into<String>) {
        self.defect.get_or_insert(why.into());
    }

    /// Returns the group's id and version, which log commands are conditional on.
    pub(super) fn target(&self) -> (GroupId, Revision) {
        (self.group.id, self.group.version)
    }

    /// Returns this leader's state for the open failover. [`PlannerState::observe`] must have run
    /// for its stage.
    pub(super) fn attempt(&self) -> FailoverAttempt {
        let attempt = self.state.attempt;
        assert!(attempt.is_some(), "a stage is planned only after it was observed");
        attempt.unwrap_or(FailoverAttempt {
            epoch: self.group.epoch,
            promoting: true,
            entered_at: self.now,
            mine: false,
            promote_sent: false,
            sent_before: false,
        })
    }

    pub(super) fn sighting(&self, address: Address) -> Option<&'a Sighting> {
        self.input.sightings.get(&address)
    }

    pub(super) fn sees_up(&self, address: Address) -> bool {
        self.sighting(address)
            .is_some_and(|sighting| sighting.verdict == cfgserver_model::Verdict::Up)
    }

    /// Whether the instance responds to commands, even if its verdict is Down.
    pub(super) fn accepts_commands(&self, address: Address) -> bool {
        self.input.accepts_commands(address, self.now)
    }

    /// Whether this node sees the instance Down and it does not respond to commands.
    pub(super) fn is_unreachable(&self, address: Address) -> bool {
        self.sees_down(address) && !self.accepts_commands(address)
    }

    pub(super) fn sees_down(&self, address: Address) -> bool {
        self.sighting(address)
            .is_some_and(|sighting| sighting.verdict.is_down())
    }

    /// Returns the recent failed promotion that temporarily excludes this process as a candidate.
    pub(super) fn excluded_candidate(&self, address: Address, run_id: &RunId) -> Option<&'a FailedCandidate> {
        let failed = self.state.failed_candidates.get(&address);
        failed.filter(|failed| failed.run_id == *run_id && self.now < failed.until)
    }

    /// Whether the probe is connected, which implies that the process of the last INFO is still
    /// running.
    pub(super) fn is_connected(&self, address: Address) -> bool {
        self.sighting(address)
            .is_some_and(|sighting| sighting.link == LinkState::Connected)
    }

    /// Returns an instance's latest INFO and when it was read.
    pub(super) fn info(&self, address: Address) -> Option<(Arc<InstanceInfo>, Instant)> {
        self.state.latest_info(self.input, address)
    }

    /// Returns the folder of the process in `info`.
    pub(super) fn dir(&self, address: Address, info: &InstanceInfo) -> &'a DataDir {
        self.sighting(address)
            .map_or(&DataDir::Unknown, |seen| seen.dir_of(info))
    }

    /// Judges whether the process in `info` is the member at `address`.
    pub(super) fn identify(&self, address: Address, member: &Member, info: &InstanceInfo) -> Identity {
        identify(
            self.group,
            self.input.fleet,
            (address, member),
            info,
            self.dir(address, info),
        )
    }

    /// Converts a time of the log to this node's clock.
    pub(super) fn instant_of(&self, at: Timestamp) -> Instant {
        self.now.minus(self.input.times.log.0.saturating_sub(at.0))
    }

    /// Schedules the next planning run for `at` at the latest.
    pub(super) fn wake_by(&mut self, at: Instant) {
        self.wake_at = Some(self.wake_at.map_or(at, |known| known.min(at)));
    }

    /// Whether this time has come. Otherwise the group is planned again then.
    pub(super) fn is_due(&mut self, at: Instant) -> bool {
        if self.now < at {
            self.wake_by(at);
        }
        self.now >= at
    }

    /// Whether the plan already proposes a log command.
    pub(super) fn has_proposal(&self) -> bool {
        self.actions.iter().any(|action| matches!(action, Action::Propose(_)))
    }

    pub(super) fn act(&mut self, action: Action) {
        if !self.actions.contains(&action) {
            self.actions.push(action);
        }
    }

    /// Proposes a command for the log. One at a time: the next one is planned on the result of this one.
    pub(super) fn propose(&mut self, command: Command) {
        if self.has_proposal() {
            return self.record_defect("one proposal for a group at a time");
        }
        self.act(Action::Propose(command));
    }

    /// Whether this plan has an order to the instance already.
    pub(super) fn has_order_for(&self, address: Address) -> bool {
        let is_to = |action: &Action| matches!(action, Action::Order { address: to, .. } if *to == address);
        self.actions.iter().any(is_to)
    }

    /// Adds an order to the plan, or records a defect if it breaks a safety rule. Only one order
    /// per instance may be outstanding, because replies could be mixed up.
    pub(super) fn order(&mut self, address: Address, run_id: &RunId, order: Order) {
        let info = self.info(address).map(|(info, _)| info);
        let to = (address, run_id);
        if let Some(rule) = broken_rule(self.group, to, info.as_deref(), &order, self.input.times.wall) {
            return self.record_defect(rule);
        }
        if self.order_in_flight(address) {
            return self.record_defect("one order to an instance at a time");
        }
        self.act(Action::Order {
            address,
            run_id: run_id.clone(),
            order,
        });
    }

    /// Sends an order, unless the instance has another one pending or has just had this one.
    pub(super) fn order_with_backoff(&mut self, (address, run_id): (Address, &RunId), order: Order) {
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
    pub(super) fn is_busy(&self, address: Address) -> bool {
        self.order_in_flight(address) || self.has_order_for(address)
    }

    /// Builds the order to replicate from `source`.
    pub(super) fn replicaof_order(&self, source: Address, disconnect_clients: bool) -> Order {
        let place = self.group.endpoint(source, self.input.fleet.naming());
        Order::ReplicaOf {
            primary: place.address,
            host: place.host,
            disconnect_clients,
        }
    }

    /// Returns the state of the order connection to process `run_id`, and plans to open it if
    /// necessary.
    pub(super) fn link(&mut self, address: Address, run_id: &RunId) -> OrderLinkStatus {
        match self.state.links.get(&address) {
            Some(OrderLinkState::Open {
                info,
                facts_at,
                reading,
            }) if info.run_id == *run_id => OrderLinkStatus::Ready {
                info: info.clone(),
                facts_at: *facts_at,
                reading: *reading,
            },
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

    fn probed_since(&self, address: Address, at: Instant, run_id: &RunId) -> bool {
        self.sighting(address).is_some_and(|sighting| {
            let same = sighting.last_info.as_ref().is_some_and(|info| info.run_id == *run_id);
            same && sighting.last_info_at.is_some_and(|facts_at| facts_at > at)
        })
    }

    /// Opens connections to all members that may soon need orders, so that a failover does not wait for them.
    pub(super) fn open_links_early(&mut self) {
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
    pub(super) fn refresh_info_since(&mut self, at: Instant) {
        if self.state.info_asked_at.is_none_or(|asked| asked < at) {
            self.act(Action::RefreshInfo);
        }
    }

    /// Returns the status of the last order to `address`, if it matches `is_it` and was sent at or
    /// after `since`.
    pub(super) fn last_order(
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
    pub(super) fn order_in_flight(&self, address: Address) -> bool {
        self.state
            .orders
            .get(&address)
            .is_some_and(|order| order.answer.is_none())
    }
}
