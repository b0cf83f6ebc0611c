//! `cfgserver joined`: shows the replication status of joined (active-active) pools, and runs
//! operations on them.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::Duration;

use anyhow::{Context as _, bail};
use cfgserver_client::ask::{EXIT_FAILED, EXIT_OK, EXIT_PENDING};
use cfgserver_client::login::ClusterClient;
use cfgserver_client::operator::Operator;
use cfgserver_client::terminal::{say_document, say_sanitized};
use cfgserver_io::clock::Clock;
use cfgserver_model::text::{count, data_size, format_duration};
use cfgserver_model::{DurationMs, Instant, Timestamp};
use cfgserver_protocol::{JoinedRow, JoinedStatus};
use cfgserver_state::keepers::{StreamCheckReport, add_counts};
use clap::Args;

use super::parse_duration_arg;
use super::run::{CommandRefused, POLL_INTERVAL, is_confirmed, report_refusal, run_command, send_change};
use crate::fleet_file::PlanDetail;
use crate::status::{Column, ColumnAlign, table};

/// How long a command waits while the relays are stopped or make no progress.
const STALL_TIMEOUT_MS: DurationMs = 20_000;
/// Time to allow for a fresh report from the keepers, which report once a second.
const KEEPER_REPORT_DELAY: Duration = Duration::from_millis(2_500);

pub const JOINED_HELP: &str = "\
Joined (active-active) pools hold the same data in two regions and accept writes in both. They are defined in the fleet file. Do not use
them for locks, queues or unique IDs. See docs/multi-region/active-active.md.

  cfgserver joined                          # show the replication lag of all joined pools
  cfgserver joined carts                    # also show recent conflicts and unsettled keys
  cfgserver joined carts --flush            # delete all keys in both regions
  cfgserver joined carts-bj --dry-run       # before joining a pool: count unsupported commands
  cfgserver joined carts --compare          # compare all keys now
  cfgserver region switch nj --pool carts   # make nj the authoritative region

Exit codes: 0 both regions are in sync (or --big has copied its keys), 2 operations pending, 1 refused or failed, 64 invalid command line.";

