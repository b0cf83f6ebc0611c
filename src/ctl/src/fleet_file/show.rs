//! Formats a fleet plan for humans: most severe first, with similar changes collapsed into one line
//! with a count and two examples.

use std::collections::BTreeSet;
use std::fmt::Write;

use cfgserver_client::terminal::unless_zero;
use cfgserver_maintenance::fleet::{
    FleetPlan, FleetPlanLine, FleetRefusal, KeptDrift, describe_sentinels, discard_options,
};
use cfgserver_maintenance::planned_work::MOVES_AT_ONCE;
use cfgserver_model::pools::PoolName;
use cfgserver_model::text::{count, count_with_verb, data_size, format_duration, format_large_size};
use cfgserver_model::{Address, GroupMode, GroupName, ValueChange};
use cfgserver_protocol::ALLOW_REVERT;

use super::table::row;

/// How many entries of each list a printed plan shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PlanDetail {
    /// Show two examples per list.
    Short,
    /// Show every entry.
    Full,
}

impl PlanDetail {
    /// Returns the detail level for the value of `--full`.
    pub fn from_full_flag(full: bool) -> Self {
        if full { Self::Full } else { Self::Short }
    }
}

const EXAMPLES: usize = 2;

/// Returns the first eight characters of a cluster id.
pub(super) fn short_cluster_id(cluster: &str) -> &str {
    cluster.get(..8).unwrap_or(cluster)
}

/// Formats the output of `cfgserver plan`: the changes, and the command that applies exactly them.
pub fn show_plan(plan: &FleetPlan, files: &str, detail: PlanDetail) -> String {
    let Some(mut text) = changes(plan, files, detail) else {
        return as_it_should_be(plan, files);
    };
    text.push_str(" Nothing was done.\n");
    // Suggest `--revision` only if it overrides every refusal. Other refusals print their own command.
    let is_open = plan.refused.iter().all(|refusal| refusal.option == ALLOW_REVERT);
    if !plan.changes.is_empty() && is_open {
        _ = writeln!(text, "To apply exactly this plan: cfgserver apply {files} --revision {}", plan.revision);
    }
    text
}

/// Formats the changes that `cfgserver apply` prints before it asks for confirmation.
pub fn show_changes(plan: &FleetPlan, files: &str, detail: PlanDetail) -> String {
    let text = changes(plan, files, detail);
    text.map_or_else(|| as_it_should_be(plan, files), |text| text + "\n")
}

fn as_it_should_be(plan: &FleetPlan, files: &str) -> String {
    let (cluster, revision) = (short_cluster_id(&plan.cluster), plan.revision);
    let mut text = format!("Cluster {cluster} matches {files} (revision {revision}).\n");
    // Even a matching plan can warn of unreachable instances, or of settings that a restart would lose.
    put_mind(&mut text, plan);
    text
}

/// Whether the plan reports anything besides changes: drift, unfinished work, entries no longer in
/// the file, or groups in observe mode.
pub(super) fn has_leftovers(plan: &FleetPlan) -> bool {
    let is_done = plan.kept.is_empty() && plan.unfinished.is_empty() && plan.unlisted.is_empty();
    !(is_done && plan.observed.is_empty())
}

