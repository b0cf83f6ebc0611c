//! A node is lost for good; which ones may be removed then.
//! Port 11 of loopback stands for an instance that does not exist: nobody listens there.

use cfgserver_test_support::cluster::set;
use cfgserver_test_support::{Cluster, Lab, Node, NodeOptions, SOON, Value, wait_until};

fn remove(through: &Node, id: u64) -> Value {
    through.call(&["CFG", "NODE", "REMOVE", &id.to_string()])
}

fn members(node: &Node) -> Vec<String> {
    let listed = node.call(&["CFG", "NODES"]);
    let rows = listed.items().iter();
    rows.map(|row| row.field("id").unwrap_or_default().to_owned()).collect()
}

fn quorum_of(node: &Node) -> Option<String> {
    let shown = node.try_call(&["SENTINEL", "MASTER", "alpha"])?;
    shown.field("quorum").map(str::to_owned)
}

/// A write through this node reaches both.
fn writes(through: &Node, other: &Node, quorum: u64) {
    set(&mut through.client(), "alpha", "quorum", quorum);
    for node in [through, other] {
        wait_until("both have the write", SOON, || quorum_of(node) == Some(quorum.to_string()));
    }
}

#[test]
fn a_living_node_stays_until_the_dead_one_is_removed() {
    let world = Lab::bare();
    let mut cluster = Cluster::start(&world, 3);
    let answer = cluster.nodes[0].call(&["SENTINEL", "MONITOR", "alpha", "127.0.0.1", "11", "1"]);
    assert!(answer.is_ok(), "{answer}");
    let dead = cluster.followers()[0];
    let dead_id = cluster.nodes[dead].id;
    cluster.nodes[dead].kill();
    let leader = cluster.leader();
    let other = (0..3).find(|at| *at != dead && *at != leader).unwrap();
    let (leader, other) = (&cluster.nodes[leader], &cluster.nodes[other]);
    let why = format!("cannot be reached: {dead_id};");
    for kept in [other.id, leader.id] {
        let answer = remove(other, kept);
        assert!(answer.is_error() && answer.text().contains(&why), "{answer}");
    }
    assert_eq!((members(leader).len(), members(other).len()), (3, 3));
    writes(leader, other, 2);
    writes(other, leader, 1);

    let answer = remove(other, dead_id);
    assert!(answer.is_ok(), "{answer}");
    for node in [leader, other] {
        wait_until("the dead one is out", SOON, || !members(node).contains(&dead_id.to_string()));
    }
    writes(leader, other, 2);
    writes(other, leader, 1);
}

/// Its `--peers` name the nodes that the cluster was founded with.
#[test]
fn a_node_starts_again_when_all_others_were_replaced_at_their_addresses() {
    let world = Lab::bare();
    let mut cluster = Cluster::start(&world, 3);
    for (place, id) in [(1, 4), (2, 5)] {
        let port = cluster.nodes[place].port;
        cluster.nodes[place].kill();
        let helper = cluster.leader();
        let gone = cluster.nodes[place].id;
        assert!(remove(&cluster.nodes[helper], gone).is_ok());
        let member = format!("127.0.0.1:{}", cluster.nodes[0].port);
        let words = vec!["--join".to_owned(), member];
        let mut new = Node::new(&world, NodeOptions { id, port, words });
        new.start();
        let address = format!("127.0.0.1:{port}");
        wait_until("the new node is added", SOON, || {
            cluster.nodes[0].call(&["CFG", "NODE", "ADD", &id.to_string(), &address]).is_ok()
        });
        new.wait_ready();
        cluster.nodes[place] = new;
    }
    let first = &mut cluster.nodes[0];
    first.terminate();
    first.start();
    first.wait_ready();
    assert_eq!(members(first), ["1", "4", "5"]);
}
