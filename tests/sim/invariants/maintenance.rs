//! While automatic failover is off no failover is opened but by an operator, and no instance is repaired but those that a keeper has
//! left behind. Where a wall clock jumped, nothing can be said about its end.

use cfgserver_failover::planner::Order;
use cfgserver_model::{AutoFailover, FailoverKind, Group, Timestamp};
use cfgserver_state::{Command, CommandOutcome};

use super::{Invariant, Scene, nodes};
use crate::fact::Fact;

#[derive(Default)]
pub(super) struct Maintenance;

impl Invariant for Maintenance {
    fn name(&self) -> &'static str {
        "nothing automatic while it is off"
    }

    fn check(&mut self, scene: &dyn Scene, fact: &Fact) -> Result<(), String> {
        match fact {
            Fact::Committed { command, outcome: CommandOutcome::Done { .. }, before, after, .. } => {
                let Command::OpenFailover { group, kind, .. } = command.as_ref() else {
                    return Ok(());
                };
                let group = before.group(*group).filter(|group| self.is_off(scene, group, after.header().now));
                match (group, kind) {
                    (Some(group), FailoverKind::Automatic | FailoverKind::Emptied) => {
                        Err(format!("{}: {kind:?} was opened", group.name))
                    }
                    _ => Ok(()),
                }
            }
            // What the leader had applied when it wrote. The end is judged by commits: no entry tells the time of a write.
            Fact::OrderSent { group, address, order: order @ Order::ReplicaOf { .. }, source, applied, .. } => {
                let group = applied.group(*group).filter(|group| group.config.automatic == AutoFailover::Off);
                let Some(group) = group else { return Ok(()) };
                scene.judges(self.name());
                let leaves_keeper =
                    source.is_some_and(|source| !group.has_address(source) && group.keeper != Some(source));
                if group.failover.is_none() && !leaves_keeper {
                    return Err(format!("{}: {address} was repaired ({order})", group.name));
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }
}

impl Maintenance {
    fn is_off(&self, scene: &dyn Scene, group: &Group, now: Timestamp) -> bool {
        let sure = group.config.automatic == AutoFailover::Off || !nodes(scene).any(|node| node.skewed);
        let off = sure && group.config.automatic.is_off(now);
        if off {
            scene.judges(self.name());
        }
        off
    }
}
