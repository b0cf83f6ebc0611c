//! Finds where a stray or former primary diverged from its group's history, and so which writes
//! exist only on that instance.

use cfgserver_model::{
    Address, Fork, Group, InstanceInfo, LostWrites, PING_BYTES, Relation, ReplicationPosition, Revision, Sighting,
    Switch, Timelines, Timestamp, WriteLoss,
};

use crate::planner::durations::LONG_AGO_MS;
use crate::planner::facts::history::{FormerStream, Kinship};

/// The reason given when diverged writes are unknown because the process is gone.
const RESTARTED: &str = "it was restarted";

/// The writes that exist only on one stray or former primary.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DivergedWrites {
    /// Where the writes start in the instance's replication stream, or why that is unknown.
    pub from: Result<Fork, &'static str>,
    /// The switch that left them behind.
    pub switch: Option<Revision>,
}

/// Returns the writes that exist only on a stray master. `primary` is the committed primary's INFO.
pub fn diverged_writes(
    group: &Group,
    address: Address,
    own: &InstanceInfo,
    primary: Option<&InstanceInfo>,
    wall: Timestamp,
) -> DivergedWrites {
    let Some(its) = own.lineage.as_ref() else {
        let from = Err("Redis before 4.0 has no history that can be compared");
        return DivergedWrites { from, switch: None };
    };
    // A switch by an earlier release has no recorded fork, but the primary's INFO still shows it.
    let last = group.last_promotion();
    let seen = primary.and_then(Fork::of);
    let recorded = group.switches.iter().rev();
    let forks = recorded.filter_map(|switch| Some((Some(switch), switch.fork.as_ref()?)));
    let mut forks = forks.chain(seen.as_ref().map(|fork| (last, fork)));
    let known = |(switch, fork): (Option<&Switch>, Fork)| DivergedWrites {
        from: Ok(fork),
        switch: switch.map(|switch| switch.revision),
    };
    if let Some((switch, fork)) = forks.clone().find(|(_, fork)| fork.replid == its.replid) {
        return known((switch, fork.clone()));
    }
    // An externally promoted instance has its own history, which forks from the primary's.
    let promoted = Fork::of(own);
    let primary_id = primary.and_then(|info| Some(&info.lineage.as_ref()?.replid));
    if let Some(promoted) = promoted.clone().filter(|promoted| primary_id == Some(&promoted.replid)) {
        return known((None, promoted));
    }
    // A restarted former primary reports a fork too, but that comes from its snapshot and does not bound its writes.
    let was_primary = group.switches_from(address).next_back();
    let is_other = |switch: &&Switch| switch.from_run_id.as_ref().is_some_and(|run_id| *run_id != own.run_id);
    if let Some(switch) = was_primary.filter(is_other) {
        return DivergedWrites { from: Err(RESTARTED), switch: Some(switch.revision) };
    }
    if let Some(promoted) = promoted
        && let Some((switch, fork)) = forks.find(|(_, fork)| fork.replid == promoted.replid)
    {
        let first = fork.first.min(promoted.first);
        return known((switch, Fork { first, ..promoted }));
    }
    // A member that was in sync forked from the group's history, even if the restarted primary no longer shows it.
    let was_in_sync = group.members.get(&address).is_some_and(|member| member.synced);
    if let Some(promoted) = Fork::of(own).filter(|_| was_in_sync) {
        return known((None, promoted));
    }
    let started = wall.0.saturating_sub(own.uptime_s * 1_000);
    // Ignore a coordinated switch, which loses no writes. Its record has a fork but no `from_run_id`.
    let left = last.filter(|switch| switch.from_run_id.is_some() || switch.fork.is_none());
    let left = left.filter(|switch| started + LONG_AGO_MS >= switch.at.0);
    DivergedWrites {
        from: Err(match left {
            Some(_) => RESTARTED,
            None => "it has no history in common with the primary",
        }),
        switch: left.map(|switch| switch.revision),
    }
}

