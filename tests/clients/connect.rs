//! The examples of `docs/start/connect.md`, taken from the page, through a power cut of the host of the primary and the leader.

use std::process::Command;

use cfgserver_test_support::{Cluster, Group, Lab, wait_for};

use crate::door::Door;
use crate::installed::{Installed, php};
use crate::page::tested_examples;
use crate::program::{FOLLOW, Program};

const PAGE: &str = include_str!("../../docs/start/connect.md");
const GROUP: &str = "orders";
/// With characters that a URL has to escape.
const REDIS_PASSWORD: &str = "password/of@redis;1";
/// The default of `cfgserver init`.
const DOWN_AFTER_MS: u64 = 5_000;
const IOREDIS: &str = "Node.js: ioredis";

/// The command that runs the example of a section, or `None` if its client is not installed.
fn command(installed: &Installed, title: &str, code: &str) -> Option<Command> {
    let mut command = match title {
        "Python: redis-py" | "Celery" => installed.python("connect.py")?,
        IOREDIS | "BullMQ" => installed.node("connect.cjs")?,
        "PHP: phpredis" => php("connect.php")?,
        other => panic!("no program runs {other}: add one, or mark the section as not tested"),
    };
    command.args([title, code]).env("REDIS_PASSWORD", REDIS_PASSWORD);
    Door::Login.tell(&mut command);
    Some(command)
}

/// Replaces the addresses of the page with those of the nodes on these ports.
fn with_addresses(code: &str, ports: &[u16]) -> String {
    let mut replaced = String::new();
    let mut rest = code;
    for (number, port) in (1..).zip(ports) {
        let (before, after) = rest.split_once("26379").expect("the example lists all nodes");
        replaced += &before.replace(&format!("10.0.0.{number}"), "127.0.0.1");
        replaced += &port.to_string();
        rest = after;
    }
    replaced += rest;
    assert!(!replaced.contains("10.0.0."), "an address is left in:\n{replaced}");
    replaced
}

/// The example for ioredis without the line that has its timeouts.
fn without_timeouts(code: &str) -> String {
    Vec::from_iter(code.lines().filter(|line| !line.contains("Timeout"))).join("\n")
}

/// Starts the nodes and a group, each with a password.
fn start_servers(world: &Lab) -> (Cluster, Group) {
    let (mut cluster, _) = Door::Login.start(world);
    let group = Group::start(world, GROUP, 2);
    cluster.monitor(&group, DOWN_AFTER_MS);
    for member in &group.members {
        member.set_password(REDIS_PASSWORD);
    }
    let reply = cluster.nodes[0].call(&["SENTINEL", "SET", GROUP, "auth-pass", REDIS_PASSWORD]);
    assert!(reply.is_ok(), "{reply}");
    Door::Login.close(&cluster);
    cluster.wait_healthy(&group);
    (cluster, group)
}

/// The example without timeouts shares the power cut, and shows that the power cut exposes a wrong example.
#[test]
fn the_examples_of_the_manual_resume_after_a_power_cut_and_one_without_timeouts_hangs() {
    let Some(world) = Lab::open() else { return };
    let installed = Installed::find();
    let (mut cluster, mut group) = start_servers(&world);
    // The clients ask the leader first, so they have to get past an unreachable node.
    let leader = cluster.leader();
    let mut ports = Vec::from_iter(cluster.nodes.iter().map(|node| node.port));
    ports.swap(0, leader);

    let mut clients = Vec::new();
    let mut naive = None;
    for (title, code) in tested_examples(PAGE) {
        let code = with_addresses(code, &ports);
        let start = |name: &str, code: &str| Some(Program::start(name, &mut command(&installed, title, code)?));
        if let Some(program) = start(title, &code) {
            clients.push((title, program));
        }
        if title == IOREDIS {
            naive = start("ioredis without timeouts", &without_timeouts(&code));
        }
    }
    let Some(mut naive) = naive else {
        assert!(installed.node("connect.cjs").is_none(), "the page has no {IOREDIS}");
        return;
    };
    for (_, program) in &mut clients {
        program.wait_more_writes();
    }
    naive.wait_more_writes();

    let marks = Vec::from_iter(clients.iter().map(|(_, program)| program.mark()));
    let old_port = group.members[0].port;
    group.members[0].freeze();
    cluster.nodes[leader].freeze();
    let survivor = &cluster.nodes[(leader + 1) % cluster.nodes.len()];
    wait_for("the primary is replaced", FOLLOW, || {
        Some(survivor.primary_of(GROUP)).filter(|port| ![0, old_port].contains(port))
    });

    // The old primary stays frozen and the replica refuses writes, so only the new primary can acknowledge one.
    let naive_mark = naive.mark();
    for ((title, program), mark) in clients.iter_mut().zip(marks) {
        program.wait_more_writes();
        let traffic = program.traffic(mark);
        eprintln!("{title:<18} longest gap {:>5} ms", traffic.gap.as_millis());
        assert_eq!(traffic.failed, 0, "the retries of {title} outlast the failover");
    }
    let resumed = naive.traffic(naive_mark).acknowledged;
    assert_eq!(resumed, 0, "the example without timeouts waits for the old primary");
}
