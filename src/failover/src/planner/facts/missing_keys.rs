//! *Proven data*: detects replicas that have dropped keys, by eviction (`replica-ignore-maxmemory
//! no`) or local deletion, although their link is up and their offset matches the primary's.
//!
//! INFO of two instances is never from the same moment. Key counts are therefore compared at the
//! same replication offset, and whatever may have been written or deleted between two offsets
//! counts in the replica's favour. Under heavy writes only a rising `evicted_keys` reveals the
//! loss, since a queue's key count fluctuates anyway.

use std::collections::BTreeMap;

use cfgserver_model::{Address, Group, InstanceInfo, KeyCount, MissingKeys, Sighting, StreamHistory};

use crate::planner::durations::SIMULTANEOUS_MS;
use crate::planner::facts::group::Facts;
use crate::planner::facts::history::{Kinship, is_only_pings};
use crate::planner::facts::member::MemberFacts;

/// Checks a replica for dropped keys against the primary's observed key counts or, if there are
/// none, against the other replicas'.
pub fn missing_keys(
    group: &Group,
    seen: &BTreeMap<Address, Sighting>,
    address: Address,
    info: &InstanceInfo,
) -> Option<MissingKeys> {
    let replid = &info.lineage.as_ref()?.replid;
    let counts = |address: &Address| seen.get(address).map_or(&[][..], |seen| seen.offset_history.key_counts(replid));
    let now = KeyCount::of(info)?;
    let own = counts(&address);
    match counts(&group.primary) {
        [] => {
            let mut others = group.replicas().filter(|(other, _)| **other != address);
            others.find_map(|(other, _)| compare(own, now, counts(other)))
        }
        primarys => compare(own, now, primarys),
    }
}

/// Checks a replica for dropped keys, given its own observed key counts and its primary's.
pub fn missing_keys_by_history(
    info: &InstanceInfo,
    own: &StreamHistory,
    primary: &StreamHistory,
) -> Option<MissingKeys> {
    let replid = &info.lineage.as_ref()?.replid;
    compare(own.key_counts(replid), KeyCount::of(info)?, primary.key_counts(replid))
}

/// Calls [`missing_keys`] for a member.
pub(crate) fn missing(facts: &Facts<'_>, member: &MemberFacts<'_>) -> Option<MissingKeys> {
    missing_keys(facts.group, facts.input.sightings, member.address, &member.info)
}

/// Checks a replica that has caught up with its primary for dropped keys, given fresh INFO of both.
pub(crate) fn missing_after_catch_up(replica: &InstanceInfo, primary: &InstanceInfo) -> Option<MissingKeys> {
    let (has, wanted) = (KeyCount::of(replica)?, KeyCount::of(primary)?);
    if has.offset < wanted.offset {
        return None;
    }
    MissingKeys::between(has, wanted)
}

/// Whether any member had at most `left` keys at a later offset of the replica's stream.
pub(crate) fn are_deleted_later(facts: &Facts<'_>, replica: &MemberFacts<'_>, left: u64) -> bool {
    let own = &*replica.info;
    let is_later = |keys, offset| keys <= left && offset > own.data_offset();
    let has_same_stream = |other: &InstanceInfo| match own.lineage {
        Some(_) => Kinship::between(own, other) == Kinship::Same,
        // Redis before 4.0 has no replication ids.
        None => other.primary == own.primary,
    };
    facts.input.sightings.iter().any(|(address, seen)| {
        let latest = facts.info(*address).filter(|(info, _)| !info.loading && has_same_stream(info));
        let mut counts = own.lineage.iter().flat_map(|ids| seen.offset_history.key_counts(&ids.replid));
        latest.is_some_and(|(info, _)| is_later(info.keys, info.data_offset()))
            || counts.any(|count| is_later(count.keys, count.offset))
    })
}

/// Compares the counts of a replica, `own` and then `now`, with those of its primary.
fn compare(own: &[KeyCount], now: KeyCount, wanted: &[KeyCount]) -> Option<MissingKeys> {
    let as_of = |wanted: &KeyCount| {
        let offset = wanted.offset;
        MissingKeys::between(KeyCount { offset, ..now }, *wanted)
    };
    // Use the replica's newest key count that can be compared with one of the primary's.
    let earlier = own.iter().filter(|place| place.offset < now.offset).rev();
    let by_offset = std::iter::once(&now).chain(earlier).find_map(|has| {
        let last = wanted.last()?;
        match wanted.iter().find(|place| place.offset >= has.offset) {
            // A full resync may have replaced the data since that count, so the current count must fall short too.
            Some(next) => Some(as_of(next).and(MissingKeys::between(*has, *next))),
            None => is_only_pings(has.offset - last.offset, SIMULTANEOUS_MS).then(|| MissingKeys::between(*has, *last)),
        }
    });
    let is_evicting = own.first().is_some_and(|first| first.evicted_keys < now.evicted_keys);
    let fewest = wanted.iter().min_by_key(|place| place.keys);
    by_offset.flatten().or_else(|| as_of(fewest.filter(|_| is_evicting)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(offset: u64, keys: u64) -> KeyCount {
        KeyCount { offset, keys, volatile_keys: 0, evicted_keys: 0 }
    }

    fn missing(own: &[KeyCount], wanted: &[KeyCount]) -> Option<u64> {
        let (now, earlier) = own.split_last()?;
        compare(earlier, *now, wanted).map(|found| found.expected - found.actual)
    }

    #[test]
    fn keys_are_compared_at_the_same_place_of_the_stream() {
        let primary = [at(1_000, 10_000), at(1_014, 10_000)];
        assert_eq!(missing(&[at(1_000, 1_400)], &primary), Some(8_600));
        assert_eq!(missing(&[at(1_000, 9_950)], &primary), None, "nearly all");
        assert_eq!(missing(&[at(1_014, 0)], &primary), Some(10_000), "emptied by hand");
        assert_eq!(missing(&[at(1_000, 10_000), at(1_500, 0)], &primary), None, "clients may have deleted them since");
        let pinged = [at(1_000, 10_000), at(1_014 + 28, 0)];
        assert_eq!(missing(&pinged, &primary), Some(10_000), "only PINGs came since");
        assert_eq!(
            missing(&[at(1_000, 1_400), at(1_100, 1_401)], &primary),
            Some(8_600),
            "the last place that both had"
        );
        assert_eq!(missing(&[at(1_000, 1_400), at(1_100, 10_001)], &primary), None, "it has copied all since");
        assert_eq!(missing(&[at(1_000, 1)], &[at(13_000, 1_000)]), None, "so many were written since");
    }

    #[test]
    fn expired_keys_are_not_missing() {
        let volatile = |keys| KeyCount { volatile_keys: keys, ..at(1_000, keys) };
        assert_eq!(missing(&[volatile(8_000)], &[volatile(10_000)]), None);
        assert_eq!(missing(&[volatile(7_000)], &[volatile(10_000)]), Some(3_000));
    }

    /// Between two INFOs a queue may have been drained and filled again.
    #[test]
    fn beside_a_busy_primary_only_evictions_show_missing_keys() {
        let busy = [at(0, 10_000), at(1_000_000, 10_000), at(2_000_000, 10_000)];
        let earlier = at(500_000, 1_500);
        assert_eq!(missing(&[earlier, at(1_500_000, 1_400)], &busy), None);
        let evicting = |keys| KeyCount { evicted_keys: 700, ..at(1_500_000, keys) };
        assert_eq!(missing(&[earlier, evicting(1_400)], &busy), Some(8_600));
        assert_eq!(missing(&[earlier, evicting(9_950)], &busy), None);
    }
}
