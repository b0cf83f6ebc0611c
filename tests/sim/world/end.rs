//! After the faults: is all well again, and if not, why.

use super::Simulation;
use super::scene::Stage;
use crate::event::Event;
use crate::fact::Fact;
use crate::faults::Mode;
use crate::invariants::{Scene, lawful_wait_ms};
use crate::pool::PARTED;

/// How long after the faults everything must be well again, but for what `Quiet` counts.
const QUIET_MS: u64 = 60_000;
/// A named limit excuses a group only after this time: until then the situation may resolve.
const EXCUSED_MS: u64 = 30_000;
/// The promised time without writes after a crash and a restart.
const CRASH_MS: u64 = 3_000;
/// The promised time without writes after hosts have failed for good, beyond down-after.
const FOR_GOOD_MS: u64 = 10_000;
/// How often an operator reads `status`, beyond the fault model.
const OPERATOR_MS: u64 = 20_000;
/// For how long a wait for a disk or a held member lasts before the operator on call acts, in any mode.
const ON_CALL_MS: u64 = 20_000;
/// The calls that the operator answers: one for each member of the largest group, and one for the wait.
const CALLS_MAX: u32 = 6;
/// How often that is looked at.
pub(super) const LOOK_MS: u64 = 200;

/// The time after the faults.
#[derive(Default)]
pub(super) struct Quiet {
    pub(super) since: u64,
    /// The longest wait that the settings of a group have allowed since then.
    lawful_ms: u64,
    /// Since when something has needed the operator on call.
    called_at: Option<u64>,
    /// How often the operator has acted, and how long after the faults that was last.
    calls: u32,
    answered_ms: u64,
}

impl Simulation {
    /// Is all well?
    pub(super) fn look(&mut self) -> Result<(), String> {
        let waited = self.core.now - self.quiet.since;
        self.check_writes_are_back(waited)?;
        self.check_writes_after_loss()?;
        // An instance that comes back last is a fault of its own: somebody may have to wait out down-after for it.
        let started_at = self.core.fleet.servers.iter().map(|server| server.started_at).max();
        // A load of minutes is a fault that lasts until it ends.
        let loaded_at = self.core.fleet.servers.iter().map(|server| server.loading_until).max();
        let started_at = started_at.max(loaded_at.filter(|_| self.core.settings.has_large_data()));
        let started_ms = started_at.unwrap_or_default().saturating_sub(self.quiet.since);
        let call = self.call_for_operator();
        self.wait_for_operator(call.as_deref());
        let stage = Stage { core: &self.core, nodes: &self.nodes, clients: &self.clients };
        let wall = self.nodes.iter().map(|node| node.wall(&self.core)).min();
        self.quiet.lawful_ms = self.quiet.lawful_ms.max(lawful_wait_ms(&stage, wall.unwrap_or_default()));
        // A merge's backoff doubles with each failed attempt, so the last one is about as long as the faults have lasted.
        let backoff_ms = if self.core.settings.merges_groups() { self.core.settings.chaos_ms } else { 0 };
        let limit = QUIET_MS + started_ms.max(self.quiet.answered_ms) + self.quiet.lawful_ms + backoff_ms;
        let operator_ms = self.operator_arrives_ms(limit);
        let judged = self.core.judged.borrow().clone();
        let well = call.map_or_else(|| self.invariants.all_is_well(&stage), Err);
        let is_excused = *self.core.judged.borrow() != judged;
        if is_excused && (waited < EXCUSED_MS || well.is_err()) {
            self.core.judged.replace(judged);
        }
        match well {
            Ok(()) if is_excused && waited < EXCUSED_MS => {
                self.core.after(LOOK_MS, Event::Look);
                Ok(())
            }
            Ok(()) => {
                self.invariants.at_the_end(&stage)?;
                self.finished = true;
                self.check_histories()
            }
            Err(_) if waited < limit || operator_ms.is_some_and(|ms| waited < ms + QUIET_MS) => {
                if operator_ms.is_some_and(|ms| waited >= ms) && waited.is_multiple_of(OPERATOR_MS) {
                    self.follow_status();
                }
                self.core.after(LOOK_MS, Event::Look);
                Ok(())
            }
            Err(why) => Err(format!("{} s after the last fault: {why}", waited / 1_000)),
        }
    }

    /// Lets the operator on call act once a call has lasted long enough. The invariant `needed` judges whether it was justified.
    fn wait_for_operator(&mut self, call: Option<&str>) {
        let now = self.core.now;
        if call.is_none() {
            self.quiet.called_at = None;
            return;
        }
        let called_at = *self.quiet.called_at.get_or_insert(now);
        if now - called_at >= ON_CALL_MS && self.quiet.calls < CALLS_MAX {
            self.quiet.called_at = None;
            self.quiet.calls += 1;
            self.quiet.answered_ms = now - self.quiet.since;
            self.answer_call();
        }
    }

    /// How long after the faults an operator starts to run what `status` prints. With `confirming-replicas` the manual has the group wait
    /// for that; any other group first gets its time to recover alone.
    fn operator_arrives_ms(&self, limit_ms: u64) -> Option<u64> {
        let settings = &self.core.settings;
        let ms = if settings.confirming > 0 { 0 } else { limit_ms };
        (settings.mode == Mode::Beyond).then_some(ms)
    }

