use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use cfgserver_model::testing::{ADDRESSES, group, healthy_info, member, up_sighting};
use cfgserver_model::{InstanceInfo, PlannedWorkMode, ReplicaLine, Role, RunId, ServerRelease, Timestamp};
use cfgserver_protocol::DrainRequest;
use cfgserver_state::{CommandOutcome, Entry, LEVEL, NewDrain, SwitchProof, apply};

use super::*;
use crate::planned_work::instances::GroupView;
use crate::planned_work::{DrainBlocker, DrainBlockerKind, DrainPlan, PlannedRow, check_drain};

mod confirmed_writes;
mod drain_end;
mod next_primary;
mod silent_proxies;
mod wishes;

const HERE: Address = ADDRESSES[0];
const THERE: Address = ADDRESSES[1];

/// A group with its primary on a host that is drained, and a replica elsewhere.
struct Drained {
    state: State,
    watch: PlannedWorkReconciler,
    seen: BTreeMap<Address, Sighting>,
    /// Proxies, and whether they follow.
    proxies: BTreeMap<String, bool>,
    /// Proxies whose agents are silent.
    silent: BTreeMap<String, ProxySilence>,
    now: u64,
}

/// The same sightings for every group.
impl FleetObservations for BTreeMap<Address, Sighting> {
    fn sightings(&self, _: GroupId) -> Self {
        self.clone()
    }
}

struct SeenOf<'a>(&'a Drained);

impl FleetObservations for SeenOf<'_> {
    fn sightings(&self, _: GroupId) -> BTreeMap<Address, Sighting> {
        self.0.seen.clone()
    }

    fn proxies(&self, _: &BTreeSet<GroupId>) -> BTreeMap<String, bool> {
        self.0.proxies.clone()
    }

    fn silent_proxies(&self, groups: &BTreeSet<GroupId>) -> BTreeMap<String, ProxySilence> {
        match groups.is_empty() {
            true => BTreeMap::new(),
            false => self.0.silent.clone(),
        }
    }
}

fn request(host: IpAddr) -> DrainRequest {
    DrainRequest { hosts: BTreeSet::from([host]), for_ms: 3_600_000, full_copies: true, ..DrainRequest::default() }
}

impl Drained {
    fn new() -> Self {
        let mut drained = Self {
            state: State::default(),
            watch: PlannedWorkReconciler::new(Instant(0)),
            seen: BTreeMap::new(),
            proxies: BTreeMap::new(),
            silent: BTreeMap::new(),
            now: 10_000,
        };
        let name = group().name;
        drained.apply(Command::Monitor { name, primary: HERE, host: None, quorum: 1, settings: Vec::new() });
        let known = drained.group();
        let members = BTreeMap::from([(HERE, member("a")), (THERE, member("b"))]);
        let (group, on) = (known.id, known.version);
        drained.apply(Command::Learn { group, on, members });
        drained.apply(Command::Planned { change: PlannedWorkChange::Switch(PlannedWorkMode::On) });
        drained.sees(HERE, "a", THERE, "b");
        drained
    }

    fn group(&self) -> Arc<Group> {
        self.state.groups().next().unwrap().clone()
    }

    fn apply(&mut self, command: Command) {
        let at = Timestamp(self.now);
        let applied = apply(&mut self.state, &Entry::new(command, at));
        assert!(!matches!(applied.outcome, CommandOutcome::Rejected(_)), "{applied:?}");
    }

    fn sees(&mut self, primary: Address, its: &str, replica: Address, other: &str) {
        let mut leads = healthy_info(its, Role::Primary);
        leads.replicas = vec![ReplicaLine { address: replica, offset: 100 }];
        let mut follows = healthy_info(other, Role::Replica);
        follows.primary = Some(primary);
        self.seen = BTreeMap::from([(primary, self.up(leads)), (replica, self.up(follows))]);
    }

    fn up(&self, info: InstanceInfo) -> Sighting {
        up_sighting(info, Instant(self.now))
    }

    /// What a drain of this host would do, and the drain to begin.
    fn check(&self, host: IpAddr) -> (DrainPlan, NewDrain) {
        let (times, now) = (ClockReading::both(Timestamp(self.now)), Instant(self.now));
        check_drain(&self.state, &request(host), &SeenOf(self), &BTreeMap::new(), times, now)
    }

