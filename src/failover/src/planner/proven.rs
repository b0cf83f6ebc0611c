//! Verifies a group's primary after a restore. The state may predate the group's last switch or
//! move, so clients get the primary's address only once it is confirmed.
//!
//! A former primary that was partitioned during the switch is still a master with the group's data.
//! So the other members are inspected first: a master that continued its history has replaced it.

use std::collections::BTreeMap;

use cfgserver_model::{Address, DurationMs, Group, InstanceInfo, Member, Role, Sighting, Verdict};
use cfgserver_state::Command;

use crate::planner::adopt::adopt;
use crate::planner::durability::restored;
use crate::planner::plan_builder::PlanBuilder;
use crate::planner::safety::identity::related;
use crate::planner::{host_names, later_history};

/// How long a new leader waits for the first INFO of the other instances.
const OTHERS_SEEN_WITHIN_MS: DurationMs = 3_000;

/// Proposes to answer lookups for the group again, as soon as its primary is confirmed.
pub(super) fn plan(builder: &mut PlanBuilder<'_>) {
    let (group, address) = (builder.group, builder.group.primary);
    if !group.unproven || builder.has_proposal() {
        return;
    }
    if let Some(successor) = restored::present_primary(builder).filter(|primary| *primary != address) {
        return adopt(builder, successor)
            .into_iter()
            .for_each(|command| builder.propose(command));
    }
    if !builder.sees_up(address) || !builder.is_connected(address) {
        return;
    }
    let Some((info, member)) = builder.info(address).zip(group.primary_member()) else {
        return;
    };
    let is_foreign = builder.identify(address, member, &info.0).is_unrelated();
    if is_foreign || group.manages_minimum() && host_names::address_in_doubt(builder, address, member, &info.0) {
        return;
    }
    if let Some(command) = later_history::record(builder, &info.0) {
        return builder.propose(command);
    }
    if !is_proven(group, &info.0) {
        return;
    }
    if let Some(successor) = successor(builder, Some(&info.0)) {
        if let Some(command) = adopt(builder, successor) {
            builder.propose(command);
        }
        return;
    }
    let until = builder.state.took_over_at.plus(OTHERS_SEEN_WITHIN_MS);
    if builder.now < until && !others_seen(builder) {
        builder.wake_by(until);
        return;
    }
    if restored::is_unproven(builder) && restored::present_primary(builder) != Some(address) {
        return;
    }
    let (group, on) = builder.target();
    builder.propose(Command::Prove { group, on });
}

/// Whether every other member has reported its INFO or is down.
fn others_seen(builder: &PlanBuilder<'_>) -> bool {
    let is_seen = |address| match builder.sighting(address).map(|seen| seen.verdict) {
        None | Some(Verdict::Unknown) => false,
        Some(Verdict::Down { .. }) => true,
        Some(Verdict::Up) => builder.info(address).is_some(),
    };
    builder.group.replicas().all(|(address, _)| is_seen(*address))
}

/// Returns the master that was promoted from this primary's replicas since the backup, if there is
/// exactly one.
pub(super) fn successor(builder: &PlanBuilder<'_>, primary: Option<&InstanceInfo>) -> Option<Address> {
    if builder.group.manages_minimum() {
        return restored::present_primary(builder).filter(|present| *present != builder.group.primary);
    }
    let mut replicas = builder.group.replicas();
    let is_successor = |(address, member): &(&Address, &Member)| {
        let info = builder.info(**address).filter(|_| builder.sees_up(**address));
        info.is_some_and(|(info, _)| info.keys > 0 && has_replaced(builder.group, member, &info, primary))
    };
    let (address, _) = replicas.find(is_successor)?;
    replicas.all(|other| !is_successor(&other)).then_some(*address)
}

/// Whether a node's own probes show that another member has been promoted in place of the recorded primary. A node without a
/// leader has no other evidence of a switch.
pub fn shows_replaced_primary(group: &Group, seen: &BTreeMap<Address, Sighting>) -> bool {
    let info = |address: &Address| {
        let sighting = seen.get(address).filter(|sighting| sighting.verdict == Verdict::Up)?;
        sighting.last_info.as_deref()
    };
    let primary = info(&group.primary);
    if primary.is_some_and(|primary| primary.primary_link_up && group.upstream_replica(primary).is_some()) {
        return true;
    }
    // A replica that restarts as a master has the ids of a promoted one.
    let is_promoted = |member: &Member, info| !member.was_restarted(info) && has_replaced(group, member, info, primary);
    let mut replicas = group.replicas();
    replicas.any(|(address, member)| info(address).is_some_and(|info| is_promoted(member, info)))
}

/// Whether a master has replaced the primary and continues its history. A manually detached replica
/// does not count: it has no replicas, while the primary still has its own.
fn has_replaced(group: &Group, member: &Member, info: &InstanceInfo, primary: Option<&InstanceInfo>) -> bool {
    let has_replicas = |info| is_followed(group, info);
    // The recorded process can have left a timeline only by promotion, so recorded ids count even if the primary has
    // since restarted under a new one.
    let was_primary = info
        .lineage
        .as_ref()
        .is_some_and(|its| group.histories.contains(&its.replid));
    let recorded = group.primary_lineage().map(|lineage| &lineage.replid).into_iter();
    let recorded = recorded
        .chain(group.histories.iter().filter(|_| !was_primary))
        .filter(|_| !member.was_restarted(info));
    let shown = primary.and_then(|primary| Some(&primary.lineage.as_ref()?.replid));
    let mut own = shown.into_iter().chain(recorded);
    let left = info.lineage.as_ref().and_then(|lineage| lineage.replid2.as_ref());
    let is_new = !member.promoted && member.quarantine.is_none();
    let is_master = info.role == Role::Primary && !info.loading;
    is_new
        && is_master
        && own.any(|own| Some(own) == left)
        && (has_replicas(info) || !primary.is_some_and(has_replicas))
}

