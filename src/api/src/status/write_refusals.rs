//! Human-readable reasons why running primaries reject writes, or will soon.

use std::collections::BTreeMap;

use cfgserver_model::text::format_size_progress;
use cfgserver_model::{Address, Group, GroupName, Role, Sighting, Verdict, WriteRefusal};

use super::{Finding, Kind, MemoryUse, StatusInput};

/// The share of `maxmemory` from which a primary that cannot evict keys is reported.
const NEARLY_FULL_PERCENT: u64 = 90;

/// One reason why a primary rejects writes.
pub(super) struct Refusal {
    /// The error that clients get, which labels a metric.
    code: &'static str,
    /// The code, the cause and the remedy.
    pub(super) text: String,
}

/// Returns the reasons why a group's primary rejects writes; empty if it accepts them or is not up.
pub(super) fn write_refusals(
    sources: &StatusInput<'_>,
    group: &Group,
    seen: &BTreeMap<Address, Sighting>,
) -> Vec<Refusal> {
    let Some(primary) = seen.get(&group.primary).filter(|one| one.verdict == Verdict::Up) else {
        return Vec::new();
    };
    let own = primary.write_refusals.iter().map(|refusal| Refusal {
        code: code(*refusal),
        text: format!("{} ({})", in_words(*refusal), remedy(*refusal)),
    });
    own.chain(read_only(sources, group, primary).map(|text| Refusal { code: "READONLY", text })).collect()
}

/// Describes a primary that will reject writes when it reaches its `maxmemory`, and is close to it. A full cache is healthy.
pub(super) fn nearly_full(primary: &Sighting) -> Option<String> {
    let info = primary.last_info.as_deref()?;
    let memory = info.memory;
    let used = memory.used.saturating_sub(memory.uncounted);
    let percent = MemoryUse { memory_used: used, memory_limit: memory.limit }.percent();
    let is_full = primary.write_refusals.iter().any(|refusal| matches!(refusal, WriteRefusal::Memory { .. }));
    if primary.verdict != Verdict::Up || percent < NEARLY_FULL_PERCENT || is_full {
        return None;
    }
    let why = if !memory.evicts {
        "its maxmemory-policy is noeviction"
    } else if info.capacity.evicts_only_volatile && info.volatile_keys == 0 {
        "it evicts only keys with a TTL, and has none"
    } else {
        return None;
    };
    Some(format!(
        "uses {} of maxmemory ({percent} %), and will refuse writes at the limit, because {why}. Raise maxmemory on all its \
         instances, or delete data",
        format_size_progress(used, memory.limit)
    ))
}

/// Returns a reason if the primary reports the replica role. Ignored during a failover, which
/// demotes the old primary before the switch is recorded, and if the INFO predates the last switch.
fn read_only(sources: &StatusInput<'_>, group: &Group, primary: &Sighting) -> Option<String> {
    let info = primary.last_info.as_deref().filter(|info| info.role == Role::Replica)?;
    let switched = group.switches.last().map(|switch| switch.at.0);
    let switched_ms = switched.map_or(u64::MAX, |at| sources.times.log.0.saturating_sub(at));
    let seen_ms = sources.now.since(primary.last_info_at?);
    let follows = format!("{}:{}", info.primary_host, info.primary_port);
    (group.failover.is_none() && seen_ms < switched_ms).then(|| format!("READONLY: it is a replica of {follows}"))
}

pub(super) fn in_words(refusal: WriteRefusal) -> String {
    match refusal {
        WriteRefusal::Memory { used, limit } => {
            format!("OOM: {} of maxmemory in use, and nothing can be evicted", format_size_progress(used, limit))
        }
        WriteRefusal::AppendOnlyFile => "MISCONF: its append-only file cannot be written".to_owned(),
        WriteRefusal::Snapshot => "MISCONF: its last snapshot failed".to_owned(),
        WriteRefusal::Replicas { in_sync: 0 } => {
            "NOREPLICAS: no replica is in sync, but min-replicas-to-write requires at least one".to_owned()
        }
        WriteRefusal::Replicas { in_sync } => {
            format!("NOREPLICAS: {in_sync} in sync, but min-replicas-to-write requires more")
        }
        WriteRefusal::Connections { limit } => {
            format!("maxclients: new connections are refused because the limit of {limit} is reached")
        }
    }
}

