//! Human-readable history output. Identical changes share one line.

use std::sync::Arc;

use cfgserver_model::Revision;
use cfgserver_model::text::{count, format_duration};
use cfgserver_state::{
    ChangeKind, ChangedValue, HistoryEvent, HistoryRecord, ObjectKind, OperatorChange, SwitchKind, SwitchRecord,
    TimedValue,
};

/// Number of object names shown before the rest is summarized as a count.
const NAMES_SHOWN: usize = 2;

/// Formats one record as lines. `writes` is what a switch is known to have lost, and `full` lists every object name.
pub(super) fn format_record(
    revision: Revision,
    record: &HistoryRecord,
    writes: Option<String>,
    is_misdated: bool,
    full: bool,
) -> Vec<String> {
    let (date, time) = record.dated().date_and_time();
    let mark = if is_misdated { "  (the clock was wrong)" } else { "" };
    let by = record.by.as_ref().map_or_else(String::new, |by| match &*by.reason {
        "" => format!("  ({by})"),
        reason => format!("  ({by}, \"{reason}\")"),
    });
    let texts = match &record.what {
        HistoryEvent::Changed(changed) => changes(changed, full),
        HistoryEvent::Switched(switched) => vec![switch(switched, writes) + &reason(switched)],
    };
    let line = |text: String| format!("{revision}  {date} {time}  {text}{by}{mark}");
    texts.into_iter().map(line).collect()
}

fn changes(changed: &OperatorChange, full: bool) -> Vec<String> {
    let mut lines = Vec::new();
    let mut values = changed.values.as_slice();
    while let Some(first) = values.first() {
        // Merge added or removed objects without comparing their values: new groups all differ in their instances.
        let is_like_first = |value: &ChangedValue| {
            let is_added = |value: &ChangedValue| value.before.is_none();
            let is_whole = value.option.is_empty() && first.option.is_empty();
            is_whole && value.kind == first.kind && is_added(value) == is_added(first)
        };
        let alike = values.iter().take_while(|value| is_like_first(value)).count();
        let alike = if full { 1 } else { alike.max(1) };
        let (together, rest) = values.split_at(alike);
        let names: Vec<&Arc<str>> = together.iter().flat_map(|value| &value.names).collect();
        lines.push(change(first, &names, full));
        values = rest;
    }
    if changed.left_out > 0 {
        lines.push(format!("~ and {} more, too many to record", count(changed.left_out, "change")));
    }
    lines
}

/// `~ orders-17: quorum 2 -> 3`, or `~ 30 groups: quorum 2 -> 3 (orders-1, orders-2 and 28 more)`
fn change(value: &ChangedValue, names: &[&Arc<str>], full: bool) -> String {
    let is_whole = value.change_kind() == ChangeKind::Object;
    let mark = match (&value.before, &value.after) {
        (None, Some(_)) if is_whole => '+',
        (Some(_), None) if is_whole => '-',
        _ => '~',
    };
    let subject = match (names, value.kind) {
        ([_], ObjectKind::Defaults | ObjectKind::Cluster) => value.kind.noun().to_owned(),
        ([name], ObjectKind::Node) => name.to_string(),
        ([name], kind) => format!("{} {name}", kind.noun()),
        (names, kind) => count(names.len() as u64, kind.noun()),
    };
    let what = what(value);
    let shown = match names {
        [_] => return format!("{mark} {subject}: {what}"),
        names if full => names,
        names => &names[..NAMES_SHOWN.min(names.len())],
    };
    let named: Vec<&str> = shown.iter().map(|name| &***name).collect();
    let named = match names.len() - shown.len() {
        0 => named.join(", "),
        more => format!("{} and {more} more", named.join(", ")),
    };
    if is_whole { format!("{mark} {subject}: {named}") } else { format!("{mark} {subject}: {what} ({named})") }
}

