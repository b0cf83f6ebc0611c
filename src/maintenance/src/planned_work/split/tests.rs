use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cfgserver_model::pools::{Pool, PoolConfig, PoolName, PoolServer, ServerName, Split};
use cfgserver_model::ring::{CharSign, Distribution, KeyHash, RingConfig};
use cfgserver_model::testing::{ADDRESSES, healthy_info, member, up_sighting};
use cfgserver_model::{
    Address, ClockReading, GroupId, GroupName, InstanceInfo, Instant, JoiningInstance, Lineage, LoadedKeys,
    PlannedWorkMode, Role, RunId, ServerRelease, SettingOverrides, Sighting, SplitCandidate, Timestamp,
};
use cfgserver_state::{
    Command, CommandOutcome, DesiredMembers, Entry, FleetChange, HalfData, LEVEL, MembersChange, PlannedWorkChange,
    PoolChange, SplitChange, SwitchProof, apply,
};

use super::*;
use crate::planned_work::{PlannedStep, PlannedWorkReconciler, Visit, VisitOrder};

/// The primary of the whole group, and those of the halves.
const FORMER: Address = ADDRESSES[0];
const KEPT: Address = ADDRESSES[1];
const NEW: Address = ADDRESSES[2];

/// Group `g` had servers `s` and `t`; `t` has parted from it, and is group `n`.
struct Parted {
    state: State,
    watch: PlannedWorkReconciler,
    seen: BTreeMap<Address, Sighting>,
    now: u64,
}

fn name(text: &str) -> GroupName {
    GroupName::new(text).unwrap()
}

fn lineage(replid: &str) -> Lineage {
    Lineage { replid: replid.into(), replid2: Some("data".into()) }
}

fn pool() -> PoolName {
    PoolName::new("p").unwrap()
}

fn config(hash: KeyHash) -> PoolConfig {
    let rules = RingConfig { hash, distribution: Distribution::Modula, hash_tag: None };
    let server = |text| PoolServer { name: ServerName::new(text).unwrap(), weight: 1, group: name("g") };
    PoolConfig::new(rules, ["s", "t"].map(server).into())
}

fn split() -> Split {
    Split {
        from: name("g"),
        servers: BTreeSet::from([ServerName::new("t").unwrap()]),
        kin: BTreeSet::from([name("g"), name("n")]),
        instances: vec![NEW],
        quorum: 1,
        own: SettingOverrides::default(),
        names: 0,
        since: Timestamp(0),
        version: 0,
        ignored_proxies: BTreeSet::new(),
        stage: SplitStage::Copying,
        histories: BTreeMap::new(),
    }
}

impl Parted {
    /// All instances copy the group still.
    fn copying() -> Self {
        let mut parted = Self {
            state: State::default(),
            watch: PlannedWorkReconciler::new(Instant(0)),
            seen: BTreeMap::new(),
            now: 100_000,
        };
        parted.apply(Command::Monitor {
            name: name("g"),
            primary: FORMER,
            host: None,
            quorum: 1,
            settings: Vec::new(),
        });
        parted.apply(Command::Raise { level: LEVEL });
        let (group, on) = parted.version("g");
        let members = BTreeMap::from([(FORMER, member("a")), (KEPT, member("b")), (NEW, member("c"))]);
        parted.apply(Command::Learn { group, on, members });
        let change = PlannedWorkChange::Switch(PlannedWorkMode::On);
        parted.apply(Command::Planned { change });
        let config = Some(Arc::new(config(KeyHash::default())));
        parted.apply(Command::ApplyFleet {
            change: Box::new(FleetChange {
                pools: BTreeMap::from([(pool(), PoolChange { on: 0, config })]),
                ..FleetChange::default()
            }),
        });
        parted.apply(Command::ApplyFleet {
            change: Box::new(FleetChange {
                splits: BTreeMap::from([(pool(), BTreeMap::from([(name("n"), split())]))]),
                ..FleetChange::default()
            }),
        });
        parted
    }

