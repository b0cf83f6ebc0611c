//! Overrides of whether a replica serves reads.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{DurationMs, Timestamp, is_default};

const BEFORE_PROMOTION: &str = "about to be promoted";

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
    /// How long reads stay off a replica that is about to be promoted.
    pub const BEFORE_PROMOTION_MS: DurationMs = 15_000;

    /// The override with which the leader moves reads off a replica before it promotes it.
    pub fn before_promotion(now: Timestamp) -> Self {
        let until = Timestamp(now.0.saturating_add(Self::BEFORE_PROMOTION_MS));
        Self { serves: false, until: Some(until), reason: BEFORE_PROMOTION.into() }
    }

    pub fn is_before_promotion(&self) -> bool {
        *self.reason == *BEFORE_PROMOTION
    }

    pub fn is_active(&self, now: Timestamp) -> bool {
        let Some(until) = self.until else { return true };
        // The leader's own override holds for its length on either side of the time at which it was set, because that
        // leader's clock may have been hours ahead.
        let is_far_ahead = until.0.saturating_sub(now.0) > 2 * Self::BEFORE_PROMOTION_MS;
        now < until && !(is_far_ahead && self.is_before_promotion())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_whose_clock_is_ahead_does_not_keep_reads_off_a_replica() {
        let at = |seconds: u64| Timestamp(seconds * 1_000);
        let own = ReadOverride::before_promotion(at(7_200));
        let active = [0, 7_190, 7_200, 7_214, 7_215].map(|seconds| own.is_active(at(seconds)));
        assert_eq!(active, [false, true, true, true, false]);

        let of_an_operator = ReadOverride { reason: "backup".into(), ..own };
        assert!(of_an_operator.is_active(at(0)));
    }
}
