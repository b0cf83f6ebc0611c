//! Parsing, normalization and comparison of Redis setting values.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// The value type of a Redis setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RedisValueKind {
    /// `yes` or `no`.
    Switch,
    /// A whole number.
    Number { min: i64, max: i64 },
    /// Bytes, also with a unit: `1gb` is 1073741824, `1g` is 1000000000.
    Size { min: u64 },
    /// `maxmemory`: bytes, or 0 for no limit. An implausibly small value is rejected, because Redis
    /// would evict all keys.
    Memory,
    /// Bytes, or a share of `maxmemory` in percent.
    SizeOrShare,
    /// One of a fixed set of words.
    Choice(&'static [&'static str]),
    /// `save`: pairs of seconds and changes.
    SavePoints,
    /// `client-output-buffer-limit`: a class of clients, a hard limit, a soft limit and its seconds; several times.
    BufferLimits,
    /// `notify-keyspace-events`: letters.
    KeyspaceEvents,
}

/// The smallest plausible `maxmemory`.
const MEMORY_MIN: u64 = 1 << 20;
const UNITS: [(&str, u64); 3] = [("gb", 1 << 30), ("mb", 1 << 20), ("kb", 1 << 10)];
/// Classes of clients, as CONFIG GET names them.
pub(super) const CLASSES: [&str; 3] = ["normal", "slave", "pubsub"];
/// Letters of `notify-keyspace-events` that `A` stands for, and the others, in the order of CONFIG GET.
const EVENTS: &str = "g$lshzxetd";
const OTHER_EVENTS: &str = "KEmnoc";
/// Letters that CONFIG GET does not show beside `A`, whether they are set or not, and those for which `A` does not stand before
/// Redis 6.2 and 5.0.
const HIDDEN_EVENTS: &str = "nocdt";

impl RedisValueKind {
    /// Validates a value and returns the canonical form in which it is compared and sent.
    pub(crate) fn normal(self, value: &str) -> Result<String, String> {
        let value = value.trim();
        let wrong = || format!("'{value}' is not valid: expected {self}");
        match self {
            Self::Switch => match value.to_ascii_lowercase().as_str() {
                "yes" | "true" => Ok("yes".to_owned()),
                "no" | "false" => Ok("no".to_owned()),
                _ => Err(wrong()),
            },
            Self::Number { min, max } => {
                let number = value.parse::<i64>().ok().filter(|number| (min..=max).contains(number));
                number.map(|number| number.to_string()).ok_or_else(wrong)
            }
            Self::Size { min } => {
                let bytes = bytes(value).filter(|bytes| *bytes >= min);
                bytes.map(|bytes| bytes.to_string()).ok_or_else(wrong)
            }
            Self::Memory => match bytes(value).ok_or_else(wrong)? {
                bytes @ 1..MEMORY_MIN => Err(format!(
                    "{bytes} bytes would evict all keys; did you mean {value}gb?",
                    value = value.trim_end_matches(|letter: char| !letter.is_ascii_digit())
                )),
                bytes => Ok(bytes.to_string()),
            },
            Self::SizeOrShare => {
                let share = value.strip_suffix('%').map(|share| share.trim().parse::<u8>());
                match share {
                    Some(Ok(share @ 0..=100)) => Ok(format!("{share}%")),
                    Some(_) => Err(wrong()),
                    None => bytes(value).map(|bytes| bytes.to_string()).ok_or_else(wrong),
                }
            }
            Self::Choice(words) => {
                let known = words.iter().find(|word| word.eq_ignore_ascii_case(value));
                known.map(|word| (*word).to_owned()).ok_or_else(wrong)
            }
            Self::SavePoints => save_points(value).ok_or_else(wrong),
            Self::BufferLimits => {
                let limits = buffer_limits(value).filter(|limits| !limits.is_empty()).ok_or_else(wrong)?;
                let one = |(class, [hard, soft, seconds]): (&usize, &[u64; 3])| {
                    format!("{} {hard} {soft} {seconds}", CLASSES[*class])
                };
                Ok(limits.iter().map(one).collect::<Vec<_>>().join(" "))
            }
            Self::KeyspaceEvents => events(value).ok_or_else(wrong),
        }
    }

    /// Whether a `CONFIG GET` reply matches the desired value.
    pub(super) fn holds(self, wanted: &str, present: &str) -> bool {
        if self == Self::BufferLimits {
            // CONFIG SET leaves unnamed client classes unchanged, so compare only the named ones.
            let (Some(wanted), Some(present)) = (buffer_limits(wanted), buffer_limits(present)) else {
                return false;
            };
            return wanted.iter().all(|(class, limits)| present.get(class) == Some(limits));
        }
        if self == Self::KeyspaceEvents {
            let (wanted, shown) = (event_letters(wanted), event_letters(present));
            let is_hidden = |letter: &char| present.contains('A') && HIDDEN_EVENTS.contains(*letter);
            return wanted.symmetric_difference(&shown).all(is_hidden);
        }
        // The instance may have a value that `normal` rejects, which counts as a mismatch.
        self.normal(present).is_ok_and(|present| present == wanted)
    }

