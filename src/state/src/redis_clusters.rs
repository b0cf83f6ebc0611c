//! Applies changes to the replicated record of a Redis Cluster. The next change is chosen in
//! `cfgserver_redis_cluster`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use cfgserver_model::{
    Address, ClusterWork, DesiredShardPrimary, KnownNodes, RedisCluster, RedisClusterConfig, RedisClusterName,
    Revision, ShardNumber, SlotGoal, SlotOptions, SlotWork, is_default,
};
use serde::{Deserialize, Serialize};

use super::apply::ApplyContext;
use super::instance_owner::{ClusterClaim, InstanceOwner};
use super::outcome::Rejection;
use crate::BASE_LEVEL;

/// Feature level from which the state machine gives each instance one owner.
pub(crate) const CLUSTER_REPAIRS_LEVEL: u32 = 6;
/// Feature level from which records have the option of atomic migration, the target process of a batch, and the slots of a loss.
pub const MIGRATION_SAFETY_LEVEL: u32 = 12;

/// Placement goals for shard primaries, by Redis Cluster and shard. `None` clears a goal.
pub type ShardGoalUpdates = BTreeMap<RedisClusterName, BTreeMap<ShardNumber, Option<DesiredShardPrimary>>>;

/// A change to the replicated record of one Redis Cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RedisClusterChange {
    /// Nodes were added, removed or moved, or changed roles.
    Nodes {
        /// Version of the Redis Cluster record that this was planned on.
        on: Revision,
        nodes: KnownNodes,
    },
    /// Starts, advances or ends work on the Redis Cluster.
    Work {
        /// Version of the Redis Cluster record that this was planned on.
        on: Revision,
        work: Box<ClusterWork>,
    },
    /// `CFG CHANGES RESUME`: clears the backoff before the next move, and restarts halted slot
    /// work.
    Resume,
    /// `CFG CHANGES CANCEL`: cancels current work, and clears the record of halted work.
    Cancel,
}

/// The change that `apply` makes to one Redis Cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppliedRedisCluster {
    /// The revision of the last `apply` that changed it; 0 if there is none of this name.
    pub on: Revision,
    /// The new configuration. `None` removes the record; the Redis nodes keep running.
    pub config: Option<RedisClusterConfig>,
    /// For a new Redis Cluster, the nodes discovered through its seeds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub nodes: Option<KnownNodes>,
    /// The slot work that brings the Redis Cluster to the file's shape, with spares in addition to
    /// those in the file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub begins: Option<(SlotGoal, BTreeSet<Address>)>,
    /// The options of that work.
    #[serde(default, skip_serializing_if = "is_default")]
    pub options: SlotOptions,
}

fn needs_migration_safety(work: &ClusterWork) -> bool {
    let has_target = |slots: &SlotWork| slots.batch.iter().any(|batch| batch.target.is_some());
    work.slots.iter().any(|slots| slots.options.migration.atomic || has_target(slots))
        || work.losses.values().any(|loss| !loss.slots.is_empty())
        || !work.stale_imports.is_empty()
}

impl RedisClusterChange {
    pub(super) fn level(&self) -> u32 {
        match self {
            Self::Work { work, .. } if needs_migration_safety(work) => MIGRATION_SAFETY_LEVEL,
            _ => BASE_LEVEL,
        }
    }
}

impl AppliedRedisCluster {
    pub(super) fn level(&self) -> u32 {
        let is_atomic = self.config.iter().any(|config| config.migration.atomic);
        if is_atomic { MIGRATION_SAFETY_LEVEL } else { BASE_LEVEL }
    }
}

