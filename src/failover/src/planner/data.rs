//! *Proven data*: grades a member's data, and defines which grades each kind of failover accepts.
//!
//! | [`DataGrade`] | primary is up | primary is down | operator accepts old data |
//! |---|---|---|---|
//! | `Current` | yes | yes | yes |
//! | `Recent`, `Incomplete` | no | yes | yes |
//! | `Behind`, `Unverified`, `Uncertain` | no | after the [wait](waiting) | yes |
//! | `Empty` | no | after the wait, unless the keys still exist somewhere | yes |
//! | `Stale`, `Unproven` | no | no | yes |
//!
//! Only run ids, replication ids, offsets and times are evidence. Key counts are compared in [`missing_keys`] alone.

pub(super) mod age;
pub(super) mod freshness;
pub(super) mod marks;
pub(super) mod missing_keys;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
pub(super) mod waiting;

use cfgserver_model::{Address, InstanceInfo, Lineage, Member, Role};

use crate::planner::plan_builder::PlanBuilder;
use crate::planner::safety::identity::{related, same_replid, synced_foreign_data};
use crate::planner::safety::returned_primary;
use crate::planner::{Ineligible, SelectionPurpose};

/// A member with its latest INFO.
#[derive(Clone, Copy)]
pub(super) struct ObservedReplica<'a> {
    pub(super) address: Address,
    pub(super) member: &'a Member,
    pub(super) info: &'a InstanceInfo,
}

/// The quality of a member's data, best first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum DataGrade {
    /// In sync, or was until the primary was lost.
    Current,
    /// Lacks no known write, but has restarted, disconnected or begun a full resync.
    Recent,
    /// The member has evicted or lost some keys.
    Incomplete,
    /// Known to lack the last writes.
    Behind,
    /// A copy of a process of the primary that no node saw, and that may have restarted with less.
    Unverified,
    /// Restarted with data of unknown age.
    Uncertain,
    /// Known to lack a long stretch of writes.
    Stale,
    /// Without keys, or without most of them.
    Empty,
    /// Keys that are not known to be the group's.
    Unproven,
}

/// Grades the data of a member, or returns why this kind of failover does not accept it.
pub(super) fn grade_data(
    builder: &PlanBuilder<'_>,
    purpose: SelectionPurpose,
    replica: ObservedReplica<'_>,
) -> Result<DataGrade, Ineligible> {
    if let SelectionPurpose::Returned { .. } = purpose {
        returned_primary::check(builder, replica)?;
        let missing = missing_keys::missing(builder, replica.address, replica.info);
        return Ok(missing.map_or(DataGrade::Current, |_| DataGrade::Incomplete));
    }
    if purpose == SelectionPurpose::Emptied && freshness::loaded_stale_sync_file(builder, replica) {
        return Err(Ineligible::StaleSyncFile);
    }
    let Some((grade, why)) = objection(builder, purpose, replica) else {
        return Ok(DataGrade::Current);
    };
    match grade {
        _ if purpose.accepts_old_data() => Ok(grade),
        _ if purpose.has_healthy_primary() => Err(why),
        DataGrade::Unproven => Err(why),
        // The primary is empty, so even stale or partial data is better.
        _ if purpose == SelectionPurpose::Emptied && replica.info.keys > 0 => Ok(grade),
        DataGrade::Stale => Err(why),
        DataGrade::Empty if waiting::do_keys_exist(builder, replica) => Err(why),
        _ => Ok(grade),
    }
}

/// Returns the worst problem with a member's data, and the resulting grade.
pub(super) fn objection(
    builder: &PlanBuilder<'_>,
    purpose: SelectionPurpose,
    replica: ObservedReplica<'_>,
) -> Option<(DataGrade, Ineligible)> {
    let missing = missing_keys::missing(builder, replica.address, replica.info).map(|missing| {
        let grade = if missing.is_most() {
            DataGrade::Empty
        } else {
            DataGrade::Incomplete
        };
        (grade, Ineligible::MissingKeys(missing))
    });
    let copy = match check_copy(builder, replica) {
        Ok(()) if is_unverified(builder, replica.info) => Some((DataGrade::Unverified, Ineligible::Unverified)),
        Ok(()) => None,
        Err(Ineligible::Empty) => {
            let why = freshness::staleness(builder, purpose, replica).or(missing);
            return Some((DataGrade::Empty, why.map_or(Ineligible::Empty, |(_, why)| why)));
        }
        Err(why) if replica.info.keys == 0 || has_former_history(builder, replica) => {
            return Some((DataGrade::Empty, why));
        }
        // A replica keeps its data until the RDB has arrived, and no primary is left to send one.
        Err(Ineligible::Resyncing) if !has_primary(builder) && is_ours(builder, replica) => {
            Some((DataGrade::Recent, Ineligible::Resyncing))
        }
        Err(why) => return Some((DataGrade::Unproven, why)),
    };
    let age = freshness::staleness(builder, purpose, replica);
    // On a tie, the last objection is reported. Stale data stays stale, however few keys it has.
    let badness = |(grade, _): &(DataGrade, Ineligible)| (*grade == DataGrade::Stale, *grade);
    [missing, age, copy].into_iter().flatten().max_by_key(badness)
}

