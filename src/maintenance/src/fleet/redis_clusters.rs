//! Plans the Redis Clusters of a fleet file. Only `apply` changes their sections, but their actual
//! shards and replicas may drift from those.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cfgserver_model::text::shell;
use cfgserver_model::{
    Address, ClockReading, ClusterNodeReport, GroupConfig, GroupMode, HostPort, InstanceConnectInfo, RedisCluster,
    RedisClusterConfig, RedisClusterName, RedisClusterSnapshot, SlotGoal, SlotOptions, ValueChange, redis_settings,
    settings,
};
use cfgserver_protocol::FleetRequest;
use cfgserver_redis_cluster::{ClusterInput, PlannedSlots, UNREAD_USERS, settings_warning, spare_blocker};
use cfgserver_state::{AppliedRedisCluster, ClusterClaim, InstanceOwner, State};

use super::RefusalCode;
use super::plan::{FleetPlanDraft, FleetPlanLine, KeptDrift};
use super::redis::{abnormal, with_decisive_settings};
use super::settings::{text, with};
use crate::rollout::DesiredSettings;

/// Prefix of the Redis Cluster sections in a fleet file.
const SECTION: &str = "redis-clusters";

/// The replies of a section's seeds, and the Redis Cluster discovered through the first seed that
/// knows any slots.
#[derive(Clone, Debug)]
pub struct SeedDiscovery {
    pub seeds: BTreeMap<String, Result<(Address, Arc<ClusterNodeReport>), String>>,
    pub cluster: RedisCluster,
    pub picture: RedisClusterSnapshot,
    /// The plan for reaching the section's `shards` and `replicas`, if those are new.
    pub reshaping: Option<(SlotGoal, PlannedSlots)>,
    /// The options of that plan.
    pub options: SlotOptions,
}

/// Returns the sections whose seeds must be queried, with their connection settings. Unchanged
/// sections are skipped, so that a nightly `apply` does not fail on a seed that is down or was
/// replaced.
pub fn seeds_to_query<'a>(
    state: &State,
    request: &'a FleetRequest,
) -> Vec<(&'a RedisClusterName, RedisClusterConfig, GroupConfig)> {
    let asked = wanted(state, request).filter(|(name, wanted)| {
        let known = state.redis_cluster(name.as_str());
        request.overwrite || known.is_none_or(|known| known.config != *wanted || known.is_unconfirmed())
    });
    asked.map(|(name, wanted)| (name, wanted.clone(), config(request, &wanted))).collect()
}

fn config(request: &FleetRequest, wanted: &RedisClusterConfig) -> GroupConfig {
    let levels = [request.fleet.defaults.settings.as_slice(), &wanted.settings];
    settings::inherited(&GroupConfig::default(), levels.into_iter())
}

/// Returns the sections that the request selects. Keeps the current passwords if the file has none,
/// as is the case after an export.
fn wanted<'a, 'b>(
    state: &'b State,
    request: &'a FleetRequest,
) -> impl Iterator<Item = (&'a RedisClusterName, RedisClusterConfig)> + use<'a, 'b> {
    let sections = request.fleet.redis_clusters.iter();
    let meant = sections.filter(|(name, _)| request.covers(name.as_str()) && !request.is_about_settings());
    meant.map(move |(name, wanted)| {
        let known = state.redis_cluster(name.as_str());
        let secrets = known.into_iter().flat_map(|known| &known.config.settings);
        let named = || wanted.settings.iter().chain(&request.fleet.defaults.settings);
        let has_any = named().any(|setting| settings::row(setting).is_secret);
        let kept = secrets.filter(|secret| settings::row(secret).is_secret && !has_any);
        let mut all: Vec<_> = wanted.settings.iter().chain(kept).cloned().collect();
        all.sort_by_key(|setting| settings::row(setting).name);
        (name, RedisClusterConfig { settings: all, ..wanted.clone() })
    })
}

