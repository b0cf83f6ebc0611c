//! Nodes that may open few files, or none any more.

use std::net::TcpStream;
use std::time::Duration;

use cfgserver_test_support::{Cluster, Group, Lab, Node, NodeOptions, SOON, Value, holds_for, wait_until};

const REFUSED: &str = "ERR max number of clients reached";

#[test]
fn idle_clients_leave_descriptors_to_the_database_and_to_instances() {
    const ALLOWED: u64 = 300;
    const FOR_TABLES: u64 = 48;
    let Some(world) = Lab::open() else { return };
    let mut node = Node::new(&world, NodeOptions { id: 1, port: world.port(), words: Vec::new() });
    node.limit_open_files(ALLOWED);
    node.start();
    node.wait_ready();
    let mut operator = node.client();
    wait_until("the limit follows from what there is", SOON, || {
        let count: u64 = node.info("maxclients").parse().unwrap_or(0);
        (50..ALLOWED - FOR_TABLES).contains(&count)
    });
    node.wait_logged("open file limit is too low");
    let idle: Vec<TcpStream> = (0..2 * ALLOWED).map(|_| node.client().stream()).collect();
    // Its first request is read, and answered.
    let refused = node.call(&["CLIENT", "ID"]);
    assert_eq!(refused.text(), REFUSED);
    // An instance that is added now is watched all the same.
    let group = Group::start(&world, "alpha", 1);
    let port = group.members[0].port.to_string();
    assert!(operator.call(&["SENTINEL", "MONITOR", "alpha", "127.0.0.1", &port, "1"]).is_ok());
    wait_until("the group is seen", SOON, || {
        let entry = operator.call(&["SENTINEL", "MASTER", "alpha"]);
        entry.field("flags") == Some("master") && entry.field("num-slaves") == Some("1")
    });
    let free = ALLOWED - node.files_open() as u64;
    assert!(free >= FOR_TABLES, "{free} of {ALLOWED} files are left to the database");
    drop(idle);
}

#[test]
fn nodes_that_cannot_open_a_socket_do_not_take_a_primary_for_dead() {
    /// Below every descriptor that is free.
    const NONE: u64 = 1;
    let Some(world) = Lab::open() else { return };
    let mut cluster = Cluster::start(&world, 3);
    let group = Group::start(&world, "alpha", 1);
    cluster.monitor(&group, 1_000);
    cluster.wait_healthy(&group);
    let mut clients: Vec<_> = cluster.nodes.iter().map(Node::client).collect();
    clients.iter_mut().for_each(|client| _ = client.call(&["PING"]));
    let before: Vec<u64> = cluster.nodes.iter().map(|node| node.set_open_files(NONE)).collect();
    // Again and again: a node asks for more when the state changes, which the last change may still do.
    let cut_off = || {
        cluster.nodes.iter().for_each(|node| _ = node.set_open_files(NONE));
        group.members[0].call(&["CLIENT", "KILL", "TYPE", "normal"]);
    };
    let mut entries = || -> Vec<Value> {
        let asked = clients.iter_mut();
        asked.map(|client| client.call(&["SENTINEL", "MASTER", "alpha"])).collect()
    };
    wait_until("the nodes say why they do not see it", SOON, || {
        cut_off();
        entries().iter().all(|entry| {
            let error = entry.field("last-error").unwrap_or_default();
            error.starts_with("this node cannot open a connection")
        })
    });
    holds_for("it is not taken for dead", Duration::from_secs(3), || {
        cut_off();
        entries().iter().all(|entry| entry.field("flags").is_some_and(|flags| !flags.contains("down")))
    });
    for (node, limit) in cluster.nodes.iter().zip(before) {
        node.set_open_files(limit);
    }
    cluster.wait_healthy(&group);
    cluster.wait_primary("alpha", group.members[0].port);
}
