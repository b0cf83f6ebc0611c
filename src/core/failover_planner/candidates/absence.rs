//! How old the data of a replica is. An instance that was stopped, detached or cut off is as old as its absence, whatever
//! its role is and also after a restart, until it is in sync again.

use crate::core::failover_planner::candidates::copy;
use crate::core::failover_planner::candidates::selection::Purpose;
use crate::core::failover_planner::candidates::unfit::Unfit;
use crate::core::failover_planner::plan_builder::PlanBuilder;
use crate::core::failover_planner::record_members::in_sync;
use crate::core::failover_planner::safety::identity::same_replid;
use crate::core::model::{Address, Age, Facts, Instant, Loaded, Member, OldCopy, Role, Timestamp, Verdict};

/// How many times down-after the link of a replica may have been down before the primary was down.
const CUT_OFF_DOWN_AFTERS: u64 = 10;
/// What is over sooner is no absence: a broken link is back within a second or two, and so are replicas that connect to a
/// new primary.
const ABSENT_MS: Age = 5_000;
/// A busy replica may be behind for so long, whatever down-after is.
const BEHIND_MS: Age = 20_000;
/// How much earlier than down-after before the verdict a link can break that the death of the primary broke: Redis counts
/// in whole seconds.
const LINK_ROUNDING_MS: Age = 2_000;

/// Checks that the data of a replica is not too old.
pub(super) fn check(
    builder: &PlanBuilder<'_>,
    purpose: Purpose,
    address: Address,
    member: &Member,
    facts: &Facts,
) -> Result<(), Unfit> {
    if purpose.wants_most() {
        return Ok(());
    }
    if lacks_old_writes(builder, address, facts) {
        return Err(Unfit::CutOffTooLong);
    }
    if facts.role == Role::Replica && facts.primary_link_up {
        return Ok(());
    }
    if purpose.is_coordinated() {
        return Err(Unfit::NotConnected);
    }
    // What INFO shows can be newer than the record: it may have been in sync since.
    let old = match member.old {
        None if !builder.scene.elsewhere.marks_old_copies() && never_connected(facts) => Some(OldCopy::Restarted),
        old => old.filter(|_| !copy::is_complete(builder.group, facts)),
    };
    if old == Some(OldCopy::Restarted) {
        return Err(Unfit::OldCopy);
    }
    if matches!(purpose, Purpose::Standby | Purpose::Planned) && absent_since(builder, address, facts).is_some() {
        return Err(match facts.role {
            Role::Primary => Unfit::Astray,
            Role::Replica => Unfit::NotConnected,
        });
    }
    let link_ms = facts.primary_link_down_ms.filter(|_| facts.role == Role::Replica);
    let absent_ms = match old {
        Some(OldCopy::Since(since)) => Some(builder.scene.times.log.0.saturating_sub(since.0)),
        _ => None,
    };
    // Sentinel's rule: as long as the primary is down, plus ten times down-after.
    let grace_ms = builder.group.config.silence_ms().saturating_mul(CUT_OFF_DOWN_AFTERS);
    let limit_ms = primary_down_ms(builder).saturating_add(grace_ms);
    match link_ms.max(absent_ms) {
        Some(ms) if ms > limit_ms => Err(Unfit::CutOffTooLong),
        _ => Ok(()),
    }
}

/// Whether a replica lacks what its primary had written long before its end. One that stood still, or whose packets were dropped, shows
/// a link that is up or has just been lost.
fn lacks_old_writes(builder: &PlanBuilder<'_>, address: Address, facts: &Facts) -> bool {
    let primary = builder.sighting(builder.group.primary);
    let lineage = facts.lineage.as_ref().filter(|_| facts.role == Role::Replica);
    let (Some(primary), Some(lineage)) = (primary, lineage) else {
        return false;
    };
    let read_at = builder.facts(address).map_or(builder.now, |(_, at)| at);
    let limit_ms = builder.group.config.silence_ms().saturating_mul(CUT_OFF_DOWN_AFTERS);
    let amount = copy::amount(facts);
    // It may follow another replica that was detached: from then on it has another stream.
    let parted = facts.second_offset.saturating_sub(1).min(amount);
    let before = lineage.replid2.as_ref().map(|replid| (replid, parted));
    let mut streams = [Some((&lineage.replid, amount)), before].into_iter().flatten();
    let lacks_since = streams.find_map(|(replid, amount)| primary.written.beyond(replid, amount));
    let until = primary.ok_reply_at.min(read_at);
    lacks_since.is_some_and(|since| until.since(since) > limit_ms.max(BEHIND_MS))
}

