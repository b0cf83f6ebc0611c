//! Lists of groups filtered by name, host, pool or state.

use std::collections::BTreeSet;
use std::net::IpAddr;

use cfgserver_model::Group;
use cfgserver_model::pools::{Pool, PoolName};
use cfgserver_state::State;
use serde::{Deserialize, Serialize};

use super::group::instance_rows;
use super::judge::assess;
use super::{GroupHealth, GroupRow, InstanceRow, Load, LoadHistory, SnapshotOrigin, StatusInput, findings};

/// Maximum number of groups in a list.
const ROWS_MAX: usize = 2_000;
/// Maximum number of groups in a text search. More are not useful, and a longer search text narrows
/// the result.
const FOUND_MAX: usize = 200;

/// Selects the groups of a list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GroupFilter {
    /// A lower-case substring of the group's name, of its name as a pool's server, or of an instance's address or host name.
    Text(String),
    /// Groups with an instance on one of these hosts.
    Hosts(BTreeSet<IpAddr>),
    Pool(PoolName),
    Only(GroupStateFilter),
}

/// Selects groups by state, as in `CFG STATUS ONLY`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupStateFilter {
    Health(GroupHealth),
    NoPool,
}

impl GroupStateFilter {
    pub fn parse(word: &[u8]) -> Option<Self> {
        match word.to_ascii_lowercase().as_slice() {
            b"no-primary" => Some(Self::Health(GroupHealth::NoPrimary)),
            b"one-copy" => Some(Self::Health(GroupHealth::OneCopy)),
            b"unknown" => Some(Self::Health(GroupHealth::Unknown)),
            b"no-pool" => Some(Self::NoPool),
            _ => None,
        }
    }
}

/// The groups that match a filter, worst first. Field names and meanings are a stable JSON
/// interface.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct GroupList {
    /// Origin and freshness of the snapshot.
    #[serde(flatten)]
    pub source: SnapshotOrigin,
    pub groups: Vec<ListedGroup>,
    /// Number of matching groups truncated from the list.
    pub left_out: u64,
    /// The load of the pool, once it is measured.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub load: Option<Load>,
    /// Describes the pool server that uses much more memory than the others, if any.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub uneven: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct ListedGroup {
    #[serde(flatten)]
    pub row: GroupRow,
    /// The group's server names in the selected pool, or those that a search has found.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub servers: Vec<String>,
    /// The group's instances on the selected hosts.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub instances: Vec<InstanceRow>,
    /// The load of the group's primary; only when listing a pool.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub load: Option<Load>,
}

impl GroupList {
    /// Lists the matching groups from one node's observations. Slow with thousands of groups.
    pub fn new(sources: &StatusInput<'_>, shared: &GroupFilter) -> Self {
        let groups = sources.state.groups_by_name();
        let mut rows: Vec<ListedGroup> = groups.filter_map(|group| listed(sources, group, shared)).collect();
        // The sort is stable, so groups of equal health stay in name order.
        rows.sort_by_key(|listed| listed.row.condition.health);
        let most = match shared {
            // No search, but a request for the list.
            GroupFilter::Text(text) if text.is_empty() => usize::MAX,
            GroupFilter::Text(_) => FOUND_MAX,
            GroupFilter::Hosts(_) | GroupFilter::Pool(_) | GroupFilter::Only(_) => ROWS_MAX,
        };
        let left_out = rows.len().saturating_sub(most) as u64;
        rows.truncate(most);
        Self { source: sources.source(), groups: rows, left_out, ..Self::default() }
    }

    /// Adds the load to the list of a pool.
    pub fn add_load(&mut self, state: &State, pool: &Pool, loads: &LoadHistory) {
        for listed in &mut self.groups {
            let group = state.group_named(&listed.row.name);
            listed.load = group.and_then(|group| loads.of_group(group));
        }
        let is_measured = self.groups.iter().any(|listed| listed.load.is_some());
        self.load = is_measured.then(|| loads.of_pool(state, pool));
        self.uneven = loads.describe_imbalance(state, pool);
    }
}

/// Returns the row of a group, with the kinds of its problems.
pub(super) fn row(sources: &StatusInput<'_>, group: &Group) -> GroupRow {
    let seen = sources.seen(group);
    let (condition, _) = assess(sources, group, &seen);
    let problems = findings::of_group(sources, group, &seen, &condition);
    GroupRow::new(sources, group, condition, &problems)
}

fn listed(sources: &StatusInput<'_>, group: &Group, shared: &GroupFilter) -> Option<ListedGroup> {
    let pools = sources.state.pools_of(&group.name);
    let servers = match shared {
        GroupFilter::Pool(name) if pools.contains(name) => server_names(sources.state, name, group).collect(),
        GroupFilter::Text(text) if !text.is_empty() => {
            let names = pools.iter().flat_map(|pool| server_names(sources.state, pool, group));
            names.filter(|name| name.to_lowercase().contains(text)).collect()
        }
        _ => Vec::new(),
    };
    let is_listed = match shared {
        GroupFilter::Text(text) => has_text(group, text) || !servers.is_empty(),
        GroupFilter::Hosts(hosts) => group.members.keys().any(|address| hosts.contains(&address.ip)),
        GroupFilter::Pool(pool) => pools.contains(pool),
        GroupFilter::Only(GroupStateFilter::NoPool) => pools.is_empty(),
        GroupFilter::Only(GroupStateFilter::Health(_)) => true,
    };
    if !is_listed {
        return None;
    }
    let seen = sources.seen(group);
    let (condition, selection) = assess(sources, group, &seen);
    if matches!(shared, GroupFilter::Only(GroupStateFilter::Health(health)) if condition.health != *health) {
        return None;
    }
    let instances = match shared {
        GroupFilter::Hosts(hosts) => {
            instance_rows(sources, group, &seen, &selection, |address| hosts.contains(&address.ip))
        }
        GroupFilter::Text(_) | GroupFilter::Pool(_) | GroupFilter::Only(_) => Vec::new(),
    };
    let problems = findings::of_group(sources, group, &seen, &condition);
    Some(ListedGroup { row: GroupRow::new(sources, group, condition, &problems), servers, instances, load: None })
}

/// Returns the names of a pool's servers that a group backs.
fn server_names(state: &State, pool: &PoolName, group: &Group) -> impl Iterator<Item = String> {
    let servers = state.pool(pool.as_str()).into_iter().flat_map(|pool| &pool.config.servers);
    servers.filter(|server| server.group == group.name).map(|server| server.name.to_string())
}

fn has_text(group: &Group, text: &str) -> bool {
    let has = |name: &str| name.to_lowercase().contains(text);
    has(group.name.as_str())
        || group.members.keys().any(|address| has(&address.to_string()))
        || group.hosts.values().any(|host| has(host.as_str()))
}
