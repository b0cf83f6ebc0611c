//! The text of `CFG EXPLAIN`: why a group is not failed over, or how far its failover is.
//!
//! Decides nothing itself, but calls the same functions as the planner.

pub(super) mod advice;

use std::collections::BTreeMap;

use cfgserver_model::text::{count, format_loss, format_loss_with_verdict, shell};
use cfgserver_model::{
    AbortedFailover, Address, DurationMs, Failover, FailoverAbortReason, FailoverStage, Instant, LostWrites, NodeId,
    ReconfStep, Role, Switch, UnmanagedReason, Verdict,
};
use cfgserver_protocol::VoteVerdict;

use crate::planner::case::Case;
use crate::planner::explain::advice::recovery_advice;
use crate::planner::facts::group::Facts;
use crate::planner::facts::sync_source::has_the_only_keys;
use crate::planner::input::PlannerInput;
use crate::planner::rules::blockers::{FailoverBlocker, failover_blocker};
use crate::planner::rules::brake::BRAKE_HOLD_MS;
use crate::planner::rules::ended_primary;
use crate::planner::rules::purpose::SelectionPurpose;
use crate::planner::rules::returning_link::awaits_primary_until;
use crate::planner::rules::selection::{Selection, select};
use crate::planner::state::PlannerState;
use crate::planner::state::watches::LastDecision;

/// Each electorate node's vote about the primary; `None` if it has no fresh one.
pub type VerdictsByNode = BTreeMap<NodeId, Option<VoteVerdict>>;

/// Returns the lines of the `CFG EXPLAIN` reply. Only the leader has the votes and a populated
/// planner state.
pub fn explain(
    input: &PlannerInput<'_>,
    memory: &PlannerState,
    voices: Option<&VerdictsByNode>,
    now: Instant,
) -> Vec<String> {
    let group = input.group;
    let selection = select(input, memory, purpose(input, memory), now);
    let mut lines = vec![format!(
        "group {}: primary {}, epoch {}, config epoch {}, version {}",
        group.name, group.primary, group.epoch, group.config_epoch, group.version
    )];
    lines.push(format!("state: {}", state(input)));
    lines.extend(group.failover.as_ref().map(|failover| open_failover(input, failover)));
    lines.push(format!("next attempt: {}", next_attempt(input, memory, &selection, now)));
    if let Some(held) = held(input, &selection) {
        lines.push(format!("held back: {held}"));
    }
    lines.extend(memory.last_decision.as_deref().map(|last| decision(last, now)));
    lines.push(votes(input, voices));
    if let Some(voices) = voices {
        lines.extend(voices.iter().map(|(node, voice)| of_node(input, *node, *voice)));
    }
    lines.push(format!("node {} sees {}: {}", input.node, group.primary, seen(input, group.primary, now)));
    for (address, _) in group.replicas() {
        let fit = fitness(&selection, *address);
        let left = if has_the_only_keys(group, input.sightings, *address) {
            "; it is not reconfigured: the primary has no keys"
        } else {
            ""
        };
        lines.push(format!("replica {address}: {}; {fit}{left}", seen(input, *address, now)));
    }
    lines.extend(group.abort.as_ref().map(|abort| last_abort(input, abort)));
    lines.extend(group.switches.last().map(|switch| last_switch(input, switch)));
    lines.extend(group.lost.as_ref().map(|lost| lost_writes(input, lost)));
    lines
}

/// Names the cases by which the leader is deciding, or has last decided.
fn decision(last: &LastDecision, now: Instant) -> String {
    let (cases, since) = (Case::join(&last.cases), span(now.since(last.at)));
    if last.is_over {
        format!("last decision, {since} ago: {cases}")
    } else {
        format!("decision, for {since}: {cases}")
    }
}

