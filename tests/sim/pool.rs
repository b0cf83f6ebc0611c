//! A pool whose groups are split or merged while proxies write: twemproxies with agents, and clients that write keys through them.
//!
//! An agent takes the pool and the addresses from one node, restarts its proxy with them, and reports what it runs.

use std::collections::BTreeMap;
use std::sync::Arc;

use cfgserver_model::pools::Pool;
use cfgserver_model::ring::CharSign;
use cfgserver_model::{Address, Group, GroupName, NodeId};
use cfgserver_state::State;
use cfgserver_state::proxies::{ProxyReport, ProxyState};

use crate::event::Event;
use crate::fact::Fact;
use crate::world::setup::SPARES_FROM;
use crate::world::{Simulation, group_name};

/// The pool.
pub(crate) const POOL: &str = "sigma";
/// The group that parts from the first one.
pub(crate) const PARTED: &str = "b-shard-1";
pub(crate) const KEYS: [&str; 12] = ["k0", "k1", "k2", "k3", "k4", "k5", "k6", "k7", "k8", "k9", "k10", "k11"];
/// A pool that is only split has the first keys: one for each half.
pub(crate) const SPLIT_KEYS: usize = 2;

const PROXIES: usize = 2;
/// How often an agent looks for news.
const LOOK_MS: (u64, u64) = (50, 400);
const RESTART_MS: (u64, u64) = (10, 80);

/// A twemproxy and its agent.
#[derive(Default)]
pub(crate) struct RingProxy {
    node: Option<NodeId>,
    runs: Option<Runs>,
    /// It restarts.
    starts_at: u64,
    /// Its host is away, or its agent stands still.
    away_until: u64,
    /// Most nodes have saved it. Until then its agent works: no leader can wait for a proxy that only a lost node has heard of.
    is_known: bool,
    /// Its agent reports, and cannot restart it: the disk is full, or the new file is refused.
    stuck_until: u64,
}

/// What a proxy was started with.
pub(crate) struct Runs {
    pool: Arc<Pool>,
    addresses: BTreeMap<GroupName, Address>,
}

impl Runs {
    fn address_of(&self, key: usize) -> Option<Address> {
        let server = self.pool.config.server_of(KEYS[key].as_bytes())?;
        self.addresses.get(&server.group).copied()
    }
}

impl RingProxy {
    /// The nodes that have saved it may be no majority any more.
    pub(crate) fn meet_new_node(&mut self) {
        (self.is_known, self.away_until, self.stuck_until) = (false, 0, 0);
    }

    /// Where it sends a key, also while it restarts.
    pub(crate) fn sends(&self, key: usize) -> Option<Address> {
        self.runs.as_ref()?.address_of(key)
    }
}

/// The group that the ring names for a key.
pub(crate) fn owner(state: &State, key: usize) -> Option<&Group> {
    let server = state.pool(POOL)?.config.server_of(KEYS[key].as_bytes())?;
    state.group_named(server.group.as_str()).map(AsRef::as_ref)
}

