use std::collections::BTreeMap;

use cfgserver_model::testing::{ADDRESSES, group, healthy_info, member, up_sighting};
use cfgserver_model::{
    ClockReading, DurationMs, InstanceInfo, Instant, Member, Role, RunId, Sighting, StaleReason, StreamHistory,
    Timestamp, Verdict,
};

use super::*;
use crate::planner::facts::age;
use crate::planner::facts::marks::stale_mark;
use crate::planner::facts::member::Origin;
use crate::planner::input::PlannerInput;
use crate::planner::rules::waiting::Wait;
use crate::planner::state::PlannerState;
use crate::planner::testing::{OtherGroup, classified, scene};

const NOW: Instant = Instant(10_000_000);
const LOG: Timestamp = Timestamp(1_000_000_000);

/// A primary that died `down_ms` ago, and a replica that lost it then.
struct Scene {
    replica: InstanceInfo,
    old: Option<StaleReason>,
    down_ms: Option<DurationMs>,
    /// How long the node stood still before it judged the primary.
    stalled_ms: DurationMs,
}

impl Scene {
    fn new(down_ms: Option<DurationMs>) -> Self {
        let mut replica = healthy_info("b", Role::Replica);
        (replica.primary_link_up, replica.primary_link_down_ms) = (false, down_ms.or(Some(60_000)));
        let old = None;
        let stalled_ms = 0;
        Self { replica, old, down_ms, stalled_ms }
    }

