//! *Careful repair*: a stray master, a replica of the wrong primary, or a returned old primary is made a replica of the
//! committed primary, but only while that one is certainly healthy. Otherwise the returning instance may have the last
//! copy of the data.

use std::collections::{BTreeMap, BTreeSet};

use cfgserver_model::defects::{self, Mutation};
use cfgserver_model::{Address, DurationMs, Group, InstanceInfo, Instant, Role, Verdict};
use cfgserver_state::Command;

use crate::planner::facts::history::streams_current_history;
use crate::planner::facts::identity::was_primary;
use crate::planner::facts::remote_promotion::is_in_remote_promotion;
use crate::planner::facts::topology::{DesiredSource, is_primary_itself, is_waiting_for_copy, was_disconnected};
use crate::planner::input::PlannerInput;
use crate::planner::order::Order;
use crate::planner::state::SentOrder;
use crate::planner::steps::keepers;
use crate::planner::steps::plan_builder::PlanBuilder;
use crate::planner::steps::sources::{may_sync_from_primary, order_replicaof};

/// How long a member that was not the primary recently must have been a master before it is repaired (Sentinel's four
/// publish periods): an operator who moves the group by hand gets the time to finish.
const STRAY_MS: DurationMs = 8_000;
/// How long a replica must have replicated from an instance that was never the group's primary
/// before it is repaired.
const WRONG_PRIMARY_MS: DurationMs = 10_000;
/// How long repairs wait for an alarm to become an outage. After that the sightings of this node are enough: one node
/// that cannot reach the primary must not stop repairs for ever.
const ALARM_MS: DurationMs = 5_000;
/// How long a repair may take to show its effect.
const REPAIR_MS: DurationMs = 10_000;
/// Backoff before a failed order is repeated.
const RETRY_MS: DurationMs = 2_000;

/// How a member's replication differs from the committed topology.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Deviation {
    /// The member is a master, or a former one stuck in its own `FAILOVER`, which holds paused
    /// writes that it would release as a master.
    StrayMaster,
    /// The member replicates from the wrong instance.
    WrongPrimary,
}

/// Tracks since when members deviate from the committed topology. A member under repair stays
/// listed until the repair is published, because its INFO may show the result before the order's
/// reply arrives.
pub(crate) fn observe(
    input: &PlannerInput<'_>,
    orders: &BTreeMap<Address, SentOrder>,
    wrong_since: &mut BTreeMap<Address, Instant>,
    now: Instant,
) {
    let deviating = deviating_members(input, now);
    wrong_since.retain(|address, _| {
        let order = orders.get(address).filter(|order| !matches!(order.answer, Some(Err(_))));
        deviating.contains(address) || order.is_some_and(|order| is_repair(order, input.group.primary, now))
    });
    for address in deviating {
        wrong_since.entry(address).or_insert(now);
    }
}

/// Whether this is a recent order to replicate from the primary, sent outside of a failover.
fn is_repair(memory: &SentOrder, primary: Address, now: Instant) -> bool {
    let copies = matches!(memory.order, Order::ReplicaOf { primary: followed, .. } if followed == primary);
    copies && memory.epoch.is_none() && memory.at.plus(REPAIR_MS) > now
}

/// Returns the members that deviate from the committed topology, as this node sees them.
fn deviating_members(input: &PlannerInput<'_>, now: Instant) -> BTreeSet<Address> {
    let deviation = |address: &Address| {
        let info = input.sightings.get(address)?.last_info.as_ref();
        let info = info.filter(|_| input.accepts_commands(*address, now))?;
        deviation(input, *address, &input.with_resolved_names(info.clone()))
    };
    let ours = |address: &Address| {
        let member = input.group.members.get(address);
        member.is_some_and(|member| member.quarantine.is_none())
    };
    input
        .group
        .replicas()
        .map(|(address, _)| *address)
        .filter(|address| ours(address) && deviation(address).is_some())
        .collect()
}