/// Where the current primary's history really ends, given that an instance forked from the group's at `fork`.
///
/// A primary that has restarted since may have come back with less, so that the instance alone has writes from before the
/// fork too. `None` if the primary has lost its ancestry in the restart, and nothing shows how much it lacks.
pub fn effective_fork(group: &Group, fork: &Fork, primary: Option<&InstanceInfo>) -> Option<Fork> {
    let Some(recorded) = group.primary_lineage().filter(|recorded| recorded.replid != fork.replid) else {
        return Some(fork.clone());
    };
    // Ignore INFO from before the promotion. The fork is not in the current history, so only the ancestry matters, and
    // the end offset is arbitrary.
    let current = primary.filter(|info| Kinship::to_group(info, group) == Kinship::Same);
    let end = ReplicationPosition { replid: recorded.replid.clone(), offset: u64::MAX };
    let missing = match Timelines::of(group, current).compare(&fork.position(), &end) {
        Relation::Related { own, .. } => own,
        // If only switches lie in between, nothing more is missing here: each of them reports its own loss.
        Relation::Unknown => (recorded.replid2.is_some() && was_passed_on(group, fork)).then_some(0)?,
    };
    Some(Fork { first: fork.first - missing, ..fork.clone() })
}

/// Whether the primary has restarted from an append-only file that continues past `fork`. Such a file has no replication id, but it is at
/// least as large as it was in the history that began there.
pub fn has_appended_past(group: &Group, fork: &Fork, primary: &Sighting) -> bool {
    let Some(end) = primary.last_info.as_ref().and_then(|info| primary.continuity.aof_position(info)) else {
        return false;
    };
    group.histories.windows(2).any(|ids| ids[0] == fork.replid && ids[1] == end.replid)
}

/// Whether the history of `fork`, and every later one of the group, ended with a switch instead of a restart.
fn was_passed_on(group: &Group, fork: &Fork) -> bool {
    let forks = || group.switches.iter().filter_map(|switch| switch.fork.as_ref());
    let mut since = group.histories.iter().skip_while(|id| **id != fork.replid).peekable();
    since.peek().is_some() && since.all(|id| forks().any(|left| left.replid == *id))
}

/// Whether the primary has every write of the history `replid`: it is the primary's own, or ended with a switchover.
pub fn is_passed_on(group: &Group, replid: &str) -> bool {
    let is_lossless = |switch: &Switch| {
        let fork = switch.fork.as_ref().filter(|fork| *fork.replid == *replid && switch.from_run_id.is_none());
        fork.is_some_and(|fork| effective_fork(group, fork, None).as_ref() == Some(fork))
    };
    group.primary_lineage().is_some_and(|present| *present.replid == *replid) || group.switches.iter().any(is_lossless)
}

/// Returns the report on writes that a replica may have and the primary lacks, unless the last report covers them. `streamed` is the
/// history that the replica had before it restarted without a position.
pub fn surplus_report(
    group: &Group,
    (address, own): (Address, &InstanceInfo),
    streamed: Option<&str>,
    primary: Option<&InstanceInfo>,
    wall: Timestamp,
) -> Option<LostWrites> {
    let (switch, bytes) = surplus_of_replica(group, own, primary)?;
    // A former primary may restart before it streams from its successor, so fall back to the history that it left.
    let left = group.last_promotion().filter(|last| last.from == address);
    let streamed = streamed.or(left.and_then(|last| Some(&*last.fork.as_ref()?.replid)));
    if bytes.is_none()
        && own.data_offset() <= InstanceInfo::NO_OFFSET
        && streamed.is_some_and(|id| is_passed_on(group, id))
    {
        return None;
    }
    // An existing report on the former primary or its keeper covers these writes in more detail. It does not cover a
    // later history that ended with a restart.
    let is_known = FormerStream::of(group, own).is_some_and(|former| former.is_listed);
    let last = group.last_promotion().filter(|_| bytes.is_none() && !is_known);
    let last = last.map(|last| last.revision);
    if is_covered(group, switch, last, bytes) {
        return None;
    }
    let why = match bytes {
        Some(_) => format!("{} more than the new primary", WriteLoss::OF_REPLICA),
        None => WriteLoss::REPLICA_WITHOUT_POSITION.to_owned(),
    };
    Some(LostWrites {
        instance: address,
        at: wall,
        loss: WriteLoss::Unknown { why: why.into(), bytes_max: bytes },
        saved: None,
        kept: None,
        switch,
        run_id: Some(own.run_id.clone()),
        confirmed: None,
    })
}

