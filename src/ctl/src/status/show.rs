//! Formats the fleet status for humans.
//!
//! Includes the view for `cfgserver region`: each region's replication lag, and which groups it
//! could take over.

use std::fmt::Write;

use cfgserver_api::status::{
    ColocatedGroupRow, Downtime, Finding, FleetStatus, GroupCounts, GroupHealth, Health, HostRow, Kind, NodeRow,
    PoolRow, ProxyRow, RegionRow, ReplicaRow, ReplicationState, SinceApply, Subject, ZoneRow,
};
use cfgserver_client::terminal::unless_zero;
use cfgserver_maintenance::planned_work::pause_notice;
use cfgserver_model::text::{count, count_are, count_have, data_size, day_and_time, format_duration};
use cfgserver_model::{DurationMs, Timestamp};
use cfgserver_state::proxies::UnroutedRow;

use super::StatusView;
use super::columns::{Column, ColumnAlign, head, lag, memory, table, without_leader};
use super::lists::{GroupLine, group_table};
use super::redis_cluster::redis_clusters;
use super::screen::Tone::{self, Bad, Good, Warning};
use crate::changes::joined_table;
use crate::fleet_file::PlanDetail;

/// Maximum number of names listed per finding without `--full`.
const NAMES_SHOWN: usize = 2;
/// Width of the column with a finding's subject.
const WHAT_WIDTH: usize = 21;
/// Maximum number of problems named in the header line.
const HEADLINE_PROBLEMS: usize = 2;
/// Maximum rows, without `--full`, of a table that is shown among others.
const ROWS_AMONG_OTHERS: usize = 20;
/// Maximum rows, without `--full`, of a table that is a view of its own.
pub(super) const ROWS_ALONE: usize = 40;
/// Replication lag from which the overview names a replica. Acknowledgements alone take a second.
const NOTABLE_LAG_MS: DurationMs = 2_000;
const NOTABLE_LAG_BYTES: u64 = 10 << 20;

/// Formats the selected view of a fleet status, preceded by the header lines.
pub fn show(status: &FleetStatus, about: &StatusView, detail: PlanDetail) -> String {
    let time = status.source.time_ms;
    let paused = pause_notice(status.planned_work, time).map(|line| line + "\n");
    let text = paused.unwrap_or_default() + &head(&headline(status), &cluster_line(status), time);
    let tables = match about {
        StatusView::Overview => return text + &everything(status, detail),
        StatusView::Hosts => hosts(status, detail),
        StatusView::Pools => pools(status, detail, ROWS_ALONE, "--full"),
        StatusView::OneCopy => groups(status, detail),
        StatusView::Replicas => replicas(status, detail),
        StatusView::OnePlace => one_place(status, detail),
        StatusView::Regions | StatusView::Region(_) => regions(status),
        StatusView::Proxies | StatusView::Proxy(_) => proxies(status, detail),
        StatusView::Nodes | StatusView::Node(_) => nodes(status),
        StatusView::Zones => zones(&status.zones, detail),
        StatusView::Zone(_) => format!("{}\n{}", zones(&status.zones, detail), hosts(status, detail)),
        StatusView::Host(_) => hosts(status, detail) + "\n",
        StatusView::Pool(_) => {
            let proxies = match &status.proxies {
                Some(all) if !all.is_empty() => proxies(status, detail) + "\n",
                _ => String::new(),
            };
            format!("{}\n{proxies}", pools(status, detail, ROWS_ALONE, "--full"))
        }
        // These views are not rendered from the fleet status.
        StatusView::Unused | StatusView::Groups | StatusView::Group(_) => String::new(),
    };
    format!("{text}\n{tables}")
}

fn headline(status: &FleetStatus) -> String {
    let id = &status.source.cluster;
    let cluster = match id.get(..8).unwrap_or(id) {
        "" => "no cluster".to_owned(),
        id => format!("cluster {id}"),
    };
    match status.health {
        Health::Ok => format!("{cluster} {}", Good.paint("OK")),
        Health::Unknown => format!("{cluster} {}: {}", Bad.paint("UNKNOWN"), without_leader(&status.source)),
        Health::Degraded => {
            let briefs = status.problems.iter().take(HEADLINE_PROBLEMS).map(|problem| problem.brief.as_str());
            let briefs: Vec<&str> = briefs.collect();
            let more = status.problems.len().saturating_sub(HEADLINE_PROBLEMS) as u64;
            let more = unless_zero(more, |more| format!(", {more} more"));
            format!("{cluster} {}: {}{more}", Warning.paint("DEGRADED"), briefs.join(", "))
        }
    }
}

