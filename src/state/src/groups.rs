//! Applies operators' commands on groups, and the member info that the leader discovers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cfgserver_model::{
    Address, EventKind, Failover, FailoverKind, Group, GroupConfig, GroupId, GroupMembers, GroupName, GroupOverrides,
    Member, Membership, OriginalMonitorArgs, RunId, Setting, SettingOverrides, settings,
};

use crate::apply::{ApplyContext, primary_of, replica_of};
use crate::failover::switch;
use crate::inherit::INHERITANCE_LEVEL;
use crate::relocate::release_quarantined;
use crate::{
    AppliedGroup, CommandOutcome, EVIDENCE_LEVEL, FILES_LEVEL, NewGroup, OwnSettingsChange, Rejection,
    ReplicatedMember, ResetGroup, credentials, durability,
};

/// Feature level from which every node stores [`Member::old`].
pub(crate) const STALE_DATA_LEVEL: u32 = 4;

pub(super) fn monitor(
    change: &mut ApplyContext<'_>,
    name: &GroupName,
    wanted: &OriginalMonitorArgs,
    settings: &[Setting],
) -> Result<(), Rejection> {
    if wanted.quorum == 0 {
        return Err(Rejection::Invalid);
    }
    if let Some(group) = change.state.group_named(name.as_str()) {
        let current = OriginalMonitorArgs {
            address: group.primary,
            host: group.hosts.get(&group.primary).cloned(),
            quorum: group.config.quorum,
        };
        let same = wanted.same_as(&group.monitored) || wanted.same_as(&current);
        return if same { Ok(()) } else { Err(Rejection::DuplicateName) };
    }
    if change.state.group_standing_in_for(name.as_str()).is_some() {
        return Err(Rejection::DuplicateName);
    }
    release_quarantined(change, wanted.address)?;
    let members = BTreeMap::from([(wanted.address, Member::default())]);
    let mut own = SettingOverrides::default();
    own.settings.push(Setting::Quorum(wanted.quorum));
    own.settings.extend_from_slice(settings);
    create(change, name, wanted, &own, members)?;
    Ok(())
}

/// Creates a group from a list of instances. Those with a run id were found empty, and are made
/// replicas of the primary like any other misconfigured member.
pub(super) fn create_from_instances(
    change: &mut ApplyContext<'_>,
    name: &GroupName,
    wanted: &NewGroup,
) -> Result<(), Rejection> {
    let known = change.state.group_named(name.as_str()).cloned();
    if known.as_ref().is_some_and(|known| !known.unproven)
        || change.state.group_standing_in_for(name.as_str()).is_some()
    {
        return Err(Rejection::Moved);
    }
    let member = |(address, run_id): &(Address, Option<RunId>)| {
        let member = Member { joining: run_id.is_some(), run_id: run_id.clone(), ..Member::default() };
        (*address, member)
    };
    let members: BTreeMap<_, _> = wanted.instances.iter().map(member).collect();
    if wanted.quorum == 0 || members.len() != wanted.instances.len() || !members.contains_key(&wanted.primary) {
        return Err(Rejection::Invalid);
    }
    if let Some(known) = known {
        return form_anew(change, &known, wanted, members);
    }
    let monitored = OriginalMonitorArgs { address: wanted.primary, host: None, quorum: wanted.quorum };
    let id = create(change, name, &monitored, &wanted.own, members)?;
    let applied = AppliedGroup {
        instances: wanted.instances.iter().map(|(address, _)| *address).collect(),
        own: wanted.own.clone(),
        ..AppliedGroup::default()
    };
    change.put_applied(id, applied);
    Ok(())
}

