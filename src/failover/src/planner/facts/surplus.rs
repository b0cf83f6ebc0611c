//! Determines whether a member has restarted with more than its group has, and the [`Cutoff`] by which that is judged. Such a member is
//! *held*: it is quarantined until an operator promotes it or gives its data up.
//!
//! The judgement rests on the record and the member's own INFO, so that every leader, and the check before each order, agrees.

use cfgserver_model::defects::{self, Mutation};
use cfgserver_model::text::{count, data_size};
use cfgserver_model::{
    AofState, Cutoff, Group, GroupMode, InstanceInfo, KeyCount, Member, ORDINARY_PART, StaleReason, has_writes_between,
};

use crate::planner::facts::group::Facts;
use crate::planner::facts::history::{History, Kinship, data_position};
use crate::planner::facts::member::{Link, MemberFacts, Process};

/// So many more keys may have been on their way to the replicas of a small data set.
const IN_FLIGHT_KEYS: u64 = 10;
/// Minimum number of replication stream bytes that delete one key, unless they flush a database: `$1 k` in a `DEL`.
const DELETED_KEY_BYTES: u64 = 7;

/// Describes what a restarted member has that its group lacks; `None` without evidence of that.
pub(crate) fn surplus(group: &Group, record: &Member, info: &InstanceInfo) -> Option<String> {
    let cutoff = record.cutoff.filter(|_| group.config.mode == GroupMode::Manage && !record.ephemeral)?;
    let has_restarted = record.was_restarted(info) || record.old == Some(StaleReason::Restarted);
    let has_resynced = Link::of(info).has_replicated();
    if !has_restarted || has_resynced || info.loading || info.keys == 0 || defects::is_on(Mutation::SurplusOverwritten) {
        return None;
    }
    let has_aof = info.aof != AofState::Off;
    match cutoff {
        // An append-only file has no replication id, so this data is from the primary.
        _ if has_aof && History::of(group, record, info).is_of_a_primary() => None,
        Cutoff::Left { keys, .. } if has_aof => more_keys(info.keys, keys),
        Cutoff::GivenUp { keys, .. } if has_aof => more_keys(info.keys, keys),
        // A replica also loads the keys of its snapshot that have expired since.
        Cutoff::Left { snapshot_keys, .. } => {
            more_keys(info.lasting_keys(), snapshot_keys.filter(|_| !info.is_cache())?)
        }
        Cutoff::GivenUp { keys, offset } => {
            let own = data_position(group, info).filter(|_| Kinship::to_record(info, record).is_related());
            match own.zip(offset) {
                Some((own, kept)) => more_writes(own.offset, kept),
                None => more_keys(info.lasting_keys(), keys),
            }
        }
    }
}

fn more_keys(has: u64, kept: u64) -> Option<String> {
    let ordinary = kept.saturating_add(kept / ORDINARY_PART).saturating_add(IN_FLIGHT_KEYS);
    (has > ordinary).then(|| format!("{}, where at most {kept} were expected", count(has, "key")))
}

fn more_writes(has: u64, kept: u64) -> Option<String> {
    has_writes_between(kept, has)
        .then(|| format!("its snapshot has {} of writes that were given up", data_size(has - kept)))
}

/// Returns the cutoff of a primary whose successor has all its writes.
pub(crate) fn of_replaced_primary(facts: &Facts<'_>, successor: &MemberFacts<'_>) -> Cutoff {
    let (group, has) = (facts.group, &*successor.info);
    let samples = facts.sighting(group.primary).zip(group.primary_lineage());
    let last = samples.and_then(|(seen, ids)| seen.offset_history.key_counts(&ids.replid).last());
    // The primary's last sample counts too, unless only a flush explains why the successor has fewer keys.
    let own = last.map_or(0, |last| match successor.extent().bytes().checked_sub(last.offset) {
        Some(1..) => last.keys.min(keys_before(has, last)),
        Some(0) | None => last.keys,
    });
    let primary =
        facts.primary().filter(|primary| primary.process == Process::Recorded && primary.info.run_id.is_real());
    Cutoff::Left {
        keys: has.keys.max(own),
        snapshot_keys: primary.map(|primary| {
            // Each key that was deleted since the last save counts as a change. A later save may have any key that was written since.
            let saved = primary.info.keys.saturating_add(primary.info.unsaved_changes);
            let later_bytes = successor.extent().bytes().saturating_sub(primary.info.offset());
            saved.saturating_add(later_bytes / DELETED_KEY_BYTES).max(has.keys)
        }),
    }
}

/// Returns the cutoff of a replica that has stopped between its last INFO and this one of its primary.
pub(crate) fn of_stopped_replica(replica: &MemberFacts<'_>, primary: &MemberFacts<'_>) -> Option<Cutoff> {
    let last = KeyCount::of(&replica.info).filter(|_| replica.to_primary == Kinship::Same)?;
    Some(Cutoff::Left { keys: keys_before(&primary.info, &last), snapshot_keys: None })
}

/// Returns the most keys that an instance can have had since an earlier sample of its stream, or since a flush after that.
fn keys_before(info: &InstanceInfo, earlier: &KeyCount) -> u64 {
    info.keys.saturating_add(info.data_offset().saturating_sub(earlier.offset) / DELETED_KEY_BYTES)
}

/// Returns the cutoff of the members that may have more than the data with which the group goes on.
pub(crate) fn given_up_for(group: &Group, successor: &MemberFacts<'_>) -> Cutoff {
    let shown = data_position(group, &successor.info);
    Cutoff::GivenUp { keys: successor.info.keys, offset: shown.map(|at| at.offset) }
}
