//! Runs the merges of pools. Each is a series of attempts between two primary processes; only the record of the merge outlives one.
//!
//! `cfgserver_maintenance::planned_work` has the blockers, and judges the rounds.

mod attempt;
mod closing;
mod source;
mod survey;
mod target;

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::time::Duration;

use cfgserver_maintenance::planned_work::{MergePhase, MergeTracker, MergedGroups};
use cfgserver_model::pools::{DesiredMerge, Merge, MergeStage};
use cfgserver_model::resp::Reply;
use cfgserver_model::{DurationMs, GroupName, Instant, Revision, Term};
use cfgserver_protocol::WriteReply;
use cfgserver_state::{Command, CommandOutcome, MergeStep, PlannedWorkChange, State};
use futures_util::StreamExt as _;
use futures_util::future::{Either, select};
use futures_util::stream::FuturesUnordered;
pub(super) use survey::survey;
use tracing::warn;

use crate::conversations::{LeaderContext, QUERY_TIMEOUT, within};

/// Maximum number of groups that are copied at once. Merges into the same group take turns.
const MERGES_AT_ONCE: usize = 4;
/// How long a new leader waits for the nodes to report their proxies.
const PROXIES_KNOWN_MS: DurationMs = 2_000;
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const IDLE_MS: DurationMs = 60_000;
/// Delay before the blockers of a merge are checked again.
const BLOCKED_MS: DurationMs = 1_000;
/// The delay after a failed attempt doubles up to this.
const BACKOFF_MS_MAX: DurationMs = 120_000;
/// Timeout for a batch of keys, which may have a large one.
const KEYS_TIMEOUT: Duration = Duration::from_secs(10);

/// Why an attempt has ended without finishing its merge.
#[derive(Debug)]
enum Interruption {
    /// The attempt could not begin.
    Waits(Vec<String>),
    StartOver(String),
}

impl From<String> for Interruption {
    fn from(why: String) -> Self {
        Self::StartOver(why)
    }
}

/// One merge, as it was when an attempt began.
#[derive(Clone)]
struct MergeJob<'a> {
    context: &'a dyn LeaderContext,
    term: Term,
    groups: MergedGroups,
    version: Revision,
}

impl MergeJob<'_> {
    fn name(&self) -> &GroupName {
        &self.groups.source.name
    }

    /// Returns the record of the merge, unless it was cancelled or its ring has changed since the attempt began.
    fn record<'s>(&self, state: &'s State) -> Option<&'s Merge> {
        let merge = state.pool(self.groups.pool.name.as_str())?.merges.get(self.name())?;
        (merge.version == self.version).then_some(merge)
    }

    /// Commits a step, and returns its revision.
    async fn commit(&self, step: MergeStep) -> Result<Revision, String> {
        let pool = self.groups.pool.name.clone();
        let change = PlannedWorkChange::Merge { pool, group: self.name().clone(), on: self.version, step };
        let proposed =
            within(self.context, QUERY_TIMEOUT, self.context.propose(Command::Planned { change }, None)).await;
        match proposed.ok_or("the nodes did not commit a step in time")?.map_err(|error| error.to_string())? {
            WriteReply::Outcome { outcome: CommandOutcome::Done { revision }, .. } => Ok(revision),
            _ => Err("the groups or the merge have changed".to_owned()),
        }
    }

    fn show_waits(&self, reasons: Vec<String>) {
        let now = self.context.now();
        self.context.merges().of(self.name()).wait_for(reasons, now);
    }
}

/// When a merge may be attempted again.
struct Backoff {
    /// What was asked of the merge. An operator's change ends the backoff.
    version: Revision,
    desired: DesiredMerge,
    until: Instant,
    delay_ms: DurationMs,
}

