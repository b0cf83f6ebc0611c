//! *Single switch point*: finds a switch that an operator or a Sentinel has made. A committed entry adopts it, once enough nodes see it.

use cfgserver_model::Address;

use crate::planner::facts::group::Facts;
use crate::planner::facts::history::{Extent, Kinship};
use crate::planner::facts::member::{Link, MemberFacts};
use crate::planner::facts::names::address_in_doubt;
use crate::planner::facts::succession::{common_source, needs_unanimity};
use crate::planner::rules::waiting::endangers_primary;

/// Detects an external switch in mode `observe`: one member became a master, and the recorded
/// primary is down, is a replica, or has lost all its replicas to that member. (In a manual
/// failover, Sentinel reconfigures the old primary last, about ten seconds later, when its clients
/// are gone.)
///
/// It is not enough that only other nodes see the primary down. INFO from before the last switch is
/// ignored, or two masters would be adopted in turn.
pub(crate) fn made_by_others(facts: &Facts<'_>) -> Option<Address> {
    let is_gone = if facts.sees_up(facts.group.primary) {
        facts.primary().is_some_and(|primary| primary.link != Link::Master)
    } else {
        facts.input.outage_agreed()
    };
    let is_new_master =
        |member: &&MemberFacts<'_>| is_synced_master(facts, member) && facts.is_read_since_last_switch(member);
    let master = only(facts.replicas().filter(is_new_master))?;
    let has_switched = is_gone || all_others_follow(facts, master);
    (has_switched && may_adopt(facts, master)).then_some(master)
}

/// Whether other replicas are Up and all of them replicate from `master`. Without any, a switch is
/// indistinguishable from a detached replica.
fn all_others_follow(facts: &Facts<'_>, master: Address) -> bool {
    let others = facts.group.replicas().map(|(other, _)| *other);
    let others = Vec::from_iter(others.filter(|other| *other != master && facts.sees_up(*other)));
    let follows = |other: &MemberFacts<'_>| other.link != Link::Master && other.info.primary == Some(master);
    !others.is_empty() && others.iter().all(|other| facts.member(*other).is_some_and(follows))
}

/// Detects a manual switch in which the recorded primary was pointed at a master that has been in sync with the group.
pub(crate) fn followed_by_primary(facts: &Facts<'_>) -> Option<Address> {
    let master = facts.member(facts.demoted_primary()?.info.primary?)?;
    let is_switch = is_synced_master(facts, master) && !endangers_primary(facts, master);
    (is_switch && may_adopt(facts, master.address)).then_some(master.address)
}

/// Returns the master whose data the recorded primary has copied, even if that master was never seen in sync with the group.
pub(crate) fn source_of_primarys_data(facts: &Facts<'_>) -> Option<Address> {
    let copy = facts.demoted_primary().filter(|copy| !copy.info.loading)?;
    let is_source = |master: &&MemberFacts<'_>| {
        if !copy.has_ids() {
            return copy.info.is_streaming() && copy.info.primary == Some(master.address);
        }
        master.to_primary == Kinship::Same && master.extent() >= Extent::received_by(&copy.info)
    };
    let mut masters = facts.replicas().filter(|member| facts.is_healthy_master(member));
    masters.find(is_source).map(|master| master.address)
}

/// Detects a switch in which the recorded primary has copied a master.
pub(crate) fn copied_by_primary(facts: &Facts<'_>) -> Option<Address> {
    source_of_primarys_data(facts).filter(|master| may_adopt(facts, *master))
}

/// Detects the one member that an operator has promoted since the primary was lost.
pub(crate) fn promoted_by_hand(facts: &Facts<'_>) -> Option<Address> {
    let group = facts.group;
    // With confirmed writes, the old primary may not be fenced, and only `ALLOW-OLD-DATA` waives that check.
    if group.manages_minimum() {
        return None;
    }
    let served_at = facts.sighting(group.primary)?.continuity.served_at;
    let is_promoted = |member: &&MemberFacts<'_>| {
        let promoted_at = facts.sighting(member.address).and_then(|seen| seen.continuity.promoted_at);
        // The promotion is not an operator's if it may be the delayed order of an aborted failover. A member in another
        // region is not adopted either, because failovers stay in their region.
        let given_up_at = group.given_up.get(&member.address);
        let may_be_ordered = given_up_at.is_some_and(|at| Some(facts.instant_of(*at)) >= served_at);
        let is_near = !facts.input.fleet.are_apart(group.primary, member.address);
        promoted_at > served_at && !may_be_ordered && is_near && facts.is_healthy_master(member)
    };
    only(facts.replicas().filter(is_promoted)).filter(|master| may_adopt(facts, *master))
}

