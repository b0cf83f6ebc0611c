use cfgserver_model::testing::{ADDRESSES, group, healthy_info, member, up_sighting};
use cfgserver_model::{
    FullSyncProgress, JoiningInstance, PlannedWorkMode, ReplicaLine, Role, RunId, ServerRelease, Timestamp, Verdict,
};
use cfgserver_state::{CommandOutcome, DesiredMembers, Entry, NewDrain, apply};

use super::*;

const OLD: Address = ADDRESSES[0];
const REPLICA: Address = ADDRESSES[1];
const NEW: Address = ADDRESSES[2];

/// A group with a primary and a replica, and an instance that is to join.
struct Moving {
    state: State,
    watch: PlannedWorkReconciler,
    seen: BTreeMap<Address, Sighting>,
    now: u64,
}

fn follows(run_id: &str, primary: Address) -> InstanceInfo {
    let mut info = healthy_info(run_id, Role::Replica);
    info.primary = Some(primary);
    info
}

impl Moving {
    fn new(leaving: &[Address]) -> Self {
        let mut moving = Self {
            state: State::default(),
            watch: PlannedWorkReconciler::new(Instant(0)),
            seen: BTreeMap::new(),
            now: 10_000,
        };
        moving.apply(Command::Monitor {
            name: group().name,
            primary: OLD,
            host: None,
            quorum: 1,
            settings: Vec::new(),
        });
        moving.learn(REPLICA, "b");
        moving.learn(OLD, "a");
        let change = PlannedWorkChange::Switch(PlannedWorkMode::On);
        moving.apply(Command::Planned { change });
        let mut primary = healthy_info("a", Role::Primary);
        let line = |address| ReplicaLine { address, offset: 100 };
        primary.replicas = vec![line(REPLICA), line(NEW)];
        moving.sees(OLD, primary);
        moving.sees(REPLICA, follows("b", OLD));
        let joining = JoiningInstance { run_id: RunId::new("c"), may_discard: false, copies: false };
        moving.changes(MembersChange::Want(DesiredMembers {
            on: 0,
            joining: BTreeMap::from([(NEW, joining)]),
            leaving: leaving.iter().copied().collect(),
            ..DesiredMembers::default()
        }));
        moving
    }

    fn group(&self) -> Arc<Group> {
        self.state.groups().next().unwrap().clone()
    }

    fn apply(&mut self, command: Command) {
        let at = Timestamp(self.now);
        let applied = apply(&mut self.state, &Entry::new(command, at));
        assert!(!matches!(applied.outcome, CommandOutcome::Rejected(_)), "{applied:?}");
    }

    fn learn(&mut self, address: Address, run_id: &str) {
        let known = self.group();
        let members = BTreeMap::from([(address, member(run_id))]);
        let (group, on) = (known.id, known.version);
        self.apply(Command::Learn { group, on, members });
    }

    fn changes(&mut self, change: MembersChange) {
        let group = self.group().id;
        let change = PlannedWorkChange::Members { group, change };
        self.apply(Command::Planned { change });
    }

    /// What a probe sees of a member.
    fn sees(&mut self, address: Address, info: InstanceInfo) {
        self.seen.insert(address, up_sighting(info, Instant(self.now)));
    }

    fn look(&mut self) -> Vec<PlannedStep> {
        let mut watch = std::mem::take(&mut self.watch);
        let (times, now) = (ClockReading::both(Timestamp(self.now)), Instant(self.now));
        let steps = watch.poll(&self.state, &self.seen, &|_| false, times, now);
        self.watch = watch;
        steps
    }

    /// The next steps after a visit with this result.
    fn visited(&mut self, address: Address, info: InstanceInfo) -> Vec<PlannedStep> {
        self.watch.on_visit_result(address, Ok(info), Instant(self.now));
        self.look()
    }

    fn visit(&self, address: Address, order: VisitOrder) -> Vec<PlannedStep> {
        let group = self.group().id;
        vec![PlannedStep::Visit(Visit { group, address, order })]
    }

    fn copy(&self, from: Address) -> Vec<PlannedStep> {
        let run_id = RunId::new("c");
        self.visit(NEW, VisitOrder::Copy { run_id, from })
    }

    /// Applies the only step.
    fn commits(&mut self, steps: Vec<PlannedStep>) {
        match steps.as_slice() {
            [PlannedStep::Commit(command)] => self.apply(command.clone()),
            other => panic!("{other:?}, {:?}", self.watch.outsiders.rows),
        }
    }

