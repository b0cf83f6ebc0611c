//! Restarts of primaries and keepers lose no acknowledged write of joined pools.

use std::path::Path;
use std::time::Duration;

use cfgserver_test_support::{FAILOVER, Lab, Redis, SOON, holds_for, wait_until};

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
fn the_first_writes_after_a_long_load_are_in_the_stream_and_no_busy_counter_is_listed() {
    let Some(lab) = Lab::open() else { return };
    let mut regions = Regions::start_with(&lab, Path::new("redis-server"), 1, "appendonly yes");
    regions.fill(BJ, "old:", 2_000);
    regions.join();
    regions.wait_running();
    regions.wait_equal();
    // The load takes four seconds, after which the keeper's ordinary attempts are a second apart.
    regions.call(NJ, &["CONFIG", "SET", "key-load-delay", "2000", "loading-process-events-interval-bytes", "1024"]);
    regions.call(NJ, &["CONFIG", "REWRITE"]);
    regions.call(NJ, &["BGREWRITEAOF"]);
    restart_with_all_data(&mut regions, NJ);
    wait_until("the keeper has created the backlog", SOON, || regions.primary(NJ).info("repl_backlog_active") == "1");
    regions.call(NJ, &["SET", "old:1", "new"]);
    let log = regions.keepers[NJ].folder.join("log");
    // The relay restarts when the resync hands the authority back, at times before it has logged the end of the sync.
    let has_ended = || std::fs::read_to_string(&log).unwrap().contains("the other region is now authoritative");
    wait_until("the resync ends", FAILOVER, || {
        for side in [BJ, NJ] {
            regions.call(side, &["INCR", "busy"]);
        }
        has_ended()
    });
    regions.wait_equal();
    assert_eq!(regions.get(BJ, "old:1"), "new");
    regions.expect(&["lost"], 0, "No lost writes");
}

/// Redis keeps no stream until a keeper asks for one, so the resync cannot tell which of two values is the newer.
#[test]
fn expected_failure_the_value_that_a_write_replaces_before_the_keeper_is_back_is_listed_as_lost() {
    let Some(lab) = Lab::open() else { return };
    let mut regions = Regions::start_with(&lab, Path::new("redis-server"), 1, "appendonly yes");
    regions.call(BJ, &["SET", "setting", "old"]);
    regions.join();
    regions.wait_running();
    regions.wait_equal();
    regions.keepers[NJ].kill();
    restart_with_all_data(&mut regions, NJ);
    regions.call(NJ, &["SET", "setting", "new"]);
    regions.keepers[NJ].restart();
    wait_until("the write crosses", FAILOVER, || regions.get(BJ, "setting") == "new");
    wait_until("the old value is listed", FAILOVER, || regions.row()["lost"][0]["writes"] == 1);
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
    wait_until("an operator is asked", FAILOVER, || regions.run(&["status"]).1.contains("--fill"));
    assert_eq!([BJ, NJ].map(|side| regions.get(side, "setting")), ["lost region", "survivor"]);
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
        regions.call(side, &["INFO", "replication"]).text().contains("state=online")
    });
    regions.call(side, &["SET", "last", last]);
    wait_until("the keeper has saved them", SOON, || regions.has_stored(side, last));
}