fn code(refusal: WriteRefusal) -> &'static str {
    match refusal {
        WriteRefusal::Memory { .. } => "OOM",
        WriteRefusal::AppendOnlyFile | WriteRefusal::Snapshot => "MISCONF",
        WriteRefusal::Replicas { .. } => "NOREPLICAS",
        WriteRefusal::Connections { .. } => "maxclients",
    }
}

fn remedy(refusal: WriteRefusal) -> &'static str {
    match refusal {
        WriteRefusal::Memory { .. } => "raise maxmemory, or delete data",
        WriteRefusal::AppendOnlyFile | WriteRefusal::Snapshot => "free disk space",
        WriteRefusal::Replicas { .. } => "start the replicas, or lower min-replicas-to-write",
        WriteRefusal::Connections { .. } => "raise maxclients, or find idle clients with CLIENT LIST",
    }
}

/// Counts the groups per reason, keyed by its error code.
pub(super) fn by_code(groups: &[(&GroupName, Vec<Refusal>)]) -> BTreeMap<&'static str, u64> {
    let mut counts = BTreeMap::new();
    for reason in groups.iter().flat_map(|(_, reasons)| reasons) {
        *counts.entry(reason.code).or_default() += 1;
    }
    counts
}

/// Builds one finding for all groups whose primaries reject writes.
pub(super) fn refusing(groups: &[(&GroupName, Vec<Refusal>)]) -> Option<Finding> {
    let (first, reasons) = groups.first()?;
    let reasons: Vec<&str> = reasons.iter().map(|reason| reason.text.as_str()).collect();
    let text = match groups {
        [_] => format!("refuses writes: {}", reasons.join("; ")),
        _ => {
            let codes: Vec<&str> = by_code(groups).into_keys().collect();
            format!("refuse writes ({}). For example, {first}: {}", codes.join(", "), reasons.join("; "))
        }
    };
    let names = groups.iter().map(|(name, _)| name);
    super::findings::finding(Kind::RefusesWrites, names, text)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use cfgserver_model::MemorySizes;
    use cfgserver_model::testing::healthy_info;

    use super::*;

    fn primary(used: u64, policy: &str, volatile_keys: u64) -> Sighting {
        let mut info = healthy_info("a", Role::Primary);
        let evicts = policy != "noeviction";
        info.memory = MemorySizes { used: used + 500, uncounted: 500, limit: 1_000, evicts, installed: 0 };
        info.capacity.evicts_only_volatile = policy.starts_with("volatile");
        info.volatile_keys = volatile_keys;
        Sighting { verdict: Verdict::Up, last_info: Some(Arc::new(info)), ..Sighting::default() }
    }

    #[test]
    fn only_a_primary_that_cannot_evict_is_nearly_full() {
        for (used, policy, volatile_keys, is_reported) in [
            (899, "noeviction", 0, false),
            (900, "noeviction", 5, true),
            (1_000, "allkeys-lru", 0, false),
            (1_000, "volatile-lru", 5, false),
            (950, "volatile-lru", 0, true),
        ] {
            let found = nearly_full(&primary(used, policy, volatile_keys));
            assert_eq!(found.is_some(), is_reported, "{used} {policy} {volatile_keys}");
        }
    }

    #[test]
    fn a_primary_that_refuses_writes_is_not_reported_twice() {
        let mut full = primary(1_001, "noeviction", 0);
        full.write_refusals = [WriteRefusal::Memory { used: 1_001, limit: 1_000 }].into_iter().collect();
        assert_eq!(nearly_full(&full), None);
    }
}