    /// The instance copies the data, and becomes a member.
    fn joins(&mut self) {
        let mut empty = healthy_info("c", Role::Primary);
        empty.keys = 0;
        let steps = self.visited(NEW, empty);
        assert_eq!(steps, self.copy(REPLICA), "the primary need not fork");
        let steps = self.visited(NEW, follows("c", REPLICA));
        assert_eq!(steps, self.copy(OLD), "its copy is complete");
        let steps = self.visited(NEW, follows("c", OLD));
        self.commits(steps);
        assert!(self.group().members.contains_key(&NEW));
    }
}

#[test]
fn a_copy_shows_how_much_of_the_data_is_there() {
    let mut moving = Moving::new(&[]);
    let primary = moving.seen.get_mut(&OLD).unwrap().last_info.as_mut().unwrap();
    Arc::make_mut(primary).memory.used = 12 << 30;
    let mut copies = follows("c", REPLICA);
    (copies.primary_link_up, copies.sync_in_progress) = (false, true);
    copies.sync_progress = FullSyncProgress::Part { read: 1, total: 4 };
    moving.visited(NEW, copies);
    let status = moving.watch.status(&moving.state);
    let expected = [
        "1 group is not yet in the desired state: 1 syncing; 9.0 GiB left to sync",
        "syncing: g: 10.0.0.2:6379 -> 10.0.0.3:6379: 3.0 of 12.0 GiB, 0 ms",
    ];
    assert_eq!(status.lines(Timestamp(moving.now)), expected);
    assert_eq!(status.without_progress_counters().groups[0].copied_bytes, 0);
}

#[test]
fn an_instance_joins_once_it_is_in_sync_and_then_the_primary_hands_over() {
    let mut moving = Moving::new(&[OLD]);
    assert_eq!(moving.look(), moving.visit(NEW, VisitOrder::Look));
    moving.joins();
    let steps = moving.look();
    assert!(!steps.iter().any(|step| matches!(step, PlannedStep::Move { .. })), "no probe has seen it yet: {steps:?}");
    moving.sees(NEW, follows("c", OLD));
    let (group, write_loss) = (moving.group().id, false);
    let to = REPLICA;
    assert_eq!(moving.look(), [PlannedStep::Move { group, to, write_loss, cause: MoveCause::Removal }]);
}

#[test]
fn copies_that_break_off_hold_the_group_until_an_operator_resumes_it() {
    let mut moving = Moving::new(&[REPLICA]);
    let mut copying = follows("c", REPLICA);
    copying.primary_link_up = false;
    for is_running in [true, false, true] {
        copying.sync_in_progress = is_running;
        assert_eq!(moving.visited(NEW, copying.clone()), []);
    }
    copying.sync_in_progress = false;
    let steps = moving.visited(NEW, copying);
    moving.commits(steps);
    let run_id = RunId::new("c");
    assert_eq!(moving.look(), moving.visit(NEW, VisitOrder::Detach { run_id }));
    let mut detached = follows("c", OLD);
    (detached.primary, detached.primary_host, detached.primary_link_up) = (None, "127.0.0.1".to_owned(), false);
    assert_eq!(moving.visited(NEW, detached.clone()), [], "it is held");
    let row = moving.watch.outsiders.rows[0].clone();
    assert!(row.phase == MembersPhase::Held && row.waits[0].contains("cfgserver maintenance resume g"), "{row:?}");
    moving.changes(MembersChange::Resume);
    assert_eq!(moving.visited(NEW, detached), moving.copy(REPLICA), "what it holds is half a copy");
}

/// The former primary of a group that was split, or a copy that was held: the primary was restarted without its data meanwhile.
#[test]
fn no_copy_is_given_up_for_a_primary_with_less() {
    let mut moving = Moving::new(&[]);
    let joins = |may_discard| {
        let run_id = RunId::new("c");
        let joining = JoiningInstance { run_id, may_discard, copies: true };
        BTreeMap::from([(NEW, joining)])
    };
    let wants = |moving: &mut Moving, may_discard| {
        let on = moving.state.membership(moving.group().id).unwrap().version;
        moving.changes(MembersChange::Want(DesiredMembers {
            on,
            joining: joins(may_discard),
            leaving: BTreeSet::new(),
            ..DesiredMembers::default()
        }));
    };
    wants(&mut moving, false);
    let mut alone = follows("c", OLD);
    (alone.primary, alone.primary_host, alone.primary_link_up) = (None, "127.0.0.1".to_owned(), false);
    alone.keys = 1_000;
    let mut primary = healthy_info("a", Role::Primary);
    primary.keys = 499;
    moving.sees(OLD, primary.clone());
    assert_eq!(moving.visited(NEW, alone.clone()), []);
    let waits = moving.watch.outsiders.rows[0].waits.clone();
    assert!(waits[0].contains("holds 1000 keys, but the primary"), "{waits:?}");
    primary.keys = 500;
    moving.sees(OLD, primary.clone());
    assert_eq!(moving.visited(NEW, alone.clone()), moving.copy(REPLICA));

    primary.keys = 0;
    moving.sees(OLD, primary);
    wants(&mut moving, true);
    moving.now += VISIT_MS_MAX;
    assert_eq!(moving.visited(NEW, alone), moving.copy(REPLICA), "an operator says so");
}

