//! Requests lookups of host names when they are due.

use cfgserver_model::{DurationMs, Host, Instant};

use crate::planner::facts::names::member_named;
use crate::planner::order::Action;
use crate::planner::state::watches::HostLookup;
use crate::planner::steps::plan_builder::PlanBuilder;

/// DNS lookup interval for a healthy member.
pub(crate) const CALM_MS: DurationMs = 10_000;

/// DNS lookup interval for a member that is unreachable or has a new run id.
pub(crate) const UNSETTLED_MS: DurationMs = 1_000;

/// When, and how often, a name is resolved.
#[derive(Clone, Copy)]
pub(crate) struct LookupSchedule {
    pub(crate) first: Instant,
    pub(crate) every_ms: DurationMs,
}

impl LookupSchedule {
    pub(crate) fn every(every_ms: DurationMs) -> Self {
        let first = Instant::default();
        Self { first, every_ms }
    }
}

/// Requests a lookup if it is due.
pub(crate) fn request_lookup(builder: &mut PlanBuilder<'_>, host: impl Into<Host>, port: u16, pace: LookupSchedule) {
    let host = host.into();
    let due = match builder.state.lookup(host.clone(), port) {
        Some(HostLookup { in_flight: true, .. }) => return,
        Some(lookup) => lookup.asked_at.plus(pace.every_ms),
        None => pace.first,
    };
    if builder.now < due {
        builder.wake_by(due);
        return;
    }
    let known = member_named(builder.group, &host, port);
    builder.act(Action::ResolveHost { host, port, known });
}
