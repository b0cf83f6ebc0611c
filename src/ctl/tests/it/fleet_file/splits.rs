//! Plans in which servers get groups of their own, with their keys; and what speaks against that.

use bytes::Bytes;
use cfgserver_ctl::fleet_file::{PlanDetail, show_plan};
use cfgserver_maintenance::fleet::{FleetPlanLine, GroupSample};
use cfgserver_model::pools::PoolName;
use cfgserver_model::{Address, GroupName, Member, RunId, ServerRelease};
use cfgserver_protocol::FleetRequest;
use cfgserver_state::Command;
use cfgserver_state::proxies::Fork;

use super::plans::{Cluster, request};

/// A pool with these servers, each with the last byte of its instances' address.
pub(super) fn fleet(distribution: &str, servers: &[(&str, &str)]) -> String {
    let line = |(name, group): &(&str, &str)| format!("{{ name = \"{name}\", {group} }},\n");
    let servers: String = servers.iter().map(line).collect();
    format!("[pools.p]\ndistribution = \"{distribution}\"\nservers = [\n{servers}]\n")
}

pub(super) const S1: (&str, &str) = ("s1", "instances = [\"10.1.0.1:1\", \"10.2.0.1:1\"]");
pub(super) const S2: (&str, &str) = ("s2", "instances = [\"10.1.0.2:1\", \"10.2.0.2:1\"]");
pub(super) const NEW1: (&str, &str) = ("b-s1", "instances = [\"10.1.0.3:1\", \"10.2.0.3:1\"]");
pub(super) const NEW2: (&str, &str) = ("b-s2", "instances = [\"10.1.0.4:1\", \"10.2.0.4:1\"]");

fn cluster() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.apply(&fleet("modula", &[S1, S2]));
    cluster
}

fn parted(changes: &[FleetPlanLine]) -> Vec<(String, String)> {
    let part = |change: &FleetPlanLine| match change {
        FleetPlanLine::SplitGroup { from, group, .. } => Some((from.to_string(), group.to_string())),
        _ => None,
    };
    changes.iter().filter_map(part).collect()
}

#[test]
fn new_servers_take_the_keys_of_one_server_each_along() {
    let mut cluster = cluster();
    let text = fleet("modula", &[S1, S2, NEW1, NEW2]);
    let plan = cluster.apply(&text);
    let pair = |one: &str, other: &str| (one.to_owned(), other.to_owned());
    assert_eq!(parted(&plan.changes), [pair("p-s1", "p-b-s1"), pair("p-s2", "p-b-s2")]);
    let shown = show_plan(&plan, "fleet.toml", PlanDetail::Short);
    for part in [
        "p-b-s1   from p-s1   10.1.0.3:1   10.2.0.3:1",
        "resyncs    4 full resyncs",
        "2 groups are each split in two",
        "50 % of p move to new groups, with their data",
        "rolling back loses the writes of one of them",
    ] {
        assert!(shown.contains(part), "{part}: {shown}");
    }
    let (again, _) = cluster.plan(&request(&text));
    assert_eq!(again.changes, [], "it is on its way");
    assert!(again.unfinished.iter().any(|one| one.group.as_str() == "p-b-s2"), "{again:?}");
}

/// The pool is doubled again while its groups still copy. One half of the new names was left to the old groups.
#[test]
fn servers_that_are_given_to_a_group_on_its_way_part_with_it() {
    let mut cluster = cluster();
    cluster.apply(&fleet("modula", &[S1, S2, NEW1, NEW2]));
    let names = ["s1", "s2", "b-s1", "b-s2"].map(|name| (format!("c-{name}"), format!("group = \"p-{name}\"")));
    let doubled = names.iter().map(|(name, group)| (name.as_str(), group.as_str()));
    let servers: Vec<(&str, &str)> = [S1, S2, NEW1, NEW2].into_iter().chain(doubled).collect();
    let file = request(&fleet("modula", &servers));
    cluster.apply_request(&file);
    let pool = cluster.state.pool("p").unwrap();
    assert_eq!(pool.desired_config().servers, file.fleet.pools[&pool.name].servers);
    assert!(pool.splits.values().all(|split| split.servers.len() == 2));
    assert_eq!(cluster.plan(&file).0.changes, []);
}

