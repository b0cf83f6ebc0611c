//! Failover from a primary that was restarted without its data. Its replicas would copy the empty data set within about
//! a second, so the best of them is promoted at once.

use std::collections::BTreeMap;

use crate::core::failover_planner::candidates::selection::{Purpose, select};
use crate::core::failover_planner::candidates::unfit::Unfit;
use crate::core::failover_planner::data::waiting::is_gone_with_its_data;
use crate::core::failover_planner::plan_builder::PlanBuilder;
use crate::core::failover_planner::safety::identity;
use crate::core::failover_planner::stages::no_failover;
use crate::core::failover_planner::{Memory, maintenance, record_members};
use crate::core::model::{Address, Age, Aof, Facts, FailoverKind, Group, Instant, Role};

/// How long to wait for fresh INFO of the replicas.
const FRESH_WITHIN_MS: Age = 500;
/// Period of INFO during that wait.
const LOOK_MS: Age = 500;

/// Whether the primary is a new process without the lineage and without keys, while the group has keys.
pub(in crate::core::failover_planner) fn is_emptied(group: &Group, facts: &Facts) -> bool {
    let Some(member) = group.primary_member() else {
        return false;
    };
    // Without a run id only the replication id shows a restart: the server draws a new one.
    let restarted = member.was_restarted(facts) || !facts.run_id.is_drawn();
    let lineage_kept = identity::related(member.lineage.as_ref(), facts.lineage.as_ref());
    let empty = facts.keys == 0 && !facts.loading && facts.role == Role::Primary;
    // An append-only file has no lineage. Its keys may have expired or been deleted since: `old_snapshot` estimates that.
    restarted && member.non_empty && empty && !lineage_kept && facts.aof != Aof::InUse
}

/// What to do about an emptied primary.
pub(in crate::core::failover_planner) enum Emptied {
    /// The primary is not emptied.
    No,
    /// A failover is proposed or may follow: nothing else may be recorded or repaired.
    Handled,
    /// No replica has the data: the primary stays as it is.
    Accepted,
}

/// Plans the failover from an emptied primary while a replica still has the data. The brake on flapping does not hold
/// it back: within a second the replicas would copy the empty data set.
pub(in crate::core::failover_planner) fn plan(builder: &mut PlanBuilder<'_>) -> Emptied {
    let Some(emptied_at) = builder.memory.emptied_at else {
        return Emptied::No;
    };
    builder.open_links_early();
    builder.refresh_info_since(emptied_at);
    let fresh = |address: Address| builder.facts(address).is_some_and(|(_, at)| at >= emptied_at);
    let waiting = builder
        .group
        .replicas()
        .any(|(address, member)| member.quarantine.is_none() && builder.sees_up(*address) && !fresh(*address));
    let deadline = emptied_at.plus(FRESH_WITHIN_MS);
    if waiting && builder.now < deadline {
        builder.wake_by(deadline);
        return Emptied::Handled;
    }
    let selection = select(
        builder.scene,
        builder.memory,
        Purpose::Emptied { since: emptied_at },
        builder.now,
    );
    let Some((candidate, run_id)) = selection.chosen else {
        let limit = emptied_at.plus(Memory::back_within_ms(builder.group));
        let is_late = builder.now >= limit || !unfit_replica_may_have_data(builder, emptied_at, &selection.unfit);
        // That takes as long as it takes.
        let is_loading = selection.unfit.values().any(|why| *why == Unfit::Loading);
        if is_late && !is_loading {
            return Emptied::Accepted;
        }
        record_members::record_restarted_replicas(builder);
        if !builder.proposes() && builder.scene.outage_agreed() {
            no_failover::announce_outage(builder, &selection);
        }
        builder.refresh_info_since(builder.now.minus(LOOK_MS).max(emptied_at));
        builder.wake_by(builder.now.plus(LOOK_MS));
        return Emptied::Handled;
    };
    if maintenance::is_on(builder.scene) {
        return Emptied::Handled;
    }
    no_failover::open(builder, FailoverKind::Emptied, candidate, run_id);
    Emptied::Handled
}