/// Rejects a record that newly claims an instance of another owner. The leader checks that too, but
/// it plans the steps of all Redis Clusters concurrently.
fn check_claims(change: &ApplyContext<'_>, known: Option<&RedisCluster>, new: &RedisCluster) -> Result<(), Rejection> {
    let held = BTreeSet::from_iter(known.iter().flat_map(|known| known.work.claimed_spares()));
    let mut claims = Vec::from_iter(new.work.claimed_spares().filter(|claim| !held.contains(claim)));
    // The first node of a new Redis Cluster is a spare until it gets the slots.
    let is_founded = |cluster: &RedisCluster| cluster.work.slots.iter().any(|slots| slots.goal == SlotGoal::Found);
    if is_founded(new) && !known.is_some_and(is_founded) {
        claims.extend(new.nodes.iter().map(|(id, node)| (id, node.address)));
    }
    let is_taken = claims.into_iter().any(|(id, address)| {
        let owner = change.state.other_owner(new, address, id);
        matches!(owner, Some(InstanceOwner::Group(_) | InstanceOwner::RedisCluster(_, ClusterClaim::Node)))
    });
    match is_taken && change.level() >= CLUSTER_REPAIRS_LEVEL {
        true => Err(Rejection::Moved),
        false => Ok(()),
    }
}

/// Removes spares from the former nodes of all Redis Clusters: the fleet file has taken them over, or has dropped them.
fn end_freed(change: &mut ApplyContext<'_>, is_ended: impl Fn(&RedisCluster, &Address) -> bool) {
    for known in Vec::from_iter(change.state.redis_clusters().cloned()) {
        let mut cluster = RedisCluster::clone(&known);
        cluster.work.freed.retain(|address| !is_ended(&known, address));
        if cluster != *known {
            change.put_redis_cluster(cluster);
        }
    }
}

pub(super) fn apply(
    change: &mut ApplyContext<'_>,
    name: &RedisClusterName,
    wanted: &RedisClusterChange,
) -> Result<(), Rejection> {
    let known = change.state.redis_cluster(name.as_str()).ok_or(Rejection::Moved)?;
    let mut cluster = RedisCluster::clone(known);
    match wanted {
        RedisClusterChange::Nodes { on, .. } | RedisClusterChange::Work { on, .. } if *on != cluster.version => {
            return Err(Rejection::Moved);
        }
        RedisClusterChange::Nodes { nodes, .. } => cluster.nodes.clone_from(nodes),
        RedisClusterChange::Work { work, .. } => {
            // Reject a new move to a drained host: the drain may have begun after this step was planned.
            let begun = work.moving.as_ref().filter(|_| cluster.work.moving.is_none());
            let begun = begun.filter(|_| work.recovery.is_none());
            let to = begun.and_then(|moving| cluster.nodes.get(&moving.to));
            if to.is_some_and(|node| change.state.is_drained(node.address.ip)) {
                return Err(Rejection::Moved);
            }
            cluster.work.clone_from(work);
            check_claims(change, Some(known), &cluster)?;
        }
        RedisClusterChange::Resume => {
            cluster.work.given_up = None;
            if let Some(halted) = cluster.work.halted.take_if(|halted| halted.goal != SlotGoal::Close) {
                let slots = SlotWork::new(halted.goal, change.now()).with_options(halted.options);
                cluster.work.begin_slot_work(slots);
            }
        }
        RedisClusterChange::Cancel => {
            cluster.work.halted = None;
            cluster.work.cancel();
        }
    }
    if cluster != **known {
        change.put_redis_cluster(cluster);
    }
    Ok(())
}

