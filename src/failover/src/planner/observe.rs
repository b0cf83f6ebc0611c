//! Updates the leader's memory of a group before each plan, and with the plan's actions after it.

use std::sync::Arc;

use cfgserver_model::{
    Address, DurationMs, Failover, FailoverAbortReason, FailoverKind, FailoverStage, Host, Instant, Role, Verdict,
};
use cfgserver_state::Command;

use crate::planner::durations::DEMOTED_MS;
use crate::planner::facts::ended_process;
use crate::planner::facts::group::Facts;
use crate::planner::facts::names::member_named;
use crate::planner::facts::restart::unconfirmed_primary;
use crate::planner::input::PlannerInput;
use crate::planner::order::{Action, FailoverPlan};
use crate::planner::rules::restarted_primary;
use crate::planner::state::watches::{DurabilityWatch, HostLookup, LastDecision};
use crate::planner::state::{FailedCandidate, FailoverAttempt, OrderLinkState, PausedPrimary, PlannerState};
use crate::planner::steps::{bridges, fencing, keepers, repair, stranded_clients, upkeep};

/// How long a candidate is excluded after its first failure; doubles with each one.
const LEFT_OUT_MS: DurationMs = 5_000;
/// Maximum number of times that the exclusion doubles.
const LEFT_OUT_DOUBLINGS_MAX: u32 = 6;
/// Lookups that were not repeated for this long are forgotten.
const LOOKUP_MS: DurationMs = 60_000;

impl PlannerState {
    /// Returns what the present sightings alone show, for a node that describes a group without the leader's memory.
    pub fn at_first_sight(input: &PlannerInput<'_>, now: Instant) -> Self {
        let mut state = Self::new(now);
        state.ended_primary = ended_process::observe(&Facts::new(input, &state, now));
        state
    }

    /// Updates since when each tracked condition has held. Must be called before each plan;
    /// repeated calls change nothing.
    pub fn observe(&mut self, input: &PlannerInput<'_>, now: Instant) {
        since(&mut self.undisputed_at, !input.seen_up_by_majority(), now);
        since(&mut self.alarm_at, input.any_node_sees_down(), now);
        since(&mut self.agreed_at, input.outage_agreed(), now);
        self.suspect_primary = restarted_primary::suspect(&Facts::new(input, self, now));
        self.observe_loss(input);
        self.observe_down(input, now);
        let key = input.group.vote_key();
        if self.collected.as_ref().is_none_or(|(known, _)| *known != key) {
            self.collected = Some((key, now));
        }
        self.observe_stage(input, now);
        let facts = Facts::new(input, self, now);
        let (ended_primary, stranded_clients) = (ended_process::observe(&facts), stranded_clients::observe(&facts));
        (self.ended_primary, self.stranded_clients) = (ended_primary, stranded_clients);
        let switched = input.group.switches.last().map(|last| last.revision);
        if self.switch_known.map(|(revision, _)| revision) != switched {
            self.switch_known = switched.map(|revision| (revision, now));
        }
        self.observe_demotion(input, now);
        let demoted = self.demoted.is_some_and(|(_, since)| now.since(since) >= DEMOTED_MS);
        let is_due = input.outage_agreed() || demoted || self.emptied_at().is_some();
        since(&mut self.held_back_at, is_due && input.is_failover_off(), now);
        repair::observe(input, &self.orders, &mut self.wrong_since, now);
        let refused = keepers::refused(input, &self.wrong_since, now);
        self.keeper_refused_at.extend(refused.map(|address| (address, now)));
        let known = |address: &Address| input.group.members.contains_key(address);
        self.observe_forgotten(input, now);
        self.links.retain(|address, _| known(address));
        // Forget the pause of an instance that has left the group: it expires automatically.
        self.paused = self.paused.take().filter(|paused| known(&paused.address));
        self.orders.retain(|address, _| known(address));
        self.writes_blocked_at.retain(|address, _| known(address));
        self.order_backoffs.retain(|(_, _, until)| now < *until);
        let lost = input.group.lost.as_ref();
        self.reported.extend(lost.and_then(|lost| Some((lost.instance, lost.run_id.clone()?))));
        self.reported.retain(|address, _| known(address));
        self.failed_candidates.retain(|address, _| known(address));
        // Clear the repair backoff of a member that became the primary, so that its next repair is not delayed.
        let is_replica = |address: &Address| known(address) && *address != input.group.primary;
        self.repaired_at.retain(|address, _| is_replica(address));
        self.bridge_refused_at.retain(|address, _| known(address));
        let recent = |lookup: &HostLookup| lookup.in_flight || now.since(lookup.asked_at) < LOOKUP_MS;
        self.lookups.retain(|_, lookup| recent(lookup));
        if self.durability.is_some() && !input.group.manages_minimum() {
            self.durability_ended_at = now.plus(1);
        }
        self.durability = observe_durability(&Facts::new(input, self, now));
    }

