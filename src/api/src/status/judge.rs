//! Assesses a group's health: whether it has a primary and a replica eligible for promotion. Uses
//! the planner's own functions.

use std::collections::BTreeMap;

use cfgserver_failover::detection::Tally;
use cfgserver_failover::planner::{
    FailoverBlocker, Ineligible, PlannerInput, PlannerState, Selection, SelectionPurpose, failover_blocker,
    has_candidate, recovery_advice, select,
};
use cfgserver_model::text::{count, format_duration, shell};
use cfgserver_model::{Address, Group, Instant, Sighting, Verdict};
use cfgserver_state::{HalfData, State};

use super::downtime::never_seen_up;
use super::suspects::PrimaryTrouble;
use super::{
    Finding, GroupCondition, GroupHealth, GroupRow, LastSwitch, ReplicaShortage, StatusInput, down_since, nodes,
};

/// Maximum number of replicas named in a reason.
const NAMED_MAX: usize = 2;

/// Returns a group's condition, and the candidate selection with each replica's blockers.
pub(super) fn assess(
    sources: &StatusInput<'_>,
    group: &Group,
    seen: &BTreeMap<Address, Sighting>,
) -> (GroupCondition, Selection) {
    let selection = look(sources, group, seen, select);
    let health = match health(sources, group, seen, || selection.chosen.is_some()) {
        // A node that has just started has not probed the replicas yet, so it must not report them as unhealthy.
        GroupHealth::OneCopy if selection.ineligible.values().any(|unfit| *unfit == Ineligible::NotProbed) => {
            GroupHealth::Unknown
        }
        health => health,
    };
    (describe(sources, group, seen, health, &selection), selection)
}

/// Whether a group is healthy. Cheaper than [`assess`], and all that is shown for most groups.
pub(super) fn is_healthy(sources: &StatusInput<'_>, group: &Group, seen: &BTreeMap<Address, Sighting>) -> bool {
    health(sources, group, seen, || has_successor(sources, group, seen)) == GroupHealth::Ok
}

/// Whether a replica could take over.
pub(super) fn has_successor(sources: &StatusInput<'_>, group: &Group, seen: &BTreeMap<Address, Sighting>) -> bool {
    look(sources, group, seen, has_candidate)
}

impl GroupRow {
    pub(super) fn new(
        sources: &StatusInput<'_>,
        group: &Group,
        condition: GroupCondition,
        problems: &[Finding],
    ) -> Self {
        let pools = sources.state.pools_of(&group.name).iter();
        let mut problems = Vec::from_iter(problems.iter().map(|problem| problem.kind.clone()));
        problems.dedup();
        Self {
            name: group.name.to_string(),
            condition,
            pools: pools.map(ToString::to_string).collect(),
            problems,
            last_switch: LastSwitch::of(sources, group),
        }
    }
}

