//! Operator overrides of whether a replica serves reads.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{Timestamp, is_default};

/// Set by `CFG READS group address on|off`; takes precedence over the leader's own assessment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadOverride {
    /// Whether the replica may serve reads.
    pub serves: bool,
    /// Wall-clock expiry time; `None` means until it is revoked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until: Option<Timestamp>,
    /// Free-text reason for the override.
    #[serde(default, skip_serializing_if = "is_default")]
    pub reason: Arc<str>,
}

impl ReadOverride {
    pub fn is_active(&self, now: Timestamp) -> bool {
        self.until.is_none_or(|until| now < until)
    }
}
