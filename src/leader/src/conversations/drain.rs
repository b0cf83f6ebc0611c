//! Handles `CFG DRAIN` on the leader: reads the instance settings that determine the impact of a
//! reboot, and commits the drain.
//!
//! The preflight checks and the steps of a drain are in `cfgserver_maintenance::planned_work`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use cfgserver_maintenance::planned_work::{DrainBlockerKind, InstanceSettings, check_drain};
use cfgserver_model::resp::request;
use cfgserver_model::{Address, DurationMs, Group, GroupId, HostName, InstanceConnectInfo, NodeId, RequestedBy};
use cfgserver_protocol::{DrainRequest, WriteError, WriteReply};
use cfgserver_state::{Command, PlannedWorkChange, State};
use tracing::info;

use super::redis_clusters::fresh_snapshots;
use crate::conversations::checked_change::{AppliedChange, CheckedChange};
use crate::conversations::{LeaderContext, LeaderObservations, QUERY_TIMEOUT, all};

/// Delay between requesting fresh INFO and rechecking a drain that was blocked for lack of a
/// healthy replica.
const SECOND_CHECK: Duration = Duration::from_millis(600);
/// How long a drain waits for a switchover to finish, or for a new leader's lease, before it is checked anyway.
const SETTLE_TIMEOUT_MS: DurationMs = 3_000;
const SETTLE_POLL: Duration = Duration::from_millis(50);

pub(super) async fn drain(
    context: &dyn LeaderContext,
    request: &DrainRequest,
    by: RequestedBy,
) -> Result<WriteReply, WriteError> {
    settle(context, request).await;
    let mut checked = CheckedChange::new(context, by, "the fleet");
    let mut has_asked = false;
    loop {
        let (term, state) = checked.next_check()?;
        let settings = settings_around(context, &state, request).await;
        let named_nodes = resolve_nodes(context, &state).await;
        let fresh = fresh_snapshots(context, &state, state.redis_clusters_on_any(&request.hosts).collect()).await;
        let seen = LeaderObservations { fresh, named_nodes, ..LeaderObservations::new(context, term, &state) };
        let times = state.times(context.times());
        let (plan, new) = check_drain(&state, request, &seen, &settings, times, seen.now);
        let lacks_copy = || plan.refused.iter().any(|known| known.kind == DrainBlockerKind::NoReplica);
        if !has_asked && lacks_copy() {
            // Refresh INFO once: the last one may predate the end of a resync, and the drain would be refused
            // although the replica is in sync.
            has_asked = true;
            let groups = request.hosts.iter().flat_map(|host| state.groups_on(*host));
            groups.for_each(|group| context.request_info(group));
            context.sleep(SECOND_CHECK).await;
            continue;
        }
        if request.check {
            return WriteReply::document(&plan);
        }
        if !plan.refused.is_empty() {
            return Err(WriteError::RefusedWithCode(format!("CANNOTDRAIN {}", plan.refusal_line())));
        }
        let change = PlannedWorkChange::Drain(Box::new(new));
        if let Some(AppliedChange { revision, .. }) = checked.propose(Command::Planned { change }).await? {
            let hosts = plan.hosts.join(",");
            info!(target: "cfgserver::control", revision, hosts, reason = request.reason, "drain started");
            return WriteReply::document(&plan);
        }
    }
}

/// Waits briefly for blockers that pass by themselves. A switchover is reported as done while its replicas are still being
/// repointed, so a drain that follows at once would be refused because a failover is in progress.
async fn settle(context: &dyn LeaderContext, request: &DrainRequest) {
    let deadline = context.now().plus(SETTLE_TIMEOUT_MS);
    let is_switching = |group: &Group| group.failover.as_ref().is_some_and(|open| open.kind.is_planned());
    while context.term().is_some() && context.now() < deadline {
        let state = context.state();
        // The switchovers of a host that is drained already are the drain's own, and may go on for long.
        let hosts = request.hosts.iter().filter(|host| !state.is_drained(**host));
        let has_switchover = hosts
            .flat_map(|host| state.groups_on(*host))
            .filter_map(|id| state.group(id))
            .any(|group| is_switching(group));
        if !has_switchover && context.holds_lease() {
            return;
        }
        context.sleep(SETTLE_POLL).await;
    }
}

/// Resolves the nodes that are registered by host name.
pub async fn resolve_nodes(context: &dyn LeaderContext, state: &State) -> BTreeMap<NodeId, Vec<IpAddr>> {
    let named = state.nodes().iter().filter(|(_, node)| node.host().parse::<IpAddr>().is_err());
    let names: Vec<(NodeId, HostName)> =
        named.filter_map(|(id, node)| Some((*id, HostName::new(node.host()).ok()?))).collect();
    let resolved = names.into_iter().map(|(id, host)| async move {
        // A node whose name does not resolve counts as being on none of the drained hosts.
        (id, context.resolve(&host, QUERY_TIMEOUT).await.unwrap_or_default())
    });
    all(resolved).await
}

/// Reads the settings of all instances of the groups and Redis Clusters that have an instance on
/// the hosts. Omits instances that refuse.
async fn settings_around(
    context: &dyn LeaderContext,
    state: &State,
    wanted: &DrainRequest,
) -> BTreeMap<Address, InstanceSettings> {
    let groups: BTreeSet<GroupId> = wanted.hosts.iter().flat_map(|host| state.groups_on(*host)).collect();
    let groups = groups.iter().filter_map(|id| state.group(*id));
    let mut instances: Vec<InstanceConnectInfo> = groups.flat_map(|group| logins(group)).collect();
    for cluster in state.redis_clusters_on_any(&wanted.hosts) {
        let config = state.config_of(cluster);
        instances.extend(cluster.nodes.values().map(|node| InstanceConnectInfo::new(node.address, &config)));
    }
    read_settings(context, instances).await
}

/// Returns the address and credentials of each member of a group.
pub(super) fn logins(group: &Group) -> Vec<InstanceConnectInfo> {
    let members = group.members.keys();
    members.map(|address| InstanceConnectInfo::new(*address, &group.config)).collect()
}

/// Reads the settings that determine the impact of losing a replica. Omits instances that do not
/// reveal them.
pub(super) async fn read_settings(
    context: &dyn LeaderContext,
    instances: Vec<InstanceConnectInfo>,
) -> BTreeMap<Address, InstanceSettings> {
    let asked = instances.into_iter().map(|login| async move {
        let mut requests = InstanceSettings::NAMES.map(|name| request(["CONFIG", "GET", name])).to_vec();
        requests.push(request(["INFO", "replication"]));
        requests.push(request(["ACL", "LIST"]));
        let address = login.address;
        let replies = context.links().ask(login, requests, QUERY_TIMEOUT).await.ok()?;
        Some((address, InstanceSettings::read(&replies, context.now())?))
    });
    let settings: Vec<Option<_>> = all(asked).await;
    settings.into_iter().flatten().collect()
}
