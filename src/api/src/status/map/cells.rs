//! The map's hosts, with one cell per instance, and its zones and keepers.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use cfgserver_model::{Address, Group, RedisCluster, RedisClusterSnapshot, ShardNumber, Sighting, Verdict, is_default};
use cfgserver_state::{Regions, State, Zones};
use serde::{Serialize, Serializer};

use crate::status::judge::without_primary;
use crate::status::suspects::Suspect;
use crate::status::write_refusals::write_refusals;
use crate::status::{GroupHealth, StatusInput, down_since};

#[derive(Serialize)]
pub(super) struct MapHost<'a> {
    host: IpAddr,
    #[serde(skip_serializing_if = "str::is_empty")]
    zone: &'a str,
    #[serde(skip_serializing_if = "is_default")]
    drained: bool,
    /// Sorted by port, so that positions are stable.
    cells: Vec<Cell<'a>>,
}

/// One instance on the map. Serialized compactly as `[port, name, state]`, plus the links if any,
/// because a fleet has thousands.
struct Cell<'a> {
    address: Address,
    /// Name of the instance's group or Redis Cluster.
    name: &'a str,
    state: CellState,
    links: Links,
}

#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "kebab-case")]
enum CellState {
    Primary,
    /// A primary that is up, and refuses writes.
    Refusing,
    /// A primary that is down, or that lookups do not return.
    Lost,
    Replica,
    Bridge,
    /// A replica that is disconnected or in a full resync.
    Behind,
    Down,
    /// A spare of a Redis Cluster, or a node without a shard.
    Spare,
    Unknown,
}

#[derive(Default, PartialEq, Serialize)]
struct Links {
    /// The replica's replication source, unless that is the primary.
    #[serde(skip_serializing_if = "Option::is_none")]
    copies: Option<Address>,
    /// The keeper that replicates from this instance.
    #[serde(skip_serializing_if = "Option::is_none")]
    feeds: Option<Address>,
    #[serde(skip_serializing_if = "Option::is_none")]
    shard: Option<ShardNumber>,
}

impl Serialize for Cell<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let (port, name, state) = (self.address.port, self.name, self.state);
        match self.links == Links::default() {
            true => (port, name, state).serialize(serializer),
            false => (port, name, state, &self.links).serialize(serializer),
        }
    }
}

/// Returns the hosts and the suspect primaries, from one pass over the sightings.
pub(super) fn hosts<'a>(sources: &StatusInput<'a>) -> (BTreeMap<IpAddr, MapHost<'a>>, Vec<Suspect>) {
    let (state, mut cells, mut suspects) = (sources.state, Vec::new(), Vec::new());
    sources.each_group(|group, seen| {
        let members = group.members.keys();
        cells.extend(members.map(|address| member(sources, group, *address, seen)));
        suspects.extend(Suspect::of_group(sources, group, seen));
    });
    for cluster in state.redis_clusters() {
        let picture = sources.sightings.redis_cluster(&cluster.name).unwrap_or_default();
        cells.extend(nodes(cluster, &picture));
        suspects.extend(Suspect::of_redis_cluster(cluster.name.as_str(), &picture));
    }
    cells.sort_by_key(|cell| cell.address);
    let (zones, mut hosts) = (Zones::of(state), BTreeMap::new());
    for cell in cells {
        let host = cell.address.ip;
        let empty = || MapHost { host, zone: zones.of_ip(host), drained: state.is_drained(host), cells: Vec::new() };
        hosts.entry(host).or_insert_with(empty).cells.push(cell);
    }
    (hosts, suspects)
}

