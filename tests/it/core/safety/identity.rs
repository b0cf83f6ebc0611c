//! The process at a member's address: it is that member, unless it is proven unrelated. Then it is reported, and keeps its data.

use std::fs;
use std::process::Command;
use std::time::Duration;

use cfgserver_test_support::{FAILOVER, Group, Lab, Process, Redis, cfgserver, holds_for, shown, wait_until};

use super::{explained, replica, scene, switches};

/// Longer than a replica of a wrong primary is left in peace.
const WHILE: Duration = Duration::from_secs(12);

#[test]
fn an_address_that_another_group_got_is_quarantined_and_its_data_stays() {
    let Some(world) = Lab::open() else { return };
    let (mut cluster, mut group, subscribers) = scene(&world, 2, 1_000);
    let other = Group::start(&world, "beta", 1);
    cluster.monitor(&other, 1_000);
    let (ours, theirs) = (group.members[0].port, other.members[1].port);
    let reused = group.members[2].port;
    // The replica is gone, and its address has a replica of the other group's replica. That group's primary does not list it.
    group.at(reused).kill();
    let file = world.folder().join(format!("redis-{reused}/redis.conf"));
    let text = fs::read_to_string(&file).unwrap();
    let (from, to) = (format!("replicaof 127.0.0.1 {ours}"), format!("replicaof 127.0.0.1 {theirs}"));
    assert!(text.contains(&from), "{text}");
    fs::write(&file, text.replace(&from, &to)).unwrap();
    group.at(reused).restart_empty();
    wait_until("it is quarantined", FAILOVER, || {
        let entry = replica(&cluster, "alpha", reused);
        entry.field("quarantine").is_some_and(|why| why.contains("'beta'"))
    });
    holds_for("it is left alone", WHILE, || group.at(reused).follows(theirs));
    assert_eq!(group.at(reused).call(&["GET", "born"]).text(), "beta");
    let told = explained(&cluster, "alpha");
    let line = told.iter().find(|line| line.starts_with(&format!("replica 127.0.0.1:{reused}: ")));
    assert!(line.is_some_and(|line| line.contains("quarantined: ")), "{told:#?}");
    // Nor is it ever promoted.
    group.at(ours).kill();
    let new = group.members[1].port;
    for one in &subscribers {
        one.wait("+switch-master", &format!("alpha 127.0.0.1 {ours} 127.0.0.1 {new}"), FAILOVER);
    }
    holds_for("it is left alone", Duration::from_secs(3), || group.at(reused).follows(theirs));
}

/// Restarts a replica with its append-only file, as a master that shows no replication id of the group.
fn restart_as_master(redis: &mut Redis) {
    let file = redis.folder().join("redis.conf");
    let text = fs::read_to_string(&file).unwrap();
    let kept = Vec::from_iter(text.lines().filter(|line| !line.starts_with("replicaof")));
    fs::write(&file, kept.join("\n")).unwrap();
    redis.restart();
}

#[test]
fn of_two_masters_without_an_id_only_the_one_with_other_files_is_spared() {
    let Some(world) = Lab::open() else { return };
    let (cluster, mut group, _) = scene(&world, 2, 1_000);
    let [primary, member, reused] = [0, 1, 2].map(|index| group.members[index].port);
    wait_until("the append-only file has the keys", FAILOVER, || {
        let is_idle = |name| group.at(member).info(name) == "0";
        ["aof_rewrite_in_progress", "aof_rewrite_scheduled"].into_iter().all(is_idle)
    });
    group.at(member).kill();
    group.at(reused).kill();
    let folder = world.folder().join("other-application");
    fs::create_dir(&folder).unwrap();
    let mut command = Command::new("redis-server");
    command.args(["--bind", "127.0.0.1", "--port", &reused.to_string()]);
    let _other = Process::start(command.current_dir(&folder), &folder.join("log"));
    wait_until("the other server has a key", FAILOVER, || {
        let client = group.at(reused).client();
        let reply = client.and_then(|mut client| client.try_call(&["SET", "born", "elsewhere"]));
        reply.is_ok_and(|reply| reply.is_ok())
    });
    restart_as_master(group.at(member));
    assert!(group.at(member).call(&["SET", "health-check", "1"]).is_ok());
    wait_until("the member follows again", FAILOVER + WHILE, || group.at(member).follows(primary));
    let entry = replica(&cluster, "alpha", reused);
    assert!(entry.field("quarantine").is_some_and(|why| why.contains("REPLICAOF")), "{entry}");
    holds_for("it is left alone", Duration::from_secs(3), || group.at(reused).info("role") == "master");
    assert_eq!(group.at(reused).call(&["GET", "born"]).text(), "elsewhere");
}

#[test]
fn a_primary_that_restarts_from_its_append_only_file_stays_and_status_says_what_is_unknown() {
    let Some(world) = Lab::open() else { return };
    let (cluster, mut group, subscribers) = scene(&world, 1, 30_000);
    let [primary, replica] = [0, 1].map(|index| group.members[index].port);
    holds_for("the nodes watch", Duration::from_secs(3), || switches(&subscribers) == 0);
    group.at(primary).kill();
    group.at(primary).restart();
    let node = format!("127.0.0.1:{}", cluster.nodes[0].port);
    wait_until("status says so", FAILOVER, || {
        let output = cfgserver().args(["status", "alpha", "--node", &node]).output().unwrap();
        shown(&output).1.contains("Redis does not show whether its files had every write")
    });
    group.wait_all_follow(primary);
    assert_eq!(switches(&subscribers), 0);
    assert_eq!(group.at(replica).call(&["GET", "born"]).text(), "alpha");
}
