//! Measures slots: all of them for a plan, the keys of some before they move, and the largest and hottest for the status.

use std::collections::BTreeMap;

use bytes::Bytes;
use cfgserver_failover::detection::{parse_keys, parse_slot_stats, reply_as_u64};
use cfgserver_model::{
    Address, BalanceMetric, DurationMs, NotableSlots, RedisClusterSnapshot, SlotSize, SlotSizes, Slots,
};

use super::calls::{SlotClient, SlotJobError, command_with_args, refusal, refused};
use crate::conversations::{Request, all};

/// Maximum number of keys that a plan samples per shard; the next two constants are the limits per
/// Redis Cluster and per slot. Unsampled keys count as the mean of their slot.
const KEYS_OF_SHARD: u64 = 200_000;
const KEYS_OF_ALL: u64 = 1_000_000;
pub(super) const KEYS_OF_SLOT: u64 = 10_000;
/// Maximum number of slots per `CLUSTER SLOT-STATS` reply.
const STATS_AT_ONCE: usize = 1_024;
/// Length of the load sampling window.
const LOAD_MS: DurationMs = 2_000;
/// Minimum CPU time within the sampling window. Below it, the totals since the last statistics
/// reset are used.
const LOAD_US_MIN: u64 = 20_000;

/// The keys of each slot, with their sizes in bytes.
pub(super) type SizedKeys = BTreeMap<u16, Vec<(Bytes, u64)>>;

/// Measures the size of every slot, and its CPU load if `by` asks for that.
pub(super) async fn measure(
    calls: SlotClient<'_>,
    picture: &RedisClusterSnapshot,
    by: BalanceMetric,
) -> Result<SlotSizes, SlotJobError> {
    let budget = KEYS_OF_SHARD.min(KEYS_OF_ALL / picture.shards.len().max(1) as u64);
    let asked = picture.primaries().map(|(.., node)| async move {
        let (address, slots) = (node.address, &node.slots);
        let has_stats = node.info().is_some_and(|info| info.release.has_slot_stats());
        let mut sizes = match has_stats {
            true => stats(calls, address, slots).await?,
            false => SlotSizes::new(),
        };
        if by == BalanceMetric::Load && !sizes.values().any(|size| size.cpu_us.is_some()) {
            return Err(SlotJobError::Fault(format!(
                "{address} does not measure the load of its slots: that takes Redis 8.2 or Valkey 8 with cluster-slot-stats-enabled yes"
            )));
        }
        let mut recent = SlotSizes::new();
        if by == BalanceMetric::Load {
            calls.sleep(LOAD_MS).await;
            recent = stats(calls, address, slots).await?;
        }
        add_samples(calls, address, slots, budget, &mut sizes).await?;
        Ok((sizes, recent))
    });
    let asked: Vec<Result<(SlotSizes, SlotSizes), SlotJobError>> = all(asked).await;
    let (mut sizes, mut later) = (SlotSizes::new(), SlotSizes::new());
    for one in asked {
        let (own, recent) = one?;
        sizes.extend(own);
        later.extend(recent);
    }
    let since = |slot: &u16, size: &SlotSize| Some(later.get(slot)?.cpu_us?.saturating_sub(size.cpu_us?));
    if sizes.iter().filter_map(|(slot, size)| since(slot, size)).sum::<u64>() >= LOAD_US_MIN {
        sizes
            .iter_mut()
            .for_each(|(slot, size)| size.cpu_us = since(slot, size));
    }
    Ok(sizes)
}

async fn stats(calls: SlotClient<'_>, address: Address, slots: &Slots) -> Result<SlotSizes, SlotJobError> {
    let mut sizes = SlotSizes::new();
    for some in Vec::from_iter(slots.iter()).chunks(STATS_AT_ONCE) {
        let range = format!("CLUSTER SLOT-STATS SLOTSRANGE {} {}", some[0], some[some.len() - 1]);
        let replies = calls.ask(address, &[command_with_args(&range, [])]).await?;
        sizes.extend(replies.iter().flat_map(parse_slot_stats));
    }
    Ok(sizes)
}

pub(super) fn count_requests(slots: &Slots) -> Vec<Request> {
    let request = |slot| command_with_args(&format!("CLUSTER COUNTKEYSINSLOT {slot}"), []);
    slots.iter().map(request).collect()
}

/// Returns how many keys a node holds in each of these slots, whether or not it owns them.
pub(super) async fn count_keys(
    calls: SlotClient<'_>,
    address: Address,
    slots: &Slots,
) -> Result<Vec<(u16, u64)>, SlotJobError> {
    let replies = calls.ask(address, &count_requests(slots)).await?;
    let read = |(slot, reply)| match reply_as_u64(reply) {
        Some(keys) => Ok((slot, keys)),
        None => Err(refused(
            address,
            "CLUSTER COUNTKEYSINSLOT",
            refusal(reply).unwrap_or_default(),
        )),
    };
    slots.iter().zip(&replies).map(read).collect()
}

