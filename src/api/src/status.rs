//! One node's status snapshot of the fleet or of a single group. Served by `CFG STATUS` and
//! displayed by `cfgserver status`.
//!
//! ```text
//! replicated state \  judge, hosts   health of each group and host
//! sightings        /  kinds          the table of problems and notes, worst first
//!                     findings       the conditions of those about groups and hosts
//!                     incidents      what fails clients or the next failover, with cause and remedy
//!                     disputes       the majority's view, where the nodes differ
//!                     down           what is known of an instance that is down
//!                     downtime       for how long
//!                     nodes          findings about nodes
//!                     recent         recent incidents, possibly over
//!                     self_check     problems that a node reports about itself
//!                     gathered       data collected in one pass over all groups
//!                     lag            replication lag of each replica
//!                     requests       pools over their request limit
//!                     survey         the snapshot: pools, zones, hosts, nodes
//!                     group, groups  one group in detail; groups by host, pool or search
//!                     redis_clusters one Redis Cluster in detail, and a row for each
//!                     load           requests, clients and memory over the last hour
//!                     map            placement of every instance, for the web UI
//! ```
//!
//! Any node can build a snapshot from its applied state and its own observations, even without a
//! leader; [`SnapshotOrigin`] tells how stale it may be. [`Answers`] adds data that only the leader has.
//! Transport is in `commands` and `http`, and table output is in the `cli` crate.

mod access;
mod certificates;
mod confirmed_writes;
mod credentials;
mod declared;
mod disputes;
mod document;
mod down;
mod downtime;
mod drains;
mod findings;
mod gathered;
mod group;
mod groups;
mod hosts;
mod incidents;
mod joined;
mod judge;
mod keepers;
mod kinds;
mod lag;
mod last_switch;
mod load;
mod map;
mod nodes;
mod order_authority;
mod places;
mod proxies;
mod recent;
mod redis_clusters;
mod redis_settings;
mod regions;
mod requests;
mod self_check;
mod stuck_replicas;
mod survey;
mod suspects;
mod whole;
mod write_refusals;

use std::collections::BTreeMap;
use std::sync::Arc;

use cfgserver_failover::planner::Ineligible;
use cfgserver_model::{Address, ClockReading, Group, Instant, Sighting, Sightings};
use cfgserver_protocol::NodeStatus;
use cfgserver_state::State;
pub use confirmed_writes::ConfirmedWrites;
pub use document::{
    ColocatedGroupRow, Finding, FleetStatus, GroupCondition, GroupCounts, GroupHealth, GroupRow, Health, HostRow,
    MemoryUse, NodeRow, PoolRow, RegionRow, ReplicaShortage, SinceApply, SnapshotOrigin, TruncatedRows, ZoneRow,
};
pub use downtime::Downtime;
pub use gathered::InstanceCounts;
pub use group::{GroupStatus, InstanceRow, InstanceState, IsolatedPrimary, ServerRow};
pub use groups::{GroupFilter, GroupList, GroupStateFilter, ListedGroup};
pub use kinds::{Kind, Subject};
pub use lag::{ReplicaRow, ReplicationLag, ReplicationState, ScannedReplica};
pub use last_switch::LastSwitch;
pub use load::{Load, LoadHistory, LoadReport, LoadScope};
pub use map::MapCache;
pub use proxies::{ProxyPool, ProxyRow};
pub use redis_clusters::{ClusterNodeRow, RedisClusterRow, RedisClusterStatus, SlotChange, SpareRow};
pub use self_check::{ClientLoad, SelfCheck};
pub use survey::FleetSurvey;
pub(crate) use whole::{Answer, proxy_rows};
pub use whole::{Answers, NamedStatus, Question, ReceivedStatus};

/// The inputs of a status snapshot: one node's knowledge at one moment.
#[derive(Clone, Copy)]
pub struct StatusInput<'a> {
    pub state: &'a State,
    /// The node's observations of instances.
    pub sightings: &'a dyn Sightings,
    /// The node's own status and Raft role.
    pub node: &'a NodeStatus,
    pub now: Instant,
    /// Wall-clock and log time. The log time is never earlier than that of the state.
    pub times: ClockReading,
    /// Whether the snapshot may reveal which user made a change.
    pub shows_user_names: bool,
}

/// The advice at the end of each reason that `--allow-old-data` overrides.
pub const OLD_DATA_HINT: &str = Ineligible::OLD_DATA_HINT;

/// Number of groups read per lock of the sightings.
const GROUPS_PER_BATCH: usize = 50;

impl<'a> StatusInput<'a> {
    /// Visits all groups in name order, each with the sightings of its members.
    fn each_group(&self, mut visit: impl FnMut(&'a Group, &BTreeMap<Address, Sighting>)) {
        for part in Vec::from_iter(self.state.groups_by_name()).chunks(GROUPS_PER_BATCH) {
            self.each_of(part, &mut visit);
        }
    }

    fn each_of(&self, part: &[&'a Arc<Group>], mut visit: impl FnMut(&'a Group, &BTreeMap<Address, Sighting>)) {
        let disputes = self.sightings.disputes();
        for (group, mut seen) in part.iter().zip(self.sightings.of_groups(part)) {
            disputes::follow_majority(&disputes, group, &mut seen);
            visit(group, &seen);
        }
    }

    fn seen(&self, group: &Group) -> BTreeMap<Address, Sighting> {
        let mut seen = self.sightings.of_members(group);
        disputes::follow_majority(&self.sightings.disputes(), group, &mut seen);
        seen
    }

    pub(crate) fn source(&self) -> SnapshotOrigin {
        let cluster = self.state.header().cluster.as_ref();
        let last_change = cluster.map(|_| self.state.header().now);
        SnapshotOrigin {
            cluster: cluster.map(ToString::to_string).unwrap_or_default(),
            time_ms: self.times.wall,
            revision: self.state.revision(),
            node: self.node.id,
            leader: self.node.leader,
            contact_ms: self.node.contact_ms,
            stored_at_ms: if self.node.contact_ms.is_none() { last_change } else { None },
        }
    }
}

/// Returns since when an instance has been down. One that rejects this node's credentials is not
/// down: it responds and may well serve other clients.
fn down_since(sighting: &Sighting) -> Option<Instant> {
    sighting.last_alive_at().filter(|_| !sighting.locked_out)
}

/// Returns a measure of the fleet's size: its groups, plus one per two Redis Cluster nodes.
fn fleet_size(state: &State) -> u64 {
    let nodes: usize = state.redis_clusters().map(|cluster| cluster.nodes.len()).sum();
    (state.group_count() + nodes / 2) as u64
}
