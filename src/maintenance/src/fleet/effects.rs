//! Describes how a change affects the settings of existing groups. The change is applied to a copy
//! of the state, so that the plan shows the actual effect and not just the text of the file.

use std::collections::BTreeMap;
use std::sync::Arc;

use cfgserver_model::settings::{self, SettingSpec, TABLE};
use cfgserver_model::text::{count, count_have, count_with_verb};
use cfgserver_model::{Group, GroupConfig, GroupMode, GroupName, SettingOverrides, ValueChange};
use cfgserver_state::{
    Command, CommandOutcome, Entry, FleetChange, LEVEL, Rejection, SettingSource, State, apply, migration,
};

use super::plan::{FleetPlanDraft, FleetPlanLine};
use super::settings::{rows, text};
use super::{RefusalCode, clients, homes, joined, joining_instances, quorum, redis, regions, sentinels, splits};

/// Maximum number of names listed in one line. Many groups may override a value.
const NAMED_MAX: usize = 2;

/// Adds the changes of group settings, and the related warnings, to the plan.
pub(super) fn describe(draft: &mut FleetPlanDraft<'_>) {
    let Some(mut after) = applied(draft) else { return };
    if quorum::restore_majority(draft, &after) {
        match applied(draft) {
            Some(complete) => after = complete,
            None => return,
        }
    }
    let mut own: BTreeMap<(usize, String, String), Vec<GroupName>> = BTreeMap::new();
    let mut passed_on: BTreeMap<(String, usize), (String, String, usize)> = BTreeMap::new();
    for (id, group) in after.groups_changed_since(draft.state) {
        let (Some(before), Some(group)) = (draft.state.group(id), group) else {
            continue;
        };
        if group.manages_minimum()
            && !before.manages_minimum()
            && let Some(why) = (draft.input.instance)(before, before.primary).config_denied
        {
            draft.refuse(RefusalCode::Invalid, &[&group.name], vec![why]);
        }
        if group.config.needs_supervision()
            && !before.config.needs_supervision()
            && let Some(why) = (draft.input.instance)(before, before.primary).unsupervised
        {
            draft.refuse(RefusalCode::Invalid, &[&group.name], vec![why]);
        }
        for (place, row) in TABLE.iter().enumerate().filter(|(_, row)| differs(row, before, group)) {
            let (from, to) = (text(row, &before.config), text(row, &group.config));
            match cause(draft, &after, before, group, row) {
                SettingSource::Own | SettingSource::BuiltIn | SettingSource::InitialDefaults => {
                    own.entry((place, from, to)).or_default().push(group.name.clone())
                }
                passed => passed_on.entry((passed.to_string(), place)).or_insert((from, to, 0)).2 += 1,
            }
        }
    }
    warn(draft, &after);
    sentinels::warn(draft, &after);
    draft.plan.mind.extend(draft.input.admission.warnings(&after, draft.change.groups.keys()));
    let unsettled = migration::manage_refusal(draft.state, &after, draft.input.node_options);
    if !unsettled.is_empty() {
        draft.refuse(RefusalCode::CannotChange, &[], unsettled);
    }
    joining_instances::warn(draft, &after);
    splits::warn(draft, &after);
    regions::warn(draft, &after);
    homes::check(draft, &after);
    joined::plan(draft, &after);
    clients::warn(draft, &after);
    replaced_defaults(draft, &mut passed_on);
    for ((of, place), (from, to, count)) in passed_on {
        let row = TABLE[place];
        let note = format!("{}{}", groups_change(count), keepers(&after, &of, row, &to));
        let value = ValueChange::new(row.name, from, to);
        draft.plan.changes.push(FleetPlanLine::ChangeSetting { of, value, note });
    }
    for ((place, from, to), groups) in own {
        let value = ValueChange::new(TABLE[place].name, from, to);
        draft.plan.changes.push(FleetPlanLine::ChangeGroups { groups, value });
    }
    redis::describe(draft, &after);
}

/// Returns a copy of the state with the change applied, or `None` if it is rejected.
fn applied(draft: &mut FleetPlanDraft<'_>) -> Option<State> {
    let after = state_after(draft.state, &draft.change);
    if let Err(rejection) = &after
        && draft.plan.refused.is_empty()
    {
        draft.refuse(RefusalCode::Invalid, &[], vec![rejection.to_string()]);
    }
    after.ok()
}

/// Returns a copy of the state with a change applied.
pub fn state_after(state: &State, change: &FleetChange) -> Result<State, Rejection> {
    let mut after = state.clone();
    let at = after.header().now;
    let change = Box::new(change.clone());
    // Raise the feature level first, as the leader does for a change that needs a higher one.
    for command in [Command::Raise { level: LEVEL }, Command::ApplyFleet { change }] {
        if let CommandOutcome::Rejected(rejection) = apply(&mut after, &Entry::new(command, at)).outcome {
            return Err(rejection);
        }
    }
    Ok(after)
}

/// Warns about easily overlooked effects, such as values that revert because the file omits them.
fn warn(draft: &mut FleetPlanDraft<'_>, after: &State) {
    let (mut managed, mut locked_out, mut by_tls) = (0, 0, 0);
    outvoted(draft, after);
    for (id, group) in after.groups_changed_since(draft.state) {
        let (Some(before), Some(group)) = (draft.state.group(id), group) else {
            continue;
        };
        let (old, new) = (&before.config, &group.config);
        managed += u64::from((old.mode, new.mode) == (GroupMode::Observe, GroupMode::Manage));
        locked_out += u64::from(!old.auth_pass.is_none() && new.auth_pass.is_none() && new.managed_login().is_none());
        by_tls += u64::from(!old.tls && new.tls);
    }
    if by_tls > 0 {
        let groups_use = count_with_verb(by_tls, "group", ["uses", "use"]);
        let line =
            format!("{groups_use} TLS after this change: an instance without TLS on this port is considered down.");
        draft.plan.mind.push(line);
    }
    if managed > 0 {
        let groups_leave = count_with_verb(managed, "group", ["leaves", "leave"]);
        let line = format!(
            "{groups_leave} observe mode: cfgserver will reconfigure the instances. No other Sentinel may do so."
        );
        draft.plan.mind.push(line);
    }
    if locked_out > 0 {
        let groups_have = count_have(locked_out, "group");
        let line = format!(
            "{groups_have} no auth-pass after this change, as in an exported file: check that cfgserver can still authenticate."
        );
        draft.plan.mind.push(line);
    }
}