/// Whether members of the group replicate from this instance.
fn is_followed(group: &Group, info: &InstanceInfo) -> bool {
    let mut listed = info.replicas.iter();
    listed.any(|line| group.members.contains_key(&line.address))
}

/// Whether the instance is a master with the group's data. An instance that planned work removed is
/// not.
fn is_proven(group: &Group, info: &InstanceInfo) -> bool {
    let Some(member) = group.primary_member() else {
        return false;
    };
    let has_its_data = related(info.lineage.as_ref(), member.lineage.as_ref());
    // Before Redis 7, a restarted master has no id that shows the origin of its data, so any keys have to do.
    let is_restarted = member.run_id.as_ref() != Some(&info.run_id);
    let may_have_it = (is_restarted && info.keys > 0) || !member.non_empty || member.lineage.is_none();
    info.role == Role::Primary && !info.loading && (is_followed(group, info) || has_its_data || may_have_it)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::collections::BTreeMap;

    use cfgserver_model::testing::{ADDRESSES, group, healthy_info, member, up_sighting};
    use cfgserver_model::{Instant, ReplicaLine};

    use super::*;
    use crate::planner::testing::scene;
    use crate::planner::{Action, PlannerInput, PlannerState};

    /// What is committed `after_ms` after the restore, about a group of two masters: the second one has gone on from the first.
    fn planned(
        after_ms: DurationMs,
        change: impl FnOnce(&mut Member, &mut [Option<InstanceInfo>; 2]),
    ) -> Option<Command> {
        let restored_at = Instant(1_000_000);
        let now = restored_at.plus(after_ms);
        let (mut group, mut replica) = (group(), member("b"));
        let (former, mut promoted) = (healthy_info("a", Role::Primary), healthy_info("b", Role::Primary));
        let lineage = promoted.lineage.as_mut().unwrap();
        lineage.replid2 = Some(std::mem::replace(&mut lineage.replid, "new".into()));
        let mut seen = [Some(former), Some(promoted)];
        change(&mut replica, &mut seen);
        group.unproven = true;
        group.members.insert(ADDRESSES[1], replica);
        let seen = ADDRESSES.into_iter().zip(seen);
        let sightings = seen.filter_map(|(address, info)| Some((address, up_sighting(info?, now))));
        let input = PlannerInput {
            group: &group,
            sightings: &sightings.collect::<BTreeMap<_, _>>(),
            ..scene()
        };
        let memory = PlannerState::new(restored_at);
        let mut builder = PlanBuilder::new(&input, &memory, now);
        plan(&mut builder);
        builder.finish().actions.into_iter().find_map(|action| match action {
            Action::Propose(command) => Some(command),
            _ => None,
        })
    }

    /// The other region was cut off during the switch, and the backup was from before it: both were masters, and the older one was named.
    #[test]
    fn a_primary_that_was_replaced_while_it_was_cut_off_is_not_named() {
        let adopted = |command| matches!(command, Some(Command::Adopt { primary, .. }) if primary == ADDRESSES[1]);
        let proven = |command| matches!(command, Some(Command::Prove { .. }));
        assert!(adopted(planned(0, |_, _| {})));
        let unseen = |_: &mut Member, seen: &mut [Option<InstanceInfo>; 2]| seen[1] = None;
        assert!(planned(0, unseen).is_none(), "it may have replaced the primary");
        assert!(proven(planned(OTHERS_SEEN_WITHIN_MS, unseen)));
        assert!(
            proven(planned(0, |member, _| member.promoted = true)),
            "a person did that before the backup"
        );
        let replica = |info: &mut Option<InstanceInfo>| {
            let line = |address| ReplicaLine { address, offset: 1 };
            info.as_mut().unwrap().replicas = ADDRESSES[..2].iter().copied().map(line).collect();
        };
        assert!(
            proven(planned(0, |_, seen| replica(&mut seen[0]))),
            "it was detached by hand: the replicas have stayed"
        );
        assert!(adopted(planned(0, |_, seen| seen.iter_mut().for_each(replica))));
        let other_data = |info: &mut InstanceInfo| info.lineage.as_mut().unwrap().replid2 = Some("older".into());
        assert!(proven(planned(0, |_, seen| other_data(seen[1].as_mut().unwrap()))));
    }

    #[test]
    fn a_primary_proves_itself_by_its_role_and_its_data() {
        let proven = |run_id: &str, change: fn(&mut InstanceInfo)| {
            let mut info = healthy_info(run_id, Role::Primary);
            change(&mut info);
            is_proven(&group(), &info)
        };
        let other_data = |info: &mut InstanceInfo| info.lineage.as_mut().unwrap().replid = "other".into();
        assert!(proven("a", |_| {}));
        assert!(!proven("a", |info| info.role = Role::Replica), "it has left the group");
        assert!(!proven("a", other_data), "it has copied another group since");
        assert!(proven("restarted", other_data), "Redis 6.2 loaded its data");
        assert!(
            !proven("restarted", |info| {
                info.lineage.as_mut().unwrap().replid = "other".into();
                info.keys = 0;
            }),
            "an empty instance at the old address"
        );
    }
}
