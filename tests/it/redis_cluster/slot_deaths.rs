//! Slots go on moving when the leader, the giver, the taker or a replica dies in the middle.

use std::path::Path;
use std::time::Duration;

use cfgserver_test_support::{Cluster, FAILOVER, Lab, Node, SOON, number_from_environment, release, wait_until};

use super::resharding::{LISTS, RESHARD, assert_close, two_large_slots, wait_for_keys};
use super::servers::Server;
use super::{NAME, Shards, Writers, expect, manage, run, status, wait_well, watcher, with_each_release};

/// What `cfgserver maintenance` says while slots wait for a dead target.
const WAITS_FOR_TARGET: &str = "failed while it imported slots";

#[track_caller]
pub(super) fn wait_for_the_end(node: &Node) {
    wait_for_maintenance(node, |code, _| code == 0);
}

/// Waits until all slots have moved that can move while an instance is down. On Valkey, those of a dead target wait for it.
#[track_caller]
pub(super) fn wait_for_free_slots(node: &Node) {
    wait_for_maintenance(node, |code, text| code == 0 || text.contains(WAITS_FOR_TARGET));
}

/// Waits until the exit code and the output of `cfgserver maintenance` are as expected. The work must not be given up.
#[track_caller]
fn wait_for_maintenance(node: &Node, is_expected: impl Fn(i32, &str) -> bool) {
    let deadline = cfgserver_test_support::now() + 2 * FAILOVER;
    loop {
        let (code, text) = run(node, &["maintenance"]);
        if is_expected(code, &text) {
            break;
        }
        assert!(cfgserver_test_support::now() < deadline, "{text}{}", run(node, &["status", NAME]).1);
        std::thread::sleep(Duration::from_millis(100));
    }
    assert_eq!(status(node)["halted"], "");
}

/// The successor of Redis does not know that keys have left: clients would write them anew.
#[test]
fn no_key_is_written_twice_when_the_giver_dies_half_way() {
    let Some(lab) = Lab::open() else { return };
    let (mut shards, tags) = two_large_slots(&lab, Path::new("redis-server"), &[]);
    let lists = |tag| Vec::from_iter((0..100).map(|number| format!("{tag}list:{number}")));
    let (node, writers) = (watcher(&lab, &shards, ""), Writers::of(&shards, tags.iter().map(lists).collect()));
    expect(&node, &[&RESHARD[..], &["--no-wait"]].concat(), 0, "");
    let taker = wait_for_keys(&shards);
    while shards.servers[taker].number(&["DBSIZE"]) < 5_000 {}
    shards.servers[0].kill();
    wait_for_the_end(&node);
    assert_eq!(writers.lost(), 0);
    shards.wait_closed(40_200);
}

/// Its replica is elected with the same epoch, and Redis settles the tie by node id.
#[test]
fn a_target_that_dies_with_an_unannounced_epoch_returns_as_a_replica() {
    let Some(lab) = Lab::open() else { return };
    let (mut shards, _) = two_large_slots(&lab, Path::new("redis-server"), &[]);
    // A node with the highest epoch takes no new one.
    shards.servers[0].call(&["CLUSTER", "BUMPEPOCH"]);
    let current = format!("cluster_current_epoch:{}\r", shards.servers[0].epoch());
    wait_until("all nodes know the source's epoch", FAILOVER, || {
        shards.running().all(|server| server.says(&["CLUSTER", "INFO"], &current))
    });
    let node = watcher(&lab, &shards, "");
    expect(&node, &[&RESHARD[..], &["--no-wait"]].concat(), 0, "");
    let target = wait_for_keys(&shards);
    let epoch = shards.servers[target].die_with_unannounced_epoch();
    wait_for_the_end(&node);
    wait_until("the source and the successor outrank it", FAILOVER, || {
        [0, target + 1].iter().all(|at| shards.servers[*at].epoch() > epoch)
    });
    let keys = shards.keys();
    shards.servers[target].restart();
    wait_until("it replicates its successor", FAILOVER, || shards.servers[target].copies(&shards.servers[target + 1]));
    assert_eq!(shards.keys(), keys);
}

