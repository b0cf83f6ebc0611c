//! Creates a data directory with initial content, before a node starts on it.
//!
//! A marker file flags the directory until it is complete, so that no node bootstraps an empty
//! cluster there.

use std::path::Path;
use std::{fs, io};

use super::error::OpenError;
use super::marker::{Marker, sync_dir};
use super::{RocksStore, private};

const UNFINISHED: &str = "CFGSERVER.unfinished";

/// Refuses a directory that was never completed.
pub(super) fn check(dir: &Path) -> Result<(), OpenError> {
    if dir.join(UNFINISHED).exists() {
        return Err(OpenError::Unfinished { dir: dir.to_owned() });
    }
    Ok(())
}

impl RocksStore {
    /// Creates a data directory and fills it. Blocks. The directory is complete and durable when this returns.
    pub fn create(dir: &Path, incarnation: &str, fill: impl FnOnce(&Self) -> io::Result<()>) -> Result<(), OpenError> {
        let failed = |error: io::Error| OpenError::from_io(dir, &error);
        check(dir)?;
        if Marker::read(dir)?.is_some() {
            return Err(OpenError::NotEmpty { dir: dir.to_owned() });
        }
        private::make_dir(dir).map_err(failed)?;
        let note = dir.join(UNFINISHED);
        private::make_file(&note)
            .and_then(|file| file.sync_all())
            .map_err(failed)?;
        let filled = Self::open_any(dir, incarnation).and_then(|store| fill(&store).map_err(failed));
        if let Err(fault) = filled {
            if matches!(fault, OpenError::Foreign { .. }) {
                // Nothing was written there.
                _ = fs::remove_file(&note);
            }
            return Err(fault);
        }
        fs::remove_file(&note).and_then(|()| sync_dir(dir)).map_err(failed)
    }
}
