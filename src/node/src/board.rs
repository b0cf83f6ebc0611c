//! The board: in-memory state shared by the services of a node.
//!
//! ```text
//! written by                       | field          | read by
//! ---------------------------------+----------------+------------------------------------
//! events: applied states           | state          | server, probe, leader, script_runner
//! probe: observations              | sightings      | server, leader (via dirty groups)
//! status: Raft and the peers       | status         | server
//! status: partitions               | paused         | probe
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

mod access_checks;
mod lists;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use access_checks::AccessChecks;
use arc_swap::ArcSwap;
use cfgserver_api::status::{LoadHistory, MapCache};
use cfgserver_api::view::{self, LeaderView, LocalKnowledge, SwitchCounts};
pub use cfgserver_failover::probing::SightingChange;
use cfgserver_io::{lock, runtime, watch};
use cfgserver_maintenance::rollout::{RolloutView, SettingsCache, SettingsReport, desired_settings};
use cfgserver_model::replies::ConnectionRefusal;
use cfgserver_model::runtime_settings::{RuntimeSetting, RuntimeSettings};
use cfgserver_model::{
    Address, ClockReading, Disputes, Group, GroupId, InstanceAccess, InstanceConnectInfo, InstanceKey, InstanceSetups,
    Instant, NodeWarnings, RedisClusterName, RedisClusterSnapshot, ReplyJob, RequiredCommand, Revision, Role, Sighting,
    Sightings, Verdict, sightings_of,
};
use cfgserver_protocol::{NodeStatus, PausedPrimaries};
use cfgserver_redis_cluster::ObservedClusters;
use cfgserver_state::State;
use cfgserver_state::foreign_sentinels::{ForeignSentinels, SentinelHello};
use cfgserver_state::keepers::KeeperRegistry;
use cfgserver_state::logins::{Client, LoginRecord, Visit};
use cfgserver_state::proxies::{KnownProxies, ObservedProxy, ProxyRegistry, Subscribers};
use cfgserver_state::scripts::PendingScript;
use lists::CachedLists;
use tokio::sync::{Notify, broadcast};

use crate::LostWritesFolder;
use crate::local_key::StoredLocalKey;

/// Capacity of the channel for immediate INFO requests. On overflow the oldest are dropped, and
/// those groups get INFO at their regular interval.
const INFO_REQUESTS_MAX: usize = 4096;

/// Startup milestones of a node that client requests may have to wait for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StartupProgress {
    /// Whether the node is ready to answer lookups.
    pub serves_lookups: bool,
    /// Whether the node has determined for every peer if it is up or down.
    pub knows_peers: bool,
}

impl StartupProgress {
    pub fn of(status: &NodeStatus) -> Self {
        Self { serves_lookups: status.answers(), knows_peers: status.knows_peers() }
    }
}

/// In-memory state shared by the services of a node: the applied replicated state, sightings, node
/// status and caches.
pub struct Board {
    state: ArcSwap<State>,
    status: ArcSwap<NodeStatus>,
    /// Problems detected on this node.
    pub complaints: Mutex<NodeWarnings>,
    /// Which clients have logins, while the cluster waits to be closed.
    pub(crate) logins: Mutex<LoginRecord>,
    pub(crate) awaited_logins: Mutex<Arc<Vec<Client>>>,
    settled: watch::Sender<StartupProgress>,
    paused: watch::Sender<PausedPrimaries>,
    is_release_wanted: AtomicBool,
    /// Whether the node has taken the port of `sentinel-listen`.
    pub(crate) has_sentinel_port: AtomicBool,
    runtime_settings: ArcSwap<RuntimeSettings>,
    scripts: ArcSwap<Vec<PendingScript>>,
    foreigners: Mutex<ForeignSentinels>,
    pub lists: CachedLists,
    pub known_proxies: Arc<Mutex<KnownProxies>>,
    /// The proxies reported by all nodes. Maintained only on the leader.
    pub registry: Mutex<ProxyRegistry>,
    /// The keepers that have reported. Maintained only on the leader.
    pub keepers: Mutex<KeeperRegistry>,
    /// Observed values of the managed Redis settings on each instance. Maintained only on the
    /// leader.
    pub redis_settings: Mutex<SettingsCache>,
    /// The latest topology snapshot of each Redis Cluster.
    pub redis_clusters: Mutex<ObservedClusters>,
    switch_counts: Mutex<SwitchCounts>,
    loads: Mutex<LoadHistory>,
    map: Mutex<MapCache>,
    revision: watch::Sender<Revision>,
    // Use one map for all groups: ten thousand small maps would be mostly unused capacity.
    sightings: Mutex<BTreeMap<(GroupId, Address), Sighting>>,
    receptions: Mutex<AccessChecks>,
    disputes: ArcSwap<Disputes>,
    dirty: Mutex<BTreeSet<GroupId>>,
    dirty_notify: Notify,
    info_requests: broadcast::Sender<GroupId>,
    lost_writes: OnceLock<LostWritesFolder>,
    pub(crate) local_key: OnceLock<StoredLocalKey>,
}