    fn new() -> Self {
        let mut parted = Self::copying();
        let (group, on) = parted.version("g");
        let run_id = |text: &str| RunId::new(text);
        let twin = SplitCandidate { address: NEW, run_id: run_id("c") };
        parted.apply(Command::OpenSplit { group, on, candidate: KEPT, run_id: run_id("b"), twin, why: None });
        let proof =
            |process: &str| SwitchProof { run_id: run_id(process), lineage: Some(lineage(process)), fork: None };
        let (group, on) = parted.version("g");
        let epoch = parted.state.group(group).unwrap().epoch;
        parted.apply(Command::CompleteSplit { group, on, epoch, proof: proof("b"), twin: proof("c") });
        for half in ["g", "n"] {
            let (group, on) = parted.version(half);
            parted.apply(Command::EndFailover { group, on, epoch, timed_out: false });
        }
        for (address, process) in [(KEPT, "b"), (NEW, "c")] {
            parted.sees(address, process, lineage(process));
        }
        parted
    }

    fn version(&self, group: &str) -> (GroupId, u64) {
        let group = self.state.group_named(group).unwrap();
        (group.id, group.version)
    }

    fn apply(&mut self, command: Command) {
        let applied = apply(&mut self.state, &Entry::new(command, Timestamp(self.now)));
        assert!(!matches!(applied.outcome, CommandOutcome::Rejected(_)), "{applied:?}");
    }

    fn changes(&mut self, group: GroupId, change: MembersChange) {
        let change = PlannedWorkChange::Members { group, change };
        self.apply(Command::Planned { change });
    }

    /// What a probe sees of a primary.
    fn sees(&mut self, address: Address, process: &str, lineage: Lineage) {
        let mut info = healthy_info(process, Role::Primary);
        (info.lineage, info.keys) = (Some(lineage), 1_000_000);
        self.seen.insert(address, up_sighting(info, Instant(self.now)));
    }

    /// The primary of a half was restarted without its data, and the leader has recorded that.
    fn is_emptied(&mut self, half: &str, address: Address) {
        let fresh = Lineage { replid: "fresh".into(), replid2: None };
        self.sees(address, "restarted", fresh.clone());
        let (group, on) = self.version(half);
        let mut member = member("restarted");
        member.lineage = Some(fresh);
        let members = BTreeMap::from([(address, member)]);
        self.apply(Command::Learn { group, on, members });
    }

    /// All proxies follow.
    fn is_followed(&mut self) {
        let on = self.state.pool("p").unwrap().splits[&name("n")].version;
        let change = PlannedWorkChange::Split { pool: pool(), group: name("n"), change: SplitChange::Followed { on } };
        self.apply(Command::Planned { change });
    }

    fn look(&mut self) -> Vec<PlannedStep> {
        let mut watch = std::mem::take(&mut self.watch);
        let (times, now) = (ClockReading::both(Timestamp(self.now)), Instant(self.now));
        let steps = watch.poll(&self.state, &self.seen, &|_| false, times, now);
        self.watch = watch;
        steps
    }

    /// The steps after a visit to the former primary.
    fn visited(&mut self, info: InstanceInfo) -> Vec<PlannedStep> {
        self.watch.on_visit_result(FORMER, Ok(info), Instant(self.now));
        self.look()
    }

    fn waits(&self) -> String {
        self.watch.status(&self.state).lines(Timestamp(self.now)).join("\n")
    }
}

/// The former primary as it waits outside.
fn put_aside() -> InstanceInfo {
    let mut info = healthy_info("a", Role::Replica);
    (info.primary, info.primary_host, info.primary_link_up) = (None, "127.0.0.1".to_owned(), false);
    info.keys = 1_000;
    info
}

fn detaches(steps: &[PlannedStep]) -> bool {
    let is_order = |step: &PlannedStep| {
        matches!(step, PlannedStep::Visit(Visit { address: FORMER, order: VisitOrder::Detach { .. }, .. }))
    };
    steps.iter().any(is_order)
}

/// Otherwise it never has a copy of the half that it comes back to.
#[test]
fn no_group_parts_while_its_former_primary_could_not_follow_the_next_one() {
    let steps_with = |former: &str| {
        let mut parted = Parted::copying();
        parted.now += 60_000;
        let now = Instant(parted.now);
        for (address, process, release) in [(FORMER, "a", former), (KEPT, "b", "8.8.0"), (NEW, "c", "8.8.0")] {
            let role = if address == FORMER { Role::Primary } else { Role::Replica };
            let mut info = healthy_info(process, role);
            (info.release, info.primary) = (ServerRelease::redis(release), (address != FORMER).then_some(FORMER));
            parted.seen.insert(address, up_sighting(info, now));
        }
        let steps = parted.look();
        let parts = steps.iter().any(|step| matches!(step, PlannedStep::Part { .. }));
        (parts, parted.waits())
    };
    let (parts, waits) = steps_with("8.8.0");
    assert!(parts, "{waits}");
    let (parts, waits) = steps_with("7.0.15");
    let why =
        format!("{FORMER} runs an older version than {KEPT} and could not replicate from it: upgrade {FORMER} first");
    assert!(!parts && waits.contains(&why), "{waits}");
}

