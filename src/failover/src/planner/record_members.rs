//! Records what INFO shows about the members: new replicas, run ids, lineages, the marks of *proven data*, and
//! quarantine. One command has all changes of a group; without a change there is none.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

use cfgserver_model::defects::{self, Mutation};
use cfgserver_model::{
    Address, AofState, DataDir, DurationMs, Group, InstanceFiles, InstanceInfo, LoadedKeys, Member, ReplicaLine, Role,
    StaleReason,
};
use cfgserver_state::{Command, EVIDENCE_LEVEL, FILES_LEVEL};

use crate::planner::candidates::selection::PRIORITY_DEFAULT;
use crate::planner::data::{ObservedReplica, freshness, marks, waiting};
use crate::planner::durability::recovery;
use crate::planner::plan_builder::PlanBuilder;
use crate::planner::safety::identity::{
    Identity, has_foreign_files, is_source_of, of_group_lineage, related, same_replid, synced_foreign_data,
};
use crate::planner::safety::remote_promotion::is_promoted_in_remote_region;
use crate::planner::safety::returned_primary;
use crate::planner::{PlannerInput, host_names, loss_reports, same_process};

/// INFO polling interval while a new replica is not in sync yet.
const JOINING_MS: DurationMs = 1_000;
/// The cluster level from which nodes record that a member was promoted externally.
const PROMOTED_LEVEL: u32 = 5;
/// Maximum group size up to which members are discovered from INFO.
const MEMBERS_MAX: usize = 128;

/// Proposes updates to member records, and newly discovered members.
pub(super) fn plan(builder: &mut PlanBuilder<'_>) {
    let mut changes = changed_members(builder);
    discover(builder, &mut changes);
    watch_new_replicas(builder);
    if changes.is_empty() {
        if may_discover(builder, &changes) {
            host_names::discover(builder, MEMBERS_MAX.saturating_sub(builder.group.members.len()));
            host_names::claim_listed(builder);
        }
        return;
    }
    let report = loss_reports::restarted_primary(builder, changes.get(&builder.group.primary));
    builder.propose(report.unwrap_or_else(|| learn(builder, changes)));
}

fn learn(builder: &PlanBuilder<'_>, members: BTreeMap<Address, Member>) -> Command {
    let (group, on) = builder.target();
    Command::Learn { group, on, members }
}

/// Proposes the records of replicas that have finished their first sync, or have restarted with keys. The selection passes over them until then.
pub(super) fn plan_new_copies(builder: &mut PlanBuilder<'_>) {
    let has_restarted = |address: &Address| {
        let seen = builder.group.members.get(address).zip(builder.info(*address));
        *address != builder.group.primary
            && seen.is_some_and(|(member, (info, _))| member.was_restarted(&info) && info.keys > 0)
    };
    let restarted = Vec::from_iter(builder.group.members.keys().copied().filter(has_restarted));
    if restarted.is_empty() && builder.group.replicas().all(|(_, replica)| replica.synced) {
        return;
    }
    let mut members = changed_members(builder);
    members.retain(|address, updated| restarted.contains(address) || is_new_copy(builder.group, *address, updated));
    if !members.is_empty() {
        builder.propose(learn(builder, members));
    }
}

/// Whether `updated` is the first record of a replica with the group's keys.
fn is_new_copy(group: &Group, address: Address, updated: &Member) -> bool {
    let was_synced = group.members.get(&address).is_none_or(|member| member.synced);
    address != group.primary && updated.synced && updated.non_empty && !was_synced
}

/// Returns the command that records a selected member as having the group's data, if that is still
/// needed. The state accepts only such a member as a candidate, and its data becomes the group's.
pub(super) fn accept_as_candidate(builder: &PlanBuilder<'_>, address: Address) -> Option<Command> {
    let (member, (info, _)) = builder.group.members.get(&address).zip(builder.info(address))?;
    let is_recorded = member.run_id.as_ref() == Some(&info.run_id) && member.quarantine.is_none();
    // Nothing else records the ids that the primary has got as a replica, or from a promotion in vain.
    let is_outdated = address == builder.group.primary && member.lineage != info.lineage;
    if is_recorded && !is_outdated && member.synced && !synced_foreign_data(builder.group, Some(member), &info) {
        return None;
    }
    let accepted = Member {
        quarantine: None,
        joining: false,
        ..member.with_accepted_data(&info, Some(StaleReason::Restarted))
    };
    Some(learn(builder, [(address, accepted)].into()))
}

