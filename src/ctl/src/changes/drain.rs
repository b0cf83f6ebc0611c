//! `cfgserver drain` and `cfgserver undrain`: shows the impact of a drain, starts it, and waits
//! until the hosts can be rebooted or are back in service.

use cfgserver_client::ask::{EXIT_FAILED, EXIT_OK, EXIT_PENDING};
use cfgserver_client::login::ClusterClient;
use cfgserver_client::operator::Operator;
use cfgserver_client::terminal::{say, unless_zero};
use cfgserver_io::clock::Clock;
use cfgserver_io::complain;
use cfgserver_maintenance::planned_work::{DrainPhase, DrainPlan, DrainRow, FailbackRow, STUCK_AFTER_MS};
use cfgserver_model::text::{count, count_with_verb, format_duration, shell, until};
use cfgserver_model::{DurationMs, Timestamp};

use super::host_names::addresses_of;
use super::progress_bar::{Progress, ProgressUnit, WorkBar};
use super::run::{
    POLL_INTERVAL, acknowledge, is_confirmed, remaining_work, remaining_work_with_retry, report_refusal, run_command,
    send_change, send_command,
};
use super::{DrainOptions, DrainedHosts, UndrainOptions};

/// With `--partly`, how long the command waits for a blocked drain before it exits.
const PARTIAL_DRAIN_TIMEOUT_MS: DurationMs = 5_000;
/// How long `undrain --wait` waits for an instance that makes no progress. Long, because it may be
/// loading a large snapshot.
const UNDRAIN_TIMEOUT_MS: DurationMs = 15 * 60_000;
/// Placeholder drain duration for `--dry-run` without `--for`. It has no bearing on whether the hosts
/// can be rebooted.
const CHECK_DURATION_MS: DurationMs = 3_600_000;

/// Runs `cfgserver drain`; returns the exit code.
pub fn drain(
    of: &DrainedHosts,
    options: &DrainOptions,
    operator: &Operator,
    nodes: &ClusterClient,
) -> anyhow::Result<u8> {
    run_command(nodes, async {
        let seconds = of.for_ms.unwrap_or(CHECK_DURATION_MS).div_ceil(1_000).to_string();
        let mut hosts = Vec::new();
        for host in &of.hosts {
            hosts.extend(addresses_of(nodes, host).await?);
        }
        let mut words = vec!["CFG", "DRAIN"];
        words.extend(hosts.iter().map(String::as_str));
        words.extend(["FOR", &seconds, "REASON", &operator.reason]);
        let flags = [
            (options.until_undrain, "UNTIL-UNDRAIN"),
            (options.partly, "PARTLY"),
            (options.full_copies, "FULL-COPIES"),
            (options.allow_write_loss, "ALLOW-WRITE-LOSS"),
        ];
        words.extend(flags.into_iter().filter(|(is_set, _)| *is_set).map(|(_, word)| word));
        words.extend(options.ignore_proxy.iter().flat_map(|proxy| ["IGNORE-PROXY", proxy]));
        let mut plan: DrainPlan = send_change(operator, nodes, &[&words[..], &["CHECK"]].concat()).await?;
        if !options.check {
            plan.refuse_if_on_hold();
        }
        if options.json {
            say(&format!("{}\n", serde_json::to_string(&plan)?));
        }
        if !plan.refused.is_empty() {
            return Ok(report_refusal(nodes, &plan.refusal().join("\n")));
        }
        if !options.json {
            nodes.print(&format!("{}\n", plan.summary().join("\n")));
        }
        if options.check {
            return Ok(EXIT_OK);
        }
        if !is_confirmed(options.yes, "drain", "Start the drain?")? {
            return Ok(EXIT_FAILED);
        }
        send_change::<DrainPlan>(operator, nodes, &words).await?;
        wait_until_ready(&of.hosts, options, nodes, &plan).await
    })
}

/// Returns the status of the active drains of these hosts.
async fn rows(nodes: &ClusterClient, hosts: &[String]) -> anyhow::Result<Vec<DrainRow>> {
    let rows = remaining_work_with_retry(nodes).await?.drains.into_iter();
    Ok(rows.filter(|row| hosts.contains(&row.host)).collect())
}

