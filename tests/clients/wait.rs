//! The functions of `docs/operations/confirmed-writes.md`, taken from the page, through one crash of a primary with `confirming-replicas`.

use std::collections::BTreeSet;
use std::process::Command;

use cfgserver_test_support::cluster::set;
use cfgserver_test_support::{Cluster, Group, Lab, Redis, SOON, cfgserver, shown, wait_for, wait_until};

use crate::installed::{Installed, program};
use crate::page::tested_examples;
use crate::program::{FOLLOW, Program};
use crate::relay::Relay;

const PAGE: &str = include_str!("../../docs/operations/confirmed-writes.md");
const GROUP: &str = "orders";
const REPLICAS: usize = 2;
/// A failover with `confirming-replicas` takes this long anyway.
const DOWN_AFTER_MS: u64 = 5_000;

/// The form that the page warns of. Its `WAIT` has no timeout, so it is certain to be pending at the crash.
const NAIVE_IOREDIS: &str = r#"
async function setConfirmed(redis, key, value) {
  await redis.set(key, value);
  if ((await redis.wait(1, 0)) < 1) throw new Error("not confirmed");
}"#;

/// The command that runs a function for a client of the page, or `None` if the client is not installed.
fn command(installed: &Installed, client: &str, code: &str) -> Option<Command> {
    let mut command = match client {
        "redis-py" | "redis-py with asyncio" => installed.python("wait.py")?,
        "ioredis" | "node-redis" => {
            let mut node = installed.node("wait.cjs")?;
            node.arg(client);
            node
        }
        "redis-cli" => Command::new(program("wait.sh")),
        "redis-rs" => {
            let compiled = include_str!("redis-rs/examples/redis-rs-wait.rs");
            assert!(compiled.contains(code), "redis-rs-wait.rs differs from the page");
            return installed.redis_rs("redis-rs-wait");
        }
        other => panic!("no program runs {other}: add one, or mark the section as not tested"),
    };
    command.arg(code);
    Some(command)
}

/// A program that sets one key for each number, and reports the numbers that were confirmed.
struct Writer {
    name: &'static str,
    prefix: String,
    program: Program,
}

impl Writer {
    fn start(name: &'static str, mut command: Command, cluster: &Cluster) -> Self {
        let prefix = format!("of-{}:", name.replace(' ', "-"));
        command.args([GROUP, &prefix]);
        command.args(cluster.nodes.iter().map(|node| node.port.to_string()));
        let program = Program::start(name, &mut command);
        Self { name, prefix, program }
    }

    /// The confirmed numbers that the primary does not have.
    fn lost(&self, primary: &Redis) -> Vec<u64> {
        let confirmed = self.program.written_since(0);
        let keys = primary.call(&["KEYS", &format!("{}*", self.prefix)]);
        let stored: BTreeSet<u64> =
            keys.items().iter().map(|key| key.text()[self.prefix.len()..].parse().unwrap()).collect();
        let lost = Vec::from_iter(confirmed.difference(&stored).copied());
        eprintln!("{:<22} confirmed {:>4}, lost {lost:?}", self.name, confirmed.len());
        lost
    }
}

/// Starts a group whose primary is known only by the address of a relay, and waits until its writes are protected.
fn start_group(world: &Lab, cluster: &mut Cluster) -> (Group, Relay) {
    let mut members = vec![Redis::start(world, &[])];
    let relay = Relay::start(world, members[0].port);
    for _ in 0..REPLICAS {
        members.push(Redis::start(world, &[&format!("replicaof 127.0.0.1 {}", relay.port)]));
    }
    wait_until("the replicas are in sync", SOON, || members[1..].iter().all(|replica| replica.follows(relay.port)));
    let name = GROUP.to_owned();
    let group = Group { name, members };

    let leader = cluster.leader();
    let mut client = cluster.nodes[leader].client();
    let reply = client.call(&["SENTINEL", "MONITOR", GROUP, "127.0.0.1", &relay.port.to_string(), "2"]);
    assert!(reply.is_ok(), "{reply}");
    set(&mut client, GROUP, "down-after-milliseconds", DOWN_AFTER_MS);
    set(&mut client, GROUP, "confirming-replicas", 1);
    cluster.wait_healthy(&group);
    let node = format!("127.0.0.1:{}", cluster.nodes[leader].port);
    wait_until("the protection is in force", SOON, || {
        let output = cfgserver().args(["status", GROUP, "--json", "--node", &node]).output();
        let (_, text) = shown(&output.unwrap());
        let status: serde_json::Value = serde_json::from_str(&text).unwrap_or_default();
        status["confirmed-writes"]["in-force"] == 1
    });
    (group, relay)
}

/// The naive form shares the crash, and shows that the crash exposes a wrong form.
#[test]
fn a_crash_loses_a_confirmed_write_with_a_naive_wait_and_none_with_the_forms_of_the_manual() {
    let Some(world) = Lab::open() else { return };
    let installed = Installed::find();
    let Some(naive) = command(&installed, "ioredis", NAIVE_IOREDIS) else {
        return;
    };
    let mut cluster = Cluster::start(&world, 3);
    let (mut group, relay) = start_group(&world, &mut cluster);
    let mut naive = Writer::start("naive ioredis", naive, &cluster);
    let mut safe = Vec::new();
    for (client, code) in tested_examples(PAGE) {
        if let Some(command) = command(&installed, client, code) {
            safe.push(Writer::start(client, command, &cluster));
        }
    }
    assert!(!safe.is_empty(), "the page has no tested form");
    for writer in safe.iter_mut().chain([&mut naive]) {
        writer.program.wait_more_writes();
    }

    relay.withhold_replication();
    for writer in safe.iter().chain([&naive]) {
        wait_until(&format!("no replica gets a write of {}", writer.name), FOLLOW, || {
            relay.replicas_missing(&writer.prefix) == REPLICAS
        });
    }
    // One WAIT of each form times out, which exposes a form that ignores the count.
    let marks = Vec::from_iter(safe.iter().map(|writer| writer.program.mark()));
    for (writer, mark) in safe.iter_mut().zip(marks) {
        writer.program.wait_failure(mark);
    }
    let old_primary = &mut group.members[0];
    wait_until("every client has a pending WAIT", FOLLOW, || {
        old_primary.info("blocked_clients") == (safe.len() + 1).to_string()
    });
    old_primary.kill();
    let old_port = relay.port;
    drop(relay);

    let new_port = wait_for("the primary is replaced", FOLLOW, || {
        Some(cluster.nodes[0].primary_of(GROUP)).filter(|port| ![0, old_port].contains(port))
    });
    for writer in safe.iter_mut().chain([&mut naive]) {
        writer.program.wait_more_writes();
    }
    let new_primary = group.at(new_port);
    safe.retain(|writer| !writer.lost(new_primary).is_empty());
    let losers = Vec::from_iter(safe.iter().map(|writer| writer.name));
    assert!(losers.is_empty(), "confirmed writes were lost by {losers:?}");
    assert_eq!(naive.lost(new_primary).len(), 1, "the naive form loses its pending write");
}
