//! Nodes that die, start, lead and lose their majority under connected proxies.

use std::time::Duration;

use cfgserver_test_support::{FAILOVER, Lab, Node, SOON, cfgserver, holds_for, now, shown, wait_for, wait_until};

use super::driver::Proxy;
use super::history::{Cause, Happening};
use super::stage::Stage;

const NAMES: [&str; 2] = ["pool-one", "pool-two"];
const SHORT_HEARTBEAT_MS: u64 = 200;
/// What a node that starts may cause: it says that it is not ready, or a busy machine takes its time.
const STARTING: [Cause; 2] = [Cause::Loading, Cause::Late];

/// Kills the node, switches a group meanwhile, and starts the node again while its proxies knock at its door.
pub(super) fn kill_and_restart(stage: &mut Stage, at: usize, group: &str) {
    let (on_it, elsewhere) = stage.on_node(at);
    // BDRP's is always there; NetEase's goes to another node when the machine was too busy for its first try.
    assert!(!on_it.is_empty() && !elsewhere.is_empty());
    let since = now();
    stage.cluster.nodes[at].kill();
    stage.cluster.leader();
    let switched = stage.switch(group);
    stage.follow(&elsewhere, &switched);
    stage.undisturbed(&elsewhere, since);
    for proxy in &on_it {
        let lost = proxy.with_history(|history| history.interruption_since(since).map(|entry| entry.what.clone()));
        assert_eq!(lost, Some(Happening::Lost), "{}", proxy.name);
    }
    stage.cluster.nodes[at].start();
    stage.wait_nodes();
    stage.wait_settled();
    stage.undisturbed(&elsewhere, since);
    stage.judge(since, &STARTING);
    stage.wait_healthy(group);
}

#[test]
fn the_leader_is_killed_and_restarted_under_its_proxies() {
    let Some(world) = Lab::open() else { return };
    let mut stage = Stage::open(&world, &NAMES);
    stage.connect_and_settle(SHORT_HEARTBEAT_MS);
    let leader = stage.cluster.leader();
    kill_and_restart(&mut stage, leader, "pool-one");
    let settled = now();
    let switched = stage.switch("pool-two");
    stage.everyone_follows(&switched);
    stage.undisturbed(&stage.proxies, settled);
}

#[test]
fn a_follower_is_killed_and_restarted_under_its_proxies() {
    let Some(world) = Lab::open() else { return };
    let mut stage = Stage::open(&world, &NAMES);
    stage.connect_and_settle(SHORT_HEARTBEAT_MS);
    let follower = stage.cluster.followers()[0];
    kill_and_restart(&mut stage, follower, "pool-one");
    let settled = now();
    let switched = stage.switch("pool-two");
    stage.everyone_follows(&switched);
    stage.undisturbed(&stage.proxies, settled);
}

#[test]
fn a_node_that_is_stopped_in_order_closes_no_connection_at_once() {
    let Some(world) = Lab::open() else { return };
    let mut stage = Stage::open(&world, &NAMES);
    let settled = stage.connect_and_settle(SHORT_HEARTBEAT_MS);
    for at in 0..stage.cluster.nodes.len() {
        stage.cluster.nodes[at].terminate();
        stage.cluster.nodes[at].start();
        stage.wait_nodes();
        stage.wait_settled();
    }
    // An accept that is followed by a close would have ended BDRP's process.
    stage.judge(settled, &STARTING);
}

#[test]
fn another_leader_closes_nothing() {
    let Some(world) = Lab::open() else { return };
    let mut stage = Stage::open(&world, &NAMES);
    let settled = stage.connect_and_settle(SHORT_HEARTBEAT_MS);
    for round in 0..4 {
        let leader = stage.cluster.leader();
        let answer = stage.cluster.nodes[leader].call(&["CFG", "LEADER", "TRANSFER"]);
        assert!(!answer.is_error(), "{answer}");
        wait_until("another node leads", FAILOVER, || stage.cluster.leader() != leader);
        let switched = stage.switch(NAMES[round % NAMES.len()]);
        stage.everyone_follows(&switched);
        stage.wait_healthy(&switched.group);
    }
    stage.wait_settled();
    stage.undisturbed(&stage.proxies, settled);
}

