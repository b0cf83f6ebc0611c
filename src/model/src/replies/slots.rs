//! Parsers for Redis Cluster replies used in slot migration: atomic migrations, `CLUSTER
//! SLOT-STATS`, keys and functions.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::replies::cluster::read_range;
use crate::resp::Reply;
use crate::{AtomicMigration, SlotSize};

fn items(reply: &Reply) -> &[Reply] {
    match reply {
        Reply::Array(items) => items,
        _ => &[],
    }
}

/// Returns the value of a non-negative integer reply, or `None` for any other reply.
pub fn reply_as_u64(reply: &Reply) -> Option<u64> {
    match reply {
        Reply::Integer(number) => u64::try_from(*number).ok(),
        _ => None,
    }
}

/// Parses the reply to `CLUSTER GETKEYSINSLOT`.
pub fn parse_keys(reply: &Reply) -> Vec<Bytes> {
    let key = |item: &Reply| match item {
        Reply::Bulk(key) => Some(key.clone()),
        _ => None,
    };
    items(reply).iter().filter_map(key).collect()
}

/// Parses the reply to Redis's `CLUSTER MIGRATION STATUS ALL` or Valkey's `CLUSTER
/// GETSLOTMIGRATIONS`, newest migration first.
pub fn parse_migrations(reply: &Reply) -> Vec<AtomicMigration> {
    const ENDS: [&str; 4] = ["completed", "canceled", "success", "cancelled"];
    let read = |one: &Reply| {
        let text = |names: [&str; 2]| names.into_iter().find_map(|name| one.value(name)?.as_text());
        let number = |name| one.value(name).and_then(reply_as_u64);
        let (state, operation) = (one.value("state")?.as_text()?, one.value("operation")?.as_text()?);
        // Redis retries a failed import automatically, so that import still counts as running.
        let is_import = operation == "import";
        let ranges = text(["slots", "slot_ranges"])?.split_ascii_whitespace();
        let migration = AtomicMigration {
            slots: ranges.filter_map(read_range).collect(),
            is_running: !ENDS.contains(&state) && (state != "failed" || is_import),
            is_initiator: is_import || operation == "EXPORT",
            has_failed: state == "failed" || number("retries").is_some_and(|retries| retries > 0),
            error: text(["last_error", "message"]).unwrap_or_default().to_owned(),
        };
        Some((number("create_time"), migration))
    };
    let mut all: Vec<_> = items(reply).iter().filter_map(read).collect();
    all.sort_by_key(|(time, _)| std::cmp::Reverse(*time));
    all.into_iter().map(|(_, migration)| migration).collect()
}

/// Parses the reply to `CLUSTER SLOT-STATS`. An error reply yields an empty list.
pub fn parse_slot_stats(reply: &Reply) -> Vec<(u16, SlotSize)> {
    let read = |one: &Reply| {
        let [slot, stats] = items(one) else { return None };
        let number = |name| stats.value(name).and_then(reply_as_u64);
        let size = SlotSize {
            keys: number("key-count")?,
            bytes: number("memory-bytes").unwrap_or(0),
            largest_key: 0,
            cpu_us: number("cpu-usec"),
        };
        Some((u16::try_from(reply_as_u64(slot)?).ok()?, size))
    };
    items(reply).iter().filter_map(read).collect()
}

/// Parses the reply to `FUNCTION LIST WITHCODE` into each library's code by name.
pub fn parse_libraries(reply: &Reply) -> BTreeMap<String, Bytes> {
    let read = |one: &Reply| match one.value("library_code")? {
        Reply::Bulk(code) => Some((one.value("library_name")?.as_text()?.to_owned(), code.clone())),
        _ => None,
    };
    items(reply).iter().filter_map(read).collect()
}

/// Returns the code of the `source`'s function libraries that the `target` lacks, or the name of one that differs between them.
pub fn missing_libraries(
    source: &BTreeMap<String, Bytes>,
    target: &BTreeMap<String, Bytes>,
) -> Result<Vec<Bytes>, String> {
    let mut missing = Vec::new();
    for (name, code) in source {
        match target.get(name) {
            None => missing.push(code.clone()),
            Some(own) if own != code => return Err(name.clone()),
            Some(_) => {}
        }
    }
    Ok(missing)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_migration_runs_until_the_node_that_leads_it_has_ended_it() {
        for (fields, [operation, state], expected) in [
            (["slots", "last_error"], ["import", "accumulate-buffer"], [true, true, false]),
            (["slots", "last_error"], ["import", "failed"], [true, true, true]),
            (["slots", "last_error"], ["migrate", "failed"], [false, false, true]),
            (["slots", "last_error"], ["import", "canceled"], [false, true, false]),
            (["slot_ranges", "message"], ["EXPORT", "snapshotting"], [true, true, false]),
            (["slot_ranges", "message"], ["EXPORT", "failed"], [false, true, true]),
            (["slot_ranges", "message"], ["IMPORT", "success"], [false, false, false]),
        ] {
            let [slots, fault] = fields;
            let words = ["operation", operation, "state", state, slots, "0-10 33-33", fault, "why"];
            let found = parse_migrations(&Reply::Array(vec![Reply::Array(Reply::bulks(words))])).remove(0);
            assert_eq!([found.is_running, found.is_initiator, found.has_failed], expected, "{words:?}");
            assert_eq!((found.slots.to_string().as_str(), found.error.as_str()), ("0-10, 33", "why"));
        }
        assert!(parse_migrations(&Reply::error("ERR unknown subcommand")).is_empty());
    }
}
