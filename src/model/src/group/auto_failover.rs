//! The group setting `failover`, which disables automatic failover for maintenance.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{DurationMs, Timestamp};

/// Whether a group's failovers and repairs are automatic. While off, failure detection, votes and
/// events continue, manual failovers still work, and a failover whose candidate is already
/// committed runs to completion.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum AutoFailover {
    #[default]
    On,
    /// Off until an operator switches it on.
    Off,
    OffUntil(Timestamp),
}

impl AutoFailover {
    /// Whether automatic failover is off at `now`. Takes wall-clock time, because operators specify
    /// the end that way.
    pub fn is_off(self, now: Timestamp) -> bool {
        match self {
            Self::On => false,
            Self::Off => true,
            Self::OffUntil(end) => now < end,
        }
    }

    /// Time left until automatic failover is on again; `None` if it is on, or off without an end.
    pub fn remaining_ms(self, now: Timestamp) -> Option<DurationMs> {
        match self {
            Self::OffUntil(end) if now < end => Some(end.0 - now.0),
            _ => None,
        }
    }

    /// The setting in effect at `now`: `On` after the end has passed.
    #[must_use]
    pub fn at(self, now: Timestamp) -> Self {
        if self.is_off(now) { self } else { Self::On }
    }
}

/// As `SENTINEL SET name failover` takes it: `on`, `off`, `until` and a Unix time in seconds.
impl fmt::Display for AutoFailover {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::On => f.write_str("on"),
            Self::Off => f.write_str("off"),
            Self::OffUntil(end) => write!(f, "until {}", end.0.div_ceil(1000)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn automatic_failover_is_on_again_after_the_end() {
        let until = AutoFailover::OffUntil(Timestamp(5_000));
        assert!(until.is_off(Timestamp(4_999)) && !until.is_off(Timestamp(5_000)));
        assert_eq!(until.remaining_ms(Timestamp(4_000)), Some(1_000));
        assert_eq!(until.remaining_ms(Timestamp(5_000)), None);
        assert_eq!(until.at(Timestamp(4_999)), until);
        assert_eq!(until.at(Timestamp(5_000)), AutoFailover::On);
        assert!(AutoFailover::Off.is_off(Timestamp(u64::MAX)) && !AutoFailover::On.is_off(Timestamp(0)));
        assert_eq!(until.to_string(), "until 5");
    }
}
