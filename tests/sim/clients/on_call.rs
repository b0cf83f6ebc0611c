//! The operator on call, who does what `status` prints when a group waits for a disk or a member is held.

use cfgserver_model::{Address, Group};

use crate::fact::Fact;
use crate::invariants::Scene as _;
use crate::world::Simulation;

pub(crate) const WAIT_ENDED: &str = "operator: ends a wait for a disk";
pub(crate) const HELD_PROMOTED: &str = "operator: promotes a held member";
pub(crate) const HELD_ATTACHED: &str = "operator: attaches a held member";

impl Simulation {
    /// Says what needs an operator, if anything does.
    pub(crate) fn call_for_operator(&self) -> Option<String> {
        let state = self.core.log.state();
        state.groups().find_map(|group| match self.held_member(group) {
            Some(address) => Some(format!("{address} is held")),
            None if self.waits_for_disk(group) => Some(format!("{} waits for a disk", group.name)),
            None => None,
        })
    }

    fn waits_for_disk(&self, group: &Group) -> bool {
        group.outage.is_some() && self.core.waiting_for_disks.contains(&group.id)
    }

    /// Returns a held member that an operator can reach.
    fn held_member(&self, group: &Group) -> Option<Address> {
        let fleet = &self.core.fleet;
        let held = group.members.iter().filter(|(_, member)| member.is_held());
        let mut addresses = held.map(|(address, _)| *address);
        addresses.find(|address| fleet.member(group, *address).is_some_and(|who| fleet.servers[who].alive()))
    }

    /// Ends each wait, and takes either way out for a held member.
    pub(crate) fn answer_call(&mut self) {
        for group in self.core.log.state().groups() {
            let mut lines: Vec<String> = self.stage().findings().into_iter().map(|finding| finding.text).collect();
            lines.extend(self.stage().complaint(group));
            self.core.tell("status", || format!("{lines:?}"));
            if let Some(address) = self.held_member(group) {
                let mut parts = lines.iter().flat_map(|line| line.split("; "));
                let about_it = parts.find(|part| part.contains(&format!("--to {address}")));
                self.release(group, about_it.unwrap_or_default());
            } else if self.waits_for_disk(group) {
                self.core.coverage.mark(WAIT_ENDED);
                self.follow_advice(group.name.as_str(), &lines.join("\n"));
            }
        }
    }

    fn release(&mut self, group: &Group, advice: &str) {
        // Without a primary, there is nothing to attach the member to. Nobody gives up confirmed writes without need.
        if group.outage.is_some() || !group.manages_minimum() && self.core.chance.permille(500) {
            self.core.coverage.mark(HELD_PROMOTED);
            return self.follow_advice(group.name.as_str(), advice);
        }
        let Some((_, command)) = advice.split_once("redis-cli ") else { return };
        let words: Vec<&str> = command.split_whitespace().collect();
        let ["-h", ip, "-p", port, "REPLICAOF", primary_ip, primary_port, ..] = words[..] else { return };
        let server = self.core.server_at(Address::parse(ip, port).unwrap()).unwrap();
        let primary = Address::parse(primary_ip, primary_port).unwrap();
        self.core.coverage.mark(HELD_ATTACHED);
        self.core.tell("operator", || format!("redis-cli {command}"));
        self.core.fact(Fact::ByHand { server });
        self.core.fleet.become_replica(server, primary, false, self.core.now);
    }
}
