//! Formats the fleet status for humans.
//!
//! Includes the view for `cfgserver region`: each region's replication lag, and which groups it
//! could take over.

use std::fmt::Write;

use cfgserver_api::status::{
    Finding, FleetStatus, GroupCounts, GroupHealth, Health, HostRow, KEEPER, NodeRow, PlaceRow, PoolRow, ProxyRow,
    RegionRow, SinceApply, ZoneRow,
};
use cfgserver_client::terminal::unless_zero;
use cfgserver_leader::planned_work::paused;
use cfgserver_model::Timestamp;
use cfgserver_model::text::{are, count, data_size, day_and_time, span};

use super::About;
use super::columns::{Column, Side, head, memory, table, without_leader};
use super::lists::{GroupLine, group_table};
use super::redis_cluster::redis_clusters;
use crate::tools::changes::joined_table;
use crate::tools::fleet_file::Detail;

/// Maximum number of names listed per finding without `--full`.
const NAMES_SHOWN: usize = 2;
/// Width of the column with a finding's subject.
const WHAT_WIDTH: usize = 21;
/// Maximum number of problems named in the header line.
const BRIEFS: usize = 2;
/// Maximum rows, without `--full`, of a table that is shown among others.
const ROWS_AMONG_OTHERS: usize = 20;
/// Maximum rows, without `--full`, of a table that is a view of its own.
pub(super) const ROWS_ALONE: usize = 40;

