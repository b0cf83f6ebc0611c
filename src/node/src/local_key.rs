//! Writes the key with which root and the node's user are administrators without a password.

use std::io;
use std::path::Path;

use cfgserver_io::random;
use cfgserver_model::access::LocalKey;

use crate::directory_file::put;

/// A node's key, and the directory in which clients find it.
pub(crate) struct StoredLocalKey {
    pub(crate) dir: String,
    pub(crate) key: LocalKey,
}

impl StoredLocalKey {
    /// Replaces the key of the previous start.
    pub(crate) fn create(dir: &Path) -> io::Result<Self> {
        let key = LocalKey(random::hex::<32>()?);
        put(dir, LocalKey::FILE, &key.0)?;
        let dir = std::path::absolute(dir)?.to_string_lossy().into_owned();
        Ok(Self { dir, key })
    }
}
