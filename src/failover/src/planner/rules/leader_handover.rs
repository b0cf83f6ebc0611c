//! *Leadership follows reach*: a leader that reaches no candidate hands leadership to a node that reaches one.

use std::collections::{BTreeMap, BTreeSet};

use cfgserver_model::defects::{self, Mutation};
use cfgserver_model::{Address, DurationMs, Instant, NodeId};

use crate::planner::facts::group::Facts;
use crate::planner::rules::confirmed_writes::Unconfirmed;
use crate::planner::rules::eligibility::Ineligible;
use crate::planner::rules::selection::Selection;

/// How long a leader keeps leadership before it may hand it over, so that leadership does not travel in circles.
const COOL_DOWN_MS: DurationMs = 5_000;
/// How long an alarm must last before reports of other nodes about candidates count: when a host dies with all its
/// instances, not all nodes notice at the same time.
const SETTLE_MS: DurationMs = 1_000;

/// The decision whether to hand leadership to another node.
pub(crate) enum Handover {
    /// No other node reaches a candidate.
    None,
    /// Another node reaches a candidate, but the handover must wait until this time: leadership
    /// moved, or the alarm began, too recently.
    NotBefore(Instant),
    /// Hand leadership to the given node.
    Node(NodeId),
}

/// Picks the node that would promote the most replicas that this node cannot reach. Called when
/// this node has no candidate. Seeing a replica Up is not enough: the other node may find it
/// ineligible for another reason, and would hand leadership back.
pub(crate) fn node_with_candidates(facts: &Facts<'_>, selection: &Selection) -> Handover {
    let unreached = |unfit: &Ineligible| {
        matches!(
            unfit,
            Ineligible::Down
                | Ineligible::Locked
                | Ineligible::NotProbed
                | Ineligible::Disconnected
                | Ineligible::Unresponsive
                | Ineligible::NoInfo
                | Ineligible::InfoTooOld
                | Ineligible::Unconfirmed(Unconfirmed::Absent(_))
        )
    };
    let wanted: Vec<Address> = selection
        .ineligible
        .iter()
        .filter(|(address, unfit)| unreached(unfit) && on_record(facts, **address))
        .map(|(address, _)| *address)
        .collect();
    let settled = facts.state.alarm_at.unwrap_or(facts.state.took_over_at).plus(SETTLE_MS);
    match node_with_most(facts, &facts.input.tally.eligible, &wanted) {
        Handover::Node(_) if facts.now < settled => Handover::NotBefore(settled),
        handover => handover,
    }
}

/// Picks a node that reaches the committed candidate.
pub(crate) fn node_for_candidate(facts: &Facts<'_>, candidate: Address) -> Handover {
    node_with_most(facts, &facts.input.tally.reachable, &[candidate])
}

/// Whether the record of a replica allows its promotion.
fn on_record(facts: &Facts<'_>, address: Address) -> bool {
    let member = facts.group.members.get(&address);
    member.is_some_and(|member| member.synced && member.quarantine.is_none())
}

/// The other node that reports most of the `wanted` replicas.
fn node_with_most(facts: &Facts<'_>, reported: &BTreeMap<NodeId, BTreeSet<Address>>, wanted: &[Address]) -> Handover {
    let own = facts.input.node;
    let has = |node: &NodeId| {
        let reported = reported.get(node);
        reported.map_or(0, |reported| wanted.iter().filter(|address| reported.contains(address)).count())
    };
    let peers = reported.keys().filter(|node| **node != own);
    let Some(best) = peers.max_by_key(|node| (has(node), std::cmp::Reverse(**node))) else {
        return Handover::None;
    };
    if has(best) == 0 {
        return Handover::None;
    }
    let since = facts.state.offered_at.unwrap_or_default().max(facts.state.took_over_at);
    let cool_down_ms = if defects::is_on(Mutation::NoCoolDown) { 0 } else { COOL_DOWN_MS };
    let due = since.plus(cool_down_ms);
    if facts.now < due { Handover::NotBefore(due) } else { Handover::Node(*best) }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use cfgserver_model::testing::{ADDRESSES, group, member};

    use super::*;
    use crate::detection::Tally;
    use crate::planner::input::PlannerInput;
    use crate::planner::state::PlannerState;
    use crate::planner::testing::scene;

    const TOOK_OVER: Instant = Instant(1_000_000);

    /// Which node should lead when node 2 reaches the candidate and node 1, the leader, does not.
    fn handover(memory: &PlannerState, now: Instant) -> Handover {
        let (group, sightings) = (group(), BTreeMap::new());
        let mut tally = Tally::default();
        tally.reachable.insert(2, [ADDRESSES[1]].into());
        let input = PlannerInput { group: &group, sightings: &sightings, tally: &tally, ..scene() };
        node_for_candidate(&Facts::new(&input, memory, now), ADDRESSES[1])
    }

    /// Two nodes that each saw a replica Up, and found the other's unfit, handed leadership back and forth.
    #[test]
    fn a_node_that_would_not_promote_the_replicas_it_reaches_does_not_get_leadership() {
        let mut group = group();
        group.members.insert(ADDRESSES[1], member("b"));
        let selection =
            Selection { ineligible: BTreeMap::from([(ADDRESSES[1], Ineligible::Down)]), ..Selection::default() };
        let handover = |fit: BTreeSet<Address>| {
            let mut tally = Tally::default();
            tally.reachable.insert(2, [ADDRESSES[1]].into());
            tally.eligible.insert(2, fit);
            let input = PlannerInput { group: &group, tally: &tally, ..scene() };
            let memory = PlannerState::new(TOOK_OVER);
            node_with_candidates(&Facts::new(&input, &memory, TOOK_OVER.plus(60_000)), &selection)
        };
        assert!(matches!(handover([ADDRESSES[1]].into()), Handover::Node(2)));
        assert!(matches!(handover(BTreeSet::new()), Handover::None));
    }

    #[test]
    fn the_cool_down_begins_anew_when_leadership_was_offered_for_any_group() {
        let mut memory = PlannerState::new(TOOK_OVER);
        let due = TOOK_OVER.plus(COOL_DOWN_MS);
        assert!(matches!(handover(&memory, TOOK_OVER), Handover::NotBefore(at) if at == due));
        assert!(matches!(handover(&memory, due), Handover::Node(2)));
        memory.leadership_offered(due);
        let again = due.plus(COOL_DOWN_MS);
        assert!(matches!(handover(&memory, due.plus(1)), Handover::NotBefore(at) if at == again));
        assert!(matches!(handover(&memory, again), Handover::Node(2)));
    }
}
