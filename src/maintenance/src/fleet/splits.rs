//! Plans splits. If the file assigns servers to a new group and one existing group holds all their
//! keys, the new group is split off and takes those keys along.
//!
//! The steps of a split are in `crate::planned_work`.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use cfgserver_failover::planner::FleetLookup;
use cfgserver_model::pools::{
    KeyOwner, Pool, PoolConfig, PoolName, PoolServer, ServerName, Split, SplitStage, is_relay_key,
};
use cfgserver_model::ring::{self, KeyFraction};
use cfgserver_model::text::shell;
use cfgserver_model::{Address, FailoverRegion, Group, GroupName};
use cfgserver_protocol::{FleetGroup, FleetRequest};
use cfgserver_state::proxies::{Fork, NETEASE_CANNOT_SPLIT};
use cfgserver_state::{State, kept_settings};

use super::plan::{FleetPlanDraft, FleetPlanLine, PendingInstanceChange};
use super::settings::{FileSettings, own_of, text};
use super::{RefusalCode, discard_options};
use crate::planned_work::{JoinRequirements, WaitReason, check_members, group_wait_reason};

/// Number of keys sampled from a group before it is split.
pub const SAMPLED_KEYS: u64 = 10_000;

/// Preflight data from a group that is to be split.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupSample {
    /// A sample of the primary's keys.
    pub keys: Vec<Bytes>,
    /// The highest `min-replicas-to-write` among the group's instances.
    pub min_replicas: u64,
}

/// A part of a group that the file turns into a new group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DesiredSplit {
    pub pool: PoolName,
    /// The group that currently holds the keys.
    pub from: GroupName,
    pub(super) servers: BTreeSet<ServerName>,
    /// The share of the pool's keys that go to new groups.
    pub(super) keys: KeyFraction,
}

/// Returns the splits that a file requests, keyed by the name of the new group.
pub fn desired_splits(state: &State, request: &FleetRequest) -> BTreeMap<GroupName, DesiredSplit> {
    let mut splits = BTreeMap::new();
    if request.is_about_settings() {
        return splits;
    }
    for (name, wanted) in request.fleet.pools.iter().filter(|(name, _)| request.covers_pool(name)) {
        let is_possible = wanted.check().is_ok();
        if let Some(pool) = state.pool(name.as_str()).filter(|_| is_possible) {
            let new = new_groups(state, request, wanted);
            let present = pool.desired_config();
            let of_pool = of_pool(&present, wanted, &new).unwrap_or_default();
            let keys = match of_pool.is_empty() {
                true => KeyFraction::default(),
                false => ring::moved_fraction(present.ring(), wanted.ring(), |one, other| {
                    present.servers[one].group == wanted.servers[other].group
                }),
            };
            let has_keys = |(group, (from, _)): &(GroupName, (GroupName, _))| has_its_keys(state, request, group, from);
            let of_pool = of_pool.into_iter().filter(|part| !request.allow_key_moves.contains(name) || has_keys(part));
            splits.extend(of_pool.map(|(group, (from, servers))| {
                let pool = name.clone();
                let split = DesiredSplit { pool, from, servers, keys };
                (group, split)
            }));
        }
    }
    // A group that a pending split has yet to create cannot be split itself.
    splits.retain(|_, split| state.group_named(split.from.as_str()).is_some());
    splits
}

/// Whether all instances of a new group already replicate from the source group. This happens if a
/// split had begun and the cluster was restored from an older backup. No key has to move then.
fn has_its_keys(state: &State, request: &FleetRequest, group: &GroupName, from: &GroupName) -> bool {
    let instances = request.fleet.groups.get(group).map(|group| &group.instances);
    let from = state.group_named(from.as_str());
    let is_copy = |address: &Address| from.is_some_and(|from| from.replicas().any(|(replica, _)| replica == address));
    instances.is_some_and(|instances| instances.iter().all(is_copy))
}

/// Returns the groups that a pool's servers name, that do not exist yet, and that have instances in
/// the file.
fn new_groups<'a>(state: &State, request: &FleetRequest, wanted: &'a PoolConfig) -> BTreeSet<&'a GroupName> {
    let is_new = |group: &&GroupName| {
        let has_instances = |group: &FleetGroup| !group.instances.is_empty();
        let is_known =
            state.group_named(group.as_str()).is_some() || state.group_before_split(group.as_str()).is_some();
        !is_known && request.fleet.groups.get(*group).is_some_and(has_instances)
    };
    wanted.servers.iter().map(|server| &server.group).filter(is_new).collect()
}

