//! What a plan says of the settings of Redis instances.

use std::collections::{BTreeMap, BTreeSet};

use cfgserver_ctl::fleet_file::{PlanDetail, show_plan, to_toml};
use cfgserver_maintenance::fleet::InstancePlanInfo;
use cfgserver_maintenance::rollout::ObservedSettings;
use cfgserver_model::MemorySizes;
use cfgserver_state::{Command, FleetChange, RolloutStage, RolloutUpdate};

use super::plans::{Cluster, request};
use super::{good, lines, read};

const GROUPS: usize = 200;

/// Groups of two instances. Two groups have a policy of their own.
fn fleet(policy: &str) -> String {
    let mut text = format!("[defaults.redis]\nmaxmemory-policy = \"{policy}\"\nmaxmemory = \"1gb\"\n");
    for group in 1..=GROUPS {
        text += &format!("[groups.orders-{group}]\ninstances = [\"10.1.0.1:{group}\", \"10.2.0.1:{group}\"]\n");
        if [7, 8].contains(&group) {
            text += &format!("[groups.orders-{group}.redis]\nmaxmemory-policy = \"volatile-lru\"\n");
        }
    }
    text
}

/// All instances have what is wanted of them; the first `full` ones use almost all of their memory.
fn answered(cluster: &mut Cluster, full: usize) {
    let gib = 1 << 30;
    for group in cluster.state.groups() {
        let wanted = cluster.state.desired_redis_settings(group);
        let value = |name: &'static str| (name, wanted.get(name).map(|(value, _)| (*value).to_owned()));
        for address in group.members.keys() {
            let is_full = cluster.instances.len() < full;
            let info = InstancePlanInfo {
                settings: Some(ObservedSettings::Values(BTreeMap::from([
                    value("maxmemory"),
                    value("maxmemory-policy"),
                ]))),
                memory: Some(MemorySizes {
                    used: if is_full { gib - 1 } else { gib / 2 },
                    limit: gib,
                    installed: 24 * gib,
                    ..MemorySizes::default()
                }),
                ..InstancePlanInfo::default()
            };
            cluster.instances.insert(*address, info);
        }
    }
}

#[test]
fn a_plan_says_which_instances_change_and_what_that_costs() {
    let mut cluster = Cluster::new();
    cluster.apply(&fleet("noeviction"));
    answered(&mut cluster, 31);
    let (plan, change) = cluster.plan(&request(&fleet("noeviction")));
    assert_eq!((plan.changes, change), (Vec::new(), FleetChange::default()));

    let (plan, change) = cluster.plan(&request(&fleet("allkeys-lru")));
    let text = show_plan(&plan, "fleet.toml", PlanDetail::Short);
    for line in [
        "~ defaults: redis.maxmemory-policy noeviction -> allkeys-lru\n    \
         396 instances change; 4 keep volatile-lru (set in orders-7, orders-8)\n",
        "\nNotes\n    31 instances use more than 95 % of their maxmemory: keys will be evicted as soon as this is set.\n",
        "To pause after the first group: --soak 10m.",
        "1 setting to change. 0 groups to change, 0 to add, 0 to remove. Nothing was done.",
    ] {
        assert!(text.contains(line), "{line}\n{text}");
    }
    assert!(change.rollout.is_some());
}

#[test]
fn a_plan_warns_of_a_maxmemory_above_the_memory_of_the_host() {
    let mut cluster = Cluster::new();
    cluster.apply(&fleet("noeviction"));
    answered(&mut cluster, 0);
    for (limit, warns) in [("96gb", true), ("16gb", false)] {
        let (plan, _) = cluster.plan(&request(&fleet("noeviction").replace("1gb", limit)));
        let text = show_plan(&plan, "fleet.toml", PlanDetail::Short);
        assert_eq!(text.contains("400 instances get a maxmemory above the host's memory, such as 24"), warns, "{text}");
    }
}

#[test]
fn a_group_whose_failover_is_off_is_left_alone_after_a_clock_jump() {
    let mut cluster = Cluster::new();
    cluster.apply(&fleet("noeviction"));
    answered(&mut cluster, 0);
    cluster.turn_failover_off_after_clock_jump("orders-1");
    let (plan, _) = cluster.plan(&request(&fleet("allkeys-lru")));
    let text = show_plan(&plan, "fleet.toml", PlanDetail::Short);
    assert!(text.contains("2 instances are skipped: its failover is disabled"), "{text}");
}

/// After a power cut, they are not back yet.
#[test]
fn instances_that_do_not_reply_get_new_settings_too() {
    let mut cluster = Cluster::new();
    cluster.apply(&fleet("noeviction"));
    let (plan, change) = cluster.plan(&request(&fleet("allkeys-lru")));
    let text = show_plan(&plan, "fleet.toml", PlanDetail::Short);
    let line = "~ defaults: redis.maxmemory-policy noeviction -> allkeys-lru\n    396 instances change";
    assert!(text.contains(line) && text.contains("400 instances do not reply to CONFIG GET"), "{text}");
    assert!(change.rollout.is_some());
    cluster.apply(&fleet("allkeys-lru"));
    let (plan, change) = cluster.plan(&request(&fleet("allkeys-lru")));
    assert_eq!((plan.changes, change), (Vec::new(), FleetChange::default()));
}

