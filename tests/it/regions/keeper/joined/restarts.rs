//! Restarts of primaries and keepers lose no acknowledged write of joined pools.

use std::path::Path;

use cfgserver_test_support::{FAILOVER, Lab, SOON, wait_until};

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
    let segments = std::fs::read_dir(keeper.folder.join("data/carts-nj-s1")).unwrap();
    let mut saved = segments.map(|segment| std::fs::read(segment.unwrap().path()).unwrap());
    assert!(saved.any(|bytes| String::from_utf8_lossy(&bytes).contains("the newest write")));
    keeper.restart();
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