/// Replaces the instances of a group restored from a backup whose primary was not found.
fn form_anew(
    change: &mut ApplyContext<'_>,
    known: &Group,
    wanted: &NewGroup,
    members: BTreeMap<Address, Member>,
) -> Result<(), Rejection> {
    let id = known.id;
    for address in members.keys() {
        if let Some(other) = change.state.group_at(*address).filter(|other| other.id != id) {
            return Err(Rejection::AddressTaken(other.name.clone()));
        }
        if let Some(other) = change.state.joining_or_left_group(*address).filter(|other| *other != id) {
            let name = change.state.group(other).map(|group| group.name.clone());
            return Err(name.map_or(Rejection::Moved, Rejection::Outsider));
        }
    }
    if change.state.membership(id).is_some() {
        change.put_membership(id, Membership::default());
    }
    let mut group = known.clone();
    let from_host = group.hosts.remove(&group.primary);
    group.hosts.clear();
    group.other_addresses.clear();
    (group.members, group.failover, group.unproven) = (members.into(), None, false);
    group.epoch += 1;
    change.emit(id, EventKind::NewEpoch(group.epoch));
    switch(change, &mut group, (wanted.primary, from_host), false);
    durability::assume_nothing(&mut group);
    for (address, _) in group.replicas() {
        change.emit(id, EventKind::Replica(replica_of(&group, *address)));
    }
    change.put(group);
    let mut applied = change.state.applied(id).map(|applied| applied.as_ref().clone()).unwrap_or_default();
    applied.hosts.clear();
    applied.instances = wanted.instances.iter().map(|(address, _)| *address).collect();
    change.put_applied(id, applied);
    Ok(())
}

pub(super) fn create(
    change: &mut ApplyContext<'_>,
    name: &GroupName,
    wanted: &OriginalMonitorArgs,
    own: &SettingOverrides,
    members: BTreeMap<Address, Member>,
) -> Result<GroupId, Rejection> {
    let (primary, quorum) = (wanted.address, wanted.quorum);
    if let Some(other) = members.keys().find_map(|address| change.state.group_at(*address)) {
        return Err(Rejection::AddressTaken(other.name.clone()));
    }
    if change.state.redis_cluster(name.as_str()).is_some() {
        return Err(Rejection::DuplicateName);
    }
    if let Some(node) = members.keys().find(|address| change.state.redis_cluster_at(**address).is_some()) {
        return Err(Rejection::ClusterNode(*node));
    }
    let outside = members.keys().find_map(|address| change.state.joining_or_left_group(*address));
    if let Some(other) = outside.and_then(|id| change.state.group(id)) {
        return Err(Rejection::Outsider(other.name.clone()));
    }
    let mut config = GroupConfig { quorum, ..GroupConfig::default() };
    for setting in &own.settings {
        settings::apply(&mut config, setting).ok_or(Rejection::Invalid)?;
    }
    let name_of = |setting: &Setting| settings::row(setting).name.into();
    let own = match change.level() >= INHERITANCE_LEVEL {
        false => GroupOverrides::default(),
        true => GroupOverrides {
            names: Some(own.settings.iter().map(name_of).collect()),
            redis: own.redis.clone(),
            changed: change.revision,
        },
    };
    change.heirs.add([name]);
    let header = change.state.header_mut();
    header.next_group += 1;
    let group = Group {
        id: GroupId(header.next_group),
        name: name.clone(),
        monitored: wanted.clone(),
        config,
        own,
        primary,
        members: members.into(),
        hosts: wanted.host.iter().map(|host| (primary, host.clone())).collect(),
        other_addresses: BTreeMap::new(),
        epoch: 0,
        config_epoch: 0,
        failover: None,
        outage: None,
        switches: Vec::new(),
        abort: None,
        histories: Vec::new(),
        wish: None,
        unproven: false,
        lost: None,
        bridges: BTreeSet::new(),
        keeper: None,
        given_up: BTreeMap::new(),
        durability: None,
        failed_rewrites: BTreeMap::new(),
        is_supervised: false,
        is_closing: false,
        noticed_lines: BTreeSet::new(),
        notes: Arc::default(),
        version: change.revision,
        created: change.revision,
    };
    change.emit(group.id, EventKind::Monitor { primary: primary_of(&group), quorum });
    let id = group.id;
    for (address, _) in group.replicas() {
        change.emit(id, EventKind::Replica(replica_of(&group, *address)));
    }
    change.put(group);
    Ok(id)
}

