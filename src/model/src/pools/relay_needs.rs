//! What the relay of joined pools needs on an instance: its own keys, commands and keyspace events.

/// Prefix of the mark's key. The other group's name follows, so a data set copied from that group
/// has no valid mark.
pub const MARK_PREFIX: &str = "cfgserver:from:";

/// Key of the set on the follower that lists the unsettled keys (those that may differ between the
/// sides).
pub const UNSETTLED_SET_KEY: &str = "cfgserver:unsettled";

/// Whether a key holds the relay's own state, and so is never forwarded to the other side.
pub fn is_relay_key(key: &[u8]) -> bool {
    key.starts_with(MARK_PREFIX.as_bytes()) || key == UNSETTLED_SET_KEY.as_bytes()
}

/// Lua script that lists the commands a relay needs but the instance's ACL user may not run.
pub const PERMISSIONS_SCRIPT: &str = include_str!("relay_permissions.lua");

/// The letters of `notify-keyspace-events` that enable the events of expiries, evictions and deleted fields.
const EVENT_LETTERS: &str = "Exeh";

/// Whether this value of `notify-keyspace-events` enables the `expired` event, without which there
/// are no notes.
pub fn has_expired_events(events: &str) -> bool {
    events.contains('E') && events.contains(['x', 'A'])
}

/// Returns this value of `notify-keyspace-events` with the letters that keepers need, or `None` if
/// it has them.
pub fn with_key_events(events: &str) -> Option<String> {
    let is_missing = |letter: &char| !events.contains(*letter) && (*letter == 'E' || !events.contains('A'));
    let missing = String::from_iter(EVENT_LETTERS.chars().filter(is_missing));
    (!missing.is_empty()).then(|| format!("{events}{missing}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_missing_events_are_added() {
        for (present, wanted) in [("", Some("Exeh")), ("xE", Some("xEeh")), ("AK", Some("AKE")), ("AE", None)] {
            assert_eq!(with_key_events(present).as_deref(), wanted);
        }
    }
}
