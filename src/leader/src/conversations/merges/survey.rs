//! Queries the groups of a merge for its preflight checks. Nothing here changes an instance.

use std::collections::BTreeMap;

use bytes::Bytes;
use cfgserver_maintenance::planned_work::{FleetObservations, MergeInstance, MergeSurvey, MergedGroups};
use cfgserver_model::replies::{keys_per_database, parse_libraries, setting_value};
use cfgserver_model::resp::{Reply, request};
use cfgserver_model::{Address, Group, InstanceConnectInfo, Term};
use cfgserver_state::proxies::Fork;

use super::source::INVALIDATIONS;
use crate::conversations::former_clients::fetch_client_hosts;
use crate::conversations::key_scan::{NO_KEY, sample_keys};
use crate::conversations::visits::read_info;
use crate::conversations::{LeaderContext, LeaderObservations, QUERY_TIMEOUT, Request, all};

/// Number of keys that are sampled from each group. The copy checks all of them later.
const SAMPLED_KEYS: u64 = 1_000;

pub(in crate::conversations) async fn survey(
    context: &dyn LeaderContext,
    term: Term,
    groups: &MergedGroups,
) -> MergeSurvey {
    let MergedGroups { source, target, .. } = groups;
    let reads = vec![
        request(["MEMORY", "USAGE", NO_KEY]),
        request(["PTTL", NO_KEY]),
        request(["DUMP", NO_KEY]),
        request(["CLIENT", "ID"]),
        request(["CLIENT", "TRACKING", "OFF"]),
        request(["SUBSCRIBE", INVALIDATIONS]),
    ];
    // The value is no valid dump, so nothing is written.
    let writes = vec![request(["CLIENT", "ID"]), request(["UNLINK", NO_KEY]), request(["RESTORE", NO_KEY, "0", "-"])];
    let mut asked =
        vec![inspect(context, source, source.primary, reads), inspect(context, target, target.primary, writes)];
    let replicas = target.replicas().filter(|(_, member)| member.quarantine.is_none());
    asked.extend(replicas.map(|(address, _)| inspect(context, target, *address, Vec::new())));
    let mut found = MergeSurvey { instances: all(asked).await, ..MergeSurvey::default() };
    match sized_sample(context, source).await {
        Ok(keys) => found.source_keys = keys,
        Err(why) => note_failure(&mut found.instances, source.primary, why),
    }
    match sample_keys(context, target, SAMPLED_KEYS).await {
        Ok(batch) => found.target_keys = batch.map(|batch| batch.keys).unwrap_or_default(),
        Err(why) => note_failure(&mut found.instances, target.primary, why),
    }

    note_proxies(context, term, groups, &mut found);
    if found.agentless_forks.values().any(|fork| *fork == Fork::Bdrp) {
        let replicas: Vec<Address> = source.replicas().map(|(address, _)| *address).collect();
        let clients = replicas.into_iter().map(|address| async move {
            (address, fetch_client_hosts(context, InstanceConnectInfo::new(address, &source.config)).await)
        });
        found.replica_clients = all(clients).await;
    }
    found
}

/// Records what the leader knows of the pool's proxies.
fn note_proxies(context: &dyn LeaderContext, term: Term, groups: &MergedGroups, found: &mut MergeSurvey) {
    let MergedGroups { pool, source, desired, .. } = groups;
    let state = context.state();
    let seen = LeaderObservations::new(context, term, &state);
    found.chars = seen.chars(&pool.name, &desired.ignored_proxies);
    found.pinned_proxies = seen.pinned_proxies(source.primary);
    let mut registry = context.registry();
    let proxies = registry.for_term(term, seen.now);
    found.forks = proxies.forks(&pool.name);
    found.agentless_forks = proxies.without_agent(&pool.name, seen.now);
    found.ejecting_proxies = proxies.ejecting(&pool.name);
}

/// Records why an instance cannot be sampled, unless its other replies already say so.
fn note_failure(instances: &mut BTreeMap<Address, Result<MergeInstance, String>>, address: Address, why: String) {
    if let Some(Ok(found)) = instances.get_mut(&address) {
        found.denials.push(why);
    }
}

/// Reads what an instance can hold. `trials` are requests without effect, which show whether the nodes' user may send their commands.
async fn inspect(
    context: &dyn LeaderContext,
    group: &Group,
    address: Address,
    trials: Vec<Request>,
) -> (Address, Result<MergeInstance, String>) {
    let mut requests =
        vec![request(["INFO"]), request(["CONFIG", "GET", "databases"]), request(["FUNCTION", "LIST", "WITHCODE"])];
    requests.extend(trials);
    let replies = context.links().ask(InstanceConnectInfo::new(address, &group.config), requests, QUERY_TIMEOUT).await;
    (address, replies.map_err(|error| error.to_string()).and_then(|replies| read_instance(&replies)))
}

fn read_instance(replies: &[Reply]) -> Result<MergeInstance, String> {
    let info = read_info(replies.first()).map_err(|error| error.to_string())?;
    let [text, databases, libraries, trials @ ..] = replies else {
        return Err("its replies are incomplete".to_owned());
    };
    let text = text.as_text().unwrap_or_default();
    let modules = text.lines().filter_map(|line| line.strip_prefix("module:name=")?.split(',').next());
    let needed = trials.iter().chain(info.release.has_functions().then_some(libraries));
    let denials = needed.filter_map(|reply| match reply {
        Reply::Error(text) if text.starts_with("NOPERM") || text.starts_with("ERR unknown") => Some(text.to_string()),
        _ => None,
    });
    Ok(MergeInstance {
        last_database: keys_per_database(text).into_keys().max(),
        databases: setting_value(databases).and_then(|number| number.parse().ok()),
        // Valkey lists its script engine as a module.
        modules: modules.filter(|name| *name != "lua").map(str::to_owned).collect(),
        libraries: parse_libraries(libraries),
        denials: denials.collect(),
        info,
    })
}

async fn sized_sample(context: &dyn LeaderContext, group: &Group) -> Result<Vec<(Bytes, u64)>, String> {
    let Some(batch) = sample_keys(context, group, SAMPLED_KEYS).await? else {
        return Ok(Vec::new());
    };
    let requests = super::source::size_requests(batch.database(), &batch.keys);
    let login = InstanceConnectInfo::new(group.primary, &group.config);
    let replies = context.links().ask(login, requests, QUERY_TIMEOUT).await.map_err(|error| error.to_string())?;
    Ok(super::source::with_sizes(batch.keys, &replies))
}
