//! A group on three hosts with default settings: the history explains its switches, and Redis is upgraded by the manual.

use std::fs;
use std::path::Path;
use std::process::Command;

use cfgserver_test_support::{
    Cluster, FAILOVER, Group, Lab, Node, Redis, SOON, cfgserver, release, shown, wait_for, wait_until,
};

use super::drained::start;

const HOSTS: [&str; 3] = ["127.0.0.2", "127.0.0.3", "127.0.0.4"];

struct Fleet {
    cluster: Cluster,
    group: Group,
}

impl Fleet {
    fn start(lab: &Lab) -> Self {
        let primary = start(lab, HOSTS[0], None);
        let port = primary.port;
        let mut members = vec![primary];
        members.extend(HOSTS[1..].iter().map(|host| start(lab, host, Some((HOSTS[0], port)))));
        let mut group = Group { name: "orders".to_owned(), members };
        group.wait_all_follow(port);
        assert!(group.members[0].call(&["SET", "key", "kept"]).is_ok());
        let mut cluster = Cluster::prepare(lab, 3);
        cluster.nodes.iter_mut().for_each(Node::use_program_defaults);
        cluster.start_all();
        let mut fleet = Self { cluster, group };
        fleet.must(&["group", "add", "orders", &format!("{}:{port}", HOSTS[0])]);
        fleet.cluster.wait_healthy(&fleet.group);
        fleet.wait_ok();
        fleet
    }

    fn run(&self, words: &[&str]) -> (i32, String) {
        let nodes: Vec<String> = self.cluster.nodes.iter().map(|node| node.address().to_string()).collect();
        shown(&cfgserver().args(words).env("CFGSERVER_NODES", nodes.join(",")).output().unwrap())
    }

    #[track_caller]
    fn must(&self, words: &[&str]) -> String {
        let (code, text) = self.run(words);
        assert_eq!(code, 0, "{words:?}: {text}");
        text
    }

    #[track_caller]
    fn wait_ok(&self) {
        wait_until("the group is healthy", FAILOVER, || {
            let (code, text) = self.run(&["status", "orders"]);
            code == 0 && text.matches("could take over").count() == 2
        });
    }

    /// Waits for a line of the history that has these words.
    #[track_caller]
    fn history_line(&self, arguments: &[&str], words: &str) -> String {
        wait_for(&format!("the history says '{words}'"), FAILOVER, || {
            let (_, text) = self.run(&[&["history"], arguments].concat());
            text.lines().find(|line| line.contains(words)).map(str::to_owned)
        })
    }
}

#[test]
fn the_history_explains_a_drain_and_a_crash_after_the_leader_has_gone() {
    let Some(lab) = Lab::open() else { return };
    let mut fleet = Fleet::start(&lab);
    fleet.must(&["drain", HOSTS[0], "--for", "1h", "--yes", "--reason", "new kernel"]);
    fleet.must(&["undrain", HOSTS[0], "--wait"]);
    fleet.wait_ok();
    fleet.group.members[0].kill();
    let pending = fleet.history_line(&[HOSTS[0]], "(automatic)");
    assert!(pending.contains("are detected when it comes back"), "{pending}");
    let leader = fleet.cluster.leader();
    fleet.cluster.nodes[leader].kill();

    let host = [HOSTS[0], "--since", "1h"];
    let crash = fleet.history_line(&host, "nodes found the primary unavailable");
    assert!(crash.contains("case: the primary's process seems to have ended"), "{crash}");
    let away = fleet.history_line(&host, "cause: the drain of 127.0.0.2 by ");
    assert!(away.contains("no write was lost") && away.ends_with("\"new kernel\""), "{away}");
    fleet.history_line(&host, "cause: the end of the drain of 127.0.0.2");
    fleet.history_line(&host, "~ cluster: drain of 127.0.0.2");

    fleet.group.members[0].restart();
    wait_until("the old primary has been compared", FAILOVER, || {
        !fleet.history_line(&host, "(automatic)").contains("comes back")
    });

    let second = away.split("  ").nth(1).unwrap();
    assert!(fleet.must(&["history", "--since", second, "--until", second]).contains(&away));
    assert_eq!(fleet.must(&["history", HOSTS[0], "--until", "1h"]), "No changes recorded.\n");
    assert_eq!(fleet.run(&["history", "127.0.0.20"]).0, 1);
    assert_eq!(fleet.run(&["history", "--since", "last night"]).0, 64);
    assert_eq!(fleet.run(&["history", "--since", "12"]).0, 64);
    assert_eq!(fleet.run(&["history", "--since", "1h", "--until", "2h"]).0, 1);

    fleet.cluster.nodes[(leader + 1) % 3].kill();
    wait_until("the history warns that it may be incomplete", FAILOVER, || {
        fleet.must(&["history"]).contains("may be missing")
    });
    let (code, text) = fleet.run(&["snapshot", "orders", "--output", lab.folder().join("stale").to_str().unwrap()]);
    assert!(code == 1 && text.contains("in contact with a leader"), "{text}");
}

