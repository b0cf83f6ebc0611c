//! Derives a node's part in protected mode from its options and its data directory.

use std::path::Path;
use std::{fs, io};

use cfgserver_model::{NodeProtection, ProtectionWish};
use cfgserver_raft::storage::{MetaKey, Store};
use tracing::info;

use crate::ServeConfig;
use crate::directory_file::put;

/// Marker file in the data directory, present if this node bootstrapped a protected cluster. Versions before 0.6.0
/// record protection only here.
const MARKER_FILE: &str = "CFGSERVER.protected";

/// Call this before bootstrapping a cluster: it records the result in the data directory for later starts.
pub(super) fn of_node(
    config: &ServeConfig,
    is_added: bool,
    store: &dyn Store,
    dir: Option<&Path>,
) -> io::Result<NodeProtection> {
    let has_cluster = store.last()?.is_some() || store.get(MetaKey::Applied)?.is_some();
    let bootstraps = !has_cluster && !is_added;
    let is_marked = match dir.filter(|_| config.protect_new_cluster) {
        Some(dir) if has_cluster => dir.join(MARKER_FILE).try_exists()?,
        Some(dir) => mark(dir, bootstraps && config.protected.is_none())?,
        None => false,
    };
    let wish = match config.protected {
        Some(true) if bootstraps => ProtectionWish::ProtectIfUnanimous,
        Some(true) | None if is_marked => ProtectionWish::Protect,
        _ => ProtectionWish::None,
    };
    Ok(NodeProtection { explicit: config.protected, wish })
}

/// Writes the marker, or removes that of an earlier attempt to bootstrap. Returns `is_wanted`.
fn mark(dir: &Path, is_wanted: bool) -> io::Result<bool> {
    match (dir.join(MARKER_FILE).try_exists()?, is_wanted) {
        (false, true) => {
            put(dir, MARKER_FILE, &true)?;
            info!(target: "cfgserver::app", "new cluster: remote clients are read-only until they authenticate");
        }
        (true, false) => fs::remove_file(dir.join(MARKER_FILE))?,
        _ => {}
    }
    Ok(is_wanted)
}
