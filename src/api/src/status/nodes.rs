//! Findings about the cluster's nodes.

use std::collections::BTreeMap;
use std::net::IpAddr;

use cfgserver_model::text::{count, format_duration};
use cfgserver_model::{DISK_RESERVE_BYTES, Group, Node, NodeId, NodeRole, NodeWarnings};
use cfgserver_protocol::{NodeStatus, PeerStatus};
use cfgserver_state::{State, Zones};

use super::drains::is_downtime_expected;
use super::findings::{finding, note};
use super::{Finding, Kind, NodeRow, StatusInput, access, certificates, disputes};

const MIB: u64 = 1 << 20;

/// Whether a node's host is drained, so that downtime is expected.
pub(super) fn is_drained(sources: &StatusInput<'_>, node: &Node) -> bool {
    let host = node.host().parse::<IpAddr>();
    host.is_ok_and(|host| is_downtime_expected(sources, host.to_canonical()))
}

/// Returns the problems and notes about the nodes and their clients.
pub(super) fn findings(sources: &StatusInput<'_>, nodes: &[NodeRow]) -> Vec<Finding> {
    let found = [
        down(sources, nodes),
        without_space(sources),
        unprotected(sources),
        without_outside_address(sources),
        versions(nodes),
        disputes::dissenters(sources, None),
        access::awaited_logins(sources),
        access::opened(sources),
    ];
    let found = found.into_iter().flatten().chain(complaints(sources));
    found.chain(certificates::of_node(sources)).chain(notes(sources, nodes)).collect()
}

/// Reports unreachable nodes, except those on drained hosts.
fn down(sources: &StatusInput<'_>, nodes: &[NodeRow]) -> Option<Finding> {
    let down: Vec<&NodeRow> = nodes.iter().filter(|node| node.down).collect();
    let voters = sources.state.nodes().iter().filter(|(_, node)| node.role == NodeRole::Voter);
    let voters: Vec<_> = voters.map(|(id, _)| *id).collect();
    let up = voters.iter().filter(|id| !down.iter().any(|node| node.id == **id)).count();
    // Raft needs a majority of all voters, including those that are down.
    let spare = match up.checked_sub(voters.len() / 2 + 1) {
        None => "failover is impossible without a majority (if they are lost: cfgserver recover --help)".to_owned(),
        Some(0) => "the cluster cannot tolerate another node failure".to_owned(),
        Some(spare) => format!("the cluster can lose {spare} more"),
    };
    let down: Vec<&NodeRow> = down.into_iter().filter(|node| !node.drained).collect();
    // Replacing a node is a change, which needs a majority.
    let or_replace =
        |id: &str| if up > voters.len() / 2 { format!(", or: cfgserver node replace {id}") } else { String::new() };
    let text = match down.as_slice() {
        [node] => {
            let silent = node.contact_ms.map(|ms| format!("unreachable for {}", format_duration(ms)));
            let silent = silent.unwrap_or_else(|| "has not been reached since this node started".to_owned());
            format!("{} {silent}; {spare}. Start it{}", node.address, or_replace(&node.id.to_string()))
        }
        _ => format!("are down; {spare}. Start them{}", or_replace("ID")),
    };
    finding(Kind::NodeDown, down.iter().map(|node| node.id), text)
}

/// Returns the number of nodes whose votes can reach the leader, for comparison with quorums. Without a leader, nodes
/// that are down count too, because no quorum would help.
pub(super) fn voting(sources: &StatusInput<'_>) -> usize {
    let node = sources.node;
    let is_missing = |peer: &PeerStatus| (peer.down && node.leader.is_some()) || (peer.cannot_call && node.leads());
    let votes = |id: &NodeId| !node.peers.iter().any(|peer| peer.id == *id && is_missing(peer));
    sources.state.electorate().filter(votes).count().max(1)
}

/// Returns why the nodes could not fail a group over, whatever its instances are like.
pub(super) fn failover_obstacle(sources: &StatusInput<'_>, group: &Group) -> Option<String> {
    let (node, quorum) = (sources.node, group.config.quorum);
    let is_stuck = |peer: &PeerStatus| !peer.down && peer.complaints.stuck_leader;
    if node.complaints.stuck_leader || node.peers.iter().any(is_stuck) {
        return Some("the leader is stuck".to_owned());
    }
    let voting = voting(sources) as u64;
    (u64::from(quorum) > voting).then(|| format!("quorum {quorum} exceeds the {}", count(voting, "voting node")))
}