    /// Whether `CONFIG GET` would show the same reply for values other than the desired one.
    pub(super) fn is_unsure(self, wanted: &str, present: &str) -> bool {
        self == Self::KeyspaceEvents && present.contains('A') && self.holds(wanted, present)
    }

    /// Formats a value for display, showing an empty one as `(empty)`.
    pub fn display_value(self, value: &str) -> String {
        match value {
            "" => "(empty)".to_owned(),
            value => self.format_value(value),
        }
    }

    /// Formats a value as a user would write it: sizes use the largest unit that divides them
    /// evenly.
    pub fn format_value(self, value: &str) -> String {
        let has_unit = matches!(self, Self::Size { .. } | Self::Memory | Self::SizeOrShare);
        match value.parse::<u64>() {
            Ok(bytes) if has_unit && bytes > 0 => {
                let unit = UNITS.iter().find(|(_, size)| bytes % size == 0);
                unit.map_or_else(|| value.to_owned(), |(unit, size)| format!("{}{unit}", bytes / size))
            }
            _ => value.to_owned(),
        }
    }
}

/// Describes the accepted values, for error messages.
impl fmt::Display for RedisValueKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Switch => f.write_str("yes or no"),
            Self::Number { min, max } if *max >= i64::from(i32::MAX) => write!(f, "a number of at least {min}"),
            Self::Number { min, max } => write!(f, "a number from {min} to {max}"),
            Self::Size { min: 0 | 1 } => f.write_str("a size such as 64mb"),
            Self::Size { min } => write!(f, "a size such as 64mb, at least {}", self.display_value(&min.to_string())),
            Self::Memory => f.write_str("a size such as 12gb, or 0 for no limit"),
            Self::SizeOrShare => f.write_str("a size such as 1gb, or a share of maxmemory such as 5%"),
            Self::Choice(words) => f.write_str(&words.join(", ")),
            Self::SavePoints => f.write_str("seconds and changes such as 3600 1 300 100, or nothing for no snapshots"),
            Self::BufferLimits => f.write_str("class, hard limit, soft limit, seconds, such as replica 1gb 256mb 60"),
            Self::KeyspaceEvents => write!(f, "letters of {OTHER_EVENTS}{EVENTS}A, or nothing"),
        }
    }
}

/// A size as Redis reads it: `kb` has 1024 bytes and `k` has 1000.
pub(super) fn bytes(text: &str) -> Option<u64> {
    let end = text.find(|letter: char| !letter.is_ascii_digit()).unwrap_or(text.len());
    let (digits, unit) = text.split_at(end);
    let unit: u64 = match unit.trim().to_ascii_lowercase().as_str() {
        "" | "b" => 1,
        "k" => 1_000,
        "kb" => 1 << 10,
        "m" => 1_000_000,
        "mb" => 1 << 20,
        "g" => 1_000_000_000,
        "gb" => 1 << 30,
        _ => return None,
    };
    // Redis stores many sizes as signed integers, so the value must fit in an `i64`.
    let bytes = digits.parse::<u64>().ok()?.checked_mul(unit)?;
    i64::try_from(bytes).ok().map(|_| bytes)
}

/// Pairs of seconds and changes, the longest time first. Their order means nothing to Redis.
fn save_points(text: &str) -> Option<String> {
    if text.is_empty() || text == "\"\"" {
        return Some(String::new());
    }
    let numbers: Option<Vec<i32>> = text.split_whitespace().map(|word| word.parse().ok()).collect();
    let numbers = numbers?;
    let (pairs, []) = numbers.as_chunks::<2>() else {
        return None;
    };
    let mut pairs = pairs.to_vec();
    pairs.sort_by(|one, other| other.cmp(one));
    pairs.dedup();
    let valid = pairs.iter().all(|[seconds, changes]| *seconds >= 1 && *changes >= 0);
    let pairs = pairs.iter().map(|[seconds, changes]| format!("{seconds} {changes}"));
    valid.then(|| pairs.collect::<Vec<_>>().join(" "))
}

/// Parses output buffer limits, keyed by the index of their class in `CLASSES`.
pub(super) fn buffer_limits(text: &str) -> Option<BTreeMap<usize, [u64; 3]>> {
    let words: Vec<&str> = text.split_whitespace().collect();
    let (limits, []) = words.as_chunks::<4>() else {
        return None;
    };
    let limit = |[class, hard, soft, seconds]: &[&str; 4]| {
        let class = class.to_ascii_lowercase();
        let class = if class == "replica" { "slave" } else { class.as_str() };
        let place = CLASSES.iter().position(|known| *known == class)?;
        let seconds = seconds.parse::<i32>().ok()?;
        Some((place, [bytes(hard)?, bytes(soft)?, u64::try_from(seconds).ok()?]))
    };
    limits.iter().map(limit).collect()
}

