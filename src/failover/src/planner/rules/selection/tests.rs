use cfgserver_model::testing::{ADDRESSES, group, healthy_info, member, up_sighting};
use cfgserver_model::{Continuity, Group, InstanceInfo, Lineage, Role, ServerRelease, Sighting, Switch};
use cfgserver_state::State;

use super::*;
use crate::planner::fleet_lookup::FleetLookup;
use crate::planner::state::{OrderLinkError, OrderLinkState};
use crate::planner::testing::scene;

const NOW: Instant = Instant(1_000_000);

/// The reason against the only replica, if there is one, when its sighting is `seen`.
fn reason(group: &Group, seen: Sighting, purpose: SelectionPurpose) -> Option<Ineligible> {
    unfit_among(group, &BTreeMap::from([(ADDRESSES[1], seen)]), purpose)
}

/// The same after the failure of a primary that served until now, and is not awaited.
fn reason_in_outage(mut group: Group, seen: Sighting) -> Option<Ineligible> {
    group.config.accept_loss_after_ms = Some(0);
    let sightings = BTreeMap::from([(ADDRESSES[0], served_until(NOW, None)), (ADDRESSES[1], seen)]);
    unfit_among(&group, &sightings, SelectionPurpose::Outage)
}

fn served_until(at: Instant, info: Option<InstanceInfo>) -> Sighting {
    Sighting {
        verdict: Verdict::Down { since: at },
        last_info_at: info.as_ref().map(|_| at),
        last_info: info.map(Arc::new),
        continuity: Continuity { served_at: Some(at), ..Continuity::default() },
        ..Sighting::default()
    }
}

fn unfit_among(
    group: &Group,
    sightings: &BTreeMap<Address, Sighting>,
    purpose: SelectionPurpose,
) -> Option<Ineligible> {
    unfit_with(group, sightings, &PlannerState::new(NOW), purpose)
}

fn unfit_with(
    group: &Group,
    sightings: &BTreeMap<Address, Sighting>,
    memory: &PlannerState,
    purpose: SelectionPurpose,
) -> Option<Ineligible> {
    let input = PlannerInput { group, sightings, ..scene() };
    let selection = select(&input, memory, purpose, NOW);
    assert_eq!(selection.chosen.is_none(), selection.ineligible.contains_key(&ADDRESSES[1]));
    selection.ineligible.get(&ADDRESSES[1]).cloned()
}

fn healthy() -> (Group, Sighting) {
    let mut group = group();
    group.members.insert(ADDRESSES[1], member("b"));
    (group, up_sighting(healthy_info("b", Role::Replica), NOW))
}

fn changed(change: impl Fn(&mut InstanceInfo)) -> Option<Ineligible> {
    let (group, mut seen) = healthy();
    let mut info = healthy_info("b", Role::Replica);
    change(&mut info);
    seen.last_info = Some(Arc::new(info));
    reason(&group, seen, SelectionPurpose::Outage)
}

#[test]
fn a_healthy_synced_replica_is_good() {
    let (group, seen) = healthy();
    assert_eq!(reason(&group, seen, SelectionPurpose::Outage), None);
}

