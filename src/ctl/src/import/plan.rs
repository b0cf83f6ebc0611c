//! Plans an import: the changes that make the cluster match the Sentinel's configuration.

use std::collections::BTreeMap;

use cfgserver_client::replies::printable;
use cfgserver_model::settings::{self, AUTH_PASS, MODE, QUORUM, REFUSED_AFTER, SettingValueKind, TLS, mode_name};
use cfgserver_model::{GroupMode, GroupName, NoticedLines};

use super::cluster_state::{ClusterState, ExistingGroup, GroupsByPlace};
use super::options::{ImportOptions, SecretPolicy};
use super::settle::LinesPlan;
use super::source::{ImportNote, ImportSource, ImportValue, RefusedGroup, SentinelEndpoint, SentinelGroup};
use super::users::{UserChange, UserPlan};

/// The changes to groups and users that an import would make.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImportPlan {
    /// The plan for each group, sorted by name.
    pub groups: Vec<GroupPlan>,
    pub users: Vec<UserPlan>,
    pub lines: LinesPlan,
    /// Notes on anything that is not imported.
    pub notes: Vec<ImportNote>,
    /// Number of source groups excluded by the name filters.
    pub left_out: usize,
}

/// The import plan for one group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupPlan {
    /// The group name. For a refused group, it may be invalid in cfgserver.
    pub name: String,
    pub change: ImportChange,
    /// The primary according to the source; `None` if the group could not be parsed.
    pub primary: Option<SentinelEndpoint>,
    /// Replicas known to the source, for display only: the cluster discovers them itself.
    pub replicas: Vec<SentinelEndpoint>,
    /// Number of other Sentinels that monitor this group.
    pub sentinels: usize,
    pub notes: Vec<String>,
    /// The lines to record on the group, if they differ from its record.
    pub noticed_lines: Option<NoticedLines>,
}

/// The action that an import takes for one group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum ImportChange {
    /// The group already matches the source.
    #[default]
    Nothing,
    /// Start monitoring the group.
    Monitor(NewGroup),
    /// Change settings of the existing group.
    Set(Vec<SettingChange>),
    /// The group cannot be imported, for this reason.
    Refused(String),
}

/// A change to one setting of an existing group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SettingChange {
    pub option: &'static str,
    /// The cluster's current value. Safe to print.
    pub from: String,
    pub to: ImportValue,
}

/// A group that the import starts monitoring.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewGroup {
    pub primary: SentinelEndpoint,
    pub quorum: u32,
    pub settings: Vec<(&'static str, ImportValue)>,
    /// The group's current primary, if the cluster has it at another address. The group is then
    /// removed and re-added.
    pub replaces: Option<SentinelEndpoint>,
}

impl ImportChange {
    /// Returns the group to add, if this change adds one.
    pub(super) fn new_group(&self) -> Option<&NewGroup> {
        match self {
            Self::Monitor(new) => Some(new),
            _ => None,
        }
    }
}

impl ImportPlan {
    /// Plans the import by comparing the Sentinel's groups with the cluster's.
    pub fn new(source: &ImportSource, present: &ClusterState, options: &ImportOptions) -> Self {
        let asked_for = |group: &&SentinelGroup| options.selects(group.name.as_str());
        let wanted: Vec<&SentinelGroup> = source.groups.iter().filter(asked_for).collect();
        let places = present.groups_by_place();
        let owners = owners(&wanted, &places);
        let planned = wanted.iter().map(|wanted| {
            let mut notes = wanted.notes.clone();
            let change = match owners.get(&wanted.primary).filter(|owner| **owner != &wanted.name) {
                Some(owner) => ImportChange::Refused(format!(
                    "group {owner} has the same address, and an instance can belong to only one group"
                )),
                None => decide(wanted, present, &places, options, &mut notes),
            };
            GroupPlan {
                name: wanted.name.to_string(),
                change,
                primary: Some(wanted.primary.clone()),
                replicas: wanted.replicas.clone(),
                sentinels: wanted.sentinels,
                notes,
                noticed_lines: None,
            }
        });
        let refused = source.refused.iter().filter(|group| options.selects(&group.name));
        let mut groups: Vec<_> = planned.chain(refused.map(GroupPlan::refused)).collect();
        groups.sort_by(|one, other| one.name.cmp(&other.name));
        Self {
            left_out: source.groups.len() + source.refused.len() - groups.len(),
            groups,
            users: Vec::new(),
            lines: LinesPlan::default(),
            notes: source.notes.clone(),
        }
    }

