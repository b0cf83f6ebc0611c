//! Settles the id of a node whose options do not give it: from its data, or else from the network.

use std::io;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use cfgserver_io::service_manager;
use cfgserver_model::NodeId;
use cfgserver_node::ServeConfig;
use cfgserver_raft::consensus::NodeIdentity;
use cfgserver_raft::storage::Store;
use tracing::warn;

use crate::check::ConfigDraft;
use crate::own_entry::{Candidates, Lookup};

const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// How long a node with data waits for DNS to confirm its id.
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) async fn settle(draft: ConfigDraft, store: &dyn Store) -> anyhow::Result<ServeConfig> {
    let Some(candidates) = &draft.candidates else {
        return Ok(draft.config);
    };
    let Some(identity) = NodeIdentity::load(store).context("the data directory cannot be read")? else {
        let id = await_network(candidates).await?;
        return draft.with_id(id);
    };
    let node = identity.node_id;
    ensure!(candidates.entries.contains_key(&node), "{}", candidates.mismatch);
    match tokio::time::timeout(CHECK_TIMEOUT, look_up(candidates)).await {
        // The start refuses the data of another node.
        Ok(Ok(Lookup::Found(id))) => return draft.with_id(id),
        Ok(Ok(Lookup::Missing)) if !draft.config.listen.ip().is_unspecified() => bail!(transient_mismatch(candidates)),
        _ => {}
    }
    let config = draft.with_id(node)?;
    warn!(
        target: "cfgserver::app", node, address = %config.advertise,
        "node id taken from the data directory: its address does not lead to this host yet"
    );
    Ok(config)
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
