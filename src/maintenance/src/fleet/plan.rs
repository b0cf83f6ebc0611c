//! The fleet plan: the changes that an `apply` would make, its blockers, and the values that it
//! leaves alone.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::net::IpAddr;

use cfgserver_model::pools::{Pool, PoolConfig, PoolName};
use cfgserver_model::replies::QueryError;
use cfgserver_model::{
    Address, Author, DurationMs, Group, GroupMode, GroupName, InstanceInfo, NodeId, NodeOptions, RedisClusterName,
    Revision, Timestamp, ValueChange,
};
use cfgserver_protocol::FleetRequest;
use cfgserver_state::proxies::{AllowlistSupport, Fork};
use cfgserver_state::{AppliedFile, FleetChange, ObjectKind, State};
use serde::{Deserialize, Serialize};

use super::redis_clusters::{self, SeedDiscovery};
use super::settings::{FileSettings, plan_pools};
use super::{
    DesiredSplit, GroupSample, InstancePlanInfo, JoinedInstance, NewInstances, ObservedSentinels, RefusalCode,
    cancelled, desired_splits, effects, groups, outdated, pools, prune, regions, sentinels, splits,
};
use crate::planned_work::{JoinRequirements, JoiningInstances, MergeSurvey};

/// Maximum size of one `apply` in the Raft log. Ten thousand groups in a thousand pools take about
/// a quarter of it. Nodes must receive the entry within the election timeout.
const ENTRY_BYTES_MAX: usize = 8 << 20;

/// Maximum number of left-alone values shown with their authors. Each lookup searches the whole
/// history.
const AUTHORS_MAX: usize = 100;

/// The observations that a fleet plan needs besides the replicated state.
pub struct FleetPlanInput<'a> {
    /// INFO of each instance of a new group, or the error.
    pub new_instances: &'a BTreeMap<Address, Result<InstanceInfo, QueryError>>,
    /// What decides whether new groups are admitted.
    pub admission: &'a NewInstances,
    /// How many keys a group has, if this node knows.
    pub keys: &'a dyn Fn(&Group) -> Option<u64>,
    /// Query results for the instances that are to join groups, and for those of new groups.
    pub joining_instances: &'a JoiningInstances,
    /// The data and access configuration that a group's joining instances must take on.
    pub data: &'a dyn Fn(&Group) -> JoinRequirements,
    /// Key samples of the groups that are to be split.
    pub samples: &'a BTreeMap<GroupName, Result<GroupSample, String>>,
    /// The surveys of the merges that the request starts, by the name of the group that gives up its keys.
    pub merges: &'a BTreeMap<GroupName, MergeSurvey>,
    /// The proxies without an agent that may use a pool.
    pub agentless_proxies: &'a dyn Fn(&PoolName) -> BTreeMap<String, Fork>,
    /// The forks whose agents track a pool, by address.
    pub forks: &'a dyn Fn(&PoolName) -> BTreeMap<String, Fork>,
    /// The proxies of a pool that remap keys on their own, by ejecting failed servers.
    pub ejecting_proxies: &'a dyn Fn(&PoolName) -> Vec<String>,
    /// The proxies whose ring for a pool is newer than the restored backup, and differs from the
    /// file's.
    pub proxies_with_newer_ring: &'a dyn Fn(&Pool, &PoolConfig) -> Vec<String>,
    /// Whether and how the proxies of a pool can enforce its client allowlist.
    pub client_lists: &'a dyn Fn(&PoolName) -> AllowlistSupport,
    /// The Sentinels found among the clients of each queried instance.
    pub sentinels: &'a BTreeMap<Address, ObservedSentinels>,
    /// The options that the nodes have last reported.
    pub node_options: &'a BTreeMap<NodeId, NodeOptions>,
    /// The seeds of Redis Clusters that are new or have changed.
    pub seeds: &'a BTreeMap<RedisClusterName, SeedDiscovery>,
    /// The observations of the nodes and spares of Redis Clusters that have Redis settings.
    pub cluster_nodes: &'a BTreeMap<Address, InstancePlanInfo>,
    /// Query results for the instances of pools that are to be joined.
    pub joined: &'a BTreeMap<Address, Result<JoinedInstance, String>>,
    /// Addresses of the live keepers.
    pub keepers: &'a [Address],
    /// Returns the observations of an instance of an existing group.
    pub instance: &'a dyn Fn(&Group, Address) -> InstancePlanInfo,
    /// Wall-clock time, by which `failover until` ends. The state's clock may be far ahead of it.
    pub wall: Timestamp,
}

