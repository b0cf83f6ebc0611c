//! Determines whether a replica holds a whole copy of the group's data, of whatever age.

use cfgserver_model::{Group, InstanceInfo, Lineage, Member};

use crate::planner::durations::ROUNDING_MS;
use crate::planner::facts::age;
use crate::planner::facts::group::Facts;
use crate::planner::facts::history::{FormerStream, History, Kinship, has_other_data};
use crate::planner::facts::member::{Link, MemberFacts, Origin};

/// What a replica holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Holding {
    Whole,
    /// A whole copy of a history that neither the record nor the primary shows.
    Unverified,
    /// A full resync may replace the data at any moment.
    Resyncing,
    /// The member was never in sync, or has copied another server since.
    OtherData,
    NothingReceived,
    /// The replica has no keys, although the group has.
    Empty,
}

impl Holding {
    pub(crate) fn of(facts: &Facts<'_>, replica: &MemberFacts<'_>) -> Self {
        if replica.info.sync_in_progress {
            return Self::Resyncing;
        }
        if !has_group_data(facts, replica) {
            return Self::OtherData;
        }
        if !is_full_copy_with_link(facts, replica) && !has_all_written(facts, replica) {
            if !replica.knows_its_place() && !has_recorded_copy(replica) {
                return Self::NothingReceived;
            }
            if lacks_all_keys(facts, replica) {
                return Self::Empty;
            }
        }
        let is_shown = replica.history.is_of_a_primary() || replica.to_primary.is_related();
        let is_comparable = Kinship::to_group(&replica.info, facts.group) != Kinship::NoIds;
        if replica.link.has_replicated() && is_comparable && !is_shown {
            return Self::Unverified;
        }
        Self::Whole
    }
}

/// Whether a member is on record with the group's data, and has copied no other since.
pub(crate) fn has_group_data(facts: &Facts<'_>, member: &MemberFacts<'_>) -> bool {
    member.record.synced && !has_other_data(facts.group, member.record, &member.info)
}

/// Whether the replica had fully synced and stayed connected. If it has received nothing, it merely lacks the last writes like any other
/// replica: Redis sends the first ones up to a second after it reports a new replica as online.
fn is_full_copy_with_link(facts: &Facts<'_>, replica: &MemberFacts<'_>) -> bool {
    // A primary that came back as a replica may still have every write, so this shortcut does not apply.
    if replica.origin != Origin::FullCopy || facts.primary().is_some_and(|primary| primary.link != Link::Master) {
        return false;
    }
    replica.link == Link::Up || age::away_ms(facts, replica) <= Some(ROUNDING_MS)
}

/// Whether the replica has all that the primary was last seen to have, even if that is nothing.
fn has_all_written(facts: &Facts<'_>, replica: &MemberFacts<'_>) -> bool {
    let Some(primary) = facts.primary() else {
        return false;
    };
    let is_same_stream =
        if replica.has_ids() { replica.to_primary.is_related() } else { replica.info.primary == Some(primary.address) };
    if !is_same_stream || primary.link != Link::Master || facts.state.emptied_at().is_some() {
        return false;
    }
    let (has, written) = (replica.info.offset(), primary.info.offset());
    if replica.info.keys == 0 && primary.info.keys > 0 {
        // An empty replica must be past the offset at which the primary had keys, or it may simply lack them.
        return has > written && replica.knows_its_place();
    }
    has >= written
}

/// Whether the replica still has its recorded data, but no offset: it loaded its append-only file,
/// or lost its primary before the first byte of a full resync, for which Redis before 7.0 resets
/// the offset.
fn has_recorded_copy(replica: &MemberFacts<'_>) -> bool {
    let is_as_recorded = match Kinship::to_record(&replica.info, replica.record) {
        Kinship::Same => true,
        Kinship::NoIds => !replica.has_ids() && replica.record.lineage.is_none(),
        Kinship::Branched | Kinship::Unrelated => false,
    };
    is_as_recorded && replica.info.keys > 0
}

/// Whether the replica has none of the group's keys, and not because clients have deleted them.
fn lacks_all_keys(facts: &Facts<'_>, replica: &MemberFacts<'_>) -> bool {
    let (record, info) = (replica.record, &replica.info);
    let group_has_keys = facts.group.primary_member().is_some_and(|primary| primary.non_empty);
    // Without the primary's INFO, a replica that had keys of the same stream and has none now was flushed by that
    // stream. Dragonfly does not show that it replicated to the end, and may already be recorded as empty.
    let had_keys = record.old.is_none() && (record.non_empty || info.primary_link_down_ms.is_none());
    let was_flushed = facts.primary().is_none() && had_keys && replica.history == History::Current;
    info.keys == 0 && group_has_keys && !was_flushed
}

/// Whether an instance without persistence has loaded the RDB file of a full resync from before the last switches.
pub(crate) fn has_former_sync_file(facts: &Facts<'_>, replica: &MemberFacts<'_>) -> bool {
    let mut ids = replica.info.lineage.iter().flat_map(Lineage::ids);
    facts.is_ephemeral(replica.address) && ids.any(|id| facts.group.histories.contains(id))
}

/// Whether a replica still streams from a former primary, as both do after a partition. Its offset is not one of the primary's stream.
pub(crate) fn follows_former_primary(facts: &Facts<'_>, replica: &MemberFacts<'_>) -> bool {
    replica.link == Link::Up
        && replica.info.primary != Some(facts.group.primary)
        && replica.history != History::Current
        && FormerStream::of(facts.group, &replica.info).is_some()
}

/// Whether a candidate that has just been promoted had completed a full resync from a primary that restarted empty. Clients may
/// have written to that primary since.
pub(crate) fn has_lost_its_data(group: &Group, record: &Member, promoted: &InstanceInfo) -> bool {
    let Some(ids) = &promoted.lineage else {
        return false;
    };
    let is_kept = Kinship::to_group(promoted, group).is_related() || Kinship::to_record(promoted, record).is_related();
    // Some servers report no second replication id after a promotion, so a missing one proves nothing.
    record.non_empty && !is_kept && (promoted.keys == 0 || ids.replid2.is_some())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use cfgserver_model::testing::{ADDRESSES, group, healthy_info, member};
    use cfgserver_model::{Instant, Role};

    use super::*;
    use crate::planner::input::PlannerInput;
    use crate::planner::state::PlannerState;
    use crate::planner::testing::{classified, scene};

    #[test]
    fn a_master_without_replication_ids_is_not_suspected_of_other_data() {
        let record = Member { lineage: None, ..member("b") };
        let mut group = group();
        group.members.values_mut().for_each(|primary| primary.lineage = None);
        let mut info = healthy_info("b", Role::Primary);
        (info.lineage, info.primary_offset) = (None, 0);

        let (input, memory) = (PlannerInput { group: &group, ..scene() }, PlannerState::default());
        let facts = Facts::new(&input, &memory, Instant(0));
        let restarted = classified(&facts, ADDRESSES[1], &record, &info);
        assert_eq!(Holding::of(&facts, &restarted), Holding::Whole);

        info.keys = 0;
        assert!(!has_lost_its_data(&group, &record, &info), "its queue has drained");
    }
}
