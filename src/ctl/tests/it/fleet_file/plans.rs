//! What a plan says, against a state without nodes.

use std::collections::{BTreeMap, BTreeSet};

use cfgserver_ctl::fleet_file::{PlanDetail, show_plan, show_refusal};
use cfgserver_maintenance::fleet::{
    FleetPlan, FleetPlanInput, FleetPlanLine, GroupSample, InstancePlanInfo, NewInstances, ObservedSentinels, plan,
};
use cfgserver_maintenance::planned_work::{JoinRequirements, JoiningInstanceInfo};
use cfgserver_model::pools::PoolName;
use cfgserver_model::replies::QueryError;
use cfgserver_model::{
    Address, AutoFailover, ClusterId, GroupName, InitialDefaults, InstanceInfo, Member, RunId, ServerRelease, Setting,
    Timestamp,
};
use cfgserver_protocol::FleetRequest;
use cfgserver_state::proxies::AllowlistSupport;
use cfgserver_state::{
    Command, CommandOutcome, DesiredMembers, Entry, FleetChange, LEVEL, MembersChange, PlannedWorkChange, State, apply,
};

use super::good;

pub(super) const FLEET: &str = r#"
[pools.sigma]
servers = [
  { name = "server001", instances = ["10.1.0.1:6401", "10.2.0.1:6401"] },
  { name = "server002", instances = ["10.1.0.1:6402", "10.2.0.1:6402"] },
]
"#;

/// A cluster whose instances all answer, and are empty.
pub(super) struct Cluster {
    pub(super) state: State,
    /// What is known of instances.
    pub(super) instances: BTreeMap<Address, InstancePlanInfo>,
    /// Instances that hold keys, although they are new.
    pub(super) filled: BTreeSet<Address>,
    /// Sentinels among the clients of instances.
    pub(super) sentinels: BTreeMap<Address, ObservedSentinels>,
    pub(super) admission: NewInstances,
    /// What groups that are to be split show.
    pub(super) merge_survey: cfgserver_maintenance::planned_work::MergeSurvey,
    pub(super) samples: BTreeMap<GroupName, Result<GroupSample, String>>,
    pub(super) old_proxies: BTreeMap<String, cfgserver_state::proxies::Fork>,
    pub(super) ejecting_proxies: Vec<String>,
    pub(super) forks: BTreeMap<String, cfgserver_state::proxies::Fork>,
    pub(super) outrunning_proxies: Vec<String>,
    pub(super) client_lists: AllowlistSupport,
    /// Of all primaries.
    pub(super) release: ServerRelease,
}

impl Cluster {
    pub(super) fn new() -> Self {
        let mut cluster = Self::of_level(1);
        cluster.raise();
        cluster
    }

    pub(super) fn raise(&mut self) {
        self.done(Command::Raise { level: LEVEL });
    }

    pub(super) fn of_level(level: u32) -> Self {
        Self::bootstrapped(level, InitialDefaults::default())
    }

    pub(super) fn bootstrapped(level: u32, defaults: InitialDefaults) -> Self {
        let mut cluster = Self {
            state: State::default(),
            instances: BTreeMap::new(),
            filled: BTreeSet::new(),
            sentinels: BTreeMap::new(),
            admission: NewInstances::default(),
            merge_survey: Default::default(),
            samples: BTreeMap::new(),
            old_proxies: BTreeMap::new(),
            ejecting_proxies: Vec::new(),
            forks: BTreeMap::new(),
            outrunning_proxies: Vec::new(),
            client_lists: AllowlistSupport::default(),
            release: ServerRelease::redis("7.0.15"),
        };
        cluster.done(Command::Found {
            protected: false,
            defaults,
            level: 0,
            cluster: ClusterId("7f3a91c2aaaa".into()),
        });
        cluster.done(Command::Raise { level });
        cluster
    }

    pub(super) fn done(&mut self, command: Command) {
        let at = Timestamp(1);
        let applied = apply(&mut self.state, &Entry::new(command, at));
        assert!(!matches!(applied.outcome, CommandOutcome::Rejected(_)), "{:?}", applied.outcome);
    }

