//! A human-readable diff of two pool configurations.

use std::collections::{BTreeMap, BTreeSet};

use crate::ValueChange;
use crate::pools::{ClientRange, ClientRights, PoolConfig, PoolServer, ServerName};

/// Lists the values that differ between two configurations. If none does, reports a change in the
/// order of the servers.
pub fn differences(before: &PoolConfig, after: &PoolConfig) -> Vec<ValueChange> {
    let mut values = Vec::new();
    let mut value = |name: &str, from: String, to: String| {
        if from != to {
            values.push(ValueChange::new(name, from, to));
        }
    };
    let tag = |config: &PoolConfig| config.rules.hash_tag.as_ref().map(ToString::to_string).unwrap_or_default();
    value("hash", before.rules.hash.name().to_owned(), after.rules.hash.name().to_owned());
    let [from, to] = [before, after].map(|config| config.rules.distribution.name().to_owned());
    value("distribution", from, to);
    value("hash-tag", tag(before), tag(after));
    let (old, new) = (by_name(before), by_name(after));
    let names: BTreeSet<&ServerName> = old.keys().chain(new.keys()).copied().collect();
    let shown = |config: &PoolConfig, server: Option<&&PoolServer>| match server {
        Some(server) => match config.parts.get(&server.name) {
            Some(whole) => format!("{}, part of {whole}", server.group),
            None if server.weight == 1 => server.group.to_string(),
            None => format!("{}, weight {}", server.group, server.weight),
        },
        None => String::new(),
    };
    for name in names {
        let (from, to) = (shown(before, old.get(name)), shown(after, new.get(name)));
        value(&format!("server {name}"), from, to);
    }
    let reads = |config: &PoolConfig| {
        let reads = config.reads;
        [
            ("read-replicas", reads.read_replicas.to_string()),
            ("max-replica-lag-bytes", reads.max_replica_lag_bytes.to_string()),
            ("read-return-after-seconds", reads.read_return_after_seconds.to_string()),
            ("min-replicas-to-read", reads.min_replicas_to_read.to_string()),
        ]
    };
    for ((name, from), (_, to)) in reads(before).into_iter().zip(reads(after)) {
        value(name, from, to);
    }
    let [from, to] = [before, after].map(|config| match config.requests_per_second {
        0 => String::new(),
        number => number.to_string(),
    });
    value("requests-per-second", from, to);
    value("home", before.home.clone(), after.home.clone());
    let clients =
        |config: &PoolConfig| config.clients.iter().map(|(range, _)| range).collect::<BTreeSet<ClientRange>>();
    for range in clients(before).union(&clients(after)) {
        let rights = |config: &PoolConfig| config.clients.get(*range).map_or("", ClientRights::word).to_owned();
        value(&format!("clients {range}"), rights(before), rights(after));
    }
    if values.is_empty() {
        values.push(ValueChange::new("order of servers", String::new(), String::new()));
    }
    values
}

fn by_name(config: &PoolConfig) -> BTreeMap<&ServerName, &PoolServer> {
    config.servers.iter().map(|server| (&server.name, server)).collect()
}