/// Formats the changes, costs and notes of a plan, ending with the summary counts. Returns `None`
/// if there is nothing to report.
fn changes(plan: &FleetPlan, files: &str, detail: PlanDetail) -> Option<String> {
    let cluster = short_cluster_id(&plan.cluster);
    let revision = plan.revision;
    let has_rest = has_leftovers(plan);
    if plan.changes.is_empty() && !has_rest {
        return None;
    }
    let mut text = format!("{files} -> cluster {cluster}, revision {revision}\n");
    if !plan.changes.is_empty() {
        text.push('\n');
        put_changes(&mut text, plan, detail);
        if !plan.changes.iter().all(FleetPlanLine::is_setting) {
            text.push_str("\nCost\n");
            put_moves(&mut text, plan);
            put_keys(&mut text, plan);
        }
    }
    put_mind(&mut text, plan);
    put_rest(&mut text, plan, files, detail);
    let number = |is: fn(&FleetPlanLine) -> bool| plan.changes.iter().filter(|change| is(change)).count();
    let pools = [
        number(|change| matches!(change, FleetPlanLine::ChangePool { .. })),
        number(|change| matches!(change, FleetPlanLine::AddPool { .. })),
        number(|change| matches!(change, FleetPlanLine::RemovePool { .. })),
    ];
    let clusters = [
        number(|change| matches!(change, FleetPlanLine::ChangeRedisCluster { .. })),
        number(|change| matches!(change, FleetPlanLine::AddRedisCluster { .. })),
        number(|change| matches!(change, FleetPlanLine::RemoveRedisCluster { .. })),
    ];
    text.push('\n');
    let kinds = [(pools, "pool"), (clusters, "Redis Cluster")].into_iter();
    for ([changed, added, removed], noun) in kinds.filter(|(numbers, _)| *numbers != [0, 0, 0]) {
        _ = writeln!(text, "{} to change, {added} to add, {removed} to remove.", count(changed as u64, noun));
    }
    match number(FleetPlanLine::is_setting) {
        0 => {}
        some => _ = write!(text, "{} to change. ", count(some as u64, "setting")),
    }
    let is_added =
        |change: &FleetPlanLine| matches!(change, FleetPlanLine::AddGroup { .. } | FleetPlanLine::SplitGroup { .. });
    let added = number(is_added);
    let removed =
        number(|change| matches!(change, FleetPlanLine::RemoveGroup { .. } | FleetPlanLine::MergeGroup { .. }));
    let moved = number(|change| matches!(change, FleetPlanLine::ChangeInstances { .. }));
    _ = write!(text, "{} to change, {added} to add, {removed} to remove.", count(moved as u64, "group"));
    Some(text)
}

fn put_changes(text: &mut String, plan: &FleetPlan, detail: PlanDetail) {
    let (mut added, mut removed, mut moved, mut parted) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
    let mut merged = Vec::new();
    for change in &plan.changes {
        match change {
            FleetPlanLine::AddPool { pool, servers, ring } => {
                _ = writeln!(text, "+ pool {pool}: {} ({ring})", count(*servers as u64, "server"));
            }
            FleetPlanLine::ChangePool { pool, values, .. } => match values.as_slice() {
                [value] => _ = writeln!(text, "~ pool {pool}: {}", shown(value)),
                several => {
                    _ = writeln!(text, "~ pool {pool}: {} values", several.len());
                    put_examples(text, several.iter().map(shown).collect(), detail);
                }
            },
            FleetPlanLine::RemovePool { pool } => _ = writeln!(text, "- pool {pool}"),
            FleetPlanLine::AddRedisCluster { name, shards, nodes, spares, mode } => {
                let [shards, nodes, spares] = [(shards, "shard"), (nodes, "node"), (spares, "spare")]
                    .map(|(number, noun)| count(*number as u64, noun));
                let observed = if *mode == GroupMode::Observe { " (observe mode)" } else { "" };
                _ = writeln!(text, "+ redis cluster {name}: {shards}, {nodes}, {spares}{observed}");
            }
            FleetPlanLine::ChangeRedisCluster { name, values } => {
                let values: Vec<String> = values.iter().map(shown).collect();
                _ = writeln!(text, "~ redis cluster {name}: {}", values.join("; "));
            }
            FleetPlanLine::ReshapeRedisCluster { name, shards_before, shards, lines } => {
                let before = if shards_before == shards { String::new() } else { format!("{shards_before} -> ") };
                _ = writeln!(text, "~ redis cluster {name}: {before}{}", count(*shards as u64, "shard"));
                lines.iter().for_each(|line| _ = writeln!(text, "    {line}"));
            }
            FleetPlanLine::RemoveRedisCluster { name } => _ = writeln!(text, "- redis cluster {name}"),
            FleetPlanLine::JoinPools { name, pools: [one, other], regions: [here, there], fill } => {
                let (mark, fill) =
                    fill.as_ref().map_or(('~', String::new()), |pool| ('+', format!("; {pool} gets an initial sync")));
                _ = writeln!(
                    text,
                    "{mark} joined {name}: {one} in {here} (authoritative) with {other} in {there}{fill}"
                );
            }
            FleetPlanLine::SeparatePools { name } => _ = writeln!(text, "- joined {name}"),
            FleetPlanLine::ChangeZones => text.push_str("~ zones\n"),
            FleetPlanLine::ChangeRegions => text.push_str("~ regions\n"),
            FleetPlanLine::ChangeSetting { of, value, note } => {
                _ = writeln!(text, "~ {of}: {}\n    {note}", shown(value));
            }
            FleetPlanLine::ChangeGroups { groups, value } => match groups.as_slice() {
                [group] => _ = writeln!(text, "~ group {group}: {}", shown(value)),
                several => {
                    _ = writeln!(text, "~ {} groups: {}", several.len(), shown(value));
                    put_examples(text, several.iter().map(ToString::to_string).collect(), detail);
                }
            },
            FleetPlanLine::AddGroup { group, primary, replicas, mode } => {
                let replicas: Vec<String> = replicas.iter().map(|replica| format!("   {replica}")).collect();
                let mode = if *mode == GroupMode::Observe { "   observe mode" } else { "" };
                added.push(format!("{group}   {primary} (primary){}{mode}", replicas.concat()));
            }
            FleetPlanLine::ChangeInstances { group, leaving, joining, .. } => {
                moved.push(moves(group, leaving, joining))
            }
            FleetPlanLine::SplitGroup { group, from, instances, .. } => {
                let instances: Vec<String> = instances.iter().map(|instance| format!("   {instance}")).collect();
                parted.push(format!("{group}   from {from}{}", instances.concat()));
            }
            FleetPlanLine::MergeGroup { group, into, keys, bytes, .. } => {
                merged.push(format!("{group}   into {into}   {}, {}", count(*keys, "key"), data_size(*bytes)));
            }
            FleetPlanLine::RemoveGroup { group } => removed.push(group.to_string()),
        }
    }
    let all = [
        ('~', moved, ": instances"),
        ('+', added, ""),
        ('+', parted, " with their keys"),
        ('-', merged, " merged, with their keys"),
        ('-', removed, ""),
    ];
    for (mark, groups, what) in all {
        if !groups.is_empty() {
            let noun = if groups.len() == 1 { "group" } else { "groups" };
            _ = writeln!(text, "{mark} {} {noun}{what}", groups.len());
            put_examples(text, groups, detail);
        }
    }
}

