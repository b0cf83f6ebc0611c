//! Thresholds for grading data, and all heuristics based on key counts and uptimes.
//!
//! The heuristics apply when Redis reports no ancestry: after loading an append-only file, and
//! before Redis 7. They rank candidates, raise warnings, and protect data from being overwritten.

use cfgserver_model::{DurationMs, GroupConfig, InstanceInfo, KeyCount, LoadedKeys};

use crate::planner::data::missing_keys::KEY_BYTES;

/// Data is stale if it lacks the writes of this many down-after periods (Sentinel's rule).
const STALE_DOWN_AFTERS: u64 = 10;
/// Replication lag that is tolerated on a busy replica, however short down-after is.
const LAG_MS: DurationMs = 20_000;
/// Replication gaps shorter than this are ignored: a broken link is back within a second or two.
pub(crate) const SHORT_GAP_MS: DurationMs = 5_000;
/// Age beyond which a snapshot is not promoted automatically. By then the clients of a replaced
/// primary have found the new one, and any delayed order has taken effect.
pub(crate) const LONG_AGO_MS: DurationMs = 600_000;
/// Window within which instances that lose power together are judged down, or start again.
pub(crate) const SIMULTANEOUS_MS: DurationMs = 30_000;
/// Up to this uptime, having more changes than keys means that a process may have started empty.
const JUST_STARTED_S: u64 = 10;
/// A key count below 1/N of another counts as far fewer.
const FAR_FEWER: u64 = 2;
/// Up to 1/N of the keys may differ for ordinary reasons, such as expired keys that a primary has
/// not removed yet (`active-expire-effort`).
pub(crate) const ORDINARY_PART: u64 = 4;
/// A difference of 1/N of the keys is not worth a warning.
const NEGLIGIBLE_PART: u64 = 100;
/// Key counts below this are not compared by ratio: a queue that was empty may have a few jobs a
/// moment later.
pub(crate) const FEW_KEYS: u64 = 10;

/// Returns how long a replica's link may have been down before its primary went down.
pub(super) fn max_link_down_ms(config: &GroupConfig) -> DurationMs {
    config.effective_down_after_ms().saturating_mul(STALE_DOWN_AFTERS)
}

/// Returns the replication lag beyond which data is stale.
pub(crate) fn max_lag_ms(config: &GroupConfig) -> DurationMs {
    max_link_down_ms(config).max(LAG_MS)
}

/// Whether a process may have started without keys. For versions that do not report what they
/// loaded.
pub(crate) fn may_have_started_empty(info: &InstanceInfo) -> bool {
    info.loaded == LoadedKeys::AtLeast(0) && info.uptime_s <= JUST_STARTED_S
}

/// Whether a process has just started empty, and has no more keys than a health check or load
/// balancer would write.
pub(crate) fn has_first_keys(info: &InstanceInfo) -> bool {
    loaded_keys(info) == 0 && info.uptime_s <= JUST_STARTED_S && info.keys < FEW_KEYS
}

/// Returns how many keys a process loaded at startup, as far as its version reports it. Clients
/// wrote the rest.
pub(crate) fn loaded_keys(info: &InstanceInfo) -> u64 {
    match info.loaded {
        _ if info.loaded_nothing() => 0,
        LoadedKeys::Snapshot(keys) | LoadedKeys::AtLeast(keys) => keys,
        LoadedKeys::Unknown => info.keys,
    }
}

pub(crate) fn is_far_fewer(keys: u64, than: u64) -> bool {
    keys < than / FAR_FEWER
}

/// Whether two offsets are too close for unrelated streams.
pub(crate) fn is_near(offset: u64, to: u64) -> bool {
    offset.abs_diff(to) <= to / NEGLIGIBLE_PART + 1
}

/// Returns how many keys a replica may lack at its primary's offset.
pub(super) fn tolerated_gap(primary: KeyCount) -> u64 {
    primary.volatile_keys / ORDINARY_PART + primary.keys / NEGLIGIBLE_PART
}

/// Whether a restarted instance has lost keys that another one still has, beyond the fluctuation of
/// the recent counts in `lately`. Volatile keys count only if the instance may have started empty:
/// a replica keeps them until its primary deletes them.
pub(crate) fn has_lost_keys(
    restarted: &InstanceInfo,
    other: &InstanceInfo,
    lately: &[KeyCount],
    may_be_new: bool,
) -> bool {
    let expected = fewest_lasting(lately).map_or(persistent_keys(other), |fewest| fewest.min(persistent_keys(other)));
    let lacks_lasting =
        expected > FEW_KEYS && persistent_keys(restarted) * ORDINARY_PART < expected * (ORDINARY_PART - 1);
    lacks_lasting || may_be_new && is_far_fewer(restarted.keys, other.keys)
}

