//! The blockers of a merge. `plan` and the running merge ask the same questions.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use cfgserver_failover::planner::{IncomingData, InstanceCapacity, capacity_blockers};
use cfgserver_model::pools::{DesiredMerge, KeyOwner, Merge, MergeStage, Pool, PoolServer, is_relay_key};
use cfgserver_model::replies::missing_libraries;
use cfgserver_model::ring::CharSign;
use cfgserver_model::text::{data_size, quoted_bytes};
use cfgserver_model::{
    Address, ClockReading, Group, GroupName, InstanceConnectInfo, InstanceInfo, Instant, RunId, Sighting, Timestamp,
};
use cfgserver_redis_cluster::BIG_KEY_BYTES;
use cfgserver_state::State;
use cfgserver_state::proxies::Fork;

use crate::planned_work::instances::out_of_sync;
use crate::planned_work::watch::fleet::{GroupedReasons, ReconcilePass};
use crate::planned_work::{FleetObservations, wait_reason};

/// The share of the target's `maxmemory` that both groups may fill together.
const FULL_PERCENT: u64 = 80;
const RIGHTS: &str = "~* &* +scan +select +unlink +dump +pttl +restore +memory|usage +client|id +client|tracking +subscribe +function|list +function|load";
const DROP_FOREIGN_KEYS: &str = "--drop-foreign-keys";

/// The two groups of a merge, as they were in one state.
#[derive(Clone, Debug)]
pub struct MergedGroups {
    pub pool: Arc<Pool>,
    pub source: Arc<Group>,
    pub target: Arc<Group>,
    pub desired: DesiredMerge,
    /// The signedness of `char` on the proxies' CPUs, if all report the same.
    pub chars: Option<CharSign>,
}

/// What a key means to a merge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MergeKey {
    /// The proxies send it to the source.
    Moves,
    Stays,
    /// Some proxies may send it to the source, and others to the target.
    Unsure,
}

/// What an instance has told the leader before a merge.
#[derive(Clone, Debug)]
pub struct MergeInstance {
    pub info: InstanceInfo,
    /// The highest database that has keys.
    pub last_database: Option<u32>,
    /// The number of databases, if readable.
    pub databases: Option<u32>,
    pub modules: BTreeSet<String>,
    pub libraries: BTreeMap<String, Bytes>,
    /// The errors with which the instance has refused commands that the merge needs.
    pub denials: Vec<String>,
}

/// What the leader has found out about the groups and proxies of a merge.
#[derive(Clone, Debug, Default)]
pub struct MergeSurvey {
    /// The source's primary and all members of the target.
    pub instances: BTreeMap<Address, Result<MergeInstance, String>>,
    /// A sample of the source's keys, with their sizes.
    pub source_keys: Vec<(Bytes, u64)>,
    /// A sample of the target's keys.
    pub target_keys: Vec<Bytes>,
    /// The data that the same file brings to the target from other sources.
    pub other_bytes: u64,
    pub chars: Option<CharSign>,
    /// The forks whose agents track the pool.
    pub forks: BTreeMap<String, Fork>,
    /// The forks that may use the pool, and learn of the merge only from `+switch-master`.
    pub agentless_forks: BTreeMap<String, Fork>,
    /// The hosts that may have a proxy which reads from each replica of the source.
    pub replica_clients: BTreeMap<Address, BTreeSet<IpAddr>>,
    pub ejecting_proxies: Vec<String>,
    /// The proxies that would stay with the source's primary, each with its server that tracks no group.
    pub pinned_proxies: BTreeMap<String, String>,
}

impl MergeSurvey {
    pub fn primary_of(&self, group: &Group) -> Option<&MergeInstance> {
        self.instances.get(&group.primary)?.as_ref().ok()
    }

    /// Returns the memory that the data of a group takes; 0 if unknown.
    pub fn bytes_of(&self, group: &Group) -> u64 {
        self.primary_of(group).map_or(0, |primary| data_bytes(&primary.info))
    }
}

fn process(group: &Group) -> Option<&RunId> {
    group.primary_member()?.run_id.as_ref()
}

fn data_bytes(info: &InstanceInfo) -> u64 {
    info.memory.used.saturating_sub(info.memory.uncounted)
}

