//! Plans changes to Redis settings: which instances must change, based on their current values.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cfgserver_model::redis_settings::{
    self, DISRUPTIVE_SETTINGS, RedisSetting, SettingDisruption, SettingSideEffect, disruptions, info_of_new_group,
    new_disruptions,
};
use cfgserver_model::replies::parse_info;
use cfgserver_model::text::{count, count_are, count_with_verb, data_size, shell};
use cfgserver_model::{
    Address, CachedInfo, Group, GroupName, MemorySizes, RedisCluster, RunId, SettingOverrides, ValueChange,
};
use cfgserver_protocol::FleetRequest;
use cfgserver_state::{RolloutOptions, SettingSource, State};

use super::RefusalCode;
use super::effects::abbreviate_names;
use super::plan::{FleetPlanDraft, FleetPlanLine};
use crate::rollout::{
    self, DesiredSettings, ObservedSettings, RolloutPermit, RolloutTarget, SettingMismatch, instances, is_selected,
    permit_for_group,
};

/// Memory usage, in percent of `maxmemory`, at which an instance will soon evict keys or refuse
/// writes.
const FULL_PERCENT: u64 = 95;

/// The observations of one instance that a fleet plan uses.
#[derive(Clone, Debug, Default)]
pub struct InstancePlanInfo {
    pub settings: Option<ObservedSettings>,
    pub memory: Option<MemorySizes>,
    /// The text of the instance's last INFO.
    pub info: Option<CachedInfo>,
    /// A foreign Sentinel that monitors the instance's group.
    pub foreign_sentinel: Option<Address>,
    /// Whether the instance must be upgraded before it can load its primary's data.
    pub needs_upgrade: bool,
    /// Why the instance's group cannot have `confirming-replicas`.
    pub config_denied: Option<String>,
    /// Why the group cannot have it together with `config-rewrite no`.
    pub unsupervised: Option<String>,
}

impl InstancePlanInfo {
    /// Returns the instance's restrictions under its current settings, and under `values`.
    fn stops(&self, seen: &ObservedSettings, values: &DesiredSettings) -> [BTreeSet<SettingDisruption>; 2] {
        let info = self.info.as_ref().map(CachedInfo::to_bytes).unwrap_or_default();
        let present = |name: &str| seen.value(redis_settings::find(name)?.name).map(str::to_owned);
        let wanted = |name: &str| {
            let wanted = values.get(redis_settings::find(name)?.name);
            wanted.cloned().or_else(|| present(name))
        };
        match info.as_slice() {
            [] => Default::default(),
            info => [disruptions(&present, info), disruptions(&wanted, info)],
        }
    }
}

/// Returns the Redis settings to query before planning: those in the file, and those that are
/// already desired.
pub fn settings_to_query(state: &State, request: &FleetRequest) -> DesiredSettings {
    let fleet = &request.fleet;
    let passed_on = std::iter::once(&fleet.defaults).chain(fleet.pool_settings.values());
    let own = fleet.groups.values().map(|group| &group.own);
    let mut asked: DesiredSettings = passed_on.chain(own).flat_map(|own| own.redis.clone()).collect();
    let present = state.defaults().into_iter().chain(state.pools().map(|pool| pool.own.as_ref()));
    asked.extend(present.flat_map(|own| own.redis.clone()));
    asked.extend(state.groups().flat_map(|group| group.own.redis.clone()));
    with_decisive_settings(asked)
}

/// Adds the settings that decide what the others do to clients.
pub(super) fn with_decisive_settings(mut asked: DesiredSettings) -> DesiredSettings {
    let decisive = || DISRUPTIVE_SETTINGS.iter().filter_map(|name| redis_settings::find(name));
    if decisive().any(|setting| asked.contains_key(setting.name)) {
        for setting in decisive() {
            asked.entry(setting.name.to_owned()).or_default();
        }
    }
    asked
}