fn has_primary(builder: &PlanBuilder<'_>) -> bool {
    builder.accepts_commands(builder.group.primary) && builder.state.demoted.is_none()
}

/// Checks that the member has a whole copy of the group's data, of whatever age.
fn check_copy(builder: &PlanBuilder<'_>, replica: ObservedReplica<'_>) -> Result<(), Ineligible> {
    let ObservedReplica { member, info, .. } = replica;
    if info.sync_in_progress {
        return Err(Ineligible::Resyncing);
    }
    if !is_ours(builder, replica) {
        return Err(Ineligible::NeverInSync);
    }
    if replicated_to_the_end(builder, replica) || has_all_written(builder, info) {
        return Ok(());
    }
    if info.offset() <= InstanceInfo::NO_OFFSET && !has_recorded_copy(member, info) {
        return Err(Ineligible::NothingReceived);
    }
    let group_has_keys = builder.group.primary_member().is_some_and(|primary| primary.non_empty);
    // Without the primary's INFO, a replica that had keys of the same stream and has none now was flushed by that
    // stream. Dragonfly does not show that it replicated to the end, and may already be recorded as empty.
    let had_keys = member.old.is_none() && (member.non_empty || info.primary_link_down_ms.is_none());
    let is_same_stream = same_replid(info.lineage.as_ref(), builder.group.primary_lineage());
    let was_flushed = builder.info(builder.group.primary).is_none() && had_keys && is_same_stream;
    if info.keys == 0 && group_has_keys && !was_flushed {
        return Err(Ineligible::Empty);
    }
    Ok(())
}

/// Whether the replica had fully synced and stayed connected. If it has received nothing, it merely lacks the last writes like any other
/// replica: Redis sends the first ones up to a second after it reports a new replica as online.
fn replicated_to_the_end(builder: &PlanBuilder<'_>, replica: ObservedReplica<'_>) -> bool {
    // A primary that came back as a replica may still have every write, so this shortcut does not apply.
    let primary = builder.info(builder.group.primary);
    primary.is_none_or(|(primary, _)| primary.role == Role::Primary)
        && freshness::is_complete(builder.group, replica.info)
        && (replica.info.primary_link_up || age::away_ms(builder, replica) <= Some(age::ROUNDING_MS))
}

fn is_ours(builder: &PlanBuilder<'_>, ObservedReplica { member, info, .. }: ObservedReplica<'_>) -> bool {
    member.synced && !synced_foreign_data(builder.group, Some(member), info)
}

/// Whether an instance without persistence has loaded the RDB file of a full resync from before the
/// last switches.
fn has_former_history(builder: &PlanBuilder<'_>, replica: ObservedReplica<'_>) -> bool {
    let mut ids = replica.info.lineage.iter().flat_map(Lineage::ids);
    waiting::is_ephemeral(builder, replica.address) && ids.any(|id| builder.group.histories.contains(id))
}

/// Whether a replica has copied a history that neither the record nor the primary shows.
fn is_unverified(builder: &PlanBuilder<'_>, info: &InstanceInfo) -> bool {
    let (group, its) = (builder.group, info.lineage.as_ref());
    let is_shown = builder
        .info(group.primary)
        .is_some_and(|(primary, _)| related(primary.lineage.as_ref(), its));
    let has_ids = its.is_some() && group.primary_lineage().is_some();
    has_ids && freshness::has_replicated(info) && !group.shares_history_with(info) && !is_shown
}

/// Whether the replica has all that the primary was last seen to have, even if that is nothing.
fn has_all_written(builder: &PlanBuilder<'_>, info: &InstanceInfo) -> bool {
    let group = builder.group;
    let primary = builder
        .info(group.primary)
        .filter(|_| builder.state.emptied_at().is_none());
    primary.is_some_and(|(primary, _)| {
        let is_same_stream = match info.lineage {
            Some(_) => related(primary.lineage.as_ref(), info.lineage.as_ref()),
            // Redis before 4 has no replication ids.
            None => info.primary == Some(group.primary),
        };
        // An empty replica must be past the offset at which the primary had keys, or it may simply lack them.
        let has_all = match info.keys == 0 && primary.keys > 0 {
            true => info.offset() > primary.primary_offset.max(InstanceInfo::NO_OFFSET),
            false => info.offset() >= primary.primary_offset,
        };
        has_all && is_same_stream && primary.role == Role::Primary
    })
}

/// Whether the replica still has its recorded data, but no offset: it loaded its append-only file,
/// or lost its primary before the first byte of a full resync, for which Redis before 7.0 resets
/// the offset.
fn has_recorded_copy(member: &Member, info: &InstanceInfo) -> bool {
    let stream = |lineage: &Option<Lineage>| lineage.as_ref().map(|lineage| lineage.replid.clone());
    info.keys > 0 && stream(&member.lineage) == stream(&info.lineage)
}