#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("order").args(["check", "compare", "big", "fill", "flush"]).requires("name"))]
pub struct JoinedOptions {
    /// Name of the [joined] section or, with --dry-run, of a pool [default: all]
    #[arg(value_name = "NAME")]
    name: Option<String>,
    /// Sample writes for a minute, and count those that joined pools do not support
    #[arg(long = "dry-run", alias = "check")]
    check: bool,
    /// With --dry-run: how long to sample, such as 10s or 5m
    #[arg(long = "for", value_name = "TIME", value_parser = parse_duration_arg, requires = "check")]
    for_ms: Option<DurationMs>,
    /// Compare all keys now, and copy those that differ
    #[arg(long)]
    compare: bool,
    /// Copy big unsettled keys; each blocks both primaries while it is copied
    #[arg(long)]
    big: bool,
    /// Replace this pool's keys on servers where neither region is known to have all the data
    #[arg(long, value_name = "POOL")]
    fill: Option<String>,
    /// Delete all keys in both regions
    #[arg(long)]
    flush: bool,
    /// Skip the confirmation prompt of --big, --fill and --flush
    #[arg(short, long)]
    yes: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// Runs `cfgserver joined`; returns the exit code.
pub fn joined(options: &JoinedOptions, operator: &Operator, nodes: &ClusterClient) -> anyhow::Result<u8> {
    run_command(nodes, async {
        let name = options.name.as_deref();
        if let Some(name) = name.filter(|_| options.check) {
            return check(options, name, operator, nodes).await;
        }
        let mut status = ask(nodes, name).await?;
        let (mut has_new_defects, mut is_copied) = (false, false);
        if let (Some(name), Some(before)) = (name, status.joined.first().cloned()) {
            if options.flush {
                return flush(options, &before, operator, nodes).await;
            }
            let order = async |words: &[&str]| {
                let status: JoinedStatus =
                    send_change(operator, nodes, &[&["CFG", "JOINED", name], words].concat()).await?;
                anyhow::Ok(status.joined.first().map_or(0, |row| row.compare_order))
            };
            if options.compare {
                let number = order(&["COMPARE"]).await?;
                let is_compared = |row: &JoinedRow| row.compare_order == 0 || row.report.compared_order >= number;
                status = wait(nodes, name, |row| is_compared(row) && row.stopped() == 0).await?;
                has_new_defects =
                    status.joined.iter().any(|row| row.report.defects > before.report.defects || !is_compared(row));
            } else if options.big && before.report.held > 0 {
                say_sanitized(&if options.json { String::new() } else { details(&before) });
                if !is_confirmed(options.yes, "--big", "Copy them?")? {
                    return Ok(EXIT_FAILED);
                }
                order(&["BIG"]).await?;
                (status, is_copied) = wait_for_big_keys(nodes, name).await?;
            } else if let Some(pool) = &options.fill {
                if before.report.undecided.is_empty() {
                    return Ok(report_refusal(nodes, &format!("no server of {name} is waiting for a decision")));
                }
                let question =
                    format!("Replace the keys of {pool} on {}?", count(before.report.undecided.len() as u64, "server"));
                if !is_confirmed(options.yes, "--fill", &question)? {
                    return Ok(EXIT_FAILED);
                }
                order(&["FILL", pool]).await?;
                let (clock, mut unsettled) = (Clock::start(), PendingKeysTracker::default());
                status = wait(nodes, name, |row| is_fill_over(row, &mut unsettled, clock.now())).await?;
            }
        }
        let now = Clock::start().wall();
        say_document(options.json, &status.joined, || {
            nodes.with_node_options(&show(&status.joined, name.is_some(), now))
        })?;
        Ok(if is_copied || status.joined.iter().all(JoinedRow::is_in_sync) && !has_new_defects {
            EXIT_OK
        } else {
            EXIT_PENDING
        })
    })
}

/// Empties both pools, and waits until each relay has done so.
async fn flush(
    options: &JoinedOptions,
    row: &JoinedRow,
    operator: &Operator,
    nodes: &ClusterClient,
) -> anyhow::Result<u8> {
    let (name, [one, other]) = (row.name.as_str(), &row.pools);
    if row.stopped() > row.report.undecided.len() as u64 {
        let why = format!("{name} cannot be flushed while replication is stopped: {}", row.why_stopped());
        return Ok(report_refusal(nodes, &why));
    }
    if !is_confirmed(options.yes, "--flush", &format!("Delete all keys of {one} and {other}?"))? {
        return Ok(EXIT_FAILED);
    }
    let begun: JoinedStatus = send_change(operator, nodes, &["CFG", "JOINED", name, "FLUSH"]).await?;
    let order = begun.joined.first().context("the pools are no longer joined")?.flush_order;
    let is_flushed = |row: &JoinedRow| is_filled(row) && row.report.epoch >= order;
    let is_given_up = |row: &JoinedRow| row.flush_order == 0 && row.report.epoch < order;
    let status = wait(nodes, name, |row| is_flushed(row) || is_given_up(row)).await?;
    let is_done = status.joined.iter().all(is_flushed);
    say_document(options.json, &status.joined, || match is_done {
        true => format!("Flushed {one} and {other}.\n"),
        false => format!(
            "Not all servers of {name} were flushed. Each needs a running relay, and \
             FLUSHDB must be allowed on both primaries.\n"
        ),
    })?;
    Ok(if is_done { EXIT_OK } else { EXIT_PENDING })
}

async fn ask(nodes: &ClusterClient, name: Option<&str>) -> anyhow::Result<JoinedStatus> {
    let words = Vec::from_iter(["CFG", "JOINED"].into_iter().chain(name));
    Ok(nodes.query_document(&words).await?.map_err(CommandRefused)?)
}

fn is_filled(row: &JoinedRow) -> bool {
    row.report.running >= row.pairs && row.report.filling == 0
}

/// Detects that a count of pending keys has stopped falling. Holds the lowest count so far and when
/// it was first reported.
#[derive(Default)]
struct PendingKeysTracker(Option<(u64, Instant)>);

impl PendingKeysTracker {
    /// Records the current key count. Returns whether it has not fallen for longer than the stall
    /// timeout.
    fn has_stalled(&mut self, keys: u64, now: Instant) -> bool {
        let lowest = self.0.filter(|(lowest, _)| *lowest <= keys);
        let (_, since) = *self.0.insert(lowest.unwrap_or((keys, now)));
        now.since(since) > STALL_TIMEOUT_MS
    }
}

/// Whether `--fill` has nothing left to wait for. The last copies of an initial sync are confirmed after its end. Held keys
/// need an operator, and clients that write in both regions can keep other keys unsettled indefinitely.
fn is_fill_over(row: &JoinedRow, unsettled: &mut PendingKeysTracker, now: Instant) -> bool {
    let pending = row.report.unsettled.saturating_sub(row.report.held) + row.report.turned;
    is_filled(row) && (pending == 0 || unsettled.has_stalled(pending, now))
}

/// Waits as long as the number of held big keys keeps falling. Returns the status and whether all
/// were copied. Other keys are ignored, because they may never settle while clients write.
async fn wait_for_big_keys(nodes: &ClusterClient, name: &str) -> anyhow::Result<(JoinedStatus, bool)> {
    let clock = Clock::start();
    let (mut held, mut held_at, mut is_copied) = (PendingKeysTracker::default(), clock.now(), false);
    let is_over = |row: &JoinedRow| {
        let (now, report) = (clock.now(), &row.report);
        if report.held > 0 || !row.is_running() {
            held_at = now;
        }
        // Do not trust a single count of zero: a new relay's first report does not include its big keys yet.
        is_copied = row.is_in_sync() || Duration::from_millis(now.since(held_at)) > KEEPER_REPORT_DELAY;
        is_copied || held.has_stalled(report.held, now)
    };
    let status = wait(nodes, name, is_over).await?;
    Ok((status, is_copied))
}

/// Polls the status until `is_over` holds, or the relays have been stopped for longer than the
/// stall timeout.
async fn wait(
    nodes: &ClusterClient,
    name: &str,
    mut is_over: impl FnMut(&JoinedRow) -> bool,
) -> anyhow::Result<JoinedStatus> {
    let clock = Clock::start();
    let mut ran_at = clock.now();
    loop {
        let is_late = clock.now().since(ran_at) > STALL_TIMEOUT_MS;
        match ask(nodes, Some(name)).await {
            Ok(status) if is_late || status.joined.iter().all(&mut is_over) => return Ok(status),
            Ok(status) if status.joined.iter().all(JoinedRow::is_running) => ran_at = clock.now(),
            Err(error) if is_late => bail!("{error:#}"),
            // Keep polling after an error, because the nodes may be electing a new leader.
            Ok(_) | Err(_) => {}
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Waits for the initial sync of pools that `apply` has joined. Returns the exit code.
pub(crate) async fn wait_until_joined(nodes: &ClusterClient, name: &str, json: bool) -> anyhow::Result<u8> {
    let status = wait(nodes, name, is_filled).await?;
    if !json {
        say_sanitized(&nodes.with_node_options(&show(&status.joined, false, Clock::start().wall())));
    }
    Ok(if status.joined.iter().all(is_filled) { EXIT_OK } else { EXIT_PENDING })
}

/// Renders the status table of joined pools. Empty if there are none.
pub(crate) fn joined_table(rows: &[JoinedRow], now: Timestamp) -> String {
    let behind = |row: &JoinedRow| match &row.report {
        _ if row.stopped() > 0 => format!("{} of {} stopped", row.stopped(), row.pairs),
        report if report.starting > 0 => "starting".to_owned(),
        report if report.filling > 0 => format!("initial sync{}", report.sync.describe()),
        report if report.behind_bytes > 0 => {
            format!("{}, {}", format_duration(report.behind_ms), data_size(report.behind_bytes))
        }
        report => format_duration(report.behind_ms),
    };
    let decides = |row: &JoinedRow| format!("{}{}", row.regions[0], if row.report.turned > 0 { " (soon)" } else { "" });
    let compared = |row: &JoinedRow| match (row.report.compared_at, row.report.defects) {
        (None, 0) => "not yet".to_owned(),
        (Some(at), 0) => {
            let result = match (row.report.unsettled, row.report.skipped) {
                (0, 0) => "all keys equal".to_owned(),
                (0, skipped) => format!("{} skipped, the rest equal", count(skipped, "key")),
                _ => "some keys unsettled".to_owned(),
            };
            format!("{result}, {} ago", format_duration(now.0.saturating_sub(at.0)))
        }
        (_, defects) => format!("{} differed", count(defects, "key")),
    };
    let columns: [Column<'_, JoinedRow>; 7] = [
        ("JOINED", ColumnAlign::Left, &|row| row.name.clone()),
        ("AUTHORITATIVE", ColumnAlign::Left, &decides),
        ("OTHER", ColumnAlign::Left, &|row| row.regions[1].clone()),
        ("LAG", ColumnAlign::Left, &behind),
        ("CONFLICTS TODAY", ColumnAlign::Right, &|row| row.report.conflicts_today.to_string()),
        ("UNSETTLED", ColumnAlign::Right, &|row| row.report.unsettled.to_string()),
        ("COMPARED", ColumnAlign::Left, &compared),
    ];
    table(&columns, rows, PlanDetail::Full, rows.len(), "", 0)
}

fn show(rows: &[JoinedRow], has_details: bool, now: Timestamp) -> String {
    if rows.is_empty() {
        return "No pools are joined. To join two pools, add to the fleet file: [joined.NAME] with pools = [\"ONE\", \"OTHER\"].\n"
            .to_owned();
    }
    let mut text = joined_table(rows, now);
    for row in rows {
        let (name, undecided) = (&row.name, &row.report.undecided);
        if row.stopped() > undecided.len() as u64 || !row.report.faults.is_empty() {
            _ = writeln!(text, "! {name}: {}", row.why_stopped());
        }
        if let Some(decision) = row.pending_decision() {
            _ = writeln!(text, "! {name}: {decision}");
        }
        if has_details {
            text.push_str(&details(row));
        }
    }
    text
}

fn details(row: &JoinedRow) -> String {
    let (report, mut text) = (&row.report, String::new());
    if let Some(why) = &report.no_copies {
        _ = writeln!(text, "\nUnsettled: {why}");
    }
    for (title, examples) in
        [("Differed", &report.differing), ("Unsettled", &report.held_keys), ("Recent conflicts", &report.recent)]
    {
        if !examples.is_empty() {
            _ = writeln!(text, "\n{title}");
        }
        for example in examples {
            _ = writeln!(text, "{}  {}  {}", example.server, example.key, example.text);
        }
    }
    for (title, counts) in [("Conflicts by command", &report.conflicts), ("Unsupported", &report.unfit)] {
        let counts = Vec::from_iter(counts.iter().map(|(name, number)| format!("{name} {number}")));
        if !counts.is_empty() {
            _ = writeln!(text, "\n{title}: {}", counts.join(", "));
        }
    }
    let lost: u64 = report.lost.iter().map(|lost| lost.writes).sum();
    if lost > 0 {
        _ = writeln!(text, "\n{} lost in conflicts against the other region: cfgserver lost", count(lost, "write"));
    }
    text
}

async fn check(options: &JoinedOptions, name: &str, operator: &Operator, nodes: &ClusterClient) -> anyhow::Result<u8> {
    let ms = options.for_ms.unwrap_or(60_000);
    let time = format!("{}s", ms.div_ceil(1_000));
    let begun: JoinedStatus = send_change(operator, nodes, &["CFG", "JOINED", name, "CHECK", &time]).await?;
    if !options.json {
        let groups = begun.check.map_or(0, |check| check.groups.len() as u64);
        say_sanitized(&format!("Sampling the writes of {} for {}.\n", count(groups, "group"), format_duration(ms)));
    }
    tokio::time::sleep(Duration::from_millis(ms) + KEEPER_REPORT_DELAY).await;
    let check = ask(nodes, None).await?.check.context("the result of the check is no longer available")?;
    say_document(options.json, &check, || show_check(&check))?;
    let fits = check.groups.values().all(|group| group.is_read && group.unfit.is_empty());
    Ok(if fits { EXIT_OK } else { EXIT_PENDING })
}

fn show_check(check: &StreamCheckReport) -> String {
    let (mut unfit, groups) = (BTreeMap::new(), || check.groups.values());
    groups().for_each(|group| add_counts(&mut unfit, &group.unfit));
    let (writes, others) = (groups().map(|group| group.writes).sum(), unfit.values().sum::<u64>());
    let mut text = format!("{} sampled, {others} unsupported.\n", count(writes, "write"));
    for (what, number) in unfit {
        _ = writeln!(text, "! {number:>9}  {what}");
    }
    let mut unread = check.groups.iter().filter(|(_, group)| !group.is_read);
    if let Some((first, _)) = unread.next() {
        let groups = count(1 + unread.count() as u64, "group");
        _ = writeln!(text, "! {groups} not sampled, such as {first}: a keeper must run in the primary's region.");
    }
    text + "Not detectable on Redis: locks with a TTL (SET NX PX), and SPOP. Both are unsupported.\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether `--fill` stops waiting after each report: its time, running initial syncs, unsettled keys and held keys.
    fn is_over_after<const N: usize>(reports: [(DurationMs, u64, u64, u64); N]) -> [bool; N] {
        let mut backlog = PendingKeysTracker::default();
        reports.map(|(at, filling, unsettled, held)| {
            let mut row = JoinedRow::default();
            (row.pairs, row.report.running) = (1, 1);
            (row.report.filling, row.report.unsettled, row.report.held) = (filling, unsettled, held);
            is_fill_over(&row, &mut backlog, Instant(at))
        })
    }

    #[test]
    fn a_fill_waits_for_its_last_key_however_long_the_initial_sync_took() {
        let reports = [(0, 1, 0, 0), (90_000, 1, 1, 0), (91_000, 0, 1, 0), (92_000, 0, 0, 0)];
        assert_eq!(is_over_after(reports), [false, false, false, true]);
    }

    #[test]
    fn a_fill_does_not_wait_for_held_keys() {
        assert_eq!(is_over_after([(0, 0, 3, 2), (1_000, 0, 2, 2)]), [false, true]);
    }

    #[test]
    fn a_fill_waits_only_while_unsettled_keys_become_fewer() {
        let reports = [(0, 0, 9, 0), (15_000, 0, 5, 0), (30_000, 0, 7, 0), (36_000, 0, 5, 0)];
        assert_eq!(is_over_after(reports), [false, false, false, true]);
    }
}