#[test]
fn writes_between_two_power_cuts_are_reported_as_an_unknown_loss() {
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
    wait_until("the loss is listed", FAILOVER, || {
        regions.run(&["lost"]).1.contains("carts-nj-s1: writes may have been lost")
    });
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

/// A replica that is promoted straight from its snapshot has no backlog, and Redis discards both replication ids when it creates one.
#[test]
fn writes_that_only_a_keeper_has_reach_both_regions_if_a_restarted_replica_is_promoted() {
    let Some(lab) = Lab::open() else { return };
    let mut regions = Regions::joined(&lab, Path::new("redis-server"), 2);
    regions.accept_loss_soon(BJ);
    regions.wait_running();
    regions.wait_equal();
    let primary = regions.primary(BJ).port;
    wait_until("the replica is in sync", FAILOVER, || regions.instances[BJ][1].follows(primary));
    assert!(regions.instances[BJ][1].call(&["SAVE"]).is_ok());
    regions.cut();
    write_last(&regions, BJ, "stranded");
    regions.keepers[BJ].kill();
    regions.instances[BJ].iter_mut().for_each(Redis::kill);
    regions.instances[BJ][1].restart();
    regions.node.thaw();
    regions.wait_for_failover(BJ);
    regions.call(BJ, &["SET", "unstreamed", "yes"]);
    regions.instances[BJ][1].restart();
    wait_until("the former primary has made Redis create a backlog", FAILOVER, || {
        regions.primary(BJ).info("repl_backlog_active") == "1"
    });
    regions.keepers[BJ].restart();
    wait_until("the write is delivered", FAILOVER, || regions.get(NJ, "last") == "stranded");
    regions.wait_equal();
    assert_eq!(regions.get(NJ, "unstreamed"), "yes");
}

/// Replication should resume as soon as the region's only keeper is back. But the relay knows only the keepers that answer, so it first
/// waits for another one, which may be restarting and have the missing writes.
#[test]
fn expected_failure_replication_waits_when_the_only_keeper_has_missed_the_last_writes() {
    let Some(lab) = Lab::open() else { return };
    let mut regions = Regions::joined(&lab, Path::new("redis-server"), 1);
    regions.wait_running();
    regions.wait_equal();
    regions.keepers[NJ].kill();
    regions.call(NJ, &["SET", "missed", "yes"]);
    regions.call(NJ, &["SAVE"]);
    regions.instances[NJ][0].kill();
    regions.instances[NJ][0].restart();
    regions.keepers[NJ].restart();
    wait_until("the relay waits; if not, this no longer fails", FAILOVER, || {
        regions.run(&["status"]).1.contains("no keeper in nj has all writes")
    });
    regions.wait_equal();
    assert_eq!(regions.get(BJ, "missed"), "yes");
}

#[test]
fn an_old_write_of_the_other_region_does_not_replace_one_from_after_a_restart() {
    let Some(lab) = Lab::open() else { return };
    let mut regions = Regions::start_with(&lab, Path::new("redis-server"), 1, "repl-backlog-size 128kb");
    regions.join();
    regions.wait_running();
    regions.cut();
    write_last(&regions, NJ, "older");
    restart_with_all_data(&mut regions, BJ);
    // Writes that are less than 1.5 s apart count in the order of their arrival.
    holds_for("time passes", Duration::from_secs(3), || regions.get(NJ, "last") == "older");
    wait_until("the keeper follows the new stream", FAILOVER, || {
        regions.primary(BJ).info("slave0").contains("state=online")
    });
    holds_for("it notes the times of writes", Duration::from_secs(2), || {
        regions.call(BJ, &["SET", "last", "newer"]).is_ok()
    });
    // The backlog no longer has the start of the stream.
    for _ in 0..20 {
        regions.fill(BJ, "filler:", 300);
    }
    regions.mend();
    regions.wait_equal();
    assert_eq!(regions.get(NJ, "last"), "newer");
}

#[test]
fn a_second_restart_from_one_snapshot_loses_nothing_that_the_other_region_has() {
    let Some(lab) = Lab::open() else { return };
    let mut regions = Regions::joined(&lab, Path::new("redis-server"), 1);
    regions.wait_running();
    regions.wait_equal();
    regions.call(NJ, &["SAVE"]);
    for _ in 0..2 {
        regions.keepers[NJ].kill();
        regions.instances[NJ][0].kill();
        regions.instances[NJ][0].restart();
        regions.call(NJ, &["INCR", "sum"]);
        regions.keepers[NJ].restart();
        regions.wait_running();
        regions.wait_equal();
    }
    assert_eq!(regions.get(BJ, "sum"), "2");
}

/// Without a keeper's note, the relay does not know the TTL of a new counter, and copies it instead of forwarding the increment.
#[test]
fn counters_that_have_crossed_as_copies_are_sent_back_after_a_restart_from_a_snapshot() {
    let Some(lab) = Lab::open() else { return };
    let mut regions = Regions::joined(&lab, Path::new("redis-server"), 1);
    regions.wait_running();
    regions.wait_equal();
    regions.call(BJ, &["SAVE"]);
    regions.call(BJ, &["SET", "first", "lost"]);
    regions.wait_equal();
    regions.keepers[BJ].kill();
    regions.call(BJ, &["INCR", "unnoted"]);
    regions.keepers[BJ].restart();
    regions.wait_running();
    regions.wait_equal();
    regions.instances[BJ][0].kill();
    regions.instances[BJ][0].restart();
    regions.wait_running();
    wait_until("it is back", FAILOVER, || regions.get(BJ, "unnoted") == "1");
    assert_eq!(regions.wait_equal(), 2);
}

/// The file is older than the last batch, so the other region has writes that it lacks.
#[test]
fn a_primary_that_restarts_from_an_outdated_append_only_file_gets_its_writes_back() {
    let Some(lab) = Lab::open() else { return };
    let mut regions = Regions::start_with(&lab, Path::new("redis-server"), 1, "appendonly yes");
    regions.join();
    regions.wait_running();
    regions.wait_equal();
    let file = regions.primary(BJ).folder().join("appendonlydir/appendonly.aof.1.incr.aof");
    let outdated = std::fs::read(&file).unwrap();
    regions.call(NJ, &["INCR", "sum"]);
    regions.wait_equal();
    regions.wait_running();
    regions.call(BJ, &["INCR", "sum"]);
    regions.wait_equal();
    regions.instances[BJ][0].kill();
    std::fs::write(&file, outdated).unwrap();
    regions.instances[BJ][0].restart();
    regions.call(BJ, &["INCR", "sum"]);
    regions.wait_running();
    regions.wait_equal();
    assert_eq!(regions.get(NJ, "sum"), "3");
}

#[test]
fn a_stranded_write_that_loses_to_a_newer_one_is_only_counted() {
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
        wait_until("it has loaded", SOON, || regions.call(side, &["SET", "last", "newer"]).is_ok());
        holds_for("the newer write is no conflict in time", Duration::from_secs(3), || {
            regions.call(side, &["SET", "last", "newer"]).is_ok()
        });
        regions.mend();
        wait_until("it is counted", FAILOVER, || regions.row()["replaced"].as_u64() >= Some(1));
        assert!(regions.row()["lost"].is_null(), "{group}: {}", regions.row());
        regions.wait_equal();
        assert_eq!(regions.get(1 - side, "last"), "newer");
    }
}

