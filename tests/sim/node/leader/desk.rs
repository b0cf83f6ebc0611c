//! Handing over, and what operators ask for: `node::leader::operator_requests`.

use cfgserver_leader::leadership::ResetRequest;
use cfgserver_model::{GroupName, Instant, NodeId, Term};
use cfgserver_protocol::{FailoverOptions, Write, WriteError, WriteReply};

use super::{LEAVE_MS, Reply};
use crate::core::Core;
use crate::event::Event;
use crate::node::{Node, Waiter};

impl Node {
    pub(super) fn hand_over(&mut self, core: &mut Core, to: NodeId) {
        self.drop_orders(core);
        let Some(leader) = &self.leader else { return };
        let (node, life, term) = (self.id, self.life, leader.term);
        self.gives_away = term;
        core.after(LEAVE_MS, Event::HandedOver { node, life, term });
        core.transfer(node, to);
    }

    /// Leadership was offered long enough ago.
    pub(crate) fn handed_over(&mut self, core: &mut Core, term: Term) {
        if !self.leads(term) {
            return;
        }
        if let Some(leader) = &mut self.leader {
            leader.engine.resume_leadership();
        }
        self.leader_wake_now(core);
    }

    /// A write arrives at the node that is thought to lead.
    pub(crate) fn write_here(&mut self, core: &mut Core, request: u64, from: NodeId, write: Write) {
        let leads = self.view.leader == Some(self.id);
        let reply = Reply { request, from };
        match write {
            Write::Command(command) if leads => self.propose(core, command, Waiter::Request { request, from }),
            Write::RemoveSeen { .. } => self.write_here(core, request, from, write.into_wire_form().0),
            Write::Failover { name } if self.view.is_leader => {
                self.failover(core, &name, FailoverOptions::default(), reply)
            }
            Write::FailoverWith { name, coordinated, to, old_data } if self.view.is_leader => {
                let options =
                    FailoverOptions { coordinated, to, allow_old_data: old_data, ..FailoverOptions::default() };
                self.failover(core, &name, options, reply);
            }
            Write::Start { name, report } if self.view.is_leader => {
                let group = self.state.group_named(name.as_str()).map(|group| group.id);
                if let Some(leader) = &mut self.leader {
                    leader.engine.start_instance(group, *report, reply);
                    self.leader_acts(core);
                    self.leader_wake_now(core);
                }
            }
            Write::Reset { pattern } if self.view.is_leader => {
                if let Some(leader) = &mut self.leader {
                    leader.resets.insert(request, ResetRequest::new(pattern));
                }
                self.reset_attempt(core, request, from);
            }
            Write::Fleet(wanted) if self.view.is_leader => self.apply_fleet(core, (request, from), *wanted),
            Write::Planned(wanted) if self.view.is_leader => self.planned(core, (request, from), *wanted),
            Write::Admin(what) if self.view.is_leader => self.admin(core, request, from, &what),
            _ => self.answer_write(core, request, from, Err(WriteError::NoLeader)),
        }
    }

    /// `CFG LEADER TRANSFER`. The model does not wait for orders: with one on its way it refuses.
    pub(super) fn give_away(&mut self, core: &mut Core, to: NodeId) -> Result<WriteReply, WriteError> {
        if to == self.id {
            return Ok(WriteReply::Accepted);
        }
        if self.leader.as_ref().is_some_and(|leader| leader.engine.has_orders()) {
            return Err(WriteError::Refused("orders are on their way".to_owned()));
        }
        self.gives_away = self.view.term;
        core.coverage.mark("operator: leader transfer");
        if core.transfer(self.id, to) {
            Ok(WriteReply::Accepted)
        } else {
            Err(WriteError::Refused("not taken over".to_owned()))
        }
    }

    fn failover(&mut self, core: &mut Core, name: &GroupName, options: FailoverOptions, reply: Reply) {
        let group = self.state.group_named(name.as_str()).map(|group| group.id);
        if let Some(leader) = &mut self.leader {
            leader.engine.failover(group, options, reply);
            self.leader_acts(core);
            self.leader_wake_now(core);
        }
    }

    fn reset_attempt(&mut self, core: &mut Core, request: u64, from: NodeId) {
        let (now, times) = (Instant(core.now), self.state.times(self.times(core)));
        let reset = self.leader.as_mut().and_then(|leader| leader.resets.get_mut(&request));
        let sightings = |group| self.seen.0.get(&group).cloned().unwrap_or_default();
        let planned = match reset {
            Some(reset) => reset.plan(&self.state, sightings, self.id, times, now),
            None => Err(WriteError::NoLeader),
        };
        match planned {
            Ok(command) => self.propose(core, command, Waiter::Reset { request, from }),
            Err(error) => self.answer_write(core, request, from, Err(error)),
        }
    }

    pub(crate) fn reset_proposed(
        &mut self,
        core: &mut Core,
        request: u64,
        from: NodeId,
        result: Result<WriteReply, WriteError>,
    ) {
        match ResetRequest::answer(result) {
            Some(result) => self.answer_write(core, request, from, result),
            None => self.reset_attempt(core, request, from),
        }
    }
}
