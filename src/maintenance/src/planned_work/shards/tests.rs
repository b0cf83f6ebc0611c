//! Shards in the plans of drains and balances.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cfgserver_model::{Address, GroupId, GroupMode, RedisClusterName, RedisClusterSnapshot, Setting, Sighting};
use cfgserver_protocol::{BalanceRequest, DrainRequest};
use cfgserver_redis_cluster::testing::{ClusterTestCase, MockCluster, check, host};

use crate::planned_work::{FleetObservations, check_balance, check_drain};

impl FleetObservations for MockCluster {
    fn sightings(&self, _: GroupId) -> BTreeMap<Address, Sighting> {
        BTreeMap::new()
    }

    fn redis_cluster(&self, _: &RedisClusterName) -> Option<Arc<RedisClusterSnapshot>> {
        Some(Arc::new(self.picture.clone()))
    }
}

fn observe(bench: &mut MockCluster) {
    bench.configure(|config| config.settings.push(Setting::Mode(GroupMode::Observe)));
}

#[rustfmt::skip]
const DRAINS_OF_HOST_1: &[ClusterTestCase] = &[
    ("a primary and a replica", |_| {}, "2 instances, 1 moves, 2 with one copy"),
    ("only replicas", |b| b.promote(4, 1), "2 instances, 0 moves, 2 with one copy"),
    ("two primaries that can move", |b| b.promote(6, 3), "2 instances, 2 moves, 2 with one copy"),
    ("no replica", |b| b.forget(4), "NoReplica carts shard 1: has no replica elsewhere"),
    ("a replica that is not in sync", |b| b.info(4).primary_link_up = false, "NoReplica carts shard 1: h2:7004 is not in sync"),
    ("a replica on a drained host", |b| b.drain(2), "NoReplica carts shard 1: has no replica elsewhere"),
    ("the last copy of a dead primary", |b| b.kill(3), "NoReplica carts shard 3: its primary is not known to be up"),
    ("no majority", |b| { b.kill(2); b.kill(4) }, "ShardMajority carts: without h1 it would have no majority of primaries; NoReplica.."),
    ("observed", observe, "LeftAlone carts: carts is in mode observe"),
    ("observed, and nothing moves", |b| { observe(b); b.promote(4, 1) }, "2 instances, 0 moves.."),
];

#[test]
fn a_drain_leaves_each_shard_a_copy_and_the_primaries_a_majority() {
    check(DRAINS_OF_HOST_1, |bench| {
        let request = DrainRequest { hosts: BTreeSet::from([host(1)]), ..DrainRequest::default() };
        let (times, now) = (bench.scene().times, bench.picture.at);
        let (plan, _) = check_drain(&bench.state, &request, bench, &BTreeMap::new(), times, now);
        let obstacles = plan.refused.iter().flat_map(|obstacle| {
            let rows = obstacle.rows.iter();
            rows.map(|(what, why)| format!("{:?} {what}: {why}", obstacle.kind))
        });
        match plan.refused.is_empty() {
            true => {
                format!("{} instances, {} moves, {} with one copy", plan.instances, plan.moves, plan.one_copy_shards)
            }
            false => obstacles.collect::<Vec<_>>().join("; "),
        }
    });
}

#[rustfmt::skip]
const BALANCES: &[ClusterTestCase] = &[
    ("even", |_| {}, ""),
    ("two on one host", |b| b.promote(4, 1), "h2:7004 > h1:7001"),
    ("around a replica that is not in sync", |b| { b.promote(4, 1); b.info(1).primary_link_up = false }, "h2:7002 > h3:7005; h3:7003 > h1:7006"),
    ("not to a drained host", |b| { b.promote(4, 1); b.drain(1) }, ""),
    ("observed", |b| { b.promote(4, 1); observe(b) }, ""),
];

#[test]
fn a_balance_spreads_the_primaries_of_a_redis_cluster() {
    check(BALANCES, |bench| {
        let (times, now) = (bench.scene().times, bench.picture.at);
        let (plan, _) = check_balance(&bench.state, &BalanceRequest::default(), bench, times, now);
        let moves = plan.moves.iter().map(|one| format!("{} > {}", one.from, one.to));
        moves.collect::<Vec<_>>().join("; ")
    });
}
