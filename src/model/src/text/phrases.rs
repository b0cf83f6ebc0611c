//! Human-readable formatting of counts, durations, sizes and times.

use crate::{ConfirmedLoss, DAY_MS, DurationMs, LossCount, Timestamp, WriteLoss};

/// Truncates `text` to at most `bytes_max` bytes, at a character boundary.
pub fn truncate(text: &str, bytes_max: usize) -> &str {
    let mut end = text.len().min(bytes_max);
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    &text[..end]
}

/// Formats a duration: `350 ms`, `3.1 s`, `12 s`, `2 min 55 s`, `3 h 5 min`, `4 d 2 h`.
pub fn format_duration(ms: DurationMs) -> String {
    let seconds = ms / 1_000;
    let (minutes, hours) = (seconds / 60, seconds / 3_600);
    match seconds {
        0 => format!("{ms} ms"),
        1..10 if ms % 1_000 >= 100 => format!("{seconds}.{} s", ms % 1_000 / 100),
        1..60 => format!("{seconds} s"),
        60..3_600 => two((minutes, "min"), (seconds % 60, "s")),
        3_600..86_400 => two((hours, "h"), (minutes % 60, "min")),
        _ => two((hours / 24, "d"), (hours % 24, "h")),
    }
}

fn two((larger, unit): (u64, &str), (smaller, its_unit): (u64, &str)) -> String {
    match smaller {
        0 => format!("{larger} {unit}"),
        _ => format!("{larger} {unit} {smaller} {its_unit}"),
    }
}

/// Formats a count with its pluralized noun: `1 host`, `20 hosts`, `2 proxies`, `2 keys`.
pub fn count(number: u64, noun: &str) -> String {
    let stem = noun.strip_suffix('y').filter(|stem| !stem.ends_with(['a', 'e', 'o', 'u']));
    match (number, stem) {
        (1, _) => format!("1 {noun}"),
        (_, Some(stem)) => format!("{number} {stem}ies"),
        (_, None) => format!("{number} {noun}s"),
    }
}

/// Formats a count with its noun and a matching verb: `1 instance changes`, `2 instances change`.
pub fn count_with_verb(number: u64, noun: &str, [one, several]: [&str; 2]) -> String {
    let verb = if number == 1 { one } else { several };
    format!("{} {verb}", count(number, noun))
}

/// Formats a count with "is" or "are": `1 node is`, `2 nodes are`.
pub fn count_are(number: u64, noun: &str) -> String {
    count_with_verb(number, noun, ["is", "are"])
}

/// Formats a count with "has" or "have": `1 group has`, `2 groups have`.
pub fn count_have(number: u64, noun: &str) -> String {
    count_with_verb(number, noun, ["has", "have"])
}

/// Describes the writes lost in a switch: `7 writes to 5 keys were lost (924 bytes)`.
pub fn format_loss(loss: &WriteLoss) -> String {
    match loss {
        WriteLoss::Counted(LossCount { writes: 0, .. }) => "no write was lost".to_owned(),
        WriteLoss::Counted(LossCount { writes, keys, bytes, at_least }) => {
            let least = if *at_least { "at least " } else { "" };
            let (to, verb) = (count(*keys, "key"), if *writes == 1 { "was" } else { "were" });
            format!("{least}{} to {to} {verb} lost ({})", count(*writes, "write"), count(*bytes, "byte"))
        }
        WriteLoss::Unknown { why, bytes_max } => {
            let most = bytes_max.map_or_else(String::new, |bytes| format!(", at most {}", count(bytes, "byte")));
            format!("what was lost is unknown{most}: {why}")
        }
    }
}

/// Like [`format_loss`], with the verdict on confirmed writes if the group has them.
pub fn format_loss_with_verdict(loss: &WriteLoss, confirmed: Option<ConfirmedLoss>) -> String {
    let amount = format_loss(loss);
    match confirmed.filter(|_| loss.is_possible()) {
        None => amount,
        Some(ConfirmedLoss::None) => format!("{amount}; no confirmed write was lost"),
        Some(ConfirmedLoss::Possible) => format!("{amount}; confirmed writes may be lost"),
    }
}