#[test]
fn each_filter_gives_its_reason() {
    let unfit = |change: fn(&mut Sighting)| {
        let (group, mut seen) = healthy();
        change(&mut seen);
        reason(&group, seen, SelectionPurpose::Outage)
    };
    assert_eq!(unfit(|seen| seen.verdict = Verdict::Down { since: NOW }), Some(Ineligible::Down));
    assert_eq!(unfit(|seen| seen.verdict = Verdict::Unknown), Some(Ineligible::NotProbed));
    assert_eq!(unfit(|seen| seen.link = LinkState::Disconnected), Some(Ineligible::Disconnected));
    assert_eq!(unfit(|seen| seen.last_info = None), Some(Ineligible::NoInfo));
    assert_eq!(changed(|info| info.priority = Some(0)), Some(Ineligible::PriorityZero));
    // A replica with `replica-announced no` can still be promoted, as by Sentinel.
    assert_eq!(changed(|info| info.announced = false), None);
    assert_eq!(changed(|info| info.loading = true), Some(Ineligible::Loading));
    assert_eq!(changed(|info| info.sync_in_progress = true), None, "it keeps its data");
    let first_sync = |info: &mut InstanceInfo| (info.sync_in_progress, info.keys) = (true, 0);
    assert_eq!(changed(first_sync), Some(Ineligible::Resyncing));
    assert_eq!(changed(|info| info.run_id = RunId::new("another")), Some(Ineligible::Restarted));
    let receives = |info: &mut InstanceInfo| (info.replica_offset, info.keys) = (1, 0);
    assert_eq!(changed(receives), Some(Ineligible::NothingReceived));
    let lost = |info: &mut InstanceInfo| (info.keys, info.lineage) = (0, None);
    assert_eq!(changed(lost), Some(Ineligible::Empty));
    let cut_off = |ms: DurationMs| {
        let mut info = healthy_info("b", Role::Replica);
        (info.primary_link_up, info.primary_link_down_ms) = (false, Some(ms));
        reason_in_outage(healthy().0, up_sighting(info, NOW))
    };
    assert_eq!(
        cut_off(301_001),
        Some(Ineligible::DisconnectedTooLong),
        "ten times the default down-after, and Redis rounds to seconds"
    );
    assert_eq!(cut_off(301_000), None);
}

/// Redis 4.0 to 6.2 report this after a new copy was begun and never arrived.
#[test]
fn a_replica_without_an_offset_still_has_its_data() {
    assert_eq!(changed(|info| info.replica_offset = 1), None);
}

/// Both replicas had begun a new copy.
#[test]
fn of_replicas_without_an_offset_the_one_with_more_data_is_best() {
    let (mut group, seen) = healthy();
    group.members.insert(ADDRESSES[2], member("c"));
    let with = |run_id: &str, primary_offset: u64| {
        let mut info = healthy_info(run_id, Role::Replica);
        (info.primary_offset, info.replica_offset) = (primary_offset, 1);
        Sighting { last_info: Some(Arc::new(info)), ..seen.clone() }
    };
    let sightings = BTreeMap::from([(ADDRESSES[1], with("b", 4_390)), (ADDRESSES[2], with("c", 6_906))]);
    let input = PlannerInput { group: &group, sightings: &sightings, ..scene() };
    let chosen = select(&input, &PlannerState::new(NOW), SelectionPurpose::Outage, NOW).chosen;
    assert_eq!(chosen, Some((ADDRESSES[2], RunId::new("c"))));
}

/// The primary is in one zone with the last of the addresses.
struct Zoned;

impl FleetLookup for Zoned {
    fn share_zone(&self, one: Address, other: Address) -> bool {
        one != ADDRESSES[1] && other != ADDRESSES[1]
    }
}

