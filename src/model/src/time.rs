//! Time values. The pure crates read no clock; they receive these as arguments.

use serde::{Deserialize, Serialize};

/// A duration in milliseconds.
pub type DurationMs = u64;

pub const DAY_MS: DurationMs = 86_400_000;

/// Wall-clock time in Unix milliseconds, as stored in log entries. Never used for failure
/// detection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Timestamp(pub u64);

impl Timestamp {
    /// Date and time in UTC: `2026-03-14` and `02:14:07`.
    pub fn date_and_time(self) -> (String, String) {
        let seconds = self.0 / 1000;
        let (days, rest) = (seconds / 86_400, seconds % 86_400);
        // Years begin in March, so that a leap day is the last one.
        let shifted = days + 719_468;
        let (era, day) = (shifted / 146_097, shifted % 146_097);
        let year = (day - day / 1_460 + day / 36_524 - day / 146_096) / 365;
        let day = day - (365 * year + year / 4 - year / 100);
        let month = (5 * day + 2) / 153;
        let date = day - (153 * month + 2) / 5 + 1;
        let (month, next) = if month < 10 { (month + 3, 0) } else { (month - 9, 1) };
        let year = era * 400 + year + next;
        let (hour, minute, second) = (rest / 3_600, rest / 60 % 60, rest % 60);
        (
            format!("{year}-{month:02}-{date:02}"),
            format!("{hour:02}:{minute:02}:{second:02}"),
        )
    }
}

/// One moment, read from both the wall clock and cluster time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClockReading {
    /// This machine's wall clock, against which operators specify times. It may jump, even
    /// backwards.
    pub wall: Timestamp,
    /// Cluster time, as stored in Raft log entries. It never goes back, so it stays ahead after a
    /// leader whose clock was ahead. Compare it only with other times from the log.
    pub log: Timestamp,
}

impl ClockReading {
    /// Returns a reading in which both clocks show `time`.
    pub fn both(time: Timestamp) -> Self {
        Self { wall: time, log: time }
    }
}

/// Monotonic time of one node in milliseconds since an arbitrary start. Never leaves the node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Instant(pub u64);

impl Instant {
    /// This instant minus `ms` milliseconds; never before 0.
    pub fn minus(self, ms: DurationMs) -> Self {
        Self(self.0.saturating_sub(ms))
    }

    /// Milliseconds since `earlier`; 0 when `earlier` is later.
    pub fn since(self, earlier: Self) -> DurationMs {
        self.0.saturating_sub(earlier.0)
    }

    /// This instant plus `ms` milliseconds.
    pub fn plus(self, ms: DurationMs) -> Self {
        Self(self.0.saturating_add(ms))
    }
}

/// Parses a positive duration such as `90s`, `30m`, `1h` or `2d` into milliseconds. A bare number
/// is seconds.
pub fn parse_duration(text: &str) -> Option<DurationMs> {
    let end = text.find(|letter: char| !letter.is_ascii_digit()).unwrap_or(text.len());
    let seconds: u64 = match &text[end..] {
        "" | "s" => 1,
        "m" => 60,
        "h" => 3_600,
        "d" => 86_400,
        _ => return None,
    };
    let count: u64 = text[..end].parse().ok().filter(|count| *count > 0)?;
    count.checked_mul(seconds)?.checked_mul(1_000)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_has_a_unit_or_is_in_seconds() {
        for (text, ms) in [
            ("90", 90_000),
            ("90s", 90_000),
            ("30m", 1_800_000),
            ("1h", 3_600_000),
            ("2d", 172_800_000),
        ] {
            assert_eq!(parse_duration(text), Some(ms), "{text}");
        }
        for wrong in [
            "",
            "0",
            "h",
            "-1s",
            "1.5h",
            "1 h",
            "1w",
            "99999999999999999999d",
            "18446744073709551615d",
        ] {
            assert_eq!(parse_duration(wrong), None, "{wrong}");
        }
    }
}
