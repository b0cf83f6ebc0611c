//! What an instance keeps on disk, and what its process found there at startup.

use crate::{InstanceInfo, Sighting};

/// How many keys an instance loaded last, as far as its version shows that. For a master these are the keys that it started with.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Loaded {
    /// Not shown, or the instance has an append-only file.
    #[default]
    Unknown,
    /// This many from its snapshot; 0 also if there was none (`rdb_last_load_keys_loaded`, Redis 7.0 and later).
    Snapshot(u64),
    /// At least this many: all others may be newer (`rdb_changes_since_last_save`).
    AtLeast(u64),
}

/// The append-only file of a process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Aof {
    /// Turned off, or not shown.
    #[default]
    Off,
    /// The process found no file at startup, and has not rewritten it since (`aof_base_size:0`).
    Created,
    /// The process loaded or rewrote the file.
    InUse,
}

impl InstanceInfo {
    /// Whether the process is known to have loaded no keys.
    pub fn loaded_nothing(&self) -> bool {
        self.loaded == Loaded::Snapshot(0) || self.aof == Aof::Created
    }
}

impl Sighting {
    /// Whether the instance has neither an append-only file nor save points; `None` if this node does not know.
    pub fn is_ephemeral(&self) -> Option<bool> {
        match self.facts.as_ref()?.aof {
            Aof::Off => self.has_save_points.map(|saves| !saves),
            Aof::Created | Aof::InUse => Some(false),
        }
    }
}
