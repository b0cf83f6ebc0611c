//! Detects lost keys: a primary that restarted with fewer, and a replica that has dropped some.

use cfgserver_failover::planner::missing_keys_by_history;
use cfgserver_model::{ClusterWork, DurationMs, MissingKeys, ObservedClusterNode, RedisClusterSnapshot, ShardLoss};
use cfgserver_state::CLUSTER_REPAIRS_LEVEL;

use super::ClusterInput;

/// How long the status shows a loss. The history keeps it.
const SHOWN_MS: DurationMs = 24 * 3_600_000;

/// Returns the keys that a replica lacks although it is in sync.
pub fn dropped_keys(picture: &RedisClusterSnapshot, replica: &ObservedClusterNode) -> Option<MissingKeys> {
    let (_, primary) = picture.primary(replica.shard?)?;
    let info = replica.info().filter(|_| replica.is_in_sync_with(primary))?;
    missing_keys_by_history(info, &replica.history, &primary.history)
}

/// Records the primaries that have restarted with fewer keys, once no replica has the former ones.
pub(super) fn update(input: &ClusterInput<'_>, work: &mut ClusterWork) {
    let picture = input.snapshot;
    work.losses.retain(|_, loss| input.since(loss.at) < SHOWN_MS);
    if input.state.header().level < CLUSTER_REPAIRS_LEVEL || !picture.disputed.is_empty() {
        return;
    }
    for (shard, _, primary) in picture.primaries() {
        let loss = primary.restart_loss.as_ref();
        let Some(loss) = loss.filter(|loss| picture.at.since(loss.at) < SHOWN_MS / 2) else {
            continue;
        };
        let mut replicas = picture.replicas(shard);
        let may_be_elected = replicas.any(|(_, node)| node.is_up() && !node.is_in_sync_with(primary));
        let is_known = work.losses.get(&shard).is_some_and(|known| known.run_id == loss.run_id);
        if !may_be_elected && !is_known {
            let loss = ShardLoss {
                address: primary.address,
                run_id: loss.run_id.clone(),
                keys_before: loss.keys_before,
                keys_after: loss.keys_after,
                at: input.times.log,
            };
            work.losses.insert(shard, loss);
        }
    }
}