/// Whether a replica's history began in the one that the primary had in this `INFO`. The primary may have begun it itself since then, as
/// it does when its start fence is saved.
pub(crate) fn continues_history_of(own: &InstanceInfo, primary: &InstanceInfo) -> bool {
    own.fork_position().zip(primary.position()).is_some_and(|(fork, present)| fork.replid == present.replid)
}

/// Whether the group's last report covers a replica's surplus of `bytes`. `switch` has left them behind; otherwise `last` is taken to have.
fn is_covered(group: &Group, switch: Option<Revision>, last: Option<Revision>, bytes: Option<u64>) -> bool {
    let Some(known) = &group.lost else {
        return false;
    };
    if known.switch.is_none() || known.switch != switch.or(last) {
        return false;
    }
    let is_of_former = |switch: &Switch| Some(switch.revision) == known.switch && switch.from == known.instance;
    match known.loss {
        // An old primary whose writes could not be paused may have accepted more than the report's upper bound.
        WriteLoss::Unknown { bytes_max: Some(max), .. } if bytes > Some(max) => false,
        // The report counts from the fork, but a primary that has restarted since may lack earlier writes too.
        WriteLoss::Counted(_) if bytes.is_none() && switch.is_some() => false,
        _ => known.loss.is_possible() || group.switches.iter().any(is_of_former),
    }
}

