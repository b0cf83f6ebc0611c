//! Replaces a node with a spare.
//!
//! ```text
//! the spare is alone -> it meets the primary -> it syncs -> the old node is reset if it runs -> all nodes forget it
//! ```
//!
//! A primary that is down is never replaced: Redis elects one of its replicas, and without one no other node has its data.

use cfgserver_model::defects::{self, Mutation};
use cfgserver_model::{
    Address, ClusterNodeId, ClusterNodeReport, ClusterWork, DurationMs, NodeReplacement, ObservedClusterNode,
    ReplaceAfter, Role, ShardNumber,
};

use super::{ClusterDecision, ClusterInput, ClusterOrder, OrderKind, choose_spare};
use crate::spares::join_blocker;

/// How many replaced nodes are remembered.
const RETIRED_MAX: usize = 32;

impl ClusterInput<'_> {
    /// Returns the time until a node that is down is replaced automatically; `None` if it will not
    /// be.
    pub fn replaced_in_ms(&self, id: &ClusterNodeId) -> Option<DurationMs> {
        let ReplaceAfter::Ms(after_ms) = self.cluster.config.replace_after else {
            return None;
        };
        let node = self.snapshot.nodes.get(id)?;
        let is_expected_back = self.is_drained(node.address);
        let down_ms = node.down_ms().filter(|_| !is_expected_back)?;
        let is_replica = self.shard_to_fill(id).is_some() && !self.snapshot.is_primary(id);
        (is_replica && !self.spares().is_empty()).then(|| after_ms.saturating_sub(down_ms))
    }

    /// Returns the shard that a node's replacement joins. Redis does not show the shard of a primary
    /// that died before cfgserver first saw it, so that is taken to be one that lacks a replica.
    pub fn shard_to_fill(&self, id: &ClusterNodeId) -> Option<ShardNumber> {
        let node = self.snapshot.nodes.get(id)?;
        if node.shard.is_some() || node.down_ms().is_none() {
            return node.shard;
        }
        let sizes = self.snapshot.shards.iter().map(|(number, shard)| (shard.replicas.len(), *number));
        let usual = sizes.clone().max()?.0.max(1);
        let wanted = self.cluster.config.shape.replicas.map_or(usual, usize::from);
        sizes.min().filter(|(replicas, _)| *replicas < wanted).map(|(_, shard)| shard)
    }

    /// Builds the record of a replacement that begins now.
    pub(super) fn replacement(&self, old: &ClusterNodeId, spare: Address, is_asked: bool) -> Option<NodeReplacement> {
        let (node, answers) = (self.snapshot.nodes.get(old)?, self.outside(spare)?);
        Some(NodeReplacement {
            shard: self.shard_to_fill(old)?,
            old: old.clone(),
            old_address: node.address,
            spare: answers.view.id.clone(),
            spare_address: spare,
            is_asked,
        })
    }
}

pub(super) fn next(input: &ClusterInput<'_>) -> ClusterDecision {
    let next = match (clear_retired(input), &input.cluster.work.replacing) {
        (Some(orders), _) => orders,
        (None, Some(replacing)) => go_on(input, replacing),
        (None, None) => begin(input),
    };
    match next {
        ClusterDecision::Step(_) => input.unknown_node_blocker().map_or(next, ClusterDecision::Blocked),
        next => next,
    }
}

/// Begins to replace a replica that has been down for too long. Shards with the fewest synced
/// replicas go first.
fn begin(input: &ClusterInput<'_>) -> ClusterDecision {
    let picture = input.snapshot;
    let due = picture.nodes.iter().filter(|(id, _)| input.replaced_in_ms(id) == Some(0));
    let due = due.filter_map(|(id, _)| Some((id, input.shard_to_fill(id)?)));
    let mut due: Vec<(&ClusterNodeId, ShardNumber)> = due.filter(|(_, shard)| !input.is_stuck(*shard)).collect();
    due.sort_by_key(|(_, shard)| picture.in_sync_replicas(*shard).count());
    let mut waits = None;
    for (old, shard) in due {
        match choose_spare(input, shard, old) {
            Ok(spare) => {
                let mut work = input.work();
                work.replacing = input.replacement(old, spare, false);
                return ClusterDecision::record(work);
            }
            Err(why) => _ = waits.get_or_insert(format!("shard {shard}: {why}")),
        }
    }
    waits.map_or(ClusterDecision::Idle, ClusterDecision::Blocked)
}