/// The source group and the servers of each new group.
type SplitSources = BTreeMap<GroupName, (GroupName, BTreeSet<ServerName>)>;

/// Returns the new groups that get all their keys from a single existing group. `None` if any keys
/// would move in another way.
fn of_pool(present: &PoolConfig, wanted: &PoolConfig, new: &BTreeSet<&GroupName>) -> Option<SplitSources> {
    if new.is_empty() || present.rules != wanted.rules {
        return None;
    }
    let ways = RefCell::new(BTreeSet::new());
    ring::moved_fraction(present.ring(), wanted.ring(), |one, other| {
        ways.borrow_mut().insert((one, other));
        true
    });
    let mut parts = SplitSources::new();
    for (one, other) in ways.into_inner() {
        let (from, server) = (&present.servers[one].group, &wanted.servers[other]);
        if *from == server.group {
            continue;
        }
        if !new.contains(&server.group) {
            return None;
        }
        let (known, servers) = parts.entry(server.group.clone()).or_insert_with(|| (from.clone(), BTreeSet::new()));
        if known != from {
            return None;
        }
        servers.insert(server.name.clone());
    }
    Some(parts)
}

/// Points servers that are about to be split off at the groups that currently hold their keys.
pub(super) fn before_splits(draft: &FleetPlanDraft<'_>, config: &mut PoolConfig) {
    for server in &mut config.servers {
        let pending = draft.state.group_before_split(server.group.as_str()).map(|group| &group.name);
        let wanted = draft.splits.get(&server.group).map(|split| &split.from);
        if let Some(from) = pending.or(wanted) {
            server.group = from.clone();
        }
    }
}

/// Adds to running splits the proxies that the request ignores: a proxy may connect after a split has begun. Returns their names.
pub(super) fn add_ignored_proxies(draft: &mut FleetPlanDraft<'_>, pool: &Pool) -> BTreeSet<String> {
    let ignored: BTreeSet<String> = draft.request.ignore_proxy.iter().cloned().collect();
    let mut added = BTreeSet::new();
    for (name, split) in pool.splits.iter().filter(|(_, split)| !ignored.is_subset(&split.ignored_proxies)) {
        added.extend(ignored.difference(&split.ignored_proxies).cloned());
        let splits = draft.change.splits.entry(pool.name.clone()).or_default();
        splits.entry(name.clone()).or_insert_with(|| split.clone()).ignored_proxies.extend(ignored.clone());
    }
    added
}

/// Adds to pending splits the servers that the file has since assigned to their new groups. Returns
/// whether there are any.
pub(super) fn add_servers(draft: &mut FleetPlanDraft<'_>, pool: &Pool, wanted: &PoolConfig) -> bool {
    let mut has_more = false;
    for (name, split) in pool.splits.iter().filter(|(_, split)| split.is_pending()) {
        // Skip a server that is in another split: that split's new group is about to receive its writes.
        let parts_with_other = |server: &PoolServer| {
            let mut splits = pool.splits.iter();
            splits.any(|(other, split)| other != name && split.servers.contains(&server.name))
        };
        let its = wanted.servers.iter().filter(|server| server.group == *name && !parts_with_other(server));
        let mut servers: BTreeSet<ServerName> = its.map(|server| server.name.clone()).collect();
        if servers.is_subset(&split.servers) {
            continue;
        }
        servers.extend(split.servers.iter().cloned());
        let more = Split { servers, ..split.clone() };
        let splits = draft.change.splits.entry(pool.name.clone()).or_default();
        splits.insert(name.clone(), more);
        has_more = true;
    }
    has_more
}

/// Plans a group whose split is in progress. Its instances are already replicating, so they cannot
/// be changed until the split is done.
pub(super) fn unfinished(draft: &mut FleetPlanDraft<'_>, name: &GroupName, wanted: &FleetGroup) {
    let others = draft.state.pending_split(name.as_str()).filter(|split| {
        let file: BTreeSet<&Address> = wanted.instances.iter().collect();
        !file.is_empty() && file != split.instances.iter().collect()
    });
    if let Some(split) = others {
        let present: Vec<String> = split.instances.iter().map(ToString::to_string).collect();
        let lines = vec![
            format!("group {name} is currently being split from {}, on {}:", split.from, present.join(" and ")),
            "  its instances can be changed once the split is done: cfgserver maintenance".to_owned(),
        ];
        return draft.refuse(RefusalCode::CannotSplit, &[&"groups", name], lines);
    }
    let instance = |address: &Address| PendingInstanceChange { group: name.clone(), instance: *address, leaves: false };
    draft.plan.unfinished.extend(wanted.instances.iter().map(instance));
}

