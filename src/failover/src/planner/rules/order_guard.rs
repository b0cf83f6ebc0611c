//! Checks orders against the committed state, when they are planned and again right before each write: in between an
//! instance may have been slow or refused the first form of the order, while it or the group changed.

use std::collections::BTreeMap;

use cfgserver_model::defects::{self, Mutation};
use cfgserver_model::{
    Address, DataDir, Failover, FailoverKind, FailoverStage, Group, InstanceInfo, Role, RunId, Sighting, Timestamp,
    Verdict,
};

use crate::planner::facts::history::{has_other_data, is_loading_resync};
use crate::planner::facts::identity::identify;
use crate::planner::facts::sync_source::has_lost_data;
use crate::planner::facts::topology::is_primary_itself;
use crate::planner::fleet_lookup::FleetLookup;
use crate::planner::order::{Order, ResumedRole};

/// The input of the check right before an order is written.
#[derive(Clone, Copy)]
pub struct OrderCheckInput<'a> {
    pub fleet: &'a dyn FleetLookup,
    /// The last INFO that was read on the connection of the order.
    pub info: &'a InstanceInfo,
    /// The wall clock of this node.
    pub wall: Timestamp,
}

/// Whether a planned order may still be sent, given the committed state, this node's sightings and
/// the latest INFO.
pub fn is_order_still_valid(
    group: &Group,
    sightings: &BTreeMap<Address, Sighting>,
    address: Address,
    read: OrderCheckInput<'_>,
    run_id: &RunId,
    order: &Order,
) -> bool {
    if broken_rule(group, (address, run_id), Some(read.info), order, read.wall).is_some() {
        return false;
    }
    match order {
        // *Proven data*: the candidate may have resynced from another group since it was chosen.
        Order::Promote => {
            let seen = sightings.get(&address).and_then(|sighting| sighting.last_info.as_deref());
            let known = [Some(read.info), seen].into_iter().flatten();
            let mut same_process = known.filter(|info| info.run_id == *run_id);
            !same_process.any(|info| has_given_up_its_data(group, address, info))
        }
        // *Known identity*: the instance may have received unrelated data since the order was planned.
        Order::ReplicaOf { .. } if is_stranger(group, sightings, address, read) => false,
        // The primary may have restarted empty since the order was planned, and that process may already be recorded.
        // This applies to bridges and keepers too, because they pass on the primary's data.
        Order::ReplicaOf { .. } if lacks_source_data(group, sightings, read.info) => false,
        // *Careful repair*: the source must be up, and be the recorded process. After a restart it may have less data.
        Order::ReplicaOf { primary: source, .. } => {
            // A keeper passes on the primary's data, so check the primary.
            let source = if group.keeper == Some(*source) { &group.primary } else { source };
            let is_as_recorded = sightings.get(source).is_some_and(|seen| {
                let recorded = group.members.get(source).and_then(|member| member.run_id.as_ref());
                let as_recorded = |info: &InstanceInfo| recorded == Some(&info.run_id);
                seen.verdict == Verdict::Up && seen.last_info.as_deref().is_none_or(as_recorded)
            });
            is_as_recorded || defects::is_on(Mutation::CarelessRepair)
        }
        Order::Pause { .. } | Order::Yield { .. } | Order::BlockWrites { .. } => read.info.accepts_write_pause(),
        Order::Hold
        | Order::Unpause
        | Order::StepDown { .. }
        | Order::TakeBack
        | Order::Disconnect
        | Order::Require { .. }
        | Order::CloseClients
        | Order::SaveFence(_) => true,
    }
}

/// Whether a candidate has resynced other data, or is loading some.
pub(crate) fn has_given_up_its_data(group: &Group, candidate: Address, info: &InstanceInfo) -> bool {
    let record = group.members.get(&candidate);
    record.is_some_and(|record| has_other_data(group, record, info)) || is_loading_resync(info)
}

fn lacks_source_data(group: &Group, sightings: &BTreeMap<Address, Sighting>, copier: &InstanceInfo) -> bool {
    let primary = sightings.get(&group.primary).and_then(|seen| seen.last_info.as_deref());
    primary.is_some_and(|primary| has_lost_data(group, primary, Some(copier)))
        && !defects::is_on(Mutation::CarelessRepair)
}

fn is_stranger(
    group: &Group,
    sightings: &BTreeMap<Address, Sighting>,
    address: Address,
    read: OrderCheckInput<'_>,
) -> bool {
    let named = group.canonicalize_info(read.info);
    let info = named.as_ref().unwrap_or(read.info);
    let dir = sightings.get(&address).map_or(&DataDir::Unknown, |seen| seen.dir_of(info));
    let member = group.members.get(&address);
    member.is_some_and(|member| identify(group, read.fleet, (address, member), info, dir).is_unrelated())
}

