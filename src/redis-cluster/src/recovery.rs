//! Recovers a Redis Cluster that cannot heal itself: most of its primaries are dead, a shard elects
//! no replica or has none, or its nodes have new addresses.

use std::collections::{BTreeMap, BTreeSet};

use cfgserver_model::defects::{self, Mutation};
use cfgserver_model::{
    Address, ClusterNodeId, ClusterNodeReport, ClusterWork, DurationMs, FailureFlag, InstanceInfo, Instant, NodeId,
    ObservedClusterNode, PromotionKind, RedisClusterRecovery, RedisClusterSnapshot, Role, ShardNumber,
};

use super::{ClusterDecision, ClusterInput, ClusterOrder, OrderKind, primary, replace};

/// How long the other shards get to elect a primary by themselves, once there is a majority.
const ELECTIONS_MS: DurationMs = 2_000;
/// `repl-ping-replica-period`, which Redis adds to the age that the data of a candidate may have.
const PING_PERIOD_MS: DurationMs = 10_000;
const VALIDITY_FACTOR: u64 = 10;
/// A shard whose primary has been down for this many node timeouts has failed to elect a replica:
/// that is time for a second election.
const ELECTION_TIMEOUTS: u64 = 8;
/// Maximum age of a node's report of unreachable primaries.
const REPORT_MS_MAX: DurationMs = 3_000;

/// Each cfgserver node's latest report of the shard primaries that it cannot reach, and for how
/// long.
#[derive(Debug, Default)]
pub struct UnreachableReports(BTreeMap<NodeId, (Instant, BTreeMap<ClusterNodeId, DurationMs>)>);

impl UnreachableReports {
    pub fn put(&mut self, node: NodeId, missing: BTreeMap<ClusterNodeId, DurationMs>, now: Instant) {
        self.0.insert(node, (now, missing));
    }

    /// Returns a node's report, if it has a recent one.
    pub(super) fn of(&self, node: NodeId, now: Instant) -> Option<&BTreeMap<ClusterNodeId, DurationMs>> {
        let (at, missing) = self.0.get(&node)?;
        (now.since(*at) <= REPORT_MS_MAX).then_some(missing)
    }
}

impl ClusterInput<'_> {
    /// Whether a shard's primary is down, and Redis will not elect a successor by itself.
    pub fn is_stuck(&self, shard: ShardNumber) -> bool {
        let down_ms = self.snapshot.primary(shard).and_then(|(_, primary)| primary.down_ms());
        down_ms.is_some_and(|ms| {
            let may_stand = |node: &ObservedClusterNode| match node.report() {
                Some(replica) => stands(self, replica),
                None => node.down_ms().is_none(),
            };
            let mut replicas = self.snapshot.replicas(shard);
            ms >= ELECTION_TIMEOUTS * self.election_ms() || !replicas.any(|(_, node)| may_stand(node))
        })
    }
}

/// Returns the running replicas of a shard's primary, with or without data.
pub(super) fn followers(
    picture: &RedisClusterSnapshot,
    shard: ShardNumber,
) -> impl Iterator<Item = (&ClusterNodeId, &ClusterNodeReport)> {
    let primary = picture.primary(shard).map(|(id, _)| id);
    let replicas = picture.replicas(shard).filter_map(|(id, node)| Some((id, node.report()?)));
    replicas.filter(move |(_, answers)| answers.view.own.primary.as_ref() == primary)
}

/// Whether the offsets of two instances can be compared.
pub(super) fn is_same_stream(replica: &InstanceInfo, primary: &InstanceInfo) -> bool {
    let lineages = replica.lineage.as_ref().zip(primary.lineage.as_ref());
    lineages.is_none_or(|(own, its)| own.replid == its.replid)
}

/// Whether a replica has its dead primary's data. One that never synced does not, nor one that has
/// copied an empty instance at the primary's address.
pub(super) fn has_data(picture: &RedisClusterSnapshot, shard: ShardNumber, replica: &ClusterNodeReport) -> bool {
    let last = picture.primary(shard).and_then(|(_, primary)| primary.last.as_ref());
    let info = &replica.instance_info;
    let was_connected =
        info.primary_link_down_ms.is_some() && last.is_none_or(|last| is_same_stream(info, &last.instance_info));
    !info.loading && (info.keys > 0 || was_connected || last.is_some_and(|last| last.instance_info.keys == 0))
}

/// Returns the dead primary's replica with the most data.
pub(super) fn best_replica(
    picture: &RedisClusterSnapshot,
    shard: ShardNumber,
) -> Option<(&ClusterNodeId, &ClusterNodeReport)> {
    let usable = followers(picture, shard).filter(|(_, answers)| has_data(picture, shard, answers));
    usable.max_by_key(|(_, answers)| (answers.instance_info.replica_offset, answers.instance_info.keys))
}

