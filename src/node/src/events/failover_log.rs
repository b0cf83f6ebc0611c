//! Logs one warning for each automatic failover, for operators who alert on the log's priority.

use cfgserver_model::Revision;
use cfgserver_model::text::{format_duration, format_loss_with_verdict, shell};
use cfgserver_state::{HistoryEvent, State, SwitchKind, SwitchRecord};
use tracing::warn;

/// Logs the automatic failovers that `state` has recorded after revision `since`.
pub(super) fn log_since(state: &State, since: Revision) {
    for (revision, record) in state.history().before(Revision::MAX) {
        if revision <= since {
            return;
        }
        if let HistoryEvent::Switched(switch) = &record.what
            && let Some(text) = describe(switch)
        {
            warn!(target: "cfgserver::control", group = %switch.group, revision, "{text}");
        }
    }
}

fn describe(switch: &SwitchRecord) -> Option<String> {
    let from = switch.from;
    let to = switch.to?;
    let what = match switch.kind {
        _ if switch.fault.is_some() => return None,
        SwitchKind::Automatic | SwitchKind::Emptied if from == to => {
            format!("automatic failover: {from} is the primary again")
        }
        SwitchKind::Automatic => format!("automatic failover: {from} stopped serving, and {to} is the new primary"),
        SwitchKind::Emptied => {
            format!("automatic failover: {from} restarted and may lack data, and {to} is the new primary")
        }
        SwitchKind::Adopted => {
            return Some(format!(
                "the primary has changed from {from} to {to} without these nodes, and writes may be lost"
            ));
        }
        SwitchKind::Planned | SwitchKind::Coordinated | SwitchKind::Readdressed | SwitchKind::Stray => return None,
    };
    let mut parts = vec![what];
    if let Some(ms) = switch.outage_ms {
        parts.push(format!("unavailable for {}", format_duration(ms)));
    } else if let Some(ms) = switch.promoted_ms {
        parts.push(format!("the promotion took {}", format_duration(ms)));
    }
    parts.push(match &switch.lost {
        Some(lost) => format_loss_with_verdict(&lost.loss, lost.confirmed),
        None => "no write is known to be lost so far".to_owned(),
    });
    Some(format!("{} (cfgserver lost {})", parts.join("; "), shell::operand(&switch.group)))
}