pub(super) fn plan(draft: &mut FleetPlanDraft<'_>) {
    refuse_taken_names(draft);
    refuse_shared_spares(draft);
    for (name, wanted) in wanted(draft.state, draft.request) {
        if !is_possible(draft, name, &wanted) {
            continue;
        }
        let known = draft.state.redis_cluster(name.as_str()).cloned();
        let (seen, shape) = (draft.input.seeds.get(name), wanted.shape);
        match (&known, seen) {
            (None, Some(seen)) => new(draft, wanted, seen, 0),
            (Some(known), Some(seen)) => existing(draft, known, wanted, seen),
            (_, None) => {}
        }
        // The next `apply` does not restart a cancelled or aborted change, so report the difference as kept.
        if let Some(known) = known.filter(|_| !draft.request.overwrite) {
            let (before, mut present) = (known.config.shape, known.current_config());
            if before.shards != shape.shards {
                present.shape.shards = before.shards;
            }
            if before.replicas != shape.replicas {
                present.shape.replicas = before.replicas;
            }
            let values = known.config.differences(&present).into_iter();
            draft.plan.kept.extend(values.map(|value| KeptDrift {
                of: format!("redis cluster {name}"),
                value,
                author: known.work.halted.as_ref().map(ToString::to_string).unwrap_or_default(),
            }));
        }
    }
}

/// Adds the change of shards and replicas to the plan. Returns the work that it starts.
fn reshape(draft: &mut FleetPlanDraft<'_>, seen: &SeedDiscovery) -> Option<(SlotGoal, BTreeSet<Address>)> {
    let (name, (goal, planned)) = (&seen.cluster.name, seen.reshaping.as_ref()?);
    let (shape, founds) = (seen.cluster.config.shape, *goal == SlotGoal::Found);
    if !planned.refused.is_empty() {
        let option = if shape.shards.is_some() { "shards" } else { "replicas" };
        let lines = planned.refused.iter().map(|why| format!("cannot set up the shards and replicas of {name}: {why}"));
        draft.refuse(RefusalCode::CannotChange, &[&SECTION, name, &option], lines.collect());
        return None;
    }
    if planned.plan.is_empty() && !founds {
        return None;
    }
    let is_observed = config(draft.request, &seen.cluster.config).mode == GroupMode::Observe;
    let observed = is_observed.then(|| {
        format!("{name} is in observe mode: its shards and replicas will not change until it leaves that mode.")
    });
    draft.plan.mind.extend(observed);
    let present = if founds { 0 } else { seen.picture.shards.len() };
    draft.plan.changes.push(FleetPlanLine::ReshapeRedisCluster {
        name: name.clone(),
        shards_before: present,
        shards: shape.shards.filter(|_| !seen.options.keeps_shards).map_or(present, usize::from),
        lines: planned.lines.clone(),
    });
    Some((*goal, seen.cluster.work.freed.iter().filter(|_| founds).copied().collect()))
}

/// Refuses a change that would leave slots open.
fn refuse_if_busy(draft: &mut FleetPlanDraft<'_>, known: &RedisCluster) -> bool {
    let (name, Some(slots)) = (&known.name, &known.work.slots) else {
        return false;
    };
    let line = format!(
        "the {} of {name} is in progress: wait for it to finish, or run: cfgserver maintenance cancel {}",
        slots.goal,
        shell::operand(name)
    );
    draft.refuse(RefusalCode::CannotChange, &[&SECTION, name], vec![line]);
    true
}

/// Refuses a Redis Cluster named like a pool or group, which would make `status NAME` ambiguous.
fn refuse_taken_names(draft: &mut FleetPlanDraft<'_>) {
    let (state, fleet) = (draft.state, &draft.request.fleet);
    let known = state.redis_clusters().map(|cluster| &cluster.name);
    let known = known.filter(|name| !fleet.redis_clusters.contains_key(*name));
    for name in fleet.redis_clusters.keys().chain(known) {
        let is_pool =
            state.pool(name.as_str()).is_some() || fleet.pools.keys().any(|pool| pool.as_str() == name.as_str());
        let other = match (is_pool, draft.will_have(name)) {
            (true, _) => "pool",
            (false, true) => "group",
            (false, false) => continue,
        };
        let line = format!("{name} is the name of both a {other} and a Redis Cluster: rename one of them");
        draft.refuse(RefusalCode::Invalid, &[&SECTION, name], vec![line]);
    }
}

fn refuse_shared_spares(draft: &mut FleetPlanDraft<'_>) {
    let (state, fleet) = (draft.state, &draft.request.fleet);
    let mut owners: BTreeMap<Address, String> = BTreeMap::new();
    if fleet.redis_clusters.values().any(|wanted| !wanted.spares.is_empty()) {
        let groups = fleet.groups.iter();
        owners.extend(groups.flat_map(|(name, group)| {
            group.instances.iter().map(move |address| (*address, format!("in group {name}")))
        }));
    }
    let unlisted = state.redis_clusters().filter(|cluster| !fleet.redis_clusters.contains_key(&cluster.name));
    for cluster in unlisted.filter(|_| draft.request.prune.is_none()) {
        owners.extend(cluster.spares().map(|spare| (spare, format!("a spare of {}", cluster.name))));
    }
    for (name, wanted) in &fleet.redis_clusters {
        for spare in &wanted.spares {
            if let Some(other) = owners.insert(*spare, format!("a spare of {name}")) {
                let line =
                    format!("{spare} is {other} and also a spare of {name}: an instance can have only one owner");
                draft.refuse(RefusalCode::Invalid, &[&SECTION, name, &"spares"], vec![line]);
            }
        }
    }
}