/// Returns the replicas of a group that are in sync.
pub fn in_sync_replicas(group: &Group, seen: &BTreeMap<Address, Sighting>) -> BTreeSet<Address> {
    group.replicas().map(|(address, _)| *address).filter(|at| out_of_sync(group, seen, *at).is_none()).collect()
}

impl MergedGroups {
    pub fn of(state: &State, pool: &Arc<Pool>, source: &GroupName, desired: &DesiredMerge) -> Option<Self> {
        Some(Self {
            pool: pool.clone(),
            source: state.group_named(source.as_str())?.clone(),
            target: state.group_named(desired.into.as_str())?.clone(),
            desired: desired.clone(),
            chars: None,
        })
    }

    fn classify(&self, key: &[u8]) -> MergeKey {
        let source = &self.source.name;
        let target = &self.target.name;
        match self.pool.config.owner_of(key, self.chars) {
            // Each group of a pool that was once joined has its own such keys.
            _ if is_relay_key(key) => MergeKey::Stays,
            KeyOwner::Group(owner) if owner == source => MergeKey::Moves,
            KeyOwner::Either(one, other) if [one, other].contains(&source) => {
                if [one, other].contains(&target) {
                    MergeKey::Unsure
                } else {
                    MergeKey::Moves
                }
            }
            KeyOwner::Group(_) | KeyOwner::Either(..) | KeyOwner::Anywhere => MergeKey::Stays,
        }
    }

    /// Returns whether a key of the source is copied, or why the merge cannot go on.
    pub fn copies(&self, key: &[u8]) -> Result<bool, String> {
        match self.classify(key) {
            MergeKey::Moves => Ok(true),
            MergeKey::Stays if self.desired.drops_foreign_keys || is_relay_key(key) => Ok(false),
            MergeKey::Stays => Err(format!(
                "{} has key {}, which belongs to another server (auto_eject_hosts, or clients that bypass the proxy?): \
                 {DROP_FOREIGN_KEYS} leaves such keys behind",
                self.source.name,
                quoted_bytes(key)
            )),
            MergeKey::Unsure => Err(self.unsure(key)),
        }
    }

    /// Returns whether a key of the target is deleted before the copy, or why the merge cannot go on. `merge` is its record, once it
    /// has one.
    pub fn purges(&self, key: &[u8], merge: Option<&Merge>) -> Result<bool, String> {
        let has_copied = merge.is_some_and(|merge| merge.copies > 0);
        let is_cancelled = merge.is_some_and(|merge| merge.stage != MergeStage::Copying);
        match self.classify(key) {
            MergeKey::Stays => Ok(false),
            MergeKey::Unsure if is_cancelled => Ok(false),
            MergeKey::Moves if has_copied || self.desired.drops_foreign_keys => Ok(true),
            MergeKey::Moves => Err(format!(
                "{} has key {}, which belongs to {} (auto_eject_hosts, or clients that bypass the proxy?): {DROP_FOREIGN_KEYS} \
                 deletes such keys",
                self.target.name,
                quoted_bytes(key),
                self.source.name
            )),
            MergeKey::Unsure => Err(self.unsure(key)),
        }
    }

    fn unsure(&self, key: &[u8]) -> String {
        format!(
            "key {} goes to {} or to {}, depending on a proxy's CPU: all proxies need the same architecture, and agents that report it",
            quoted_bytes(key),
            self.source.name,
            self.target.name
        )
    }

    /// Returns why a key of this size is not copied.
    pub fn size_blocker(key: &[u8], bytes: u64) -> Option<String> {
        (bytes > BIG_KEY_BYTES).then(|| {
            let limit = data_size(BIG_KEY_BYTES);
            format!(
                "key {} has {}, and would block both groups: the limit is {limit}",
                quoted_bytes(key),
                data_size(bytes)
            )
        })
    }

    /// Returns why an instance of the target has no room for `more` bytes.
    pub fn memory_blocker(address: Address, info: &InstanceInfo, more: u64) -> Option<String> {
        let limit = info.memory.limit;
        let needed = data_bytes(info) + more;
        (limit > 0 && needed > limit / 100 * FULL_PERCENT).then(|| {
            format!(
                "{address} would hold {}, which is more than {FULL_PERCENT} % of its maxmemory of {}: raise that first",
                data_size(needed),
                data_size(limit)
            )
        })
    }

