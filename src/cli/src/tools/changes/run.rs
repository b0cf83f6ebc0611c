//! Runs `cfgserver changes` and `forget-proxy`, and provides the request, confirmation and progress
//! helpers that the planned-work subcommands share.

use std::io::{self, IsTerminal};
use std::time::Duration;

use anyhow::bail;
use cfgserver_client::ask::{Answer, DONE, FAILED, LEFT, USAGE, block_on, document};
use cfgserver_client::login::Nodes;
use cfgserver_client::operator::Operator;
use cfgserver_client::terminal::{NOTHING_DONE, is_agreed, say, say_plainly};
use cfgserver_io::clock::Clock;
use cfgserver_leader::planned_work::{MembersPhase, MembersRow, PlannedStatus};
use cfgserver_model::{Age, Instant, Timestamp};
use cfgserver_state::sentinel::errors::ReplyKind;
use serde::de::DeserializeOwned;

use super::{ChangesWanted, ForgetProxyOptions, Printing};

/// Polling interval of `changes --watch`.
const WATCH_EVERY: Duration = Duration::from_secs(1);

/// Polling interval while a command waits for its work to finish.
pub(super) const ASK_EVERY: Duration = Duration::from_millis(200);
/// How long to keep polling while no node answers.
const SILENT_MS: Age = 30_000;

/// Error: the command was refused, for the given reason.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct Refused(pub(super) String);

/// Error: an option such as `--yes` is required because there is no terminal to prompt on.
#[derive(Debug, thiserror::Error)]
#[error("without a terminal, {0}")]
pub(super) struct NeedsOption(pub(super) String);

/// Runs an async command to completion and returns its exit code. Prints refusals and missing
/// options, and maps them to exit codes.
pub(super) fn carry_out(nodes: &Nodes, command: impl Future<Output = anyhow::Result<u8>>) -> anyhow::Result<u8> {
    block_on(command).or_else(|error| match error.downcast() {
        Ok(Refused(why)) => Ok(refused(nodes, &why)),
        Err(error) => {
            let missing: NeedsOption = error.downcast()?;
            refused(nodes, &missing.to_string());
            Ok(USAGE)
        }
    })
}

/// Runs `cfgserver changes`: shows, pauses, resumes or cancels planned work. Returns the exit code.
pub fn run(wanted: &ChangesWanted, operator: &Operator, nodes: &Nodes) -> anyhow::Result<u8> {
    carry_out(nodes, async {
        if *wanted == ChangesWanted::Resumed && !may_act(nodes).await? {
            return Ok(FAILED);
        }
        let words: &[&str] = match wanted {
            ChangesWanted::Shown { group, printing } => return show(nodes, group.as_deref(), *printing).await,
            ChangesWanted::Resumed => &["RESUME"],
            ChangesWanted::GroupResumed(group) => &["RESUME", group],
            ChangesWanted::Cancelled(group) => &["CANCEL", group],
            ChangesWanted::Paused(None) => &["PAUSE"],
            ChangesWanted::Paused(Some(ms)) => &["PAUSE", "FOR", &ms.div_ceil(1_000).to_string()],
        };
        order(operator, nodes, &[&["CFG", "CHANGES"], words].concat()).await
    })
}

/// Removes a proxy from the list of proxies. Returns the exit code.
pub fn forget_proxy(options: &ForgetProxyOptions, operator: &Operator, nodes: &Nodes) -> anyhow::Result<u8> {
    carry_out(
        nodes,
        order(operator, nodes, &["CFG", "PROXY", "FORGET", &options.address]),
    )
}

/// Whether resuming may proceed. A cluster that only observes starts to reconfigure instances on
/// resume, which stops any other cluster that manages them now. In that case, this prints a warning
/// and, on a terminal, asks for confirmation.
async fn may_act(nodes: &Nodes) -> anyhow::Result<bool> {
    // A node that refuses this refuses the switch as well, and says why.
    let others = left(nodes, None).await?.ok().and_then(|status| status.others);
    let Some(others) = others.filter(|others| !others.is_empty()) else {
        return Ok(true);
    };
    say(&format!(
        "Nodes of another cluster act on the instances: {others}. They stop as soon as this cluster acts; those of versions \
         before 0.3.0 do not: stop them first.\n"
    ));
    Ok(!io::stdin().is_terminal() || is_agreed("Let this cluster act instead?")?)
}

/// Sends a mutating command whose reply carries no JSON document. Returns the exit code.
pub(super) async fn order(operator: &Operator, nodes: &Nodes, words: &[&str]) -> anyhow::Result<u8> {
    nodes.change(operator, words).await?.map_err(Refused)?;
    Ok(DONE)
}

/// Sends a mutating command, or its dry run, and parses the JSON reply.
pub(super) async fn change<T: DeserializeOwned>(
    operator: &Operator,
    nodes: &Nodes,
    words: &[&str],
) -> anyhow::Result<T> {
    let plan = document(nodes.change(operator, words).await?)?;
    Ok(plan.map_err(Refused)?)
}

/// Whether the operator confirms, by `--yes` or at a prompt. Fails if there is neither `--yes` nor
/// a terminal.
pub(super) fn is_confirmed(yes: bool, command: &str, question: &str) -> anyhow::Result<bool> {
    if !yes && !io::stdin().is_terminal() {
        bail!(NeedsOption(format!("{command} needs --yes")));
    }
    Ok(yes || is_agreed(question)?)
}