/// Applies `MONITOR` and `SET` in one entry. For an existing group, the quorum is treated like any
/// other setting.
pub(super) fn configure(
    change: &mut ApplyContext<'_>,
    name: &GroupName,
    wanted: &OriginalMonitorArgs,
    settings: &[Setting],
) -> Result<(), Rejection> {
    let Some(group) = change.state.group_named(name.as_str()).cloned() else {
        monitor(change, name, wanted, &[])?;
        return set(change, name, settings);
    };
    let named = group.hosts.get(&group.primary);
    let same_name = named.is_some() && named == wanted.host.as_ref() && group.primary.port == wanted.address.port;
    if group.primary != wanted.address && !same_name {
        return Err(Rejection::DuplicateName);
    }
    let mut config = group.config.clone();
    let mut differing = Vec::new();
    for setting in [Setting::Quorum(wanted.quorum)].iter().chain(settings) {
        let before = config.clone();
        settings::apply(&mut config, setting).ok_or(Rejection::Invalid)?;
        // An equal value is still a change if the setting switches between inherited and the group's own.
        let takes_back = matches!(setting, Setting::Inherit(_));
        if config != before || group.own.has(settings::row(setting).name) == takes_back {
            differing.push(setting.clone());
        }
    }
    if differing.is_empty() {
        return Ok(());
    }
    set(change, name, &differing)
}

pub(super) fn remove(change: &mut ApplyContext<'_>, name: &GroupName) -> Result<(), Rejection> {
    let id = change.state.group_named(name.as_str()).ok_or(Rejection::NoSuchGroup)?.id;
    if let Some(pool) = change.state.pools_of(name).first() {
        return Err(Rejection::InPool(pool.clone()));
    }
    let group = change.state.group(id);
    let failover = group.and_then(|group| group.failover.as_ref());
    if failover.is_some_and(|open| open.kind == FailoverKind::Coordinated && open.is_undecided()) {
        // The primary may have paused writes or stepped down, and no node would undo that once the group is gone.
        return Err(Rejection::InProgress);
    }
    group.map(Arc::as_ref).map_or(Ok(()), durability::check_removal)?;
    if let Some(group) = change.take(id) {
        change.emit(id, EventKind::Unmonitor(primary_of(&group)));
    }
    Ok(())
}

pub(super) fn set(change: &mut ApplyContext<'_>, name: &GroupName, settings: &[Setting]) -> Result<(), Rejection> {
    let group = change.state.group_named(name.as_str()).ok_or(Rejection::NoSuchGroup)?;
    let mut group = group.as_ref().clone();
    let level = change.level();
    if let Some(login) = credentials::release_login(&mut group.config, settings, change.revision) {
        put_own(&mut group, &login, level);
    }
    for setting in settings {
        let value = put_own(&mut group, setting, level).ok_or(Rejection::Invalid)?;
        let kind = EventKind::Set {
            primary: primary_of(&group),
            option: Arc::from(settings::row(setting).name),
            value: Arc::from(value.as_str()),
        };
        change.emit(group.id, kind);
    }
    put_set(change, group);
    Ok(())
}

/// Applies a fleet file's changes to a group's own settings. Emits no event per setting, because
/// there may be thousands.
pub(super) fn set_own(
    change: &mut ApplyContext<'_>,
    name: &GroupName,
    wanted: &OwnSettingsChange,
) -> Result<(), Rejection> {
    let group = change.state.group_named(name.as_str()).ok_or(Rejection::Moved)?;
    if group.own.changed != wanted.on {
        return Err(Rejection::Moved);
    }
    let mut group = group.as_ref().clone();
    let level = change.level();
    for setting in &wanted.settings {
        put_own(&mut group, setting, level).ok_or(Rejection::Invalid)?;
    }
    if let Some(redis) = &wanted.redis {
        group.own.redis.clone_from(redis);
    }
    put_set(change, group);
    Ok(())
}

