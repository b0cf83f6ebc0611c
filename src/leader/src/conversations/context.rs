//! The interface through which conversations read the leader's state and act.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use cfgserver_failover::planner::Order;
use cfgserver_maintenance::credentials::CredentialsProgress;
use cfgserver_maintenance::planned_work::FleetObservations;
use cfgserver_maintenance::planned_work::MergeTracker;
use cfgserver_maintenance::rollout::SettingsCache;
use cfgserver_model::locks::Guard;
use cfgserver_model::pools::PoolName;
use cfgserver_model::ring::CharSign;
use cfgserver_model::{
    Address, ClockReading, Group, GroupId, HostName, InstanceSetups, Instant, NodeId, NodeOptions, RedisClusterName,
    RedisClusterSnapshot, RequestedBy, RequiredCommand, Revision, Sighting, Sightings, Term,
};
use cfgserver_protocol::{WriteError, WriteReply};
use cfgserver_redis_cluster::ObservedClusters;
use cfgserver_state::keepers::KeeperRegistry;
use cfgserver_state::proxies::{ProxyRegistry, ProxySilence, Subscribers};
use cfgserver_state::{Command, State};
use futures_util::future::BoxFuture;

use crate::conversations::{OrderLinks, RunReports};

/// Client hosts of each former primary, with the state revision at which the instance was queried.
pub type FormerClients = BTreeMap<Address, (Revision, BTreeSet<IpAddr>)>;

/// Environment of a conversation: the leader's state, clock, connections and log. Implemented by
/// the node and the simulators.
pub trait LeaderContext: Send + Sync {
    fn node(&self) -> NodeId;
    /// Returns the current Raft term, or `None` if this node is not the leader.
    fn term(&self) -> Option<Term>;
    /// Whether this node holds the leader lease, so that no other node can be the leader right now.
    fn holds_lease(&self) -> bool;
    /// Whether this node cannot reach another.
    fn is_node_down(&self, _node: NodeId) -> bool {
        false
    }
    /// Whether the nodes are on several hosts.
    fn has_remote_peer(&self) -> bool {
        false
    }
    /// Returns the options that the nodes have last reported.
    fn node_options(&self) -> BTreeMap<NodeId, NodeOptions> {
        BTreeMap::new()
    }
    /// Returns the addresses of the nodes that are registered by host name. They are known while a host is drained.
    fn named_nodes(&self) -> BTreeMap<NodeId, Vec<IpAddr>> {
        BTreeMap::new()
    }
    fn state(&self) -> Arc<State>;
    fn sightings(&self) -> &dyn Sightings;
    /// Returns this node's sightings of all instances of a group.
    fn seen(&self, group: GroupId) -> BTreeMap<Address, Sighting>;
    fn registry(&self) -> Guard<'_, ProxyRegistry>;
    fn redis_settings(&self) -> Guard<'_, SettingsCache>;
    fn keepers(&self) -> Guard<'_, KeeperRegistry>;
    fn credentials_progress(&self) -> Guard<'_, CredentialsProgress>;
    fn run_reports(&self) -> Guard<'_, RunReports>;
    fn merges(&self) -> Guard<'_, MergeTracker>;
    fn former_clients(&self) -> Guard<'_, FormerClients>;
    fn redis_clusters(&self) -> Guard<'_, ObservedClusters>;
    /// Returns the counter of in-flight requests that change instances.
    fn orders(&self) -> &AtomicUsize;

