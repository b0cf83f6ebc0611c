//! `cfgserver balance`, `region switch`, `region home` and `region takeover`: each shows which
//! primaries will move, asks for confirmation, and waits until they have moved.

use std::io::{IsTerminal, stdin};

use anyhow::bail;
use cfgserver_api::status::FleetStatus;
use cfgserver_client::ask::{DONE, FAILED, LEFT};
use cfgserver_client::login::Nodes;
use cfgserver_client::operator::Operator;
use cfgserver_client::terminal::{is_answered, say, say_document};
use cfgserver_io::clock::Clock;
use cfgserver_leader::planned_work::{BalancePlan, BalanceRow, PlannedRow, SwitchPlan, TakeoverPlan};
use cfgserver_model::Age;
use cfgserver_model::text::count;
use cfgserver_state::sentinel::errors::ReplyKind;

use super::run::{ASK_EVERY, NeedsOption, Refused, carry_out, change, is_confirmed, left_by_now, order, refused};
use super::{BalanceOptions, MoveOptions, SwitchOptions, TakeoverOptions};

/// How long to wait for a takeover that makes no progress, or for a cancelled balance to end.
const STANDS_MS: Age = 10_000;

/// Moves primaries to another region; returns the exit code.
pub fn switch(options: &SwitchOptions, operator: &Operator, nodes: &Nodes) -> anyhow::Result<u8> {
    move_primaries(
        "region switch",
        &["SWITCH", &options.to],
        &options.moves,
        operator,
        nodes,
    )
}

/// Moves primaries to the home regions of their pools. Returns the exit code.
pub fn go_home(options: &MoveOptions, operator: &Operator, nodes: &Nodes) -> anyhow::Result<u8> {
    move_primaries("region home", &["HOME"], options, operator, nodes)
}

fn move_primaries(
    command: &str,
    verb: &[&str],
    options: &MoveOptions,
    operator: &Operator,
    nodes: &Nodes,
) -> anyhow::Result<u8> {
    carry_out(nodes, async {
        let mut words = [&["CFG", "REGION"], verb].concat();
        words.extend(options.pool.iter().flat_map(|pool| ["POOL", pool]));
        words.extend(options.group.iter().flat_map(|group| ["GROUP", group]));
        words.extend(options.partly.then_some("PARTLY"));
        let plan: SwitchPlan = change(operator, nodes, &[&words[..], &["CHECK"]].concat()).await?;
        if !plan.refused.is_empty() && !options.json {
            return Ok(refused(nodes, &plan.refused.join("\n")));
        }
        say_document(options.json, &plan, || nodes.typed(&(plan.summary().join("\n") + "\n")))?;
        if !plan.refused.is_empty() {
            return Ok(FAILED);
        }
        if !plan.stays.is_empty() && !options.partly && plan.taken_back == 0 {
            return Ok(refused(
                nodes,
                "some groups cannot move. To switch the others: --partly",
            ));
        }
        if plan.does_nothing() {
            return Ok(if plan.stays.is_empty() { DONE } else { LEFT });
        }
        if options.check {
            return Ok(LEFT);
        }
        if !is_confirmed(
            options.yes,
            command,
            if plan.moves > 0 { "Move them?" } else { "Go on?" },
        )? {
            return Ok(FAILED);
        }
        words.extend(["REASON", &operator.reason]);
        let plan: SwitchPlan = change(operator, nodes, &words).await?;
        wait_until_moved(nodes, options.json, plan.moves).await
    })
}

/// Promotes a region's replicas in place of the primaries of a lost region. Returns the exit code.
pub fn take_over(options: &TakeoverOptions, operator: &Operator, nodes: &Nodes) -> anyhow::Result<u8> {
    carry_out(nodes, async {
        let lost = match &options.lost {
            Some(lost) => lost.clone(),
            None => match other_region(nodes, &options.to).await? {
                Some(lost) => lost,
                None => return Ok(refused(nodes, "name the lost region: --lost REGION")),
            },
        };
        let words = ["CFG", "REGION", "TAKEOVER", &options.to, "LOST", &lost];
        let lacks_leader = |Refused(why): &Refused| ReplyKind::of(why) == ReplyKind::NoLeader;
        let plan: TakeoverPlan = match change(operator, nodes, &[&words[..], &["CHECK"]].concat()).await {
            Err(error) if error.downcast_ref().is_some_and(lacks_leader) => {
                let code = refused(nodes, &error.to_string());
                nodes.complain(&format!(
                    "If most nodes are lost for good: cfgserver recover on one node of {}, start it, cfgserver changes resume, \
                     and this command again.",
                    options.to
                ));
                return Ok(code);
            }
            plan => plan?,
        };
        if !plan.refused.is_empty() && !options.json {
            return Ok(refused(nodes, &plan.refused.join("\n")));
        }
        say_document(options.json, &plan, || nodes.typed(&(plan.summary().join("\n") + "\n")))?;
        if !plan.refused.is_empty() {
            return Ok(FAILED);
        }
        if plan.groups == 0 && plan.joined.is_empty() {
            return Ok(if plan.stays.is_empty() { DONE } else { LEFT });
        }
        if options.check {
            return Ok(LEFT);
        }
        // Naming it on the command line is the answer.
        if options.lost.is_none() {
            if !stdin().is_terminal() {
                bail!(NeedsOption(format!("a takeover needs --lost {lost}")));
            }
            if !is_answered("Type the name of the lost region to go on: ", |answer| answer == lost)? {
                return Ok(FAILED);
            }
        }
        let words = [&words[..], &["REASON", &operator.reason]].concat();
        let plan: TakeoverPlan = change(operator, nodes, &words).await?;
        wait_until_promoted(nodes, options.json, &plan).await
    })
}

