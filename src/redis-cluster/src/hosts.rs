//! Drain progress of the Redis Cluster nodes on a host: how many primaries are left to move,
//! whether the host may be rebooted, and whether it is back.

use std::net::IpAddr;
use std::sync::Arc;

use cfgserver_model::{
    ClusterNodeId, Drain, DrainStage, ObservedClusterNode, RedisCluster, RedisClusterName, RedisClusterSnapshot,
};
use cfgserver_state::State;

/// Looks up the latest snapshot of a Redis Cluster by name.
pub type ClusterSnapshotLookup<'a> = &'a dyn Fn(&RedisClusterName) -> Option<Arc<RedisClusterSnapshot>>;

/// The drain progress of all Redis Cluster nodes on one host.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HostShards {
    /// Number of Redis Cluster nodes on the host.
    pub nodes: usize,
    /// Number of the host's nodes that are down.
    pub down: usize,
    /// Number of the host's nodes that have restarted since the drain became ready, and are in
    /// sync.
    pub back: usize,
    /// Number of primaries still to move away, or back.
    pub remaining: u64,
    /// Blockers for the next stage of the drain, each as a cluster name or address with a reason.
    pub blockers: Vec<(String, String)>,
}

impl HostShards {
    pub fn of(state: &State, pictures: ClusterSnapshotLookup<'_>, host: IpAddr, drain: &Drain) -> Self {
        let mut shards = Self::default();
        for cluster in state.redis_clusters_on(host) {
            match pictures(&cluster.name) {
                Some(picture) => shards.add(cluster, &picture, host, drain),
                None => {
                    shards.nodes += cluster.nodes_on(host).count();
                    shards.blockers.push((cluster.name.to_string(), "its state is not known yet".to_owned()));
                }
            }
        }
        shards
    }

    fn add(&mut self, cluster: &RedisCluster, picture: &RedisClusterSnapshot, host: IpAddr, drain: &Drain) {
        let here = || picture.nodes.iter().filter(|(_, node)| node.address.ip == host);
        let left = match drain.is_active() {
            true => here().filter(|(id, _)| picture.is_primary(id)).count(),
            false => cluster.shards_drained_from(host).count(),
        };
        self.remaining += left as u64;
        if left > 0 || cluster.work.moving.is_some() {
            let why = picture.waits.first().map_or("a switchover is in progress", String::as_str);
            self.blockers.push((cluster.name.to_string(), why.to_owned()));
        }
        for (id, node) in here() {
            let run_id = node.info().map(|info| &info.run_id);
            let fault = out_of_sync(picture, id, node);
            let is_new = match &drain.stage {
                DrainStage::Ready { processes } => {
                    run_id.is_some() && run_id != processes.get(&node.address).and_then(Option::as_ref)
                }
                DrainStage::Moving | DrainStage::Returning => false,
            };
            self.nodes += 1;
            self.down += usize::from(node.down_ms().is_some());
            self.back += usize::from(is_new && fault.is_none());
            // A node that is already down does not block the drain. The others need their run ids recorded first,
            // because a new run id is what shows the reboot.
            let is_off = drain.is_active() && node.down_ms().is_some();
            let is_recorded = run_id == cluster.nodes.get(id).and_then(|known| known.run_id.as_ref());
            let fault = fault.or((!is_recorded).then_some("restarted, not checked yet")).filter(|_| !is_off);
            self.blockers.extend(fault.map(|why| (node.address.to_string(), why.to_owned())));
        }
    }
}

/// Returns why a node is unreachable or out of sync.
fn out_of_sync(picture: &RedisClusterSnapshot, id: &ClusterNodeId, node: &ObservedClusterNode) -> Option<&'static str> {
    let Some(info) = node.info() else {
        return Some("it is not responding");
    };
    let (primary_id, primary) = picture.primary(node.shard?)?;
    let Some(of_primary) = primary.info() else {
        return Some("the primary of its shard is not responding");
    };
    // An older release cannot sync until it is upgraded, and the upgrade may be the reason for the drain.
    let can_copy = info.release.can_load_data_of(&of_primary.release);
    (primary_id != id && can_copy && !node.is_in_sync_with(primary)).then_some("it is not in sync")
}
