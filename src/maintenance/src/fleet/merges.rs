//! Plans merges. If the file points all servers of a group at one other group of the pool, that group gets their keys first.
//!
//! The blockers and steps of a merge are in `crate::planned_work`.

use std::collections::BTreeMap;
use std::sync::Arc;

use cfgserver_model::pools::{DesiredMerge, Merge, MergeStage, Pool, PoolConfig, ServerName};
use cfgserver_model::text::shell;
use cfgserver_model::{DurationMs, GroupName, ValueChange};
use cfgserver_protocol::FleetRequest;
use cfgserver_state::State;
use cfgserver_state::proxies::Fork;

use super::RefusalCode;
use super::plan::{FleetPlanDraft, FleetPlanLine, PendingInstanceChange};
use crate::planned_work::{MergeSurvey, MergedGroups, WaitReason, group_wait_reason};

/// Typical speeds of the copy, for the estimate in a plan.
const KEYS_PER_MS: u64 = 100;
const BYTES_PER_MS: u64 = 100 << 10;

/// Returns the target of each group of a pool that the file merges into another.
fn targets(request: &FleetRequest, pool: &Pool) -> BTreeMap<GroupName, GroupName> {
    let is_planned = !request.is_about_settings() && request.covers_pool(&pool.name);
    let Some(wanted) = request.fleet.pools.get(&pool.name).filter(|wanted| is_planned && wanted.check().is_ok()) else {
        return BTreeMap::new();
    };
    let in_file: BTreeMap<&ServerName, &GroupName> =
        wanted.servers.iter().map(|server| (&server.name, &server.group)).collect();
    // For each present group, the one group that the file gives to all its servers.
    let mut next: BTreeMap<&GroupName, Option<&GroupName>> = BTreeMap::new();
    for server in &pool.config.servers {
        let group = in_file.get(&server.name).copied();
        let known = next.entry(&server.group).or_insert(group);
        if *known != group {
            *known = None;
        }
    }
    let is_merged = |source: &GroupName, target: &GroupName| {
        // A running merge ignores `--allow-key-moves`: its target would serve outdated copies.
        let keeps_keys =
            !request.allow_key_moves.contains(&pool.name) || pool.merges.get(source).is_some_and(Merge::is_active);
        source != target && next.contains_key(target) && keeps_keys
    };
    let pairs = next.iter().filter_map(|(source, target)| Some((*source, (*target)?)));
    pairs
        .filter(|(source, target)| is_merged(source, target))
        .map(|(source, target)| (source.clone(), target.clone()))
        .collect()
}

/// Returns what the request asks of a merge. An option that it omits keeps the value of the running merge.
fn desired(request: &FleetRequest, into: &GroupName, known: Option<&Merge>) -> DesiredMerge {
    let known = known.filter(|merge| merge.is_active()).map(|merge| &merge.desired);
    let mut ignored_proxies = known.map(|known| known.ignored_proxies.clone()).unwrap_or_default();
    ignored_proxies.extend(request.ignore_proxy.iter().cloned());
    DesiredMerge {
        into: into.clone(),
        max_pause_ms: request
            .max_pause_ms
            .or(known.map(|known| known.max_pause_ms))
            .unwrap_or(DesiredMerge::DEFAULT_PAUSE_MS),
        drops_foreign_keys: request.drop_foreign_keys || known.is_some_and(|known| known.drops_foreign_keys),
        ignored_proxies,
    }
}

/// Returns the merges that a request starts, whose groups the leader must survey for the plan.
pub fn new_merges(state: &State, request: &FleetRequest) -> Vec<MergedGroups> {
    let mut new = Vec::new();
    for pool in state.pools() {
        for (source, target) in targets(request, pool) {
            let is_new = match pool.merges.get(&source) {
                None => true,
                Some(known) => !known.is_active() && (request.overwrite || known.desired.into != target),
            };
            if is_new {
                new.extend(MergedGroups::of(state, pool, &source, &desired(request, &target, None)));
            }
        }
    }
    new
}

/// Returns the groups that the file merges into others. They stay until their merges are done.
pub(super) fn sources(draft: &FleetPlanDraft<'_>) -> Vec<GroupName> {
    draft.state.pools().flat_map(|pool| targets(draft.request, pool).into_keys()).collect()
}

/// Plans the merges of a pool. Returns the file's configuration with their servers still on the groups that have their keys.
pub(super) fn plan(draft: &mut FleetPlanDraft<'_>, pool: &Arc<Pool>, wanted: &PoolConfig) -> PoolConfig {
    let targets = targets(draft.request, pool);
    let mut config = wanted.clone();
    let mut planned_bytes: BTreeMap<&GroupName, u64> = BTreeMap::new();
    for (source, target) in &targets {
        let own = pool.config.servers.iter().filter(|server| server.group == *source);
        config.regroup(&own.map(|server| server.name.clone()).collect(), source);
        let known = pool.merges.get(source);
        let Some(groups) = MergedGroups::of(draft.state, pool, source, &desired(draft.request, target, known)) else {
            continue;
        };
        if let Some(survey) = draft.input.merges.get(source) {
            let planned = planned_bytes.entry(target).or_default();
            let survey = MergeSurvey { other_bytes: *planned, ..survey.clone() };
            *planned += survey.bytes_of(&groups.source);
            begin(draft, MergedGroups { chars: survey.chars, ..groups }, &survey, targets.get(target));
        } else if let Some(known) = known {
            go_on(draft, &groups, known);
        }
    }
    for (source, merge) in pool.merges.iter().filter(|(source, _)| !targets.contains_key(*source)) {
        if merge.stage == MergeStage::Copying {
            let value = ValueChange::new("merge", format!("into {}", merge.desired.into), "cancelled".to_owned());
            draft.plan.changes.push(FleetPlanLine::ChangeGroups { groups: vec![source.clone()], value });
        }
        if merge.stage != MergeStage::Withdrawing {
            draft.change.merges.entry(pool.name.clone()).or_default().insert(source.clone(), None);
        }
    }
    config
}

