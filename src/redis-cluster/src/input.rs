//! The input for decisions about one Redis Cluster.

use cfgserver_model::{
    Address, ClockReading, ClusterNodeId, ClusterNodeReport, ClusterWork, DurationMs, ObservedClusterNode,
    RedisCluster, RedisClusterSnapshot, ShardNumber, SlotWork, Timestamp,
};
use cfgserver_state::State;

use crate::way_out;

/// The replicated record and the observed snapshot of one Redis Cluster, from which its next step
/// is planned.
#[derive(Clone, Copy)]
pub struct ClusterInput<'a> {
    pub state: &'a State,
    pub cluster: &'a RedisCluster,
    pub snapshot: &'a RedisClusterSnapshot,
    /// The current wall-clock and log time. The log time is not behind the state.
    pub times: ClockReading,
}

impl<'a> ClusterInput<'a> {
    /// Returns a clone of the recorded work, for modification.
    pub(super) fn work(&self) -> ClusterWork {
        self.cluster.work.clone()
    }

    /// Returns a clone of the recorded work, with `change` applied to its slot work.
    pub(super) fn work_with(&self, change: impl FnOnce(&mut SlotWork)) -> ClusterWork {
        let mut work = self.work();
        if let Some(slots) = &mut work.slots {
            change(slots);
        }
        work
    }

