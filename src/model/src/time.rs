//! Time values. The pure crates read no clock; they receive these as arguments.

use std::time::{Duration, UNIX_EPOCH};

use serde::{Deserialize, Serialize};

/// A duration in milliseconds.
pub type DurationMs = u64;

pub const DAY_MS: DurationMs = 86_400_000;
/// The end of the year 9999. RFC 3339 has no later dates.
const PRINTED_MS_MAX: u64 = 253_402_300_799_999;

/// Wall-clock time in Unix milliseconds, as stored in log entries. Never used for failure
/// detection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Timestamp(pub u64);

impl Timestamp {
    /// Date and time in UTC: `2026-03-14` and `02:14:07`.
    pub fn date_and_time(self) -> (String, String) {
        let time = UNIX_EPOCH + Duration::from_millis(self.0.min(PRINTED_MS_MAX));
        let text = humantime::format_rfc3339_seconds(time).to_string();
        (text[..10].to_owned(), text[11..19].to_owned())
    }

    /// Parses a time in UTC as the program prints it, or in RFC 3339. The seconds, or the whole time of day, may be left out.
    pub fn parse(text: &str) -> Option<Self> {
        let text = text.trim().trim_end_matches("UTC").trim_end_matches('Z').trim_end();
        let mut completions = ["", ":00", " 00:00:00"].into_iter();
        let time = completions.find_map(|rest| humantime::parse_rfc3339_weak(&format!("{text}{rest}")).ok())?;
        let ms = time.duration_since(UNIX_EPOCH).ok()?.as_millis();
        u64::try_from(ms).ok().map(Self)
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
    /// Returns the first later instant that is a multiple of `period_ms`. Timers that are aligned
    /// like this share their wake-ups.
    #[must_use]
    pub fn next_multiple_of(self, period_ms: DurationMs) -> Self {
        let period_ms = period_ms.max(1);
        self.plus(period_ms - self.0 % period_ms)
    }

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

/// Parses a positive duration into milliseconds: `90s`, `1h30m`, or any form that the program prints,
/// such as `3.1 s` and `2 min 55 s`. A bare number is seconds.
pub fn parse_duration(text: &str) -> Option<DurationMs> {
    let unit = if text.contains(char::is_alphabetic) { "" } else { "s" };
    // In lower case, because the library reads `5M` as five months.
    let duration = humantime::parse_duration(&(text.to_ascii_lowercase() + unit)).ok()?;
    DurationMs::try_from(duration.as_millis()).ok().filter(|ms| *ms > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_timestamp_has_a_date() {
        for (ms, date, time) in [
            (0, "1970-01-01", "00:00:00"),
            (1_709_172_847_999, "2024-02-29", "02:14:07"),
            (u64::MAX, "9999-12-31", "23:59:59"),
        ] {
            assert_eq!(Timestamp(ms).date_and_time(), (date.to_owned(), time.to_owned()));
        }
    }

    #[test]
    fn a_time_may_be_shortened_but_not_be_in_another_zone() {
        let printed = |text| Timestamp::parse(text).map(|at| at.date_and_time()).map(|(date, time)| date + " " + &time);
        for (text, expected) in [
            ("2026-03-14 02:14:07", "2026-03-14 02:14:07"),
            ("2026-03-14 02:14:07 UTC", "2026-03-14 02:14:07"),
            ("2026-03-14T02:14:07.250Z", "2026-03-14 02:14:07"),
            ("2026-03-14T02:14Z", "2026-03-14 02:14:00"),
            ("2026-03-14", "2026-03-14 00:00:00"),
        ] {
            assert_eq!(printed(text).as_deref(), Some(expected), "{text}");
        }
        for text in ["", "02:14", "2026-02-30", "2026-03-14T02:14:07+02:00", "yesterday"] {
            assert_eq!(printed(text), None, "{text}");
        }
    }

    #[test]
    fn every_printed_duration_is_accepted() {
        for ms in [1, 350, 3_100, 12_000, 175_000, 3_600_000, 11_100_000, 352_800_000] {
            let printed = crate::text::format_duration(ms);
            assert_eq!(parse_duration(&printed), Some(ms), "{printed}");
        }
    }

    #[test]
    fn a_time_has_a_unit_or_is_in_seconds() {
        for (text, ms) in [
            ("90", 90_000),
            ("90s", 90_000),
            ("30m", 1_800_000),
            ("5M", 300_000),
            ("1h", 3_600_000),
            ("2d", 172_800_000),
            ("1h30m", 5_400_000),
            ("1.5h", 5_400_000),
            ("10min", 600_000),
            ("2 Hours", 7_200_000),
        ] {
            assert_eq!(parse_duration(text), Some(ms), "{text}");
        }
        for wrong in
            ["", "0", "h", "-1s", "1.h", "1.2.3s", "1h 30", "1h,", "99999999999999999999d", "18446744073709551615d"]
        {
            assert_eq!(parse_duration(wrong), None, "{wrong}");
        }
    }
}
