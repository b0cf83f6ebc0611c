//! The request sent to a node for `plan` and `apply`: the fleet described by the file, and the
//! options.

use std::collections::BTreeMap;

use cfgserver_model::pools::{PoolConfig, PoolName};
use cfgserver_model::{
    Address, DurationMs, Endpoint, GroupName, HostName, Password, RedisClusterConfig, RedisClusterName, Revision,
    Setting, SettingOverrides, is_default,
};
use md5::{Digest, Md5};
use serde::{Deserialize, Serialize};

/// The fleet as its file describes it. Groups that are created for the servers of pools are
/// included in `groups`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Fleet {
    /// A prefix of the cluster id. A file meant for another cluster is refused.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cluster: Option<String>,
    /// Zones, each with its network prefixes.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub zones: BTreeMap<String, Vec<String>>,
    /// Regions, each with its zones.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub regions: BTreeMap<String, Vec<String>>,
    /// Settings that all groups inherit.
    #[serde(skip_serializing_if = "SettingOverrides::is_empty")]
    pub defaults: SettingOverrides,
    pub pools: BTreeMap<PoolName, PoolConfig>,
    /// Settings that the groups of each pool inherit.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub pool_settings: BTreeMap<PoolName, SettingOverrides>,
    pub groups: BTreeMap<GroupName, FleetGroup>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub redis_clusters: BTreeMap<RedisClusterName, RedisClusterConfig>,
    /// Joined (active-active) pool pairs. The first pool of each pair is the initial decider.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub joined: BTreeMap<PoolName, [PoolName; 2]>,
    #[serde(skip_serializing_if = "FleetUsers::is_empty")]
    pub users: FleetUsers,
}

/// The Redis users that a fleet file declares. A group has its own, those of its pools, and the default ones.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct FleetUsers {
    pub defaults: DeclaredUsers,
    pub pools: BTreeMap<PoolName, DeclaredUsers>,
    /// Of groups and Redis Clusters.
    pub groups: BTreeMap<GroupName, DeclaredUsers>,
}

pub type DeclaredUsers = BTreeMap<String, DeclaredUser>;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeclaredUser {
    pub password: Password,
    /// `None` leaves the rights of an existing user alone.
    pub rules: Option<String>,
}

impl FleetUsers {
    fn all(&self) -> impl Iterator<Item = &DeclaredUser> {
        self.pools.values().chain(self.groups.values()).chain([&self.defaults]).flat_map(BTreeMap::values)
    }

    pub fn is_empty(&self) -> bool {
        self.all().next().is_none()
    }
}

/// One group in a fleet file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct FleetGroup {
    /// The group's instances; empty if the file only has settings for it. Roles are not in the
    /// file.
    pub instances: Vec<Address>,
    /// The instances that are given by host name. The file has no addresses for them, so the leader
    /// replaces the [placeholders](Address::unresolved).
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub hosts: Vec<(Address, HostName)>,
    /// The group's own settings, as opposed to inherited ones.
    #[serde(skip_serializing_if = "SettingOverrides::is_empty")]
    pub own: SettingOverrides,
}

impl FleetGroup {
    pub fn new(places: impl IntoIterator<Item = Endpoint>, own: SettingOverrides) -> Self {
        let mut group = Self { own, ..Self::default() };
        group.set_endpoints(places);
        group
    }

    /// Returns the instances as the file gives them: by host name or by address.
    pub fn endpoints(&self) -> Vec<Endpoint> {
        let place = |address: &Address| {
            let named = self.hosts.iter().find(|(named, _)| named == address);
            let (address, host) = (*address, named.map(|(_, host)| host.clone()));
            Endpoint { address, host }
        };
        self.instances.iter().map(place).collect()
    }

    /// Replaces the instances and their host names.
    pub fn set_endpoints(&mut self, places: impl IntoIterator<Item = Endpoint>) {
        (self.instances, self.hosts) = Default::default();
        for Endpoint { address, host } in places {
            self.instances.push(address);
            self.hosts.extend(host.map(|host| (address, host)));
        }
    }
}