    /// Plans a change of only the mode of the cluster's existing groups.
    pub fn mode_only(present: &ClusterState, mode: GroupMode, options: &ImportOptions) -> Self {
        let all = present.groups.len();
        let groups = present.groups.iter().filter(|(name, _)| options.selects(name.as_str()));
        let groups: Vec<_> = groups
            .map(|(name, standing)| {
                let to = ImportValue::Plain(mode_name(mode).to_owned());
                let changes: Vec<_> = change(standing, MODE.name, &to).into_iter().collect();
                GroupPlan {
                    name: name.to_string(),
                    change: if changes.is_empty() { ImportChange::Nothing } else { ImportChange::Set(changes) },
                    primary: Some(standing.primary_endpoint()),
                    ..GroupPlan::default()
                }
            })
            .collect();
        Self { left_out: all - groups.len(), groups, users: Vec::new(), lines: LinesPlan::default(), notes: Vec::new() }
    }

    /// Whether any group or user is refused.
    pub fn is_refused(&self) -> bool {
        self.refusals().next().is_some()
    }

    /// Returns the primaries of new groups that are expected to accept connections without TLS.
    pub fn new_primaries(&self) -> Vec<SentinelEndpoint> {
        let new = |group: &GroupPlan| {
            let new = group.change.new_group()?;
            let is_plain = new.settings.iter().all(|(option, _)| *option != TLS.name);
            is_plain.then(|| new.primary.clone())
        };
        self.groups.iter().filter_map(new).collect()
    }

    /// The refused groups and users, each with its reason.
    pub fn refusals(&self) -> impl Iterator<Item = (&str, &str)> {
        let groups = self.groups.iter().filter_map(|group| match &group.change {
            ImportChange::Refused(why) => Some((group.name.as_str(), why.as_str())),
            _ => None,
        });
        let users = self.users.iter().filter_map(|user| match &user.change {
            UserChange::Refused(why) => Some((user.name.as_str(), why.as_str())),
            _ => None,
        });
        groups.chain(users)
    }

    /// Removes the refused groups and users from the plan, and returns their names.
    pub fn skip_refused(&mut self) -> Vec<String> {
        let groups = self.groups.extract_if(.., |group| matches!(group.change, ImportChange::Refused(_)));
        let users = self.users.extract_if(.., |user| matches!(user.change, UserChange::Refused(_)));
        let names = groups.map(|group| group.name);
        names.chain(users.map(|user| user.name.to_string())).collect()
    }

    /// Whether the only remaining group changes are passwords, which cannot be compared and are
    /// therefore planned again whenever requested.
    pub fn is_done_but_for_secrets(&self) -> bool {
        let secret = |change: &SettingChange| matches!(change.to, ImportValue::Secret(_));
        self.groups.iter().all(|group| match &group.change {
            ImportChange::Nothing => true,
            ImportChange::Set(changes) => changes.iter().all(secret),
            _ => false,
        })
    }

    /// Whether the plan has nothing to do.
    pub fn is_done(&self) -> bool {
        self.lines.carried.is_empty()
            && self.groups.iter().all(GroupPlan::is_done)
            && self.users.iter().all(UserPlan::is_done)
    }
}

impl GroupPlan {
    fn refused(group: &RefusedGroup) -> Self {
        let faults: Vec<_> = group.errors.iter().map(ToString::to_string).collect();
        Self { name: group.name.clone(), change: ImportChange::Refused(faults.join("; ")), ..Self::default() }
    }

    /// Whether nothing needs to be sent for this group.
    pub fn is_done(&self) -> bool {
        self.change == ImportChange::Nothing && self.noticed_lines.is_none()
    }

    /// Turns a node's error reply to one of this group's requests into advice, if it is about a
    /// missing script. Returns other errors unchanged.
    pub fn explain(&self, error: &str) -> String {
        let text = error.trim_start_matches('-');
        let mut rows = settings::TABLE.iter();
        let program = rows.find(|row| matches!(row.kind, SettingValueKind::Program { missing, .. } if missing == text));
        let Some(option) = program.map(|row| row.name) else {
            return error.to_owned();
        };
        let mut settings: Vec<(&str, &ImportValue)> = Vec::new();
        match &self.change {
            ImportChange::Monitor(new) => settings.extend(new.settings.iter().map(|(option, value)| (*option, value))),
            ImportChange::Set(changes) => settings.extend(changes.iter().map(|change| (change.option, &change.to))),
            ImportChange::Nothing | ImportChange::Refused(_) => {}
        }
        let path = settings.iter().find(|(name, _)| *name == option);
        path.map_or(error.to_owned(), |(_, path)| {
            format!(
                "this node has no executable file {path} ({option}): put the script on every node, or import without scripts \
                 (--without-scripts)"
            )
        })
    }

