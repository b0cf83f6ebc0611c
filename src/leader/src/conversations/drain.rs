//! Handles `CFG DRAIN` on the leader: reads the instance settings that determine the impact of a
//! reboot, and commits the drain.
//!
//! The preflight checks and the steps of a drain are in `cfgserver_maintenance::planned_work`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use cfgserver_maintenance::planned_work::{DrainBlocker, DrainBlockerKind, InstanceSettings, check_drain};
use cfgserver_model::resp::request;
use cfgserver_model::{Address, CollectMap, Group, GroupId, HostName, InstanceConnectInfo, Node, OrderBy, RequestedBy};
use cfgserver_protocol::{DrainRequest, WriteError, WriteReply};
use cfgserver_state::{Command, PlannedWorkChange, State};
use tracing::info;

use super::redis_clusters::fresh_snapshots;
use crate::conversations::checked_change::{AppliedChange, CheckedChange};
use crate::conversations::{LeaderContext, LeaderObservations, QUERY_TIMEOUT, all};

/// Delay between requesting fresh INFO and rechecking a drain that was blocked for lack of a
/// healthy replica.
const SECOND_CHECK: Duration = Duration::from_millis(600);

pub(super) async fn drain(
    context: &dyn LeaderContext,
    request: &DrainRequest,
    by: RequestedBy,
) -> Result<WriteReply, WriteError> {
    let mut checked = CheckedChange::new(context, by, "the fleet");
    let mut has_asked = false;
    loop {
        let (term, state) = checked.next_check()?;
        let settings = settings_around(context, &state, request).await;
        let named = named_nodes(context, &state).await;
        let fresh = fresh_snapshots(context, &state, state.redis_clusters_on_any(&request.hosts).collect()).await;
        let seen = LeaderObservations {
            fresh,
            ..LeaderObservations::new(context, term, &state)
        };
        let times = state.times(context.times());
        let (mut plan, new) = check_drain(&state, request, &seen, &settings, times, seen.now);
        if !plan
            .refused
            .iter()
            .any(|known| known.kind == DrainBlockerKind::Majority)
        {
            plan.refused.extend(lost_majority(&state, request, &named));
            plan.refused.order_by_key(|obstacle| obstacle.kind);
        }
        let lacks_copy = || {
            plan.refused
                .iter()
                .any(|known| known.kind == DrainBlockerKind::NoReplica)
        };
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
            return Err(WriteError::RefusedWithCode(format!(
                "CANNOTDRAIN {}",
                plan.refusal_line()
            )));
        }
        let change = PlannedWorkChange::Drain(Box::new(new));
        if let Some(AppliedChange { revision, .. }) = checked.propose(Command::Planned { change }).await? {
            let hosts = plan.hosts.join(",");
            info!(target: "cfgserver::control", revision, hosts, reason = request.reason, "drain started");
            return WriteReply::document(&plan);
        }
    }
}

/// Current IP addresses of the nodes that are registered by host name.
type NamedNodes = BTreeMap<String, Vec<IpAddr>>;

async fn named_nodes(context: &dyn LeaderContext, state: &State) -> NamedNodes {
    let hosts = state.nodes().values().map(Node::host);
    let names = hosts.filter(|host| host.parse::<IpAddr>().is_err());
    let names: Vec<(String, HostName)> = names
        .filter_map(|host| Some((host.to_owned(), HostName::new(host).ok()?)))
        .collect();
    let resolved = names.into_iter().map(|(name, host)| async move {
        // A node whose name does not resolve counts as being on none of the drained hosts.
        (name, context.resolve(&host, QUERY_TIMEOUT).await.unwrap_or_default())
    });
    all(resolved).await
}

/// Returns a blocker that lists the nodes on the requested hosts, if Raft would lose its majority
/// without all drained hosts. Includes nodes that are registered by host name.
fn lost_majority(state: &State, request: &DrainRequest, named: &NamedNodes) -> Option<DrainBlocker> {
    let places = |node: &Node| match node.host().parse::<IpAddr>() {
        Ok(ip) => vec![ip],
        Err(_) => named.get(node.host()).cloned().unwrap_or_default(),
    };
    let is_wanted = |ip: &IpAddr| request.hosts.contains(&ip.to_canonical());
    let is_away = |node: &Node| {
        let places = places(node);
        places
            .iter()
            .any(|ip| is_wanted(ip) || state.is_drained(ip.to_canonical()))
    };
    if state.keeps_majority_without(is_away) {
        return None;
    }
    let nodes = state.nodes().values().filter(|node| places(node).iter().any(is_wanted));
    let why = "a cfgserver node runs there, and the nodes on hosts that are not drained do not form a majority";
    let rows: Vec<(String, String)> = nodes.map(|node| (node.host().to_owned(), why.to_owned())).collect();
    let kind = DrainBlockerKind::Majority;
    (!rows.is_empty()).then_some(DrainBlocker { kind, rows })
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
        let config = state.config_of(&cluster.config);
        instances.extend(
            cluster
                .nodes
                .values()
                .map(|node| InstanceConnectInfo::new(node.address, &config)),
        );
    }
    read_settings(context, instances).await
}

/// Returns the address and credentials of each member of a group.
pub(super) fn logins(group: &Group) -> Vec<InstanceConnectInfo> {
    let members = group.members.keys();
    members
        .map(|address| InstanceConnectInfo::new(*address, &group.config))
        .collect()
}

/// Reads the settings that determine the impact of losing a replica. Omits instances that do not
/// reveal them.
pub(super) async fn read_settings(
    context: &dyn LeaderContext,
    instances: Vec<InstanceConnectInfo>,
) -> BTreeMap<Address, InstanceSettings> {
    let asked = instances.into_iter().map(|login| async move {
        let mut requests = InstanceSettings::NAMES
            .map(|name| request(["CONFIG", "GET", name]))
            .to_vec();
        requests.push(request(["INFO", "replication"]));
        requests.push(request(["ACL", "LIST"]));
        let address = login.address;
        let replies = context.links().ask(login, requests, QUERY_TIMEOUT).await.ok()?;
        Some((address, InstanceSettings::read(&replies, context.now())?))
    });
    let settings: Vec<Option<_>> = all(asked).await;
    settings.into_iter().flatten().collect_map()
}

#[cfg(test)]
mod tests {
    use cfgserver_model::Timestamp;
    use cfgserver_state::{Entry, apply};

    use super::*;

    #[test]
    fn nodes_that_are_known_by_a_host_name_count_for_the_majority() {
        let node = |host: &str| Node {
            address: format!("{host}:26379"),
            ..Node::default()
        };
        let nodes = BTreeMap::from([(1, node("a")), (2, node("b")), (3, node("c"))]);
        let mut state = State::default();
        apply(&mut state, &Entry::new(Command::Nodes { nodes }, Timestamp(1)));
        let ip = |host: u8| IpAddr::from([10, 1, 0, host]);
        let named = BTreeMap::from([("a".to_owned(), vec![ip(1)]), ("b".to_owned(), vec![ip(2)])]);
        let lost = |hosts: &[IpAddr]| {
            let request = DrainRequest {
                hosts: hosts.iter().copied().collect(),
                ..DrainRequest::default()
            };
            lost_majority(&state, &request, &named)
        };
        assert_eq!(lost(&[ip(1)]), None);
        assert_eq!(lost(&[ip(1), ip(2)]).map(|lost| lost.rows.len()), Some(2));
    }
}
