//! Checks whether a replica is suitable as primary, apart from the age of its data.
//!
//! | blocker | blocks a failover | blocks a switchover |
//! |---|---|---|
//! | it would evict keys or reject writes as primary | no, but it ranks last | yes |
//! | it denies `CONFIG`, and the group has `confirming-replicas` | no, but it ranks last | yes |
//! | replicas in other regions could not replicate from its release | no | yes |
//!
//! A primary that restarted with slightly less data is preferred to a replica that would keep fewer
//! keys.

use std::sync::Arc;

use cfgserver_model::{Address, InstanceInfo};

use crate::planner::facts::group::Facts;
use crate::planner::facts::member::MemberFacts;
use crate::planner::facts::missing_keys::{missing, missing_after_catch_up};
use crate::planner::facts::promotion_risk::{PromotionRisk, ends_protection, promotion_risk, too_little_memory};
use crate::planner::facts::release::stranded_replica;
use crate::planner::rules::eligibility::Ineligible;
use crate::planner::rules::purpose::SelectionPurpose;

/// Returns all blockers to promoting this replica, other than the age of its data.
pub(crate) fn check(facts: &Facts<'_>, purpose: SelectionPurpose, replica: &MemberFacts<'_>) -> Result<(), Ineligible> {
    if let SelectionPurpose::Returned { .. } = purpose {
        return keeps_fewer_keys(facts, replica).map_or(Ok(()), Err);
    }
    if !purpose.has_healthy_primary() {
        return Ok(());
    }
    let (info, primary) = (&*replica.info, facts.primary().map(|primary| &*primary.info));
    let mut faults = Vec::from_iter(missing(facts, replica).map(Ineligible::MissingKeys));
    faults.extend(match promotion_risk(info, primary) {
        Some(risk) if purpose.is_switchover() && risk.is_certain() => Some(Ineligible::Risky(risk)),
        _ => too_little_memory(info, primary).map(Ineligible::TooLittleMemory),
    });
    if purpose.is_switchover() {
        if ends_protection(facts.input, replica.address) {
            faults.push(Ineligible::Risky(PromotionRisk::DeniesConfig));
        }
        faults.extend(copies_left_behind(facts, purpose, replica.address, info));
    }
    match faults.len() {
        0 => Ok(()),
        1 => Err(faults.remove(0)),
        _ => Err(Ineligible::Several(faults.into())),
    }
}

/// Returns a blocker if the keys that a replica has dropped, or would evict as primary, leave it
/// with fewer than the current primary has.
fn keeps_fewer_keys(facts: &Facts<'_>, replica: &MemberFacts<'_>) -> Option<Ineligible> {
    let (info, primary) = (&*replica.info, &*facts.primary()?.info);
    if let Some(missing) = missing(facts, replica) {
        return (info.keys < primary.keys).then_some(Ineligible::MissingKeys(missing));
    }
    let fault = too_little_memory(info, Some(primary))?;
    let used = info.memory.used.saturating_sub(info.memory.uncounted).max(1);
    let kept = u128::from(info.keys) * u128::from(fault.limit) / u128::from(used);
    (kept < u128::from(primary.keys)).then_some(Ineligible::TooLittleMemory(fault))
}

/// Returns a blocker to promoting a replica that has caught up with its primary, given fresh INFO
/// of both.
pub fn blocker_after_catch_up(replica: &InstanceInfo, primary: &InstanceInfo) -> Option<Ineligible> {
    if let Some(missing) = missing_after_catch_up(replica, primary) {
        return Some(Ineligible::MissingKeys(missing));
    }
    let risk = promotion_risk(replica, Some(primary))?;
    risk.is_certain().then_some(Ineligible::Risky(risk))
}

