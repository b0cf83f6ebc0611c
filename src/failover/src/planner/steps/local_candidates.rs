//! The candidates that this node would find if it led. It reports them to the leader, which may reach none itself
//! (*leadership follows reach*).

use std::collections::BTreeSet;

use cfgserver_model::{Address, Group, Instant};

use crate::planner::facts::group::Facts;
use crate::planner::input::PlannerInput;
use crate::planner::rules::purpose::SelectionPurpose;
use crate::planner::rules::selection::select;
use crate::planner::state::PlannerState;
use crate::planner::steps::plan_builder::PlanBuilder;
use crate::planner::steps::record_members;

/// Whether the group has an outage but no failover yet. Every node then reports the replicas that
/// it would promote.
pub fn needs_candidate(group: &Group) -> bool {
    group.outage.is_some() && group.failover.is_none()
}

/// Returns the replicas that this node would promote if it led. Member updates that it would record
/// first are taken into account: a replica that the leader cannot reach may have restarted since it
/// was recorded.
pub fn eligible_replicas(input: &PlannerInput<'_>, now: Instant) -> BTreeSet<Address> {
    let memory = PlannerState::new(Instant::default());
    let mut group = input.group.clone();
    let changes = record_members::changed_members(&mut PlanBuilder::new(&Facts::new(input, &memory, now)));
    group.members.extend(changes);
    let input = PlannerInput { group: &group, ..*input };
    let unfit = select(&input, &memory, SelectionPurpose::Outage, now).ineligible;
    let replicas = group.replicas().map(|(address, _)| *address);
    replicas.filter(|address| !unfit.contains_key(address)).collect()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::collections::BTreeMap;

    use cfgserver_model::testing::{ADDRESSES, group, healthy_info, member, up_sighting};
    use cfgserver_model::{InstanceInfo, Role, RunId};

    use super::*;
    use crate::planner::testing::scene;

    const NOW: Instant = Instant(1_000_000);

    fn is_fit(change: impl FnOnce(&mut InstanceInfo)) -> bool {
        let mut group = group();
        group.members.insert(ADDRESSES[1], member("b"));
        group.members.insert(ADDRESSES[2], member("c"));
        let mut info = healthy_info("b", Role::Replica);
        change(&mut info);
        let seen = up_sighting(info, NOW);
        let input = PlannerInput { group: &group, sightings: &BTreeMap::from([(ADDRESSES[1], seen)]), ..scene() };
        let fit = eligible_replicas(&input, NOW);
        assert!(!fit.contains(&ADDRESSES[2]), "this replica was never seen");
        fit.contains(&ADDRESSES[1])
    }

    #[test]
    fn a_replica_that_is_up_may_still_be_unfit() {
        assert!(is_fit(|_| {}));
        assert!(!is_fit(|info| info.loading = true));
        assert!(!is_fit(|info| info.priority = Some(0)));
    }

    #[test]
    fn a_restarted_replica_is_fit_if_it_would_be_recorded_first() {
        assert!(is_fit(|info| info.run_id = RunId::new("restarted")));
        assert!(!is_fit(|info| {
            info.run_id = RunId::new("restarted");
            info.lineage.as_mut().unwrap().replid = "of another stream".into();
        }));
    }
}