    fn now(&self) -> Instant;
    fn times(&self) -> ClockReading;
    fn sleep(&self, time: Duration) -> BoxFuture<'static, ()>;
    /// Sleeps for at most `period`, to share a wake-up with other periodic work.
    fn sleep_until_tick(&self, period: Duration) -> BoxFuture<'_, ()> {
        self.sleep(period)
    }
    /// Waits while the state has this revision and this node leads this term, until `deadline` at
    /// the latest. May return earlier.
    fn wait_for_change(&self, _seen: (Revision, Term), _deadline: Instant) -> BoxFuture<'_, ()> {
        Box::pin(std::future::ready(()))
    }

    fn links(&self) -> &dyn OrderLinks;
    /// Resolves a host name to its IP addresses.
    fn resolve(&self, host: &HostName, limit: Duration) -> BoxFuture<'static, Result<Vec<IpAddr>, String>>;
    /// Proposes a command to the Raft log; `by` is the operator who requested it, if any. Resolves
    /// once it is applied on this node.
    fn propose(&self, command: Command, by: RequestedBy) -> BoxFuture<'static, Result<WriteReply, WriteError>>;
    /// Makes the probe read INFO from a group's instances immediately.
    fn request_info(&self, group: GroupId);
    /// Schedules a group for replanning by the engine.
    fn mark_dirty(&self, group: GroupId);

    /// Hook called right before a failover or repair order is written to the connection.
    fn order_leaves(&self, _order: &Order) {}
    /// Hook called after a failover or repair order has succeeded.
    fn order_carried_out(&self, _order: &Order) {}
}

/// The fleet as observed by the leader of one term at one point in time.
pub struct LeaderObservations<'a> {
    pub context: &'a dyn LeaderContext,
    pub term: Term,
    pub state: &'a State,
    pub now: Instant,
    /// Snapshots of the Redis Clusters that were just queried. For all others, the last cached
    /// snapshot is used.
    pub fresh: BTreeMap<RedisClusterName, Arc<RedisClusterSnapshot>>,
    /// The addresses of the nodes that are registered by host name.
    pub named_nodes: BTreeMap<NodeId, Vec<IpAddr>>,
}

impl<'a> LeaderObservations<'a> {
    pub fn new(context: &'a dyn LeaderContext, term: Term, state: &'a State) -> Self {
        let now = context.now();
        Self { context, term, state, now, fresh: BTreeMap::new(), named_nodes: context.named_nodes() }
    }

    fn registry<T>(&self, with: impl FnOnce(&mut ProxyRegistry) -> T) -> T {
        with(self.context.registry().for_term(self.term, self.now))
    }

    fn pools_of(&self, groups: &BTreeSet<GroupId>) -> BTreeSet<&PoolName> {
        let groups = groups.iter().filter_map(|id| self.state.group(*id));
        groups.flat_map(|group| self.state.pools_of(&group.name)).collect()
    }
}

