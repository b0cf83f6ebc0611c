//! The proxies of all nodes, as the leader knows them, and which of them may restart now.
//!
//! A proxy with an agent stays known when its node has lost it, and the nodes keep those whose agents are silent: such a proxy
//! runs on with the addresses that it has, and a restarted node must not make the cluster forget it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use cfgserver_model::pools::{Pool, PoolConfig, PoolName};
use cfgserver_model::ring::CharSign;
use cfgserver_model::{Age, Instant, NodeId, Revision, Term};
use serde::{Deserialize, Serialize};

use crate::State;
use crate::proxies::report::state_word;
use crate::proxies::{FORGOTTEN_MS, ProxyNews, ProxyReport, ProxyState, SILENT_MS, SeenProxy};

/// How long a proxy may take to restart. A new leader lets none begin before the permissions of the former one have ended.
pub(super) const RESTART_MS: Age = 30_000;
/// A node sends its proxies again every few seconds. When it has been silent for so long, its connections have ended.
pub(super) const GONE_MS: Age = 15_000;
/// One of so many proxies may restart at the same time; at least one may.
const PROXIES_PER_RESTART: usize = 10;
/// Agents report every minute. A proxy whose agent has been silent for longer is handed to all nodes. While a pool is split, so is
/// every proxy that uses it: its node may be cut off together with the leader, and the next one must not forget it.
const HANDED_OVER_MS: Age = 75_000;
/// So many of them are handed over at most.
const HANDED_OVER_MAX: usize = 1_000;
/// What its agent calls the only proxy that can refuse clients.
const BDRP: &str = "bdrp";
/// A report that another node has handed over is as old as the known one if they differ by less: messages take time.
const DELAY_MS: Age = 1_000;

/// The proxies of all nodes, as the leader of one term knows them.
#[derive(Debug, Default)]
pub struct Registry {
    term: Term,
    since: Instant,
    proxies: BTreeMap<String, Known>,
    /// The proxies that may restart, with the versions that they ran then, and until when that holds.
    restarts: BTreeMap<String, (BTreeMap<PoolName, Revision>, Instant)>,
    /// When an operator had a proxy forgotten. Older reports of it are ignored.
    forgotten: BTreeMap<String, Instant>,
    /// Node -> proxies in its reports that it must no longer count.
    superseded: BTreeMap<NodeId, BTreeSet<String>>,
}

/// What the proxies of a pool can do with its list of clients.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientLists {
    /// The proxies that serve everybody.
    pub open: BTreeSet<String>,
    /// The other pools of BDRP's processes, each with a proxy that has both: a process has one list.
    pub shared: BTreeMap<PoolName, String>,
}

#[derive(Debug)]
struct Known {
    node: NodeId,
    report: ProxyReport,
    heard_at: Instant,
    /// Since when it runs an old version of a pool.
    behind_since: BTreeMap<PoolName, Instant>,
}

/// A proxy in the reply to `CFG PROXIES`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProxyRow {
    /// As in its report.
    pub address: String,
    /// As in its report.
    pub kind: String,
    /// As in its report.
    pub state: ProxyState,
    /// As in its report.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub hangs: bool,
    pub node: NodeId,
    /// How long ago its agent reported.
    pub silent_ms: Age,
    pub pools: Vec<RunningPool>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunningPool {
    pub name: PoolName,
    /// The version that the proxy runs; 0: it follows its groups by itself.
    pub version: Revision,
    /// For how long there has been a newer one; `None`: there is none.
    pub behind_ms: Option<Age>,
    /// The proxy keeps its ring, which is later than that of the cluster's backup ([`ProxyReport::outruns`]).
    #[serde(default)]
    pub outruns: bool,
    /// The requests per second that the proxy sends to the servers of the pool, as its agent reported lately.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requests: Option<u64>,
}

impl ProxyRow {
    /// The word for its state in lists.
    pub fn state_word(&self) -> &'static str {
        state_word(self.state, self.hangs)
    }
}

impl RunningPool {
    /// The same as a number for replies: more than 0 while there is a newer version.
    pub fn reported_behind_ms(&self) -> Age {
        self.behind_ms.map_or(0, |ms| ms.max(1))
    }
}

/// The pool, if the proxy runs an old version of it.
fn newer<'a>(state: &'a State, name: &PoolName, version: Revision) -> Option<&'a Pool> {
    let pool = state.pool(name.as_str())?;
    (version > 0 && version < pool.version).then_some(pool)
}

