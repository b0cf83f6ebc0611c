//! A request to move a group's primary.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{Address, Timestamp};

/// A one-time request to move a group's primary to a given instance. Any switch clears it, so that
/// a later failover does not revive it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DesiredPrimary {
    /// The instance that should become the primary.
    pub to: Address,
    /// When the request expires if it is still unfulfilled.
    pub until: Timestamp,
    /// Why the move was requested.
    pub reason: Arc<str>,
}
