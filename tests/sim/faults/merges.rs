//! What goes wrong during a merge. Its last steps take milliseconds, so faults also strike right after each step.

use cfgserver_failover::planner::Order;
use cfgserver_state::{Command, CommandOutcome, MergeStep, PlannedWorkChange};

use super::{Fault, FaultKind};
use crate::event::Event;
use crate::fact::Fact;
use crate::redis::Index;
use crate::world::Simulation;

/// The kinds that the simulator of merges draws.
pub(crate) const MERGE_KINDS: &[FaultKind] = &[
    (Fault::LeaderCrash, "fault: leader crash"),
    (Fault::LeaderCrash, "fault: leader crash"),
    (Fault::LeaderPause, "fault: leader pause"),
    (Fault::IsolateLeader, "fault: leader isolated"),
    (Fault::LeaderTransfer, "fault: leadership is transferred"),
    (Fault::SlowDisk, "fault: slow disk"),
    (Fault::PrimaryCrash, "fault: primary crash"),
    (Fault::PrimaryCrash, "fault: primary crash"),
    (Fault::PrimaryFlap, "fault: primary flap"),
    (Fault::PrimaryEmptied, "fault: primary emptied"),
    (Fault::PrimaryAndLeader, "fault: primary and leader"),
    (Fault::PrimaryHang, "fault: primary hang"),
    (Fault::ServerCrash, "fault: replica crash"),
    (Fault::ServerHang, "fault: replica hang"),
    (Fault::HostDown, "fault: host down"),
    (Fault::LinkCut, "fault: one replica cut from its primary"),
    (Fault::LinkCut, "fault: one replica cut from its primary"),
    (Fault::ServerFromServers, "fault: instance cut from instances"),
    (Fault::ServerFromNodes, "fault: instance cut from nodes"),
    (Fault::NodeFromServers, "fault: node cut from instances"),
    (Fault::Partition, "fault: partition"),
    (Fault::Switchover, "fault: switchover"),
    (Fault::KeysFlushed, "fault: the keys of a pool are flushed"),
    (Fault::MergeCancelled, "fault: a merge is cancelled"),
    (Fault::MergeWithdrawn, "fault: a merge is withdrawn"),
    (Fault::MaintenancePaused, "fault: maintenance is paused"),
];

const CONNECTED: &str = "moment: right after a merge has recorded its writer";
const COPYING: &str = "moment: right after a merge has begun to copy";
const CLOSED: &str = "moment: right after a source is closed";
const PAUSED: &str = "moment: right after a source is paused";
const STEPPED_DOWN: &str = "moment: right after a source has stepped down";
const COMPLETED: &str = "moment: right after a merge is complete";
const REOPENED: &str = "moment: right after a source is reopened";

/// The steps after which a fault should strike.
pub(crate) fn merge_steps() -> impl Iterator<Item = &'static str> {
    [CONNECTED, COPYING, CLOSED, PAUSED, STEPPED_DOWN, COMPLETED, REOPENED].into_iter()
}

fn step_of(fact: &Fact) -> Option<&'static str> {
    match fact {
        Fact::Committed { command, outcome: CommandOutcome::Done { .. }, .. } => {
            let Command::Planned { change: PlannedWorkChange::Merge { step, .. } } = command.as_ref() else {
                return None;
            };
            match step {
                MergeStep::Connected(_) => Some(CONNECTED),
                MergeStep::Copy => Some(COPYING),
                MergeStep::Close => Some(CLOSED),
                MergeStep::Complete { .. } => Some(COMPLETED),
                MergeStep::Reopen => Some(REOPENED),
                MergeStep::Abandon | MergeStep::Purged => None,
            }
        }
        Fact::MergeOrderDone(Order::Pause { .. }) => Some(PAUSED),
        Fact::MergeOrderDone(Order::StepDown { .. }) => Some(STEPPED_DOWN),
        _ => None,
    }
}

impl Simulation {
    /// Lets a fault follow some of the steps among these facts, at once or a few round trips later.
    pub(crate) fn strike_after_steps(&mut self, facts: &[Fact]) {
        for step in facts.iter().filter_map(step_of) {
            if self.core.quiet || !self.core.chance.permille(self.core.settings.struck_steps_permille) {
                continue;
            }
            self.core.coverage.mark(step);
            let round_trips = *self.core.chance.pick(&[0, 0, 1, 4, 12]);
            let ms = self.core.chance.within(0, 2 * round_trips * self.core.settings.delay_ms.1);
            let kind = self.core.chance.pick(MERGE_KINDS);
            self.core.after(ms, Event::Accident(kind));
        }
    }

    pub(super) fn flush_keys(&mut self, server: Index) {
        if self.core.fleet.flush_keys(server, self.core.now) {
            self.says(format!("{} is flushed", self.name(server)));
            self.core.fact(Fact::KeysFlushed { server });
        }
    }
}