#[test]
fn of_equally_good_replicas_the_one_in_the_zone_of_the_primary_is_best() {
    let (mut group, seen) = healthy();
    group.members.insert(ADDRESSES[2], member("c"));
    let order = |elsewhere: &dyn FleetLookup, purpose: SelectionPurpose, [first, second]: [(u64, u32); 2]| {
        let with = |run_id: &str, (offset, priority): (u64, u32)| {
            let mut info = healthy_info(run_id, Role::Replica);
            (info.replica_offset, info.priority) = (offset, Some(priority));
            Sighting { last_info: Some(Arc::new(info)), ..seen.clone() }
        };
        let sightings = BTreeMap::from([(ADDRESSES[1], with("b", first)), (ADDRESSES[2], with("c", second))]);
        let input = PlannerInput { group: &group, sightings: &sightings, fleet: elsewhere, ..scene() };
        let selection = select(&input, &PlannerState::new(NOW), purpose, NOW);
        assert_eq!(selection.chosen.map(|(address, _)| address), selection.eligible.first().copied());
        selection.eligible
    };
    let (far_first, near_first) = ([ADDRESSES[1], ADDRESSES[2]], [ADDRESSES[2], ADDRESSES[1]]);
    let equal = [(1_000, 100), (1_000, 100)];
    let without_zones = State::default();
    assert_eq!(order(&without_zones, SelectionPurpose::Outage, equal), far_first, "the run id");
    assert_eq!(order(&Zoned, SelectionPurpose::Outage, equal), near_first);
    assert_eq!(order(&Zoned, SelectionPurpose::Outage, [(1_000, 99), (1_000, 100)]), far_first);
    let more_data = [(1_001, 100), (1_000, 100)];
    assert_eq!(order(&Zoned, SelectionPurpose::Outage, more_data), far_first);
    assert_eq!(order(&Zoned, SelectionPurpose::Coordinated, more_data), near_first, "it gets all data first");
    let far_behind = [((16 << 20) * 2, 100), (1_000, 100)];
    assert_eq!(order(&Zoned, SelectionPurpose::Coordinated, far_behind), far_first);
    let less_data = [(1_000, 100), (1_001, 100)];
    assert_eq!(order(&without_zones, SelectionPurpose::Coordinated, less_data), near_first, "the offset");
}

/// Its promotion would be aborted for that, again and again.
#[test]
fn a_replica_that_copied_a_stream_unknown_to_the_log_is_not_chosen() {
    let lineage = |replid: &str| {
        let replid = replid.into();
        Some(Lineage { replid, replid2: None })
    };
    let elsewhere = |info: &mut InstanceInfo| info.lineage = lineage("of another stream");
    assert_eq!(changed(elsewhere), Some(Ineligible::NeverInSync));
    let (mut group, mut seen) = healthy();
    group.members.get_mut(&ADDRESSES[1]).unwrap().lineage = lineage("its own");
    let mut known = healthy_info("b", Role::Replica);
    known.lineage = lineage("its own");
    seen.last_info = Some(Arc::new(known));
    assert_eq!(reason(&group, seen, SelectionPurpose::Outage), None);
}

/// The failover was held by the brake, while the primary came back as a replica.
#[test]
fn a_primary_that_came_back_as_a_replica_has_been_down_since_its_replicas_lost_it() {
    let (mut group, mut seen) = healthy();
    group.config.down_after_ms = 500;
    group.members.insert(ADDRESSES[0], member("a"));
    let mut replica = healthy_info("b", Role::Replica);
    (replica.primary_link_up, replica.primary_link_down_ms) = (false, Some(28_000));
    seen.last_info = Some(Arc::new(replica));
    group.config.accept_loss_after_ms = Some(0);
    let unfit = |primary| {
        let sightings = BTreeMap::from([(ADDRESSES[0], primary), (ADDRESSES[1], seen.clone())]);
        unfit_among(&group, &sightings, SelectionPurpose::Outage)
    };
    let master = served_until(NOW.minus(19_000), Some(healthy_info("a", Role::Primary)));
    assert_eq!(unfit(master), Some(Ineligible::DisconnectedTooLong));
    assert_eq!(unfit(up_sighting(healthy_info("a", Role::Replica), NOW)), None);
}

/// A replica may copy from an instance of another group that has taken the address of its primary.
#[test]
fn a_replica_that_follows_the_primary_of_another_group_is_not_promoted() {
    let unknown = "192.168.0.9:6379".parse().unwrap();
    let unfit = changed(|info| {
        info.lineage.as_mut().unwrap().replid = "their-data".into();
        info.primary = Some(unknown);
    });
    assert!(matches!(unfit, Some(Ineligible::Quarantined(_))), "{unfit:?}");
}