impl Board {
    pub fn new(status: NodeStatus) -> Self {
        Self {
            state: ArcSwap::default(),
            settled: watch::Sender::new(StartupProgress::of(&status)),
            status: ArcSwap::from_pointee(status),
            paused: watch::Sender::new(Arc::default()),
            is_release_wanted: AtomicBool::new(false),
            has_sentinel_port: AtomicBool::new(false),
            complaints: Mutex::default(),
            logins: Mutex::default(),
            awaited_logins: Mutex::default(),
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
            disputes: ArcSwap::default(),
            dirty: Mutex::default(),
            dirty_notify: Notify::new(),
            info_requests: broadcast::Sender::new(INFO_REQUESTS_MAX),
            lost_writes: OnceLock::new(),
            local_key: OnceLock::new(),
        }
    }

    /// Returns the directory for lost writes, if this node has one.
    pub fn lost_writes(&self) -> Option<&LostWritesFolder> {
        self.lost_writes.get()
    }

    /// Sets the directory in which lost writes are saved. Only the first call has an effect.
    pub fn set_lost_writes_dir(&self, folder: LostWritesFolder) {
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

    /// Replaces the node status, and notifies the receivers of [`Board::watch_startup_progress`] if startup
    /// progress changed.
    pub fn set_status(&self, status: NodeStatus) {
        let settled = StartupProgress::of(&status);
        self.status.store(Arc::new(status));
        self.settled.send_if_modified(|before| std::mem::replace(before, settled) != settled);
    }

    /// Subscribes to startup progress. Deferred requests should be retried when it changes.
    pub fn watch_startup_progress(&self) -> watch::Receiver<StartupProgress> {
        self.settled.subscribe()
    }

    pub(crate) fn paused_primaries(&self) -> PausedPrimaries {
        self.paused.borrow().clone()
    }

    pub(crate) fn set_paused_primaries(&self, paused: PausedPrimaries) {
        self.paused.send_replace(paused);
    }

    pub(crate) fn watch_paused_primaries(&self) -> watch::Receiver<PausedPrimaries> {
        self.paused.subscribe()
    }

    /// Passes on an operator's word that the silent nodes are down.
    pub(crate) fn request_release(&self) {
        self.is_release_wanted.store(true, Ordering::Relaxed);
    }

    pub(crate) fn take_release(&self) -> bool {
        self.is_release_wanted.swap(false, Ordering::Relaxed)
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
    pub fn scripts(&self) -> Arc<Vec<PendingScript>> {
        self.scripts.load_full()
    }

    pub fn set_scripts(&self, scripts: Vec<PendingScript>) {
        self.scripts.store(Arc::new(scripts));
    }

    /// Records that the last foreign Sentinel has left a group.
    pub fn note_sentinels_left(&self, group: GroupId) {
        lock(&self.foreigners).mark_left(group);
        self.lists.invalidate();
    }

    /// Records the hello message of a foreign Sentinel. Returns whether that Sentinel is new.
    pub fn note_hello(&self, hello: SentinelHello, now: Instant) -> bool {
        let (state, runtime_settings) = (self.state(), self.runtime_settings());
        let is_new = lock(&self.foreigners).record(hello, &state, &runtime_settings, now);
        if is_new {
            self.lists.invalidate();
        }
        is_new
    }

    /// Returns this node's current sightings of a group's members.
    pub fn sightings(&self, group: GroupId) -> BTreeMap<Address, Sighting> {
        let sightings = lock(&self.sightings);
        let from_here = sightings.range((group, Address::MIN)..);
        let ours = from_here.take_while(|((id, _), _)| *id == group);
        ours.map(|((_, address), sighting)| (*address, sighting.clone())).collect()
    }

    /// Replaces the sighting of an instance. [`SightingChange::Significant`] marks the group dirty.
    pub fn put_sighting(&self, group: GroupId, address: Address, mut sighting: Sighting, change: SightingChange) {
        let judged = judgement(&sighting);
        // Most sightings only have the time of another reply, and the lookups below would double their cost.
        if change != SightingChange::Significant
            && let Some(known) = lock(&self.sightings).get_mut(&(group, address))
            && known.last_info_at == sighting.last_info_at
            && judgement(known) == judged
        {
            *known =
                Sighting { denies_config: known.denies_config, delays_full_sync: known.delays_full_sync, ..sighting };
            return;
        }
        sighting.denies_config = self.denies_config(group, address);
        sighting.delays_full_sync = self.delays_full_sync(group, address);
        let before = lock(&self.sightings).insert((group, address), sighting);
        if before.as_ref().map(judgement) != Some(judged) {
            self.lists.invalidate();
        }
        if change == SightingChange::Significant {
            self.mark_dirty(group);
        }
    }

    /// Removes the sighting of an instance that is no longer probed.
    pub fn drop_sighting(&self, group: GroupId, address: Address) {
        lock(&self.sightings).remove(&(group, address));
        self.lists.invalidate();
    }

    /// Records the result of an instance's access check with the given credentials: the commands it
    /// denies to this node, and its ACL users.
    pub fn put_access_check(&self, group: GroupId, login: InstanceConnectInfo, reception: InstanceAccess) {
        let address = login.address;
        if lock(&self.receptions).put(group, login, reception) {
            self.permissions_changed(group, address);
        }
    }

    /// Records why an instance has turned an access check away, or that this is no longer known.
    pub fn put_refusal(&self, group: GroupId, address: Address, refusal: Option<ConnectionRefusal>) {
        lock(&self.receptions).put_refusal(group, address, refusal);
    }

    /// Removes the recorded access check (denied commands and ACL users) of an instance.
    pub fn forget_access_check(&self, group: GroupId, address: Address) {
        if lock(&self.receptions).forget(group, address) {
            self.permissions_changed(group, address);
        }
    }

    /// Whether the last access check of an instance found denied what `confirming-replicas` needs.
    pub fn denies_config(&self, group: GroupId, address: Address) -> bool {
        lock(&self.receptions).denies_config(group, address)
    }

    fn delays_full_sync(&self, group: GroupId, address: Address) -> bool {
        self.state().group(group).is_some_and(|group| lock(&self.receptions).delays_full_sync(group, address))
    }

    fn permissions_changed(&self, group: GroupId, address: Address) {
        let denies_config = self.denies_config(group, address);
        let delays_full_sync = self.delays_full_sync(group, address);
        if let Some(sighting) = lock(&self.sightings).get_mut(&(group, address)) {
            sighting.denies_config = denies_config;
            sighting.delays_full_sync = delays_full_sync;
        }
        self.lists.invalidate();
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
        // An error means that no probe is running to receive the request.
        let _ = self.info_requests.send(group);
    }

    /// Subscribes to the groups passed to [`Board::request_info`].
    pub fn info_requests(&self) -> broadcast::Receiver<GroupId> {
        self.info_requests.subscribe()
    }

    /// Returns the instances that are down for this node, or do not reply to it.
    pub(crate) fn missed_instances(&self, now: Instant) -> BTreeSet<InstanceKey> {
        lock(&self.sightings)
            .iter()
            .filter(|(_, sighting)| sighting.verdict.is_down() || sighting.silent_since(now).is_some())
            .map(|(key, _)| *key)
            .collect()
    }

    pub(crate) fn set_disputes(&self, disputes: Disputes) {
        let outcomes = |disputes: &Disputes| -> Vec<_> {
            disputes
                .iter()
                .map(|(key, dispute)| (*key, dispute.dissenters.clone(), dispute.sighting.as_ref().map(judgement)))
                .collect()
        };
        let has_changed = outcomes(&disputes) != outcomes(&self.disputes.load());
        self.disputes.store(Arc::new(disputes));
        if has_changed {
            self.lists.invalidate();
        }
    }
}

/// Returns the parts of a sighting whose change must invalidate the cached lists immediately.
fn judgement(sighting: &Sighting) -> (Verdict, bool, Option<Role>) {
    let role = sighting.last_info.as_ref().map(|info| info.role);
    (sighting.verdict, sighting.locked_out, role)
}

impl Sightings for Board {
    fn run_all(&self, works: Vec<ReplyJob<'_>>) {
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

    fn refused(&self, group: &Group) -> BTreeMap<Address, Vec<RequiredCommand>> {
        lock(&self.receptions).refused(group)
    }

    fn disputes(&self) -> Arc<Disputes> {
        self.disputes.load_full()
    }

    fn setups(&self, group: &Group) -> InstanceSetups {
        lock(&self.receptions).setups(group.id)
    }

    fn hides_users(&self, group: &Group) -> bool {
        lock(&self.receptions).hides_users(group)
    }

    fn redis_cluster(&self, name: &RedisClusterName) -> Option<Arc<RedisClusterSnapshot>> {
        lock(&self.redis_clusters).snapshot(name)
    }

    fn foreign_sentinels(&self, group: GroupId, now: Instant) -> Vec<Address> {
        lock(&self.foreigners).addresses(group, &self.runtime_settings(), now)
    }

    fn had_foreign_sentinel(&self, group: GroupId, now: Instant) -> bool {
        lock(&self.foreigners).has_heard(group, &self.runtime_settings(), now)
    }
}

impl LocalKnowledge for Board {
    fn lists(&self) -> &dyn view::GroupListCache {
        &self.lists
    }

    fn switch_counts(&self, with: &mut dyn FnMut(&mut SwitchCounts)) {
        with(&mut lock(&self.switch_counts));
    }

    fn loads(&self, with: &mut dyn FnMut(&mut LoadHistory)) {
        with(&mut lock(&self.loads));
    }

    fn map(&self, with: &mut dyn FnMut(&mut MapCache, u64)) {
        with(&mut lock(&self.map), self.lists.verdicts());
    }

    fn proxies(&self, now: Instant) -> Vec<ObservedProxy> {
        lock(&self.known_proxies).list(now)
    }

    fn note_visit(&self, client: Client, visit: Visit) {
        lock(&self.logins).note(client, visit);
    }

    fn subscribers(&self) -> Subscribers {
        lock(&self.registry).announced_subscribers().clone()
    }

    fn silent_proxies(&self, now: Instant) -> usize {
        lock(&self.known_proxies).unreachable_count(now)
    }

    fn as_leader(&self, state: &State, times: ClockReading, now: Instant) -> Option<LeaderView> {
        let status = self.status();
        if !status.leads() {
            return None;
        }
        let proxies = lock(&self.registry).list_in(status.term, state, now)?;
        let settings = SettingsReport::new(&RolloutView {
            state,
            desired: &|group| desired_settings(state, group),
            observed: &lock(&self.redis_settings),
            sightings: self,
            times,
            now,
        });
        let keepers = lock(&self.keepers).list(now);
        Some(LeaderView { proxies, keepers, settings })
    }
}