/// Returns the command that records the replicas, if the candidate has synced with a process of the primary whose replication id no node
/// saw. The failover would otherwise take that data for another group's, and abort.
pub(super) fn record_resync(builder: &mut PlanBuilder<'_>, candidate: Address) -> Option<Command> {
    let (group, (info, _)) = (builder.group, builder.info(candidate)?);
    if !synced_foreign_data(group, group.members.get(&candidate), &info) {
        return None;
    }
    let mut members = changed_members(builder);
    members.retain(|address, updated| *address != group.primary && updated.synced);
    members.contains_key(&candidate).then(|| learn(builder, members))
}

/// Returns the updated records of members whose INFO differs from what is recorded.
pub(super) fn changed_members(builder: &mut PlanBuilder<'_>) -> BTreeMap<Address, Member> {
    let mut changes = BTreeMap::new();
    for (address, member) in &builder.group.members {
        if !builder.sees_up(*address) && !is_connected_demoted_primary(builder, *address) {
            continue;
        }
        let Some((info, at)) = builder.info(*address) else {
            continue;
        };
        if *address == builder.group.primary && is_primary_undecided(builder) {
            continue;
        }
        if host_names::address_in_doubt(builder, *address, member, &info) {
            continue;
        }
        if same_process::is_duplicate(builder, *address, member, &info) {
            continue;
        }
        let updated = member_by_info(builder, *address, member, &info).filter(|updated| updated != member);
        match updated {
            // INFO from before this node became the leader may be older than the record.
            Some(_) if at < builder.state.took_over_at => builder.refresh_info_since(builder.state.took_over_at),
            Some(updated) => {
                changes.insert(*address, updated);
            }
            None => {}
        }
    }
    copies_before_restarted_primary(builder.group, &mut changes);
    changes
}

/// Whether the primary's new process must stay unrecorded, because another member may yet replace it.
fn is_primary_undecided(builder: &mut PlanBuilder<'_>) -> bool {
    recovery::restarted_primary(builder).is_some() || returned_primary::is_undecided(builder)
}

/// Defers recording a restarted primary until newly synced replicas are recorded. The primary may
/// have lost data and is compared only with replicas on record as synced, but it died before their
/// sync was observed.
fn copies_before_restarted_primary(group: &Group, changes: &mut BTreeMap<Address, Member>) {
    let is_restarted = changes.get(&group.primary).is_some_and(|updated| {
        let before = group.primary_member().and_then(|member| member.run_id.as_ref());
        before.is_some() && before != updated.run_id.as_ref()
    });
    if is_restarted
        && changes
            .iter()
            .any(|(address, updated)| is_new_copy(group, *address, updated))
    {
        changes.remove(&group.primary);
    }
}

/// Whether this is a primary that was restarted as a replica, and is connected. Its verdict is Down for its role alone,
/// maybe before it had loaded its data, but it can be reinstated only as the recorded process.
fn is_connected_demoted_primary(builder: &PlanBuilder<'_>, address: Address) -> bool {
    let demoted = builder.state.demoted.is_some_and(|(demoted, _)| demoted == address);
    demoted && address == builder.group.primary && builder.is_connected(address)
}