/// Returns why a setting is invalid, or not in normal form.
pub(super) fn abnormal(
    name: &str,
    value: &str,
    check: impl Fn(&str, &str) -> Result<(&'static str, String), String>,
) -> Option<String> {
    match check(name, value) {
        Ok(normal) if normal.0 == name && normal.1 == value => None,
        Ok((name, value)) => Some(format!("Redis settings must be sent in normalized form: {name} {value}")),
        Err(fault) => Some(fault),
    }
}

/// Refuses Redis setting values that are invalid or not in normal form.
pub(super) fn check(draft: &mut FleetPlanDraft<'_>) {
    let fleet = &draft.request.fleet;
    let named = |of: &str, name: &str| vec![of.to_owned(), name.to_owned()];
    let defaults = std::iter::once((vec!["defaults".to_owned()], &fleet.defaults));
    let pools = fleet.pool_settings.iter().map(|(name, own)| (named("pools", name.as_str()), own));
    let groups = fleet.groups.iter().map(|(name, group)| (named("groups", name.as_str()), &group.own));
    let all: Vec<(Vec<String>, &SettingOverrides)> = defaults.chain(pools).chain(groups).collect();
    for (place, own) in all {
        for (name, value) in &own.redis {
            let Some(fault) = abnormal(name, value, redis_settings::check) else {
                continue;
            };
            let place: Vec<&dyn std::fmt::Display> = place.iter().map(|part| part as _).collect();
            draft.refuse(RefusalCode::Invalid, &place, vec![fault]);
        }
    }
}

/// Returns a Redis setting on which a group's pools disagree, and which the group does not set
/// itself.
pub(super) fn disagreement<'a>(
    pools: impl Iterator<Item = Option<&'a SettingOverrides>>,
    own: Option<&DesiredSettings>,
) -> Option<String> {
    let none = DesiredSettings::new();
    let levels: Vec<&DesiredSettings> = pools.map(|pool| pool.map_or(&none, |pool| &pool.redis)).collect();
    let mut names = levels.iter().flat_map(|level| level.keys());
    let is_open = |name: &&String| {
        let differs = levels.iter().any(|level| level.get(*name) != levels[0].get(*name));
        differs && own.is_none_or(|own| !own.contains_key(*name))
    };
    names.find(is_open).map(|name| format!("redis.{name}"))
}

/// The instances and groups that receive one setting value from one source.
#[derive(Default)]
struct SettingImpact {
    /// Number of changing instances, by their current value.
    from: BTreeMap<String, u64>,
    groups: BTreeSet<GroupName>,
}

