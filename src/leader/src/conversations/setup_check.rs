//! Handles `CFG CHECK` on the leader: looks for mistakes in the configuration of a group's instances.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cfgserver_failover::successors;
use cfgserver_maintenance::fleet::NewInstances;
use cfgserver_model::replies::OrderError;
use cfgserver_model::resp::request;
use cfgserver_model::{
    Address, DataDir, DurationMs, Group, GroupMode, GroupName, InstanceConnectInfo, InstanceInfo, InstanceSetups,
    SetupFault, Sighting,
};
use cfgserver_protocol::{WriteError, WriteReply};
use cfgserver_state::State;
use cfgserver_state::sentinel::warnings_without_users;

use crate::conversations::{Fence, LeaderContext, QUERY_TIMEOUT, all, config_files};

/// How long to wait for the probes of a group that has just been added.
const DISCOVERY_MS: DurationMs = 2_000;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Replies with one sentence for each fault, as a JSON array. Without `rewrites` it only reads: a rewrite undoes an edit of the file
/// that waits for a restart, and makes Redis ignore later edits of `requirepass`.
pub async fn check_setup(
    context: &dyn LeaderContext,
    name: &GroupName,
    rewrites: bool,
) -> Result<WriteReply, WriteError> {
    let started = context.now();
    let (group, seen) = loop {
        let group = context.state().group_named(name.as_str()).cloned();
        let group = group.ok_or_else(|| WriteError::Refused(format!("there is no group {name}")))?;
        let seen = context.seen(group.id);
        if is_discovered(&group, &seen) || context.now().since(started) >= DISCOVERY_MS {
            break (group, seen);
        }
        context.sleep(POLL_INTERVAL).await;
    };
    let setups = read_setups(context, &group).await;
    // The probe of an instance that has just let this node in may still remember an older password.
    let mut unread = seen.clone();
    unread.retain(|address, _| !setups.contains_key(address));
    let mut faults = SetupFault::of_access(&group, &unread, &setups);
    let mut trials = Vec::new();
    for (address, sighting) in seen.iter().filter(|_| rewrites) {
        trials.push(try_rewrite(context, &group, *address, sighting));
    }
    let failed: Vec<Option<(Address, SetupFault)>> = all(trials).await;
    faults.extend(failed.into_iter().flatten());
    faults.extend(SetupFault::of_trade_offs(&group, &seen, &setups));
    let hidden = setups.iter().filter(|(_, setup)| setup.login.is_none());
    faults.extend(hidden.map(|(address, _)| (*address, SetupFault::LoginUnchecked)));
    let mut sentences = SetupFault::describe_all(name, &faults);
    for difference in successors::compare(&*context.state(), &group, &seen, &setups) {
        sentences.push(format!("{} {}", difference.successor, difference.text));
    }
    let instances = NewInstances { has_remote_peer: context.has_remote_peer(), ..NewInstances::default() };
    sentences.extend(instances.loopback_warnings(&group));
    sentences.extend(warnings_without_users(&group, usize::MAX, context.sightings()));
    if rewrites && !group.config.rewrites_config {
        sentences.push("CONFIG REWRITE was not tested, because the group has config-rewrite no".to_owned());
    }
    WriteReply::document(&sentences)
}

/// Whether the primary's replicas are members, and every member has answered the first requests of its probe or failed to.
fn is_discovered(group: &Group, seen: &BTreeMap<Address, Sighting>) -> bool {
    let is_read = |sighting: &Sighting| match sighting.last_info {
        Some(_) => sighting.dir != DataDir::Pending,
        None => sighting.error.is_some(),
    };
    let primary = seen.get(&group.primary).and_then(|sighting| sighting.last_info.as_ref());
    let listed = primary.map_or(0, |info| info.replicas.len() + info.named_replicas.len());
    group.members.len() > listed && group.members.keys().all(|address| seen.get(address).is_some_and(is_read))
}

async fn read_setups(context: &dyn LeaderContext, group: &Group) -> InstanceSetups {
    let mut asked = Vec::new();
    for address in group.members.keys().copied() {
        let login = InstanceConnectInfo::new(address, &group.config);
        let access = context.links().reception(login, true, QUERY_TIMEOUT);
        asked.push(async move { Some((address, Arc::new(access.await.ok()??.setup))) });
    }
    let setups: Vec<Option<_>> = all(asked).await;
    setups.into_iter().flatten().collect()
}

/// Sends `CONFIG REWRITE`, as the first failover would: nothing else shows whether Redis can write its file.
async fn try_rewrite(
    context: &dyn LeaderContext,
    group: &Group,
    address: Address,
    sighting: &Sighting,
) -> Option<(Address, SetupFault)> {
    let info = sighting.last_info.as_ref()?;
    // With `confirming-replicas` the planner writes the files, and a plain rewrite would remove the start fence.
    let is_desired = |state: &State, info: &InstanceInfo| {
        let Some(group) = state.group(group.id) else {
            return false;
        };
        let is_member = group.members.get(&address).is_some_and(|member| member.quarantine.is_none());
        let is_managed = group.config.mode == GroupMode::Manage && !group.manages_minimum() && group.failover.is_none();
        is_member && is_managed && group.config.rewrites_config && info.config_file.is_some() && !info.loading
    };
    let is_overdue = group.failed_rewrites.contains_key(&info.run_id);
    // A rewrite saves the modules of the command line too, and Redis then refuses to start because it loads them twice.
    if !is_desired(&context.state(), info) || !info.capacity.modules.is_empty() && !is_overdue {
        return None;
    }
    let login = InstanceConnectInfo::new(address, &group.config);
    let opening = context.links().open_beside(login, context.term()?, QUERY_TIMEOUT);
    let mut connection = opening.await.ok()?;
    let fence = Fence { context, process: &info.run_id, is_desired: &is_desired, timeout: Fence::ORDER_TIMEOUT };
    match fence.configure(connection.as_mut(), &[request(["CONFIG", "REWRITE"])]).await {
        Err(OrderError::Refused(error)) => Some((address, SetupFault::of_rewrite(error)?)),
        Ok(_) => {
            config_files::record_rewrite(context, (group.id, address), &info.run_id, Ok(())).await;
            None
        }
        Err(_) => None,
    }
}
