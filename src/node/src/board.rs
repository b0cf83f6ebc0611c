//! The board: in-memory state shared by the services of a node.
//!
//! ```text
//! written by                       | field          | read by
//! ---------------------------------+----------------+------------------------------------
//! events: applied states           | state          | server, probe, leader, script_runner
//! probe: observations              | sightings      | server, leader (via dirty groups)
//! status: Raft and the peers       | status         | server
//! server: SENTINEL CONFIG SET      | settings       | probe, leader, script_runner
//! script_runner: its queue         | scripts        | server
//! server: proxies and their agents | proxies        | proxies, for reports to the leader
//! server: self-check problems      | complaints     | status
//! server: samples, the last map    | loads, map     | server
//! leader: on every node            | redis_clusters | server, witness
//! leader: all proxies, settings    | registry,      | server, for metrics
//!                                  | redis_settings |
//! ```
//!
//! Reads are frequent and never wait: most take a pointer to an immutable value. The board makes no
//! decisions and holds no queues whose entries must not be lost.

mod lists;
mod receptions;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, OnceLock};

use arc_swap::ArcSwap;
use cfgserver_api::status::{KnownMap, Loads};
use cfgserver_api::view::{self, Knowledge, LeaderView, SwitchCounts};
pub use cfgserver_failover::probing::Change;
use cfgserver_io::{lock, runtime, watch};
use cfgserver_leader::messages::NodeStatus;
use cfgserver_leader::rollout::{KnownSettings, RolloutView, SettingsReport, wanted};
use cfgserver_model::runtime_settings::{RuntimeSetting, RuntimeSettings};
use cfgserver_model::{
    Address, ClusterPicture, Complaints, Group, GroupId, InstanceLogin, Instant, Permission, Reception,
    RedisClusterName, Revision, Role, Sighting, Sightings, Times, Verdict, Work, sightings_of,
};
use cfgserver_redis_cluster::KnownClusters;
use cfgserver_state::State;
use cfgserver_state::foreign_sentinels::{Foreigners, Hello};
use cfgserver_state::keepers::Keepers;
use cfgserver_state::proxies::{KnownProxies, Registry, SeenProxy};
use cfgserver_state::scripts::Pending;
use lists::CachedLists;
use receptions::Receptions;
use tokio::sync::{Notify, broadcast};

use crate::LostWritesFolder;

/// Capacity of the channel for immediate INFO requests. On overflow the oldest are dropped, and
/// those groups get INFO at their regular interval.
const INFO_REQUESTS_MAX: usize = 4096;

/// Startup milestones of a node that client requests may have to wait for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Settled {
    /// Whether the node is ready to answer lookups.
    pub answers: bool,
    /// Whether the node has determined for every peer if it is up or down.
    pub knows_peers: bool,
}

impl Settled {
    pub fn of(status: &NodeStatus) -> Self {
        Self {
            answers: status.answers(),
            knows_peers: status.knows_peers(),
        }
    }
}

/// In-memory state shared by the services of a node: the applied replicated state, sightings, node
/// status and caches.
pub struct Board {
    state: ArcSwap<State>,
    status: ArcSwap<NodeStatus>,
    /// Problems detected on this node.
    pub complaints: Mutex<Complaints>,
    settled: watch::Sender<Settled>,
    runtime_settings: ArcSwap<RuntimeSettings>,
    scripts: ArcSwap<Vec<Pending>>,
    foreigners: Mutex<Foreigners>,
    pub lists: CachedLists,
    pub known_proxies: Arc<Mutex<KnownProxies>>,
    /// The proxies reported by all nodes. Maintained only on the leader.
    pub registry: Mutex<Registry>,
    /// The keepers that have reported. Maintained only on the leader.
    pub keepers: Mutex<Keepers>,
    /// Observed values of the managed Redis settings on each instance. Maintained only on the
    /// leader.
    pub redis_settings: Mutex<KnownSettings>,
    /// The latest topology snapshot of each Redis Cluster.
    pub redis_clusters: Mutex<KnownClusters>,
    switch_counts: Mutex<SwitchCounts>,
    loads: Mutex<Loads>,
    map: Mutex<KnownMap>,
    revision: watch::Sender<Revision>,
    // One map: a map per group would be mostly empty space, ten thousand times.
    sightings: Mutex<BTreeMap<(GroupId, Address), Sighting>>,
    receptions: Mutex<Receptions>,
    dirty: Mutex<BTreeSet<GroupId>>,
    dirty_notify: Notify,
    info_requests: broadcast::Sender<GroupId>,
    lost_writes: OnceLock<LostWritesFolder>,
}

