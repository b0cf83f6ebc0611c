//! A failover waits for a disk, and a member is held, only where writes on a disk would be lost otherwise. The writes that were on their
//! way to the replicas when the primary failed do not count: an ordinary crash needs no operator.

use cfgserver_model::{Group, Member};

use super::{Invariant, Scene};
use crate::fact::Fact;
use crate::redis::{Acknowledged, Fleet, Index};

pub(crate) const WAITS_FOR_DISK: &str = "a failover waits for writes on a disk";
pub(crate) const MEMBER_IS_HELD: &str = "a member with more data is held";

/// A write that adds this many keys leaves far more keys on a disk than the group has, even if it was on its way.
const BULK_KEYS: u64 = 100;

#[derive(Default)]
pub(super) struct Needed;

impl Invariant for Needed {
    fn name(&self) -> &'static str {
        "only writes on a disk need an operator"
    }

    fn check(&mut self, scene: &dyn Scene, fact: &Fact) -> Result<(), String> {
        match fact {
            Fact::WaitsForDisk { group, applied } => {
                applied.group(*group).map_or(Ok(()), |group| check_wait(scene, group))
            }
            Fact::Committed { before, after, .. } => {
                scene.judges(self.name());
                for group in after.groups() {
                    let known = before.group(group.id);
                    let was_held =
                        |address| known.and_then(|known| known.members.get(address)).is_some_and(Member::is_held);
                    let held = group.members.iter().filter(|(address, member)| member.is_held() && !was_held(*address));
                    for who in held.filter_map(|(address, _)| scene.fleet().member(group, *address)) {
                        check_hold(scene, group, who)?;
                    }
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }
}

fn check_wait(scene: &dyn Scene, group: &Group) -> Result<(), String> {
    scene.judges(WAITS_FOR_DISK);
    let fleet = scene.fleet();
    let members: Vec<Index> = group.members.keys().filter_map(|address| fleet.member(group, *address)).collect();
    let lacks_writes = |replica: Index| {
        let mut holders = members.iter().filter(|holder| **holder != replica);
        holders.any(|holder| {
            let missed = only_on_disk(fleet, *holder, replica);
            let has_left_first = missed.last().is_some_and(|write| write.at > fleet.in_sync_at(replica));
            has_left_first || are_more_than_in_flight(fleet, &missed)
        })
    };
    let mut replicas = group.replicas().filter_map(|(address, _)| fleet.member(group, *address));
    if replicas.any(lacks_writes) {
        return Ok(());
    }
    Err(format!("{} waits for a disk, and no replica lacks a write that is on one", group.name))
}

fn check_hold(scene: &dyn Scene, group: &Group, who: Index) -> Result<(), String> {
    scene.judges(MEMBER_IS_HELD);
    let fleet = scene.fleet();
    let server = &fleet.servers[who];
    let Some(primary) = fleet.member(group, group.primary) else {
        return Ok(());
    };
    // The keys of an unrelated server or a repaired file are in no ledger, and exist nowhere else.
    let has_other_keys = server.is_stranger || server.is_repaired;
    let has_first_keys = fleet.descends_from_first_data(who) && !fleet.descends_from_first_data(primary);
    let missed = only_on_disk(fleet, who, primary);
    let is_bulk = missed.iter().any(|write| fleet.keys_added_by(*write) >= BULK_KEYS);
    if has_other_keys || has_first_keys || is_bulk || are_more_than_in_flight(fleet, &missed) {
        return Ok(());
    }
    Err(format!("{} is held, and {} lacks none of its writes", server.name, fleet.servers[primary].name))
}

/// Returns the writes that `who` lacks, and that `holder` has in its files, or had there when it last stopped.
fn only_on_disk(fleet: &Fleet, holder: Index, who: Index) -> Vec<Acknowledged> {
    let server = &fleet.servers[holder];
    if !server.persists() {
        return Vec::new();
    }
    let missed =
        [fleet.position(holder), server.stopped_with].map(|end| fleet.writes_only_in(end, &[fleet.position(who)]));
    missed.into_iter().max_by_key(Vec::len).unwrap_or_default()
}

/// Whether the first of some writes had the time to reach every replica.
fn are_more_than_in_flight(fleet: &Fleet, writes: &[Acknowledged]) -> bool {
    let Some((first, last)) = writes.first().zip(writes.last()) else {
        return false;
    };
    let lag_ms = fleet.servers.iter().map(|server| server.lag_ms).max().unwrap_or_default();
    fleet.served_after_ms(*first).max(last.at - first.at) > lag_ms
}