    /// Turns a group's failover off until a time that the state's clock has passed, and the wall clock has not.
    pub(super) fn turn_failover_off_after_clock_jump(&mut self, group: &str) {
        apply(&mut self.state, &Entry::new(Command::Noop, Timestamp(8 * 3_600_000)));
        self.done(Command::Set {
            name: GroupName::new(group).unwrap(),
            settings: vec![Setting::Automatic(AutoFailover::OffUntil(Timestamp(3_600_000)))],
        });
    }

    pub(super) fn plan(&self, request: &FleetRequest) -> (FleetPlan, FleetChange) {
        let instances = request.fleet.groups.values().flat_map(|group| &group.instances);
        let seen: BTreeMap<Address, Result<InstanceInfo, QueryError>> =
            instances.map(|at| (*at, Ok(self.newcomer(*at)))).collect();
        let keys = |_: &_| Some(1_000);
        let found = |(address, info): (&Address, &Result<InstanceInfo, QueryError>)| {
            let found = info.clone().map(JoiningInstanceInfo::from);
            (*address, found)
        };
        let newcomers = seen.iter().map(found).collect();
        let new_merges = cfgserver_maintenance::fleet::new_merges(&self.state, request).into_iter();
        let merges = new_merges.map(|groups| (groups.source.name.clone(), self.merge_survey.clone())).collect();
        plan(
            &self.state,
            request,
            &FleetPlanInput {
                seeds: &BTreeMap::new(),
                cluster_nodes: &BTreeMap::new(),
                joined: &BTreeMap::new(),
                keepers: &[],
                node_options: &BTreeMap::new(),
                wall: Timestamp(1),
                new_instances: &seen,
                admission: &self.admission,
                keys: &keys,
                joining_instances: &newcomers,
                data: &|_| JoinRequirements { release: self.release.clone(), ..JoinRequirements::default() },
                samples: &self.samples,
                merges: &merges,
                agentless_proxies: &|_| self.old_proxies.clone(),
                forks: &|_| self.forks.clone(),
                ejecting_proxies: &|_| self.ejecting_proxies.clone(),
                proxies_with_newer_ring: &|_, _| self.outrunning_proxies.clone(),
                client_lists: &|_| self.client_lists.clone(),
                sentinels: &self.sentinels,
                instance: &|_, address| self.instances.get(&address).cloned().unwrap_or_default(),
            },
        )
    }

    fn newcomer(&self, address: Address) -> InstanceInfo {
        InstanceInfo { keys: if self.filled.contains(&address) { 1_204 } else { 0 }, ..empty(address) }
    }

    #[track_caller]
    pub(super) fn apply(&mut self, text: &str) -> FleetPlan {
        self.apply_request(&request(text))
    }

    #[track_caller]
    pub(super) fn apply_request(&mut self, request: &FleetRequest) -> FleetPlan {
        let (plan, change) = self.plan(request);
        assert_eq!(plan.refused, [], "{plan:?}");
        let change = Box::new(change);
        self.done(Command::ApplyFleet { change });
        plan
    }

    /// Why this is refused: the code, and all lines as they are shown.
    #[track_caller]
    pub(super) fn refusal(&self, request: &FleetRequest) -> (String, String) {
        let (plan, _) = self.plan(request);
        let refusal = plan.refused.first().unwrap_or_else(|| panic!("not refused: {plan:?}"));
        (refusal.code.to_string(), show_refusal(refusal, None, "fleet.toml"))
    }
}

fn empty(address: Address) -> InstanceInfo {
    // Forty hex digits, as every run id has.
    let run_id = address.to_string().replace(['.', ':', '[', ']'], "a");
    let info = format!("run_id:{run_id:0>40}\r\nredis_version:7.0.15\r\nrole:master\r\nmaster_repl_offset:0\r\n");
    cfgserver_model::replies::parse_info(info.as_bytes()).unwrap()
}

