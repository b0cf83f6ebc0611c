//! Finds a group's real primary after the cluster was restored from a backup that predates the last
//! switches, so that the recorded primary is a replica.
//!
//! ```text
//! the recorded primary replicated from a member that is a master        adopt that master
//! all lost power, and no master came back with its latest data          accept the replica with the most data
//! the recorded primary replicated from the keeper in a master's region  adopt that master
//! ```
//!
//! All other cases are left to an operator.

use std::sync::Arc;

use cfgserver_model::{Address, InstanceInfo, Member, ReplicationPosition, Role, StaleReason};
use cfgserver_state::Command;

use crate::planner::adopt::{adopt, as_master, primary_as_replica};
use crate::planner::data::freshness::SIMULTANEOUS_MS;
use crate::planner::plan_builder::PlanBuilder;
use crate::planner::safety::identity::{related, same_replid, was_primary};

/// A member with its latest INFO.
type ObservedMember<'a> = (Address, &'a Member, Arc<InstanceInfo>);

/// Returns the command that corrects a stale record from what the instances report. There may be no
/// other evidence of which instance has the group's data: the current primary was never observed in
/// sync with the recorded one, and restarts have ended the recorded replication histories.
pub(super) fn plan(builder: &mut PlanBuilder<'_>) -> Option<Command> {
    let copy = primary_as_replica(builder).filter(|info| !info.loading)?;
    let mut replicas = builder.group.replicas();
    let source = replicas.find(|(address, member)| {
        let master = as_master(builder, **address, member);
        master.is_some_and(|master| {
            goes_on(&master, &copy) || copy.lineage.is_none() && copy.is_streaming() && copy.primary == Some(**address)
        })
    });
    if let Some((address, _)) = source {
        return adopt(builder, *address);
    }
    if !builder.group.unproven {
        return None;
    }
    // Wait for every member: an unreachable one may have the newest data.
    let members = with_data(builder)?;
    let (masters, copies): (Vec<_>, Vec<_>) = members.into_iter().partition(|(_, _, info)| info.role == Role::Primary);
    let best = best_copy(builder, &copies);
    match (masters.as_slice(), best) {
        ([], Some(best)) => accept(builder, &best, None),
        ([master], Some(best)) if is_back_with_less(&master.2, &best.2) => {
            // A master that started empty has only new writes. Leave it unrecorded, or it would be overwritten.
            accept(builder, &best, Some(master).filter(|_| !master.2.loaded_nothing()))
        }
        ([(address, member, master)], _) => {
            let is_its = went_on(master, &copy) || is_behind_keeper(builder, *address);
            let is_known = is_its && as_master(builder, *address, member).is_some();
            if is_known { adopt(builder, *address) } else { None }
        }
        _ => None,
    }
}

/// Whether a master has the same replication id as a replica, and at least its offset.
fn goes_on(master: &InstanceInfo, copy: &InstanceInfo) -> bool {
    let has_all = master.primary_offset >= copy.replica_offset;
    has_all && same_replid(master.lineage.as_ref(), copy.lineage.as_ref())
}

/// Whether a restarted master's history forked from a disconnected replica's history at or after
/// the replica's offset. Redis reports the fork point after a restart since 7.0.
fn went_on(master: &InstanceInfo, copy: &InstanceInfo) -> bool {
    let both = master.fork_position().zip(copy.position());
    let has_all = both.is_some_and(|(fork, end)| fork.replid == end.replid && fork.offset >= end.offset);
    has_all && !copy.has_link()
}

/// Whether the recorded primary replicates, directly or through a chain, from the keeper in this
/// master's region. The keeper knows the group only by its recorded primary, so its replicas
/// receive nothing, and the histories may stay diverged.
fn is_behind_keeper(builder: &PlanBuilder<'_>, master: Address) -> bool {
    let (group, elsewhere) = (builder.group, builder.input.fleet);
    let source = |address| builder.info(address)?.0.primary;
    let sources = std::iter::successors(Some(group.primary), |address| source(*address));
    let mut sources = sources.take(group.members.len() + 1);
    let keeper = sources.find(|address| elsewhere.is_keeper(*address));
    let is_there = |keeper| elsewhere.region(keeper) == elsewhere.region(master);
    keeper.is_some_and(is_there) && elsewhere.are_apart(master, group.primary)
}

