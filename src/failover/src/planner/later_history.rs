//! Records a replication history that began after the backup from which the cluster was restored.
//!
//! The primary may restart empty or with an old snapshot while a replica has such a history. Only
//! replicas with the recorded history are compared with a restarted primary, so this replica would
//! otherwise be overwritten within seconds.

use std::sync::Arc;

use cfgserver_model::{Address, InstanceInfo, Member, Role};
use cfgserver_state::Command;

use crate::planner::plan_builder::PlanBuilder;
use crate::planner::safety::identity::same_replid;

/// Returns the command that records the primary's pre-restart history, taken from the replica with
/// the highest offset.
pub(super) fn record(builder: &PlanBuilder<'_>, primary: &InstanceInfo) -> Option<Command> {
    let group = builder.group;
    let recorded = group.primary_member()?;
    if primary.role != Role::Primary || !recorded.was_restarted(primary) {
        return None;
    }
    let copies = group.replicas().filter_map(|(address, member)| {
        let info = has_lost_primary(builder, *address, member)?;
        Some((*address, member, info))
    });
    let (address, member, info) = copies.max_by_key(|(_, _, info)| info.data_offset())?;
    let its = info.lineage.as_ref()?;
    let known = [
        group.primary_lineage(),
        member.lineage.as_ref().filter(|_| member.synced),
        primary.lineage.as_ref(),
    ];
    if group.histories.contains(&its.replid) || known.into_iter().any(|known| same_replid(known, Some(its))) {
        return None;
    }
    let former = Member {
        lineage: Some(its.clone()),
        non_empty: true,
        ..recorded.clone()
    };
    let copy = Member {
        run_id: Some(info.run_id.clone()),
        lineage: Some(its.clone()),
        synced: true,
        non_empty: true,
        old: None,
        ..member.clone()
    };
    let members = [(group.primary, former), (address, copy)].into();
    let (group, on) = builder.target();
    Some(Command::Learn { group, on, members })
}

/// Returns the INFO of a replica that has keys, was in sync with a process at the primary's
/// address, and has lost its link. Replicas of a keeper are excluded: their source may have been
/// another primary that is still running.
fn has_lost_primary(builder: &PlanBuilder<'_>, address: Address, member: &Member) -> Option<Arc<InstanceInfo>> {
    let group = builder.group;
    let (info, _) = builder.info(address).filter(|_| builder.sees_up(address))?;
    let follows = info.role == Role::Replica && info.primary == Some(group.primary);
    let has_lost_it = !info.primary_link_up && info.primary_link_down_ms.is_some();
    let is_ours = member.quarantine.is_none() && !builder.identify(address, member, &info).is_unrelated();
    (follows && has_lost_it && is_ours && info.keys > 0 && !info.loading).then_some(info)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::collections::BTreeMap;

    use cfgserver_model::testing::{ADDRESSES, group, healthy_info, member, up_sighting};
    use cfgserver_model::{Instant, Lineage};

    use super::*;
    use crate::planner::testing::scene;
    use crate::planner::{Action, PlannerInput, PlannerState, plan};

    const NOW: Instant = Instant(1_000_000);

    /// Whether the planner promotes the replica of a restored group, whose primary is back with a snapshot from before the backup.
    fn is_promoted(change: impl FnOnce(&mut InstanceInfo, &mut InstanceInfo, &mut Member)) -> bool {
        let (mut primary, mut replica) = (
            healthy_info("restarted", Role::Primary),
            healthy_info("copied again", Role::Replica),
        );
        (primary.primary_offset, primary.second_offset) = (50, 51);
        let lineage = |replid: &str, replid2: Option<&str>| Lineage {
            replid: replid.into(),
            replid2: replid2.map(Into::into),
        };
        (primary.lineage, replica.lineage) = (Some(lineage("fresh", Some("data"))), Some(lineage("later", None)));
        (replica.primary_link_up, replica.primary_link_down_ms) = (false, Some(6_000));
        let (mut group, mut known) = (group(), member("b"));
        change(&mut primary, &mut replica, &mut known);
        group.unproven = true;
        group.members.insert(ADDRESSES[1], known);
        let seen = ADDRESSES
            .into_iter()
            .zip([primary, replica].map(|info| up_sighting(info, NOW)));
        let (sightings, mut memory) = (BTreeMap::from_iter(seen), PlannerState::new(NOW));
        for _ in 0..5 {
            let input = PlannerInput {
                group: &group,
                sightings: &sightings,
                ..scene()
            };
            memory.observe(&input, NOW);
            for action in plan(&input, &memory, NOW).actions {
                match action {
                    Action::Propose(Command::Learn { members, .. }) => group.members.extend(members),
                    Action::Propose(Command::Prove { .. }) => group.unproven = false,
                    Action::Propose(Command::OpenFailover { candidate, .. }) => return candidate == ADDRESSES[1],
                    _ => {}
                }
            }
        }
        false
    }

    #[test]
    fn a_replica_with_a_history_from_after_the_backup_replaces_a_primary_that_is_back_with_less() {
        assert!(is_promoted(|_, _, _| {}));
        assert!(is_promoted(|primary, _, _| primary.keys = 0), "it is back empty");
        let seen_during_the_outage = |_: &mut InstanceInfo, replica: &mut InstanceInfo, known: &mut Member| {
            (known.run_id, known.lineage, known.synced) =
                (Some(replica.run_id.clone()), replica.lineage.clone(), false);
        };
        assert!(is_promoted(seen_during_the_outage));
    }

    #[test]
    fn a_primary_stays_if_the_replica_has_less_or_data_of_unknown_origin() {
        assert!(!is_promoted(|_, replica, _| (
            replica.replica_offset,
            replica.primary_offset
        ) = (40, 40)));
        assert!(!is_promoted(|_, replica, _| replica.primary = Some(ADDRESSES[2])));
        assert!(!is_promoted(|_, replica, _| replica.primary_link_down_ms = None));
    }
}
