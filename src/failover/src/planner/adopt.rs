//! *Single switch point*: a switch that an operator or a Sentinel made is adopted by a committed entry, once enough
//! nodes see it.

use std::sync::Arc;

use cfgserver_model::{Address, InstanceInfo, Member, Role};
use cfgserver_state::{Command, SwitchProof};

use crate::planner::durability::restored;
use crate::planner::host_names;
use crate::planner::plan_builder::PlanBuilder;
use crate::planner::safety::identity::same_replid;

/// Detects an external switch in mode `observe`: one member became a master, and the recorded
/// primary is down, is a replica, or has lost all its replicas to that member. (In a manual
/// failover, Sentinel reconfigures the old primary last, about ten seconds later, when its clients
/// are gone.)
///
/// It is not enough that only other nodes see the primary down. INFO from before the last switch is
/// ignored, or two masters would be adopted in turn.
pub(super) fn made_by_others(builder: &PlanBuilder<'_>) -> Option<Command> {
    let primary = builder.group.primary;
    let follows = builder.sees_up(primary)
        && builder
            .info(primary)
            .is_some_and(|(info, _)| info.role == Role::Replica);
    let gone = follows || builder.input.outage_agreed() && !builder.sees_up(primary);
    let masters: Vec<Address> = builder
        .group
        .replicas()
        .map(|(address, _)| *address)
        .filter(|address| is_master(builder, *address) && seen_since_the_last_switch(builder, *address))
        .collect();
    match masters.as_slice() {
        [only] if gone || all_others_follow(builder, *only) => adopt(builder, *only),
        _ => None,
    }
}

fn seen_since_the_last_switch(builder: &PlanBuilder<'_>, address: Address) -> bool {
    let switched_at = builder.state.switch_known.map(|(_, at)| at);
    let seen_at = builder.info(address).map(|(_, at)| at);
    switched_at.is_none_or(|switched_at| seen_at.is_some_and(|seen_at| seen_at >= switched_at))
}

/// Whether other replicas are Up and all of them replicate from `address`. Without any, a switch is
/// indistinguishable from a detached replica.
fn all_others_follow(builder: &PlanBuilder<'_>, address: Address) -> bool {
    let others = builder.group.replicas().map(|(other, _)| *other);
    let others: Vec<Address> = others
        .filter(|other| *other != address && builder.sees_up(*other))
        .collect();
    let follows = |other: &Address| {
        builder
            .info(*other)
            .is_some_and(|(info, _)| info.role == Role::Replica && info.primary == Some(address))
    };
    !others.is_empty() && others.iter().all(follows)
}

/// Detects a manual switch, in which the recorded primary replicates from a member that is a
/// master, and returns the command to adopt it.
pub(super) fn followed_by_primary(builder: &PlanBuilder<'_>) -> Option<Command> {
    match primary_as_replica(builder)?.primary {
        Some(address) if is_master(builder, address) => adopt(builder, address),
        _ => None,
    }
}

/// Returns the INFO in which the recorded primary reports `role:slave`. Before its promotion it was a replica of the former primary, so
/// INFO from then does not count.
pub(super) fn primary_as_replica(builder: &PlanBuilder<'_>) -> Option<Arc<InstanceInfo>> {
    let primary = builder.group.primary;
    let is_current = builder.is_connected(primary) && seen_since_the_last_switch(builder, primary);
    let (info, _) = builder.info(primary).filter(|_| is_current)?;
    (info.role == Role::Replica).then_some(info)
}

/// Detects the one member that an operator has promoted since the primary was lost, and returns the command to adopt it.
pub(super) fn promoted_by_hand(builder: &PlanBuilder<'_>) -> Option<Command> {
    let group = builder.group;
    // With confirmed writes, the old primary may not be fenced, and only `ALLOW-OLD-DATA` waives that check.
    if group.manages_minimum() {
        return None;
    }
    let served_at = builder.sighting(group.primary)?.continuity.served_at;
    let is_promoted = |(address, member): &(&Address, &Member)| {
        let promoted_at = builder.sighting(**address).and_then(|seen| seen.continuity.promoted_at);
        // The promotion is not an operator's if it may be the delayed order of an aborted failover. A member in another
        // region is not adopted either, because failovers stay in their region.
        let may_be_ordered = group
            .given_up
            .get(*address)
            .is_some_and(|at| Some(builder.instant_of(*at)) >= served_at);
        let is_near = !builder.input.fleet.are_apart(group.primary, **address);
        promoted_at > served_at && !may_be_ordered && is_near && as_master(builder, **address, member).is_some()
    };
    match Vec::from_iter(group.replicas().filter(is_promoted)).as_slice() {
        [(only, _)] => adopt(builder, **only),
        _ => None,
    }
}