    /// Returns all reasons why the copy must not begin.
    pub fn blockers(&self, state: &State, survey: &MergeSurvey) -> Vec<String> {
        let mut blockers = state.merge_conflicts(&self.pool, &self.source.name, &self.target.name);
        let login = |group: &Group| InstanceConnectInfo {
            other_passwords: Vec::new(),
            ..InstanceConnectInfo::new(self.source.primary, &group.config)
        };
        if login(&self.source) != login(&self.target) {
            blockers.push(format!(
                "{} and {} differ in their login, TLS, rename-command or config-rewrite, so the nodes could not keep the emptied \
                 instances detached: give both the same settings",
                self.source.name, self.target.name
            ));
        }
        let confirming = self.source.config.confirming_replicas;
        if confirming > self.target.config.confirming_replicas {
            blockers.push(format!(
                "{} has confirming-replicas {confirming}, so its keys would lose that protection: set it for {} too",
                self.source.name, self.target.name
            ));
        }
        blockers.extend(self.proxy_blockers(survey));
        blockers.extend(self.instance_blockers(survey));
        blockers.extend(survey.source_keys.iter().find_map(|(key, _)| self.copies(key).err()));
        blockers.extend(survey.source_keys.iter().find_map(|(key, bytes)| Self::size_blocker(key, *bytes)));
        match survey.target_keys.iter().find_map(|key| self.purges(key, None).err()) {
            // Then the target has the current keys, and dropping them would bring outdated ones back.
            Some(_) if state.is_from_backup(&self.pool) => blockers.push(format!(
                "{} has keys of {}, and the cluster was restored from a backup. If the merge was completed after that backup, use \
                 --allow-key-moves; use {DROP_FOREIGN_KEYS} only if {} was still serving at the restore",
                self.target.name, self.source.name, self.source.name
            )),
            blocker => blockers.extend(blocker),
        }
        blockers.dedup();
        blockers
    }

    fn proxy_blockers(&self, survey: &MergeSurvey) -> Vec<String> {
        let mut reasons = GroupedReasons::default();
        let mut add = |proxy: &String, why: String| {
            if !self.desired.ignored_proxies.contains(proxy) {
                reasons.add(format!("proxy {proxy}"), why);
            }
        };
        for proxy in &survey.ejecting_proxies {
            add(proxy, "auto_eject_hosts sends keys to other servers when one fails: set it to false".to_owned());
        }
        for (proxy, server) in &survey.pinned_proxies {
            add(proxy, format!("its server {server} tracks no group, and would stay with the emptied instances"));
        }
        for (proxy, fork) in survey.forks.iter().chain(&survey.agentless_forks) {
            if let Some(why) = fork.switch_obstacle(self.source.primary, self.target.primary) {
                add(proxy, why);
            }
        }
        for (proxy, fork) in &survey.agentless_forks {
            for why in self.needs_agent(survey, proxy, *fork) {
                add(proxy, format!("{why}, or give it an agent (--ignore-proxy if it does not serve this pool)"));
            }
        }
        reasons.lines()
    }

    /// Returns why events alone would leave the fork on `host` with the emptied instances, and what to do.
    fn needs_agent(&self, survey: &MergeSurvey, host: &str, fork: Fork) -> Vec<String> {
        let mut reasons = Vec::new();
        if fork != Fork::Bdrp {
            return reasons;
        }
        let source = &self.source.name;
        let aliases = self.pool.aliases_by_server();
        let is_deaf = |server: &&PoolServer| {
            let followed = aliases.get(&server.name).copied().unwrap_or(&server.group).as_str().split_once('-');
            server.group == *source && followed.is_none_or(|(_, name)| name != server.name.as_str())
        };
        if let Some(PoolServer { name, .. }) = self.pool.config.servers.iter().find(is_deaf) {
            reasons.push(format!("BDRP follows only groups that are named POOL-SERVER, so its server {name} would not leave {source}: stop it"));
        }
        // An event moves only the primary of a server.
        let is_reader = |hosts: &BTreeSet<IpAddr>| host.parse::<IpAddr>().is_ok_and(|host| hosts.contains(&host));
        if let Some((replica, _)) = survey.replica_clients.iter().find(|(_, hosts)| is_reader(hosts)) {
            reasons.push(format!("BDRP would keep reading from {replica}: restart it without that replica"));
        }
        reasons
    }

