//! Decides from the rounds of a merge whether its source can be paused. Each round copies the keys that changed during the one before,
//! and so rehearses the pause.

use bytes::Bytes;
use cfgserver_model::text::{data_size, format_duration, quoted_bytes, shell};
use cfgserver_model::{DurationMs, GroupName};

/// After rounds of so long in all that are neither short nor shorter than the best one, the merge rests.
const FRUITLESS_MS_MAX: DurationMs = 1_000;
/// A rest lasts at least so many times as long as those rounds, each of which may have kept clients waiting.
const REST_FACTOR: u64 = 10;
const REST_MS_MAX: DurationMs = 60_000;

/// What one round has copied.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Round {
    pub took_ms: DurationMs,
    /// The part of that time in which the round waited for the target's replicas.
    pub replicas_ms: DurationMs,
    /// Why a replica of the target may lack keys of this round.
    pub lagging_replica: Option<String>,
    /// The time in which the keys were changed.
    pub covers_ms: DurationMs,
    pub keys: u64,
    /// How many of the keys are streams that were copied only because a consumer of some stream has been active.
    pub idle_streams: u64,
    pub bytes: u64,
    pub largest_key: Bytes,
    pub largest_bytes: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RoundVerdict {
    /// The next round should fit into the pause.
    Close,
    Repeat,
    /// More rounds would only load the instances.
    Rest,
}

/// The history of a merge's rounds.
#[derive(Debug, Default)]
pub struct Convergence {
    best_ms: Option<DurationMs>,
    fruitless_ms: DurationMs,
    rest_ms: DurationMs,
}

impl Convergence {
    pub fn judge(&mut self, round: &Round, max_pause_ms: DurationMs) -> RoundVerdict {
        if round.took_ms <= max_pause_ms / 2 {
            *self = Self { rest_ms: self.rest_ms, ..Self::default() };
            return RoundVerdict::Close;
        }
        if self.best_ms.is_none_or(|best_ms| round.took_ms * 5 < best_ms * 4) {
            self.best_ms = Some(round.took_ms);
        } else {
            self.fruitless_ms += round.took_ms;
        }
        if self.fruitless_ms < FRUITLESS_MS_MAX { RoundVerdict::Repeat } else { RoundVerdict::Rest }
    }

    /// Begins a rest, and returns its length, which doubles each time.
    pub fn rest(&mut self) -> DurationMs {
        let rest_ms = (2 * self.rest_ms).max(REST_FACTOR * self.fruitless_ms).clamp(2 * FRUITLESS_MS_MAX, REST_MS_MAX);
        *self = Self { rest_ms, ..Self::default() };
        self.rest_ms
    }
}

impl Round {
    /// Says what makes this round too long for the pause.
    pub fn obstacle(&self, source: &GroupName, max_pause_ms: DurationMs) -> String {
        let cause = if let Some(why) = &self.lagging_replica {
            why.clone()
        } else if 2 * self.replicas_ms > self.took_ms && self.bytes < 1 << 20 {
            "the replicas of the target are slow to follow".to_owned()
        } else if 2 * self.idle_streams > self.keys {
            format!(
                "Redis does not report which of its {} streams the active consumer groups change",
                self.idle_streams
            )
        } else if 2 * self.largest_bytes > self.bytes {
            format!("key {} has {} and keeps changing", quoted_bytes(&self.largest_key), data_size(self.largest_bytes))
        } else {
            format!(
                "clients change {} keys a second",
                self.keys.saturating_sub(self.idle_streams) * 1_000 / self.covers_ms.max(1)
            )
        };
        let needed = format!("{}ms", (3 * self.took_ms).max(2 * max_pause_ms).next_multiple_of(100));
        format!(
            "{source} keeps serving, because {cause}: copying the changes takes {}, and writes may be paused for {}. Wait for a quieter \
             time, or apply the file again with {}",
            format_duration(self.took_ms),
            format_duration(max_pause_ms),
            shell::option("--max-pause", needed)
        )
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn verdicts(times: impl IntoIterator<Item = DurationMs>) -> Vec<RoundVerdict> {
        let mut convergence = Convergence::default();
        times.into_iter().map(|took_ms| convergence.judge(&Round { took_ms, ..Round::default() }, 100)).collect()
    }

    #[test]
    fn rounds_repeat_while_they_shrink_and_close_at_half_the_pause() {
        use RoundVerdict::{Close, Repeat, Rest};
        assert_eq!(verdicts([4_000, 900, 51, 50]), [Repeat, Repeat, Repeat, Close]);
        assert!(!verdicts((0..30).map(|round| 1 << (40 - round))).contains(&Rest));
        assert_eq!(verdicts([700; 3]), [Repeat, Repeat, Rest]);
    }

    #[test]
    fn the_obstacle_is_the_key_or_the_rate() {
        let source = GroupName::new("b").unwrap();
        let largest_key = Bytes::from_static(b"rank\n");
        let round = Round {
            took_ms: 300,
            covers_ms: 300,
            keys: 9_000,
            bytes: 4 << 20,
            largest_key,
            largest_bytes: 3 << 20,
            ..Round::default()
        };
        let text = round.obstacle(&source, 100);
        assert!(text.contains("key \"rank\\n\" has 3") && text.ends_with("--max-pause 900ms"), "{text}");
        let text = Round { idle_streams: 8_000, ..round.clone() }.obstacle(&source, 100);
        assert!(text.contains("which of its 8000 streams"), "{text}");
        let text = Round { bytes: 9 << 20, ..round }.obstacle(&source, 100);
        assert!(text.contains("clients change 30000 keys a second"), "{text}");
    }
}
