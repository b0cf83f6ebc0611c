//! An instance that joins a group loses only data that an operator gave up: at the address that was named, in the process that
//! was checked.

use std::collections::BTreeSet;

use cfgserver_failover::planner::Order;
use cfgserver_model::pools::{Split, SplitStage};
use cfgserver_model::{Address, RunId};
use cfgserver_protocol::{MembershipAction, PlannedRequest, Write};
use cfgserver_state::{Command, CommandOutcome, MembersChange, PlannedWorkChange, State};

use super::{Invariant, Scene};
use crate::fact::Fact;
use crate::redis::is_nowhere;

#[derive(Default)]
pub(super) struct Discarded {
    /// Operators have named these.
    named: BTreeSet<Address>,
    /// And these were checked after that.
    checked: BTreeSet<(Address, RunId)>,
    /// These copy since they were ordered to, or were the primary until their group parted: what they hold is no data of their
    /// own. Like any replica that was away, they copy whatever the primary has by now.
    copies: BTreeSet<Address>,
}

impl Invariant for Discarded {
    fn name(&self) -> &'static str {
        "only data that was given up is discarded"
    }

    fn check(&mut self, scene: &dyn Scene, fact: &Fact) -> Result<(), String> {
        match fact {
            Fact::Asked(Write::Planned(request)) => {
                if let PlannedRequest::Members(request) = request.as_ref()
                    && request.wish == MembershipAction::JoinAndDiscard
                {
                    self.named.insert(request.address);
                }
                Ok(())
            }
            Fact::Committed { command, outcome: CommandOutcome::Done { .. }, before, after, .. } => {
                self.copies.extend(formers(before).difference(&formers(after)));
                let Command::Planned { change: PlannedWorkChange::Members { change: MembersChange::Want(new), .. } } =
                    command.as_ref()
                else {
                    return Ok(());
                };
                for (address, joining) in new.joining.iter().filter(|(_, joining)| joining.may_discard) {
                    if !self.named.contains(address) {
                        return Err(format!("the data of {address} may be discarded, which nobody named"));
                    }
                    self.checked.insert((*address, joining.run_id.clone()));
                }
                Ok(())
            }
            Fact::VisitDone { group, server, order: Order::ReplicaOf { primary, .. }, keys, followed }
                if !is_nowhere(*primary) =>
            {
                scene.judges(self.name());
                let instance = &scene.fleet().servers[*server];
                let source = scene.server_at(*primary);
                let is_its_own = source.is_some_and(|source| source.home == instance.home);
                let state = scene.state();
                let follows_group =
                    followed.is_some_and(|from| state.group(*group).is_some_and(|it| it.members.contains_key(&from)));
                let is_copy = !self.copies.insert(instance.address) && followed.is_some() || follows_group;
                let is_given_up = is_copy || self.checked.contains(&(instance.address, instance.run_id()));
                if *keys > 0 && !is_its_own && !is_given_up {
                    return Err(format!("{} has {keys} keys, and is sent to copy group {group}", instance.name));
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }
}

/// The former primaries of groups that have parted, while they wait outside.
fn formers(state: &State) -> BTreeSet<Address> {
    let former = |split: &Split| match split.stage {
        SplitStage::Following { former } => Some(former),
        _ => None,
    };
    state.splits().filter_map(|(_, _, split)| former(split)).collect()
}
