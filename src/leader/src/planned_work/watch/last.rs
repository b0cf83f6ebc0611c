//! What was last so of each thing, and since when.

use std::collections::BTreeMap;

use cfgserver_model::Instant;

use super::COMMIT_AGAIN_MS;

/// The last value of each key, with its time.
#[derive(Debug)]
pub(crate) struct Last<K, V>(BTreeMap<K, (V, Instant)>);

impl<K, V> Default for Last<K, V> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<K: Ord, V: PartialEq> Last<K, V> {
    /// Forgets what is not wanted any more.
    pub(crate) fn retain(&mut self, is_wanted: impl Fn(&K) -> bool) {
        self.0.retain(|key, _| is_wanted(key));
    }

    /// Since when the value has been this one.
    pub(crate) fn since(&mut self, key: K, value: V, now: Instant) -> Instant {
        let known = self.0.get(&key).filter(|(known, _)| *known == value);
        let since = known.map_or(now, |(_, since)| *since);
        self.0.insert(key, (value, since));
        since
    }

    /// Whether to commit a step now that was planned on this value: once, and again if nothing came of it.
    pub(crate) fn is_due(&mut self, key: K, on: V, now: Instant) -> bool {
        let known = self.0.get(&key);
        let is_due = known.is_none_or(|(known, at)| *known != on || now.since(*at) >= COMMIT_AGAIN_MS);
        if is_due {
            self.0.insert(key, (on, now));
        }
        is_due
    }
}
