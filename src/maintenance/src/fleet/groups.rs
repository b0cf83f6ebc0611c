//! Plans the groups of a fleet file: creates new ones, and reconciles existing ones with the file.

use std::collections::BTreeMap;
use std::sync::Arc;

use cfgserver_model::replies::QueryErrorKind;
use cfgserver_model::settings::{self, SettingSpec, SettingValueKind};
use cfgserver_model::text::{closest, shell};
use cfgserver_model::{Address, Group, GroupConfig, GroupMode, GroupName, Quarantine, QuarantineKind, RedisCluster};
use cfgserver_protocol::{FleetGroup, FleetRequest};
use cfgserver_state::{AppliedGroup, NewGroup, State};

use super::plan::{FleetPlanDraft, FleetPlanLine};
use super::settings::{FileSettings, own_of, plan_group};
use super::{InitialTopology, RefusalCode, desired_splits, infer_topology, instances, sentinels, splits};

/// Returns the groups that have yet to be created, each with the configuration for connecting to
/// its instances. Their INFO decides which one is the primary.
pub fn groups_to_create<'a>(state: &State, request: &'a FleetRequest) -> Vec<(&'a FleetGroup, GroupConfig)> {
    if request.is_about_settings() {
        return Vec::new();
    }
    let splits = desired_splits(state, request);
    let is_new = |(name, wanted): &(&GroupName, &FleetGroup)| {
        let known = state.group_named(name.as_str());
        let is_part = splits.contains_key(*name) || state.group_before_split(name.as_str()).is_some();
        !is_part && known.is_none_or(|known| lacks_instances(known, wanted)) && request.covers_group(name)
    };
    let groups = request.fleet.groups.iter().filter(is_new);
    let file = FileSettings::new(state, request);
    groups.map(|(name, group)| (group, file.config(name, &group.own))).collect()
}

/// Whether the group was restored from a backup that predates its last move: its primary was not
/// found, and the file lists other instances.
fn lacks_instances(group: &Group, wanted: &FleetGroup) -> bool {
    group.unproven && wanted.instances.iter().any(|address| !group.has_address(*address))
}

pub(super) fn plan(draft: &mut FleetPlanDraft<'_>, file: &FileSettings<'_>) {
    let request = draft.request;
    let mut owners: BTreeMap<Address, &GroupName> = BTreeMap::new();
    let groups = request.fleet.groups.iter();
    for (name, wanted) in groups.filter(|(name, _)| request.covers_group(name)) {
        let mut rows = wanted.own.settings.iter().map(settings::row);
        if let Some(row) = rows.find(|row| !may_be_in_file(row)) {
            let line = format!(
                "{0} cannot be set in the file: use cfgserver group set {1} {0}=VALUE",
                row.name,
                shell::operand(name)
            );
            draft.refuse(RefusalCode::Invalid, &[&"groups", name], vec![line]);
            continue;
        }
        let unresolved = wanted.endpoints().into_iter().filter(|place| place.address.is_unresolved());
        let lines: Vec<String> = unresolved.map(|place| draft.state.why_unresolved(&place)).collect();
        if !lines.is_empty() && !request.is_about_settings() {
            draft.refuse(RefusalCode::CannotJoin, &[&"groups", name], lines);
            continue;
        }
        let twice = wanted.instances.iter().find_map(|address| Some((*address, owners.insert(*address, name)?)));
        if let Some((address, other)) = twice {
            let line = format!("{address} is in both {other} and {name}: an instance can belong to only one group");
            draft.refuse(RefusalCode::CannotJoin, &[&"groups", name], vec![line]);
            continue;
        }
        match draft.state.group_named(name.as_str()).cloned() {
            Some(group) if lacks_instances(&group, wanted) && !request.is_about_settings() => {
                new(draft, file, name, wanted);
            }
            Some(group) => existing(draft, file, &group, wanted),
            None if request.is_about_settings() || draft.splits.contains_key(name) => {}
            None if draft.state.group_before_split(name.as_str()).is_some() => splits::unfinished(draft, name, wanted),
            None if let Some(target) = draft.state.group_standing_in_for(name.as_str()) => {
                let line = format!(
                    "group {name} was merged into {}, and proxies may still use its name: remove its entry, or give the new group another name",
                    target.name
                );
                draft.refuse(RefusalCode::CannotJoin, &[&"groups", name], vec![line]);
            }
            None => new(draft, file, name, wanted),
        }
    }
}