    /// Returns the commands that apply this group's change, in order. Each is safe to repeat.
    pub fn requests(&self) -> Vec<Vec<String>> {
        let mut requests = self.change_requests();
        if let Some(lines) = &self.noticed_lines {
            let lines = serde_json::to_string(lines).unwrap_or_default();
            let record = vec!["CFG".to_owned(), "MIGRATION".to_owned(), self.name.clone(), lines];
            // A new group must exist first. An existing one must lose its waived lines before its mode changes.
            let position = if self.change.new_group().is_some() { requests.len() } else { 0 };
            requests.insert(position, record);
        }
        requests
    }

    fn change_requests(&self) -> Vec<Vec<String>> {
        let name = &self.name;
        let words = |words: &[&str]| words.iter().map(|word| (*word).to_owned()).collect::<Vec<_>>();
        if let ImportChange::Set(changes) = &self.change {
            let mut request = words(&["SENTINEL", "SET", name]);
            for change in changes {
                request.extend(change.to.to_args(change.option));
            }
            return vec![request];
        }
        let Some(new) = self.change.new_group() else {
            return Vec::new();
        };
        let mut requests = Vec::new();
        if matches!(new.primary, SentinelEndpoint::Named(..)) {
            // Nodes reject all host names unless `resolve-hostnames` is on.
            requests.push(words(&["SENTINEL", "CONFIG", "SET", "resolve-hostnames", "yes"]));
        }
        if new.replaces.is_some() {
            requests.push(words(&["SENTINEL", "REMOVE", name]));
        }
        let (host, port) = new.primary.to_args();
        let mut request = words(&["CFG", "MONITOR", name, &host, &port, &new.quorum.to_string()]);
        for (option, value) in &new.settings {
            request.extend(value.to_args(option));
        }
        requests.push(request);
        requests
    }
}

/// Maps each primary address to its group. If several groups share an address, the one that the
/// cluster has there wins, otherwise the first.
fn owners<'a>(
    wanted: &[&'a SentinelGroup],
    places: &GroupsByPlace<'_>,
) -> BTreeMap<&'a SentinelEndpoint, &'a GroupName> {
    let mut owners = BTreeMap::new();
    for group in wanted {
        let owner = owners.entry(&group.primary).or_insert(&group.name);
        if places.get(&group.primary).copied() == Some(&group.name) {
            *owner = &group.name;
        }
    }
    owners
}

fn decide(
    wanted: &SentinelGroup,
    present: &ClusterState,
    places: &GroupsByPlace<'_>,
    options: &ImportOptions,
    notes: &mut Vec<String>,
) -> ImportChange {
    if let Some(fault) = &wanted.error {
        return ImportChange::Refused(fault.clone());
    }
    let primary = wanted.primary.clone();
    let standing = present.groups.get(&wanted.name);
    let quorum = reachable_quorum(wanted.quorum, present.electorate, notes);
    let mut settings = settings(wanted, options, standing);
    leave_out_scripts(&mut settings, present, options, notes);
    if let Some(other) = places.get(&primary).copied().filter(|other| **other != wanted.name) {
        return ImportChange::Refused(format!("{primary} belongs to group {other} in the cluster"));
    }
    let Some(standing) = standing.filter(|standing| standing.has_primary_at(&primary)) else {
        if present.has_initial_defaults {
            // Sentinel has no such setting, so the source never has a value that overrides the cluster's.
            settings.push((REFUSED_AFTER.name, ImportValue::Plain("0".to_owned())));
        }
        let instead_of = standing.map(ExistingGroup::primary_endpoint);
        let new = NewGroup { primary, quorum, settings, replaces: instead_of };
        let refusal = standing.and_then(|standing| stays_elsewhere(standing, &new, options));
        return refusal.map_or(ImportChange::Monitor(new), ImportChange::Refused);
    };
    let quorum = (QUORUM.name, ImportValue::Plain(quorum.to_string()));
    let mut changes = Vec::new();
    for (option, to) in std::iter::once(&quorum).chain(&settings) {
        if let ImportValue::Secret(_) = to
            && !standing.setting(option).is_empty()
            && options.secrets == SecretPolicy::Keep
        {
            notes.push(format!(
                "{option}: already set in the cluster; it cannot be compared and is left unchanged (--secrets overwrites it)"
            ));
            continue;
        }
        changes.extend(change(standing, option, to));
    }
    match changes.is_empty() {
        true => ImportChange::Nothing,
        false => ImportChange::Set(changes),
    }
}

