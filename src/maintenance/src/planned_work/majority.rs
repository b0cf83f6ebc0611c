//! Whether the nodes keep their Raft majority while a host reboots.

use std::net::IpAddr;

use cfgserver_model::{Node, NodeId};
use cfgserver_state::State;

use super::FleetObservations;

fn is_on(seen: &dyn FleetObservations, id: NodeId, node: &Node, is_meant: impl Fn(IpAddr) -> bool) -> bool {
    let literal = node.host().parse::<IpAddr>().ok();
    let mut addresses = literal.iter().chain(seen.resolved(id));
    addresses.any(|ip| is_meant(ip.to_canonical()))
}

/// Returns the nodes that run on a host.
pub(super) fn nodes_on(state: &State, seen: &dyn FleetObservations, host: IpAddr) -> Vec<NodeId> {
    let nodes = state.nodes().iter();
    let here = nodes.filter(|(id, node)| is_on(seen, **id, node, |ip| ip == host));
    here.map(|(id, _)| *id).collect()
}

/// Returns why the node on `host` must stay up. `is_away` selects all hosts that may reboot, including this one.
pub(super) fn blocker(
    state: &State,
    seen: &dyn FleetObservations,
    host: IpAddr,
    is_away: impl Fn(IpAddr) -> bool,
) -> Option<String> {
    let is_missing = |id: NodeId, node: &Node| seen.is_node_down(id) || is_on(seen, id, node, &is_away);
    if state.keeps_majority_without(is_missing) || nodes_on(state, seen, host).is_empty() {
        return None;
    }
    let mut causes = Vec::new();
    for (id, node) in state.nodes() {
        if is_on(seen, *id, node, |ip| ip == host) {
            continue;
        }
        if is_on(seen, *id, node, |ip| state.is_drained(ip)) {
            causes.push(format!("{} is already drained", node.host()));
        } else if seen.is_node_down(*id) {
            causes.push(format!("node {id} ({}) is down", node.address));
        }
    }
    if causes.is_empty() {
        causes.push("the other nodes do not form a majority".to_owned());
    }
    Some(format!("a cfgserver node runs there, and {}", causes.join(", and ")))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use cfgserver_model::{Address, GroupId, Sighting, Timestamp};
    use cfgserver_state::{Command, Entry, apply};

    use super::*;

    const HOSTS: [IpAddr; 3] = [ip(1), ip(2), ip(3)];

    const fn ip(host: u8) -> IpAddr {
        IpAddr::V4(std::net::Ipv4Addr::new(10, 1, 0, host))
    }

    /// Node 2 is registered by a host name.
    struct Nodes {
        down: Option<NodeId>,
    }

    impl FleetObservations for Nodes {
        fn sightings(&self, _: GroupId) -> BTreeMap<Address, Sighting> {
            BTreeMap::new()
        }

        fn is_node_down(&self, node: NodeId) -> bool {
            self.down == Some(node)
        }

        fn resolved(&self, node: NodeId) -> &[IpAddr] {
            if node == 2 { &HOSTS[1..2] } else { &[] }
        }
    }

    #[test]
    fn nodes_that_are_down_or_known_by_a_host_name_count() {
        let node = |host: &str| Node { address: format!("{host}:26379"), ..Node::default() };
        let nodes = BTreeMap::from([(1, node("10.1.0.1")), (2, node("b")), (3, node("10.1.0.3"))]);
        let mut state = State::default();
        apply(&mut state, &Entry::new(Command::Nodes { nodes }, Timestamp(1)));
        let why = |down, hosts: &[IpAddr]| blocker(&state, &Nodes { down }, hosts[0], |ip| hosts.contains(&ip));
        assert_eq!(why(None, &HOSTS[1..2]), None);
        assert!(why(None, &HOSTS[1..]).is_some());
        let expected = "a cfgserver node runs there, and node 3 (10.1.0.3:26379) is down";
        assert_eq!(why(Some(3), &HOSTS[1..2]).as_deref(), Some(expected));
        assert_eq!(why(Some(3), &HOSTS[2..]), None, "the host of the node that is down");
        assert_eq!(why(Some(3), &[ip(4)]), None, "a host without a node");
    }
}
