//! Slots move without losing a key: in all databases, to targets with little memory, and to replicas that drop keys.

use std::path::Path;

use cfgserver_test_support::{FAILOVER, Lab, Node, Value, now, release, wait_until};

use super::{NAME, Server, Shards, expect, manage, plan, wait_finding, wait_status, watcher};

const RESHARD: [&str; 4] = ["redis-cluster", "reshard", NAME, "--yes"];
const WITHOUT_REPLICAS: &[&[u8]] = &[&[1], &[2], &[3]];

fn debians() -> &'static Path {
    Path::new("redis-server")
}

fn reshard_with<'a>(options: &[&'a str]) -> Vec<&'a str> {
    [&RESHARD[..], options].concat()
}

/// Writes those of 900 hashes that are its own. Each has 20 small fields and one of 10 kB.
fn fill_with_hashes(server: &Server) {
    let script = "for n = 1, 900 do for field = 1, 20 do redis.pcall('HSET', 'page:' .. n, field, 1) end \
                  redis.pcall('HSET', 'page:' .. n, 'body', string.rep('v', 10000)) end return 1";
    server.call(&["EVAL", script, "0"]);
}

#[test]
fn the_keys_of_every_database_are_counted_and_moved() {
    let (Some(lab), Some(program)) = (Lab::open(), release("valkey-9")) else {
        return;
    };
    let shards = Shards::start(&lab, &program, Shards::THREE, &["cluster-databases 4"]);
    let (from, to) = (&shards.servers[0], &shards.servers[2]);
    let node = watcher(&lab, &shards, "");
    let write = "for n = 1, 150 do redis.pcall('SET', ARGV[1] .. n, string.rep('v', 10000)) end return 1";
    let tag = (0..).map(|number| format!("{{{number}}}")).find(|tag| from.slot_of(tag) <= shards.slots[0].1).unwrap();
    let keys_of = |server: &Server| {
        [0, 1, 3].map(|database| match server.call_in(database, &["DBSIZE"]) {
            Value::Integer(keys) => keys,
            other => panic!("{other}"),
        })
    };
    let all_keys = || shards.owners().map(keys_of).fold([0; 3], |sum, own| std::array::from_fn(|at| sum[at] + own[at]));

    from.call_in(1, &["SET", &tag, "1"]);
    let slot = from.slot_of(&tag).to_string();
    to.call(&["CLUSTER", "SETSLOT", &slot, "IMPORTING", &from.id()]);
    from.call(&["CLUSTER", "SETSLOT", &slot, "MIGRATING", &to.id()]);
    expect(&node, &["redis-cluster", "close", NAME, "--yes"], 0, "1 key on");
    assert_eq!(keys_of(to), [0, 1, 0]);

    for database in [1, 3] {
        from.call_in(database, &["EVAL", write, "0", "moved"]);
    }
    let before = all_keys();
    expect(&node, &reshard_with(&[]), 0, "key by key");
    assert_eq!(all_keys(), before);
    assert!(shards.owners().all(|server| keys_of(server)[2] > before[2] / 5));

    // After an atomic migration, the replicas of the targets would put these keys into database 3.
    for server in shards.owners() {
        server.call(&["EVAL", write, "0", "later"]);
    }
    wait_until("the replicas have the keys of their primaries", FAILOVER, || {
        shards.servers.chunks(2).all(|pair| keys_of(&pair[0]) == keys_of(&pair[1]))
    });
}

#[test]
fn hashes_with_one_large_field_are_measured_whole() {
    let Some(lab) = Lab::open() else { return };
    let shards = Shards::start(&lab, debians(), WITHOUT_REPLICAS, &["maxmemory-policy allkeys-lru"]);
    shards.owners().for_each(fill_with_hashes);
    let node = watcher(&lab, &shards, "replicas = 0\n");
    // Five fields give a twentieth of the size without the large one, and four times the size with it.
    expect(&node, &reshard_with(&["--check"]), 0, "fullest shard 3.");
    for server in &shards.servers {
        server.call(&["CONFIG", "SET", "maxmemory", &(server.figure("used_memory") + (1 << 20)).to_string()]);
    }
    let (code, said) = plan(&lab, &node, &shards.section(NAME, "shards = 2\nreplicas = 0\n"));
    assert!(code == 1 && said.contains("free below maxmemory"), "{said}");
}

#[test]
fn hashes_with_more_fields_than_are_sampled_are_measured_whole() {
    let Some(lab) = Lab::open() else { return };
    let shards = Shards::start(&lab, debians(), &WITHOUT_REPLICAS[..1], &[]);
    let script = "for field = 1, 3000 do redis.call('HSET', 'page', field, 1) end \
                  return redis.call('HSET', 'page', 'body', string.rep('v', 1000000))";
    shards.servers[0].call(&["EVAL", script, "0"]);
    let node = watcher(&lab, &shards, "replicas = 0\n");
    expect(&node, &reshard_with(&["--check"]), 0, "fullest shard 1.");
}

#[test]
fn a_migration_keeps_its_rate_and_stops_before_the_target_evicts() {
    let Some(lab) = Lab::open() else { return };
    let shards = Shards::start(&lab, debians(), &WITHOUT_REPLICAS[..2], &["maxmemory-policy allkeys-lru"]);
    let (from, to) = (&shards.servers[0], &shards.servers[1]);
    from.fill("key", 2_400, 10_000);
    let (node, keys) = (watcher(&lab, &shards, "replicas = 0\n"), from.number(&["DBSIZE"]));
    let began = now();
    expect(&node, &reshard_with(&["--rate", "1mb", "--no-wait"]), 0, "at 1mb/s");
    wait_until("a megabyte has moved", FAILOVER, || to.number(&["DBSIZE"]) >= 110);
    assert!((now() - began).as_millis() >= 800);
    // Clients have filled the target meanwhile.
    to.call(&["CONFIG", "SET", "maxmemory", &(to.figure("used_memory") + (2 << 20)).to_string()]);
    wait_finding(&node, "cluster-change-given-up", "free below maxmemory");
    shards.wait_closed(keys);
    assert_eq!(to.figure("evicted_keys"), 0);
}

#[test]
fn a_replica_that_drops_the_migrated_keys_stops_the_work() {
    let Some(lab) = Lab::open() else { return };
    let mut shards = Shards::start(&lab, debians(), &[&[1], &[2]], &[]);
    let deaf =
        Server::start(&lab, debians(), 3, &["rename-command restore-asking \"\"", "rename-command restore \"\""]);
    shards.servers.iter().for_each(|server| deaf.meet(server));
    wait_until("it copies the target", FAILOVER, || {
        deaf.try_call(&["CLUSTER", "REPLICATE", &shards.servers[1].id()]).is_ok()
    });
    shards.servers.push(deaf);
    shards.servers[0].fill("key", 4_000, 100);
    let (node, keys) = (Node::alone(&lab), shards.keys().iter().sum::<usize>());
    manage(&node, &shards.section(NAME, ""));
    wait_status(&node, "all nodes agree", |status| (status["redis-cluster"]["nodes-agreeing"] == 3).then_some(()));
    expect(&node, &RESHARD, 1, "has only 0 of the");
    assert!(shards.servers[1].number(&["DBSIZE"]) < keys / 5, "it stops after the first slots");
    wait_finding(&node, "cluster-missing-keys", &shards.servers[2].name());
    wait_status(&node, "the work has ended", |status| (status["redis-cluster"]["changing"] == false).then_some(()));
    shards.wait_closed(keys);
}
