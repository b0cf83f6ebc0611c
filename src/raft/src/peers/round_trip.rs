//! The configured round-trip time between nodes, by which all peer timeouts are scaled.
//!
//! The timeouts are defined where they are used, with values for [`RoundTrip::USUAL_MS`].

use std::time::Duration;

/// The maximum round-trip time between nodes at which leadership stays stable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RoundTrip {
    ms: u64,
}

impl RoundTrip {
    /// The default and minimum round-trip time. Assumed for nodes that report none.
    pub const USUAL_MS: u64 = 200;

    /// Creates a round-trip time of `ms`, raised to the default if it is lower.
    pub fn from_ms(ms: u64) -> Self {
        Self {
            ms: ms.max(Self::USUAL_MS),
        }
    }

    pub fn ms(self) -> u64 {
        self.ms
    }

    /// Scales a time in milliseconds from the default round trip to this one.
    pub fn stretch_ms(self, ms: u64) -> u64 {
        ms * self.ms / Self::USUAL_MS
    }

    /// Scales a duration from the default round trip to this one.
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
