//! Formats the detailed status of one group.

use std::fmt::Write;

use cfgserver_api::status::{
    ConfirmedWrites, Finding, GroupHealth, GroupStatus, InstanceRow, InstanceState, IsolatedPrimary, Kind,
    OLD_DATA_HINT,
};
use cfgserver_model::text::{format_duration, shell, truncate};
use cfgserver_state::sentinel::MISSING_USERS;

use super::columns::{Column, ColumnAlign, head, lag, memory, table, without_leader};
use super::screen::Tone::{Bad, Good, Warning};
use super::show::{down_for, health_label};
use crate::fleet_file::PlanDetail;

/// A longer reason is shortened in the title, and given whole below it.
const TITLE_REASON_BYTES: usize = 160;

/// Formats a group's status. Only the full form has all `explained` lines from `CFG EXPLAIN`, and the hints.
pub fn show_group(status: &GroupStatus, explained: &[String], detail: PlanDetail) -> String {
    let servers: Vec<String> =
        status.servers.iter().map(|row| format!("{} of pool {}", row.server, row.pool)).collect();
    let details = [vec![format!("revision {}", status.source.revision)], servers].concat().join(", ");
    let verdict = GroupVerdict::of(status);
    let title = match &verdict {
        Some(verdict) => format!("{} {}: {}", status.name, verdict.word, verdict.short_reason()),
        None => format!("{} {}", status.name, Good.paint("OK")),
    };
    let mut text = head(&title, &details, status.source.time_ms);
    if !status.source.is_current() {
        _ = writeln!(text, "{}", without_leader(&status.source));
    }
    text.push('\n');
    text.push_str(&findings(status, verdict.as_ref(), detail));
    // The brief table leaves room for the reasons of instances.
    let has_reasons = status.instances.iter().any(|row| row.state != InstanceState::Up || !row.unfit.is_empty());
    let may_lack_memory =
        !status.refuses_writes.is_empty() || status.problems.iter().any(|problem| problem.kind == Kind::NearlyFull);
    let has_details = detail == PlanDetail::Full || verdict.is_none() || may_lack_memory || !has_reasons;
    text.push_str(&if has_details { instances(&status.instances) } else { instances_in_brief(status) });
    if detail != PlanDetail::Full {
        text.push_str(&failover_in_brief(status, explained));
        let more = shell::operand_with(&status.name, "--full");
        return format!("{}Votes, offsets and hints: cfgserver status {more}\n", with_one_hint(&text, status));
    }
    text.push_str("\nFailover\n");
    for line in explained {
        _ = writeln!(text, "  {line}");
    }
    let mut text = with_one_hint(&text, status);
    if let Some(confirmed) = &status.confirmed_writes {
        text.push_str(&confirmed_writes(confirmed));
    } else if status.instances.len() > 1 {
        text.push_str("\nIf a network partition isolates the primary\n");
        text.push_str(&cut_off(status));
    }
    text
}

/// What is wrong with a group: a word for the title, and the reason. The exit code follows from it too.
pub(super) struct GroupVerdict {
    word: String,
    why: String,
}

impl GroupVerdict {
    /// Returns `None` for a healthy group.
    pub(super) fn of(status: &GroupStatus) -> Option<Self> {
        let condition = &status.condition;
        let degraded = status.confirmed_writes.as_ref().map_or("", |confirmed| &confirmed.degraded);
        let is_refusal_worse = condition.health == GroupHealth::OneCopy && !status.refuses_writes.is_empty();
        let (word, why) = if status.instances.iter().any(|row| row.is_out_of_service) {
            (Bad.paint("UNAVAILABLE"), condition.reason.clone())
        } else if let Some(paused) = status.problems.iter().find(|problem| problem.kind == Kind::PrimaryPaused) {
            (Bad.paint("PAUSED"), paused.brief.clone())
        } else if condition.health != GroupHealth::Ok && !is_refusal_worse {
            let since = condition.downtime().map(|downtime| format!(" for {downtime}"));
            let (tone, label) = health_label(condition.health);
            let word = tone.paint(&label.to_uppercase()) + &since.unwrap_or_default();
            (word, condition.reason.clone())
        } else if !status.refuses_writes.is_empty() {
            (Bad.paint("REFUSES WRITES"), status.refuses_writes.join("; "))
        } else if !status.cannot_fail_over.is_empty() {
            (Bad.paint("CANNOT FAIL OVER"), status.cannot_fail_over.clone())
        } else if !degraded.is_empty() {
            (Warning.paint("DEGRADED"), degraded.to_owned())
        } else if !status.source.is_current() {
            (Bad.paint("UNKNOWN"), "no failover is possible without a leader".to_owned())
        } else {
            (Warning.paint("DEGRADED"), status.problems.first()?.brief.clone())
        };
        Some(Self { word, why })
    }