pub(super) fn configure(
    change: &mut ApplyContext<'_>,
    name: &RedisClusterName,
    wanted: &AppliedRedisCluster,
) -> Result<(), Rejection> {
    let known = change.state.redis_cluster(name.as_str()).cloned();
    if known.as_ref().map_or(0, |cluster| cluster.changed) != wanted.on {
        return Err(Rejection::Moved);
    }
    // Slot work may have begun since the plan was made: replacing or removing it would leave slots open.
    let is_busy = known.as_ref().is_some_and(|cluster| cluster.work.slots.is_some());
    if is_busy && (wanted.begins.is_some() || wanted.config.is_none()) {
        return Err(Rejection::Moved);
    }
    let Some(config) = wanted.config.clone() else {
        change.take_redis_cluster(name);
        return Ok(());
    };
    if change.state.group_named(name.as_str()).is_some() || change.state.pool(name.as_str()).is_some() {
        return Err(Rejection::DuplicateName);
    }
    let is_reshaped = known.as_ref().is_some_and(|known| known.config.shape != config.shape);
    let (nodes, mut work) = match (&wanted.nodes, &known) {
        (Some(nodes), _) => (nodes.clone(), ClusterWork::default()),
        (None, Some(known)) => (known.nodes.clone(), known.work.clone()),
        (None, None) => return Err(Rejection::Invalid),
    };
    work.halted.take_if(|_| is_reshaped);
    if let Some((goal, spares)) = &wanted.begins {
        work.begin_slot_work(SlotWork::new(*goal, change.now()).with_options(wanted.options));
        work.freed.extend(spares);
    }
    let credentials = known.as_ref().and_then(|known| known.credentials.clone());
    let cluster = RedisCluster {
        name: name.clone(),
        version: change.revision,
        changed: change.revision,
        config,
        nodes,
        work,
        credentials,
    };
    check_claims(change, known.as_deref(), &cluster)?;
    let spares = cluster.config.spares.clone();
    change.put_redis_cluster(cluster);
    if change.level() >= CLUSTER_REPAIRS_LEVEL {
        let was_listed = |address| known.iter().any(|known| known.config.spares.contains(&address));
        end_freed(change, |other, address| match other.name == *name {
            true => was_listed(*address) && !spares.contains(address) && wanted.begins.is_none(),
            false => spares.contains(address),
        });
    }
    Ok(())
}

/// Stores the placement goals of a rebalance.
pub(super) fn set_goals(change: &mut ApplyContext<'_>, wishes: &ShardGoalUpdates) {
    for (name, shards) in wishes {
        let Some(known) = change.state.redis_cluster(name.as_str()) else {
            continue;
        };
        let mut cluster = RedisCluster::clone(known);
        for (shard, wish) in shards {
            match wish {
                Some(wish) => cluster.work.wishes.insert(*shard, wish.clone()),
                None => cluster.work.wishes.remove(shard),
            };
        }
        change.put_redis_cluster(cluster);
    }
}

/// Forgets the shard primaries that a drain moved off `host`, so that they are not moved back.
pub(super) fn forget_drain(change: &mut ApplyContext<'_>, host: IpAddr) {
    let clusters: Vec<_> = change.state.redis_clusters_on(host).cloned().collect();
    for known in clusters.iter().filter(|known| known.shards_drained_from(host).next().is_some()) {
        let mut cluster = RedisCluster::clone(known);
        known.shards_drained_from(host).for_each(|shard| _ = cluster.work.taken.remove(&shard));
        change.put_redis_cluster(cluster);
    }
}

/// Whether each shard with a node on one of `hosts` also has a node on an available host.
pub(super) fn keeps_copies(
    change: &ApplyContext<'_>,
    hosts: impl Fn(IpAddr) -> bool,
    is_away: impl Fn(IpAddr) -> bool,
) -> bool {
    change.state.redis_clusters().all(|cluster| {
        let nodes = || cluster.nodes.values();
        let mut shards = nodes().filter(|node| hosts(node.address.ip)).filter_map(|node| node.shard);
        shards.all(|shard| nodes().any(|node| node.shard == Some(shard) && !is_away(node.address.ip)))
    })
}

impl ApplyContext<'_> {
    /// Stores a Redis Cluster under a new version.
    pub(super) fn put_redis_cluster(&mut self, mut cluster: RedisCluster) {
        cluster.version = self.revision;
        self.mark_redis_cluster(&cluster.name);
        self.state.put_redis_cluster(cluster);
    }

    fn take_redis_cluster(&mut self, name: &RedisClusterName) {
        self.mark_redis_cluster(name);
        self.state.take_redis_cluster(name);
    }
}
