//! Handles `plan` and `apply` of a fleet file on the leader: queries the instances named in the
//! file, and commits the change.
//!
//! The plan itself is computed in `cfgserver_maintenance::fleet`.

use std::collections::{BTreeMap, BTreeSet};

use cfgserver_failover::planner::needs_upgrade;
use cfgserver_maintenance::fleet::{
    self, FleetPlan, FleetPlanInput, GroupSample, InstancePlanInfo, JoinedInstance, NewInstances, ObservedSentinels,
    SeedDiscovery,
};
use cfgserver_maintenance::planned_work::{JoiningInstances, MergeSurvey};
use cfgserver_maintenance::rollout::ObservedSettings;
use cfgserver_model::replies::QueryError;
use cfgserver_model::resp::{self, Reply};
use cfgserver_model::{
    Address, CachedInfo, DurationMs, Group, GroupConfig, GroupId, GroupName, InstanceConnectInfo, InstanceInfo,
    RedisClusterName, RequestedBy, Term,
};
use cfgserver_protocol::{FleetRequest, WriteError, WriteReply};
use cfgserver_state::proxies::ProxyRegistry;
use cfgserver_state::{Command, FleetChange, State};

use super::redis_clusters::query_seeds;
use super::visits::read_info;
use crate::conversations::checked_change::{AppliedChange, CheckedChange};
use crate::conversations::rollout::{due_for_settings, read_settings, refresh_settings};
use crate::conversations::{
    LeaderContext, MAX_CONCURRENT_QUERIES, QUERY_TIMEOUT, admission, all, credentials, host_names, instance_changes,
    key_scan, merges,
};

/// Maximum age of cached instance settings in small fleets. The age allowed grows with the number
/// of groups.
const SETTINGS_MS_MIN: DurationMs = 1_000;
const SETTINGS_MS_PER_GROUP: DurationMs = 5;

/// Handles `CFG PLAN` and `CFG APPLY`.
pub async fn apply_fleet(
    context: &dyn LeaderContext,
    request: &FleetRequest,
    by: RequestedBy,
) -> Result<WriteReply, WriteError> {
    let mut checked = CheckedChange::new(context, by, "the fleet");
    loop {
        let (term, state) = checked.next_check()?;
        let request = &host_names::locate_fleet(context, &state, request).await;
        let replies = ask(context, term, &state, request).await;
        let (mut plan, mut change) = make_plan(context, term, &state, request, &replies);
        let lacks_keeper = || fleet::lacks_keeper(&make_plan(context, term, &state, request, &replies).0);
        if fleet::lacks_keeper(&plan) && super::joined::wait_for_keepers(context, lacks_keeper).await {
            continue;
        }
        credentials::plan_credentials(context, (&state, request), &mut plan, &mut change).await;
        if !request.apply {
            return WriteReply::document(&plan);
        }
        if let Some(refusal) = plan.refused.first() {
            return Err(WriteError::RefusedWithCode(refusal.as_reply()));
        }
        plan.applied = true;
        if change == FleetChange::default() {
            return WriteReply::document(&plan);
        }
        let with_new_users: Vec<GroupName> = change.credentials.keys().cloned().collect();
        let change = Box::new(change);
        if let Some(AppliedChange { revision, .. }) = checked.propose(Command::ApplyFleet { change }).await? {
            plan.revision = revision;
            tracing::info!(
                target: "cfgserver::control", revision, changes = plan.changes.len(), "fleet file applied"
            );
            let delivered = credentials::await_delivery(context, &with_new_users).await;
            let lacks =
                |(address, why): (Address, String)| format!("{address} lacks its new passwords or users so far: {why}");
            plan.mind.extend(delivered.pending.into_iter().map(lacks));
            return WriteReply::document(&plan);
        }
    }
}

/// The instances' replies that a fleet plan is based on.
struct PlanQueryResults {
    /// INFO of each instance of a new group, or the error.
    info: BTreeMap<Address, Result<InstanceInfo, QueryError>>,
    admission: NewInstances,
    /// Replies of joining instances and their primaries.
    members: instance_changes::JoinQueryResults,
    /// Key samples of the groups that are to be split.
    samples: BTreeMap<GroupName, Result<GroupSample, String>>,
    /// The surveys of new merges, by the name of the group that gives up its keys.
    merges: BTreeMap<GroupName, MergeSurvey>,
    /// The Sentinels that monitor each instance.
    sentinels: BTreeMap<Address, ObservedSentinels>,
    /// The settings of the instances of new groups.
    settings: BTreeMap<Address, ObservedSettings>,
    /// Replies of each Redis Cluster's seeds.
    seeds: BTreeMap<RedisClusterName, SeedDiscovery>,
    /// The settings of the nodes and spares of Redis Clusters.
    cluster_nodes: BTreeMap<Address, InstancePlanInfo>,
    /// The instances of pools that are to be joined.
    joined: BTreeMap<Address, Result<JoinedInstance, String>>,
}