#[test]
fn a_write_that_is_sent_back_after_its_key_was_written_again_is_only_counted() {
    let Some(lab) = Lab::open() else { return };
    let mut regions = Regions::joined(&lab, Path::new("redis-server"), 1);
    regions.wait_running();
    regions.wait_equal();
    regions.call(BJ, &["SAVE"]);
    regions.call(BJ, &["MSET", "cart", "a book", "untouched", "a pen"]);
    regions.wait_equal();
    regions.cut();
    regions.instances[BJ][0].kill();
    regions.instances[BJ][0].restart();
    wait_until("it has loaded", SOON, || regions.call(BJ, &["SET", "cart", "a film"]).is_ok());
    regions.mend();
    wait_until("it is counted", FAILOVER, || regions.row()["replaced"] == 1);
    regions.wait_equal();
    assert_eq!(["cart", "untouched"].map(|key| regions.get(BJ, key)), ["a film", "a pen"]);
    regions.expect(&["lost"], 0, "No lost writes");
}

/// A write that involves two keys is not recognised as replaced.
#[test]
fn expected_failure_a_rename_that_a_later_one_has_replaced_is_listed_as_lost() {
    let Some(lab) = Lab::open() else { return };
    let mut regions = Regions::joined(&lab, Path::new("redis-server"), 1);
    regions.wait_running();
    regions.wait_equal();
    regions.cut();
    for (side, value) in [(NJ, "old"), (BJ, "new")] {
        holds_for("the writes are no conflict in time", Duration::from_secs(3), || {
            regions.get(side, "draft").is_empty()
        });
        regions.call(side, &["SET", "draft", value]);
        regions.call(side, &["RENAME", "draft", "page"]);
    }
    regions.mend();
    regions.wait_equal();
    assert_eq!(regions.get(NJ, "page"), "new");
    wait_until("it is listed", SOON, || regions.run(&["lost"]).1.contains("carts-nj-s1"));
}

