//! Instances that join and leave a group. Clients log in at a new one as at the others, and its own settings stay.

use std::fs;
use std::time::Duration;

use cfgserver_test_support::{Client, Cluster, FAILOVER, Group, Lab, Redis, cfgserver, holds_for, shown, wait_until};

#[test]
fn an_instance_joins_with_the_password_and_the_users_of_its_group_and_its_own_settings() {
    let Some(lab) = Lab::open() else { return };
    let mut cluster = Cluster::start(&lab, 1);
    let group = Group::start(&lab, "alpha", 0);
    cluster.monitor(&group, 30_000);
    let node = &cluster.nodes[0];
    let ask = |words: &[&str]| {
        let answer = node.call(words);
        assert!(answer.is_ok(), "{answer}");
    };
    ask(&["SENTINEL", "SET", "alpha", "auth-pass", "secret"]);
    ask(&["CFG", "CHANGES", "RESUME"]);
    let primary = &group.members[0];
    primary.set_password("secret");
    let user = ["ACL", "SETUSER", "web", "on", ">key", "~web:*", "+@read"];
    assert!(primary.call(&user).is_ok());

    let new = Redis::start(&lab, &["replica-serve-stale-data no"]);
    let address = format!("127.0.0.1:{}", new.port);
    let refused = node.call(&["CFG", "REPLICA", "ADD", "alpha", &address]);
    assert!(refused.text().contains("requires no authentication"), "{refused}");
    new.set_password("secret");
    ask(&["CFG", "REPLICA", "ADD", "alpha", &address]);
    wait_until("it has joined", FAILOVER, || node.call(&["SENTINEL", "REPLICAS", "alpha"]).items().len() == 1);
    let mut client = Client::connect(new.port).unwrap();
    assert!(client.call(&["GET", "born"]).text().starts_with("NOAUTH"));
    assert!(client.call(&["AUTH", "web", "key"]).is_ok());
    assert!(client.call(&["AUTH", "secret"]).is_ok());
    let stale = client.call(&["CONFIG", "GET", "replica-serve-stale-data"]);
    assert_eq!(stale.items()[1].text(), "no");
    let file = fs::read_to_string(new.folder().join("redis.conf")).unwrap();
    for line in ["replica-serve-stale-data no", "user web on", "masterauth"] {
        assert!(file.contains(line), "{line}\n{file}");
    }
}

#[test]
fn the_operator_is_warned_if_the_users_of_the_primary_cannot_be_read() {
    let Some(lab) = Lab::open() else { return };
    let node = Cluster::start(&lab, 1).nodes.remove(0);
    let run = |words: &[&str]| {
        let output = cfgserver().args(words).args(["--node", &node.address().to_string()]).output();
        shown(&output.unwrap())
    };
    let warning = "denied the ACL users of";
    for (name, is_warned) in [("hidden", true), ("listed", false)] {
        let (primary, new) = (Redis::start(&lab, &[]), Redis::start(&lab, &[]));
        if is_warned {
            assert!(primary.call(&["ACL", "SETUSER", "default", "-acl"]).is_ok());
        }
        let [first, second] = [&primary, &new].map(|redis| format!("127.0.0.1:{}", redis.port));
        assert!(node.call(&["SENTINEL", "MONITOR", name, "127.0.0.1", &primary.port.to_string(), "1"]).is_ok());
        wait_until("the node has asked for the users", FAILOVER, || {
            primary.call(&["INFO", "everything"]).text().contains("cmdstat_acl")
                && node.call(&["CFG", "STATUS", name]).text().contains("hides-users") == is_warned
        });

        let file = lab.folder().join("fleet.toml");
        fs::write(&file, format!("[groups.{name}]\ninstances = [{first:?}, {second:?}]\n")).unwrap();
        let (code, planned) = run(&["plan", file.to_str().unwrap()]);
        assert!(code == 2 && planned.contains(warning) == is_warned, "{planned}");
        let (code, added) = run(&["replica", "add", name, &second, "--no-wait"]);
        assert!(code == 0 && added.contains(warning) == is_warned, "{added}");
    }
}

/// Predixy learns of a demotion only from the list of replicas, which it reads once a second.
#[test]
fn a_removed_primary_is_listed_as_a_replica_before_it_leaves() {
    let Some(lab) = Lab::open() else { return };
    let mut cluster = Cluster::start(&lab, 1);
    let group = Group::start(&lab, "alpha", 2);
    cluster.monitor(&group, 30_000);
    let (node, former) = (&cluster.nodes[0], group.members[0].port.to_string());
    assert!(node.call(&["CFG", "CHANGES", "RESUME"]).is_ok());
    let removal = node.call(&["CFG", "REPLICA", "REMOVE", "alpha", &format!("127.0.0.1:{former}")]);
    assert!(removal.is_ok(), "{removal}");
    let is_listed = || {
        let replicas = node.call(&["SENTINEL", "REPLICAS", "alpha"]);
        replicas.items().iter().any(|replica| replica.field("port") == Some(&former))
    };
    wait_until("it is a replica", FAILOVER, is_listed);
    holds_for("it stays one for two polls", Duration::from_secs(2), is_listed);
    wait_until("it has left", FAILOVER, || !is_listed());
}

#[test]
fn a_removed_replica_is_detached_when_the_command_returns() {
    let Some(lab) = Lab::open() else { return };
    let mut cluster = Cluster::start(&lab, 3);
    let group = Group::start(&lab, "alpha", 4);
    cluster.monitor(&group, 30_000);
    let follower = (cluster.leader() + 1) % 3;
    let node = cluster.nodes[follower].address().to_string();
    let must = |words: &[&str]| {
        let (code, said) = shown(&cfgserver().args(words).args(["--node", &node]).output().unwrap());
        assert_eq!(code, 0, "{words:?}: {said}");
    };
    let assert_detached = |place: usize| {
        let reply = group.members[place].call(&["GET", "key"]);
        assert!(reply.is_error() && reply.text().starts_with("MASTERDOWN"), "replica {place}: {reply}");
    };
    let addresses = Vec::from_iter(group.members.iter().map(|redis| format!("127.0.0.1:{}", redis.port)));
    must(&["maintenance", "resume"]);

    must(&["replica", "remove", "alpha", &addresses[4]]);
    assert_detached(4);

    must(&["replica", "remove", "alpha", &addresses[3], "--no-wait"]);
    must(&["maintenance", "--watch", "alpha"]);
    assert_detached(3);

    let file = lab.folder().join("fleet.toml");
    for instances in [&addresses[..3], &addresses[..2]] {
        fs::write(&file, format!("[groups.alpha]\ninstances = {instances:?}\n")).unwrap();
        must(&["apply", file.to_str().unwrap(), "--yes"]);
    }
    assert_detached(2);
}
