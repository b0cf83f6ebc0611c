//! A host with several groups is drained under writers, rebooted, and gets its primaries back. Hosts are loopback addresses.

use std::time::Duration;

use cfgserver_test_support::{
    Cluster, FAILOVER, Group, Lab, Node, Redis, SOON, cfgserver, has_program, now, number_from_environment, shown,
    wait_until,
};

use super::writer::{Writer, lost};
use crate::proxies::agent::Agent;

const HOSTS: [&str; 2] = ["127.0.0.2", "127.0.0.3"];
const DOWN_AFTER_MS: u64 = 5_000;

/// Starts an instance on a host. Its position in the stream is in snapshots.
pub(super) fn start(world: &Lab, host: &str, follow: Option<(&str, u16)>) -> Redis {
    let options = [
        format!("bind 127.0.0.1 {host}"),
        format!("replica-announce-ip {host}"),
        "appendonly no".to_owned(),
        "save 3600 1".to_owned(),
        "repl-backlog-size 2gb".to_owned(),
        "protected-mode no".to_owned(),
        follow.map_or(String::new(), |(host, port)| format!("replicaof {host} {port}")),
    ];
    Redis::start(world, &options.each_ref().map(String::as_str))
}

/// A group with one instance on each host; the first member is the primary.
pub(super) fn group(world: &Lab, number: usize) -> Group {
    let (here, there) = (HOSTS[number % 2], HOSTS[(number + 1) % 2]);
    let primary = start(world, here, None);
    let replica = start(world, there, Some((here, primary.port)));
    wait_until("the replica is in sync", SOON, || replica.follows(primary.port));
    assert!(primary.call(&["SET", "born", "here"]).is_ok());
    Group { name: format!("group-{number}"), members: vec![primary, replica] }
}

pub(super) fn monitor(cluster: &mut Cluster, groups: &[Group]) {
    for (number, group) in groups.iter().enumerate() {
        let port = group.members[0].port.to_string();
        let at = cluster.leader();
        let down_after = DOWN_AFTER_MS.to_string();
        let request = ["CFG", "MONITOR", &group.name, HOSTS[number % 2], &port, "2"];
        let options = ["down-after-milliseconds", &down_after];
        let answer = cluster.nodes[at].call(&[&request[..], &options].concat());
        assert!(answer.is_ok(), "{answer}");
    }
    for group in groups {
        cluster.wait_healthy(group);
    }
}

/// A nutcracker with its agent.
pub(super) struct Proxy {
    _agent: Agent,
    pub(super) port: u16,
}

/// Proxies in front of all groups; none where there is no nutcracker.
pub(super) fn proxies(world: &Lab, node: &Node, groups: &[Group]) -> Vec<Proxy> {
    if !has_program("nutcracker") {
        return Vec::new();
    }
    let server = |group: &Group| format!("{{ name = \"{0}\", group = \"{0}\" }}", group.name);
    let servers: Vec<String> = groups.iter().map(server).collect();
    node.apply_fleet(&format!("[pools.shop]\nservers = [{}]\n", servers.join(", ")));
    let count = number_from_environment("CFGSERVER_DRAINED_PROXIES", 2);
    let agents = (0..count).map(|_| {
        let (port, stats) = (world.port(), world.port());
        let rest = format!(
            "[proxy]\nkind = \"nutcracker\"\ntemplate = \"n.yml\"\noutput = \"live.yml\"\n\
             run = [\"nutcracker\", \"-c\", \"{{file}}\", \"-a\", \"127.0.0.1\", \"-s\", \"{stats}\", \"-o\", \"nc.log\"]\n"
        );
        let mut agent = Agent::new(world, &[node.port], &rest);
        let template = format!("shop:\n  listen: 127.0.0.1:{port}\n  redis: true\n");
        std::fs::write(agent.file("n.yml"), template).unwrap();
        agent.start();
        agent.wait_up_to_date();
        Proxy { _agent: agent, port }
    });
    agents.collect()
}

/// Runs the program against a node; its exit code and all that it printed.
pub(super) fn run(node: &Node, words: &[&str]) -> (i32, String) {
    let address = format!("127.0.0.1:{}", node.port);
    let output = cfgserver().args(words).args(["--node", &address]).output();
    shown(&output.unwrap())
}

