//! What is said of one proxy, by its agent or by its connection.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use cfgserver_model::macros::named_enum;
use cfgserver_model::pools::{Pool, PoolConfig, PoolName};
use cfgserver_model::ring::CharSign;
use cfgserver_model::{Age, NodeId, Revision};
use serde::{Deserialize, Serialize};

use crate::State;
use crate::proxies::ring_id;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProxyReport {
    /// Where the proxy listens, as its agent says; of an old proxy, where its connection comes from.
    pub address: String,
    /// Which program it is, such as `nutcracker`.
    pub kind: String,
    pub state: ProxyState,
    /// The version of each pool that it runs; 0 for a proxy that follows its groups by itself.
    pub pools: BTreeMap<PoolName, Revision>,
    /// When a server fails, the proxy sends its keys to others (`auto_eject_hosts`): they may be anywhere.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ejects: bool,
    /// It runs, and its clients get no replies: so it has not stopped sending requests for good.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub hangs: bool,
    /// The ring of each pool that it runs ([`ring_id()`]), if its agent reports that.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub rings: BTreeMap<PoolName, String>,
    /// Its servers have host names: it follows a new primary without a restart.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub named: bool,
    /// How its processor takes the bytes of a key beyond ASCII, if its agent reports that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub chars: Option<CharSign>,
    /// The requests per second that it sends to the servers of each pool, if its agent knows that.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub requests: BTreeMap<PoolName, u64>,
}

/// The word for a proxy that runs, and does not reply to its clients: an option of its report, and its state in lists.
pub const HANGS: &str = "hangs";

/// The word for a proxy whose servers have host names, in its report.
pub const NAMED: &str = "named";

/// In a report, before the milliseconds for which the proxy may not restart again.
pub const RESTS: &str = "rests=";
/// Soon after so long a rest, the cluster would count the proxy as one that does not follow.
pub const REST_MS_MAX: Age = 8_000;

/// Whether this is the loopback address that every host has. An agent that follows the node on its own host reports it for that host.
/// Others tell proxies of one host apart.
pub fn is_localhost(ip: IpAddr) -> bool {
    let ip = ip.to_canonical();
    ip == Ipv4Addr::LOCALHOST || ip == Ipv6Addr::LOCALHOST
}

/// The word for the `char` of a proxy's processor in its reports.
pub fn char_word(chars: CharSign) -> &'static str {
    match chars {
        CharSign::Signed => "SIGNED-CHARS",
        CharSign::Unsigned => "UNSIGNED-CHARS",
    }
}

impl ProxyReport {
    /// Longest address and longest kind, in bytes.
    pub const TEXT_BYTES_MAX: usize = 128;
    /// Most pools of one proxy.
    pub const POOLS_MAX: usize = 256;

    /// The word for its state in lists.
    pub fn state_word(&self) -> &'static str {
        state_word(self.state, self.hangs)
    }

    /// Whether its agent restarts the proxy for a new primary, which closes all connections of clients.
    pub fn restarts(&self) -> bool {
        self.state != ProxyState::Connected && !self.named
    }

    /// Whether another report says the same, apart from the numbers of requests: these change all the time.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        let other = Self {
            requests: self.requests.clone(),
            ..other.clone()
        };
        *self == other
    }

    /// Whether the proxy runs a version of the pool that a restored cluster has forgotten, with another ring than the cluster's. Nobody
    /// knows that of an agent that does not report the ring.
    pub fn outruns(&self, state: &State, pool: &Pool) -> bool {
        let runs = self.pools.get(&pool.name);
        runs.is_some_and(|version| state.has_forgotten(pool, *version)) && !self.has_ring(&pool.name, &pool.wanted())
    }

    /// Whether the proxy reports this ring of a pool.
    pub(super) fn has_ring(&self, pool: &PoolName, config: &PoolConfig) -> bool {
        self.rings.get(pool).is_some_and(|ring| *ring == ring_id(config))
    }
}

named_enum! {
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(rename_all = "snake_case")]
    pub enum ProxyState {
        /// It is an old proxy, which is connected to a node and follows its groups by itself.
        Connected = "connected",
        /// It runs with the versions that its agent reports.
        Runs = "runs",
        /// The same, and its agent wants to restart it for newer ones.
        Waits = "waits",
        Fails = "fails",
    }

    /// The word for it in requests and replies.
    pub fn word;
}

pub(super) fn state_word(state: ProxyState, hangs: bool) -> &'static str {
    match state {
        // It would send no requests to anybody.
        ProxyState::Fails => state.word(),
        _ if hangs => HANGS,
        _ => state.word(),
    }
}

impl ProxyState {
    /// The state that an agent reports with this word.
    pub fn reported(word: &[u8]) -> Option<Self> {
        let all = [Self::Runs, Self::Waits, Self::Fails];
        all.into_iter()
            .find(|state| word.eq_ignore_ascii_case(state.word().as_bytes()))
    }
}

/// A proxy as a node knows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SeenProxy {
    /// What is known of it.
    pub report: ProxyReport,
    /// How long ago that was said; 0 for a connected proxy.
    pub age_ms: Age,
    /// The node to which its agent reported; `None`: the one that sends this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<NodeId>,
}

/// What the leader knows of proxies and a node does not.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ProxyNews {
    /// The proxies whose agents are silent. They replace those that the leader sent before.
    pub silent: Vec<SeenProxy>,
    /// Proxies that report to another node by now, or that an operator had forgotten.
    pub superseded: BTreeSet<String>,
}

/// What nodes ask of the leader about proxies.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ProxyRequest {
    /// All proxies that a node knows.
    Seen {
        node: NodeId,
        /// All that it knows.
        proxies: Vec<SeenProxy>,
    },
    /// What the leader knows and this node does not.
    News { node: NodeId },
    /// `CFG PROXY FORGET`
    Forget { address: String },
    /// Whether an agent may restart its proxy now.
    Restart(ProxyReport),
    /// `CFG PROXIES`
    List {
        /// Only those of this pool.
        pool: Option<PoolName>,
    },
}

impl ProxyRequest {
    /// The level that the leader must have: an older one does not know the request.
    pub fn level(&self) -> u32 {
        match self {
            Self::Seen { .. } | Self::Restart(_) | Self::List { .. } => 3,
            Self::News { .. } | Self::Forget { .. } => 4,
        }
    }
}
