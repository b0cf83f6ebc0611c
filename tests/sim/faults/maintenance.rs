//! An operator stops the instances of a group, and starts them again.

use super::Fault;
use crate::event::Event;
use crate::redis::Index;
use crate::world::Simulation;

/// How often a rolling restart looks whether the group is whole again.
const LOOK_MS: u64 = 500;

impl Simulation {
    /// The members of a group, in the order in which an operator goes through them.
    fn members_in_turn(&mut self, group: usize) -> Vec<Index> {
        let servers = &self.core.fleet.servers;
        let mut members: Vec<Index> = (0..servers.len()).filter(|who| servers[*who].home == Some(group)).collect();
        let first = self.core.chance.index(members.len());
        members.rotate_left(first);
        members
    }

    /// Stops all members one after the other, while clients write. They start in the same order, and the last one late, or never.
    pub(super) fn stop_in_turn(&mut self, group: usize) {
        let members = self.members_in_turn(group);
        let mut ms = 0;
        for who in &members {
            ms += *self.core.chance.pick(&[1, 100, 3_000, 9_000, 15_000, 25_000]);
            self.core.after(ms, Event::Fault(Fault::ShutDown { who: *who }));
        }
        ms += self.core.chance.within(1_000, 5_000);
        let (last, others) = members.split_last().expect("a group has members");
        for who in others {
            ms += self.core.chance.within(1, 2_000);
            self.core.after(ms, Event::Fault(Fault::StartUp { who: *who }));
        }
        if self.core.chance.permille(200) {
            self.budget.lost.insert(*last);
            return;
        }
        ms += *self.core.chance.pick(&[500, 20_000, 60_000, 60_000]);
        self.core.after(ms, Event::Fault(Fault::StartUp { who: *last }));
    }

    pub(super) fn begin_rolling_restart(&mut self, group: usize) {
        let left = self.members_in_turn(group);
        self.restart_next(group, left);
    }

    /// Restarts one of the members that are left, as soon as all replicate.
    pub(super) fn restart_next(&mut self, group: usize, mut left: Vec<Index>) {
        if self.has_one_stream(group) {
            let Some(who) = left.pop() else { return };
            self.shut_down(who);
            let ms = *self.core.chance.pick(&[100, 1_000, 8_000]);
            self.core.after(ms, Event::Fault(Fault::StartUp { who }));
        }
        self.core.after(LOOK_MS, Event::Fault(Fault::NextRestart { group, left }));
    }

    /// An orderly stop, which saves every write if the instance has save points.
    pub(super) fn shut_down(&mut self, who: Index) {
        if self.core.fleet.servers[who].alive() {
            self.says(format!("{} is shut down", self.name(who)));
            self.core.fleet.shut_down(who, self.core.now);
        }
    }
}
