use std::collections::BTreeSet;

use cfgserver_model::testing::{ADDRESSES, group, healthy_info, member, up_sighting};
use cfgserver_model::{
    DurationMs, Group, InstanceInfo, Instant, Lineage, ReplicaLine, Role, RunId, Sighting, Switch, Timestamp, Verdict,
};

use super::*;
use crate::detection::Tally;
use crate::planner;
use crate::planner::fleet_lookup::FleetLookup;
use crate::planner::input::PlannerInput;
use crate::planner::order::{Action, FailoverPlan};
use crate::planner::rules::brake;
use crate::planner::state::PlannerState;
use crate::planner::testing::scene;

const NOW: Instant = Instant(1_000_000);
const KEEPER: &str = "10.0.0.9:6390";

/// The recorded primary stands in another region than the keeper.
struct Restored;

impl FleetLookup for Restored {
    fn region(&self, address: Address) -> &str {
        if address == ADDRESSES[0] { "bj" } else { "nj" }
    }

    fn is_keeper(&self, address: Address) -> bool {
        address == KEEPER.parse().unwrap()
    }

    fn may_be_from_backup(&self) -> bool {
        true
    }
}

/// What is committed about a group from a backup, by INFO of its members.
fn planned(group: &Group, seen: &[InstanceInfo]) -> Option<Command> {
    planned_by(group, seen, |input| {
        let memory = PlannerState::new(NOW);
        let facts = Facts::new(input, &memory, NOW);
        let mut builder = PlanBuilder::new(&facts);
        correct(&mut builder, restore::with_demoted_primary(&facts)?.outcome);
        proposal(builder.finish())
    })
}