/// Whether an unfit replica may still have the data: it is copying, restarted or failed as a candidate, and had keys; or it has just gone away, maybe restarted together with the primary.
fn unfit_replica_may_have_data(
    builder: &PlanBuilder<'_>,
    emptied_at: Instant,
    unfit: &BTreeMap<Address, Unfit>,
) -> bool {
    let just_left = |address| {
        let memory = builder.memory;
        memory.was_lost_with_primary(builder.scene, address, emptied_at) && !is_gone_with_its_data(builder, address)
    };
    unfit.iter().any(|(address, why)| match why {
        Unfit::Resyncing | Unfit::Failed(_) | Unfit::Restarted => {
            builder.facts(*address).is_some_and(|(facts, _)| facts.keys > 0)
        }
        Unfit::Unseen
        | Unfit::Down
        | Unfit::Locked
        | Unfit::Disconnected
        | Unfit::Silent
        | Unfit::NoInfo
        | Unfit::InfoTooOld => {
            let member = builder.group.members.get(address);
            just_left(*address) && member.is_some_and(|member| member.synced && member.non_empty)
        }
        _ => false,
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::core::failover_planner::Scene;
    use crate::core::failover_planner::testing::scene;
    use crate::core::model::testing::{ADDRESSES, facts, group, member, seen_up};
    use crate::core::model::{Lineage, RunId, Sighting, Verdict};

    const EMPTIED_AT: Instant = Instant(1_000_000);

    /// The decision about an emptied primary with one replica, `after_ms` after it was noticed.
    fn planned(after_ms: Age, change: impl FnOnce(&mut Facts)) -> Emptied {
        planned_when(Verdict::Up, after_ms, change)
    }

    /// The same with this verdict about the replica.
    fn planned_when(verdict: Verdict, after_ms: Age, change: impl FnOnce(&mut Facts)) -> Emptied {
        let mut group = group();
        group.members.insert(ADDRESSES[1], member("b"));
        let (mut primary, mut replica) = (facts("restarted", Role::Primary), facts("b", Role::Replica));
        (primary.keys, primary.primary_offset) = (0, 0);
        primary.lineage = Some(Lineage {
            replid: "fresh".into(),
            replid2: None,
        });
        change(&mut replica);
        let now = EMPTIED_AT.plus(after_ms);
        let replica = Sighting {
            verdict,
            ..seen_up(replica, now)
        };
        let sightings = BTreeMap::from([(ADDRESSES[0], seen_up(primary, now)), (ADDRESSES[1], replica)]);
        let scene = Scene {
            group: &group,
            sightings: &sightings,
            ..scene()
        };
        let mut memory = Memory::new(Instant(0));
        memory.observe(&scene, EMPTIED_AT);
        plan(&mut PlanBuilder::new(&scene, &memory, now))
    }

    /// The candidate refused because it was loading: the loss must not be recorded before it is known what the
    /// candidate has loaded.
    #[test]
    fn a_replica_that_loads_or_copies_is_waited_for() {
        let loading = |facts: &mut Facts| (facts.loading, facts.keys) = (true, 0);
        assert!(matches!(planned(1_000, loading), Emptied::Handled));
        let copies = |facts: &mut Facts| {
            facts.sync_in_progress = true;
            facts.lineage.as_mut().unwrap().replid = "of another stream".into();
        };
        assert!(matches!(planned(1_000, copies), Emptied::Handled));
        let later = Memory::back_within_ms(&group());
        assert!(
            matches!(planned(later, loading), Emptied::Handled),
            "it has much to load"
        );
        let restarted = |facts: &mut Facts| facts.run_id = RunId::new("b, restarted");
        assert!(
            matches!(planned(later, restarted), Emptied::Accepted),
            "the wait is over"
        );
    }

    /// Both were restarted together, and only the replica has its data on disk.
    #[test]
    fn a_replica_that_was_restarted_too_is_waited_for() {
        let restarted = |facts: &mut Facts| facts.run_id = RunId::new("b, restarted");
        assert!(matches!(planned(1_000, restarted), Emptied::Handled));
        let away = Verdict::Down { since: EMPTIED_AT };
        assert!(matches!(planned_when(away, 1_000, |_| {}), Emptied::Handled));
        let long_gone = Verdict::Down {
            since: EMPTIED_AT.minus(60_000),
        };
        assert!(matches!(planned_when(long_gone, 1_000, |_| {}), Emptied::Accepted));
    }

    #[test]
    fn the_empty_primary_stays_if_no_replica_can_have_the_data() {
        let empty = |facts: &mut Facts| {
            (facts.keys, facts.lineage) = (0, None);
        };
        assert!(matches!(planned(1_000, empty), Emptied::Accepted));
        let copies = |facts: &mut Facts| (facts.keys, facts.sync_in_progress, facts.lineage) = (0, true, None);
        assert!(matches!(planned(1_000, copies), Emptied::Accepted));
    }
}
