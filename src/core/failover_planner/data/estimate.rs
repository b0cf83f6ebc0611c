//! The thresholds by which data is judged, and every guess from key counts and uptimes.
//!
//! Guesses are for when Redis shows no ancestry: after loading an append-only file, and before Redis 7. They rank candidates, warn,
//! and protect data from being overwritten.

use crate::core::model::{Age, Facts, GroupConfig, KeyCount, Loaded};

/// Data is stale if it lacks the writes of this many times down-after (Sentinel's rule)...
const STALE_DOWN_AFTERS: u64 = 10;
/// ...but a busy replica may lag by this much, whatever down-after is.
const LAG_MS: Age = 20_000;
/// A shorter gap is no absence: a broken link is back within a second or two.
pub(in crate::core::failover_planner) const MOMENT_MS: Age = 5_000;
/// An older snapshot is not promoted automatically. Clients of a replaced primary have found the new one by then, and an order
/// that was delayed has taken effect.
pub(in crate::core::failover_planner) const LONG_AGO_MS: Age = 600_000;
/// Instances that lose power together are judged down, or start, within this time.
pub(in crate::core::failover_planner) const TOGETHER_MS: Age = 30_000;
/// Until this uptime, more changes than keys mean that a process may have started without any.
const JUST_STARTED_S: u64 = 10;
/// Fewer than one in this many keys are far fewer.
const FAR_FEWER: u64 = 2;
/// One in this many keys may differ for ordinary reasons, such as expired keys that a primary has not removed yet
/// (`active-expire-effort`).
pub(in crate::core::failover_planner) const ORDINARY_PART: u64 = 4;
/// One in this many keys is not worth a warning.
const NEGLIGIBLE_PART: u64 = 100;
/// Less than this part of `maxmemory` is soon written.
pub(in crate::core::failover_planner) const HEADROOM_PART: u64 = 16;

/// For how long the link of a replica may have been down before its primary was.
pub(super) fn cut_off_limit_ms(config: &GroupConfig) -> Age {
    config.silence_ms().saturating_mul(STALE_DOWN_AFTERS)
}

/// The replication lag beyond which data is stale.
pub(in crate::core::failover_planner) fn lag_limit_ms(config: &GroupConfig) -> Age {
    cut_off_limit_ms(config).max(LAG_MS)
}

/// Whether a process may have started without keys, by a version that does not show what it loaded.
pub(in crate::core::failover_planner) fn may_have_started_empty(facts: &Facts) -> bool {
    facts.loaded == Loaded::AtLeast(0) && facts.uptime_s <= JUST_STARTED_S
}

pub(in crate::core::failover_planner) fn is_far_fewer(keys: u64, than: u64) -> bool {
    keys < than / FAR_FEWER
}

/// How many keys a replica may lack at the offset of its primary.
pub(super) fn tolerated_gap(primary: KeyCount) -> u64 {
    primary.volatile_keys / ORDINARY_PART + primary.keys / NEGLIGIBLE_PART
}

/// Whether a restarted primary has lost keys that a replica still has. Keys that expire count only if the primary may have started
/// empty: a replica keeps them until its primary deletes them.
pub(in crate::core::failover_planner) fn has_lost_keys(primary: &Facts, replica: &Facts, may_be_new: bool) -> bool {
    let lacks_lasting = lasting(primary) * ORDINARY_PART < lasting(replica) * (ORDINARY_PART - 1);
    lacks_lasting || may_be_new && is_far_fewer(primary.keys, replica.keys)
}

/// Whether a file without a history may hold the data of a group that had these key counts lately.
pub(in crate::core::failover_planner) fn resembles(facts: &Facts, known: &[KeyCount]) -> bool {
    let fewest = known
        .iter()
        .map(|count| count.keys.saturating_sub(count.volatile_keys))
        .min();
    let most = known.iter().map(|count| count.keys).max().filter(|most| *most > 0);
    let is_too_small = fewest.is_some_and(|fewest| is_far_fewer(facts.keys, fewest));
    !is_too_small && most.is_none_or(|most| !is_far_fewer(most, facts.keys))
}

/// Keys that do not expire.
pub(in crate::core::failover_planner) fn lasting(facts: &Facts) -> u64 {
    facts.keys.saturating_sub(facts.volatile_keys)
}
