//! All about one Redis Cluster, and what the status of the fleet has of it. Programs read the fields: they keep their names and meanings.

mod findings;
mod places;
mod slots;

use std::collections::{BTreeMap, BTreeSet};

use cfgserver_model::text::count;
use cfgserver_model::{
    Age, ClusterNodeId, ClusterPicture, Mode, NotableSlots, PictureNode, Presence, RedisCluster, ShardNumber, Slots,
};
use cfgserver_redis_cluster::{ClusterScene, spare_fault};
use cfgserver_state::Zones;
use serde::{Deserialize, Serialize};

pub use self::slots::SlotChange;
use super::findings::finding;
use super::hosts::HostParts;
use super::{Finding, Health, InstanceState, MemoryUse, Source, Sources};

/// A Redis Cluster in one line.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct RedisClusterRow {
    pub name: String,
    /// Whether somebody has to act. It is known without a leader, too.
    pub health: Health,
    pub mode: Mode,
    /// The releases of its nodes.
    pub releases: Vec<String>,
    pub shards: u64,
    /// Slots whose owners answer this node, or their neighbours.
    pub slots_served: u64,
    pub nodes: u64,
    /// Nodes that answer.
    pub nodes_up: u64,
    /// Nodes that answer, and agree with all others about slots and nodes.
    pub nodes_agreeing: u64,
    /// Whether `cfgserver changes` has work in it.
    pub changing: bool,
    /// The work on its slots, while there is some.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub slot_change: Option<SlotChange>,
    /// The largest and the hottest slot of all its shards.
    #[serde(flatten)]
    pub notable: NotableSlots,
    /// The memory of its primaries.
    #[serde(flatten)]
    pub memory: MemoryUse,
}