/// Derives a member's record from its INFO; `None` while that is unreliable.
fn member_by_info(builder: &PlanBuilder<'_>, address: Address, member: &Member, info: &InstanceInfo) -> Option<Member> {
    if info.loading || *builder.dir(address, info) == DataDir::Pending {
        return None;
    }
    match builder.identify(address, member, info) {
        Identity::Member => {}
        Identity::Unrelated(why)
            if member.quarantine.is_some() || !may_have_new_id_of_primary(builder, address, info) =>
        {
            // Do not record the run id: the process may belong to another group.
            let mut member = member.clone();
            member.quarantine = Some(why);
            if defects::is_on(Mutation::QuarantinedOnRecord) {
                member.run_id = Some(info.run_id.clone());
            }
            return Some(member);
        }
        Identity::Unrelated(_) | Identity::Undecided => return None,
    }
    if address == builder.group.primary {
        return primary_by_info(builder, member, info);
    }
    let synced = in_sync(builder.group, info)
        || returned_primary::is_fully_synced_replica(builder, info)
        // The replica may have synced just before the primary died, too late to be recorded.
        || freshness::is_complete(builder.group, info)
        || (member.synced && kept_its_data(builder, ObservedReplica { address, member, info }));
    // Record file paths only if the instance replicates from the group: an empty server may be unrelated.
    let follows_group = info
        .primary
        .is_some_and(|source| is_source_of(builder.group, builder.input.fleet, source));
    let old = marks::stale_mark(builder, address, member, info).filter(|_| synced);
    Some(Member {
        synced,
        joining: member.joining && !synced,
        old: old.or_else(|| marks::stale_mark_of_master(member, info)),
        promoted: is_promoted(builder.input, address, member, info),
        ..as_observed(
            builder,
            ObservedReplica { address, member, info },
            synced || follows_group,
        )
    })
}

/// Returns the record of a member that has the group's current data.
fn as_observed(builder: &PlanBuilder<'_>, observed: ObservedReplica<'_>, records_files: bool) -> Member {
    let (fleet, ObservedReplica { address, member, info }) = (builder.input.fleet, observed);
    let files = InstanceFiles::of(info, builder.dir(address, info));
    let files = files.filter(|_| records_files && fleet.has_level(FILES_LEVEL));
    Member {
        run_id: Some(info.run_id.clone()),
        lineage: info.lineage.clone(),
        synced: true,
        non_empty: info.keys > 0,
        priority: priority(member, info),
        reads: member.reads.clone(),
        ephemeral: fleet.has_level(EVIDENCE_LEVEL) && waiting::is_ephemeral(builder, address),
        files: files.map(Arc::new).or_else(|| member.files.clone()),
        ..Member::default()
    }
}

/// Whether a replica that follows an unknown host name may show an id that the primary has drawn since its last INFO or its record.
fn may_have_new_id_of_primary(builder: &PlanBuilder<'_>, address: Address, info: &InstanceInfo) -> bool {
    let (group, read_at) = (builder.group, builder.info(address).map(|(_, at)| at));
    let primary = builder.info(group.primary).filter(|_| builder.sees_up(group.primary));
    let may_be_its = |(primary, at): (Arc<InstanceInfo>, _)| {
        Some(at) < read_at || related(primary.lineage.as_ref(), info.lineage.as_ref())
    };
    info.is_streaming() && info.primary.is_none() && primary.is_some_and(may_be_its)
}

/// Whether the instance was promoted externally and must keep the writes it accepted. After a
/// restore such an instance may be the real primary, which `proven` decides first.
fn is_promoted(input: &PlannerInput<'_>, address: Address, member: &Member, info: &InstanceInfo) -> bool {
    let is_decided = !input.group.unproven || member.promoted;
    let is_kept = input.fleet.has_level(PROMOTED_LEVEL);
    is_decided && is_kept && is_promoted_in_remote_region(input.group, input.fleet, address, info, input.times.log)
}

/// Returns the priority to record. The default is recorded only if it replaces another value.
fn priority(member: &Member, info: &InstanceInfo) -> Option<u32> {
    let reported = info.priority;
    let usual = member.priority.is_none() && reported == Some(PRIORITY_DEFAULT);
    reported.filter(|_| !usual).or(member.priority)
}

