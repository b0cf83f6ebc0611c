//! Protected mode: whether remote clients need a password to make changes in a cluster that this
//! node bootstrapped.

use std::path::Path;
use std::{fs, io};

use cfgserver_raft::storage::{Meta, Store};
use tracing::info;

use crate::directory_file::put;
use crate::{Founding, Protection, ServeConfig};

/// Marker file in the data directory, present if this node bootstrapped a protected cluster.
const NOTE: &str = "CFGSERVER.protected";

/// Whether the node runs in protected mode. Call it before bootstrapping a cluster: it records the
/// result in the data directory for later starts.
pub(super) fn is_protected(config: &ServeConfig, store: &dyn Store, dir: Option<&Path>) -> io::Result<bool> {
    let dir = match (config.protected, dir) {
        (Protection::On, _) => return Ok(true),
        (Protection::Off, _) | (_, None) => return Ok(false),
        (Protection::OfNewCluster, Some(dir)) => dir,
    };
    let is_noted = dir.join(NOTE).try_exists()?;
    let has_cluster = store.last()?.is_some() || store.get(Meta::Applied)?.is_some();
    // An earlier start may have tried to found one.
    let is_wanted = match config.founding {
        _ if has_cluster => is_noted,
        Founding::Alone | Founding::Peers(_) => true,
        Founding::Join(_) => false,
    };
    match (is_noted, is_wanted) {
        (false, true) => {
            put(dir, NOTE, &true)?;
            info!(target: "cfgserver::app", "new cluster: clients on other machines can only read until they log in");
        }
        (true, false) => fs::remove_file(dir.join(NOTE))?,
        _ => {}
    }
    Ok(is_wanted)
}
