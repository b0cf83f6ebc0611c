//! Determines whether a member has restarted with more than its group has, by its [`Cutoff`]. Such a member is
//! *held*: it is quarantined until an operator promotes it or gives its data up.
//!
//! The judgement rests on the record and the member's own INFO, so that every leader, and the check before each order, agrees.

use cfgserver_model::defects::{self, Mutation};
use cfgserver_model::text::{count, data_size};
use cfgserver_model::{
    AofState, Cutoff, Group, GroupMode, InstanceInfo, LoadedKeys, Member, ORDINARY_PART, Role, StaleReason,
    has_writes_between,
};

use crate::planner::facts::history::{History, Kinship, data_position};

/// So many more keys may have been on their way to the replicas of a small data set.
const IN_FLIGHT_KEYS: u64 = 10;

/// Describes what a restarted member has that its group lacks; `None` without evidence of that.
pub(crate) fn surplus(group: &Group, record: &Member, info: &InstanceInfo) -> Option<String> {
    let cutoff = record.cutoff.filter(|_| group.config.mode == GroupMode::Manage && !record.ephemeral)?;
    let has_restarted = record.was_restarted(info) || record.old == Some(StaleReason::Restarted);
    let has_resynced = info.role == Role::Replica && info.primary_link_down_ms.is_some();
    if !has_restarted || has_resynced || info.loading || defects::is_on(Mutation::SurplusOverwritten) {
        return None;
    }
    // Keys that clients have written to a stray master are not from its files.
    if info.keys == 0 || info.aof == AofState::Created {
        return None;
    }
    let from_snapshot = match info.loaded {
        LoadedKeys::Snapshot(keys) | LoadedKeys::AtLeast(keys) => keys.min(info.lasting_keys()),
        LoadedKeys::Unknown => info.lasting_keys(),
    };
    let has_aof = info.aof != AofState::Off;
    match cutoff {
        // An append-only file has no replication id, so this data is from the primary.
        _ if has_aof && History::of(group, record, info).is_of_a_primary() => None,
        Cutoff::Left { keys, .. } if has_aof => more_keys(info.keys, keys),
        Cutoff::GivenUp { keys, .. } if has_aof => more_keys(info.keys, keys?),
        // A replica also loads the keys of its snapshot that have expired since.
        Cutoff::Left { snapshot_keys, .. } => more_keys(from_snapshot, snapshot_keys.filter(|_| !info.is_cache())?),
        Cutoff::GivenUp { keys, offset } => {
            let own = data_position(group, info).filter(|_| Kinship::to_record(info, record).is_related());
            match own.zip(offset) {
                Some((own, kept)) => more_writes(own.offset, kept),
                None => more_keys(from_snapshot, keys?),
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