/// The host of an old proxy: its port changes with each connection.
fn host_of(address: &str) -> String {
    match address.parse::<SocketAddr>() {
        Ok(place) => place.ip().to_canonical().to_string(),
        Err(_) => address.to_owned(),
    }
}

/// Whether a proxy may send requests to one of these pools. One without pools follows groups by name: it may use any.
fn may_use(report: &ProxyReport, pools: &BTreeSet<&PoolName>) -> bool {
    report.pools.is_empty() || report.pools.keys().any(|pool| pools.contains(pool))
}

impl Registry {
    /// The registry of the leader of this term. A new term begins with an empty one.
    pub fn of(&mut self, term: Term, now: Instant) -> &mut Self {
        if self.term != term {
            *self = Self {
                term,
                since: now,
                ..Self::default()
            };
        }
        self
    }

    /// Takes over what a node knows. Of a proxy that several nodes know, the latest report counts. Old proxies that the node does
    /// not list any more have disconnected.
    pub fn take(&mut self, node: NodeId, seen: Vec<SeenProxy>, state: &State, now: Instant) {
        self.proxies
            .retain(|_, known| !(known.is_old() && known.node == node) && now.since(known.heard_at) < FORGOTTEN_MS);
        self.forgotten.retain(|_, at| now.since(*at) < FORGOTTEN_MS);
        for proxy in seen {
            self.take_one(node, proxy, state, now);
        }
    }

    fn take_one(&mut self, node: NodeId, seen: SeenProxy, state: &State, now: Instant) {
        let SeenProxy { report, age_ms, by } = seen;
        let (owner, heard_at) = (by.unwrap_or(node), now.minus(age_ms));
        let address = report.address.clone();
        let before = self.proxies.get(&address);
        let is_older = match before {
            _ if self.forgotten.get(&address).is_some_and(|at| heard_at <= *at) => true,
            None => false,
            // What a node says of its own proxies is right, however long the message took.
            Some(known) if known.node == owner && owner == node => false,
            Some(known) if owner == node => known.heard_at > heard_at,
            Some(known) => known.heard_at.plus(DELAY_MS) > heard_at,
        };
        if is_older {
            if owner == node {
                self.superseded.entry(node).or_default().insert(address);
            }
            return;
        }
        if let Some(known) = before.filter(|known| known.node != owner) {
            self.superseded.entry(known.node).or_default().insert(address.clone());
        }
        if let Some(superseded) = self.superseded.get_mut(&owner) {
            superseded.remove(&address);
        }
        self.forgotten.remove(&address);
        let behind_before = before.map(|known| &known.behind_since);
        let behind = report
            .pools
            .iter()
            .filter(|(name, version)| newer(state, name, **version).is_some());
        let since = |name: &PoolName| {
            behind_before
                .and_then(|before| before.get(name))
                .copied()
                .unwrap_or(now)
        };
        let behind_since = behind.map(|(name, _)| (name.clone(), since(name))).collect();
        let has_restarted = |(versions, _): &(BTreeMap<PoolName, Revision>, Instant)| {
            report.state == ProxyState::Runs && *versions != report.pools
        };
        if self.restarts.get(&address).is_some_and(has_restarted) {
            self.restarts.remove(&address);
        }
        let known = Known {
            node: owner,
            report,
            heard_at,
            behind_since,
        };
        self.proxies.insert(address, known);
    }

    /// What a node does not know yet.
    pub fn news(&mut self, node: NodeId, state: &State, now: Instant) -> ProxyNews {
        // Every node has to know that a proxy runs a later ring than a backup has.
        let restored = state.pools().filter(|pool| state.is_from_backup(pool));
        let split = state.splits().map(|(pool, ..)| pool).chain(restored);
        let split: BTreeSet<&PoolName> = split.map(|pool| &pool.name).collect();
        let is_wanted = |known: &&Known| {
            let is_split = !split.is_empty() && may_use(&known.report, &split);
            let silent_ms = known.silent_ms(now);
            silent_ms.is_some_and(|ms| is_split || ms >= HANDED_OVER_MS)
        };
        let silent = self.proxies.values().filter(is_wanted);
        let row = |known: &Known| SeenProxy {
            // Nodes save what has changed, and numbers of requests always have.
            report: ProxyReport {
                requests: BTreeMap::new(),
                ..known.report.clone()
            },
            age_ms: now.since(known.heard_at),
            by: Some(known.node),
        };
        ProxyNews {
            silent: silent.take(HANDED_OVER_MAX).map(row).collect(),
            superseded: self.superseded.remove(&node).unwrap_or_default(),
        }
    }

