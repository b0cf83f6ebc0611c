//! Joined pools whose instances are full.

use std::path::Path;
use std::time::Duration;

use cfgserver_test_support::{FAILOVER, Lab, Value, holds_for, now, wait_until};

use super::regions::{BJ, NJ, Regions};

pub(super) fn free_a_full_region(lab: &Lab, server: &Path) {
    let regions = Regions::joined(lab, server, 1);
    for key in ["one", "other"] {
        regions.call(BJ, &["SETRANGE", key, "900000", "end"]);
    }
    regions.wait_equal();
    let limit = |percent: u64| {
        let used: u64 = regions.primary(NJ).info("used_memory").parse().unwrap();
        regions.call(NJ, &["CONFIG", "SET", "maxmemory", &(used * percent / 100).to_string()]);
        assert!(regions.primary(NJ).call(&["SET", "refused", "1"]).is_error());
    };
    let wait_deleted = |key: &str| {
        regions.call(BJ, &["DEL", key]);
        wait_until("the deletion crosses", FAILOVER, || regions.get(NJ, key).is_empty());
    };
    // The deletion waits behind a last write.
    limit(97);
    regions.call(BJ, &["SET", "last", "1"]);
    wait_deleted("one");
    assert_eq!(regions.get(NJ, "last"), "1");
    limit(10);
    wait_deleted("other");
}