/// Returns the members that have keys, or `None` unless all members have been observed and none is
/// loading.
fn with_data<'a>(builder: &PlanBuilder<'a>) -> Option<Vec<ObservedMember<'a>>> {
    let mut found = Vec::new();
    for (address, member) in &builder.group.members {
        let seen = builder.info(*address).filter(|_| builder.is_connected(*address));
        let (info, _) = seen.filter(|(info, at)| *at >= builder.state.took_over_at && !info.loading)?;
        if info.keys > 0 {
            found.push((*address, member, info));
        }
    }
    Some(found)
}

/// Returns the replica with the latest data, if all replicas have lost their source and the choice
/// is certain. Offsets of different histories are not comparable, but a history that is not on
/// record began after the backup.
fn best_copy<'a>(builder: &PlanBuilder<'a>, copies: &[ObservedMember<'a>]) -> Option<ObservedMember<'a>> {
    let group = builder.group;
    let is_lost = |(address, member, info): &ObservedMember<'_>| is_lost_copy(builder, *address, member, info);
    let is_on_record = |(_, member, info): &&ObservedMember<'_>| {
        group.shares_history_with(info) || related(info.lineage.as_ref(), member.lineage.as_ref())
    };
    let (known, new): (Vec<_>, Vec<_>) = copies.iter().partition(is_on_record);
    let newest = if new.is_empty() { known } else { new };
    let first = newest.first()?.2.lineage.as_ref();
    let is_one_history = newest
        .iter()
        .all(|(_, _, info)| same_replid(info.lineage.as_ref(), first));
    let best = newest
        .into_iter()
        .max_by_key(|(address, _, info)| (info.data_offset(), info.keys, std::cmp::Reverse(*address)));
    best.filter(|_| is_one_history && copies.iter().all(is_lost)).cloned()
}

/// Whether a replica restarted and has since received nothing from its source, which must be a
/// known one. An unknown source may be the current primary, also behind a keeper.
fn is_lost_copy(builder: &PlanBuilder<'_>, address: Address, member: &Member, info: &InstanceInfo) -> bool {
    let (group, elsewhere) = (builder.group, builder.input.fleet);
    let is_master = |address: &Address| {
        builder
            .info(*address)
            .is_some_and(|(info, _)| info.role == Role::Primary)
    };
    let has_master = |keeper| {
        let mut members = group.members.keys().filter(|address| is_master(address));
        elsewhere.is_keeper(keeper) && members.any(|address| elsewhere.region(*address) == elsewhere.region(keeper))
    };
    let is_known = |source| group.members.contains_key(&source) || was_primary(group, source) || has_master(source);
    let got_nothing = info.primary_link_down_ms.is_none() && !info.has_link();
    let has_place = info.replica_offset > InstanceInfo::NO_OFFSET;
    let is_ours = member.quarantine.is_none() && !builder.identify(address, member, info).is_unrelated();
    got_nothing && has_place && is_ours && info.primary.is_some_and(is_known)
}

/// Whether a master started at about the same time as a replica and loaded nothing or an older
/// snapshot. Offsets continue across switches.
fn is_back_with_less(master: &InstanceInfo, copy: &InstanceInfo) -> bool {
    let is_older = |fork: ReplicationPosition| master.primary_offset.max(fork.offset) < copy.data_offset();
    let has_less = master.fork_position().is_some_and(is_older) || master.loaded_nothing();
    has_less && master.uptime_s.abs_diff(copy.uptime_s) <= SIMULTANEOUS_MS / 1_000
}

