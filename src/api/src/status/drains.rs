//! Findings about drained hosts. Downtime is expected until the announced end of the drain, and is
//! a problem after it.

use std::net::IpAddr;

use cfgserver_maintenance::planned_work::{DrainPhase, DrainRow};
use cfgserver_model::Drain;
use cfgserver_model::text::{count, count_have, format_duration, until};

use super::findings::{finding, note};
use super::{Finding, GroupHealth, GroupRow, Kind, StatusInput};

/// Whether a host is drained and the drain is not overdue.
pub(super) fn is_downtime_expected(sources: &StatusInput<'_>, host: IpAddr) -> bool {
    let drain = sources.state.drain(host);
    drain.is_some_and(|drain| drain.is_active() && !is_overdue(sources, drain))
}

fn is_overdue(sources: &StatusInput<'_>, drain: &Drain) -> bool {
    drain.is_active() && drain.until <= sources.times.wall
}

/// Whether a group has no eligible replica because a host is drained.
pub(super) fn is_degraded_by_drain(sources: &StatusInput<'_>, row: &GroupRow) -> bool {
    let group = sources.state.group_named(&row.name);
    let mut members = group.into_iter().flat_map(|group| group.members.keys());
    row.condition.health == GroupHealth::OneCopy && members.any(|address| is_downtime_expected(sources, address.ip))
}

/// Reports the hosts that are still drained after the announced time.
fn overdue(sources: &StatusInput<'_>) -> Option<Finding> {
    let drains = sources.state.drains().filter(|(_, drain)| is_overdue(sources, drain));
    let drains: Vec<_> = drains.collect();
    let text = match drains.as_slice() {
        [(host, drain)] => {
            let late = format_duration(sources.times.wall.0.saturating_sub(drain.until.0));
            format!("still drained, expected back {late} ago: cfgserver undrain {host}")
        }
        _ => "are still drained and overdue: cfgserver maintenance".to_owned(),
    };
    finding(Kind::DrainOverdue, drains.iter().map(|(host, _)| host), text)
}

/// Reports drained hosts, and the groups left without an eligible replica by them. `groups`
/// are the unhealthy groups.
pub(super) fn findings(sources: &StatusInput<'_>, groups: &[GroupRow]) -> Vec<Finding> {
    let drains = sources.state.drains().filter(|(_, drain)| !is_overdue(sources, drain));
    let mut notes: Vec<Finding> = drains
        .map(|(host, drain)| {
            let end = until(drain.until, sources.times.wall);
            let mut text = match DrainPhase::of(sources.state, *host, drain) {
                DrainPhase::Moving => format!("{host}: moving its primaries away, {end}"),
                DrainPhase::Ready => format!("{host}: ready for reboot, {end}"),
                DrainPhase::Returning => {
                    format!(
                        "{host}: moving {} back",
                        count((drain.primaries.len() + sources.state.shards_taken_from(*host)) as u64, "primary")
                    )
                }
            };
            if !drain.reason.is_empty() {
                text.push_str(&format!(" ({})", drain.reason));
            }
            if drain.until_undrain && drain.is_active() {
                text.push_str(&format!("; {}", DrainRow::ends_with_undrain(host)));
            }
            // Proxies on the named hosts may be down. Omit a host that is getting its primaries back: it should be up.
            let away = drain.is_active().then(|| host.to_string());
            Finding { count: 1, names: away.into_iter().collect(), ..note(Kind::Drained, text, &[]) }
        })
        .collect();
    let names = groups.iter().filter(|row| is_degraded_by_drain(sources, row));
    let lacking = names.count() as u64;
    if lacking > 0 {
        let text = format!("{} no healthy replica until the drained hosts are back", count_have(lacking, "group"));
        notes.push(note(Kind::OneCopyAnnounced, text, &[]));
    }
    notes.into_iter().chain(overdue(sources)).collect()
}
