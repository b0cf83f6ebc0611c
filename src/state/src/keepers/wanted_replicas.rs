//! `min-replicas-to-write` counts only direct replicas of the primary, not those behind a keeper.
//! So a group gets a keeper only while enough direct replicas remain.

use std::collections::BTreeMap;

use cfgserver_model::{Address, DurationMs, Group, GroupId, Instant, Role, Sighting, Verdict, WriteRefusal};

use super::may_have_keeper;
use crate::Regions;

/// A replica that has not replied for this long may soon stop counting.
const SILENT_MS: DurationMs = 3_000;

/// How a primary whose group can have a keeper stands with respect to `min-replicas-to-write`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MinReplicasStatus {
    /// Number of direct, in-sync replicas in the primary's region.
    pub local_replicas: u64,
    /// Whether the primary refuses writes because it has too few replicas.
    pub refuses_writes: bool,
}

impl MinReplicasStatus {
    /// Computes the status from sightings. `None` if the group cannot have a keeper, or its primary
    /// has no `min-replicas-to-write`.
    pub fn of(
        group: &Group,
        regions: Regions<'_>,
        seen: impl FnOnce(GroupId) -> BTreeMap<Address, Sighting>,
        now: Instant,
    ) -> Option<Self> {
        let seen = may_have_keeper(group, regions).then(|| seen(group.id))?;
        let primary = seen.get(&group.primary)?;
        let counts = |seen: &Sighting| seen.last_info.as_ref().is_some_and(|info| info.needs_replicas);
        let primary = Some(primary).filter(|primary| counts(primary))?;
        let home = regions.of_ip(group.primary.ip);
        let is_in_sync = |seen: &Sighting| {
            let info = seen.last_info.as_deref().filter(|info| info.role == Role::Replica);
            let follows = info.is_some_and(|info| info.is_streaming() && info.primary == Some(group.primary));
            follows && seen.verdict == Verdict::Up && now.since(seen.reply_at) < SILENT_MS
        };
        let at_home = group.replicas().filter(|(address, _)| {
            let is_beside = regions.of_ip(address.ip) == home;
            is_beside && seen.get(address).is_some_and(is_in_sync)
        });
        let is_short = |refusal: &WriteRefusal| matches!(refusal, WriteRefusal::Replicas { .. });
        Some(Self {
            local_replicas: at_home.count() as u64,
            refuses_writes: primary.write_refusals.iter().any(is_short),
        })
    }

    /// Whether remote replicas must replicate directly from the primary. `wanted` is its
    /// `min-replicas-to-write`, if readable.
    pub fn needs_remote_replicas(self, wanted: Option<u64>) -> bool {
        self.refuses_writes || wanted.is_none_or(|wanted| self.local_replicas < wanted)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replicas_elsewhere_count_where_those_at_home_are_too_few() {
        let needs = |at_home, refuses_writes, wanted| {
            let counting = MinReplicasStatus { local_replicas: at_home, refuses_writes };
            counting.needs_remote_replicas(wanted)
        };
        assert!(!needs(1, false, Some(1)));
        assert!(needs(1, false, Some(2)) && needs(0, false, Some(1)));
        assert!(needs(1, true, Some(1)), "writes come first");
        assert!(needs(3, false, None), "it may want more");
    }
}