/// Plans all splits, handling all parts of a source group together.
pub(super) fn plan(draft: &mut FleetPlanDraft<'_>, file: &FileSettings<'_>) {
    let mut parted: BTreeMap<GroupName, Vec<(GroupName, DesiredSplit)>> = BTreeMap::new();
    for (name, split) in &draft.splits {
        let parts = parted.entry(split.from.clone()).or_default();
        parts.push((name.clone(), split.clone()));
    }
    for (from, parts) in parted {
        if let Some(group) = draft.state.group_named(from.as_str()).cloned() {
            plan_group(draft, file, &group, &parts);
        }
    }
}

fn plan_group(
    draft: &mut FleetPlanDraft<'_>,
    file: &FileSettings<'_>,
    group: &Arc<Group>,
    parts: &[(GroupName, DesiredSplit)],
) {
    let instances = |name: &GroupName| draft.request.fleet.groups.get(name).map(|group| group.instances.clone());
    let parting: BTreeSet<Address> = parts.iter().filter_map(|(name, _)| instances(name)).flatten().collect();
    // Instances that already replicate from the group do not have to join it.
    let joining: BTreeSet<Address> = parting.iter().filter(|address| !group.has_address(**address)).copied().collect();
    let data = (draft.input.data)(group);
    let Some((_, first)) = parts.first() else {
        return;
    };
    let mut faults = against(draft, group, &parting, first, &data);
    let discard: BTreeSet<Address> = draft.request.discard_data.iter().copied().collect();
    let discard = discard.intersection(&joining).copied().collect();
    let newcomers = draft.input.joining_instances;
    match check_members(draft.state, group, (&joining, &discard), &BTreeSet::new(), newcomers, &data) {
        Ok(new) if faults.is_empty() && !joining.is_empty() => {
            draft.change.members.insert(group.name.clone(), new);
        }
        Ok(_) => {}
        Err(against) => {
            faults.extend(against.lines);
            faults.extend(ways_out(draft, &first.pool, &against.with_keys));
        }
    }
    if !faults.is_empty() {
        let mut lines = vec![format!("group {} cannot be split:", group.name)];
        lines.extend(faults.into_iter().map(|fault| format!("  {fault}")));
        return draft.refuse(RefusalCode::CannotSplit, &[&"groups", &group.name], lines);
    }
    let kin: BTreeSet<GroupName> = parts.iter().map(|(name, _)| name.clone()).chain([group.name.clone()]).collect();
    for (name, split) in parts {
        let Some(wanted) = draft.request.fleet.groups.get(name) else {
            continue;
        };
        let own = own_of(draft, file, name, &wanted.own);
        let quorum = file.quorum(draft.state, name, &own);
        draft.plan.changes.push(FleetPlanLine::SplitGroup {
            pool: split.pool.clone(),
            group: name.clone(),
            from: group.name.clone(),
            instances: wanted.instances.clone(),
            bytes: data.bytes,
            keys: split.keys.to_string(),
        });
        let new = Split {
            from: group.name.clone(),
            servers: split.servers.clone(),
            kin: kin.clone(),
            instances: wanted.instances.clone(),
            quorum,
            own,
            names: 0,
            since: draft.state.header().now,
            version: 0,
            ignored_proxies: draft.request.ignore_proxy.iter().cloned().collect(),
            stage: SplitStage::Copying,
            histories: BTreeMap::new(),
        };
        let splits = draft.change.splits.entry(split.pool.clone()).or_default();
        splits.insert(name.clone(), new);
    }
}