impl FleetObservations for LeaderObservations<'_> {
    fn sightings(&self, group: GroupId) -> BTreeMap<Address, Sighting> {
        self.context.seen(group)
    }

    fn redis_cluster(&self, name: &RedisClusterName) -> Option<Arc<RedisClusterSnapshot>> {
        let last = || self.context.redis_clusters().snapshot(name);
        self.fresh.get(name).cloned().or_else(last)
    }

    fn behind(&self, pool: &PoolName, version: Revision, ignored: &BTreeSet<String>) -> Vec<String> {
        self.registry(|registry| registry.outdated(pool, version, ignored, self.now))
    }

    fn subscribers(&self) -> Subscribers {
        self.registry(|registry| registry.subscribers(self.now))
    }

    fn chars(&self, pool: &PoolName, ignored: &BTreeSet<String>) -> Option<CharSign> {
        self.registry(|registry| registry.char_sign(pool, ignored, self.now))
    }

    fn foreign_sentinel(&self, group: GroupId) -> Option<Address> {
        let sightings = self.context.sightings();
        sightings.foreign_sentinels(group, self.now).first().copied()
    }

    fn refused(&self, group: &Group) -> BTreeMap<Address, Vec<RequiredCommand>> {
        self.context.sightings().refused(group)
    }

    fn setups(&self, group: &Group) -> InstanceSetups {
        self.context.sightings().setups(group)
    }

    fn has_majority(&self) -> bool {
        self.context.holds_lease()
    }

    fn is_node_down(&self, node: NodeId) -> bool {
        self.context.is_node_down(node)
    }

    fn resolved(&self, node: NodeId) -> &[IpAddr] {
        self.named_nodes.get(&node).map_or(&[], Vec::as_slice)
    }

    fn proxies(&self, groups: &BTreeSet<GroupId>) -> BTreeMap<String, bool> {
        let pools = self.pools_of(groups);
        if pools.is_empty() {
            return BTreeMap::new();
        }
        let rows = self.registry(|registry| registry.switch_status(&pools, self.state, self.now));
        let clients = self.context.former_clients();
        let uses_former = |host| {
            let mut groups = groups.iter().filter_map(|id| self.state.group(*id));
            groups.any(|group| uses_former(self.state, &clients, group, host))
        };
        let row = |(address, follows): (String, Option<bool>)| match (follows, address.parse::<SocketAddr>()) {
            (None, Ok(place)) => {
                let host = place.ip().to_canonical();
                (host.to_string(), !uses_former(host))
            }
            (follows, _) => (address, follows.unwrap_or(true)),
        };
        rows.into_iter().map(row).collect()
    }

    fn readers(&self, replica: Address) -> BTreeMap<String, bool> {
        self.registry(|registry| registry.readers(replica))
    }

    fn pinned_proxies(&self, primary: Address) -> BTreeMap<String, String> {
        self.registry(|registry| registry.pinned_to(primary))
    }

    fn restarting_proxies(&self, groups: &BTreeSet<GroupId>) -> u64 {
        // A proxy in host-name mode needs a restart only if the new primary has another port.
        let has_other_ports = |id: &&GroupId| {
            let group = self.state.group(**id);
            let mut members =
                group.iter().flat_map(|group| group.members.keys().map(|address| (address.port, group.primary.port)));
            members.any(|(port, primarys)| port != primarys)
        };
        let other_ports: BTreeSet<GroupId> = groups.iter().filter(has_other_ports).copied().collect();
        let (all, other_ports) = (self.pools_of(groups), self.pools_of(&other_ports));
        self.registry(|registry| registry.restarting(&all, &other_ports))
    }

    fn silent_proxies(&self, groups: &BTreeSet<GroupId>) -> BTreeMap<String, ProxySilence> {
        if groups.is_empty() {
            return BTreeMap::new();
        }
        self.registry(|registry| registry.unreachable(&self.pools_of(groups), self.now))
    }
}

/// Whether clients on `host` are still connected to the group's former primary. Also true while
/// that is unknown.
fn uses_former(state: &State, clients: &FormerClients, group: &Group, host: IpAddr) -> bool {
    let switch = group.switches.last();
    let Some(switch) = switch.filter(|switch| is_of_group(state, group, switch.from)) else {
        return false;
    };
    match clients.get(&switch.from) {
        Some((asked, hosts)) if *asked >= switch.revision => hosts.contains(&host),
        _ => true,
    }
}

/// Whether an instance is a member of the group, is joining it, or was removed from it by planned
/// work. Any other instance may serve unrelated clients and must not be sent the group's password.
pub(super) fn is_of_group(state: &State, group: &Group, address: Address) -> bool {
    group.members.contains_key(&address) || state.joining_or_left_group(address) == Some(group.id)
}

/// Guard that counts a request that changes an instance as in flight until the guard is dropped.
///
/// Create it before calling `may_write`: a leadership handover first ends the lease, and then waits
/// until nothing is in flight.
pub struct InFlightGuard<'a>(&'a AtomicUsize);

impl<'a> InFlightGuard<'a> {
    pub fn new(context: &'a dyn LeaderContext) -> Self {
        context.orders().fetch_add(1, Ordering::SeqCst);
        Self(context.orders())
    }
}

impl Drop for InFlightGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}