/// Returns the event letters with `A` expanded.
fn event_letters(text: &str) -> BTreeSet<char> {
    let all = if text.contains('A') { EVENTS } else { "" };
    let letters = text.trim_matches('"').chars().filter(|letter| *letter != 'A');
    letters.chain(all.chars()).collect()
}

/// Normalizes event letters to the order of `CONFIG GET`, using `A` where possible.
fn events(text: &str) -> Option<String> {
    let letters = text.trim_matches('"');
    let known = |letter: char| letter == 'A' || EVENTS.contains(letter) || OTHER_EVENTS.contains(letter);
    if !letters.chars().all(known) {
        return None;
    }
    let all = letters.contains('A') || EVENTS.chars().all(|letter| letters.contains(letter));
    let mut normal = String::new();
    if all {
        normal.push('A');
    } else {
        normal.extend(EVENTS.chars().filter(|letter| letters.contains(*letter)));
    }
    normal.extend(OTHER_EVENTS.chars().filter(|letter| letters.contains(*letter)));
    Some(normal)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_read_as_redis_reads_them() {
        let size = RedisValueKind::Size { min: 0 };
        for (text, bytes) in [
            ("1gb", "1073741824"),
            ("1 GB", "1073741824"),
            ("1g", "1000000000"),
            ("64mb", "67108864"),
            ("5k", "5000"),
            ("12", "12"),
            ("12b", "12"),
        ] {
            assert_eq!(size.normal(text).unwrap(), bytes, "{text}");
        }
        for wrong in ["", "gb", "1.5gb", "-1", "1tb", "10%", "99999999999gb"] {
            assert!(size.normal(wrong).is_err(), "{wrong}");
        }
        assert_eq!(size.display_value("13421772800"), "12800mb");
        assert_eq!(size.display_value("1000"), "1000");
        assert_eq!(size.display_value("0"), "0");
    }

    #[test]
    fn a_maxmemory_that_forgot_its_unit_is_refused() {
        let fault = RedisValueKind::Memory.normal("12").unwrap_err();
        assert!(fault.contains("did you mean 12gb?"), "{fault}");
        assert_eq!(RedisValueKind::Memory.normal("0").unwrap(), "0");
        assert_eq!(RedisValueKind::SizeOrShare.normal("5 %").unwrap(), "5%");
        assert!(RedisValueKind::SizeOrShare.normal("101%").is_err());
    }

    #[test]
    fn save_points_mean_the_same_in_any_order() {
        let save = RedisValueKind::SavePoints;
        let normal = save.normal("300 100  3600 1").unwrap();
        assert_eq!(normal, "3600 1 300 100");
        assert!(save.holds(&normal, "3600 1 300 100") && !save.holds(&normal, "3600 1"));
        assert!(save.holds(&save.normal("\"\"").unwrap(), ""));
        for wrong in ["3600", "0 1", "a b", "3600 -1"] {
            assert!(save.normal(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn limits_of_other_classes_of_clients_do_not_matter() {
        let limits = RedisValueKind::BufferLimits;
        let wanted = limits.normal("replica 1gb 256mb 60").unwrap();
        assert_eq!(wanted, "slave 1073741824 268435456 60");
        assert!(limits.holds(&wanted, "normal 0 0 0 slave 1073741824 268435456 60 pubsub 33554432 8388608 60"));
        assert!(!limits.holds(&wanted, "normal 0 0 0 slave 268435456 67108864 60 pubsub 33554432 8388608 60"));
        for wrong in ["", "replica 1gb", "master 0 0 0", "replica 1gb 1gb -1"] {
            assert!(limits.normal(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn letters_of_events_have_one_order() {
        let events = RedisValueKind::KeyspaceEvents;
        assert_eq!(events.normal("KEA").unwrap(), "AKE");
        assert_eq!(events.normal("Ex").unwrap(), "xE");
        assert_eq!(events.normal("Kg$lshzxetd").unwrap(), "AK");
        assert_eq!(events.normal("").unwrap(), "");
        assert!(events.normal("KQ").is_err());
    }

    #[test]
    fn events_that_redis_does_not_show_are_no_difference() {
        let events = RedisValueKind::KeyspaceEvents;
        for (wanted, present, holds, is_unsure) in [
            ("AKEn", "AKE", true, true),
            ("AKE", "AKE", true, true),
            ("AKEm", "AKE", false, false),
            ("AK", "AKE", false, false),
            ("nK", "K", false, false),
            ("xE", "xE", true, false),
            // Redis 6.0 has no event class for modules (`d`).
            ("g$lshzxetK", "AK", true, true),
        ] {
            assert_eq!(events.holds(wanted, present), holds, "{wanted} {present}");
            assert_eq!(events.is_unsure(wanted, present), is_unsure, "{wanted} {present}");
        }
    }
}
