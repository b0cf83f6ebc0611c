//! Asks other nodes whether this one may start. Unreachable nodes do not block it.
//!
//! A new node asks those in `--peers` or `--join`. A node with data asks the members in its log, because its options go stale
//! when nodes are moved or replaced, and any program may answer at their former addresses.

use cfgserver_model::NodeId;
use cfgserver_model::defects::{self, Mutation};
use futures_util::future::{join, join_all};
use tracing::warn;

use super::formation::{NodeData, existing_cluster_conflict, fatal_refusal, probe};
use super::start::{RaftBootstrap, StartError, StartOptions};
use super::stored_node::StoredNode;
use crate::peers::{CallError, HandshakeRefusal, Links};

/// Returns the nodes that the options name.
fn named_nodes(options: &StartOptions) -> Vec<(Option<NodeId>, String)> {
    match &options.bootstrap {
        RaftBootstrap::Alone => Vec::new(),
        RaftBootstrap::Join(address) => vec![(None, address.clone())],
        RaftBootstrap::Peers(peers) => peers.iter().map(|(id, address)| (Some(*id), address.clone())).collect(),
    }
}

pub(super) async fn check_new_node(options: &StartOptions, links: &Links) -> Result<(), StartError> {
    let mut others = named_nodes(options);
    others.retain(|(id, _)| *id != Some(options.node_id));
    let bootstraps = matches!(options.bootstrap, RaftBootstrap::Peers(_));
    // A bootstrapping node counts towards the majority itself: its secret is as likely to be right as any other.
    let count = others.len() + usize::from(bootstraps);
    let questions = others.into_iter().map(|(id, address)| async move {
        let answer = probe(links, id, &address).await;
        (id, address, answer)
    });
    let mut refusals = Vec::new();
    for (id, address, answer) in join_all(questions).await {
        match answer {
            Ok(probed) if bootstraps && links.cluster().is_none() => {
                if let Some(reason) = existing_cluster_conflict(id, &address, &probed) {
                    return Err(StartError::Refused(reason));
                }
            }
            Err(CallError::Refused(refusal)) => refusals.push((address, refusal)),
            Ok(_) | Err(_) => {}
        }
    }
    if defects::is_on(Mutation::EmptyNodeFounds) {
        return Ok(());
    }
    if let Some(reason) = fatal_refusal(&refusals, count, NodeData::Empty) {
        return Err(StartError::Refused(reason));
    }
    log_refusals(&refusals);
    Ok(())
}

/// The nodes that only the options name are asked too: they show an operator that this is the data of another cluster.
pub(super) async fn check_stored_node(
    options: &StartOptions,
    links: &Links,
    stored: &StoredNode,
) -> Result<(), StartError> {
    let members: Vec<_> = stored
        .members
        .iter()
        .filter(|(id, _)| **id != stored.id)
        .map(|(id, address)| (Some(*id), address.clone()))
        .collect();
    let named: Vec<_> = named_nodes(options)
        .into_iter()
        .filter(|(_, address)| *address != options.advertise && members.iter().all(|(_, known)| known != address))
        .map(|(_, address)| (None, address))
        .collect();
    let (by_members, by_named) = join(refusals_of(links, &members), refusals_of(links, &named)).await;

    let mut binding: Vec<_> = by_members.iter().filter(|(_, refusal)| refusal.may_be_from_member()).cloned().collect();
    // The log of a removed node may list no current member. A restored or recovered node is alone, and the nodes that it has
    // left behind have the same cluster id, but no say.
    if !members.is_empty() {
        binding.extend(by_named.iter().filter(|(_, refusal)| refusal.is_removed()).cloned());
    }
    if let Some(reason) = fatal_refusal(&binding, members.len(), NodeData::Present) {
        return Err(StartError::Refused(reason));
    }
    log_refusals(&by_members);
    log_refusals(&by_named);
    Ok(())
}

async fn refusals_of(links: &Links, nodes: &[(Option<NodeId>, String)]) -> Vec<(String, HandshakeRefusal)> {
    let questions = nodes.iter().map(|(id, address)| async move {
        let mut answer = probe(links, *id, address).await;
        if matches!(answer, Err(CallError::Refused(HandshakeRefusal::Node { .. }))) {
            // That member was replaced while this node was down. Its successor knows whether this node was removed.
            answer = probe(links, None, address).await;
        }
        match answer {
            Err(CallError::Refused(refusal)) => Some((address.clone(), refusal)),
            Ok(_) | Err(_) => None,
        }
    });
    join_all(questions).await.into_iter().flatten().collect()
}

fn log_refusals(refusals: &[(String, HandshakeRefusal)]) {
    for (address, refusal) in refusals {
        if matches!(refusal, HandshakeRefusal::Cluster { .. }) {
            warn!(
                target: "cfgserver::raft", %address, %refusal,
                "a peer belongs to another cluster than this node's data directory, and the node stays in the cluster of its data. \
                 To move the node to the peer's cluster, run there: cfgserver node replace ID, or cfgserver node add HOST"
            );
        } else {
            warn!(target: "cfgserver::raft", %address, %refusal, "refused by a peer");
        }
    }
}