/// The impact of each change, keyed by the source of the value, the setting's name and its new
/// value.
type SettingImpacts = BTreeMap<(SettingSource, &'static str, String), SettingImpact>;

/// Records the changes to one instance of a group. `wanted` holds the desired values and their
/// sources.
fn note_changes(
    changing: &mut SettingImpacts,
    group: &Group,
    wanted: &BTreeMap<&str, (&str, SettingSource)>,
    differences: Vec<SettingMismatch>,
) {
    for one in differences {
        let Some((_, source)) = wanted.get(one.setting.name) else {
            continue;
        };
        let row = changing.entry((source.clone(), one.setting.name, one.desired)).or_default();
        *row.from.entry(one.setting.kind.display_value(&one.current)).or_default() += 1;
        row.groups.insert(group.name.clone());
    }
}

/// Returns the changes assumed for an instance whose current settings are unknown.
fn unseen(before: &DesiredSettings, values: &DesiredSettings) -> Vec<SettingMismatch> {
    let is_new = |(name, value): &(&String, &String)| before.get(*name) != Some(*value);
    let difference = |(name, value): (&String, &String)| {
        Some(SettingMismatch {
            setting: redis_settings::find(name)?,
            desired: value.clone(),
            current: before.get(name).map_or("unknown", String::as_str).to_owned(),
        })
    };
    values.iter().filter(is_new).filter_map(difference).collect()
}

/// Collects the plan's warnings about instances that a settings change affects.
#[derive(Default)]
struct RolloutWarnings {
    changing: BTreeSet<GroupName>,
    stops: BTreeMap<SettingDisruption, BTreeSet<GroupName>>,
    /// The processes whose memory was judged. A new group may list a process at two addresses.
    judged: BTreeSet<RunId>,
    deleting: u64,
    refusing: u64,
    /// The memory of the host, for each instance whose `maxmemory` would be higher.
    small_hosts: Vec<u64>,
    silent: Vec<Address>,
    left_alone: BTreeMap<String, u64>,
    unsaved: u64,
}

/// Adds the changing instances to the plan, and starts a rollout if there are any. `after` is the
/// state with the whole change applied.
pub(super) fn describe(draft: &mut FleetPlanDraft<'_>, after: &State) {
    let only: Vec<String> = draft.request.names().map(str::to_owned).collect();
    let mut changing = SettingImpacts::new();
    let mut minded = RolloutWarnings::default();
    let unsaved = draft.state.rollout().map(|rollout| &rollout.unsaved);
    let (mut has_work, mut is_changed) = (false, false);
    let mut sent = BTreeSet::new();
    for group in after.groups_by_name().filter(|group| is_selected(after, &only, group)) {
        let wanted = after.desired_redis_settings(group);
        let values: DesiredSettings =
            wanted.iter().map(|(name, (value, _))| ((*name).to_owned(), (*value).to_owned())).collect();
        let Some(before) = draft.state.group(group.id) else {
            // A new group's current disruptions are unknown, so warn of all that its desired settings would cause.
            let value = |name: &str| values.get(redis_settings::find(name)?.name).cloned();
            let info = info_of_new_group(group.members.len().saturating_sub(1));
            minded.note_stops(&group.name, disruptions(&value, info.as_bytes()));
            has_work |= !values.is_empty();
            is_changed |= !values.is_empty();
            for address in instances(group) {
                let facts = (draft.input.instance)(group, address);
                let Some(seen @ ObservedSettings::Values(_)) = &facts.settings else {
                    continue;
                };
                let differences = seen.differences(&values);
                minded.note_memory(&facts, seen, &values, differences.iter().map(|one| one.setting));
                note_changes(&mut changing, group, &wanted, differences);
            }
            continue;
        };
        let before = rollout::desired_settings(draft.state, before);
        is_changed |= values != before;
        for address in instances(group) {
            minded.unsaved += u64::from(unsaved.is_some_and(|unsaved| unsaved.contains(&address)));
            if values.is_empty() {
                continue;
            }
            let facts = (draft.input.instance)(group, address);
            let Some(seen @ ObservedSettings::Values(_)) = &facts.settings else {
                minded.silent.push(address);
                note_changes(&mut changing, group, &wanted, unseen(&before, &values));
                continue;
            };
            let mut differences = seen.differences(&values);
            // CONFIG GET shows some values ambiguously. A newly desired one counts as set if it is displayed the same.
            let is_new = |one: &SettingMismatch| match before.get(one.setting.name) {
                Some(before) => *before != one.desired,
                None => one.setting.kind.display_value(&one.current) != one.setting.kind.display_value(&one.desired),
            };
            let unsure = seen.unsure(&values, &values.keys().cloned().collect());
            let unsure: Vec<SettingMismatch> = unsure.into_iter().filter(is_new).collect();
            sent.extend(unsure.iter().map(|one| one.setting.name.to_owned()));
            differences.extend(unsure);
            if differences.is_empty() {
                continue;
            }
            minded.note_change(&group.name, &facts, seen, &values, &differences);
            if let RolloutPermit::Refused(reason) = permit_for_group(group, facts.foreign_sentinel, draft.input.wall) {
                *minded.left_alone.entry(reason).or_default() += 1;
            }
            note_changes(&mut changing, group, &wanted, differences);
        }
    }
    let clusters = after.redis_clusters();
    for cluster in clusters.filter(|cluster| only.is_empty() || only.iter().any(|only| only == cluster.name.as_str())) {
        let before = draft.state.redis_cluster(cluster.name.as_str());
        let is_new =
            !cluster.config.redis.is_empty() && before.is_none_or(|before| before.config.redis != cluster.config.redis);
        is_changed |= is_new;
        has_work |= describe_cluster(draft, cluster, &mut minded, &mut sent) || is_new;
    }
    has_work |= !changing.is_empty() || minded.unsaved > 0;
    for ((source, name, to), row) in changing {
        put(draft, after, &source, name, &to, row);
    }
    minded.tell(draft, after);
    draft.plan.rollout = has_work;
    // Keep an open rollout that covers the same work: a new one would make the canary group soak again.
    let open = draft.state.rollout().filter(|rollout| rollout.is_open());
    let goes_on = !is_changed && open.is_some_and(|open| open.wanted.only.is_empty() || open.wanted.only == only);
    draft.change.rollout =
        (has_work && !goes_on).then_some(RolloutOptions { soak_ms: draft.request.soak_ms, only, unsure: sent });
}

/// Adds the changing nodes and spares of a Redis Cluster to the plan. Returns whether there are any.
fn describe_cluster(
    draft: &mut FleetPlanDraft<'_>,
    cluster: &Arc<RedisCluster>,
    minded: &mut RolloutWarnings,
    sent: &mut BTreeSet<String>,
) -> bool {
    let (state, values) = (draft.state, &cluster.config.redis);
    let before = state.redis_cluster(cluster.name.as_str()).map(|before| &before.config.redis);
    let is_new = |name: &&String| before.and_then(|before| before.get(*name)) != values.get(*name);
    let new = BTreeSet::from_iter(values.keys().filter(is_new).cloned());
    let mut changing = BTreeMap::<&str, SettingImpact>::new();
    for shard in RolloutTarget::of_cluster(cluster) {
        for address in shard.instances() {
            minded.unsaved += u64::from(state.rollout().is_some_and(|rollout| rollout.unsaved.contains(&address)));
            let Some(facts) = draft.input.cluster_nodes.get(&address) else {
                continue;
            };
            let Some(seen @ ObservedSettings::Values(_)) = &facts.settings else {
                minded.silent.push(address);
                continue;
            };
            let unsure = seen.unsure(values, &new);
            sent.extend(unsure.iter().map(|one| one.setting.name.to_owned()));
            let differences = [seen.differences(values), unsure].concat();
            if differences.is_empty() {
                continue;
            }
            minded.note_change(&shard.name(), facts, seen, values, &differences);
            if let Some(reason) = state.observe_only_reason(cluster) {
                *minded.left_alone.entry(reason).or_default() += 1;
            }
            for one in differences {
                let from = one.setting.kind.display_value(&one.current);
                *changing.entry(one.setting.name).or_default().from.entry(from).or_default() += 1;
            }
        }
    }
    let lines = changing.iter().filter_map(|(name, row)| {
        Some(FleetPlanLine::ChangeSetting {
            of: format!("redis cluster {}", cluster.name),
            value: row.value(redis_settings::find(name)?, values.get(*name)?),
            note: count_with_verb(row.from.values().sum(), "instance", ["changes", "change"]),
        })
    });
    // List each setting once: drop it from the Redis Cluster's line if it gets a line with an instance count.
    draft.plan.changes.retain_mut(|line| match line {
        FleetPlanLine::ChangeRedisCluster { name, values } if *name == cluster.name && !values.is_empty() => {
            values.retain(|value| value.name.strip_prefix("redis.").is_none_or(|name| !changing.contains_key(name)));
            !values.is_empty()
        }
        _ => true,
    });
    draft.plan.changes.extend(lines);
    !changing.is_empty()
}

impl SettingImpact {
    /// Returns the change from the most frequent current value.
    fn value(&self, setting: &RedisSetting, to: &str) -> ValueChange {
        let most = self.from.iter().max_by_key(|(_, instances)| **instances);
        ValueChange {
            name: format!("redis.{}", setting.name),
            from: most.map(|(value, _)| value.clone()).unwrap_or_default(),
            to: setting.kind.display_value(to),
        }
    }
}

fn put(
    draft: &mut FleetPlanDraft<'_>,
    after: &State,
    source: &SettingSource,
    name: &str,
    to: &str,
    row: SettingImpact,
) {
    let Some(setting) = redis_settings::find(name) else {
        return;
    };
    let value = row.value(setting, to);
    if *source == SettingSource::Own {
        let groups = row.groups.into_iter().collect();
        return draft.plan.changes.push(FleetPlanLine::ChangeGroups { groups, value });
    }
    let instances: u64 = row.from.values().sum();
    let note = format!(
        "{}{}",
        count_with_verb(instances, "instance", ["changes", "change"]),
        keepers(after, source, setting, to)
    );
    let of = source.to_string();
    draft.plan.changes.push(FleetPlanLine::ChangeSetting { of, value, note });
}

/// Describes the instances that get a different value from another level.
fn keepers(after: &State, of: &SettingSource, setting: &RedisSetting, to: &str) -> String {
    let is_in = |group: &Group| match of {
        SettingSource::Pool(pool) => after.pools_of(&group.name).contains(pool),
        _ => true,
    };
    let (mut values, mut names, mut number) = (BTreeSet::new(), BTreeSet::new(), 0);
    for group in after.groups_by_name().filter(|group| is_in(group)) {
        match after.desired_redis_settings(group).get(setting.name) {
            Some((value, source)) if source != of && *value != to => {
                values.insert(setting.kind.display_value(value));
                names.insert(match source {
                    SettingSource::Own => group.name.to_string(),
                    other => other.to_string(),
                });
                number += instances(group).len();
            }
            _ => {}
        }
    }
    if number == 0 {
        return String::new();
    }
    let value = match values.len() {
        1 => values.pop_first().unwrap_or_default(),
        _ => "their own values".to_owned(),
    };
    let verb = if number == 1 { "keeps" } else { "keep" };
    format!("; {number} {verb} {value} (set in {})", abbreviate_names(names.into_iter()))
}

impl RolloutWarnings {
    /// Notes what an instance will do to its clients after these changes.
    fn note_change(
        &mut self,
        group: &GroupName,
        facts: &InstancePlanInfo,
        seen: &ObservedSettings,
        values: &DesiredSettings,
        differences: &[SettingMismatch],
    ) {
        self.changing.insert(group.clone());
        let [stopped, stops] = facts.stops(seen, values);
        if !stops.contains(&SettingDisruption::Full) {
            self.note_memory(facts, seen, values, differences.iter().map(|one| one.setting));
        }
        self.note_stops(group, new_disruptions(&stopped, &stops));
    }

    fn note_stops(&mut self, group: &GroupName, stops: BTreeSet<SettingDisruption>) {
        for stop in stops {
            self.stops.entry(stop).or_default().insert(group.clone());
        }
    }

    /// Counts an instance that would evict keys or refuse writes after the change, or could outgrow its host.
    fn note_memory(
        &mut self,
        info: &InstancePlanInfo,
        seen: &ObservedSettings,
        wanted: &DesiredSettings,
        mut changed: impl Iterator<Item = &'static RedisSetting>,
    ) {
        let Some(MemorySizes { used, limit, installed, .. }) = info.memory else { return };
        if !changed.any(|setting| setting.effect == SettingSideEffect::DeletesKeys) {
            return;
        }
        let process = info.info.as_ref().and_then(|info| parse_info(&info.to_bytes()).ok());
        if process.is_some_and(|process| !self.judged.insert(process.run_id)) {
            return;
        }
        let then = |name: &str| wanted.get(name).map(String::as_str).or(seen.value(name)).unwrap_or_default();
        let limit = then("maxmemory").parse().unwrap_or(limit);
        if installed > 0 && limit > installed {
            self.small_hosts.push(installed);
        }
        if limit == 0 || used / FULL_PERCENT < limit / 100 {
            return;
        }
        match then("maxmemory-policy") {
            "noeviction" => self.refusing += 1,
            _ => self.deleting += 1,
        }
    }

    fn tell(&self, draft: &mut FleetPlanDraft<'_>, after: &State) {
        let mind = &mut draft.plan.mind;
        let stops = self.stops.iter().map(|(stop, groups)| {
            let number = count_with_verb(groups.len() as u64, "group", stop.verbs());
            let names = abbreviate_names(groups.iter().map(ToString::to_string));
            format!("{number} {}: {names}.", stop.description())
        });
        // Put the warnings that affect clients first.
        mind.splice(0..0, stops);
        let use_much = |number| {
            format!(
                "{} more than {FULL_PERCENT} % of their maxmemory",
                count_with_verb(number, "instance", ["uses", "use"])
            )
        };
        if self.deleting > 0 {
            let line = format!("{}: keys will be evicted as soon as this is set.", use_much(self.deleting));
            mind.push(line);
        }
        if self.refusing > 0 {
            let line = format!("{}: writes will be refused once it is reached.", use_much(self.refusing));
            mind.push(line);
        }
        if let Some(smallest) = self.small_hosts.iter().min() {
            mind.push(format!(
                "{} a maxmemory above the host's memory, such as {}: Redis may be killed before it reaches that limit.",
                count_with_verb(self.small_hosts.len() as u64, "instance", ["gets", "get"]),
                data_size(*smallest)
            ));
        }
        if self.changing.len() > 1 && draft.request.only.is_empty() && draft.request.soak_ms == 0 {
            let pool = self.changing.iter().find_map(|group| after.pools_of(group).first());
            let pool = pool
                .map(|pool| format!("To start with one pool: {}. ", shell::option("--only", pool)))
                .unwrap_or_default();
            mind.push(format!("{pool}To pause after the first group: --soak 10m."));
        }
        for (reason, number) in &self.left_alone {
            mind.push(format!("{} skipped: {reason}.", count_are(*number, "instance")));
        }
        if let Some(first) = self.silent.first() {
            let instances_do = count_with_verb(self.silent.len() as u64, "instance", ["does", "do"]);
            mind.push(format!("{instances_do} not reply to CONFIG GET, such as {first}: see cfgserver redis-config."));
        }
        if self.unsaved > 0 {
            mind.push(format!(
                "{} would lose settings on restart because CONFIG REWRITE failed: it will be retried.",
                count(self.unsaved, "instance")
            ));
        }
    }
}
