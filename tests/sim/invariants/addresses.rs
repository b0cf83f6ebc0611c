//! *Single switch point*: the address of a group changes only with an entry that completes a promotion, adopts a switch
//! of others, or follows the host name of the primary. The first event of that entry publishes the new address, and no
//! client is sent to another address than the committed one.

use cfgserver_failover::planner::Order;
use cfgserver_model::{Event, EventKind, Group};
use cfgserver_state::{Command, State};

use super::{Invariant, Scene};
use crate::fact::Fact;

#[derive(Default)]
pub(super) struct Addresses;

impl Invariant for Addresses {
    fn name(&self) -> &'static str {
        "one place changes the address"
    }

    fn check(&mut self, scene: &dyn Scene, fact: &Fact) -> Result<(), String> {
        match fact {
            Fact::Committed { command, before, after, events, .. } => {
                after.groups().try_for_each(|group| switched(command, before, group, events))
            }
            Fact::OrderSent { group, address, order: Order::ReplicaOf { primary, .. }, applied, .. } => {
                scene.judges(self.name());
                let group = applied.group(*group);
                let committed = group.map(|group| group.primary);
                // A bridge or a keeper passes on what the primary writes.
                let is_bridge =
                    group.is_some_and(|group| group.bridges.contains(primary) || group.keeper == Some(*primary));
                if (committed == Some(*primary) || is_bridge) && primary != address {
                    return Ok(());
                }
                Err(format!("{address} is sent to {primary}, the primary is {committed:?}"))
            }
            _ => Ok(()),
        }
    }
}

fn switched(command: &Command, before: &State, group: &Group, events: &[Event]) -> Result<(), String> {
    let told = events.iter().filter(|event| event.group == Some(group.id));
    let told: Vec<_> = told
        .filter_map(|event| match &event.kind {
            EventKind::Switch { from, to, .. } => Some((*from, *to)),
            _ => None,
        })
        .collect();
    let known = before.group(group.id).map(|known| known.primary);
    match known.filter(|known| *known != group.primary) {
        None if told.is_empty() => Ok(()),
        // Clients may have asked for the name of a part of a group, and got the former primary.
        None if matches!(command, Command::CompleteSplit { .. }) && before.group(group.id).is_none() => Ok(()),
        None => Err(format!("{}: {told:?} is told, and nothing moved", group.name)),
        Some(from) => {
            let switches = matches!(
                command,
                Command::CompletePromotion { .. }
                    | Command::CompleteSplit { .. }
                    | Command::Adopt { .. }
                    | Command::CountOnce { .. }
                    | Command::Readdress { .. }
            );
            // A part of the group that is to be one of its own has a name already.
            let is_told = !told.is_empty() && told.iter().all(|told| *told == (from, group.primary));
            if switches && is_told {
                return Ok(());
            }
            Err(format!("{} moved from {from} to {} by {command:?}, told: {told:?}", group.name, group.primary))
        }
    }
}
