//! The cluster-wide on/off/pause setting for planned work.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{DurationMs, Timestamp};

/// Whether the cluster runs planned work: host drains, group moves and settings rollouts. Failovers
/// and repairs do not depend on it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PlannedWorkMode {
    /// No operator has ever switched it on.
    #[default]
    Off,
    On,
    Paused,
    PausedUntil(Timestamp),
}

impl fmt::Display for PlannedWorkMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Off => f.write_str("off"),
            Self::On => f.write_str("on"),
            Self::Paused => f.write_str("paused"),
            Self::PausedUntil(end) => {
                let (date, time) = end.date_and_time();
                write!(f, "paused until {date} {time} UTC")
            }
        }
    }
}

impl PlannedWorkMode {
    /// The message for work that waits because maintenance was never enabled.
    pub const DISABLED: &'static str = "maintenance is disabled. Enable it with: cfgserver maintenance resume";
    /// The message for work that waits because maintenance is paused.
    pub const PAUSED: &'static str = "maintenance is paused. Resume it with: cfgserver maintenance resume";

    /// Whether planned work may run at `now`. Takes wall-clock time, because operators specify the
    /// end of a pause that way.
    pub fn is_enabled(self, now: Timestamp) -> bool {
        self.at(now) == Self::On
    }

    /// Returns the mode in effect at `now`: `On` once a timed pause has expired.
    #[must_use]
    pub fn at(self, now: Timestamp) -> Self {
        match self {
            Self::PausedUntil(end) if end <= now => Self::On,
            other => other,
        }
    }

    /// Returns why maintenance must wait at `now`, and what to type. `None` if it may run.
    pub fn blocker(self, now: Timestamp) -> Option<&'static str> {
        match self.at(now) {
            Self::On => None,
            Self::Off => Some(Self::DISABLED),
            Self::Paused | Self::PausedUntil(_) => Some(Self::PAUSED),
        }
    }

    /// Returns a pause that starts at `now` and lasts `ms`, or indefinitely if `ms` is `None`.
    pub fn paused_for(ms: Option<DurationMs>, now: Timestamp) -> Self {
        match ms {
            Some(ms) => Self::PausedUntil(Timestamp(now.0.saturating_add(ms))),
            None => Self::Paused,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_ends_by_itself_only_if_it_has_an_end() {
        let now = Timestamp(1_000);
        let pause = PlannedWorkMode::paused_for(Some(500), now);
        assert!(!pause.is_enabled(Timestamp(1_499)) && pause.is_enabled(Timestamp(1_500)));
        assert!(!PlannedWorkMode::paused_for(None, now).is_enabled(Timestamp(u64::MAX)));
        assert!(!PlannedWorkMode::default().is_enabled(Timestamp(u64::MAX)));
        assert!(PlannedWorkMode::On.is_enabled(Timestamp(0)));
    }
}
