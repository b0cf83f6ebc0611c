//! The size of the batches in which the leader scans and deletes keys.

use cfgserver_model::DurationMs;

/// Keeps each command short enough for the clients, which wait while Redis executes it. A busy instance answers later, and so gets
/// smaller batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyPace {
    keys: u64,
}

const KEYS_MIN: u64 = 100;
const KEYS_MAX: u64 = 2_000;
/// A batch grows after a command that took at most this long, and shrinks after one that took longer than [`SLOW_MS`].
const QUICK_MS: DurationMs = 2;
const SLOW_MS: DurationMs = 4;
const REST_MS_MAX: DurationMs = 100;
/// A quarter of the buffer that Redis allows a replica for long.
const LAG_BYTES_MAX: u64 = 16 << 20;

impl Default for KeyPace {
    fn default() -> Self {
        Self { keys: KEYS_MIN }
    }
}

impl KeyPace {
    /// Returns the number of keys for the next batch.
    pub fn keys(self) -> u64 {
        self.keys
    }

    /// Returns how long deletions rest after each batch while a replica lags by so much. At full speed they could overflow its buffer on
    /// a slow link, which costs a full resync. They never stop, because the lag may be the clients' own.
    pub fn rest_for_lag(lag_bytes: u64) -> DurationMs {
        if lag_bytes > LAG_BYTES_MAX { REST_MS_MAX } else { 0 }
    }

    /// Adapts to the time of the last batch's longest command, without the network's round trip. Returns how long the instance is
    /// left to its clients before the next batch.
    pub fn adapt(&mut self, busy_ms: DurationMs) -> DurationMs {
        if busy_ms > SLOW_MS {
            self.keys = (self.keys * 2 / 3).max(KEYS_MIN);
            return busy_ms.min(REST_MS_MAX);
        }
        if busy_ms <= QUICK_MS {
            self.keys = (self.keys * 5 / 4).min(KEYS_MAX);
        }
        0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_settle_at_what_the_instance_does_in_a_few_milliseconds() {
        for (keys_per_ms, expected) in [(10_000, 2_000..=2_000), (200, 400..=1_000), (5, 100..=100)] {
            let mut pace = KeyPace::default();
            let rests: Vec<DurationMs> = (0..50).map(|_| pace.adapt(pace.keys() / keys_per_ms)).collect();
            assert!(expected.contains(&pace.keys()), "{keys_per_ms}: {pace:?}");
            assert_eq!(
                rests[49] > 0,
                keys_per_ms == 5,
                "only an instance that is too slow for the smallest batch gets rests"
            );
        }
    }
}