    /// An operator knows that a proxy is gone for good. Returns whether it was known; its next report makes it known again.
    pub fn forget(&mut self, address: &str, now: Instant) -> bool {
        let is_known = self
            .proxies
            .get(address)
            .is_some_and(|known| known.silent_ms(now).is_some());
        if is_known && let Some(known) = self.proxies.remove(address) {
            self.restarts.remove(address);
            self.forgotten.insert(address.to_owned(), now);
            self.superseded
                .entry(known.node)
                .or_default()
                .insert(address.to_owned());
        }
        is_known
    }

    /// The proxies that use one of these pools and whose agents are silent, and for how long. They would not follow a primary
    /// that moves.
    pub fn silent(&self, pools: &BTreeSet<&PoolName>, now: Instant) -> BTreeMap<String, Age> {
        let proxies = self.proxies.iter().filter(|(_, known)| may_use(&known.report, pools));
        let silent = proxies.filter_map(|(address, known)| Some((address.clone(), known.silent_ms(now)?)));
        silent.filter(|(_, ms)| *ms >= SILENT_MS).collect()
    }

    /// Whether an agent may restart its proxy now. One that sends requests to an address that is no longer the primary's
    /// never waits.
    pub fn may_restart(&mut self, report: &ProxyReport, state: &State, now: Instant) -> bool {
        let mut pools = report.pools.iter();
        if pools.any(|(name, version)| newer(state, name, *version).is_some_and(|pool| *version < pool.moved)) {
            return true;
        }
        self.restarts.retain(|_, (_, until)| now < *until);
        if self.restarts.contains_key(&report.address) {
            return true;
        }
        let agents = self.proxies.values().filter(|known| !known.is_old());
        let at_once = (agents.count() / PROXIES_PER_RESTART).max(1);
        if now.since(self.since) < RESTART_MS || self.restarts.len() >= at_once {
            return false;
        }
        let restart = (report.pools.clone(), now.plus(RESTART_MS));
        self.restarts.insert(report.address.clone(), restart);
        true
    }

    /// The proxies that use one of these pools, and whether each has followed the last moves of primaries there. Of an old
    /// proxy only its connections tell: `None`.
    pub fn followers(&self, pools: &BTreeSet<&PoolName>, state: &State, now: Instant) -> Vec<(String, Option<bool>)> {
        let follower = |(address, known): (&String, &Known)| {
            let (report, mut uses) = (&known.report, false);
            if known.is_gone(now) || report.state == ProxyState::Fails {
                // It sends no requests.
                return None;
            }
            let mut follows = true;
            for (name, version) in report.pools.iter().filter(|(name, _)| pools.contains(name)) {
                uses = true;
                let moved = state.pool(name.as_str()).map_or(0, |pool| pool.moved);
                follows &= *version >= moved;
            }
            let follows = (report.state != ProxyState::Connected).then_some(follows);
            uses.then(|| (address.clone(), follows))
        };
        self.proxies.iter().filter_map(follower).collect()
    }

    /// How many proxies of these pools restart when a primary moves. `other_ports`: where it may get another port.
    pub fn restarting(&self, pools: &BTreeSet<&PoolName>, other_ports: &BTreeSet<&PoolName>) -> u64 {
        let uses = |known: &Known| {
            let restarts = known.report.restarts() && may_use(&known.report, pools);
            let has_agent = known.report.state != ProxyState::Connected;
            restarts || has_agent && !other_ports.is_empty() && may_use(&known.report, other_ports)
        };
        self.addresses(uses).count() as u64
    }

    /// The proxies that run an earlier version of a pool. An old proxy may use any pool, with a ring that nobody knows.
    pub fn behind(&self, pool: &PoolName, version: Revision) -> Vec<String> {
        let is_behind = |known: &Known| known.report.pools.get(pool).is_some_and(|runs| *runs < version);
        let behind = self.addresses(|known| !known.is_old() && is_behind(known));
        behind.chain(self.without_agent(pool)).collect()
    }

    /// The hosts of old proxies that use a pool, or may: one that names no pool follows groups by name. Their ports change with
    /// each connection.
    pub fn without_agent(&self, pool: &PoolName) -> Vec<String> {
        let pool = BTreeSet::from([pool]);
        let old = self.addresses(|known| known.is_old() && may_use(&known.report, &pool));
        let hosts: BTreeSet<String> = old.map(|address| host_of(&address)).collect();
        hosts.into_iter().collect()
    }

    /// The proxies that [outrun](ProxyReport::outruns) a pool, and do not run the ring of the file either.
    pub fn outrunning(&self, state: &State, pool: &Pool, file: &PoolConfig) -> Vec<String> {
        let outruns = |known: &Known| known.report.outruns(state, pool) && !known.report.has_ring(&pool.name, file);
        self.addresses(outruns).collect()
    }

