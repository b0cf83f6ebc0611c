//! Restarts of primaries and keepers lose no acknowledged write of joined pools.

use std::path::Path;
use std::time::Duration;

use cfgserver_test_support::{FAILOVER, Lab, Redis, SOON, holds_for, wait_for, wait_until};

use super::regions::{BJ, NJ, Regions};

/// Restarts a primary from an append-only file, which does not hold its replication id.
fn restart_with_all_data(regions: &mut Regions, side: usize) {
    regions.call(side, &["CONFIG", "SET", "appendonly", "yes", "appendfsync", "always"]);
    regions.call(side, &["CONFIG", "REWRITE"]);
    let primary = &mut regions.instances[side][0];
    wait_until("the file is written", SOON, || {
        ["aof_rewrite_in_progress", "aof_rewrite_scheduled"].map(|field| primary.info(field)) == ["0", "0"]
    });
    primary.kill();
    primary.restart();
}

#[test]
fn a_restarted_primary_keeps_what_it_acknowledges_before_the_relay_is_back() {
    let Some(lab) = Lab::open() else { return };
    let mut regions = Regions::joined(&lab, Path::new("redis-server"), 1);
    regions.wait_running();
    restart_with_all_data(&mut regions, NJ);
    for (side, prefix) in [(BJ, "bj:"), (NJ, "nj:")] {
        regions.fill(side, prefix, 50);
        regions.call(side, &["INCR", "sum"]);
    }
    assert_eq!(regions.wait_equal(), 101);
    assert_eq!(regions.get(BJ, "sum"), "2");
}

#[test]
fn neither_region_is_overwritten_unasked_when_the_writes_of_both_cannot_be_forwarded() {
    let Some(lab) = Lab::open() else { return };
    let mut regions = Regions::joined(&lab, Path::new("redis-server"), 1);
    regions.wait_running();
    regions.cut();
    for (side, value) in [(BJ, "lost region"), (NJ, "survivor")] {
        restart_with_all_data(&mut regions, side);
        regions.call(side, &["SET", "setting", value]);
    }
    regions.node.thaw();
    wait_until("an operator is asked", FAILOVER, || {
        regions.run(&["status"]).1.contains("--fill")
    });
    assert_eq!(
        [BJ, NJ].map(|side| regions.get(side, "setting")),
        ["lost region", "survivor"]
    );
    regions.expect(&["joined", "carts", "--fill", "carts-bj", "--yes"], 0, "");
    regions.wait_equal();
    assert_eq!(regions.get(BJ, "setting"), "survivor");

    // The overwritten value stays listed when the keeper restarts.
    let listed = |regions: &Regions| regions.row()["lost"][0]["writes"] == 1;
    wait_until("it is listed", FAILOVER, || listed(&regions));
    regions.keepers[NJ].kill();
    wait_until("the keeper is missed", FAILOVER, || !listed(&regions));
    regions.keepers[NJ].restart();
    wait_until("it is listed again", FAILOVER, || listed(&regions));
}

/// Partitions the regions. One takes `writes`, loses power, and returns with a snapshot from before.
fn cut_power(regions: &mut Regions, side: usize, writes: impl Fn(&Regions)) {
    regions.call(side, &["SAVE"]);
    regions.cut();
    writes(regions);
    write_last(regions, side, &format!("the last write of side {side}"));
    regions.keepers[side].kill();
    regions.instances[side][0].kill();
    regions.instances[side][0].restart();
    regions.keepers[side].restart();
    regions.mend();
}

fn write_last(regions: &Regions, side: usize, last: &str) {
    wait_until("the keeper is connected", FAILOVER, || {
        regions
            .call(side, &["INFO", "replication"])
            .text()
            .contains("state=online")
    });
    regions.call(side, &["SET", "last", last]);
    wait_until("the keeper has saved them", SOON, || regions.has_stored(side, last));
}