/// Warns about groups whose quorum exceeds the number of voting nodes, so that they cannot fail
/// over. Warns even if the plan changes nothing, since all would otherwise seem healthy.
fn outvoted(draft: &mut FleetPlanDraft<'_>, after: &State) {
    let electorate = after.electorate().count();
    let asks_for_more = |group: &&Arc<Group>| group.config.quorum as usize > electorate && electorate > 0;
    let mut groups = after.groups_by_name().filter(asks_for_more);
    let Some(first) = groups.next() else { return };
    let groups_ask = count_with_verb(1 + groups.count() as u64, "group", ["requires", "require"]);
    let nodes = count(electorate as u64, "node");
    let line = format!(
        "{groups_ask} more votes (quorum) than the cluster's {nodes} can cast. Automatic failover is impossible there, for example in {}.",
        first.name
    );
    draft.plan.mind.push(line);
}

fn differs(row: &SettingSpec, before: &Group, after: &Group) -> bool {
    match row.is_secret {
        // Secrets are all displayed alike, so compare their values instead of their text.
        true => settings::settings_of_row(&before.config, row) != settings::settings_of_row(&after.config, row),
        false => {
            let accepted = |group: &Group| text(row, &settings::clamp_to_minimums(&group.config));
            text(row, &before.config) != text(row, &after.config) && accepted(before) != accepted(after)
        }
    }
}

/// Returns the level (group, pool or defaults) that causes a setting's change.
fn cause(draft: &FleetPlanDraft<'_>, after: &State, before: &Group, group: &Group, row: &SettingSpec) -> SettingSource {
    let own = draft.change.settings.get(&group.name);
    let is_changed = own.is_some_and(|own| own.settings.iter().any(|setting| settings::belongs_to_row(row, setting)));
    let is_own = is_changed && [before, group].iter().any(|group| group.own.has(row.name));
    match after.source(group, row) {
        _ if is_own => SettingSource::Own,
        // The file no longer sets the value, so the cause is the level that set it before.
        SettingSource::BuiltIn | SettingSource::InitialDefaults => draft.state.source(before, row),
        source => source,
    }
}

/// Adds changed and new defaults to the plan even if no group inherits them yet: future groups
/// will.
fn replaced_defaults(draft: &FleetPlanDraft<'_>, passed_on: &mut BTreeMap<(String, usize), (String, String, usize)>) {
    let (Some(before), Some(file)) = (draft.state.defaults(), &draft.change.file) else {
        return;
    };
    let (old, new) = (rows(&before.settings), rows(&file.defaults.settings));
    let shown = |defaults: &SettingOverrides, row: &SettingSpec| {
        let mut all = defaults.settings.iter();
        if row.name == settings::QUORUM.name && !all.any(|setting| settings::belongs_to_row(row, setting)) {
            // The default quorum is a majority, which depends on the number of nodes, so there is no value to show.
            return String::new();
        }
        let initial = &draft.state.header().initial_defaults;
        text(row, &initial.inherited(&GroupConfig::default(), &[&defaults.settings]))
    };
    for (place, row) in TABLE.iter().enumerate() {
        if old.get(row.name) != new.get(row.name) {
            let values = (shown(before, row), shown(&file.defaults, row), 0);
            passed_on.entry((SettingSource::Defaults.to_string(), place)).or_insert(values);
        }
    }
}

fn groups_change(count: usize) -> String {
    match count {
        0 => "no group changes".to_owned(),
        1 => "1 group changes".to_owned(),
        several => format!("{several} groups change"),
    }
}

/// Describes the groups that override a setting with a different value.
fn keepers(after: &State, of: &str, row: &SettingSpec, to: &str) -> String {
    let is_in = |group: &Group| {
        let mut pools = after.pools_of(&group.name).iter();
        of == SettingSource::Defaults.to_string()
            || pools.any(|pool| SettingSource::Pool(pool.clone()).to_string() == of)
    };
    let keeps = |group: &&Arc<Group>| group.own.has(row.name) && text(row, &group.config) != to && is_in(group);
    let keepers: Vec<_> = after.groups_by_name().filter(keeps).collect();
    let Some(first) = keepers.first() else {
        return String::new();
    };
    let value = text(row, &first.config);
    let is_one = keepers.iter().all(|group| text(row, &group.config) == value);
    let value = if is_one { value } else { "their own values".to_owned() };
    let names = abbreviate_names(keepers.iter().map(|group| group.name.to_string()));
    let verb = if keepers.len() == 1 { "keeps" } else { "keep" };
    format!("; {} {verb} {value} (set in {names})", keepers.len())
}

/// Formats the first few names, followed by a count of the rest.
pub(super) fn abbreviate_names(mut names: impl Iterator<Item = String>) -> String {
    let mut shown: Vec<String> = names.by_ref().take(NAMED_MAX).collect();
    let rest = names.count();
    if rest > 0 {
        shown.push(format!("{rest} more"));
    }
    shown.join(", ")
}
