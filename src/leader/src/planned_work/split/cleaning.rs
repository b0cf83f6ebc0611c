//! Which keys a group deletes after a split, a part of its keys at a time.

use std::collections::BTreeMap;

use bytes::Bytes;
use cfgserver_model::pools::{KeyOwner, Pool, PoolName, Split};
use cfgserver_model::ring::CharSign;
use cfgserver_model::{Address, Age, Group, GroupId, GroupName, RunId, Sighting, Timestamp};
use cfgserver_state::{HalfData, State};

use crate::planned_work::instances::out_of_sync;

/// So many keys are looked at in a second, in each group: clients notice no more than that.
pub(super) const KEYS_PER_SECOND: u64 = 20_000;

/// Where a scan of all keys goes on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScanPlace {
    pub database: u32,
    pub cursor: Bytes,
}

/// A part of the keys that a group is to look through.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CleanOrder {
    /// The group, and the split that it takes part in.
    pub group: GroupId,
    pub pool: PoolName,
    pub split: GroupName,
    /// Its primary: the place means nothing in another process.
    pub process: Option<RunId>,
    /// `None` for the first keys of all.
    pub from: Option<ScanPlace>,
    /// How many keys at least.
    pub keys: u64,
    /// The processors of the proxies; `None` if they differ, or one does not say.
    pub chars: Option<CharSign>,
}

/// What came of it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cleaned {
    /// Where to go on; `None`: all keys have been looked at.
    pub next: Option<ScanPlace>,
    pub seen: u64,
    pub deleted: u64,
    /// Keys that stay, because proxies may send them to either half.
    pub unsure: u64,
}

/// For how long no more is looked at after so many keys.
pub(super) fn rest_ms(seen: u64) -> Age {
    seen * 1_000 / KEYS_PER_SECOND
}

/// What a group does with a key after a split.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyFate {
    Stays,
    /// The pool has it in the other half of the split, or in another part of the same group.
    Deleted,
    /// It stays: proxies may send it to either half.
    Unsure,
}

/// What a group does with a key. What belongs to groups outside the split was there before, and stays.
pub fn key_fate(pool: &Pool, split: &Split, group: &GroupName, key: &[u8], chars: Option<CharSign>) -> KeyFate {
    match pool.config.owner_of(key, chars) {
        KeyOwner::Group(owner) if owner != group && split.kin.contains(owner) => KeyFate::Deleted,
        KeyOwner::Either(one, other) if split.kin.contains(one) || split.kin.contains(other) => KeyFate::Unsure,
        KeyOwner::Group(_) | KeyOwner::Either(..) | KeyOwner::Anywhere => KeyFate::Stays,
    }
}

/// Why the other half may not delete the keys of a group: it may have their last copy.
pub(super) fn lacks_data(state: &State, group: &Group, seen: &BTreeMap<Address, Sighting>) -> Option<String> {
    let primary = group.primary;
    if let Some(fault) = out_of_sync(group, seen, primary) {
        return Some(format!("its primary {primary}: {fault}"));
    }
    (state.half_data(group) == Some(HalfData::Lost)).then(|| {
        let name = &group.name;
        let way = match state.former_primary(group) {
            Some(former) => format!("SENTINEL FAILOVER {name} ALLOW-OLD-DATA goes back to what {former} has"),
            None => format!("CFG CHANGES RESUME {name} goes on with what it has"),
        };
        format!(
            "{primary} was restarted, and its history does not show that it still has its data. The other half has those keys as they were \
             when they parted. {way}"
        )
    })
}

/// Whether a group may delete keys of the other half: call this right before the request is written, with the state and the
/// sightings of that moment. `process` is the one on the connection.
pub fn may_delete(
    state: &State,
    seen: impl Fn(GroupId) -> BTreeMap<Address, Sighting>,
    order: &CleanOrder,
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
        && state.gives_orders()
        && state.header().planned_work.goes_on(wall)
        && halves.iter().all(has_data)
}