/// They copied the group for a split that was cancelled.
#[test]
fn new_instances_that_hold_keys_are_named_with_the_options_that_delete_them() {
    let mut cluster = cluster();
    let joining = ["10.1.0.3:1", "10.2.0.3:1"].map(|address| address.parse().unwrap());
    cluster.filled = joining.into();
    let mut wanted = request(&fleet("modula", &[S1, S2, NEW1, NEW2]));
    let (code, text) = cluster.refusal(&wanted);
    assert_eq!(code, "CANNOTSPLIT");
    let options = "--discard-data 10.1.0.3:1 --discard-data 10.2.0.3:1";
    assert!(text.contains(options) && !text.contains("--allow-key-moves"), "{text}");
    wanted.discard_data = joining.into();
    assert_eq!(cluster.plan(&wanted).0.refused, []);
}

/// The file went on to name an instance that never came.
#[test]
fn a_group_on_its_way_keeps_its_instances_until_it_is_there() {
    let mut cluster = cluster();
    cluster.apply(&fleet("modula", &[S1, S2, NEW1, NEW2]));
    let (same, other) = ("\"10.2.0.3:1\", \"10.1.0.3:1\"", "\"10.1.0.3:1\", \"10.2.0.9:1\"");
    let with = |instances: &str| {
        let group = format!("instances = [{instances}]");
        request(&fleet("modula", &[S1, S2, (NEW1.0, &group), NEW2]))
    };
    assert_eq!(cluster.plan(&with(same)).0.refused, []);
    let (code, text) = cluster.refusal(&with(other));
    assert_eq!(code, "CANNOTSPLIT");
    assert!(text.contains("is currently being split from p-s1, on 10.1.0.3:1 and 10.2.0.3:1"), "{text}");
}

#[test]
fn names_of_a_ketama_pool_that_share_a_group_can_part() {
    let mut cluster = Cluster::new();
    let shared = |group| [S1, ("n2", "group = \"p-s1\""), ("n3", group)];
    cluster.apply(&fleet("ketama", &shared("group = \"p-s1\"")));
    let plan = cluster.apply(&fleet("ketama", &shared(NEW1.1)));
    assert_eq!(parted(&plan.changes), [("p-s1".to_owned(), "p-n3".to_owned())]);
}

#[test]
fn a_name_can_still_be_given_to_a_group_on_its_way_but_only_to_one() {
    let mut cluster = Cluster::new();
    let names = |n2, n3, n4| [S1, ("n2", n2), ("n3", n3), ("n4", n4)];
    let old = "group = \"p-s1\"";
    cluster.apply(&fleet("ketama", &names(old, old, old)));
    cluster.apply(&fleet("ketama", &names(NEW1.1, NEW2.1, old)));
    let parts = |cluster: &Cluster| {
        let splits = &cluster.state.pool("p").unwrap().splits;
        let servers = |name: &str| splits[&GroupName::new(name).unwrap()].servers.len();
        (servers("p-n2"), servers("p-n3"))
    };
    assert_eq!(parts(&cluster), (1, 1));
    cluster.apply(&fleet("ketama", &names(NEW1.1, NEW2.1, "group = \"p-n2\"")));
    assert_eq!(parts(&cluster), (2, 1));
    cluster.apply(&fleet("ketama", &names(NEW1.1, NEW2.1, "group = \"p-n3\"")));
    assert_eq!(parts(&cluster), (2, 1), "it parts with the first one");
}

#[test]
fn names_that_would_mix_the_keys_of_servers_are_refused() {
    // It sorts before the others.
    let between = ("s", NEW1.1);
    let (code, text) = cluster().refusal(&request(&fleet("modula", &[S1, S2, between])));
    assert!(code == "MOVESKEYS" && text.contains("cfgserver split p"), "{text}");
    let (code, _) = cluster().refusal(&request(&fleet("modula", &[S1, S2, NEW1])));
    assert_eq!(code, "MOVESKEYS", "one more server");
}

