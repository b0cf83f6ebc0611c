//! Formats the status of one Redis Cluster, and the table of all Redis Clusters.

use cfgserver_api::status::{ClusterNodeRow, Health, InstanceState, RedisClusterRow, RedisClusterStatus};
use cfgserver_model::Slots;
use cfgserver_model::text::{count, data_size, format_duration};

use super::columns::{Column, ColumnAlign, head, memory, table, without_leader};
use super::screen::Tone::{Bad, Good, Warning};
use super::show::finding_lines;
use crate::fleet_file::PlanDetail;

/// Maximum number of table rows without `--full`.
const ROWS_MAX: usize = 40;
/// Maximum number of problems named in the header line.
const HEADLINE_PROBLEMS: usize = 2;

pub(super) fn show_redis_cluster(status: &RedisClusterStatus, detail: PlanDetail) -> String {
    let row = &status.redis_cluster;
    let mut briefs: Vec<&str> = status.problems.iter().map(|problem| problem.brief.as_str()).collect();
    briefs.dedup();
    briefs.truncate(HEADLINE_PROBLEMS);
    let health = match row.health {
        Health::Ok => Good.paint("OK"),
        Health::Degraded => format!("{}: {}", Warning.paint("DEGRADED"), briefs.join(", ")),
        Health::Unknown => Bad.paint("UNKNOWN") + ": its nodes have not been queried yet",
    };
    let agree = format!("{} of {} agree", row.nodes_agreeing, count(row.nodes, "node"));
    let facts =
        [row.releases.join(", "), count(row.shards, "shard"), memory(&row.memory), served(row) + " served", agree];
    let facts = Vec::from_iter(facts.into_iter().filter(|fact| !fact.is_empty())).join(", ");
    let mut text = head(&format!("redis cluster {} {health}", row.name), &facts, status.source.time_ms);
    if !status.source.is_current() {
        text += &format!("its nodes are not reconfigured: {}\n", without_leader(&status.source));
    }
    let findings = finding_lines(&status.problems, &status.notes, detail);
    let fit = status.spares.iter().filter(|spare| spare.unfit.is_empty());
    let spares = match Vec::from_iter(fit.map(|spare| spare.address.as_str())).as_slice() {
        [] => String::new(),
        some => format!("spares: {}\n", some.join(", ")),
    };
    let sections = [findings, nodes(&status.instances, detail), spares];
    let sections = sections.iter().filter(|section| !section.is_empty());
    text + &sections.map(|section| format!("\n{section}")).collect::<String>()
}

fn served(row: &RedisClusterRow) -> String {
    match row.slots_served == u64::from(Slots::COUNT) {
        true => "all slots".to_owned(),
        false => format!("{} of {} slots", row.slots_served, Slots::COUNT),
    }
}

fn nodes(rows: &[ClusterNodeRow], detail: PlanDetail) -> String {
    let role = |row: &ClusterNodeRow| match (row.is_primary, row.shard) {
        (true, _) => "primary",
        (false, Some(_)) => "replica",
        (false, None) => "-",
    };
    let state = |row: &ClusterNodeRow| match (row.state, row.downtime()) {
        (InstanceState::Down, Some(downtime)) => format!("{} {downtime}", Bad.paint("down")),
        (_, Some(downtime)) => format!("{} {downtime}", Bad.paint("unreachable")),
        (InstanceState::Up, _) if row.in_sync => Good.paint("in sync"),
        (InstanceState::Up, _) if !row.is_primary && row.shard.is_some() => Warning.paint("not in sync"),
        (InstanceState::Up, _) => Good.paint("up"),
        _ => Warning.paint("unknown"),
    };
    let number = |number: Option<u64>| number.map(|number| number.to_string()).unwrap_or_default();
    let slot = |slot: Option<u16>, text: String| slot.map(|slot| format!("{slot}: {text}")).unwrap_or_default();
    let largest = |row: &ClusterNodeRow| match row.notable.largest_slot_bytes {
        0 => slot(row.notable.largest_slot, count(row.notable.largest_slot_keys, "key")),
        bytes => slot(row.notable.largest_slot, data_size(bytes)),
    };
    let hottest =
        |row: &ClusterNodeRow| slot(row.notable.hottest_slot, format_duration(row.notable.hottest_slot_cpu_ms));
    let columns: [Column<'_, ClusterNodeRow>; 11] = [
        ("SHARD", ColumnAlign::Right, &|row| number(row.shard.map(u64::from))),
        ("NODE", ColumnAlign::Left, &|row| row.address.clone()),
        ("ZONE", ColumnAlign::Left, &|row| row.zone.clone()),
        ("ROLE", ColumnAlign::Left, &|row| role(row).to_owned()),
        ("STATE", ColumnAlign::Left, &state),
        ("SLOTS", ColumnAlign::Right, &|row| number(Some(row.slots).filter(|slots| *slots > 0))),
        ("KEYS", ColumnAlign::Right, &|row| number(row.keys)),
        ("MEMORY", ColumnAlign::Left, &|row| memory(&row.memory)),
        ("LARGEST SLOT", ColumnAlign::Left, &largest),
        ("HOTTEST SLOT", ColumnAlign::Left, &hottest),
        ("VERSION", ColumnAlign::Left, &|row| row.version.clone()),
    ];
    table(&columns, rows, detail, ROWS_MAX, "--full", 0)
}

/// Renders the table of Redis Clusters; at short detail, only the first `rows_max`.
pub(super) fn redis_clusters(rows: &[RedisClusterRow], detail: PlanDetail, rows_max: usize) -> String {
    let health = |row: &RedisClusterRow| match row.health {
        Health::Ok => Good.paint("ok"),
        Health::Degraded => Warning.paint("degraded"),
        Health::Unknown => Warning.paint("unknown"),
    };
    let columns: [Column<'_, RedisClusterRow>; 6] = [
        ("REDIS CLUSTER", ColumnAlign::Left, &|row| row.name.clone()),
        ("HEALTH", ColumnAlign::Left, &health),
        ("SHARDS", ColumnAlign::Right, &|row| row.shards.to_string()),
        ("NODES UP", ColumnAlign::Right, &|row| format!("{} of {}", row.nodes_up, row.nodes)),
        ("SERVED", ColumnAlign::Left, &served),
        ("MEMORY", ColumnAlign::Left, &|row| memory(&row.memory)),
    ];
    table(&columns, rows, detail, rows_max, "--full", 0)
}