/// The reply to `CFG STATUS name` for a Redis Cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct RedisClusterStatus {
    /// Which node it is from, and how old it is.
    #[serde(flatten)]
    pub source: Source,
    pub redis_cluster: RedisClusterRow,
    /// What needs attention, the worst first.
    pub problems: Vec<Finding>,
    pub notes: Vec<Finding>,
    /// Its nodes, shard by shard, each primary first.
    pub instances: Vec<ClusterNodeRow>,
    pub spares: Vec<SpareRow>,
    /// Why the last work on slots has ended before its goal; empty if it has not.
    #[serde(default)]
    pub halted: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct ClusterNodeRow {
    pub id: String,
    pub address: String,
    /// Its zone; empty for none.
    pub zone: String,
    /// `None` for a node that neither has slots nor copies any.
    pub shard: Option<ShardNumber>,
    pub is_primary: bool,
    pub state: InstanceState,
    /// Milliseconds since it has not answered; `None` while it does.
    pub down_ms: Option<Age>,
    /// A replica that has the data of its primary, and gets what is written.
    pub in_sync: bool,
    pub slots: u64,
    pub keys: Option<u64>,
    #[serde(flatten)]
    pub notable: NotableSlots,
    #[serde(flatten)]
    pub memory: MemoryUse,
    /// Such as `7.0.15`, or `Valkey 9.0.1`; empty when unknown.
    pub version: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct SpareRow {
    pub address: String,
    /// Its zone; empty for none.
    pub zone: String,
    /// Why it can join no shard; empty if it can.
    pub unfit: String,
}

impl RedisClusterStatus {
    /// A Redis Cluster as one node sees it.
    pub fn new(sources: &Sources<'_>, cluster: &RedisCluster) -> Self {
        let picture = sources.sightings.redis_cluster(&cluster.name);
        let is_seen = picture.is_some();
        let picture = picture.unwrap_or_default();
        let (state, times) = (sources.state, sources.times);
        let scene = ClusterScene {
            state,
            cluster,
            picture: &picture,
            times,
        };
        let (problems, notes) = if is_seen {
            findings::of(sources, &scene)
        } else {
            Default::default()
        };
        let zones = Zones::of(state);
        let rows = picture
            .nodes
            .iter()
            .map(|(id, node)| node_row(&picture, id, node, zones));
        let mut instances: Vec<ClusterNodeRow> = rows.collect();
        instances.sort_by(|one, other| {
            let key = |row: &ClusterNodeRow| (row.shard.is_none(), row.shard, !row.is_primary);
            key(one).cmp(&key(other)).then_with(|| one.address.cmp(&other.address))
        });
        let spares = cluster.spares().map(|address| SpareRow {
            address: address.to_string(),
            zone: zones.of_ip(address.ip).to_owned(),
            unfit: spare_fault(&scene, address, None).unwrap_or_default(),
        });
        let health = match (is_seen, problems.is_empty()) {
            (false, _) => Health::Unknown,
            (true, true) => Health::Ok,
            (true, false) => Health::Degraded,
        };
        Self {
            source: sources.source(),
            redis_cluster: summary(&scene, health),
            problems,
            notes,
            instances,
            spares: spares.collect(),
            halted: cluster
                .work
                .halted
                .as_ref()
                .map(ToString::to_string)
                .unwrap_or_default(),
        }
    }
}

fn memory_of(node: &PictureNode) -> MemoryUse {
    let memory = node.facts().map(|facts| facts.memory).unwrap_or_default();
    MemoryUse {
        memory_used: memory.used,
        memory_limit: if memory.limit == 0 {
            memory.installed
        } else {
            memory.limit
        },
    }
}

fn node_row(picture: &ClusterPicture, id: &ClusterNodeId, node: &PictureNode, zones: Zones<'_>) -> ClusterNodeRow {
    let primary = node.shard.and_then(|shard| picture.primary(shard));
    ClusterNodeRow {
        id: id.to_string(),
        address: node.address.to_string(),
        zone: zones.of_ip(node.address.ip).to_owned(),
        shard: node.shard,
        is_primary: picture.is_primary(id),
        state: match node.presence {
            Presence::Up => InstanceState::Up,
            Presence::Down(_) => InstanceState::Down,
            Presence::Unknown(_) => InstanceState::Refuses,
            Presence::Silent(_) => InstanceState::Unknown,
        },
        down_ms: node.missing_ms(),
        in_sync: primary.is_some_and(|(_, primary)| match primary.presence {
            Presence::Up | Presence::Down(_) => node.copies(primary),
            Presence::Unknown(_) | Presence::Silent(_) => node.facts().is_some_and(|facts| facts.primary_link_up),
        }),
        slots: node.slots.count(),
        keys: node.facts().map(|facts| facts.keys),
        notable: picture.notable.get(id).copied().unwrap_or_default(),
        memory: memory_of(node),
        version: node
            .last
            .as_ref()
            .map(|last| last.facts.release.label())
            .unwrap_or_default(),
    }
}

fn summary(scene: &ClusterScene<'_>, health: Health) -> RedisClusterRow {
    let picture = scene.picture;
    let releases = picture
        .answering()
        .map(|(_, answers)| answers.facts.release.to_string());
    let nodes_up = picture.answering().count() as u64;
    let serves = |node: &&PictureNode| node.is_up() || (nodes_up > 0 && node.down_ms().is_none() && !node.is_suspected);
    let served = Slots::union(picture.nodes.values().filter(serves).map(|node| &node.slots));
    let mut memory = MemoryUse::default();
    for its in picture.primaries().map(|(.., node)| memory_of(node)) {
        memory.memory_used += its.memory_used;
        memory.memory_limit += its.memory_limit;
    }
    RedisClusterRow {
        name: scene.cluster.name.to_string(),
        health,
        mode: scene.state.config_of(&scene.cluster.config).mode,
        releases: Vec::from_iter(releases.collect::<BTreeSet<_>>()),
        shards: picture.shards.len() as u64,
        slots_served: Slots::union([&served.without(&picture.disputed), &slots::in_passing(scene)]).count(),
        nodes: picture.nodes.len().max(scene.cluster.nodes.len()) as u64,
        nodes_up,
        nodes_agreeing: nodes_up.saturating_sub(picture.disagreeing.len() as u64),
        changing: scene.cluster.work.is_open(),
        slot_change: SlotChange::of(scene),
        notable: slots::most_notable(picture),
        memory,
    }
}

/// What the status of the fleet has of all Redis Clusters.
#[derive(Default)]
pub(super) struct RedisClusters {
    /// Those with problems first.
    pub(super) rows: Vec<RedisClusterRow>,
    pub(super) problems: Vec<Finding>,
    pub(super) notes: Vec<Finding>,
}

impl RedisClusters {
    /// Adds their nodes to `hosts`.
    pub(super) fn new(sources: &Sources<'_>, hosts: &mut HostParts) -> Self {
        let mut all = Self::default();
        let (mut problems, mut noted) = (BTreeMap::<_, Vec<_>>::new(), Vec::new());
        for cluster in sources.state.redis_clusters() {
            let status = RedisClusterStatus::new(sources, cluster);
            if let Some(picture) = sources.sightings.redis_cluster(&cluster.name) {
                hosts.add_redis_cluster(&picture);
            }
            for problem in status.problems {
                let same: &mut Vec<(&RedisCluster, Finding)> =
                    problems.entry(findings::rank(&problem.kind)).or_default();
                if same.last().is_none_or(|(other, _)| other.name != cluster.name) {
                    same.push((cluster, problem));
                }
            }
            noted.extend((!status.notes.is_empty()).then_some(&cluster.name));
            all.rows.push(status.redis_cluster);
        }
        all.rows.sort_by_key(|row| row.health == Health::Ok);
        all.problems = problems.values().filter_map(|same| one_line(same)).collect();
        let name = if let [name] = noted.as_slice() {
            name.as_str()
        } else {
            "NAME"
        };
        let text = format!("notes about places or settings: cfgserver status {name}");
        let note = finding("redis-cluster-notes", "redis cluster", noted.iter(), text, |_| {
            String::new()
        });
        all.notes.extend(note.map(|note| Finding {
            text: format!("{}: {}", note.what, note.text),
            what: "note".to_owned(),
            ..note
        }));
        all
    }
}

/// One line for the Redis Clusters that have a problem of one kind.
fn one_line(same: &[(&RedisCluster, Finding)]) -> Option<Finding> {
    let (cluster, first) = same.first()?;
    let text = match same.len() {
        1 => format!("{} {}", first.what, first.text),
        _ => format!(
            "{}, such as {}: cfgserver status {}",
            first.brief, cluster.name, cluster.name
        ),
    };
    let brief = |number| match number {
        1 => format!("{}: {}", cluster.name, first.brief),
        _ => format!("{}: {}", count(number, "redis cluster"), first.brief),
    };
    finding(
        &first.kind,
        "redis cluster",
        same.iter().map(|(cluster, _)| &cluster.name),
        text,
        brief,
    )
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
pub(super) mod tests;