    fn begin(&mut self) {
        let (plan, new) = self.check(HERE.ip);
        assert_eq!(plan.refused, []);
        assert_eq!((plan.primaries, plan.moves, plan.one_copy), (1, 1, 1));
        self.apply(Command::Planned { change: PlannedWorkChange::Drain(Box::new(new)) });
    }

    fn look(&mut self) -> Vec<PlannedStep> {
        let mut watch = std::mem::take(&mut self.watch);
        let (times, now) = (ClockReading::both(Timestamp(self.now)), Instant(self.now));
        let steps = watch.poll(&self.state, &SeenOf(self), &|_| false, times, now);
        self.watch = watch;
        steps
    }

    /// Carries out the only step, which is a commit.
    fn commits(&mut self) {
        match self.look().as_slice() {
            [PlannedStep::Commit(command)] => self.apply(command.clone()),
            other => panic!("{other:?}, {:?}", self.watch.rows),
        }
    }

    /// The primary moves, as the leader would have it.
    fn moves(&mut self, to: Address, run_id: &str) {
        let (group, from) = (self.group(), self.group().primary);
        let cause = if self.state.is_drained(from.ip) {
            MoveCause::Drain(from.ip)
        } else if group.wish.is_some() {
            MoveCause::Wish
        } else {
            MoveCause::DrainEnd(to.ip)
        };
        assert_eq!(self.look(), [PlannedStep::Move { group: group.id, to, write_loss: false, cause }]);
        let run_id = RunId::new(run_id);
        let open = Command::OpenFailover {
            group: group.id,
            on: group.version,
            kind: cfgserver_model::FailoverKind::Coordinated,
            votes: 0,
            silent_ms: None,
            candidate: to,
            run_id: run_id.clone(),
            check: Default::default(),
            gap_ms: None,
            cutoffs: BTreeMap::new(),
            why: None,
        };
        self.apply(open);
        assert_eq!(self.look(), [], "one move at a time");
        let on = self.group().version;
        let proof = SwitchProof { run_id, lineage: None, fork: None };
        let (group, epoch) = (group.id, self.group().epoch);
        self.apply(Command::CompletePromotion { group, on, epoch, proof });
        let on = self.group().version;
        let timed_out = false;
        self.apply(Command::EndFailover { group, on, epoch, timed_out });
        assert_eq!((from == HERE, to == HERE), (to == THERE, from == THERE));
    }

    /// The next move begins, and is given up.
    fn fails(&mut self) {
        let known = self.group();
        let (group, on) = (known.id, known.version);
        let step = PlannedStep::Move { group, to: THERE, write_loss: false, cause: MoveCause::Drain(known.primary.ip) };
        assert_eq!(self.look(), [step], "{:?}", self.watch.rows);
        self.apply(Command::OpenFailover {
            group,
            on,
            kind: cfgserver_model::FailoverKind::Coordinated,
            votes: 0,
            silent_ms: None,
            candidate: THERE,
            run_id: RunId::new("b"),
            check: Default::default(),
            gap_ms: None,
            cutoffs: BTreeMap::new(),
            why: None,
        });
        let (on, epoch) = (self.group().version, self.group().epoch);
        let fault = cfgserver_model::FailoverAbortReason::Primary("a client blocks it".into());
        self.apply(Command::AbortFailover { group, on, epoch, fault });
    }

    fn passes(&mut self, ms: u64) {
        self.now += ms;
        self.sees(HERE, "a", THERE, "b");
    }

    fn host(&self) -> Option<Arc<Drain>> {
        self.state.drain(HERE.ip).cloned()
    }
}

#[test]
fn a_host_is_emptied_rebooted_and_gets_its_primary_back() {
    let mut drained = Drained::new();
    drained.begin();
    drained.moves(THERE, "b");
    drained.sees(THERE, "b", HERE, "a");
    drained.commits();
    assert!(matches!(drained.host().unwrap().stage, DrainStage::Ready { .. }));
    assert_eq!(drained.look(), [], "it was not rebooted yet");
    let known = drained.group();
    let members = BTreeMap::from([(HERE, member("c"))]);
    let (group, on) = (known.id, known.version);
    drained.apply(Command::Learn { group, on, members });
    drained.sees(THERE, "b", HERE, "c");
    drained.commits();
    assert_eq!(drained.host().unwrap().stage, DrainStage::Returning);
    drained.moves(HERE, "c");
    drained.sees(HERE, "c", THERE, "b");
    drained.commits();
    assert_eq!(drained.host(), None);
}

