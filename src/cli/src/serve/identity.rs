//! Settles a node's id and address: from its data, or else from its options and the network.

use std::io;
use std::net::ToSocketAddrs;
use std::time::Duration;

use anyhow::{Context, bail};
use cfgserver_io::{net, service_manager};
use cfgserver_model::{HostPort, NodeId};
use cfgserver_node::ServeConfig;
use cfgserver_raft::consensus::StoredNode;
use cfgserver_raft::storage::Store;
use tracing::{info, warn};

use crate::Peers;
use crate::check::{ConfigDraft, listen_address, may_listen_at};
use crate::own_entry::{Candidates, Lookup, OwnEntry};

const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// How long a node with data waits for DNS.
const DNS_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) async fn settle(draft: ConfigDraft, store: &dyn Store) -> anyhow::Result<ServeConfig> {
    let Some(stored) = StoredNode::load(store).context("the data directory cannot be read")? else {
        let id = match draft.own_entry()? {
            OwnEntry::Known(id) => id,
            OwnEntry::OneOf(candidates) => await_network(&candidates).await?,
        };
        return draft.of_new_node(id);
    };
    let advertise = address_of(&stored, &draft).await;
    if draft.node_id.is_none() {
        info!(target: "cfgserver::app", node = stored.id, address = %advertise, "node id taken from the data directory");
    }
    // The start refuses a `node-id` that differs from the data.
    Ok(ServeConfig { node_id: draft.node_id.unwrap_or(stored.id), advertise, ..draft.config })
}

/// Returns the address of a node with data. It is the recorded one, unless the options show that the node has moved.
async fn address_of(stored: &StoredNode, draft: &ConfigDraft) -> HostPort {
    if let Some(advertise) = &draft.advertise {
        return advertise.clone();
    }
    if let Some(entry) = entry_in_peers(draft).await {
        return entry;
    }
    let listen = draft.config.listen;
    let recorded: Option<HostPort> = stored.members.get(&stored.id).and_then(|address| address.parse().ok());
    match (recorded, &draft.peers) {
        (Some(recorded), _) if may_listen_at(listen, &recorded) => recorded,
        _ if !listen.ip().is_unspecified() => listen_address(listen),
        (Some(recorded), _) => HostPort { port: listen.port(), ..recorded },
        // A backup was restored on a new host.
        (None, Some(peers)) => match host_towards(peers).await {
            Some(host) => HostPort { host, port: listen.port() },
            None => peers.addresses.get(&stored.id).cloned().unwrap_or_else(|| listen_address(listen)),
        },
        (None, None) => listen_address(listen),
    }
}

/// Returns the entry of `peers` at which this node listens: that of its `node-id`, or else that of this host, under any id.
async fn entry_in_peers(draft: &ConfigDraft) -> Option<HostPort> {
    let peers = draft.peers.as_ref()?;
    let listen = draft.config.listen;
    let of_id = draft.node_id.and_then(|id| peers.addresses.get(&id));
    if let Some(entry) = of_id.filter(|entry| may_listen_at(listen, entry)) {
        return Some(entry.clone());
    }
    let position = match OwnEntry::of_this_host(peers, listen, None).ok()? {
        OwnEntry::Known(position) => position,
        OwnEntry::OneOf(candidates) => match tokio::time::timeout(DNS_TIMEOUT, look_up(&candidates)).await {
            Ok(Ok(Lookup::Found(position))) => position,
            _ => return None,
        },
    };
    peers.addresses.get(&position).cloned()
}

/// Returns the IP address from which this host reaches the peers.
async fn host_towards(peers: &Peers) -> Option<String> {
    let peers: Vec<String> = peers.addresses.values().map(ToString::to_string).collect();
    let search = tokio::task::spawn_blocking(move || {
        let mut addresses = peers.iter().filter_map(|peer| peer.to_socket_addrs().ok()).flatten();
        addresses.find_map(|address| net::source_address(address).ok())
    });
    match tokio::time::timeout(DNS_TIMEOUT, search).await {
        Ok(Ok(Some(ip))) => Some(ip.to_string()),
        _ => None,
    }
}

async fn look_up(candidates: &Candidates) -> anyhow::Result<Lookup> {
    let candidates = candidates.clone();
    Ok(tokio::task::spawn_blocking(move || candidates.look_up()).await?)
}

/// Probably a typo, so the node fails at once. After this kind of error the service is restarted, in case a record in DNS is late.
fn transient_mismatch(candidates: &Candidates) -> io::Error {
    io::Error::new(io::ErrorKind::AddrNotAvailable, candidates.mismatch.clone())
}

async fn await_network(candidates: &Candidates) -> anyhow::Result<NodeId> {
    let mut has_waited = false;
    loop {
        let reason = match look_up(candidates).await? {
            Lookup::Found(id) => return Ok(id),
            Lookup::NoNetwork(reason) => reason,
            Lookup::UnknownName => bail!(transient_mismatch(candidates)),
            Lookup::Missing | Lookup::Ambiguous => bail!("{}", candidates.mismatch),
        };
        if !has_waited {
            warn!(target: "cfgserver::app", %reason, "cannot tell which of the peers is this node yet, waiting for an address and DNS");
            // Like any node of a new cluster, it counts as ready, so that the boot does not wait for it.
            service_manager::notify("READY=1\nSTATUS=Waiting for an address and DNS, to find this host in peers");
        }
        has_waited = true;
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}