fn change(standing: &ExistingGroup, option: &'static str, to: &ImportValue) -> Option<SettingChange> {
    let from = standing.setting(option);
    // A password always counts as changed, because the cluster shows only a masked value.
    let same = !matches!(to, ImportValue::Secret(_)) && to.to_string() == from;
    let to = match to {
        ImportValue::RenamedCommands(names) => ImportValue::RenamedCommands(renamed(from, names)),
        other => other.clone(),
    };
    (!same).then(|| SettingChange { option, from: printable(from), to })
}

/// Returns the command renames `to`, plus entries that undo the renames found only in the cluster's
/// value `from`.
fn renamed(from: &str, to: &BTreeMap<String, String>) -> BTreeMap<String, String> {
    let known = from.split(',').filter_map(|pair| pair.split_once('='));
    let mut names: BTreeMap<_, _> = known.map(|(usual, _)| (usual.to_owned(), usual.to_owned())).collect();
    names.extend(to.clone());
    names
}

/// Drops script settings with `--without-scripts`, or if the nodes deny scripts, since they would
/// then refuse the whole group.
fn leave_out_scripts(
    settings: &mut Vec<(&'static str, ImportValue)>,
    present: &ClusterState,
    options: &ImportOptions,
    notes: &mut Vec<String>,
) {
    let why = match (options.without_scripts, present.runs_scripts) {
        (true, _) => "--without-scripts",
        (_, false) => "the nodes were started without --deny-scripts-reconfig no",
        _ => return,
    };
    settings.retain(|(option, _)| {
        let row = settings::find(option.as_bytes());
        let is_script = row.is_some_and(|row| matches!(row.kind, SettingValueKind::Program { .. }));
        if is_script {
            notes.push(format!("{option} is not imported: {why}"));
        }
        !is_script
    });
}

/// Returns why a group that the cluster has at another address must not be re-added at the new one,
/// if there is a reason.
fn stays_elsewhere(standing: &ExistingGroup, new: &NewGroup, options: &ImportOptions) -> Option<String> {
    let (from, primary) = (standing.primary_endpoint(), &new.primary);
    let password = |(option, _): &(&str, ImportValue)| *option == AUTH_PASS.name;
    if options.replace {
        let is_lost = !standing.setting(AUTH_PASS.name).is_empty() && !new.settings.iter().any(password);
        return is_lost.then(|| {
            format!(
                "the cluster has it at {from} with a password, which --replace would lose: specify --auth-pass-file"
            )
        });
    }
    let why = if matches!(primary, SentinelEndpoint::Ip(address) if standing.replicas.contains(address)) {
        "which is a replica in the cluster: either the source is outdated or a failover is in progress. Try again, or correct \
         the source"
    } else {
        "which the cluster does not know"
    };
    Some(format!("the cluster has it at {from}, and the source at {primary}, {why} (--replace removes and re-adds it)"))
}

/// Lowers a quorum that exceeds the number of nodes to their majority, since no failover could ever
/// happen otherwise.
fn reachable_quorum(quorum: u32, electorate: u32, notes: &mut Vec<String>) -> u32 {
    let majority = electorate / 2 + 1;
    if quorum > electorate {
        notes.push(format!(
            "quorum {quorum} exceeds the number of nodes ({electorate}): lowered to {majority}, a majority"
        ));
        return majority;
    }
    if quorum == electorate && electorate > 1 {
        notes.push(format!(
            "quorum {quorum} requires all {electorate} nodes: no failover is possible while one is down"
        ));
    }
    quorum
}

/// Returns the desired settings of a group, except the quorum.
fn settings(
    wanted: &SentinelGroup,
    options: &ImportOptions,
    standing: Option<&ExistingGroup>,
) -> Vec<(&'static str, ImportValue)> {
    let mut settings: Vec<(&'static str, ImportValue)> = Vec::new();
    let mode = match (options.mode, standing) {
        (Some(mode), _) => Some(mode),
        (None, None) => Some(GroupMode::Observe),
        // A managed group that `--replace` recreates stays in manage mode.
        (None, Some(standing)) if options.replace && standing.setting(MODE.name) == "manage" => Some(GroupMode::Manage),
        (None, Some(_)) => options.replace.then_some(GroupMode::Observe),
    };
    if let Some(mode) = mode {
        settings.push((MODE.name, ImportValue::Plain(mode_name(mode).to_owned())));
    }
    settings.extend(wanted.settings.iter().cloned());
    let has = |option: &str| wanted.settings.iter().any(|(known, _)| *known == option);
    if !has(AUTH_PASS.name) {
        let own = options.auth.iter().filter(|(option, _)| !has(option));
        settings.extend(own.cloned());
    }
    settings
}
