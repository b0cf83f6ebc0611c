//! The units of a rollout: groups, the shards of Redis Clusters, and their spares.

use std::sync::Arc;

use cfgserver_model::{
    Address, DurationMs, Group, GroupId, GroupName, InstanceConnectInfo, InstanceInfo, Instant, RedisCluster, Role,
    RunId, ShardNumber, Sightings, Timestamp,
};
use cfgserver_state::State;

use super::{DesiredSettings, RolloutPermit, permit_for_group};

/// With `confirming-replicas`, each change is followed by a save of the start fence, which breaks the links for up to this long.
const RECONNECT_MS: DurationMs = 3_000;

/// Instances that a rollout changes one after the other, and judges together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RolloutTarget {
    Group(Arc<Group>),
    /// A shard or, without a number, the spares and idle nodes of a Redis Cluster.
    Shard(Arc<RedisCluster>, Option<ShardNumber>),
}

/// The latest observation of an instance.
pub(crate) struct InstanceHealth {
    pub(crate) is_down: bool,
    /// It rejects writes or new connections.
    pub(super) refuses_clients: bool,
    pub(crate) info: Option<(Arc<InstanceInfo>, Instant)>,
}

impl RolloutTarget {
    /// Returns all targets, ordered by name.
    pub fn all(state: &State) -> Vec<Self> {
        let groups = state.groups_by_name().cloned().map(Self::Group);
        let mut all = Vec::from_iter(groups.chain(state.redis_clusters().flat_map(Self::of_cluster)));
        if state.redis_clusters().next().is_some() {
            all.sort_by_cached_key(Self::name);
        }
        all
    }