/// Whether a replica has never been in sync as this process. Shown by Redis, not by all servers that are like it.
fn never_connected(facts: &Facts) -> bool {
    facts.role == Role::Replica && facts.primary_link_down_ms.is_none() && facts.run_id.is_drawn()
}

/// Whether the replica has a complete copy of the group's history, and was connected until the primary was lost. If it
/// has received nothing, or has no keys yet, it lacks the last writes, like any other replica: Redis sends the first ones up
/// to a second after it reports a new replica as online.
pub(super) fn followed_to_the_end(builder: &PlanBuilder<'_>, facts: &Facts) -> bool {
    // A primary that is back as a replica may have everything itself.
    let primary = builder.facts(builder.group.primary);
    if primary.is_some_and(|(primary, _)| primary.role == Role::Replica) {
        return false;
    }
    let lost_ms = primary_down_ms(builder) + builder.group.config.silence_ms() + LINK_ROUNDING_MS;
    let until_the_end = facts.primary_link_up || facts.primary_link_down_ms.is_some_and(|ms| ms <= lost_ms);
    until_the_end && copy::is_complete(builder.group, facts)
}

/// What to record about the age of a replica's data.
///
/// A replica that loses its link together with its primary is not marked: an outage must not wait for one more log entry.
pub(in crate::core::failover_planner) fn mark(
    builder: &PlanBuilder<'_>,
    address: Address,
    member: &Member,
    facts: &Facts,
) -> Option<OldCopy> {
    if in_sync(builder.group, facts) || !builder.scene.elsewhere.marks_old_copies() {
        return None;
    }
    let is_complete = copy::is_complete(builder.group, facts);
    let restarted = member.was_restarted(facts);
    if restarted && !is_complete && !has_all_of_survivor(builder, address, member, facts) {
        return Some(OldCopy::Restarted);
    }
    let in_log = |at: Instant| Timestamp(builder.scene.times.log.0.saturating_sub(builder.now.since(at)));
    // It may have been in sync since it was marked, unseen.
    let was_in_sync_since = |old: &OldCopy| match old {
        OldCopy::Since(at) => in_log(not_in_sync_since(builder, address, facts)).0 > at.0 + ABSENT_MS,
        OldCopy::Restarted => true,
    };
    let known = member.old.filter(|old| !is_complete || !was_in_sync_since(old));
    known.or_else(|| {
        let since = absent_since(builder, address, facts).filter(|_| builder.group.failover.is_none())?;
        Some(OldCopy::Since(in_log(since)))
    })
}

/// What to keep about a master that is not in sync: since when a former primary has not followed, because its clients may still write
/// to it, or that it has forgotten its role in a restart, because nobody has promoted it then.
pub(in crate::core::failover_planner) fn mark_of_master(member: &Member, facts: &Facts) -> Option<OldCopy> {
    let restarted = member.was_restarted(facts);
    let mark = member.old.or(restarted.then_some(OldCopy::Restarted));
    mark.filter(|_| facts.role == Role::Primary)
}

/// Whether a replica was restarted after the primary was lost, and still has what it had then.
fn has_all_of_survivor(builder: &PlanBuilder<'_>, address: Address, member: &Member, facts: &Facts) -> bool {
    let survivor = builder.memory.survivors.get(&address);
    let Some(former) = survivor.filter(|former| member.old.is_none() && member.run_id.as_ref() == Some(&former.run_id))
    else {
        return false;
    };
    let same_stream = same_replid(facts.lineage.as_ref(), former.lineage.as_ref());
    // An append-only file has everything, but no place in the stream. Neither has a snapshot before Redis 4, which may be of any age.
    let has_no_place = facts.replica_offset == copy::OFFSET_WITHOUT_PLACE;
    let appends = has_no_place && facts.loaded == Loaded::Unknown && facts.keys >= former.keys;
    facts.role == Role::Replica && (appends || same_stream && copy::amount(facts) >= copy::amount(former))
}