#[test]
fn a_move_that_keeps_failing_rests_longer_each_time_under_any_leader_until_it_is_resumed() {
    let mut drained = Drained::new();
    drained.apply(Command::Raise { level: LEVEL });
    drained.begin();
    let mut waits = Vec::new();
    for rest_ms in [30_000, 60_000, 120_000, 240_000] {
        drained.fails();
        drained.watch = PlannedWorkReconciler::new(Instant(drained.now));
        drained.passes(rest_ms - 1);
        assert_eq!(drained.look(), [], "after less than {rest_ms} ms");
        waits.extend(drained.watch.rows[0].waits.clone());
        drained.passes(1);
    }
    assert_eq!(waits[1], "g: the last switchover was aborted (a client blocks it) and will be retried");
    let held = "g: 3 switchovers were aborted (a client blocks it); on hold until 00:03 UTC. To retry now: cfgserver maintenance resume g";
    assert_eq!(waits[2], held);
    for _ in 0..6 {
        drained.fails();
        drained.passes(30 * 60_000);
    }
    drained.fails();
    let group = drained.group().id;
    drained.watch.on_resumed(&drained.state, group);
    drained.passes(1);
    drained.fails();
    drained.passes(30_000);
    drained.fails();
}

#[test]
fn a_primary_that_moves_while_the_drain_is_ended_comes_back() {
    let mut drained = Drained::new();
    drained.begin();
    let (group, run_id) = (drained.group(), RunId::new("b"));
    drained.apply(Command::OpenFailover {
        group: group.id,
        on: group.version,
        kind: cfgserver_model::FailoverKind::Coordinated,
        votes: 0,
        silent_ms: None,
        candidate: THERE,
        run_id: run_id.clone(),
        check: Default::default(),
        gap_ms: None,
        cutoffs: BTreeMap::new(),
        why: None,
    });
    let (host, on) = (HERE.ip, None);
    drained.apply(Command::Planned { change: PlannedWorkChange::EndDrain { host, on } });
    assert_eq!(drained.look(), [], "its primary is not yet where it will be");
    let moving = drained.group();
    let (group, on, epoch) = (moving.id, moving.version, moving.epoch);
    let proof = SwitchProof { run_id, lineage: None, fork: None };
    drained.apply(Command::CompletePromotion { group, on, epoch, proof });
    assert!(drained.host().unwrap().primaries.contains_key(&group));
}

#[test]
fn a_proxy_that_does_not_follow_holds_the_next_step_unless_it_is_ignored() {
    let mut drained = Drained::new();
    drained.proxies.insert("10.1.9.4:22121".to_owned(), false);
    drained.begin();
    assert_eq!(drained.look(), []);
    drained.now += 60_000;
    drained.sees(HERE, "a", THERE, "b");
    drained.look();
    let row = drained.watch.rows[0].clone();
    assert!(row.is_held() && row.waits[0].contains("10.1.9.4:22121"), "{row:?}");
    let mut change = drained.host().unwrap().as_ref().clone();
    change.ignored_proxies.insert("10.1.9.4:22121".to_owned());
    let new = cfgserver_state::NewDrain {
        hosts: BTreeSet::from([HERE.ip]),
        until: change.until,
        reason: change.reason.clone(),
        partly: false,
        write_loss: false,
        until_undrain: false,
        ignored_proxies: change.ignored_proxies.clone(),
        copies: BTreeMap::from([(drained.group().id, BTreeSet::from([THERE]))]),
    };
    drained.apply(Command::Planned { change: PlannedWorkChange::Drain(Box::new(new)) });
    assert!(matches!(drained.look().as_slice(), [PlannedStep::Move { .. }]));
}

#[test]
fn a_primary_is_never_given_back_to_a_newer_redis() {
    let mut drained = Drained::new();
    drained.begin();
    drained.moves(THERE, "b");
    drained.apply(Command::Planned { change: PlannedWorkChange::EndDrain { host: HERE.ip, on: None } });
    drained.sees(THERE, "b", HERE, "a");
    let mut newer = healthy_info("a", Role::Replica);
    (newer.release, newer.primary) = (ServerRelease::redis("7.2.4"), Some(THERE));
    let newer = drained.up(newer);
    drained.seen.insert(HERE, newer);
    drained.commits();
    assert!(drained.host().unwrap().primaries.is_empty());
    drained.commits();
    assert_eq!((drained.host(), drained.group().primary), (None, THERE));
}