#[test]
fn everything_that_speaks_against_a_split_is_said_at_once() {
    let mut cluster = cluster();
    cluster.release = ServerRelease::redis("6.0.16");
    cluster.old_proxies.insert("10.9.0.1".to_owned(), Fork::Bdrp);
    cluster.ejecting_proxies = vec!["10.9.0.2:22121".to_owned(), "10.9.0.3:22121".to_owned()];
    let (own, foreign): (Vec<u32>, Vec<u32>) = (0..100).partition(|key| {
        let pool = cluster.state.pool("p").unwrap();
        let server = pool.config.server_of(key.to_string().as_bytes()).unwrap();
        server.name.as_str() == "s1"
    });
    let keys = own.iter().chain(&foreign[..3]).map(|key| Bytes::from(key.to_string()));
    let sample = GroupSample { keys: keys.collect(), min_replicas: 1 };
    cluster.samples.insert(GroupName::new("p-s1").unwrap(), Ok(sample));
    let wanted = request(&fleet("modula", &[S1, S2, NEW1, NEW2]));
    let (code, text) = cluster.refusal(&wanted);
    assert_eq!(code, "CANNOTSPLIT");
    for part in [
        "group p-s1 cannot be split",
        "cannot pause writes",
        "proxy 10.9.0.1 has no agent",
        "proxy 10.9.0.2:22121 and 1 more has auto_eject_hosts",
        "belong to other servers",
        "min-replicas-to-write is 1",
    ] {
        assert!(text.contains(part), "{part}: {text}");
    }
    cluster.ejecting_proxies.clear();
    cluster.release = ServerRelease::redis("7.0.15");
    cluster.samples.values_mut().flatten().for_each(|sample| sample.min_replicas = 0);
    let accepted = FleetRequest { keep_foreign_keys: true, ignore_proxy: vec!["10.9.0.1".to_owned()], ..wanted };
    let (plan, _) = cluster.plan(&accepted);
    assert_eq!(plan.refused, []);
    assert!(plan.mind.iter().any(|line| line.starts_with("Keys are lost if proxy 10.9.0.1 does use pool p")));
    cluster.old_proxies.insert("10.9.0.3".to_owned(), Fork::Netease);
    let (_, text) = cluster.refusal(&accepted);
    assert!(text.contains("larger instances") && !text.contains("install an agent"), "{text}");
    cluster.old_proxies.clear();
    assert_eq!(cluster.plan(&accepted).0.refused, []);
    cluster.forks.insert("10.9.0.4:22121".to_owned(), Fork::Bdrp);
    let (plan, _) = cluster.plan(&accepted);
    assert_eq!(plan.refused, []);
    assert!(plan.mind.iter().any(|line| line.starts_with("BDRP restarts once more")));
    cluster.forks.insert("10.9.0.5:22121".to_owned(), Fork::Netease);
    let (_, text) = cluster.refusal(&accepted);
    assert!(text.contains("proxy 10.9.0.5:22121 could not load pool p"), "{text}");
    cluster.forks.clear();

    // Pools that were joined keep the marks of their relays.
    for sample in cluster.samples.values_mut().flatten() {
        sample.keys = Vec::from_iter((0..20).map(|group| format!("cfgserver:from:{group}").into()));
    }
    let strict = FleetRequest { keep_foreign_keys: false, ..accepted };
    assert_eq!(cluster.plan(&strict).0.refused, []);
}

#[test]
fn a_proxy_that_connects_during_a_split_can_be_ignored() {
    let mut cluster = cluster();
    let file = request(&fleet("modula", &[S1, S2, NEW1, NEW2]));
    cluster.apply_request(&file);
    cluster.old_proxies.insert("10.9.0.1".to_owned(), Fork::Bdrp);
    let ignoring = FleetRequest { ignore_proxy: vec!["10.9.0.1".to_owned()], ..file };
    let (plan, _) = cluster.plan(&ignoring);
    assert!(plan.mind.iter().any(|line| line.starts_with("Keys are lost if proxy 10.9.0.1")), "{plan:?}");
    cluster.apply_request(&ignoring);
    let splits = &cluster.state.pool("p").unwrap().splits;
    assert_eq!(splits.values().filter(|split| split.ignored_proxies.contains("10.9.0.1")).count(), 2);
    assert_eq!(cluster.plan(&ignoring).0.changes, []);
}

