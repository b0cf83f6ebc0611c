//! An instance's persistence state, and the data that its process loaded at startup.

use crate::{InstanceInfo, Sighting};

/// Number of keys in the dataset that an instance last loaded, as far as its version reports it.
/// For a primary, these are the keys that it started with.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LoadedKeys {
    /// Not reported, or the instance uses AOF.
    #[default]
    Unknown,
    /// Exactly this many, from its RDB file; 0 also if there was no file
    /// (`rdb_last_load_keys_loaded`, Redis 7.0 and later).
    Snapshot(u64),
    /// At least this many; all other keys may have been written since
    /// (`rdb_changes_since_last_save`).
    AtLeast(u64),
}

/// The state of a process's append-only file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AofState {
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
        self.loaded == LoadedKeys::Snapshot(0) || self.aof == AofState::Created
    }
}

impl Sighting {
    /// Whether the instance has neither an append-only file nor save points; `None` if this node does not know.
    pub fn is_ephemeral(&self) -> Option<bool> {
        match self.last_info.as_ref()?.aof {
            AofState::Off => self.has_save_points.map(|saves| !saves),
            AofState::Created | AofState::InUse => Some(false),
        }
    }
}
