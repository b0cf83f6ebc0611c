//! Raises the config epoch of a primary that could otherwise lose slots, and their keys, to an outdated claim.
//!
//! A target takes slots under a new config epoch, which it saves before it tells any other node. If it dies in between, its replica is
//! elected with that same epoch. Redis settles the tie by node id, so the dead node may return as the primary and overwrite its successor
//! with old data, or none. It also outranks the source, which still serves the migrated slots. Both therefore get a higher epoch.
//!
//! Before Redis 7.2, a replica that was down during a migration never learns of it if the source has the higher epoch by then. A replica
//! of the source would take the slots back with its promotion. So their owner gets a higher epoch too.

use cfgserver_model::{Address, ClusterNodeReport, ClusterWork, ShardNumber};
use cfgserver_state::CLUSTER_REPAIRS_LEVEL;

use super::primary_for;
use crate::{ClusterDecision, ClusterInput, ClusterOrder, OrderKind};

/// Records the epoch at which the target of the batch was replaced, and forgets the shards that have passed it.
pub(super) fn update(input: &ClusterInput<'_>, work: &mut ClusterWork) {
    let picture = input.snapshot;
    let route = work.slots.as_mut().and_then(|slots| slots.batch.as_mut()?.route.as_mut());
    if let Some(route) = route.filter(|_| input.state.header().level >= CLUSTER_REPAIRS_LEVEL)
        && let Some((id, successor)) = primary_for(picture, &route.to).filter(|(id, _)| **id != route.to)
        && let Some((shard, report)) = successor.shard.zip(successor.report())
    {
        let epoch = report.view.own.epoch;
        work.contested_epochs.extend([(route.from, epoch), (shard, epoch)]);
        route.to.clone_from(id);
    }
    let epoch_of = |shard| primary_report(input, shard).map(|(_, report)| report.view.own.epoch);
    work.contested_epochs.retain(|shard, contested| {
        picture.primary(*shard).is_some() && epoch_of(*shard).is_none_or(|epoch| epoch <= *contested)
    });
    // Redis does not bump a node that already has the highest epoch, so stop waiting for that. Only the successor
    // remains here if the source has no slots left.
    let is_highest = |shard: &ShardNumber| epoch_of(*shard) == Some(input.epoch());
    if work.contested_epochs.keys().all(is_highest) {
        work.contested_epochs.clear();
    }
}

fn primary_report<'a>(input: &ClusterInput<'a>, shard: ShardNumber) -> Option<(Address, &'a ClusterNodeReport)> {
    let (_, primary) = input.snapshot.primary(shard)?;
    Some((primary.address, primary.report()?))
}

/// Returns the shards whose slots some node attributes to another one that outranks their primary.
fn outranked_shards<'a>(input: &ClusterInput<'a>) -> impl Iterator<Item = ShardNumber> + 'a {
    let picture = input.snapshot;
    let reports = picture.disagreeing.iter().filter_map(|id| picture.nodes.get(id)?.report());
    let lines = reports.flat_map(|report| &report.view.others);
    picture.primaries().filter_map(move |(shard, id, primary)| {
        let own = &primary.report()?.view.own;
        let mut rivals = lines.clone().filter(|(other, line)| *other != id && line.epoch >= own.epoch);
        rivals.any(|(_, line)| !line.slots.intersection(&own.slots).is_empty()).then_some(shard)
    })
}

/// Raises one epoch. A primary with a new epoch wins every dispute, so all must agree on the slots, and no slot may change hands
/// meanwhile.
pub(crate) fn raise_epoch(input: &ClusterInput<'_>) -> ClusterDecision {
    let (picture, contested) = (input.snapshot, &input.cluster.work.contested_epochs);
    // Check this first: finding the outranked shards is expensive while the nodes disagree.
    let is_migrating = picture.reachable_nodes().any(|(_, report)| report.is_migrating);
    if is_migrating || input.instability().is_some() {
        return ClusterDecision::Idle;
    }
    let shards = contested.keys().copied().chain(outranked_shards(input));
    let mut primaries = shards.filter_map(|shard| primary_report(input, shard));
    let Some((address, report)) = primaries.find(|(_, report)| report.view.own.epoch < input.epoch()) else {
        return ClusterDecision::Idle;
    };
    ClusterDecision::order(vec![ClusterOrder::new(address, report, OrderKind::BumpEpoch)])
}
