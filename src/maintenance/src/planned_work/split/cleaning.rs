//! Cleanup after a split: decides which keys a group deletes, one batch at a time.

use cfgserver_model::text::shell;
use std::collections::BTreeMap;

use bytes::Bytes;
use cfgserver_model::pools::{KeyOwner, Pool, PoolName, Split};
use cfgserver_model::ring::CharSign;
use cfgserver_model::{Address, Group, GroupId, GroupName, RunId, Sighting, Timestamp};
use cfgserver_state::{HalfData, State};

use crate::planned_work::KeyPace;
use crate::planned_work::instances::out_of_sync;

/// Position of a scan over all databases.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScanPosition {
    pub database: u32,
    pub cursor: Bytes,
}

/// A request to scan one batch of a group's keys, and delete those of the other half.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CleanupBatch {
    /// The group to scan. `pool` and `split` identify the split.
    pub group: GroupId,
    pub pool: PoolName,
    pub split: GroupName,
    /// Run id of the group's primary. A scan position is meaningless in another process.
    pub process: Option<RunId>,
    /// Where to resume; `None` to start from the beginning.
    pub from: Option<ScanPosition>,
    pub pace: KeyPace,
    /// Signedness of `char` on the proxies' CPUs, which affects hashing; `None` if they differ or
    /// one does not report it.
    pub chars: Option<CharSign>,
}

/// Result of one cleanup batch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CleanupResult {
    /// Where to resume; `None` if all keys have been scanned.
    pub next: Option<ScanPosition>,
    pub scanned: u64,
    pub deleted: u64,
    /// Number of keys kept because proxies may route them to either half.
    pub unsure: u64,
    /// The pace at which the next batch continues.
    pub pace: KeyPace,
}

/// Whether a group keeps or deletes a key after a split.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyFate {
    Stays,
    /// The pool maps the key to the other half, or to another part of the same source group.
    Deleted,
    /// The key is kept, because proxies may route it to either half.
    Unsure,
}

/// Decides whether a group keeps a key. Keys that map to groups outside the split were there
/// before, and are kept.
pub fn key_fate(pool: &Pool, split: &Split, group: &GroupName, key: &[u8], chars: Option<CharSign>) -> KeyFate {
    match pool.config.owner_of(key, chars) {
        KeyOwner::Group(owner) if owner != group && split.kin.contains(owner) => KeyFate::Deleted,
        KeyOwner::Either(one, other) if split.kin.contains(one) || split.kin.contains(other) => KeyFate::Unsure,
        KeyOwner::Group(_) | KeyOwner::Either(..) | KeyOwner::Anywhere => KeyFate::Stays,
    }
}

/// Returns why the other half must not delete this group's keys: it may hold their last copy.
pub(super) fn lacks_data(state: &State, group: &Group, seen: &BTreeMap<Address, Sighting>) -> Option<String> {
    let primary = group.primary;
    if let Some(fault) = out_of_sync(group, seen, primary) {
        return Some(format!("its primary {primary}: {fault}"));
    }
    (state.half_data(group) == Some(HalfData::Lost)).then(|| {
        let name = &group.name;
        let way = match state.former_primary(group) {
            Some(former) => format!("To revert to the data on {former}: cfgserver failover {}", shell::operand_with(name, "--allow-old-data")),
            None => format!("To continue with its current data: cfgserver maintenance resume {}", shell::operand(name)),
        };
        format!(
            "{primary} was restarted, and its replication history does not show that it still has its data. The other half has those \
             keys as they were at the cutover. {way}"
        )
    })
}

/// Whether a group may delete the other half's keys. Call this right before the write, with the
/// current state and sightings. `process` is the run id on the connection.
pub fn may_delete(
    state: &State,
    seen: impl Fn(GroupId) -> BTreeMap<Address, Sighting>,
    order: &CleanupBatch,
    process: &RunId,
    wall: Timestamp,
) -> bool {
    let Some(group) = state.group(order.group) else {
        return false;
    };
    let pool = state.pool(order.pool.as_str());
    let split = pool.and_then(|pool| pool.splits.get(&order.split));
    let Some(split) = split.filter(|split| split.is_cleaning()) else {
        return false;
    };
    let recorded = group.primary_member().and_then(|member| member.run_id.as_ref());
    let is_primary = recorded == Some(process) && order.process.as_ref() == Some(process);
    let halves = [&split.from, &order.split].map(|name| state.group_named(name.as_str()));
    let has_data = |half: &Option<&std::sync::Arc<Group>>| {
        half.is_some_and(|half| lacks_data(state, half, &seen(half.id)).is_none())
    };
    is_primary
        && group.failover.is_none()
        && state.may_send_orders()
        && state.header().planned_work.is_enabled(wall)
        && halves.iter().all(has_data)
}