/// Since when a replica is not in sync, if the primary lived on for a while after that.
fn absent_since(builder: &PlanBuilder<'_>, address: Address, facts: &Facts) -> Option<Instant> {
    let primary = builder.group.primary;
    let serves = builder
        .facts(primary)
        .is_some_and(|(facts, _)| facts.role == Role::Primary);
    let alive_at = builder.sighting(primary).filter(|_| serves)?.ok_reply_at;
    let since = not_in_sync_since(builder, address, facts);
    (alive_at >= since.plus(ABSENT_MS)).then_some(since)
}

/// Since when a replica that is not in sync has not been, as far as this node knows.
fn not_in_sync_since(builder: &PlanBuilder<'_>, address: Address, facts: &Facts) -> Instant {
    let read_at = builder.facts(address).map_or(builder.now, |(_, at)| at);
    match facts.primary_link_down_ms.filter(|_| facts.role == Role::Replica) {
        Some(ms) => read_at.minus(ms),
        None => {
            let role_since = builder.sighting(address).map_or(builder.now, |seen| seen.role_since);
            // A former primary has had its role for longer than it has been a replica by the log.
            role_since.max(switched_at(builder))
        }
    }
}

fn switched_at(builder: &PlanBuilder<'_>) -> Instant {
    let last = builder.group.switches.last();
    let age_ms = last.map(|last| builder.scene.times.log.0.saturating_sub(last.at.0));
    age_ms.map_or(Instant::default(), |age_ms| builder.now.minus(age_ms))
}