    fn look<T>(&self, look: impl FnOnce(&Facts<'_>) -> T) -> T {
        let mut group = group();
        let replica = Member { old: self.old, ..member("b") };
        group.members.insert(ADDRESSES[1], replica);
        let mut primary = up_sighting(healthy_info("a", Role::Primary), NOW);
        if let Some(ms) = self.down_ms {
            let since = NOW.minus(ms);
            (primary.verdict, primary.ok_reply_at) = (Verdict::Down { since }, since.minus(self.stalled_ms));
        }
        (primary.continuity.served_at, primary.last_info_at) = (Some(primary.ok_reply_at), Some(Instant(0)));
        let replica_seen = Sighting {
            role_since: NOW.minus(60_000),
            watched_since: NOW.minus(60_000),
            ..up_sighting(self.replica.clone(), NOW)
        };
        let input = PlannerInput {
            group: &group,
            sightings: &BTreeMap::from([(ADDRESSES[0], primary), (ADDRESSES[1], replica_seen)]),
            times: ClockReading::both(LOG),
            fleet: &OtherGroup,
            ..scene()
        };
        let memory = PlannerState::new(NOW);
        look(&Facts::new(&input, &memory, NOW))
    }

    fn unfit(&self, purpose: SelectionPurpose) -> Option<Ineligible> {
        self.look(|facts| {
            let replica = facts.member(ADDRESSES[1]).unwrap();
            let wait = match grade_data(facts, purpose, replica) {
                Ok(grade) => waiting::decide(facts, purpose, replica, grade).outcome,
                Err(why) => return Some(why),
            };
            let why = objection(facts, purpose, replica).map(|objection| objection.why.into());
            wait.zip(why).map(|(Wait { on, until }, why)| Ineligible::Waiting { on, until, gap_ms: None, why })
        })
    }

    /// Whether an automatic failover accepts the replica after a wait.
    fn waits(&self) -> bool {
        matches!(self.unfit(SelectionPurpose::Outage), Some(Ineligible::Waiting { until: Some(_), .. }))
    }

    fn mark(&self) -> Option<StaleReason> {
        self.look(|facts| stale_mark(facts, facts.member(ADDRESSES[1]).unwrap()))
    }
}

/// Its process ended before the primary did, and nobody knows how old its last save is.
#[test]
fn a_restarted_replica_is_old_until_it_is_in_sync() {
    let mut case = Scene::new(Some(1_000));
    case.replica.run_id = RunId::new("restarted");
    case.replica.primary_link_down_ms = None;
    assert_eq!(case.mark(), Some(StaleReason::Restarted));
    case.old = case.mark();
    assert!(matches!(case.unfit(SelectionPurpose::Outage), Some(Ineligible::Waiting { on, .. }) if on == ADDRESSES[0]));
    assert_eq!(case.unfit(SelectionPurpose::Planned), Some(Ineligible::StaleAfterRestart));
    assert_eq!(case.unfit(SelectionPurpose::OldData), None, "an operator accepts it");
    case.replica.run_id = RunId::new("b");
    case.replica.primary_link_down_ms = Some(1_000);
    assert_eq!(case.mark(), None, "it was in sync until a second ago");
    assert_eq!(case.unfit(SelectionPurpose::Outage), None);
}

/// An outage must not wait for a log entry about each replica that lost its primary.
#[test]
fn a_replica_is_marked_only_if_the_primary_outlives_its_link() {
    assert_eq!(Scene::new(Some(60_000)).mark(), None);
    let since = Timestamp(LOG.0 - 60_000);
    let mut absent = Scene::new(None);
    assert_eq!(absent.mark(), Some(StaleReason::Since(since)));
    absent.old = Some(StaleReason::Since(Timestamp(since.0 - 700)));
    assert_eq!(absent.mark(), absent.old, "Redis counts in whole seconds");
    absent.replica.primary_link_down_ms = Some(4_000);
    absent.old = None;
    assert_eq!(absent.mark(), None, "a link that was just lost is back soon");
}

#[test]
fn a_detached_replica_is_as_old_as_that() {
    let mut detached = Scene::new(None);
    (detached.replica.role, detached.replica.primary_link_down_ms) = (Role::Primary, Some(0));
    assert_eq!(detached.unfit(SelectionPurpose::Planned), Some(Ineligible::StrayMaster));
    detached.old = detached.mark();
    assert_eq!(detached.old, Some(StaleReason::Since(Timestamp(LOG.0 - 60_000))));
    detached.down_ms = Some(1_000);
    assert!(detached.waits(), "within ten times the default down-after");
    detached.old = Some(StaleReason::Since(Timestamp(LOG.0 - 302_000)));
    assert_eq!(detached.unfit(SelectionPurpose::Outage), Some(Ineligible::DisconnectedTooLong));
    detached.down_ms = Some(3_000);
    assert!(detached.waits(), "the primary died just after that");
}

/// It was paused, or its packets were dropped: the link tells nothing.
#[test]
fn a_replica_without_old_writes_is_old_whatever_its_link_shows() {
    for link in [(true, None), (false, Some(1_000))] {
        let mut case = Scene::new(Some(1_000));
        (case.replica.primary_link_up, case.replica.primary_link_down_ms) = link;
        let unfit = |written: &[(DurationMs, u64)], case: &Scene| {
            let mut known = StreamHistory::default();
            for (age_ms, offset) in written {
                let mut primary = healthy_info("a", Role::Primary);
                primary.primary_offset = *offset;
                known.record(&primary, NOW.minus(*age_ms));
            }
            case.look(|facts| {
                let mut sightings = facts.input.sightings.clone();
                sightings.get_mut(&ADDRESSES[0]).unwrap().offset_history = known.into();
                let input = PlannerInput { sightings: &sightings, ..*facts.input };
                let facts = Facts::new(&input, facts.state, NOW);
                grade_data(&facts, SelectionPurpose::Outage, facts.member(ADDRESSES[1]).unwrap()).err()
            })
        };
        let has = case.replica.data_offset();
        assert_eq!(unfit(&[(400_000, has), (100_000, has + 9)], &case), None, "it is behind");
        let old = unfit(&[(400_000, has + 1), (100_000, has + 9)], &case);
        assert_eq!(old, Some(Ineligible::DisconnectedTooLong));
    }
}

#[test]
fn a_replica_that_has_everything_is_not_dated_by_the_fork_that_it_has_passed() {
    let mut case = Scene::new(None);
    (case.replica.primary_link_up, case.replica.primary_link_down_ms) = (true, Some(0));
    case.replica.lineage.as_mut().unwrap().replid2 = Some("former".into());
    case.replica.second_offset = 51;
    let lag_ms = |case: &Scene| {
        case.look(|facts| {
            let (mut group, mut sightings) = (facts.group.clone(), facts.input.sightings.clone());
            group.histories.push("former".into());
            let mut written = StreamHistory::default();
            written.record(&healthy_info("a", Role::Primary), NOW.minus(400_000));
            sightings.get_mut(&ADDRESSES[0]).unwrap().offset_history = written.into();
            let input = PlannerInput { group: &group, sightings: &sightings, ..*facts.input };
            let facts = Facts::new(&input, facts.state, NOW);
            age::lag_ms(&facts, facts.member(ADDRESSES[1]).unwrap())
        })
    };
    assert_eq!(lag_ms(&case), 0);
    case.replica.lineage.as_mut().unwrap().replid = "drawn-at-its-restart".into();
    assert_eq!(lag_ms(&case), 400_000, "a snapshot of the former stream ends at its fork");
}

/// A node that stood still for minutes finds the primary dead, and the replicas without a link for as long.
#[test]
fn a_late_judgement_makes_no_replica_old() {
    let mut case = Scene::new(Some(1_000));
    case.replica.primary_link_down_ms = Some(400_000);
    assert_eq!(case.unfit(SelectionPurpose::Outage), Some(Ineligible::DisconnectedTooLong));
    case.stalled_ms = 400_000;
    assert_eq!(case.unfit(SelectionPurpose::Outage), None);
}

/// Writes would wait while it copies everything.
#[test]
fn a_planned_move_needs_a_connected_replica() {
    let lost = Scene::new(None);
    assert_eq!(lost.unfit(SelectionPurpose::Coordinated), Some(Ineligible::NotConnected));
    assert_eq!(lost.unfit(SelectionPurpose::Planned), Some(Ineligible::NotConnected));
    assert!(lost.waits());
}

#[test]
fn a_copy_is_complete_if_the_process_was_in_sync_and_knows_its_place() {
    let complete = |change: fn(&mut InstanceInfo)| {
        let mut info = healthy_info("b", Role::Replica);
        change(&mut info);
        let (input, memory) = (scene(), PlannerState::new(NOW));
        classified(&Facts::new(&input, &memory, NOW), ADDRESSES[1], &member("b"), &info).origin == Origin::FullCopy
    };
    assert!(complete(|_| {}));
    assert!(complete(|info| (info.replica_offset, info.keys) = (0, 0)), "a copy of a primary that had nothing yet");
    let lost = |info: &mut InstanceInfo| (info.primary_link_up, info.primary_link_down_ms) = (false, Some(2_000));
    assert!(complete(lost), "it has lost its primary");
    assert!(
        !complete(|info| info.replica_offset = InstanceInfo::NO_OFFSET),
        "it could not load a new copy, and has lost the old one"
    );
    assert!(!complete(|info| info.sync_in_progress = true));
    assert!(
        !complete(|info| (info.primary_link_up, info.primary_link_down_ms) = (false, None)),
        "restarted, and not in sync since"
    );
    assert!(!complete(|info| info.lineage.as_mut().unwrap().replid = "fresh".into()));
    assert!(!complete(|info| info.role = Role::Primary));
}
