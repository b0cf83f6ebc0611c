//! `min-replicas-to-write` counts only the replicas that follow the primary itself, not those behind a keeper. So a group has a keeper
//! only while enough others are left.

use std::collections::BTreeMap;

use cfgserver_model::{Address, Age, Group, GroupId, Instant, Role, Sighting, Verdict, WriteRefusal};

use super::may_have_keeper;
use crate::Regions;

/// A replica that has been silent for so long may soon not count any more.
const SILENT_MS: Age = 3_000;

/// What the primary of a group with a keeper, or one that could have one, says of its replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Counting {
    /// Replicas beside it that follow it, and are in sync.
    pub at_home: u64,
    /// It refuses writes, because too few are.
    pub refuses_writes: bool,
}

impl Counting {
    /// `None` for a group that cannot have a keeper, or whose primary has no `min-replicas-to-write`.
    pub fn of(
        group: &Group,
        regions: Regions<'_>,
        seen: impl FnOnce(GroupId) -> BTreeMap<Address, Sighting>,
        now: Instant,
    ) -> Option<Self> {
        let seen = may_have_keeper(group, regions).then(|| seen(group.id))?;
        let primary = seen.get(&group.primary)?;
        let counts = |seen: &Sighting| seen.facts.as_ref().is_some_and(|facts| facts.needs_replicas);
        let primary = Some(primary).filter(|primary| counts(primary))?;
        let home = regions.of_ip(group.primary.ip);
        let is_in_sync = |seen: &Sighting| {
            let facts = seen.facts.as_deref().filter(|facts| facts.role == Role::Replica);
            let follows = facts.is_some_and(|facts| facts.is_receiving() && facts.primary == Some(group.primary));
            follows && seen.verdict == Verdict::Up && now.since(seen.reply_at) < SILENT_MS
        };
        let at_home = group.replicas().filter(|(address, _)| {
            let is_beside = regions.of_ip(address.ip) == home;
            is_beside && seen.get(address).is_some_and(is_in_sync)
        });
        let is_short = |refusal: &WriteRefusal| matches!(refusal, WriteRefusal::Replicas { .. });
        Some(Self {
            at_home: at_home.count() as u64,
            refuses_writes: primary.refuses_writes.iter().any(is_short),
        })
    }

    /// Whether the replicas elsewhere have to follow the primary itself. `wanted` is its `min-replicas-to-write`, if that can be read.
    pub fn needs_others(self, wanted: Option<u64>) -> bool {
        self.refuses_writes || wanted.is_none_or(|wanted| self.at_home < wanted)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replicas_elsewhere_count_where_those_at_home_are_too_few() {
        let needs = |at_home, refuses_writes, wanted| {
            let counting = Counting {
                at_home,
                refuses_writes,
            };
            counting.needs_others(wanted)
        };
        assert!(!needs(1, false, Some(1)));
        assert!(needs(1, false, Some(2)) && needs(0, false, Some(1)));
        assert!(needs(1, true, Some(1)), "writes come first");
        assert!(needs(3, false, None), "it may want more");
    }
}
