//! The picture that a node has of the whole fleet, and all about one group. `CFG STATUS` sends it, `cfgserver status` shows it.
//!
//! ```text
//! replicated state \  judge, hosts   each group, each host
//! sightings        /  findings       what needs attention, worst first
//!                     nodes          the same of the nodes
//!                     recent         what went wrong lately, and may be over
//!                     self_check     what a node says is wrong with itself
//!                     gathered       the same of all groups
//!                     requests       pools that get too many
//!                     survey         the picture: pools, zones, hosts, nodes
//!                     group, groups  one group with its instances; groups of a host, a pool, or a search
//!                     redis_clusters one Redis Cluster with its nodes, and all of them in the picture
//!                     load           requests, clients and memory, for an hour
//!                     map            every instance in its place, for the web page
//! ```
//!
//! Every node makes it from what it has applied and sees itself, also without a leader; [`Source`] says how old that is.
//! [`Document`] adds what only the leader knows.
//! What does not live here: how it is sent, and the tables in which people read it.

mod document;
mod drains;
mod findings;
mod gathered;
mod group;
mod groups;
mod hosts;
mod joined;
mod judge;
mod keepers;
mod load;
mod map;
mod nodes;
mod places;
mod proxies;
mod recent;
mod redis_clusters;
mod redis_settings;
mod regions;
mod requests;
mod self_check;
mod standing;
mod survey;
mod whole;
mod write_refusals;

use std::collections::BTreeMap;
use std::sync::Arc;

use cfgserver_leader::messages::NodeStatus;
use cfgserver_model::{Address, Group, Instant, Sighting, Sightings, Times};
use cfgserver_state::State;
pub use document::{
    Condition, Finding, FleetStatus, GroupCounts, GroupHealth, GroupRow, Health, HostRow, LeftOut, MemoryUse, NodeRow,
    PlaceRow, PoolRow, RegionRow, SinceApply, Source, ZoneRow,
};
pub use gathered::InstanceCounts;
pub use group::{GroupStatus, InstanceRow, InstanceState, IsolatedPrimary, ServerRow};
pub use groups::{GroupFilter, GroupList, ListedGroup, Only};
pub use keepers::KEEPER;
pub use load::{Load, LoadOf, LoadReport, Loads};
pub use map::KnownMap;
pub use proxies::{ProxyPool, ProxyRow};
pub use redis_clusters::{ClusterNodeRow, RedisClusterRow, RedisClusterStatus, SlotChange, SpareRow};
pub use self_check::{ClientLoad, SelfCheck};
pub use survey::Survey;
pub use whole::{Document, NamedStatus, Whole};

/// What a picture is made from: one node at one moment.
#[derive(Clone, Copy)]
pub struct Sources<'a> {
    pub state: &'a State,
    /// What the node sees of instances.
    pub sightings: &'a dyn Sightings,
    /// The node and its place in the cluster.
    pub node: &'a NodeStatus,
    pub now: Instant,
    /// The date; the log's time is not behind the state.
    pub times: Times,
    /// Whether it may say which user did something.
    pub names_users: bool,
}

/// The sightings are locked for so many groups at a time.
const PART_GROUPS: usize = 50;

impl<'a> Sources<'a> {
    /// Visits all groups in the order of their names, each with what the node sees of its members.
    fn each_group(&self, mut visit: impl FnMut(&'a Group, &BTreeMap<Address, Sighting>)) {
        for part in Vec::from_iter(self.state.groups_by_name()).chunks(PART_GROUPS) {
            self.each_of(part, &mut visit);
        }
    }

    fn each_of(&self, part: &[&'a Arc<Group>], mut visit: impl FnMut(&'a Group, &BTreeMap<Address, Sighting>)) {
        for (group, seen) in part.iter().zip(self.sightings.of_groups(part)) {
            visit(group, &seen);
        }
    }

    fn seen(&self, group: &Group) -> BTreeMap<Address, Sighting> {
        self.sightings.of_members(group)
    }

    fn source(&self) -> Source {
        let cluster = self.state.header().cluster.as_ref();
        Source {
            cluster: cluster.map(ToString::to_string).unwrap_or_default(),
            time_ms: self.times.wall,
            revision: self.state.revision(),
            node: self.node.id,
            leader: self.node.leader,
            contact_ms: self.node.contact_ms,
        }
    }
}

/// Since when an instance is down. One that refuses the login of this node answers, and may well serve others.
fn down_since(sighting: &Sighting) -> Option<Instant> {
    sighting.last_sign().filter(|_| !sighting.locked)
}

/// How much there is to look at: the groups, and one for every two nodes of Redis Clusters.
fn fleet_size(state: &State) -> u64 {
    let nodes: usize = state.redis_clusters().map(|cluster| cluster.nodes.len()).sum();
    (state.group_count() + nodes / 2) as u64
}
