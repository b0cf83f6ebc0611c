//! Turns keepers' discoveries into state changes: unknown group members, and lost writes.

use std::collections::BTreeMap;

use cfgserver_model::{
    Address, DurationMs, GroupId, Instant, KeeperLostWritesFile, LostWrites, Member, Timestamp, WriteLoss,
};

use super::{KeeperRegistry, uncounted};
use crate::{Command, State};

/// How long a replica must be reported as a stray before it becomes a member. Keepers report a
/// vanished one for five more seconds, and one that was removed and forgotten may still have to be
/// detached.
const STRAY_FOR_MS: DurationMs = 10_000;

impl KeeperRegistry {
    /// Returns `Learn` commands for replicas that only keepers know. A primary does not list the
    /// replicas behind a keeper, so a group that is removed and monitored again starts without
    /// them.
    pub fn discover_members(&mut self, state: &State, now: Instant) -> Vec<Command> {
        let mut found: BTreeMap<GroupId, BTreeMap<Address, Member>> = BTreeMap::new();
        let mut strays = BTreeMap::new();
        for (name, addresses) in self.live_keepers(now).flat_map(|keeper| &keeper.strays) {
            let group = state.group_named(name.as_str());
            let Some(group) = group.filter(|group| group.failover.is_none()) else {
                continue;
            };
            let is_free = |address: &&Address| {
                state.group_at(**address).is_none() && state.joining_or_left_group(**address).is_none()
            };
            for address in addresses.iter().filter(is_free) {
                let since = self.strays.get(address).copied().unwrap_or(now);
                strays.insert(*address, since);
                if now.since(since) >= STRAY_FOR_MS {
                    found.entry(group.id).or_default().insert(*address, Member::default());
                }
            }
        }
        self.strays = strays;
        let learn = |(id, members): (GroupId, BTreeMap<Address, Member>)| {
            let on = state.group(id)?.version;
            Some(Command::Learn { group: id, on, members })
        };
        found.into_iter().filter_map(learn).collect()
    }

    /// Returns the lost writes that keepers have found and the state does not record yet.
    pub fn losses(&self, state: &State, now: Instant) -> BTreeMap<GroupId, LostWrites> {
        let found = self.live_keepers(now).flat_map(|keeper| {
            let lost = keeper.lost.iter();
            lost.map(|(name, lost)| (keeper.address, name, lost))
        });
        let mut news: Vec<(GroupId, LostWrites)> = found
            .filter_map(|(keeper, name, lost)| {
                let group = state.group_named(name.as_str())?;
                let switch = uncounted(group).filter(|switch| switch.revision == lost.switch)?;
                let kept = KeeperLostWritesFile {
                    keeper,
                    file: lost.file.as_str().into(),
                };
                let lost = LostWrites {
                    instance: switch.from,
                    at: Timestamp(0),
                    loss: WriteLoss::Counted(lost.count),
                    saved: None,
                    kept: Some(kept),
                    switch: Some(lost.switch),
                    run_id: None,
                };
                Some((group.id, lost))
            })
            .collect();
        // All keepers of a region have the same groups: the one that has come furthest knows most.
        let writes = |lost: &LostWrites| match lost.loss {
            WriteLoss::Counted(count) => count.writes,
            WriteLoss::Unknown { .. } => 0,
        };
        news.sort_by_key(|(_, lost)| writes(lost));
        news.into_iter().collect()
    }
}
