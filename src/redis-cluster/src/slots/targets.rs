//! Checks whether a shard can receive keys without losing any: all its nodes must be able to load
//! them, and its primary must have room.

use cfgserver_failover::planner::capacity_blockers;
use cfgserver_model::text::data_size;
use cfgserver_model::{Address, ClusterNodeReport, InstanceInfo, RedisClusterSnapshot};

use crate::spares::{capacity_of, data_of};

/// Free memory that the target needs, in tenths of the incoming bytes.
const ROOM_TENTHS: u64 = 13;

/// A node's address and replies.
type Node<'a> = (Address, &'a ClusterNodeReport);

/// Returns why `target`, one of its replicas or one of `joining` cannot load the keys of `source`.
///
/// A replica drops a key that it cannot load, and stays in sync. One that is down counts too: it
/// may continue from the backlog.
pub fn format_blocker<'a>(
    picture: &'a RedisClusterSnapshot,
    (from, source): Node<'_>,
    (to, target): Node<'a>,
    joining: impl IntoIterator<Item = Node<'a>>,
) -> Option<String> {
    if source.instance_info.keys == 0 {
        return None;
    }
    let known = picture.nodes.values().filter_map(|node| Some((node, node.last.as_deref()?)));
    let shard = picture.nodes.get(&target.view.id).and_then(|node| node.shard);
    let replicas = known.filter(|(node, its)| {
        let follows = its.view.own.primary.as_ref() == Some(&target.view.id);
        follows || shard.is_some() && node.shard == shard
    });
    let replicas = replicas.map(|(node, its)| (node.address, its));
    let mut nodes = std::iter::once((to, target)).chain(replicas).chain(joining);
    nodes.find_map(|(address, node)| {
        let blockers = capacity_blockers(capacity_of(node), data_of(source, 0), &from.to_string());
        let role = if address == to { String::new() } else { format!(", a replica of {to},") };
        Some(format!("{address}{role} cannot accept keys: it {}", blockers.first()?))
    })
}

/// Returns the bytes that an instance can take before it evicts keys or refuses writes; `None` if it
/// has no limit.
pub fn free_memory(info: &InstanceInfo) -> Option<u64> {
    let memory = info.memory;
    let used = memory.used.saturating_sub(memory.uncounted);
    (memory.limit > 0).then(|| memory.limit.saturating_sub(used))
}

/// Returns why a primary has no room for `bytes` of keys.
pub fn memory_blocker(address: Address, target: &InstanceInfo, bytes: u64) -> Option<String> {
    let free = free_memory(target).filter(|free| *free < bytes / 10 * ROOM_TENTHS)?;
    let (free, bytes) = (data_size(free), data_size(bytes));
    Some(format!("{address} has only {free} free below maxmemory: not enough for {bytes} plus buffers"))
}

/// Returns why a migration must stop: its target has evicted keys since `before`.
pub fn eviction_blocker(address: Address, before: u64, target: &InstanceInfo) -> Option<String> {
    (target.evicted_keys > before).then(|| format!("{address} has reached its maxmemory and is evicting keys"))
}