/// Validates a section, and refuses it if no fleet file could contain it. The CLI never sends such
/// a section, but other clients may.
fn is_possible(draft: &mut FleetPlanDraft<'_>, name: &RedisClusterName, wanted: &RedisClusterConfig) -> bool {
    let mut rows = wanted.settings.iter().map(settings::row);
    let mut redis = wanted.redis.iter();
    if let Some(fault) = redis.find_map(|(name, value)| abnormal(name, value, redis_settings::check_for_cluster)) {
        draft.refuse(RefusalCode::Invalid, &[&SECTION, name, &"redis"], vec![fault]);
        return false;
    }
    let foreign = rows.find(|row| !RedisClusterConfig::SETTINGS.contains(&row.name));
    let fault = match (foreign, wanted.seeds.iter().find_map(|seed| seed.parse::<HostPort>().err())) {
        (Some(row), _) => format!("{} is not a Redis Cluster setting", row.name),
        (None, Some(error)) => error.to_string(),
        (None, None) if wanted.seeds.is_empty() && wanted.shape.shards.is_none() => {
            format!("{name} needs seeds: the addresses of some of its nodes")
        }
        (None, None) if wanted.shape.shards == Some(0) || wanted.shape.min_nodes() > RedisCluster::NODES_MAX => {
            format!("{name} must have at least 1 shard and at most {} nodes", RedisCluster::NODES_MAX)
        }
        (None, None) if wanted.seeds.len().max(wanted.spares.len()) > RedisCluster::NODES_MAX => {
            format!("{name} has more than {} seeds or spares", RedisCluster::NODES_MAX)
        }
        (None, None) => return true,
    };
    draft.refuse(RefusalCode::Invalid, &[&SECTION, name], vec![fault]);
    false
}

/// Returns why a seed does not belong to `cluster`. A known node that is merely down is not an
/// error.
fn seed_fault(seen: &SeedDiscovery, seed: &String, cluster: &RedisCluster) -> Option<String> {
    match seen.seeds.get(seed)? {
        Ok((_, answers)) if cluster.nodes.contains_key(&answers.view.id) => None,
        Ok((_, answers)) if !answers.view.knows_slots() => {
            let founds = seen.reshaping.as_ref().is_some_and(|(goal, _)| *goal == SlotGoal::Found);
            (!founds).then(|| format!("seed {seed} is not in a Redis Cluster with assigned slots"))
        }
        Ok(_) => Some(format!("seed {seed} belongs to a different Redis Cluster")),
        Err(_) if seed.parse().is_ok_and(|address| cluster.node_at(address).is_some()) => None,
        Err(why) => Some(format!("seed {seed} {why}")),
    }
}

fn refuse_seeds(draft: &mut FleetPlanDraft<'_>, name: &RedisClusterName, mut lines: Vec<String>, advice: &str) -> bool {
    if lines.is_empty() {
        return false;
    }
    lines.push(advice.to_owned());
    draft.refuse(RefusalCode::CannotJoin, &[&SECTION, name, &"seeds"], lines);
    true
}

