//! Asks the nodes, and prints what they reply: once, or again and again while planned work goes on.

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

/// How often what is left to do is printed again.
const WATCH_EVERY: Duration = Duration::from_secs(1);

/// How often is asked how far it is, while a command waits for that.
pub(super) const ASK_EVERY: Duration = Duration::from_millis(200);
/// Without an answer for so long, nothing can be said.
const SILENT_MS: Age = 30_000;

/// Why a command does nothing.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct Refused(pub(super) String);

/// An option that a command needs where nobody can be asked.
#[derive(Debug, thiserror::Error)]
#[error("without a terminal, {0}")]
pub(super) struct NeedsOption(pub(super) String);

/// Runs a command to its end; returns the exit code.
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

/// Shows or switches planned work; returns the exit code.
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

/// Takes a proxy out of the list of proxies; returns the exit code.
pub fn forget_proxy(options: &ForgetProxyOptions, operator: &Operator, nodes: &Nodes) -> anyhow::Result<u8> {
    carry_out(
        nodes,
        order(operator, nodes, &["CFG", "PROXY", "FORGET", &options.address]),
    )
}

/// A cluster that only watches gives orders from now on. That stops the nodes that act now, so that it is said first, and a person
/// is asked.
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

/// Sends an order that has no document as its reply; returns the exit code.
pub(super) async fn order(operator: &Operator, nodes: &Nodes, words: &[&str]) -> anyhow::Result<u8> {
    nodes.change(operator, words).await?.map_err(Refused)?;
    Ok(DONE)
}

/// Sends a change, or asks for its plan.
pub(super) async fn change<T: DeserializeOwned>(
    operator: &Operator,
    nodes: &Nodes,
    words: &[&str],
) -> anyhow::Result<T> {
    let plan = document(nodes.change(operator, words).await?)?;
    Ok(plan.map_err(Refused)?)
}

/// Asks the operator, unless `--yes` is the answer.
pub(super) fn is_confirmed(yes: bool, command: &str, question: &str) -> anyhow::Result<bool> {
    if !yes && !io::stdin().is_terminal() {
        bail!(NeedsOption(format!("{command} needs --yes")));
    }
    Ok(yes || is_agreed(question)?)
}

/// Prints why a request was refused; returns the exit code.
pub(super) fn refused(nodes: &Nodes, why: &str) -> u8 {
    if ReplyKind::of(why).states_outcome() {
        nodes.complain(&format!("cfgserver: {why}."));
    } else {
        nodes.complain(&format!("cfgserver: {why}\n{NOTHING_DONE}"));
    }
    FAILED
}

/// What is left to do, of the first node that answers; the refusal if there is one.
pub(crate) async fn left(nodes: &Nodes, group: Option<&str>) -> anyhow::Result<Answer<PlannedStatus>> {
    let words: Vec<&str> = ["CFG", "CHANGES", "JSON"].into_iter().chain(group).collect();
    nodes.document(&words).await
}

/// The same for a command that waits: asked again while no node can say, because a leader may change meanwhile.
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

/// How often figures are printed again that only grow. Logs do not get them.
const FIGURES_EVERY_MS: Age = 10_000;

#[derive(Debug, Default)]
pub(crate) struct Progress {
    steps: Option<PlannedStatus>,
    printed_at: Instant,
}

impl Progress {
    /// What is left to do, for people: if a step was taken, or the figures are old.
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

    /// Prints it, for people; for logs only the groups that need them.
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

    /// The groups that are held since the last time, each with its reasons.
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
