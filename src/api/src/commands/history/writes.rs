//! Says what is known of the writes that a switch has lost.

use cfgserver_model::Revision;
use cfgserver_model::text::format_loss_with_verdict;
use cfgserver_state::{HistoryEvent, HistoryRecord, State, SwitchKind, SwitchRecord};

/// Returns `None` for a record that cannot have lost writes: a change, an aborted attempt, or a new address.
pub(super) fn in_words(state: &State, revision: Revision, record: &HistoryRecord) -> Option<String> {
    let HistoryEvent::Switched(switched) = &record.what else {
        return None;
    };
    if let Some(lost) = &switched.lost {
        return Some(format_loss_with_verdict(&lost.loss, lost.confirmed));
    }
    match switched.kind {
        _ if switched.fault.is_some() => None,
        SwitchKind::Readdressed | SwitchKind::Stray => None,
        SwitchKind::Coordinated => Some("no write was lost".to_owned()),
        _ if awaits_old_primary(state, revision, switched) => Some(format!(
            "no loss is known yet, but writes that only {} had are detected when it comes back",
            switched.from
        )),
        _ => Some("no loss is known".to_owned()),
    }
}

/// Whether the primary that this switch replaced has not been in sync since.
fn awaits_old_primary(state: &State, revision: Revision, switched: &SwitchRecord) -> bool {
    let Some(group) = state.group_named(switched.group.as_str()) else {
        return false;
    };
    let last = group.switches.iter().rfind(|switch| switch.from == switched.from || switch.to == switched.from);
    let is_stale = group.members.get(&switched.from).is_some_and(|member| member.old.is_some());
    is_stale && last.is_some_and(|switch| switch.revision == revision)
}