    /// Returns the reason, or its first clause if it is long.
    fn short_reason(&self) -> &str {
        match self.why.split_once("; ") {
            Some((first, _)) if self.why.len() > TITLE_REASON_BYTES => first,
            _ => &self.why,
        }
    }
}

/// Lists the problems and warnings that the title does not have already.
fn findings(status: &GroupStatus, verdict: Option<&GroupVerdict>, detail: PlanDetail) -> String {
    let mut lines = Vec::new();
    let mark = Bad.paint("!");
    let in_title = |text: &str| verdict.is_some_and(|verdict| text.ends_with(verdict.short_reason()));
    let problems: Vec<_> = status.problems.iter().filter(|problem| !in_title(&problem.text)).collect();
    for (place, problem) in problems.iter().enumerate() {
        match problems[..place].iter().find(|earlier| earlier.text == problem.text) {
            Some(earlier) => lines.push(format!("{mark}  {}  the same as {}\n", problem.what, earlier.what)),
            None => lines.push(format!("{mark}  {}  {}\n", problem.what, problem.text)),
        }
    }
    if status.problems.is_empty() {
        let whole = verdict.filter(|verdict| !in_title(&verdict.why));
        lines.extend(whole.map(|verdict| format!("{mark}  {}\n", verdict.why)));
        let refusals = status.refuses_writes.iter().filter(|_| status.condition.health != GroupHealth::Ok);
        lines.extend(refusals.map(|reason| format!("{mark}  refuses writes: {reason}\n")));
    }
    for warning in &status.warnings {
        let repeats = |problem: &Finding| {
            problem.text.contains(warning) || problem.kind == Kind::MissingUsers && warning.starts_with(MISSING_USERS)
        };
        if !status.problems.iter().any(repeats) {
            let mark = if verdict.is_some() { &mark } else { " " };
            lines.push(format!("{mark}  {warning}\n"));
        }
    }
    if status.condition.health == GroupHealth::Ok && !status.held_back.is_empty() {
        lines.push(format!("   no automatic failover now: {}\n", status.held_back));
    }
    if detail == PlanDetail::Full || verdict.is_none() {
        lines.extend(status.notes.iter().map(|note| format!("   {note}\n")));
    }
    if !lines.is_empty() {
        lines.push("\n".to_owned());
    }
    lines.concat()
}

/// Gives the advice that several reasons repeat only once, and only if the group needs a primary.
fn with_one_hint(text: &str, status: &GroupStatus) -> String {
    let short = text.replace(OLD_DATA_HINT, "");
    let has_primary = matches!(status.condition.health, GroupHealth::Ok | GroupHealth::OneCopy);
    if has_primary || short.len() == text.len() || short.contains("--allow-old-data") {
        return short;
    }
    let arguments = shell::operand_with(&status.name, "--allow-old-data");
    format!("{short}  To promote a replica with old data anyway: cfgserver failover {arguments}\n")
}

fn instances(rows: &[InstanceRow]) -> String {
    let if_up = |row: &InstanceRow, text: String| match row.state {
        InstanceState::Up => text,
        _ => String::new(),
    };
    let columns: &[Column<'_, InstanceRow>] = &[
        ("INSTANCE", ColumnAlign::Left, &|row| row.address.clone()),
        ("HOST NAME", ColumnAlign::Left, &|row| row.host_name.clone()),
        ("ZONE", ColumnAlign::Left, &|row| row.zone.clone()),
        ("ROLE", ColumnAlign::Left, &|row| role(row).to_owned()),
        ("LAG", ColumnAlign::Right, &|row| lag(row.behind_bytes, row.behind_ms)),
        ("KEYS", ColumnAlign::Right, &|row| if_up(row, row.keys.map_or_else(String::new, |keys| keys.to_string()))),
        ("MEMORY", ColumnAlign::Left, &|row| if_up(row, memory(&row.memory))),
        ("VERSION", ColumnAlign::Left, &|row| row.version.clone()),
        ("STATE", ColumnAlign::Left, &state),
    ];
    table(columns, rows, PlanDetail::Full, rows.len(), "", 0)
}

/// Lists the instances with few columns, so that the table is not split on a terminal.
fn instances_in_brief(status: &GroupStatus) -> String {
    const ERROR_BYTES_MAX: usize = 60;
    let short_state = |row: &InstanceRow| {
        let mut row = row.clone();
        if row.last_error.len() > ERROR_BYTES_MAX {
            row.last_error = format!("{}...", truncate(&row.last_error, ERROR_BYTES_MAX));
        }
        state(&row)
    };
    let columns: &[Column<'_, InstanceRow>] = &[
        ("INSTANCE", ColumnAlign::Left, &|row| row.address.clone()),
        ("HOST NAME", ColumnAlign::Left, &|row| row.host_name.clone()),
        ("ROLE", ColumnAlign::Left, &|row| role(row).to_owned()),
        ("LAG", ColumnAlign::Right, &|row| lag(row.behind_bytes, row.behind_ms)),
        ("STATE", ColumnAlign::Left, &short_state),
    ];
    table(columns, &status.instances, PlanDetail::Full, status.instances.len(), "", 0)
}