fn planned_by(group: &Group, seen: &[InstanceInfo], plan: fn(&PlannerInput<'_>) -> Option<Command>) -> Option<Command> {
    let seen = ADDRESSES.into_iter().zip(seen).map(|(address, info)| {
        let verdict = if address == group.primary { Verdict::Down { since: NOW } } else { Verdict::Up };
        let seen = Sighting { verdict, ..up_sighting(info.clone(), NOW) };
        (address, seen)
    });
    let reach = [1, 2].map(|node| (node, BTreeSet::from(ADDRESSES)));
    let tally = Tally { down: 3, electorate: 3, reachable: BTreeMap::from(reach), ..Tally::default() };
    let input = PlannerInput { group, sightings: &seen.collect(), tally: &tally, fleet: &Restored, ..scene() };
    plan(&input)
}

fn restarted(copy: &mut InstanceInfo, master: &mut InstanceInfo, had: u64) {
    copy.primary_link_up = false;
    copy.lineage.as_mut().unwrap().replid = "before the power cut".into();
    master.lineage.as_mut().unwrap().replid2 = Some("before the power cut".into());
    master.second_offset = copy.replica_offset + had;
}

fn by_keeper(copy: &mut InstanceInfo, master: &mut InstanceInfo, keys: u64) {
    copy.lineage.as_mut().unwrap().replid = "before the power cut".into();
    (copy.primary, master.keys) = (KEEPER.parse().ok(), keys);
}

/// A backup was from before the last switches, and a power cut has ended all histories since. The group had no primary.
#[test]
fn a_master_that_the_recorded_primary_has_copied_is_adopted_though_it_was_never_in_sync() {
    let adopted = |change: fn(&mut InstanceInfo, &mut InstanceInfo)| {
        let mut group = group();
        group.unproven = true;
        let never_in_sync = Member { synced: false, ..member("b") };
        group.members.insert(ADDRESSES[1], never_in_sync);
        let (mut copy, mut master) = (healthy_info("a", Role::Replica), healthy_info("b", Role::Primary));
        for info in [&mut copy, &mut master] {
            info.lineage.as_mut().unwrap().replid = "since the power cut".into();
        }
        change(&mut copy, &mut master);
        matches!(planned(&group, &[copy, master]), Some(Command::Adopt { primary, .. }) if primary == ADDRESSES[1])
    };
    assert!(adopted(|_, _| {}));
    assert!(!adopted(|copy, _| copy.lineage.as_mut().unwrap().replid = "its own".into()));
    assert!(adopted(|copy, master| restarted(copy, master, 1)));
    assert!(!adopted(|copy, master| restarted(copy, master, 0)), "it has less");
    assert!(adopted(|copy, master| by_keeper(copy, master, 7)), "the keeper stands in the region of the master");
    assert!(!adopted(|copy, master| by_keeper(copy, master, 0)));
    assert!(!adopted(|copy, _| copy.role = Role::Primary));
    assert!(!adopted(|_, master| master.role = Role::Replica));
    assert!(!adopted(|_, master| master.run_id = RunId::new("restarted")));
}

fn brake_on(group: &mut Group) {
    group.switches.extend((1..=3).map(|epoch| Switch {
        revision: epoch,
        from: ADDRESSES[0],
        from_host: None,
        to: ADDRESSES[0],
        epoch,
        at: Timestamp::default(),
        automatic: true,
        fork: None,
        from_run_id: Some(RunId::new("a")),
        to_run_id: None,
        to_replid: None,
    }));
    assert!(brake::braked_until(group, Timestamp::default()).is_some());
}

/// The first command of the whole planner, which has seen the same for a minute.
fn first_command(input: &PlannerInput<'_>) -> Option<Command> {
    let earlier = NOW.minus(60_000);
    let mut memory = PlannerState::new(earlier);
    memory.observe(input, earlier);
    memory.switch_known = None;
    proposal(planner::plan(input, &memory, NOW))
}

fn proposal(plan: FailoverPlan) -> Option<Command> {
    plan.actions.into_iter().find_map(|action| match action {
        Action::Propose(command) => Some(command),
        _ => None,
    })
}

/// All nodes were lost in the middle of a planned switch, and the backup knows nothing of it.
#[test]
fn a_primary_that_has_stepped_down_is_reinstated_despite_the_brake_unless_its_candidate_has_gone_on() {
    let planned = |is_braked: bool, candidate: Role, follows: &str| {
        let mut group = group();
        group.unproven = true;
        group.members.insert(ADDRESSES[1], member("b"));
        if is_braked {
            brake_on(&mut group);
        }
        let (mut former, mut other) = (healthy_info("a", Role::Replica), healthy_info("b", candidate));
        (former.primary, former.primary_host, former.primary_port) = (None, follows.to_owned(), 0);
        former.primary_link_up = false;
        if candidate == Role::Primary {
            let lineage = other.lineage.as_mut().unwrap();
            lineage.replid2 = Some(std::mem::replace(&mut lineage.replid, "new".into()));
            other.second_offset = former.replica_offset + 1;
        }
        planned_by(&group, &[former, other], first_command)
    };
    let reinstated = planned(true, Role::Replica, InstanceInfo::NO_PRIMARY);
    assert!(
        matches!(reinstated, Some(Command::OpenFailover { candidate, .. }) if candidate == ADDRESSES[0]),
        "{reinstated:?}"
    );
    let by_hand = planned(true, Role::Replica, "elsewhere");
    assert!(!matches!(by_hand, Some(Command::OpenFailover { .. })), "{by_hand:?}");
    for is_braked in [true, false] {
        let adopted = planned(is_braked, Role::Primary, InstanceInfo::NO_PRIMARY);
        assert!(matches!(adopted, Some(Command::Adopt { primary, .. }) if primary == ADDRESSES[1]), "{adopted:?}");
    }
}

/// The backup had several automatic switches of the last hour. The group had no primary for as long as the brake held.
#[test]
fn the_brake_on_flapping_does_not_hold_an_adoption_back() {
    let mut group = group();
    let never_in_sync = Member { synced: false, ..member("b") };
    group.members.insert(ADDRESSES[1], never_in_sync);
    brake_on(&mut group);
    let proposed = |run_id| {
        let seen = [healthy_info("a", Role::Replica), healthy_info(run_id, Role::Primary)];
        planned_by(&group, &seen, first_command)
    };
    let adopted = proposed("b");
    assert!(matches!(adopted, Some(Command::Adopt { primary, .. }) if primary == ADDRESSES[1]), "{adopted:?}");
    let restarted = proposed("restarted");
    assert!(
        matches!(&restarted, Some(Command::Learn { members, .. }) if members.contains_key(&ADDRESSES[1])),
        "{restarted:?}"
    );
}

/// The primary since the last switch had never saved its data. All others copied the keeper of its region, which knew the group
/// only by the primary on record.
#[test]
fn if_the_last_primary_is_back_empty_the_copy_with_most_data_is_accepted() {
    let accepted = |change: fn(&mut Group, &mut [InstanceInfo; 3])| {
        let mut group = group();
        group.unproven = true;
        group.members = ADDRESSES.into_iter().zip(["a", "b", "c"].map(member)).collect();
        group.members.get_mut(&ADDRESSES[1]).unwrap().old = Some(StaleReason::Restarted);
        let mut seen =
            [healthy_info("a", Role::Replica), healthy_info("b", Role::Replica), healthy_info("c", Role::Primary)];
        for copy in &mut seen[..2] {
            copy.lineage.as_mut().unwrap().replid = "before the power cut".into();
            (copy.primary, copy.primary_link_up) = (KEEPER.parse().ok(), false);
            copy.primary_link_down_ms = None;
        }
        (seen[0].replica_offset, seen[1].replica_offset) = (200, 100);
        (seen[2].keys, seen[2].primary_offset) = (0, 0);
        seen[2].lineage.as_mut().unwrap().replid = "fresh".into();
        change(&mut group, &mut seen);
        match planned(&group, &seen) {
            Some(Command::Learn { members, .. }) => members.into_iter().next(),
            _ => None,
        }
    };
    let (address, member) = accepted(|_, _| {}).unwrap();
    assert_eq!((address, member.has_current_data()), (ADDRESSES[0], true));
    assert_eq!(&*member.lineage.unwrap().replid, "before the power cut");
    let (address, member) = accepted(|_, seen| seen[1].replica_offset = 300).unwrap();
    assert_eq!((address, member.has_current_data()), (ADDRESSES[1], true));
    assert!(
        accepted(|_, seen| seen[1].lineage.as_mut().unwrap().replid = "another".into()).is_none(),
        "nobody knows which one is newer"
    );
    let has_an_old_one = |_: &mut Group, seen: &mut [InstanceInfo; 3]| {
        (seen[1].lineage, seen[1].replica_offset) = (healthy_info("b", Role::Replica).lineage, 300);
    };
    assert_eq!(accepted(has_an_old_one).map(|(address, _)| address), Some(ADDRESSES[0]));
    assert!(accepted(|group, _| group.unproven = false).is_none(), "the record is right");
    assert!(accepted(|_, seen| seen[2].keys = 1).is_none(), "a master with data");
    let is_written_to = |_: &mut Group, seen: &mut [InstanceInfo; 3]| {
        (seen[2].keys, seen[2].loaded) = (1, cfgserver_model::LoadedKeys::Snapshot(0));
    };
    assert!(accepted(is_written_to).is_some(), "it loaded nothing");
    fn old_snapshot(seen: &mut [InstanceInfo; 3], end: u64) {
        (seen[2].keys, seen[2].primary_offset, seen[2].second_offset) = (1, end, end + 1);
        seen[2].lineage.as_mut().unwrap().replid2 = Some("long ago".into());
    }
    assert!(accepted(|_, seen| old_snapshot(seen, 199)).is_some());
    assert!(accepted(|_, seen| old_snapshot(seen, 200)).is_none(), "it has as much");
    let has_run_for_long = |_: &mut Group, seen: &mut [InstanceInfo; 3]| {
        old_snapshot(seen, 199);
        seen[2].uptime_s += 3_600;
    };
    assert!(accepted(has_run_for_long).is_none(), "clients have written to it since");
    assert!(accepted(|_, seen| seen[2].loading = true).is_none(), "it may have data");
    assert!(accepted(|_, seen| seen[1].sync_in_progress = true).is_none(), "somebody gives it a copy");
    assert!(
        accepted(|_, seen| seen[1].primary = "10.0.0.8:6379".parse().ok()).is_none(),
        "an instance that joined after the backup may be the primary"
    );
}

/// Whether the planner promotes the replica of a restored group, whose primary is back with a snapshot from before the backup.
fn is_promoted(change: impl FnOnce(&mut InstanceInfo, &mut InstanceInfo, &mut Member)) -> bool {
    let (mut primary, mut replica) =
        (healthy_info("restarted", Role::Primary), healthy_info("copied again", Role::Replica));
    (primary.primary_offset, primary.second_offset) = (50, 51);
    let lineage =
        |replid: &str, replid2: Option<&str>| Lineage { replid: replid.into(), replid2: replid2.map(Into::into) };
    (primary.lineage, replica.lineage) = (Some(lineage("fresh", Some("data"))), Some(lineage("later", None)));
    (replica.primary_link_up, replica.primary_link_down_ms) = (false, Some(6_000));
    let (mut group, mut known) = (group(), member("b"));
    change(&mut primary, &mut replica, &mut known);
    group.unproven = true;
    group.members.insert(ADDRESSES[1], known);
    let seen = ADDRESSES.into_iter().zip([primary, replica].map(|info| up_sighting(info, NOW)));
    let (sightings, mut memory) = (BTreeMap::from_iter(seen), PlannerState::new(NOW));
    for _ in 0..5 {
        let input = PlannerInput { group: &group, sightings: &sightings, ..scene() };
        memory.observe(&input, NOW);
        for action in planner::plan(&input, &memory, NOW).actions {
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
        (known.run_id, known.lineage, known.synced) = (Some(replica.run_id.clone()), replica.lineage.clone(), false);
    };
    assert!(is_promoted(seen_during_the_outage));
}

#[test]
fn a_primary_stays_if_the_replica_has_less_or_data_of_unknown_origin() {
    assert!(!is_promoted(|_, replica, _| (replica.replica_offset, replica.primary_offset) = (40, 40)));
    assert!(!is_promoted(|_, replica, _| replica.primary = Some(ADDRESSES[2])));
    assert!(!is_promoted(|_, replica, _| replica.primary_link_down_ms = None));
}

/// What is committed `after_ms` after the restore, about a group of two masters: the second one has gone on from the first.
fn planned_after(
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
    let input = PlannerInput { group: &group, sightings: &sightings.collect::<BTreeMap<_, _>>(), ..scene() };
    let memory = PlannerState::new(restored_at);
    let facts = Facts::new(&input, &memory, now);
    let mut builder = PlanBuilder::new(&facts);
    plan(&mut builder);
    proposal(builder.finish())
}

/// The other region was cut off during the switch, and the backup was from before it: both were masters, and the older one was named.
#[test]
fn a_primary_that_was_replaced_while_it_was_cut_off_is_not_named() {
    let adopted = |command| matches!(command, Some(Command::Adopt { primary, .. }) if primary == ADDRESSES[1]);
    let proven = |command| matches!(command, Some(Command::Prove { .. }));
    assert!(adopted(planned_after(0, |_, _| {})));
    let unseen = |_: &mut Member, seen: &mut [Option<InstanceInfo>; 2]| seen[1] = None;
    assert!(planned_after(0, unseen).is_none(), "it may have replaced the primary");
    assert!(proven(planned_after(3_000, unseen)));
    assert!(proven(planned_after(0, |member, _| member.promoted = true)), "a person did that before the backup");
    let replica = |info: &mut Option<InstanceInfo>| {
        let line = |address| ReplicaLine { address, offset: 1 };
        info.as_mut().unwrap().replicas = ADDRESSES[..2].iter().copied().map(line).collect();
    };
    assert!(
        proven(planned_after(0, |_, seen| replica(&mut seen[0]))),
        "it was detached by hand: the replicas have stayed"
    );
    assert!(adopted(planned_after(0, |_, seen| seen.iter_mut().for_each(replica))));
    let other_data = |info: &mut InstanceInfo| info.lineage.as_mut().unwrap().replid2 = Some("older".into());
    assert!(proven(planned_after(0, |_, seen| other_data(seen[1].as_mut().unwrap()))));
}

#[test]
fn a_primary_proves_itself_by_its_role_and_its_data() {
    let proven = |run_id: &str, change: fn(&mut InstanceInfo)| {
        let mut info = healthy_info(run_id, Role::Primary);
        change(&mut info);
        let group = Group { unproven: true, ..group() };
        planned_by(&group, &[info], |input| {
            let mut sightings = input.sightings.clone();
            sightings.values_mut().for_each(|seen| seen.verdict = Verdict::Up);
            let (input, memory) = (PlannerInput { sightings: &sightings, ..*input }, PlannerState::new(NOW));
            let facts = Facts::new(&input, &memory, NOW);
            let mut builder = PlanBuilder::new(&facts);
            plan(&mut builder);
            proposal(builder.finish())
        })
        .is_some_and(|command| matches!(command, Command::Prove { .. }))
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