async fn add_samples(
    calls: SlotClient<'_>,
    address: Address,
    slots: &Slots,
    budget: u64,
    sizes: &mut SlotSizes,
) -> Result<(), SlotJobError> {
    let mut counts = count_keys(calls, address, slots).await?;
    counts.retain(|(_, keys)| *keys > 0);
    // Small slots leave their share to the large ones.
    counts.sort_by_key(|(_, keys)| *keys);
    let (mut left, mut wanted) = (budget, Vec::new());
    for (place, (slot, keys)) in counts.iter().enumerate() {
        let share = (left / (counts.len() - place) as u64).clamp(1, KEYS_OF_SLOT).min(*keys);
        sizes.entry(*slot).or_default().keys = *keys;
        left = left.saturating_sub(share);
        wanted.push((*slot, share));
        let is_full =
            wanted.iter().map(|(_, share)| share).sum::<u64>() >= KEYS_OF_SLOT || wanted.len() >= STATS_AT_ONCE;
        if is_full || place + 1 == counts.len() {
            for (slot, keys) in sized_keys(calls, address, &std::mem::take(&mut wanted)).await? {
                let (size, bytes) = (sizes.entry(slot).or_default(), keys.iter().map(|(_, bytes)| *bytes));
                size.largest_key = bytes.clone().max().unwrap_or(0);
                // What the server has counted is better than a part, and worse than the whole: it leaves out the names of keys.
                let estimate = bytes.sum::<u64>().saturating_mul(size.keys) / keys.len().max(1) as u64;
                size.bytes = size.bytes.max(estimate);
            }
        }
    }
    Ok(())
}

/// Lists up to the given number of keys per slot, with their sizes. A key that the node does not
/// serve has size 0.
pub(super) async fn sized_keys(
    calls: SlotClient<'_>,
    address: Address,
    wanted: &[(u16, u64)],
) -> Result<SizedKeys, SlotJobError> {
    let names = key_names(calls, address, wanted).await?;
    let requests = Vec::from_iter(
        names
            .values()
            .flatten()
            .map(|key| command_with_args("MEMORY USAGE", [key])),
    );
    let replies = calls.ask(address, &requests).await?;
    let is_denied = |why: &&str| why.starts_with("NOPERM") || why.starts_with("ERR");
    if let Some(why) = replies.iter().filter_map(refusal).find(is_denied) {
        return Err(refused(address, "MEMORY USAGE", why));
    }
    let mut sizes = replies.iter().map(|reply| reply_as_u64(reply).unwrap_or(0));
    let sized = |(slot, keys): (u16, Vec<Bytes>)| (slot, keys.into_iter().zip(&mut sizes).collect());
    Ok(names.into_iter().map(sized).collect())
}

pub(super) async fn key_names(
    calls: SlotClient<'_>,
    address: Address,
    wanted: &[(u16, u64)],
) -> Result<BTreeMap<u16, Vec<Bytes>>, SlotJobError> {
    let request = |(slot, keys): &(u16, u64)| command_with_args(&format!("CLUSTER GETKEYSINSLOT {slot} {keys}"), []);
    let replies = calls.ask(address, &Vec::from_iter(wanted.iter().map(request))).await?;
    match replies.iter().find_map(refusal) {
        Some(why) => Err(refused(address, "CLUSTER GETKEYSINSLOT", why)),
        None => Ok(wanted
            .iter()
            .map(|(slot, _)| *slot)
            .zip(replies.iter().map(parse_keys))
            .collect()),
    }
}

/// Returns a primary's largest and hottest slot, or `None` if the query fails.
pub(super) async fn notable(
    calls: SlotClient<'_>,
    address: Address,
    slots: &Slots,
    has_stats: bool,
) -> Option<NotableSlots> {
    let (largest, hottest) = if has_stats {
        let request = |by| command_with_args(&format!("CLUSTER SLOT-STATS ORDERBY {by} LIMIT 1"), []);
        let requests = ["memory-bytes", "key-count", "cpu-usec"].map(request);
        let replies = calls.ask(address, &requests).await.ok()?;
        let first = |place: usize| parse_slot_stats(replies.get(place)?).pop();
        (
            first(0).filter(|(_, size)| size.bytes > 0).or_else(|| first(1)),
            first(2),
        )
    } else {
        let counts = count_keys(calls, address, slots).await.ok()?;
        let size = |keys| SlotSize {
            keys,
            ..SlotSize::default()
        };
        let largest = counts.into_iter().max_by_key(|(_, keys)| *keys);
        (largest.map(|(slot, keys)| (slot, size(keys))), None)
    };
    let largest = largest.filter(|(_, size)| size.keys > 0);
    let hottest = hottest.and_then(|(slot, size)| Some((slot, size.cpu_us.filter(|us| *us > 0)?)));
    Some(NotableSlots {
        largest_slot: largest.map(|(slot, _)| slot),
        largest_slot_keys: largest.map_or(0, |(_, size)| size.keys),
        largest_slot_bytes: largest.map_or(0, |(_, size)| size.bytes),
        hottest_slot: hottest.map(|(slot, _)| slot),
        hottest_slot_cpu_ms: hottest.map_or(0, |(_, us)| us / 1_000),
    })
}
