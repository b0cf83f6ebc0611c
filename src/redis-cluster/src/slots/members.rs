//! Spares join as new shards and replicas, and nodes that are not needed any more become spares.

use cfgserver_model::{
    ClusterNodeId, ClusterNodeReport, ClusterWork, InstanceInfo, JoiningNode, ObservedClusterNode, Role, ShardNumber,
    SlotWork,
};

use super::primary_for;
use crate::replace::retire;
use crate::spares::join_blocker;
use crate::{ClusterDecision, ClusterInput, ClusterOrder, OrderKind};

/// Maximum number of nodes that leave at once, since the record holds a limited number of retired
/// ones.
const LEAVE_AT_ONCE: usize = 8;

/// Plans the next orders for all joining nodes; [`ClusterDecision::Idle`] once they all have their roles.
pub(super) fn join(input: &ClusterInput<'_>, joining: &[JoiningNode]) -> ClusterDecision {
    let (mut orders, mut waits) = (Vec::new(), ClusterDecision::Idle);
    for node in joining {
        match join_one(input, node) {
            ClusterDecision::Step(step) => orders.extend(step.orders),
            ClusterDecision::Idle => {}
            other => waits = other,
        }
    }
    if orders.is_empty() { waits } else { ClusterDecision::order(orders) }
}

fn join_one(input: &ClusterInput<'_>, node: &JoiningNode) -> ClusterDecision {
    let (picture, address) = (input.snapshot, node.address);
    let Some(own) = input.joining_node(&node.id, node.address) else {
        return ClusterDecision::Blocked(format!("the new node {address} is not responding"));
    };
    let order = |kind| ClusterOrder::new(address, own, kind);
    if !input.has_met(&node.id, node.address) {
        let first = picture.primaries().find_map(|(.., node)| Some((node.address, node.report()?)));
        let first = first.map(|(primary, its)| (primary, its.view.own.bus_port));
        return ClusterDecision::order(Vec::from_iter(
            first.map(|(primary, bus_port)| order(OrderKind::Join { primary, bus_port })),
        ));
    }
    let meets = || ClusterDecision::Blocked(format!("the new node {address} is meeting the other nodes"));
    if !picture.nodes.contains_key(&node.id) || own.view.has_handshake {
        return meets();
    }
    // Introduce the new node directly: gossip would take up to half a node timeout per hop.
    let strangers = picture.reachable_nodes().filter(|(_, its)| its.view.line(&node.id).is_none());
    let meet = |(other, its): (&ObservedClusterNode, &ClusterNodeReport)| {
        let (other, bus_port) = (other.address, its.view.own.bus_port);
        order(OrderKind::Meet { other, bus_port })
    };
    let orders: Vec<ClusterOrder> = strangers.map(meet).collect();
    if !orders.is_empty() {
        return ClusterDecision::order(orders);
    }
    let Some((id, primary)) = node.copies.as_ref().and_then(|of| primary_for(picture, of)) else {
        return if node.copies.is_none() { ClusterDecision::Idle } else { meets() };
    };
    match own.instance_info.role {
        Role::Primary if own.view.line(id).is_some() => {
            ClusterDecision::order(vec![order(OrderKind::Copy(id.clone()))])
        }
        Role::Primary => meets(),
        Role::Replica
            if own.instance_info.keys == 0 && own.view.own.primary.as_ref() != Some(id) && primary.shard.is_none() =>
        {
            ClusterDecision::order(vec![order(OrderKind::CopyAgain(id.clone()))])
        }
        Role::Replica if picture.nodes.get(&node.id).is_some_and(|own| own.is_in_sync_with(primary)) => {
            ClusterDecision::Idle
        }
        Role::Replica if own.instance_info.sync_in_progress || own.instance_info.loading => {
            ClusterDecision::InProgress(format!("the new node {address} is syncing"))
        }
        Role::Replica => ClusterDecision::Blocked(format!("the new node {address} is waiting for its full resync")),
    }
}

/// Whether a node that was replaced or has left still runs under its id.
fn still_runs(input: &ClusterInput<'_>, id: &ClusterNodeId) -> bool {
    let mut retired = input.cluster.work.retired.iter().filter(|(other, _)| other == id);
    // A retired node's address is polled only from the next snapshot on. Until then, assume that the node runs.
    retired.any(|(_, address)| {
        !input.snapshot.outside.contains_key(address) || input.outside(*address).is_some_and(|its| its.view.id == *id)
    })
}

/// Whether a shard has given its last slot away.
fn is_gone(input: &ClusterInput<'_>, shard: ShardNumber) -> bool {
    input.snapshot.uncovered.is_empty() && !input.snapshot.shards.contains_key(&shard)
}

/// Retires the nodes that may go now; `replace` resets them and has them forgotten. [`ClusterDecision::Idle`] if only shards with slots are left.
pub(super) fn leave(input: &ClusterInput<'_>, slots: &SlotWork) -> ClusterDecision {
    let (picture, leaving) = (input.snapshot, &slots.plan.leaving);
    let mut retired = input.cluster.work.retired.iter();
    if let Some((_, address)) = retired.find(|(id, _)| leaving.contains_key(id)) {
        return ClusterDecision::Blocked(format!("{address} will be reset once it has no keys that other nodes lack"));
    }
    let (mut work, mut waits) = (input.work(), ClusterDecision::Idle);
    let nodes = leaving.iter().filter_map(|(id, after)| Some((id, picture.nodes.get(id)?, *after)));
    let due = nodes.filter(|(id, _, after)| after.is_none_or(|shard| is_gone(input, shard)) && !picture.is_primary(id));
    for (id, node, after) in due.take(LEAVE_AT_ONCE) {
        // A replica on a drained host is about to go away, so it counts only if the leaving node is drained too.
        let stays = |(copy, other): &(&ClusterNodeId, &ObservedClusterNode)| {
            !leaving.contains_key(copy) && (!input.is_drained(other.address) || input.is_drained(node.address))
        };
        let needed = |shard| {
            let primary = picture.primary(shard).and_then(|(_, primary)| primary.report());
            let wants_one = input.cluster.config.shape.replicas != Some(0);
            primary.map_or(0, |its| its.settings.min_replicas_to_write).max(wants_one.into())
        };
        let keeps_copies = |shard| picture.in_sync_replicas(shard).filter(stays).count() as u64 >= needed(shard);
        match after.is_some() || node.shard.is_none_or(keeps_copies) {
            true => retire(&mut work, id, node.address),
            false => {
                let why = "stays until another replica is in sync, on a host that is not drained";
                waits = ClusterDecision::Blocked(format!("{} {why}", node.address));
            }
        }
    }
    if work == input.cluster.work { waits } else { ClusterDecision::record(work) }
}