fn cluster_line(status: &FleetStatus) -> String {
    let mut text = format!("revision {}", status.source.revision);
    let leader = status.nodes.iter().find(|node| Some(node.id) == status.source.leader);
    if let Some(leader) = leader {
        _ = write!(text, ", leader node {}", leader.id);
        if !leader.zone.is_empty() {
            _ = write!(text, " ({})", leader.zone);
        }
    }
    let up = status.nodes.iter().filter(|node| !node.down).count();
    _ = write!(text, ", {up} of {}", count(status.nodes.len() as u64, "node"));
    text
}

fn everything(status: &FleetStatus, detail: PlanDetail) -> String {
    let findings = finding_lines(&status.problems, &status.notes, detail);
    let groups = if status.source.cluster.is_empty() {
        "This node has not joined a cluster yet. Its log says which nodes it waits for.\n".to_owned()
    } else if status.groups.total() == 0 && status.redis_clusters.is_empty() {
        "There are no groups. Add one with: cfgserver group add NAME HOST:PORT\n".to_owned()
    } else if status.pools.is_empty() && !status.all_groups.is_empty() {
        String::new()
    } else if status.pools.is_empty() {
        all_groups(&status.groups)
    } else {
        pools(status, detail, ROWS_AMONG_OTHERS, "cfgserver status pools")
    };
    let clusters = redis_clusters(&status.redis_clusters, detail, ROWS_AMONG_OTHERS);
    let sections = [
        findings,
        each_group(status, detail),
        groups,
        highest_lag(status),
        // Omit joined pools unless the leader has replied (`proxies` is set): only the leader knows their relays.
        status.proxies.as_ref().map_or_else(String::new, |_| joined_table(&status.joined, status.source.time_ms)),
        clusters,
        zones(&status.zones, detail),
        footer(status),
    ];
    let sections = sections.iter().filter(|section| !section.is_empty());
    sections.map(|section| format!("\n{section}")).collect()
}

pub(super) fn finding_lines(problems: &[Finding], notes: &[Finding], detail: PlanDetail) -> String {
    let mut text = String::new();
    problems.iter().for_each(|problem| write_finding(&mut text, &Bad.paint("!"), problem, detail));
    notes.iter().for_each(|note| write_finding(&mut text, " ", note, detail));
    text
}

/// Appends a finding as one line, followed by the names of the affected objects.
fn write_finding(text: &mut String, mark: &str, finding: &Finding, detail: PlanDetail) {
    _ = writeln!(text, "{mark}  {:<WHAT_WIDTH$}  {}", finding.what, finding.text);
    if finding.count < 2 || finding.names.is_empty() {
        return;
    }
    let indent = " ".repeat(WHAT_WIDTH + 5);
    let shown = match detail {
        PlanDetail::Short => finding.names.len().min(NAMES_SHOWN),
        PlanDetail::Full => finding.names.len(),
    };
    match detail {
        PlanDetail::Short => _ = write!(text, "{indent}{}", finding.names[..shown].join(", ")),
        PlanDetail::Full => {
            let lines: Vec<String> = finding.names.iter().map(|name| format!("{indent}{name}")).collect();
            text.push_str(&lines.join("\n"));
        }
    }
    match finding.count - shown as u64 {
        0 => text.push('\n'),
        more if detail == PlanDetail::Full => _ = writeln!(text, "\n{indent}and {more} more"),
        more => _ = writeln!(text, " and {more} more (--full)"),
    }
}

/// Lists the groups of a small fleet. Their reasons are among the problems above.
fn each_group(status: &FleetStatus, detail: PlanDetail) -> String {
    let mut rows = status.all_groups.clone();
    rows.iter_mut().for_each(|row| row.condition.reason.clear());
    let lines: Vec<GroupLine<'_>> = rows.iter().map(|row| (row, &[][..], None)).collect();
    group_table(&lines, detail, 0, status.source.time_ms)
}