/// The pool with one server, or with two of which the second one has a group of its own.
pub(crate) fn request(is_split: bool) -> String {
    let first = group_name(0);
    let (mut servers, mut groups) = (format!(r#"{{"name":"s1","group":"{first}"}}"#), String::new());
    if is_split {
        servers.push_str(&format!(r#",{{"name":"b-s1","group":"{PARTED}"}}"#));
        let instance = |spare: usize| format!(r#"{{"ip":"10.0.0.{}","port":6379}}"#, SPARES_FROM + spare);
        let instances = [instance(1), instance(2)].join(",");
        groups = format!(r#""{PARTED}":{{"instances":[{instances}]}}"#);
    }
    let pool = format!(r#""{POOL}":{{"rules":{{"distribution":"modula"}},"servers":[{servers}]}}"#);
    format!(r#"{{"fleet":{{"pools":{{{pool}}},"groups":{{{groups}}}}},"apply":true}}"#)
}

impl Simulation {
    pub(crate) fn pool_begins(&mut self) {
        if !self.core.settings.has_ring_proxies() {
            return;
        }
        for proxy in 0..PROXIES {
            self.clients.ring_proxies.push(RingProxy::default());
            self.core.after(1, Event::AgentTurn { proxy });
        }
        self.core.after(10, Event::KeyTurn);
        self.admin_wants("CFG CHANGES RESUME".to_owned());
        self.wants_split();
        if self.core.settings.merges_groups() {
            self.merging_begins();
        }
    }

    pub(crate) fn wants_split(&mut self) {
        if self.core.settings.splits_group() {
            self.admin_wants(format!("CFG APPLY {}", request(true)));
        }
    }

    pub(crate) fn agent_turn(&mut self, proxy: usize) {
        let ms = self.core.chance.within(LOOK_MS.0, LOOK_MS.1);
        self.core.after(ms, Event::AgentTurn { proxy });
        let now = self.core.now;
        let known = &mut self.clients.ring_proxies[proxy];
        if known.away_until > now {
            return;
        }
        if self.core.chance.permille(15) {
            // Most splits end after the faults.
            let longest_ms = if self.core.quiet { 2_500 } else { 8_000 };
            let until = now + self.core.chance.within(500, longest_ms);
            if known.is_known && self.core.chance.permille(500) {
                known.away_until = until;
                self.core.coverage.mark("agent: away");
                return;
            }
            if known.is_known {
                known.stuck_until = until;
                self.core.coverage.mark("agent: cannot restart the proxy");
            }
        }
        let serves = |id: &NodeId| {
            let node = &self.nodes[*id as usize - 1];
            // An agent leaves a node that hears of no leader.
            let in_contact = |leader: NodeId| leader == *id || self.core.net.in_contact(leader, *id);
            let is_in_contact = self.core.log.leader.is_some_and(in_contact);
            node.running && node.paused_until == 0 && node.status.ready && is_in_contact
        };
        let node = known.node.filter(serves).or_else(|| {
            let ready: Vec<NodeId> = (1..=self.nodes.len() as NodeId).filter(serves).collect();
            (!ready.is_empty()).then(|| *self.core.chance.pick(&ready))
        });
        let known = &mut self.clients.ring_proxies[proxy];
        known.node = node;
        let Some(node) = node else { return };
        let state = self.nodes[node as usize - 1].state.clone();
        let Some(pool) = state.pool(POOL) else { return };
        let is_old = known.runs.as_ref().is_none_or(|runs| runs.pool.version < pool.version);
        if is_old && known.stuck_until <= now {
            let groups = pool.config.servers.iter().map(|server| &server.group);
            let address = |name: &GroupName| Some((name.clone(), state.group_named(name.as_str())?.primary));
            known.runs = Some(Runs { pool: pool.clone(), addresses: groups.filter_map(address).collect() });
            known.starts_at = now + self.core.chance.within(RESTART_MS.0, RESTART_MS.1);
            self.core
                .tell(&format!("proxy {proxy}"), || format!("restarts with version {} from node {node}", pool.version));
        }
        let versions = known.runs.iter().map(|runs| (runs.pool.name.clone(), runs.pool.version));
        let report = ProxyReport {
            refused: false,
            source: None,
            address: format!("10.8.0.{}:22121", proxy + 1),
            kind: "nutcracker".to_owned(),
            state: ProxyState::Runs,
            pools: versions.collect(),
            ejects: false,
            hangs: false,
            named: false,
            rings: BTreeMap::new(),
            chars: Some(CharSign::Signed),
            routing: Default::default(),
            requests: BTreeMap::new(),
        };
        if known.starts_at <= now {
            let running = self.nodes.iter().filter(|node| node.running);
            let saving = running.filter(|node| node.has_saved_proxy(&report.address));
            known.is_known |= 2 * saving.count() > self.nodes.len();
            self.nodes[node as usize - 1].proxy_reports(&mut self.core, report);
        }
    }

    /// A client writes a key through a proxy.
    pub(crate) fn key_turn(&mut self) {
        let ms = self.core.settings.write_every_ms.min(200);
        let ms = self.core.chance.within(ms / 2, ms);
        self.core.after(ms, Event::KeyTurn);
        let now = self.core.now;
        let merges = self.core.settings.merges_groups();
        let key = self.core.chance.index(if merges { KEYS.len() } else { SPLIT_KEYS });
        let proxy = &self.clients.ring_proxies[self.core.chance.index(PROXIES)];
        let address = proxy.sends(key).filter(|_| proxy.starts_at <= now);
        let Some(server) = address.and_then(|address| self.core.server_at(address)) else {
            return;
        };
        if merges {
            return self.change_key(server, key);
        }
        let value = self.core.serial();
        if self.core.fleet.write_key(server, key, Some(value), now) {
            self.core.fact(Fact::KeyWritten { server, key, value });
        }
    }
}
