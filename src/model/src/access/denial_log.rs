//! The log of denied requests behind `ACL LOG`.

use std::collections::VecDeque;

use crate::{DurationMs, Instant};

/// Maximum number of entries, as in Redis.
const ENTRIES_MAX: usize = 128;
/// Number of recent entries searched for a duplicate.
const SEARCHED_MAX: usize = 10;
/// Window within which a duplicate increments the existing entry instead of adding a new one.
const SAME_MS: DurationMs = 60_000;
/// Length at which names and channels are truncated.
const TEXT_BYTES_MAX: usize = 128;

named_enum! {
    /// Why a request was denied. Later variants are more specific: they are only reached once the
    /// earlier ones are ruled out.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
    pub enum DenialReason {
        /// The user may not send this command.
        Command = "command",
        /// The password is wrong, or there is no such user.
        Login = "auth",
        /// The user may not use this channel.
        Channel = "channel",
    }

    /// Returns the name shown by `ACL LOG`.
    pub fn name;
}

/// A request or authentication attempt that the ACL denied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Denial {
    pub reason: DenialReason,
    /// The denied command or channel, or the command with which the client tried to authenticate.
    pub object: String,
    /// The user, or the name under which the client tried to authenticate.
    pub user: String,
    /// The connection's line in `CLIENT LIST`.
    pub client: String,
}

impl Denial {
    /// Creates a denial, truncating `object` and `user` to the stored length.
    pub fn new(reason: DenialReason, object: &[u8], user: &[u8], client: String) -> Self {
        let text = |bytes: &[u8]| String::from_utf8_lossy(&bytes[..bytes.len().min(TEXT_BYTES_MAX)]).into_owned();
        Self { reason, object: text(object), user: text(user), client }
    }
}

/// An `ACL LOG` entry: a denial and how often it was repeated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoggedDenial {
    pub denial: Denial,
    /// Number of occurrences.
    pub count: u64,
    /// Time of the latest occurrence.
    pub at: Instant,
}

/// The most recent denials, newest first. When full, the oldest entry is dropped.
#[derive(Debug, Default)]
pub struct DenialLog(VecDeque<LoggedDenial>);

impl DenialLog {
    /// Adds a denial, or increments the count of a recent identical entry.
    pub fn record(&mut self, denial: Denial, now: Instant) {
        let same = |LoggedDenial { denial: known, at, .. }: &LoggedDenial| {
            now.since(*at) <= SAME_MS
                && (known.reason, &known.object, &known.user) == (denial.reason, &denial.object, &denial.user)
        };
        let known = self.0.iter().take(SEARCHED_MAX).position(same);
        let count = known.and_then(|index| self.0.remove(index)).map_or(0, |known| known.count) + 1;
        self.0.push_front(LoggedDenial { denial, count, at: now });
        self.0.truncate(ENTRIES_MAX);
    }

    pub fn latest(&self, count: usize) -> Vec<LoggedDenial> {
        self.0.iter().take(count).cloned().collect()
    }

    pub fn clear(&mut self) {
        self.0.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn denial(object: &str) -> Denial {
        Denial::new(DenialReason::Command, object.as_bytes(), b"joe", "id=1".to_owned())
    }

    #[test]
    fn the_same_within_a_minute_is_counted_and_comes_first() {
        let mut log = DenialLog::default();
        for (object, at) in [("a", 1), ("b", 2), ("a", 3), ("a", 60_003), ("a", 120_004)] {
            log.record(denial(object), Instant(at));
        }
        let shown: Vec<_> = log.latest(9).into_iter().map(|one| (one.denial.object, one.count)).collect();
        let expected = [("a", 1), ("a", 3), ("b", 1)].map(|(object, count)| (object.to_owned(), count));
        assert_eq!(shown, expected);
        log.clear();
        assert!(log.latest(9).is_empty());
    }

    #[test]
    fn the_log_and_its_texts_are_bounded() {
        let mut log = DenialLog::default();
        for number in 0..1_000 {
            log.record(denial(&format!("{number:0>200}")), Instant(number * SAME_MS * 2));
        }
        assert_eq!(log.latest(usize::MAX).len(), ENTRIES_MAX);
        assert_eq!(log.latest(1)[0].denial.object.len(), TEXT_BYTES_MAX);
    }
}