impl Board {
    pub fn new(status: NodeStatus) -> Self {
        Self {
            state: ArcSwap::default(),
            settled: watch::Sender::new(Settled::of(&status)),
            status: ArcSwap::from_pointee(status),
            complaints: Mutex::default(),
            runtime_settings: ArcSwap::default(),
            scripts: ArcSwap::default(),
            foreigners: Mutex::default(),
            lists: CachedLists::default(),
            known_proxies: Arc::default(),
            registry: Mutex::default(),
            keepers: Mutex::default(),
            redis_settings: Mutex::default(),
            redis_clusters: Mutex::default(),
            switch_counts: Mutex::default(),
            loads: Mutex::default(),
            map: Mutex::default(),
            revision: watch::Sender::new(0),
            sightings: Mutex::default(),
            receptions: Mutex::default(),
            dirty: Mutex::default(),
            dirty_notify: Notify::new(),
            info_requests: broadcast::Sender::new(INFO_REQUESTS_MAX),
            lost_writes: OnceLock::new(),
        }
    }

    /// Returns the directory for lost writes, if this node has one.
    pub fn lost_writes(&self) -> Option<&LostWritesFolder> {
        self.lost_writes.get()
    }

    /// Sets the directory in which lost writes are saved. Only the first call has an effect.
    pub fn save_lost_writes(&self, folder: LostWritesFolder) {
        _ = self.lost_writes.set(folder);
    }

    /// Returns the latest replicated state that this node has applied.
    pub fn state(&self) -> Arc<State> {
        self.state.load_full()
    }

    /// Replaces the state and notifies the receivers of [`Board::watch_revision`].
    pub fn publish_state(&self, state: Arc<State>) {
        let revision = state.revision();
        self.state.store(state);
        self.revision.send_replace(revision);
    }

    pub fn watch_revision(&self) -> watch::Receiver<Revision> {
        self.revision.subscribe()
    }

    pub fn status(&self) -> Arc<NodeStatus> {
        self.status.load_full()
    }

    /// Replaces the node status, and notifies the receivers of [`Board::watch_settled`] if startup
    /// progress changed.
    pub fn set_status(&self, status: NodeStatus) {
        let settled = Settled::of(&status);
        self.status.store(Arc::new(status));
        self.settled
            .send_if_modified(|before| std::mem::replace(before, settled) != settled);
    }

    /// Subscribes to startup progress. Deferred requests should be retried when it changes.
    pub fn watch_settled(&self) -> watch::Receiver<Settled> {
        self.settled.subscribe()
    }

    pub fn runtime_settings(&self) -> Arc<RuntimeSettings> {
        self.runtime_settings.load_full()
    }

    pub fn set_runtime_settings(&self, runtime_settings: RuntimeSettings) {
        self.runtime_settings.store(Arc::new(runtime_settings));
    }

    /// Atomically applies changes to the node's runtime settings (`SENTINEL CONFIG SET`).
    pub fn configure(&self, changes: &[RuntimeSetting]) {
        self.runtime_settings.rcu(|runtime_settings| {
            let mut runtime_settings = runtime_settings.as_ref().clone();
            changes.iter().for_each(|setting| runtime_settings.set(*setting));
            runtime_settings
        });
    }

    /// Returns the queued and running scripts, as last published by the script runner.
    pub fn scripts(&self) -> Arc<Vec<Pending>> {
        self.scripts.load_full()
    }

    pub fn set_scripts(&self, scripts: Vec<Pending>) {
        self.scripts.store(Arc::new(scripts));
    }

    /// Records the hello message of a foreign Sentinel. Returns whether that Sentinel is new.
    pub fn note_hello(&self, hello: Hello, now: Instant) -> bool {
        let (state, runtime_settings) = (self.state(), self.runtime_settings());
        let is_new = lock(&self.foreigners).note(hello, &state, &runtime_settings, now);
        if is_new {
            self.lists.verdict_changed();
        }
        is_new
    }

    /// Returns this node's current sightings of a group's members.
    pub fn sightings(&self, group: GroupId) -> BTreeMap<Address, Sighting> {
        let sightings = lock(&self.sightings);
        let from_here = sightings.range((group, Address::MIN)..);
        let ours = from_here.take_while(|((id, _), _)| *id == group);
        ours.map(|((_, address), sighting)| (*address, sighting.clone()))
            .collect()
    }

    /// Replaces the sighting of an instance. [`Change::News`] marks the group dirty.
    pub fn put_sighting(&self, group: GroupId, address: Address, sighting: Sighting, change: Change) {
        let judged = judgement(&sighting);
        let before = lock(&self.sightings).insert((group, address), sighting);
        if before.as_ref().map(judgement) != Some(judged) {
            self.lists.verdict_changed();
        }
        if change == Change::News {
            self.mark_dirty(group);
        }
    }

    /// Removes the sighting of an instance that is no longer probed.
    pub fn drop_sighting(&self, group: GroupId, address: Address) {
        lock(&self.sightings).remove(&(group, address));
        self.lists.verdict_changed();
    }