async fn ask(context: &dyn LeaderContext, term: Term, state: &State, request: &FleetRequest) -> PlanQueryResults {
    let new = fleet::groups_to_create(state, request);
    let candidates: Vec<_> = new.iter().map(|(group, config)| (group.instances.as_slice(), config)).collect();
    let (admission, mut sentinels) = admission::survey(context, state, &candidates).await;
    let mut info = BTreeMap::new();
    for (address, survey) in &admission.surveys {
        info.insert(*address, survey.clone().map(|survey| InstanceInfo::clone(&survey.info)));
    }
    sentinels.extend(ask_for_sentinels(context, state, request).await);
    let mut of_new_groups = ask_for_access(context, state, request).await;
    ask_for_wanted_settings(context, state, request).await;
    let joining = fleet::instances_to_join(state, request);
    let joining = joining.map(|(group, address)| (group.clone(), address)).collect();
    let mut members = instance_changes::ask(context, joining).await;
    members.newcomers.append(&mut of_new_groups);
    let seeds = query_seeds(context, state, request).await;
    let new_merges = fleet::new_merges(state, request);
    let surveys =
        new_merges.iter().map(async |groups| (groups.source.name.clone(), merges::survey(context, term, groups).await));
    PlanQueryResults {
        merges: all(surveys).await,
        cluster_nodes: ask_cluster_nodes(context, state, request, &seeds).await,
        info,
        members,
        samples: sample_keys(context, state, request).await,
        admission,
        sentinels,
        settings: settings_of_new_groups(context, state, request).await,
        seeds,
        joined: super::joined::ask_instances(context, state, request).await,
    }
}

fn make_plan(
    context: &dyn LeaderContext,
    term: Term,
    state: &State,
    request: &FleetRequest,
    replies: &PlanQueryResults,
) -> (FleetPlan, FleetChange) {
    let keys = |group: &Group| {
        let sightings = context.seen(group.id);
        let info = sightings.get(&group.primary)?.last_info.as_ref()?;
        Some(info.keys)
    };
    let instance = |group: &Group, address: Address| {
        let (sightings, seen) = (context.sightings(), context.seen(group.id));
        let sighting = seen.get(&address).cloned().unwrap_or_default();
        let new = replies.info.get(&address).and_then(|info| info.as_ref().ok());
        let memory = sighting.last_info.as_deref().or(new).map(|info| info.memory);
        // An apply must roll out what its plan showed, so use the last values of an instance that missed this query.
        let known = || match request.apply {
            true => context.redis_settings().last_values(address, context.now()).cloned(),
            false => context.redis_settings().get(address).cloned(),
        };
        let has_no_sentinel = replies.sentinels.get(&group.primary) == Some(&ObservedSentinels::None);
        let foreign = if has_no_sentinel { Vec::new() } else { sightings.foreign_sentinels(group.id, context.now()) };
        InstancePlanInfo {
            settings: replies.settings.get(&address).cloned().or_else(known),
            memory: memory.filter(|memory| memory.used > 0),
            info: sighting.raw_info,
            foreign_sentinel: foreign.first().copied(),
            needs_upgrade: needs_upgrade(group, &seen, address).is_some(),
            config_denied: cfgserver_state::sentinel::config_denied(sightings, group),
            unsupervised: cfgserver_state::sentinel::unsupervised_instance(sightings, group),
        }
    };
    let proxies =
        |which: &dyn Fn(&ProxyRegistry) -> Vec<String>| which(context.registry().for_term(term, context.now()));
    let keepers = Vec::from_iter(context.keepers().live_keepers(context.now()).map(|keeper| keeper.address));
    let around = FleetPlanInput {
        new_instances: &replies.info,
        admission: &replies.admission,
        keys: &keys,
        joining_instances: &replies.members.newcomers,
        data: &|group| replies.members.data_of(context, group),
        samples: &replies.samples,
        merges: &replies.merges,
        agentless_proxies: &|pool| context.registry().for_term(term, context.now()).without_agent(pool, context.now()),
        forks: &|pool| context.registry().for_term(term, context.now()).forks(pool),
        ejecting_proxies: &|pool| proxies(&|registry| registry.ejecting(pool)),
        proxies_with_newer_ring: &|pool, file| proxies(&|registry| registry.ahead_of_backup(state, pool, file)),
        client_lists: &|pool| context.registry().for_term(term, context.now()).allowlist_support(pool),
        sentinels: &replies.sentinels,
        seeds: &replies.seeds,
        cluster_nodes: &replies.cluster_nodes,
        joined: &replies.joined,
        keepers: &keepers,
        node_options: &context.node_options(),
        instance: &instance,
        wall: context.times().wall,
    };
    fleet::plan(state, request, &around)
}

/// Samples the keys of each group that is to be split.
async fn sample_keys(
    context: &dyn LeaderContext,
    state: &State,
    request: &FleetRequest,
) -> BTreeMap<GroupName, Result<GroupSample, String>> {
    let parted: BTreeSet<GroupName> =
        fleet::desired_splits(state, request).into_values().map(|split| split.from).collect();
    let asked = parted.into_iter().map(|name| async move {
        let keys = match state.group_named(name.as_str()) {
            Some(group) => key_scan::sample(context, group, fleet::SAMPLED_KEYS).await,
            None => Ok(GroupSample::default()),
        };
        (name, keys)
    });
    all(asked).await
}