/// Formats a size in whole MiB or GiB: `212 MiB`, `12 GiB`. Returns `None` below 1 MiB.
pub fn format_large_size(bytes: u64) -> Option<String> {
    match bytes >> 20 {
        0 => None,
        mib @ 1..10_240 => Some(format!("{mib} MiB")),
        mib => Some(format!("{} GiB", mib >> 10)),
    }
}

/// Formats a part and its whole in one unit: `1.2 of 2.5 TiB`.
pub fn format_size_progress(part: u64, whole: u64) -> String {
    let (unit, name) = unit_for(part.max(whole));
    format!("{} of {} {name}", in_units(part, unit), in_units(whole, unit))
}

/// Formats a size in bytes: `1.2 TiB`, `120 GiB`, `900 KiB`.
pub fn data_size(bytes: u64) -> String {
    let (unit, name) = unit_for(bytes);
    format!("{} {name}", in_units(bytes, unit))
}

fn unit_for(bytes: u64) -> (u64, &'static str) {
    const UNITS: [(u64, &str); 4] = [(1 << 40, "TiB"), (1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB")];
    let fits = |(unit, _): &(u64, &str)| bytes >= *unit;
    UNITS.into_iter().find(fits).unwrap_or((1, "B"))
}

/// With a decimal while the number is small.
fn in_units(bytes: u64, unit: u64) -> String {
    match bytes.saturating_mul(10) / unit {
        tenths @ 0..1_000 if unit > 1 => format!("{}.{}", tenths / 10, tenths % 10),
        tenths => (tenths / 10).to_string(),
    }
}

/// Formats a deadline as `until 06:00 UTC`, adding the date if it is not today.
pub fn until(end: Timestamp, now: Timestamp) -> String {
    let ((today, _), (date, time)) = (now.date_and_time(), end.date_and_time());
    let time = time.get(..5).unwrap_or(&time);
    if date == today { format!("until {time} UTC") } else { format!("until {date} {time} UTC") }
}

/// `today 14:02 UTC`, `yesterday 14:02 UTC`, `2026-03-12 14:02 UTC`.
pub fn day_and_time(at: Timestamp, now: Timestamp) -> String {
    let (date, time) = at.date_and_time();
    let time = time.get(..5).unwrap_or(&time);
    let is_day = |day: Timestamp| day.date_and_time().0 == date;
    let day = match () {
        () if is_day(now) => "today",
        () if is_day(Timestamp(now.0.saturating_sub(DAY_MS))) => "yesterday",
        () => &date,
    };
    format!("{day} {time} UTC")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_length_of_time_has_two_units_at_most() {
        for (ms, text) in [
            (0, "0 ms"),
            (999, "999 ms"),
            (3_000, "3 s"),
            (3_149, "3.1 s"),
            (59_999, "59 s"),
            (175_000, "2 min 55 s"),
            (3_600_000, "1 h"),
            (11_100_000, "3 h 5 min"),
            (352_800_000, "4 d 2 h"),
        ] {
            assert_eq!(format_duration(ms), text);
        }
    }

    #[test]
    fn a_moment_of_the_last_days_has_a_word_for_its_day() {
        let now = Timestamp(1_773_454_447_000);
        assert_eq!(day_and_time(now, now), "today 02:14 UTC");
        assert_eq!(day_and_time(Timestamp(now.0 - 12 * 3_600_000), now), "yesterday 14:14 UTC");
        assert_eq!(day_and_time(Timestamp(now.0 - 48 * 3_600_000), now), "2026-03-12 02:14 UTC");
    }

    #[test]
    fn an_end_on_another_day_has_its_date() {
        let now = Timestamp(1_773_454_447_000);
        assert_eq!(until(Timestamp(now.0 + 60_000), now), "until 02:15 UTC");
        assert_eq!(until(Timestamp(now.0 + 86_400_000), now), "until 2026-03-15 02:14 UTC");
    }
}
