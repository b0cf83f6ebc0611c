//! A group's last change of primary. Unlike the history it names no operator, so every client that may read the status gets it.

use cfgserver_model::{DurationMs, Group, Timestamp};
use cfgserver_state::HistoryEvent;
use serde::{Deserialize, Serialize};

use super::StatusInput;

/// Field names and meanings are a stable JSON interface.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct LastSwitch {
    /// When the primary changed, in Unix milliseconds.
    pub at_ms: Timestamp,
    /// The former primary, as `ip:port`.
    pub from: String,
    /// Whether the nodes failed over, rather than an operator, maintenance, another tool or a change of address.
    pub automatic: bool,
    /// The time from the start of the switch to the promotion, as in the history.
    pub promoted_ms: Option<DurationMs>,
}

impl LastSwitch {
    pub(super) fn of(sources: &StatusInput<'_>, group: &Group) -> Option<Self> {
        let switch = group.switches.last()?;
        let promoted_ms = match sources.state.history().get(switch.revision).map(|record| &record.what) {
            Some(HistoryEvent::Switched(record)) => record.promoted_ms,
            _ => None,
        };
        Some(Self {
            at_ms: Timestamp(sources.times.wall.0.saturating_sub(ago_ms(sources, switch.at))),
            from: switch.from.to_string(),
            automatic: switch.automatic,
            promoted_ms,
        })
    }
}

/// Returns the time since a moment of the log.
pub(super) fn ago_ms(sources: &StatusInput<'_>, at: Timestamp) -> DurationMs {
    sources.times.log.0.saturating_sub(at.0)
}