/// Reports the unprotected nodes if others are protected: any client can change the cluster through them.
fn unprotected(sources: &StatusInput<'_>) -> Option<Finding> {
    let node = sources.node;
    let others = node.peers.iter().filter_map(|peer| Some((peer.id, peer.protected?)));
    let all = others.chain(node.ready.then_some((node.id, node.protected))).collect::<BTreeMap<_, _>>();
    let open: Vec<NodeId> = all.iter().filter(|(_, on)| !**on).map(|(id, _)| *id).collect();
    if open.len() == all.len() {
        return None;
    }
    let verb = if open.len() == 1 { "is" } else { "are" };
    let text = format!("{verb} not protected, unlike the other nodes: use --protected yes");
    finding(Kind::ProtectionDiffers, open.iter(), text)
}

/// Reports the nodes that clients outside cannot reach. node-redis replaces its configured nodes with those that it discovers.
fn without_outside_address(sources: &StatusInput<'_>) -> Option<Finding> {
    let state = sources.state;
    if state.nodes().len() < 2 || state.groups().all(|group| group.config.outside.is_empty()) {
        return None;
    }
    let known = &state.header().shared.outside;
    let lacking: Vec<NodeId> = state.nodes().keys().copied().filter(|id| !known.contains_key(id)).collect();
    let text = "cannot be found by clients outside: give each node outside-listen, and an outside-address of its own";
    finding(Kind::NoOutsideNodeAddress, lacking.iter(), text.to_owned())
}

/// Whether the disk of this node has too little free space.
pub(super) fn is_short_of_space(node: &NodeStatus) -> bool {
    node.lacks_room || node.disk_free.is_some_and(|bytes| bytes < DISK_RESERVE_BYTES)
}

/// Reports nodes that are low on disk space.
fn without_space(sources: &StatusInput<'_>) -> Option<Finding> {
    let node = sources.node;
    let is_short = |peer: &&PeerStatus| peer.lacks_room || peer.complaints.little_space;
    let others = node.peers.iter().filter(is_short).map(|peer| peer.id);
    let full: Vec<NodeId> = is_short_of_space(node).then_some(node.id).into_iter().chain(others).collect();
    let free = node.disk_free.filter(|_| full == [node.id]);
    let free = free.map_or_else(String::new, |bytes| format!(" ({} MiB free)", bytes / MIB));
    let text = match full.len() {
        1 => format!("its data disk is nearly full{free}: it may refuse changes; free up space"),
        _ => "their data disks are nearly full: they may refuse changes; free up space".to_owned(),
    };
    finding(Kind::DiskFull, full.iter(), text)
}

/// Returns informational findings about the nodes.
fn notes(sources: &StatusInput<'_>, nodes: &[NodeRow]) -> Vec<Finding> {
    let away: Vec<String> =
        nodes.iter().filter(|node| node.down && node.drained).map(|node| node.id.to_string()).collect();
    let mut notes = Vec::new();
    if !away.is_empty() {
        let text = match away.as_slice() {
            [node] => format!("node {node} is offline: its host is drained"),
            nodes => format!("nodes {} are offline: their hosts are drained", nodes.join(", ")),
        };
        notes.push(note(Kind::NodeAway, text, &[]));
    }
    let voters = sources.state.nodes().values().filter(|node| node.role == NodeRole::Voter);
    if voters.count() == 2 {
        let text = "two nodes cannot fail over while either is down. Add a third: cfgserver node add HOST".to_owned();
        notes.push(note(Kind::TwoNodes, text, &[]));
    }
    notes.extend(majority_in_one_zone(sources.state));
    if let Some(since) = sources.node.stalled_since {
        let stalled = format_duration(sources.now.since(since));
        let text =
            format!("node {} stalled {stalled} ago and has suspended failure detection for now", sources.node.id);
        notes.push(note(Kind::StalledOnce, text, &[]));
    }
    notes
}

