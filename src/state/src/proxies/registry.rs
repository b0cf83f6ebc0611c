//! The leader's view of all proxies, which also limits how many restart at once.
//!
//! A proxy with an agent stays registered when its node loses it, and all nodes keep those whose
//! agents are unreachable. Such a proxy keeps running with its current addresses, so a node restart
//! must not make the cluster forget it.

mod subscriptions;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use cfgserver_model::pools::{Pool, PoolConfig, PoolName};
use cfgserver_model::ring::CharSign;
use cfgserver_model::text::format_duration;
use cfgserver_model::{Address, DurationMs, Instant, NodeId, Revision, Term};
use serde::{Deserialize, Serialize};

use super::{UnroutedReason, UnroutedServer};
use crate::State;
use crate::proxies::report::state_word;
use crate::proxies::{
    AGENT_TIMEOUT_MS, FORGET_AFTER_MS, Fork, ObservedProxy, ProxyReport, ProxyState, ProxyUpdate, Subscribers,
};

/// The state of a proxy without an agent that has lost its node, and has not subscribed again.
pub const UNSUBSCRIBED_STATE: &str = "unsubscribed";
/// That state is a problem after this time, which covers the restart of a node, and BDRP's default of 10 s between two attempts to connect.
pub const RESUBSCRIBE_MS: DurationMs = 30_000;
/// How long a permission to restart lasts. A new leader grants none until those of its predecessor
/// have expired.
pub(super) const RESTART_TIMEOUT_MS: DurationMs = 30_000;
/// A node's proxy connections count as closed after this long without an update. Nodes resend their
/// lists every few seconds.
pub(super) const NODE_TIMEOUT_MS: DurationMs = 15_000;
/// One in this many proxies may restart at the same time, and always at least one.
const PROXIES_PER_RESTART: usize = 10;
/// A proxy whose agent has not reported for this long is distributed to all nodes (agents report
/// every minute). So is every proxy of a pool that is being split: its node may be partitioned away
/// with the leader, and the next leader must not forget it.
const HANDED_OVER_MS: DurationMs = 75_000;
/// Maximum number of proxies distributed to all nodes.
const HANDED_OVER_MAX: usize = 1_000;
/// Allowance for message delay: a report relayed by another node must be newer by this much to
/// replace the known one.
const DELAY_MS: DurationMs = 1_000;

/// The proxies of all nodes, as known to the leader of one term.
#[derive(Debug, Default)]
pub struct ProxyRegistry {
    term: Term,
    since: Instant,
    proxies: BTreeMap<String, RegisteredProxy>,
    /// Proxies that have permission to restart, with the versions they ran then and the
    /// permission's expiry.
    restarts: BTreeMap<String, (BTreeMap<PoolName, Revision>, Instant)>,
    /// When an operator removed each proxy. Older reports of it are ignored.
    forgotten: BTreeMap<String, Instant>,
    /// Per node, the proxies that it must drop from its reports.
    superseded: BTreeMap<NodeId, BTreeSet<String>>,
    /// The nodes that have sent their lists.
    reporting: BTreeSet<NodeId>,
    /// The subscribers that leaders have announced to this node. Kept across terms.
    announced: Subscribers,
    /// The subscribers that their nodes had before a silence or before this term, and that have not been seen since.
    missing: Subscribers,
    /// When those were last listed, by host. The default is the start of the term.
    missing_since: BTreeMap<String, Instant>,
}

/// Why a proxy may miss a switch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProxySilence {
    Refused,
    Unreported(DurationMs),
    Unsubscribed(DurationMs),
}

impl fmt::Display for ProxySilence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Refused => f.write_str("the nodes refuse its agent's reports"),
            Self::Unreported(ms) => write!(f, "its agent has not reported for {}", format_duration(ms)),
            Self::Unsubscribed(ms) => write!(f, "BDRP has been subscribed to no node for {}", format_duration(ms)),
        }
    }
}

