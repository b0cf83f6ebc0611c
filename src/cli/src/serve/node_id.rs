//! Settles the id of a node whose options do not give it: from its data, or else from the network.

use std::io;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use cfgserver_io::service_manager;
use cfgserver_model::NodeId;
use cfgserver_node::ServeConfig;
use cfgserver_raft::consensus::NodeIdentity;
use cfgserver_raft::storage::Store;
use tracing::{info, warn};

use crate::check::ConfigDraft;
use crate::own_entry::{Candidates, Lookup};

const RETRY_INTERVAL: Duration = Duration::from_millis(500);

pub(super) async fn settle(draft: ConfigDraft, store: &dyn Store) -> anyhow::Result<ServeConfig> {
    let Some(candidates) = &draft.candidates else {
        return Ok(draft.config);
    };
    let Some(identity) = NodeIdentity::load(store).context("the data directory cannot be read")? else {
        let id = await_network(candidates).await?;
        return draft.with_id(id);
    };
    ensure!(
        candidates.entries.contains_key(&identity.node_id),
        "{}",
        candidates.mismatch
    );
    let config = draft.with_id(identity.node_id)?;
    info!(target: "cfgserver::app", node = config.node_id, address = %config.advertise, "node id taken from the data directory");
    Ok(config)
}

async fn await_network(candidates: &Candidates) -> anyhow::Result<NodeId> {
    let mut has_waited = false;
    loop {
        let asked = candidates.clone();
        let reason = match tokio::task::spawn_blocking(move || asked.look_up()).await? {
            Lookup::Found(id) => return Ok(id),
            Lookup::NoNetwork(reason) => reason,
            // Probably a typo, so fail now. With this kind of error the service is restarted, in case a second interface is late.
            Lookup::Missing => bail!(io::Error::new(
                io::ErrorKind::AddrNotAvailable,
                candidates.mismatch.clone()
            )),
            Lookup::Ambiguous => bail!("{}", candidates.mismatch),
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