    fn observe_demotion(&mut self, input: &PlannerInput<'_>, now: Instant) {
        let primary = input.group.primary;
        let newest = self.latest_info(input, primary);
        let demoted = newest.is_some_and(|(info, _)| info.role == Role::Replica);
        let known = self.demoted.filter(|(address, _)| *address == primary);
        self.demoted = demoted.then(|| known.unwrap_or((primary, now)));
    }

    fn observe_stage(&mut self, input: &PlannerInput<'_>, now: Instant) {
        let Some(failover) = &input.group.failover else {
            self.attempt = None;
            return;
        };
        let promoting = failover.stage == FailoverStage::Promote;
        let same = |attempt: &FailoverAttempt| attempt.epoch == failover.epoch && attempt.promoting == promoting;
        if self.attempt.as_ref().is_some_and(same) {
            return;
        }
        let mine = self.opening == Some(failover.epoch);
        if !mine {
            self.assume_pause(failover);
        }
        self.attempt = Some(FailoverAttempt {
            epoch: failover.epoch,
            promoting,
            entered_at: now,
            mine,
            promote_sent: false,
            sent_before: false,
        });
    }

    /// Assumes that a former leader paused the old primary of a coordinated failover: the pause must be ended.
    fn assume_pause(&mut self, failover: &Failover) {
        if failover.kind != FailoverKind::Coordinated || self.paused.is_some() {
            return;
        }
        self.paused = failover.old_run_id.clone().map(|run_id| PausedPrimary {
            address: failover.old_primary,
            run_id,
            since: None,
            offset: None,
        });
    }

    /// Notes when a member was removed (RESET), or an instance that had left was forgotten. The order that detaches the latter
    /// may be on its way: until then it looks like a replica that an operator has attached.
    fn observe_forgotten(&mut self, input: &PlannerInput<'_>, now: Instant) {
        let outsiders = input.fleet.outsiders(input.group.id);
        let is_known = |address: &Address| outsiders.contains(address) || input.group.has_address(*address);
        let until = if !self.outsiders.iter().all(is_known) {
            Some(now.plus(Self::DETACHED_MS))
        } else if !self.members.iter().all(is_known) {
            Some(now)
        } else {
            None
        };
        self.forgotten_until = self.forgotten_until.max(until);
        self.members = input.group.addresses().copied().collect();
        self.outsiders = outsiders;
    }

    fn observe_loss(&mut self, input: &PlannerInput<'_>) {
        match input.sightings.get(&input.group.primary).map(|seen| seen.verdict) {
            Some(Verdict::Down { since }) => self.lost_at = Some(since),
            _ if self.suspect_primary.is_none() => self.lost_at = None,
            _ => {}
        }
    }

    fn observe_down(&mut self, input: &PlannerInput<'_>, now: Instant) {
        let is_down = |address: &Address| input.sightings.get(address).is_some_and(|seen| seen.verdict.is_down());
        let members = &input.group.members;
        self.back_at.retain(|address, _| members.contains_key(address));
        for back_at in self.back_at.values_mut() {
            back_at.get_or_insert(now);
        }
        let down = members.keys().filter(|address| is_down(address));
        self.back_at.extend(down.map(|address| (*address, None)));
    }

    /// Records that the executor has started the actions of a plan.
    pub fn on_plan_started(&mut self, input: &PlannerInput<'_>, plan: &FailoverPlan, now: Instant) {
        if self.is_new_decision(plan) {
            self.last_decision = Some(Box::new(LastDecision { cases: plan.cases.clone(), at: now, is_over: false }));
        } else if let Some(last) = &mut self.last_decision {
            // During an outage, a plan without cases only waits for INFO.
            let is_outage = (self.agreed_at.is_some() || self.demoted.is_some()) && self.attempt.is_none();
            last.is_over |= plan.cases.is_empty() && !is_outage;
        }
        for action in &plan.actions {
            self.on_action_started(input, action, now);
        }
    }

