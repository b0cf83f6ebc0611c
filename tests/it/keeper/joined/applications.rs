//! Ordinary workloads on joined pools: both regions must end up with the right value, not only the same one.

use std::path::Path;
use std::time::Duration;

use cfgserver_test_support::{FAILOVER, Lab, wait_until};

use super::regions::{BJ, NJ, Regions};

/// Runs the commands, which are separated by commas, in one transaction.
fn atomically(regions: &Regions, side: usize, commands: &str) {
    let mut client = regions.primary(side).client().unwrap();
    for command in format!("MULTI, {commands}, EXEC").split(", ") {
        let reply = client.call(&Vec::from_iter(command.split(' ')));
        assert!(!reply.is_error(), "{command}: {reply}");
    }
}

/// Returns the reply of both regions, with spaces between its elements.
fn read(regions: &Regions, command: &str) -> String {
    let words = Vec::from_iter(command.split(' '));
    let [bj, nj] = [BJ, NJ].map(|side| regions.call(side, &words));
    assert_eq!(bj, nj, "{command}");
    Vec::from_iter(bj.items().iter().map(|item| item.text())).join(" ")
}

#[test]
fn transactions_members_and_capped_streams_are_right_after_a_partition() {
    let Some(lab) = Lab::open() else { return };
    let mut regions = Regions::joined(&lab, Path::new("redis-server"), 1);
    let first = "RPUSH top old, SET tries 1 EX 600, ZADD online 1 gone, HSET room title 1, SET hits 0 EX 600";
    atomically(&regions, BJ, first);
    regions.wait_equal();

    regions.cut();
    for older in [
        "DEL top, RPUSH top a b, INCR sum",
        "INCR tries, EXPIRE tries 600",
        "INCR hits, EXPIRE hits 600",
        "ZADD online 1000 nj, ZADD online CH 1000 both",
        "HSET room nj 1, EXPIRE room 600",
        "XADD events MAXLEN ~ 1000 LIMIT 100 1-1 from nj",
    ] {
        atomically(&regions, NJ, older);
    }
    // Far enough apart for the clocks to order them.
    std::thread::sleep(Duration::from_secs(2));
    for younger in [
        "DEL top, RPUSH top x y",
        "DEL tries",
        "INCR hits, EXPIRE hits 600",
        "ZREMRANGEBYSCORE online 0 10, ZADD online GT 2000 both",
        "HSETNX room bj 1, EXPIRE room 600",
    ] {
        atomically(&regions, BJ, younger);
    }
    regions.mend();
    regions.wait_equal();

    assert_eq!(read(&regions, "LRANGE top 0 -1"), "x y");
    assert_eq!(["tries", "hits", "sum"].map(|key| regions.get(NJ, key)), ["", "2", "1"]);
    assert_eq!(read(&regions, "ZRANGE online 0 -1 WITHSCORES"), "nj 1000 both 2000");
    assert_eq!(read(&regions, "HMGET room title nj bj"), "1 1 1");
    assert_eq!(regions.call(BJ, &["XRANGE", "events", "-", "+"]).items().len(), 1);

    regions.call(BJ, &["PFADD", "visitors", "one"]);
    regions.wait_equal();
    regions.expect(&["joined", "carts", "--compare"], 0, "1 key skipped");
}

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