#[test]
fn subscriptions_and_heartbeats_go_on_without_a_majority() {
    let Some(world) = Lab::open() else { return };
    let mut stage = Stage::open(&world, &NAMES);
    let settled = stage.connect_and_settle(SHORT_HEARTBEAT_MS);
    let survivor = stage.cluster.followers()[0];
    let others: Vec<usize> = (0..3).filter(|at| *at != survivor).collect();
    let (on_it, _) = stage.on_node(survivor);
    for at in &others {
        stage.cluster.nodes[*at].kill();
    }
    let node = &stage.cluster.nodes[survivor];
    wait_until("the survivor has no leader", FAILOVER, || node.info("raft_leader").parse::<u64>().unwrap_or(0) == 0);
    let alone = now();
    for proxy in &on_it {
        wait_many_beats(&stage, proxy, alone);
    }
    stage.undisturbed(&on_it, settled);
    // NetEase's others have come here; they serve what was agreed last.
    let truth = stage.truth();
    let gathered = |proxy: &&Proxy| proxy.name.starts_with("NetEase");
    for proxy in stage.proxies.iter().filter(gathered) {
        wait_until(&format!("{} serves through the survivor", proxy.name), FAILOVER, || {
            proxy.ready() && proxy.addresses() == truth
        });
    }
    for at in others {
        stage.cluster.nodes[at].start();
    }
    stage.wait_nodes();
    stage.wait_settled();
    let switched = stage.switch("pool-one");
    stage.everyone_follows(&switched);
    stage.undisturbed(&on_it, settled);
    stage.judge(settled, &STARTING);
}

/// The survivor cannot tell dead peers from a partition, nor this promotion from one by their leader.
#[test]
fn a_node_without_a_leader_lets_its_subscribers_go_only_when_it_sees_a_promotion() {
    let Some(world) = Lab::open() else { return };
    let mut stage = Stage::with_down_after(&world, &NAMES, 1_000);
    let survivor = stage.cluster.followers()[0];
    let port = stage.ports[survivor];
    let proxies = [stage.netease_at(&[port], 1_000), stage.bdrp_at(port, 200)];
    let settled = stage.wait_settled();
    let mut other = stage.cluster.nodes[survivor].client();
    other.call(&["sentinel", "get-master-addr-by-name", "pool-two"]);
    other.call(&["psubscribe", "+switch-master"]);
    for at in (0..3).filter(|at| *at != survivor) {
        stage.cluster.nodes[at].kill();
    }
    stage.groups[0].members[0].kill();
    // A replica that starts as a master beside a healthy primary is no promotion either.
    let stray = &mut stage.groups[1].members[1];
    stray.call(&["REPLICAOF", "NO", "ONE"]);
    stray.call(&["CONFIG", "REWRITE"]);
    stray.call(&["SAVE"]);
    stray.kill();
    stray.restart();
    stage.wait_beats(&proxies[0], now(), 6);
    for proxy in &proxies {
        assert!(!proxy.connected_since(settled) && proxy.ready(), "{}", proxy.history());
    }
    let node = &stage.cluster.nodes[survivor];
    assert_eq!(node.primary_of("pool-one"), stage.groups[0].members[0].port);

    stage.groups[0].members[1].call(&["REPLICAOF", "NO", "ONE"]);
    for proxy in &proxies {
        wait_until("the proxy tries again", FAILOVER, || proxy.connected_since(settled));
    }
    wait_until("it names the promoted replica", SOON, || {
        node.primary_of("pool-one") == stage.groups[0].members[1].port
    });
    let listed = node.call(&["SENTINEL", "REPLICAS", "pool-one"]);
    let promoted = stage.groups[0].members[1].port.to_string();
    assert!(listed.items().iter().all(|replica| replica.field("port") != Some(&promoted)), "{listed}");
    let flags = node.call(&["SENTINEL", "MASTER", "pool-one"]);
    assert_eq!(flags.field("flags"), Some("master"));
    assert_eq!(node.primary_of("pool-two"), stage.groups[1].members[0].port);
    let heartbeat = other.call(&["psubscribe", "+switch-master"]);
    assert_eq!(heartbeat.items().len(), 3, "a subscriber of other groups stays");
}

#[test]
fn a_promotion_by_hand_without_a_majority_serves_netease_and_clients_of_one_node() {
    let Some(world) = Lab::open() else { return };
    let mut stage = Stage::with_down_after(&world, &NAMES, 1_000);
    let survivor = stage.cluster.followers()[0];
    let proxy = stage.netease_at(&[stage.ports[survivor]], SHORT_HEARTBEAT_MS);
    stage.wait_settled();
    for at in (0..3).filter(|at| *at != survivor) {
        stage.cluster.nodes[at].kill();
    }
    stage.groups[0].members[0].kill();
    stage.groups[0].members[1].call(&["REPLICAOF", "NO", "ONE"]);
    let promoted_at = now();
    let promoted = stage.groups[0].members[1].port;
    wait_until("both follow", FAILOVER, || {
        ask_first_that_greets(&stage, "pool-one") == promoted && proxy.connected_since(promoted_at) && proxy.ready()
    });

    stage.groups[0].members[0].restart();
    holds_for("the old primary has only restarted as a master", Duration::from_secs(2), || {
        ask_first_that_greets(&stage, "pool-one") == promoted && proxy.ready()
    });
    stage.groups[0].members[1].call(&["CONFIG", "REWRITE"]);
    stage.groups[0].members[1].kill();
    stage.groups[0].members[1].restart();
    wait_until("no process is proven", FAILOVER, || ask_first_that_greets(&stage, "pool-one") == 0);
    assert_eq!(ask_first_that_greets(&stage, "pool-two"), stage.groups[1].members[0].port);
}

