use cfgserver_model::testing::{healthy_info, member};
use cfgserver_model::{FailoverKind, GroupMode, Member, RunId, Setting, Sighting, Verdict, WriteRefusal};
use cfgserver_state::{Command, CommandOutcome, Entry, FleetChange, RolloutOptions, apply};

use super::*;
use crate::rollout::{ObservedSettings, SettingsReport, instances};

const SETTING: &str = "timeout";
const GROUPS: u8 = 40;

/// Groups of two instances, and a leader that gives them a setting.
struct Fleet {
    state: State,
    engine: RolloutEngine,
    known: SettingsCache,
    values: BTreeMap<Address, &'static str>,
    refusing: BTreeSet<Address>,
    /// These stop answering when they are changed.
    fragile: BTreeSet<Address>,
    down: BTreeSet<Address>,
    /// These have reached `maxclients`.
    full: BTreeSet<Address>,
    /// Since when the link of a replica is down.
    unlinked: BTreeMap<Address, u64>,
    /// In the order of the changes.
    changed: Vec<Address>,
    now: u64,
}

fn at(group: u8, place: u8) -> Address {
    Address::new([10, 0, group, place].into(), 6379).unwrap()
}

/// What this node sees.
struct Seen<'a>(&'a Fleet);

impl Sightings for Seen<'_> {
    fn sighting(&self, group: GroupId, address: Address) -> Option<Sighting> {
        let group = self.0.state.group(group)?;
        let since = Instant(self.0.now);
        let verdict = match self.0.down.contains(&address) {
            true => Verdict::Down { since },
            false => Verdict::Up,
        };
        let mut info = healthy_info("x", group.recorded_role(address));
        if let Some(since) = self.0.unlinked.get(&address) {
            (info.primary_link_up, info.primary_link_down_ms) = (false, Some(self.0.now - since));
        }
        Some(Sighting {
            verdict,
            last_info: Some(Arc::new(info)),
            last_info_at: Some(since),
            write_refusals: Vec::from_iter(self.0.full.get(&address).map(|_| WriteRefusal::Connections { limit: 13 })),
            ..Sighting::default()
        })
    }
}

impl Fleet {
    fn new(wanted: RolloutOptions) -> Self {
        let mut fleet = Self {
            state: State::default(),
            engine: RolloutEngine::default(),
            known: SettingsCache::default(),
            values: BTreeMap::new(),
            refusing: BTreeSet::new(),
            fragile: BTreeSet::new(),
            down: BTreeSet::new(),
            full: BTreeSet::new(),
            unlinked: BTreeMap::new(),
            changed: Vec::new(),
            now: 1_000,
        };
        for number in 0..GROUPS {
            let name = name(number);
            fleet.apply(Command::Monitor {
                name: name.clone(),
                primary: at(number, 1),
                host: None,
                quorum: 1,
                settings: Vec::new(),
            });
            let group = fleet.state.group_named(name.as_str()).unwrap().clone();
            let replica: Member = member(&format!("{number}b"));
            fleet.apply(Command::Learn {
                group: group.id,
                on: group.version,
                members: BTreeMap::from([(at(number, 2), replica)]),
            });
        }
        let change = Box::new(FleetChange { rollout: Some(wanted), ..FleetChange::default() });
        fleet.apply(Command::ApplyFleet { change });
        fleet
    }

    fn apply(&mut self, command: Command) {
        let at = Timestamp(self.now);
        let applied = apply(&mut self.state, &Entry::new(command, at));
        assert!(!matches!(applied.outcome, CommandOutcome::Rejected(_)), "{applied:?}");
    }