/// Returns why an automatic failover is blocked. A missing candidate is reported before the brake,
/// since that is what needs fixing.
fn held(input: &PlannerInput<'_>, selection: &Selection) -> Option<FailoverBlocker> {
    match failover_blocker(input.group, input.times) {
        Some(FailoverBlocker::Braked(_)) if input.outage_agreed() && selection.chosen.is_none() => {
            Some(FailoverBlocker::NoGoodReplica)
        }
        Some(FailoverBlocker::Braked(_)) if input.primary_is_gone() => None,
        held => held,
    }
}

/// The purpose of a failover if it began now.
fn purpose(input: &PlannerInput<'_>, memory: &PlannerState) -> SelectionPurpose {
    match memory.emptied_at() {
        Some(since) => SelectionPurpose::Returned { since },
        None if input.any_node_sees_down() || input.primary_is_vacant() => SelectionPurpose::Outage,
        None => SelectionPurpose::Standby,
    }
}

fn state(input: &PlannerInput<'_>) -> String {
    let group = input.group;
    match &group.outage {
        Some(outage) => format!("the primary is down, agreed {} ago", span(ago(input, outage.since.0))),
        None if input.tally.down >= group.config.quorum => {
            "enough nodes see the primary down, but a majority sees it up: no failover".to_owned()
        }
        None if input.primary_is_vacant() => format!("the primary {}", vacancy(input)),
        None if input.any_node_sees_down() => "some nodes see the primary down, but fewer than the quorum".to_owned(),
        None if group.failover.is_some() => "a failover is in progress".to_owned(),
        None if input.sightings.get(&group.primary).is_some_and(|seen| seen.busy_since.is_some()) => {
            "the primary is busy".to_owned()
        }
        None => unknown_to_node(input).unwrap_or_else(|| "no failure seen".to_owned()),
    }
}