/// Looks up a primary as Lettuce does: it tries no other node once one has accepted its connection.
fn ask_first_that_greets(stage: &Stage, group: &str) -> u16 {
    let first = stage.cluster.nodes.iter().find(|node| node.try_call(&["PING"]).is_some());
    first.unwrap().primary_of(group)
}

#[test]
fn a_drain_and_a_removal_name_the_subscribers_of_a_node_even_if_it_has_died_as_the_leader() {
    let Some(world) = Lab::open() else { return };
    let mut stage = Stage::open(&world, &NAMES);
    let leader = stage.cluster.leader();
    let (id, other) = ((leader + 1).to_string(), (leader + 1) % 3);
    stage.bdrp_at(stage.ports[leader], 60_000);
    stage.netease_at(&[stage.ports[leader]], 1_000);
    stage.wait_settled();
    let address = stage.cluster.nodes[other].address().to_string();
    let run = |words: &[&str]| shown(&cfgserver().args(words).args(["--node", &address]).output().unwrap()).1;
    let names_both = |text: &str| {
        let names = |proxy: &str| text.contains(&format!("{proxy} on 127.0.0.1 is subscribed to node {id}"));
        names("BDRP") && names("NetEase's proxy")
    };
    wait_until("the drain names them", SOON, || names_both(&run(&["drain", "127.0.0.1", "--check", "--json"])));
    // The other nodes ask the leader every five seconds.
    stage.wait_beats(&stage.proxies[1], now(), 8);
    stage.cluster.nodes[leader].kill();
    stage.cluster.leader();
    for verb in ["remove", "replace"] {
        let text = run(&["node", verb, &id, "--dry-run"]);
        assert!(names_both(&text) && text.contains("-A and -S"), "{text}");
    }
    wait_until("a switchover names the deaf proxy", 3 * SOON, || {
        std::thread::sleep(std::time::Duration::from_secs(1));
        run(&["switchover", NAMES[0], "--dry-run"]).contains("BDRP on 127.0.0.1 is subscribed to no node")
    });
}

#[test]
fn a_bdrp_that_misses_the_restart_of_all_nodes_is_a_problem_until_it_is_dismissed() {
    let Some(world) = Lab::open() else { return };
    let mut stage = Stage::open(&world, &NAMES);
    stage.bdrp_at(stage.ports[0], 600_000);
    stage.wait_settled();
    for node in &mut stage.cluster.nodes {
        let file = node.folder().join("CFGSERVER.proxies");
        wait_until("the node has saved its subscribers", SOON, || file.exists());
    }
    stage.cluster.nodes.iter_mut().for_each(Node::kill);
    stage.cluster.nodes.iter_mut().for_each(Node::start);
    let node = &stage.cluster.nodes[1];
    let status = || {
        std::thread::sleep(Duration::from_secs(1));
        node.run(&["status"])
    };
    wait_until("status names the remedy", 3 * SOON, || matches!(status(), (2, text) if text.contains("forget-proxy")));
    assert_eq!(node.run(&["forget-proxy", "127.0.0.1"]).0, 0);
    wait_until("the problem ends", SOON, || status().0 == 0);
}

fn wait_many_beats(stage: &Stage, proxy: &Proxy, since: std::time::Instant) {
    // BDRP has no heartbeat.
    if proxy.name.starts_with("NetEase") {
        stage.wait_beats(proxy, since, 10);
    }
}

#[test]
fn a_whole_cluster_that_starts_again_finds_its_proxies_where_it_left_them() {
    let Some(world) = Lab::open() else { return };
    let mut stage = Stage::open(&world, &NAMES);
    let settled = stage.connect_and_settle(SHORT_HEARTBEAT_MS);
    for node in &mut stage.cluster.nodes {
        node.kill();
    }
    let before = stage.proxies[0].addresses();
    // The first is alone for a while, and not ready: proxies are answered, and none is told anything old or wrong.
    stage.cluster.nodes[0].start();
    let refused = |what: &Happening| matches!(what, Happening::Closed { cause: Cause::Loading, .. });
    wait_for("a proxy is told that the node is not ready", FAILOVER, || {
        let told = |proxy: &Proxy| proxy.with_history(|history| history.count_since(settled, refused)) > 0;
        stage.proxies.iter().any(told).then_some(())
    });
    holds_for("no proxy is moved", Duration::from_millis(2 * SHORT_HEARTBEAT_MS), || {
        stage.proxies.iter().all(|proxy| proxy.addresses() == before)
    });
    stage.judge(settled, &STARTING);
    for node in &mut stage.cluster.nodes[1..] {
        node.start();
    }
    stage.wait_nodes();
    stage.wait_settled();
    stage.judge(settled, &STARTING);
    let again = now();
    stage.switch_each(&NAMES);
    stage.undisturbed(&stage.proxies, again);
}
