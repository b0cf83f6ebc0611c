//! Reports losses that no order of the leader causes, once per process. Those that an order causes are counted before it is sent, in
//! `cfgserver_leader::conversations::lost_writes`.

use cfgserver_model::{Address, Failover, FailoverAbortReason, LostWrites, Member, Role, RunId, WriteLoss};
use cfgserver_state::{Command, EVIDENCE_LEVEL};

use crate::planner::data::missing_keys::PING_BYTES;
use crate::planner::diverged_writes::{RESTARTED, surplus_report};
use crate::planner::plan_builder::PlanBuilder;
use crate::planner::safety::returned_primary::InitialData;

/// Reports a replica whose offset is past the fork, and that is about to resync from the primary by itself.
pub(super) fn plan(builder: &mut PlanBuilder<'_>) {
    let group = builder.group;
    if builder.has_proposal()
        || !builder.sees_up(group.primary)
        || group.failover.as_ref().is_some_and(Failover::is_undecided)
    {
        return;
    }
    let members = || group.replicas().filter(|(_, member)| member.quarantine.is_none());
    let report = members().find_map(|(address, _)| {
        let (info, _) = builder
            .info(*address)
            .filter(|(info, _)| info.role == Role::Replica && !info.primary_link_up)?;
        let (primary, _) = builder
            .info(group.primary)
            .filter(|(primary, _)| primary.role == Role::Primary && builder.state.suspect_primary.is_none())?;
        let lost = surplus_report(group, (*address, &info), None, Some(&primary), builder.input.times.wall)?;
        let is_proven = matches!(lost.loss, WriteLoss::Unknown { bytes_max: Some(_), .. });
        report(builder, lost).filter(|_| is_proven && info.primary.is_none_or(|source| source == group.primary))
    });
    if let Some(command) =
        report.or_else(|| members().find_map(|(address, member)| former_primary(builder, *address, member)))
    {
        builder.propose(command);
    }
}

/// Returns the report on a former primary that has just restarted as a replica, and was seen past the fork before. Its new process may
/// show no position, or have resynced already.
fn former_primary(builder: &PlanBuilder<'_>, address: Address, member: &Member) -> Option<Command> {
    let (info, _) = builder
        .info(address)
        .filter(|(info, _)| info.role == Role::Replica && member.was_restarted(info))?;
    let switch = builder
        .group
        .switches_from(address)
        .next_back()
        .filter(|switch| switch.from_run_id == member.run_id)?;
    let fork = switch.fork.as_ref()?.position();
    let last = builder
        .sighting(address)?
        .offset_history
        .key_counts(&fork.replid)
        .last()?;
    let is_reported = builder
        .group
        .lost
        .as_ref()
        .is_some_and(|known| known.switch == Some(switch.revision));
    let lost = LostWrites {
        switch: Some(switch.revision),
        ..unknown_loss(builder, (address, &info.run_id), RESTARTED)
    };
    report(builder, lost).filter(|_| !is_reported && has_writes_between(fork.offset, last.offset))
}

/// Whether a stream has more than its periodic `PING`s between two offsets.
fn has_writes_between(from: u64, to: u64) -> bool {
    !to.saturating_sub(from).is_multiple_of(PING_BYTES)
}

fn unknown_loss(builder: &PlanBuilder<'_>, (instance, run_id): (Address, &RunId), why: &str) -> LostWrites {
    LostWrites {
        instance,
        at: builder.input.times.wall,
        loss: WriteLoss::Unknown {
            why: why.into(),
            bytes_max: None,
        },
        saved: None,
        kept: None,
        switch: None,
        run_id: Some(run_id.clone()),
        confirmed: None,
    }
}

/// Returns the report on a primary that started with less than it had, or that a failover failed to replace, and is about to be recorded as `updated`.
pub(super) fn restarted_primary(builder: &PlanBuilder<'_>, updated: Option<&Member>) -> Option<Command> {
    let (suspect, recorded) = builder
        .state
        .suspect_primary
        .as_ref()
        .zip(builder.group.primary_member())?;
    let stays = updated?.run_id.as_ref() == Some(&suspect.run_id);
    let why = match suspect.began_with.is_empty() {
        true => "it restarted without its keys, and no replica could take over",
        false => "it restarted with less data, and no replica could take over",
    };
    let lost = unknown_loss(builder, (builder.group.primary, &suspect.run_id), why);
    // Redis before 7.0 also looks blank when all its keys have expired, so require keys without an expiry.
    let samples = builder.sighting(builder.group.primary).zip(recorded.lineage.as_ref());
    let last = samples.and_then(|(seen, lineage)| seen.offset_history.key_counts(&lineage.replid).last());
    let had_lasting_keys = last.is_some_and(|count| count.keys > count.volatile_keys);
    let is_emptied = suspect.began_with.is_empty() && (suspect.began_with != InitialData::Blank || had_lasting_keys);
    let is_rewound = last.is_some_and(|last| match suspect.began_with {
        InitialData::Until(saved @ 1..) if suspect.is_restarted => has_writes_between(saved, last.offset),
        _ => false,
    });
    // A failover is opened only on proof that a replica has more, which may be keys that are not on record yet.
    let had_successor = builder.group.abort.as_ref().is_some_and(|abort| {
        matches!(abort.fault, FailoverAbortReason::Candidate(_)) && builder.instant_of(abort.at) >= suspect.at
    });
    report(builder, lost).filter(|_| stays && (recorded.non_empty && is_emptied || is_rewound || had_successor))
}

fn report(builder: &PlanBuilder<'_>, lost: LostWrites) -> Option<Command> {
    let is_known = builder.state.reported.get(&lost.instance) == lost.run_id.as_ref()
        || builder.group.lost.as_ref().is_some_and(|known| known.covers(&lost));
    let group = builder.group.id;
    (!is_known && builder.input.fleet.has_level(EVIDENCE_LEVEL)).then_some(Command::LoseWrites { group, lost })
}
