//! *Proven data*: an empty replica is no candidate while the group has keys. If clients deleted all keys, the group has
//! none, and an empty replica is a candidate like any other.

use std::sync::Arc;

use crate::core::failover_planner::data::estimate::MOMENT_MS;
use crate::core::failover_planner::plan_builder::PlanBuilder;
use crate::core::failover_planner::safety::identity::{related, same_replid};
use crate::core::model::{Address, Facts, Member, Role};

/// Whether the replica is empty because clients deleted the keys, not because it lost them.
pub(in crate::core::failover_planner) fn deleted_by_clients(
    builder: &PlanBuilder<'_>,
    member: &Member,
    facts: &Facts,
) -> bool {
    let received = facts.offset() > Facts::NO_OFFSET && !facts.is_copying();
    if facts.keys > 0 || !received {
        return false;
    }
    let deleted = match primary_on_same_stream(builder, facts) {
        // The replica must be past the offset at which the primary was last seen with keys.
        Some(primary) if primary.keys > 0 => facts.offset() > primary.primary_offset,
        Some(primary) => facts.offset() >= primary.primary_offset,
        None => had_keys_of_stream(builder, member, facts),
    };
    deleted && !another_replica_has_newer_keys(builder, facts)
}

/// Whether another replica has newer data of the same stream, with keys.
fn another_replica_has_newer_keys(builder: &PlanBuilder<'_>, facts: &Facts) -> bool {
    let newer = |(address, _): (&Address, &Member)| {
        let other = builder.facts(*address).map(|(other, _)| other);
        other.is_some_and(|other| {
            let same_stream = match (&other.lineage, &facts.lineage) {
                (Some(one), Some(other)) => one.replid == other.replid,
                _ => other.primary == facts.primary,
            };
            same_stream && other.keys > 0 && other.offset() > facts.offset()
        })
    };
    builder.group.replicas().any(newer)
}

/// The leader has never seen the primary, for example because the former leader died with it. Then the replica counts
/// if this process had keys of this stream: another stream has another replication id, so the stream itself deleted
/// them.
fn had_keys_of_stream(builder: &PlanBuilder<'_>, member: &Member, facts: &Facts) -> bool {
    let its = facts.lineage.as_ref();
    let same_stream = same_replid(its, builder.group.primary_lineage()) && same_replid(its, member.lineage.as_ref());
    member.synced && member.non_empty && same_stream && member.run_id.as_ref() == Some(&facts.run_id)
}

/// The last facts of the recorded primary, if the replica copies its stream.
pub(in crate::core::failover_planner) fn primary_on_same_stream(
    builder: &PlanBuilder<'_>,
    facts: &Facts,
) -> Option<Arc<Facts>> {
    let (primary, _) = builder.facts(builder.group.primary)?;
    let same_process =
        builder.group.primary_member().and_then(|member| member.run_id.as_ref()) == Some(&primary.run_id);
    let same_stream = match (&primary.lineage, &facts.lineage) {
        (Some(_), Some(_)) => related(primary.lineage.as_ref(), facts.lineage.as_ref()),
        // Redis before 4 has no replication ids.
        _ => facts.primary == Some(builder.group.primary),
    };
    (same_process && same_stream && primary.role == Role::Primary).then_some(primary)
}

/// Whether a replica in sync shows that the group has no keys any more. This is recorded, because the next leader may
/// never see the primary.
pub(in crate::core::failover_planner) fn replicas_show_no_keys(builder: &PlanBuilder<'_>) -> bool {
    let shows = |(address, member): (&Address, &Member)| {
        let facts = builder.facts(*address).filter(|_| builder.sees_up(*address));
        let facts = facts.filter(|(_, at)| *at >= builder.memory.took_over_at);
        let in_sync = member.synced && member.quarantine.is_none();
        in_sync && facts.is_some_and(|(facts, _)| deleted_by_clients(builder, member, &facts))
    };
    builder.group.replicas().any(shows)
}

