//! What has become of the primaries that drains moved away, for `cfgserver undrain --wait`.
//!
//! A drain's record forgets a primary whether it has returned or stays away, so the leader remembers them.

use std::collections::BTreeMap;
use std::net::IpAddr;

use cfgserver_model::{
    ClusterNodeId, Drain, DrainedPrimary, DurationMs, GroupId, Instant, RedisClusterName, ShardNumber, Timestamp,
};
use cfgserver_redis_cluster::{ClusterInput, stays_away};

use super::fleet::{GroupedReasons, ReconcilePass};
use super::give_back::stays;
use crate::planned_work::FailbackRow;

/// How long a result is kept at least after its drain has finished.
const KEPT_MS: DurationMs = 60_000;

/// The reason for a primary that could return, but that the drain no longer claims.
const MOVED: &str = "an operator or an earlier drain has chosen another place for its primary";

/// The primaries of current and recent drains, by host.
#[derive(Debug, Default)]
pub(super) struct Failbacks(BTreeMap<IpAddr, Failback>);

/// Every primary that one drain has claimed under this leader.
#[derive(Debug, Default)]
struct Failback {
    /// When the drain began, which tells it from an earlier one of the host.
    since: Timestamp,
    polled_at: Instant,
    groups: BTreeMap<GroupId, DrainedPrimary>,
    shards: BTreeMap<(RedisClusterName, ShardNumber), ClusterNodeId>,
    /// The result so far; `None` until the drain ends.
    row: Option<FailbackRow>,
}

impl Failbacks {
    pub(super) fn rows(&self) -> Vec<FailbackRow> {
        self.0.values().filter_map(|failback| failback.row.clone()).collect()
    }

    pub(super) fn update(&mut self, fleet: &ReconcilePass<'_>) {
        for (host, drain) in fleet.state.drains() {
            let failback = self.0.entry(*host).or_default();
            if failback.since != drain.since {
                *failback = Failback { since: drain.since, ..Failback::default() };
            }
            failback.polled_at = fleet.now;
            failback.remember(fleet, *host, drain);
            failback.row = if drain.is_active() { None } else { Some(failback.judge(fleet, *host, drain)) };
        }
        self.0.retain(|_, failback| fleet.now.since(failback.polled_at) < KEPT_MS);
    }
}

impl Failback {
    fn remember(&mut self, fleet: &ReconcilePass<'_>, host: IpAddr, drain: &Drain) {
        self.groups.extend(&drain.primaries);
        for cluster in fleet.state.redis_clusters_on(host) {
            for shard in cluster.shards_drained_from(host) {
                self.shards.insert((cluster.name.clone(), shard), cluster.work.taken[&shard].clone());
            }
        }
    }

    fn judge(&self, fleet: &ReconcilePass<'_>, host: IpAddr, drain: &Drain) -> FailbackRow {
        let state = fleet.state;
        let mut row = FailbackRow { host: host.to_string(), ..FailbackRow::default() };
        let mut reasons = GroupedReasons::default();
        for (id, taken) in &self.groups {
            let Some(group) = state.group(*id) else { continue };
            row.primaries += 1;
            if group.is_on_host(group.primary, |ip| ip == host) {
                row.returned += 1;
            } else if !drain.primaries.contains_key(id) {
                reasons.add(&group.name, stays(fleet, group, taken).unwrap_or(MOVED));
            }
        }
        for cluster in state.redis_clusters() {
            let Some(snapshot) = fleet.seen.redis_cluster(&cluster.name) else { continue };
            let input = ClusterInput { state, cluster, snapshot: &snapshot, times: fleet.times };
            for ((name, shard), id) in self.shards.iter().filter(|((name, _), _)| *name == cluster.name) {
                row.primaries += 1;
                if snapshot.primary(*shard).is_some_and(|(_, primary)| primary.address.ip == host) {
                    row.returned += 1;
                } else if !cluster.work.taken.contains_key(shard) {
                    let why = stays_away(&input, *shard, id);
                    reasons.add(format!("{name} shard {shard}"), why.as_deref().unwrap_or(MOVED));
                }
            }
        }
        row.stay_away = reasons.lines();
        row
    }
}
