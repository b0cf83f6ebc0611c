//! One crash loses no old key: a primary is restarted at once, or the target of a migration dies while its replica lags.

use std::path::Path;

use cfgserver_test_support::{FAILOVER, Lab, Node, wait_until};

use super::resharding::{RESHARD, two_large_slots, wait_for_keys};
use super::servers::DEFAULT_TIMEOUT;
use super::slot_deaths::{wait_for_free_slots, wait_for_the_end};
use super::{NAME, Shards, expect, wait_finding, wait_status, watcher, with_each_release};

const KEYS: usize = 40_000;
/// Moves the keys of [`two_large_slots`] in seconds, so that a crash comes in the middle.
const SLOWLY: [&str; 3] = ["--no-wait", "--rate", "2mb"];

/// Lets the next processes of the primaries delay a full resync, as Redis 7 does by default, and for longer than the test takes.
fn delay_full_resyncs(shards: &Shards) {
    for server in shards.owners() {
        server.configure_next_process("repl-diskless-sync-delay 600");
    }
}

fn begin(node: &Node) {
    expect(node, &[&RESHARD[..], &SLOWLY].concat(), 0, "");
}

fn wait_for_replica(node: &Node) {
    wait_status(node, "the migration waits", |status| status.to_string().contains("has not caught up").then_some(()));
}

#[test]
fn a_primary_that_restarts_from_an_older_snapshot_is_replaced_and_one_with_all_keys_stays() {
    with_each_release(|lab, program| {
        let mut shards = Shards::start(lab, program, Shards::THREE, &[DEFAULT_TIMEOUT]);
        delay_full_resyncs(&shards);
        shards.fill("old:", 900, 10);
        shards.owners().for_each(|server| _ = server.call(&["SAVE"]));
        shards.fill("new:", 900, 10);
        let _node = watcher(lab, &shards, "");
        let [orderly, its_replica, crashing, replica, ..] = &mut shards.servers[..] else { unreachable!() };
        orderly.try_call(&["SHUTDOWN", "SAVE"]);
        orderly.kill();
        orderly.restart();
        wait_until("its replica continues", FAILOVER, || its_replica.copies(orderly));

        crashing.kill();
        crashing.restart();
        wait_until("the replica takes over", FAILOVER, || replica.is_primary() && !crashing.is_primary());
        assert!(orderly.is_primary());
        shards.wait_closed(1_800);
    });
}

#[test]
fn keys_are_put_back_when_the_target_dies_while_its_replica_lags() {
    with_each_release(|lab, program| {
        let (mut shards, _) = two_large_slots(lab, program, &["cluster-node-timeout 5000"]);
        let node = watcher(lab, &shards, "");
        begin(&node);
        let target = wait_for_keys(&shards);
        // A paused replica applies nothing, and drops what it has received when its link ends.
        shards.servers[target + 1].call(&["CLIENT", "PAUSE", "600000", "WRITE"]);
        wait_for_replica(&node);
        assert!(shards.servers[target].number(&["DBSIZE"]) > shards.servers[target + 1].number(&["DBSIZE"]));
        shards.servers[target].kill();
        let replica = &shards.servers[target + 1];
        wait_until("the link ends", FAILOVER, || !replica.says(&["INFO", "replication"], "master_link_status:up"));
        replica.call(&["CLIENT", "UNPAUSE"]);
        wait_for_free_slots(&node);
        shards.wait_closed(KEYS);
        expect(&node, &["lost"], 0, "No lost writes");
    });
}

#[test]
fn no_key_is_lost_when_the_target_is_restarted_at_once() {
    with_each_release(|lab, program| {
        let (mut shards, _) = two_large_slots(lab, program, &[DEFAULT_TIMEOUT]);
        delay_full_resyncs(&shards);
        let node = watcher(lab, &shards, "");
        begin(&node);
        let target = wait_for_keys(&shards);
        wait_until("its replica has keys", FAILOVER, || shards.servers[target + 1].number(&["DBSIZE"]) > 0);
        shards.servers[target].kill();
        shards.servers[target].restart();
        wait_until("it is a replica", FAILOVER, || !shards.servers[target].is_primary());
        wait_for_the_end(&node);
        shards.wait_closed(KEYS);
    });
}

#[test]
fn a_migration_that_has_lost_keys_fails_and_names_the_slots() {
    let Some(lab) = Lab::open() else { return };
    let mut shards = Shards::start(&lab, Path::new("redis-server"), &[&[1], &[2]], &[DEFAULT_TIMEOUT]);
    shards.servers[0].fill("key:", KEYS, 200);
    let node = watcher(&lab, &shards, "replicas = 0\n");
    expect(&node, &[&RESHARD[..], &["--no-wait", "--rate", "200kb"]].concat(), 0, "");
    let target = &mut shards.servers[1];
    // More than the leader has copies of.
    wait_until("several batches have moved", FAILOVER, || target.number(&["DBSIZE"]) > KEYS / 20);
    target.kill();
    target.restart();
    wait_finding(&node, "cluster-change-given-up", "may lack keys of slots ");
    wait_finding(&node, "cluster-keys-lost", "may lack keys of the migrated slots ");
    for words in [&["lost"][..], &["lost", NAME]] {
        expect(&node, words, 0, &format!("{NAME}: {}", target.name()));
    }
}
