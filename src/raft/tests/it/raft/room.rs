//! Nodes whose disks have little room.

use std::sync::Arc;

use cfgserver_protocol::{Write, WriteError};
use cfgserver_raft::storage::DiskSpace;
use cfgserver_raft::storage::memory::MemoryStore;

use super::cluster::{Plan, TestNode, formed, leader, monitor, three, until_true};

/// Three nodes, and their disks in the same order.
async fn three_on_disks() -> (Vec<TestNode>, Vec<Arc<MemoryStore>>) {
    let disks: Vec<_> = (0..3).map(|_| Arc::new(MemoryStore::new())).collect();
    let nodes = three(|plan: &mut Plan| plan.store = disks[plan.id as usize - 1].clone()).await;
    (nodes, disks)
}

async fn kill(nodes: Vec<TestNode>) {
    for node in nodes {
        node.kill().await;
    }
}

#[tokio::test]
async fn a_leader_that_is_short_of_room_gives_its_place_to_a_node_that_has_some() {
    let (nodes, disks) = three_on_disks().await;
    let lead = leader(&nodes).await;
    let (short, other) = ((lead + 1) % 3, (lead + 2) % 3);
    disks[short].set_disk_space(DiskSpace::Low);
    disks[lead].set_disk_space(DiskSpace::Low);
    // Taken all the same: by the leader until then, or by the next one.
    nodes[lead].monitor("orders", 6379).await;
    until_true("the node with room leads", || nodes[other].leadership().is_leader).await;
    nodes[lead].monitor("users", 6380).await;
    for node in &nodes {
        until_true("all follow", || node.knows("users")).await;
    }
    kill(nodes).await;
}

#[tokio::test]
async fn without_room_anywhere_clients_change_nothing_and_the_leader_goes_on() {
    let (nodes, disks) = three_on_disks().await;
    let lead = leader(&nodes).await;
    for disk in &disks {
        disk.set_disk_space(DiskSpace::Low);
    }
    let follower = (lead + 1) % 3;
    let refused = loop {
        // The leader first hears of the others that they have no room either.
        match nodes[follower].write(Write::Command(monitor("orders", 6379))).await {
            Err(WriteError::Refused(reason)) => break reason,
            other => assert!(matches!(other, Ok(_) | Err(WriteError::NoLeader)), "{other:?}"),
        }
    };
    assert!(refused.contains("almost full"), "{refused}");
    let lead = leader(&nodes).await;
    // What the leader itself decides, as in a failover, is committed.
    nodes[lead].handle.propose(monitor("its-own", 6381)).await.unwrap();
    for disk in &disks {
        disk.set_disk_space(DiskSpace::Enough);
    }
    nodes[follower].monitor("users", 6380).await;
    kill(nodes).await;
}

#[tokio::test]
async fn a_follower_on_a_full_disk_answers_and_catches_up_when_there_is_room() {
    let (nodes, disks) = three_on_disks().await;
    let lead = leader(&nodes).await;
    let (full, other) = ((lead + 1) % 3, (lead + 2) % 3);
    nodes[lead].monitor("before", 6378).await;
    until_true("all know it", || nodes[full].knows("before")).await;
    disks[full].set_disk_space(DiskSpace::Full);
    for round in 0..20_u16 {
        nodes[lead].monitor(&format!("group-{round}"), 7000 + round).await;
    }
    until_true("the others go on", || nodes[other].knows("group-19")).await;
    assert!(!nodes[full].knows("group-0"), "it writes nothing");
    assert!(nodes[full].status().ready && nodes[full].knows("before"));
    assert!(nodes[lead].leadership().is_leader, "it still votes for the leader");
    disks[full].set_disk_space(DiskSpace::Enough);
    until_true("it has caught up", || nodes[full].knows("group-19")).await;
    formed(&nodes).await;
    kill(nodes).await;
}

#[tokio::test]
async fn a_disk_that_is_full_now_and_then_harms_no_leader() {
    let (nodes, disks) = three_on_disks().await;
    let lead = leader(&nodes).await;
    let full = (lead + 1) % 3;
    let rooms = async {
        loop {
            for room in [DiskSpace::Full, DiskSpace::Enough] {
                disks[full].set_disk_space(room);
                tokio::time::sleep(std::time::Duration::from_millis(7)).await;
            }
        }
    };
    let writers = &nodes;
    let writes = futures_util::future::join_all((0..8_u16).map(|client| async move {
        for round in 0..60 {
            let number = client * 60 + round;
            writers[lead].monitor(&format!("group-{number}"), 7000 + number).await;
        }
    }));
    tokio::select! {
        () = rooms => {}
        _ = writes => {}
        failure = nodes[lead].handle.failed() => panic!("{failure}"),
    }
    disks[full].set_disk_space(DiskSpace::Enough);
    until_true("it has caught up", || nodes[full].knows("group-479")).await;
    assert!(nodes[lead].leadership().is_leader);
    kill(nodes).await;
}