/// The plan of an `apply`, for both display and JSON output.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct FleetPlan {
    pub cluster: String,
    /// The revision that the plan was made on; once it is applied, that of the change.
    pub revision: Revision,
    pub applied: bool,
    /// How many groups the cluster has.
    pub groups: usize,
    pub changes: Vec<FleetPlanLine>,
    /// Hosts of the Sentinels that monitor new groups, or groups that may leave mode `observe`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub sentinels: BTreeMap<GroupName, BTreeSet<IpAddr>>,
    /// New groups, and groups that may leave mode `observe`, whose instances do not reveal whether
    /// Sentinels monitor them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unseen_sentinels: Vec<GroupName>,
    /// Groups that are in mode `observe` because Sentinels monitored them at creation, not because
    /// a file says so.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub observed: Vec<GroupName>,
    /// Warnings to consider before applying.
    pub mind: Vec<String>,
    /// Whether the plan starts a rollout of Redis settings to the instances.
    pub rollout: bool,
    /// Blockers. If there are any, nothing is applied.
    pub refused: Vec<FleetRefusal>,
    /// Values that were changed since the last `apply`, and are left alone.
    pub kept: Vec<KeptDrift>,
    /// Instances of cancelled splits that still hold data. Restarting these splits requires naming
    /// them with `--discard-data`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub holding: Vec<Address>,
    /// Instance changes from an earlier `apply` that are still in progress.
    pub unfinished: Vec<PendingInstanceChange>,
    /// Pools and groups that were applied before but are no longer in the file. They stay unless
    /// `--prune` is given.
    pub unlisted: Vec<String>,
}

/// One change in a fleet plan.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "change", rename_all = "kebab-case", rename_all_fields = "kebab-case")]
pub enum FleetPlanLine {
    AddPool {
        pool: PoolName,
        servers: usize,
        ring: String,
    },
    ChangePool {
        pool: PoolName,
        values: Vec<ValueChange>,
        /// The share of keys that get another server, in percent; empty for none.
        #[serde(default, skip_serializing_if = "String::is_empty")]
        keys: String,
    },
    RemovePool {
        pool: PoolName,
    },
    AddGroup {
        group: GroupName,
        primary: Address,
        replicas: Vec<Address>,
        /// Whether the nodes manage it.
        #[serde(default)]
        mode: GroupMode,
    },
    /// Instances join and leave a group; its data moves with them.
    ChangeInstances {
        group: GroupName,
        leaving: Vec<Address>,
        joining: Vec<Address>,
        /// Memory used by the data; 0 if unknown.
        bytes: u64,
        /// Whether the primary is among the leaving instances, which requires a switchover.
        switches: bool,
    },
    /// Part of a group becomes a new group, taking its keys along.
    SplitGroup {
        pool: PoolName,
        /// The new group.
        group: GroupName,
        /// The group that has its keys now.
        from: GroupName,
        instances: Vec<Address>,
        /// Memory used by the data; 0 if unknown.
        bytes: u64,
        /// The share of the pool's keys that go to new groups, in percent.
        keys: String,
    },
    /// Another group of the pool takes over a group's servers, with their keys.
    MergeGroup {
        pool: PoolName,
        /// The group that ends.
        group: GroupName,
        into: GroupName,
        /// The instances that are detached.
        instances: Vec<Address>,
        keys: u64,
        /// Memory used by the data.
        bytes: u64,
        /// A rough estimate of the time for the copy.
        expected_ms: DurationMs,
        max_pause_ms: DurationMs,
    },
    /// A group is removed. Its instances keep running.
    RemoveGroup {
        group: GroupName,
    },
    /// A setting that groups inherit changes.
    ChangeSetting {
        /// `defaults`, or a pool.
        of: String,
        value: ValueChange,
        /// How many groups are affected, and which ones override the value.
        note: String,
    },
    /// A setting of groups changes.
    ChangeGroups {
        groups: Vec<GroupName>,
        /// The setting and its change, identical in all these groups.
        value: ValueChange,
    },
    ChangeZones,
    /// The region definitions change.
    ChangeRegions,
    AddRedisCluster {
        name: RedisClusterName,
        shards: usize,
        nodes: usize,
        spares: usize,
        mode: GroupMode,
    },
    ChangeRedisCluster {
        name: RedisClusterName,
        values: Vec<ValueChange>,
    },
    /// A Redis Cluster is bootstrapped, or its shards or replicas change.
    ReshapeRedisCluster {
        name: RedisClusterName,
        shards_before: usize,
        shards: usize,
        /// Description of the steps and their impact.
        lines: Vec<String>,
    },
    /// A Redis Cluster is no longer monitored. Its nodes keep running.
    RemoveRedisCluster {
        name: RedisClusterName,
    },
    /// Two pools are joined, or their order changes. The first one is the decider.
    JoinPools {
        name: PoolName,
        pools: [PoolName; 2],
        regions: [String; 2],
        /// The pool that receives the initial sync of all keys from the other one.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        fill: Option<PoolName>,
    },
    SeparatePools {
        name: PoolName,
    },
}

