//! The round trip between nodes, to which all times between them belong.
//!
//! What does not live here: the times themselves, which are written for [`RoundTrip::USUAL_MS`] where they are used.

use std::time::Duration;

/// The longest round trip between two nodes that costs no leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RoundTrip {
    ms: u64,
}

impl RoundTrip {
    /// What every node bears. Nodes that do not say another one have this.
    pub const USUAL_MS: u64 = 200;

    /// A round trip of `ms`; never less than the usual one.
    pub fn from_ms(ms: u64) -> Self {
        Self {
            ms: ms.max(Self::USUAL_MS),
        }
    }

    pub fn ms(self) -> u64 {
        self.ms
    }

    /// What a time of `ms` milliseconds, right for the usual round trip, is with this one.
    pub fn stretch_ms(self, ms: u64) -> u64 {
        ms * self.ms / Self::USUAL_MS
    }

    /// The same for a duration.
    pub fn stretch(self, usual: Duration) -> Duration {
        Duration::from_millis(self.stretch_ms(usual.as_millis() as u64))
    }
}

impl Default for RoundTrip {
    fn default() -> Self {
        Self { ms: Self::USUAL_MS }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_grow_with_the_round_trip_and_never_shrink() {
        let stretched = [0, 200, 300, 800].map(|ms| RoundTrip::from_ms(ms).stretch_ms(550));
        assert_eq!(stretched, [550, 550, 825, 2_200]);
        assert_eq!(
            RoundTrip::from_ms(400).stretch(Duration::from_secs(1)),
            Duration::from_secs(2)
        );
    }
}