/// Derives the primary's record from INFO that has passed the identity checks.
fn primary_by_info(builder: &PlanBuilder<'_>, member: &Member, info: &InstanceInfo) -> Option<Member> {
    let group = builder.group;
    // Only lift the quarantine: the new process must be compared with the replicas before it is recorded.
    if info.role == Role::Primary && member.quarantine.is_some() && member.was_restarted(info) {
        return Some(Member {
            quarantine: None,
            ..member.clone()
        });
    }
    if info.role == Role::Primary {
        // Keep the stale mark until the failover ends: only then is it decided whether another instance has more data.
        let is_open = group.failover.is_some() && member.run_id.as_ref() == Some(&info.run_id);
        let address = group.primary;
        return Some(Member {
            old: member.old.filter(|_| is_open),
            ..as_observed(builder, ObservedReplica { address, member, info }, true)
        });
    }
    // Record a primary that restarted as a replica only if it has not synced since: it may have to be reinstated. After
    // a sync it has its source's lineage, which must not become the group's.
    let as_it_was = same_replid(member.lineage.as_ref(), info.lineage.as_ref());
    let copied_nothing = !info.has_link();
    let lineage = if as_it_was && copied_nothing {
        &member.lineage
    } else if loaded_its_files(builder, group.primary, member, info) {
        &info.lineage
    } else {
        return None;
    };
    // An empty primary was flushed, and has lost nothing, if it has kept its offset or its AOF.
    let was_flushed = match member.was_restarted(info) {
        true => info.aof == AofState::InUse,
        false => info.offset() != InstanceInfo::NO_OFFSET,
    };
    Some(Member {
        run_id: Some(info.run_id.clone()),
        lineage: lineage.clone(),
        non_empty: info.keys > 0 || member.non_empty && !was_flushed,
        quarantine: None,
        // The stale mark matters if another instance becomes the primary before this one is reinstated.
        old: member
            .was_restarted(info)
            .then_some(StaleReason::Restarted)
            .or(member.old),
        ..member.clone()
    })
}

/// Whether the replica is in sync with the data of the group now.
pub fn in_sync(group: &Group, info: &InstanceInfo) -> bool {
    let copies = info.role == Role::Replica && info.primary_link_up && !info.sync_in_progress;
    if !copies {
        return false;
    }
    match (group.primary_lineage(), &info.lineage) {
        (Some(ours), Some(its)) => ours.related(its),
        // Redis before 4 has no replication ids: the address decides.
        _ => info.primary == Some(group.primary),
    }
}

/// Whether a member that was in sync still has the group's data. A replica keeps it until the RDB of a full resync has arrived.
pub(super) fn kept_its_data(
    builder: &PlanBuilder<'_>,
    ObservedReplica { address, member, info }: ObservedReplica<'_>,
) -> bool {
    // A sync from the primary's address counts even under an unknown id: a primary that restarts without a position
    // generates one for its first replica, and may die before any node sees it. It does not count if the primary is a
    // replica itself, or during a failover: the data may then come from another source.
    let primary = builder.group.primary;
    let seen = builder.info(primary).map(|(primary, _)| primary);
    let is_master = seen.is_none_or(|primary| primary.role == Role::Primary);
    // While the recorded primary runs, an unlinked replica with another id has just been repointed from elsewhere.
    let is_running =
        builder.is_connected(primary) && builder.sees_up(primary) && builder.state.suspect_primary.is_none();
    let is_origin = is_master && builder.group.failover.is_none() && (info.primary_link_up || !is_running);
    let has_copied_primary = freshness::has_replicated(info)
        && (info.primary == Some(primary) && is_origin || builder.group.shares_history_with(info));
    // Redis before 4.0 has no replication ids.
    let is_same_process = info.lineage.is_none() && member.run_id.as_ref() == Some(&info.run_id);
    // A quarantined instance may have synced from an unrelated server, and its files do not show whose data they hold.
    of_group_lineage(builder.group, member, info)
        || is_same_process
        || defects::is_on(Mutation::SyncedForEver)
        || member.quarantine.is_none() && (has_copied_primary || loaded_its_files(builder, address, member, info))
}

