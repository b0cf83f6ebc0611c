//! Looks up the expiry times of keys on the follower, before its partial writes are sent. If the key
//! has expired or was deleted on the decider meanwhile, such a write creates it anew, and without
//! this time it would never expire.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::flights::InFlightUnit;
use crate::batch::ExpiryLookup;
use crate::noter::LOOKUP_KEYS_MAX;
use crate::signal::{KeyExpiry, RelaySignal};

/// The follower's expiry times, as far as the writes that are sent next need them.
#[derive(Debug, Default)]
pub(super) struct ExpiryTimes {
    /// The answer to the last lookup, for the keys that exist.
    times: BTreeMap<Bytes, KeyExpiry>,
    /// The times of keys that the relay has removed, each with the stream offset of the removal.
    removed: BTreeMap<Bytes, Vec<(u64, KeyExpiry)>>,
    /// The keys of all partial writes up to this offset have been looked up.
    covered: u64,
    /// The keys of the open lookup, and the offset that it covers.
    open: Option<(Vec<Bytes>, u64)>,
    number: u64,
}

fn keys_of(flight: &InFlightUnit) -> impl Iterator<Item = &Bytes> {
    let partial = flight.writes().filter(|write| write.is_partial());
    partial.map(|write| &write.args[1])
}

impl ExpiryTimes {
    pub(super) fn covers(&self, flight: &InFlightUnit) -> bool {
        flight.end <= self.covered || keys_of(flight).next().is_none()
    }

    /// Returns the next lookup for `unsent`, the units after offset `sent`, unless one is open.
    pub(super) fn request<'a>(
        &mut self,
        relay: u64,
        unsent: impl Iterator<Item = &'a InFlightUnit>,
        sent: u64,
    ) -> Option<ExpiryLookup> {
        if self.open.is_some() {
            return None;
        }
        self.removed.retain(|_, removals| {
            removals.retain(|(offset, _)| *offset > sent);
            !removals.is_empty()
        });
        let (mut keys, mut last) = (BTreeSet::new(), 0);
        for flight in unsent {
            keys.extend(keys_of(flight));
            last = flight.end;
            if keys.len() >= LOOKUP_KEYS_MAX {
                break;
            }
        }
        let keys = Vec::from_iter(keys.into_iter().cloned());
        (self.open, self.number) = (Some((keys.clone(), last)), self.number + 1);
        let (number, times) = (self.number, Vec::new());
        let prefix = RelaySignal::KeyTimes { relay, number, times }.text();
        Some(ExpiryLookup { prefix, keys })
    }

    pub(super) fn on_answer(&mut self, number: u64, times: &[KeyExpiry]) {
        if let Some((keys, last)) = self.open.take_if(|_| number == self.number) {
            let times = keys.into_iter().zip(times.iter().copied());
            self.times = times.filter(|(_, time)| *time != KeyExpiry::MISSING).collect();
            self.covered = last;
        }
    }

    /// Records that the relay has removed `key` at stream offset `end`, when it had this time.
    pub(super) fn on_removed(&mut self, key: Bytes, time: KeyExpiry, end: u64) {
        self.removed.entry(key).or_default().push((end, time));
    }

    /// Returns the time that `key` had after the write that ends at offset `end`, or `None` if it is
    /// gone and had none that is known.
    pub(super) fn after(&self, key: &[u8], end: u64) -> Option<KeyExpiry> {
        let removed = self.removed.get(key).into_iter().flatten().find(|(offset, _)| *offset > end);
        removed.map(|(_, time)| *time).or_else(|| self.times.get(key).copied())
    }

    /// Frees the times once no write is left that could need them.
    pub(super) fn clear(&mut self) {
        self.times.clear();
        self.removed.clear();
    }
}