/// How well the proxies of a pool can enforce its client allowlist.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AllowlistSupport {
    /// The proxies that have no allowlist and serve every client.
    pub unenforced: BTreeSet<String>,
    /// Other pools served by the same BDRP processes, each with one such proxy. A process has only
    /// one allowlist.
    pub shared: BTreeMap<PoolName, String>,
}

#[derive(Debug)]
struct RegisteredProxy {
    node: NodeId,
    report: ProxyReport,
    heard_at: Instant,
    /// Per pool, since when the proxy has run an outdated version.
    behind_since: BTreeMap<PoolName, Instant>,
}

/// A proxy in the reply to `CFG PROXIES`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProxyRow {
    /// The address from the proxy's report.
    pub address: String,
    /// The proxy program, such as `nutcracker`.
    pub kind: String,
    /// The state from the proxy's report.
    pub state: ProxyState,
    /// Whether the proxy is running but does not reply to its clients.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub hangs: bool,
    /// Whether the proxy's agent may not report.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub refused: bool,
    /// Whether this is a running BDRP, and no node has a subscription from its host.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unsubscribed: bool,
    pub node: NodeId,
    /// Time since the proxy's agent last reported.
    pub silent_ms: DurationMs,
    pub pools: Vec<RunningPool>,
    /// The replicas that the proxy's read pools use.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub reads: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unrouted: Vec<UnroutedRow>,
}

/// A server that a proxy's agent does not route, and the consequence.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct UnroutedRow {
    /// `pool/server`.
    pub server: String,
    pub address: String,
    /// The name of an [`UnroutedReason`].
    pub why: String,
    /// The group that has an instance at the address; empty if none has.
    pub group: String,
    /// Whether the server's requests fail now.
    pub fails: bool,
}

impl UnroutedRow {
    fn new(server: &UnroutedServer, state: &State) -> Self {
        let address = server.address.parse::<Address>().ok();
        let member = address.and_then(|address| Some((state.group_at(address)?, address)));
        // A replica that never was the primary is in the proxy's file on purpose, for reads.
        let is_demoted = member
            .is_some_and(|(group, address)| group.primary != address && group.switches_from(address).next().is_some());
        Self {
            server: server.server.clone(),
            address: server.address.clone(),
            why: server.why.word().to_owned(),
            group: member.map(|(group, _)| group.name.to_string()).unwrap_or_default(),
            fails: server.why != UnroutedReason::NoGroup || is_demoted,
        }
    }
}

/// The version of one pool that a proxy runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunningPool {
    pub name: PoolName,
    /// The version that the proxy runs; 0 for a Sentinel-aware proxy, which tracks its groups
    /// itself.
    pub version: Revision,
    /// How long a newer version has existed; `None` if the proxy is up to date.
    pub behind_ms: Option<DurationMs>,
    /// Whether the proxy runs a newer ring than the backup that the cluster was restored from
    /// ([`ProxyReport::is_ahead_of_backup`]).
    #[serde(default)]
    pub outruns: bool,
    /// The requests per second that the proxy sends to the servers of the pool, as its agent reported lately.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requests: Option<u64>,
}

impl ProxyRow {
    /// Returns the label for the proxy's state in listings.
    pub fn state_label(&self) -> &'static str {
        if self.unsubscribed && self.state == ProxyState::Connected {
            return UNSUBSCRIBED_STATE;
        }
        state_word(self.state, self.hangs, self.refused)
    }
}

impl RunningPool {
    /// Returns `behind_ms` as a number for replies: 0 if up to date, otherwise at least 1.
    pub fn reported_behind_ms(&self) -> DurationMs {
        self.behind_ms.map_or(0, |ms| ms.max(1))
    }
}

/// Returns the pool if `version` is an outdated version of it.
fn newer<'a>(state: &'a State, name: &PoolName, version: Revision) -> Option<&'a Pool> {
    let pool = state.pool(name.as_str())?;
    (version > 0 && version < pool.version).then_some(pool)
}