fn go_on(input: &ClusterInput<'_>, replacing: &NodeReplacement) -> ClusterDecision {
    let (picture, shard) = (input.snapshot, replacing.shard);
    let joined = picture.nodes.get(&replacing.spare);
    let address = joined.map_or(replacing.spare_address, |node| node.address);
    let wait = |why: String| ClusterDecision::Blocked(format!("shard {shard}: {why}"));
    let Some((primary_id, primary)) = picture.primary(shard).filter(|(id, _)| **id != replacing.old) else {
        return wait(format!("{} is still the primary", replacing.old_address));
    };
    let Some((spare, of_primary)) = input.joining_node(&replacing.spare, replacing.spare_address).zip(primary.report())
    else {
        return wait(format!("the spare {address} is not responding"));
    };
    let order = |kind| ClusterDecision::order(vec![ClusterOrder::new(address, spare, kind)]);
    if spare.view.others.is_empty() && !spare.view.has_handshake {
        let (primary, bus_port) = (primary.address, of_primary.view.own.bus_port);
        return order(OrderKind::Join { primary, bus_port });
    }
    if spare.instance_info.role == Role::Primary {
        let knows_primary = spare.view.line(primary_id).is_some();
        return match knows_primary && of_primary.view.line(&replacing.spare).is_some() {
            true => order(OrderKind::Copy(primary_id.clone())),
            false => wait(format!("the spare {address} is meeting the other nodes")),
        };
    }
    let is_in_sync = picture.in_sync_replicas(shard).any(|(id, _)| *id == replacing.spare);
    if !is_in_sync && !defects::is_on(Mutation::ForgetsBeforeTheCopy) {
        return match spare.instance_info.sync_in_progress || spare.instance_info.loading {
            true => ClusterDecision::InProgress(format!("shard {shard}: the spare {address} is syncing")),
            false => wait(format!("the spare {address} is waiting for its full resync")),
        };
    }
    let mut work = input.work();
    work.replacing = None;
    work.freed.remove(&address);
    let old = picture.nodes.get(&replacing.old);
    retire(&mut work, &replacing.old, old.map_or(replacing.old_address, |node| node.address));
    ClusterDecision::record(work)
}

/// Records a node as retired, so that it is reset and forgotten.
pub(super) fn retire(work: &mut ClusterWork, id: &ClusterNodeId, address: Address) {
    work.retired.push((id.clone(), address));
    let excess = work.retired.len().saturating_sub(RETIRED_MAX);
    work.retired.drain(..excess);
}

/// Resets a replaced node that runs, and has the nodes that still list one forget it. A node that was forgotten while it ran would be
/// back within a minute.
fn clear_retired(input: &ClusterInput<'_>) -> Option<ClusterDecision> {
    let work = &input.cluster.work;
    let replaced = work.retired.iter().find_map(|(id, address)| {
        let Some(answers) = input.outside(*address).filter(|answers| answers.view.id == *id) else {
            return forget(input, id);
        };
        may_reset(input, answers).then(|| {
            let mut work = input.work();
            work.freed.insert(*address);
            ClusterDecision::record_and_order(work, vec![ClusterOrder::new(*address, answers, OrderKind::Reset)])
        })
    });
    replaced.or_else(|| work.forgotten.iter().find_map(|id| forget(input, id)))
}

/// Has the nodes that still list a node forget it.
fn forget(input: &ClusterInput<'_>, id: &ClusterNodeId) -> Option<ClusterDecision> {
    // Redis refuses `CLUSTER FORGET` for a replica's own primary.
    let lists_it = |(_, answers): &(&ObservedClusterNode, &ClusterNodeReport)| {
        answers.view.others.contains_key(id) && answers.view.own.primary.as_ref() != Some(id)
    };
    let order = |(node, answers): (&ObservedClusterNode, _)| {
        ClusterOrder::new(node.address, answers, OrderKind::Forget(id.clone()))
    };
    let orders: Vec<ClusterOrder> = input.snapshot.reachable_nodes().filter(lists_it).map(order).collect();
    (!orders.is_empty()).then(|| ClusterDecision::order(orders))
}