#[test]
fn a_restart_whose_writes_all_come_back_is_not_listed() {
    let Some(lab) = Lab::open() else { return };
    let mut regions = Regions::joined(&lab, Path::new("redis-server"), 1);
    regions.wait_running();
    regions.wait_equal();
    regions.call(BJ, &["SET", "cart", "a book"]);
    regions.wait_equal();
    holds_for("the node sees the key", Duration::from_secs(3), || regions.get(BJ, "cart") == "a book");
    regions.instances[BJ][0].kill();
    regions.instances[BJ][0].restart_empty();
    wait_until("it is back", FAILOVER, || regions.get(BJ, "cart") == "a book");
    holds_for("nothing is listed", Duration::from_secs(2), || regions.run(&["lost"]).1.contains("No lost writes"));
}

#[test]
fn a_restart_that_loses_writes_while_the_keeper_is_down_is_listed() {
    let Some(lab) = Lab::open() else { return };
    let mut regions = Regions::joined(&lab, Path::new("redis-server"), 1);
    regions.wait_running();
    regions.keepers[NJ].kill();
    regions.call(NJ, &["SET", "cart", "a book"]);
    wait_until("the node has seen the write", FAILOVER, || {
        let cached = regions.node.call(&["SENTINEL", "INFO-CACHE", &Regions::group(NJ)]).to_string();
        let keys = regions.call(NJ, &["KEYS", "*"]).items().len();
        cached.contains("connected_slaves:0") && cached.contains(&format!("db0:keys={keys},"))
    });
    regions.instances[NJ][0].kill();
    regions.instances[NJ][0].restart_empty();
    wait_until("it is listed", FAILOVER, || regions.run(&["lost"]).1.contains("no keeper was connected"));
}

#[test]
fn a_write_that_the_other_region_has_moved_to_another_key_is_listed() {
    let Some(lab) = Lab::open() else { return };
    let mut regions = Regions::joined(&lab, Path::new("redis-server"), 1);
    regions.call(BJ, &["SADD", "today", "first"]);
    regions.wait_equal();
    regions.cut();
    regions.call(NJ, &["SADD", "today", "second"]);
    // Writes are ordered by time only if they are further apart than the keepers' clocks resolve.
    std::thread::sleep(Duration::from_secs(3));
    regions.call(BJ, &["RENAME", "today", "yesterday"]);
    regions.call(BJ, &["SET", "today", "closed"]);
    std::thread::sleep(Duration::from_millis(1_500));
    regions.mend();
    regions.wait_equal();
    wait_until("it is listed", SOON, || regions.run(&["lost"]).1.contains("1 write"));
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
    wait_until("they are listed", FAILOVER, || regions.run(&["lost"]).1.contains("41 writes"));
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
    assert_eq!(["setting", "visits", "untouched"].map(|key| regions.get(BJ, key)), ["new", "1000", "old"]);
}