fn all_groups(groups: &GroupCounts) -> String {
    let columns: &[Column<'_, GroupCounts>] = &[
        ("GROUPS", ColumnAlign::Right, &|groups| groups.total().to_string()),
        ("OK", ColumnAlign::Right, &|groups| groups.ok.to_string()),
        ("NO REPLICA", ColumnAlign::Right, &|groups| groups.one_copy.to_string()),
        ("NO PRIMARY", ColumnAlign::Right, &|groups| groups.no_primary.to_string()),
        ("UNKNOWN", ColumnAlign::Right, &|groups| unless_zero(groups.unknown, |number| number.to_string())),
    ];
    table(columns, std::slice::from_ref(groups), PlanDetail::Full, 1, "", 0)
}

fn pools(status: &FleetStatus, detail: PlanDetail, rows_max: usize, more: &str) -> String {
    if status.pools.is_empty() {
        return "There are no pools. Define them in a fleet file and run cfgserver apply.\n".to_owned();
    }
    let others = PoolRow {
        name: "(no pool)".to_owned(),
        servers: status.without_pool.total(),
        groups: status.without_pool,
        ..PoolRow::default()
    };
    let others = Some(&others).filter(|others| others.servers > 0);
    let rows: Vec<&PoolRow> = others.into_iter().chain(&status.pools).collect();
    let columns: &[Column<'_, &PoolRow>] = &[
        ("POOL", ColumnAlign::Left, &|pool| pool.name.clone()),
        ("SERVERS", ColumnAlign::Right, &|pool| pool.servers.to_string()),
        ("OK", ColumnAlign::Right, &|pool| pool.groups.ok.to_string()),
        ("NO REPLICA", ColumnAlign::Right, &|pool| pool.groups.one_copy.to_string()),
        ("NO PRIMARY", ColumnAlign::Right, &|pool| pool.groups.no_primary.to_string()),
        ("UNKNOWN", ColumnAlign::Right, &|pool| unless_zero(pool.groups.unknown, |number| number.to_string())),
        ("PROXIES", ColumnAlign::Right, &|pool| {
            unless_zero(pool.proxies, |all| format!("{} of {all}", pool.proxies_following))
        }),
        ("PROXY REQUESTS/S", ColumnAlign::Right, &|pool| requests(pool.requests_per_second)),
    ];
    table(columns, &rows, detail, rows_max, more, status.left_out.pools)
}

fn requests(per_second: Option<u64>) -> String {
    per_second.map(|number| number.to_string()).unwrap_or_default()
}

fn zones(zones: &[ZoneRow], detail: PlanDetail) -> String {
    let has_names = zones.iter().any(|zone| !zone.name.is_empty());
    let columns: &[Column<'_, ZoneRow>] = &[
        ("ZONE", ColumnAlign::Left, &|zone| match zone.name.as_str() {
            "" if has_names => "(none)".to_owned(),
            name => name.to_owned(),
        }),
        ("HOSTS", ColumnAlign::Right, &|zone| zone.hosts.to_string()),
        ("DOWN", ColumnAlign::Right, &|zone| zone.down.to_string()),
        ("DRAINED", ColumnAlign::Right, &|zone| zone.drained.to_string()),
        ("PRIMARIES", ColumnAlign::Right, &|zone| zone.primaries.to_string()),
        ("REPLICAS", ColumnAlign::Right, &|zone| zone.replicas.to_string()),
        ("MEMORY", ColumnAlign::Left, &|zone| memory(&zone.memory)),
        ("FULLEST HOST", ColumnAlign::Left, &|zone| match zone.fullest.as_str() {
            "" => String::new(),
            host => format!("{host}  {} %", zone.fullest_percent),
        }),
    ];
    table(columns, zones, detail, ROWS_AMONG_OTHERS, "--full", 0)
}