/// Formats a group's instance changes, such as `server041   10.1.0.3:6401 -> 10.1.0.21:6401`.
fn moves(group: &GroupName, leaving: &[Address], joining: &[Address]) -> String {
    let mut text = group.to_string();
    if leaving.is_empty() && joining.is_empty() {
        text.push_str("   keeps its current instances");
    }
    for place in 0..leaving.len().max(joining.len()) {
        _ = match (leaving.get(place), joining.get(place)) {
            (Some(from), Some(to)) => write!(text, "   {from} -> {to}"),
            (Some(from), None) => write!(text, "   {from} leaves"),
            (None, Some(to)) => write!(text, "   {to} joins"),
            (None, None) => Ok(()),
        };
    }
    text
}

/// Appends the cost of moving and splitting groups: full resyncs, switchovers and proxy restarts.
fn put_moves(text: &mut String, plan: &FleetPlan) {
    let (mut copies, mut data, mut switches) = (0_u64, 0_u64, 0_u64);
    let mut parted = BTreeSet::new();
    for change in &plan.changes {
        let (new, bytes) = match change {
            FleetPlanLine::ChangeInstances { joining, bytes, switches: moves, .. } => {
                switches += u64::from(*moves);
                (joining, bytes)
            }
            FleetPlanLine::SplitGroup { from, instances, bytes, .. } => {
                parted.insert(from);
                (instances, bytes)
            }
            _ => continue,
        };
        copies += new.len() as u64;
        data = data.saturating_add(bytes.saturating_mul(new.len() as u64));
    }
    if copies > 0 {
        let size = format_large_size(data).map_or_else(String::new, |size| format!(", {size}"));
        _ = writeln!(text, "    resyncs    {}{size}, one at a time per host", count(copies, "full resync"));
    }
    if switches > 0 {
        let primaries = count(switches, "primary");
        _ = writeln!(
            text,
            "    moves      {primaries}, {MOVES_AT_ONCE} at a time, no writes lost, clients wait up to 0.1 s each"
        );
    }
    if !parted.is_empty() {
        let groups = count_with_verb(parted.len() as u64, "group", ["is split in two", "are each split in two"]);
        _ = writeln!(text, "    splits     {groups}, all at once, no writes lost, clients wait up to 0.1 s");
        text.push_str("    proxies    restart twice: for the names, and for the new primaries\n");
    }
    put_merges(text, plan);
}