/// Begins to move a large slot on Valkey, and kills the target while keys arrive. Returns the place of the target too.
fn kill_valkey_target(lab: &Lab, valkey: &Path) -> (Shards, Node, usize) {
    let (mut shards, _) = two_large_slots(lab, valkey, &[]);
    let node = watcher(lab, &shards, "");
    expect(&node, &[&RESHARD[..], &["--no-wait", "--rate", "2mb"]].concat(), 0, "");
    let target = wait_for_keys(&shards);
    shards.servers[target].kill();
    (shards, node, target)
}

/// Restarts a server so that it hears from the first shard's primary before any other server.
fn restart_near_source(shards: &mut Shards, place: usize) {
    let others = (1..shards.servers.len()).filter(|other| *other != place);
    for other in others.clone() {
        shards.servers[other].freeze();
    }
    let server = &mut shards.servers[place];
    server.restart();
    wait_until("it has heard from the source", SOON, || {
        server.says(&["CLUSTER", "INFO"], "cluster_stats_messages_pong_received")
    });
    for other in others {
        shards.servers[other].thaw();
    }
}

/// It would take the slot that its `nodes.conf` still imports, under an epoch that also wins its former slots back.
#[test]
fn a_replaced_valkey_target_returns_as_a_replica() {
    let Some((lab, valkey)) = Lab::open().zip(release("valkey-9")) else { return };
    let (mut shards, node, target) = kill_valkey_target(&lab, &valkey);
    wait_for_maintenance(&node, |_, text| text.contains(WAITS_FOR_TARGET));
    shards.wait_closed(40_000);
    restart_near_source(&mut shards, target);
    wait_for_the_end(&node);
    wait_until("it replicates its successor", FAILOVER, || shards.servers[target].copies(&shards.servers[target + 1]));
    shards.wait_closed(40_000);
    assert_eq!(shards.keys().into_iter().max(), Some(20_000));
}

/// The right result is that all keys are kept. But cancelled work moves no slot back to its source.
#[test]
#[ignore = "scripts/test --all"]
fn expected_failure_a_replaced_valkey_target_wins_its_slots_back_after_a_cancel() {
    let Some((lab, valkey)) = Lab::open().zip(release("valkey-9")) else { return };
    let (mut shards, node, target) = kill_valkey_target(&lab, &valkey);
    // No election comes before the cancel.
    shards.servers[target + 1].freeze();
    expect(&node, &["maintenance", "cancel", NAME], 0, "");
    shards.servers[target + 1].thaw();
    wait_until("the work ends", 2 * FAILOVER, || status(&node)["halted"] != "");
    shards.wait_closed(40_000);
    restart_near_source(&mut shards, target);
    shards.wait_closed(20_000);
}

