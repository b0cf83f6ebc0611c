//! Metrics on primary switches and the duration of their phases.

use cfgserver_state::SwitchKind;

use super::exposition::{Exposition, MetricType};
use crate::view::SwitchCounts;

const KINDS: [SwitchKind; 7] = [
    SwitchKind::Automatic,
    SwitchKind::Emptied,
    SwitchKind::Planned,
    SwitchKind::Coordinated,
    SwitchKind::Adopted,
    SwitchKind::Readdressed,
    SwitchKind::Stray,
];

/// Writes all series, including those still at zero; otherwise Prometheus would miss the first
/// event.
pub(super) fn write(text: &mut Exposition, counts: &SwitchCounts) {
    let help =
        "Failovers and switchovers since the node started, by reason and result. Every node counts the whole cluster.";
    let mut metric = text.metric("cfgserver_failovers_total", MetricType::Counter, help);
    for kind in KINDS {
        for (result, is_given_up) in [("switched", false), ("given-up", true)] {
            let count = counts.of(kind, is_given_up);
            metric.value(&[("reason", kind.word()), ("result", result)], count);
        }
    }
    let help = "Time from the last reply of a primary until its clients received the new address.";
    let mut metric = text.metric("cfgserver_outage_seconds", MetricType::Histogram, help);
    metric.histogram(&[], &counts.outage);
    let help = "Writes lost in failovers since the node started, where they could be counted. Every node counts the whole cluster.";
    text.counter("cfgserver_lost_writes_total", help, counts.lost_writes);
    let help = "Reports since the node started of writes that were or may have been lost, and could not be counted.";
    text.counter("cfgserver_unknown_losses_total", help, counts.unknown_losses);
    let help = "Duration of failover and switchover phases: open (from the agreement that the primary is down), promote, follow.";
    let mut metric = text.metric("cfgserver_failover_phase_seconds", MetricType::Histogram, help);
    for (phase, histogram) in [("open", &counts.open), ("promote", &counts.promote), ("follow", &counts.follow)] {
        metric.histogram(&[("phase", phase)], histogram);
    }
}
