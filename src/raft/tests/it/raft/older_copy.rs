//! A node that is started on an older copy of its data.

use std::sync::Arc;

use cfgserver_raft::consensus::NodeFailure;
use cfgserver_raft::storage::memory::MemoryStore;
use cfgserver_raft::storage::{MetaKey, Store};

use super::cluster::{TestNode, leader, listen_again, three, until_true};

/// The disk as it is now.
fn copy(store: &dyn Store) -> Arc<dyn Store> {
    let copy = MemoryStore::new();
    let entries = store.read(0, u64::MAX, usize::MAX).unwrap();
    copy.append(entries, Box::new(|done| done.unwrap())).unwrap();
    for key in MetaKey::ALL {
        if let Some(value) = store.get(key).unwrap() {
            copy.put(key, value).unwrap();
        }
    }
    let record = |(key, value)| cfgserver_state::StateRecord { key, value: Some(value) };
    let records: Vec<_> = store.state().unwrap().into_iter().map(record).collect();
    copy.write_state(&records, Vec::new()).unwrap();
    Arc::new(copy)
}

#[tokio::test]
async fn a_node_that_forgot_what_it_acknowledged_ends() {
    let mut nodes = three(|_| {}).await;
    nodes[0].monitor("before", 7000).await;
    let follower = (leader(&nodes).await + 1) % 3;
    until_true("the follower has the group", || nodes[follower].knows("before")).await;
    let older = copy(nodes[follower].plan.store.as_ref());
    for round in 0..5 {
        nodes[follower].monitor(&format!("after-{round}"), 7001 + round).await;
    }
    let node = nodes.remove(follower);
    let address = node.address.clone();
    let mut plan = node.kill().await;
    plan.store = older;
    let node = TestNode::start(plan, listen_again(&address).await).await.unwrap();
    let failure = node.failure().await;
    assert!(matches!(&failure, NodeFailure::Refused(why) if why.contains("older copy")), "{failure}");
    assert!(!node.knows("after-4"), "it took nothing, and so promised nothing");
}