/// Whether a setting is allowed in the fleet file. Scripts are not, because the nodes that run them
/// control those. Neither is disabling automatic failover, which is only temporary.
pub fn may_be_in_file(row: &SettingSpec) -> bool {
    !matches!(row.kind, SettingValueKind::Program { .. } | SettingValueKind::Automatic)
}

fn new(draft: &mut FleetPlanDraft<'_>, file: &FileSettings<'_>, name: &GroupName, wanted: &FleetGroup) {
    if wanted.instances.is_empty() {
        let mut lines = vec![format!("the cluster has no group {name}: add its instances")];
        let known = draft.state.groups_by_name().map(|group| group.name.as_str());
        if let Some(meant) = closest(name.as_str(), known) {
            lines[0] = format!("the cluster has no group {name}; did you mean {meant}? A new group needs instances");
        }
        return draft.refuse(RefusalCode::UnknownGroup, &[&"groups", name], lines);
    }
    let taken = wanted.instances.iter().filter_map(|address| {
        let other = draft.state.group_at(*address).filter(|other| other.name != *name)?;
        Some(format!("{address} belongs to group {0}: write group = \"{0}\" instead of its instances", other.name))
    });
    let mut blockers: Vec<String> = taken.collect();
    blockers.extend(draft.input.admission.refusals(wanted));
    blockers.extend(draft.input.admission.duplicates(draft.state, wanted));
    let queried: &[Address] = if blockers.is_empty() { &wanted.instances } else { &[] };
    let errors: Vec<_> =
        queried.iter().filter_map(|address| draft.input.new_instances.get(address)?.as_ref().err()).collect();
    let asks_for_password = errors.iter().any(|error| error.lacks_password);
    let has_timed_out = errors.iter().any(|error| error.kind == QueryErrorKind::TimedOut);
    let formed =
        if blockers.is_empty() { infer_topology(&wanted.instances, draft.input.new_instances) } else { Err(blockers) };
    let formed = formed.and_then(|formed| match strangers(draft, &formed) {
        faults if faults.is_empty() => Ok(formed),
        faults => Err(faults),
    });
    let formed = match formed {
        Ok(formed) => formed,
        Err(faults) => {
            let mut lines = vec![format!("group {name} cannot be created:")];
            lines.extend(faults.into_iter().map(|fault| format!("  {fault}")));
            if asks_for_password {
                lines.push(
                    "To set the instances' password: auth-pass = { file = \"FILE\" } in the fleet file".to_owned(),
                );
            }
            if has_timed_out && file.config(name, &wanted.own).tls {
                lines.push("The group uses TLS. If its instances do not: tls = \"no\" in the fleet file".to_owned());
            }
            return draft.refuse(RefusalCode::CannotJoin, &[&"groups", name], lines);
        }
    };
    let mut own = own_of(draft, file, name, &wanted.own);
    let known = draft.state.group_named(name.as_str());
    let observed = known.is_none() && sentinels::begins_observed(draft, file, name, &own);
    if observed || known.is_none() && !wanted.hosts.is_empty() {
        let applied = AppliedGroup {
            instances: wanted.instances.clone(),
            hosts: wanted.hosts.iter().cloned().collect(),
            own: own.clone(),
            observed,
        };
        draft.change.applied.insert(name.clone(), applied);
    }
    if observed {
        draft.plan.observed.push(name.clone());
        own = sentinels::observing(&own);
    }
    let config = file.config(name, &own);
    let others = formed.instances.iter().map(|(address, _)| *address);
    draft.plan.changes.push(FleetPlanLine::AddGroup {
        group: name.clone(),
        primary: formed.primary,
        replicas: others.filter(|address| *address != formed.primary).collect(),
        mode: known.map_or(config.mode, |known| known.config.mode),
    });
    draft.change.groups.insert(
        name.clone(),
        NewGroup {
            primary: formed.primary,
            instances: formed.instances,
            quorum: file.quorum(draft.state, name, &own),
            own,
        },
    );
}

