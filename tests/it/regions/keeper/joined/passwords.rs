//! The relay and the keepers of joined pools follow a rotation of the instances' password.

use std::path::Path;

use cfgserver_test_support::{FAILOVER, Lab, SOON, wait_until};

use super::super::Keeper;
use super::super::passwords::{FIRST, SECOND, call, drop_old_and_reconnect, full_resyncs, set_password};
use super::regions::{BJ, NJ, Regions};

/// Joined pools in which both regions increment one key.
struct Counting {
    regions: Regions,
    /// The password of each side.
    passwords: [&'static str; 2],
    sum: u64,
}

impl Counting {
    fn start(lab: &Lab) -> Self {
        let regions = Regions::joined(lab, Path::new("redis-server"), 2);
        regions.wait_running();
        regions.wait_equal();
        Self { regions, passwords: ["", ""], sum: 0 }
    }

    fn call(&self, side: usize, words: &[&str]) -> String {
        call(self.regions.primary(side), self.passwords[side], words).text().to_owned()
    }

    fn increment(&mut self) {
        for side in [BJ, NJ] {
            self.call(side, &["INCR", "sum"]);
            self.sum += 1;
        }
    }

    fn expect_writes_to_cross(&mut self, when: &str) {
        self.increment();
        wait_until(&format!("both regions have every increment {when}"), FAILOVER, || {
            [BJ, NJ].into_iter().all(|side| self.call(side, &["GET", "sum"]) == self.sum.to_string())
        });
    }

    /// Closes the replication links, which `--reconnect` leaves open, so that the keepers log in again.
    fn close_replication_links(&self) {
        for side in [BJ, NJ] {
            self.call(side, &["CLIENT", "KILL", "TYPE", "replica"]);
        }
    }

    /// Returns the number of full resyncs in each region, and of initial syncs between the regions.
    fn resyncs(&self) -> ([u64; 2], usize) {
        let log = |keeper: &Keeper| std::fs::read_to_string(keeper.folder.join("log")).unwrap();
        let initial_syncs = self.regions.keepers.each_ref().map(log).concat().matches("starting initial sync").count();
        ([BJ, NJ].map(|side| full_resyncs(&self.regions.instances[side], self.passwords[side])), initial_syncs)
    }

    fn expect_no_damage(&self) {
        // The relay restarts when its keeper learns of a dropped password.
        wait_until("the relay runs, and has found all keys equal", FAILOVER, || {
            let (code, text) = self.regions.run(&["joined", "carts", "--compare"]);
            assert!(!text.contains("differed"), "{text}");
            code == 0 && text.contains("all keys equal")
        });
        self.regions.expect(&["lost"], 0, "No lost writes");
        wait_until("the status is OK", FAILOVER, || self.regions.run(&["status"]).0 == 0);
    }
}

#[test]
fn writes_cross_during_and_after_a_rotation_without_a_resync() {
    let Some(lab) = Lab::open() else { return };
    let mut pools = Counting::start(&lab);
    let resyncs = pools.resyncs();
    for new in [FIRST, SECOND] {
        set_password(&lab, &pools.regions.node, "--all", new);
        pools.expect_writes_to_cross("while both passwords are valid");
        pools.increment();
        drop_old_and_reconnect(&pools.regions.node, "--all");
        pools.passwords = [new, new];
        pools.expect_writes_to_cross("after the old password is dropped");
        pools.close_replication_links();
        pools.expect_writes_to_cross("after the keepers have logged in again");
    }
    for side in [NJ, BJ] {
        pools.regions.keepers[side].kill();
        pools.increment();
        pools.regions.keepers[side].restart();
        pools.expect_writes_to_cross("after a keeper has restarted");
    }
    assert_eq!(pools.resyncs(), resyncs);
    pools.expect_no_damage();
}

#[test]
fn each_pool_rotates_alone_and_the_keepers_do_not_count_as_clients_with_the_old_password() {
    let Some(lab) = Lab::open() else { return };
    let mut pools = Counting::start(&lab);
    let resyncs = pools.resyncs();
    for (side, pool, new) in [(BJ, "carts-bj", FIRST), (NJ, "carts-nj", SECOND)] {
        wait_until("the keeper's subscription is not new", SOON, || {
            let list = pools.call(side, &["CLIENT", "LIST", "TYPE", "pubsub"]);
            let mut ages = list.split(' ').filter_map(|field| field.strip_prefix("age=")?.parse::<u64>().ok());
            ages.any(|age| age >= 4)
        });
        set_password(&lab, &pools.regions.node, pool, new);
        wait_until("nothing blocks the second command", SOON, || {
            pools.regions.run(&["password", "drop-old", pool, "--dry-run"]).0 == 0
        });
        pools.regions.expect(&["password", "drop-old", pool], 0, "Dropped");
        pools.passwords[side] = new;
        pools.close_replication_links();
        pools.expect_writes_to_cross("although their passwords differ");
    }
    assert_eq!(pools.resyncs(), resyncs);
    pools.expect_no_damage();
}

#[test]
fn keepers_that_miss_both_commands_continue_with_the_new_password() {
    let Some(lab) = Lab::open() else { return };
    let mut pools = Counting::start(&lab);
    set_password(&lab, &pools.regions.node, "--all", FIRST);
    drop_old_and_reconnect(&pools.regions.node, "--all");
    pools.passwords = [FIRST, FIRST];
    pools.expect_writes_to_cross("with the first password");
    let resyncs = pools.resyncs();

    pools.regions.keepers.iter_mut().for_each(|keeper| keeper.process.as_mut().unwrap().freeze());
    set_password(&lab, &pools.regions.node, "--all", SECOND);
    drop_old_and_reconnect(&pools.regions.node, "--all");
    pools.passwords = [SECOND, SECOND];
    pools.close_replication_links();
    pools.increment();
    pools.regions.keepers.iter_mut().for_each(|keeper| keeper.process.as_mut().unwrap().thaw());
    pools.expect_writes_to_cross("after the keepers have continued");
    assert_eq!(pools.resyncs(), resyncs);
    pools.expect_no_damage();
}