/// Returns the shards whose primaries an operator has declared dead, that are still down, and that
/// have a replica. A wish of the same request names the replica.
fn left<'a>(
    input: &ClusterInput<'a>,
    wanted: &RedisClusterRecovery,
) -> Vec<(ShardNumber, &'a ClusterNodeId, &'a ClusterNodeReport)> {
    let picture = input.snapshot;
    let primaries = picture.primaries();
    let dead = primaries.filter(|(_, id, node)| wanted.dead.contains(id) && node.unreachable_ms().is_some());
    let replaceable = dead.filter_map(|(shard, ..)| {
        let wish = input.cluster.work.wishes.get(&shard).filter(|wish| wish.until == wanted.until);
        let chosen = followers(picture, shard).find(|(id, _)| wish.is_some_and(|wish| wish.to == **id));
        let (id, answers) = chosen.or_else(|| best_replica(picture, shard))?;
        Some((shard, id, answers))
    });
    replaceable.collect()
}

/// Whether a replica starts an election by itself.
fn stands(input: &ClusterInput<'_>, replica: &ClusterNodeReport) -> bool {
    let timeout_ms = input.snapshot.node_timeout_ms;
    let factor = replica.settings.validity_factor.unwrap_or(VALIDITY_FACTOR);
    let valid_ms = timeout_ms.saturating_mul(factor.saturating_add(1)).saturating_add(PING_PERIOD_MS);
    let is_recent = replica.instance_info.primary_link_down_ms.is_some_and(|ms| ms <= valid_ms);
    // Redis never marks a primary as failed once another node has taken its address, so no election starts.
    let primary = replica.view.own.primary.as_ref().and_then(|id| replica.view.line(id));
    let can_fail = primary.is_some_and(|line| line.address.is_some() || line.failing == FailureFlag::Failed);
    replica.settings.replica_no_failover != Some(true) && (factor == 0 || is_recent) && can_fail
}

/// Plans the next recovery promotion: as few `TAKEOVER`s as restore the majority, then time for
/// elections, then `FORCE`.
pub(super) fn promote(input: &ClusterInput<'_>, wanted: &RedisClusterRecovery) -> ClusterDecision {
    if let Some(decision) = inherit(input, wanted) {
        return decision;
    }
    let left = left(input, wanted);
    let Some((shard, to, _)) = left.first().copied() else {
        return ClusterDecision::Blocked("waiting for the nodes to find each other".to_owned());
    };
    let picture = input.snapshot;
    // A primary that other nodes still reach would keep accepting writes alongside its successor.
    if let Some((shard, ..)) =
        left.iter().find(|(shard, ..)| picture.primary(*shard).is_some_and(|(_, node)| node.down_ms().is_none()))
    {
        return ClusterDecision::Blocked(format!("shard {shard}: other nodes can still reach its primary"));
    }
    if !picture.has_majority() || defects::is_on(Mutation::TakeoverWithMajority) {
        return primary::begin(input, input.work(), shard, to, PromotionKind::Takeover);
    }
    // Let Redis's own elections finish first: two simultaneous elections split the votes.
    let is_early = wanted.promoted_at.is_some_and(|at| input.since(at) < ELECTIONS_MS);
    if is_early && left.iter().any(|(.., replica)| stands(input, replica)) {
        return ClusterDecision::Blocked("waiting for the other shards to elect their primaries".to_owned());
    }
    primary::begin(input, input.work(), shard, to, PromotionKind::Force)
}

/// Gives the slots of an abandoned shard to its heir. `None` once all primaries know that, or if the
/// dead primary is back.
fn inherit(input: &ClusterInput<'_>, wanted: &RedisClusterRecovery) -> Option<ClusterDecision> {
    let picture = input.snapshot;
    let (id, heir) = picture.nodes.get_key_value(wanted.heir.as_ref()?)?;
    let (dead_id, dead) = picture.nodes.get_key_value(wanted.dead.first()?)?;
    dead.down_ms()?;
    let Some(own) = heir.report().filter(|_| picture.is_primary(id)) else {
        return Some(ClusterDecision::Blocked(format!("{} is no longer a primary", heir.address)));
    };
    if dead.slots.is_empty() {
        let has_no_news = picture.primaries().any(|(_, id, _)| picture.disagreeing.contains(id));
        return has_no_news
            .then(|| ClusterDecision::InProgress("waiting for the nodes to learn the new slot owner".to_owned()));
    }
    let known = own.view.line(dead_id).map(|line| line.slots.intersection(&dead.slots));
    let kind = OrderKind::Inherit { assigned: known.unwrap_or_default(), slots: dead.slots.clone() };
    Some(ClusterDecision::order(vec![ClusterOrder::new(heir.address, own, kind)]))
}