/// Warns of a third restart of BDRP, of ignored forks, and if a new half is confined to one host, or takes settings from its source group that the file does not give it: later plans would
/// report them as drift, and `--overwrite` would revert them. `after` is the state with the whole change applied.
pub(super) fn warn(draft: &mut FleetPlanDraft<'_>, after: &State) {
    let has_bdrp = |pool: &PoolName| (draft.input.forks)(pool).values().any(|fork| *fork == Fork::Bdrp);
    if draft.change.splits.keys().any(has_bdrp) {
        let warning = "BDRP restarts once more, a minute after the cutover, if it reads from replicas.";
        draft.plan.mind.push(warning.to_owned());
    }
    for pool in draft.change.splits.keys() {
        let mut forks = (draft.input.forks)(pool);
        forks.extend((draft.input.agentless_proxies)(pool));
        for proxy in draft.request.ignore_proxy.iter().filter(|proxy| forks.contains_key(*proxy)) {
            draft.plan.mind.push(format!(
                "Keys are lost if proxy {proxy} does use pool {pool}: it would follow the cutover with its old ring."
            ));
        }
    }
    for (half, split) in draft.change.splits.values().flatten() {
        if let [first, others @ ..] = split.instances.as_slice()
            && !others.is_empty()
            && others.iter().all(|other| other.ip == first.ip)
        {
            let host = first.ip;
            let warning =
                format!("All instances of {half} are on {host}, so it would not survive the loss of that host.");
            draft.plan.mind.push(warning);
        }
        let Some(source) = after.group_named(split.from.as_str()) else {
            continue;
        };
        let inherited = after.inherited(source);
        let mut rows = kept_settings(source, &split.own);
        // A file need not have passwords.
        rows.retain(|row| !row.is_secret && text(row, &inherited) != text(row, &source.config));
        if !rows.is_empty() {
            let names = Vec::from_iter(rows.iter().map(|row| row.name)).join(", ");
            draft.plan.mind.push(format!(
                "{half} takes {names} from {}. Copy that to [groups.{half}], or later plans will report a difference.",
                split.from
            ));
        }
    }
}

/// Returns advice on the options that let non-empty instances join anyway.
fn ways_out(draft: &FleetPlanDraft<'_>, pool: &PoolName, with_keys: &[Address]) -> Vec<String> {
    if with_keys.is_empty() {
        return Vec::new();
    }
    // After a restore, these keys may be the only copy of a group that the backup does not know.
    let is_restored = draft.state.header().forgotten.is_some();
    let known = format!(
        "if these instances already had a group, and the cluster was restored from an older backup: {}",
        shell::option("--allow-key-moves", pool)
    );
    let unneeded =
        format!("if their data is not needed, for example after a cancelled split:{}", discard_options(with_keys));
    is_restored.then_some(known).into_iter().chain([unneeded]).collect()
}