    pub fn of_cluster(cluster: &Arc<RedisCluster>) -> impl Iterator<Item = Self> + use<'_> {
        let mut shards = Vec::from_iter(cluster.nodes.values().map(|node| node.shard).chain([None]));
        shards.sort();
        shards.dedup();
        shards.into_iter().map(|shard| Self::Shard(cluster.clone(), shard))
    }

    pub fn named(state: &State, name: &GroupName) -> Option<Self> {
        let group = state.group_named(name.as_str()).cloned().map(Self::Group);
        group.or_else(|| state.redis_clusters().flat_map(Self::of_cluster).find(|shard| shard.name() == *name))
    }

    /// Returns this target as `state` has it.
    pub fn in_state(&self, state: &State) -> Option<Self> {
        Some(match self {
            Self::Group(group) => Self::Group(state.group(group.id)?.clone()),
            Self::Shard(cluster, shard) => Self::Shard(state.redis_cluster(cluster.name.as_str())?.clone(), *shard),
        })
    }

    pub fn name(&self) -> GroupName {
        match self {
            Self::Group(group) => group.name.clone(),
            Self::Shard(cluster, shard) => {
                let part = shard.map_or("spares".to_owned(), |shard| format!("shard-{shard}"));
                GroupName::new(format!("{}/{part}", cluster.name)).unwrap_or_else(|_| cluster.name.clone())
            }
        }
    }

    pub(super) fn group_id(&self) -> Option<GroupId> {
        match self {
            Self::Group(group) => Some(group.id),
            Self::Shard(..) => None,
        }
    }

    pub fn login(&self, state: &State, address: Address) -> InstanceConnectInfo {
        match self {
            Self::Group(group) => InstanceConnectInfo::new(address, &group.config),
            Self::Shard(cluster, _) => InstanceConnectInfo::new(address, &state.config_of(cluster)),
        }
    }

    /// Returns the desired settings. `of_group` has those of groups.
    pub fn desired(&self, of_group: &dyn Fn(&Group) -> DesiredSettings) -> DesiredSettings {
        match self {
            Self::Group(group) => of_group(group),
            Self::Shard(cluster, _) => cluster.config.redis.clone(),
        }
    }

    /// Returns the instances in rollout order, with the primary last.
    pub fn instances(&self) -> Vec<Address> {
        match self {
            Self::Group(group) => instances(group),
            Self::Shard(cluster, shard) => {
                let mut nodes = Vec::from_iter(cluster.nodes.values().filter(|node| node.shard == *shard));
                nodes.sort_by_key(|node| (node.is_primary, node.address));
                let spares = cluster.spares().filter(|_| shard.is_none());
                spares.chain(nodes.into_iter().map(|node| node.address)).collect()
            }
        }
    }

    pub(super) fn primary(&self) -> Option<Address> {
        match self {
            Self::Group(group) => Some(group.primary),
            Self::Shard(cluster, shard) => {
                let mut nodes = cluster.nodes.values();
                nodes.find(|node| node.is_primary && node.shard == *shard).map(|node| node.address)
            }
        }
    }

    /// Whether `process` is the one that belongs at an address. Another may be a stranger, or a spare
    /// that has got another owner.
    pub fn owns_process(&self, state: &State, sightings: &dyn Sightings, address: Address, process: &RunId) -> bool {
        match self {
            Self::Group(group) => {
                group.members.get(&address).and_then(|member| member.run_id.as_ref()) == Some(process)
            }
            Self::Shard(cluster, _) => sightings.redis_cluster(&cluster.name).is_some_and(|picture| {
                let node = picture.node_at(address).and_then(|(_, node)| node.report());
                let spare = || {
                    let its = picture.outside.get(&address)?.as_deref().ok()?;
                    let is_claimed = cluster.work.claimed_spares().any(|(id, _)| *id == its.view.id);
                    ((is_claimed || its.view.others.is_empty())
                        && state.other_owner(cluster, address, &its.view.id).is_none())
                    .then_some(its)
                };
                node.or_else(spare).is_some_and(|its| its.instance_info.run_id == *process)
            }),
        }
    }

    pub(super) fn is_failing_over(&self) -> bool {
        match self {
            Self::Group(group) => group.failover.is_some(),
            Self::Shard(cluster, _) => cluster.work.moving.is_some() || cluster.work.recovery.is_some(),
        }
    }

    /// Whether `only` selects the target. An empty list selects all.
    pub(super) fn is_selected(&self, state: &State, only: &[String]) -> bool {
        match self {
            Self::Group(group) => is_selected(state, only, group),
            Self::Shard(cluster, _) => only.is_empty() || only.iter().any(|only| only == cluster.name.as_str()),
        }
    }

    /// Decides whether a rollout may change the target now.
    pub fn permit(&self, state: &State, sightings: &dyn Sightings, (now, wall): (Instant, Timestamp)) -> RolloutPermit {
        match self {
            Self::Group(group) => {
                let foreign = sightings.foreign_sentinels(group.id, now);
                permit_for_group(group, foreign.first().copied(), wall)
            }
            Self::Shard(cluster, shard) => {
                let Some(picture) = sightings.redis_cluster(&cluster.name).filter(|_| !self.is_failing_over()) else {
                    return RolloutPermit::Later;
                };
                let primary = shard.and_then(|shard| picture.primary(shard));
                let is_down = primary.is_some_and(|(_, node)| node.down_ms().is_some());
                let down = || is_down.then(|| "its primary is down".to_owned());
                let why = state.observe_only_reason(cluster).or_else(down);
                why.map_or(RolloutPermit::Granted, RolloutPermit::Refused)
            }
        }
    }

    /// Whether an instance makes its first full resync, or was not observed yet. It would pass for
    /// one that its new settings have cut off.
    pub(super) fn has_newcomer(&self, sightings: &dyn Sightings) -> bool {
        match self {
            Self::Group(group) => {
                let mut joining = group.members.iter().filter(|(_, member)| member.joining);
                joining.any(|(address, _)| self.health(sightings, *address).is_some_and(|health| !health.is_down))
            }
            Self::Shard(..) => self.instances().into_iter().any(|address| self.health(sightings, address).is_none()),
        }
    }

    pub(crate) fn health(&self, sightings: &dyn Sightings, address: Address) -> Option<InstanceHealth> {
        let (cluster, shard) = match self {
            Self::Shard(cluster, shard) => (cluster, shard),
            Self::Group(group) => {
                let sighting = sightings.sighting(group.id, address)?;
                let may_reconnect = |info: &Arc<InstanceInfo>| {
                    let is_recent = info.primary_link_down_ms.is_some_and(|ms| ms <= RECONNECT_MS);
                    group.manages_minimum() && info.role == Role::Replica && !info.primary_link_up && is_recent
                };
                return Some(InstanceHealth {
                    is_down: sighting.verdict.is_down(),
                    refuses_clients: !sighting.write_refusals.is_empty(),
                    info: sighting.last_info.filter(|info| !may_reconnect(info)).zip(sighting.last_info_at),
                });
            }
        };
        let picture = sightings.redis_cluster(&cluster.name)?;
        let report = match picture.node_at(address) {
            Some((_, node)) if node.unreachable_ms().is_some_and(|ms| ms < SILENT_MS) => {
                return Some(InstanceHealth { is_down: false, refuses_clients: false, info: None });
            }
            Some((_, node)) => node.report(),
            None => picture.outside.get(&address)?.as_deref().ok(),
        };
        let is_joining = shard.is_none() || cluster.work.claimed_spares().any(|(_, claimed)| claimed == address);
        let info = report.map(|its| {
            let mut info = its.instance_info.clone();
            if is_joining && info.role == Role::Replica {
                // A joining node's link is down during its first full resync, which is no fault of its settings.
                Arc::make_mut(&mut info).primary_link_up = true;
            }
            (info, its.at)
        });
        Some(InstanceHealth {
            is_down: info.is_none(),
            refuses_clients: report.is_some_and(|its| !its.write_refusals.is_empty()),
            info,
        })
    }
}

/// A node of a Redis Cluster counts as down for a rollout after this long without a reply.
const SILENT_MS: DurationMs = 3_000;

/// Whether `only` selects a group, by its name or that of one of its pools. An empty list selects
/// all.
pub fn is_selected(state: &State, only: &[String], group: &Group) -> bool {
    let is_named = |name: &str| only.iter().any(|only| only == name);
    let mut pools = state.pools_of(&group.name).iter();
    only.is_empty() || is_named(group.name.as_str()) || pools.any(|pool| is_named(pool.as_str()))
}

/// Returns a group's instances in rollout order, with the primary last. Omits quarantined ones.
pub fn instances(group: &Group) -> Vec<Address> {
    let replicas = group.replicas().map(|(address, _)| *address);
    let all = replicas.chain(std::iter::once(group.primary));
    let is_ours = |address: &Address| group.members.get(address).is_some_and(|member| member.quarantine.is_none());
    all.filter(is_ours).collect()
}