fn hosts(status: &FleetStatus, detail: PlanDetail) -> String {
    let columns: &[Column<'_, HostRow>] = &[
        ("HOST", ColumnAlign::Left, &|host| host.host.clone()),
        ("ZONE", ColumnAlign::Left, &|host| host.zone.clone()),
        ("STATE", ColumnAlign::Left, &|host| if host.drained { Warning.paint("drained") } else { String::new() }),
        ("INSTANCES", ColumnAlign::Right, &|host| host.instances.to_string()),
        ("DOWN", ColumnAlign::Right, &|host| host.down.to_string()),
        ("PRIMARIES", ColumnAlign::Right, &|host| host.primaries.to_string()),
        ("REPLICAS", ColumnAlign::Right, &|host| host.replicas.to_string()),
        ("MEMORY", ColumnAlign::Left, &|host| match host.downtime() {
            Some(downtime) => down_for(downtime),
            None => memory(&host.memory),
        }),
        ("USED", ColumnAlign::Right, &|host| match host.memory.memory_limit {
            0 => String::new(),
            _ => format!("{} %", host.memory.percent()),
        }),
        ("VERSION", ColumnAlign::Left, &|host| host.releases.join(", ")),
    ];
    let left_out = status.left_out.hosts;
    table(columns, &status.hosts, detail, ROWS_ALONE, "--full", left_out)
}

fn nodes(status: &FleetStatus) -> String {
    let columns: &[Column<'_, NodeRow>] = &[
        ("NODE", ColumnAlign::Right, &|node| node.id.to_string()),
        ("ADDRESS", ColumnAlign::Left, &|node| node.address.clone()),
        ("ZONE", ColumnAlign::Left, &|node| node.zone.clone()),
        ("VERSION", ColumnAlign::Left, &|node| node.version.clone()),
        ("STATE", ColumnAlign::Left, &|node| {
            let state = match (node.down, node.contact_ms) {
                (true, Some(ms)) => down_for(Downtime { ms, never_seen_up: false }),
                (true, None) => Bad.paint("down"),
                (false, _) if status.source.leader == Some(node.id) => Good.paint("leader"),
                (false, _) => Good.paint("up"),
            };
            state + if node.drained { ", drained" } else { "" }
        }),
    ];
    table(columns, &status.nodes, PlanDetail::Full, status.nodes.len(), "", 0)
}

fn proxies(status: &FleetStatus, detail: PlanDetail) -> String {
    let proxies = match &status.proxies {
        None if !status.source.is_current() => return "The proxy list is not available without a leader.\n".to_owned(),
        None => {
            return "The proxy list is not available: the leader did not reply, its version does not provide it, or this user \
                lacks the permission +cfg|proxies.\n"
                .to_owned();
        }
        Some(proxies) if proxies.is_empty() => return "No proxies are known.\n".to_owned(),
        Some(proxies) => proxies,
    };
    let columns: &[Column<'_, ProxyRow>] = &[
        ("PROXY", ColumnAlign::Left, &|proxy| proxy.address.clone()),
        ("KIND", ColumnAlign::Left, &|proxy| proxy.kind.clone()),
        ("POOLS", ColumnAlign::Left, &|proxy| {
            let pools: Vec<&str> = proxy.pools.iter().map(|pool| pool.name.as_str()).collect();
            pools.join(" ")
        }),
        ("REQUESTS/S", ColumnAlign::Right, &|proxy| requests(proxy.requests_per_second())),
        ("NODE", ColumnAlign::Right, &|proxy| proxy.node.to_string()),
        ("REPORTED", ColumnAlign::Right, &|proxy| match proxy.state.as_str() {
            "connected" => String::new(),
            _ => format!("{} ago", format_duration(proxy.silent_ms)),
        }),
        ("STATE", ColumnAlign::Left, &|proxy| {
            let state = if proxy.is_agent_unreachable() { Bad.paint("unreachable") } else { proxy.state.clone() };
            match proxy.behind_ms() {
                0 => state,
                ms => format!("{state}, outdated for {}", format_duration(ms)),
            }
        }),
    ];
    table(columns, proxies, detail, ROWS_ALONE, "--full", 0) + &unrouted(proxies, detail)
}

/// Lists the servers that proxies do not route, those whose requests fail first.
fn unrouted(proxies: &[ProxyRow], detail: PlanDetail) -> String {
    type Line<'a> = (&'a ProxyRow, &'a UnroutedRow);
    let rows = proxies.iter().flat_map(|proxy| proxy.unrouted.iter().map(move |row| (proxy, row)));
    let mut rows: Vec<Line<'_>> = rows.collect();
    if rows.is_empty() {
        return String::new();
    }
    rows.sort_by_key(|(_, row)| !row.fails);
    let columns: &[Column<'_, Line<'_>>] = &[
        ("PROXY", ColumnAlign::Left, &|(proxy, _)| proxy.address.clone()),
        ("NOT ROUTED", ColumnAlign::Left, &|(_, row)| row.server.clone()),
        ("ADDRESS", ColumnAlign::Left, &|(_, row)| row.address.clone()),
        ("REASON", ColumnAlign::Left, &|(_, row)| row.why.clone() + if row.fails { ", requests fail" } else { "" }),
    ];
    format!("\n{}", table(columns, &rows, detail, ROWS_AMONG_OTHERS, "--full", 0))
}