/// Returns the address of the member, if there is exactly one.
pub(crate) fn only<'f, 'a: 'f>(mut members: impl Iterator<Item = &'f MemberFacts<'a>>) -> Option<Address> {
    let first = members.next()?;
    members.next().is_none().then_some(first.address)
}

/// Whether the switch to a master can be committed now.
pub(crate) fn may_adopt(facts: &Facts<'_>, master: Address) -> bool {
    let is_identified = facts.member(master).is_some_and(|member| !address_in_doubt(facts, member));
    let is_disputed = needs_unanimity(facts.group) && common_source(facts) != Some(master);
    is_identified && !is_disputed && enough_reach(facts, master)
}

fn is_synced_master(facts: &Facts<'_>, member: &MemberFacts<'_>) -> bool {
    member.record.synced && facts.is_healthy_master(member)
}

/// Whether a quorum of nodes, this one included, reaches the new master.
fn enough_reach(facts: &Facts<'_>, master: Address) -> bool {
    let tally = facts.input.tally;
    let others = tally.reachable.iter().filter(|(node, reach)| **node != facts.input.node && reach.contains(&master));
    let quorum = facts.group.config.quorum.min(tally.electorate.max(1));
    others.count() + 1 >= quorum as usize
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};
    use std::sync::Arc;

    use cfgserver_model::testing::{ADDRESSES, group, healthy_info, member};
    use cfgserver_model::{Instant, LinkState, Role, Sighting, Verdict};

    use super::*;
    use crate::detection::Tally;
    use crate::planner::input::PlannerInput;
    use crate::planner::state::PlannerState;
    use crate::planner::testing::scene;

    const NOW: Instant = Instant(1_000_000);

    fn seen(run_id: &str, role: Role, verdict: Verdict) -> Sighting {
        Sighting {
            verdict,
            link: LinkState::Connected,
            last_info: Some(Arc::new(healthy_info(run_id, role))),
            last_info_at: Some(NOW),
            ..Sighting::default()
        }
    }

    /// Whether a switch is adopted when two of three nodes see the primary Down and a member is a master. `primary` is
    /// the verdict of this node, `switched_at` the time of the last switch.
    fn adopts(primary: Verdict, switched_at: Option<Instant>) -> bool {
        let mut group = group();
        group.members.insert(ADDRESSES[1], member("b"));
        let sightings = BTreeMap::from([
            (ADDRESSES[0], seen("a", Role::Primary, primary)),
            (ADDRESSES[1], seen("b", Role::Primary, Verdict::Up)),
        ]);
        let reach = [1, 2].map(|node| (node, BTreeSet::from([ADDRESSES[1]])));
        let tally = Tally { down: 2, electorate: 3, reachable: BTreeMap::from(reach), ..Tally::default() };
        let mut memory = PlannerState::new(NOW);
        memory.switch_known = switched_at.map(|at| (1, at));
        let input = PlannerInput { group: &group, sightings: &sightings, tally: &tally, ..scene() };
        made_by_others(&Facts::new(&input, &memory, NOW)).is_some()
    }

    const DOWN: Verdict = Verdict::Down { since: NOW };

    /// Two members were masters for this node, which had not noticed yet that one had died: each was adopted in turn.
    #[test]
    fn a_switch_is_adopted_if_this_node_sees_the_outage_and_by_newer_info_than_the_last_switch() {
        assert!(adopts(DOWN, None));
        assert!(!adopts(Verdict::Up, None), "other nodes see the primary down, this one does not");
        assert!(adopts(DOWN, Some(NOW)));
        assert!(!adopts(DOWN, Some(NOW.plus(1))), "INFO from before the last switch");
    }
}