/// Returns the lines that say what happens next, if the group needs a primary, and the protection in force.
fn failover_in_brief(status: &GroupStatus, explained: &[String]) -> String {
    let mut text = "\n".to_owned();
    if status.condition.health == GroupHealth::NoPrimary {
        let is_outlook = |line: &&String| line.starts_with("next attempt:") || line.starts_with("decision");
        for line in explained.iter().filter(is_outlook) {
            _ = writeln!(text, "{line}");
        }
    }
    if let Some(confirmed) = &status.confirmed_writes
        && confirmed.degraded.is_empty()
    {
        _ = writeln!(
            text,
            "confirming-replicas {} is in force, and a failover would wait for no instance.",
            confirmed.asked
        );
    }
    text
}

pub(super) fn role(row: &InstanceRow) -> &'static str {
    match (row.is_primary, row.is_bridge) {
        (true, _) => "primary",
        (false, true) => "bridge",
        (false, false) => "replica",
    }
}

pub(super) fn state(row: &InstanceRow) -> String {
    let answers = match row.state {
        InstanceState::Up if row.is_out_of_service => Bad.paint("not serving"),
        InstanceState::Up => Good.paint("up"),
        InstanceState::Down => down_for(row.downtime().unwrap_or_default()),
        InstanceState::Refuses => "rejects the node's credentials, or has too many clients".to_owned(),
        InstanceState::Unknown => "not seen yet".to_owned(),
    };
    let successor = match (row.is_primary, row.state, row.unfit.as_str()) {
        (false, InstanceState::Up, "") if row.is_stalled => ", receives no writes".to_owned(),
        (false, InstanceState::Up, "") => ", could take over".to_owned(),
        (false, InstanceState::Up, unfit) => format!(", cannot take over: {unfit}"),
        _ => String::new(),
    };
    let error = match row.last_error.as_str() {
        "" => String::new(),
        error => format!("; last error: {error}"),
    };
    format!("{answers}{successor}{error}")
}

fn confirmed_writes(confirmed: &ConfirmedWrites) -> String {
    let ConfirmedWrites { asked, in_force, degraded, .. } = confirmed;
    let state = match degraded.as_str() {
        "" => format!("  confirming-replicas {asked} is in force, and a failover would wait for no instance.\n"),
        why => format!("{} {why}.\n", Bad.paint("!")),
    };
    let isolated = match in_force {
        0 => "An isolated primary is not replaced",
        _ => "An isolated primary refuses writes before its successor accepts any",
    };
    format!(
        "\nConfirmed writes\n{state}  A write that WAIT {asked} has confirmed survives a crash or a partition. {isolated}.\n  \
         Several failures at once can still lose one: see \"Confirmed writes\" in the manual.\n"
    )
}

fn cut_off(status: &GroupStatus) -> String {
    let next = match status.held_back.as_str() {
        "" => format!("The group gets a new primary after about {}.", format_duration(status.down_after_ms)),
        why => format!("The nodes would not fail over: {why}."),
    };
    match status.isolated_primary {
        IsolatedPrimary::TakesWrites if !status.never_pauses && status.held_back.is_empty() => format!(
            "  A node or `cfgserver run` on its side pauses its writes. Those of the seconds before are lost, and without either, all \
             are. {next}\n  To keep every write that WAIT 1 has confirmed:\n\n      cfgserver group set {} confirming-replicas=1\n\n  \
             The trade-off: a failover takes up to 5 s longer, and waits for replicas that are missing.\n",
            shell::operand(&status.name)
        ),
        IsolatedPrimary::TakesWrites => format!(
            "  Nothing stops its writes. Clients that still reach the old primary keep writing to it, and lose all \
             of these writes when a replica is promoted. {next}\n  To stop it first, and to keep every write that WAIT 1 has confirmed:\n\n      \
             cfgserver group set {} confirming-replicas=1\n\n  \
             The trade-off: a failover takes up to 5 s longer, and waits for replicas that are missing.\n",
            shell::operand(&status.name)
        ),
        IsolatedPrimary::RefusesWrites => format!(
            "  min-replicas-to-write is set: the old primary refuses writes after min-replicas-max-lag seconds, unless enough \
             replicas are isolated with it. What it accepts is lost, even if WAIT has confirmed it. {next}\n"
        ),
        IsolatedPrimary::Unknown => {
            "  No INFO from the primary is available, so min-replicas-to-write is unknown.\n".to_owned()
        }
    }
}
