//! The twemproxy forks that subscribe to switches themselves: what they cannot do, and what they need when their node goes away.

use std::collections::{BTreeMap, BTreeSet};

use cfgserver_model::macros::named_enum;
use cfgserver_model::ring::{Distribution, KeyHash, RingConfig};
use cfgserver_model::{Address, NodeId};
use serde::{Deserialize, Serialize};

named_enum! {
    /// A Sentinel-aware twemproxy fork.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
    #[serde(rename_all = "lowercase")]
    pub enum Fork {
        Bdrp = "bdrp",
        Netease = "netease",
    }

    /// Returns the `kind` in reports.
    pub fn word;
}

/// Why no pool behind NetEase's proxy can be split, and what to do instead.
pub const NETEASE_CANNOT_SPLIT: &str = "A split needs new names for the old groups, so a pool behind NetEase's proxy cannot be split. Move its groups to larger instances instead.";

/// What a proxy's file must express about one server of a pool.
#[derive(Clone, Copy, Debug)]
pub struct ServerShape<'a> {
    pub name: &'a str,
    pub group: &'a str,
    pub weight: u32,
    pub is_part: bool,
}

impl Fork {
    /// Returns `None` for any other kind of proxy.
    pub fn of(kind: &str) -> Option<Self> {
        [Self::Bdrp, Self::Netease].into_iter().find(|fork| fork.word() == kind)
    }

    /// Returns why this fork cannot place keys by these rules.
    pub fn ring_obstacle(self, rules: &RingConfig) -> Option<&'static str> {
        match self {
            Self::Bdrp if rules.hash == KeyHash::Crc32a => Some("BDRP does not have the hash crc32a"),
            Self::Netease if rules.distribution == Distribution::Slot => {
                Some("NetEase's proxy does not have the distribution slot")
            }
            _ => None,
        }
    }

    /// Returns why this fork could not follow a switch between these addresses.
    pub fn switch_obstacle(self, from: Address, to: Address) -> Option<String> {
        let [old, new] = [from, to].map(|address| address.to_string());
        match self {
            Self::Bdrp if to.ip.is_ipv6() => Some(format!("BDRP cannot follow to the IPv6 address {to}")),
            Self::Netease if new.starts_with(&old) => Some(format!(
                "NetEase's proxy compares addresses by prefix, and would take {to} for {from} if it missed the event: switch one group over first"
            )),
            Self::Bdrp | Self::Netease => None,
        }
    }

    /// Returns why this fork cannot have such a server.
    pub fn obstacle(self, server: ServerShape<'_>) -> Option<String> {
        let ServerShape { name, group, weight, .. } = server;
        if server.is_part {
            return Some(format!(
                "server {name} shares the keys of another server (part-of), which only twemproxy supports"
            ));
        }
        (self == Self::Netease && (weight != 1 || name != group)).then(|| {
            format!(
                "NetEase's proxy places keys by group name, all with weight 1, but server {name} has group {group} and weight {weight}"
            )
        })
    }
}

/// The subscribed proxies of each node.
pub type Subscribers = BTreeMap<NodeId, BTreeSet<Subscriber>>;

/// The proxies of one kind on one host that are subscribed to a node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Subscriber {
    pub kind: Fork,
    pub has_agent: bool,
    pub host: String,
}

/// Why a node goes away.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeAbsence {
    Reboot,
    Removal,
}

impl Subscriber {
    /// Names the subscribers of a node that goes away, and says what they need: one sentence for each kind.
    pub fn describe_all(subscribers: &BTreeSet<Self>, node: NodeId, absence: NodeAbsence) -> Vec<String> {
        let mut hosts: BTreeMap<(Fork, bool), Vec<&str>> = BTreeMap::new();
        for one in subscribers {
            hosts.entry((one.kind, one.has_agent)).or_default().push(&one.host);
        }
        let sentence = |((kind, has_agent), hosts): ((Fork, bool), Vec<&str>)| {
            let name = match kind {
                Fork::Bdrp => "BDRP",
                Fork::Netease => "NetEase's proxy",
            };
            let need = need(kind, has_agent, absence);
            format!("{name} on {} is subscribed to node {node}. {need}", hosts.join(", "))
        };
        hosts.into_iter().map(sentence).collect()
    }
}

fn need(kind: Fork, has_agent: bool, absence: NodeAbsence) -> &'static str {
    match (kind, absence, has_agent) {
        (Fork::Bdrp, NodeAbsence::Reboot, false) => {
            "It misses failovers until that node is back. Restart it if cfgserver status proxies does not list it then."
        }
        (Fork::Bdrp, NodeAbsence::Reboot, true) => "Until that node is back, its agent restarts it for each failover.",
        (Fork::Bdrp, NodeAbsence::Removal, false) => {
            "It knows no other node, and will miss every failover: restart it with the -A and -S of a running node."
        }
        (Fork::Bdrp, NodeAbsence::Removal, true) => {
            "Its agent restarts it for each failover until you start it with the -A and -S of a running node."
        }
        (Fork::Netease, NodeAbsence::Reboot, _) => {
            "It refuses clients for one heartbeat when that node stops, and then uses the next of its sentinels."
        }
        (Fork::Netease, NodeAbsence::Removal, false) => {
            "It moves to the next of its sentinels. Update that list in every such proxy, and restart them."
        }
        (Fork::Netease, NodeAbsence::Removal, true) => {
            "It moves to the next of its sentinels. Check that its agent has updated that list."
        }
    }
}
