//! Warns where a pool's client allowlist is not enforced. Only BDRP can enforce one, and it has a
//! single list for all pools of a process.

use std::collections::BTreeSet;

use cfgserver_model::pools::{PoolAllowlist, PoolName};
use cfgserver_state::State;
use cfgserver_state::proxies::AllowlistSupport;

use super::effects::abbreviate_names;
use super::plan::FleetPlanDraft;

/// Adds warnings to the plan where `clients` has no effect. `after` is the state with the whole
/// change applied.
pub(super) fn warn(draft: &mut FleetPlanDraft<'_>, after: &State) {
    let request = draft.request;
    let pools = request.fleet.pools.keys().filter(|pool| request.covers_pool(pool));
    let changes = |pool: &PoolName| clients_of(draft.state, pool) != clients_of(after, pool);
    let (listed, others): (Vec<&PoolName>, Vec<&PoolName>) = pools.partition(|pool| clients_of(after, pool).is_some());
    let lists: Vec<(&PoolName, AllowlistSupport)> =
        listed.iter().map(|pool| (*pool, (draft.input.client_lists)(pool))).collect();
    let open: BTreeSet<&String> = lists.iter().flat_map(|(_, lists)| &lists.unenforced).collect();
    let mut lines = Vec::new();
    if !open.is_empty() {
        let proxies = abbreviate_names(open.into_iter().cloned());
        lines.push(format!("The clients option has no effect on {proxies}: only BDRP enforces it."));
    } else if listed.iter().any(|pool| changes(pool)) {
        lines.push("The clients option has no effect on proxies other than BDRP.".to_owned());
    }
    lines.extend(in_one_process(&lists, after));
    let former: Vec<String> = others.iter().filter(|pool| changes(pool)).map(ToString::to_string).collect();
    if !former.is_empty() {
        let pools = abbreviate_names(former.into_iter());
        lines.push(format!("BDRP keeps its last client allowlist for {pools} until it is started without -w."));
    }
    draft.plan.mind.extend(lines);
}

/// Returns a pool's client allowlist, or `None` if it has none.
fn clients_of<'a>(state: &'a State, pool: &PoolName) -> Option<&'a PoolAllowlist> {
    let pool = state.pool(pool.as_str())?;
    Some(&pool.config.clients).filter(|clients| !clients.is_empty())
}

/// Returns warnings for pools that share a BDRP process but have different allowlists.
fn in_one_process(lists: &[(&PoolName, AllowlistSupport)], after: &State) -> BTreeSet<String> {
    let shared =
        lists.iter().flat_map(|(pool, lists)| lists.shared.iter().map(move |(other, proxy)| (*pool, other, proxy)));
    let different = shared.filter(|(pool, other, _)| clients_of(after, pool) != clients_of(after, other));
    let line = |(pool, other, proxy): (&PoolName, &PoolName, &String)| {
        let (one, other) = (pool.min(other), pool.max(other));
        format!(
            "BDRP at {proxy} shares one client allowlist between pools {one} and {other}, but their lists differ: it keeps the old one."
        )
    };
    different.map(line).collect()
}