#[test]
fn a_group_whose_failover_is_off_is_not_split_after_a_clock_jump() {
    let mut cluster = cluster();
    cluster.turn_failover_off_after_clock_jump("p-s1");
    let (code, text) = cluster.refusal(&request(&fleet("modula", &[S1, S2, NEW1, NEW2])));
    assert_eq!(code, "CANNOTSPLIT");
    assert!(text.contains("failover is disabled for the group"), "{text}");
}

#[test]
fn a_group_of_one_instance_cannot_keep_its_half() {
    let mut cluster = Cluster::new();
    let single = ("s1", "instances = [\"10.1.0.1:1\"]");
    cluster.apply(&fleet("modula", &[single]));
    let (_, text) = cluster.refusal(&request(&fleet("modula", &[single, NEW1])));
    assert!(text.contains("needs a second one"), "{text}");
}

/// A backup from before the split was restored: the instances of the new half copied already.
#[test]
fn instances_that_copy_the_group_already_need_not_join_it() {
    let mut cluster = Cluster::new();
    cluster.apply(&fleet("modula", &[S1]));
    let group = cluster.state.group_named("p-s1").unwrap().clone();
    let copy = |address: &str| {
        let address: Address = address.parse().unwrap();
        let member = Member { run_id: Some(RunId::new(address.to_string())), synced: true, ..Member::default() };
        (address, member)
    };
    cluster.done(Command::Learn {
        group: group.id,
        on: group.version,
        members: ["10.1.0.3:1", "10.2.0.3:1"].map(copy).into(),
    });
    let file = request(&fleet("modula", &[S1, NEW1]));
    let allowed = FleetRequest { allow_key_moves: vec![PoolName::new("p").unwrap()], ..file.clone() };
    for file in [&file, &allowed] {
        let (plan, change) = cluster.plan(file);
        assert_eq!(plan.refused, []);
        assert_eq!(parted(&plan.changes).len(), 1, "no group without its keys: {plan:?}");
        assert!(change.members.is_empty(), "{change:?}");
    }
    let own = ("b-s1", "instances = [\"10.2.0.1:1\", \"10.2.0.3:1\"]");
    let s1 = ("s1", "group = \"p-s1\"");
    cluster.done(Command::Learn {
        group: group.id,
        on: cluster.state.group_named("p-s1").unwrap().version,
        members: [copy("10.2.0.1:1")].into(),
    });
    assert!(cluster.plan(&request(&fleet("modula", &[s1, own]))).0.refused.is_empty(), "two stay");
}

#[test]
fn a_pair_with_confirming_replicas_is_split_unless_the_new_half_conflicts_with_the_setting() {
    let file = |servers, rest| format!("{}confirming-replicas = 1\n{rest}", fleet("modula", servers));
    let mut cluster = Cluster::new();
    cluster.apply(&file(&[S1], ""));
    let sample = GroupSample { keys: Vec::new(), min_replicas: 1 };
    cluster.samples.insert(GroupName::new("p-s1").unwrap(), Ok(sample));
    for (own, why) in [
        ("[groups.p-b-s1]\nmode = \"observe\"\nconfirming-replicas = 0\n", "needs mode manage"),
        ("[groups.p-b-s1.redis]\nmin-replicas-to-write = 1\n", "manages min-replicas-to-write"),
    ] {
        let (_, text) = cluster.refusal(&request(&file(&[S1, NEW1], own)));
        assert!(text.contains(&format!("group p-b-s1: confirming-replicas {why}")), "{text}");
    }
    assert_eq!(parted(&cluster.apply(&file(&[S1, NEW1], "")).changes).len(), 1);
}
