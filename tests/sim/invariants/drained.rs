//! Planned work: two drains never take the last copy of a group together; no primary is moved by plan while an operator has
//! paused that, or so that writes could be lost; and a drain ends when its host is back, unless it waits for an operator.

use std::collections::BTreeSet;
use std::net::IpAddr;

use cfgserver_model::{Address, DrainStage, Group, PlannedWorkMode};
use cfgserver_state::{Command, CommandOutcome, PlannedWorkChange, State};

use super::well::is_accepted;
use super::{Invariant, Scene, nodes};
use crate::fact::Fact;

#[derive(Default)]
pub(super) struct Drained;

impl Invariant for Drained {
    fn name(&self) -> &'static str {
        "planned work is careful"
    }

    fn check(&mut self, scene: &dyn Scene, fact: &Fact) -> Result<(), String> {
        match fact {
            Fact::Committed { command, outcome: CommandOutcome::Done { .. }, after, .. } => match command.as_ref() {
                Command::Planned { change: PlannedWorkChange::Drain(new) } if !new.partly => {
                    scene.judges(self.name());
                    copies_are_left(scene, after, &new.hosts)
                }
                Command::Planned { change: PlannedWorkChange::EndDrain { host, on: Some(_) } } => {
                    if after.drain(*host).is_some_and(|drain| drain.until_undrain) {
                        return Err(format!("the drain of {host} has ended without an operator"));
                    }
                    Ok(())
                }
                _ => Ok(()),
            },
            Fact::PlannedMove { group, coordinated, applied, .. } => {
                scene.judges(self.name());
                let name = applied.group(*group).map(|group| &group.name);
                // The end of a pause is judged by the wall clock of the leader.
                if applied.header().planned_work == PlannedWorkMode::Paused {
                    return Err(format!("{name:?} is moved while planned work is paused"));
                }
                if !coordinated {
                    return Err(format!("{name:?} is moved without holding its writes back"));
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }

    fn well(&self, scene: &dyn Scene) -> Result<(), String> {
        let state = scene.state();
        for (host, drain) in state.drains() {
            if let DrainStage::Ready { processes } = &drain.stage
                && !drain.until_undrain
                && !processes.is_empty()
                && processes.iter().all(|(address, before)| is_back(scene, &state, *address, before.as_ref()))
            {
                return Err(format!("{host} is back, and still drained"));
            }
        }
        Ok(())
    }
}

/// Every group with an instance on these hosts has another elsewhere that has been in sync.
fn copies_are_left(scene: &dyn Scene, state: &State, hosts: &BTreeSet<IpAddr>) -> Result<(), String> {
    let groups: BTreeSet<_> = hosts.iter().flat_map(|host| state.groups_on(*host)).collect();
    for group in groups.iter().filter_map(|id| state.group(*id)) {
        let is_copy = |address: &Address| {
            let synced = scene.fleet().at(*address).is_some_and(|who| scene.fleet().in_sync_at(who) > 0);
            (synced || *address == group.primary) && !state.is_drained(address.ip)
        };
        if !group.members.keys().any(is_copy) {
            return Err(format!("{} has no copy that is not drained", group.name));
        }
    }
    Ok(())
}

/// Another process runs there, and copies the primary.
fn is_back(scene: &dyn Scene, state: &State, address: Address, before: Option<&cfgserver_model::RunId>) -> bool {
    let group: Option<&std::sync::Arc<Group>> = state.group_at(address);
    let Some((server, group)) = scene.server_at(address).zip(group) else {
        return false;
    };
    let is_member = !server.is_stranger && is_accepted(group, server);
    let follows = server.follows == Some(group.primary) && !server.is_primary();
    // What all is well means for the group itself is judged elsewhere.
    let is_known = nodes(scene).all(|node| !node.member || node.caught_up);
    let is_another = server.starts > 1 && before != Some(&server.run_id());
    server.running && is_member && follows && is_known && is_another
}
