//! Samples of an instance's key count by replication offset. At the same offset a primary and its
//! replicas hold the same keys, regardless of when each was queried.

use std::sync::Arc;

use crate::{DurationMs, InstanceInfo, Instant};

/// Number of most recent samples that are kept.
const SAMPLES_MAX: usize = 8;
const EVERY_MS: DurationMs = 2_000;

/// An instance's key counts at one replication offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyCount {
    pub offset: u64,
    pub keys: u64,
    /// Number of keys with a TTL.
    pub volatile_keys: u64,
    /// How many keys the process had evicted by then.
    pub evicted_keys: u64,
}

/// Recent key count samples for an instance's current replication id, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyCounts {
    replid: Option<Arc<str>>,
    places: Vec<KeyCount>,
    noted_at: Instant,
}

impl KeyCount {
    /// Takes a sample from an INFO reply. Returns `None` while the dataset is incomplete or has no
    /// replication offset.
    pub fn of(info: &InstanceInfo) -> Option<Self> {
        (!info.is_syncing_or_loading() && info.offset() > InstanceInfo::NO_OFFSET).then(|| Self {
            offset: info.offset(),
            keys: info.keys,
            volatile_keys: info.volatile_keys,
            evicted_keys: info.evicted_keys,
        })
    }
}

impl KeyCounts {
    /// Whether an INFO reply has a new sample to [record](Self::record).
    pub fn needs_sample(&self, info: &InstanceInfo, now: Instant) -> bool {
        let replid = info.lineage.as_ref().map(|lineage| &lineage.replid);
        let Some(count) = KeyCount::of(info).filter(|_| replid.is_some()) else {
            return false;
        };
        let is_due = now.since(self.noted_at) >= EVERY_MS && self.places.last() != Some(&count);
        is_due || replid != self.replid.as_ref()
    }

    /// Records a sample from an INFO reply. If the replication id has changed, returns the samples
    /// of the previous one. A sample at a known offset replaces the earlier one, so an idle stream
    /// does not evict older samples.
    pub fn record(&mut self, info: &InstanceInfo, now: Instant) -> Option<Self> {
        let lineage = info.lineage.as_ref()?;
        let count = KeyCount::of(info)?;
        let mut former = None;
        if self.replid.as_ref() != Some(&lineage.replid) {
            let replid = Some(lineage.replid.clone());
            let present = Self { replid, ..Self::default() };
            former = Some(std::mem::replace(self, present));
        }
        // Drop samples at or past this offset: a full resync can move the offset backwards.
        self.places.retain(|known| known.offset < count.offset);
        if self.places.len() == SAMPLES_MAX {
            self.places.remove(0);
        }
        self.places.push(count);
        self.noted_at = now;
        former
    }

    /// Returns the samples for `replid`, oldest first; empty if it is not the current replication
    /// id.
    pub fn for_replid(&self, replid: &str) -> &[KeyCount] {
        match self.replid.as_deref() == Some(replid) {
            true => &self.places,
            false => &[],
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::Role;
    use crate::testing::healthy_info;

    #[test]
    fn the_last_places_of_the_present_stream_are_kept() {
        let mut counts = KeyCounts::default();
        let mut replica = healthy_info("b", Role::Replica);
        for second in 1..=99 {
            (replica.replica_offset, replica.keys) = (second * 100, second);
            let now = Instant(second * 1_000);
            if counts.needs_sample(&replica, now) {
                counts.record(&replica, now);
            }
        }
        let offsets = |counts: &KeyCounts, replid| {
            let places = counts.for_replid(replid).iter();
            places.map(|place| place.offset).collect::<Vec<_>>()
        };
        let kept = offsets(&counts, "data");
        assert_eq!((kept.len(), kept.last()), (SAMPLES_MAX, Some(&9_900)));
        let later = Instant(900_000);
        assert!(!counts.needs_sample(&replica, later), "the stream has ended: nothing is new");
        replica.keys = 1;
        counts.record(&replica, later);
        assert_eq!(offsets(&counts, "data"), kept, "the same place, with its last count");
        assert_eq!(counts.for_replid("data").last().unwrap().keys, 1);
        replica.loading = true;
        replica.replica_offset += 1;
        assert!(!counts.needs_sample(&replica, Instant(999_000)), "it has only a part of the keys");
        (replica.loading, replica.replica_offset) = (false, 9_900);
        replica.lineage.as_mut().unwrap().replid = "another".into();
        assert!(counts.needs_sample(&replica, later), "a new stream that begins at the same place");
        counts.record(&replica, later);
        assert_eq!(offsets(&counts, "data").len(), 0);
        assert_eq!(offsets(&counts, "another"), [9_900]);
    }
}
