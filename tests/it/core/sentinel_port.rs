//! `sentinel-listen`: when a node takes the port of a Sentinel, and when it leaves it alone.

use std::fs;
use std::net::TcpListener;
use std::time::Duration;

use cfgserver_test_support::{Client, Cluster, Lab, Node, SOON, holds_for, wait_until};

/// Longer than the node waits for a free port, also on a slow machine.
const TAKEOVER: Duration = Duration::from_secs(30);
/// Most of the time that the node waits.
const WAITING: Duration = Duration::from_secs(6);

/// Stands in for a Sentinel: like Redis, the standard library listens with SO_REUSEADDR.
fn sentinel(port: u16) -> TcpListener {
    TcpListener::bind(("127.0.0.1", port)).expect("the node leaves the port alone")
}

fn node_beside(lab: &Lab, port: u16) -> Node {
    let mut cluster = Cluster::prepare(lab, 1);
    cluster.nodes[0].add_words(&["--sentinel-listen", &format!("127.0.0.1:{port}")]);
    cluster.start_all();
    cluster.nodes.remove(0)
}

fn has_port(node: &Node) -> bool {
    node.call(&["INFO", "server"]).info("cfgserver_sentinel_port_taken").unwrap() == "1"
}

fn is_closed(port: u16) -> bool {
    Client::connect(port).is_err()
}

fn restart(node: &mut Node) {
    node.start();
    node.wait_ready();
}

fn await_takeover(node: &Node) {
    let record = node.folder().join("CFGSERVER.sentinel-port");
    wait_until("the node takes the port", TAKEOVER, || has_port(node) && record.exists());
}

#[test]
fn a_sentinel_keeps_its_port_through_restarts_and_loses_it_when_it_stays_down() {
    let lab = Lab::bare();
    let port = lab.port();
    let mut running = sentinel(port);
    let node = node_beside(&lab, port);
    // Together, the two pauses are longer than the node waits.
    for _ in 0..2 {
        drop(running);
        holds_for("nobody listens", WAITING, || is_closed(port));
        running = sentinel(port);
        holds_for("the node waits", Duration::from_secs(1), || !has_port(&node));
    }
    drop(running);
    await_takeover(&node);
    let id = Client::connect(port).unwrap().call(&["SENTINEL", "MYID"]);
    assert_eq!(id.text(), node.call(&["SENTINEL", "MYID"]).text());
    node.wait_logged("took the port of sentinel-listen");
}

#[test]
fn a_restarted_node_takes_the_port_at_once_unless_a_sentinel_has_had_it_since() {
    let lab = Lab::bare();
    let port = lab.port();
    let mut node = node_beside(&lab, port);
    await_takeover(&node);
    let waits = |node: &Node| node.log_text().matches("waiting until the port of sentinel-listen").count();
    node.kill();
    restart(&mut node);
    wait_until("the node has the port again", SOON, || has_port(&node));
    assert_eq!(waits(&node), 1);

    node.terminate();
    let running = sentinel(port);
    restart(&mut node);
    wait_until("the node has noticed the Sentinel", SOON, || waits(&node) == 2);
    node.terminate();
    drop(running);
    restart(&mut node);
    holds_for("the node waits again", Duration::from_secs(2), || is_closed(port));
}

#[test]
fn after_a_reboot_an_enabled_sentinel_gets_its_port() {
    let lab = Lab::bare();
    let port = lab.port();
    let mut node = node_beside(&lab, port);
    await_takeover(&node);
    node.terminate();
    let earlier_boot = format!(r#"{{"address":"127.0.0.1:{port}","boot_s":1}}"#);
    fs::write(node.folder().join("CFGSERVER.sentinel-port"), earlier_boot).unwrap();
    restart(&mut node);
    holds_for("the node waits", Duration::from_secs(2), || is_closed(port));
    drop(sentinel(port));
}
