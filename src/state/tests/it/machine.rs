//! The replicated state machine, entry by entry.
mod configure;
mod differences;
mod failovers;
mod history;
mod hosts;
mod merges;
mod pools;
mod records;
pub(crate) mod settings;
mod splits;
pub(crate) mod users;

use std::collections::{BTreeMap, BTreeSet};

use cfgserver_model::{
    Address, Event, FailoverAbortReason, FailoverKind, FailoverStage, Group, GroupName, Lineage, Member, RunId,
    Setting, Timestamp,
};
use cfgserver_state::{
    ApplyOutput, Command, CommandOutcome, DirtyRecords, Entry, Rejection, ResetGroup, State, SwitchProof, apply,
};

fn at(port: u16) -> Address {
    Address::parse("127.0.0.1", &port.to_string()).unwrap()
}

fn name(text: &str) -> GroupName {
    GroupName::new(text).unwrap()
}

fn run_id(port: u16) -> RunId {
    RunId::new(format!("{port:040x}"))
}

fn member(port: u16) -> Member {
    Member {
        run_id: Some(run_id(port)),
        lineage: Some(Lineage { replid: "aaaa".into(), replid2: None }),
        synced: true,
        non_empty: true,
        quarantine: None,
        priority: None,
        joining: false,
        ..Member::default()
    }
}