/// Containers lose what CONFIG REWRITE wrote, and maybe their data, before late proxies follow.
#[test]
fn a_former_primary_that_forgets_its_role_is_put_aside_again() {
    let restarted = |change: fn(&mut InstanceInfo)| {
        let mut info = healthy_info("restarted", Role::Primary);
        info.lineage = Some(Lineage { replid: "fresh".into(), replid2: None });
        change(&mut info);
        info
    };
    let is_detached = |info: InstanceInfo| {
        let mut parted = Parted::new();
        assert!(!detaches(&parted.visited(put_aside())));
        let waiting = detaches(&parted.visited(info.clone()));
        parted.is_followed();
        let joining = detaches(&parted.visited(info));
        assert_eq!(waiting, joining);
        waiting
    };
    assert!(is_detached(restarted(|info| info.lineage = Some(lineage("fresh")))));
    assert!(is_detached(restarted(|info| info.loaded = LoadedKeys::Snapshot(0))), "without its data");
    assert!(is_detached(restarted(|info| info.loaded = LoadedKeys::AtLeast(900))), "Redis 6.2");
    assert!(!is_detached(restarted(|info| info.loaded = LoadedKeys::Snapshot(5))), "a new owner with data of its own");
    assert!(!is_detached(restarted(|info| info.uptime_s = 90)), "it ran before the halves parted");
}

#[test]
fn a_master_at_the_address_of_a_former_primary_is_another_one_after_a_while() {
    let mut parted = Parted::new();
    parted.is_followed();
    let is_detached = |parted: &mut Parted, replid: &str| {
        let mut info = healthy_info("another", Role::Primary);
        info.lineage = Some(Lineage { replid: replid.into(), replid2: None });
        detaches(&parted.visited(info))
    };
    parted.now += 3_600_000;
    parted.apply(Command::Noop);
    assert!(!is_detached(&mut parted, "somebody else's"), "its keys are its own");
    assert!(is_detached(&mut parted, "data"), "it has the data of the group");
}

#[test]
fn the_former_primary_keeps_the_last_copy_however_many_keys_the_emptied_one_has() {
    let mut parted = Parted::new();
    parted.is_emptied("g", KEPT);
    parted.is_followed();
    assert_eq!(parted.visited(put_aside()), []);
    let waits = parted.waits();
    assert!(waits.contains("cfgserver failover g --allow-old-data --to 10.0.0.1:6379"), "{waits}");
    let mut well = Parted::new();
    well.is_followed();
    let run_id = RunId::new("a");
    let order = VisitOrder::Copy { run_id, from: KEPT };
    let (group, address) = (well.version("g").0, FORMER);
    let copies = PlannedStep::Visit(Visit { group, address, order });
    let steps = well.visited(put_aside());
    assert!(steps.contains(&copies), "{steps:?}");
}

/// Who has a copy tried again means nothing else by that.
#[test]
fn a_loss_is_accepted_only_by_a_word_about_it() {
    let mut parted = Parted::new();
    parted.is_followed();
    let (whole, _) = parted.version("g");
    parted.changes(whole, MembersChange::Cancel);
    parted.is_emptied("n", NEW);
    let (half, _) = parted.version("n");
    let joining = JoiningInstance { run_id: RunId::new("d"), may_discard: false, copies: false };
    let joining = BTreeMap::from([("10.0.0.9:6379".parse().unwrap(), joining)]);
    let new = DesiredMembers { joining, ..DesiredMembers::default() };
    parted.changes(half, MembersChange::Want(new));
    let hold = MembersChange::Hold {
        on: parted.state.membership(half).unwrap().version,
        why: "the copy broke off twice".into(),
        copying: BTreeSet::new(),
    };
    parted.changes(half, hold);
    let data = |parted: &Parted| parted.state.half_data(parted.state.group(half).unwrap());
    parted.changes(half, MembersChange::Resume);
    assert_eq!(data(&parted), Some(HalfData::Lost));
    parted.changes(half, MembersChange::Resume);
    assert_eq!(data(&parted), Some(HalfData::Kept));
}

