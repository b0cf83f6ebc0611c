//! Plans what becomes of the noticed lines of an import: they are carried over where possible, and recorded on the groups
//! until these are managed.
//!
//! `cfgserver_state::migration` decides whether a line is settled, for this plan as for the leader.

use std::collections::{BTreeMap, BTreeSet};

use cfgserver_model::settings::{MODE, mode_name};
use cfgserver_model::{GroupMode, GroupName, NoticedLine, NoticedLines};
use cfgserver_state::migration::{ClusterFacts, Migration, remedy};

use super::cluster_state::{ClusterState, ExistingGroup};
use super::lines;
use super::options::ImportOptions;
use super::plan::{GroupPlan, ImportChange, ImportPlan, SettingChange};
use super::source::{ImportSource, ImportValue};
use super::users::UserPlan;

/// The part of a plan that concerns the noticed lines of all groups.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LinesPlan {
    /// The cluster-wide settings to turn on.
    pub carried: Vec<&'static str>,
    pub unsettled: Vec<UnsettledLine>,
    /// Whether the cluster records the lines, and so refuses mode `manage` later.
    pub is_recorded: bool,
}

/// A line that the operator has yet to settle or waive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnsettledLine {
    /// For scripts, the line of the first group.
    pub line: NoticedLine,
    pub remedy: String,
    pub groups: usize,
}

impl LinesPlan {
    /// Returns the commands that carry the cluster-wide lines over.
    pub fn requests(&self) -> impl Iterator<Item = [&'static str; 5]> {
        self.carried.iter().map(|setting| ["SENTINEL", "CONFIG", "SET", *setting, "yes"])
    }
}

impl ImportPlan {
    /// Adds the noticed lines to a plan whose users are planned already. Without the cluster's `migration`, which an older node
    /// cannot report, the lines are only listed.
    pub fn settle_lines(
        &mut self,
        source: &ImportSource,
        present: &ClusterState,
        migration: Option<&Migration>,
        options: &ImportOptions,
    ) {
        let wanted = self.wanted_lines(source, migration, options);
        let mut facts = migration.map(|migration| migration.cluster.clone());
        if let Some(facts) = &mut facts {
            let all: BTreeSet<&NoticedLine> = wanted.values().flatten().collect();
            self.lines.carried = carry_over(facts, &all, clients_of(present, source));
        }
        self.lines.is_recorded = migration.is_some_and(|migration| migration.can_record);
        let mut unsettled: BTreeMap<String, UnsettledLine> = BTreeMap::new();
        for group in &mut self.groups {
            let Some((name, lines)) = GroupName::new(&group.name).ok().and_then(|name| wanted.get_key_value(&name))
            else {
                continue;
            };
            let standing = present.groups.get(name);
            let was_managed = standing.is_some_and(is_managed);
            let is_managed = options.mode.map_or(was_managed, |mode| mode == GroupMode::Manage);
            let mut blocking = BTreeSet::new();
            for line in lines {
                let blocker = match &facts {
                    Some(facts) => facts.blocker(line),
                    None => Some(remedy(line)),
                };
                let Some(remedy) = blocker else {
                    group.add_script(line, standing);
                    continue;
                };
                if was_managed && is_managed {
                    // An existing group is not judged again.
                    continue;
                }
                blocking.insert(line.directive());
                // Each group may have a script of its own, and they all need the same options.
                let key = if line.script().is_some() { line.directive().to_owned() } else { line.to_string() };
                unsettled
                    .entry(key)
                    .or_insert_with(|| UnsettledLine { line: line.clone(), remedy, groups: 0 })
                    .groups += 1;
            }
            // Without a record, nothing would refuse mode `manage` later.
            let is_last_check = is_managed || !self.lines.is_recorded;
            if is_last_check && !was_managed && facts.is_some() && !blocking.is_empty() {
                let names: Vec<&str> = blocking.into_iter().collect();
                let subject =
                    if is_managed { "mode manage" } else { "an import during the rollback period of an upgrade" };
                group.change = ImportChange::Refused(format!("{subject} needs {} settled or waived", names.join(", ")));
                continue;
            }
            let is_new = group.change.new_group().is_some();
            let stays_managed = is_managed && (was_managed || is_new);
            if self.lines.is_recorded && !stays_managed && *lines != recorded(migration, group) {
                group.noticed_lines = Some(lines.clone());
            }
        }
        self.lines.unsettled = unsettled.into_values().collect();
    }

