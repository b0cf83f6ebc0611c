//! Where the primary of a group is to be.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{Address, Timestamp};

/// The place that the primary of a group is to take once. Any switch ends the wish, so that a later failover does not revive it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrimaryWish {
    /// The next primary.
    pub to: Address,
    /// The wish ends unfulfilled at this time.
    pub until: Timestamp,
    /// Why.
    pub reason: Arc<str>,
}
