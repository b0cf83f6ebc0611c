//! Joined pools on real instances, with clients that write in both regions.

mod accidents;
mod applications;
mod bad_input;
mod caches;
mod commands;
mod deletions;
mod libraries;
mod passwords;
mod regions;
mod restarts;
mod stream_ids;
mod writers;

use std::path::{Path, PathBuf};
use std::time::Duration;

use cfgserver_test_support::{FAILOVER, Lab, SOON, release, wait_until};
use regions::{BJ, NJ, Regions};
use writers::Writers;

macro_rules! with_releases {
    ($($(#[$attribute:meta])* $name:ident: $server:expr,)*) => {$(
        mod $name {
            #[test]
            $(#[$attribute])*
            fn both_regions_become_equal_and_sums_stay_exact() {
                super::on($server, super::become_equal);
            }

            #[test]
            $(#[$attribute])*
            fn users_who_change_region_during_a_cut_find_their_newest_data() {
                super::on($server, super::change_region);
            }

            #[test]
            $(#[$attribute])*
            fn a_full_region_takes_deletions() {
                super::on($server, super::caches::free_a_full_region);
            }

            #[test]
            $(#[$attribute])*
            fn a_full_cache_keeps_what_is_in_use_and_survives_the_eviction_of_its_mark() {
                super::on($server, super::caches::evict);
            }

            #[test]
            $(#[$attribute])*
            fn rate_limits_presence_and_field_ttls_are_right_before_and_after_a_partition() {
                super::on($server, super::applications::limit_and_track_users);
            }

            #[test]
            $(#[$attribute])*
            fn replication_ids_follow_the_rules_of_the_simulator() {
                super::on($server, super::stream_ids::follow_the_rules);
            }

            #[test]
            #[ignore = "scripts/test --all"]
            fn limits_and_django_work_through_a_partition_and_a_failover() {
                super::on($server, super::libraries::limits_and_django);
            }
        }
    )*};
}

with_releases! {
    redis_7: Some("redis-server".into()),
    #[ignore = "scripts/test --all"]
    redis_8: super::release("8"),
    #[ignore = "scripts/test --all"]
    valkey_8: super::release("valkey-8"),
    valkey_9: super::release("valkey-9"),
}

fn on(server: Option<PathBuf>, test: fn(&Lab, &Path)) {
    if let Some((lab, server)) = Lab::open().zip(server) {
        test(&lab, &server);
    }
}

fn become_equal(lab: &Lab, server: &Path) {
    let mut regions = Regions::start(lab, server, 1);
    regions.fill(BJ, "old:", 600);
    let first = Writers::start(&regions, &[BJ]);
    regions.join();
    let mut sum = first.stop();
    let writers = Writers::start(&regions, &[BJ, NJ]);
    for side in [NJ, BJ] {
        writers.go_on();
        regions.keepers[side].kill();
        writers.go_on();
        regions.keepers[side].restart();
        regions.wait_running();
    }
    for region in ["nj", "bj"] {
        regions.expect(&["region", "switch", region, "--pool", "carts", "--yes"], 0, "");
        wait_until("the other region decides", FAILOVER, || {
            let row = regions.row();
            row["regions"][0] == region && row["running"] == 1 && row["turned"] == 0
        });
        writers.go_on();
    }
    sum += writers.stop();
    let all = regions.wait_equal();
    assert_eq!(regions.get(NJ, "sum"), sum.to_string());
    assert!(all > 600);
    regions.expect(&["joined", "carts", "--compare"], 0, "all keys equal");
    regions.expect(&["status"], 0, "AUTHORITATIVE");
}

fn change_region(lab: &Lab, server: &Path) {
    let mut regions = Regions::joined(lab, server, 1);
    regions.call(BJ, &["SET", "session", "open", "PX", "9000"]);
    regions.call(NJ, &["SET", "other session", "open", "PX", "9000"]);
    regions.call(BJ, &["SET", "ended", "open"]);
    regions.call(NJ, &["SET", "cache", "old", "PX", "6000"]);
    regions.wait_equal();

    regions.cut();
    regions.call(NJ, &["PEXPIRE", "session", "600000"]);
    regions.call(BJ, &["PEXPIRE", "other session", "600000"]);
    for (side, key, value) in [(BJ, "cart:1", "old"), (NJ, "cart:2", "old")] {
        regions.call(side, &["SET", key, value]);
        regions.call(side, &["INCR", "sum"]);
    }
    regions.call(NJ, &["SET", "ended", "extended"]);
    wait_until("the keys have expired where nobody extended them", SOON, || {
        regions.get(BJ, "session").is_empty() && regions.get(NJ, "other session").is_empty()
    });
    assert_eq!([BJ, NJ].map(|side| regions.get(side, "cache")), ["", ""]);
    regions.call(NJ, &["SET", "cart:1", "new"]);
    regions.call(BJ, &["SET", "cart:2", "new"]);
    regions.call(BJ, &["DEL", "ended"]);
    regions.call(BJ, &["SET", "cache", "new"]);
    std::thread::sleep(Duration::from_millis(1_500));
    regions.mend();

    regions.wait_equal();
    let keys = ["cart:1", "cart:2", "sum", "session", "other session", "ended", "cache"];
    assert_eq!(keys.map(|key| regions.get(NJ, key)), ["new", "new", "2", "open", "open", "", "new"]);
    wait_until("the replaced writes are counted", SOON, || regions.row()["replaced"].as_u64() >= Some(2));
    regions.expect(&["lost"], 0, "No lost writes");
}

#[test]
fn an_initial_sync_resumes_after_a_broken_connection_and_is_reported_if_it_starts_over() {
    const KEYS: usize = 40_000;
    let Some(lab) = Lab::open() else { return };
    let mut regions = Regions::start(&lab, Path::new("redis-server"), 1);
    regions.fill(BJ, "old:", KEYS);
    // Room for a part of the keys. The refusal restarts the relay every few seconds.
    let used: u64 = regions.primary(NJ).info("used_memory").parse().unwrap();
    regions.call(NJ, &["CONFIG", "SET", "maxmemory", &(used + 3_500_000).to_string()]);
    regions.run(&["apply", "--yes", "--no-wait", &regions.save(&regions.file(true))]);
    let shows = |regions: &Regions, text: &str| regions.run(&["status"]).1.contains(text);
    wait_until("the progress is shown", FAILOVER, || shows(&regions, "% done"));
    regions.call(BJ, &["CLIENT", "KILL", "TYPE", "normal"]);
    let log = regions.keepers[NJ].folder.join("log");
    let logged = |text: &str| std::fs::read_to_string(&log).unwrap().matches(text).count();
    wait_until("it resumes", FAILOVER, || logged("resuming initial sync") > 0);
    // As in a stall of the link, the nodes withdraw the relay from a keeper that is silent.
    regions.keepers[NJ].process.as_mut().unwrap().freeze();
    wait_until("the keeper is missed", FAILOVER, || !shows(&regions, "% done"));
    let resumed = logged("resuming initial sync");
    regions.keepers[NJ].process.as_mut().unwrap().thaw();
    wait_until("it resumes again", FAILOVER, || logged("resuming initial sync") > resumed);
    assert_eq!(logged("starting initial sync"), 1);
    assert!(!shows(&regions, "started over"));

    regions.keepers[NJ].kill();
    regions.keepers[NJ].restart();
    wait_until("the second start is a problem", FAILOVER, || shows(&regions, "started over"));
    regions.call(NJ, &["CONFIG", "SET", "maxmemory", "0"]);
    wait_until("it ends", FAILOVER, || logged("initial sync complete") > 0);
    assert_eq!(regions.call(NJ, &["KEYS", "old:*"]).items().len(), KEYS);
}

#[test]
fn an_initial_sync_of_few_large_values_records_its_progress() {
    let Some(lab) = Lab::open() else { return };
    let regions = Regions::start(&lab, Path::new("redis-server"), 1);
    regions.primary(BJ).fill(16);
    // Room for half of the 4,096 keys.
    let used: u64 = regions.primary(NJ).info("used_memory").parse().unwrap();
    regions.call(NJ, &["CONFIG", "SET", "maxmemory", &(used + 10_000_000).to_string()]);
    regions.run(&["apply", "--yes", "--no-wait", &regions.save(&regions.file(true))]);
    wait_until("a part is done", FAILOVER, || regions.row()["sync"]["keys"].as_u64() > Some(0));
}

#[test]
fn sums_survive_the_death_of_each_primary_with_a_replica_that_was_behind() {
    let Some(lab) = Lab::open() else { return };
    let mut regions = Regions::joined(&lab, Path::new("redis-server"), 2);
    let mut sum = 0;
    for side in [NJ, BJ] {
        let writers = Writers::start(&regions, &[BJ, NJ]);
        writers.go_on();
        // The replica misses all that follows, and cannot come back for it.
        regions.instances[side][1].freeze();
        regions.call(side, &["CLIENT", "KILL", "TYPE", "replica"]);
        writers.go_on();
        sum += writers.stop();
        regions.wait_equal();
        regions.instances[side][0].kill();
        regions.instances[side][1].thaw();
        regions.wait_for_failover(side);
        regions.wait_equal();
        assert_eq!(regions.get(side, "sum"), sum.to_string());
    }
    regions.expect(&["joined", "carts", "--compare"], 0, "all keys equal");
}

#[test]
fn writes_that_a_stream_has_not_shown_yet_are_no_defect() {
    let Some(lab) = Lab::open() else { return };
    let mut regions = Regions::start(&lab, Path::new("redis-server"), 2);
    // So the keeper follows the replica.
    regions.call(NJ, &["CONFIG", "SET", "min-replicas-to-write", "1"]);
    regions.join();
    regions.wait_running();
    regions.instances[NJ][1].freeze();
    regions.call(NJ, &["SET", "late", "1"]);
    let (_, text) = regions.run(&["joined", "carts", "--compare"]);
    regions.instances[NJ][1].thaw();
    assert!(!text.contains("differed"), "{text}");
    regions.wait_equal();
    assert_eq!(regions.get(BJ, "late"), "1");
}

#[test]
fn a_region_that_is_empty_again_is_filled_and_never_copied_from() {
    let Some(lab) = Lab::open() else { return };
    let mut regions = Regions::joined(&lab, Path::new("redis-server"), 1);
    regions.fill(BJ, "old:", 1_000);
    assert_eq!(regions.wait_equal(), 1_000);
    for side in [BJ, NJ] {
        regions.instances[side][0].kill();
        regions.instances[side][0].restart_empty();
        assert_eq!(regions.wait_equal(), 1_000);
    }

    // Both have lost their marks, and each has other keys.
    regions.cut();
    for (side, key) in [(BJ, "wrong"), (NJ, "right")] {
        regions.call(side, &["DEL", &format!("cfgserver:from:{}", Regions::group(1 - side))]);
        regions.call(side, &["SET", key, "1"]);
    }
    regions.node.thaw();
    wait_until("an operator is asked", FAILOVER, || regions.run(&["status"]).1.contains("--fill"));
    assert_eq!([regions.get(BJ, "right"), regions.get(NJ, "wrong")], ["", ""]);
    regions.expect(&["joined", "carts", "--fill", "carts-bj", "--yes"], 0, "");
    assert_eq!(regions.wait_equal(), 1_001);
    assert_eq!(regions.get(BJ, "right"), "1");
}

#[test]
fn the_plan_names_what_cannot_be_joined() {
    let Some(lab) = Lab::open() else { return };
    let mut regions = Regions::start(&lab, Path::new("redis-server"), 1);
    let joined = regions.file(true);
    let refuses = |regions: &Regions, text: &str, why: &str| regions.expect(&["plan", &regions.save(text)], 1, why);
    refuses(&regions, &joined.replacen("\"s1\"", "\"s2\"", 1), "must have the same server names");
    refuses(&regions, &joined.replace("\"carts-nj\"]", "\"carts-sh\"]"), "carts-sh");
    let events =
        joined.replace("[pools.carts-bj]", "[defaults.redis]\nnotify-keyspace-events = \"Ex\"\n[pools.carts-bj]");
    regions.expect(&["plan", &regions.save(&events)], 2, "Otherwise evicted keys");
    regions.call(NJ, &["SET", "k", "elsewhere"]);
    regions.call(NJ, &["MOVE", "k", "3"]);
    refuses(&regions, &joined, "has keys in database 3");
    regions.call(NJ, &["FLUSHALL"]);
    regions.call(BJ, &["SET", "k", "bj"]);
    regions.call(NJ, &["SET", "k", "nj"]);
    refuses(&regions, &joined, "both pools have keys");

    let counted = std::thread::scope(|scope| {
        let check = scope.spawn(|| regions.run(&["joined", "carts-bj", "--check", "--for", "3s"]));
        while !check.is_finished() {
            regions.call(BJ, &["RPUSH", "queue", "job"]);
            regions.call(BJ, &["LPOP", "queue"]);
            regions.call(BJ, &["SETRANGE", "film", "2000000", "end"]);
            std::thread::sleep(Duration::from_millis(20));
        }
        check.join().unwrap()
    });
    assert!(counted.0 == 2 && counted.1.contains("LPOP"), "{counted:?}");
    assert!(counted.1.contains(" 1  keys over 10,000 elements"), "{counted:?}");
    regions.call(BJ, &["DEL", "film"]);

    regions.expect(&["apply", &regions.save(&joined), "--fill", "carts-bj", "--yes"], 0, "");
    regions.wait_equal();
    assert_eq!(regions.get(BJ, "k"), "nj");
    regions.expect(&["plan", &regions.save(&joined)], 0, "");
    regions.expect(&["export", "--format", "toml"], 0, "[joined.carts]");
    regions.expect(&["history"], 0, "joined pool carts");

    regions.expect(
        &["apply", &regions.save(&regions.file(false)), "--prune", "1", "--allow-revert", "--yes"],
        0,
        "keep their data",
    );
    regions.expect(&["joined"], 0, "No pools are joined");
    regions.keepers[NJ].kill();
    wait_until("the keeper is missed", FAILOVER, || {
        regions.run(&["apply", &regions.save(&joined), "--allow-revert", "--yes"]).1.contains("no keeper runs in nj")
    });
    // It has not reported yet when `apply` begins.
    regions.keepers[NJ].restart();
    let file = regions.save(&joined);
    regions.expect(&["apply", &file, "--fill", "carts-nj", "--allow-revert", "--yes"], 0, "");
}
