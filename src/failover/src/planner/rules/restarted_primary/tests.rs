use std::collections::BTreeMap;

use cfgserver_model::testing::{ADDRESSES, group, healthy_info, member, up_sighting};
use cfgserver_model::{
    AofState, DurationMs, Group, InstanceInfo, Lineage, LinkState, LoadedKeys, Member, Role, RunId, Sighting,
    StaleReason, Verdict,
};

use super::*;
use crate::planner::input::PlannerInput;
use crate::planner::testing::{classified, scene};

const NOW: Instant = Instant(1_000_000);

/// Whether the replica has more than a primary that came back with its snapshot, which ends at offset 50.
fn more(change: impl FnOnce(&mut InstanceInfo, &mut InstanceInfo, &mut Member)) -> bool {
    more_in(group(), change)
}

fn more_in(mut group: Group, change: impl FnOnce(&mut InstanceInfo, &mut InstanceInfo, &mut Member)) -> bool {
    let (mut primary, mut replica) = (healthy_info("restarted", Role::Primary), healthy_info("b", Role::Replica));
    (primary.primary_offset, primary.second_offset) = (50, 51);
    primary.lineage = Some(Lineage { replid: "fresh".into(), replid2: Some("data".into()) });
    (primary.keys, replica.keys) = (60, 100);
    let mut known = member("b");
    change(&mut primary, &mut replica, &mut known);
    group.members.insert(ADDRESSES[1], known.clone());
    let input = PlannerInput {
        group: &group,
        sightings: &BTreeMap::from([(ADDRESSES[0], up_sighting(primary, NOW))]),
        ..scene()
    };
    let mut memory = PlannerState::new(NOW);
    memory.observe(&input, NOW);
    let facts = Facts::new(&input, &memory, NOW);
    has_more(&facts, &classified(&facts, ADDRESSES[1], &known, &replica))
}

/// A new leader saw the replicas as down for a moment, and put the primary on record in that moment.
#[test]
fn a_replica_that_replies_again_is_waited_for() {
    let mut group = group();
    group.members.insert(ADDRESSES[1], member("b"));
    let (mut primary, mut replica) = (healthy_info("restarted", Role::Primary), healthy_info("b", Role::Replica));
    (primary.keys, primary.second_offset, replica.keys) = (10, 0, 100);
    primary.loaded = LoadedKeys::Snapshot(0);
    primary.lineage.as_mut().unwrap().replid = "fresh".into();
    let waits = |verdict| {
        let seen = Sighting { verdict, ..up_sighting(replica.clone(), NOW) };
        let input = PlannerInput {
            group: &group,
            sightings: &BTreeMap::from([(ADDRESSES[0], up_sighting(primary.clone(), NOW)), (ADDRESSES[1], seen)]),
            ..scene()
        };
        let mut memory = PlannerState::new(NOW);
        memory.observe(&input, NOW);
        pending(&Facts::new(&input, &memory, NOW)) != Pending::No
    };
    assert!(waits(Verdict::Down { since: NOW }));
    assert!(!waits(Verdict::Up), "it is compared now");
}

/// Whether an emptied primary stays off the record, `after_ms` after it was noticed.
fn is_awaited(verdict: Verdict, after_ms: DurationMs, change: impl FnOnce(&mut InstanceInfo)) -> bool {
    let mut group = group();
    group.members.insert(ADDRESSES[1], member("b"));
    let (mut primary, mut replica) = (healthy_info("restarted", Role::Primary), healthy_info("b", Role::Replica));
    (primary.keys, primary.primary_offset, primary.loaded) = (0, 0, LoadedKeys::Snapshot(0));
    primary.lineage.as_mut().unwrap().replid = "fresh".into();
    change(&mut replica);
    let now = NOW.plus(after_ms);
    let mut replica = up_sighting(replica, now);
    if verdict.is_down() {
        (replica.verdict, replica.link) = (verdict, LinkState::Disconnected);
    }
    let input = PlannerInput {
        group: &group,
        sightings: &BTreeMap::from([(ADDRESSES[0], up_sighting(primary, now)), (ADDRESSES[1], replica)]),
        ..scene()
    };
    let mut memory = PlannerState::new(Instant(0));
    memory.observe(&input, NOW);
    pending(&Facts::new(&input, &memory, now)) != Pending::No
}