/// Refreshes the cached values of the file's Redis settings from the existing instances.
async fn ask_for_wanted_settings(context: &dyn LeaderContext, state: &State, request: &FleetRequest) {
    let asked = fleet::settings_to_query(state, request);
    if asked.is_empty() {
        return;
    }
    // A client that waits for work polls the plan, and gets cached values; a person gets current ones. A polling client
    // names no files.
    let age_max = if request.files.is_empty() {
        SETTINGS_MS_MIN.max(state.group_count() as DurationMs * SETTINGS_MS_PER_GROUP)
    } else {
        0
    };
    let due = due_for_settings(context, state, &|_| asked.clone(), age_max);
    // Refresh INFO while the settings are read, so that the plan is based on it too.
    let groups: BTreeSet<GroupId> =
        due.iter().filter_map(|(login, _)| Some(state.group_at(login.address)?.id)).collect();
    groups.into_iter().for_each(|group| context.request_info(group));
    refresh_settings(context, due, MAX_CONCURRENT_QUERIES).await;
}

/// Reads the current values of the file's Redis settings from the nodes and spares of Redis Clusters.
async fn ask_cluster_nodes(
    context: &dyn LeaderContext,
    state: &State,
    request: &FleetRequest,
    seeds: &BTreeMap<RedisClusterName, SeedDiscovery>,
) -> BTreeMap<Address, InstancePlanInfo> {
    let nodes = fleet::cluster_nodes_to_query(state, request, seeds).into_iter();
    let asked = nodes.map(|(login, wanted)| async move {
        let address = login.address;
        let settings = read_settings(context, login.clone(), &wanted).await;
        context.redis_settings().put(address, settings.clone(), context.now());
        let info = context.links().ask(login, vec![resp::request(["INFO"])], QUERY_TIMEOUT).await;
        let info = info.unwrap_or_default().pop();
        let memory = read_info(info.as_ref()).ok().map(|info| info.memory);
        let found = InstancePlanInfo {
            settings: Some(settings),
            memory,
            info: info.as_ref().and_then(Reply::as_text).map(|text| CachedInfo::new(text.as_bytes())),
            ..InstancePlanInfo::default()
        };
        (address, found)
    });
    all(asked).await
}

/// Reads the current values of the file's Redis settings from the instances of new groups.
async fn settings_of_new_groups(
    context: &dyn LeaderContext,
    state: &State,
    request: &FleetRequest,
) -> BTreeMap<Address, ObservedSettings> {
    let wanted = &fleet::settings_to_query(state, request);
    let new = match wanted.is_empty() {
        true => Vec::new(),
        false => new_instances(state, request),
    };
    let asked = new.into_iter().map(|login| async move {
        let address = login.address;
        (address, read_settings(context, login, wanted).await)
    });
    all(asked).await
}

/// Reads the access configuration of the instances of each new group that has more than one
/// instance.
async fn ask_for_access(context: &dyn LeaderContext, state: &State, request: &FleetRequest) -> JoiningInstances {
    let groups = fleet::groups_to_create(state, request).into_iter();
    let several = groups.filter(|(group, _)| group.instances.len() > 1);
    let free = several.flat_map(|(group, config)| logins(&group.instances, &config));
    let free = free.filter(|login| state.group_at(login.address).is_none());
    let asked = free.map(|login| async move {
        let address = login.address;
        (address, instance_changes::inspect_joining_instance(context, login, None).await)
    });
    all(asked).await
}

/// Queries which Sentinels currently monitor the groups that may leave mode `observe`: they may have been stopped since the last probe.
/// Omits unreachable instances.
async fn ask_for_sentinels(
    context: &dyn LeaderContext,
    state: &State,
    request: &FleetRequest,
) -> BTreeMap<Address, ObservedSentinels> {
    let groups = fleet::instances_to_check_for_sentinels(state, request).into_iter();
    let instances = groups.flat_map(|(instances, config)| logins(&instances, &config));
    let asked = instances.map(|login| async move {
        let address = login.address;
        let found = context.links().sentinels(login, QUERY_TIMEOUT).await.ok()?;
        Some((address, found))
    });
    let found: Vec<Option<_>> = all(asked).await;
    found.into_iter().flatten().collect()
}

fn new_instances(state: &State, request: &FleetRequest) -> Vec<InstanceConnectInfo> {
    let groups = fleet::groups_to_create(state, request).into_iter();
    groups.flat_map(|(group, config)| logins(&group.instances, &config)).collect()
}

fn logins(instances: &[Address], config: &GroupConfig) -> Vec<InstanceConnectInfo> {
    let login = |address: &Address| InstanceConnectInfo::new(*address, config);
    instances.iter().map(login).collect()
}