/// Writes entries that nobody reads, about 400 a second, until `is_done`.
fn churn(regions: &Regions, side: usize, prefix: &str, mut is_done: impl FnMut() -> bool) -> usize {
    let (began, value, mut written) = (now(), "x".repeat(2_000), 0);
    let mut client = regions.primary(side).client().unwrap();
    while !is_done() {
        assert!(now() - began < 2 * FAILOVER, "{prefix}");
        for _ in 0..20 {
            written += 1;
            client.call(&["SET", &format!("{prefix}{written}"), &value, "EX", "3600"]);
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    written
}

/// Gives both sides an eviction policy, and nj room for about 1,000 entries.
fn caches_with(lab: &Lab, policy: &str) -> Regions {
    let regions = Regions::joined(lab, Path::new("redis-server"), 1);
    // Beside these, every new entry looks as if it were in use.
    for number in 0..300 {
        regions.call(BJ, &["SET", &format!("old:{number}"), "nobody reads it", "EX", "3600"]);
    }
    regions.wait_equal();
    let limit = (number(&regions, "used_memory") + 2_000_000).to_string();
    // The backlog counts as used memory: a larger one would grow until it has displaced every key.
    regions.call(NJ, &["CONFIG", "SET", "repl-backlog-size", "256kb", "maxmemory", &limit]);
    for side in [BJ, NJ] {
        regions.call(side, &["CONFIG", "SET", "maxmemory-policy", policy]);
    }
    regions.call(NJ, &["CONFIG", "RESETSTAT"]);
    regions
}

/// Returns a number from nj's INFO.
fn number(regions: &Regions, name: &str) -> u64 {
    regions.primary(NJ).info(name).parse().unwrap()
}

fn has_got_keys_back(regions: &Regions) -> bool {
    let calls = regions.call(NJ, &["INFO", "commandstats"]);
    calls.info("cmdstat_restore").is_some()
}

#[test]
fn a_policy_that_evicts_at_random_gets_nothing_sent_back() {
    let Some(lab) = Lab::open() else { return };
    let regions = caches_with(&lab, "volatile-random");
    churn(&regions, NJ, "cold:", || number(&regions, "evicted_keys") > 600);
    regions.call(NJ, &["CONFIG", "SET", "maxmemory", "0"]);
    regions.wait_running();
    assert!(!has_got_keys_back(&regions));
}

#[test]
fn a_cache_that_begins_to_evict_during_a_comparison_raises_no_alarm() {
    let Some(lab) = Lab::open() else { return };
    let regions = caches_with(&lab, "volatile-random");
    regions.call(NJ, &["CONFIG", "SET", "maxmemory", "0"]);
    let script = "for number = 1, 2000 do redis.call('SET', number, string.rep('x', 1000), 'EX', 3600) end";
    regions.call(BJ, &["EVAL", script, "0"]);
    regions.wait_running();
    regions.call(BJ, &["CONFIG", "RESETSTAT"]);
    wait_until("a comparison has begun", 2 * FAILOVER, || {
        regions.call(BJ, &["INFO", "commandstats"]).info("cmdstat_scan").is_some()
    });
    let limit = (number(&regions, "used_memory") - 500_000).to_string();
    regions.call(NJ, &["CONFIG", "SET", "maxmemory", &limit]);
    wait_until("keys are evicted", FAILOVER, || number(&regions, "evicted_keys") > 100);
    holds_for("no key is copied", Duration::from_secs(10), || !has_got_keys_back(&regions));
    assert!(!regions.run(&["status"]).1.contains("a bug in cfgserver"));
}

/// `allkeys-random` should get nothing sent back either. But it also evicts the mark, which restarts the relay, and a relay that starts
/// copies the keys that were in flight: a write from the other side may have crossed their eviction. Here bj hangs to keep some in flight,
/// and the relay is killed so that the test need not wait for chance.
#[test]
fn expected_failure_a_relay_that_restarts_sends_the_last_evicted_keys_back() {
    let Some(lab) = Lab::open() else { return };
    let mut regions = caches_with(&lab, "allkeys-random");
    let limit = number(&regions, "maxmemory").to_string();
    wait_until("evicted keys come back; if not, this no longer fails", FAILOVER, || {
        regions.call(NJ, &["CONFIG", "SET", "maxmemory", &limit]);
        let evict = |regions: &Regions, prefix: &str| {
            let evicted = number(regions, "evicted_keys");
            churn(regions, NJ, &format!("{prefix}{evicted}:"), || number(regions, "evicted_keys") > evicted + 100);
        };
        evict(&regions, "cold:");
        regions.instances[BJ][0].freeze();
        evict(&regions, "late:");
        regions.keepers[NJ].kill();
        // The keys that come back could displace the one that `wait_running` waits for.
        regions.call(NJ, &["CONFIG", "SET", "maxmemory", "0"]);
        regions.instances[BJ][0].thaw();
        regions.keepers[NJ].restart();
        regions.wait_running();
        has_got_keys_back(&regions)
    });
}

/// nj has room for about 1,000 entries, and bj for all.
pub(super) fn evict(lab: &Lab, server: &Path) {
    let mut regions = Regions::joined(lab, server, 1);
    regions.call(BJ, &["HSET", "page", "title", "read in bj only", "body", "text"]);
    regions.call(BJ, &["SET", "old", "nobody reads it"]);
    regions.wait_equal();
    let limit = (number(&regions, "used_memory") + 3_000_000).to_string();
    let cache = [
        "maxmemory",
        &limit,
        "maxmemory-policy",
        "allkeys-lru",
        "maxmemory-samples",
        "10",
        "repl-backlog-size",
        "256kb",
    ];
    regions.call(NJ, &[&["CONFIG", "SET"][..], &cache].concat());

    let written = churn(&regions, NJ, "cold:", || {
        regions.call(BJ, &["HGET", "page", "title"]);
        number(&regions, "evicted_keys") > 1_500
    });
    regions.wait_running();
    wait_until("bj has all entries", FAILOVER, || regions.call(BJ, &["KEYS", "cold:*"]).items().len() == written);
    assert_eq!(regions.call(BJ, &["HLEN", "page"]), Value::Integer(2));
    assert_eq!(regions.get(BJ, "old"), "nobody reads it");

    regions.cut();
    regions.call(BJ, &["INCR", "during the partition"]);
    let restores =
        |regions: &Regions| regions.primary(NJ).call(&["INFO", "commandstats"]).text().contains("cmdstat_setnx");
    churn(&regions, NJ, "cut:", || restores(&regions));
    regions.mend();
    assert_eq!(regions.get(NJ, "during the partition"), "1");
    let logs = regions.keepers.each_ref().map(|keeper| std::fs::read_to_string(keeper.folder.join("log")).unwrap());
    assert_eq!(logs.concat().matches("starting initial sync").count(), 1, "only the first sync");
    wait_until("nj stops evicting what bj sends back", FAILOVER, || {
        let (code, text) = regions.run(&["joined", "carts", "--compare"]);
        code == 0 && text.contains("keys skipped, the rest equal")
    });

    regions.expect(&["joined", "carts", "--flush"], 64, "--yes");
    regions.expect(&["joined", "carts", "--flush", "--yes"], 0, "Flushed");
    assert_eq!(regions.wait_equal(), 0);
    regions.call(NJ, &["SET", "after the flush", "1"]);
    regions.keepers[NJ].kill();
    regions.keepers[NJ].restart();
    regions.wait_running();
    assert_eq!(regions.wait_equal(), 1, "it is flushed once");
}