    /// Returns the replies of a spare, or of a former node.
    pub(super) fn outside(&self, address: Address) -> Option<&'a ClusterNodeReport> {
        self.snapshot.outside.get(&address)?.as_deref().ok()
    }

    /// Returns the replies of a spare, before or after it has joined. After joining, its address
    /// may change.
    pub(super) fn joining_node(&self, id: &ClusterNodeId, address: Address) -> Option<&'a ClusterNodeReport> {
        let joined = self.snapshot.nodes.get(id).and_then(ObservedClusterNode::report);
        joined.or_else(|| self.outside(address).filter(|answers| answers.view.id == *id))
    }

    /// Whether a spare knows other nodes, or they know it.
    pub(super) fn has_met(&self, id: &ClusterNodeId, address: Address) -> bool {
        let knows_others = |answers: &ClusterNodeReport| answers.view.has_handshake || !answers.view.others.is_empty();
        self.snapshot.nodes.contains_key(id) || self.joining_node(id, address).is_some_and(knows_others)
    }

    /// Returns why keys cannot move now. That needs a reply from every primary, and no former
    /// primary that still claims its slots.
    pub(super) fn missing_primary(&self) -> Option<String> {
        self.missing_primary_except(|_| false)
    }

    pub(super) fn missing_primary_except(&self, is_exempt: impl Fn(ShardNumber) -> bool) -> Option<String> {
        // A returned former primary has outdated keys, and claims their slots until it learns of its successor.
        let mut nodes =
            self.snapshot.nodes.iter().filter(|(id, node)| node.shard.is_some() && !self.snapshot.is_primary(id));
        let former = nodes.find(|(_, node)| node.report().is_some_and(|its| its.view.own.primary.is_none()));
        let former =
            former.map(|(_, node)| format!("{} does not know yet that it was replaced as primary", node.address));
        let absent = self.absent_primary(|shard, node| node.is_up() && !node.is_suspected || is_exempt(shard));
        absent.or(former).or_else(|| self.unresolved_name())
    }

    fn absent_primary(&self, is_there: impl Fn(ShardNumber, &ObservedClusterNode) -> bool) -> Option<String> {
        let (shard, _, node) = self.snapshot.primaries().find(|(shard, _, node)| !is_there(*shard, node))?;
        let what = if node.is_up() { "is flagged as failing by other nodes" } else { "is not responding" };
        let advice = match self.is_stuck(shard) {
            true => format!("; {}", way_out(self, shard)),
            false => String::new(),
        };
        Some(format!("{}, the primary of shard {shard}, {what}{advice}", node.address))
    }

    pub(super) fn is_drained(&self, address: Address) -> bool {
        self.state.is_drained(address.ip)
    }

    /// Returns `cluster-node-timeout` as elections use it: at least a second.
    pub(super) fn election_ms(&self) -> DurationMs {
        self.snapshot.node_timeout_ms.max(1_000)
    }

    /// Returns the log time `ms` from now.
    pub(super) fn log_time_in(&self, ms: DurationMs) -> Timestamp {
        Timestamp(self.times.log.0.saturating_add(ms))
    }

    pub(super) fn since(&self, at: Timestamp) -> DurationMs {
        self.times.log.0.saturating_sub(at.0)
    }

    /// Returns why no order may be sent at all, not even in an emergency.
    pub fn orders_blocker(&self) -> Option<String> {
        self.state.order_blocker(self.cluster, self.times.wall)
    }

    /// Returns why planned work is disabled.
    pub fn planned_work_blocker(&self) -> Option<String> {
        let mode = self.state.header().planned_work;
        let disabled = || mode.blocker(self.times.wall).map(str::to_owned);
        self.orders_blocker().or_else(disabled)
    }

    /// Returns why the Redis Cluster is too unstable for orders, which could collide with one of
    /// its own elections. A shard that holds no election does not count.
    pub fn instability(&self) -> Option<String> {
        let picture = self.snapshot;
        if let Some(why) = self.unresolved_name() {
            return Some(why);
        }
        // A node that has just died looks like one that only cfgserver cannot reach, until its peers suspect it.
        let is_reached_by_others = |node: &ObservedClusterNode| {
            !node.is_suspected && node.unreachable_ms().is_none_or(|ms| ms >= 2 * self.election_ms())
        };
        if let Some(why) = self.absent_primary(|shard, node| is_reached_by_others(node) || self.is_stuck(shard)) {
            return Some(why);
        }
        if !picture.has_majority_without(|_, node| !node.is_up()) {
            return Some("a majority of the primaries is not reachable".to_owned());
        }
        if !picture.disputed.is_empty() {
            return Some(format!("two nodes claim slots {}", picture.disputed));
        }
        let mut primaries = picture.primaries();
        if let Some((.., node)) = primaries.find(|(_, id, _)| picture.disagreeing.contains(id)) {
            return Some(format!("{} disagrees with other nodes about slots or nodes", node.address));
        }
        let epochs = picture.primaries().filter_map(|(.., node)| node.report());
        let mut epochs = epochs.map(|answers| answers.info.current_epoch);
        epochs
            .any(|epoch| epoch != self.epoch())
            .then(|| "an election is in progress: the nodes have different epochs".to_owned())
    }

    /// Returns the highest `cluster_current_epoch` of the nodes that answer.
    pub(super) fn epoch(&self) -> u64 {
        let epochs = self.snapshot.reachable_nodes().map(|(_, answers)| answers.info.current_epoch);
        epochs.max().unwrap_or(0)
    }

    /// Returns why repairs must wait: they need a reply from every node that is not down.
    pub(super) fn unknown_node_blocker(&self) -> Option<String> {
        let node = self.snapshot.unknown_node();
        node.map(|node| format!("the state of {} is unknown", node.address)).or_else(|| self.unresolved_name())
    }

    /// Returns why the snapshot is incomplete: a node announces a host name that does not resolve.
    pub fn unresolved_name(&self) -> Option<String> {
        let name = self.snapshot.unresolved_names().next()?;
        Some(format!("a node announces the host name {name} (cluster-announce-ip), which cfgserver cannot resolve"))
    }

    /// Returns the spares, and the instances that answer in place of dead nodes.
    pub fn spares(&self) -> Vec<Address> {
        let mut spares = Vec::from_iter(self.cluster.spares());
        let nodes = self.snapshot.nodes.values();
        let returned = nodes.filter(|node| node.down_ms().is_some() && self.is_taken_over(node));
        spares.extend(returned.map(|node| node.address));
        spares
    }

    /// Whether an instance that is no member answers at the address of a node.
    pub fn is_taken_over(&self, node: &ObservedClusterNode) -> bool {
        let there = self.outside(node.address);
        there.is_some_and(|its| !self.snapshot.nodes.contains_key(&its.view.id))
    }
}