/// Whether a proxy may send requests to one of these pools. A proxy without pools tracks groups by
/// name, so it may use any.
fn may_use(report: &ProxyReport, pools: &BTreeSet<&PoolName>) -> bool {
    report.pools.is_empty() || report.pools.keys().any(|pool| pools.contains(pool))
}

impl ProxyRegistry {
    /// Returns the registry for this term, clearing it first if the term has changed.
    pub fn for_term(&mut self, term: Term, now: Instant) -> &mut Self {
        if self.term != term {
            *self = Self {
                term,
                since: now,
                missing: self.announced.clone(),
                announced: std::mem::take(&mut self.announced),
                ..Self::default()
            };
        }
        self
    }

    /// Merges a node's list of proxies. If several nodes know a proxy, the latest report wins.
    /// Sentinel-aware proxies that the node no longer lists have disconnected.
    pub fn merge(&mut self, node: NodeId, seen: Vec<ObservedProxy>, state: &State, now: Instant) {
        self.note_missing(node, now);
        self.proxies.retain(|_, known| {
            !(known.lasts_while_listed() && known.node == node) && now.since(known.heard_at) < FORGET_AFTER_MS
        });
        self.reporting.insert(node);
        self.forgotten.retain(|_, at| now.since(*at) < FORGET_AFTER_MS);
        for proxy in seen {
            self.take_one(node, proxy, state, now);
        }
        self.drop_returned(node, now);
    }

