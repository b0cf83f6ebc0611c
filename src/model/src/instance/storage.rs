//! An instance's files, its persistence state, and the data that its process loaded at startup.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::resp::Reply;
use crate::text::truncate;
use crate::{InstanceInfo, Sighting};

/// Where an instance has its configuration and its data. The paths outlast a restart that erases every replication id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InstanceFiles {
    /// `None` if the process was started without a configuration file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub config_file: Option<Arc<str>>,
    pub dir: Arc<str>,
}

/// The reply of a process to `CONFIG GET dir`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum DataDir {
    /// The command is denied, or the server has no such setting.
    #[default]
    Unknown,
    /// The process is new, and has not replied yet.
    Pending,
    Known(Arc<str>),
}

impl DataDir {
    /// Maximum length of a path; longer ones are truncated.
    const BYTES_MAX: usize = 255;

    pub fn from_reply(reply: &Reply) -> Self {
        match reply.value("dir").and_then(Reply::as_text) {
            Some(dir) if !dir.is_empty() => Self::Known(truncate(dir, Self::BYTES_MAX).into()),
            _ => Self::Unknown,
        }
    }
}

impl InstanceFiles {
    /// Returns the files of a process, if its folder is known.
    pub fn of(info: &InstanceInfo, dir: &DataDir) -> Option<Self> {
        let DataDir::Known(dir) = dir else { return None };
        Some(Self { config_file: info.config_file.clone(), dir: dir.clone() })
    }

    /// Whether both have the same folder, or the same configuration file.
    pub fn overlaps(&self, other: &Self) -> bool {
        self.dir == other.dir || self.config_file.is_some() && self.config_file == other.config_file
    }
}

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
    /// The process is loading, or has loaded or rewritten the file.
    InUse,
}

/// The state of a process's snapshots.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Snapshots {
    /// `rdb_last_save_time`.
    pub saved_at_s: u64,
    /// `rdb_bgsave_in_progress:1`.
    pub is_saving: bool,
}

impl InstanceInfo {
    /// Whether the instance may evict any of its keys, so that no client relies on them. Without keys, only the policy can show that.
    pub fn is_cache(&self) -> bool {
        let has_safe_keys = self.capacity.evicts_only_volatile && (self.keys == 0 || self.has_lasting_keys());
        self.memory.evicts && self.memory.limit > 0 && !has_safe_keys
    }

    /// Whether the process is known to have loaded no keys.
    pub fn loaded_nothing(&self) -> bool {
        self.loaded == LoadedKeys::Snapshot(0) || self.aof == AofState::Created
    }

    /// Whether the process has neither keys nor changes, and does not show what it loaded. Redis before 7.0 looks the same after
    /// loading a snapshot whose keys have all expired.
    pub fn is_blank(&self) -> bool {
        let shows_loaded = matches!(self.loaded, LoadedKeys::Snapshot(_)) || self.aof != AofState::Off;
        !shows_loaded && self.keys == 0 && self.unsaved_changes == 0
    }

    /// Whether `CLIENT PAUSE WRITE` may be sent to the process now. Every pause has to ask this.
    pub fn accepts_write_pause(&self) -> bool {
        let may_replay = self.loading && self.aof != AofState::Off;
        self.release.supports_write_pause() && !(may_replay && self.release.crashes_in_paused_replay())
    }

    /// Whether any key has no expiry.
    pub fn has_lasting_keys(&self) -> bool {
        self.lasting_keys() > 0
    }

    /// Returns the number of keys without an expiry.
    pub fn lasting_keys(&self) -> u64 {
        self.keys.saturating_sub(self.volatile_keys)
    }
}

impl Sighting {
    /// Returns the folder of the process in `info`, which may have been read on another connection before the probe saw that process.
    pub fn dir_of(&self, info: &InstanceInfo) -> &DataDir {
        match &self.last_info {
            Some(probed) if probed.run_id == info.run_id => &self.dir,
            _ => &DataDir::Pending,
        }
    }

    /// Returns the history from which the process in `info` has all the data that it started with, if the probe has seen that process.
    pub fn streamed_by(&self, info: &InstanceInfo) -> Option<&Arc<str>> {
        let is_probed =
            self.last_info.as_ref().is_some_and(|probed| (&probed.run_id, probed.role) == (&info.run_id, info.role));
        self.continuity.streamed.as_ref().filter(|_| is_probed)
    }

    /// Whether the instance has neither an append-only file nor save points; `None` if this node does not know.
    pub fn is_ephemeral(&self) -> Option<bool> {
        match self.last_info.as_ref()?.aof {
            AofState::Off => self.has_save_points.map(|saves| !saves),
            AofState::Created | AofState::InUse => Some(false),
        }
    }
}
