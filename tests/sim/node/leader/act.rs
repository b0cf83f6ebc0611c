//! Plans groups, carries out what the engine wants, and notes for the invariants what it decides.

use std::collections::BTreeMap;

use cfgserver_failover::planner::{self, Case, PlannerInput};
use cfgserver_leader::leadership::{LeaderAction, PlanContext};
use cfgserver_model::{Group, GroupId, Instant};
use cfgserver_protocol::{WriteError, WriteReply};
use cfgserver_state::{Command, CommandOutcome, Rejection};

use super::Reply;
use crate::core::Core;
use crate::fact::Fact;
use crate::node::{Node, Waiter};

impl Node {
    pub(super) fn plan(&mut self, core: &mut Core, id: GroupId) {
        let (now, state, times) = (Instant(core.now), self.state.clone(), self.times(core));
        let Some(leader) = &mut self.leader else { return };
        let successor = leader.engine.successor();
        if let Some(group) = leader.engine.ready(id, &state, now) {
            let (none, votes) = (BTreeMap::new(), self.votes.of(leader.term));
            let scene = PlannerInput {
                group: &group,
                sightings: self.seen.0.get(&id).unwrap_or(&none),
                tally: &votes.tally(&group.vote_key(), state.electorate(), now),
                fleet: state.as_ref(),
                node: self.id,
                times: state.times(times),
            };
            let (node, mut moves) = (self.id, None);
            let note = |planned: &PlanContext<'_>| {
                moves = planned.options.filter(|_| planned.is_planned_work);
                check(&scene, planned, core.settings.check_plans);
                if planned.planner_state.is_new_decision(planned.plan) {
                    core.tell_node(node, || format!("decides on {}: {}", group.name, Case::join(&planned.plan.cases)));
                    if planned.plan.cases.contains(&Case::WritesOnDisk) {
                        core.waiting_for_disks.insert(id);
                        core.fact(Fact::WaitsForDisk { group: id, applied: state.clone() });
                    } else {
                        core.waiting_for_disks.remove(&id);
                    }
                }
            };
            leader.engine.plan(&group, &scene, now, note);
            if let Some(options) = moves {
                core.coverage.mark("planned work: a primary moves");
                core.fact(Fact::PlannedMove {
                    group: id,
                    term: leader.term,
                    coordinated: options.coordinated,
                    applied: state.clone(),
                });
            }
            core.coverage.mark("plans");
            if successor.is_none()
                && let Some(to) = leader.engine.successor()
            {
                core.coverage.mark("plan: hand over");
                core.tell_node(self.id, || format!("wants node {to} to lead: it reaches more of {}", group.name));
                core.fact(Fact::HandsOver { node: self.id, term: leader.term, led_since: leader.since });
            }
        }
        self.leader_acts(core);
    }

    /// Carries out what the engine wants.
    pub(crate) fn leader_acts(&mut self, core: &mut Core) {
        let Some(leader) = &mut self.leader else { return };
        for action in leader.engine.take_actions() {
            match action {
                LeaderAction::Propose { group, command } => self.leader_proposes(core, &group, command),
                LeaderAction::Commit(command) => self.propose(core, command, Waiter::Nobody),
                LeaderAction::Connect { id, group, may_borrow } => self.open_for_orders(core, id, group, may_borrow),
                LeaderAction::Run { id, job } => self.do_job(core, id, job),
                LeaderAction::Close(id) => {
                    let closed = self.leader.as_mut().and_then(|leader| leader.idle.remove(&id));
                    drop(closed);
                    self.close_unused(core);
                }
                LeaderAction::Look { group, host, port, known } => self.look_for_host(core, group, (host, port), known),
                LeaderAction::Visit(visit) => self.visit(core, visit),
                LeaderAction::Clean(order) => self.clean(core, order),
                LeaderAction::RefreshInfo(group) => self.hasten(core, group),
                LeaderAction::Answer { reply, result } => self.answer_write(core, reply.request, reply.from, result),
                LeaderAction::Refuse { reply, why } => self.reply_as_leader(core, reply, Err(why)),
                LeaderAction::Tell { reply, role } => self.reply_as_leader(core, reply, WriteReply::document(&role)),
            }
        }
    }

    /// Without the lease another node may know better.
    fn reply_as_leader(&self, core: &mut Core, reply: Reply, result: Result<WriteReply, WriteError>) {
        let result = if self.holds_lease(core) { result } else { Err(WriteError::NoLeader) };
        self.answer_write(core, reply.request, reply.from, result);
    }

    fn leader_proposes(&mut self, core: &mut Core, group: &Group, command: Command) {
        core.tell_node(self.id, || format!("proposes {command:?}"));
        if let Command::OpenFailover { group, kind, votes, candidate, run_id, .. } = &command {
            core.fact(Fact::Opening {
                node: self.id,
                group: *group,
                kind: *kind,
                votes: *votes,
                candidate: *candidate,
                run_id: run_id.clone(),
                applied: self.state.clone(),
            });
        }
        let (term, group) = (self.view.term, group.id);
        self.propose(core, command, Waiter::Leader { term, group });
    }

    pub(crate) fn leader_proposed(&mut self, core: &mut Core, id: GroupId, result: Result<WriteReply, WriteError>) {
        let Some(leader) = &mut self.leader else { return };
        if let Ok(WriteReply::Outcome { outcome: CommandOutcome::Rejected(rejection), .. }) = &result {
            core.coverage.mark(rejection_name(rejection));
            assert!(
                matches!(rejection, Rejection::Moved | Rejection::NoSuchGroup),
                "the planner's own command was refused: {rejection}: {:?}",
                leader.engine.proposing(id)
            );
        }
        leader.engine.on_proposal_result(id, result, self.state.revision(), Instant(core.now));
        self.leader_acts(core);
        self.leader_wake_now(core);
    }
}

fn check(scene: &PlannerInput<'_>, planned: &PlanContext<'_>, twice: bool) {
    assert_eq!(planned.plan.defect, None, "it must never be planned");
    if !twice {
        return;
    }
    let (memory, now) = (planned.planner_state, planned.now);
    let again = match planned.options {
        Some(options) => planner::plan_manual_failover(scene, memory, options, now).unwrap_or_default(),
        None => planner::plan(scene, memory, now).actions,
    };
    assert_eq!(planned.plan.actions, again, "planned twice without news");
}

fn rejection_name(rejection: &Rejection) -> &'static str {
    match rejection {
        Rejection::Moved => "rejected: moved",
        Rejection::NoSuchGroup => "rejected: no such group",
        Rejection::NotACandidate => "rejected: not a candidate",
        Rejection::InProgress => "rejected: in progress",
        Rejection::NoSuchFailover => "rejected: no such failover",
        _ => "rejected: other",
    }
}