/// Whether a restarted member has loaded its files, and has replicated nothing since. Its replication id may be any.
fn loaded_its_files(builder: &PlanBuilder<'_>, address: Address, member: &Member, info: &InstanceInfo) -> bool {
    let has_loaded = match info.loaded {
        LoadedKeys::Snapshot(keys) | LoadedKeys::AtLeast(keys) => keys > 0,
        LoadedKeys::Unknown => info.aof == AofState::InUse || info.keys > 0 && info.aof == AofState::Off,
    };
    let are_its_own = !has_foreign_files(builder.group, member, info, builder.dir(address, info));
    member.was_restarted(info) && has_loaded && are_its_own && !freshness::has_replicated(info)
}

/// Reads INFO every second while a new replica is not in sync: until it is recorded as in sync, it cannot be promoted.
fn watch_new_replicas(builder: &mut PlanBuilder<'_>) {
    let Some((_, at)) = builder.info(builder.group.primary) else {
        return;
    };
    let is_new = |(address, member): (&Address, &Member)| {
        !member.synced && member.quarantine.is_none() && builder.sees_up(*address)
    };
    if !builder.sees_up(builder.group.primary) || !builder.group.replicas().any(is_new) {
        return;
    }
    let again = at.plus(JOINING_MS);
    if builder.now >= again {
        builder.refresh_info_since(again);
    } else {
        builder.wake_by(again);
    }
}

/// Whether the replicas that the primary lists can be added.
fn may_discover(builder: &mut PlanBuilder<'_>, changes: &BTreeMap<Address, Member>) -> bool {
    let primary = builder.group.primary;
    let Some((info, at)) = builder.info(primary) else {
        return false;
    };
    let quarantined = changes
        .get(&primary)
        .or(builder.group.primary_member())
        .is_some_and(|member| member.quarantine.is_some());
    if !builder.sees_up(primary) || info.role != Role::Primary || quarantined {
        return false;
    }
    if let Some(until) = builder.state.forgotten_until.filter(|until| at < *until) {
        if builder.now < until {
            builder.wake_by(until);
        } else {
            builder.refresh_info_since(until);
        }
        return false;
    }
    true
}

/// Returns the chained replicas that the primary's replicas list, such as those of a bridge. Empty
/// without regions.
fn behind_replicas(builder: &PlanBuilder<'_>) -> Vec<ReplicaLine> {
    let (group, memory) = (builder.group, builder.state);
    if builder.input.fleet.region(group.primary).is_empty() {
        return Vec::new();
    }
    let since = memory.forgotten_until.unwrap_or_default().max(memory.took_over_at);
    let sources = group.replicas().filter_map(|(address, _)| builder.info(*address));
    let sources = sources.filter(|(info, at)| info.primary == Some(group.primary) && *at >= since);
    sources
        .flat_map(|(info, _)| there(&info).cloned().collect::<Vec<_>>())
        .collect()
}

/// Returns the listed replicas that still acknowledge. One that has left the group may be shut
/// down.
fn there(info: &InstanceInfo) -> impl Iterator<Item = &ReplicaLine> {
    let is_there = |line: &&ReplicaLine| !info.unresponsive_replicas.contains(&line.address);
    info.replicas.iter().filter(is_there)
}

/// Adds replicas that the primary lists and the group does not have. Any replication state counts:
/// a replica in its initial sync would otherwise stay on the old primary after a failover. Only the
/// synced mark makes it a candidate.
fn discover(builder: &mut PlanBuilder<'_>, changes: &mut BTreeMap<Address, Member>) {
    let primary = builder.group.primary;
    let Some((info, at)) = builder.info(primary).filter(|_| may_discover(builder, changes)) else {
        return;
    };
    let took_over_at = builder.state.took_over_at;
    let behind = behind_replicas(builder);
    for line in there(&info).chain(&behind) {
        let address = line.address;
        let known = builder.group.has_address(address);
        let taken = builder.input.fleet.address(builder.group.id, address).is_some();
        let room = builder.group.members.len() + changes.len() < MEMBERS_MAX;
        if known || taken || !room {
            continue;
        }
        if at < took_over_at {
            // INFO from before this node became the leader may list an instance that has since been removed.
            return builder.refresh_info_since(took_over_at);
        }
        changes.insert(address, Member::default());
    }
}