pub(super) fn request(text: &str) -> FleetRequest {
    FleetRequest { fleet: good(text).fleet, ..FleetRequest::default() }
}

fn pool(name: &str) -> PoolName {
    PoolName::new(name).unwrap()
}

#[test]
fn an_applied_file_leaves_nothing_to_do_and_the_next_one_its_difference() {
    let mut cluster = Cluster::new();
    let first = cluster.apply(FLEET);
    assert_eq!(first.changes.len(), 3, "two groups and the pool: {first:?}");
    let shown = show_plan(&first, "fleet.toml", PlanDetail::Short);
    assert!(shown.contains("+ pool sigma: 2 servers (ketama, fnv1a_64)"), "{shown}");
    assert!(shown.contains("+ 2 groups\n    sigma-server001   10.1.0.1:6401 (primary)   10.2.0.1:6401\n"), "{shown}");
    assert!(shown.contains("0 groups to change, 2 to add, 0 to remove. Nothing was done."), "{shown}");
    let (again, change) = cluster.plan(&request(FLEET));
    assert_eq!((again.changes, change), (vec![], FleetChange::default()));
    assert_eq!(again.unfinished.len(), 2, "the empty instances have yet to follow");
    let old = InstancePlanInfo { needs_upgrade: true, ..InstancePlanInfo::default() };
    cluster.instances.insert("10.2.0.1:6401".parse().unwrap(), old);
    let (again, _) = cluster.plan(&request(FLEET));
    assert_eq!(again.unfinished.len(), 1, "one needs its upgrade first");
}

#[test]
fn a_change_that_moves_keys_needs_the_name_of_its_pool() {
    let mut cluster = Cluster::new();
    cluster.apply(&format!("{FLEET}[groups.other]\ninstances = [\"10.1.0.1:6409\"]"));
    let more = FLEET.replace(
        "  { name = \"server002\"",
        "  { name = \"server003\", instances = [\"10.1.0.1:6403\"] },\n  { name = \"server002\"",
    );
    let mut wanted = request(&more);
    let (code, text) = cluster.refusal(&wanted);
    assert_eq!(code, "MOVESKEYS");
    assert!(text.contains("a new server in pool sigma moves 3"), "a third: {text}");
    assert!(text.contains("of 2000 keys missing"), "{text}");
    assert!(text.contains("cfgserver apply fleet.toml --allow-key-moves sigma"), "{text}");
    for (before, after, cause) in [
        ("[pools.sigma]", "[pools.sigma]\nhash = \"md5\"", "changing the hash in pool sigma"),
        (
            "server002\", instances = [\"10.1.0.1:6402\", \"10.2.0.1:6402\"]",
            "server2\", group = \"sigma-server002\"",
            "renaming a server in pool sigma moves",
        ),
        ("[pools.sigma]", "[pools.sigma]\nhash-tag = \"{}\"", "changing the hash tag in pool sigma"),
        ("6402\"] }", "6402\"], weight = 3 }", "changing the weight of server server002"),
        // A group of the same pool would make this a merge.
        (
            "instances = [\"10.1.0.1:6402\", \"10.2.0.1:6402\"] },\n]",
            "group = \"other\" },\n]\n[groups.other]\ninstances = [\"10.1.0.1:6409\"]",
            "changing the group of server server002",
        ),
    ] {
        let (code, text) = cluster.refusal(&request(&FLEET.replace(before, after)));
        assert!(code == "MOVESKEYS" && text.contains(cause), "{text}");
    }
    wanted.allow_key_moves = vec![pool("sigma")];
    let plan = cluster.apply_request(&wanted);
    let moves = |change: &FleetPlanLine| matches!(change, FleetPlanLine::ChangePool { keys, .. } if !keys.is_empty());
    assert!(plan.changes.iter().any(moves), "{plan:?}");
}

#[test]
fn another_order_of_servers_moves_nothing() {
    let mut cluster = Cluster::new();
    cluster.apply(FLEET);
    let mut lines: Vec<&str> = FLEET.lines().collect();
    lines.swap(3, 4);
    let plan = cluster.apply(&lines.join("\n"));
    assert!(show_plan(&plan, "f", PlanDetail::Short).contains("none are remapped"), "{plan:?}");
}

