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
    let cause = match switch.kind {
        _ if switch.fault.is_some() => return None,
        SwitchKind::Automatic => "was down",
        SwitchKind::Emptied => "restarted and may lack data",
        SwitchKind::Planned
        | SwitchKind::Coordinated
        | SwitchKind::Adopted
        | SwitchKind::Readdressed
        | SwitchKind::Stray => return None,
    };
    let mut parts = vec![format!(
        "automatic failover: {} {cause}, and {} is the new primary",
        switch.from, switch.to?
    )];
    if let Some(ms) = switch.outage_ms {
        parts.push(format!("unavailable for {}", format_duration(ms)));
    } else if let Some(ms) = switch.promoted_ms {
        parts.push(format!("promoted after {}", format_duration(ms)));
    }
    parts.push(match &switch.lost {
        Some(lost) => format_loss_with_verdict(&lost.loss, lost.confirmed),
        None => "no write is known to be lost so far".to_owned(),
    });
    Some(format!(
        "{} (cfgserver lost {})",
        parts.join("; "),
        shell::operand(&switch.group)
    ))
}