/// By default a few groups. `CFGSERVER_DRAINED_GROUPS=20` for as many as a host usually has; the figures are printed.
#[test]
fn a_host_is_drained_under_writers_rebooted_and_gets_its_primaries_back() {
    let Some(world) = Lab::open() else { return };
    let mut cluster = Cluster::start(&world, 3);
    let count = number_from_environment("CFGSERVER_DRAINED_GROUPS", 6);
    let mut groups: Vec<Group> = (0..count).map(|number| group(&world, number)).collect();
    monitor(&mut cluster, &groups);
    let proxies = proxies(&world, &cluster.nodes[0], &groups);
    let [here, _] = HOSTS;
    let drain = ["drain", here, "--for", "1h", "--reason", "kernel update", "--yes"];
    let (code, text) = run(&cluster.nodes[0], &drain);
    assert_eq!(code, 1, "off in a new cluster: {text}");
    let resume = format!("cfgserver maintenance --node 127.0.0.1:{} resume", cluster.nodes[0].port);
    assert!(text.contains(&resume), "{text}");
    assert_eq!(run(&cluster.nodes[0], &["maintenance", "resume"]), (0, "Resumed maintenance.\n".to_owned()));

    let ports: Vec<u16> = cluster.nodes.iter().map(|node| node.port).collect();
    let writers: Vec<Writer> = groups.iter().map(|group| Writer::with_connections(&ports, &group.name, 1, 1)).collect();
    writers.iter().for_each(|writer| writer.wait_more(10));
    let began = now();
    let (code, text) = run(&cluster.nodes[1], &drain);
    let took = now() - began;
    assert_eq!(code, 0, "{text}");
    assert!(text.contains("can be rebooted"), "{text}");
    println!("{count} groups, {} proxies: drained in {took:?}\n{text}", proxies.len());
    for (number, group) in groups.iter().enumerate() {
        // The members take turns: the second host has every primary now.
        let there = group.members[(number + 1) % 2].port;
        assert_eq!(cluster.nodes[0].primary_of(&group.name), there, "{}", group.name);
    }
    let (code, text) = run(&cluster.nodes[0], &["drain", HOSTS[1], "--for", "1h", "--check"]);
    assert_eq!(code, 1, "it has the last copies: {text}");

    for (number, group) in groups.iter_mut().enumerate() {
        group.members[number % 2].shut_down(&["SAVE"]);
    }
    writers.iter().for_each(|writer| writer.wait_more(10));
    for (number, group) in groups.iter_mut().enumerate() {
        group.members[number % 2].restart();
    }
    wait_until("the drain has ended by itself", 3 * FAILOVER, || {
        run(&cluster.nodes[2], &["maintenance"]).1.contains("nothing is left to do")
    });
    for (number, group) in groups.iter_mut().enumerate() {
        let first = group.members[0].port;
        assert_eq!(cluster.nodes[0].primary_of(&group.name), first, "{number}");
        group.wait_all_follow(first);
    }
    // After a drain that is forgotten, one host has all primaries.
    wait_until("the last failover has ended, and the host is drained", 3 * FAILOVER, || {
        run(&cluster.nodes[0], &drain).0 == 0
    });
    assert_eq!(run(&cluster.nodes[0], &["undrain", here, "--forget"]).0, 0);
    assert_spreads(&cluster.nodes[0], &groups);
    writers.iter().for_each(|writer| writer.wait_more(10));
    let mut longest = Duration::ZERO;
    for (writer, group) in writers.into_iter().zip(&groups) {
        let written = writer.end();
        longest = longest.max(written.longest_pause);
        let primary = cluster.nodes[0].primary_of(&group.name);
        let missing = lost(primary, &written.acknowledged);
        assert_eq!(missing, 0, "{} lost acknowledged writes", group.name);
    }
    println!("{count} groups: longest time without an acknowledged write {longest:?}");
}

#[test]
fn a_drain_for_a_reboot_lasts_until_undrain_and_needs_a_leader() {
    let Some(world) = Lab::open() else { return };
    let mut cluster = Cluster::start(&world, 3);
    let mut groups = [group(&world, 0)];
    monitor(&mut cluster, &groups);
    let [group] = &mut groups;
    let leader = cluster.leader();
    let other = (leader + 1) % 3;
    assert_eq!(run(&cluster.nodes[other], &["maintenance", "resume"]).0, 0);

    // A drain may follow a switchover at once.
    let (code, text) = run(&cluster.nodes[other], &["switchover", &group.name, "--yes"]);
    assert_eq!(code, 0, "{text}");
    let (code, text) = run(&cluster.nodes[other], &["drain", HOSTS[1], "--for", "1h", "--until-undrain", "--yes"]);
    assert!(code == 0 && text.contains("After the reboot, run"), "{code} {text}");

    let [first, second] = [0, 1].map(|at| group.members[at].port);
    group.members[1].kill();
    group.members[1].restart();
    cluster.nodes[leader].kill();
    let node = &cluster.nodes[other];
    wait_until("a new leader is elected, and the instance is in sync", 3 * FAILOVER, || {
        run(node, &["drain", HOSTS[1], "--check"]).0 == 0 && group.members[1].follows(first)
    });
    assert_eq!(node.primary_of(&group.name), first);
    for view in ["maintenance", "status"] {
        let (_, text) = run(node, &[view]);
        assert!(text.contains("the drain ends only with"), "{text}");
    }
    let (code, text) = run(node, &["undrain", HOSTS[1], "--wait"]);
    assert!(code == 0 && text.contains("is back: 1 of 1 primary returned"), "{code} {text}");
    assert_eq!(node.primary_of(&group.name), second);

    let new_leader = cluster.leader();
    let last_follower = (0..3).find(|at| ![leader, new_leader].contains(at)).unwrap();
    cluster.nodes[last_follower].kill();
    wait_until("the last node refuses the dry run", 3 * FAILOVER, || {
        let (code, text) = run(&cluster.nodes[new_leader], &["drain", HOSTS[0], "--check"]);
        code == 1 && text.to_lowercase().contains("no leader")
    });
}

/// Half of the primaries move back from the second host.
fn assert_spreads(node: &Node, groups: &[Group]) {
    let (all, half) = (groups.len(), groups.len() / 2);
    let (code, text) = run(node, &["balance", "--check"]);
    let change = format!("{}: {all} primaries -> {}", HOSTS[1], all - half);
    assert!(code == 2 && text.contains(&change), "{code} {text}");
    let (code, text) = run(node, &["balance", "--reason", "after the reboot", "--yes"]);
    assert!(code == 0 && text.contains(&format!("moved {half} primaries")), "{code} {text}");
    let is_back = |(number, group): &(usize, &Group)| node.primary_of(&group.name) == group.members[number % 2].port;
    assert_eq!(groups.iter().enumerate().filter(is_back).count(), half);
    let even = "primaries are evenly balanced\n".to_owned();
    assert_eq!(run(node, &["balance", "--check"]), (0, even));
}
