//! An instance that has left its group stays away: no failover, repair or discovery brings it back, and once the faults are
//! over it serves nobody who knows it as the primary. Only an operator has it join again.

use cfgserver_model::{Address, FormerMember, Role};
use cfgserver_state::{Command, PlannedWorkChange, State};

use super::{Invariant, Scene};
use crate::fact::Fact;

#[derive(Default)]
pub(super) struct Left;

impl Invariant for Left {
    fn name(&self) -> &'static str {
        "an instance that left stays away"
    }

    fn check(&mut self, scene: &dyn Scene, fact: &Fact) -> Result<(), String> {
        match fact {
            Fact::Committed { command, before, after, .. } => {
                let by_plan =
                    matches!(command.as_ref(), Command::Planned { change: PlannedWorkChange::Members { .. } });
                let is_back = |address: &&Address| !by_plan && after.group_at(**address).is_some();
                match left(before).map(|(address, _)| address).find(is_back) {
                    Some(address) => Err(format!("{address} is a member again, by {command:?}")),
                    None => Ok(()),
                }
            }
            Fact::OrderSent { address, order, applied, .. } => {
                let mut left = left(applied).peekable();
                if left.peek().is_some() {
                    scene.judges(self.name());
                }
                match left.find(|(left, _)| *left == address) {
                    Some(_) => Err(format!("{address} is ordered to {order}")),
                    None => Ok(()),
                }
            }
            _ => Ok(()),
        }
    }

    fn well(&self, scene: &dyn Scene) -> Result<(), String> {
        let state = scene.state();
        match left(&state).find(|(address, former)| former.was_member && serves(scene, **address, former)) {
            Some((address, _)) => Err(format!("{address} has left, and serves clients")),
            None => Ok(()),
        }
    }
}

fn left(state: &State) -> impl Iterator<Item = (&Address, &FormerMember)> {
    state.memberships().flat_map(|(_, membership)| &membership.left)
}

/// It is a master, and can be recognised: by its process or by its data.
fn serves(scene: &dyn Scene, address: Address, former: &FormerMember) -> bool {
    let Some(who) = scene.fleet().at(address).filter(|who| scene.fleet().servers[*who].alive()) else {
        return false;
    };
    let info = scene.fleet().read(who, scene.now());
    let lineages = former.lineage.as_ref().zip(info.lineage.as_ref());
    let is_known =
        former.run_id.as_ref() == Some(&info.run_id) || lineages.is_some_and(|(one, other)| one.related(other));
    is_known && info.role == Role::Primary && !info.loading
}