/// Whether a primary has restarted with clearly fewer keys than it had `before`.
pub fn restarted_with_less(restarted: &InstanceInfo, before: &InstanceInfo, lately: &[KeyCount]) -> bool {
    let started_empty = (restarted.loaded_nothing() || may_have_started_empty(restarted)) && before.keys > FEW_KEYS;
    started_empty || has_lost_keys(restarted, before, lately, false)
}

/// Whether data loaded without a replication history could be the group's, judging by its recent
/// key counts.
pub(crate) fn resembles(info: &InstanceInfo, lately: &[KeyCount]) -> bool {
    let is_too_small = fewest_lasting(lately).is_some_and(|fewest| is_far_fewer(info.keys, fewest));
    !is_too_small && !is_far_more(info.keys, lately)
}

/// Whether `keys` is far more than the group can recently have had. A fluctuating count may have
/// peaked between two samples, by as many keys as fit into the replication stream.
pub(crate) fn is_far_more(keys: u64, lately: &[KeyCount]) -> bool {
    let Some(((_, most), (first, last))) = range(lately, |count| count.keys).zip(range(lately, |count| count.offset))
    else {
        return false;
    };
    let unseen = if may_swing(lately) {
        (last - first) / KEY_BYTES
    } else {
        0
    };
    is_far_fewer(most.max(FEW_KEYS).saturating_add(unseen), keys)
}

/// Whether a process has loaded far more keys than a primary can have had. `unseen` is the most by which its stream grew between two
/// counts, or `None` if nobody saw where that stream ended.
pub(crate) fn is_too_large_for_former_primary(info: &InstanceInfo, lately: &[KeyCount], unseen: Option<u64>) -> bool {
    let keys = loaded_keys(info).saturating_sub(unseen.unwrap_or_default() / KEY_BYTES);
    // Producers may have filled its queue after the last count. From Redis 7 on, its snapshot would show the group's history.
    let may_be_filled = unseen.is_none() || !matches!(info.loaded, LoadedKeys::Snapshot(_)) && may_swing(lately);
    is_far_more(if may_be_filled { keys / NEGLIGIBLE_PART } else { keys }, lately)
}

/// Whether these key counts may fluctuate like those of a queue.
fn may_swing(lately: &[KeyCount]) -> bool {
    range(lately, |count| count.keys).is_none_or(|(fewest, most)| most <= FEW_KEYS || is_far_fewer(fewest, most))
}

fn range(counts: &[KeyCount], of: fn(&KeyCount) -> u64) -> Option<(u64, u64)> {
    counts.iter().map(of).min().zip(counts.iter().map(of).max())
}

fn fewest_lasting(counts: &[KeyCount]) -> Option<u64> {
    counts
        .iter()
        .map(|count| count.keys.saturating_sub(count.volatile_keys))
        .min()
}

/// Returns the number of keys without an expiry.
pub(crate) fn persistent_keys(info: &InstanceInfo) -> u64 {
    info.keys.saturating_sub(info.volatile_keys)
}

#[cfg(test)]
mod tests {
    use cfgserver_model::Role;
    use cfgserver_model::testing::healthy_info;

    use super::*;

    fn with_keys(keys: u64) -> InstanceInfo {
        InstanceInfo {
            keys,
            ..healthy_info("a", Role::Primary)
        }
    }

    /// Key counts, 6,000 bytes of the stream apart.
    fn counts(keys: [u64; 3]) -> Vec<KeyCount> {
        let count = |(place, keys): (u64, u64)| KeyCount {
            offset: place * 6_000,
            ..KeyCount::from_info_unchecked(&with_keys(keys))
        };
        (1..).zip(keys).map(count).collect()
    }

    #[test]
    fn a_queue_may_have_peaked_between_two_samples_and_a_steady_data_set_has_not() {
        assert!(is_far_more(500, &counts([100, 100, 100])));
        assert!(!is_far_more(500, &counts([100, 0, 20])));
        assert!(!is_far_more(500, &counts([0, 0, 0])));
        assert!(is_far_more(5_000, &counts([0, 0, 0])));
    }

    #[test]
    fn a_former_primary_may_have_a_full_queue_or_writes_from_after_the_last_count() {
        let is_too_large =
            |keys, lately, unseen| is_too_large_for_former_primary(&with_keys(keys), &counts(lately), unseen);
        assert!(is_too_large(500, [100, 100, 100], Some(0)));
        assert!(!is_too_large(500, [100, 100, 100], Some(6_000)));
        assert!(!is_too_large(50_000, [100, 0, 20], Some(0)));
        assert!(is_too_large(500_000, [100, 0, 20], Some(0)));
        assert!(!is_too_large(500, [100, 100, 100], None));
        assert!(is_too_large(50_000, [100, 100, 100], None));
    }

    #[test]
    fn a_drained_queue_has_lost_no_keys() {
        let has_lost = |lately| has_lost_keys(&with_keys(0), &with_keys(400), &counts(lately), false);
        assert!(has_lost([400, 400, 400]));
        assert!(!has_lost([400, 0, 400]));
    }
}