fn member<'a>(
    sources: &StatusInput<'_>,
    group: &'a Group,
    address: Address,
    seen: &BTreeMap<Address, Sighting>,
) -> Cell<'a> {
    let facts_of = |address: Address| seen.get(&address).and_then(|sighting| sighting.last_info.as_deref());
    let (sighting, info, is_primary) = (seen.get(&address), facts_of(address), address == group.primary);
    let is_down = sighting.and_then(down_since).is_some();
    let is_up = sighting.is_some_and(|sighting| sighting.verdict == Verdict::Up);
    let is_copy = info.is_some_and(|info| info.is_streaming() && group.is_linked(info, facts_of));
    let state = match is_primary {
        true if without_primary(group, seen) == Some(GroupHealth::NoPrimary) => CellState::Lost,
        false if is_down => CellState::Down,
        _ if !is_up => CellState::Unknown,
        true if write_refusals(sources, group, seen).is_empty() && !info.is_some_and(|info| info.loading) => {
            CellState::Primary
        }
        true => CellState::Refusing,
        false if !is_copy => CellState::Behind,
        false if group.bridges.contains(&address) => CellState::Bridge,
        false => CellState::Replica,
    };
    let info = info.filter(|_| is_up);
    let keeper = |info| group.keeper.filter(|_| group.replicates_from_keeper(info));
    let feeds = |keeper: &Address| info.is_some_and(|info| info.replicas.iter().any(|line| line.address == *keeper));
    Cell {
        address,
        name: group.name.as_str(),
        state,
        links: Links {
            copies: info.and_then(|info| group.upstream_replica(info).or_else(|| keeper(info))),
            feeds: group.keeper.filter(feeds),
            shard: None,
        },
    }
}

fn nodes<'a>(cluster: &'a RedisCluster, picture: &RedisClusterSnapshot) -> Vec<Cell<'a>> {
    let cell = |address, state, shard| Cell {
        address,
        name: cluster.name.as_str(),
        state,
        links: Links { shard, ..Links::default() },
    };
    let seen = picture.nodes.iter().map(|(id, node)| {
        let primary = node.shard.and_then(|shard| picture.primary(shard));
        // Apply the node timeout here too: without a majority, the surviving nodes never mark a node as failed.
        let is_down = node.down_ms().is_some() || node.unreachable_ms().is_some_and(|ms| ms >= picture.node_timeout_ms);
        let state = match picture.is_primary(id) {
            true if is_down => CellState::Lost,
            false if is_down => CellState::Down,
            _ if !node.is_up() => CellState::Unknown,
            true if node.report().is_some_and(|answers| answers.info.is_ok) => CellState::Primary,
            true => CellState::Refusing,
            false => match primary {
                Some((_, primary)) if node.is_in_sync_with(primary) => CellState::Replica,
                Some(_) => CellState::Behind,
                None => CellState::Spare,
            },
        };
        cell(node.address, state, node.shard)
    });
    let recorded = cluster.nodes.values().map(|node| (node.address, CellState::Unknown, node.shard));
    let spares = cluster.spares().map(|address| (address, CellState::Spare, None));
    let pictured = BTreeSet::from_iter(picture.nodes.values().map(|node| node.address));
    let unseen = recorded.chain(spares).filter(|(address, ..)| !pictured.contains(address));
    seen.chain(unseen.map(|(address, state, shard)| cell(address, state, shard))).collect()
}

/// The zones and keepers shown on the map.
#[derive(Serialize)]
pub(super) struct MapLocations<'a> {
    /// Each zone with its region, which is empty in a fleet without regions.
    zones: Vec<(&'a str, &'a str)>,
    /// Each keeper assigned to a group, with its zone.
    keepers: Vec<(Address, &'a str)>,
}

pub(super) fn places(state: &State) -> MapLocations<'_> {
    let (zones, regions) = (Zones::of(state), Regions::of(state));
    let regions = regions.into_iter().flat_map(Regions::names).chain(std::iter::repeat(""));
    let keepers = BTreeSet::from_iter(state.groups().filter_map(|group| group.keeper));
    MapLocations {
        zones: zones.names().zip(regions).collect(),
        keepers: Vec::from_iter(keepers.into_iter().map(|keeper| (keeper, zones.of_ip(keeper.ip)))),
    }
}
