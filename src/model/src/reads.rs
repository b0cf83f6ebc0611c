//! What an operator has decided about the reads of a replica.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{Timestamp, is_default};

/// `CFG READS group address on|off`: holds instead of what the leader finds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadOverride {
    /// Whether the replica may serve reads.
    pub serves: bool,
    /// Until when this holds, by the wall clock; `None`: until it is taken back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until: Option<Timestamp>,
    /// Why, for people.
    #[serde(default, skip_serializing_if = "is_default")]
    pub reason: Arc<str>,
}

impl ReadOverride {
    pub fn holds(&self, now: Timestamp) -> bool {
        self.until.is_none_or(|until| now < until)
    }
}