    /// Returns the lines of each group that is not refused: those of the source and the recorded ones, unless they are waived.
    ///
    /// Recorded lines stay, because Sentinels can differ, and a running one does not reveal all of its lines.
    fn wanted_lines(
        &self,
        source: &ImportSource,
        migration: Option<&Migration>,
        options: &ImportOptions,
    ) -> BTreeMap<GroupName, NoticedLines> {
        let in_source: BTreeMap<_, _> = source.groups.iter().map(|group| (group.name.as_str(), group)).collect();
        let planned_users: BTreeSet<&str> = self.users.iter().map(|user| user.name.as_str()).collect();
        let mut of_all = source.noticed_lines.clone();
        // A running Sentinel lists its users without their passwords, also those that its file has brought.
        let has_user = |name: &String| migration.is_some_and(|migration| migration.cluster.users.contains(name));
        of_all.retain(|line| !matches!(line, NoticedLine::MissingUser(name) if has_user(name)));
        of_all.extend(self.users.iter().filter_map(UserPlan::noticed_line));
        let mut wanted = BTreeMap::new();
        for group in self.groups.iter().filter(|group| !matches!(group.change, ImportChange::Refused(_))) {
            let Ok(name) = GroupName::new(&group.name) else { continue };
            let mut lines = NoticedLines::new();
            if let Some(in_source) = in_source.get(group.name.as_str()) {
                lines.extend(of_all.iter().cloned().chain(lines::of_group(in_source)));
            }
            let mut kept = recorded(migration, group);
            kept.retain(|line| match line {
                // Each Sentinel announces an address of its own.
                NoticedLine::AnnounceIp(_) | NoticedLine::AnnouncePort(_) => true,
                NoticedLine::MissingUser(user) | NoticedLine::DifferentUser(user) => {
                    !planned_users.contains(user.as_str())
                }
                _ => lines.iter().all(|newer| newer.directive() != line.directive()),
            });
            lines.append(&mut kept);
            lines.retain(|line| !options.waives(line));
            wanted.insert(name, lines);
        }
        wanted
    }
}

impl GroupPlan {
    /// Sets a recorded script on an existing group that lacks it, because the nodes denied scripts when it was imported.
    fn add_script(&mut self, line: &NoticedLine, standing: Option<&ExistingGroup>) {
        let (Some((row, path)), Some(standing)) = (line.script(), standing) else {
            return;
        };
        if !standing.setting(row.name).is_empty() {
            return;
        }
        let script = SettingChange { option: row.name, from: String::new(), to: ImportValue::Plain(path.to_owned()) };
        match &mut self.change {
            ImportChange::Nothing => self.change = ImportChange::Set(vec![script]),
            ImportChange::Set(changes) if !changes.contains(&script) => changes.push(script),
            _ => {}
        }
    }
}

/// Returns the lines that the cluster has recorded for a group. One that the plan adds or replaces has none.
fn recorded(migration: Option<&Migration>, group: &GroupPlan) -> NoticedLines {
    let (Some(migration), Ok(name), None) = (migration, GroupName::new(&group.name), group.change.new_group()) else {
        return NoticedLines::new();
    };
    migration.groups.get(&name).cloned().unwrap_or_default()
}

fn is_managed(group: &ExistingGroup) -> bool {
    group.setting(MODE.name) == mode_name(GroupMode::Manage)
}

/// Whose clients a cluster has.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Clients {
    /// Only those of the imported Sentinel.
    OfSource,
    Others,
}

fn clients_of(present: &ClusterState, source: &ImportSource) -> Clients {
    let in_source: BTreeSet<&GroupName> = source.groups.iter().map(|group| &group.name).collect();
    let is_migrating = |(name, group): (&GroupName, &ExistingGroup)| in_source.contains(name) && !is_managed(group);
    if present.groups.iter().all(is_migrating) { Clients::OfSource } else { Clients::Others }
}

/// Turns on the cluster-wide settings that the lines need in `facts`, and returns their names.
fn carry_over(facts: &mut ClusterFacts, lines: &BTreeSet<&NoticedLine>, clients: Clients) -> Vec<&'static str> {
    let mut carried = Vec::new();
    if lines.contains(&NoticedLine::ResolveHostnames) && !facts.resolves_hostnames {
        facts.resolves_hostnames = true;
        carried.push("resolve-hostnames");
    }
    // The setting applies to the whole cluster, and other clients may be unable to resolve the names.
    if lines.contains(&NoticedLine::AnnounceHostnames) && !facts.announces_hostnames && clients == Clients::OfSource {
        facts.announces_hostnames = true;
        carried.push("announce-hostnames");
    }
    carried
}