fn groups(status: &FleetStatus, detail: PlanDetail) -> String {
    if status.attention.is_empty() {
        return "Every group has a primary, and a replica that could take over.\n".to_owned();
    }
    let rows: Vec<GroupLine<'_>> = status.attention.iter().map(|row| (row, &[][..], None)).collect();
    group_table(&rows, detail, status.left_out.attention, status.source.time_ms)
}

fn replicas(status: &FleetStatus, detail: PlanDetail) -> String {
    if status.replicas.is_empty() {
        return "No group has a replica, or this node's version does not list them.\n".to_owned();
    }
    let columns: &[Column<'_, ReplicaRow>] = &[
        ("REPLICA", ColumnAlign::Left, &|row| row.address.clone()),
        ("GROUP", ColumnAlign::Left, &|row| row.group.clone()),
        ("LAG", ColumnAlign::Right, &|row| lag(row.behind_bytes, row.behind_ms)),
        ("STATE", ColumnAlign::Left, &|row| replication_label(row.state)),
    ];
    let left_out = status.left_out.replicas;
    table(columns, &status.replicas, detail, ROWS_ALONE, "--full", left_out)
}

fn replication_label(state: ReplicationState) -> String {
    match state {
        ReplicationState::Down => Bad.paint("down"),
        ReplicationState::Disconnected => Bad.paint("disconnected"),
        ReplicationState::Syncing => Warning.paint("full resync"),
        ReplicationState::Unknown => Warning.paint("unknown"),
        ReplicationState::Streaming => Good.paint("streaming"),
    }
}

/// Names the running replica with the highest lag, if that is notable. One that is down is a
/// problem already.
fn highest_lag(status: &FleetStatus) -> String {
    let running = status.replicas.iter().filter(|row| row.state != ReplicationState::Down);
    let notable =
        running.filter(|row| row.behind_ms >= Some(NOTABLE_LAG_MS) || row.behind_bytes >= Some(NOTABLE_LAG_BYTES));
    let Some(row) = notable.max_by_key(|row| (row.behind_ms, row.behind_bytes)) else {
        return String::new();
    };
    let (lag, address, group) = (lag(row.behind_bytes, row.behind_ms), &row.address, &row.group);
    format!("replication lag: up to {lag} ({address} of {group}): cfgserver status replicas\n")
}

fn one_place(status: &FleetStatus, detail: PlanDetail) -> String {
    if status.one_place.is_empty() {
        return "No group has all its instances in one place where other hosts or zones are available.\n".to_owned();
    }
    let columns: &[Column<'_, ColocatedGroupRow>] = &[
        ("GROUP", ColumnAlign::Left, &|row| row.group.clone()),
        ("INSTANCES", ColumnAlign::Right, &|row| row.instances.to_string()),
        ("HOST", ColumnAlign::Left, &|row| row.host.clone()),
        ("ZONE", ColumnAlign::Left, &|row| row.zone.clone()),
    ];
    let left_out = status.left_out.one_place;
    table(columns, &status.one_place, detail, ROWS_ALONE, "--full", left_out)
}

pub(super) fn down_for(downtime: Downtime) -> String {
    format!("{} for {downtime}", Bad.paint("down"))
}

pub(super) fn health_label(health: GroupHealth) -> (Tone, &'static str) {
    match health {
        GroupHealth::Ok => (Good, "ok"),
        GroupHealth::OneCopy => (Warning, "no replica"),
        GroupHealth::NoPrimary => (Bad, "no primary"),
        GroupHealth::Unknown => (Warning, "unknown"),
    }
}