    fn instance_blockers(&self, survey: &MergeSurvey) -> Vec<String> {
        let mut blockers = Vec::new();
        for (address, found) in &survey.instances {
            match found {
                Ok(found) => blockers.extend(
                    found
                        .denials
                        .first()
                        .map(|why| format!("{address} refuses a command ({why}). The nodes' user needs: {RIGHTS}")),
                ),
                Err(why) => blockers.push(format!("{address} cannot be checked: {why}")),
            }
        }
        let Some(source) = survey.primary_of(&self.source) else { return blockers };
        let release = &source.info.release;
        if !release.supports_write_pause() {
            blockers.push(format!(
                "{} runs {release}, which cannot pause writes: Redis 6.2 or later is required",
                self.source.name
            ));
        }
        let data = IncomingData { release, bytes: 0, last_database: source.last_database };
        for address in self.target.members.keys() {
            let Some(Ok(found)) = survey.instances.get(address) else { continue };
            let capacity = InstanceCapacity { release: &found.info.release, max_memory: 0, databases: found.databases };
            let lacks = capacity_blockers(capacity, data, self.source.name.as_str());
            blockers.extend(lacks.into_iter().map(|why| format!("{address} {why}")));
            blockers.extend(
                source.modules.difference(&found.modules).map(|name| format!("{address} lacks the module {name}")),
            );
            blockers.extend(Self::memory_blocker(*address, &found.info, data_bytes(&source.info) + survey.other_bytes));
        }
        if let Some(target) = survey.primary_of(&self.target)
            && let Err(name) = missing_libraries(&source.libraries, &target.libraries)
        {
            blockers
                .push(format!("{} and {} have different code for library {name}", self.source.name, self.target.name));
        }
        blockers
    }

    /// Returns why the keys of these groups must be left alone for now.
    pub fn waits(state: &State, groups: &[&Arc<Group>], seen: &dyn FleetObservations, wall: Timestamp) -> Vec<String> {
        let mut reasons = GroupedReasons::default();
        for group in groups {
            if let Some(why) = wait_reason(state, group, seen.foreign_sentinel(group.id), wall) {
                reasons.add(&group.name, why);
            } else if let Some(fault) = out_of_sync(group, &seen.sightings(group.id), group.primary) {
                reasons.add(group.primary, fault);
            }
        }
        reasons.lines()
    }

    /// Returns why the source cannot be closed yet, although the copy has caught up.
    pub fn closing_waits(
        &self,
        state: &State,
        seen: &dyn FleetObservations,
        times: ClockReading,
        now: Instant,
    ) -> Vec<String> {
        let fleet = ReconcilePass { state, seen, times, now, move_budget: 0, steps: Vec::new() };
        let ids = BTreeSet::from([self.source.id, self.target.id]);
        let mut reasons = fleet.lagging_proxies(&ids, &self.desired.ignored_proxies);
        fleet.add_unreachable_proxies(&ids, &self.desired.ignored_proxies, &mut reasons);
        for group in [&self.source, &self.target] {
            if state.membership(group.id).is_some_and(|membership| membership.is_active()) {
                reasons.add(&group.name, "its instances change first");
            }
            // A replica of the target could be promoted without the keys, and one of the source could not be detached.
            let sightings = seen.sightings(group.id);
            for (address, member) in group.replicas().filter(|(_, member)| member.quarantine.is_none()) {
                let info = sightings.get(address).and_then(|sighting| sighting.last_info.as_ref());
                if let Some(fault) = out_of_sync(group, &sightings, *address) {
                    reasons.add(address, fault);
                } else if info.map(|info| &info.run_id) != member.run_id.as_ref() {
                    reasons.add(address, "restarted, not checked yet");
                }
            }
        }
        [Self::waits(state, &[&self.source, &self.target], seen, times.wall), reasons.lines()].concat()
    }

    /// Returns the group of the two that no longer has the primary process that it had here, or is failing over.
    pub fn replaced_in(&self, state: &State) -> Option<&GroupName> {
        let is_same = |known: &Group| {
            state.group(known.id).is_some_and(|group| group.failover.is_none() && process(group) == process(known))
        };
        [&self.source, &self.target].into_iter().find(|group| !is_same(group)).map(|group| &group.name)
    }
}
