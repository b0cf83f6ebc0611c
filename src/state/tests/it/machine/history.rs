//! What the state keeps of its own changes.

use std::sync::Arc;

use cfgserver_model::{
    Author, AutoFailover, FailoverAbortReason, FailoverKind, Group, GroupId, LossCount, LostWrites, Member,
    PlannedWorkMode, ReadOverride, RequestedBy, Setting, SwitchReason, Timestamp, WriteLoss,
};
use cfgserver_state::{
    BASE_LEVEL, ChangedValue, Command, Entry, HISTORY_LEVEL, History, HistoryEvent, HistoryRecord, LEVEL, ObjectKind,
    PlannedWorkChange, ResetGroup, State, SwitchKind, SwitchRecord, apply, testing,
};

use super::{TestedState, at, member, monitor, name};

fn author(operator: &str) -> RequestedBy {
    Some(Arc::new(Author { operator: operator.into(), reason: "INC-4711".into(), ..Author::default() }))
}

fn set(settings: &[Setting]) -> Command {
    Command::Set { name: name("g"), settings: settings.to_vec() }
}

impl TestedState {
    /// A group of a cluster that has a history.
    fn with_history() -> Self {
        let mut world = Self::with_group();
        world.done(Command::Raise { level: HISTORY_LEVEL });
        world
    }

    /// Applies a command of an operator; the record that it left.
    fn recorded(&mut self, command: Command, by: RequestedBy) -> Option<HistoryRecord> {
        let before = self.state.revision();
        self.now += 1;
        let at = Timestamp(self.now);
        let applied = apply(&mut self.state, &Entry { by, ..Entry::new(command, at) });
        self.store(&applied);
        let latest = self.state.history().before(u64::MAX).next();
        latest.filter(|(revision, _)| *revision > before).map(|(_, record)| HistoryRecord::clone(record))
    }

    fn changed(&mut self, command: Command) -> Vec<ChangedValue> {
        match self.recorded(command, None).map(|record| record.what) {
            Some(HistoryEvent::Changed(changed)) => changed.values,
            other => panic!("no change by an operator: {other:?}"),
        }
    }

    fn switched(&mut self, command: Command) -> SwitchRecord {
        match self.recorded(command, None).map(|record| record.what) {
            Some(HistoryEvent::Switched(switched)) => switched,
            other => panic!("no change of a primary: {other:?}"),
        }
    }
}

/// `group g: quorum 2 -> 3`
fn line(value: &ChangedValue) -> String {
    let [before, after] = [&value.before, &value.after].map(|value| value.as_deref().unwrap_or("-"));
    let names = value.names.join(" ");
    format!("{} {names}: {} {before} -> {after}", value.kind.noun(), value.option)
}

#[test]
fn a_setting_is_kept_with_its_author_and_both_values() {
    let mut world = TestedState::with_history();
    let record = world.recorded(set(&[Setting::Quorum(3)]), author("admin1@laptop")).unwrap();
    assert_eq!(record.by, author("admin1@laptop"));
    assert_eq!(record.at, Timestamp(world.now));
    let HistoryEvent::Changed(changed) = record.what else { panic!("an operator did it") };
    assert_eq!(changed.values.iter().map(line).collect::<Vec<_>>(), ["group g: quorum 2 -> 3"]);
    assert_eq!(world.recorded(set(&[Setting::Quorum(3)]), None), None, "nothing changed");

    let latest = |world: &TestedState, option: &str| {
        let (_, record) = world.state.history().latest(ObjectKind::Group, "g", option)?;
        Some(record.by.as_ref()?.operator.to_string())
    };
    assert_eq!(latest(&world, "quorum"), Some("admin1@laptop".to_owned()));
    world.recorded(set(&[Setting::ParallelSyncs(2)]), author("admin2"));
    assert_eq!(latest(&world, "quorum"), Some("admin1@laptop".to_owned()));
    assert_eq!(latest(&world, "parallel-syncs"), Some("admin2".to_owned()));
    assert_eq!(latest(&world, "mode"), None, "set before there was a history");
    world.recorded(monitor("h", 7, 1), author("admin3"));
    let made = world.state.history().latest(ObjectKind::Group, "h", "quorum");
    assert!(made.is_some(), "the value that the group was made with");
}