#[test]
fn a_connection_that_is_being_opened_does_not_count() {
    let (group, mut seen) = healthy();
    seen.link = LinkState::Disconnected;
    let sightings = BTreeMap::from([(ADDRESSES[1], seen)]);
    let unfit = |link: OrderLinkState| {
        let mut memory = PlannerState::new(NOW);
        memory.links.insert(ADDRESSES[1], link);
        unfit_with(&group, &sightings, &memory, SelectionPurpose::Outage)
    };
    let fault = OrderLinkError::Failed;
    assert_eq!(unfit(OrderLinkState::Opening), Some(Ineligible::Disconnected));
    assert_eq!(unfit(OrderLinkState::Failed { at: NOW, fault }), Some(Ineligible::Disconnected));
    let open = OrderLinkState::Open { info: Arc::new(healthy_info("b", Role::Replica)), facts_at: NOW, reading: false };
    assert_eq!(unfit(open), None);
}

/// Without an order the connection is not opened again after a restart of the replica: an operator's failover must not
/// refuse it for ever.
#[test]
fn a_refused_connection_counts_until_the_next_reply_of_the_replica() {
    let (group, mut seen) = healthy();
    let mut unfit = |heard_at: Instant| {
        seen.ok_reply_at = heard_at;
        let mut memory = PlannerState::new(NOW);
        let refused = OrderLinkState::Failed { at: Instant(NOW.0 - 500), fault: OrderLinkError::Refused };
        memory.links.insert(ADDRESSES[1], refused);
        let sightings = BTreeMap::from([(ADDRESSES[1], seen.clone())]);
        unfit_with(&group, &sightings, &memory, SelectionPurpose::Planned)
    };
    assert_eq!(unfit(Instant(NOW.0 - 500)), Some(Ineligible::Disconnected));
    assert_eq!(unfit(Instant(NOW.0 - 499)), None);
}

/// Long before the primary was lost, and not for too long.
fn cut_off(replica: &mut InstanceInfo) {
    (replica.primary_link_up, replica.primary_link_down_ms) = (false, Some(60_000));
}

/// Redis sends the first writes up to a second after it reports a new replica as online. If the primary is lost in between,
/// no replica would ever be promoted.
#[test]
fn a_replica_that_was_connected_to_the_end_may_have_received_nothing() {
    let unfit = |purpose, lost_ms: DurationMs| {
        let (mut group, mut seen) = healthy();
        group.config.down_after_ms = 1_000;
        let mut replica = healthy_info("b", Role::Replica);
        (replica.replica_offset, replica.keys) = (0, 0);
        (replica.primary_link_up, replica.primary_link_down_ms) = (lost_ms == 0, Some(lost_ms));
        seen.last_info = Some(Arc::new(replica));
        match purpose {
            SelectionPurpose::Outage => reason_in_outage(group, seen),
            _ => reason(&group, seen, purpose),
        }
    };
    assert_eq!(unfit(SelectionPurpose::Planned, 0), None);
    assert_eq!(unfit(SelectionPurpose::Outage, 3_000), None);
    assert_eq!(unfit(SelectionPurpose::Outage, 4_000), Some(Ineligible::NothingReceived));
}

#[test]
fn a_copy_of_a_primary_that_has_written_nothing_is_complete() {
    let (mut group, seen) = healthy();
    group.members.insert(ADDRESSES[0], member("a"));
    group.members.get_mut(&ADDRESSES[1]).unwrap().lineage = None;
    group.config.accept_loss_after_ms = Some(0);
    let unfit = |written: u64| {
        let mut primary = healthy_info("a", Role::Primary);
        primary.primary_offset = written;
        let mut replica = healthy_info("b", Role::Replica);
        replica.replica_offset = 0;
        cut_off(&mut replica);
        let with = |info: InstanceInfo| Sighting { last_info: Some(Arc::new(info)), ..seen.clone() };
        let sightings =
            BTreeMap::from([(ADDRESSES[0], served_until(NOW, Some(primary))), (ADDRESSES[1], with(replica))]);
        unfit_among(&group, &sightings, SelectionPurpose::Outage)
    };
    assert_eq!(unfit(0), None);
    assert_eq!(unfit(14), Some(Ineligible::NothingReceived));
}