#[test]
fn bad_input_is_refused_with_what_to_type() {
    let mut cluster = Cluster::new();
    cluster.apply(FLEET);
    let refused = |text: &str, code: &str, part: &str| {
        let (got, text) = cluster.refusal(&request(text));
        assert!(got == code && text.contains(part), "{got} {text}");
    };
    refused(
        "[pools.b]\nservers = [ { name = \"x\", group = \"sigma-server01\" } ]",
        "UNKNOWNGROUP",
        "there is no group sigma-server01; did you mean sigma-server001?",
    );
    refused(
        "[groups.x]\ninstances = [\"10.1.0.1:6401\"]",
        "CANNOTJOIN",
        "10.1.0.1:6401 belongs to group sigma-server001: write group = \"sigma-server001\"",
    );
    refused("[groups.x]\nquorum = 2", "UNKNOWNGROUP", "the cluster has no group x: add its instances");
    refused("cluster = \"20be\"", "WRONGCLUSTER", "this is cluster 7f3a91c2");
    let misnamed = FleetRequest { only: vec!["sigm".to_owned()], ..request(FLEET) };
    assert!(cluster.refusal(&misnamed).1.contains("--only sigm"));
}

#[test]
fn a_group_moves_to_other_instances_and_the_next_plan_shows_what_is_left() {
    let mut cluster = Cluster::new();
    cluster.apply(FLEET);
    let text = FLEET.replace("10.1.0.1:6402", "10.1.0.9:6402");
    let plan = cluster.apply(&text);
    let shown = show_plan(&plan, "fleet.toml", PlanDetail::Short);
    assert!(shown.contains("~ 1 group: instances\n    sigma-server002   10.1.0.1:6402 -> 10.1.0.9:6402\n"), "{shown}");
    assert!(shown.contains("moves      1 primary, 4 at a time, no writes lost"), "{shown}");
    let (again, change) = cluster.plan(&request(&text));
    assert_eq!((again.changes, change), (vec![], FleetChange::default()), "it is on its way");
    let waits: Vec<_> = again.unfinished.iter().map(|waits| (waits.instance.to_string(), waits.leaves)).collect();
    assert!(waits.contains(&("10.1.0.9:6402".to_owned(), false)), "{waits:?}");
    assert!(waits.contains(&("10.1.0.1:6402".to_owned(), true)), "{waits:?}");
    // An old file takes the fleet back only with a revision.
    let wanted = FleetRequest { revision: Some(cluster.state.revision()), ..request(FLEET) };
    let back = cluster.apply_request(&wanted);
    assert_eq!(back.changes.len(), 1, "it can be taken back: {back:?}");
}

#[test]
fn what_others_changed_since_the_last_apply_is_left_alone() {
    let mut cluster = Cluster::new();
    let text = format!("[defaults]\ndown-after-milliseconds = 3000\n{FLEET}");
    cluster.apply(&text);
    let name = GroupName::new("sigma-server001").unwrap();
    let settings = vec![Setting::DownAfterMs(60_000)];
    cluster.done(Command::Set { name, settings });
    let (plan, change) = cluster.plan(&request(&text));
    assert_eq!((plan.refused.len(), plan.changes.len(), change), (0, 0, FleetChange::default()));
    let shown = show_plan(&plan, "fleet.toml", PlanDetail::Short);
    assert!(shown.contains("sigma-server001   down-after-milliseconds 3000 -> 60000"), "{shown}");
}

