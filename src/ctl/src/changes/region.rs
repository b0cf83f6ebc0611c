//! `cfgserver balance`, `region switch`, `region home` and `region takeover`: each shows which
//! primaries will move, asks for confirmation, and waits until they have moved.

use std::io::{IsTerminal, stdin};

use anyhow::bail;
use cfgserver_api::status::FleetStatus;
use cfgserver_client::ask::{EXIT_FAILED, EXIT_OK, EXIT_PENDING};
use cfgserver_client::login::ClusterClient;
use cfgserver_client::operator::Operator;
use cfgserver_client::terminal::{confirm_with, say, say_document};
use cfgserver_io::clock::Clock;
use cfgserver_maintenance::planned_work::{BalancePlan, BalanceRow, PlannedRow, SwitchPlan, TakeoverPlan};
use cfgserver_model::DurationMs;
use cfgserver_model::text::{count, shell};
use cfgserver_state::sentinel::errors::ErrorReplyKind;

use super::drain::moved_primaries;
use super::run::{
    CommandRefused, NeedsOption, POLL_INTERVAL, is_confirmed, remaining_work_with_retry, report_refusal, run_command,
    send_change, send_command,
};
use super::{BalanceOptions, MoveOptions, SwitchOptions, TakeoverOptions};

/// How long to wait for a takeover that makes no progress, or for a cancelled balance to end.
const STALL_TIMEOUT_MS: DurationMs = 10_000;

/// Moves primaries to another region; returns the exit code.
pub fn switch(options: &SwitchOptions, operator: &Operator, nodes: &ClusterClient) -> anyhow::Result<u8> {
    move_primaries("region switch", &["SWITCH", &options.to], &options.moves, operator, nodes)
}

/// Moves primaries to the home regions of their pools. Returns the exit code.
pub fn go_home(options: &MoveOptions, operator: &Operator, nodes: &ClusterClient) -> anyhow::Result<u8> {
    move_primaries("region home", &["HOME"], options, operator, nodes)
}

fn move_primaries(
    command: &str,
    verb: &[&str],
    options: &MoveOptions,
    operator: &Operator,
    nodes: &ClusterClient,
) -> anyhow::Result<u8> {
    run_command(nodes, async {
        let mut words = [&["CFG", "REGION"], verb].concat();
        words.extend(options.pool.iter().flat_map(|pool| ["POOL", pool]));
        words.extend(options.group.iter().flat_map(|group| ["GROUP", group]));
        words.extend(options.partly.then_some("PARTLY"));
        let mut plan: SwitchPlan = send_change(operator, nodes, &[&words[..], &["CHECK"]].concat()).await?;
        plan.refused.extend(plan.on_hold.take_if(|_| !options.check));
        if !plan.refused.is_empty() && !options.json {
            return Ok(report_refusal(nodes, &plan.refused.join("\n")));
        }
        say_document(options.json, &plan, || nodes.with_node_options(&(plan.summary().join("\n") + "\n")))?;
        if !plan.refused.is_empty() {
            return Ok(EXIT_FAILED);
        }
        if !plan.stays.is_empty() && !options.partly && plan.taken_back == 0 {
            return Ok(report_refusal(nodes, "some groups cannot move. To switch over the others: --partly"));
        }
        if plan.does_nothing() {
            return Ok(if plan.stays.is_empty() { EXIT_OK } else { EXIT_PENDING });
        }
        if options.check {
            return Ok(EXIT_PENDING);
        }
        if !is_confirmed(options.yes, command, if plan.moves > 0 { "Move them?" } else { "Continue?" })? {
            return Ok(EXIT_FAILED);
        }
        words.extend(["REASON", &operator.reason]);
        let plan: SwitchPlan = send_change(operator, nodes, &words).await?;
        wait_until_moved(nodes, options.json, plan.moves).await
    })
}

/// Promotes a region's replicas in place of the primaries of a lost region. Returns the exit code.
pub fn take_over(options: &TakeoverOptions, operator: &Operator, nodes: &ClusterClient) -> anyhow::Result<u8> {
    run_command(nodes, async {
        let lost = match &options.lost {
            Some(lost) => lost.clone(),
            None => match other_region(nodes, &options.to).await? {
                Some(lost) => lost,
                None => return Ok(report_refusal(nodes, "specify the lost region: --lost REGION")),
            },
        };
        let words = ["CFG", "REGION", "TAKEOVER", &options.to, "LOST", &lost];
        let lacks_leader = |CommandRefused(why): &CommandRefused| ErrorReplyKind::of(why) == ErrorReplyKind::NoLeader;
        let mut plan: TakeoverPlan = match send_change(operator, nodes, &[&words[..], &["CHECK"]].concat()).await {
            Err(error) if error.downcast_ref().is_some_and(lacks_leader) => {
                let code = report_refusal(nodes, &error.to_string());
                nodes.print_error(&format!(
                    "If most nodes are permanently lost: run cfgserver recover on one node in {}, start that node, run \
                     cfgserver maintenance resume, and repeat this command.",
                    options.to
                ));
                return Ok(code);
            }
            plan => plan?,
        };
        plan.refused.extend(plan.on_hold.take_if(|_| !options.check));
        if !plan.refused.is_empty() && !options.json {
            return Ok(report_refusal(nodes, &plan.refused.join("\n")));
        }
        say_document(options.json, &plan, || nodes.with_node_options(&(plan.summary().join("\n") + "\n")))?;
        if !plan.refused.is_empty() {
            return Ok(EXIT_FAILED);
        }
        if plan.groups == 0 && plan.joined.is_empty() {
            return Ok(if plan.stays.is_empty() { EXIT_OK } else { EXIT_PENDING });
        }
        if options.check {
            return Ok(EXIT_PENDING);
        }
        // Naming the lost region with `--lost` counts as the confirmation.
        if options.lost.is_none() {
            if !stdin().is_terminal() {
                bail!(NeedsOption(format!("a takeover needs {}", shell::option("--lost", &lost))));
            }
            if !confirm_with("Type the name of the lost region to continue: ", |answer| answer == lost)? {
                return Ok(EXIT_FAILED);
            }
        }
        let words = [&words[..], &["REASON", &operator.reason]].concat();
        let plan: TakeoverPlan = send_change(operator, nodes, &words).await?;
        wait_until_promoted(nodes, options.json, &plan).await
    })
}

