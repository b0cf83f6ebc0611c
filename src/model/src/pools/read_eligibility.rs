//! Decides whether a replica is eligible to serve reads, from one node's observations of its group.

use std::collections::BTreeMap;
use std::fmt;

use crate::pools::ReadRules;
use crate::{Address, Group, InstanceInfo, Role, Sighting, Verdict};

/// Whether a replica is eligible to serve reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadEligibility {
    /// The replica is in sync, and its replication lag is within the pool's limit.
    Eligible,
    /// The replica responds, but its data is stale. Holds the lag in bytes, or `None` if its link
    /// is down or it is resyncing.
    Lagging(Option<u64>),
    /// Reads would fail or return the wrong data, for the given reason.
    Unusable(&'static str),
    /// Eligibility cannot be determined now, for example because the primary is down. The previous
    /// decision stands: without a primary, no replica falls further behind.
    Unknown,
}

impl fmt::Display for ReadEligibility {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Eligible => f.write_str("in sync"),
            Self::Lagging(Some(bytes)) => write!(f, "{bytes} bytes behind its primary"),
            Self::Lagging(None) => f.write_str("cut off from its primary"),
            Self::Unusable(why) => f.write_str(why),
            Self::Unknown => f.write_str("not known now"),
        }
    }
}

/// Decides whether the replica at `address` may serve reads under `rules`. `sightings` are those of
/// its group.
pub fn read_eligibility(
    group: &Group,
    address: Address,
    rules: &ReadRules,
    sightings: &BTreeMap<Address, Sighting>,
) -> ReadEligibility {
    let Some(member) = group.members.get(&address) else {
        return ReadEligibility::Unusable("not in the group");
    };
    if member.quarantine.is_some() {
        return ReadEligibility::Unusable("quarantined");
    }
    if !member.synced {
        return ReadEligibility::Unusable("never in sync with the group");
    }
    let Some(seen) = sightings.get(&address) else {
        return ReadEligibility::Unknown;
    };
    match seen.verdict {
        Verdict::Up => {}
        Verdict::Unknown => return ReadEligibility::Unknown,
        Verdict::Down { .. } if seen.locked_out => return ReadEligibility::Unusable(Sighting::LOCKED),
        Verdict::Down { .. } => return ReadEligibility::Unusable("down"),
    }
    let Some(info) = &seen.last_info else {
        return ReadEligibility::Unknown;
    };
    if info.loading {
        return ReadEligibility::Unusable("loading its data");
    }
    if seen.refuses_reads() {
        return ReadEligibility::Unusable("refuses reads");
    }
    if info.role == Role::Primary {
        return ReadEligibility::Unusable("a master");
    }
    let primary = sightings.get(&group.primary).filter(|seen| seen.verdict == Verdict::Up);
    let primary = primary.and_then(|seen| seen.last_info.as_ref());
    if primary.is_none_or(|info| info.role != Role::Primary) {
        return ReadEligibility::Unknown;
    }
    let facts_of = |address| sightings.get(&address)?.last_info.as_deref();
    if info.sync_in_progress || !group.is_linked(info, facts_of) {
        return ReadEligibility::Lagging(None);
    }
    let behind = group.replication_lag_bytes(address, facts_of);
    match behind.or_else(|| behind_keeper(group, info, seen, sightings.get(&group.primary)?)) {
        None => ReadEligibility::Unknown,
        Some(behind) if behind > rules.max_replica_lag_bytes => ReadEligibility::Lagging(Some(behind)),
        Some(_) => ReadEligibility::Eligible,
    }
}

/// Returns the lag in bytes of a replica that replicates from the keeper, and so is not listed by
/// the primary. Compares its offset with the primary's offset at the time of its INFO.
fn behind_keeper(group: &Group, info: &InstanceInfo, seen: &Sighting, primary: &Sighting) -> Option<u64> {
    let replid = &info.lineage.as_ref().filter(|_| group.replicates_from_keeper(info))?.replid;
    let written = primary.offset_history.offset_at(replid, seen.last_info_at?)?;
    Some(written.saturating_sub(info.replica_offset))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::testing::{ADDRESSES, group, healthy_info, member};
    use crate::{Instant, Member, StreamHistory};

    const KEEPER: Address = ADDRESSES[2];

    #[test]
    fn a_replica_behind_a_keeper_is_judged_by_its_own_offset() {
        let mut group = group();
        let copy = Member { synced: true, ..member("b") };
        group.members.insert(ADDRESSES[1], copy);
        group.members.remove(&KEEPER);
        group.keeper = Some(KEEPER);
        let mut of_primary = healthy_info("a", Role::Primary);
        let mut written = StreamHistory::default();
        for (at, offset) in [(10_000, 5_000), (20_000, 9_000)] {
            of_primary.primary_offset = offset;
            written.record(&of_primary, Instant(at));
        }
        let up = |info: InstanceInfo, at: u64| Sighting {
            verdict: Verdict::Up,
            last_info: Some(Arc::new(info)),
            last_info_at: Some(Instant(at)),
            ..Sighting::default()
        };
        let judged = |offset: u64| {
            let mut of_replica = healthy_info("b", Role::Replica);
            of_replica.lineage.clone_from(&of_primary.lineage);
            of_replica.replica_offset = offset;
            (of_replica.primary_host, of_replica.primary_port) = (KEEPER.ip.to_string(), KEEPER.port);
            of_replica.primary = Some(KEEPER);
            let primary = Sighting { offset_history: Arc::new(written.clone()), ..up(of_primary.clone(), 20_000) };
            let seen = BTreeMap::from([(ADDRESSES[0], primary), (ADDRESSES[1], up(of_replica, 15_000))]);
            let rules = ReadRules { max_replica_lag_bytes: 100, ..ReadRules::default() };
            read_eligibility(&group, ADDRESSES[1], &rules, &seen)
        };
        assert_eq!(judged(5_000), ReadEligibility::Eligible, "what was written since its INFO does not count");
        assert_eq!(judged(4_000), ReadEligibility::Lagging(Some(1_000)));
    }
}