/// For how long the primary has been down. A node that never got a reply does not know when it died (all nodes may have
/// been away): the primary was alive when the last replica lost its link.
fn primary_down_ms(builder: &PlanBuilder<'_>) -> Age {
    let Some(sighting) = builder.sighting(builder.group.primary) else {
        return 0;
    };
    let seen_ms = match sighting.verdict {
        Verdict::Down { since } => {
            // A node that stood still judges late, and must not take the replicas for older than that.
            let silence_ms = builder.group.config.silence_ms();
            builder.now.since(since.min(sighting.ok_reply_at.plus(silence_ms)))
        }
        _ => 0,
    };
    // A primary that came back as a replica replies, but does not serve: its replicas report since when.
    let demoted = builder
        .facts(builder.group.primary)
        .is_some_and(|(facts, _)| facts.role == Role::Replica);
    let ever_replied = sighting.ok_reply_at > sighting.watched_since;
    if !demoted && (ever_replied || !sighting.verdict.is_down()) {
        return seen_ms;
    }
    let lost_ms = builder.group.replicas().filter_map(|(address, member)| {
        let (facts, _) = builder.facts(*address).filter(|_| member.synced)?;
        facts.primary_link_down_ms.filter(|_| facts.role == Role::Replica)
    });
    lost_ms.min().unwrap_or(0).max(seen_ms)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::core::failover_planner::testing::{OtherGroup, scene};
    use crate::core::failover_planner::{Memory, Scene};
    use crate::core::model::testing::{ADDRESSES, facts, group, member, seen_up};
    use crate::core::model::{Lineage, RunId, Sighting, StreamHistory, Times};

    const NOW: Instant = Instant(10_000_000);
    const LOG: Timestamp = Timestamp(1_000_000_000);

    /// A primary that died `down_ms` ago, and a replica that lost it then.
    struct Case {
        replica: Facts,
        old: Option<OldCopy>,
        down_ms: Option<Age>,
        /// How long the node stood still before it judged the primary.
        stalled_ms: Age,
    }

    impl Case {
        fn new(down_ms: Option<Age>) -> Self {
            let mut replica = facts("b", Role::Replica);
            (replica.primary_link_up, replica.primary_link_down_ms) = (false, down_ms.or(Some(60_000)));
            let old = None;
            let stalled_ms = 0;
            Self {
                replica,
                old,
                down_ms,
                stalled_ms,
            }
        }

        fn look<T>(&self, look: impl FnOnce(&PlanBuilder<'_>, &Member) -> T) -> T {
            let mut group = group();
            let replica = Member {
                old: self.old,
                ..member("b")
            };
            group.members.insert(ADDRESSES[1], replica.clone());
            let mut primary = seen_up(facts("a", Role::Primary), NOW);
            if let Some(ms) = self.down_ms {
                let since = NOW.minus(ms);
                (primary.verdict, primary.ok_reply_at) = (Verdict::Down { since }, since.minus(self.stalled_ms));
            }
            let replica_seen = Sighting {
                role_since: NOW.minus(60_000),
                ..seen_up(self.replica.clone(), NOW)
            };
            let scene = Scene {
                group: &group,
                sightings: &BTreeMap::from([(ADDRESSES[0], primary), (ADDRESSES[1], replica_seen)]),
                times: Times::both(LOG),
                elsewhere: &OtherGroup,
                ..scene()
            };
            let memory = Memory::new(NOW);
            look(&PlanBuilder::new(&scene, &memory, NOW), &replica)
        }

        fn unfit(&self, purpose: Purpose) -> Option<Unfit> {
            self.look(|builder, member| check(builder, purpose, ADDRESSES[1], member, &self.replica).err())
        }

        fn mark(&self) -> Option<OldCopy> {
            self.look(|builder, member| mark(builder, ADDRESSES[1], member, &self.replica))
        }
    }

    /// Its process ended before the primary did, and nobody knows how old its last save is.
    #[test]
    fn a_restarted_replica_is_old_until_it_is_in_sync() {
        let mut case = Case::new(Some(1_000));
        case.replica.run_id = RunId::new("restarted");
        case.replica.primary_link_down_ms = None;
        assert_eq!(case.mark(), Some(OldCopy::Restarted));
        case.old = case.mark();
        assert_eq!(case.unfit(Purpose::Outage), Some(Unfit::OldCopy));
        assert_eq!(case.unfit(Purpose::OldData), None, "an operator accepts it");
        assert_eq!(
            case.unfit(Purpose::Emptied { since: NOW }),
            None,
            "the primary has less"
        );
        case.replica.run_id = RunId::new("b");
        case.replica.primary_link_down_ms = Some(1_000);
        assert_eq!(case.mark(), None, "it was in sync until a second ago");
        assert_eq!(case.unfit(Purpose::Outage), None);
    }

    /// An outage must not wait for a log entry about each replica that lost its primary.
    #[test]
    fn a_replica_is_marked_only_if_the_primary_outlives_its_link() {
        assert_eq!(Case::new(Some(60_000)).mark(), None);
        let since = Timestamp(LOG.0 - 60_000);
        let mut absent = Case::new(None);
        assert_eq!(absent.mark(), Some(OldCopy::Since(since)));
        absent.old = Some(OldCopy::Since(Timestamp(since.0 - 700)));
        assert_eq!(absent.mark(), absent.old, "Redis counts in whole seconds");
        absent.replica.primary_link_down_ms = Some(4_000);
        absent.old = None;
        assert_eq!(absent.mark(), None, "a link that was just lost is back soon");
    }

    #[test]
    fn a_detached_replica_is_as_old_as_that() {
        let mut detached = Case::new(None);
        (detached.replica.role, detached.replica.primary_link_down_ms) = (Role::Primary, Some(0));
        assert_eq!(detached.unfit(Purpose::Planned), Some(Unfit::Astray));
        detached.old = detached.mark();
        assert_eq!(detached.old, Some(OldCopy::Since(Timestamp(LOG.0 - 60_000))));
        detached.down_ms = Some(1_000);
        assert_eq!(
            detached.unfit(Purpose::Outage),
            None,
            "ten times the default down-after"
        );
        detached.old = Some(OldCopy::Since(Timestamp(LOG.0 - 302_000)));
        assert_eq!(detached.unfit(Purpose::Outage), Some(Unfit::CutOffTooLong));
        detached.down_ms = Some(3_000);
        assert_eq!(
            detached.unfit(Purpose::Outage),
            None,
            "the primary died just after that"
        );
    }

    /// It was paused, or its packets were dropped: the link tells nothing.
    #[test]
    fn a_replica_without_old_writes_is_old_whatever_its_link_shows() {
        for link in [(true, None), (false, Some(1_000))] {
            let mut case = Case::new(Some(1_000));
            (case.replica.primary_link_up, case.replica.primary_link_down_ms) = link;
            let unfit = |written: &[(Age, u64)], case: &Case| {
                let mut known = StreamHistory::default();
                for (age_ms, offset) in written {
                    let mut primary = facts("a", Role::Primary);
                    primary.primary_offset = *offset;
                    known.note(&primary, NOW.minus(*age_ms));
                }
                case.look(|builder, member| {
                    let mut sightings = builder.scene.sightings.clone();
                    sightings.get_mut(&ADDRESSES[0]).unwrap().written = known.into();
                    let scene = Scene {
                        sightings: &sightings,
                        ..*builder.scene
                    };
                    let builder = PlanBuilder::new(&scene, builder.memory, NOW);
                    check(&builder, Purpose::Outage, ADDRESSES[1], member, &case.replica).err()
                })
            };
            let has = copy::amount(&case.replica);
            assert_eq!(
                unfit(&[(400_000, has), (100_000, has + 9)], &case),
                None,
                "it is behind"
            );
            let old = unfit(&[(400_000, has + 1), (100_000, has + 9)], &case);
            assert_eq!(old, Some(Unfit::CutOffTooLong));
        }
    }

    /// A node that stood still for minutes finds the primary dead, and the replicas without a link for as long.
    #[test]
    fn a_late_judgement_makes_no_replica_old() {
        let mut case = Case::new(Some(1_000));
        case.replica.primary_link_down_ms = Some(400_000);
        assert_eq!(case.unfit(Purpose::Outage), Some(Unfit::CutOffTooLong));
        case.stalled_ms = 400_000;
        assert_eq!(case.unfit(Purpose::Outage), None);
    }

    /// Writes would wait while it copies everything.
    #[test]
    fn a_planned_move_needs_a_connected_replica() {
        let lost = Case::new(None);
        assert_eq!(lost.unfit(Purpose::Coordinated), Some(Unfit::NotConnected));
        assert_eq!(lost.unfit(Purpose::Planned), Some(Unfit::NotConnected));
        assert_eq!(lost.unfit(Purpose::Outage), None);
    }

    #[test]
    fn a_replica_that_is_restarted_during_the_outage_may_still_have_everything() {
        let mark = |change: fn(&mut Facts)| {
            let mut case = Case::new(Some(60_000));
            let survivor = case.replica.clone();
            case.replica.run_id = RunId::new("restarted");
            case.replica.primary_link_down_ms = None;
            change(&mut case.replica);
            case.look(|builder, member| {
                let mut memory = Memory::new(NOW);
                memory.survivors.insert(ADDRESSES[1], survivor.into());
                let builder = PlanBuilder::new(builder.scene, &memory, NOW);
                super::mark(&builder, ADDRESSES[1], member, &case.replica)
            })
        };
        assert_eq!(mark(|_| {}), None);
        let restarted = Some(OldCopy::Restarted);
        assert_eq!(mark(|facts| facts.replica_offset = 99), restarted, "an older snapshot");
        let appends = |facts: &mut Facts| {
            (facts.replica_offset, facts.primary_offset) = (1, 0);
            facts.lineage = Some(Lineage {
                replid: "fresh".into(),
                replid2: None,
            });
        };
        assert_eq!(mark(appends), None, "an append-only file");
        assert_eq!(mark(|facts| facts.role = Role::Primary), restarted);
    }
}