/// Whether a member has the role to which it would return after saving its start fence, and may have it.
fn has_role(group: &Group, address: Address, info: &InstanceInfo, role: &ResumedRole) -> bool {
    let Some(record) = group.active_durability().filter(|record| record.configured.contains(&address)) else {
        return false;
    };
    match role {
        ResumedRole::Primary => {
            address == group.primary && info.role == Role::Primary && record.process.as_ref() == Some(&info.run_id)
        }
        ResumedRole::Replica { primary, .. } => {
            let is_attached = info.role == Role::Replica && !info.has_stepped_down();
            is_attached && *primary == group.primary && group.may_attach(address)
        }
        ResumedRole::Disconnected => info.has_stepped_down(),
    }
}

/// Returns the rule that an order would break, as text; `None` if the order is allowed.
pub(crate) fn broken_rule(
    group: &Group,
    (address, run_id): (Address, &RunId),
    info: Option<&InstanceInfo>,
    order: &Order,
    wall: Timestamp,
) -> Option<&'static str> {
    let Some(member) = group.members.get(&address) else {
        return Some("orders are sent to members only");
    };
    let promoting = group.failover.as_ref().filter(|open| open.stage == FailoverStage::Promote);
    // A held member is only kept from taking writes.
    let is_foreign = member.quarantine.is_some() && !member.is_held();
    // A replica of a former keeper or of a former address of the primary, and one that the leader has disconnected, is repointed even while
    // automatic failover is off: the primary may refuse writes until that replica is back. The planner tells these sources from others.
    let follows_no_member =
        || info.is_some_and(|info| group.external_upstream(info).is_some() || info.has_stepped_down());
    match order {
        Order::Promote => {
            let committed = promoting.is_some_and(|open| open.candidates().any(|one| one == (address, run_id)));
            (!committed).then_some("only the committed candidate is promoted")
        }
        Order::ReplicaOf { primary, .. } => {
            if member.quarantine.is_some() {
                Some("a quarantined instance is never ordered")
            } else if *primary != group.primary && !group.bridges.contains(primary) && group.keeper != Some(*primary) {
                Some("replicas follow the committed primary, a bridge or a keeper only")
            } else if address == group.primary || address == *primary || is_primary_itself(group, run_id) {
                Some("the committed primary is not made a replica")
            } else if group.failover.as_ref().is_some_and(Failover::is_undecided) {
                Some("no replica is reconfigured while the primary may still change")
            } else if !group.may_attach(address) && !defects::is_on(Mutation::ConfirmerNotRecorded) {
                Some("a replica that can confirm writes is committed first")
            } else if group.failover.is_none() && group.config.automatic.is_off(wall) && !follows_no_member() {
                Some("no instance is repaired while automatic failover is off")
            } else {
                None
            }
        }
        Order::Hold => {
            let is_open = group.failover.is_some() || group.config.automatic.is_off(wall);
            (address == group.primary || member.quarantine.is_some() || group.bridges.is_empty() || is_open)
                .then_some("only a replica that is to follow a bridge waits for it")
        }
        Order::Disconnect if address == group.primary => {
            let has_restarted = group.active_durability().is_some_and(|record| record.process.as_ref() != Some(run_id));
            (!has_restarted || group.failover.is_some()).then_some("only a restarted primary is disconnected")
        }
        Order::Disconnect if is_foreign => Some("a quarantined instance is never ordered"),
        Order::Disconnect => {
            let is_candidate = promoting.is_some_and(|open| open.candidates().any(|(one, _)| one == address));
            (is_candidate && group.active_durability().is_none()).then_some("a candidate is not disconnected")
        }
        Order::SaveFence(role) => {
            let is_at_rest = group.failover.is_none() && member.quarantine.is_none();
            let is_allowed = is_at_rest && info.is_some_and(|info| has_role(group, address, info, role));
            (!is_allowed).then_some("saving a start fence changes no role")
        }
        Order::CloseClients => (address == group.primary || is_foreign)
            .then_some("only the clients of a former primary or a held member are disconnected"),
        Order::BlockWrites { .. } => {
            let is_candidate = promoting.is_some_and(|open| open.candidates().any(|(one, _)| one == address));
            let is_primary = address == group.primary || is_primary_itself(group, run_id);
            let is_master = info.is_some_and(|info| info.role == Role::Primary);
            let is_allowed = is_master && !is_primary && !is_candidate && member.quarantine.is_none();
            (!is_allowed).then_some("only a former primary that is still a master has its writes blocked")
        }
        Order::Require { replicas } => {
            let is_candidate = |open: &Failover| open.candidates().any(|(candidate, _)| candidate == address);
            let is_allowed = group.durability.as_ref().is_some_and(|record| match promoting {
                Some(open) if is_candidate(open) && address != group.primary => *replicas > 0,
                _ if address != group.primary => *replicas == 0 && info.is_some_and(|info| info.role == Role::Replica),
                Some(_) => *replicas >= record.minimum,
                None => *replicas == record.minimum,
            });
            (!is_allowed).then_some("min-replicas-to-write is committed before it is set")
        }
        Order::Pause { .. } if address != group.primary => Some("writes are paused on the primary only"),
        Order::Pause { .. } if promoting.is_none() => Some("writes are paused before a promotion only"),
        Order::Pause { .. } | Order::Unpause => None,
        Order::StepDown { to } | Order::Yield { to, .. } => {
            let coordinated = promoting.filter(|open| open.kind == FailoverKind::Coordinated);
            let wanted = |open: &Failover| {
                let candidate = open.candidate == *to && address != *to;
                candidate && open.old_primary == address && open.old_run_id.as_ref() == Some(run_id)
            };
            (!coordinated.is_some_and(wanted))
                .then_some("only the primary of a coordinated failover steps down, and for its candidate only")
        }
        Order::TakeBack => {
            let undone = group.failover.as_ref().filter(|open| matches!(open.stage, FailoverStage::Undo { .. }));
            let wanted = |open: &Failover| open.old_primary == address && open.old_run_id.as_ref() == Some(run_id);
            (!undone.is_some_and(wanted))
                .then_some("an old primary gets its role back only while a coordinated failover is undone")
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::sync::Arc;

    use cfgserver_model::testing::{ADDRESSES, group, healthy_info, member};
    use cfgserver_model::{AofState, AutoFailover, ServerRelease};

    use super::*;

    const NOW: Timestamp = Timestamp(1_000);

    fn check(info: &InstanceInfo) -> OrderCheckInput<'_> {
        let fleet = crate::planner::testing::scene().fleet;
        OrderCheckInput { fleet, info, wall: NOW }
    }

    fn promoting(candidate: Address, run_id: &str) -> Group {
        let mut group = group();
        group.members.insert(ADDRESSES[1], member("b"));
        group.members.insert(ADDRESSES[2], member("c"));
        group.failover = Some(Failover {
            by: None,
            epoch: 1,
            kind: FailoverKind::Automatic,
            candidate,
            candidate_run_id: RunId::new(run_id),
            old_primary: ADDRESSES[0],
            old_run_id: None,
            opened_at: cfgserver_model::Timestamp(0),
            twin: None,
            stage: FailoverStage::Promote,
            check: Default::default(),
            gap_ms: None,
            cutoffs: BTreeMap::new(),
            why: None,
        });
        group
    }

    /// The order to follow the first primary.
    fn follow() -> Order {
        Order::ReplicaOf { host: None, primary: ADDRESSES[0], disconnect_clients: false }
    }

    fn is_allowed(group: &Group, address: Address, run_id: &str, order: &Order) -> bool {
        let read = healthy_info(run_id, Role::Replica);
        let read = check(&read);
        is_order_still_valid(group, &BTreeMap::new(), address, read, &RunId::new(run_id), order)
    }

    /// The first form of the order was delayed and refused. Before the bare form is sent, the candidate may have copied
    /// the primary that had lost its data.
    #[test]
    fn a_candidate_that_copied_other_data_does_not_get_the_second_form_of_the_order() {
        let open = promoting(ADDRESSES[1], "b");
        let (own, mut other) = (healthy_info("b", Role::Replica), healthy_info("b", Role::Replica));
        other.lineage.as_mut().unwrap().replid = "fresh".into();
        let is_allowed = |read: &InstanceInfo, probed: &InstanceInfo| {
            let seen = Sighting { last_info: Some(Arc::new(probed.clone())), ..Sighting::default() };
            let sightings = BTreeMap::from([(ADDRESSES[1], seen)]);
            let read = check(read);
            is_order_still_valid(&open, &sightings, ADDRESSES[1], read, &RunId::new("b"), &Order::Promote)
        };
        assert!(is_allowed(&own, &own));
        assert!(!is_allowed(&other, &own), "read on the connection of the order");
        assert!(!is_allowed(&own, &other), "seen by the probe");
        let mut loads = own.clone();
        loads.loading = true;
        assert!(!is_allowed(&loads, &own), "it may be loading a copy of other data");
        // An operator promoted the candidate after that resync.
        other.role = Role::Primary;
        assert!(!is_allowed(&own, &other), "promoted since");
        other.run_id = RunId::new("before");
        assert!(is_allowed(&own, &other), "INFO of another process does not count");
    }

    /// A candidate that was slow to refuse the first form of the order must not get the second one after the failover
    /// was given up.
    #[test]
    fn an_order_to_promote_is_allowed_while_its_failover_is_open() {
        let open = promoting(ADDRESSES[1], "b");
        assert!(is_allowed(&open, ADDRESSES[1], "b", &Order::Promote));
        assert!(!is_allowed(&open, ADDRESSES[1], "restarted", &Order::Promote));
        assert!(!is_allowed(&open, ADDRESSES[2], "c", &Order::Promote));
        let mut aborted = open;
        aborted.failover = None;
        assert!(!is_allowed(&aborted, ADDRESSES[1], "b", &Order::Promote));
    }

    #[test]
    fn no_pause_is_written_to_a_process_that_it_would_crash() {
        let open = promoting(ADDRESSES[1], "b");
        for (address, order) in [(ADDRESSES[0], Order::Pause { ms: 1 }), (ADDRESSES[2], Order::BlockWrites { ms: 1 })] {
            for (version, is_valid) in [("6.2.14", false), ("7.0.15", true)] {
                let mut info = healthy_info("restarted", Role::Primary);
                (info.release, info.loading, info.aof) = (ServerRelease::redis(version), true, AofState::InUse);
                let found = is_order_still_valid(&open, &BTreeMap::new(), address, check(&info), &info.run_id, &order);
                assert_eq!(found, is_valid, "{order} on {version}");
            }
        }
    }

    #[test]
    fn no_replica_is_sent_to_a_primary_that_is_not_seen() {
        let mut group = promoting(ADDRESSES[1], "b");
        group.failover = None;
        let follow = follow();
        assert!(broken_rule(&group, (ADDRESSES[1], &RunId::new("b")), None, &follow, NOW).is_none());
        assert!(!is_allowed(&group, ADDRESSES[1], "b", &follow));
    }

    /// The new primary may be restarted without its data right after the switch, before the bare form of the order is
    /// sent.
    #[test]
    fn no_replica_is_sent_to_a_primary_that_has_lost_its_data() {
        let mut group = promoting(ADDRESSES[1], "b");
        group.failover = None;
        let follow = follow();
        let is_allowed = |run_id: &str, keys: u64, replid: &str| {
            let mut primary = healthy_info(run_id, Role::Primary);
            primary.keys = keys;
            primary.lineage.as_mut().unwrap().replid = replid.into();
            let seen = Sighting { verdict: Verdict::Up, last_info: Some(Arc::new(primary)), ..Sighting::default() };
            let read = healthy_info("b", Role::Replica);
            let read = check(&read);
            let sightings = BTreeMap::from([(ADDRESSES[0], seen)]);
            is_order_still_valid(&group, &sightings, ADDRESSES[1], read, &RunId::new("b"), &follow)
        };
        assert!(is_allowed("a", 1, "data"));
        assert!(is_allowed("a", 0, "data"), "its clients deleted everything");
        assert!(!is_allowed("restarted", 0, "fresh"));
        assert!(!is_allowed("a", 0, "fresh"), "that is on record by now");
        assert!(!is_allowed("restarted", 1, "data"), "it may have less than the replicas");
    }

    #[test]
    fn no_instance_is_repaired_while_automatic_failover_is_off() {
        let follow = Order::ReplicaOf { primary: ADDRESSES[0], host: None, disconnect_clients: true };
        let allowed = |automatic| {
            let mut group = promoting(ADDRESSES[1], "b");
            group.failover = None;
            group.config.automatic = automatic;
            broken_rule(&group, (ADDRESSES[1], &RunId::new("b")), None, &follow, NOW).is_none()
        };
        assert!(allowed(AutoFailover::On));
        assert!(!allowed(AutoFailover::Off));
        assert!(!allowed(AutoFailover::OffUntil(Timestamp(NOW.0 + 1))));
        assert!(allowed(AutoFailover::OffUntil(NOW)), "maintenance is over");
    }

    #[test]
    fn a_replica_leaves_its_former_keeper_while_automatic_failover_is_off() {
        let keeper: Address = "10.0.0.9:6390".parse().unwrap();
        let allowed = |followed, present| {
            let mut group = promoting(ADDRESSES[1], "b");
            (group.failover, group.keeper) = (None, present);
            group.config.automatic = AutoFailover::Off;
            let mut replica = healthy_info("b", Role::Replica);
            replica.primary = followed;
            let to = (ADDRESSES[1], &replica.run_id);
            broken_rule(&group, to, Some(&replica), &follow(), NOW).is_none()
        };
        assert!(allowed(Some(keeper), None));
        assert!(!allowed(Some(keeper), Some(keeper)), "it is in place");
        assert!(!allowed(Some(ADDRESSES[2]), None), "an operator may have told it so");
        assert!(!allowed(None, None));
    }
}