/// Finds a replica in another region that can replicate from the current primary but not from this
/// candidate. The current primary and instances on drained hosts are ignored, because they may be
/// about to be upgraded.
fn copies_left_behind(
    facts: &Facts<'_>,
    purpose: SelectionPurpose,
    address: Address,
    info: &InstanceInfo,
) -> Option<Ineligible> {
    let (group, elsewhere) = (facts.group, facts.input.fleet);
    let stays = |other: Address| {
        let is_elsewhere = elsewhere.are_apart(other, address) && !elsewhere.is_drained(other);
        let follows = purpose != SelectionPurpose::Twin || elsewhere.part_together(address, other);
        is_elsewhere && follows && other != group.primary
    };
    let (other, its) = stranded_replica(group, facts.input.sightings, address, stays)?;
    Some(Ineligible::StrandsReplica {
        other,
        why: Arc::from(format!("runs {}, and {other} in region {} runs {its}", info.release, elsewhere.region(other))),
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::collections::BTreeMap;

    use cfgserver_model::testing::{ADDRESSES, group, healthy_info, member, up_sighting};
    use cfgserver_model::{Instant, MemorySizes, Role, ServerRelease, Sighting, StreamHistory};

    use super::*;
    use crate::planner::fleet_lookup::FleetLookup;
    use crate::planner::input::PlannerInput;
    use crate::planner::rules::selection::promotion_blocker;
    use crate::planner::state::PlannerState;
    use crate::planner::testing::scene;

    const NOW: Instant = Instant(100_000);
    const REPLICA: Address = ADDRESSES[1];

    /// The last address is in another region.
    struct Regions {
        part_together: bool,
    }

    impl FleetLookup for Regions {
        fn region(&self, address: Address) -> &str {
            if address == ADDRESSES[2] { "nj" } else { "bj" }
        }

        fn part_together(&self, _: Address, _: Address) -> bool {
            self.part_together
        }
    }

    fn seen(info: InstanceInfo) -> Sighting {
        let mut history = StreamHistory::default();
        history.record(&info, NOW);
        Sighting { offset_history: history.into(), ..up_sighting(info, NOW) }
    }

    /// What speaks against a replica at home, for each purpose; there is another one in nj.
    fn against(purpose: SelectionPurpose, change: impl Fn(&mut InstanceInfo, &mut InstanceInfo)) -> Option<Ineligible> {
        look(change, |input, memory| promotion_blocker(input, memory, purpose, REPLICA, NOW))
    }

    fn look<T>(
        change: impl Fn(&mut InstanceInfo, &mut InstanceInfo),
        see: impl FnOnce(&PlannerInput<'_>, &PlannerState) -> T,
    ) -> T {
        let mut group = group();
        group.members = ADDRESSES.into_iter().zip(["a", "b", "c"].map(member)).collect();
        let (mut primary, mut replica) = (healthy_info("a", Role::Primary), healthy_info("b", Role::Replica));
        (primary.keys, replica.keys) = (10_000, 10_000);
        let mut far = replica.clone();
        far.run_id = cfgserver_model::RunId::new("c");
        change(&mut primary, &mut replica);
        let all = [(ADDRESSES[0], primary), (REPLICA, replica), (ADDRESSES[2], far)];
        let sightings: BTreeMap<_, _> = all.into_iter().map(|(address, info)| (address, seen(info))).collect();
        let input =
            PlannerInput { group: &group, sightings: &sightings, fleet: &Regions { part_together: false }, ..scene() };
        see(&input, &PlannerState::new(NOW))
    }

    const EACH: [SelectionPurpose; 6] = [
        SelectionPurpose::Outage,
        SelectionPurpose::Forced,
        SelectionPurpose::Standby,
        SelectionPurpose::Planned,
        SelectionPurpose::Coordinated,
        SelectionPurpose::OldData,
    ];

    #[test]
    fn each_failover_minds_what_it_would_lose() {
        let minded =
            |change: fn(&mut InstanceInfo, &mut InstanceInfo)| EACH.map(|purpose| against(purpose, change).is_some());
        assert_eq!(minded(|_, _| {}), [false; 6]);
        assert_eq!(minded(|_, replica| replica.keys = 8_000), [false, false, true, true, true, false]);
        assert_eq!(minded(|_, replica| replica.keys = 1_400), [true, true, true, true, true, false]);
        assert_eq!(minded(|_, replica| replica.keys = 0), [true, true, true, true, true, false]);
        let evicts = |_: &mut InstanceInfo, replica: &mut InstanceInfo| {
            (replica.memory.used, replica.memory.limit, replica.memory.evicts) = (14 << 20, 6 << 20, true);
        };
        assert_eq!(minded(evicts), [false, false, true, true, true, false]);
        let refuses = |_: &mut InstanceInfo, replica: &mut InstanceInfo| {
            (replica.memory.used, replica.memory.limit) = (14 << 20, 6 << 20);
        };
        assert_eq!(minded(refuses), [false, false, false, true, true, false]);
        let newer = |_: &mut InstanceInfo, replica: &mut InstanceInfo| replica.release = ServerRelease::redis("8.2.3");
        assert_eq!(minded(newer), [false, false, false, true, true, false]);
        let all_are_newer = |primary: &mut InstanceInfo, replica: &mut InstanceInfo| {
            (primary.release, replica.release) = (ServerRelease::redis("8.2.3"), ServerRelease::redis("8.2.3"));
        };
        assert_eq!(minded(all_are_newer), [false; 6], "the copy in nj is cut off already");
    }

    #[test]
    fn the_half_that_parts_may_run_a_newer_release_than_the_copies_that_stay() {
        let newer = |_: &mut InstanceInfo, replica: &mut InstanceInfo| replica.release = ServerRelease::redis("8.2.3");
        assert_eq!(against(SelectionPurpose::Twin, newer), None);
        let with_the_far_copy = look(newer, |input, memory| {
            let elsewhere = &Regions { part_together: true };
            promotion_blocker(
                &PlannerInput { fleet: elsewhere, ..*input },
                memory,
                SelectionPurpose::Twin,
                REPLICA,
                NOW,
            )
        });
        assert!(matches!(with_the_far_copy, Some(Ineligible::StrandsReplica { .. })));
    }

    /// It lacks the last writes, and the replica most keys.
    #[test]
    fn a_primary_that_is_back_stays_if_the_replica_would_keep_fewer_keys() {
        let is_worse = |input: &PlannerInput<'_>, memory: &PlannerState| {
            let facts = Facts::new(input, memory, NOW);
            check(&facts, SelectionPurpose::Returned { since: NOW }, facts.member(REPLICA).unwrap()).is_err()
        };
        let has_fewer = |keys| look(|_, replica| replica.keys = keys, is_worse);
        assert_eq!([10_000, 1_400].map(has_fewer), [false, true]);
        let would_evict = |keys| {
            let change = |primary: &mut InstanceInfo, replica: &mut InstanceInfo| {
                primary.keys = keys;
                (replica.memory.used, replica.memory.limit, replica.memory.evicts) = (14 << 20, 7 << 20, true);
            };
            look(change, is_worse)
        };
        assert_eq!([9_990, 4_000].map(would_evict), [true, false], "half of the keys are better than fewer");
    }

    #[test]
    fn a_cache_is_always_full() {
        let memory = |limit| MemorySizes { used: limit + limit / 100, limit, evicts: true, ..MemorySizes::default() };
        let unfit = |primary: u64, replica: u64| {
            against(SelectionPurpose::Standby, |one, other| {
                (one.memory, other.memory) = (memory(primary), memory(replica));
                other.memory.used = one.memory.used;
            })
        };
        assert_eq!(unfit(1 << 30, 1 << 30), None);
        assert_eq!(unfit(1 << 30, 1_000 << 20), None);
        assert!(unfit(1 << 30, 800 << 20).is_some());
    }

    #[test]
    fn a_replica_may_not_drop_a_single_key_that_the_primary_has_room_for() {
        let is_unfit = |primary_limit: u64, used: u64| {
            let unfit = against(SelectionPurpose::Standby, |primary, replica| {
                for (info, limit) in [(primary, primary_limit), (replica, 1 << 30)] {
                    (info.memory.used, info.memory.limit, info.memory.evicts) = (used, limit, true);
                }
            });
            matches!(unfit, Some(Ineligible::TooLittleMemory(_)))
        };
        for primary_limit in [0, 4 << 30] {
            assert!(is_unfit(primary_limit, (1 << 30) + 1));
            assert!(!is_unfit(primary_limit, 1 << 30));
        }
    }

    #[test]
    fn all_reasons_are_named_at_once() {
        let unfit = against(SelectionPurpose::Planned, |_, replica| {
            (replica.keys, replica.release) = (1_400, ServerRelease::redis("8.2.3"));
        });
        let text = unfit.unwrap().to_string();
        assert!(text.contains("has only 1400 of 10000 keys") && text.contains("upgrade 10.0.0.3:6379 first"), "{text}");
    }
}