#[test]
fn what_is_in_no_file_goes_only_with_its_number() {
    let mut cluster = Cluster::new();
    cluster.done(Command::Monitor {
        name: GroupName::new("by-hand").unwrap(),
        primary: "10.9.0.1:1".parse().unwrap(),
        host: None,
        quorum: 1,
        settings: Vec::new(),
    });
    cluster.apply(FLEET);
    let mut wanted = request("[zones]\na = \"10.1.0.0/16\"");
    let (plan, _) = cluster.plan(&wanted);
    assert_eq!(plan.unlisted, ["pool sigma", "group sigma-server001", "group sigma-server002"]);
    wanted.prune = Some(2);
    let (_, text) = cluster.refusal(&wanted);
    assert!(
        text.contains(
            "would remove 1 pool and 2 of 3 groups. If this is intended: cfgserver apply fleet.toml --prune 3"
        ),
        "{text}"
    );
    wanted.prune = Some(3);
    cluster.apply_request(&wanted);
    assert_eq!((cluster.state.pool_count(), cluster.state.group_count()), (0, 1), "what apply did not make stays");
}

#[test]
fn an_old_file_and_an_old_plan_are_refused() {
    let mut cluster = Cluster::new();
    let newer = FLEET.replace("[pools.sigma]", "[pools.sigma]\nread-replicas = true");
    cluster.apply(FLEET);
    let planned_on = cluster.state.revision();
    cluster.apply(&newer);
    let mut old = request(FLEET);
    let (code, text) = cluster.refusal(&old);
    assert!(code == "CONFLICT" && text.contains("applied before"), "{text}");
    assert!(text.contains("cfgserver apply fleet.toml --allow-revert"), "{text}");
    let (plan, _) = cluster.plan(&old);
    let shown = show_plan(&plan, "fleet.toml", PlanDetail::Short);
    assert!(shown.contains("~ pool sigma: read-replicas true -> false"), "{shown}");
    old.revision = Some(planned_on);
    let (code, text) = cluster.refusal(&old);
    assert!(code == "CONFLICT" && text.contains("1 of 1 changed after revision"), "{text}");
    old.revision = Some(cluster.state.revision());
    cluster.apply_request(&old);
}

/// After a restore, a replica that joined since the backup was found again.
#[test]
fn a_file_that_has_the_changes_of_others_is_no_conflict() {
    let mut cluster = Cluster::new();
    cluster.apply(FLEET);
    let [first, second, new]: [Address; 3] =
        ["10.1.0.1:6401", "10.2.0.1:6401", "10.1.0.9:6401"].map(|text| text.parse().unwrap());
    let group = cluster.state.group_named("sigma-server001").unwrap().clone();
    let member = Member { run_id: Some(RunId::new("new")), synced: true, ..Member::default() };
    cluster.done(Command::Learn { group: group.id, on: group.version, members: BTreeMap::from([(new, member)]) });
    let moved = |to: &str| request(&FLEET.replace("10.1.0.1:6401", to));
    let (plan, _) = cluster.plan(&moved("10.1.0.9:6401"));
    let leaves = |line: &FleetPlanLine| matches!(line, FleetPlanLine::ChangeInstances { leaving, joining, .. } if *leaving == [first] && joining.is_empty());
    assert!(plan.refused.is_empty() && plan.changes.iter().any(leaves), "the old one is left: {plan:?}");

    // An operator has the second one leave, and the file does not know that.
    let change = MembersChange::Want(DesiredMembers {
        on: 0,
        joining: BTreeMap::new(),
        leaving: BTreeSet::from([second]),
        ..DesiredMembers::default()
    });
    let group = group.id;
    cluster.done(Command::Planned { change: PlannedWorkChange::Members { group, change } });
    let (code, text) = cluster.refusal(&moved("10.1.0.7:6401"));
    assert!(code == "CONFLICT" && text.contains("the last apply set"), "{text}");
}

#[test]
fn a_move_that_a_restore_has_given_up_is_planned_again() {
    let mut cluster = Cluster::new();
    cluster.apply(FLEET);
    let text = FLEET.replace("10.1.0.1:6402", "10.1.0.9:6402");
    let first = cluster.apply(&text);
    cluster.state = cluster.state.restored(1, Timestamp(1), Timestamp(2), None);
    let (again, _) = cluster.plan(&request(&text));
    assert_eq!((again.changes, again.kept), (first.changes, vec![]));
}
