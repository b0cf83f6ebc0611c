//! One crash at a random moment of a migration, with Redis's default settings. No old key may be lost, and no deleted key may return.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use cfgserver_test_support::chance::Chance;
use cfgserver_test_support::{FAILOVER, Lab, now, number_from_environment, wait_until};

use super::resharding::RESHARD;
use super::servers::DEFAULT_TIMEOUT;
use super::slot_deaths::wait_for_free_slots;
use super::writers::Writer;
use super::{Shards, Writers, expect, programs, run, watcher};

const DEFAULTS: [&str; 3] = [DEFAULT_TIMEOUT, "repl-diskless-sync-delay 5", "repl-ping-replica-period 10"];
/// The keys of each prefix that are offered to the first shard, which owns a third of them.
const KEYS: usize = 120_000;
const DOOMED_KEYS: usize = 9_000;
/// Redis replicates asynchronously, so a crash can take the writes of this time.
const LAST_MOMENT: Duration = Duration::from_millis(200);

#[test]
#[ignore = "scripts/test --all"]
fn one_crash_loses_no_old_key_and_brings_back_no_deleted_one() {
    let programs = programs();
    let first = number_from_environment("CFGSERVER_CRASH_SEED", 0);
    for seed in first..first + number_from_environment("CFGSERVER_CRASH_RUNS", 3) {
        let Some(lab) = Lab::open() else { return };
        crash_once(&lab, &programs[seed % programs.len()], seed as u64);
    }
}

fn keys_of(shards: &Shards, pattern: &str) -> BTreeSet<String> {
    let mut keys = BTreeSet::new();
    for owner in shards.owners() {
        keys.extend(owner.call(&["KEYS", pattern]).items().iter().map(|key| key.text().to_owned()));
    }
    keys
}

/// Deletes one key after the other, and returns each with the time of its acknowledgement.
fn delete_keys(mut client: Writer, keys: BTreeSet<String>, is_over: &AtomicBool) -> Vec<(String, Instant)> {
    let mut deleted = Vec::new();
    for key in keys.into_iter().take_while(|_| !is_over.load(Ordering::Relaxed)) {
        client.call(&["DEL", &key]);
        deleted.push((key, now()));
        std::thread::sleep(Duration::from_millis(2));
    }
    deleted
}

/// Waits until the second or the third shard has more keys than it had, and returns the index of that shard's primary.
fn wait_for_target(shards: &Shards, before: &[usize], moved: usize) -> usize {
    let mut target = None;
    wait_until("keys have moved", FAILOVER, || {
        target = (1..3).find(|shard| shards.servers[2 * shard].number(&["DBSIZE"]) > before[*shard] + moved);
        target.is_some()
    });
    2 * target.expect("the wait has found it")
}

fn crash_once(lab: &Lab, program: &Path, seed: u64) {
    let mut chance = Chance::new(seed);
    let mut shards = Shards::start(lab, program, Shards::THREE, &DEFAULTS);
    shards.servers[0].fill("old:saved:", KEYS, 200);
    shards.owners().for_each(|server| _ = server.call(&["SAVE"]));
    shards.servers[0].fill("old:unsaved:", KEYS, 200);
    shards.servers[0].fill("doomed:", DOOMED_KEYS, 200);
    let old = keys_of(&shards, "old:*");
    let doomed = keys_of(&shards, "doomed:*");
    let node = watcher(lab, &shards, "");
    let _writers = Writers::everywhere(&shards);
    let deleter = Writer::new(&shards);
    let before = shards.keys();
    let is_over = AtomicBool::new(false);
    let (deleted, unsafe_times) = std::thread::scope(|scope| {
        expect(&node, &[&RESHARD[..], &["--no-wait"]].concat(), 0, "");
        wait_for_target(&shards, &before, 0);
        let deleting = scope.spawn(|| delete_keys(deleter, doomed, &is_over));
        let target = wait_for_target(&shards, &before, chance.index(old.len() / 4));
        let stall_ms = if chance.permille(500) { chance.within(100, 1_500) } else { 0 };
        let victim = *chance.pick(&[target, target, target, 0, 0, target + 1, 1, 6 - target]);
        let is_restarted = chance.permille(500);
        println!("seed {seed}, {}: server {victim} dies, the target is {target}", program.display());
        println!("seed {seed}: the target's replica stalls for {stall_ms} ms; restarted: {is_restarted}");
        let began = now();
        if stall_ms > 0 {
            shards.servers[target + 1].call(&["CLIENT", "PAUSE", &(stall_ms + 100).to_string(), "WRITE"]);
            std::thread::sleep(Duration::from_millis(stall_ms));
        }
        shards.servers[victim].kill();
        let unsafe_times = began - LAST_MOMENT..now() + LAST_MOMENT;
        if is_restarted {
            std::thread::sleep(Duration::from_millis(100));
            shards.servers[victim].restart();
        }
        wait_for_free_slots(&node);
        is_over.store(true, Ordering::Relaxed);
        (deleting.join().expect("the deletions succeed"), unsafe_times)
    });
    wait_until("three shards serve", FAILOVER, || {
        shards.owners().filter(|owner| owner.says(&["CLUSTER", "INFO"], "cluster_state:ok")).count() == 3
    });
    let kept = keys_of(&shards, "old:*");
    let left = keys_of(&shards, "doomed:*");
    let returned = deleted.iter().filter(|(key, at)| left.contains(key) && !unsafe_times.contains(at));
    let counts = (old.difference(&kept).count(), returned.count());
    assert_eq!(counts, (0, 0), "seed {seed}: lost and returned keys\n{}", run(&node, &["status"]).1);
}