fn footer(status: &FleetStatus) -> String {
    let drains = status.notes.iter().chain(&status.problems);
    let drains = drains.filter(|found| matches!(found.kind, Kind::Drained | Kind::DrainOverdue));
    let drains: u64 = drains.map(|found| found.count.max(1)).sum();
    let clusters = status.redis_clusters.iter().filter(|row| row.changing).count() as u64;
    let maintenance = match status.joining {
        0 if drains + status.changing + clusters == 0 => "maintenance: none".to_owned(),
        0 => {
            let parts = [(drains, "drain"), (status.changing, "group"), (clusters, "redis cluster")];
            let parts = parts.into_iter().filter(|(number, _)| *number > 0);
            let parts: Vec<String> = parts.map(|(number, noun)| count(number, noun)).collect();
            format!("maintenance: {} (cfgserver maintenance)", parts.join(", "))
        }
        some => format!("maintenance: {} in initial sync", count(some, "instance")),
    };
    match &status.since_apply {
        None => format!("{maintenance}\n"),
        Some(since) => format!("{maintenance}\n{}\n", applied(since, status.source.time_ms)),
    }
}

/// Describes the last apply, such as `fleet.toml: applied yesterday 14:02 UTC by admin1, nothing
/// changed since`.
fn applied(since: &SinceApply, now: Timestamp) -> String {
    let mut text = match since.files.as_slice() {
        [] => "fleet file: applied".to_owned(),
        [file] => format!("{file}: applied"),
        [file, others @ ..] => format!("{file} and {}: applied", count(others.len() as u64, "other file")),
    };
    if let Some(at) = since.at_ms {
        _ = write!(text, " {}", day_and_time(at, now));
    }
    if !since.by.is_empty() {
        _ = write!(text, " by {}", since.by);
    }
    match since.groups {
        0 => text + ", nothing changed since",
        groups => format!("{text}, {} changed since", count(groups, "group")),
    }
}

const NONE: &str = "The fleet file has no regions: see docs/multi-region/active-passive.md for how to define them.\n";

pub(super) fn regions(status: &FleetStatus) -> String {
    if status.regions.is_empty() {
        return NONE.to_owned();
    }
    let columns: &[Column<'_, RegionRow>] = &[
        ("REGION", ColumnAlign::Left, &name),
        ("PRIMARIES", ColumnAlign::Right, &|region| region.primaries.to_string()),
        ("REPLICAS", ColumnAlign::Right, &|region| region.replicas.to_string()),
        ("IN SYNC", ColumnAlign::Right, &|region| region.in_sync.to_string()),
        ("HIGHEST LAG", ColumnAlign::Left, &|region| match region.furthest.as_str() {
            "" => String::new(),
            group => {
                let (size, age) = (data_size(region.behind_bytes), format_duration(region.behind_ms));
                format!("{group}: {size}, {age}")
            }
        }),
        ("NODES", ColumnAlign::Left, &|region| format!("{} of {}", region.nodes_up, region.nodes)),
    ];
    let mut text = table(columns, &status.regions, PlanDetail::Full, 1, "", 0);
    text.push('\n');
    for region in status.regions.iter().filter(|region| region.elsewhere + region.without_replica > 0) {
        let all = count(region.elsewhere + region.without_replica, "group");
        let lacking =
            unless_zero(region.without_replica, |number| format!("; {} no replica there", count_have(number, "group")));
        _ = writeln!(text, "{} can take over {} of {all}{lacking}.", name(region), region.ready);
    }
    for region in status.regions.iter().filter(|region| region.away > 0) {
        let groups_are = count_are(region.away, "group");
        _ = writeln!(text, "{groups_are} outside home region {}: cfgserver region home", name(region));
    }
    for region in &status.regions {
        for (keeper, groups) in &region.keepers {
            let groups = count(*groups, "group");
            _ = writeln!(
                text,
                "Keeper {keeper} passes the writes of {groups} in {} to the other regions.",
                name(region)
            );
        }
    }
    let findings = status.problems.iter().chain(&status.notes);
    for finding in
        findings.filter(|finding| finding.kind == Kind::LostRegion || finding.kind.subject() == Subject::Keeper)
    {
        let what = if finding.kind.is_note() { "" } else { &format!("{}: ", finding.what) };
        _ = writeln!(text, "{what}{}.", finding.text);
    }
    for region in status.regions.iter().filter(|region| !region.taken_over_by.is_empty()) {
        _ = writeln!(text, "{} was declared lost: {} takes over its groups.", name(region), region.taken_over_by);
    }
    text
}

fn name(region: &RegionRow) -> String {
    match region.name.as_str() {
        "" => "(none)".to_owned(),
        name => name.to_owned(),
    }
}