#[test]
fn below_its_level_a_cluster_has_no_history() {
    let mut world = TestedState::with_group();
    assert_eq!(world.recorded(set(&[Setting::Quorum(3)]), author("admin1")), None);
    world.done(world.open(2));
    assert!(world.group("g").failover.unwrap().by.is_none());
    assert_eq!(world.state.history(), &History::default());
}

#[test]
fn every_decision_of_operators_is_kept_and_nothing_that_the_leader_learns() {
    let mut world = TestedState::with_history();
    let lines = |values: Vec<ChangedValue>| values.iter().map(line).collect::<Vec<_>>();
    let made = lines(world.changed(monitor("h", 7, 1)));
    assert_eq!(made, ["group h:  - -> 127.0.0.1:7"]);
    let removed = lines(world.changed(Command::Remove { name: name("h") }));
    assert_eq!(removed, ["group h:  127.0.0.1:7 -> -"]);
    let reads = Some(ReadOverride { serves: false, until: None, reason: "backup".into() });
    let (group, address) = (name("g"), at(3));
    let overridden = world.changed(Command::OverrideReads { name: group, address, reads });
    assert_eq!(lines(overridden), ["group g: reads 127.0.0.1:3 auto -> off \"backup\""]);
    let Group { id, version: on, .. } = world.group("g");
    let forget = [at(3)].into();
    let groups = vec![ResetGroup { group: id, on, forget }];
    assert_eq!(lines(world.changed(Command::Reset { groups })), ["group g: reset 127.0.0.1:3 -> -"]);
    let on = world.group("g").version;
    let info = Member { non_empty: false, ..member(2) };
    let learn = Command::Learn { group: id, on, members: [(at(2), info), (at(4), member(4))].into() };
    assert_eq!(world.recorded(learn, None), None);
}

#[test]
fn no_secret_is_kept() {
    let mut world = TestedState::with_history();
    let secret = |text: &str| Setting::AuthPass(text.to_owned().into());
    for command in [
        set(&[secret("hunter1")]),
        set(&[secret("hunter2")]),
        testing::set("joe", "on >hunter3 +ping"),
        testing::set("joe", ">hunter4"),
    ] {
        let values = world.changed(command);
        assert!(!values.is_empty());
    }
    let kept: Vec<_> = world.state.history().before(u64::MAX).collect();
    let text = format!("{kept:?}");
    let hash = world.state.users().get("joe").unwrap().passwords[0].clone();
    assert!(!text.contains("hunter") && !text.contains(hash.as_str()), "{text}");
    let passwords = text.matches("******").count();
    assert!(passwords >= 4, "that a password changed is shown: {text}");
}

fn ended(world: &TestedState) -> Command {
    let Group { id: group, version: on, epoch, .. } = world.group("g");
    Command::EndFailover { group, on, epoch, timed_out: false }
}

#[test]
fn a_failover_that_run_reports_is_automatic_and_names_the_gap_that_it_accepted() {
    let mut world = TestedState::with_history();
    let mut open = world.open(2);
    if let Command::OpenFailover { kind, gap_ms, .. } = &mut open {
        (*kind, *gap_ms) = (FailoverKind::Exited, Some(20_000));
    }
    world.recorded(open, author("run"));
    let complete = world.complete(2);
    let record = world.recorded(complete, None).unwrap();
    let HistoryEvent::Switched(switched) = &record.what else { panic!("a switch") };
    assert_eq!((switched.kind, &record.by), (SwitchKind::Automatic, &None));
    let lost = switched.lost.as_ref().unwrap();
    assert_eq!(lost.instance, switched.from);
    assert!(cfgserver_model::text::format_loss(&lost.loss).ends_with("at least the last 20 s"));
}

#[test]
fn a_switch_keeps_its_reason_once_every_node_does() {
    let reason = SwitchReason { case: Some("the primary is down".into()), cause: "2 nodes".into() };
    for (level, is_kept) in [(BASE_LEVEL, false), (LEVEL, true)] {
        let mut world = TestedState::with_history();
        world.done(Command::Raise { level });
        let mut open = world.open(2);
        if let Command::OpenFailover { why, .. } = &mut open {
            *why = Some(Arc::new(reason.clone()));
        }
        world.recorded(open, None);
        let switched = world.switched(world.complete(2));
        assert_eq!(switched.case == reason.case, is_kept, "level {level}");
        assert_eq!(switched.cause.as_ref() == Some(&reason.cause), is_kept, "level {level}");
    }
}