/// A state machine under test, with the clock of its proposer.
#[derive(Default)]
struct TestedState {
    state: State,
    now: u64,
    /// What a node would have on its disk.
    stored: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl TestedState {
    fn apply(&mut self, command: Command) -> ApplyOutput {
        self.now += 1;
        let at = Timestamp(self.now);
        let applied = apply(&mut self.state, &Entry::new(command, at));
        self.store(&applied);
        applied
    }

    /// Writes the records that changed, as a node does. A restart must give the same state.
    fn store(&mut self, applied: &ApplyOutput) {
        for record in self.state.records(&applied.touched) {
            match record.value {
                Some(value) => self.stored.insert(record.key, value),
                None => self.stored.remove(&record.key),
            };
        }
        let restarted = State::from_records(self.stored.clone()).unwrap();
        assert_eq!(restarted, self.state, "something that changed was not written");
    }

    fn done(&mut self, command: Command) -> Vec<Event> {
        let applied = self.apply(command);
        assert!(!matches!(applied.outcome, CommandOutcome::Rejected(_)), "{:?}", applied.outcome);
        applied.events
    }

    fn refused(&mut self, command: Command) -> Rejection {
        let before = self.state.clone();
        let applied = self.apply(command);
        let CommandOutcome::Rejected(rejection) = applied.outcome else { panic!("accepted: {:?}", applied.outcome) };
        assert!(applied.events.is_empty());
        assert_eq!(self.state.all_records()[1..], before.all_records()[1..], "a rejection changed a group");
        assert_eq!(self.state.revision(), before.revision());
        rejection
    }

    fn group(&self, group: &str) -> Group {
        self.state.group_named(group).unwrap().as_ref().clone()
    }

    /// Group `g` with a primary at 1 and synced replicas at 2 and 3.
    fn with_group() -> Self {
        let mut world = Self::default();
        world.done(monitor("g", 1, 2));
        let Group { id: group, version: on, .. } = world.group("g");
        let members = [1, 2, 3].map(|port| (at(port), member(port))).into();
        world.done(Command::Learn { group, on, members });
        world
    }

    fn open(&self, candidate: u16) -> Command {
        let Group { id: group, version: on, .. } = self.group("g");
        let (candidate, run_id) = (at(candidate), run_id(candidate));
        Command::OpenFailover {
            group,
            on,
            kind: FailoverKind::Automatic,
            votes: 2,
            silent_ms: None,
            candidate,
            run_id,
            check: Default::default(),
            gap_ms: None,
            cutoffs: BTreeMap::new(),
            why: None,
        }
    }

    fn complete(&self, promoted: u16) -> Command {
        let Group { id: group, version: on, epoch, .. } = self.group("g");
        Command::CompletePromotion { group, on, epoch, proof: proof(promoted) }
    }

    fn abort(&self, fault: FailoverAbortReason) -> Command {
        let Group { id: group, version: on, epoch, .. } = self.group("g");
        Command::AbortFailover { group, on, epoch, fault }
    }
}

fn proof(promoted: u16) -> SwitchProof {
    SwitchProof { run_id: run_id(promoted), lineage: None, fork: None }
}

fn monitor(group: &str, port: u16, quorum: u32) -> Command {
    Command::Monitor { host: None, name: name(group), primary: at(port), quorum, settings: Vec::new() }
}

fn kinds(events: &[Event]) -> Vec<String> {
    let kind = |event: &Event| format!("{:?}", event.kind);
    events.iter().map(|event| kind(event).split([' ', '(', '{']).next().unwrap().to_owned()).collect()
}

#[test]
fn monitor_repeats_are_ok_and_others_are_refused() {
    let mut world = TestedState::default();
    assert_eq!(kinds(&world.done(monitor("g", 1, 2))), ["Monitor"]);
    let revision = world.state.revision();
    assert!(world.done(monitor("g", 1, 2)).is_empty());
    assert_eq!(world.state.revision(), revision, "a repeat changes nothing");
    assert_eq!(world.refused(monitor("g", 1, 3)), Rejection::DuplicateName);
    assert_eq!(world.refused(monitor("g", 9, 2)), Rejection::DuplicateName);
    assert_eq!(world.refused(monitor("h", 1, 2)), Rejection::AddressTaken(name("g")));
    assert_eq!(world.refused(monitor("h", 2, 0)), Rejection::Invalid);
}

#[test]
fn monitor_of_the_address_after_a_switch_is_ok() {
    let mut world = TestedState::with_group();
    world.done(world.open(2));
    world.done(world.complete(2));
    world.done(monitor("g", 2, 2));
    world.done(monitor("g", 1, 2));
    assert_eq!(world.refused(monitor("g", 3, 2)), Rejection::DuplicateName);
}

#[test]
fn set_is_all_or_nothing() {
    let mut world = TestedState::with_group();
    let set = |settings| Command::Set { name: name("g"), settings };
    let bad = vec![Setting::Quorum(5), Setting::ParallelSyncs(0)];
    assert_eq!(world.refused(set(bad)), Rejection::Invalid);
    assert_eq!(world.group("g").config.quorum, 2);
    let events = world.done(set(vec![Setting::Quorum(5), Setting::AuthPass("secret".to_owned().into())]));
    assert_eq!(kinds(&events), ["Set", "Set"]);
    assert!(!format!("{events:?}").contains("secret"), "secrets are masked in events");
    assert_eq!(world.group("g").config.quorum, 5);
}

#[test]
fn a_command_planned_on_an_older_version_is_refused() {
    let mut world = TestedState::with_group();
    let planned = world.open(2);
    world.done(Command::Set { name: name("g"), settings: vec![Setting::Quorum(1)] });
    assert_eq!(world.refused(planned), Rejection::Moved);
}

#[test]
fn reset_forgets_only_what_it_is_told_and_not_between_the_commits() {
    let mut world = TestedState::with_group();
    let reset = |world: &TestedState, forget: &[u16]| {
        let Group { id: group, version: on, .. } = world.group("g");
        let forget: BTreeSet<_> = forget.iter().map(|port| at(*port)).collect();
        Command::Reset { groups: vec![ResetGroup { group, on, forget }] }
    };
    world.done(world.open(2));
    assert_eq!(world.refused(reset(&world, &[3])), Rejection::InProgress);
    world.done(world.complete(2));
    let applied = world.apply(reset(&world, &[2, 3]));
    assert_eq!(applied.outcome, CommandOutcome::Count(1));
    let group = world.group("g");
    assert_eq!(group.members.keys().copied().collect::<Vec<_>>(), [at(1), at(2)], "never the primary");
    assert!(group.members[&at(2)].synced, "what makes a promotion safe is kept");
}

#[test]
fn time_never_goes_back() {
    let mut world = TestedState { now: 1_000, ..TestedState::default() };
    world.done(monitor("g", 1, 1));
    world.now = 5;
    world.done(monitor("h", 2, 1));
    assert_eq!(world.state.header().now, Timestamp(1_001));
}

#[test]
fn a_member_of_another_group_is_not_adopted() {
    let mut world = TestedState::with_group();
    world.done(monitor("h", 7, 1));
    let Group { id: group, version: on, .. } = world.group("h");
    world.done(Command::Learn { group, on, members: [(at(3), member(3))].into() });
    assert!(!world.group("h").members.contains_key(&at(3)));
    assert_eq!(world.state.group_at(at(3)).unwrap().name, name("g"));
}

#[test]
fn records_give_the_state_back() {
    let mut world = TestedState::with_group();
    world.done(world.open(2));
    let records = world.state.all_records();
    let pairs = records.into_iter().map(|record| (record.key, record.value.unwrap()));
    let again = State::from_records(pairs).unwrap();
    assert_eq!(again, world.state);
    assert!(matches!(world.group("g").failover.unwrap().stage, FailoverStage::Promote));
}

/// A node writes once for several entries.
#[test]
fn the_merged_changes_of_several_entries_are_what_a_snapshot_holds() {
    let mut world = TestedState::with_group();
    world.done(monitor("h", 7, 1));
    let mut stored = world.stored.clone();
    let mut touched = DirtyRecords::default();
    for command in [world.open(3), Command::Remove { name: name("h") }, monitor("i", 8, 1)] {
        touched.merge(world.apply(command).touched);
    }
    for record in world.state.records(&touched) {
        match record.value {
            Some(value) => stored.insert(record.key, value),
            None => stored.remove(&record.key),
        };
    }
    let snapshot = world.state.all_records().into_iter();
    let snapshot: BTreeMap<_, _> = snapshot.map(|record| (record.key, record.value.unwrap())).collect();
    assert_eq!(stored, snapshot);
}

#[test]
fn the_groups_that_moved_since_a_revision_are_found_in_the_order_of_the_log() {
    let mut world = TestedState::with_group();
    let moved = |world: &TestedState, since| -> Vec<String> {
        let groups = world.state.moved_since(since);
        groups.map(|group| group.name.to_string()).collect()
    };
    assert_eq!(moved(&world, 0), ["g"]);
    let before = world.state.revision();
    assert_eq!(moved(&world, before), [""; 0]);
    world.done(monitor("later", 7000, 1));
    world.done(Command::Set { name: name("g"), settings: vec![Setting::Quorum(3)] });
    assert_eq!(moved(&world, before), ["later"], "a setting is no move");
    world.done(world.open(2));
    world.done(world.complete(2));
    assert_eq!(moved(&world, before), ["later", "g"]);
    assert_eq!(moved(&world, world.state.revision() - 1), ["g"]);
    assert_eq!(moved(&world, world.state.revision()), [""; 0]);
    world.done(Command::Remove { name: name("later") });
    assert_eq!(moved(&world, 0), ["g"]);
}

#[test]
fn records_that_are_not_ours_are_refused() {
    assert!(State::from_records([(b"x".to_vec(), Vec::new())]).is_err());
    assert!(State::from_records([(b"h".to_vec(), vec![0xc1])]).is_err());
}
