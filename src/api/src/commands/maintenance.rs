//! Parses the values of `SENTINEL SET name failover`: `on`, `off`, `until TIME`.

use bytes::Bytes;
use cfgserver_model::resp::Reply;
use cfgserver_model::{AutoFailover, DAY_MS, DurationMs, Setting, Timestamp, parse_duration};
use cfgserver_state::sentinel::errors;

use crate::commands::client::parse_unsigned;
use crate::view::View;

/// How far in the future the end time may be. Catches a time given in milliseconds by mistake.
const AHEAD_MS_MAX: DurationMs = 366 * DAY_MS;

/// Parses the setting and returns it with the remaining arguments.
pub(super) fn parse<'a>(view: &View<'_>, option: &[u8], words: &'a [Bytes]) -> Result<(Setting, &'a [Bytes]), Reply> {
    let [word, rest @ ..] = words else {
        return Err(errors::unknown_option("SET", option));
    };
    match word.to_ascii_lowercase().as_slice() {
        b"on" => Ok((Setting::Automatic(AutoFailover::On), rest)),
        b"off" => Ok((Setting::Automatic(AutoFailover::Off), rest)),
        b"until" => {
            let [time, rest @ ..] = rest else {
                return Err(errors::unknown_option("SET", option));
            };
            let end = end(time, view.times.wall);
            let end = end.ok_or_else(|| errors::wrong_value(time, "SET", option))?;
            Ok((Setting::Automatic(AutoFailover::OffUntil(end)), rest))
        }
        _ => Err(errors::wrong_value(word, "SET", option)),
    }
}

/// Parses a future end time: Unix seconds, or a relative duration such as `+90s`, `+30m`, `+2h`,
/// `+1d`. The result is in whole seconds, so that it is displayed exactly.
fn end(text: &[u8], now: Timestamp) -> Option<Timestamp> {
    let end_s = match text {
        // Require a unit: `+` and a bare number may be a mistyped Unix time.
        [b'+', length @ ..] if length.last().is_some_and(u8::is_ascii_alphabetic) => {
            let ms = parse_duration(std::str::from_utf8(length).ok()?)?;
            ms.div_ceil(1000).checked_add(now.0.div_ceil(1000))?
        }
        _ => parse_unsigned(text)?,
    };
    let end = Timestamp(end_s.checked_mul(1000)?);
    // The limit is rounded up like the end, or the longest duration would exceed it.
    let latest = Timestamp(now.0.next_multiple_of(1000) + AHEAD_MS_MAX);
    (end > now && end <= latest).then_some(end)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Timestamp = Timestamp(1_700_000_000_200);

    #[test]
    fn an_end_is_a_unix_time_or_a_length_of_time_from_now() {
        let at = |text: &str| end(text.as_bytes(), NOW).map(|end| end.0);
        assert_eq!(at("1700000001"), Some(1_700_000_001_000));
        assert_eq!(at("+90s"), Some(1_700_000_091_000), "no shorter than asked for");
        assert_eq!(at("+30m"), Some(1_700_001_801_000));
        assert_eq!(at("+2h"), Some(1_700_007_201_000));
        assert_eq!(at("+2 min 55 s"), Some(1_700_000_176_000));
        assert_eq!(at("+366d"), Some(1_731_622_401_000));
        assert_eq!(at("+31622401s"), None, "a second more than the limit");
    }

    #[test]
    fn an_end_that_has_passed_or_makes_no_sense_is_refused() {
        let refused = [
            "1700000000",
            "0",
            "-1",
            "1700000060000",
            "+30",
            "+m",
            "+-5m",
            "30m",
            "+1x",
            "+",
            "",
            "+99999999999999999999s",
            "+9223372036854775807d",
            "tomorrow",
        ];
        for text in refused {
            assert_eq!(end(text.as_bytes(), NOW), None, "{text}");
        }
    }
}