    fn look<T>(&self, with: impl FnOnce(&RolloutView<'_>) -> T) -> T {
        with(&RolloutView {
            state: &self.state,
            desired: &|_| DesiredSettings::from([(SETTING.to_owned(), "5".to_owned())]),
            observed: &self.known,
            sightings: &Seen(self),
            times: ClockReading::both(Timestamp(self.now)),
            now: Instant(self.now),
        })
    }

    fn next(&mut self) -> RolloutStep {
        let mut engine = std::mem::take(&mut self.engine);
        let step = self.look(|look| engine.next(look));
        self.engine = engine;
        step
    }

    fn know(&mut self, address: Address) {
        let value = self.values.get(&address).copied().unwrap_or("0");
        let seen = ObservedSettings::Values(BTreeMap::from([(SETTING, Some(value.to_owned()))]));
        self.known.put(address, seen, Instant(self.now));
    }

    fn change(&mut self, address: Address) -> SettingsUpdateResult {
        if self.refusing.contains(&address) {
            return SettingsUpdateResult::Refused("ERR no".to_owned());
        }
        self.values.insert(address, "5");
        self.changed.push(address);
        if self.fragile.contains(&address) {
            self.down.insert(address);
        }
        self.know(address);
        SettingsUpdateResult::Set(Ok(()))
    }

    /// One step; `false` when there is none.
    fn step(&mut self) -> bool {
        match self.next() {
            RolloutStep::Idle => return false,
            RolloutStep::Ask(_) => {
                let all: Vec<Address> = self.state.groups().flat_map(|group| instances(group)).collect();
                all.into_iter().for_each(|address| self.know(address));
            }
            RolloutStep::Note(news) => {
                self.apply(Command::RollOut(news));
                self.engine.on_progress_committed();
            }
            RolloutStep::Change(groups) => {
                for group in groups {
                    for address in group.instances() {
                        if self.values.get(&address) == Some(&"5") {
                            continue;
                        }
                        let changed = self.change(address);
                        let ends = matches!(changed, SettingsUpdateResult::Refused(_));
                        self.engine.on_update_result(&group, address, changed, Instant(self.now));
                        if ends {
                            break;
                        }
                    }
                }
            }
            RolloutStep::Wait(ms, _) => self.now += ms.max(1),
        }
        true
    }

    fn run(&mut self) -> RolloutStage {
        let steps = (0..10_000).take_while(|_| self.step()).count();
        assert!(steps < 10_000, "it has no end");
        self.state.rollout().unwrap().stage.clone()
    }
}

fn name(number: u8) -> GroupName {
    GroupName::new(format!("g{number:02}")).unwrap()
}

#[test]
fn one_group_comes_first_and_its_primary_last() {
    let mut fleet = Fleet::new(RolloutOptions::default());
    while fleet.changed.len() < 2 {
        assert!(fleet.step());
    }
    assert_eq!(fleet.changed, [at(0, 2), at(0, 1)]);
    let before = fleet.now;
    assert_eq!(fleet.run(), RolloutStage::Done);
    assert!(fleet.now >= before + SETTLE_MS, "the first group was looked at after its change");
    assert_eq!(fleet.changed.len(), 2 * usize::from(GROUPS));
}

#[test]
fn the_others_wait_while_the_first_group_is_tried() {
    let soak_ms = 600_000;
    let mut fleet = Fleet::new(RolloutOptions { soak_ms, only: Vec::new(), ..RolloutOptions::default() });
    let begun = fleet.now;
    while fleet.changed.len() <= 2 {
        assert!(fleet.step());
    }
    assert!(fleet.now >= begun + soak_ms);
    assert_eq!(fleet.run(), RolloutStage::Done);
}

#[test]
fn it_stops_when_the_canary_begins_to_refuse_clients_in_its_soak() {
    let mut fleet = Fleet::new(RolloutOptions { soak_ms: 600_000, ..RolloutOptions::default() });
    while !matches!(fleet.state.rollout().unwrap().stage, RolloutStage::Soaking { .. }) {
        assert!(fleet.step());
    }
    fleet.full.insert(at(0, 1));
    let stage = fleet.run();
    assert!(matches!(&stage, RolloutStage::Stopped { instance, .. } if *instance == at(0, 1)), "{stage:?}");
    assert_eq!(fleet.changed.len(), 2);
}

#[test]
fn a_link_that_the_start_fence_breaks_stops_nothing_unless_it_stays_down() {
    for is_back in [true, false] {
        let mut fleet = Fleet::new(RolloutOptions { soak_ms: 600_000, ..RolloutOptions::default() });
        while !matches!(fleet.state.rollout().unwrap().stage, RolloutStage::Soaking { .. }) {
            assert!(fleet.step());
        }
        fleet.apply(Command::Set { name: name(0), settings: vec![Setting::ConfirmingReplicas(1)] });
        let broken_at = fleet.now;
        fleet.unlinked.insert(at(0, 2), broken_at);
        while fleet.now == broken_at && fleet.step() {}
        if is_back {
            fleet.unlinked.clear();
        }
        let stage = fleet.run();
        assert_eq!(stage == RolloutStage::Done, is_back, "{stage:?}");
    }
}

/// The rollout may be what cures them.
#[test]
fn primaries_that_refused_clients_before_are_no_reason_to_stop() {
    let mut fleet = Fleet::new(RolloutOptions { soak_ms: 2_000, ..RolloutOptions::default() });
    fleet.full.extend((0..GROUPS).map(|group| at(group, 1)));
    assert_eq!(fleet.run(), RolloutStage::Done);
    assert_eq!(fleet.changed.len(), 2 * usize::from(GROUPS));
}

#[test]
fn it_stops_at_the_first_instance_that_refuses() {
    let mut fleet = Fleet::new(RolloutOptions::default());
    fleet.refusing.insert(at(0, 1));
    let RolloutStage::Stopped { instance, reason, .. } = fleet.run() else { panic!("not stopped") };
    assert_eq!((instance, &*reason), (at(0, 1), "refused: ERR no"));
    assert_eq!(fleet.changed, [at(0, 2)]);
}

#[test]
fn it_stops_when_an_instance_is_not_well_after_its_change() {
    for (number, most) in [(0, 2), (3, 2 + 2 * GROUPS_AT_ONCE)] {
        let mut fleet = Fleet::new(RolloutOptions::default());
        fleet.fragile.insert(at(number, 2));
        let stage = fleet.run();
        assert!(matches!(&stage, RolloutStage::Stopped { instance, .. } if *instance == at(number, 2)), "{stage:?}");
        assert!(fleet.changed.len() <= most, "{}", fleet.changed.len());
    }
}

#[test]
fn the_next_groups_wait_until_the_last_ones_are_seen_well() {
    let mut fleet = Fleet::new(RolloutOptions::default());
    let changed = 2 + 2 * GROUPS_AT_ONCE;
    while fleet.changed.len() < changed {
        assert!(fleet.step());
    }
    let before = fleet.now;
    while fleet.changed.len() == changed {
        assert!(fleet.step());
    }
    assert!(fleet.now >= before + SETTLE_MS);
}

/// The primary died of its change, and is replaced at once.
#[test]
fn a_failover_does_not_hide_an_instance_that_fell_after_its_change() {
    let mut fleet = Fleet::new(RolloutOptions::default());
    let changed = 2 + 2 * GROUPS_AT_ONCE;
    while fleet.changed.len() < changed {
        assert!(fleet.step());
    }
    fleet.down.insert(at(5, 1));
    let group = fleet.state.group_named("g05").unwrap().clone();
    fleet.apply(Command::OpenFailover {
        group: group.id,
        on: group.version,
        kind: FailoverKind::Automatic,
        votes: 1,
        silent_ms: None,
        candidate: at(5, 2),
        run_id: RunId::new("5b"),
        check: Default::default(),
        gap_ms: None,
        cutoffs: Default::default(),
        why: None,
    });
    for _ in 0..50 {
        assert!(fleet.step());
    }
    assert_eq!(fleet.changed.len(), changed, "the others wait");
    let group = fleet.state.group_named("g05").unwrap().clone();
    fleet.apply(Command::AbortFailover {
        group: group.id,
        on: group.version,
        epoch: group.epoch,
        fault: cfgserver_model::FailoverAbortReason::PrimaryBack,
    });
    let stage = fleet.run();
    assert!(matches!(&stage, RolloutStage::Stopped { instance, .. } if *instance == at(5, 1)), "{stage:?}");
}

#[test]
fn an_instance_that_was_down_before_is_no_reason_to_stop() {
    let mut fleet = Fleet::new(RolloutOptions::default());
    // Group 0 is unhealthy, so another group becomes the canary.
    fleet.down.insert(at(0, 2));
    while fleet.changed.is_empty() {
        assert!(fleet.step());
    }
    assert_eq!(fleet.changed[0], at(1, 2));
    assert_eq!(fleet.run(), RolloutStage::Done);
}

#[test]
fn a_new_group_waits_until_its_replicas_have_their_first_copy() {
    let mut fleet = Fleet::new(RolloutOptions::default());
    let learn = |fleet: &mut Fleet, joining| {
        let group = fleet.state.group_named(name(0).as_str()).unwrap().clone();
        let member = Member { joining, ..member("0b") };
        let members = BTreeMap::from([(at(0, 2), member)]);
        let (group, on) = (group.id, group.version);
        fleet.apply(Command::Learn { group, on, members });
    };
    learn(&mut fleet, true);
    for _ in 0..200 {
        assert!(fleet.step(), "it waits for the copy");
    }
    assert_eq!(fleet.changed.len(), 2 * usize::from(GROUPS - 1));
    learn(&mut fleet, false);
    assert_eq!(fleet.run(), RolloutStage::Done);
    assert_eq!(fleet.changed.len(), 2 * usize::from(GROUPS));
}

/// A leader may die at any moment.
#[test]
fn a_new_leader_goes_on_and_changes_nothing_twice() {
    for steps in 0..60 {
        let soak_ms = 2_000;
        let mut fleet = Fleet::new(RolloutOptions { soak_ms, only: Vec::new(), ..RolloutOptions::default() });
        for _ in 0..steps {
            fleet.step();
        }
        (fleet.engine, fleet.known) = (RolloutEngine::default(), SettingsCache::default());
        assert_eq!(fleet.run(), RolloutStage::Done, "after {steps} steps");
        let once: BTreeSet<&Address> = fleet.changed.iter().collect();
        assert_eq!(once.len(), fleet.changed.len(), "after {steps} steps");
        assert_eq!(once.len(), 2 * usize::from(GROUPS), "after {steps} steps");
        let first: BTreeSet<u8> = fleet.changed[..2].iter().map(|address| group_of(*address)).collect();
        assert_eq!(first.len(), 1, "after {steps} steps");
    }
}

fn group_of(address: Address) -> u8 {
    (0..GROUPS).find(|group| [at(*group, 1), at(*group, 2)].contains(&address)).unwrap()
}

#[test]
fn a_failover_goes_first_and_an_observed_group_is_left_alone() {
    let mut fleet = Fleet::new(RolloutOptions::default());
    fleet.apply(Command::Set { name: name(0), settings: vec![Setting::Mode(GroupMode::Observe)] });
    let failing = fleet.state.group_named("g01").unwrap().clone();
    fleet.apply(Command::OpenFailover {
        group: failing.id,
        on: failing.version,
        kind: FailoverKind::Automatic,
        votes: 1,
        silent_ms: None,
        candidate: at(1, 2),
        run_id: RunId::new("1b"),
        check: Default::default(),
        gap_ms: None,
        cutoffs: Default::default(),
        why: None,
    });
    for _ in 0..200 {
        assert!(fleet.step(), "it waits for the failover");
    }
    assert_eq!(fleet.changed.len(), 2 * usize::from(GROUPS - 2));
    let failing = fleet.state.group_named("g01").unwrap().clone();
    fleet.apply(Command::AbortFailover {
        group: failing.id,
        on: failing.version,
        epoch: failing.epoch,
        fault: cfgserver_model::FailoverAbortReason::PrimaryBack,
    });
    let outage = fleet.state.group_named("g01").unwrap().clone();
    if outage.outage.is_some() {
        let (group, on) = (outage.id, outage.version);
        fleet.apply(Command::OutageOver { group, on });
    }
    assert_eq!(fleet.run(), RolloutStage::Done);
    assert_eq!(fleet.changed.len(), 2 * usize::from(GROUPS - 1));
    assert!(!fleet.changed.iter().any(|address| group_of(*address) == 0));
    let report = fleet.look(SettingsReport::new);
    assert_eq!((report.instances, report.as_wanted), (80, 78));
    assert_eq!(report.settings[0].examples[0], format!("{} (g00) has 0 instead of 5", at(0, 2)));
    let left: Vec<_> = report.left_alone.iter().map(|left| (left.reason.as_str(), left.instances)).collect();
    assert_eq!(left, [("observe mode", 2)]);
}

#[test]
fn only_the_groups_that_are_meant_are_changed() {
    let mut fleet =
        Fleet::new(RolloutOptions { soak_ms: 0, only: vec!["g07".to_owned()], ..RolloutOptions::default() });
    assert_eq!(fleet.run(), RolloutStage::Done);
    assert_eq!(fleet.changed, [at(7, 2), at(7, 1)]);
}

#[test]
fn instances_that_cannot_save_their_settings_are_noted() {
    let mut fleet = Fleet::new(RolloutOptions::default());
    let group = RolloutTarget::named(&fleet.state, &name(0)).unwrap();
    while fleet.changed.is_empty() {
        assert!(fleet.step());
    }
    let read_only = SettingsUpdateResult::Set(Err("ERR Rewriting config file: Read-only file system".to_owned()));
    fleet.engine.on_update_result(&group, at(0, 1), read_only, Instant(fleet.now));
    assert_eq!(fleet.run(), RolloutStage::Done);
    assert_eq!(fleet.state.rollout().unwrap().unsaved, BTreeSet::from([at(0, 1)]));
}

#[test]
fn a_new_policy_comes_before_a_new_maxmemory() {
    let text = str::to_owned;
    let wanted = DesiredSettings::from([
        (text("maxmemory"), text("1073741824")),
        (text("maxmemory-policy"), text("noeviction")),
    ]);
    let replies =
        vec![Ok(vec![(text("maxmemory"), text("0"))]), Ok(vec![(text("maxmemory-policy"), text("allkeys-lru"))])];
    let differences = ObservedSettings::read(&wanted, replies).differences(&wanted);
    let names: Vec<&str> = differences.iter().map(|one| one.setting.name).collect();
    assert_eq!(names, ["maxmemory-policy", "maxmemory"]);
}