/// Otherwise groups whose primaries died in the middle of a move wait for each other's hosts.
#[test]
fn a_copy_whose_source_died_keeps_no_host_from_other_groups() {
    let mut moving = Moving::new(&[OLD]);
    let mut begins = follows("c", REPLICA);
    begins.primary_link_up = false;
    assert_eq!(moving.visited(NEW, begins), []);
    let busy = |moving: &Moving| {
        let busy = moving.watch.outsiders.busy_hosts(&moving.state, &moving.seen);
        busy.into_keys().collect::<Vec<IpAddr>>()
    };
    assert_eq!(busy(&moving), [REPLICA.ip, NEW.ip]);
    let down = Verdict::Down { since: Instant(moving.now) };
    moving.seen.get_mut(&REPLICA).unwrap().verdict = down;
    assert!(busy(&moving).is_empty());
    assert_eq!(moving.look(), moving.copy(OLD), "another member has the data");
}

#[test]
fn a_copy_that_cannot_begin_says_so_and_keeps_no_host_from_other_groups() {
    let mut moving = Moving::new(&[OLD]);
    let mut begins = follows("c", REPLICA);
    begins.primary_link_up = false;
    assert_eq!(moving.visited(NEW, begins.clone()), []);
    assert_eq!(moving.watch.outsiders.rows[0].phase, MembersPhase::Copying);
    moving.now += BEGIN_MS_MAX;
    assert_eq!(moving.visited(NEW, begins.clone()), []);
    let row = moving.watch.outsiders.rows[0].clone();
    let why = format!("{NEW} cannot start syncing from {REPLICA}: see the log of {NEW}");
    assert_eq!((row.phase, row.waits), (MembersPhase::Waiting, vec![why]));
    let mut older = begins.clone();
    older.release = ServerRelease::redis("6.2.14");
    moving.sees(REPLICA, {
        let mut newer = follows("b", OLD);
        newer.release = ServerRelease::redis("8.8.0");
        newer
    });
    assert_eq!(moving.visited(NEW, older), []);
    let why = &moving.watch.outsiders.rows[0].waits[0];
    assert!(why.contains(": upgrade it"), "{why}");
    let busy = moving.watch.outsiders.busy_hosts(&moving.state, &moving.seen);
    assert_eq!(busy, BusyHosts::new());
}

#[test]
fn an_instance_that_left_stays_outside_also_while_planned_work_is_paused() {
    let mut moving = Moving::new(&[REPLICA]);
    moving.joins();
    moving.sees(NEW, follows("c", OLD));
    let steps = moving.look();
    moving.commits(steps);
    assert!(!moving.group().members.contains_key(&REPLICA));
    moving.learn(REPLICA, "b");
    assert!(!moving.group().members.contains_key(&REPLICA), "whatever the primary lists");
    let change = PlannedWorkChange::Switch(PlannedWorkMode::Paused);
    moving.apply(Command::Planned { change });
    assert_eq!(moving.look(), moving.visit(REPLICA, VisitOrder::Look));
    let back = healthy_info("b", Role::Primary);
    let run_id = RunId::new("b");
    let detach = moving.visit(REPLICA, VisitOrder::Detach { run_id });
    assert_eq!(moving.visited(REPLICA, back), detach);
    moving.changes(MembersChange::Forget { address: REPLICA });
    assert_eq!(moving.look(), []);
}

#[test]
fn a_change_is_listed_until_the_instance_that_left_is_detached_or_a_visit_fails() {
    let detached = follows("b", Address { ip: InstanceInfo::DETACHED_SERVED.into(), port: 0 });
    let detached =
        InstanceInfo { primary_host: InstanceInfo::DETACHED_SERVED.to_string(), primary_port: 0, ..detached };
    let is_done = |moving: &Moving| {
        let status = moving.watch.status(&moving.state);
        status.updated(&moving.state, Timestamp(moving.now)).is_done()
    };
    for result in [Ok(detached), Err(QueryError::other("connection refused"))] {
        let mut moving = Moving::new(&[REPLICA]);
        moving.joins();
        moving.sees(NEW, follows("c", OLD));
        let steps = moving.look();
        moving.commits(steps);
        assert!(!is_done(&moving), "before the next poll");
        moving.look();
        assert!(!is_done(&moving), "before the first visit");
        moving.visited(REPLICA, follows("b", OLD));
        assert!(!is_done(&moving), "while the order is on its way");
        moving.watch.on_visit_result(REPLICA, result, Instant(moving.now));
        moving.look();
        assert!(is_done(&moving));

        moving.watch = PlannedWorkReconciler::new(Instant(moving.now));
        moving.look();
        assert!(is_done(&moving), "the next leader has not visited it yet");
    }
}