    pub(crate) fn on_action_started(&mut self, input: &PlannerInput<'_>, action: &Action, now: Instant) {
        match action {
            Action::Propose(Command::OpenFailover { .. } | Command::OpenSplit { .. }) => {
                self.opening = Some(input.group.epoch + 1)
            }
            Action::Propose(Command::AbortFailover { fault, .. }) => self.record_failed_candidate(input, fault, now),
            Action::Propose(Command::Repaired { member, .. }) => {
                self.orders.remove(member);
                self.repaired_at.insert(*member, now);
            }
            Action::Propose(_) => {}
            Action::OpenLink(address) => {
                self.links.insert(*address, OrderLinkState::Opening);
            }
            Action::ReadInfo(address) => {
                if let Some(OrderLinkState::Open { reading, .. }) = self.links.get_mut(address) {
                    *reading = true;
                }
                if let Some(watch) = self.durability.as_mut().filter(|_| *address == input.group.primary) {
                    watch.polled_at = now;
                }
            }
            Action::ResolveHost { host, port, .. } => self.lookup_started(input, host, *port, now),
            Action::RefreshInfo => self.info_asked_at = Some(now),
            Action::HandOver(_) => self.offered_at = Some(now),
            Action::Order { address, run_id, order } => {
                if bridges::sends_back(input, *address, order) {
                    self.bridge_refused_at.insert(*address, now);
                }
                self.ordered(*address, run_id, order, now);
            }
        }
    }

    fn record_failed_candidate(&mut self, input: &PlannerInput<'_>, fault: &FailoverAbortReason, now: Instant) {
        let (Some(failover), FailoverAbortReason::Candidate(_) | FailoverAbortReason::Timeout) =
            (&input.group.failover, fault)
        else {
            return;
        };
        let why: Arc<str> = match fault {
            FailoverAbortReason::Candidate(text) => text.clone(),
            _ => "its promotion timed out".into(),
        };
        let times = self.failed_candidates.get(&failover.candidate).map_or(0, |failed| failed.times);
        let pause_ms = LEFT_OUT_MS << times.min(LEFT_OUT_DOUBLINGS_MAX);
        let failed = FailedCandidate {
            run_id: failover.candidate_run_id.clone(),
            until: now.plus(pause_ms),
            times: times + 1,
            why,
        };
        self.failed_candidates.insert(failover.candidate, failed);
    }

    pub(crate) fn lookup_started(&mut self, input: &PlannerInput<'_>, host: &Host, port: u16, now: Instant) {
        let member = member_named(input.group, host, port);
        let seen = member.and_then(|address| self.latest_info(input, address));
        let lookup = self.lookups.entry((host.clone(), port)).or_default();
        (lookup.asked_at, lookup.in_flight) = (now, true);
        lookup.asked_about = seen.map(|(info, _)| info.run_id.clone());
    }
}

/// Returns the observations for `confirming-replicas`; `None` without that setting.
fn observe_durability(facts: &Facts<'_>) -> Option<Box<DurabilityWatch>> {
    let record = facts.group.active_durability()?;
    let mut watch = facts.state.durability.clone().unwrap_or_default();
    watch.present_at = upkeep::present_at(facts, record, &watch.present_at);
    watch.unlinked_at = fencing::unlinked_at(facts, &watch.unlinked_at);
    watch.barrier = upkeep::barrier(facts, record, &watch);
    watch.saved_fences.retain(|address, saved| {
        let is_recorded = record.fences.get(address).is_some_and(|known| known.process == saved.process);
        !is_recorded && facts.group.members.contains_key(address)
    });
    since(&mut watch.restarted_since, unconfirmed_primary(facts).is_some(), facts.now);
    Some(watch)
}

/// Sets the time at which a condition began to hold, and clears it when it ends.
fn since(began: &mut Option<Instant>, lasts: bool, now: Instant) {
    *began = if lasts { began.or(Some(now)) } else { None };
}