/// Formats the selected view of a fleet status, preceded by the header lines.
pub fn show(status: &FleetStatus, about: &About, detail: Detail) -> String {
    let time = status.source.time_ms;
    let paused = paused(status.planned_work, time).map(|line| line + "\n");
    let mut text = paused.unwrap_or_default() + &head(&headline(status), time);
    text.push_str(&cluster_line(status));
    let tables = match about {
        About::Everything => return text + &everything(status, detail),
        About::Hosts => hosts(status, detail),
        About::Pools => pools(status, detail, ROWS_ALONE, "--full"),
        About::OneCopy => groups(status, detail),
        About::OnePlace => one_place(status, detail),
        About::Regions | About::Region(_) => regions(status),
        About::Proxies | About::Proxy(_) => proxies(status, detail),
        About::Nodes | About::Node(_) => nodes(status),
        About::Zones => zones(&status.zones, detail),
        About::Zone(_) => format!("{}\n{}", zones(&status.zones, detail), hosts(status, detail)),
        About::Host(_) => hosts(status, detail) + "\n",
        About::Pool(_) => {
            let proxies = match &status.proxies {
                Some(all) if !all.is_empty() => proxies(status, detail) + "\n",
                _ => String::new(),
            };
            format!("{}\n{proxies}", pools(status, detail, ROWS_ALONE, "--full"))
        }
        // They are not about this picture.
        About::Unused | About::Groups | About::Group(_) => String::new(),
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
        Health::Ok => format!("{cluster} OK"),
        Health::Unknown => format!("{cluster} UNKNOWN: {}", without_leader(&status.source)),
        Health::Degraded => {
            let briefs = status
                .problems
                .iter()
                .take(BRIEFS)
                .map(|problem| problem.brief.as_str());
            let briefs: Vec<&str> = briefs.collect();
            let more = status.problems.len().saturating_sub(BRIEFS) as u64;
            let more = unless_zero(more, |more| format!(", {more} more"));
            format!("{cluster} DEGRADED: {}{more}", briefs.join(", "))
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
    _ = writeln!(text, ", {up} of {} nodes", status.nodes.len());
    text
}

fn everything(status: &FleetStatus, detail: Detail) -> String {
    let mut findings = String::new();
    status
        .problems
        .iter()
        .for_each(|problem| put(&mut findings, '!', problem, detail));
    status
        .notes
        .iter()
        .for_each(|note| put(&mut findings, ' ', note, detail));
    let groups = if status.pools.is_empty() {
        all_groups(&status.groups)
    } else {
        pools(status, detail, ROWS_AMONG_OTHERS, "cfgserver status pools")
    };
    let clusters = redis_clusters(&status.redis_clusters, detail, ROWS_AMONG_OTHERS);
    let sections = [
        findings,
        groups,
        // Without the leader, nothing is known of their relays.
        status
            .proxies
            .as_ref()
            .map_or_else(String::new, |_| joined_table(&status.joined, status.source.time_ms)),
        clusters,
        zones(&status.zones, detail),
        last_line(status),
    ];
    let sections = sections.iter().filter(|section| !section.is_empty());
    sections.map(|section| format!("\n{section}")).collect()
}

/// Appends a finding as one line, followed by the names of the affected objects.
pub(super) fn put(text: &mut String, mark: char, finding: &Finding, detail: Detail) {
    _ = writeln!(text, "{mark}  {:<WHAT_WIDTH$}  {}", finding.what, finding.text);
    if finding.count < 2 || finding.names.is_empty() {
        return;
    }
    let indent = " ".repeat(WHAT_WIDTH + 5);
    let shown = match detail {
        Detail::Short => finding.names.len().min(NAMES_SHOWN),
        Detail::Full => finding.names.len(),
    };
    match detail {
        Detail::Short => _ = write!(text, "{indent}{}", finding.names[..shown].join(", ")),
        Detail::Full => {
            let lines: Vec<String> = finding.names.iter().map(|name| format!("{indent}{name}")).collect();
            text.push_str(&lines.join("\n"));
        }
    }
    match finding.count - shown as u64 {
        0 => text.push('\n'),
        more if detail == Detail::Full => _ = writeln!(text, "\n{indent}and {more} more"),
        more => _ = writeln!(text, " and {more} more (--full)"),
    }
}

fn all_groups(groups: &GroupCounts) -> String {
    let columns: &[Column<'_, GroupCounts>] = &[
        ("GROUPS", Side::Right, &|groups| groups.total().to_string()),
        ("OK", Side::Right, &|groups| groups.ok.to_string()),
        ("ONE COPY", Side::Right, &|groups| groups.one_copy.to_string()),
        ("NO PRIMARY", Side::Right, &|groups| groups.no_primary.to_string()),
        ("UNKNOWN", Side::Right, &|groups| {
            unless_zero(groups.unknown, |number| number.to_string())
        }),
    ];
    table(columns, std::slice::from_ref(groups), Detail::Full, 1, "", 0)
}

fn pools(status: &FleetStatus, detail: Detail, rows_max: usize, more: &str) -> String {
    if status.pools.is_empty() {
        return "There are no pools. cfgserver apply makes them from a fleet file.\n".to_owned();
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
        ("POOL", Side::Left, &|pool| pool.name.clone()),
        ("SERVERS", Side::Right, &|pool| pool.servers.to_string()),
        ("OK", Side::Right, &|pool| pool.groups.ok.to_string()),
        ("ONE COPY", Side::Right, &|pool| pool.groups.one_copy.to_string()),
        ("NO PRIMARY", Side::Right, &|pool| pool.groups.no_primary.to_string()),
        ("UNKNOWN", Side::Right, &|pool| {
            unless_zero(pool.groups.unknown, |number| number.to_string())
        }),
        ("PROXIES", Side::Right, &|pool| {
            unless_zero(pool.proxies, |all| format!("{} of {all}", pool.proxies_following))
        }),
        ("REQUESTS/S", Side::Right, &|pool| requests(pool.requests_per_second)),
    ];
    table(columns, &rows, detail, rows_max, more, status.left_out.pools)
}

fn requests(per_second: Option<u64>) -> String {
    per_second.map(|number| number.to_string()).unwrap_or_default()
}

fn zones(zones: &[ZoneRow], detail: Detail) -> String {
    let has_names = zones.iter().any(|zone| !zone.name.is_empty());
    let columns: &[Column<'_, ZoneRow>] = &[
        ("ZONE", Side::Left, &|zone| match zone.name.as_str() {
            "" if has_names => "(none)".to_owned(),
            name => name.to_owned(),
        }),
        ("HOSTS", Side::Right, &|zone| zone.hosts.to_string()),
        ("DOWN", Side::Right, &|zone| zone.down.to_string()),
        ("DRAINED", Side::Right, &|zone| zone.drained.to_string()),
        ("PRIMARIES", Side::Right, &|zone| zone.primaries.to_string()),
        ("REPLICAS", Side::Right, &|zone| zone.replicas.to_string()),
        ("MEMORY", Side::Left, &|zone| memory(&zone.memory)),
        ("FULLEST HOST", Side::Left, &|zone| match zone.fullest.as_str() {
            "" => String::new(),
            host => format!("{host}  {} %", zone.fullest_percent),
        }),
    ];
    table(columns, zones, detail, ROWS_AMONG_OTHERS, "--full", 0)
}

fn hosts(status: &FleetStatus, detail: Detail) -> String {
    let columns: &[Column<'_, HostRow>] = &[
        ("HOST", Side::Left, &|host| host.host.clone()),
        ("ZONE", Side::Left, &|host| host.zone.clone()),
        ("STATE", Side::Left, &|host| {
            if host.drained { "drained" } else { "" }.to_owned()
        }),
        ("INSTANCES", Side::Right, &|host| host.instances.to_string()),
        ("DOWN", Side::Right, &|host| host.down.to_string()),
        ("PRIMARIES", Side::Right, &|host| host.primaries.to_string()),
        ("REPLICAS", Side::Right, &|host| host.replicas.to_string()),
        ("MEMORY", Side::Left, &|host| match host.down_ms {
            Some(ms) => format!("down for {}", span(ms)),
            None => memory(&host.memory),
        }),
        ("USED", Side::Right, &|host| match host.memory.memory_limit {
            0 => String::new(),
            _ => format!("{} %", host.memory.percent()),
        }),
    ];
    let left_out = status.left_out.hosts;
    table(columns, &status.hosts, detail, ROWS_ALONE, "--full", left_out)
}

fn nodes(status: &FleetStatus) -> String {
    let columns: &[Column<'_, NodeRow>] = &[
        ("NODE", Side::Right, &|node| node.id.to_string()),
        ("ADDRESS", Side::Left, &|node| node.address.clone()),
        ("ZONE", Side::Left, &|node| node.zone.clone()),
        ("VERSION", Side::Left, &|node| node.version.clone()),
        ("STATE", Side::Left, &|node| {
            let state = match (node.down, node.contact_ms) {
                (true, Some(ms)) => format!("down for {}", span(ms)),
                (true, None) => "down".to_owned(),
                (false, _) if status.source.leader == Some(node.id) => "leader".to_owned(),
                (false, _) => "up".to_owned(),
            };
            state + if node.drained { ", drained" } else { "" }
        }),
    ];
    table(columns, &status.nodes, Detail::Full, status.nodes.len(), "", 0)
}

fn proxies(status: &FleetStatus, detail: Detail) -> String {
    let proxies = match &status.proxies {
        None if !status.source.is_current() => return "Only a leader knows the proxies.\n".to_owned(),
        None => {
            return "The proxies are not known: the leader did not reply, or its version does not list them.\n"
                .to_owned();
        }
        Some(proxies) if proxies.is_empty() => return "No proxy is known.\n".to_owned(),
        Some(proxies) => proxies,
    };
    let columns: &[Column<'_, ProxyRow>] = &[
        ("PROXY", Side::Left, &|proxy| proxy.address.clone()),
        ("KIND", Side::Left, &|proxy| proxy.kind.clone()),
        ("POOLS", Side::Left, &|proxy| {
            let pools: Vec<&str> = proxy.pools.iter().map(|pool| pool.name.as_str()).collect();
            pools.join(" ")
        }),
        ("REQUESTS/S", Side::Right, &|proxy| {
            requests(proxy.requests_per_second())
        }),
        ("NODE", Side::Right, &|proxy| proxy.node.to_string()),
        ("REPORTED", Side::Right, &|proxy| match proxy.state.as_str() {
            "connected" => String::new(),
            _ => format!("{} ago", span(proxy.silent_ms)),
        }),
        ("STATE", Side::Left, &|proxy| {
            let state = if proxy.is_silent() { "silent" } else { &proxy.state };
            match proxy.behind_ms() {
                0 => state.to_owned(),
                ms => format!("{state}, behind for {}", span(ms)),
            }
        }),
    ];
    table(columns, proxies, detail, ROWS_ALONE, "--full", 0)
}

fn groups(status: &FleetStatus, detail: Detail) -> String {
    if status.attention.is_empty() {
        return "Every group has a primary, and a replica that could take over.\n".to_owned();
    }
    let rows: Vec<GroupLine<'_>> = status.attention.iter().map(|row| (row, &[][..], None)).collect();
    group_table(&rows, detail, status.left_out.attention)
}

fn one_place(status: &FleetStatus, detail: Detail) -> String {
    if status.one_place.is_empty() {
        return "No group has all its instances in one place, as far as there are other hosts and zones.\n".to_owned();
    }
    let columns: &[Column<'_, PlaceRow>] = &[
        ("GROUP", Side::Left, &|row| row.group.clone()),
        ("INSTANCES", Side::Right, &|row| row.instances.to_string()),
        ("HOST", Side::Left, &|row| row.host.clone()),
        ("ZONE", Side::Left, &|row| row.zone.clone()),
    ];
    let left_out = status.left_out.one_place;
    table(columns, &status.one_place, detail, ROWS_ALONE, "--full", left_out)
}

pub(super) fn in_words(health: GroupHealth) -> &'static str {
    match health {
        GroupHealth::Ok => "ok",
        GroupHealth::OneCopy => "one copy",
        GroupHealth::NoPrimary => "no primary",
        GroupHealth::Unknown => "unknown",
    }
}

fn last_line(status: &FleetStatus) -> String {
    let drains = status.notes.iter().chain(&status.problems);
    let drains = drains.filter(|found| ["drained", "drain-overdue"].contains(&found.kind.as_str()));
    let drains: u64 = drains.map(|found| found.count.max(1)).sum();
    let clusters = status.redis_clusters.iter().filter(|row| row.changing).count() as u64;
    let mut parts = vec![match status.joining {
        0 if drains + status.changing + clusters == 0 => "changes: none".to_owned(),
        0 => {
            let parts = [
                (drains, "drain"),
                (status.changing, "group"),
                (clusters, "redis cluster"),
            ];
            let parts = parts.into_iter().filter(|(number, _)| *number > 0);
            let parts: Vec<String> = parts.map(|(number, noun)| count(number, noun)).collect();
            format!("changes: {}, cfgserver changes", parts.join(", "))
        }
        some => format!("changes: {} without a copy of the data yet", count(some, "instance")),
    }];
    if !status.notes.iter().any(|note| note.what == "override") {
        parts.push("overrides: none".to_owned());
    }
    parts.push(match &status.since_apply {
        None => "fleet file: none applied".to_owned(),
        Some(since) => applied(since, status.source.time_ms),
    });
    parts.join("    ") + "\n"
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

const NONE: &str = "The fleet file has no regions: docs/regions.md says how to name them.\n";

pub(super) fn regions(status: &FleetStatus) -> String {
    if status.regions.is_empty() {
        return NONE.to_owned();
    }
    let columns: &[Column<'_, RegionRow>] = &[
        ("REGION", Side::Left, &name),
        ("PRIMARIES", Side::Right, &|region| region.primaries.to_string()),
        ("REPLICAS", Side::Right, &|region| region.replicas.to_string()),
        ("IN SYNC", Side::Right, &|region| region.in_sync.to_string()),
        (
            "FURTHEST BEHIND",
            Side::Left,
            &|region| match region.furthest.as_str() {
                "" => String::new(),
                group => {
                    let (size, age) = (data_size(region.behind_bytes), span(region.behind_ms));
                    format!("{group}: {size}, {age}")
                }
            },
        ),
        ("NODES", Side::Left, &|region| {
            format!("{} of {}", region.nodes_up, region.nodes)
        }),
    ];
    let mut text = table(columns, &status.regions, Detail::Full, 1, "", 0);
    text.push('\n');
    for region in status.regions.iter().filter(|region| region.elsewhere > 0) {
        let all = count(region.elsewhere, "group");
        _ = writeln!(text, "{} can take over {} of {all}.", name(region), region.ready);
    }
    for region in status.regions.iter().filter(|region| region.away > 0) {
        let groups_are = are(region.away, "group");
        _ = writeln!(text, "{groups_are} away from {}: cfgserver region home", name(region));
    }
    for region in &status.regions {
        for (keeper, groups) in &region.keepers {
            let groups = count(*groups, "group");
            _ = writeln!(
                text,
                "The keeper {keeper} passes the writes of {groups} in {} on.",
                name(region)
            );
        }
    }
    let of_keepers = status.problems.iter().chain(&status.notes);
    for finding in of_keepers.filter(|finding| finding.kind.starts_with(KEEPER)) {
        let what = if finding.what == "note" {
            ""
        } else {
            &format!("{}: ", finding.what)
        };
        _ = writeln!(text, "{what}{}.", finding.text);
    }
    for region in status.regions.iter().filter(|region| !region.taken_over_by.is_empty()) {
        _ = writeln!(
            text,
            "{} is given up: {} takes its groups over.",
            name(region),
            region.taken_over_by
        );
    }
    text
}

fn name(region: &RegionRow) -> String {
    match region.name.as_str() {
        "" => "(none)".to_owned(),
        name => name.to_owned(),
    }
}