    /// An operator runs the commands that `status` prints.
    pub(crate) fn follow_status(&mut self) {
        let findings = Vec::from_iter(self.stage().findings().into_iter().map(|finding| finding.text)).join("\n");
        for group in self.core.log.state().groups() {
            let complaint = self.stage().complaint(group).unwrap_or_default();
            self.core.tell("status", || format!("{complaint}; {findings:?}"));
            self.follow_advice(group.name.as_str(), &format!("{complaint}\n{findings}"));
        }
    }

    fn check_writes_after_loss(&self) -> Result<(), String> {
        let Some(lost_at) = self.budget.lost_at.filter(|_| self.core.settings.is_calm()) else {
            return Ok(());
        };
        let waited_ms = self.core.now - lost_at;
        if waited_ms > self.core.settings.groups[0].down_after_ms + FOR_GOOD_MS {
            return Err(format!("writes are back in time: none {waited_ms} ms after hosts failed for good"));
        }
        Ok(())
    }

    /// After a plain crash, clients must not be kept on a primary that loads.
    fn check_writes_are_back(&self, waited_ms: u64) -> Result<(), String> {
        if !self.core.settings.has_only_a_crash() || waited_ms < CRASH_MS {
            return Ok(());
        }
        let mut primaries = (0..self.core.settings.groups.len()).filter_map(|group| self.primary_of(group));
        match primaries.find(|who| self.core.fleet.servers[*who].loading(self.core.now)) {
            Some(who) => Err(format!(
                "{} is still the primary, and loads beside its replicas",
                self.core.fleet.servers[who].name
            )),
            None => Ok(()),
        }
    }

    /// Whether the history of operators is checked. The log of workloads may start again from a backup, and a merge ends a group
    /// that nobody has removed.
    pub(super) fn has_history(&self) -> bool {
        self.core.settings.workloads.is_none() && !self.core.settings.merges_groups()
    }

    /// What the cluster did by itself is part of the history of operators: it is so when the leader knows it.
    pub(super) fn write_history(&mut self, facts: &[Fact]) {
        let now = self.core.now;
        let known = now + self.core.leader_applies_ms();
        let term = self.core.log.entries.last().map_or(0, |last| last.term);
        for fact in facts {
            if let Fact::PlannedMove { group, term, applied, .. } = fact
                && let Some(group) = applied.group(*group)
            {
                self.clients.histories.moves_by_plan(group, *term);
            }
            if let Fact::Committed { command, before, after, .. } = fact {
                let entry = (command.as_ref(), term);
                self.clients.histories.committed(entry, before, after, (now, known));
            }
        }
    }

    /// What operators asked and heard has an order, and it ends with what there is.
    fn check_histories(&mut self) -> Result<(), String> {
        if !self.has_history() {
            return Ok(());
        }
        let (state, now) = (self.core.log.state(), self.core.now);
        let histories = &mut self.clients.histories;
        // No operator asks for the part of a group that becomes one of its own.
        histories.leave_out(PARTED);
        for name in histories.names() {
            histories.ends_as(&name, state.group_named(&name).map(AsRef::as_ref), now);
        }
        self.core.coverage.add("operator: operations in an order", histories.length() as u64);
        histories.check().map_err(|why| format!("what operators heard has no order: {why}"))
    }

    /// Ends the story of a failed run with the state of the groups, the leader and the instances.
    pub(crate) fn tell_the_end(&mut self) {
        if !self.core.story.is_kept() {
            return;
        }
        let state = self.core.log.state();
        for group in state.groups() {
            let text = self.core.named(&format!("{group:?}"));
            self.core.tell("end", || text);
        }
        for node in &self.nodes {
            for group in state.groups() {
                let memory = node.leader.as_ref().and_then(|leader| leader.engine.planner_state(group.id));
                let Some(memory) = memory else { continue };
                let text = self.core.named(&format!("group {}: {memory:?}", group.id));
                self.core.tell_node(node.id, || text);
                for (address, seen) in node.seen.0.get(&group.id).into_iter().flatten() {
                    let read_ms = seen.last_info_at.map(|at| self.core.now - at.0);
                    let text = format!("{address}: {:?}, {:?}, INFO is {read_ms:?} ms old", seen.verdict, seen.link);
                    let text = self.core.named(&text);
                    self.core.tell_node(node.id, || text);
                }
            }
        }
        for who in 0..self.core.fleet.servers.len() {
            let server = &self.core.fleet.servers[who];
            let text = format!(
                "follows {:?}, {:?}, running {}, lineage {} at {}, {:?} until {}, keys {} ({} loaded), quirks {} {}",
                server.follows,
                server.replica,
                server.running,
                server.lineage,
                self.core.fleet.offset(who, self.core.now),
                server.second_lineage,
                server.second_offset,
                self.core.fleet.keys(who),
                server.loaded_keys,
                server.no_config_file,
                server.no_config_command
            );
            let (name, text) = (server.name.clone(), self.core.named(&text));
            self.core.tell(&name, || text);
        }
    }
}
