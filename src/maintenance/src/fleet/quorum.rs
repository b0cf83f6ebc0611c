//! The quorum of groups for which neither a file nor an operator sets one: a majority of the nodes.
//! With the built-in default, a single partitioned node could start a failover.

use std::sync::Arc;

use cfgserver_model::settings::QUORUM;
use cfgserver_model::{Group, Setting};
use cfgserver_state::{OwnSettingsChange, SettingSource, State};

use super::plan::FleetPlanDraft;

pub(super) fn majority(state: &State) -> u32 {
    state.electorate().count() as u32 / 2 + 1
}

/// Resets to the majority quorum the groups whose quorum was removed from the file; they would
/// otherwise keep the old value. Returns whether there are any. `after` is the state with the rest
/// of the plan applied.
pub(super) fn restore_majority(draft: &mut FleetPlanDraft<'_>, after: &State) -> bool {
    let (state, quorum) = (draft.state, majority(after));
    let has_lost = |group: &&Arc<Group>| {
        let had = |before: &Arc<Group>| state.source(before, &QUORUM) != SettingSource::BuiltIn;
        group.config.quorum != quorum
            && after.source(group, &QUORUM) == SettingSource::BuiltIn
            && state.group(group.id).is_some_and(had)
    };
    let mut is_any = false;
    for group in after.groups().filter(has_lost) {
        let on = state.group(group.id).map_or(0, |before| before.own.changed);
        let change = draft.change.settings.entry(group.name.clone());
        let change = change.or_insert_with(|| OwnSettingsChange { on, settings: Vec::new(), redis: None });
        // Mark the quorum as inherited again, so that a default that is set later still applies to the group.
        let inherited = Setting::Inherit(QUORUM.name.into());
        change.settings.extend([Setting::Quorum(quorum), inherited]);
        is_any = true;
    }
    is_any
}
