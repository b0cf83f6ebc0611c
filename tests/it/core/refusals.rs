//! Real instances that answer, and refuse part of what they are asked.

use std::fs;

use cfgserver_test_support::{Client, Cluster, FAILOVER, Group, Lab, SENTINEL_PERMISSIONS, SOON, wait_until};

#[test]
fn a_primary_that_cannot_save_is_replaced_made_a_replica_and_loses_its_clients() {
    let Some(world) = Lab::open() else { return };
    let mut cluster = Cluster::start(&world, 3);
    let mut group = Group::start(&world, "alpha", 1);
    cluster.monitor(&group, 1_000);
    let (old, new) = (group.members[0].port, group.members[1].port);
    let mut client = Client::connect(old).unwrap();
    // A folder where the file of the next save should be.
    fs::create_dir(world.folder().join(format!("redis-{old}/dump.rdb"))).unwrap();
    assert!(client.call(&["CONFIG", "SET", "save", "3600 100000"]).is_ok());
    client.call(&["BGSAVE"]);
    wait_until("the save has failed", SOON, || client.call(&["PING"]).text().starts_with("MISCONF"));
    cluster.wait_primary("alpha", new);
    wait_until("the old primary follows the new one", FAILOVER, || group.members[0].follows(new));
    client.read_to_close(SOON).unwrap();
    group.wait_all_follow(new);
}

#[test]
fn missing_permissions_are_shown_before_a_planned_failover() {
    let Some(world) = Lab::open() else { return };
    let mut cluster = Cluster::start(&world, 3);
    let users = [
        format!("user few on >few {SENTINEL_PERMISSIONS}"),
        format!("user enough on >enough {SENTINEL_PERMISSIONS} +config +client +failover +pubsub|numsub"),
    ];
    let mut group = Group::start_with(&world, "alpha", 1, &[&users[0], &users[1]]);
    cluster.monitor(&group, 5_000);
    let log_in = |cluster: &Cluster, user: &str| {
        let words = ["SENTINEL", "SET", "alpha", "auth-user", user, "auth-pass", user];
        assert!(cluster.nodes[0].call(&words).is_ok());
    };
    let warning = |cluster: &Cluster, node: usize| {
        let entry = cluster.nodes[node].call(&["SENTINEL", "MASTER", "alpha"]);
        entry.field("warning").unwrap_or_default().to_owned()
    };
    log_in(&cluster, "few");
    for node in 0..cluster.nodes.len() {
        wait_until("the missing permission is shown", SOON, || {
            warning(&cluster, node).contains("CLIENT PAUSE (a switchover needs")
        });
    }
    let leader = cluster.leader();
    wait_until("the leader has logged it", SOON, || {
        cluster.nodes[leader].log_text().contains("CLIENT PAUSE (a switchover needs")
    });
    cluster.wait_healthy(&group);
    let answer = cluster.nodes[0].call(&["SENTINEL", "FAILOVER", "alpha"]);
    assert_eq!(answer.text(), "OK", "clients compare the reply; the warning is in SENTINEL MASTER");
    let new = group.members[1].port;
    cluster.wait_primary("alpha", new);
    group.wait_all_follow(new);
    log_in(&cluster, "enough");
    for node in 0..cluster.nodes.len() {
        wait_until("nothing is missing any more", SOON, || warning(&cluster, node).is_empty());
    }
}