#[test]
fn writes_between_two_power_cuts_are_counted_and_saved() {
    let Some(lab) = Lab::open() else { return };
    let mut regions = Regions::joined(&lab, Path::new("redis-server"), 1);
    regions.wait_running();
    regions.wait_equal();
    regions.call(NJ, &["SAVE"]);
    regions.cut();
    // The keeper keeps running: the only node is frozen, and could not assign it its group again.
    for last in ["before the first cut", "between the cuts"] {
        write_last(&regions, NJ, last);
        regions.instances[NJ][0].kill();
        regions.instances[NJ][0].restart();
    }
    regions.mend();
    let saved = wait_for("they are listed", FAILOVER, || {
        std::fs::read_to_string(regions.row()["lost"][0]["file"].as_str()?).ok()
    });
    assert!(saved.contains("between the cuts"), "{saved}");
    regions.wait_equal();
    assert_eq!(regions.get(BJ, "last"), "before the first cut");
}

#[test]
fn writes_that_only_a_keeper_has_after_a_power_cut_reach_both_regions() {
    let Some(lab) = Lab::open() else { return };
    let mut regions = Regions::joined(&lab, Path::new("redis-server"), 1);
    for (side, carts, sum) in [(NJ, "nj:", "2"), (BJ, "bj:", "4")] {
        regions.call(side, &["INCRBY", "sum", "0"]);
        regions.wait_equal();
        // The snapshot has this write, but not the keeper's note with its time.
        regions.call(side, &["SET", "login", "open"]);
        cut_power(&mut regions, side, |regions| {
            regions.fill(side, carts, 200);
            regions.call(side, &["DEL", "login"]);
            regions.call(BJ, &["INCR", "sum"]);
            regions.call(NJ, &["INCR", "sum"]);
        });
        wait_until("the last write is delivered", FAILOVER, || {
            !regions.get(1 - side, &format!("{carts}200")).is_empty()
        });
        regions.wait_equal();
        assert_eq!(regions.call(side, &["KEYS", &format!("{carts}*")]).items().len(), 200);
        assert_eq!(["login", "sum"].map(|key| regions.get(side, key)), ["", sum]);
    }
    regions.expect(&["lost"], 0, "No lost writes");
}

/// These writes should be delivered or saved too. But a replica that is promoted straight from its snapshot has no backlog, and Redis
/// discards both replication ids when it creates one. If that precedes the relay's start, the new primary looks as if it had
/// restarted from an append-only file, and the keeper's history is not read.
#[test]
fn expected_failure_writes_that_only_a_keeper_has_are_lost_if_a_restarted_replica_is_promoted() {
    let Some(lab) = Lab::open() else { return };
    let mut regions = Regions::joined(&lab, Path::new("redis-server"), 2);
    let short_wait = [
        "SENTINEL",
        "SET",
        "carts-bj-s1",
        "accept-loss-after-milliseconds",
        "1000",
    ];
    assert!(regions.node.call(&short_wait).is_ok());
    regions.wait_running();
    regions.wait_equal();
    let primary = regions.primary(BJ).port;
    wait_until("the replica is in sync", FAILOVER, || {
        regions.instances[BJ][1].follows(primary)
    });
    assert!(regions.instances[BJ][1].call(&["SAVE"]).is_ok());
    regions.cut();
    write_last(&regions, BJ, "stranded");
    regions.keepers[BJ].kill();
    regions.instances[BJ].iter_mut().for_each(Redis::kill);
    regions.instances[BJ][1].restart();
    regions.node.thaw();
    regions.wait_for_failover(BJ);
    regions.instances[BJ][1].restart();
    wait_until("the former primary has made Redis create a backlog", FAILOVER, || {
        regions.primary(BJ).info("repl_backlog_active") == "1"
    });
    regions.keepers[BJ].restart();
    // If a batch has crossed since the snapshot, an operator must choose the region to keep.
    regions.call(BJ, &["SET", "resumed", "yes"]);
    wait_until("replication resumes", FAILOVER, || {
        if regions.run(&["joined", "carts"]).1.contains("--fill") {
            regions.run(&["joined", "carts", "--fill", "carts-nj", "--yes"]);
        }
        regions.get(NJ, "resumed") == "yes"
    });
    regions.wait_equal();
    let found = [BJ, NJ].map(|side| regions.get(side, "last"));
    assert_eq!(found, ["", ""], "this no longer fails");
    let row = regions.row();
    let files = row["lost"].as_array().into_iter().flatten();
    let mut saved = files.map(|lost| std::fs::read_to_string(lost["file"].as_str().unwrap()).unwrap());
    assert!(!saved.any(|text| text.contains("stranded")), "{row}");
}