fn deviation(input: &PlannerInput<'_>, address: Address, info: &InstanceInfo) -> Option<Deviation> {
    let group = input.group;
    if info.is_detached() && input.fleet.may_be_from_backup() {
        // The instance may have been removed on purpose after the backup. Without a restore, a detached member got a
        // late order after rejoining, and is repaired.
        return None;
    }
    if is_primary_itself(group, &info.run_id) || is_in_remote_promotion(input, address, info) {
        return None;
    }
    if info.role == Role::Primary || info.failing_over == Some(true) {
        // While the record is unproven, this may be the real primary, or an unrelated server at a former address.
        return (!group.unproven).then_some(Deviation::StrayMaster);
    }
    let Some(followed) = info.primary else {
        // The replica points at an unknown host name. Without a link, that may be the name of a primary that is gone.
        let named = info.role == Role::Replica && !info.primary_host.is_empty();
        let lost = named && !info.has_link();
        return lost.then_some(Deviation::WrongPrimary);
    };
    if followed == group.primary {
        return None;
    }
    if DesiredSource::of(input, address) == DesiredSource::Bridge(followed) {
        return is_refused(input, address, followed, info).then_some(Deviation::WrongPrimary);
    }
    // A replica that is in sync through an unknown address reaches the same primary by another route. A chain through a
    // member of any group is repaired, as Sentinel does. Compare only the newer replication id: replicas of a forgotten
    // former primary still have the older one.
    let by_another_way = streams_current_history(group, info);
    let known = group.members.contains_key(&followed) || input.fleet.address(group.id, followed).is_some();
    (known || !by_another_way).then_some(Deviation::WrongPrimary)
}

/// Whether a replica cannot connect to its healthy bridge, for example because of a firewall or a
/// different password.
fn is_refused(input: &PlannerInput<'_>, address: Address, bridge: Address, info: &InstanceInfo) -> bool {
    let source = input.sightings.get(&bridge).filter(|seen| seen.verdict == Verdict::Up);
    let is_well = source
        .and_then(|seen| seen.last_info.as_ref())
        .is_some_and(|bridge| bridge.is_streaming() && !is_waiting_for_copy(address, bridge));
    let is_trying = info.is_link_down() && !info.is_syncing_or_loading();
    is_well && is_trying && info.primary_link_down_ms.is_none_or(|ms| ms >= WRONG_PRIMARY_MS)
}

pub(crate) fn plan(builder: &mut PlanBuilder<'_>) {
    let deviating: Vec<(Address, Instant)> =
        builder.state.wrong_since.iter().map(|(at, since)| (*at, *since)).collect();
    if deviating.is_empty() || builder.group.failover.is_some() {
        return;
    }
    let settled = builder.state.alarm_at.map(|at| at.plus(ALARM_MS));
    if let Some(settled) = settled.filter(|at| *at > builder.now && !defects::is_on(Mutation::CarelessRepair)) {
        builder.wake_by(settled);
    } else {
        let mut free_slots = free_slots(builder);
        for (address, since) in deviating {
            repair(builder, address, since, &mut free_slots);
        }
    }
}

/// Returns how many more replicas may be repaired now (`parallel-syncs`): each may need a full
/// resync.
fn free_slots(builder: &PlanBuilder<'_>) -> usize {
    let copying = |address: &Address, at: &Instant| {
        let synced = builder.info(*address).is_some_and(|(info, _)| info.primary_link_up);
        builder.now.since(*at) < REPAIR_MS && !synced
    };
    let busy = builder.state.repaired_at.iter().filter(|(address, at)| copying(address, at)).count();
    (builder.group.config.parallel_syncs.max(1) as usize).saturating_sub(busy)
}

fn repair(builder: &mut PlanBuilder<'_>, address: Address, since: Instant, free_slots: &mut usize) {
    let Some((info, facts_at)) = builder.info(address) else {
        return;
    };
    if order_reply(builder, address) == RepairReply::Handled {
        return;
    }
    let Some(deviation) = deviation(builder.input, address, &info) else {
        return;
    };
    let is_disconnected = was_disconnected(builder.input, address, &info);
    let would_reconnect = is_disconnected || follows_former_address(builder.group, &info);
    if builder.input.is_failover_off() && !would_reconnect {
        return;
    }
    if builder.member(address).is_some_and(|member| member.identity.is_unrelated()) {
        return;
    }
    // A disconnected replica would not have waited for its turn, and may need a full resync if it does.
    let due = if is_disconnected { since } else { due(builder, address, deviation, since, &info) };
    if builder.now < due {
        builder.wake_by(due);
        return;
    }
    let Some(run_id) = builder.recorded_process(address) else {
        return;
    };
    if !may_sync_from_primary(builder, (&info, facts_at), since) {
        return;
    }
    if deviation == Deviation::WrongPrimary && !is_disconnected && *free_slots == 0 {
        builder.wake_by(builder.now.plus(RETRY_MS));
        return;
    }
    let source = match DesiredSource::of(builder.input, address) {
        DesiredSource::Keeper(keeper) if !builder.group.replicates_from_keeper(&info) => keeper,
        _ => builder.group.primary,
    };
    if order_replicaof(builder, (address, &run_id), source, deviation == Deviation::StrayMaster) {
        *free_slots = free_slots.saturating_sub(1);
    }
}