/// Returns the one member that an operator has promoted from the recorded primary's history at `offset` or later. Its ids show that
/// even to a node that was down at the time.
pub(super) fn promoted_from(builder: &PlanBuilder<'_>, offset: u64) -> Option<Address> {
    let group = builder.group;
    let recorded = group.primary_lineage().filter(|_| !group.manages_minimum())?;
    let is_promoted = |(address, member): &(&Address, &Member)| {
        let Some(info) = as_master(builder, **address, member).filter(|info| info.keys > 0) else {
            return false;
        };
        let was_replica = member.synced && same_replid(member.lineage.as_ref(), Some(recorded));
        let has_more = info
            .fork_position()
            .is_some_and(|fork| fork.replid == recorded.replid && fork.offset >= offset);
        let is_near = !builder.input.fleet.are_apart(group.primary, **address);
        was_replica && has_more && is_near && !group.given_up.contains_key(*address)
    };
    match Vec::from_iter(group.replicas().filter(is_promoted)).as_slice() {
        [(only, _)] => Some(**only),
        _ => None,
    }
}

/// Returns the command to adopt a switch, if enough nodes reach the new master.
pub(super) fn adopt(builder: &PlanBuilder<'_>, address: Address) -> Option<Command> {
    if !enough_reach(builder, address) {
        return None;
    }
    let (info, _) = builder.info(address)?;
    if host_names::address_in_doubt(builder, address, builder.group.members.get(&address)?, &info)
        || restored::is_unproven(builder) && restored::present_primary(builder) != Some(address)
    {
        return None;
    }
    let (group, on) = builder.target();
    Some(Command::Adopt {
        group,
        on,
        primary: address,
        proof: SwitchProof::of(&info),
    })
}

/// Whether a member is a healthy master that was in sync with this group.
fn is_master(builder: &PlanBuilder<'_>, address: Address) -> bool {
    let member = builder.group.members.get(&address).filter(|member| member.synced);
    member.is_some_and(|member| as_master(builder, address, member).is_some())
}

/// Returns a member's INFO if it is a healthy master with the recorded run id.
pub(super) fn as_master(builder: &PlanBuilder<'_>, address: Address, member: &Member) -> Option<Arc<InstanceInfo>> {
    let (info, _) = builder.info(address)?;
    let is_known = member.run_id.as_ref() == Some(&info.run_id) && member.quarantine.is_none();
    let is_master = info.role == Role::Primary && !info.loading && builder.sees_up(address);
    (is_known && is_master).then_some(info)
}

/// Whether a quorum of nodes, this one included, reaches the new master.
fn enough_reach(builder: &PlanBuilder<'_>, address: Address) -> bool {
    let own = builder.input.node;
    let others = builder
        .input
        .tally
        .reachable
        .iter()
        .filter(|(node, reach)| **node != own && reach.contains(&address));
    let count = u32::try_from(others.count()).unwrap_or(u32::MAX).saturating_add(1);
    let quorum = builder.group.config.quorum.min(builder.input.tally.electorate.max(1));
    count >= quorum
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use cfgserver_model::testing::{ADDRESSES, group, healthy_info, member};
    use cfgserver_model::{Instant, LinkState, Sighting, Verdict};

    use super::*;
    use crate::detection::Tally;
    use crate::planner::testing::scene;
    use crate::planner::{PlannerInput, PlannerState};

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
        let tally = Tally {
            down: 2,
            electorate: 3,
            reachable: BTreeMap::from(reach),
            ..Tally::default()
        };
        let mut memory = PlannerState::new(NOW);
        memory.switch_known = switched_at.map(|at| (1, at));
        let input = PlannerInput {
            group: &group,
            sightings: &sightings,
            tally: &tally,
            ..scene()
        };
        made_by_others(&PlanBuilder::new(&input, &memory, NOW)).is_some()
    }

    const DOWN: Verdict = Verdict::Down { since: NOW };

    /// Two members were masters for this node, which had not noticed yet that one had died: each was adopted in turn.
    #[test]
    fn a_switch_is_adopted_if_this_node_sees_the_outage_and_by_newer_info_than_the_last_switch() {
        assert!(adopts(DOWN, None));
        assert!(
            !adopts(Verdict::Up, None),
            "other nodes see the primary down, this one does not"
        );
        assert!(adopts(DOWN, Some(NOW)));
        assert!(!adopts(DOWN, Some(NOW.plus(1))), "INFO from before the last switch");
    }
}
