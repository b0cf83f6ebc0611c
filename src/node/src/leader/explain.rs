//! `CFG EXPLAIN` on the leader: evaluates a group from the same input that the next plan would use.

use cfgserver_failover::planner::{PlannerInput, VerdictsByNode};
use cfgserver_model::Group;
use cfgserver_protocol::{WriteError, WriteReply};

use crate::leader::leadership::Leader;
use crate::leader::operator_requests::OperatorResponder;

impl Leader {
    pub(super) fn explain(&self, group: &Group, reply: OperatorResponder) {
        if !self.shared.proposals.holds_lease() {
            return reply.send(Err(WriteError::NoLeader));
        }
        let (now, key) = (self.shared.now(), group.vote_key());
        let state = self.shared.board.state();
        let (tally, voices) = {
            let mut votes = self.shared.votes();
            let votes = votes.of(self.term);
            let voice = |node| (node, votes.verdict_of(node, &key, now));
            let voices: VerdictsByNode = state.electorate().map(voice).collect();
            (votes.tally(&key, state.electorate(), now), voices)
        };
        let input = PlannerInput {
            group,
            sightings: &self.shared.board.sightings(group.id),
            tally: &tally,
            fleet: state.as_ref(),
            node: self.shared.node,
            times: state.times(self.shared.clock.times()),
        };
        let mut lines = self.engine.explain(&input, &voices, now);
        if state.is_observe_only() {
            lines.insert(0, format!("this cluster {}", state.header().standing));
        }
        reply.send(Ok(WriteReply::Told(lines)));
    }
}