async fn status(nodes: &ClusterClient) -> anyhow::Result<FleetStatus> {
    let status = nodes.query_document(&["CFG", "STATUS"]).await?;
    status.map_err(|refusal| anyhow::anyhow!(refusal))
}

/// Returns the region other than `region`, if there is exactly one.
async fn other_region(nodes: &ClusterClient, region: &str) -> anyhow::Result<Option<String>> {
    let regions = status(nodes).await?.regions;
    let mut others = regions.into_iter().map(|row| row.name);
    let mut others = others.by_ref().filter(|name| name != region && !name.is_empty());
    Ok(others.next().filter(|_| others.next().is_none()))
}

async fn wait_until_promoted(nodes: &ClusterClient, json: bool, plan: &TakeoverPlan) -> anyhow::Result<u8> {
    let clock = Clock::start();
    let (begun, expected) = (clock.now(), plan.stays.values().map(|groups| groups.len() as u64).sum::<u64>());
    let (mut moved_on, mut left) = (begun, u64::MAX);
    loop {
        if let Ok(status) = status(nodes).await {
            let mut rows = status.regions.iter();
            let now_left = rows
                .find(|row| row.name == plan.lost)
                .map_or(0, |row| row.primaries.saturating_sub(plan.joined_groups));
            if now_left < left {
                (left, moved_on) = (now_left, clock.now());
            }
        }
        if left <= expected || clock.now().since(moved_on) >= STALL_TIMEOUT_MS {
            break;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    if !json && plan.groups > 0 {
        let promoted = (plan.groups + expected).saturating_sub(left);
        let seconds = moved_on.since(begun) / 1_000;
        say(&format!("{} promoted in {} within {} s\n", count(promoted, "group"), plan.to, seconds + 1));
    }
    if left == 0 {
        return Ok(EXIT_OK);
    }
    nodes.print_error(&format!("{} left in {}: cfgserver status", count(left, "primary"), plan.lost));
    Ok(EXIT_PENDING)
}

/// Runs `cfgserver balance`; returns the exit code.
pub fn balance(options: &BalanceOptions, operator: &Operator, nodes: &ClusterClient) -> anyhow::Result<u8> {
    run_command(nodes, async {
        if options.cancel {
            return cancel(operator, nodes).await;
        }
        let mut plan: BalancePlan = send_change(operator, nodes, &["CFG", "BALANCE", "CHECK"]).await?;
        plan.refused.extend(plan.on_hold.take_if(|_| !options.check));
        say_document(options.json, &plan, || nodes.with_node_options(&(plan.summary().join("\n") + "\n")))?;
        if plan.moves.is_empty() {
            return Ok(EXIT_OK);
        }
        if !plan.refused.is_empty() {
            return Ok(report_refusal(nodes, &plan.refused.join("\n")));
        }
        if options.check {
            return Ok(EXIT_PENDING);
        }
        if !is_confirmed(options.yes, "balance", "Move them?")? {
            return Ok(EXIT_FAILED);
        }
        let words = ["CFG", "BALANCE", "REASON", &operator.reason];
        let plan: BalancePlan = send_change(operator, nodes, &words).await?;
        wait_until_moved(nodes, options.json, plan.moves.len() as u64).await
    })
}

/// Cancels the pending primary moves, and waits for any move in progress to finish. Returns the
/// exit code.
async fn cancel(operator: &Operator, nodes: &ClusterClient) -> anyhow::Result<u8> {
    let clock = Clock::start();
    let since = clock.now();
    loop {
        // Repeat the request: a lagging node cancels only the moves that it already knows about.
        send_command(operator, nodes, &["CFG", "BALANCE", "CANCEL"]).await?;
        match remaining_work_with_retry(nodes).await?.balance {
            None => return Ok(EXIT_OK),
            Some(row) if clock.now().since(since) >= STALL_TIMEOUT_MS => return Ok(held(nodes, &row)),
            Some(_) => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

/// Waits until all `all` planned primary moves are done, or the rest is blocked. Returns the exit
/// code.
pub(super) async fn wait_until_moved(nodes: &ClusterClient, json: bool, all: u64) -> anyhow::Result<u8> {
    let clock = Clock::start();
    let mut shown = all;
    loop {
        let status = remaining_work_with_retry(nodes).await?;
        let left = status.balance.as_ref().map_or(0, |row| row.left);
        if left < shown && !json {
            let (_, time) = clock.wall().date_and_time();
            let moved = all.saturating_sub(left);
            say(&format!("{time}  {}\n", moved_primaries(moved, all)));
            shown = left;
        }
        match status.balance {
            None => return Ok(EXIT_OK),
            Some(row) if row.is_held() => return Ok(held(nodes, &row)),
            Some(_) => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

fn held(nodes: &ClusterClient, row: &BalanceRow) -> u8 {
    for why in &row.waits {
        nodes.print_error(&format!("cfgserver: blocked: {why}"));
    }
    nodes.print_error(
        "The operation continues in the background: cfgserver maintenance --watch\nTo cancel the remaining moves: cfgserver \
         balance --cancel",
    );
    EXIT_PENDING
}