fn want(draft: &mut FleetPlanDraft<'_>, groups: &MergedGroups) {
    let merges = draft.change.merges.entry(groups.pool.name.clone()).or_default();
    merges.insert(groups.source.name.clone(), Some(groups.desired.clone()));
}

fn refuse(draft: &mut FleetPlanDraft<'_>, groups: &MergedGroups, blockers: Vec<String>) {
    let mut lines = vec![format!("group {} cannot be merged into {}:", groups.source.name, groups.target.name)];
    lines.extend(blockers.into_iter().map(|blocker| format!("  {blocker}")));
    draft.refuse(RefusalCode::CannotChange, &[&"pools", &groups.pool.name], lines);
}

/// Plans a new merge. `next` is the group into which the same file merges its target.
fn begin(draft: &mut FleetPlanDraft<'_>, groups: MergedGroups, survey: &MergeSurvey, next: Option<&GroupName>) {
    let MergedGroups { pool, source, target, .. } = &groups;
    let mut blockers = groups.blockers(draft.state, survey);
    blockers
        .extend(next.map(|next| format!("the file also merges {} into {next}: name that group for both", target.name)));
    if draft.request.fleet.groups.contains_key(&source.name) {
        blockers.push(format!("the file still defines {}, which the merge ends: remove that entry", source.name));
    }
    for group in [source, target] {
        let why = group_wait_reason(group, None, draft.input.wall).filter(|why| *why != WaitReason::FailoverOpen);
        blockers.extend(why.map(|why| format!("{}: {why}", group.name)));
    }
    if !blockers.is_empty() {
        if survey.primary_of(source).is_some_and(|primary| primary.info.memory.evicts) {
            let option = shell::option("--allow-key-moves", &pool.name);
            blockers.push(format!("If losing its keys is acceptable (a cache): {option}"));
        }
        return refuse(draft, &groups, blockers);
    }
    let keys = survey.primary_of(source).map_or(0, |found| found.info.keys);
    let bytes = survey.bytes_of(source);
    draft.plan.changes.push(FleetPlanLine::MergeGroup {
        pool: pool.name.clone(),
        group: source.name.clone(),
        into: target.name.clone(),
        instances: source.members.keys().copied().collect(),
        keys,
        bytes,
        expected_ms: expected_ms(keys, bytes),
        max_pause_ms: groups.desired.max_pause_ms,
    });
    let mut warn = |line: &str| {
        if draft.plan.mind.iter().all(|known| known != line) {
            draft.plan.mind.push(line.to_owned());
        }
    };
    warn(
        "The name of a merged group then leads to the other group: a client that uses it directly sees, and can flush, the keys of both.",
    );
    if !source.config.rewrites_config || !source.failed_rewrites.is_empty() {
        warn("Some emptied instances cannot save that they are detached: stop them for good after the merge.");
    }
    if survey.agentless_forks.values().any(|fork| *fork == Fork::Bdrp) {
        warn(
            "A BDRP without an agent keeps reading from the replicas in its file: remove those of merged groups first.",
        );
    }
    want(draft, &groups);
}

fn expected_ms(keys: u64, bytes: u64) -> DurationMs {
    (keys / KEYS_PER_MS + bytes / BYTES_PER_MS).max(1).next_multiple_of(1_000)
}

/// Plans a merge that an earlier `apply` has started.
fn go_on(draft: &mut FleetPlanDraft<'_>, groups: &MergedGroups, known: &Merge) {
    let source = &groups.source;
    let into = format!("into {}", known.desired.into);
    if known.desired.into != groups.desired.into {
        let blocker =
            format!("it is being merged {into}: cfgserver maintenance cancel {}", shell::operand(&source.name));
        return refuse(draft, groups, vec![blocker]);
    }
    let is_cancelled = matches!(known.stage, MergeStage::Cancelling | MergeStage::Cancelled);
    if is_cancelled && !draft.request.overwrite {
        return draft.keep(&source.name, ValueChange::new("merge", into, "cancelled".to_owned()));
    }
    if known.stage != MergeStage::Copying || known.desired != groups.desired {
        let before =
            if known.stage == MergeStage::Copying { known.desired.to_string() } else { "cancelled".to_owned() };
        let value = ValueChange::new("merge", before, groups.desired.to_string());
        draft.plan.changes.push(FleetPlanLine::ChangeGroups { groups: vec![source.name.clone()], value });
        want(draft, groups);
    }
    let leaving = source.members.keys();
    let leaving = leaving.map(|at| PendingInstanceChange { group: source.name.clone(), instance: *at, leaves: true });
    draft.plan.unfinished.extend(leaving);
}
