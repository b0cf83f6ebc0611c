//! The failovers that all clients must follow.

use cfgserver_test_support::certificates::Authority;
use cfgserver_test_support::{Lab, is_long_run};

use crate::door::{Door, NodeCertificates};
use crate::fleet::{ClientRun, Fleet};

const CLIENTS: &[&str] = &[
    "redis-py",
    "redis-py-asyncio",
    "ioredis",
    "node-redis",
    "redis-rs",
    "redis-cli",
    "haproxy-role",
    "haproxy-lookup",
];

/// Runs one step, and waits until every client writes to the new primary and reads from its group. Lost writes are printed and
/// do not fail the test, because Redis replicates asynchronously.
fn step(fleet: &mut Fleet, title: &str, act: impl FnOnce(&mut Fleet)) {
    let marks = fleet.marks();
    act(fleet);
    eprintln!("{title}");
    let settled = fleet.marks();
    for (client, mark) in fleet.clients.iter_mut().zip(settled) {
        client.wait_traffic(mark);
    }
    for (client, mark) in fleet.clients.iter_mut().zip(marks) {
        let outcome = client.outcome(mark);
        let traffic = outcome.traffic;
        eprintln!(
            "  {:<16} {:<22} acknowledged {:>5}, failed {:>4}, lost {:>3}, longest gap {:>5} ms",
            client.name,
            client.program.version(),
            traffic.acknowledged,
            traffic.failed,
            outcome.lost,
            traffic.gap.as_millis(),
        );
    }
}

/// The clients of a test. `CFGSERVER_TEST_CLIENTS=ioredis,redis-rs` limits them.
fn wanted() -> Vec<&'static str> {
    let only = std::env::var("CFGSERVER_TEST_CLIENTS").ok();
    let wanted = |name: &&&str| only.as_deref().is_none_or(|only| only.split(',').any(|one| one == **name));
    CLIENTS.iter().filter(wanted).copied().collect()
}

/// Starts the clients, which must find everything, and follow a planned failover and one from a killed primary.
fn follow_two_failovers(world: &Lab, door: Door) -> Fleet {
    let mut fleet = Fleet::start(world, &wanted(), door);
    step(&mut fleet, "discovery", |fleet| {
        for client in &mut fleet.clients {
            client.wait_found();
        }
    });
    step(&mut fleet, "planned failover", Fleet::fail_over);
    fleet.restore();
    step(&mut fleet, "primary killed, slow resync", Fleet::kill_primaries);
    fleet.restore();
    fleet
}

#[test]
fn clients_follow_every_failover() {
    let Some(world) = Lab::open() else { return };
    let mut fleet = follow_two_failovers(&world, Door::Open);
    let nodes = if is_long_run() { fleet.cluster.nodes.len() } else { 1 };
    for node in 0..nodes {
        let title = format!("node {} killed, then a planned failover", node + 1);
        step(&mut fleet, &title, |fleet| {
            fleet.cluster.nodes[node].kill();
            fleet.fail_over();
        });
        if node == 0 {
            fleet.start_second_clients();
        }
        fleet.restore();
    }
}

#[test]
fn clients_of_the_outside_port_follow_through_forwarded_ports() {
    let Some(world) = Lab::open() else { return };
    let mut fleet = Fleet::start(&world, &["redis-py", "ioredis", "node-redis"], Door::Outside);
    let mut outside_step = |title: &str, act: fn(&mut Fleet)| {
        step(&mut fleet, title, act);
        for client in &fleet.clients {
            assert!(client.gates[&client.primary].has_carried_writes(), "{title}: {}", client.name);
        }
        fleet.restore();
    };
    outside_step("discovery", |fleet| fleet.clients.iter_mut().for_each(ClientRun::wait_found));
    outside_step("primary killed", Fleet::kill_primaries);
    outside_step("node 1 killed, then a planned failover", |fleet| {
        fleet.cluster.nodes[0].kill();
        fleet.fail_over();
    });
}

/// By TLS; in long runs also without it.
#[test]
fn clients_log_in_with_the_rules_for_applications() {
    let Some(world) = Lab::open() else { return };
    let authority = Authority::new();
    follow_two_failovers(&world, Door::Tls(NodeCertificates::of(&authority)));
    if is_long_run() {
        follow_two_failovers(&world, Door::Login);
    }
}