/// Appends the cost of merging groups.
fn put_merges(text: &mut String, plan: &FleetPlan) {
    let mut total_bytes = 0;
    let mut total_ms = 0;
    let mut pause_ms = None;
    for change in &plan.changes {
        if let FleetPlanLine::MergeGroup { bytes, expected_ms, max_pause_ms, .. } = change {
            total_bytes += bytes;
            total_ms += expected_ms;
            pause_ms = pause_ms.max(Some(*max_pause_ms));
        }
    }
    let Some(pause_ms) = pause_ms else { return };
    _ = writeln!(
        text,
        "    merges     {} in about {}, no writes lost, the writes of each group are paused for up to {}",
        data_size(total_bytes),
        format_duration(total_ms),
        format_duration(pause_ms)
    );
    text.push_str("    proxies    follow each merge like a switchover\n");
}

fn put_mind(text: &mut String, plan: &FleetPlan) {
    let mut lines = plan.mind.clone();
    let leaving = plan.changes.iter().map(|change| match change {
        FleetPlanLine::ChangeInstances { leaving, .. } | FleetPlanLine::MergeGroup { instances: leaving, .. } => {
            leaving.len() as u64
        }
        _ => 0,
    });
    let leaving: u64 = leaving.sum();
    let adds_instances = |change: &FleetPlanLine| matches!(change, FleetPlanLine::ChangeInstances { joining, .. } if !joining.is_empty());
    if plan.changes.iter().any(adds_instances) {
        lines.push(
            "New instances sync from a replica if possible. Otherwise the primary forks, which takes memory."
                .to_owned(),
        );
    }
    if leaving > 0 {
        let instances = count_with_verb(leaving, "old instance", ["keeps its", "keep their"]);
        lines.push(format!("{instances} memory until stopped (cfgserver status unused)."));
    }
    if plan.changes.iter().any(|change| matches!(change, FleetPlanLine::SplitGroup { .. })) {
        lines.push(
            "Each half of a split group starts with all of the data: memory is freed as keys are deleted.".to_owned(),
        );
        lines.push(
            "Until all proxies are up to date, the old primary is out of service: a group of two has no healthy replica.".to_owned(),
        );
        lines.push("Once the halves accept writes, rolling back loses the writes of one of them.".to_owned());
    }
    if !lines.is_empty() {
        text.push_str("\nNotes\n");
    }
    for line in lines {
        _ = writeln!(text, "    {line}");
    }
}

fn shown(value: &ValueChange) -> String {
    match (value.from.as_str(), value.to.as_str()) {
        ("", "") => value.name.clone(),
        (from, to) if from == to && row(&value.name).is_some_and(|row| !row.is_secret) => {
            format!("{} {to} (same value)", value.name)
        }
        // Other equal values are a masked password: show only that it changes.
        (from, to) if from == to => format!("{} (not shown)", value.name),
        ("", to) => format!("{} {to} (new)", value.name),
        (from, "") => format!("{} {from} (removed)", value.name),
        (from, to) => format!("{} {from} -> {to}", value.name),
    }
}

fn put_examples(text: &mut String, lines: Vec<String>, detail: PlanDetail) {
    let most = match detail {
        PlanDetail::Short => EXAMPLES,
        PlanDetail::Full => usize::MAX,
    };
    for line in lines.iter().take(most) {
        _ = writeln!(text, "    {line}");
    }
    if lines.len() > most {
        _ = writeln!(text, "    and {} more (--full)", lines.len() - most);
    }
}

fn put_keys(text: &mut String, plan: &FleetPlan) {
    let moves = plan.changes.iter().filter_map(|change| match change {
        FleetPlanLine::ChangePool { pool, keys, .. } if !keys.is_empty() => Some((pool, keys)),
        _ => None,
    });
    let mut lines: Vec<String> = moves
        .map(|(pool, keys)| {
            format!("    keys       {keys} of {pool} are remapped to other servers, without their data\n")
        })
        .collect();
    let along = plan.changes.iter().filter_map(|change| match change {
        FleetPlanLine::SplitGroup { pool, keys, .. } => Some((pool, keys)),
        _ => None,
    });
    let along: BTreeSet<(&PoolName, &String)> = along.collect();
    let along = along.into_iter();
    lines.extend(
        along.map(|(pool, keys)| format!("    keys       {keys} of {pool} move to new groups, with their data\n")),
    );
    if lines.is_empty() {
        lines.push("    keys       none are remapped\n".to_owned());
    }
    text.push_str(&lines.concat());
}