async fn wait_until_ready(
    given: &[String],
    options: &DrainOptions,
    nodes: &ClusterClient,
    plan: &DrainPlan,
) -> anyhow::Result<u8> {
    let clock = Clock::start();
    let (mut shown, mut bar) = (None, WorkBar::default());
    let mut pause_ms = 0;
    loop {
        let rows = rows(nodes, &plan.hosts).await?;
        if rows.len() < plan.hosts.len() {
            drop(bar);
            complain!("cfgserver: another operator has ended the drain: the host must not be rebooted");
            return Ok(EXIT_FAILED);
        }
        pause_ms = rows.iter().map(|row| row.longest_pause_ms).fold(pause_ms, DurationMs::max);
        let left: u64 = rows.iter().map(|row| row.left).sum();
        let time = time(clock.wall());
        let moved = moved_primaries(plan.moves.saturating_sub(left), plan.moves);
        if left > 0 && left < plan.moves && shown != Some(left) {
            bar.around(|| say(&format!("{time}  {moved}\n")));
            shown = Some(left);
        }
        bar.show((left > 0).then(|| Progress {
            unit: ProgressUnit::Primaries,
            done: plan.moves.saturating_sub(left),
            total: plan.moves,
        }));
        let hosts = plan.hosts.join(", ");
        if rows.iter().all(|row| row.phase == DrainPhase::Ready) {
            if plan.moves > 0 {
                let pause = unless_zero(pause_ms, |ms| format!(", longest pause {}", format_duration(ms)));
                let follow =
                    |some| format!(", {}", count_with_verb(some, "proxy", ["is up to date", "are up to date"]));
                let proxies = unless_zero(plan.proxies, follow);
                say(&format!("{time}  {moved}{pause}{proxies}\n"));
            }
            let end = rows.first().map(|row| until(row.until_ms, clock.wall())).unwrap_or_default();
            nodes.print(&format!("{time}  {hosts} can be rebooted, {end}.{}\n", how_it_ends(plan, &rows)));
            return Ok(EXIT_OK);
        }
        let patience_ms = if options.partly { PARTIAL_DRAIN_TIMEOUT_MS } else { STUCK_AFTER_MS };
        let held: Vec<&DrainRow> = rows.iter().filter(|row| row.waits_ms >= patience_ms).collect();
        if !held.is_empty() {
            drop(bar);
            for why in held.iter().flat_map(|row| &row.waits) {
                nodes.print_error(&format!("cfgserver: blocked: {why}"));
            }
            nodes.print_error(&format!(
                "{hosts} must not be rebooted yet. The drain continues in the background: cfgserver maintenance --watch"
            ));
            if held.iter().any(|row| row.waits_for_proxy()) {
                complain!("To continue without waiting for a proxy, repeat the command with --ignore-proxy ADDRESS");
            }
            for host in given {
                nodes.print_error(&format!("To end the drain: cfgserver undrain {}", shell::operand(host)));
            }
            return Ok(EXIT_PENDING);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Says what ends the drain of each host.
fn how_it_ends(plan: &DrainPlan, rows: &[DrainRow]) -> String {
    let needs_undrain = |row: &&DrainRow| row.until_undrain || plan.hosts_without_instances.contains(&row.host);
    let (by_operator, automatic): (Vec<&DrainRow>, Vec<&DrainRow>) = rows.iter().partition(needs_undrain);
    let mut text = String::new();
    if !automatic.is_empty() {
        text.push_str(" The drain ends when its instances are back in sync.");
        text.push_str("\nIf Redis may restart before the reboot, as in a package upgrade, repeat the command with --until-undrain.");
    }
    for row in by_operator {
        text.push_str(&format!("\nAfter the reboot, run: cfgserver undrain {}", row.host));
    }
    text
}

/// Formats progress as `moved 2 of 5 primaries`, or as `moved 5 primaries` at the end.
pub(super) fn moved_primaries(moved: u64, all: u64) -> String {
    if moved == all {
        format!("moved {}", count(all, "primary"))
    } else {
        format!("moved {moved} of {}", count(all, "primary"))
    }
}

/// Formats the time of day, such as `02:14:07`.
fn time(wall: Timestamp) -> String {
    wall.date_and_time().1
}

/// Runs `cfgserver undrain`; returns the exit code.
pub fn undrain(options: &UndrainOptions, operator: &Operator, nodes: &ClusterClient) -> anyhow::Result<u8> {
    run_command(nodes, async {
        let host = options.host.as_str();
        let hosts = addresses_of(nodes, host).await?;
        // This only words the message, and the user may lack the permission to ask.
        let all = remaining_work_with_retry(nodes).await.map(|status| status.drains).ok();
        let drained: Vec<&str> = all.iter().flatten().map(|row| row.host.as_str()).collect();
        let not_drained = match drained.as_slice() {
            [] => format!("{host} was not drained"),
            others => format!("{host} was not drained (drained: {})", others.join(", ")),
        };
        let before: Option<Vec<DrainRow>> =
            all.map(|rows| rows.into_iter().filter(|row| hosts.contains(&row.host)).collect());
        let was_drained = before.as_ref().is_none_or(|rows| !rows.is_empty());
        let away: u64 = before.iter().flatten().map(|row| row.primaries).sum();
        let forget = options.forget.then_some("FORGET");
        // A host name may have several addresses, and all of them were drained.
        for address in &hosts {
            let words: Vec<&str> = ["CFG", "UNDRAIN", address].into_iter().chain(forget).collect();
            send_command(operator, nodes, &words).await?;
        }
        if !options.wait {
            let result = match (was_drained, options.forget) {
                (false, _) => format!("{not_drained}."),
                (true, true) => format!("Ended the drain of {host}. The primaries stay where they are."),
                (true, false) => {
                    format!(
                        "Ended the drain of {host}. Its primaries move back once its instances are in sync; --wait says how many do."
                    )
                }
            };
            acknowledge(&result);
            return Ok(EXIT_OK);
        }
        loop {
            let rows = rows(nodes, &hosts).await?;
            let Some(row) = rows.first() else {
                let result = if !was_drained {
                    not_drained
                } else if options.forget {
                    format!("{host} is no longer drained, and the primaries stay where they are")
                } else {
                    describe_failback(host, away, &failbacks(nodes, &hosts).await)
                };
                nodes.print(&format!("{}  {result}\n", time(Clock::start().wall())));
                return Ok(EXIT_OK);
            };
            if row.waits_ms >= UNDRAIN_TIMEOUT_MS {
                for why in &row.waits {
                    nodes.print_error(&format!("cfgserver: blocked: {why}"));
                }
                nodes.print_error(&format!("To leave the primaries where they are: cfgserver undrain {host} --forget"));
                return Ok(EXIT_PENDING);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    })
}

/// Asks the leader what has become of the primaries of these hosts. A node that does not know contributes nothing.
async fn failbacks(nodes: &ClusterClient, hosts: &[String]) -> Vec<FailbackRow> {
    let mut rows = Vec::new();
    for host in hosts {
        if let Ok(Ok(status)) = remaining_work(nodes, Some(host)).await {
            rows.extend(status.failbacks);
        }
    }
    rows
}

/// Says how many primaries have returned, and why the others have not. `away` is their number when the drain was ended.
fn describe_failback(host: &str, away: u64, rows: &[FailbackRow]) -> String {
    let known: u64 = rows.iter().map(|row| row.primaries).sum();
    let returned: u64 = rows.iter().map(|row| row.returned).sum();
    if known < away {
        return format!(
            "{host} is back. The leader cannot tell how many of its primaries have returned: cfgserver status {}",
            shell::operand(host)
        );
    }
    if known == 0 {
        return format!("{host} is back; no primary was waiting to return");
    }
    let mut text = format!("{host} is back: {returned} of {} returned", count(known, "primary"));
    for why in rows.iter().flat_map(|row| &row.stay_away) {
        text.push_str(&format!("\n! not moved back: {why}"));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOST: &str = "10.0.0.3";

    #[test]
    fn undrain_is_asked_for_if_nothing_else_ends_the_drain() {
        let mut plan = DrainPlan { hosts: vec![HOST.to_owned()], ..DrainPlan::default() };
        assert_eq!(plan.summary(), ["10.0.0.3: no Redis instances"]);
        let row = |until_undrain| [DrainRow { host: HOST.to_owned(), until_undrain, ..DrainRow::default() }];
        let undrain = "\nAfter the reboot, run: cfgserver undrain 10.0.0.3";
        assert_eq!(how_it_ends(&plan, &row(true)), undrain);
        assert!(how_it_ends(&plan, &row(false)).starts_with(" The drain ends when its instances are back in sync."));
        plan.hosts_without_instances.clone_from(&plan.hosts);
        assert_eq!(how_it_ends(&plan, &row(false)), undrain);
    }

    #[test]
    fn undrain_claims_only_the_primaries_that_the_leader_has_seen_return() {
        let stay_away = vec!["orders: the instance has left the group".to_owned()];
        let rows = [FailbackRow { host: HOST.to_owned(), primaries: 3, returned: 2, stay_away }];
        assert_eq!(
            describe_failback(HOST, 3, &rows),
            "10.0.0.3 is back: 2 of 3 primaries returned\n! not moved back: orders: the instance has left the group"
        );
        assert!(describe_failback(HOST, 4, &rows).contains("cannot tell"));
        assert!(describe_failback(HOST, 1, &[]).contains("cannot tell"));
        assert_eq!(describe_failback(HOST, 0, &[]), "10.0.0.3 is back; no primary was waiting to return");
    }
}