#[test]
fn an_emptied_primary_waits_for_a_replica_that_may_have_the_data() {
    let later = PlannerState::replica_wait_ms(&group());
    let loading = |info: &mut InstanceInfo| (info.loading, info.keys) = (true, 0);
    assert!(is_awaited(Verdict::Up, later, loading), "it has much to load");
    let restarted = |info: &mut InstanceInfo| info.run_id = RunId::new("b, restarted");
    assert!(is_awaited(Verdict::Up, 1_000, restarted));
    let away = Verdict::Down { since: NOW };
    assert!(is_awaited(away, 1_000, |_| {}));
    assert!(!is_awaited(away, later, |_| {}), "the wait is over");
    let long_gone = Verdict::Down { since: NOW.minus(60_000) };
    assert!(!is_awaited(long_gone, 1_000, |_| {}));
    assert!(!is_awaited(away, 1_000, |info| info.keys = 0));
    let copies = |info: &mut InstanceInfo| (info.keys, info.sync_in_progress) = (0, true);
    assert!(!is_awaited(Verdict::Up, 1_000, copies));
}

#[test]
fn an_emptied_primary_is_replaced_by_an_old_copy_and_not_by_a_replica_that_has_nothing() {
    let replaces = |change: fn(&mut InstanceInfo, &mut Member)| {
        more(|primary, replica, known| {
            (primary.keys, primary.primary_offset, primary.second_offset) = (0, 0, 0);
            (primary.lineage.as_mut().unwrap().replid2, primary.loaded) = (None, LoadedKeys::Snapshot(0));
            change(replica, known);
        })
    };
    assert!(replaces(|replica, known| {
        (replica.run_id, known.old) = (RunId::new("restarted too"), Some(StaleReason::Restarted));
        (replica.primary_link_up, replica.primary_link_down_ms) = (false, None);
    }));
    assert!(!replaces(|replica, _| (replica.replica_offset, replica.keys) = (0, 0)));
}

#[test]
fn the_end_of_the_snapshot_is_compared_with_the_offset_of_the_replica() {
    assert!(more(|_, _, _| {}));
    assert!(!more(|_, replica, _| replica.replica_offset = 50), "it was stopped in order");
    assert!(more(|_, replica, _| replica.replica_offset = 51));
    assert!(!more(|_, replica, _| replica.keys = 0));
    assert!(
        !more(|primary, replica, _| replica.lineage.clone_from(&primary.lineage)),
        "it has copied the primary already"
    );
    assert!(
        more(|_, replica, _| replica.replica_offset = InstanceInfo::NO_OFFSET),
        "a new copy has begun, and the old one is still there"
    );
    assert!(!more(|primary, _, _| primary.primary_offset = 100), "clients have written more since than it would lose");
}

/// An instance saves each copy that it gets, also that of a group without keys. After a power cut that is its last snapshot.
#[test]
fn a_primary_that_came_back_with_a_snapshot_without_keys_is_compared_too() {
    let without_keys = |primary: &mut InstanceInfo| (primary.keys, primary.loaded) = (0, LoadedKeys::Snapshot(0));
    assert!(more(|primary, _, _| without_keys(primary)));
    assert!(
        !more(|primary, replica, _| {
            without_keys(primary);
            replica.replica_offset = 50;
        }),
        "clients had deleted all keys, which the replica has not noticed"
    );
}

/// After a power cut, clients write to the primary before its replica is back.
#[test]
fn a_primary_that_began_without_data_has_only_what_clients_wrote_since() {
    let restarted = |loaded, change: fn(&mut InstanceInfo, &mut InstanceInfo)| {
        more(|primary, replica, known| {
            primary.lineage.as_mut().unwrap().replid2 = None;
            (primary.second_offset, primary.loaded, primary.keys) = (0, loaded, 70);
            replica.run_id = RunId::new("restarted too");
            known.old = Some(StaleReason::Restarted);
            change(primary, replica);
        })
    };
    assert!(restarted(LoadedKeys::Snapshot(0), |_, _| {}));
    assert!(
        restarted(LoadedKeys::Snapshot(0), |primary, _| (primary.keys, primary.uptime_s) = (5_000, 119)),
        "the number of new keys proves nothing"
    );
    assert!(
        !restarted(LoadedKeys::Snapshot(0), |primary, _| primary.uptime_s = 121),
        "it has served for longer than accept-loss-after-milliseconds"
    );
    let other =
        |_: &mut InstanceInfo, replica: &mut InstanceInfo| replica.lineage.as_mut().unwrap().replid = "fresh".into();
    assert!(!restarted(LoadedKeys::Snapshot(0), other), "it has copied the primary already");
    let from_log = |_: &mut InstanceInfo, replica: &mut InstanceInfo| {
        replica.lineage.as_mut().unwrap().replid = "drawn at its start".into();
        (replica.primary_link_up, replica.primary_link_down_ms) = (false, None);
        replica.replica_offset = InstanceInfo::NO_OFFSET;
    };
    assert!(restarted(LoadedKeys::Snapshot(0), from_log), "it has an append-only file");
    assert!(restarted(LoadedKeys::Snapshot(65), |_, _| {}), "its snapshot is from before the first replica came");
    assert!(!restarted(LoadedKeys::AtLeast(0), |_, _| {}), "before Redis 7.0, it may have loaded and changed them");
    assert!(!restarted(LoadedKeys::AtLeast(1), |_, _| {}));
    assert!(!restarted(LoadedKeys::Unknown, |_, _| {}), "an append-only file");
}