/// Prints why a request was refused, and returns the exit code.
pub(super) fn refused(nodes: &Nodes, why: &str) -> u8 {
    if ReplyKind::of(why).states_outcome() {
        nodes.complain(&format!("cfgserver: {why}."));
    } else {
        nodes.complain(&format!("cfgserver: {why}\n{NOTHING_DONE}"));
    }
    FAILED
}

/// Fetches the remaining planned work from the first node that answers, or that node's refusal.
pub(crate) async fn left(nodes: &Nodes, group: Option<&str>) -> anyhow::Result<Answer<PlannedStatus>> {
    let words: Vec<&str> = ["CFG", "CHANGES", "JSON"].into_iter().chain(group).collect();
    nodes.document(&words).await
}

/// Fetches the remaining planned work for a waiting command. Retries while no node can answer,
/// because the leader may be changing.
pub(super) async fn left_by_now(nodes: &Nodes) -> anyhow::Result<PlannedStatus> {
    let clock = Clock::start();
    let since = clock.now();
    loop {
        let is_late = clock.now().since(since) >= SILENT_MS;
        match left(nodes, None).await {
            Ok(Ok(status)) => return Ok(status),
            Ok(Err(refusal)) if is_late || ReplyKind::of(&refusal) == ReplyKind::NotPermitted => bail!(refusal),
            Err(error) if is_late => return Err(error),
            Ok(Err(_)) | Err(_) => tokio::time::sleep(ASK_EVERY).await,
        }
    }
}

async fn show(nodes: &Nodes, group: Option<&str>, printing: Printing) -> anyhow::Result<u8> {
    let clock = Clock::start();
    let mut progress = Progress::default();
    let mut answered: Option<Instant> = None;
    loop {
        let reply = left(nodes, group).await;
        // Nodes may restart while a group moves for hours.
        let is_lately = answered.is_some_and(|at| clock.now().since(at) < SILENT_MS);
        if reply.is_err() && is_lately && printing == Printing::Watch {
            tokio::time::sleep(WATCH_EVERY).await;
            continue;
        }
        answered = Some(clock.now());
        let status = match reply? {
            Ok(status) => status,
            Err(refusal) => {
                nodes.complain(&format!("cfgserver: {refusal}"));
                return Ok(FAILED);
            }
        };
        match printing {
            Printing::Json => say(&format!("{}\n", serde_json::to_string(&status)?)),
            Printing::Once => nodes.say(&format!("{}\n", status.lines(clock.wall()).join("\n"))),
            Printing::Watch => {
                let lines = progress.lines(&status, clock.wall(), clock.now());
                lines.iter().for_each(|lines| nodes.say(lines));
            }
        }
        if status.is_done() || printing != Printing::Watch {
            return Ok(if status.is_done() { DONE } else { LEFT });
        }
        tokio::time::sleep(WATCH_EVERY).await;
    }
}

/// Interval for reprinting the status when only its counters have changed. Applies to terminals
/// only, not to logs.
const FIGURES_EVERY_MS: Age = 10_000;

/// Prints the progress of planned work, suppressing output while nothing changes.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    steps: Option<PlannedStatus>,
    printed_at: Instant,
}

impl Progress {
    /// Formats the remaining work if a step has been taken since the last output or, on a terminal,
    /// if the counters are due for a refresh.
    pub(crate) fn lines(&mut self, status: &PlannedStatus, wall: Timestamp, now: Instant) -> Option<String> {
        let is_old = std::io::stdout().is_terminal() && now.since(self.printed_at) >= FIGURES_EVERY_MS;
        let steps = status.steps();
        if self.steps.as_ref() == Some(&steps) && !is_old {
            return None;
        }
        (self.steps, self.printed_at) = (Some(steps), now);
        let (_, time) = wall.date_and_time();
        let lines = status.lines(wall);
        Some(format!("{time}  {}\n", lines.join("\n          ")))
    }

    /// Prints the progress on a terminal. Otherwise logs only newly blocked groups, which need an
    /// operator.
    pub(crate) fn show(&mut self, status: &PlannedStatus, clock: &Clock, nodes: &Nodes) {
        let wall = clock.wall();
        if std::io::stdout().is_terminal() {
            let lines = self.lines(status, wall, clock.now());
            return lines.iter().for_each(|lines| nodes.say(lines));
        }
        for (group, reason) in self.held(status) {
            let (date, time) = wall.date_and_time();
            say_plainly(&format!("{date}T{time}Z held group={group} reason={reason:?}\n"));
        }
    }

    /// Returns the groups that have become blocked since the last call, with their reasons.
    fn held(&mut self, status: &PlannedStatus) -> Vec<(String, String)> {
        let steps = status.steps();
        let known = self.steps.take().unwrap_or_default();
        let is_held = |row: &&MembersRow| row.phase == MembersPhase::Held && !known.groups.contains(*row);
        let held = steps.groups.iter().filter(is_held);
        let held = held.map(|row| (row.group.clone(), row.waits.join("; "))).collect();
        self.steps = Some(steps);
        held
    }
}
