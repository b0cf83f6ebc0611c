//! A group or a Redis Cluster, as far as its credentials are concerned.

use std::collections::BTreeMap;
use std::sync::Arc;

use cfgserver_model::text::shell;
use cfgserver_model::{
    Address, Group, GroupConfig, GroupMode, GroupName, InstanceInfo, ManagedUser, RedisCluster, Revision, RunId,
    Sightings,
};
use cfgserver_state::{CredentialsUpdate, State};

use crate::rollout::RolloutTarget;

/// The instances that share one set of users.
#[derive(Clone, Debug)]
pub struct CredentialOwner {
    pub name: GroupName,
    pub config: GroupConfig,
    /// The group, or the shards and spares.
    parts: Vec<RolloutTarget>,
}

impl CredentialOwner {
    pub fn of_group(group: &Arc<Group>) -> Self {
        let parts = vec![RolloutTarget::Group(group.clone())];
        Self { name: group.name.clone(), config: group.config.clone(), parts }
    }

    fn of_cluster(state: &State, cluster: &Arc<RedisCluster>) -> Self {
        let parts = RolloutTarget::of_cluster(cluster).collect();
        Self { name: cluster.name.clone(), config: state.config_of(cluster), parts }
    }

    pub fn named(state: &State, name: &str) -> Option<Self> {
        let cluster = || Some(Self::of_cluster(state, state.redis_cluster(name)?));
        state.group_named(name).map(Self::of_group).or_else(cluster)
    }

    pub fn all(state: &State) -> impl Iterator<Item = Self> {
        let clusters = state.redis_clusters().map(|cluster| Self::of_cluster(state, cluster));
        state.groups_by_name().map(Self::of_group).chain(clusters)
    }

    /// Returns those that have managed users.
    pub fn managed(state: &State) -> impl Iterator<Item = Self> {
        let groups = state.groups().filter(|group| group.config.credentials.is_some());
        let clusters = state.redis_clusters().filter(|cluster| cluster.credentials.is_some());
        groups.map(Self::of_group).chain(clusters.map(|cluster| Self::of_cluster(state, cluster)))
    }

    /// Returns what names of groups, pools and Redis Clusters stand for, and a refusal for each unknown name. No name means all.
    pub fn selected(state: &State, names: &[String]) -> (Vec<Self>, Vec<String>) {
        if names.is_empty() {
            return (Self::all(state).collect(), Vec::new());
        }
        let mut owners = BTreeMap::new();
        let mut unknown = Vec::new();
        for name in names {
            let servers = state.pool(name).into_iter().flat_map(|pool| &pool.config.servers);
            let found: Vec<Self> = match Self::named(state, name) {
                Some(owner) if state.pool(name).is_none() => vec![owner],
                own => servers.filter_map(|server| Self::named(state, server.group.as_str())).chain(own).collect(),
            };
            if found.is_empty() {
                unknown.push(format!("there is no group, pool or Redis Cluster {name}"));
            }
            owners.extend(found.into_iter().map(|owner| (owner.name.clone(), owner)));
        }
        (owners.into_values().collect(), unknown)
    }

    pub fn group(&self) -> Option<&Arc<Group>> {
        match self.parts.first()? {
            RolloutTarget::Group(group) => Some(group),
            RolloutTarget::Shard(..) => None,
        }
    }

    /// Returns the instances, beginning with a primary.
    pub fn instances(&self) -> Vec<Address> {
        self.parts.iter().flat_map(RolloutTarget::instances).rev().collect()
    }

    /// Returns the instances that are up, and whose processes are known to belong here.
    pub fn running(&self, state: &State, sightings: &dyn Sightings) -> Vec<(Address, Arc<InstanceInfo>)> {
        let mut running = Vec::new();
        for part in &self.parts {
            for address in part.instances() {
                let health = part.health(sightings, address).filter(|health| !health.is_down);
                if let Some((info, _)) = health.and_then(|health| health.info)
                    && part.owns_process(state, sightings, address, &info.run_id)
                {
                    running.push((address, info));
                }
            }
        }
        running
    }

    /// Returns the recorded process of each member of a group; `None` while one is unknown, and for a Redis Cluster.
    pub fn processes(&self) -> Option<Vec<RunId>> {
        self.group()?.members.values().map(|member| member.run_id.clone()).collect()
    }

    pub fn user(&self, name: &str) -> Option<&ManagedUser> {
        self.config.credentials.as_ref()?.user(name)
    }

    /// Returns the revision of the last change of the managed users; 0 if there are none.
    pub fn version(&self) -> Revision {
        self.config.credentials.as_ref().map_or(0, |credentials| credentials.changed)
    }

    pub fn update(&self, users: BTreeMap<String, ManagedUser>) -> (GroupName, CredentialsUpdate) {
        (self.name.clone(), CredentialsUpdate { on: self.version(), users })
    }

    /// Returns why the passwords cannot change now.
    pub fn blocker(&self, state: &State) -> Option<String> {
        let name = &self.name;
        let is_split =
            |(_, new, split): (_, &GroupName, &cfgserver_model::pools::Split)| new == name || split.from == *name;
        let moves_slots = state.redis_cluster(name.as_str()).is_some_and(|cluster| cluster.work.slots.is_some());
        if self.config.mode == GroupMode::Observe {
            Some("it is in mode observe, so the nodes do not change its instances".to_owned())
        } else if state.is_observe_only() {
            Some(format!("cfgserver {}", state.header().standing))
        } else if moves_slots || state.splits().any(is_split) || state.is_merging(name) {
            Some("its keys are being moved. To wait for that: cfgserver maintenance --watch".to_owned())
        } else {
            None
        }
    }

    /// Returns the command that ends a rotation.
    pub fn drop_command(&self) -> String {
        format!("cfgserver password drop-old {}", shell::operand(&self.name))
    }
}
