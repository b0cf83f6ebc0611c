//! Protected mode: whether remote clients need a password to make changes in a cluster that this
//! node bootstrapped.

use std::path::Path;
use std::{fs, io};

use cfgserver_raft::storage::{MetaKey, Store};
use tracing::info;

use crate::directory_file::put;
use crate::{BootstrapMode, ProtectedMode, ServeConfig};

/// Marker file in the data directory, present if this node bootstrapped a protected cluster.
const MARKER_FILE: &str = "CFGSERVER.protected";

/// Whether the node runs in protected mode. Call it before bootstrapping a cluster: it records the
/// result in the data directory for later starts.
pub(super) fn is_protected(config: &ServeConfig, store: &dyn Store, dir: Option<&Path>) -> io::Result<bool> {
    let dir = match (config.protected, dir) {
        (ProtectedMode::On, _) => return Ok(true),
        (ProtectedMode::Off, _) | (_, None) => return Ok(false),
        (ProtectedMode::IfBootstrapped, Some(dir)) => dir,
    };
    let is_noted = dir.join(MARKER_FILE).try_exists()?;
    let has_cluster = store.last()?.is_some() || store.get(MetaKey::Applied)?.is_some();
    // An earlier start may have tried to found one.
    let is_wanted = match config.bootstrap {
        _ if has_cluster => is_noted,
        BootstrapMode::SingleNode | BootstrapMode::Peers(_) => true,
        BootstrapMode::Join(_) => false,
    };
    match (is_noted, is_wanted) {
        (false, true) => {
            put(dir, MARKER_FILE, &true)?;
            info!(target: "cfgserver::app", "new cluster: remote clients are read-only until they authenticate");
        }
        (true, false) => fs::remove_file(dir.join(MARKER_FILE))?,
        _ => {}
    }
    Ok(is_wanted)
}