/// Whether a replica has lost its link because the primary has moved to another address. Had the primary restarted in place, the replica
/// would have reconnected without an order.
fn follows_former_address(group: &Group, info: &InstanceInfo) -> bool {
    let former = group.external_upstream(info).filter(|_| !info.primary_link_up);
    let mut moves = group.switches.iter().rev().take_while(|switch| group.former_primary_of(switch) == group.primary);
    former.is_some_and(|former| moves.any(|switch| switch.from == former))
}

#[derive(PartialEq, Eq)]
enum RepairReply {
    /// The repair order has no reply to handle.
    None,
    /// The reply was handled, and the next step is planned.
    Handled,
}

/// Handles the reply to the order of a repair: a success is committed, so that every node publishes the event.
fn order_reply(builder: &mut PlanBuilder<'_>, address: Address) -> RepairReply {
    let primary = builder.group.primary;
    let Some(memory) = builder.state.orders.get(&address).filter(|memory| memory.epoch.is_none()) else {
        return RepairReply::None;
    };
    let Order::ReplicaOf { disconnect_clients: was_primary, .. } = memory.order else {
        return RepairReply::None;
    };
    match &memory.answer {
        Some(Ok(_)) if is_repair(memory, primary, builder.now) => {
            if !builder.has_proposal() {
                let (group, on) = builder.target();
                builder.propose(Command::Repaired { group, on, member: address, was_primary });
                builder.refresh_info_since(builder.now);
            }
            RepairReply::Handled
        }
        Some(Err(_)) if memory.at.plus(RETRY_MS) > builder.now => {
            builder.wake_by(memory.at.plus(RETRY_MS));
            RepairReply::Handled
        }
        _ => RepairReply::None,
    }
}

fn due(
    builder: &PlanBuilder<'_>,
    address: Address,
    deviation: Deviation,
    since: Instant,
    info: &InstanceInfo,
) -> Instant {
    let is_joining = builder.group.members.get(&address).is_some_and(|member| member.joining);
    let follows_replica = || {
        let source = info.primary.and_then(|source| builder.info(source));
        source.is_some_and(|(source, _)| source.role == Role::Replica && source.primary == Some(builder.group.primary))
    };
    let patience_ms = match deviation {
        Deviation::StrayMaster if was_primary(builder.group, address) || is_joining => 0,
        Deviation::StrayMaster => STRAY_MS,
        // A bridge accepts no replica until it has resynced itself, even if it was the primary.
        Deviation::WrongPrimary
            if info.primary.map(DesiredSource::Bridge) == Some(DesiredSource::of(builder.input, address)) =>
        {
            WRONG_PRIMARY_MS
        }
        // The instance has just joined through another replica, and cannot confirm writes while it is chained.
        Deviation::WrongPrimary if builder.group.manages_minimum() && follows_replica() => 0,
        Deviation::WrongPrimary if builder.group.replicates_from_keeper(info) => keepers::UNLINKED_MS,
        // Repair a bridge at once, because other replicas depend on it.
        Deviation::WrongPrimary if builder.group.bridges.contains(&address) => 0,
        Deviation::WrongPrimary if info.primary.is_some_and(|followed| was_primary(builder.group, followed)) => 0,
        Deviation::WrongPrimary => WRONG_PRIMARY_MS,
    };
    let repaired = builder.state.repaired_at.get(&address);
    let again = repaired.map_or(Instant(0), |at| at.plus(REPAIR_MS));
    since.plus(patience_ms).max(again)
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used)]
mod tests {
    use cfgserver_model::testing::{ADDRESSES, group, healthy_info, member, up_sighting};

    use super::*;
    use crate::planner;
    use crate::planner::fleet_lookup::FleetLookup;
    use crate::planner::order::Action;
    use crate::planner::state::PlannerState;
    use crate::planner::testing::{OtherGroup, scene};

    const NOW: Instant = Instant(1_000_000);

    const UNKNOWN: &str = "192.168.0.9:6379";

    /// The deviation of a replica in sync that follows `followed`.
    fn deviation_when_following(followed: &str, replid: &str, replid2: Option<&str>) -> Option<Deviation> {
        let mut group = group();
        let lineage = group.members.values_mut().next().unwrap().lineage.as_mut().unwrap();
        lineage.replid = "new".into();
        lineage.replid2 = Some("old".into());
        let mut info = healthy_info("b", Role::Replica);
        info.primary = followed.parse().ok();
        let lineage = info.lineage.as_mut().unwrap();
        lineage.replid = replid.into();
        lineage.replid2 = replid2.map(Into::into);
        let input = PlannerInput { group: &group, fleet: &OtherGroup, ..scene() };
        deviation(&input, ADDRESSES[1], &info)
    }