#[test]
fn a_replica_that_was_restarted_as_a_master_has_what_came_before() {
    let split_at = |offset| {
        more(|_, replica, _| {
            replica.role = Role::Primary;
            (replica.second_offset, replica.keys) = (offset, 60);
            replica.lineage = Some(Lineage { replid: "its own".into(), replid2: Some("data".into()) });
        })
    };
    assert!(split_at(60));
    assert!(!split_at(51));
}

/// Its last writes may be on their way to the replica.
#[test]
fn the_replica_of_an_instance_that_was_promoted_in_another_region_does_not_replace_it() {
    let follows = |promoted| {
        let mut group = group();
        let source = Member { promoted, ..member("b") };
        group.members.insert(ADDRESSES[2], source);
        more_in(group, |_, replica, _| replica.primary = Some(ADDRESSES[2]))
    };
    assert!(!follows(true));
    assert!(follows(false));
}

/// The primary was away, and an operator has promoted its replica. Clients have written to that since.
#[test]
fn writes_to_a_replica_that_was_promoted_by_hand_count_if_it_has_all_that_the_primary_has() {
    let wrote = |split_at, promoted_abroad| {
        more(|_, replica, known| {
            replica.role = Role::Primary;
            (replica.second_offset, replica.primary_offset) = (split_at, split_at - 1);
            replica.lineage = Some(Lineage { replid: "its own".into(), replid2: Some("data".into()) });
            (known.promoted, known.old) = (promoted_abroad, Some(StaleReason::Restarted));
            replica.unsaved_changes = 1;
        })
    };
    assert!(wrote(51, false));
    assert!(!wrote(50, false), "the primary has a write that it lacks");
    assert!(!wrote(51, true), "it is left alone in its region");
}

/// Redis before 7.0, and every one that has loaded an append-only file. Workers may have finished the jobs, or the keys have expired.
#[test]
fn without_a_position_a_primary_stays_unless_it_loaded_nothing() {
    let is_replaced = |is_ephemeral, change: fn(&mut InstanceInfo, &mut InstanceInfo)| {
        let mut group = group();
        group.members.values_mut().for_each(|member| member.ephemeral = is_ephemeral);
        more_in(group, |primary, replica, _| {
            (primary.keys, primary.second_offset, primary.loaded) = (0, 0, LoadedKeys::AtLeast(0));
            primary.lineage.as_mut().unwrap().replid2 = None;
            change(primary, replica);
        })
    };
    assert!(is_replaced(false, |_, _| {}), "no keys and no changes");
    assert!(!is_replaced(false, |_, replica| replica.volatile_keys = replica.keys));
    assert!(!is_replaced(false, |primary, _| primary.unsaved_changes = 100));
    // Clients write before any node has seen the new process.
    assert!(is_replaced(false, |primary, _| (primary.keys, primary.unsaved_changes) = (40, 59)));
    assert!(
        !is_replaced(false, |primary, replica| {
            (primary.keys, primary.unsaved_changes, replica.volatile_keys) = (40, 59, 1);
        }),
        "it may have loaded the other 99, and clients deleted 59"
    );
    // A primary without persistence still loads the RDB of its last full sync. The replica has 100 keys.
    assert!(is_replaced(true, |primary, _| (primary.keys, primary.unsaved_changes) = (40, 59)));
    assert!(
        !is_replaced(true, |primary, _| (primary.keys, primary.unsaved_changes) = (40, 60)),
        "it may have loaded them all, and clients deleted 60"
    );
    // With an append-only file, INFO shows nothing about what was loaded.
    assert!(is_replaced(false, |primary, _| {
        (primary.aof, primary.loaded) = (AofState::Created, LoadedKeys::Unknown);
    }));
    assert!(!is_replaced(false, |primary, _| {
        (primary.aof, primary.loaded) = (AofState::InUse, LoadedKeys::Unknown);
    }));
}
