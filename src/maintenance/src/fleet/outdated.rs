//! Refuses a file or a plan that is older than the fleet.

use cfgserver_model::pools::PoolName;
use cfgserver_protocol::ALLOW_REVERT;
use cfgserver_state::ObjectKind;

use super::RefusalCode;
use super::plan::FleetPlanDraft;

/// Refuses a file that was applied before and has since been superseded, so that it cannot revert
/// the fleet.
pub(super) fn check_age(draft: &mut FleetPlanDraft<'_>) {
    let (request, last) = (draft.request, draft.state.header().fleet.as_deref());
    let digests = last.map_or(&[][..], |last| last.digests.as_slice());
    let digest = request.fleet.digest();
    let is_old = digests.contains(&digest) && digests.last() != Some(&digest);
    // Inherited settings can change without a line in the plan, and that would revert the fleet too.
    let changes = !draft.plan.changes.is_empty() || !passed_on(draft).is_empty();
    if is_old && !request.is_partial() && request.revision.is_none() && changes {
        let lines = vec![
            "this file was applied before, and a different one has been applied since: applying it again would revert the fleet".to_owned(),
            format!("If this is intended: {ALLOW_REVERT}"),
        ];
        draft.refuse_without(ALLOW_REVERT, RefusalCode::Conflict, &[], lines);
    }
}

/// Implements `--revision`: refuses the plan if anything that it touches has changed since that
/// revision.
pub(super) fn check_revision(draft: &mut FleetPlanDraft<'_>) {
    let Some(revision) = draft.request.revision else {
        return;
    };
    if revision > draft.plan.revision {
        let line = format!("revision {revision} does not exist yet: the current revision is {}", draft.plan.revision);
        return draft.refuse(RefusalCode::Conflict, &[], vec![line]);
    }
    let touched = draft.change.pools.iter().filter(|(_, pool)| pool.on > revision);
    let mut changed: Vec<String> = touched.map(|(name, _)| format!("pool {name}")).collect();
    let settings = draft.change.settings.iter().filter(|(_, own)| own.on > revision);
    changed.extend(settings.map(|(name, _)| format!("the settings of group {name}")));
    let removed = draft.change.removed.iter().filter(|(_, created)| **created > revision);
    changed.extend(removed.map(|(name, _)| format!("group {name}")));
    let members = draft.change.members.iter().filter(|(_, new)| new.on > revision);
    changed.extend(members.map(|(name, _)| format!("group {name}")));
    let clusters = draft.change.redis_clusters.iter().filter(|(_, cluster)| cluster.on > revision);
    changed.extend(clusters.map(|(name, _)| format!("redis cluster {name}")));
    let joined = draft.change.joined.iter().filter(|(_, joined)| joined.on > revision);
    changed.extend(joined.map(|(name, _)| format!("joined {name}")));
    let passed_on = passed_on(draft);
    let history = draft.state.history();
    let inherited = passed_on.iter().filter(|(kind, name)| history.has_changed_since(revision, *kind, name));
    changed.extend(inherited.map(|(kind, name)| match kind {
        ObjectKind::Defaults => "the defaults".to_owned(),
        _ => format!("the settings of pool {name}"),
    }));
    if changed.is_empty() {
        return;
    }
    let change = &draft.change;
    let groups = change.settings.len() + change.removed.len() + change.members.len();
    let all = change.pools.len() + change.redis_clusters.len() + change.joined.len() + groups + passed_on.len();
    let mut lines = vec![format!(
        "not applied: {} of {all} changed after revision {revision}, which the plan is based on",
        changed.len()
    )];
    lines.extend(changed);
    draft.refuse(RefusalCode::Conflict, &[], lines);
}

/// Returns the inherited settings (the defaults, and those of pools) that a plan changes. Only the
/// history records when they last changed.
fn passed_on(draft: &FleetPlanDraft<'_>) -> Vec<(ObjectKind, String)> {
    let (state, change) = (draft.state, &draft.change);
    let is_there = |name: &&PoolName| !change.pools.contains_key(*name) && state.pool(name.as_str()).is_some();
    let pools = change.pool_settings.keys().filter(is_there);
    let mut passed_on: Vec<_> = pools.map(|name| (ObjectKind::Pool, name.to_string())).collect();
    let defaults = change.file.as_ref().map(|file| &file.defaults);
    if defaults.is_some_and(|new| state.defaults().is_some_and(|known| known != new)) {
        passed_on.push((ObjectKind::Defaults, ObjectKind::DEFAULTS.to_owned()));
    }
    passed_on
}
