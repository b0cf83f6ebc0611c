//! Plans the removal of pools and groups that were applied once but are no longer in any file. They
//! are removed only if `--prune` gives their exact count.

use std::collections::BTreeSet;
use std::sync::Arc;

use cfgserver_model::{Group, GroupName, text};
use cfgserver_state::PoolChange;

use super::plan::{FleetPlanDraft, FleetPlanLine};
use super::{RefusalCode, joined, merges, redis_clusters};

pub(super) fn plan(draft: &mut FleetPlanDraft<'_>) {
    let (state, request) = (draft.state, draft.request);
    if request.is_partial() {
        if request.prune.is_some() {
            let line = "--prune needs the whole file: omit --only".to_owned();
            draft.refuse(RefusalCode::Invalid, &[], vec![line]);
        }
        return;
    }
    let fleet = &request.fleet;
    let servers = fleet.pools.values().flat_map(|pool| &pool.servers);
    let merged = merges::sources(draft);
    let listed: BTreeSet<&GroupName> =
        servers.map(|server| &server.group).chain(fleet.groups.keys()).chain(&merged).collect();
    // Prune only groups that an `apply` has recorded, never those that were only created by commands.
    let unlisted = |group: &&Arc<Group>| state.applied(group.id).is_some() && !listed.contains(&group.name);
    let groups: Vec<_> = state.groups_by_name().filter(unlisted).collect();
    let pools: Vec<_> = state.pools().filter(|pool| !fleet.pools.contains_key(&pool.name)).collect();
    let clusters = state.redis_clusters();
    let clusters: Vec<_> = clusters.filter(|cluster| !fleet.redis_clusters.contains_key(&cluster.name)).collect();
    let sections = Vec::from_iter(state.joins().pools.iter().filter(|(name, _)| !fleet.joined.contains_key(*name)));
    let count = (groups.len() + pools.len() + clusters.len() + sections.len()) as u64;
    match request.prune {
        None => {
            let names = pools.iter().map(|pool| format!("pool {}", pool.name));
            let names = names.chain(groups.iter().map(|group| format!("group {}", group.name)));
            let clusters = clusters.iter().map(|cluster| format!("redis cluster {}", cluster.name));
            let sections = sections.iter().map(|(name, _)| format!("joined {name}"));
            draft.plan.unlisted = names.chain(clusters).chain(sections).collect();
        }
        Some(wanted) if wanted != count => {
            let others =
                [(pools.len(), "pool"), (clusters.len(), "Redis Cluster"), (sections.len(), "[joined] section")]
                    .into_iter();
            let others = others.filter(|(number, _)| *number > 0);
            let pools: String = others.map(|(number, noun)| text::count(number as u64, noun) + " and ").collect();
            let (some, all) = (groups.len(), text::count(state.group_count() as u64, "group"));
            let line = format!("--prune would remove {pools}{some} of {all}. If this is intended: --prune {count}");
            draft.refuse(RefusalCode::Invalid, &[], vec![line]);
        }
        Some(_) => {
            clusters.iter().for_each(|cluster| redis_clusters::remove(draft, cluster));
            for (name, section) in sections {
                joined::remove(draft, name, section);
            }
            for pool in pools {
                let change = PoolChange { on: pool.changed, config: None };
                draft.change.pools.insert(pool.name.clone(), change);
                draft.plan.changes.push(FleetPlanLine::RemovePool { pool: pool.name.clone() });
            }
            for group in groups {
                draft.change.removed.insert(group.name.clone(), group.created);
                let group = group.name.clone();
                draft.plan.changes.push(FleetPlanLine::RemoveGroup { group });
            }
        }
    }
}