/// Returns the commands of the section "Upgrade Redis".
fn upgrade_commands() -> Vec<&'static str> {
    let page = include_str!("../../../../docs/operations/maintenance.md");
    let section = page.split("\n## ").find(|section| section.starts_with("Upgrade Redis\n")).unwrap();
    section.lines().filter_map(|line| line.trim_start().strip_prefix("cfgserver ")).collect()
}

#[test]
fn redis_is_upgraded_host_by_host_as_the_manual_says() {
    let Some(lab) = Lab::open() else { return };
    let Some(newer) = release("8") else { return };
    let mut fleet = Fleet::start(&lab);
    let [drain, undrain, status, balance] = upgrade_commands()[..] else { panic!("{:?}", upgrade_commands()) };
    let typed = |fleet: &Fleet, line: &str, host: &str| {
        let line = line.replace("10.0.0.1", host);
        let (unquoted, quoted) = line.split_once(" \"").unwrap_or((&line, ""));
        let mut words: Vec<&str> = unquoted.split(' ').collect();
        words.extend(quoted.strip_suffix('"'));
        fleet.must(&words)
    };
    for (number, host) in HOSTS.into_iter().enumerate() {
        typed(&fleet, &drain.replace(" --for", " --yes --for"), host);
        let redis = &mut fleet.group.members[number];
        redis.shut_down(&[]);
        redis.start_with(Command::new(&newer), |_| false);
        typed(&fleet, undrain, host);
        fleet.wait_ok();
        let hosts = typed(&fleet, status, host);
        assert_eq!(hosts.lines().filter(|row| row.contains("  8.")).count(), number + 1, "{hosts}");
        // Only with the second host has the primary no replica of its own release.
        let saved = fleet.must(&["snapshot", "orders", "--output", lab.folder().join("saved").to_str().unwrap()]);
        assert_eq!(saved.contains("the primary cannot load it"), number == 1, "{saved}");
    }
    typed(&fleet, &format!("{balance} --yes"), "");
    for redis in &fleet.group.members {
        assert_eq!(redis.call(&["GET", "key"]).text(), "kept");
    }
    assert!(!fleet.must(&["history", "orders"]).contains("(automatic)"));
}

/// Restarts a replica of an idle group as `cfgserver run` does, as a replica of nobody. Returns what `cfgserver lost` says afterwards.
fn losses_after_detached_restart(lab: &Lab, server: &Path) -> String {
    let primary = Redis::start_program(lab, server, &[]);
    let port = primary.port;
    let replica = Redis::start_program(lab, server, &[&format!("replicaof 127.0.0.1 {port}")]);
    let mut group = Group { name: "orders".to_owned(), members: vec![primary, replica] };
    group.wait_all_follow(port);
    let mut cluster = Cluster::start(lab, 1);
    cluster.monitor(&group, 5_000);
    assert!(group.members[0].call(&["SET", "key", "kept"]).is_ok());
    let replica = &mut group.members[1];
    wait_until("the replica has the key", SOON, || replica.call(&["DBSIZE"]).to_string().contains('1'));
    replica.shut_down(&[]);
    let file = replica.folder().join("redis.conf");
    fs::write(&file, fs::read_to_string(&file).unwrap() + "\nreplicaof 127.0.0.1 0\n").unwrap();
    replica.restart();
    wait_until("the replica is attached", FAILOVER, || replica.follows(port));
    cluster.nodes[0].run(&["lost"]).1
}

#[test]
fn a_replica_that_restarts_detached_leaves_no_doubt() {
    let Some(lab) = Lab::open() else { return };
    let lost = losses_after_detached_restart(&lab, Path::new("redis-server"));
    assert!(lost.starts_with("No lost writes are known"), "{lost}");
}

/// There should be no report. But this release restores its offset under a new replication id, like an instance that took writes.
#[test]
fn expected_failure_a_redis_8_replica_that_restarts_detached_leaves_a_doubt() {
    let Some(lab) = Lab::open() else { return };
    let Some(server) = release("8") else { return };
    let lost = losses_after_detached_restart(&lab, &server);
    assert!(lost.contains("a history that the primary may lack"), "{lost}");
}
