//! What a group records about a member that is out of sync, to judge its files when it returns.

use serde::{Deserialize, Serialize};

use crate::AofSize;

/// What the group kept when it went on without a member. A member that restarts with more is held instead of resynced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cutoff {
    /// The group had all the member's writes, apart from those that were on their way.
    Left {
        /// The member had at most this many keys.
        keys: u64,
        /// The member's last snapshot has at most this many keys; `None` if that is unknown.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        snapshot_keys: Option<u64>,
    },
    /// The group went on with data that may lack writes of the member, and nobody had accepted that.
    GivenUp {
        /// The number of keys that the group went on with; `None` if the member's keys are from another time.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        keys: Option<u64>,
        /// The replication offset of that data; `None` if it showed none.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        offset: Option<u64>,
    },
    /// The same, with so many keys and no offset, but the group is known to lack writes of the member.
    Lacking { keys: u64 },
    /// The same, with so many keys, and the group lacks whatever the member has appended to files of this size.
    Appended { keys: u64, after: AofSize },
}

impl Cutoff {
    /// Returns the cutoff that holds after a later one. The first loss is the one from which a member may have more.
    #[must_use]
    pub fn after(self, earlier: Option<Self>) -> Self {
        match earlier {
            Some(first @ (Self::GivenUp { .. } | Self::Lacking { .. } | Self::Appended { .. })) => first,
            Some(Self::Left { .. }) | None => self,
        }
    }
}
