//! A primary that takes longer to load its data than `master-reboot-down-after-period` allows.

use cfgserver_test_support::{Cluster, FAILOVER, Group, Lab, wait_until};

/// As in the test `12-master-reboot` of Redis Sentinel, the keys are not replicated: the promoted replica is empty.
#[test]
fn a_primary_that_is_replaced_while_it_loads_becomes_the_replica_of_an_empty_successor() {
    let Some(world) = Lab::open() else { return };
    let mut cluster = Cluster::start(&world, 1);
    let slow = ["appendonly no", "save 3600 1", "key-load-delay 2000", "loading-process-events-interval-bytes 1024"];
    let mut group = Group::start_with(&world, "alpha", 2, &slow);
    let old = group.members[0].port;
    assert!(group.members[0].call(&["FLUSHALL"]).is_ok());
    cluster.monitor(&group, 30_000);
    let period = ["SENTINEL", "SET", "alpha", "master-reboot-down-after-period", "1000"];
    assert!(cluster.nodes[0].call(&period).is_ok());

    let populate = "redis.set_repl(redis.REPL_NONE) for i = 1, 2500 do redis.call('SET', i, i) end";
    assert!(!group.members[0].call(&["EVAL", populate, "0"]).is_error());
    assert!(group.members[0].call(&["SAVE"]).is_ok());
    group.members[0].kill();
    group.members[0].restart();

    wait_until("a replica takes over", FAILOVER, || cluster.nodes[0].primary_of("alpha") != old);
    let new = cluster.nodes[0].primary_of("alpha");
    group.wait_all_follow(new);
    assert_eq!(group.at(new).info("db0"), "", "the promoted process is the truth");
}