#[test]
fn a_stranded_write_that_loses_to_a_newer_one_is_saved_under_its_own_group() {
    for (side, group) in [(BJ, "carts-bj-s1"), (NJ, "carts-nj-s1")] {
        let Some(lab) = Lab::open() else { return };
        let mut regions = Regions::joined(&lab, Path::new("redis-server"), 1);
        regions.wait_running();
        regions.wait_equal();
        regions.call(side, &["SAVE"]);
        regions.cut();
        write_last(&regions, side, "stranded");
        regions.instances[side][0].kill();
        regions.instances[side][0].restart();
        wait_until("it has loaded", SOON, || {
            regions.call(side, &["SET", "last", "newer"]).is_ok()
        });
        holds_for("the newer write is no conflict in time", Duration::from_secs(3), || {
            regions.call(side, &["SET", "last", "newer"]).is_ok()
        });
        regions.mend();
        let lost = wait_for("it is listed", FAILOVER, || {
            regions.row()["lost"][0]["group"].as_str().map(str::to_owned)
        });
        assert_eq!(lost, group);
        regions.wait_equal();
        assert_eq!(regions.get(1 - side, "last"), "newer");
    }
}

#[test]
#[ignore = "scripts/test --all"]
fn writes_that_are_too_large_to_deliver_after_a_power_cut_are_counted_and_saved() {
    let Some(lab) = Lab::open() else { return };
    let mut regions = Regions::joined(&lab, Path::new("redis-server"), 1);
    regions.wait_running();
    regions.wait_equal();
    let value = "x".repeat(900_000);
    cut_power(&mut regions, NJ, |regions| {
        (0..40).for_each(|number| _ = regions.call(NJ, &["SET", &format!("film:{number}"), &value]));
    });
    wait_until("they are listed", FAILOVER, || {
        regions.run(&["lost"]).1.contains("41 writes")
    });
    let file = regions.row()["lost"][0]["file"].as_str().unwrap().to_owned();
    assert!(std::fs::read_to_string(file).unwrap().contains("film:39"));
    assert_eq!(regions.wait_equal(), 0);
}

#[test]
fn a_keeper_saves_at_sigterm_and_its_relay_resumes_during_a_password_rotation() {
    let Some(lab) = Lab::open() else { return };
    let mut regions = Regions::joined(&lab, Path::new("redis-server"), 1);
    for (side, group) in [(BJ, "carts-bj-s1"), (NJ, "carts-nj-s1")] {
        let passwords = ["SENTINEL", "SET", group, "auth-pass", "old", "other-auth-pass", "new"];
        regions.instances[side][0].set_password("old");
        assert!(regions.node.call(&passwords).is_ok());
    }
    regions.wait_running();
    regions.instances.iter().for_each(|side| side[0].set_password("new"));

    regions.call(NJ, &["SET", "last", "the newest write"]);
    wait_until("it has crossed", FAILOVER, || !regions.get(BJ, "last").is_empty());
    let keeper = &mut regions.keepers[NJ];
    assert!(keeper.process.take().unwrap().terminate(SOON).0.success());
    assert!(regions.has_stored(NJ, "the newest write"));
    regions.keepers[NJ].restart();
    regions.wait_running();
}

#[test]
fn a_primary_that_restarts_empty_keeps_what_it_acknowledges_before_it_is_filled() {
    let Some(lab) = Lab::open() else { return };
    let mut regions = Regions::joined(&lab, Path::new("redis-server"), 1);
    regions.call(BJ, &["MSET", "setting", "old", "visits", "1000", "untouched", "old"]);
    regions.wait_equal();
    regions.cut();
    regions.instances[NJ][0].kill();
    regions.instances[NJ][0].restart_empty();
    regions.call(NJ, &["SET", "setting", "new"]);
    regions.call(NJ, &["HSET", "cart", "book", "1"]);
    regions.call(NJ, &["INCR", "visits"]);
    regions.mend();
    assert_eq!(regions.wait_equal(), 4);
    assert_eq!(
        ["setting", "visits", "untouched"].map(|key| regions.get(BJ, key)),
        ["new", "1000", "old"]
    );
}