impl FleetPlan {
    /// Leaves out the lines about a group setting whose change has no effect.
    pub fn omit_setting(&mut self, name: &str) {
        self.changes.retain_mut(|line| match line {
            FleetPlanLine::ChangeSetting { value, .. } | FleetPlanLine::ChangeGroups { value, .. } => {
                value.name != name
            }
            FleetPlanLine::ChangeRedisCluster { values, .. } if !values.is_empty() => {
                values.retain(|value| value.name != name);
                !values.is_empty()
            }
            _ => true,
        });
    }
}

impl FleetPlanLine {
    /// Whether the line only changes a setting, which causes no disruption.
    pub fn is_setting(&self) -> bool {
        matches!(self, Self::ChangeSetting { .. } | Self::ChangeGroups { .. })
    }
}

/// A blocker that prevents an `apply`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FleetRefusal {
    /// First word of the error reply.
    pub code: RefusalCode,
    /// Path of the entry in the file, such as `pools`, `sigma`, `server001`; empty if the blocker
    /// is not about a specific entry.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub place: Vec<String>,
    /// The reason, followed by advice on how to fix it.
    pub lines: Vec<String>,
    /// The option that overrides this blocker. Set only if the rest of the plan does not depend on
    /// it, so that the plan is complete.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub option: String,
}

/// A value that was changed outside the file since the last `apply`, and that the plan leaves
/// alone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptDrift {
    /// Name of the pool or group.
    pub of: String,
    /// The change since the last `apply`.
    #[serde(flatten)]
    pub value: ValueChange,
    /// Who changed the value, when and why, if the history records it.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub author: String,
}

/// An instance that has not yet reached the state requested by the last `apply`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingInstanceChange {
    pub group: GroupName,
    pub instance: Address,
    /// Whether the instance is leaving the group, as opposed to joining it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub leaves: bool,
}

impl FleetRefusal {
    /// Formats the blocker as a one-line error reply.
    pub fn as_reply(&self) -> String {
        format!("{} {}", self.code, self.lines.join(" "))
    }
}

/// A fleet plan under construction, and the state change that implements it.
pub(super) struct FleetPlanDraft<'a> {
    pub(super) state: &'a State,
    pub(super) request: &'a FleetRequest,
    pub(super) input: &'a FleetPlanInput<'a>,
    pub(super) plan: FleetPlan,
    pub(super) change: FleetChange,
    /// Servers that get groups of their own.
    pub(super) splits: BTreeMap<GroupName, DesiredSplit>,
}