/// Describes what this node sees at the address of a primary whose process has ended.
fn vacancy(input: &PlannerInput<'_>) -> &'static str {
    if is_primary_loading(input) { "has restarted, and is loading its data" } else { "refuses connections" }
}

fn is_primary_loading(input: &PlannerInput<'_>) -> bool {
    let seen = input.sightings.get(&input.group.primary);
    seen.is_some_and(|seen| !seen.refused && seen.last_info.as_ref().is_some_and(|info| info.loading))
}

/// Says when a primary whose process has ended is replaced, once the nodes agree on that.
fn early_attempt(input: &PlannerInput<'_>, memory: &PlannerState, now: Instant) -> Option<String> {
    let facts = Facts::new(input, memory, now);
    let due = ended_primary::due_at(&facts)?;
    if now < due {
        return Some(format!("in {}, if a replica was connected to the end", span(due.since(now))));
    }
    Some(match ended_primary::doubt(&facts).map(|doubt| doubt.outcome) {
        None => "at once".to_owned(),
        Some(doubt) if is_primary_loading(input) => format!("none while the primary loads, because {doubt}"),
        Some(doubt) => format!("after down-after-milliseconds, because {doubt}"),
    })
}

/// Why this node does not know the state of a primary that replies.
fn unknown_to_node(input: &PlannerInput<'_>) -> Option<String> {
    let sighting = input.sightings.get(&input.group.primary)?;
    if sighting.locked_out {
        return Some(
            "the primary refuses the login of this node: check auth-user, auth-pass and maxclients".to_owned(),
        );
    }
    let fault = sighting.info_error()?;
    Some(format!("the primary replies, but its replicas are unknown because its INFO cannot be used: {fault}"))
}

fn open_failover(input: &PlannerInput<'_>, failover: &Failover) -> String {
    let stage = match &failover.stage {
        FailoverStage::Promote => "is being promoted".to_owned(),
        FailoverStage::Undo { .. } => {
            "is not promoted, and the old primary gets its role and its writes back".to_owned()
        }
        FailoverStage::Reconfigure { steps } => {
            let left = |step: &&ReconfStep| !matches!(step, ReconfStep::Done | ReconfStep::GivenUp);
            let left = steps.values().filter(left).count();
            format!("was promoted, replicas left to reconfigure: {left}")
        }
    };
    let (epoch, candidate) = (failover.epoch, failover.candidate);
    let since = span(ago(input, failover.opened_at.0));
    format!("failover {epoch}, opened {since} ago: {candidate} {stage}")
}

fn next_attempt(input: &PlannerInput<'_>, memory: &PlannerState, selection: &Selection, now: Instant) -> String {
    let group = input.group;
    if group.failover.is_some() {
        return "after the failover in progress".to_owned();
    }
    if let Some(advice) = recovery_advice(input, memory, now) {
        return advice;
    }
    let left = |held: &FailoverBlocker| held.remaining_ms(input.times).map(span);
    let awaits = |(candidate, _): &(Address, _)| awaits_primary_until(input, memory, *candidate, now);
    match held(input, selection) {
        Some(FailoverBlocker::Disabled(UnmanagedReason::Observed)) => format!(
            "never in mode observe; to end that: cfgserver group set {} mode=manage",
            shell::operand(&group.name)
        ),
        Some(held @ FailoverBlocker::Disabled(UnmanagedReason::FailoverOff(_))) => match left(&held) {
            Some(left) => format!("not for another {left}, then at once if the primary is down"),
            None => format!("after cfgserver group resume {}", shell::operand(&group.name)),
        },
        Some(FailoverBlocker::NoReplica) => "when the group has a replica".to_owned(),
        Some(held @ FailoverBlocker::Braked(_)) if group.outage.is_none() => format!(
            "when the primary has been down for {}; the backoff ends in {}",
            span(BRAKE_HOLD_MS),
            left(&held).unwrap_or_default()
        ),
        Some(held @ FailoverBlocker::Braked(_)) => {
            format!("not for another {}", left(&held).unwrap_or_default())
        }
        _ if !input.outage_agreed() => early_attempt(input, memory, now).unwrap_or_else(|| {
            format!("when the quorum of {} sees the primary down", count(group.config.quorum.into(), "node"))
        }),
        _ if selection.chosen.is_some() => match selection.chosen.as_ref().and_then(awaits) {
            Some(until) => {
                format!("in {}, unless the primary comes back into sight as its replica did", span(until.since(now)))
            }
            None => "at once".to_owned(),
        },
        _ if selection.wait().is_some() => selection.countdown(input.times.log).unwrap_or_default(),
        _ => match memory.failed_candidates.values().map(|failed| failed.until).filter(|at| *at > now).min() {
            Some(until) => format!("when a replica can be promoted, or in {}", span(until.since(now))),
            None => "when a replica can be promoted".to_owned(),
        },
    }
}

fn votes(input: &PlannerInput<'_>, voices: Option<&VerdictsByNode>) -> String {
    let quorum = input.group.config.quorum;
    if voices.is_none() {
        return format!("votes: known to the leader only; quorum {quorum}");
    }
    let tally = input.tally;
    let few = if quorum > tally.electorate {
        ", more than there are nodes: no automatic failover until it is lower"
    } else {
        ""
    };
    let (down, up, nodes) = (tally.down, tally.up, tally.electorate);
    let nodes = count(nodes as u64, "node");
    let ended = match tally.ended {
        0 => String::new(),
        ended => format!(", and {ended} for a process that has ended"),
    };
    format!("votes: {down} down, {up} up of {nodes}{ended}; quorum {quorum}{few}")
}

fn of_node(input: &PlannerInput<'_>, node: NodeId, voice: Option<VoteVerdict>) -> String {
    let verdict = match voice {
        Some(VoteVerdict::Down) => "down",
        Some(VoteVerdict::Up) => "up",
        Some(VoteVerdict::Unknown) => "state unknown",
        None => return format!("node {node}: no vote received"),
    };
    let reach = input.tally.reachable.get(&node).into_iter().flatten();
    let reach: Vec<String> = reach.map(Address::to_string).collect();
    let reach = if reach.is_empty() { "no replica".to_owned() } else { reach.join(", ") };
    let leads = if node == input.node { " (leads)" } else { "" };
    format!("node {node}{leads}: {verdict}; reaches {reach}")
}

fn seen(input: &PlannerInput<'_>, address: Address, now: Instant) -> String {
    let Some(sighting) = input.sightings.get(&address) else {
        return "not seen yet".to_owned();
    };
    let mut text = match sighting.verdict {
        Verdict::Up => "up".to_owned(),
        Verdict::Down { since } => format!("down for {}", span(now.since(sighting.last_alive_at().unwrap_or(since)))),
        Verdict::Unknown => "state unknown".to_owned(),
    };
    if let Some(info) = &sighting.last_info {
        let (role, offset) = match info.role {
            Role::Primary => ("master", info.primary_offset),
            Role::Replica => ("replica", info.replica_offset),
        };
        text.push_str(&format!(", {role}, offset {offset}, {}", count(info.keys, "key")));
        if let Some(at) = sighting.last_info_at {
            text.push_str(&format!(" {} ago", span(now.since(at))));
        }
    }
    if let Some(error) = &sighting.error {
        text.push_str(&format!(", last error: {error}"));
    }
    text
}

fn fitness(selection: &Selection, address: Address) -> String {
    match (selection.ineligible.get(&address), &selection.chosen) {
        (Some(why), _) => format!("cannot be promoted: {why}"),
        (None, Some((chosen, _))) if *chosen == address => "would be promoted".to_owned(),
        (None, _) => "could be promoted".to_owned(),
    }
}

/// Describes the unreplicated writes that a former primary had when it came back.
fn lost_writes(input: &PlannerInput<'_>, known: &LostWrites) -> String {
    let since = span(ago(input, known.at.0));
    let saved = known.saved.as_ref();
    let saved = saved.map_or_else(String::new, |saved| {
        format!(", saved on node {}: cfgserver lost {}", saved.node, shell::operand(&input.group.name))
    });
    if let Some(kept) = &known.kept {
        let (loss, instance) = (format_loss(&known.loss), known.instance);
        return format!("{instance}: {loss}, saved by keeper {} in {}", kept.keeper, kept.file);
    }
    let has_switched = input.group.switches.last().is_some_and(|last| last.at > known.at);
    let what = match (known.instance == input.group.primary, has_switched) {
        (true, false) => "lost data",
        (true, true) => "was checked for lost writes",
        (false, _) => "became a replica",
    };
    format!("{} {what} {since} ago: {}{saved}", known.instance, format_loss_with_verdict(&known.loss, known.confirmed))
}

fn last_abort(input: &PlannerInput<'_>, abort: &AbortedFailover) -> String {
    let why = match &abort.fault {
        FailoverAbortReason::NoGoodReplica => "no replica could be promoted",
        FailoverAbortReason::Candidate(why) | FailoverAbortReason::Primary(why) => why,
        FailoverAbortReason::PrimaryBack => "the primary was back",
        FailoverAbortReason::Timeout => "failover-timeout was over",
    };
    let reasons = abort.replicas.iter().map(|(address, why)| format!("; {address}: {why}"));
    let reasons: String = reasons.collect();
    let since = span(ago(input, abort.at.0));
    format!("last attempt ended without a switch {since} ago (epoch {}): {why}{reasons}", abort.epoch)
}

fn last_switch(input: &PlannerInput<'_>, switch: &Switch) -> String {
    let since = span(ago(input, switch.at.0));
    let cause = if switch.automatic { "automatic" } else { "by an operator" };
    format!("last switch {since} ago: {} to {}, {cause}", switch.from, switch.to)
}

fn ago(input: &PlannerInput<'_>, at: u64) -> DurationMs {
    input.times.log.0.saturating_sub(at)
}

/// Formats a length of time.
fn span(ms: DurationMs) -> String {
    match ms {
        0..10_000 => format!("{ms} ms"),
        10_000..600_000 => format!("{} s", ms / 1_000),
        600_000..36_000_000 => format!("{} min", ms / 60_000),
        _ => format!("{} h", ms / 3_600_000),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