#[test]
fn a_restore_finds_the_former_primary_at_each_stage() {
    let mut parted = Parted::new();
    let takes_back = |state: &State| {
        let restored = state.clone().restored(1, Timestamp(100_000), Timestamp(200_000), None);
        restored.group_named("g").unwrap().members.contains_key(&FORMER)
    };
    assert!(takes_back(&parted.state), "while proxies follow");
    parted.is_followed();
    assert!(takes_back(&parted.state), "while keys are deleted");
}

#[test]
fn no_half_deletes_the_last_copy_of_the_other() {
    let cleans = |parted: &mut Parted| {
        let steps = parted.look();
        steps.iter().filter(|step| matches!(step, PlannedStep::Clean(_))).count()
    };
    let followed = || {
        let mut parted = Parted::new();
        parted.is_followed();
        // The former primary has joined.
        let (group, _) = parted.version("g");
        parted.changes(group, MembersChange::Cancel);
        parted
    };
    assert_eq!(cleans(&mut followed()), 2);
    let mut parted = followed();
    parted.is_emptied("n", NEW);
    assert_eq!(cleans(&mut parted), 0);
    let waits = parted.waits();
    assert!(waits.contains("cfgserver maintenance resume n"), "{waits}");
    let mut down = followed();
    down.seen.remove(&NEW);
    assert_eq!(cleans(&mut down), 0, "it may be back without its data");
}

/// Right before the request is written: the leader planned it on what it saw earlier.
#[test]
fn keys_are_deleted_only_by_the_recorded_process_and_while_the_other_half_has_its_data() {
    let mut parted = Parted::new();
    let may = |parted: &Parted, process: &str| {
        let order = CleanupBatch {
            group: parted.version("g").0,
            pool: pool(),
            split: name("n"),
            process: Some(RunId::new("b")),
            from: None,
            pace: crate::planned_work::KeyPace::default(),
            chars: None,
        };
        let seen = |_| parted.seen.clone();
        may_delete(&parted.state, seen, &order, &RunId::new(process), Timestamp(parted.now))
    };
    assert!(!may(&parted, "b"), "proxies do not follow yet");
    parted.is_followed();
    assert!(may(&parted, "b"));
    assert!(!may(&parted, "restarted"), "another process answers there");
    let paused = PlannedWorkChange::Switch(PlannedWorkMode::Paused);
    parted.apply(Command::Planned { change: paused });
    assert!(!may(&parted, "b"));
    let goes_on = PlannedWorkChange::Switch(PlannedWorkMode::On);
    parted.apply(Command::Planned { change: goes_on });
    parted.is_emptied("n", NEW);
    assert!(!may(&parted, "b"), "it has the last copy");
}

#[test]
fn keys_beyond_ascii_are_deleted_where_all_proxies_send_them_elsewhere() {
    let fates = |hash, chars| {
        let mut config = config(hash);
        config.regroup(&split().servers, &name("n"));
        let pool = Pool::new(pool(), Arc::new(config), 1);
        let keys = (0..200_u32).map(|number| format!("é{number}").into_bytes());
        let fate = |key: Vec<u8>| {
            let fate = |group| key_fate(&pool, &split(), &name(group), &key, chars);
            [fate("g"), fate("n")]
        };
        keys.map(fate).collect::<Vec<_>>()
    };
    let is_on_one = |fates: &[KeyFate; 2]| fates.iter().filter(|fate| **fate == KeyFate::Deleted).count() == 1;
    for chars in [CharSign::Signed, CharSign::Unsigned] {
        assert!(fates(KeyHash::OneAtATime, Some(chars)).iter().all(is_on_one));
    }
    assert!(fates(KeyHash::Crc32a, None).iter().all(is_on_one), "it knows no sign");
    let unknown = fates(KeyHash::OneAtATime, None);
    let stays = |fates: &&[KeyFate; 2]| **fates == [KeyFate::Unsure; 2];
    assert!(unknown.iter().filter(stays).count() > 20, "{unknown:?}");
}