/// Records `best` as holding the group's data, so that it can be promoted or reinstated like any
/// replica, and `last_primary` as a member with stale data.
fn accept(
    builder: &PlanBuilder<'_>,
    best: &ObservedMember<'_>,
    last_primary: Option<&ObservedMember<'_>>,
) -> Option<Command> {
    let recorded = |(address, member, info): &ObservedMember<'_>, old| {
        let accepted = Member {
            non_empty: true,
            ..member.with_accepted_data(info, old)
        };
        (accepted != **member).then_some((*address, accepted))
    };
    let best = recorded(best, None)?;
    let last_primary = last_primary.and_then(|seen| recorded(seen, Some(StaleReason::Restarted)));
    let (group, on) = builder.target();
    Some(Command::Learn {
        group,
        on,
        members: [best].into_iter().chain(last_primary).collect(),
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use cfgserver_model::testing::{ADDRESSES, group, healthy_info, member, up_sighting};
    use cfgserver_model::{Group, Instant, RunId, Sighting, Switch, Timestamp, Verdict};

    use super::*;
    use crate::detection::Tally;
    use crate::planner::safety::brake;
    use crate::planner::testing::scene;
    use crate::planner::{self, Action, FleetLookup, PlannerInput, PlannerState};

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
            plan(&mut PlanBuilder::new(input, &PlannerState::new(NOW), NOW))
        })
    }

    fn planned_by(
        group: &Group,
        seen: &[InstanceInfo],
        plan: fn(&PlannerInput<'_>) -> Option<Command>,
    ) -> Option<Command> {
        let seen = ADDRESSES.into_iter().zip(seen).map(|(address, info)| {
            let verdict = if address == group.primary {
                Verdict::Down { since: NOW }
            } else {
                Verdict::Up
            };
            let seen = Sighting {
                verdict,
                ..up_sighting(info.clone(), NOW)
            };
            (address, seen)
        });
        let reach = [1, 2].map(|node| (node, BTreeSet::from(ADDRESSES)));
        let tally = Tally {
            down: 3,
            electorate: 3,
            reachable: BTreeMap::from(reach),
            ..Tally::default()
        };
        let input = PlannerInput {
            group,
            sightings: &seen.collect(),
            tally: &tally,
            fleet: &Restored,
            ..scene()
        };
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
            let never_in_sync = Member {
                synced: false,
                ..member("b")
            };
            group.members.insert(ADDRESSES[1], never_in_sync);
            let (mut copy, mut master) = (healthy_info("a", Role::Replica), healthy_info("b", Role::Primary));
            for info in [&mut copy, &mut master] {
                info.lineage.as_mut().unwrap().replid = "since the power cut".into();
            }
            change(&mut copy, &mut master);
            matches!(planned(&group, &[copy, master]), Some(Command::Adopt { primary, .. }) if primary == ADDRESSES[1])
        };
        assert!(adopted(|_, _| {}));
        assert!(!adopted(
            |copy, _| copy.lineage.as_mut().unwrap().replid = "its own".into()
        ));
        assert!(adopted(|copy, master| restarted(copy, master, 1)));
        assert!(!adopted(|copy, master| restarted(copy, master, 0)), "it has less");
        assert!(
            adopted(|copy, master| by_keeper(copy, master, 7)),
            "the keeper stands in the region of the master"
        );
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
        let actions = planner::plan(input, &memory, NOW).actions;
        actions.into_iter().find_map(|action| match action {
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
            assert!(
                matches!(adopted, Some(Command::Adopt { primary, .. }) if primary == ADDRESSES[1]),
                "{adopted:?}"
            );
        }
    }

    /// The backup had several automatic switches of the last hour. The group had no primary for as long as the brake held.
    #[test]
    fn the_brake_on_flapping_does_not_hold_an_adoption_back() {
        let mut group = group();
        let never_in_sync = Member {
            synced: false,
            ..member("b")
        };
        group.members.insert(ADDRESSES[1], never_in_sync);
        brake_on(&mut group);
        let proposed = |run_id| {
            let seen = [healthy_info("a", Role::Replica), healthy_info(run_id, Role::Primary)];
            planned_by(&group, &seen, first_command)
        };
        let adopted = proposed("b");
        assert!(
            matches!(adopted, Some(Command::Adopt { primary, .. }) if primary == ADDRESSES[1]),
            "{adopted:?}"
        );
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
            let mut seen = [
                healthy_info("a", Role::Replica),
                healthy_info("b", Role::Replica),
                healthy_info("c", Role::Primary),
            ];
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
        assert!(
            accepted(|group, _| group.unproven = false).is_none(),
            "the record is right"
        );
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
        assert!(
            accepted(|_, seen| seen[1].sync_in_progress = true).is_none(),
            "somebody gives it a copy"
        );
        assert!(
            accepted(|_, seen| seen[1].primary = "10.0.0.8:6379".parse().ok()).is_none(),
            "an instance that joined after the backup may be the primary"
        );
    }
}