/// Returns the blockers for splitting a group, apart from the join checks of the new instances.
/// `parting` holds the instances of the new halves.
fn against(
    draft: &FleetPlanDraft<'_>,
    group: &Group,
    parting: &BTreeSet<Address>,
    split: &DesiredSplit,
    data: &JoinRequirements,
) -> Vec<String> {
    let (state, name) = (draft.state, &group.name);
    let mut faults = Vec::new();
    let stays = |address: &&Address| !parting.contains(*address);
    let staying: Vec<&Address> = group.members.keys().filter(stays).collect();
    if staying.len() < 2 {
        faults
            .push(format!("{name} has only one instance: the half that it keeps needs a second one, so add one first"));
    }
    let home = state.region(group.primary);
    let mut replicas = staying.iter().filter(|address| ***address != group.primary);
    let stays_home = group.config.failover_region == FailoverRegion::Same && staying.len() > 1;
    if stays_home && !replicas.any(|address| state.region(**address) == home) {
        faults.push(format!(
            "{name} has only one instance in region {home}, where its primary must stay (failover-region): the half that it keeps needs \
             a second one there, so add one first"
        ));
    }
    let others: Vec<String> =
        state.pools_of(name).iter().filter(|pool| **pool != split.pool).map(ToString::to_string).collect();
    if !others.is_empty() {
        faults.push(format!("{name} also holds keys of pool {}", others.join(" and ")));
    }
    if state.splits().any(|(_, other, known)| known.from == *name || other == name) {
        faults.push(format!("an earlier split of {name} is not finished: cfgserver maintenance"));
    }
    if state.is_merging(name) {
        faults.push(format!("a merge of {name} is not finished: cfgserver maintenance"));
    }
    if draft.change.members.contains_key(name) {
        faults.push(format!("the file also changes the instances of {name}: apply that first"));
    }
    if !data.release.supports_write_pause() {
        faults.push(format!(
            "its primary runs {}, which cannot pause writes: Redis 6.2 or later is required",
            data.release
        ));
    }
    if let Some(why) = group_wait_reason(group, None, draft.input.wall).filter(|why| *why != WaitReason::FailoverOpen) {
        faults.push(why.to_string());
    }
    let first_of = |some: Vec<String>| {
        let more = match some.len() {
            0 | 1 => String::new(),
            count => format!(" and {} more", count - 1),
        };
        some.into_iter().next().map(|first| (first, more))
    };
    let mut agentless = (draft.input.agentless_proxies)(&split.pool);
    agentless.retain(|proxy, _| !draft.request.ignore_proxy.contains(proxy));
    if let Some((proxy, _)) = agentless.iter().find(|(_, fork)| **fork == Fork::Netease) {
        faults.push(format!("proxy {proxy} has no agent, and one would not help. {NETEASE_CANNOT_SPLIT}"));
    } else if let Some((first, more)) = first_of(agentless.into_keys().collect()) {
        faults.push(format!(
            "proxy {first}{more} has no agent that tracks its pools, and would follow the split with its old ring, which loses keys: \
             install an agent that connects from the same address as the proxy, or stop the proxy. If you are sure that it does not use \
             this pool, add --ignore-proxy HOST. If it is gone for good: cfgserver forget-proxy {}",
            shell::operand(&first)
        ));
    }
    let mut ejecting = (draft.input.ejecting_proxies)(&split.pool);
    ejecting.retain(|proxy| !draft.request.ignore_proxy.contains(proxy));
    if let Some((first, more)) = first_of(ejecting) {
        faults.push(format!(
            "proxy {first}{more} has auto_eject_hosts enabled and sends keys to other servers when one fails: set it to false in the \
             proxy's configuration"
        ));
    }
    if !group.manages_minimum() {
        faults.extend(parting.iter().find_map(|address| lacks_replicas(draft, *address)));
    }
    match draft.input.samples.get(name) {
        Some(Ok(sample)) => {
            faults.extend(foreign(draft, split, name, &sample.keys));
            // Two of the remaining instances are not replicas: the detached old primary, and the new primary.
            let replicas = staying.len().saturating_sub(2) as u64;
            if sample.min_replicas > replicas && !group.manages_minimum() {
                let needed = sample.min_replicas;
                faults.push(format!(
                    "min-replicas-to-write is {needed}, but until all proxies are up to date, the half that {name} keeps has only \
                     {replicas}: lower it temporarily, or add an instance first"
                ));
            }
        }
        Some(Err(why)) => faults.push(format!("its keys cannot be sampled: {why}")),
        None => {}
    }
    faults
}

/// Returns a blocker if a new instance would refuse writes as the primary of its half, because of
/// `min-replicas-to-write`.
fn lacks_replicas(draft: &FleetPlanDraft<'_>, address: Address) -> Option<String> {
    let mut halves = draft.request.fleet.groups.values();
    let half = halves.find(|half| half.instances.contains(&address))?;
    let (needed, replicas) = match draft.input.joining_instances.get(&address)? {
        Ok(found) => (found.min_replicas, half.instances.len().saturating_sub(1) as u64),
        Err(_) => return None,
    };
    (needed > replicas).then(|| {
        format!("min-replicas-to-write of {address} is {needed}, but as a primary it would have only {replicas}: lower the setting, or add \
             replicas")
    })
}

/// Returns a blocker if the sample has keys that the pool maps to other groups. After the split
/// both halves would hold them.
fn foreign(draft: &FleetPlanDraft<'_>, split: &DesiredSplit, group: &GroupName, keys: &[Bytes]) -> Option<String> {
    let pool = draft.state.pool(split.pool.as_str()).filter(|_| !draft.request.keep_foreign_keys)?;
    let is_elsewhere = |key: &&Bytes| match pool.config.owner_of(key, None) {
        KeyOwner::Group(owner) => owner != group,
        KeyOwner::Either(one, other) => one != group && other != group,
        KeyOwner::Anywhere => false,
    };
    // The relay's own keys remain in pools that were once joined, and are not misplaced data.
    let found = keys.iter().filter(|key| !is_relay_key(key)).filter(is_elsewhere).count();
    (found > 0).then(|| {
        format!(
            "{found} of {} sampled keys belong to other servers (auto_eject_hosts, or clients that bypass the proxy?): \
             --keep-foreign-keys leaves them in both halves",
            keys.len()
        )
    })
}
