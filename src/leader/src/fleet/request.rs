//! What is sent to a node: the fleet as the file has it, and how it is to be applied.

use std::collections::BTreeMap;

use cfgserver_model::pools::{PoolConfig, PoolName};
use cfgserver_model::{
    Address, Age, Endpoint, GroupName, HostName, OwnSettings, Password, RedisClusterConfig, RedisClusterName, Revision,
    Setting, is_default,
};
use md5::{Digest, Md5};
use serde::{Deserialize, Serialize};

/// The fleet as its file describes it. Groups that are made for servers of pools stand among the groups.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Fleet {
    /// The beginning of the cluster's id: the file of another cluster is refused.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cluster: Option<String>,
    /// Zones, each with its network prefixes.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub zones: BTreeMap<String, Vec<String>>,
    /// Regions, each with its zones.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub regions: BTreeMap<String, Vec<String>>,
    /// What all groups inherit.
    #[serde(skip_serializing_if = "OwnSettings::is_empty")]
    pub defaults: OwnSettings,
    pub pools: BTreeMap<PoolName, PoolConfig>,
    /// What the groups of pools inherit.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub pool_settings: BTreeMap<PoolName, OwnSettings>,
    pub groups: BTreeMap<GroupName, FleetGroup>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub redis_clusters: BTreeMap<RedisClusterName, RedisClusterConfig>,
    /// Joined pools. The first of each two decides at first.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub joined: BTreeMap<PoolName, [PoolName; 2]>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct FleetGroup {
    /// Its instances; empty if the file only has settings for it. Roles are not in the file.
    pub instances: Vec<Address>,
    /// Those that are given by name. A file knows no addresses for them: the leader replaces the [stand-ins](Address::unresolved).
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub hosts: Vec<(Address, HostName)>,
    /// What it does not inherit.
    #[serde(skip_serializing_if = "OwnSettings::is_empty")]
    pub own: OwnSettings,
}

impl FleetGroup {
    pub fn new(places: impl IntoIterator<Item = Endpoint>, own: OwnSettings) -> Self {
        let mut group = Self { own, ..Self::default() };
        group.set_places(places);
        group
    }

    /// The instances as the file has them: by name or by address.
    pub fn places(&self) -> Vec<Endpoint> {
        let place = |address: &Address| {
            let named = self.hosts.iter().find(|(named, _)| named == address);
            let (address, host) = (*address, named.map(|(_, host)| host.clone()));
            Endpoint { address, host }
        };
        self.instances.iter().map(place).collect()
    }

    pub fn set_places(&mut self, places: impl IntoIterator<Item = Endpoint>) {
        (self.instances, self.hosts) = Default::default();
        for Endpoint { address, host } in places {
            self.instances.push(address);
            self.hosts.extend(host.map(|host| (address, host)));
        }
    }
}

/// `plan` or `apply`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default, deny_unknown_fields)]
pub struct FleetRequest {
    pub fleet: Fleet,
    /// The names of its files, for people. A client that asks again and again sends none: then settings of instances may be as they
    /// were a moment ago.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub files: Vec<String>,
    /// Apply the plan. Without it nothing changes.
    pub apply: bool,
    /// Refuse if what the plan changes has changed after this revision.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revision: Option<Revision>,
    /// Only these pools, with their groups, and these groups; all if there are none. [`ONLY_SETTINGS`]: only their settings.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub only: Vec<String>,
    /// Remove so many pools and groups that are in the file no longer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prune: Option<u64>,
    /// Pools whose keys may be lost.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub allow_key_moves: Vec<PoolName>,
    /// How long the first group has new Redis settings before the others get them.
    #[serde(skip_serializing_if = "is_default")]
    pub soak_ms: Age,
    /// Apply the file also where something was changed since the last `apply`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub overwrite: bool,
    /// Instances that may lose their data when they join a group.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub discard_data: Vec<Address>,
    /// Keys in a group that the pool has elsewhere stay in both halves when it is split.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub keep_foreign_keys: bool,
    /// Proxies for which no step of a split waits.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ignore_proxy: Vec<String>,
    /// Pools whose keys are replaced when they are joined.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub fill: Vec<PoolName>,
    /// The nodes may manage groups that Sentinels watch.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub beside_sentinels: bool,
}

/// The option that applies a file which a later `apply` has replaced. `apply` names the revision then, so no request has it.
pub const ALLOW_REVERT: &str = "--allow-revert";
/// The option that sets [`FleetRequest::beside_sentinels`].
pub const BESIDE_SENTINELS: &str = "--beside-sentinels";

/// The word of `--only` that means settings, unless a pool or a group is called so.
pub const ONLY_SETTINGS: &str = "settings";

impl Fleet {
    /// Recognises the same content of a file, whatever its comments, its order, and the addresses of its host names.
    pub fn digest(&self) -> String {
        let as_written = |place: Endpoint| match place.host {
            Some(host) => Endpoint::named(host, place.address.port),
            None => place,
        };
        let mut fleet = self.clone();
        for group in fleet.groups.values_mut() {
            group.set_places(group.places().into_iter().map(as_written));
        }
        let content = serde_json::to_vec(&fleet).unwrap_or_default();
        Md5::digest(content).iter().map(|byte| format!("{byte:02x}")).collect()
    }

    /// The passwords in it, which no message may repeat.
    pub fn secrets(&self) -> impl Iterator<Item = &Password> {
        let groups = self.groups.values().map(|group| &group.own);
        let own = std::iter::once(&self.defaults)
            .chain(self.pool_settings.values())
            .chain(groups);
        let of_clusters = self.redis_clusters.values().flat_map(|cluster| &cluster.settings);
        own.flat_map(|own| &own.settings)
            .chain(of_clusters)
            .filter_map(|setting| match setting {
                Setting::AuthPass(password) | Setting::OtherAuthPass(password) => Some(password),
                _ => None,
            })
    }
}

impl FleetRequest {
    pub(super) fn covers_pool(&self, pool: &PoolName) -> bool {
        let mut joined = self.fleet.joined.iter();
        self.covers(pool.as_str()) || joined.any(|(name, pools)| pools.contains(pool) && self.covers(name.as_str()))
    }

    /// Whether a group is meant: by its own name, or as a server's of a pool that is.
    pub(super) fn covers_group(&self, group: &GroupName) -> bool {
        let serves = |pool: &PoolConfig| pool.servers.iter().any(|server| server.group == *group);
        let mut pools = self.fleet.pools.iter();
        self.covers(group.as_str()) || pools.any(|(name, pool)| self.covers_pool(name) && serves(pool))
    }

    /// Only settings are meant: no pools, no new groups, no instances.
    pub(super) fn is_about_settings(&self) -> bool {
        let names = self.fleet.pools.keys().map(PoolName::as_str);
        let mut names = names.chain(self.fleet.groups.keys().map(GroupName::as_str));
        self.only.iter().any(|only| only == ONLY_SETTINGS) && !names.any(|name| name == ONLY_SETTINGS)
    }

    /// Whether only some pools or groups are meant.
    pub(super) fn is_partial(&self) -> bool {
        self.names().next().is_some()
    }

    /// The pools and groups that are meant; all if there are none.
    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        let is_name = !self.is_about_settings();
        let names = self.only.iter().map(String::as_str);
        names.filter(move |name| is_name || *name != ONLY_SETTINGS)
    }

    pub(super) fn covers(&self, name: &str) -> bool {
        !self.is_partial() || self.names().any(|only| only == name)
    }
}