#[test]
fn no_instance_leaves_while_the_copy_that_stays_is_on_a_drained_host() {
    let mut moving = Moving::new(&[REPLICA]);
    moving.joins();
    moving.sees(NEW, follows("c", OLD));
    let late = moving.look();
    let new = NewDrain {
        hosts: BTreeSet::from([NEW.ip]),
        until: Timestamp(moving.now + 3_600_000),
        reason: "reboot".into(),
        partly: false,
        write_loss: false,
        until_undrain: false,
        ignored_proxies: BTreeSet::new(),
        copies: BTreeMap::from([(moving.group().id, BTreeSet::from([OLD]))]),
    };
    let change = PlannedWorkChange::Drain(Box::new(new));
    moving.apply(Command::Planned { change });
    moving.look();
    let row = moving.watch.outsiders.rows[0].clone();
    assert_eq!(row.waits, [format!("{NEW} is on a drained host")]);
    let [PlannedStep::Commit(command)] = late.as_slice() else {
        panic!("{late:?}");
    };
    let applied = apply(&mut moving.state, &Entry::new(command.clone(), Timestamp(moving.now)));
    assert!(matches!(applied.outcome, CommandOutcome::Rejected(_)), "it was planned before the drain");
}

/// The planner may be about to promote the replica that leaves: it has the last copy.
#[test]
fn no_instance_leaves_while_the_primary_may_have_lost_its_data() {
    let mut moving = Moving::new(&[REPLICA]);
    moving.joins();
    moving.sees(NEW, follows("c", OLD));
    let mut emptied = healthy_info("d", Role::Primary);
    emptied.keys = 0;
    moving.sees(OLD, emptied);
    let steps = moving.look();
    assert!(!steps.iter().any(|step| matches!(step, PlannedStep::Commit(_))), "{steps:?}");
    assert_eq!(moving.watch.outsiders.rows[0].waits, [format!("{OLD} was restarted")]);
}

/// A copy that ended a moment ago still looks as it did.
#[test]
fn no_instance_leaves_before_the_others_have_just_replied() {
    let mut moving = Moving::new(&[REPLICA]);
    moving.joins();
    moving.sees(NEW, follows("c", OLD));
    moving.now += SEEN_MS_MAX + 1;
    moving.sees(OLD, healthy_info("a", Role::Primary));
    let refresh = [PlannedStep::Refresh(moving.group().id)];
    assert_eq!(moving.look(), refresh);
    let mut looks = 0;
    while moving.look() != refresh {
        moving.now += POLL_EVERY_MS;
        looks += 1;
        assert!(looks < 10, "an INFO may be lost");
    }
    moving.sees(NEW, follows("c", OLD));
    moving.sees(OLD, healthy_info("a", Role::Primary));
    moving.now += POLL_EVERY_MS;
    let steps = moving.look();
    moving.commits(steps);
    assert!(!moving.group().members.contains_key(&REPLICA));
}

/// With `identity strict` that lasts until an operator vouches for the process.
#[test]
fn an_instance_with_a_copy_shows_why_it_does_not_join() {
    let mut moving = Moving::new(&[]);
    moving.sees(OLD, healthy_info("restarted", Role::Primary));
    assert_eq!(moving.visited(NEW, follows("c", REPLICA)), []);
    let reason = format!("the primary {OLD}: was restarted");
    assert_eq!(moving.watch.outsiders.rows[0].waits, [reason]);
}

/// A primary that came back empty has a new replication id, and other replicas may still have the data.
#[test]
fn an_instance_with_a_copy_of_other_data_does_not_join() {
    let mut moving = Moving::new(&[]);
    let mut copy = follows("c", OLD);
    copy.lineage.as_mut().unwrap().replid = "fresh".into();
    let refresh = PlannedStep::Refresh(moving.group().id);
    assert_eq!(moving.visited(NEW, copy), [refresh]);
    let reason = format!("{NEW} synced data that differs from what {OLD} is known to have");
    assert_eq!(moving.watch.outsiders.rows[0].waits, [reason]);
    let steps = moving.visited(NEW, follows("c", OLD));
    moving.commits(steps);
    assert!(moving.group().members.contains_key(&NEW));
}