/// A `plan` or `apply` request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default, deny_unknown_fields)]
pub struct FleetRequest {
    pub fleet: Fleet,
    /// File names, for display. A client that polls repeatedly sends none, which allows recently
    /// cached instance settings to be used.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub files: Vec<String>,
    /// Whether to apply the plan. If false, nothing changes.
    pub apply: bool,
    /// Refuses the plan if anything that it touches has changed after this revision.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revision: Option<Revision>,
    /// Restricts the plan to these pools (with their groups) and groups; empty means all.
    /// [`ONLY_SETTINGS`] restricts it to their settings.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub only: Vec<String>,
    /// Removes the pools and groups that are no longer in the file. Must equal their count.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prune: Option<u64>,
    /// Pools whose keys may be remapped to other servers, and thus lost.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub allow_key_moves: Vec<PoolName>,
    /// Soak time: how long the first group runs with new Redis settings before the others get them.
    #[serde(skip_serializing_if = "is_default")]
    pub soak_ms: DurationMs,
    /// Whether the file also overwrites values that were changed since the last `apply`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub overwrite: bool,
    /// Instances that may lose their data when they join a group.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub discard_data: Vec<Address>,
    /// Whether to split a group even though it holds keys that the pool maps elsewhere. Such keys
    /// stay in both halves.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub keep_foreign_keys: bool,
    /// Whether to merge groups although they hold keys that the pool maps elsewhere. Such keys are dropped.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub drop_foreign_keys: bool,
    /// How long a merge may pause writes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_pause_ms: Option<DurationMs>,
    /// Proxies that a split or a merge does not wait for.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ignore_proxy: Vec<String>,
    /// Pools whose keys are replaced when they are joined.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub fill: Vec<PoolName>,
    /// Whether the nodes may manage groups that Sentinels also monitor.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub beside_sentinels: bool,
    /// Only asks whether the groups would be admitted, each by its primary, as `CFG MONITOR` adds them. The rest of the fleet is ignored,
    /// and nothing is applied.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub admission: bool,
}

/// The option that permits applying a file that a later `apply` has superseded. The CLI then sends
/// `revision`, so the request has no field for it.
pub const ALLOW_REVERT: &str = "--allow-revert";
/// The option that sets [`FleetRequest::beside_sentinels`].
pub const BESIDE_SENTINELS: &str = "--beside-sentinels";

/// The `--only` value that selects settings, unless a pool or group has this name.
pub const ONLY_SETTINGS: &str = "settings";

impl Fleet {
    /// Returns the settings of the defaults, the pools and the groups.
    pub fn settings(&self) -> impl Iterator<Item = &Setting> {
        let of_groups = self.groups.values().map(|group| &group.own);
        let levels = [&self.defaults].into_iter().chain(self.pool_settings.values()).chain(of_groups);
        levels.flat_map(|overrides| &overrides.settings)
    }

    /// Returns a hash of the file's content that ignores comments, ordering, and the addresses that
    /// host names resolve to.
    pub fn digest(&self) -> String {
        let as_written = |place: Endpoint| match place.host {
            Some(host) => Endpoint::named(host, place.address.port),
            None => place,
        };
        let mut fleet = self.clone();
        for group in fleet.groups.values_mut() {
            group.set_endpoints(group.endpoints().into_iter().map(as_written));
        }
        let content = serde_json::to_vec(&fleet).unwrap_or_default();
        hex::encode(Md5::digest(content))
    }

    /// Returns the file's passwords, which must not appear in any message.
    pub fn secrets(&self) -> impl Iterator<Item = &Password> {
        let groups = self.groups.values().map(|group| &group.own);
        let own = std::iter::once(&self.defaults).chain(self.pool_settings.values()).chain(groups);
        let of_clusters = self.redis_clusters.values().flat_map(|cluster| &cluster.settings);
        let logins = own.flat_map(|own| &own.settings).chain(of_clusters).filter_map(|setting| match setting {
            Setting::AuthPass(password) | Setting::OtherAuthPass(password) => Some(password),
            _ => None,
        });
        logins.chain(self.users.all().map(|user| &user.password))
    }
}

impl FleetRequest {
    pub fn covers_pool(&self, pool: &PoolName) -> bool {
        let mut joined = self.fleet.joined.iter();
        self.covers(pool.as_str()) || joined.any(|(name, pools)| pools.contains(pool) && self.covers(name.as_str()))
    }

    /// Whether the request selects a group, by name or through a selected pool.
    pub fn covers_group(&self, group: &GroupName) -> bool {
        let serves = |pool: &PoolConfig| pool.servers.iter().any(|server| server.group == *group);
        let mut pools = self.fleet.pools.iter();
        self.covers(group.as_str()) || pools.any(|(name, pool)| self.covers_pool(name) && serves(pool))
    }

    /// Whether the request selects only settings: no pools, new groups or instances.
    pub fn is_about_settings(&self) -> bool {
        let names = self.fleet.pools.keys().map(PoolName::as_str);
        let mut names = names.chain(self.fleet.groups.keys().map(GroupName::as_str));
        self.only.iter().any(|only| only == ONLY_SETTINGS) && !names.any(|name| name == ONLY_SETTINGS)
    }

    /// Whether the request selects only some pools or groups.
    pub fn is_partial(&self) -> bool {
        self.names().next().is_some()
    }

    /// Returns the names of the selected pools and groups. Empty means all.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        let is_name = !self.is_about_settings();
        let names = self.only.iter().map(String::as_str);
        names.filter(move |name| is_name || *name != ONLY_SETTINGS)
    }

    pub fn covers(&self, name: &str) -> bool {
        !self.is_partial() || self.names().any(|only| only == name)
    }
}