/// Before Redis 7.2, gossip never corrects that replica, and its promotion deletes the slot's keys.
#[test]
fn a_replica_that_missed_a_migration_does_not_take_the_slot_back() {
    const KEY_OF_SLOT_0: &str = "06S";
    let Some(lab) = Lab::open() else { return };
    let mut shards = Shards::start(&lab, Path::new("redis-server"), Shards::THREE, &[]);
    let (source, target) = (&shards.servers[0], &shards.servers[2]);
    target.call(&["CLUSTER", "SETSLOT", "0", "IMPORTING", &source.id()]);
    target.call(&["CLUSTER", "SETSLOT", "0", "NODE", &target.id()]);
    target.call(&["SET", KEY_OF_SLOT_0, "kept"]);
    wait_until("the source gives up the slot", FAILOVER, || source.own_slots().starts_with("1-"));
    source.call(&["CLUSTER", "BUMPEPOCH"]);
    let (outranks, migrated) = (format!("{} connected 1-", source.epoch()), " connected 0 ");
    let knows = |server: &Server, text| server.says(&["CLUSTER", "NODES"], text);
    // A node that lacks the source's new epoch would believe the outdated view at once.
    wait_until("all nodes know both", FAILOVER, || {
        shards.running().all(|server| knows(server, &outranks) && knows(server, migrated))
    });
    let replica = &mut shards.servers[1];
    replica.call(&["CLUSTER", "SAVECONFIG"]);
    // The view of a replica that hears of the source's new epoch before it hears from the target.
    replica
        .restart_with_view(|view| view.replace("connected 1-", "connected 0-").replace("connected 0 ", "connected "));

    let _node = watcher(&lab, &shards, "");
    let [source, replica, target, ..] = &mut shards.servers[..] else { unreachable!() };
    wait_until("the replica knows the slot's owner", FAILOVER, || knows(replica, migrated) && replica.copies(source));
    source.kill();
    wait_until("it is promoted", FAILOVER, || {
        replica.is_primary() && target.says(&["CLUSTER", "INFO"], "cluster_state:ok")
    });
    assert!(replica.own_slots().starts_with("1-"), "{}", replica.own_slots());
    assert_eq!(target.call(&["GET", KEY_OF_SLOT_0]).text(), "kept");
}

/// Each round makes one shard fuller, reshards, and kills another process after another time.
#[test]
#[ignore = "scripts/test --all"]
fn changes_go_on_after_a_death_in_each() {
    let rounds = number_from_environment("CFGSERVER_TEST_CHANGES", 14);
    with_each_release(|lab, program| {
        // Each on a host of its own: no failover brings two primaries together, which the status would name.
        let mut shards = Shards::start(lab, program, &[&[1, 2], &[3, 4], &[7, 8]], &[]);
        let mut cluster = Cluster::prepare(lab, 3);
        cluster.start_all();
        manage(&cluster.nodes[0], &shards.section(NAME, ""));
        shards.fill("all:", 3_000, 1_000);
        let writers = Writers::everywhere(&shards);
        for round in 0..rounds {
            wait_well(&cluster.nodes[0], 6);
            let script = "for _, key in ipairs(redis.call('KEYS', 'more:*')) do redis.call('DEL', key) end return 1";
            shards.owners().for_each(|server| _ = server.call(&["EVAL", script, "0"]));
            shards.owners().nth(round % 3).unwrap().fill("more:", 6_000, 1_000);
            let keys: usize = shards.keys().iter().sum();
            assert!(keys > 3_000 + LISTS);
            let begin = [&RESHARD[..], &["--no-wait"]].concat();
            wait_until("the resharding begins", FAILOVER, || run(&cluster.nodes[0], &begin).0 == 0);
            std::thread::sleep(Duration::from_millis(round as u64 * 61 % 250));
            match round * 3 % 7 {
                6 => {
                    let leader = cluster.leader();
                    cluster.nodes[leader].kill();
                    cluster.nodes[leader].start();
                    wait_for_the_end(&cluster.nodes[0]);
                }
                victim => {
                    shards.servers[victim].kill();
                    wait_for_free_slots(&cluster.nodes[0]);
                    // Without its data it must not come back as a primary.
                    wait_until("its replica has taken over", FAILOVER, || shards.owners().count() == 3);
                    shards.servers[victim].restart();
                    wait_for_the_end(&cluster.nodes[0]);
                }
            }
            wait_well(&cluster.nodes[0], 6);
            shards.wait_closed(keys);
        }
        assert_eq!(writers.lost(), 0);
        // The lists of the writers have outgrown the other keys by now.
        let script = "local sum = 0 for _, key in ipairs(redis.call('KEYS', '*')) do \
                      sum = sum + redis.call('MEMORY', 'USAGE', key) end return sum";
        let bytes = Vec::from_iter(shards.owners().map(|server| server.number(&["EVAL", script, "0"])));
        assert_close(&bytes);
    });
}