fn put_observed(text: &mut String, plan: &FleetPlan, detail: PlanDetail) {
    if plan.observed.is_empty() {
        return;
    }
    text.push_str("\nIn observe mode, because a Sentinel was monitoring them: the nodes perform no failovers\n");
    let line = |group: &GroupName| {
        let hosts = plan.sentinels.get(group).into_iter().flatten();
        let hosts: Vec<String> = hosts.map(ToString::to_string).collect();
        match hosts.as_slice() {
            [] => group.to_string(),
            hosts => format!("{group}   Sentinel at {}", hosts.join(", ")),
        }
    };
    put_examples(text, plan.observed.iter().map(line).collect(), detail);
    text.push_str("  After stopping all Sentinels: cfgserver import --mode manage --apply\n");
}

/// Describes new groups whose applied mode differs from the plan that was shown, because Sentinels
/// were stopped or started in between.
pub fn show_mode_differences(shown: &FleetPlan, applied: &FleetPlan) -> String {
    let mut text = String::new();
    let only_in = |one: &FleetPlan, other: &FleetPlan| {
        let groups = one.observed.iter().filter(|group| !other.observed.contains(group));
        groups.cloned().collect::<BTreeSet<GroupName>>()
    };
    let managed = only_in(shown, applied);
    if let Some(first) = managed.first() {
        let more = unless_zero(managed.len() as u64 - 1, |more| format!(" and {more} more"));
        _ = writeln!(text, "Sentinels no longer monitor {first}{more}: the nodes have taken over.");
    }
    let observed = only_in(applied, shown);
    let mut watched = applied.sentinels.clone();
    watched.retain(|group, _| observed.contains(group));
    if !watched.is_empty() {
        _ = writeln!(text, "{}: observe mode, so the nodes perform no failovers.", describe_sentinels(&watched));
    }
    text
}

fn put_rest(text: &mut String, plan: &FleetPlan, files: &str, detail: PlanDetail) {
    put_observed(text, plan, detail);
    if !plan.kept.is_empty() {
        text.push_str("\nChanged since the last apply (not reverted)\n");
        let lines = plan.kept.iter().map(|kept| match kept.author.as_str() {
            "" => format!("{}   {}", kept.of, shown(&kept.value)),
            author => format!("{}   {}      {author}", kept.of, shown(&kept.value)),
        });
        put_examples(text, lines.collect(), detail);
        let is_secret = |kept: &KeptDrift| row(&kept.value.name).is_some_and(|row| row.is_secret);
        if !plan.kept.iter().all(is_secret) {
            _ = writeln!(text, "  To update the file: cfgserver export --update {files}");
        }
        if plan.kept.iter().any(is_secret) {
            text.push_str(
                "  Nodes never reveal passwords: update the password files manually, or remove them from the fleet file.\n",
            );
        }
        let discard = discard_options(&plan.holding);
        _ = writeln!(text, "  To revert them:     cfgserver apply {files} --overwrite{discard}");
    }
    if !plan.unfinished.is_empty() {
        text.push_str("\nApplied, but still in progress\n");
        let line = |waits: &cfgserver_maintenance::fleet::PendingInstanceChange| {
            let what = if waits.leaves { "has not left yet" } else { "has not finished its initial sync" };
            format!("{}   {} {what}", waits.group, waits.instance)
        };
        put_examples(text, plan.unfinished.iter().map(line).collect(), detail);
    }
    if !plan.unlisted.is_empty() {
        text.push_str("\nNo longer in the file (not removed)\n");
        put_examples(text, plan.unlisted.clone(), detail);
        _ = writeln!(text, "  To remove them: --prune {}", plan.unlisted.len());
    }
}

/// Formats a refusal, prefixed with its file and line.
pub fn show_refusal(refusal: &FleetRefusal, place: Option<&(String, usize)>, files: &str) -> String {
    let place = place.map(|(file, line)| format!("{file}:{line}: ")).unwrap_or_default();
    // Expand the option that the refusal suggests into a complete command.
    let typed = |line: &String| line.replacen(": --", &format!(": cfgserver apply {files} --"), 1);
    let mut lines = refusal.lines.iter().map(typed);
    let first = lines.next().unwrap_or_default();
    let rest: Vec<String> = lines.map(|line| format!("{line}\n")).collect();
    format!("cfgserver: {place}{first}\n{}", rest.concat())
}