/// Returns blockers for instances whose authentication differs from the primary's: after the next
/// switch, clients would be locked out, or anyone could connect.
fn strangers(draft: &FleetPlanDraft<'_>, formed: &InitialTopology) -> Vec<String> {
    let access =
        |address: &Address| draft.input.joining_instances.get(address)?.as_ref().ok().map(|found| &found.access);
    let primary = formed.primary;
    let Some(wanted) = access(&primary) else {
        return Vec::new();
    };
    let fault = |(address, process): &(Address, Option<_>)| {
        let its = access(address)?;
        if let Some(why) = its.differs_from(wanted, primary) {
            return Some(format!("{address} cannot join: {why}"));
        }
        // Only a joining instance needs the primary's password: existing replicas already have a working login.
        let is_same = process.is_none() || its.has_password_of(wanted);
        (!is_same).then(|| {
            format!("{address} and {primary} have different passwords: give both the same requirepass and masterauth")
        })
    };
    formed.instances.iter().filter_map(fault).collect()
}

fn existing(draft: &mut FleetPlanDraft<'_>, file: &FileSettings<'_>, group: &Arc<Group>, wanted: &FleetGroup) {
    let last = draft.state.applied(group.id).cloned();
    let mut applied = last.as_deref().cloned().unwrap_or_default();
    if !wanted.instances.is_empty() && !draft.request.is_about_settings() {
        instances::plan(draft, group, &wanted.instances, last.as_deref());
        applied.instances.clone_from(&wanted.instances);
        applied.hosts = wanted.hosts.iter().cloned().collect();
    }
    // A group created by an older release may contain a Redis Cluster node. Only warn, so that a nightly
    // apply does not begin to fail.
    let members = group.members.iter();
    let is_node = |why: &Quarantine| why.kind == QuarantineKind::ClusterNode;
    let mut nodes = members.filter(|(_, member)| member.quarantine.as_ref().is_some_and(is_node));
    if let Some((address, _)) = nodes.next() {
        draft.plan.mind.push(format!(
            "group {} is not reconfigured: {address} {}.",
            group.name,
            RedisCluster::NO_GROUP
        ));
    }
    plan_settings(draft, file, group, wanted, &mut applied);
    if last.as_deref() != Some(&applied) {
        draft.change.applied.insert(group.name.clone(), applied);
    }
    instances::unfinished(draft, group, &wanted.instances);
}

/// Plans a group's own settings, and records what the file sets. A mode imposed because of foreign
/// Sentinels counts as set by the last file: a file that specifies a mode changes it, and one that
/// does not leaves it alone.
fn plan_settings(
    draft: &mut FleetPlanDraft<'_>,
    file: &FileSettings<'_>,
    group: &Arc<Group>,
    wanted: &FleetGroup,
    applied: &mut AppliedGroup,
) {
    let mut last = draft.state.applied(group.id).map(|last| last.as_ref().clone());
    applied.observed = sentinels::stays_observed(draft, file, group, &wanted.own, last.as_ref());
    if let Some(last) = &mut last
        && last.observed
        && group.config.mode == GroupMode::Observe
    {
        last.own = sentinels::observing(&last.own);
    }
    if !applied.observed {
        applied.own = plan_group(draft, file, group, &wanted.own, last.as_ref());
        return;
    }
    draft.plan.observed.push(group.name.clone());
    applied.own = plan_group(draft, file, group, &sentinels::observing(&wanted.own), last.as_ref());
    applied.own.settings.retain(|setting| !settings::belongs_to_row(&settings::MODE, setting));
}

pub(super) fn texts<'a>(addresses: impl IntoIterator<Item = &'a Address>) -> String {
    let texts: Vec<String> = addresses.into_iter().map(ToString::to_string).collect();
    texts.join(", ")
}
