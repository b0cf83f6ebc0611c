//! The configured round-trip time between nodes, by which all peer timeouts are scaled.
//!
//! The timeouts are defined where they are used, with values for [`RoundTrip::DEFAULT_MS`].

use std::time::Duration;

/// The maximum round-trip time between nodes at which leadership stays stable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RoundTrip {
    ms: u64,
}

impl RoundTrip {
    /// The default and minimum round-trip time. Assumed for nodes that report none.
    pub const DEFAULT_MS: u64 = 200;

    /// Creates a round-trip time of `ms`, raised to the default if it is lower.
    pub fn from_ms(ms: u64) -> Self {
        Self { ms: ms.max(Self::DEFAULT_MS) }
    }

    pub fn ms(self) -> u64 {
        self.ms
    }

    /// Scales a time in milliseconds from the default round trip to this one.
    pub fn scale_ms(self, ms: u64) -> u64 {
        ms * self.ms / Self::DEFAULT_MS
    }

    /// Scales a duration from the default round trip to this one.
    pub fn scale(self, usual: Duration) -> Duration {
        Duration::from_millis(self.scale_ms(usual.as_millis() as u64))
    }
}

impl Default for RoundTrip {
    fn default() -> Self {
        Self { ms: Self::DEFAULT_MS }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_grow_with_the_round_trip_and_never_shrink() {
        let stretched = [0, 200, 300, 800].map(|ms| RoundTrip::from_ms(ms).scale_ms(550));
        assert_eq!(stretched, [550, 550, 825, 2_200]);
        assert_eq!(RoundTrip::from_ms(400).scale(Duration::from_secs(1)), Duration::from_secs(2));
    }
}