fn what(value: &ChangedValue) -> String {
    let is_of_cluster = value.kind == ObjectKind::Cluster;
    let option = if is_of_cluster { cluster_term(&value.option) } else { &value.option };
    let shown = |text: &str| readable(if is_of_cluster { cluster_term(text) } else { text });
    let texts = (value.before.as_deref().map(shown), value.after.as_deref().map(shown));
    match (texts, value.change_kind()) {
        ((Some(text), None) | (None, Some(text)), ChangeKind::Object) => text,
        ((None, _), ChangeKind::Reset) => "reset".to_owned(),
        ((Some(gone), _), ChangeKind::Reset) => format!("reset, forgot {gone}"),
        ((Some(before), Some(after)), _) if before == after => format!("{option} changed"),
        ((Some(before), Some(after)), _) => format!("{option} {before} -> {after}"),
        ((Some(before), None), _) => format!("{option} {before} -> (none)"),
        ((None, Some(after)), _) => format!("{option} (none) -> {after}"),
        ((None, None), _) => format!("{option} changed"),
    }
}

/// Translates a stored option or value of the cluster into the terms of the manual. The stored texts
/// are replicated state and JSON values, so they cannot change.
fn cluster_term(stored: &str) -> &str {
    match stored {
        "planned-work" => "maintenance",
        "orders" => "role",
        "given" => "active",
        "not given" => "standby",
        "given by a later generation" => "superseded",
        other => other,
    }
}

/// Replaces a Unix time in the value with a date: `until 2026-03-14 06:00:00 UTC`.
fn readable(value: &str) -> String {
    let Some(TimedValue { head, until, tail }) = TimedValue::parse(value) else {
        return value.to_owned();
    };
    let (date, time) = until.date_and_time();
    format!("{head}{date} {time} UTC{tail}")
}

fn reason(switched: &SwitchRecord) -> String {
    let cause = switched.cause.as_ref().map_or_else(String::new, |cause| format!("; cause: {cause}"));
    match (switched.kind, &switched.case) {
        // The case of a requested switch only says that it was requested.
        (SwitchKind::Planned | SwitchKind::Coordinated, _) | (_, None) => cause,
        (_, Some(case)) => format!("{cause}; case: {case}"),
    }
}

fn switch(switched: &SwitchRecord, writes: Option<String>) -> String {
    let SwitchRecord {
        group,
        kind,
        from,
        to,
        outage_ms,
        opened_ms,
        promoted_ms,
        followed_ms,
        left_behind,
        lost,
        fault,
        ..
    } = switched;
    let (switched_kind, kind) = (kind, kind.word());
    if let Some(fault) = fault {
        let after = promoted_ms.map_or_else(String::new, |ms| format!(" after {}", format_duration(ms)));
        return format!("! group {group}: {from} was not replaced ({kind}), aborted{after}: {fault}");
    }
    let was_replica = lost.as_ref().is_some_and(|lost| lost.loss.is_of_replica());
    if *switched_kind == SwitchKind::Stray {
        let lost = writes.unwrap_or_default();
        let what = match *to == Some(*from) {
            true => "stays the primary",
            false if was_replica => "resyncs from the primary",
            false => "was a second primary and is a replica again",
        };
        return format!("~ group {group}: {from} {what}: {lost}");
    }
    let to = to.map_or_else(String::new, |to| to.to_string());
    let new_group = switched.new_group.as_ref();
    let phases = [
        new_group.map(|new| format!("{} became the primary of the new group {}", new.primary, new.name)),
        outage_ms.map(|ms| format!("unavailable for {}", format_duration(ms))),
        opened_ms.map(|ms| format!("started after {}", format_duration(ms))),
        promoted_ms.map(|ms| format!("promoted after {}", format_duration(ms))),
        followed_ms.map(|ms| format!("replicas reconfigured after {}", format_duration(ms))),
        (*left_behind > 0).then(|| format!("{} not reconfigured in time", count(*left_behind, "replica"))),
        writes,
    ];
    let phases: Vec<String> = phases.into_iter().flatten().collect();
    let phases = match phases.is_empty() {
        true => String::new(),
        false => format!(": {}", phases.join(", ")),
    };
    format!("~ group {group}: {from} -> {to} ({kind}){phases}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unix_times_become_dates() {
        assert_eq!(readable("until 1773468000"), "until 2026-03-14 06:00:00 UTC");
        for text in ["until 2026-03-14 06:00:00 UTC", "off \"until 6 o'clock\"", "3000"] {
            assert_eq!(readable(text), text);
        }
    }
}
