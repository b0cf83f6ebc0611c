//! What a node costs while nothing happens. The bounds leave room for an unoptimised build: they
//! catch a large table, a fast timer or a busy loop. `scripts/bench` has the exact figures.

use std::time::Duration;

use cfgserver_io::clock::Clock;
use cfgserver_test_support::{Cluster, Group, Lab, Node};

#[test]
fn idle_nodes_with_one_group_need_little_memory_and_rarely_wake_up() {
    let Some(lab) = Lab::open() else { return };
    let mut cluster = Cluster::start(&lab, 3);
    let group = Group::start(&lab, "orders", 1);
    cluster.monitor(&group, 30_000);
    let used = |node: &Node| (node.cpu_seconds(), node.wake_ups());
    let clock = Clock::start();
    let started = clock.now();
    let before: Vec<_> = cluster.nodes.iter().map(used).collect();
    std::thread::sleep(Duration::from_secs(4));
    for (node, before) in cluster.nodes.iter().zip(before) {
        let (after, seconds) = (used(node), clock.now().since(started) as f64 / 1_000.0);
        let cores = (after.0 - before.0) / seconds;
        let wake_ups = after.1.saturating_sub(before.1) as f64 / seconds;
        assert!(cores < 0.1, "{cores:.2} cores");
        assert!(wake_ups < 120.0, "{wake_ups:.0} wake-ups per second");
        assert!(node.anonymous_kib() <= 10 << 10, "{} KiB", node.anonymous_kib());
    }
}

#[test]
fn a_subscriber_needs_less_memory_than_in_sentinel() {
    const SUBSCRIBERS: u64 = 500;
    /// Sentinel needs about 12 KiB.
    const KIB_MAX: u64 = 8;
    let lab = Lab::bare();
    let node = Node::alone(&lab);
    let subscribe = |_| {
        let mut client = node.client();
        assert_eq!(client.call(&["SUBSCRIBE", "+switch-master"]).items().len(), 3);
        client
    };
    // The first ones also pay for the stacks and heaps of their threads.
    let _first: Vec<_> = (0..20).map(subscribe).collect();
    let before = node.anonymous_kib();
    let _others: Vec<_> = (0..SUBSCRIBERS).map(subscribe).collect();
    let kib = node.anonymous_kib().saturating_sub(before);
    assert!(kib <= KIB_MAX * SUBSCRIBERS, "{kib} KiB for {SUBSCRIBERS} subscribers");
}
