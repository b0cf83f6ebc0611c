//! Reports losses that no order of the leader causes, once per process. Those that an order causes are counted before it is sent, in
//! `cfgserver_leader::conversations::lost_writes`.

use cfgserver_model::{Address, Failover, FailoverAbortReason, LostWrites, Member, Role, RunId, WriteLoss};
use cfgserver_state::Command;

use crate::planner::facts::diverged_writes::{continues_history_of, surplus_report};
use crate::planner::facts::losses::{Shortfall, SourceLacks, shortfall, source_lacks, switch_with_lost_writes};
use crate::planner::facts::member::MemberFacts;
use crate::planner::steps::plan_builder::PlanBuilder;

/// Reports a replica whose offset is past the fork, and that is about to resync from the primary by itself.
pub(crate) fn plan(builder: &mut PlanBuilder<'_>) {
    let group = builder.group;
    if builder.has_proposal()
        || !builder.sees_up(group.primary)
        || group.failover.as_ref().is_some_and(Failover::is_undecided)
    {
        return;
    }
    let members = || group.replicas().filter(|(_, member)| member.quarantine.is_none());
    let report = members().find_map(|(address, _)| {
        let (info, read_at) =
            builder.info(*address).filter(|(info, _)| info.role == Role::Replica && !info.primary_link_up)?;
        let (primary, primary_read_at) = builder
            .info(group.primary)
            .filter(|(primary, _)| primary.role == Role::Primary && builder.state.suspect_primary.is_none())?;
        // The link also breaks when the primary dies, and then its last INFO may be out of date.
        if primary_read_at < read_at && continues_history_of(&info, &primary) {
            return None;
        }
        let lost = surplus_report(group, (*address, &info), None, Some(&primary), builder.input.times.wall)?;
        let is_proven = matches!(lost.loss, WriteLoss::Unknown { bytes_max: Some(_), .. });
        // During a pause, an operator may have restored a backup on purpose.
        let is_intended = lost.switch.is_none() && builder.input.is_failover_off();
        let follows_primary = info.primary.is_none_or(|source| source == group.primary);
        if is_proven && !is_intended && follows_primary { report(builder, lost) } else { None }
    });
    if let Some(command) =
        report.or_else(|| members().find_map(|(address, _)| former_primary(builder, builder.member(*address)?)))
    {
        builder.propose(command);
    }
}

/// Returns the report on a former primary that has restarted after writes that its successor lacks.
fn former_primary(builder: &PlanBuilder<'_>, member: &MemberFacts<'_>) -> Option<Command> {
    let switch = Some(switch_with_lost_writes(builder, member)?.revision);
    if builder.group.lost.as_ref().is_some_and(|known| known.switch == switch) {
        return None;
    }
    let lost = unknown_loss(builder, (member.address, &member.info.run_id), WriteLoss::RESTARTED_AHEAD);
    report(builder, LostWrites { switch, ..lost })
}

fn unknown_loss(builder: &PlanBuilder<'_>, (instance, run_id): (Address, &RunId), why: &str) -> LostWrites {
    LostWrites {
        instance,
        at: builder.input.times.wall,
        loss: WriteLoss::Unknown { why: why.into(), bytes_max: None },
        saved: None,
        kept: None,
        switch: None,
        run_id: Some(run_id.clone()),
        confirmed: None,
    }
}

/// Returns the report on a primary that started with less than it had, or that a failover failed to replace, and is about to be recorded as `updated`.
pub(crate) fn restarted_primary(builder: &PlanBuilder<'_>, updated: Option<&Member>) -> Option<Command> {
    let suspect = builder.state.suspect_primary.as_ref()?;
    let stays = updated?.run_id.as_ref() == Some(&suspect.run_id);
    // A failover is opened only on proof that a replica has more, which may be keys that are not on record yet.
    let had_successor = builder.group.abort.as_ref().is_some_and(|abort| {
        matches!(abort.fault, FailoverAbortReason::Candidate(_)) && builder.instant_of(abort.at) >= suspect.at
    });
    if !stays {
        return None;
    }
    let lacks = match (had_successor, suspect.began_with.is_empty()) {
        (true, true) => Shortfall::AllKeys,
        (true, false) => Shortfall::Writes,
        (false, _) => shortfall(builder, suspect)?,
    };
    let primary = builder.group.primary;
    let what = match lacks {
        _ if is_cache(builder, primary) => "it is a cache without persistence that was restarted",
        Shortfall::AllKeys => WriteLoss::EMPTIED,
        Shortfall::Writes => WriteLoss::SHRUNK,
        Shortfall::VolatileKeys => "it was restarted without its keys, which may have expired",
    };
    let mut why = format!("{what}, and no replica could take over");
    let was_kept = builder.sighting(primary).is_some_and(|seen| seen.continuity.had_stream_reader);
    if builder.input.fleet.is_joined(&builder.group.name) && !was_kept {
        why = format!("{why}; {}", WriteLoss::UNKEPT);
    }
    report(builder, unknown_loss(builder, (primary, &suspect.run_id), &why))
}

/// Whether a member saves nothing and may evict any key, so that its clients can rely on none. Its restart is listed, but is no problem.
fn is_cache(builder: &PlanBuilder<'_>, address: Address) -> bool {
    builder.is_ephemeral(address) && builder.member(address).is_some_and(|member| member.info.is_cache())
}

/// Returns the report on a primary whose file has made it a replica of `master`. Redis resyncs at once, whichever
/// of the two has more.
pub(crate) fn primary_restarted_as_replica(builder: &PlanBuilder<'_>, master: Address) -> Option<Command> {
    let primary = builder.primary()?;
    if !primary.has_restarted() || builder.group.manages_minimum() {
        return None;
    }
    let outcome = match source_lacks(builder, primary, builder.member(master)?) {
        SourceLacks::Nothing => return None,
        SourceLacks::Writes => format!("after writes {}", WriteLoss::LACKED),
        SourceLacks::Unknown => "which may have had less".to_owned(),
    };
    let why = format!("its redis.conf made it restart as a replica of {master}, {outcome}");
    report(builder, unknown_loss(builder, (primary.address, &primary.info.run_id), &why))
}

fn report(builder: &PlanBuilder<'_>, lost: LostWrites) -> Option<Command> {
    let is_known = builder.state.reported.get(&lost.instance) == lost.run_id.as_ref()
        || builder.group.lost.as_ref().is_some_and(|known| known.covers(&lost));
    let group = builder.group.id;
    (!is_known).then_some(Command::LoseWrites { group, lost })
}
