//! Redis Cluster shards in planned work: the preflight checks for draining their hosts, and their
//! status in `CFG CHANGES`.
//!
//! Their steps are in `cfgserver_redis_cluster`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use cfgserver_model::text::count;
use cfgserver_model::{
    Address, DurationMs, ObservedClusterNode, RedisCluster, RedisClusterSnapshot, ShardNumber, SlotWork, Timestamp,
    is_default,
};
use cfgserver_redis_cluster::{ClusterInput, ShardMovePurpose, describe_blockers, ranked_candidates};
use cfgserver_state::State;
use serde::{Deserialize, Serialize};

use super::document::PlannedRow;
use super::plan::{DrainBlockerKind, DrainPlan};
use super::settings::InstanceSettings;

/// Drain preflight check of one Redis Cluster that has nodes on the drained hosts.
pub(super) struct ShardCheck<'a> {
    pub(super) input: ClusterInput<'a>,
    pub(super) hosts: &'a BTreeSet<IpAddr>,
    pub(super) settings: &'a BTreeMap<Address, InstanceSettings>,
    pub(super) plan: &'a mut DrainPlan,
    pub(super) found: Vec<(DrainBlockerKind, String, String)>,
}

impl ShardCheck<'_> {
    fn is_away(&self, node: &ObservedClusterNode) -> bool {
        self.hosts.contains(&node.address.ip) || self.input.state.is_drained(node.address.ip)
    }

    /// Adds the impact to the plan, and returns the blockers as kind, subject and reason.
    pub(super) fn run(mut self) -> Vec<(DrainBlockerKind, String, String)> {
        let (picture, name) = (self.input.snapshot, &self.input.cluster.name);
        let here = picture.nodes.iter().filter(|(_, node)| self.hosts.contains(&node.address.ip));
        let (mut shards, mut primaries) = (BTreeSet::new(), 0);
        for (id, node) in here {
            self.plan.instances += 1;
            self.plan.data_bytes += node.info().map_or(0, |info| info.memory.used);
            primaries += u64::from(picture.is_primary(id));
            shards.extend(node.shard);
        }
        self.plan.primaries += primaries;
        let stuck: BTreeSet<ShardNumber> = shards.into_iter().filter(|shard| !self.shard(*shard)).collect();
        let is_lost = |shard: ShardNumber, primary: &ObservedClusterNode| {
            let can_move = || {
                ranked_candidates(&self.input, shard, ShardMovePurpose::Leave)
                    .iter()
                    .any(|(_, node, why)| why.is_none() && !self.is_away(node))
            };
            stuck.contains(&shard) || !primary.is_up() || self.is_away(primary) && !can_move()
        };
        if !picture.has_majority_without(is_lost) {
            let drained = self.input.state.drains().filter(|(_, drain)| drain.is_active());
            let away: BTreeSet<String> =
                drained.map(|(host, _)| host).chain(self.hosts).map(ToString::to_string).collect();
            let away = Vec::from_iter(away).join(" and ");
            let why = format!("without {away} it would have no majority of primaries");
            self.found.push((DrainBlockerKind::ShardMajority, name.to_string(), why));
        }
        let left_alone = self.input.state.observe_only_reason(self.input.cluster).filter(|_| primaries > 0);
        self.found.extend(left_alone.map(|why| (DrainBlockerKind::LeftAlone, name.to_string(), why)));
        self.found
    }

    /// Returns whether the shard has a primary while the hosts are away.
    fn shard(&mut self, shard: ShardNumber) -> bool {
        let (input, picture) = (self.input, self.input.snapshot);
        let Some((_, primary)) = picture.primary(shard) else {
            return true;
        };
        let what = format!("{} shard {shard}", input.cluster.name);
        let moves = self.is_away(primary);
        let replicas = ranked_candidates(&input, shard, ShardMovePurpose::Leave);
        let elsewhere: Vec<_> = replicas.into_iter().filter(|(_, node, _)| !self.is_away(node)).collect();
        let next = match elsewhere.first() {
            _ if !primary.is_up() => Err("its primary is not known to be up".to_owned()),
            _ if !moves => Ok(primary),
            Some((_, next, None)) => Ok(*next),
            Some(_) => Err(describe_blockers(&elsewhere)),
            None => Err("has no replica elsewhere".to_owned()),
        };
        let next = match next {
            Ok(next) => next,
            Err(why) => {
                self.found.push((DrainBlockerKind::NoReplica, what, why));
                return false;
            }
        };
        let copies =
            picture.in_sync_replicas(shard).filter(|(_, node)| !self.is_away(node)).count() as u64 + u64::from(!moves);
        self.plan.one_copy_shards += u64::from(copies == 1);
        self.plan.shard_moves += u64::from(moves);
        self.plan.moves += u64::from(moves);
        let settings = self.settings.get(&next.address);
        let against = settings.map(|its| {
            its.promotion_blockers(its.min_replicas_to_write, self.settings.get(&primary.address), &[], copies)
        });
        let against = against.into_iter().flatten();
        self.found.extend(against.map(|(kind, why)| (kind, what.clone(), format!("{} {why}", next.address))));
        true
    }
}