/// The last host of a rolling upgrade: its replica was cut off from the upgraded primary, and cannot copy that.
#[test]
fn what_only_the_upgrade_cures_does_not_hold_its_host() {
    let mut drained = Drained::new();
    let host = THERE.ip;
    let (_, new) = drained.check(host);
    drained.apply(Command::Planned { change: PlannedWorkChange::Drain(Box::new(new)) });
    let mut sees = |release: &str| {
        let mut old = healthy_info("b", Role::Replica);
        (old.primary, old.primary_link_up, old.release) = (Some(HERE), false, ServerRelease::redis(release));
        let old = drained.up(old);
        drained.seen.insert(THERE, old);
        drained.look();
        drained.now += 1_000;
        drained.watch.rows[0].waits.clone()
    };
    assert_eq!(sees("7.0.2"), [format!("{THERE}: its link to the primary is down")]);
    assert_eq!(sees("6.2.14"), [""; 0]);
    drained.commits();
    assert!(matches!(drained.state.drain(host).unwrap().stage, DrainStage::Ready { .. }));
}

/// The user of the nodes may not use CONFIG GET.
#[test]
fn a_minimum_of_replicas_that_cannot_be_read_speaks_against_a_drain() {
    let refused = |host: Address, info: &str| {
        let mut drained = Drained::new();
        for sighting in drained.seen.values_mut() {
            sighting.raw_info = Some(cfgserver_model::CachedInfo::new(info.as_bytes()));
        }
        let (plan, _) = drained.check(host.ip);
        plan.refused.iter().map(|refused| refused.kind).collect::<Vec<_>>()
    };
    assert_eq!(refused(THERE, "connected_slaves:1\r\n"), []);
    let minimum = |good: u8| format!("connected_slaves:1\r\nmin_slaves_good_slaves:{good}\r\n");
    assert_eq!(refused(THERE, &minimum(1)), [DrainBlockerKind::UnreadSettings]);
    assert_eq!(refused(THERE, &minimum(0)), [], "no replica counts now");
    assert_eq!(refused(HERE, &minimum(0)), [DrainBlockerKind::UnreadSettings], "the next primary");
}

#[test]
fn two_drains_never_take_both_copies() {
    let mut drained = Drained::new();
    let (_, late) = drained.check(THERE.ip);
    drained.begin();
    let (plan, _) = drained.check(THERE.ip);
    assert_eq!(plan.refused[0].kind, DrainBlockerKind::NoReplica, "{plan:?}");
    let change = PlannedWorkChange::Drain(Box::new(late));
    let command = Command::Planned { change };
    let at = Timestamp(drained.now);
    let applied = apply(&mut drained.state, &Entry::new(command, at));
    assert!(matches!(applied.outcome, CommandOutcome::Rejected(_)), "both were checked at the same time");
}

#[test]
fn an_instance_on_a_drained_host_takes_over_only_if_there_is_no_other() {
    let third = ADDRESSES[2];
    let mut drained = Drained::new();
    let known = drained.group();
    let members = BTreeMap::from([(third, member("c"))]);
    let (id, on) = (known.id, known.version);
    drained.apply(Command::Learn { group: id, on, members });
    let mut follows = healthy_info("c", Role::Replica);
    follows.primary = Some(HERE);
    let follows = drained.up(follows);
    drained.seen.insert(third, follows);
    let best = |drained: &Drained| {
        let group = drained.group();
        let (times, now) = (ClockReading::both(Timestamp(drained.now)), Instant(drained.now));
        let look = GroupView::new(&drained.state, &group, &drained.seen, times, now);
        look.successors().best_of(|_| true)
    };
    assert_eq!(best(&drained), Some(THERE), "the smallest run id");
    let (_, new) = drained.check(THERE.ip);
    drained.apply(Command::Planned { change: PlannedWorkChange::Drain(Box::new(new)) });
    assert_eq!(best(&drained), Some(third));
    drained.seen.remove(&third);
    assert_eq!(best(&drained), Some(THERE));
}
