//! A primary's replication offset over time. Gives the age of a replica's data regardless of what
//! the replica reports about its link.

use std::sync::Arc;

use crate::{DurationMs, InstanceInfo, Instant, KeyCount, KeyCounts, Role};

/// Maximum number of offset samples. Older samples are spaced further apart.
const MOMENTS_MAX: usize = 64;
const EVERY_MS: DurationMs = 2_000;

/// Recent samples of a primary's replication offset, and of an instance's key counts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StreamHistory {
    counts: KeyCounts,
    /// Key counts of the previous stream, which replicas still hold until they switch to another.
    former_counts: KeyCounts,
    present: OffsetSamples,
    /// The stream before the last restart, which replicas still hold until they resync.
    former: OffsetSamples,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct OffsetSamples {
    /// The replication id that the offsets belong to.
    replid: Option<Arc<str>>,
    /// (time, offset) samples, oldest first.
    moments: Vec<(Instant, u64)>,
}

impl StreamHistory {
    /// Whether an INFO reply has anything new to [record](Self::record).
    pub fn needs_sample(&self, info: &InstanceInfo, now: Instant) -> bool {
        if self.counts.needs_sample(info, now) {
            return true;
        }
        let Some(lineage) = info.lineage.as_ref().filter(|_| info.role == Role::Primary) else {
            return self.present != OffsetSamples::default();
        };
        self.present.replid.as_ref() != Some(&lineage.replid) || self.present.is_due(now)
    }

    /// Records the offset and key counts from an INFO reply.
    pub fn record(&mut self, info: &InstanceInfo, now: Instant) {
        self.count_keys(info, now);
        let Some(lineage) = info.lineage.as_ref().filter(|_| info.role == Role::Primary) else {
            (self.present, self.former) = Default::default();
            return;
        };
        if self.present.replid.as_ref() != Some(&lineage.replid) {
            let ended = std::mem::take(&mut self.present);
            // A restarted primary changes its replication id again when its first replica connects. No replica has
            // the interim id, whose offset stays 0, so its samples must not replace the former history.
            if ended.moments.last().is_some_and(|(_, written)| *written > 0) {
                self.former = ended;
            }
            self.present.replid = Some(lineage.replid.clone());
        }
        if self.present.is_due(now) {
            self.present.note(info.primary_offset, now);
        }
    }

    fn count_keys(&mut self, info: &InstanceInfo, now: Instant) {
        if self.counts.needs_sample(info, now)
            && let Some(former) = self.counts.record(info, now)
        {
            self.former_counts = former;
        }
    }

    /// Returns the key count samples for `replid`, oldest first.
    pub fn key_counts(&self, replid: &str) -> &[KeyCount] {
        match self.counts.for_replid(replid) {
            [] => self.former_counts.for_replid(replid),
            present => present,
        }
    }

    /// Returns when the instance was last observed as the primary of `replid`, if that stream ended
    /// with a restart.
    pub fn ended_at(&self, replid: &str) -> Option<Instant> {
        let is_former = self.former.replid.as_deref() == Some(replid);
        self.former.moments.last().filter(|_| is_former).map(|(at, _)| *at)
    }

    /// Returns the latest offset of `replid` sampled at or before `moment`.
    pub fn offset_at(&self, replid: &str, moment: Instant) -> Option<u64> {
        let mut moments = self.stream(replid)?.moments.iter().rev();
        moments.find(|(at, _)| *at <= moment).map(|(_, written)| *written)
    }

    fn stream(&self, replid: &str) -> Option<&OffsetSamples> {
        let streams = [&self.present, &self.former];
        streams.into_iter().find(|stream| stream.replid.as_deref() == Some(replid))
    }

    /// Returns the time of the first sample in which the offset of `replid` exceeded `offset`.
    pub fn first_exceeded_at(&self, replid: &str, offset: u64) -> Option<Instant> {
        let mut moments = self.stream(replid)?.moments.iter();
        moments.find(|(_, written)| *written > offset).map(|(at, _)| *at)
    }
}

impl OffsetSamples {
    fn is_due(&self, now: Instant) -> bool {
        self.moments.last().is_none_or(|(at, _)| now.since(*at) >= EVERY_MS)
    }

    fn note(&mut self, offset: u64, now: Instant) {
        if self.moments.len() == MOMENTS_MAX {
            // Drop the sample that leaves the smallest gap relative to its age: older history may be coarser.
            let gap = |place: &usize| {
                let [before, at, after] = [place - 1, *place, place + 1].map(|place| self.moments[place].0);
                after.since(before) * 1_000 / now.since(at).max(1)
            };
            let least = (1..MOMENTS_MAX - 1).min_by_key(gap);
            self.moments.remove(least.unwrap_or_default());
        }
        self.moments.push((now, offset));
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::Lineage;
    use crate::testing::healthy_info;

    #[test]
    fn the_age_of_an_offset_is_known_however_long_ago_it_was() {
        let mut written = StreamHistory::default();
        let mut primary = healthy_info("a", Role::Primary);
        let replid = primary.lineage.as_ref().unwrap().replid.clone();
        for second in 0..2_000 {
            primary.primary_offset = second * 10;
            written.record(&primary, Instant(second * 1_000));
        }
        assert!(written.present.moments.len() <= MOMENTS_MAX);
        let age = |offset| written.first_exceeded_at(&replid, offset).map(|at| 2_000_000 - at.0);
        assert_eq!(age(19_990), None, "it has everything");
        assert!(age(19_900).unwrap() <= 10_000);
        for (offset, expected) in [(19_000, 100_000), (17_000, 300_000), (9_000, 1_100_000)] {
            let age = age(offset).unwrap();
            assert!(age <= expected && age * 10 > expected * 8, "{age} {expected} {written:?}");
        }
        assert_eq!(written.first_exceeded_at("another", 0), None);

        // The primary has restarted, and its replicas have not reconnected yet.
        let restarted = Lineage { replid: "restarted".into(), replid2: None };
        primary.lineage = Some(restarted);
        written.record(&primary, Instant(2_000_000));
        assert!(
            written.first_exceeded_at(&replid, 19_900).is_some() && written.first_exceeded_at("restarted", 0).is_some()
        );
        primary.role = Role::Replica;
        assert!(written.needs_sample(&primary, Instant(2_001_000)));
        written.record(&primary, Instant(2_001_000));
        assert_eq!(written.first_exceeded_at(&replid, 0), None, "it is no primary any more");
        assert_eq!(written.key_counts(&replid).last().unwrap().offset, 19_990);
    }
}