pub(super) fn drop_ended(input: &ClusterInput<'_>, work: &mut ClusterWork) {
    let Some(wanted) = &work.recovery else { return };
    let was_asked = wanted.at.iter().all(|address| input.snapshot.outside.contains_key(address));
    let is_done = was_asked && left(input, wanted).is_empty() && repair_addresses(input) == ClusterDecision::Idle;
    let is_done = is_done && inherit(input, wanted).is_none();
    if !is_done && wanted.until > input.times.log {
        return;
    }
    let Some(ended) = work.recovery.take().filter(|ended| ended.heir.is_some()) else {
        return;
    };
    // Retire the dead nodes of the abandoned shard, so that the other nodes forget them.
    let nodes = input.snapshot.nodes.iter().filter(|(_, node)| node.shard.is_none());
    for (id, node) in nodes.filter(|(_, node)| node.down_ms().is_some()) {
        let primary = input.snapshot.reachable_nodes().find_map(|(_, its)| its.view.line(id)?.primary.as_ref());
        if ended.dead.contains(id) || primary.is_some_and(|primary| ended.dead.contains(primary)) {
            replace::retire(work, id, node.address);
        }
    }
}

/// Returns the nodes for which `seeker` has a stale address.
fn lost_by<'a>(
    picture: &'a RedisClusterSnapshot,
    seeker: &'a ClusterNodeReport,
) -> impl Iterator<Item = &'a ObservedClusterNode> {
    let lines = seeker.view.others.iter();
    let known = lines.filter_map(|(id, line)| Some((picture.nodes.get(id)?, line)));
    let lost = known
        .filter(|(node, line)| node.is_up() && line.failing != FailureFlag::No && line.address != Some(node.address));
    lost.map(|(node, _)| node)
}

/// Returns the current addresses of the nodes for which any peer has a stale address.
pub fn readdressed_nodes(picture: &RedisClusterSnapshot) -> BTreeSet<Address> {
    let lost = picture.reachable_nodes().flat_map(|(_, answers)| lost_by(picture, answers));
    lost.map(|node| node.address).collect()
}

/// Returns the replicas that replicate from an address other than their primary's, each with that
/// primary.
pub fn misdirected_replicas(
    picture: &RedisClusterSnapshot,
) -> impl Iterator<Item = (&ObservedClusterNode, &ClusterNodeId, &ObservedClusterNode)> {
    picture.reachable_nodes().filter_map(|(node, answers)| {
        let (id, primary) = picture.nodes.get_key_value(answers.view.own.primary.as_ref()?)?;
        let info = &answers.instance_info;
        let asks_other = info.role == Role::Replica && !answers.replicates_from(primary.address, primary.report()?);
        (asks_other && picture.is_primary(id) && !node.is_in_sync_with(primary)).then_some((node, id, primary))
    })
}

/// Repairs stale addresses: one node meets those that it has lost, and gossip informs the rest.
/// Then replicas are pointed at their primaries again.
pub(super) fn repair_addresses(input: &ClusterInput<'_>) -> ClusterDecision {
    let picture = input.snapshot;
    let seeker = picture.reachable_nodes().find(|(_, answers)| lost_by(picture, answers).next().is_some());
    if let Some((node, answers)) = seeker {
        let meet = |other: &ObservedClusterNode| {
            let bus_port = other.report().and_then(|its| its.view.own.bus_port);
            let other = other.address;
            ClusterOrder::new(node.address, answers, OrderKind::Meet { other, bus_port })
        };
        return ClusterDecision::order(lost_by(picture, answers).map(meet).collect());
    }
    // Do not point a replica at a primary that came back empty: the replica may have the last copy of the data.
    let keeps_data = |replica: &ClusterNodeReport, primary: &ObservedClusterNode| {
        replica.instance_info.keys == 0 || primary.info().is_some_and(|info| info.keys > 0 && !info.loading)
    };
    let orders = misdirected_replicas(picture).filter_map(|(node, id, primary)| {
        let answers = node.report().filter(|answers| keeps_data(answers, primary))?;
        let knows_address = answers.view.line(id)?.address == Some(primary.address);
        knows_address.then(|| ClusterOrder::new(node.address, answers, OrderKind::CopyAgain(id.clone())))
    });
    let orders: Vec<ClusterOrder> = orders.collect();
    if orders.is_empty() { ClusterDecision::Idle } else { ClusterDecision::order(orders) }
}