#[test]
fn a_switch_has_its_phases_and_the_operator_who_wanted_it() {
    let mut world = TestedState::with_history();
    let mut planned = world.open(2);
    if let Command::OpenFailover { kind, .. } = &mut planned {
        *kind = FailoverKind::Operator;
    }
    world.now += 100;
    assert_eq!(world.recorded(planned, author("admin1")), None, "nothing has switched yet");
    world.now += 41;
    let complete = world.complete(2);
    let record = world.recorded(complete, None).unwrap();
    let revision = world.state.revision();
    assert_eq!(record.by, author("admin1"));
    world.now += 999;
    world.done(ended(&world));
    let record = world.state.history().get(revision).unwrap();
    let HistoryEvent::Switched(switched) = &record.what else { panic!("a switch") };
    assert_eq!((switched.kind, switched.from, switched.to), (SwitchKind::Planned, at(1), Some(at(2))));
    let phases = (switched.opened_ms, switched.promoted_ms, switched.followed_ms);
    assert_eq!(phases, (None, Some(42), Some(1_000)));
    assert_eq!(switched.left_behind, 2, "neither replica was seen to follow");
}

/// The former primary, and a replica that somebody had made a master: the report of the one hid that of the other.
#[test]
fn what_two_instances_lose_with_one_switch_is_kept_for_both() {
    let mut world = TestedState::with_history();
    world.done(Command::Raise { level: LEVEL });
    world.done(world.open(2));
    world.done(world.complete(2));
    let (group, switch) = (world.group("g").id, world.state.revision());
    for (port, writes) in [(3, 5), (1, 35)] {
        let count = LossCount { writes, ..LossCount::default() };
        let lost = LostWrites {
            instance: at(port),
            at: Timestamp(0),
            loss: WriteLoss::Counted(count),
            saved: None,
            kept: None,
            switch: Some(switch),
            run_id: None,
            confirmed: None,
        };
        world.done(Command::LoseWrites { group, lost });
    }
    let records = world.state.history().before(u64::MAX);
    let lost = records.filter_map(|(_, record)| match &record.what {
        HistoryEvent::Switched(switched) => switched.lost.as_ref().map(|lost| lost.instance),
        HistoryEvent::Changed(_) => None,
    });
    assert_eq!(lost.collect::<Vec<_>>(), [at(1), at(3)]);
}

#[test]
fn a_clock_that_was_ahead_dates_no_later_change_and_its_own_are_known() {
    let mut world = TestedState::with_history();
    world.done(Command::Raise { level: LEVEL });
    let day_ms = 24 * 3_600_000;
    let today = 400 * day_ms;
    let mut change = |quorum, at, date: Option<u64>| {
        let entry = Entry { date: date.map(Timestamp), ..Entry::new(set(&[Setting::Quorum(quorum)]), Timestamp(at)) };
        let applied = apply(&mut world.state, &entry);
        world.store(&applied);
        world.state.revision()
    };
    let before = change(3, today, None);
    let wrong = change(4, 2 * today, None);
    let after = change(5, 2 * today + 1, Some(today + 1));
    // The proposer has not yet learnt the cluster time, which is ahead.
    let last = change(6, today + 2, None);
    let history = world.state.history();
    let dated = [before, wrong, after, last].map(|revision| history.get(revision).unwrap().dated().0);
    assert_eq!(dated, [today, 2 * today, today + 1, today + 2]);
    assert_eq!(history.misdated(Timestamp(today + 3)), [wrong].into());
    // The result is the same years later.
    assert_eq!(history.misdated(Timestamp(9 * today)), [wrong].into());
}