#[test]
fn info_may_be_older_in_a_healthy_group_than_in_an_outage() {
    let (group, mut seen) = healthy();
    seen.last_info_at = Some(Instant(NOW.0 - 5_001));
    assert_eq!(reason(&group, seen.clone(), SelectionPurpose::Planned), None);
    assert_eq!(reason(&group, seen.clone(), SelectionPurpose::Outage), Some(Ineligible::InfoTooOld));
    seen.last_info_at = Some(Instant(NOW.0 - 30_001));
    assert_eq!(reason(&group, seen, SelectionPurpose::Planned), Some(Ineligible::InfoTooOld));
}

#[test]
fn a_replica_that_is_silent_for_more_than_five_seconds_is_not_promoted() {
    let (group, mut seen) = healthy();
    seen.ok_reply_at = Instant(NOW.0 - 5_001);
    seen.last_info_at = Some(Instant(NOW.0 - 5_001));
    assert_eq!(reason(&group, seen, SelectionPurpose::Planned), Some(Ineligible::Unresponsive));
}

#[test]
fn recorded_marks_and_quarantine_count() {
    let (mut group, seen) = healthy();
    group.members.get_mut(&ADDRESSES[1]).unwrap().synced = false;
    assert_eq!(reason(&group, seen.clone(), SelectionPurpose::Outage), Some(Ineligible::NeverInSync));
    group.members.get_mut(&ADDRESSES[1]).unwrap().quarantine = Some("why".into());
    assert_eq!(reason(&group, seen, SelectionPurpose::Outage), Some(Ineligible::Quarantined("why".into())));
}

/// After FLUSHALL the primary and the leader died: a replica must still be promoted.
#[test]
fn an_empty_replica_is_fit_if_clients_deleted_the_keys() {
    let unfit = |written: Option<(u64, u64)>, change: &dyn Fn(&mut Group, &mut InstanceInfo)| {
        let (mut group, seen) = healthy();
        let mut replica = healthy_info("b", Role::Replica);
        (replica.keys, replica.replica_offset) = (0, 160);
        group.config.accept_loss_after_ms = Some(0);
        cut_off(&mut replica);
        change(&mut group, &mut replica);
        let with = |info: InstanceInfo| Sighting { last_info: Some(Arc::new(info)), ..seen.clone() };
        let primary = written.map(|(primary_offset, keys)| InstanceInfo {
            primary_offset,
            keys,
            ..healthy_info("a", Role::Primary)
        });
        let sightings = BTreeMap::from([(ADDRESSES[0], served_until(NOW, primary)), (ADDRESSES[1], with(replica))]);
        unfit_among(&group, &sightings, SelectionPurpose::Outage)
    };
    let as_is = |_: &mut Group, _: &mut InstanceInfo| {};
    assert_eq!(unfit(Some((100, 10)), &as_is), None, "past the offset at which the primary last had keys");
    assert_eq!(unfit(Some((160, 0)), &as_is), None, "the primary was seen empty too");
    let behind = Some(Ineligible::Behind);
    assert_eq!(unfit(Some((160, 10)), &as_is), behind, "at that offset, without keys");
    assert_eq!(unfit(Some((200, 10)), &as_is), behind, "there are newer keys");
    assert_eq!(unfit(None, &as_is), None, "this process had keys of this stream");
    let never_had = |group: &mut Group, _: &mut InstanceInfo| {
        group.members.get_mut(&ADDRESSES[1]).unwrap().non_empty = false;
    };
    assert_eq!(unfit(None, &never_had), behind, "it may not have got the first key");
    let other_stream = |_: &mut Group, info: &mut InstanceInfo| {
        info.lineage.as_mut().unwrap().replid = "of a primary that came back empty".into();
        info.lineage.as_mut().unwrap().replid2 = Some("data".into());
    };
    assert_eq!(unfit(None, &other_stream), behind);
}

