//! Writes that were permitted by a node which did not know the latest users.

use cfgserver_protocol::{Requester, Write, WriteError};
use cfgserver_state::testing::set;

use super::cluster::{TestNode, leader, monitor, three, until_true};

fn users_changed(node: &TestNode) -> u64 {
    node.handle.state().header().users_changed
}

#[tokio::test]
async fn a_write_that_was_permitted_before_users_changed_is_refused_on_every_node() {
    let nodes = three(|_| {}).await;
    let lead = leader(&nodes).await;
    let joe = Write::Command(set("joe", "on"));
    nodes[lead].write(joe).await.unwrap();
    let changed = users_changed(&nodes[lead]);
    for (node, port) in nodes.iter().zip(6379..) {
        until_true("the node knows the user", || users_changed(node) == changed).await;
        let write = |users| {
            let write = Write::Command(monitor(&format!("group-{port}"), port));
            let (users, by) = (Some(users), None);
            node.handle.write_for(write, Requester { users, by })
        };
        let late = write(changed - 1).await;
        assert!(matches!(&late, Err(WriteError::Refused(text)) if text.contains("nothing was done")), "{late:?}");
        assert!(!node.knows(&format!("group-{port}")));
        write(changed).await.unwrap();
    }
    for node in nodes {
        node.kill().await;
    }
}