/// Removes nodes that have joined or left from the plan. If one cannot join, the plan is dropped,
/// and a new one is made.
pub(super) fn drop_ended(input: &ClusterInput<'_>, work: &mut ClusterWork, slots: &mut SlotWork) {
    let (picture, plan) = (input.snapshot, &mut slots.plan);
    for shard in Vec::from_iter(plan.leaving.values().flatten().copied()) {
        let nodes = picture.nodes.iter().filter(|(_, node)| node.shard == Some(shard));
        plan.leaving.extend(nodes.map(|(id, _)| (id.clone(), Some(shard))));
    }
    plan.leaving.retain(|id, after| match picture.nodes.get(id) {
        Some(node) => !picture.is_primary(id) || node.shard == *after,
        None => still_runs(input, id),
    });
    let has_shard = |node: &JoiningNode| picture.nodes.get(&node.id).is_some_and(|node| node.shard.is_some());
    let is_down = |node: &JoiningNode| picture.nodes.get(&node.id).is_some_and(|node| node.down_ms().is_some());
    plan.joining.retain(|node| !has_shard(node) || !is_down(node) && join_one(input, node) != ClusterDecision::Idle);
    let is_late = |node: &JoiningNode| input.has_failed_to_join(&node.id, node.address);
    let has_failed = |node: &JoiningNode| match picture.nodes.contains_key(&node.id) {
        _ if is_late(node) => true,
        true => is_down(node),
        false if !picture.outside.contains_key(&node.address) => false,
        false => {
            input.joining_node(&node.id, node.address).is_none()
                || !input.has_met(&node.id, node.address) && join_blocker(input, node.address, None).is_some()
        }
    };
    if slots.ends.is_none() && !plan.joining.iter().any(has_failed) {
        return;
    }
    for node in std::mem::take(&mut plan.joining) {
        if (is_late(&node) || !has_shard(&node)) && input.has_met(&node.id, node.address) {
            retire(work, &node.id, node.address);
        }
    }
    plan.moves.clear();
    plan.leaving.retain(|id, after| after.is_some_and(|shard| is_gone(input, shard)) && !work.is_retired(id));
}

/// Notes the nodes that are down while slots move, until they have a role again.
pub(super) fn note_absent(input: &ClusterInput<'_>, work: &mut ClusterWork) {
    let picture = input.snapshot;
    let down = picture.nodes.iter().filter(|(_, node)| node.down_ms().is_some() && work.slots.is_some());
    work.absent.extend(down.filter_map(|(id, node)| Some((id.clone(), node.shard?))));
    work.absent.retain(|id, shard| {
        let has_role = |its: &ClusterNodeReport| its.view.own.primary.is_some() || picture.is_primary(id);
        !is_gone(input, *shard) && picture.nodes.get(id).is_some_and(|node| !node.report().is_some_and(has_role))
    });
}

/// Makes former primaries that came back without a role replicas of their successors. Redis does
/// that itself only if the successor has all their former slots. Otherwise they keep the keys of
/// slots that were migrating, and only an empty primary can become a replica.
pub(super) fn reattach_former_primaries(input: &ClusterInput<'_>) -> ClusterDecision {
    let orders = input.cluster.work.absent.iter().filter_map(|(id, shard)| {
        let (node, (primary, successor)) = (input.snapshot.nodes.get(id)?, input.snapshot.primary(*shard)?);
        let own = node.report().filter(|own| own.view.own.slots.is_empty())?;
        let kind = match own.instance_info.keys {
            0 => OrderKind::Copy(primary.clone()),
            _ if has_outdated_keys(&own.instance_info, &successor.report()?.instance_info) => {
                OrderKind::DropOutdatedKeys
            }
            _ => return None,
        };
        let is_known = own.view.line(primary)?.primary.is_none();
        is_known.then(|| ClusterOrder::new(node.address, own, kind))
    });
    let orders = Vec::from_iter(orders.filter(|_| input.instability().is_none()));
    if orders.is_empty() { ClusterDecision::Idle } else { ClusterDecision::order(orders) }
}

/// Whether the keys of a former primary are from a snapshot that is not newer than what its successor had when it took over. Each of them
/// has a later state elsewhere, or was deleted. Keys from an append-only file, or of a process that only hung, may be the only copies.
fn has_outdated_keys(former: &InstanceInfo, successor: &InstanceInfo) -> bool {
    let continued = |info: &InstanceInfo| info.lineage.as_ref()?.replid2.clone();
    let is_older = match continued(successor) {
        // A restarted successor no longer shows which history it took over.
        None => false,
        last if last == continued(former) => former.second_offset <= successor.second_offset,
        Some(last) => former.lineage.as_ref().is_some_and(|own| own.replid != last),
    };
    is_older && OrderKind::DropOutdatedKeys.precondition_holds(former)
}
