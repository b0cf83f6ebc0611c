//! Drives the real engine of a leadership: `node::leader` without sockets and tasks.

mod act;
mod desk;
mod members;

use std::collections::BTreeMap;
use std::sync::Arc;

use cfgserver_leader::conversations::{LeaderObservations, OrderConnection, ScanConnection};
use cfgserver_leader::leadership::{ConnectionId, LeaderEngine, ResetRequest};
use cfgserver_model::{GroupId, Instant, NodeId, Term};
use cfgserver_protocol::{WriteError, WriteReply};

use super::Node;
use super::conversations::{Context, Sockets, Task, Waiting};
use crate::core::Core;
use crate::event::Event;

const LEAVE_MS: u64 = 2_000;

/// An operator who waits for an answer: the request, and the node that it came from.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reply {
    request: u64,
    from: NodeId,
}

/// A node's leadership of one term.
pub(crate) struct Leader {
    pub(super) term: Term,
    since: u64,
    pub(crate) engine: LeaderEngine<Reply>,
    /// Order connections on which no job is under way.
    pub(super) idle: BTreeMap<ConnectionId, Box<dyn OrderConnection>>,
    pub(super) sockets: Sockets,
    /// Conversations that are under way, and what they see.
    pub(super) tasks: BTreeMap<u64, Task>,
    pub(crate) context: Arc<Context>,
    /// What they have proposed.
    pub(super) proposed: BTreeMap<u64, Waiting<Result<WriteReply, WriteError>>>,
    /// Connections on which keys are looked through.
    pub(super) cleaners: BTreeMap<GroupId, ScanConnection>,
    scheduled: Option<u64>,
    resets: BTreeMap<u64, ResetRequest>,
    /// The membership is being changed.
    change: Option<members::Change>,
    /// The state is being told of the membership.
    keeping: bool,
}

impl Leader {
    pub(super) fn new(node: NodeId, term: Term, since: u64) -> Self {
        Self {
            term,
            since,
            engine: LeaderEngine::new(Instant(since)),
            idle: BTreeMap::new(),
            sockets: Sockets::default(),
            tasks: BTreeMap::new(),
            context: Context::new(node),
            proposed: BTreeMap::new(),
            cleaners: BTreeMap::new(),
            scheduled: None,
            resets: BTreeMap::new(),
            change: None,
            keeping: false,
        }
    }
}

/// When it wakes, and what for.
impl Node {
    pub(super) fn leader_wake_now(&mut self, core: &mut Core) {
        self.leader_wake_at(core, core.now);
    }

    fn leader_wake_at(&mut self, core: &mut Core, at: u64) {
        let (node, life) = (self.id, self.life);
        let Some(leader) = &mut self.leader else { return };
        if leader.scheduled.is_none_or(|known| at < known) {
            leader.scheduled = Some(at);
            let term = leader.term;
            core.push(at, Event::LeaderWake { node, life, term });
        }
    }

    pub(super) fn leader_dirty(&mut self, core: &mut Core, group: GroupId) {
        if let Some(leader) = &mut self.leader {
            leader.engine.mark_dirty([group]);
            self.leader_wake_now(core);
        }
    }

    pub(super) fn leader_log_moved(&mut self, core: &mut Core) {
        if let Some(leader) = &mut self.leader {
            leader.engine.on_log_applied(self.state.revision());
            self.leader_wake_now(core);
        }
    }

    /// One turn of the leader's loop.
    pub(crate) fn leader_turn(&mut self, core: &mut Core, term: Term) {
        let due = |leader: &Leader| leader.scheduled.is_some_and(|at| at <= core.now);
        if !self.leads(term) || !self.leader.as_ref().is_some_and(due) {
            return;
        }
        self.keep_members(core);
        self.plan_work(core);
        let now = Instant(core.now);
        let Some(leader) = &mut self.leader else { return };
        leader.scheduled = None;
        for id in leader.engine.take_due(&self.state, self.votes.of(term), now) {
            self.plan(core, id);
        }
        let Some(leader) = &mut self.leader else { return };
        if let Some(to) = leader.engine.hand_over(now) {
            self.hand_over(core, to);
        }
        let Some(leader) = &self.leader else { return };
        let wake_at = leader.engine.wake_at(now);
        self.leader_wake_at(core, wake_at.0);
    }

    /// Takes the next steps of planned work.
    fn plan_work(&mut self, core: &mut Core) {
        self.show(core);
        let state = self.state.clone();
        let times = state.times(self.times(core));
        let Some(leader) = &mut self.leader else { return };
        let sees = LeaderObservations::new(leader.context.as_ref(), leader.term, &state);
        leader.engine.plan_work(&state, &sees, times, sees.now);
        self.leader_acts(core);
    }

    pub(super) fn leader_leaves(&mut self, core: &mut Core) {
        self.drop_tasks(core);
        let Some(leader) = self.leader.take() else { return };
        for (reply, why) in leader.engine.leave() {
            self.answer_write(core, reply.request, reply.from, Err(why));
        }
        if let Some(change) = leader.change {
            self.change_is_dropped(core, &change);
        }
    }
}