#[test]
fn values_with_an_end_are_recorded_as_they_were_set_after_a_clock_was_ahead() {
    let end = Timestamp(1_800_000_000_000);
    let failover = |value| set(&[Setting::Automatic(value)]);
    // The clock is ahead by less than the normal skew, then by hours.
    for ahead_ms in [1_000, 8 * 3_600_000] {
        let mut world = TestedState::with_history();
        world.done(Command::Raise { level: LEVEL });
        world.now = end.0 + ahead_ms;
        world.done(Command::Noop);
        world.now = end.0 - 30_000;
        let mut lines = |command| world.changed(command).iter().map(line).collect::<Vec<_>>();
        assert_eq!(lines(failover(AutoFailover::OffUntil(end))), ["group g: failover on -> until 1800000000"]);
        assert_eq!(lines(failover(AutoFailover::On)), ["group g: failover until 1800000000 -> on"]);
        let reads = Some(ReadOverride { serves: false, until: Some(end), reason: "".into() });
        assert_eq!(
            lines(Command::OverrideReads { name: name("g"), address: at(3), reads }),
            ["group g: reads 127.0.0.1:3 auto -> off until 1800000000"]
        );
        let change = PlannedWorkChange::Switch(PlannedWorkMode::PausedUntil(end));
        let paused = lines(Command::Planned { change }).concat();
        assert!(paused.ends_with("-> paused until 2027-01-15 08:00:00 UTC"), "{paused}");
        lines(failover(AutoFailover::OffUntil(end)));
        let removed = lines(Command::Remove { name: name("g") }).concat();
        assert!(removed.contains("failover until 1800000000"), "{removed}");
    }
}

/// Nodes of earlier versions must produce the same records.
#[test]
fn below_level_6_an_end_that_has_passed_is_not_recorded() {
    let mut world = TestedState::with_history();
    world.done(Command::Raise { level: 5 });
    world.changed(set(&[Setting::Automatic(AutoFailover::Off)]));
    let passed = AutoFailover::OffUntil(Timestamp(1));
    let values = world.changed(set(&[Setting::Automatic(passed)]));
    assert_eq!(line(&values[0]), "group g: failover off -> on");
}

#[test]
fn a_primary_that_is_not_replaced_is_kept_with_the_reason_once() {
    let mut world = TestedState::with_history();
    let (group, on) = (world.group("g").id, world.group("g").version);
    let outage = |group: GroupId, on, why: &str| Command::Outage {
        group,
        on,
        votes: 2,
        silent_ms: None,
        replicas: [(at(2), why.into())].into(),
    };
    let failed = world.switched(outage(group, on, "was never in sync"));
    let fault = failed.fault.unwrap();
    assert!(failed.to.is_none() && fault.contains("127.0.0.1:2 was never in sync"), "{fault}");
    let on = world.group("g").version;
    assert_eq!(world.recorded(outage(group, on, "is down"), None), None, "the same outage");

    world.now += 9;
    world.done(world.open(2));
    world.now += 4;
    let Group { version: on, epoch, .. } = world.group("g");
    let given_up = world.switched(Command::AbortFailover { group, on, epoch, fault: FailoverAbortReason::PrimaryBack });
    assert_eq!((given_up.to, given_up.promoted_ms), (Some(at(2)), Some(5)));
    assert_eq!(given_up.fault.as_deref(), Some("the primary was back"));
}

#[test]
fn the_history_has_a_limit_and_switches_do_not_push_out_what_operators_did() {
    let mut state = State::default();
    let mut now = 1;
    let mut done = |state: &mut State, command, ms: u64| {
        now += ms;
        let applied = apply(state, &Entry::new(command, Timestamp(now)));
        state.records(&applied.touched).len()
    };
    done(&mut state, Command::Raise { level: HISTORY_LEVEL }, 1);
    done(&mut state, monitor("g", 1, 1), 1);
    let quorum = |number: usize| set(&[Setting::Quorum(number as u32 + 2)]);
    for number in 0..=History::RECORDS_MAX {
        done(&mut state, quorum(number), 1);
    }
    assert_eq!(state.history().revisions().count(), History::RECORDS_MAX);
    let records = state.all_records().into_iter();
    let again = State::from_records(records.map(|record| (record.key, record.value.unwrap())));
    assert_eq!(again.unwrap(), state);
    // Expired records are deleted in small batches.
    let mut upgraded = state.clone();
    let written = done(&mut state, quorum(1), History::AGE_MS_MAX + 60_000);
    assert!(written < 40, "{written} records were written for one entry");
    assert!(state.history().revisions().count() < History::RECORDS_MAX);
    // A clock that is wrong for a moment must not delete everything.
    done(&mut upgraded, Command::Raise { level: LEVEL }, 1);
    done(&mut upgraded, quorum(2), 2 * History::AGE_MS_MAX);
    assert_eq!(upgraded.history().revisions().count(), History::RECORDS_MAX);
}