    fn addresses(&self, are_wanted: impl Fn(&Known) -> bool) -> impl Iterator<Item = String> {
        let wanted = self.proxies.iter().filter(move |(_, known)| are_wanted(known));
        wanted.map(|(address, _)| address.clone())
    }

    /// How the processors of all proxies of a pool take a `char`; `None` if they differ, or if that of one is not known. An operator
    /// vouches for those that are ignored: by their addresses, or the hosts of old ones.
    pub fn chars(&self, pool: &PoolName, ignored: &BTreeSet<String>) -> Option<CharSign> {
        let pool = BTreeSet::from([pool]);
        let is_ignored = |known: &Known| {
            let address = &known.report.address;
            ignored.contains(address) || known.is_old() && ignored.contains(&host_of(address))
        };
        let uses = |known: &&Known| may_use(&known.report, &pool) && !is_ignored(known);
        let known = self.proxies.values().filter(uses);
        let mut all = known.map(|known| known.report.chars);
        let first = all.next()??;
        all.all(|chars| chars == Some(first)).then_some(first)
    }

    /// The proxies of a pool that move keys by themselves.
    pub fn ejecting(&self, pool: &PoolName) -> Vec<String> {
        self.addresses(|known| known.report.ejects && known.report.pools.contains_key(pool))
            .collect()
    }

    /// What the proxies of a pool can do with its list of clients. Old proxies get none.
    pub fn client_lists(&self, pool: &PoolName) -> ClientLists {
        let mut lists = ClientLists::default();
        let with_agents = self.proxies.iter().filter(|(_, known)| !known.is_old());
        for (address, known) in with_agents.filter(|(_, known)| known.report.pools.contains_key(pool)) {
            if known.report.kind != BDRP {
                lists.open.insert(address.clone());
                continue;
            }
            for other in known.report.pools.keys().filter(|other| *other != pool) {
                lists.shared.entry(other.clone()).or_insert_with(|| address.clone());
            }
        }
        lists
    }

    pub fn has_old_proxies(&self) -> bool {
        self.proxies.values().any(Known::is_old)
    }

    /// All proxies; `None` if this is not the registry of this term.
    pub fn list_in(&self, term: Term, state: &State, now: Instant) -> Option<Vec<ProxyRow>> {
        (self.term == term).then(|| self.list(None, state, now))
    }

    /// The proxies, or those of one pool.
    pub fn list(&self, pool: Option<&PoolName>, state: &State, now: Instant) -> Vec<ProxyRow> {
        let wanted = |known: &&Known| pool.is_none_or(|pool| known.report.pools.contains_key(pool));
        self.proxies
            .values()
            .filter(wanted)
            .filter(|known| !known.is_gone(now))
            .map(|known| known.row(state, now))
            .collect()
    }
}

impl Known {
    /// Whether it has no agent, and follows its groups by itself.
    fn is_old(&self) -> bool {
        self.report.state == ProxyState::Connected
    }

    /// How long its agent has not reported; `None` for an old proxy, which has none.
    fn silent_ms(&self, now: Instant) -> Option<Age> {
        (!self.is_old()).then(|| now.since(self.heard_at))
    }

    /// An old proxy whose node is silent is connected to another node by now, from another port.
    fn is_gone(&self, now: Instant) -> bool {
        self.is_old() && now.since(self.heard_at) >= GONE_MS
    }

    fn row(&self, state: &State, now: Instant) -> ProxyRow {
        let outruns = |name: &PoolName| {
            let pool = state.pool(name.as_str());
            pool.is_some_and(|pool| self.report.outruns(state, pool))
        };
        let silent_ms = now.since(self.heard_at);
        let requests = |name: &PoolName| {
            let requests = self.report.requests.get(name).copied();
            requests.filter(|_| silent_ms < SILENT_MS)
        };
        let pool = |(name, version): (&PoolName, &Revision)| RunningPool {
            name: name.clone(),
            version: *version,
            // A version that came since the last report is new.
            behind_ms: newer(state, name, *version)
                .map(|_| self.behind_since.get(name).map_or(0, |since| now.since(*since))),
            outruns: outruns(name),
            requests: requests(name),
        };
        ProxyRow {
            address: self.report.address.clone(),
            kind: self.report.kind.clone(),
            state: self.report.state,
            hangs: self.report.hangs,
            node: self.node,
            silent_ms,
            pools: self.report.pools.iter().map(pool).collect(),
        }
    }
}