/// Whether a replaced node holds nothing that is needed: it is a replica whose shard has another
/// synced replica, or has neither keys nor slots. A node that leaves by plan needs no other replica
/// if its shard is to have none.
fn may_reset(input: &ClusterInput<'_>, retired: &ClusterNodeReport) -> bool {
    let picture = input.snapshot;
    let primary = retired.view.own.primary.as_ref();
    let shard = primary.and_then(|primary| picture.nodes.get(primary)?.shard);
    // A spare that failed to join never synced, so it is safe to reset even if the shard has no other replica.
    let was_synced = retired.instance_info.primary_link_up || retired.instance_info.primary_link_down_ms.is_some();
    let mut planned = input.cluster.work.slots.iter();
    let leaves = planned.any(|slots| slots.plan.leaving.contains_key(&retired.view.id));
    let is_alone = |shard| {
        picture.replicas(shard).next().is_none() && picture.primary(shard).is_some_and(|(_, primary)| primary.is_up())
    };
    let is_kept = |shard| picture.in_sync_replicas(shard).next().is_some() || leaves && is_alone(shard);
    let is_empty =
        retired.instance_info.keys == 0 && !retired.instance_info.loading && retired.view.own.slots.is_empty();
    match (retired.instance_info.role, shard) {
        (Role::Replica, Some(shard)) => is_kept(shard) || is_empty && !was_synced,
        (Role::Replica, None) | (Role::Primary, _) => is_empty,
    }
}

/// Ends a replacement that cannot continue, or is no longer needed.
pub(super) fn drop_ended(input: &ClusterInput<'_>, work: &mut ClusterWork) {
    let picture = input.snapshot;
    work.freed.retain(|address| picture.node_at(*address).is_none_or(|(_, node)| node.shard.is_none()));
    work.forgotten.retain(|id| {
        let mut nodes = picture.nodes.values();
        nodes.any(|node| node.report().is_none_or(|its| its.view.others.contains_key(id)))
    });
    // Redis can elect a replaced node before it is forgotten. That node then has the shard's data, and must stay.
    let is_elected = |id: &ClusterNodeId| {
        let lines = picture.reachable_nodes().filter_map(|(_, answers)| answers.view.line(id));
        2 * lines.filter(|line| !line.slots.is_empty()).count() > picture.reachable_nodes().count()
    };
    work.retired.retain(|(id, _)| !is_elected(id));
    let Some(replacing) = work.replacing.clone() else {
        return;
    };
    let (old, joined) = (picture.nodes.get(&replacing.old), picture.nodes.get(&replacing.spare));
    let spare = input.joining_node(&replacing.spare, replacing.spare_address);
    let has_met = input.has_met(&replacing.spare, replacing.spare_address);
    let is_back = !replacing.is_asked && old.is_some_and(ObservedClusterNode::is_up);
    let is_needless = is_back && (!has_met || picture.is_primary(&replacing.old));
    let was_asked = picture.outside.contains_key(&replacing.spare_address);
    let is_unfit = !has_met
        && was_asked
        && (spare.is_none() || join_blocker(input, replacing.spare_address, Some(replacing.shard)).is_some());
    let has_died = joined.is_some_and(|node| node.down_ms().is_some()) && !picture.is_primary(&replacing.spare);
    let has_no_shard = picture.uncovered.is_empty() && !picture.shards.contains_key(&replacing.shard);
    // Abort if the shard has no primary to sync from: only one replacement runs at a time, and others may be waiting.
    let has_no_source = input.is_stuck(replacing.shard);
    let is_empty = spare.is_some_and(|spare| spare.instance_info.keys == 0 && !spare.instance_info.loading);
    let is_late = input.has_failed_to_join(&replacing.spare, replacing.spare_address);
    if has_died || has_met && (is_late || has_no_source && is_empty) {
        retire(work, &replacing.spare, replacing.spare_address);
    }
    if picture.is_primary(&replacing.spare) {
        // Redis has elected the spare meanwhile. Keep the old node until the shard has another replica.
        work.replacing = None;
    }
    if is_needless || is_unfit || has_died || has_no_shard || has_no_source || is_late {
        work.replacing = None;
    }
}