    #[test]
    fn a_replica_in_sync_under_another_address_of_the_primary_is_left_alone() {
        assert_eq!(deviation_when_following(UNKNOWN, "new", Some("old")), None);
        assert_eq!(deviation_when_following(UNKNOWN, "new", None), None);
    }

    /// Otherwise no leader would ever repair it.
    #[test]
    fn a_replica_in_sync_through_an_instance_of_another_group_is_repaired() {
        let theirs = ADDRESSES[2].to_string();
        assert_eq!(deviation_when_following(&theirs, "new", Some("old")), Some(Deviation::WrongPrimary));
    }

    /// The case of `replicaof redis-master 6379` in a container, after redis-master is gone.
    #[test]
    fn a_replica_that_cannot_resolve_its_primary_is_repaired() {
        let mut info = healthy_info("b", Role::Replica);
        (info.primary, info.primary_host) = (None, "redis-master".to_owned());
        assert_eq!(deviation(&scene(), ADDRESSES[1], &info), None, "the name resolves for the replica");
        info.primary_link_up = false;
        assert_eq!(deviation(&scene(), ADDRESSES[1], &info), Some(Deviation::WrongPrimary));
        info.sync_in_progress = true;
        assert_eq!(deviation(&scene(), ADDRESSES[1], &info), None);
    }

    #[test]
    fn a_former_primary_whose_own_failover_does_not_end_is_repaired() {
        let mut info = healthy_info("b", Role::Replica);
        info.primary = Some(group().primary);
        assert_eq!(deviation(&scene(), ADDRESSES[1], &info), None);
        info.failing_over = Some(true);
        assert_eq!(deviation(&scene(), ADDRESSES[1], &info), Some(Deviation::StrayMaster));
    }

    #[test]
    fn a_member_that_was_detached_too_late_is_repaired_unless_the_state_is_from_a_backup() {
        struct Backup;
        impl FleetLookup for Backup {
            fn may_be_from_backup(&self) -> bool {
                true
            }
        }
        let mut info = healthy_info("b", Role::Replica);
        info.primary_link_up = false;
        (info.primary_host, info.primary_port) = (InstanceInfo::DETACHED_SERVED.to_string(), 0);
        info.primary = Some(Address { ip: InstanceInfo::DETACHED_SERVED.into(), port: 0 });
        assert_eq!(deviation(&scene(), ADDRESSES[1], &info), Some(Deviation::WrongPrimary));
        let restored = PlannerInput { fleet: &Backup, ..scene() };
        assert_eq!(deviation(&restored, ADDRESSES[1], &info), None);
    }

    /// RESET had forgotten the former primary, which then came back.
    #[test]
    fn a_replica_of_a_forgotten_former_primary_is_repaired() {
        assert_eq!(deviation_when_following(UNKNOWN, "old", None), Some(Deviation::WrongPrimary));
        assert_eq!(deviation_when_following(UNKNOWN, "old", Some("older")), Some(Deviation::WrongPrimary));
    }

    /// INFO of the probe was faster than the reply, and nobody was told of the repair.
    #[test]
    fn a_repair_is_published_although_its_result_shows_first() {
        let (primary, replica) = (ADDRESSES[0], ADDRESSES[1]);
        let mut group = group();
        group.members.insert(replica, member("b"));
        let mut memory = PlannerState::new(NOW);
        let mut look = |role, now: Instant, change: &dyn Fn(&mut PlannerState)| {
            let sightings = [(primary, "a", Role::Primary), (replica, "b", role)];
            let sightings =
                sightings.map(|(address, run_id, role)| (address, up_sighting(healthy_info(run_id, role), now)));
            let sightings = BTreeMap::from(sightings);
            let input = PlannerInput { group: &group, sightings: &sightings, ..scene() };
            change(&mut memory);
            memory.observe(&input, now);
            let actions = planner::plan(&input, &memory, now).actions;
            let is_repair = |action: &Action| matches!(action, Action::Propose(Command::Repaired { .. }));
            actions.iter().any(is_repair)
        };
        let order = SentOrder {
            run_id: cfgserver_model::RunId::new("a"),
            order: Order::ReplicaOf { host: None, primary, disconnect_clients: true },
            at: NOW,
            epoch: None,
            answer: None,
        };
        assert!(!look(Role::Primary, NOW, &|memory| _ = memory.orders.insert(replica, order.clone())));
        assert!(!look(Role::Replica, NOW.plus(1), &|_| {}), "there is no reply yet");
        let reply = |memory: &mut PlannerState| memory.orders.get_mut(&replica).unwrap().answer = Some(Ok(None));
        assert!(look(Role::Replica, NOW.plus(2), &reply));
    }
}
