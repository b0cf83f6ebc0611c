//! Quarantine reasons. A quarantined member is reported, and never made to replicate.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::RedisCluster;

/// The reason for a quarantine, with the message for operators. Only the message is stored, as in every release.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Arc<str>", into = "Arc<str>")]
pub struct Quarantine {
    pub kind: QuarantineKind,
    message: Arc<str>,
}

/// The categories of quarantine that decisions distinguish.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QuarantineKind {
    /// The instance is a node of a Redis Cluster.
    ClusterNode,
    /// The instance has keys that were never the group's. A restart or a save hides the evidence, so this reason persists until the
    /// instance follows the group or is empty.
    ForeignKeys,
    /// The instance had keys, and the files of no member. This reason persists while the instance is empty, as a queue is now and then.
    ForeignFiles,
    /// The instance is a member that has restarted with more than its group has.
    MoreData,
    /// A reason that is derived again from each INFO.
    Other,
}

impl Quarantine {
    /// The start of a message of [`QuarantineKind::ForeignKeys`]. Part of the storage format.
    pub const FOREIGN_KEYS: &str = "has keys that this group never had";
    /// The same, if the owner of the keys is known. They stay foreign after that group is removed.
    pub const DATA_OF_GROUP: &str = "its data belongs to group";
    /// The start of a message of [`QuarantineKind::ForeignFiles`]. Part of the storage format.
    pub const FOREIGN_FILES: &str = "has keys, and neither the configuration file nor the folder of any member";
    /// The start of a message of [`QuarantineKind::MoreData`]. Part of the storage format.
    pub const MORE_DATA: &str = "has restarted with more than its group has";
}

/// Decodes a message, stored or new.
impl From<Arc<str>> for Quarantine {
    fn from(message: Arc<str>) -> Self {
        let kind = if message.starts_with(Self::FOREIGN_KEYS) || message.starts_with(Self::DATA_OF_GROUP) {
            QuarantineKind::ForeignKeys
        } else if message.starts_with(Self::FOREIGN_FILES) {
            QuarantineKind::ForeignFiles
        } else if message.starts_with(Self::MORE_DATA) {
            QuarantineKind::MoreData
        } else if message.ends_with(RedisCluster::NO_GROUP) {
            QuarantineKind::ClusterNode
        } else {
            QuarantineKind::Other
        };
        Self { kind, message }
    }
}

impl From<&str> for Quarantine {
    fn from(message: &str) -> Self {
        Arc::<str>::from(message).into()
    }
}

impl From<String> for Quarantine {
    fn from(message: String) -> Self {
        Arc::<str>::from(message).into()
    }
}

impl From<Quarantine> for Arc<str> {
    fn from(quarantine: Quarantine) -> Self {
        quarantine.message
    }
}

impl Deref for Quarantine {
    type Target = str;

    fn deref(&self) -> &str {
        &self.message
    }
}

impl fmt::Display for Quarantine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn messages_stored_by_earlier_releases_have_their_kind() {
        let stored = [
            (
                "has keys that this group never had; if it belongs to g, this deletes its keys and adds it".to_owned(),
                QuarantineKind::ForeignKeys,
            ),
            ("its data belongs to group 'other'".to_owned(), QuarantineKind::ForeignKeys),
            (format!("it {}", RedisCluster::NO_GROUP), QuarantineKind::ClusterNode),
            ("its run id belongs to group 'other'".to_owned(), QuarantineKind::Other),
        ];
        for (message, kind) in stored {
            let json = serde_json::to_string(&message).unwrap();
            let quarantine: Quarantine = serde_json::from_str(&json).unwrap();
            assert_eq!(quarantine.kind, kind, "{message}");
            assert_eq!(serde_json::to_string(&quarantine).unwrap(), json);
        }
    }
}
