//! Reports losses that no order of the leader causes, once per process. Those that an order causes are counted before it is sent, in
//! `cfgserver_leader::conversations::lost_writes`.

use cfgserver_model::{Failover, LostWrites, Member, Role, WriteLoss};
use cfgserver_state::{Command, EVIDENCE_LEVEL};

use crate::planner::diverged_writes::surplus_report;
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
    let report = group
        .replicas()
        .filter(|(_, member)| member.quarantine.is_none())
        .find_map(|(address, _)| {
            let (info, _) = builder
                .info(*address)
                .filter(|(info, _)| info.role == Role::Replica && !info.primary_link_up)?;
            let (primary, _) = builder
                .info(group.primary)
                .filter(|_| builder.state.suspect_primary.is_none())?;
            let lost = surplus_report(group, (*address, &info), None, Some(&primary), builder.input.times.wall)?;
            let is_proven = matches!(lost.loss, WriteLoss::Unknown { bytes_max: Some(_), .. });
            report(builder, lost).filter(|_| is_proven && info.primary.is_none_or(|source| source == group.primary))
        });
    if let Some(command) = report {
        builder.propose(command);
    }
}

/// Returns the report on a primary that started without the group's keys, and is about to be recorded as `updated`.
pub(super) fn emptied_primary(builder: &PlanBuilder<'_>, updated: Option<&Member>) -> Option<Command> {
    let (suspect, recorded) = builder
        .state
        .suspect_primary
        .as_ref()
        .zip(builder.group.primary_member())?;
    let stays = updated?.run_id.as_ref() == Some(&suspect.run_id);
    let lost = LostWrites {
        instance: builder.group.primary,
        at: builder.input.times.wall,
        loss: WriteLoss::Unknown {
            why: "it restarted without its keys, and no replica could take over".into(),
            bytes_max: None,
        },
        saved: None,
        kept: None,
        switch: None,
        run_id: Some(suspect.run_id.clone()),
    };
    report(builder, lost).filter(|_| stays && recorded.non_empty && suspect.began_with == InitialData::Nothing)
}

fn report(builder: &PlanBuilder<'_>, lost: LostWrites) -> Option<Command> {
    let is_known = builder.state.reported.get(&lost.instance) == lost.run_id.as_ref()
        || builder.group.lost.as_ref().is_some_and(|known| known.covers(&lost));
    let group = builder.group.id;
    (!is_known && builder.input.fleet.has_level(EVIDENCE_LEVEL)).then_some(Command::LoseWrites { group, lost })
}