impl FleetPlanDraft<'_> {
    pub(super) fn refuse(&mut self, code: RefusalCode, place: &[&dyn Display], lines: Vec<String>) {
        self.plan.refused.push(FleetRefusal {
            code,
            place: place.iter().map(ToString::to_string).collect(),
            lines,
            option: String::new(),
        });
    }

    /// Adds a blocker to an otherwise complete plan. An operator can override it with `option`.
    pub(super) fn refuse_without(
        &mut self,
        option: &str,
        code: RefusalCode,
        place: &[&dyn Display],
        lines: Vec<String>,
    ) {
        self.refuse(code, place, lines);
        if let Some(refusal) = self.plan.refused.last_mut() {
            option.clone_into(&mut refusal.option);
        }
    }

    /// Records that a group's value, changed since the last `apply`, is left alone.
    pub(super) fn keep(&mut self, group: &GroupName, value: ValueChange) {
        let history = (self.plan.kept.len() < AUTHORS_MAX).then(|| self.state.history());
        let latest = history.and_then(|history| history.latest(ObjectKind::Group, group.as_str(), &value.name));
        let author = latest.map(|(_, record)| {
            let by = record.by.as_deref().map(Author::short_name);
            let (date, time) = record.at.date_and_time();
            let when = format!("{date} {} UTC", time.get(..5).unwrap_or(&time));
            let why = record.by.as_deref().map(|author| author.reason.as_ref());
            let why = why.filter(|why| !why.is_empty()).map(|why| format!("{why:?}"));
            by.into_iter().chain([when]).chain(why).collect::<Vec<_>>().join(", ")
        });
        self.plan.kept.push(KeptDrift { of: group.to_string(), value, author: author.unwrap_or_default() });
    }

    /// Whether a group exists already or is in the file, even if its creation is blocked.
    pub(super) fn will_have(&self, group: &GroupName) -> bool {
        self.state.group_named(group.as_str()).is_some() || self.request.fleet.groups.contains_key(group)
    }
}

/// Compares the file with the state, and returns the plan and the change. Apply the change only if
/// the plan has no blockers.
pub fn plan(state: &State, request: &FleetRequest, around: &FleetPlanInput<'_>) -> (FleetPlan, FleetChange) {
    let cluster = state.header().cluster.as_ref();
    let mut draft = FleetPlanDraft {
        state,
        request,
        input: around,
        plan: FleetPlan {
            cluster: cluster.map(ToString::to_string).unwrap_or_default(),
            revision: state.revision(),
            groups: state.group_count(),
            ..FleetPlan::default()
        },
        change: FleetChange::default(),
        splits: desired_splits(state, request),
    };
    if is_for_another_cluster(&mut draft) {
        return (draft.plan, FleetChange::default());
    }
    sentinels::note(&mut draft);
    check_names(&mut draft);
    let settings = FileSettings::new(state, request);
    groups::plan(&mut draft, &settings);
    let cancelled = cancelled::leave_alone(&mut draft);
    splits::plan(&mut draft, &settings);
    // Add the cancelled splits back, so that their pool servers stay with the groups that hold their keys.
    draft.splits.extend(cancelled);
    if request.is_about_settings() {
        redis_clusters::plan_redis_settings(&mut draft);
    } else {
        pools::plan(&mut draft);
        redis_clusters::plan(&mut draft);
        prune::plan(&mut draft);
    }
    plan_pools(&mut draft, &settings);
    plan_file(&mut draft);
    effects::describe(&mut draft);
    outdated::check_age(&mut draft);
    outdated::check_revision(&mut draft);
    let bytes = cfgserver_state::pack(&draft.change).len();
    if bytes > ENTRY_BYTES_MAX {
        let lines = vec![
            format!("this change is {bytes} bytes, but the limit is {ENTRY_BYTES_MAX}"),
            "Apply it pool by pool: --only POOL".to_owned(),
        ];
        draft.refuse(RefusalCode::TooLarge, &[], lines);
    }
    (draft.plan, draft.change)
}