/// Runs the merges until this term's leadership ends.
pub async fn run_merges(context: &dyn LeaderContext, term: Term) {
    *context.merges() = MergeTracker::default();
    let ready_at = context.now().plus(PROXIES_KNOWN_MS);
    let mut running = FuturesUnordered::new();
    let mut targets: BTreeMap<GroupName, GroupName> = BTreeMap::new();
    let mut backoffs: BTreeMap<GroupName, Backoff> = BTreeMap::new();
    while context.term() == Some(term) {
        let state = context.state();
        let now = context.now();
        backoffs.retain(|name, backoff| {
            let mut merges = state.merges();
            merges.any(|(_, source, merge)| {
                source == name && (merge.version, &merge.desired) == (backoff.version, &backoff.desired)
            })
        });
        let mut queued = BTreeSet::new();
        for (pool, name, merge) in state.merges() {
            let Some(groups) = MergedGroups::of(&state, pool, name, &merge.desired) else { continue };
            let is_due = now >= ready_at && backoffs.get(name).is_none_or(|backoff| now >= backoff.until);
            // A source that an earlier attempt has left closed may be refusing writes, so it waits for nothing.
            if targets.contains_key(name) || !(is_due || groups.source.is_closing) {
                continue;
            }
            let needs_turn = merge.stage == MergeStage::Copying && !groups.source.is_closing;
            let is_busy = targets.len() >= MERGES_AT_ONCE || targets.values().any(|busy| *busy == merge.desired.into);
            if needs_turn && is_busy {
                queued.insert(name.clone());
            } else {
                targets.insert(name.clone(), merge.desired.into.clone());
                running.push(run(MergeJob { context, term, groups, version: merge.version }));
            }
        }
        context.merges().note_turns(|name| targets.contains_key(name) || backoffs.contains_key(name), queued);
        let is_idle = running.is_empty() && state.merges().next().is_none();
        let revision = state.revision();
        drop(state);
        if is_idle {
            context.wait_for_change((revision, term), now.plus(IDLE_MS)).await;
        }
        let pause = context.sleep(POLL_INTERVAL);
        if running.is_empty() {
            pause.await;
        } else if let Either::Left((Some((job, result)), _)) = select(pin!(running.next()), pause).await {
            targets.remove(job.name());
            note_result(&job, result, &mut backoffs);
        }
    }
}

async fn run(job: MergeJob<'_>) -> (MergeJob<'_>, Result<(), Interruption>) {
    let result = if job.groups.source.is_closing {
        let reopened = closing::reopen_after_doubt(&job).await;
        // A source that is still closed is tried again without a backoff.
        job.context.sleep(POLL_INTERVAL).await;
        Err(reopened.err().unwrap_or_else(|| "its last step was interrupted".to_owned()).into())
    } else {
        attempt::run(job.clone()).await
    };
    (job, result)
}

fn note_result(job: &MergeJob<'_>, result: Result<(), Interruption>, backoffs: &mut BTreeMap<GroupName, Backoff>) {
    let name = job.name();
    let interruption = match result {
        Err(interruption) if job.record(&job.context.state()).is_some() => interruption,
        _ => return,
    };
    let last_ms = backoffs.get(name).map_or(0, |backoff| backoff.delay_ms);
    let (reasons, delay_ms, wait_ms) = match interruption {
        Interruption::Waits(reasons) => (reasons, last_ms, BLOCKED_MS),
        Interruption::StartOver(why) => {
            warn!(target: "cfgserver::control", group = %name, why, "merge starts over");
            let delay_ms = (2 * last_ms).clamp(BLOCKED_MS, BACKOFF_MS_MAX);
            (vec![format!("starting over: {why}")], delay_ms, delay_ms)
        }
    };
    job.context.merges().of(name).phase = MergePhase::Preparing;
    job.show_waits(reasons);
    let desired = job.groups.desired.clone();
    backoffs.insert(
        name.clone(),
        Backoff { version: job.version, desired, until: job.context.now().plus(wait_ms), delay_ms },
    );
}

/// Fails with the first error reply.
fn accepted(replies: Vec<Reply>) -> Result<Vec<Reply>, String> {
    match replies.iter().find(|reply| matches!(reply, Reply::Error(_))) {
        Some(Reply::Error(text)) => Err(format!("a command was refused: {text}")),
        _ => Ok(replies),
    }
}

/// Returns the lines of `INFO commandstats` about the commands with these prefixes. They change whenever such a command has run.
fn calls_of(commandstats: &str, prefixes: &[&str]) -> String {
    let is_meant = |line: &&str| {
        line.strip_prefix("cmdstat_").is_some_and(|command| prefixes.iter().any(|prefix| command.starts_with(prefix)))
    };
    commandstats.lines().filter(is_meant).collect()
}

/// The commands that replace keys or functions wholesale, which tracking does not report key by key.
const WHOLESALE: &[&str] =
    &["flushall:", "flushdb:", "swapdb:", "function|load:", "function|delete:", "function|restore:", "function|flush:"];