fn new(draft: &mut FleetPlanDraft<'_>, wanted: RedisClusterConfig, seen: &SeedDiscovery, on: u64) {
    let (found, name) = (&seen.cluster, &seen.cluster.name);
    let mut faults: Vec<String> = wanted.seeds.iter().filter_map(|seed| seed_fault(seen, seed, found)).collect();
    let is_unseen = faults.is_empty() && found.nodes.is_empty();
    faults.extend(is_unseen.then(|| format!("{name} has no seeds and no empty spare")));
    let recorded = draft.state.redis_clusters().map(Arc::as_ref);
    let planned = draft.input.seeds.values().map(|seen| &seen.cluster);
    let mut others = recorded.chain(planned.filter(|other| other.name < *name)).filter(|other| other.name != *name);
    let same = others.find(|other| found.nodes.keys().any(|id| other.nodes.contains_key(id)));
    faults.extend(same.map(|other| format!("the seeds of {name} belong to Redis Cluster {}", other.name)));
    let claimed = found.nodes.iter().filter(|_| same.is_none()).find_map(|(id, node)| {
        let owner = draft.state.other_owner(found, node.address, id)?;
        matches!(owner, InstanceOwner::RedisCluster(_, ClusterClaim::Node)).then(|| format!("{} {owner}", node.address))
    });
    faults.extend(claimed);
    let unresolved = seen.picture.unresolved_names().next();
    faults.extend(unresolved.map(|host| {
        format!("a node announces the host name {host} (cluster-announce-ip), which the cfgserver nodes cannot resolve")
    }));
    let in_group = found.nodes.values().find_map(|node| Some((node.address, draft.state.group_at(node.address)?)));
    faults.extend(in_group.map(|(address, group)| {
        format!(
            "{address} is in group {}. Remove that first: cfgserver group remove {}",
            group.name,
            shell::operand(&group.name)
        )
    }));
    if refuse_seeds(
        draft,
        name,
        faults,
        "The seeds must be nodes of the same Redis Cluster. To create a new one, use empty instances and set shards = N.",
    ) {
        return;
    }
    mind_spares(draft, seen);
    draft.plan.changes.push(FleetPlanLine::AddRedisCluster {
        name: name.clone(),
        shards: seen.picture.shards.len(),
        nodes: found.nodes.len(),
        spares: wanted.spares.len(),
        mode: config(draft.request, &wanted).mode,
    });
    let begins = reshape(draft, seen);
    let applied = AppliedRedisCluster {
        on,
        config: Some(wanted),
        nodes: Some(found.nodes.clone()),
        options: begins.as_ref().map(|_| seen.options).unwrap_or_default(),
        begins,
    };
    draft.change.redis_clusters.insert(name.clone(), applied);
}

fn existing(draft: &mut FleetPlanDraft<'_>, known: &RedisCluster, wanted: RedisClusterConfig, seen: &SeedDiscovery) {
    let (name, found) = (&known.name, &seen.cluster.nodes);
    let is_another = !found.is_empty() && !found.keys().any(|id| known.nodes.contains_key(id));
    // The record may be outdated: most nodes can have been replaced since a backup, or while cfgserver was down.
    let is_outdated = !found.is_empty() && !known.is_known_by(|id| found.contains_key(id));
    if is_outdated && (draft.request.overwrite || known.is_unconfirmed()) && known.work.slots.is_none()
        || is_another && draft.request.overwrite
    {
        return new(draft, wanted, seen, known.changed);
    }
    let is_reshaped =
        seen.reshaping.as_ref().is_some_and(|(_, planned)| !planned.plan.is_empty() || !planned.refused.is_empty());
    if known.config == wanted && !is_reshaped || known.config.shape != wanted.shape && refuse_if_busy(draft, known) {
        return;
    }
    let members = if is_another || found.is_empty() { known } else { &seen.cluster };
    let added = wanted.seeds.iter().filter(|seed| !known.config.seeds.contains(seed));
    let faults = added.filter_map(|seed| seed_fault(seen, seed, members)).collect();
    if refuse_seeds(
        draft,
        name,
        faults,
        &format!("If {name} should refer to a different Redis Cluster from now on: --overwrite"),
    ) {
        return;
    }
    if wanted.spares != known.config.spares && !found.is_empty() {
        mind_spares(draft, seen);
    }
    let mut values = known.config.differences(&wanted);
    let [before, after] =
        [&known.config, &wanted].map(|one| with(&config(draft.request, &RedisClusterConfig::default()), &one.settings));
    let rows = settings::differing(&before, &after).into_iter();
    values.extend(rows.map(|row| ValueChange::new(row.name, text(row, &before), text(row, &after))));
    values.extend(redis_changes(&known.config, &wanted));
    let line = (known.config != wanted).then(|| FleetPlanLine::ChangeRedisCluster { name: name.clone(), values });
    draft.plan.changes.extend(line);
    let begins = reshape(draft, seen);
    let applied = AppliedRedisCluster {
        on: known.changed,
        config: Some(wanted),
        nodes: None,
        options: begins.as_ref().map(|_| seen.options).unwrap_or_default(),
        begins,
    };
    draft.change.redis_clusters.insert(name.clone(), applied);
}