/// A hung primary may continue and acknowledge writes: a switch to a stray master would lose them.
#[test]
fn a_master_is_no_candidate_of_a_coordinated_failover() {
    let (group, seen) = healthy();
    let master = |purpose| {
        let info = Some(Arc::new(healthy_info("b", Role::Primary)));
        reason(&group, Sighting { last_info: info, ..seen.clone() }, purpose)
    };
    assert_eq!(master(SelectionPurpose::Coordinated), Some(Ineligible::Master));
    assert_eq!(master(SelectionPurpose::Planned), None);
}

/// It begins a copy again and again.
#[test]
fn a_replica_that_cannot_load_the_data_needs_its_upgrade() {
    let (group, seen) = healthy();
    let with = |info: InstanceInfo| Sighting { last_info: Some(Arc::new(info)), ..seen.clone() };
    let mut primary = healthy_info("a", Role::Primary);
    primary.release = ServerRelease::redis("7.0.15");
    let mut replica = healthy_info("b", Role::Replica);
    (replica.release, replica.primary_link_up) = (ServerRelease::redis("6.2.14"), false);
    (replica.replica_offset, replica.keys) = (1, 0);
    let sightings = BTreeMap::from([(ADDRESSES[0], with(primary)), (ADDRESSES[1], with(replica))]);
    let input = PlannerInput { group: &group, sightings: &sightings, ..scene() };
    let selection = select(&input, &PlannerState::new(NOW), SelectionPurpose::Planned, NOW);
    assert_eq!(
        selection.ineligible[&ADDRESSES[1]].to_string(),
        "runs Redis 6.2.14, which cannot load the data of 7.0.15: upgrade it"
    );
}

/// An older instance that has to copy the data of a newer release loses its own.
#[test]
fn the_newest_release_is_promoted_last() {
    let (mut group, seen) = healthy();
    group.members.insert(ADDRESSES[2], member("c"));
    let with = |run_id: &str, role, version: &str, offset: u64| {
        let mut info = healthy_info(run_id, role);
        (info.release, info.replica_offset) = (ServerRelease::redis(version), offset);
        Sighting { last_info: Some(Arc::new(info)), ..seen.clone() }
    };
    let chosen = |purpose, older_has: u64| {
        let sightings = BTreeMap::from([
            (ADDRESSES[0], with("a", Role::Primary, "6.2.14", 0)),
            (ADDRESSES[1], with("b", Role::Replica, "7.0.15", 100)),
            (ADDRESSES[2], with("c", Role::Replica, "6.2.14", older_has)),
        ]);
        let input = PlannerInput { group: &group, sightings: &sightings, ..scene() };
        let chosen = select(&input, &PlannerState::new(NOW), purpose, NOW).chosen;
        chosen.map(|(address, _)| address)
    };
    assert_eq!(chosen(SelectionPurpose::Coordinated, 99), Some(ADDRESSES[2]));
    assert_eq!(chosen(SelectionPurpose::Planned, 99), Some(ADDRESSES[2]));
    assert_eq!(chosen(SelectionPurpose::Outage, 99), Some(ADDRESSES[1]), "the data decides");
    assert_eq!(chosen(SelectionPurpose::Outage, 100), Some(ADDRESSES[2]), "both have the same");
}

#[test]
fn a_former_primary_stays_eligible_while_its_clients_are_disconnected_again() {
    let (mut group, mut seen) = healthy();
    group.switches.push(Switch {
        revision: 1,
        from: ADDRESSES[1],
        from_host: None,
        to: group.primary,
        epoch: 1,
        at: Timestamp(0),
        automatic: false,
        fork: None,
        from_run_id: None,
        to_run_id: None,
        to_replid: None,
    });
    (seen.link, seen.reply_at) = (LinkState::Disconnected, NOW);
    assert_eq!(reason(&group, seen.clone(), SelectionPurpose::Coordinated), None);
    seen.refused = true;
    let unfit = reason(&group, seen, SelectionPurpose::Coordinated);
    assert_eq!(unfit, Some(Ineligible::Disconnected));
}
