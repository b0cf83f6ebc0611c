//! A map that tracks each key's last value, and since when it has had that value.

use std::collections::BTreeMap;

use cfgserver_model::Instant;

use super::COMMIT_AGAIN_MS;

/// The last value of each key, with a timestamp.
#[derive(Debug)]
pub(crate) struct LastValues<K, V>(BTreeMap<K, (V, Instant)>);

impl<K, V> Default for LastValues<K, V> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<K: Ord, V: PartialEq> LastValues<K, V> {
    /// Keeps only the keys that match the predicate.
    pub(crate) fn retain(&mut self, is_wanted: impl Fn(&K) -> bool) {
        self.0.retain(|key, _| is_wanted(key));
    }

    /// Records `value` for `key`, and returns since when the key has had this value.
    pub(crate) fn since(&mut self, key: K, value: V, now: Instant) -> Instant {
        let known = self.0.get(&key).filter(|(known, _)| *known == value);
        let since = known.map_or(now, |(_, since)| *since);
        self.0.insert(key, (value, since));
        since
    }

    /// Whether a step planned on the value `on` should be committed now: the first time, and again
    /// after a delay if the value has not changed.
    pub(crate) fn is_due(&mut self, key: K, on: V, now: Instant) -> bool {
        let known = self.0.get(&key);
        let is_due = known.is_none_or(|(known, at)| *known != on || now.since(*at) >= COMMIT_AGAIN_MS);
        if is_due {
            self.0.insert(key, (on, now));
        }
        is_due
    }
}