/// Reports a zone that has most of the voting nodes, if the fleet has other zones. Fewer than three nodes cannot be spread.
fn majority_in_one_zone(state: &State) -> Option<Finding> {
    let zones = Zones::of(state);
    let voters: Vec<&Node> = state.nodes().values().filter(|node| node.role == NodeRole::Voter).collect();
    if voters.len() < 3 || state.header().fleet.as_ref()?.zones.len() < 2 {
        return None;
    }
    let mut by_zone: BTreeMap<&str, usize> = BTreeMap::new();
    for node in &voters {
        *by_zone.entry(zones.of_host(node.host())).or_default() += 1;
    }
    let (zone, there) = by_zone.into_iter().find(|(zone, there)| !zone.is_empty() && there * 2 > voters.len())?;
    let text = format!(
        "zone {zone} has a majority of the nodes ({there} of {}), so nothing fails over if it is lost. Spread the nodes over three zones",
        voters.len()
    );
    Some(note(Kind::NodesInOneZone, text, &[]))
}

/// Returns the problems that nodes report about themselves, other than disk space.
fn complaints(sources: &StatusInput<'_>) -> Vec<Finding> {
    let node = sources.node;
    let others = node.peers.iter().filter(|peer| !peer.down);
    // This node's own certificates are reported separately, in more detail.
    let own = NodeWarnings { certificate: false, ..node.complaints };
    let all: BTreeMap<NodeId, NodeWarnings> =
        others.map(|peer| (peer.id, peer.complaints)).chain([(node.id, own)]).collect();
    let found = COMPLAINT_RULES.into_iter().filter_map(|(kind, is_told, more)| {
        let nodes: Vec<NodeId> = all.iter().filter(|(_, told)| is_told(told)).map(|(id, _)| *id).collect();
        let text = format!("{}{more}", kind.verb(nodes.len()));
        finding(kind, nodes.iter(), text)
    });
    found.chain(taken_http_port(&all)).collect()
}

fn taken_http_port(all: &BTreeMap<NodeId, NodeWarnings>) -> Option<Finding> {
    let port = all.values().find_map(|told| told.taken_http_port)?;
    let nodes = Vec::from_iter(all.iter().filter(|(_, told)| told.taken_http_port.is_some()));
    let text = format!(
        "no web UI and no metrics, because another program has port {port}. Stop that program, or change http-listen and restart the node"
    );
    finding(Kind::HttpPortTaken, nodes.iter().map(|(id, _)| id), text)
}

/// How to report one complaint: its kind, a predicate, and the text that follows the kind's verb.
type ComplaintRule = (Kind, fn(&NodeWarnings) -> bool, &'static str);
const COMPLAINT_RULES: [ComplaintRule; 8] = [
    (Kind::StartedAlone, |told| told.started_alone, NodeWarnings::STARTED_ALONE),
    (
        Kind::LeaderStuck,
        |told| told.stuck_leader,
        ": it cannot reconfigure instances, commit changes, or be reached. Check the nodes' disks and addresses, or restart it",
    ),
    (Kind::NodeNotReady, |told| told.not_ready, ""),
    (Kind::Stalled, |told| told.stalls, " repeatedly: not enough CPU, or a slow disk"),
    (
        Kind::ManyClients,
        |told| told.many_clients,
        ", beyond which connections are refused: raise connections-max, or find the clients there: cfgserver call CLIENT LIST",
    ),
    (Kind::SlowSubscribers, |told| told.slow_subscribers, " that did not read their events"),
    (Kind::LoginsDenied, |told| told.denied_logins, " recently. To list them there: cfgserver call ACL LOG"),
    (Kind::Certificate, |told| told.certificate, " within 7 days"),
];

/// Returns a note if the nodes run different versions, as during an upgrade.
fn versions(nodes: &[NodeRow]) -> Option<Finding> {
    let mut versions: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for node in nodes.iter().filter(|node| !node.version.is_empty()) {
        versions.entry(&node.version).or_default().push(node.id.to_string());
    }
    let each = versions.iter().map(|(version, ids)| format!("{version} on {}", ids.join(", ")));
    let text = format!("the nodes run different versions: {}", each.collect::<Vec<_>>().join("; "));
    (versions.len() > 1).then(|| note(Kind::Versions, text, &[]))
}