/// Runs a planner query on a group's replicas.
fn look<T>(
    sources: &StatusInput<'_>,
    group: &Group,
    seen: &BTreeMap<Address, Sighting>,
    question: fn(&PlannerInput<'_>, &PlannerState, SelectionPurpose, Instant) -> T,
) -> T {
    let purpose = group.outage.as_ref().map_or(SelectionPurpose::Standby, |_| SelectionPurpose::Outage);
    ask_planner(sources, group, seen, |input, now| {
        question(input, &PlannerState::at_first_sight(input, now), purpose, now)
    })
}

/// Returns why no replica can take over by plan, although one could in a failover.
pub(super) fn switchover_obstacle(
    sources: &StatusInput<'_>,
    group: &Group,
    seen: &BTreeMap<Address, Sighting>,
) -> Option<String> {
    let selection = ask_planner(sources, group, seen, |input, now| {
        select(input, &PlannerState::at_first_sight(input, now), SelectionPurpose::Planned, now)
    });
    let reasons: Vec<String> = selection.ineligible.iter().map(|(address, why)| format!("{address} {why}")).collect();
    (selection.eligible.is_empty() && !reasons.is_empty())
        .then(|| format!("no replica can take over: {}", reasons.join("; ")))
}

/// Asks the planner about a group as this node sees it, without the votes of the others.
pub(super) fn ask_planner<T>(
    sources: &StatusInput<'_>,
    group: &Group,
    seen: &BTreeMap<Address, Sighting>,
    question: impl FnOnce(&PlannerInput<'_>, Instant) -> T,
) -> T {
    let input = PlannerInput {
        group,
        sightings: seen,
        tally: &Tally::default(),
        fleet: sources.state,
        node: sources.node.id,
        times: sources.times,
    };
    question(&input, sources.now)
}

fn describe(
    sources: &StatusInput<'_>,
    group: &Group,
    seen: &BTreeMap<Address, Sighting>,
    health: GroupHealth,
    selection: &Selection,
) -> GroupCondition {
    let primary = seen.get(&group.primary);
    let mut shortage = None;
    let reason = match health {
        GroupHealth::Ok => String::new(),
        GroupHealth::NoPrimary => {
            let why = why_not_replaced(sources, group, seen, selection);
            // Name the primary too: otherwise an operator would restart the named replica, which has older data.
            match primary.and_then(down_since) {
                Some(_) => format!("primary {} is down; {why}", group.primary),
                None => why,
            }
        }
        GroupHealth::OneCopy if sources.state.half_data(group) == Some(HalfData::Lost) => {
            let former = with_former_primary(sources, group);
            let or = former.map(|former| format!("; {former}")).unwrap_or_default();
            format!("the primary was restarted, possibly without its data{or}")
        }
        GroupHealth::OneCopy => {
            if selection.ineligible.is_empty() {
                shortage = Some(ReplicaShortage::NoneKnown);
            } else if selection.ineligible.values().take(NAMED_MAX).any(|why| *why == Ineligible::PriorityZero) {
                shortage = Some(ReplicaShortage::PriorityZero);
            }
            // The primary serves, so promoting old data is no remedy.
            replica_reasons(selection).replace(Ineligible::OLD_DATA_HINT, "")
        }
        GroupHealth::Unknown => match PrimaryTrouble::of(sources, group, seen) {
            Some(trouble) => trouble.describe(group, seen, sources.now),
            None => unknown(primary),
        },
    };
    let primary_has = u64::from(health != GroupHealth::NoPrimary);
    GroupCondition {
        health,
        primary: group.primary.to_string(),
        down_ms: primary.and_then(down_since).map(|since| sources.now.since(since)),
        never_seen_up: primary.is_some_and(never_seen_up),
        copies: primary_has + selection.replicas_with_data,
        reason,
        shortage,
    }
}

/// Returns the health of a group whose primary is not known to serve clients; `None` if it does
/// serve them.
pub(super) fn without_primary(group: &Group, seen: &BTreeMap<Address, Sighting>) -> Option<GroupHealth> {
    let primary = seen.get(&group.primary);
    if group.outage.is_some() || primary.and_then(down_since).is_some() {
        return Some(GroupHealth::NoPrimary);
    }
    if !primary.is_some_and(|sighting| sighting.verdict == Verdict::Up) {
        return Some(GroupHealth::Unknown);
    }
    // Lookups do not return an unproven primary, so for clients the group has none.
    group.unproven.then_some(GroupHealth::NoPrimary)
}

fn health(
    sources: &StatusInput<'_>,
    group: &Group,
    seen: &BTreeMap<Address, Sighting>,
    can_fail_over: impl FnOnce() -> bool,
) -> GroupHealth {
    if let Some(health) = without_primary(group, seen) {
        return health;
    }
    // The nodes have yet to decide whether such a primary is lost.
    if PrimaryTrouble::of(sources, group, seen).is_some() {
        return GroupHealth::Unknown;
    }
    if can_fail_over() || is_alone_on_purpose(sources.state, group) { GroupHealth::Ok } else { GroupHealth::OneCopy }
}

/// Whether the group has no replica because the fleet file gives it a single instance.
fn is_alone_on_purpose(state: &State, group: &Group) -> bool {
    let applied = state.applied(group.id);
    applied.is_some_and(|applied| applied.instances.len() == 1) && group.replicas().next().is_none()
}

fn why_not_replaced(
    sources: &StatusInput<'_>,
    group: &Group,
    seen: &BTreeMap<Address, Sighting>,
    selection: &Selection,
) -> String {
    let is_down = |address: &Address| seen.get(address).and_then(down_since).is_some();
    let follows = seen.get(&group.primary).and_then(|sighting| sighting.last_info.as_ref()?.primary);
    if group.failover.is_none()
        && selection.replicas_with_data == 0
        && let Some(former) = with_former_primary(sources, group)
    {
        return former;
    }
    let advice = ask_planner(sources, group, seen, |input, now| {
        recovery_advice(input, &PlannerState::at_first_sight(input, now), now)
    });
    if let Some(advice) = advice {
        return advice;
    }
    if group.unproven && group.outage.is_none() && !is_down(&group.primary) {
        let (primary, name) = (group.primary, &group.name);
        let info = seen.get(&primary).and_then(|sighting| sighting.last_info.as_ref());
        if info.is_some_and(|info| info.loading) {
            return format!("{primary} is loading its data");
        }
        let is_empty = info.is_some_and(|info| info.keys == 0);
        let or =
            is_empty.then(|| format!(", or accept it without keys: cfgserver group reset {}", shell::operand(name)));
        return format!(
            "since the restore, {primary} was not seen as a primary with the data of the group: apply the present fleet file{}",
            or.unwrap_or_default()
        );
    }
    match failover_blocker(group, sources.times) {
        _ if group.failover.is_some() => "a failover is in progress".to_owned(),
        // Other nodes may reach a replica that the leader has refused. Then no reason is known here.
        Some(FailoverBlocker::NoGoodReplica) if !selection.ineligible.is_empty() => {
            match selection.countdown(sources.times.log) {
                Some(when) => format!("failover {when}: {}", against_replicas(group, selection)),
                None => {
                    against_replicas(group, selection) + &with_unproven_copy(group, seen, selection).unwrap_or_default()
                }
            }
        }
        Some(held @ FailoverBlocker::Braked(_)) if group.outage.is_some() => {
            let left_ms = held.remaining_ms(sources.times).unwrap_or_default();
            format!("{held}; the wait ends in {}", format_duration(left_ms))
        }
        // The monitored instance is itself a replica: SENTINEL MONITOR was given the wrong address.
        Some(FailoverBlocker::NoReplica) if follows.is_some() => {
            let other = follows.map(|other| other.to_string()).unwrap_or_default();
            format!("it is a replica of {other}: monitor that instance instead")
        }
        Some(held) => held.to_string(),
        None if !sources.source().is_current() => "no failover is possible: there is no leader".to_owned(),
        None => match (nodes::failover_obstacle(sources, group), &group.outage) {
            (Some(why), _) => format!("no failover is possible: {why}"),
            (None, None) => "waiting for a quorum of nodes to confirm it".to_owned(),
            (None, Some(_)) => "a replica is being selected".to_owned(),
        },
    }
}

/// Returns advice for recovering a group's data as of its split, while the former primary still has
/// it.
fn with_former_primary(sources: &StatusInput<'_>, group: &Group) -> Option<String> {
    let former = sources.state.former_primary(group)?;
    let arguments = shell::operand_with(&group.name, "--allow-old-data");
    Some(format!("{former} has the data from when the group was split: cfgserver failover {arguments}"))
}

/// Returns advice for a group whose only keys are on replicas that the nodes have never seen in sync, as after a restore from an old
/// backup. Only an operator can tell whether those keys are the group's.
fn with_unproven_copy(group: &Group, seen: &BTreeMap<Address, Sighting>, selection: &Selection) -> Option<String> {
    if selection.replicas_with_data > 0 {
        return None;
    }
    let unproven = selection.ineligible.iter().filter(|(_, why)| **why == Ineligible::NeverInSync);
    let infos = unproven.filter_map(|(address, _)| Some((address, seen.get(address)?.last_info.as_deref()?)));
    let with_keys = infos.filter(|(_, info)| info.keys > 0);
    let (address, info) = with_keys.max_by_key(|(_, info)| info.data_offset())?;
    let options = format!("--allow-old-data {}", shell::option("--to", address));
    Some(format!(
        "; {address} has {}. If that is the group's data: cfgserver failover {}",
        count(info.keys, "key"),
        shell::operand_with(&group.name, &options)
    ))
}

fn replica_reasons(selection: &Selection) -> String {
    if selection.ineligible.is_empty() {
        return "no replica is known".to_owned();
    }
    let named = selection.ineligible.iter().take(NAMED_MAX);
    let named: Vec<String> = named.map(|(address, unfit)| format!("replica {address} {unfit}")).collect();
    match selection.ineligible.len().saturating_sub(NAMED_MAX) {
        0 => named.join("; "),
        more => format!("{}; and {more} more", named.join("; ")),
    }
}

/// Says why no replica replaces a lost primary, and how to promote one anyway.
fn against_replicas(group: &Group, selection: &Selection) -> String {
    let reasons = replica_reasons(selection);
    if !reasons.contains(Ineligible::OLD_DATA_HINT) {
        return reasons;
    }
    format!(
        "{}. To accept the loss: cfgserver failover {}",
        reasons.replace(Ineligible::OLD_DATA_HINT, ""),
        shell::operand_with(&group.name, "--allow-old-data")
    )
}

fn unknown(primary: Option<&Sighting>) -> String {
    match primary {
        Some(sighting) if sighting.locked_out => format!(
            "the primary rejects the node's credentials or has too many clients, or TLS fails: {}",
            sighting.last_error()
        ),
        Some(sighting) if !sighting.last_error().is_empty() => {
            format!("the node cannot read the primary: {}", sighting.last_error())
        }
        _ => "the node has not seen all instances yet".to_owned(),
    }
}