fn redis_changes(before: &RedisClusterConfig, after: &RedisClusterConfig) -> Vec<ValueChange> {
    let names = BTreeSet::from_iter(before.redis.keys().chain(after.redis.keys()));
    let change = |name: &String| {
        let kind = redis_settings::find(name)?.kind;
        let [from, to] = [before, after].map(|one| one.redis.get(name).map(|value| kind.display_value(value)));
        (from != to)
            .then(|| ValueChange::new(&format!("redis.{name}"), from.unwrap_or_default(), to.unwrap_or_default()))
    };
    names.into_iter().filter_map(change).collect()
}

/// Plans only the Redis settings of the Redis Clusters that exist, for `--only settings`.
pub(super) fn plan_redis_settings(draft: &mut FleetPlanDraft<'_>) {
    let (state, request) = (draft.state, draft.request);
    for (name, section) in &request.fleet.redis_clusters {
        let known = state.redis_cluster(name.as_str()).filter(|_| request.covers(name.as_str()));
        let Some(known) =
            known.filter(|known| known.config.redis != section.redis && is_possible(draft, name, section))
        else {
            continue;
        };
        let values = redis_changes(&known.config, section);
        draft.plan.changes.push(FleetPlanLine::ChangeRedisCluster { name: name.clone(), values });
        let applied = AppliedRedisCluster {
            on: known.changed,
            config: Some(RedisClusterConfig { redis: section.redis.clone(), ..known.config.clone() }),
            nodes: None,
            begins: None,
            options: SlotOptions::default(),
        };
        draft.change.redis_clusters.insert(name.clone(), applied);
    }
}

/// Returns the nodes and spares whose Redis settings a plan needs, each with those settings.
pub fn cluster_nodes_to_query(
    state: &State,
    request: &FleetRequest,
    seeds: &BTreeMap<RedisClusterName, SeedDiscovery>,
) -> Vec<(InstanceConnectInfo, DesiredSettings)> {
    let mut nodes = Vec::new();
    let sections = request.fleet.redis_clusters.iter();
    for (name, section) in sections.filter(|(name, section)| request.covers(name.as_str()) && !section.redis.is_empty())
    {
        let (seen, known) = (seeds.get(name), state.redis_cluster(name.as_str()));
        let clusters = seen.map(|seen| &seen.cluster).into_iter().chain(known.map(Arc::as_ref));
        let addresses =
            clusters.clone().flat_map(|one| one.nodes.values().map(|node| node.address).chain(one.spares()));
        let Some(login) = clusters.clone().next().map(|one| config(request, &one.config)) else {
            continue;
        };
        let asked = with_decisive_settings(section.redis.clone());
        let node = |address| (InstanceConnectInfo::new(address, &login), asked.clone());
        nodes.extend(BTreeSet::from_iter(addresses).into_iter().map(node));
    }
    nodes
}

fn mind_spares(draft: &mut FleetPlanDraft<'_>, seen: &SeedDiscovery) {
    let input = ClusterInput {
        state: draft.state,
        cluster: &seen.cluster,
        snapshot: &seen.picture,
        times: ClockReading::default(),
    };
    for spare in seen.cluster.spares() {
        let fault = spare_blocker(&input, spare, None);
        let name = &seen.cluster.name;
        draft.plan.mind.extend(fault.map(|why| format!("{spare} cannot be used as a spare of {name}: it {why}.")));
    }
    // Avoid duplicates: a plan that adds shards or replicas already has these warnings for the spares that it uses.
    if seen.reshaping.iter().all(|(_, planned)| planned.plan.joining.is_empty()) {
        let name = &seen.cluster.name;
        let differing = seen.cluster.spares().filter_map(|spare| {
            let why = settings_warning(&input, seen.picture.outside.get(&spare)?.as_ref().ok()?, None)?;
            Some(format!("{spare}, a spare of {name}, {why}."))
        });
        let users = seen.picture.has_unread_users.then(|| format!("In {name}, {UNREAD_USERS}."));
        draft.plan.mind.extend(differing.chain(users));
    }
}

/// Removes the record of a Redis Cluster that is no longer in any file.
pub(super) fn remove(draft: &mut FleetPlanDraft<'_>, cluster: &RedisCluster) {
    if refuse_if_busy(draft, cluster) {
        return;
    }
    let applied = AppliedRedisCluster {
        on: cluster.changed,
        config: None,
        nodes: None,
        begins: None,
        options: SlotOptions::default(),
    };
    let name = cluster.name.clone();
    draft.change.redis_clusters.insert(name.clone(), applied);
    draft.plan.changes.push(FleetPlanLine::RemoveRedisCluster { name });
}