/// Somebody changed an instance by hand, or it lost its settings at a restart.
#[test]
fn an_instance_that_differs_is_shown_and_changed_by_the_same_file() {
    let mut cluster = Cluster::new();
    cluster.apply(&fleet("noeviction"));
    answered(&mut cluster, 0);
    let begun = cluster.state.rollout().unwrap().begun;
    cluster.done(Command::RollOut(RolloutUpdate {
        begun,
        stage: RolloutStage::Done,
        unsaved: BTreeSet::new(),
        saved: BTreeSet::new(),
    }));
    let address = "10.1.0.1:3".parse().unwrap();
    let settings = BTreeMap::from([("maxmemory-policy", Some("allkeys-lru".to_owned()))]);
    let info = cluster.instances.get_mut(&address).unwrap();
    info.settings = Some(ObservedSettings::Values(settings));
    let (plan, change) = cluster.plan(&request(&fleet("noeviction")));
    let text = show_plan(&plan, "fleet.toml", PlanDetail::Short);
    let line = "~ defaults: redis.maxmemory-policy allkeys-lru -> noeviction\n    1 instance changes";
    assert!(text.contains(line), "{text}");
    let change_of = |change: FleetChange| FleetChange { rollout: None, ..change };
    assert!(change.rollout.is_some());
    assert_eq!(change_of(change), FleetChange::default(), "nothing but the roll-out");
    cluster.apply(&fleet("noeviction"));
    let (plan, change) = cluster.plan(&request(&fleet("noeviction")));
    assert!(plan.rollout && change.rollout.is_none(), "the one that is under way goes on");
}

/// CONFIG GET shows AKE with and without the letter n.
#[test]
fn a_part_of_a_value_that_redis_does_not_show_is_sent_once() {
    let group = "[groups.one]\ninstances = [\"10.1.0.1:1\"]\n";
    let file = format!("{group}[groups.one.redis]\nnotify-keyspace-events = \"KEAn\"\n");
    let mut cluster = Cluster::new();
    cluster.apply(group);
    let name = "notify-keyspace-events";
    let info = InstancePlanInfo {
        settings: Some(ObservedSettings::Values(BTreeMap::from([(name, Some("AKE".to_owned()))]))),
        ..InstancePlanInfo::default()
    };
    cluster.instances.insert("10.1.0.1:1".parse().unwrap(), info);
    let plan = cluster.apply(&file);
    let text = show_plan(&plan, "fleet.toml", PlanDetail::Short);
    assert!(text.contains("redis.notify-keyspace-events AKE -> AKEn"), "{text}");
    let rollout = cluster.state.rollout().unwrap();
    assert_eq!(rollout.wanted.unsure, BTreeSet::from([name.to_owned()]));
    let (plan, change) = cluster.plan(&request(&file));
    assert_eq!((plan.changes, change), (Vec::new(), FleetChange::default()));
}

#[test]
fn settings_that_no_fleet_can_have_are_refused_with_their_line() {
    let refused = |line: &str, part: &str| {
        let text = format!("[defaults.redis]\ntimeout = 5\n{line}\n");
        let faults = lines(&read(&text).unwrap_err());
        assert!(faults.contains("fleet.toml:3: ") && faults.contains(part), "{faults}");
    };
    refused("max-memory = \"1gb\"", "did you mean maxmemory?");
    refused("maxmemory = 12", "did you mean 12gb?");
    refused("port = 6379", "it is specific to one instance");
}

#[test]
fn sizes_are_written_as_people_write_them() {
    let fleet = good("[defaults.redis]\nmaxmemory = \"12800mb\"\nslave-lazy-flush = true\n").fleet;
    let text = to_toml(&fleet);
    assert!(text.contains("maxmemory = \"12800mb\"\nreplica-lazy-flush = \"yes\""), "{text}");
    assert_eq!(good(&text).fleet, fleet);
}

#[test]
fn pools_of_one_group_have_to_agree() {
    let mut cluster = Cluster::new();
    let pools = "[pools.a]\nservers = [ { name = \"x\", group = \"g\" } ]\n\
                 [pools.b]\nservers = [ { name = \"y\", group = \"g\" } ]\n\
                 [groups.g]\ninstances = [\"10.1.0.1:1\"]\n";
    let redis = |own: &str| format!("{pools}[pools.a.redis]\ntimeout = 1\n[pools.b.redis]\ntimeout = 2\n{own}");
    let (_, text) = cluster.refusal(&request(&redis("")));
    assert!(text.contains("which disagree on redis.timeout"), "{text}");
    cluster.apply(&redis("[groups.g.redis]\ntimeout = 3\n"));
}