fn is_for_another_cluster(draft: &mut FleetPlanDraft<'_>) -> bool {
    let Some(wanted) = &draft.request.fleet.cluster else {
        return false;
    };
    let id = draft.plan.cluster.clone();
    if !wanted.is_empty() && id.starts_with(wanted.as_str()) {
        return false;
    }
    let line = format!("the file is for cluster {wanted}, and this is cluster {}", short(&id));
    draft.refuse(RefusalCode::WrongCluster, &[&"cluster"], vec![line]);
    true
}

/// Returns a prefix of a cluster id that is long enough to tell clusters apart.
fn short(id: &str) -> &str {
    id.get(..8).unwrap_or(id)
}

fn check_names(draft: &mut FleetPlanDraft<'_>) {
    let (state, fleet) = (draft.state, &draft.request.fleet);
    for name in draft.request.names() {
        let has_pool = fleet.pools.keys().any(|pool| pool.as_str() == name);
        let has_group = fleet.groups.keys().any(|group| group.as_str() == name);
        let is_joined = fleet.joined.keys().any(|joined| joined.as_str() == name);
        if !has_pool && !has_group && !is_joined && !fleet.redis_clusters.contains_key(name) {
            draft.refuse(
                RefusalCode::Invalid,
                &[],
                vec![format!("--only {name}: the file has no pool or group with this name")],
            );
        }
    }
    for pool in &draft.request.allow_key_moves {
        if !fleet.pools.contains_key(pool) && state.pool(pool.as_str()).is_none() {
            draft.refuse(
                RefusalCode::Invalid,
                &[],
                vec![format!("--allow-key-moves {pool}: there is no pool with this name")],
            );
        }
    }
    for address in &draft.request.discard_data {
        let mut groups = fleet.groups.values();
        if !groups.any(|group| group.instances.contains(address)) {
            let line = format!("--discard-data {address}: the file has no instance at this address");
            draft.refuse(RefusalCode::Invalid, &[], vec![line]);
        }
    }
}

/// Plans the zones, the regions and the record of applied files. A partial apply changes none of
/// these.
fn plan_file(draft: &mut FleetPlanDraft<'_>) {
    let last = draft.state.header().fleet.as_deref().cloned();
    if draft.request.is_partial() {
        // Record only the splits that this apply starts, so that a later apply can tell if an operator cancelled them.
        let last = last.filter(|_| !draft.change.splits.is_empty());
        draft.change.file = last.map(|last| AppliedFile { splits: cancelled::begun(draft, &last), ..last });
        return;
    }
    let last = last.unwrap_or_default();
    let defaults = draft.request.fleet.defaults.clone();
    if draft.request.is_about_settings() {
        if defaults != last.defaults {
            draft.change.file = Some(AppliedFile { defaults, ..last });
        }
        return;
    }
    regions::check(draft);
    let digest = draft.request.fleet.digest();
    let mut file = AppliedFile {
        zones: draft.request.fleet.zones.clone(),
        regions: draft.request.fleet.regions.clone(),
        defaults,
        splits: cancelled::begun(draft, &last),
        ..last.clone()
    };
    if file.zones != last.zones {
        draft.plan.changes.push(FleetPlanLine::ChangeZones);
    }
    if file.regions != last.regions {
        draft.plan.changes.push(FleetPlanLine::ChangeRegions);
    }
    file.digests.retain(|known| *known != digest);
    file.digests.push(digest);
    let excess = file.digests.len().saturating_sub(AppliedFile::DIGESTS_MAX);
    file.digests.drain(..excess);
    // Record an unchanged file as the last apply too, if it reverts changes made outside the file.
    if file != last || draft.change != FleetChange::default() {
        file.files.clone_from(&draft.request.files);
        draft.change.file = Some(file);
    }
}