/// Applies an operator's setting: the group either overrides it from now on, or inherits it again.
///
/// A group that inherited nothing so far owns all settings of the cluster's feature level. It does
/// not own the whole table, because a newer node has more rows and must compute the same state.
fn put_own(group: &mut Group, setting: &Setting, level: u32) -> Option<String> {
    let value = settings::apply(&mut group.config, setting)?;
    let name = settings::row(setting).name;
    if matches!(setting, Setting::Inherit(_)) {
        let known = settings::TABLE.iter().filter(|row| row.level <= level.max(INHERITANCE_LEVEL));
        let all = || known.map(|row| row.name.into()).collect();
        group.own.names.get_or_insert_with(all).remove(name);
    } else if let Some(names) = &mut group.own.names {
        names.insert(name.into());
    }
    Some(value)
}

/// Stores a group if its own settings have changed.
fn put_set(change: &mut ApplyContext<'_>, mut group: Group) {
    let before = change.state.group(group.id);
    if before.is_some_and(|before| before.config == group.config && before.own == group.own) {
        return change.mark_changed();
    }
    if change.level() >= INHERITANCE_LEVEL {
        group.own.changed = change.revision;
    }
    change.heirs.add([&group.name]);
    change.put(group);
}

pub(super) fn reset(change: &mut ApplyContext<'_>, resets: &[ResetGroup]) -> Result<CommandOutcome, Rejection> {
    let mut groups = Vec::with_capacity(resets.len());
    for reset in resets {
        let group = change.group_at_version(reset.group, reset.on)?;
        if group.failover.as_ref().is_some_and(Failover::is_undecided) {
            return Err(Rejection::InProgress);
        }
        groups.push((group, reset));
    }
    for (mut group, reset) in groups {
        let primary = group.primary;
        group.members.retain(|address, _| *address == primary || !reset.forget.contains(address));
        let members = &group.members;
        group.hosts.retain(|address, _| members.contains_key(address));
        group.other_addresses.clear();
        // The operator vouches for the address, as with MONITOR.
        group.unproven = false;
        group.failover = None;
        group.outage = None;
        group.abort = None;
        change.emit(group.id, EventKind::Reset(primary_of(&group)));
        change.put(group);
    }
    Ok(CommandOutcome::Count(resets.len() as u64))
}

pub(super) fn learn(mut group: Group, change: &mut ApplyContext<'_>, members: &BTreeMap<Address, ReplicatedMember>) {
    let before = group.members.clone();
    for (address, info) in members {
        let elsewhere = change.state.group_at(*address).is_some_and(|other| other.id != group.id);
        let is_counted = group.other_addresses.contains_key(address);
        if elsewhere || is_counted || change.state.joining_or_left_group(*address).is_some() {
            continue;
        }
        let known = before.get(address);
        // An older leader sends no priority: keep the recorded one.
        let priority = info.priority.or(known.and_then(|known| known.priority));
        let learnt = Member {
            priority,
            // Keep the recorded read override: an operator may have changed it since the leader proposed this.
            reads: known.and_then(|known| known.reads.clone()),
            old: info.old.filter(|_| change.level() >= STALE_DATA_LEVEL),
            ephemeral: info.ephemeral && change.level() >= EVIDENCE_LEVEL,
            files: info.files.clone().filter(|_| change.level() >= FILES_LEVEL),
            ..info.clone()
        };
        group.members.insert(*address, learnt);
        if known.is_none() {
            change.emit(group.id, EventKind::Replica(replica_of(&group, *address)));
        }
    }
    if without_settings(&group.members) != without_settings(&before) {
        change.put(group);
    } else if group.members != before {
        change.put_unversioned(group);
    }
}

/// Returns the members without their observed configuration and the records of their absence, whose changes do not raise the group's
/// version.
fn without_settings(members: &GroupMembers) -> GroupMembers {
    let mut members = members.clone();
    for member in members.values_mut() {
        (member.priority, member.ephemeral, member.files) = (None, false, None);
        member.missed = None;
        member.cutoff = None;
    }
    members
}