    fn take_one(&mut self, node: NodeId, seen: ObservedProxy, state: &State, now: Instant) {
        let ObservedProxy { report, age_ms, by } = seen;
        let (owner, heard_at) = (by.unwrap_or(node), now.minus(age_ms));
        let address = report.address.clone();
        let before = self.proxies.get(&address);
        // Anyone can send a report that is refused, so it never replaces one that was accepted.
        if report.refused && before.is_some_and(|known| !known.report.refused) {
            return;
        }
        let is_older = match before {
            Some(known) if known.report.refused => false,
            _ if self.forgotten.get(&address).is_some_and(|at| heard_at <= *at) => true,
            None => false,
            // A node's report about its own proxy always replaces its previous one, however long it was in transit.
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
        let behind = report.pools.iter().filter(|(name, version)| newer(state, name, **version).is_some());
        let since = |name: &PoolName| behind_before.and_then(|before| before.get(name)).copied().unwrap_or(now);
        let behind_since = behind.map(|(name, _)| (name.clone(), since(name))).collect::<BTreeMap<_, _>>();
        let has_restarted = |(versions, _): &(BTreeMap<PoolName, Revision>, Instant)| {
            let has_waited = before.is_some_and(|known| known.report.state == ProxyState::Waits);
            report.state == ProxyState::Runs && (has_waited || *versions != report.pools)
        };
        if self.restarts.get(&address).is_some_and(has_restarted) {
            self.restarts.remove(&address);
        }
        let known = RegisteredProxy { node: owner, report, heard_at, behind_since };
        self.proxies.insert(address, known);
    }

    /// Returns the update for `node`: the proxies that all nodes must remember, and those that it
    /// must drop.
    pub fn take_update(&mut self, node: NodeId, state: &State, now: Instant) -> ProxyUpdate {
        // Include restored pools: every node must know that a proxy may run a newer ring than the backup's.
        let restored = state.pools().filter(|pool| state.is_from_backup(pool));
        let split = state.reshaped_pools().chain(restored);
        let split: BTreeSet<&PoolName> = split.map(|pool| &pool.name).collect();
        let is_wanted = |known: &&RegisteredProxy| {
            let is_split = !split.is_empty() && may_use(&known.report, &split);
            let silent_ms = known.silent_ms(now);
            !known.report.refused && silent_ms.is_some_and(|ms| is_split || ms >= HANDED_OVER_MS)
        };
        let silent = self.proxies.values().filter(is_wanted);
        let row = |known: &RegisteredProxy| ObservedProxy {
            // Omit the request counts: they always change, and nodes save every changed report to disk.
            report: ProxyReport { requests: BTreeMap::new(), ..known.report.clone() },
            age_ms: now.since(known.heard_at),
            by: Some(known.node),
        };
        ProxyUpdate {
            silent: silent.take(HANDED_OVER_MAX).map(row).collect(),
            superseded: self.superseded.remove(&node).unwrap_or_default(),
            subscribers: self.subscribers(now),
        }
    }

    /// Removes a proxy that an operator declares gone for good. Returns whether it was known. Its
    /// next report registers it again. A subscriber of a node that no longer reports is named by its host.
    pub fn forget(&mut self, address: &str, now: Instant) -> bool {
        let was_subscriber = self.forget_subscribers(address, now);
        let is_known = self.proxies.get(address).is_some_and(|known| known.silent_ms(now).is_some());
        if is_known && let Some(known) = self.proxies.remove(address) {
            self.restarts.remove(address);
            self.forgotten.insert(address.to_owned(), now);
            self.superseded.entry(known.node).or_default().insert(address.to_owned());
        }
        is_known || was_subscriber
    }

    /// Returns the proxies that may use these pools, and may miss a switch.
    pub fn unreachable(&self, pools: &BTreeSet<&PoolName>, now: Instant) -> BTreeMap<String, ProxySilence> {
        let silent =
            self.proxies.iter().filter(|(_, known)| may_use(&known.report, pools) && !known.is_gone(now)).filter_map(
                |(address, known)| match known.silent_ms(now)? {
                    ms if ms >= AGENT_TIMEOUT_MS => Some((address.clone(), ProxySilence::Unreported(ms))),
                    _ if known.report.refused => Some((address.clone(), ProxySilence::Refused)),
                    _ => None,
                },
            );
        let deaf =
            self.deaf_proxies(now).into_iter().map(|row| (row.address, ProxySilence::Unsubscribed(row.silent_ms)));
        silent.chain(deaf).collect()
    }

    /// Returns the running proxies that read from a replica, each with whether it can read from the primary instead.
    pub fn readers(&self, replica: Address) -> BTreeMap<String, bool> {
        let replica = replica.to_string();
        let running = self.proxies.iter().filter(|(_, known)| known.report.state != ProxyState::Fails);
        running
            .filter_map(|(address, known)| Some((address.clone(), *known.report.routing.reads.get(&replica)?)))
            .collect()
    }

    /// Returns the proxies that would stay with a primary if it moved, each with the server that tracks no group.
    pub fn pinned_to(&self, primary: Address) -> BTreeMap<String, String> {
        let primary = primary.to_string();
        let is_pinned = |one: &&UnroutedServer| one.why == UnroutedReason::NoGroup && one.address == primary;
        let pinned = |(address, known): (&String, &RegisteredProxy)| {
            let server = known.report.routing.unrouted.iter().find(is_pinned)?;
            Some((address.clone(), server.server.clone()))
        };
        self.proxies.iter().filter_map(pinned).collect()
    }

    /// Returns a proxy that logs in to a group with a password that has this fingerprint.
    pub fn using_password(&self, group: &str, fingerprint: &str) -> Option<&str> {
        let uses = |known: &RegisteredProxy| {
            known.report.routing.logins.get(fingerprint).is_some_and(|groups| groups.contains(group))
        };
        self.proxies.iter().find(|(_, known)| uses(known)).map(|(address, _)| address.as_str())
    }

    /// Whether an agent may restart its proxy now; if so, a restart slot is reserved. A proxy that
    /// still routes to a former primary never waits and needs no slot.
    pub fn may_restart(&mut self, report: &ProxyReport, state: &State, now: Instant) -> bool {
        let mut pools = report.pools.iter();
        if pools.any(|(name, version)| newer(state, name, *version).is_some_and(|pool| *version < pool.moved)) {
            return true;
        }
        self.restarts.retain(|_, (_, until)| now < *until);
        if self.restarts.contains_key(&report.address) {
            return true;
        }
        let agents = self.proxies.values().filter(|known| !known.is_sentinel_aware());
        let at_once = (agents.count() / PROXIES_PER_RESTART).max(1);
        if now.since(self.since) < RESTART_TIMEOUT_MS || self.restarts.len() >= at_once {
            return false;
        }
        let restart = (report.pools.clone(), now.plus(RESTART_TIMEOUT_MS));
        self.restarts.insert(report.address.clone(), restart);
        true
    }

    /// Returns the proxies of these pools, and whether each has picked up the latest switches.
    /// `None` for a Sentinel-aware proxy, for which only its connections can show that.
    pub fn switch_status(
        &self,
        pools: &BTreeSet<&PoolName>,
        state: &State,
        now: Instant,
    ) -> Vec<(String, Option<bool>)> {
        let follower = |(address, known): (&String, &RegisteredProxy)| {
            let (report, mut uses) = (&known.report, false);
            if known.is_gone(now) || report.state == ProxyState::Fails {
                // Skip a stopped proxy: it cannot write to the old primary.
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

    /// Counts the proxies of these pools that restart when a primary moves. `other_ports` are the
    /// pools in which the primary's port may change.
    pub fn restarting(&self, pools: &BTreeSet<&PoolName>, other_ports: &BTreeSet<&PoolName>) -> u64 {
        let uses = |known: &RegisteredProxy| {
            let restarts = known.report.restarts() && may_use(&known.report, pools);
            restarts || known.report.named && !other_ports.is_empty() && may_use(&known.report, other_ports)
        };
        self.addresses(uses).count() as u64
    }

    /// Returns the proxies that run a pool version before `version`, or an unknown ring.
    pub fn outdated(
        &self,
        pool: &PoolName,
        version: Revision,
        ignored: &BTreeSet<String>,
        now: Instant,
    ) -> Vec<String> {
        let is_behind = |known: &RegisteredProxy| known.report.pools.get(pool).is_some_and(|runs| *runs < version);
        let behind = self.addresses(|known| !known.is_sentinel_aware() && is_behind(known));
        behind.chain(self.without_agent(pool, now).into_keys()).filter(|proxy| !ignored.contains(proxy)).collect()
    }

    /// Returns the proxies that are [ahead of the restored pool](ProxyReport::is_ahead_of_backup) and do not
    /// run the fleet file's ring either.
    pub fn ahead_of_backup(&self, state: &State, pool: &Pool, file: &PoolConfig) -> Vec<String> {
        let outruns = |known: &RegisteredProxy| {
            known.report.is_ahead_of_backup(state, pool) && !known.report.has_ring(&pool.name, file)
        };
        self.addresses(outruns).collect()
    }

    fn addresses(&self, are_wanted: impl Fn(&RegisteredProxy) -> bool) -> impl Iterator<Item = String> {
        let wanted = self.proxies.iter().filter(move |(_, known)| are_wanted(known));
        wanted.map(|(address, _)| address.clone())
    }

    /// Returns the signedness of `char` on all proxies of a pool; `None` if they differ or one is
    /// unknown. `ignored` lists the addresses of proxies that an operator vouches for.
    pub fn char_sign(&self, pool: &PoolName, ignored: &BTreeSet<String>, now: Instant) -> Option<CharSign> {
        let (pool, matched) = (BTreeSet::from([pool]), self.subscriptions_of_agents(now));
        let is_ignored = |known: &RegisteredProxy| {
            let address = &known.report.address;
            ignored.contains(address) || ignored.contains(&known.name()) || matched.contains(address.as_str())
        };
        let uses = |known: &&RegisteredProxy| may_use(&known.report, &pool) && !is_ignored(known);
        let known = self.proxies.values().filter(uses);
        let mut all = known.map(|known| known.report.chars);
        let first = all.next()??;
        all.all(|chars| chars == Some(first)).then_some(first)
    }

    /// Returns the proxies of a pool that remap keys on their own (`auto_eject_hosts`).
    pub fn ejecting(&self, pool: &PoolName) -> Vec<String> {
        self.addresses(|known| known.report.ejects && known.report.pools.contains_key(pool)).collect()
    }

    /// Returns how well a pool's proxies can enforce its client allowlist. Sentinel-aware proxies
    /// get no list and are skipped.
    pub fn allowlist_support(&self, pool: &PoolName) -> AllowlistSupport {
        let mut lists = AllowlistSupport::default();
        let with_agents = self.proxies.iter().filter(|(_, known)| !known.is_sentinel_aware());
        for (address, known) in with_agents.filter(|(_, known)| known.report.pools.contains_key(pool)) {
            if known.fork() != Some(Fork::Bdrp) {
                lists.unenforced.insert(address.clone());
                continue;
            }
            for other in known.report.pools.keys().filter(|other| *other != pool) {
                lists.shared.entry(other.clone()).or_insert_with(|| address.clone());
            }
        }
        lists
    }

    /// Lists all proxies. `None` if the registry belongs to another term.
    pub fn list_in(&self, term: Term, state: &State, now: Instant) -> Option<Vec<ProxyRow>> {
        (self.term == term).then(|| self.list(None, state, now))
    }

    /// Lists all proxies, or those of one pool. A subscriber with an agent has only the agent's row.
    pub fn list(&self, pool: Option<&PoolName>, state: &State, now: Instant) -> Vec<ProxyRow> {
        let wanted = |known: &&RegisteredProxy| pool.is_none_or(|pool| known.report.pools.contains_key(pool));
        let matched = self.subscriptions_of_agents(now);
        let subscribed = self.hosts_of_subscribed_bdrp(now);
        let deaf = if pool.is_none() { self.deaf_proxies(now) } else { Vec::new() };
        self.proxies
            .values()
            .filter(wanted)
            .filter(|known| !known.is_gone(now) && !matched.contains(known.report.address.as_str()))
            .map(|known| ProxyRow { unsubscribed: known.lacks_subscription(&subscribed), ..known.row(state, now) })
            .chain(deaf)
            .collect()
    }
}

impl RegisteredProxy {
    /// Whether this entry is a subscription, and not an agent's report.
    fn is_sentinel_aware(&self) -> bool {
        self.report.state == ProxyState::Connected
    }

    /// Returns the time since the agent's last report; `None` for a Sentinel-aware proxy, which has
    /// no agent.
    fn silent_ms(&self, now: Instant) -> Option<DurationMs> {
        (!self.is_sentinel_aware()).then(|| now.since(self.heard_at))
    }

    /// Whether the proxy is known only while its node lists it.
    fn lasts_while_listed(&self) -> bool {
        self.is_sentinel_aware() || self.report.refused
    }

    /// Whether this is such a proxy, and its node stopped reporting. By now it is connected to another node.
    fn is_gone(&self, now: Instant) -> bool {
        self.lasts_while_listed() && now.since(self.heard_at) >= NODE_TIMEOUT_MS
    }

    fn row(&self, state: &State, now: Instant) -> ProxyRow {
        let outruns = |name: &PoolName| {
            let pool = state.pool(name.as_str());
            pool.is_some_and(|pool| self.report.is_ahead_of_backup(state, pool))
        };
        let silent_ms = now.since(self.heard_at);
        let requests = |name: &PoolName| {
            let requests = self.report.requests.get(name).copied();
            requests.filter(|_| silent_ms < AGENT_TIMEOUT_MS)
        };
        let pool = |(name, version): (&PoolName, &Revision)| RunningPool {
            name: name.clone(),
            version: *version,
            // A version published since the proxy's last report has no `behind_since` yet: count it as 0 ms.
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
            refused: self.report.refused,
            unsubscribed: false,
            node: self.node,
            silent_ms,
            pools: self.report.pools.iter().map(pool).collect(),
            reads: self.report.routing.reads.keys().cloned().collect(),
            unrouted: Vec::from_iter(self.report.routing.unrouted.iter().map(|one| UnroutedRow::new(one, state))),
        }
    }
}
