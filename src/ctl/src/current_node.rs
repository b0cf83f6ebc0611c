//! Finds a node whose state is up to date. One that is cut off from the leader still answers, but may have missed a failover.

use anyhow::bail;
use cfgserver_api::status::SnapshotOrigin;
use cfgserver_client::ask::{CALL_TIMEOUT, NodeClient};
use cfgserver_client::login::ClusterClient;
use cfgserver_model::HostPort;
use cfgserver_model::resp::{Reply, info_fields};

/// Connects to the first node that is in contact with a leader. Returns `None` if nodes answer, but none of them is.
pub(crate) async fn current_node(nodes: &ClusterClient) -> anyhow::Result<Option<NodeClient>> {
    let mut faults = Vec::new();
    for place in &nodes.addresses {
        match if_current(nodes, place).await {
            Ok(Some(node)) => return Ok(Some(node)),
            Ok(None) => {}
            Err(fault) => faults.push(format!("the node at {place}: {fault:#}")),
        }
    }
    if faults.len() == nodes.addresses.len() {
        bail!("{}", faults.join("; "));
    }
    Ok(None)
}

async fn if_current(nodes: &ClusterClient, place: &HostPort) -> anyhow::Result<Option<NodeClient>> {
    let mut node = NodeClient::connect_to(nodes, place).await?;
    let Ok(Reply::Bulk(info)) = node.query(&["INFO", "raft"], CALL_TIMEOUT).await? else {
        bail!("unexpected reply to INFO");
    };
    let mut origin = SnapshotOrigin::default();
    for (name, value) in info_fields(&info) {
        match name {
            "raft_leader" => origin.leader = value.parse().ok().filter(|id| *id != 0),
            "raft_contact_ms" => origin.contact_ms = value.parse().ok(),
            _ => {}
        }
    }
    Ok(if origin.is_current() { Some(node) } else { None })
}