/// Status of the unfinished work in a Redis Cluster, apart from drains.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct ClusterRow {
    pub name: String,
    /// Descriptions of the remaining work.
    pub work: Vec<String>,
    /// Reasons why the next step is waiting.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub waits: Vec<String>,
    /// Time since the last progress.
    pub waits_ms: DurationMs,
    /// The bytes of the slots that have moved, and of those that are left.
    #[serde(skip_serializing_if = "is_default")]
    pub bytes_moved: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub bytes_left: u64,
}

impl PlannedRow for ClusterRow {
    fn line(&self, _: Timestamp) -> String {
        format!("redis cluster {}: {}", self.name, self.work.join("; "))
    }

    fn waits(&self) -> (&[String], DurationMs) {
        (&self.waits, self.waits_ms)
    }

    fn without_progress(&mut self) {
        (self.waits_ms, self.bytes_moved, self.bytes_left) = (self.rounded_wait(), 0, 0);
    }
}

impl ClusterRow {
    /// Builds the row from the cluster record and, if available, the leader's snapshot. `None` if
    /// no work is left.
    pub fn of(cluster: &RedisCluster, picture: Option<&RedisClusterSnapshot>) -> Option<Self> {
        let place = |id| cluster.nodes.get(id).map_or_else(|| id.to_string(), |node| node.address.to_string());
        let mut targets: BTreeMap<_, _> = cluster.work.wishes.iter().map(|(shard, wish)| (*shard, &wish.to)).collect();
        targets.extend(cluster.work.moving.iter().map(|moving| (moving.shard, &moving.to)));
        let mut work = Vec::from_iter(match targets.first_key_value() {
            Some((shard, to)) if targets.len() == 1 => {
                Some(format!("moving the primary of shard {shard} to {}", place(to)))
            }
            Some(_) => Some(format!("{} left to move", count(targets.len() as u64, "primary"))),
            None => None,
        });
        let replacing = cluster.work.replacing.iter();
        work.extend(
            replacing
                .map(|one| format!("{} is replacing {} in shard {}", one.spare_address, one.old_address, one.shard)),
        );
        work.extend(cluster.work.recovery.iter().map(|_| "a takeover is in progress".to_owned()));
        work.extend(cluster.work.slots.iter().map(|slots| {
            // Round down to ten percent, because a terminal prints this line again whenever it changes.
            let (moved, all) = (slots.moved.count(), slots.moved.count() + slots.remaining_slots().count());
            match (&slots.ends, moved * 10 / all.max(1) * 10) {
                (Some(_), _) => format!("the {} is ending: its open slots are being closed", slots.goal),
                (None, percent) if moved < all => {
                    format!("{}: {percent} % of {} migrated", slots.goal, count(all, "slot"))
                }
                (None, _) => format!("the {} is in progress", slots.goal),
            }
        }));
        // The last step of a replacement is not recorded: it is pending while any node still lists the replaced one.
        let mut views = picture.into_iter().flat_map(RedisClusterSnapshot::reachable_nodes);
        let is_listed = views.any(|(_, answers)| answers.view.others.keys().any(|id| cluster.work.is_retired(id)));
        work.extend(is_listed.then(|| "waiting for the nodes to forget a replaced node".to_owned()));
        (!work.is_empty()).then(|| Self {
            name: cluster.name.to_string(),
            work,
            waits: picture.map(|picture| picture.waits.clone()).unwrap_or_default(),
            waits_ms: picture.map_or(0, |picture| picture.waits_ms),
            bytes_moved: cluster.work.slots.as_ref().map_or(0, |slots| slots.moved_bytes),
            bytes_left: cluster.work.slots.as_ref().map_or(0, SlotWork::remaining_bytes),
        })
    }
}

pub(super) fn cluster_rows(state: &State) -> Vec<ClusterRow> {
    state.redis_clusters().filter_map(|cluster| ClusterRow::of(cluster, None)).collect()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