/// Returns the switch that left a replica with writes that the primary may lack, and their bytes if the fork is known.
fn surplus_of_replica(
    group: &Group,
    own: &InstanceInfo,
    primary: Option<&InstanceInfo>,
) -> Option<(Option<Revision>, Option<u64>)> {
    let Some((end, present)) = own.position().zip(group.primary_lineage()) else {
        // Redis before 4.0 shows no fork, so a replica that has not synced since the last switch may have more.
        let has_synced = |last: &&Switch| own.primary_link_up && own.primary != Some(last.from);
        let left = group.last_promotion().filter(|last| !has_synced(last))?;
        let switch = Some(left.revision);
        return (own.keys > 0 && own.run_id.is_real()).then_some((switch, None));
    };
    if own.keys == 0 || end.replid == present.replid {
        return None;
    }
    let has_left_it = |switch: &&Switch| switch.fork.as_ref().is_some_and(|fork| fork.replid == end.replid);
    let switch = group.switches.iter().rev().find(has_left_it);
    // Ignore the primary's INFO if it is from before the promotion.
    let seen = primary.and_then(InstanceInfo::position).filter(|at| at.replid == present.replid);
    let recorded = || Some(effective_fork(group, switch?.fork.as_ref()?, primary)?.position());
    let timelines = Timelines::of(group, primary.into_iter().chain([own]));
    let bytes = seen.into_iter().chain(recorded()).find_map(|kept| match timelines.compare(&end, &kept) {
        Relation::Related { own, .. } => Some(own),
        Relation::Unknown => None,
    });
    // Servers without run ids never show forks, so a missing fork is no sign of lost writes there.
    let may_have_some = own.run_id.is_real();
    // Tolerate only one PING: no write is that short, but many are as long as two or three PINGs.
    let has_some = bytes.map_or(may_have_some, |bytes| bytes > PING_BYTES);
    let switch = switch.map(|switch| switch.revision);
    has_some.then_some((switch, bytes))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use cfgserver_model::testing::{ADDRESSES, group, healthy_info};
    use cfgserver_model::{Lineage, Role, RunId};

    use super::*;

    fn primary(replid: &str, replid2: Option<&str>, second_offset: u64) -> InstanceInfo {
        let lineage = Lineage { replid: replid.into(), replid2: replid2.map(Into::into) };
        InstanceInfo { lineage: Some(lineage), second_offset, uptime_s: 5_000, ..healthy_info("a", Role::Primary) }
    }

    fn switched(revision: Revision, fork: Option<(&str, u64)>) -> Switch {
        Switch {
            revision,
            from: ADDRESSES[0],
            from_host: None,
            to: ADDRESSES[1],
            epoch: revision,
            at: Timestamp(10_000_000),
            automatic: true,
            from_run_id: Some(RunId::new("a")),
            to_run_id: None,
            to_replid: None,
            fork: fork.map(|(replid, first)| Fork { replid: replid.into(), first }),
        }
    }

    fn own(
        switches: Vec<Switch>,
        own: &InstanceInfo,
        of_primary: &InstanceInfo,
    ) -> (Result<(String, u64), &'static str>, Option<Revision>) {
        let group = Group { switches, ..group() };
        let found = diverged_writes(&group, ADDRESSES[0], own, Some(of_primary), Timestamp(10_001_000));
        (found.from.map(|fork| (fork.replid.to_string(), fork.first)), found.switch)
    }

    #[test]
    fn a_former_primary_has_alone_what_it_wrote_behind_the_fork() {
        let former = primary("first", None, 0);
        let at = |first| Ok(("first".to_owned(), first));
        // After a second switch only the record of the first one shows the fork.
        let switches = vec![switched(5, Some(("first", 101))), switched(8, Some(("second", 400)))];
        let third = primary("third", Some("second"), 400);
        assert_eq!(own(switches, &former, &third), (at(101), Some(5)));
        let second = primary("second", Some("first"), 101);
        assert_eq!(own(vec![switched(5, None)], &former, &second), (at(101), Some(5)), "not on record");
    }

    #[test]
    fn a_primary_that_restarted_with_less_moves_the_fork_back_or_hides_it() {
        let fork = Fork { replid: "first".into(), first: 101 };
        let first_after = |histories: &[&str], mut seen: InstanceInfo| {
            let mut group = group();
            group.switches = vec![switched(5, Some(("first", 101)))];
            group.histories = histories.iter().map(|id| (*id).into()).collect();
            seen.primary_offset = 500;
            group.members.get_mut(&group.primary).unwrap().lineage = seen.lineage.clone();
            effective_fork(&group, &fork, Some(&seen)).map(|fork| fork.first)
        };
        let first = |seen| first_after(&["first"], seen);
        assert_eq!(first(primary("second", Some("first"), 101)), Some(101));
        assert_eq!(first(primary("third", Some("second"), 400)), Some(101), "a second switch, or a later snapshot");
        let copy_of_restarted = primary("third", Some("restarted"), 400);
        assert_eq!(first_after(&["first", "second"], copy_of_restarted), None);
        assert_eq!(first(primary("restarted", Some("first"), 61)), Some(61), "an older snapshot");
        assert_eq!(first(primary("restarted", None, 0)), None, "an append-only file");
    }

    #[test]
    fn a_switch_does_not_account_for_a_history_that_it_did_not_leave() {
        let promoted = primary("second", Some("first"), 101);
        let mut group = group();
        group.switches = vec![switched(5, Some(("first", 101)))];
        group.histories = vec!["first".into(), "restarted".into()];
        group.members.get_mut(&group.primary).unwrap().lineage = promoted.lineage.clone();
        let by_hand = Fork { replid: "restarted".into(), first: 40 };
        for seen in [promoted, primary("first", None, 0)] {
            assert_eq!(effective_fork(&group, &by_hand, Some(&seen)), None);
        }
    }

    #[test]
    fn a_replica_that_others_promoted_has_alone_what_it_wrote_since() {
        let now = primary("first", None, 0);
        let stray = primary("stray", Some("first"), 300);
        assert_eq!(own(vec![], &stray, &now), (Ok(("first".to_owned(), 300)), None));
        // The group has switched too, so the earlier of the two forks counts.
        let second = primary("second", Some("first"), 200);
        let switches = vec![switched(5, Some(("first", 200)))];
        assert_eq!(own(switches, &stray, &second), (Ok(("first".to_owned(), 200)), Some(5)));
    }

    #[test]
    fn a_replica_has_alone_what_it_received_behind_the_fork() {
        let surplus = |switches, replid, offset| {
            let mut replica = primary(replid, None, 0);
            (replica.role, replica.replica_offset, replica.primary_offset) = (Role::Replica, offset, offset);
            let mut second = primary("second", Some("first"), 101);
            second.primary_offset = 500;
            let mut group = Group { switches, ..group() };
            group.members.get_mut(&group.primary).unwrap().lineage.clone_from(&second.lineage);
            surplus_of_replica(&group, &replica, Some(&second))
        };
        let switch = || vec![switched(5, Some(("first", 101)))];
        assert_eq!(surplus(switch(), "first", 150), Some((Some(5), Some(50))));
        assert_eq!(surplus(vec![], "first", 150), Some((None, Some(50))));
        assert_eq!(surplus(switch(), "restarted", 150), Some((None, None)));
        assert_eq!(surplus(switch(), "first", 100), None, "the primary has it all");
        assert_eq!(surplus(switch(), "first", 114), None, "one PING");
        assert_eq!(surplus(switch(), "first", 128), Some((Some(5), Some(28))), "SET a bc");
        assert_eq!(surplus(switch(), "second", 600), None, "its INFO is newer");
        assert_eq!(surplus(switch(), "from an append-only file", 0), Some((None, None)));
    }

    /// The group after a switch from the history "first" to "second", and the report on a replica at the former primary's address.
    fn reported(change: impl FnOnce(&mut Group, &mut InstanceInfo)) -> Option<LostWrites> {
        let second = primary("second", Some("first"), 101);
        let mut group = group();
        (group.switches, group.histories) = (vec![switched(5, Some(("first", 101)))], vec!["first".into()]);
        group.members.get_mut(&group.primary).unwrap().lineage = second.lineage.clone();
        let mut replica = primary("from an append-only file", None, 0);
        (replica.role, replica.primary_offset) = (Role::Replica, 0);
        replica.replica_offset = InstanceInfo::NO_OFFSET;
        change(&mut group, &mut replica);
        surplus_report(&group, (ADDRESSES[0], &replica), None, Some(&second), Timestamp(0))
    }

    #[test]
    fn a_former_primary_that_restarts_after_a_switchover_has_lost_nothing() {
        assert!(reported(|_, _| {}).is_some(), "after a failover");
        assert_eq!(reported(|group, _| group.switches[0].from_run_id = None), None);
    }

    #[test]
    fn the_report_on_a_switch_does_not_cover_a_history_that_ended_with_a_restart() {
        let is_reported = |replid: &str| {
            let report = reported(|group, replica| {
                let switch = Some(5);
                group.lost = reported(|_, _| {}).map(|lost| LostWrites { switch, ..lost }.into());
                group.histories.push("restarted".into());
                replica.lineage.as_mut().unwrap().replid = replid.into();
            });
            report.is_some()
        };
        assert!(!is_reported("from an append-only file"));
        assert!(is_reported("restarted"));
    }

    #[test]
    fn a_restarted_primary_has_lost_its_history() {
        let second = primary("second", Some("first"), 101);
        let restarted = InstanceInfo { run_id: RunId::new("restarted"), ..primary("fresh", Some("first"), 150) };
        let switches = || vec![switched(5, Some(("first", 101)))];
        assert_eq!(own(switches(), &restarted, &second), (Err("it was restarted"), Some(5)));
        let other = primary("fresh", None, 0);
        assert_eq!(own(switches(), &other, &second).1, None);
        let old = InstanceInfo { lineage: None, ..other };
        assert!(own(switches(), &old, &second).0.unwrap_err().contains("4.0"));
    }
}
