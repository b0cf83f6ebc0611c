//! `cfgserver node prepare`: gives a new node its id in its data directory, so that all hosts can keep the same configuration.

use std::path::PathBuf;

use cfgserver_client::terminal::say;
use cfgserver_io::random;
use cfgserver_model::NodeId;
use cfgserver_raft::consensus;
use cfgserver_raft::storage::RocksStore;
use clap::Args;

use crate::recovery::owner::OwnershipGuard;
use crate::{BoundedInt, EXIT_OK};

#[derive(Debug, Args)]
pub(super) struct PrepareArgs {
    /// Id of the new node, as node add or node replace has printed it
    #[arg(long, value_name = "ID")]
    id: BoundedInt<1, { i64::MAX as u64 }>,
    /// Data directory of the new node; must be empty or not exist
    #[arg(long, value_name = "FOLDER")]
    data_dir: PathBuf,
}

impl PrepareArgs {
    pub(super) fn run(&self) -> anyhow::Result<u8> {
        let id: NodeId = self.id.get();
        let incarnation = random::hex::<16>()?;
        let _owner = OwnershipGuard(&self.data_dir);
        RocksStore::create(&self.data_dir, &incarnation, |store| {
            consensus::prepare_to_join(store, id, incarnation.clone())
        })?;
        say(&format!(
            "Prepared {} for node {id}. Once started, the node waits to be added.\n",
            self.data_dir.display()
        ));
        Ok(EXIT_OK)
    }
}