/// Whether all members are connected, and none has or copies any key. Then there is no data left to wait for; a member
/// that is away might still have some.
pub(in crate::core::failover_planner) fn no_member_has_keys(builder: &PlanBuilder<'_>) -> bool {
    let ours = |(_, member): &(&Address, &Member)| member.quarantine.is_none();
    builder.group.members.iter().filter(ours).all(|(address, _)| {
        let facts = builder.facts(*address).filter(|_| builder.is_connected(*address));
        facts.is_some_and(|(facts, at)| {
            let fresh = at >= builder.memory.took_over_at && builder.now.since(at) <= MOMENT_MS;
            let unknown = facts
                .primary
                .filter(|followed| !builder.group.members.contains_key(followed));
            let copies = facts.sync_in_progress || (facts.primary_link_up && unknown.is_some());
            fresh && facts.keys == 0 && !facts.loading && !copies
        })
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::core::failover_planner::testing::scene;
    use crate::core::failover_planner::{Memory, Scene};
    use crate::core::model::testing::{ADDRESSES, facts, group, member};
    use crate::core::model::{Instant, Sighting};

    const NOW: Instant = Instant(1_000_000);
    /// Offset of the primary when it was last seen.
    const WRITTEN: u64 = 100;

    /// A primary whose clients deleted all keys, and two replicas; the first one has deleted them as well.
    struct Deleted {
        primary: Option<Facts>,
        first: Facts,
        second: Facts,
    }

    impl Deleted {
        fn new() -> Self {
            let [mut primary, mut first, mut second] = [
                facts("a", Role::Primary),
                facts("b", Role::Replica),
                facts("c", Role::Replica),
            ];
            primary.primary_offset = WRITTEN;
            for replica in [&mut first, &mut second] {
                replica.replica_offset = WRITTEN;
            }
            for facts in [&mut primary, &mut first, &mut second] {
                facts.keys = 0;
            }
            Self {
                primary: Some(primary),
                first,
                second,
            }
        }

        /// The same with servers that have no replication ids.
        fn old() -> Self {
            let mut all = Self::new();
            let (primary, replicas) = (all.primary.as_mut(), [&mut all.first, &mut all.second]);
            for facts in primary.into_iter().chain(replicas) {
                facts.lineage = None;
            }
            all
        }

        /// Whether the keys of the first replica count as deleted by clients.
        fn first_was_emptied_by_clients(&self) -> bool {
            let [primary, first, second] = ADDRESSES;
            let mut group = group();
            group.members.insert(first, member("b"));
            group.members.insert(second, member("c"));
            let seen = [(first, &self.first), (second, &self.second)].into_iter();
            let seen = seen.chain(self.primary.as_ref().map(|facts| (primary, facts)));
            let sighting = |facts: &Facts| Sighting {
                facts: Some(Arc::new(facts.clone())),
                facts_at: Some(NOW),
                ..Sighting::default()
            };
            let sightings: BTreeMap<Address, Sighting> =
                seen.map(|(address, facts)| (address, sighting(facts))).collect();
            let scene = Scene {
                group: &group,
                sightings: &sightings,
                ..scene()
            };
            let memory = Memory::new(NOW);
            deleted_by_clients(&PlanBuilder::new(&scene, &memory, NOW), &member("b"), &self.first)
        }
    }

    fn emptied_by_clients(mut all: Deleted, change: impl FnOnce(&mut Deleted)) -> bool {
        change(&mut all);
        all.first_was_emptied_by_clients()
    }

    #[test]
    fn a_replica_with_the_offset_of_its_empty_primary_was_emptied_by_clients() {
        assert!(emptied_by_clients(Deleted::new(), |_| {}));
        assert!(!emptied_by_clients(Deleted::new(), |all| all.first.replica_offset = WRITTEN - 1));
        assert!(
            !emptied_by_clients(Deleted::new(), |all| all.first.keys = 1),
            "it is not empty"
        );
        assert!(!emptied_by_clients(Deleted::new(), |all| all.first.loading = true));
    }

    #[test]
    fn keys_that_the_primary_had_when_last_seen_were_deleted_at_a_later_offset() {
        let with_keys = |all: &mut Deleted| all.primary.as_mut().unwrap().keys = 1;
        assert!(!emptied_by_clients(Deleted::new(), with_keys));
        assert!(emptied_by_clients(Deleted::new(), |all| {
            with_keys(all);
            all.first.replica_offset = WRITTEN + 1;
        }));
    }

    #[test]
    fn without_the_primary_a_known_process_and_replication_id_are_enough() {
        assert!(emptied_by_clients(Deleted::new(), |all| all.primary = None));
        assert!(!emptied_by_clients(Deleted::new(), |all| {
            all.primary = None;
            all.first.lineage.as_mut().unwrap().replid = "of another stream".into();
        }));
        assert!(!emptied_by_clients(Deleted::old(), |all| all.primary = None));
    }

    /// New keys were written after the deletion, and the first replica did not get them.
    #[test]
    fn newer_keys_on_another_replica_of_the_same_stream_are_not_deleted() {
        let newer = |all: &mut Deleted| {
            all.second.keys = 1;
            all.second.replica_offset = WRITTEN + 1;
        };
        assert!(!emptied_by_clients(Deleted::new(), newer));
        assert!(
            emptied_by_clients(Deleted::new(), |all| all.second.keys = 1),
            "not newer: older, or as far"
        );
        assert!(
            emptied_by_clients(Deleted::new(), |all| {
                newer(all);
                all.second.lineage.as_mut().unwrap().replid = "of another stream".into();
            }),
            "offsets compare within a stream only"
        );
    }

    /// Redis 2.8 has no replication ids.
    #[test]
    fn servers_without_replication_ids_are_on_the_same_stream_when_they_follow_the_same_address() {
        let newer = |all: &mut Deleted| {
            all.second.keys = 1;
            all.second.replica_offset = WRITTEN + 1;
        };
        assert!(emptied_by_clients(Deleted::old(), |_| {}));
        assert!(!emptied_by_clients(Deleted::old(), newer));
        assert!(emptied_by_clients(Deleted::old(), |all| {
            newer(all);
            all.second.primary = "10.0.0.9:6379".parse().ok();
        }));
    }
}