    /// Records the result of an instance's access check with the given credentials: the commands it
    /// denies to this node, and its ACL users.
    pub fn put_reception(&self, group: GroupId, login: InstanceLogin, reception: Reception) {
        if lock(&self.receptions).put(group, login, reception) {
            self.permissions_changed(group);
        }
    }

    /// Removes the recorded access check (denied commands and ACL users) of an instance.
    pub fn forget_reception(&self, group: GroupId, address: Address) {
        if lock(&self.receptions).forget(group, address) {
            self.permissions_changed(group);
        }
    }

    fn permissions_changed(&self, group: GroupId) {
        self.lists.verdict_changed();
        self.mark_dirty(group);
    }

    /// Marks a group as needing to be replanned, and wakes the leader service.
    pub fn mark_dirty(&self, group: GroupId) {
        if lock(&self.dirty).insert(group) {
            self.dirty_notify.notify_one();
        }
    }

    /// Returns and clears the set of groups that need to be replanned.
    pub fn take_dirty(&self) -> BTreeSet<GroupId> {
        std::mem::take(&mut *lock(&self.dirty))
    }

    /// Resolves when a group was marked dirty since the last call. Only the leader service may wait for it.
    pub async fn dirty_notified(&self) {
        self.dirty_notify.notified().await;
    }

    /// Makes the probe send INFO to a group's instances immediately.
    pub fn request_info(&self, group: GroupId) {
        // An error means that there is no receiver, and so no probe.
        let _ = self.info_requests.send(group);
    }

    /// Subscribes to the groups passed to [`Board::request_info`].
    pub fn info_requests(&self) -> broadcast::Receiver<GroupId> {
        self.info_requests.subscribe()
    }
}

/// Returns the parts of a sighting whose change must invalidate the cached lists immediately.
fn judgement(sighting: &Sighting) -> (Verdict, bool, Option<Role>) {
    let role = sighting.facts.as_ref().map(|facts| facts.role);
    (sighting.verdict, sighting.locked, role)
}

impl Sightings for Board {
    fn run_all(&self, works: Vec<Work<'_>>) {
        runtime::run_all(works);
    }

    fn sighting(&self, group: GroupId, address: Address) -> Option<Sighting> {
        lock(&self.sightings).get(&(group, address)).cloned()
    }

    fn of_members(&self, group: &Group) -> BTreeMap<Address, Sighting> {
        let sightings = lock(&self.sightings);
        sightings_of(group, |address| sightings.get(&(group.id, address)).cloned())
    }

    fn of_groups(&self, groups: &[&Arc<Group>]) -> Vec<BTreeMap<Address, Sighting>> {
        let sightings = lock(&self.sightings);
        let of_members =
            |group: &&Arc<Group>| sightings_of(group, |address| sightings.get(&(group.id, address)).cloned());
        groups.iter().map(of_members).collect()
    }

    fn refused(&self, group: &Group) -> BTreeMap<Address, Vec<Permission>> {
        lock(&self.receptions).refused(group)
    }

    fn lacking_logins(&self, group: &Group) -> BTreeMap<Address, Vec<String>> {
        lock(&self.receptions).lacking_logins(group)
    }

    fn redis_cluster(&self, name: &RedisClusterName) -> Option<Arc<ClusterPicture>> {
        lock(&self.redis_clusters).picture(name)
    }

    fn foreign_sentinels(&self, group: GroupId, now: Instant) -> Vec<Address> {
        lock(&self.foreigners).of(group, &self.runtime_settings(), now)
    }
}

impl Knowledge for Board {
    fn lists(&self) -> &dyn view::Lists {
        &self.lists
    }

    fn switch_counts(&self, with: &mut dyn FnMut(&mut SwitchCounts)) {
        with(&mut lock(&self.switch_counts));
    }

    fn loads(&self, with: &mut dyn FnMut(&mut Loads)) {
        with(&mut lock(&self.loads));
    }

    fn map(&self, with: &mut dyn FnMut(&mut KnownMap, u64)) {
        with(&mut lock(&self.map), self.lists.verdicts());
    }

    fn proxies(&self, now: Instant) -> Vec<SeenProxy> {
        lock(&self.known_proxies).seen(now)
    }

    fn silent_proxies(&self, now: Instant) -> usize {
        lock(&self.known_proxies).silent(now)
    }

    fn as_leader(&self, state: &State, times: Times, now: Instant) -> Option<LeaderView> {
        let status = self.status();
        if !status.leads() {
            return None;
        }
        let proxies = lock(&self.registry).list_in(status.term, state, now)?;
        let settings = SettingsReport::new(&RolloutView {
            state,
            wanted: &|group| wanted(state, group),
            known: &lock(&self.redis_settings),
            sightings: self,
            times,
            now,
        });
        let keepers = lock(&self.keepers).list(now);
        Some(LeaderView {
            proxies,
            keepers,
            settings,
        })
    }
}
