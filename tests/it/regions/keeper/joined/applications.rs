//! Ordinary workloads on joined pools: both regions must end up with the right value, not only the same one.

use std::path::Path;
use std::time::Duration;

use cfgserver_test_support::{FAILOVER, Lab, Value, wait_until};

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
    for name in [1, 2] {
        let first = format!("SET count:{name} 10, HSET cart:{name} old 1, RPUSH list:{name} old");
        atomically(&regions, BJ, &first);
    }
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
    // The same in each direction, and without transactions, as through twemproxy.
    let one_by_one = |sides: [usize; 2], commands: &str| {
        for (side, name) in sides.into_iter().zip(["1", "2"]) {
            for command in commands.replace('@', name).split(", ") {
                regions.call(side, &Vec::from_iter(command.split(' ')));
            }
        }
    };
    one_by_one([BJ, NJ], "DEL count:@, DEL cart:@, DEL list:@, RPUSH list:@ a b");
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
    one_by_one([NJ, BJ], "INCR count:@, HSET cart:@ new 1, DEL list:@, RPUSH list:@ x y");
    regions.mend();
    regions.wait_equal();

    assert_eq!(read(&regions, "LRANGE top 0 -1"), "x y");
    for name in [1, 2] {
        let reads = [format!("MGET count:{name}"), format!("HKEYS cart:{name}"), format!("LRANGE list:{name} 0 -1")];
        assert_eq!(reads.map(|command| read(&regions, &command)), ["1", "new", "x y"], "{name}");
    }
    assert_eq!(["tries", "hits", "sum"].map(|key| regions.get(NJ, key)), ["", "2", "1"]);
    assert_eq!(read(&regions, "ZRANGE online 0 -1 WITHSCORES"), "nj 1000 both 2000");
    assert_eq!(read(&regions, "HMGET room title nj bj"), "1 1 1");
    assert_eq!(regions.call(BJ, &["XRANGE", "events", "-", "+"]).items().len(), 1);

    regions.call(BJ, &["PFADD", "visitors", "one"]);
    regions.wait_equal();
    regions.expect(&["joined", "carts", "--compare"], 0, "1 key skipped");
}

/// A fixed window: the first hit sets the time.
const HIT: &str =
    "local n = redis.call('INCR', KEYS[1]) if n == 1 then redis.call('PEXPIRE', KEYS[1], ARGV[1]) end return n";
/// Above the size that is copied in one piece.
const USERS: usize = 12_000;

pub(super) fn limit_and_track_users(lab: &Lab, server: &Path) {
    let mut regions = Regions::joined(lab, server, 1);
    let script =
        "for user = 1, ARGV[1] do redis.call('ZADD', 'online', 100, user) redis.call('SADD', 'known', user) end";
    regions.call(BJ, &["EVAL", script, "0", &USERS.to_string()]);
    regions.wait_equal();

    // Windows this short often end while a hit is on its way. Each region has its own users online.
    std::thread::scope(|scope| {
        for side in [BJ, NJ] {
            let mut client = regions.primary(side).client().unwrap();
            scope.spawn(move || {
                for hit in 0..1_500 {
                    let user = (1 + side + 2 * (hit % 50)).to_string();
                    client.call(&["EVAL", HIT, "1", &format!("limit:{}", hit % 5), "7"]);
                    match hit % 7 {
                        0 => client.call(&["ZREM", "online", &user]),
                        _ => client.call(&["ZADD", "online", "200", &user]),
                    };
                    std::thread::sleep(Duration::from_micros(500));
                }
            });
        }
    });
    regions.wait_equal();
    assert_eq!(read(&regions, "KEYS limit:*"), "", "no window stays open");
    let conflicts = regions.row()["conflicts"].to_string();
    assert!(!conflicts.contains("ZADD") && !conflicts.contains("ZREM"), "{conflicts}");

    regions.call(NJ, &["HSET", "for ever", "field", "1"]);
    regions.call(NJ, &["PEXPIREAT", "for ever", &i64::MAX.to_string()]);
    regions.call(NJ, &["HSET", "for ever", "field", "2"]);
    wait_until("a time beyond Lua's numbers crosses", FAILOVER, || {
        regions.call(BJ, &["HGET", "for ever", "field"]).text() == "2"
    });
    regions.call(NJ, &["DEL", "for ever"]);

    let has_field_ttls = !regions.primary(BJ).call(&["HTTL", "room", "FIELDS", "1", "user"]).is_error();
    let rooms = [(BJ, "room:bj"), (NJ, "room:nj")].into_iter().filter(|_| has_field_ttls);
    for (side, room) in rooms.clone() {
        atomically(&regions, side, &format!("HSET {room} stays 1 leaves 1, HEXPIRE {room} 6 FIELDS 2 stays leaves"));
    }
    regions.wait_equal();
    regions.cut();
    for (side, room) in rooms.clone() {
        regions.call(side, &["HEXPIRE", room, "600", "FIELDS", "1", "stays"]);
    }
    for (side, key) in [(BJ, "limit:bj"), (NJ, "limit:nj")] {
        (0..51).for_each(|_| _ = regions.call(side, &["EVAL", HIT, "1", key, "1000"]));
        wait_until("the window has ended", FAILOVER, || regions.get(side, key).is_empty());
        regions.call(1 - side, &["EVAL", HIT, "1", key, "600000"]);
    }
    atomically(&regions, NJ, "ZADD online 150 5000 300 5001, SREM known 1, SADD known 0");
    atomically(
        &regions,
        BJ,
        "ZREMRANGEBYSCORE online 150 150, ZADD online 150 5002, ZREMRANGEBYRANK online 0 0, SREM known 2",
    );
    for (side, room) in rooms.clone() {
        wait_until("the fields expire where nobody has extended them", FAILOVER, || {
            regions.call(1 - side, &["HGETALL", room]).items().is_empty()
        });
    }
    regions.mend();
    regions.wait_equal();

    assert_eq!(read(&regions, "MGET limit:bj limit:nj"), "1 1");
    assert_eq!(read(&regions, "ZMSCORE online 5000 5001 5002"), "150 300 150");
    assert_eq!(regions.call(NJ, &["SCARD", "known"]), Value::Integer(USERS as i64 - 1));
    rooms.for_each(|(_, room)| assert_eq!(read(&regions, &format!("HKEYS {room}")), "stays"));
    assert_eq!(regions.row()["held"], 0);
}
