//! Validates the home regions of pools: each must be a known region, and a group may have at most
//! one.

use std::collections::BTreeSet;

use cfgserver_model::pools::Pool;
use cfgserver_model::text::{count_with_verb, shell};
use cfgserver_state::{Regions, State};

use super::RefusalCode;
use super::plan::FleetPlanDraft;

/// Refuses invalid homes, and warns about the groups that a new home affects. `after` is the state
/// with the whole change applied.
pub(super) fn check(draft: &mut FleetPlanDraft<'_>, after: &State) {
    for pool in after.pools().filter(|pool| !pool.config.home.is_empty()) {
        let (name, home) = (&pool.name, &pool.config.home);
        let regions = match Regions::containing(after, home) {
            Ok(regions) => regions,
            Err(why) => {
                draft.refuse(RefusalCode::Invalid, &[&"pools", name], vec![format!("home of pool {name}: {why}")]);
                continue;
            }
        };
        if let Some(line) = other_home(after, pool) {
            draft.refuse(RefusalCode::Invalid, &[&"pools", name], vec![line]);
        }
        let before = draft.state.pool(name.as_str());
        if before.is_none_or(|before| before.config.home != *home) {
            draft.plan.mind.extend(away(after, regions, pool));
        }
    }
}

/// Describes the first group of a pool that also belongs to a pool with a different home.
fn other_home(state: &State, pool: &Pool) -> Option<String> {
    let (name, home) = (&pool.name, &pool.config.home);
    pool.config.servers.iter().find_map(|server| {
        let other = state.homes_of(&server.group).find(|other| other != home)?;
        let group = &server.group;
        Some(format!(
            "pool {name} has home region {home}, but another pool that shares its group {group} has home region {other}"
        ))
    })
}

/// Returns warnings about the groups of a pool whose primaries are outside its home region.
fn away(state: &State, regions: Regions<'_>, pool: &Pool) -> Vec<String> {
    let (name, home) = (&pool.name, pool.config.home.as_str());
    let names = BTreeSet::from_iter(pool.config.servers.iter().map(|server| server.group.as_str()));
    let groups = names.into_iter().filter_map(|group| state.group_named(group));
    let (may_return, cannot): (Vec<_>, Vec<_>) = groups
        .filter(|group| regions.of_ip(group.primary.ip) != home)
        .partition(|group| group.members.keys().any(|member| regions.of_ip(member.ip) == home));
    let mut lines = Vec::new();
    if !may_return.is_empty() {
        let groups_have =
            count_with_verb(may_return.len() as u64, "group", ["has its primary", "have their primaries"]);
        lines.push(format!(
            "Pool {name}: {groups_have} outside {home}. Applying the file moves no primaries: cfgserver region home {}",
            shell::option("--pool", name)
        ));
    }
    if !cannot.is_empty() {
        let groups_have = count_with_verb(cannot.len() as u64, "group", ["has", "have"]);
        lines.push(format!("Pool {name}: {groups_have} no instance in the home region {home}."));
    }
    lines
}