async fn status(nodes: &Nodes) -> anyhow::Result<FleetStatus> {
    let status = nodes.document(&["CFG", "STATUS"]).await?;
    status.map_err(|refusal| anyhow::anyhow!(refusal))
}

/// Returns the region other than `region`, if there is exactly one.
async fn other_region(nodes: &Nodes, region: &str) -> anyhow::Result<Option<String>> {
    let regions = status(nodes).await?.regions;
    let mut others = regions.into_iter().map(|row| row.name);
    let mut others = others.by_ref().filter(|name| name != region && !name.is_empty());
    Ok(others.next().filter(|_| others.next().is_none()))
}

async fn wait_until_promoted(nodes: &Nodes, json: bool, plan: &TakeoverPlan) -> anyhow::Result<u8> {
    let clock = Clock::start();
    let (begun, expected) = (
        clock.now(),
        plan.stays.values().map(|groups| groups.len() as u64).sum::<u64>(),
    );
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
        if left <= expected || clock.now().since(moved_on) >= STANDS_MS {
            break;
        }
        tokio::time::sleep(ASK_EVERY).await;
    }
    if !json && plan.groups > 0 {
        let promoted = (plan.groups + expected).saturating_sub(left);
        let seconds = moved_on.since(begun) / 1_000;
        say(&format!(
            "{} promoted in {} within {} s\n",
            count(promoted, "group"),
            plan.to,
            seconds + 1
        ));
    }
    if left == 0 {
        return Ok(DONE);
    }
    nodes.complain(&format!(
        "{} left in {}: cfgserver status",
        count(left, "primary"),
        plan.lost
    ));
    Ok(LEFT)
}

/// Runs `cfgserver balance`; returns the exit code.
pub fn balance(options: &BalanceOptions, operator: &Operator, nodes: &Nodes) -> anyhow::Result<u8> {
    carry_out(nodes, async {
        if options.cancel {
            return cancel(operator, nodes).await;
        }
        let plan: BalancePlan = change(operator, nodes, &["CFG", "BALANCE", "CHECK"]).await?;
        say_document(options.json, &plan, || nodes.typed(&(plan.summary().join("\n") + "\n")))?;
        if plan.moves.is_empty() {
            return Ok(DONE);
        }
        if !plan.refused.is_empty() {
            return Ok(refused(nodes, &plan.refused.join("\n")));
        }
        if options.check {
            return Ok(LEFT);
        }
        if !is_confirmed(options.yes, "balance", "Move them?")? {
            return Ok(FAILED);
        }
        let words = ["CFG", "BALANCE", "REASON", &operator.reason];
        let plan: BalancePlan = change(operator, nodes, &words).await?;
        wait_until_moved(nodes, options.json, plan.moves.len() as u64).await
    })
}

/// Cancels the pending primary moves, and waits for any move in progress to finish. Returns the
/// exit code.
async fn cancel(operator: &Operator, nodes: &Nodes) -> anyhow::Result<u8> {
    let clock = Clock::start();
    let since = clock.now();
    loop {
        // A node that is behind cancels only the moves that it knows.
        order(operator, nodes, &["CFG", "BALANCE", "CANCEL"]).await?;
        match left_by_now(nodes).await?.balance {
            None => return Ok(DONE),
            Some(row) if clock.now().since(since) >= STANDS_MS => return Ok(held(nodes, &row)),
            Some(_) => tokio::time::sleep(ASK_EVERY).await,
        }
    }
}

/// Waits until all `all` planned primary moves are done, or the rest is blocked. Returns the exit
/// code.
pub(super) async fn wait_until_moved(nodes: &Nodes, json: bool, all: u64) -> anyhow::Result<u8> {
    let clock = Clock::start();
    let mut shown = all;
    loop {
        let status = left_by_now(nodes).await?;
        let left = status.balance.as_ref().map_or(0, |row| row.left);
        if left < shown && !json {
            let (_, time) = clock.wall().date_and_time();
            let moved = all.saturating_sub(left);
            say(&format!("{time}  {moved} of {} moved\n", count(all, "primary")));
            shown = left;
        }
        match status.balance {
            None => return Ok(DONE),
            Some(row) if row.is_held() => return Ok(held(nodes, &row)),
            Some(_) => tokio::time::sleep(ASK_EVERY).await,
        }
    }
}

fn held(nodes: &Nodes, row: &BalanceRow) -> u8 {
    for why in &row.waits {
        nodes.complain(&format!("cfgserver: held: {why}"));
    }
    nodes.complain(
        "It goes on by itself: cfgserver changes --watch\nTo leave the rest where it is: cfgserver balance --cancel",
    );
    LEFT
}
