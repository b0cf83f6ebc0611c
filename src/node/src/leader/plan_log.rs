//! Logs the leader's planning decisions that no event reports.

use cfgserver_failover::planner::{
    Action, Case, FailoverBlocker, PlannerInput, SelectionPurpose, failover_blocker, select,
};
use cfgserver_leader::leadership::PlanContext;
use cfgserver_model::{ClockReading, FailoverKind, Group, GroupId};
use cfgserver_protocol::{WriteError, WriteReply};
use cfgserver_state::{Command, MembersChange, PlannedWorkChange, Rejection, SplitChange, State};
use tracing::{debug, error, info, warn};

/// Logs a proposal that does not lead to a promotion. Events report the others.
pub(super) fn proposal(group: &Group, command: &Command, now: ClockReading) {
    match command {
        Command::Outage { votes, replicas, .. } => {
            let held = failover_blocker(group, now).filter(|_| replicas.is_empty());
            let why = held.unwrap_or(FailoverBlocker::NoGoodReplica);
            info!(target: "cfgserver::control", group = %group.name, votes, %why, "primary down, no replica promoted");
            for (address, reason) in replicas {
                info!(target: "cfgserver::control", group = %group.name, %address, %reason, "replica skipped");
            }
        }
        Command::Learn { members, .. } => {
            for (address, member) in members {
                let known = group.members.get(address).and_then(|known| known.quarantine.as_ref());
                if let Some(reason) = member.quarantine.as_ref().filter(|why| known != Some(*why)) {
                    warn!(target: "cfgserver::control", group = %group.name, %address, %reason, "instance quarantined, not reconfiguring it");
                }
            }
        }
        Command::Durability { record, .. } => {
            let known = group.durability.as_deref().cloned().unwrap_or_default();
            let (required, asked) = (record.required, group.config.confirming_replicas);
            if required < known.required {
                warn!(target: "cfgserver::control", group = %group.name, required, asked, "protection of confirmed writes lowered");
            } else if required > known.required {
                info!(target: "cfgserver::control", group = %group.name, required, asked, "protection of confirmed writes raised");
            }
            for address in known.confirmers.keys().filter(|address| !record.confirmers.contains_key(address)) {
                info!(target: "cfgserver::control", group = %group.name, %address, "replica no longer awaited by failovers");
            }
        }
        Command::UndoFailover { epoch, fault, .. } => {
            info!(target: "cfgserver::control", group = %group.name, %epoch, %fault, "rolling back switchover");
        }
        Command::AbortFailover { epoch, fault, .. } => {
            info!(target: "cfgserver::control", group = %group.name, %epoch, %fault, "failover aborted");
        }
        Command::CountOnce { address, others, .. } => {
            let others: Vec<String> = others.iter().map(ToString::to_string).collect();
            let others = others.join(" ");
            info!(target: "cfgserver::control", group = %group.name, %address, others, "same process found at several addresses");
        }
        Command::Relocate { groups } => {
            for (from, to) in groups.iter().flat_map(|relocation| &relocation.moves) {
                let host = group.hosts.get(from).map(ToString::to_string).unwrap_or_default();
                match to {
                    Some(to) => {
                        info!(target: "cfgserver::control", group = %group.name, host, %from, %to, "instance found at a new address");
                    }
                    None => {
                        info!(target: "cfgserver::control", group = %group.name, host, address = %from, "address taken by another instance");
                    }
                }
            }
        }
        _ => debug!(target: "cfgserver::control", group = %group.name, ?command, "propose"),
    }
}

/// Logs a rejected or failed proposal, which no event reports.
pub(super) fn proposed(group: GroupId, command: &Command, result: &Result<WriteReply, WriteError>) {
    match result {
        Ok(reply) => match reply.rejection() {
            None => {}
            Some(Rejection::Moved) => debug!(target: "cfgserver::control", %group, ?command, "the group moved on"),
            Some(rejection) => {
                warn!(target: "cfgserver::control", %group, %rejection, step = step_name(command), "proposal rejected");
            }
        },
        // Log at debug level only: without a majority, this happens ten times a second for every group, and the
        // unreachable nodes are logged anyway.
        Err(error @ WriteError::NoLeader) => {
            debug!(target: "cfgserver::control", %group, %error, ?command, "proposal failed");
        }
        Err(error) => warn!(target: "cfgserver::control", %group, %error, step = step_name(command), "proposal failed"),
    }
}

fn step_name(command: &Command) -> &'static str {
    match command {
        Command::Outage { .. } => "record an outage",
        Command::OutageOver { .. } => "end an outage",
        Command::OpenFailover { .. } => "start a failover",
        Command::OpenSplit { .. } => "start a split",
        Command::CompletePromotion { .. } | Command::CompleteSplit { .. } => "record a promotion",
        Command::AbortFailover { .. } => "abort a failover",
        Command::UndoFailover { .. } => "roll back a switchover",
        Command::Reconfigured { .. } | Command::Repaired { .. } => "record a reconfigured replica",
        Command::EndFailover { .. } => "end a failover",
        Command::Adopt { .. } => "adopt a primary",
        Command::Learn { .. } => "record instances",
        _ => "update the group",
    }
}

/// Logs a committed maintenance step. `state` precedes the step, and supplies the group names.
pub(super) fn maintenance_step(state: &State, command: &Command) {
    debug!(target: "cfgserver::control", ?command, "maintenance step");
    let Command::Planned { change } = command else { return };
    let name = |id: &GroupId| state.group(*id).map_or_else(|| id.to_string(), |group| group.name.to_string());
    match change {
        PlannedWorkChange::HostReady { host, .. } => {
            info!(target: "cfgserver::control", %host, "drained host can be rebooted")
        }
        PlannedWorkChange::EndDrain { host, .. } => info!(target: "cfgserver::control", %host, "drained host is back"),
        PlannedWorkChange::ForgetDrain { host, .. } => info!(target: "cfgserver::control", %host, "drain finished"),
        PlannedWorkChange::KeepPrimaries { host, groups } => {
            for (id, reason) in groups {
                info!(target: "cfgserver::control", group = %name(id), %host, %reason, "primary is not moved back");
            }
        }
        PlannedWorkChange::Members { group, change } => members_step(&name(group), change),
        PlannedWorkChange::Split { pool, group, change } => match change {
            SplitChange::Followed { .. } => {
                info!(target: "cfgserver::control", %pool, %group, "proxies have picked up the split")
            }
            SplitChange::Cleaned { group, .. } => {
                info!(target: "cfgserver::control", %pool, %group, "keys of the other half deleted")
            }
        },
        // A merge commits and logs its own steps.
        PlannedWorkChange::Merge { .. } => {}
        PlannedWorkChange::Wish { groups } => {
            info!(target: "cfgserver::control", groups = groups.len(), "pending primary moves updated");
        }
        PlannedWorkChange::WishWithShards { groups, shards } => {
            info!(target: "cfgserver::control", groups = groups.len(), redis_clusters = shards.len(), "pending primary moves updated");
        }
        // Operators request these changes, and their requests are logged.
        PlannedWorkChange::Switch(_) | PlannedWorkChange::Drain(_) | PlannedWorkChange::TakeOver { .. } => {}
    }
}

fn members_step(group: &str, change: &MembersChange) {
    match change {
        MembersChange::Joined { address, .. } => {
            info!(target: "cfgserver::control", %group, %address, "replica joined")
        }
        MembersChange::Left { address, .. } => info!(target: "cfgserver::control", %group, %address, "replica left"),
        MembersChange::Restarted { address, .. } => {
            info!(target: "cfgserver::control", %group, %address, "joining instance restarted")
        }
        MembersChange::Hold { why, .. } => {
            warn!(target: "cfgserver::control", %group, %why, "instance changes on hold")
        }
        _ => info!(target: "cfgserver::control", %group, "instance changes updated"),
    }
}

/// Logs once that the leader would fail over a group but automatic failover is off.
pub(super) fn maintenance(input: &PlannerInput<'_>, planned: &PlanContext<'_>) {
    if planned.previously_blocked_since.is_none() && planned.planner_state.blocked_since().is_some() {
        let automatic = input.group.config.automatic;
        info!(
            target: "cfgserver::control", group = %input.group.name, failover = %automatic,
            "automatic failover is off, no replica promoted; a manual failover still works"
        );
    }
}

/// Logs each of a group's configuration warnings once, for as long as it applies.
pub(super) fn warnings(group: &Group, known: &mut Vec<String>, now: Vec<String>) {
    for warning in now.iter().filter(|warning| !known.contains(warning)) {
        warn!(target: "cfgserver::control", group = %group.name, warning, "group needs attention");
    }
    *known = now;
}

/// Logs a planner defect, the cases of a new decision, and the replicas that an imminent failover skips, with reasons.
pub(super) fn plan(input: &PlannerInput<'_>, planned: &PlanContext<'_>) {
    if let Some(defect) = &planned.plan.defect {
        error!(target: "cfgserver::control", group = %input.group.name, defect, "internal error, please report this");
    }
    let opened = planned.plan.actions.iter().find_map(|action| match action {
        Action::Propose(Command::OpenFailover { kind, candidate, .. }) => Some((kind, candidate)),
        _ => None,
    });
    let Some((kind, candidate)) = opened else {
        if planned.planner_state.is_new_decision(planned.plan) {
            let case = Case::join(&planned.plan.cases);
            info!(target: "cfgserver::control", group = %input.group.name, case, "decision");
        }
        return;
    };
    let case = Case::join(&planned.plan.cases);
    info!(target: "cfgserver::control", group = %input.group.name, %candidate, case, "starting failover");
    let purpose = match kind {
        FailoverKind::Operator => SelectionPurpose::Planned,
        FailoverKind::Coordinated => SelectionPurpose::Coordinated,
        FailoverKind::Automatic => SelectionPurpose::Outage,
        FailoverKind::Exited => SelectionPurpose::Forced,
        // This selection cannot be repeated here: it uses INFO from after a time that only the planner knows.
        FailoverKind::Emptied => return,
    };
    for (address, reason) in select(input, planned.planner_state, purpose, planned.now).ineligible {
        if address != *candidate {
            info!(
                target: "cfgserver::control", group = %input.group.name, %address, %reason, "replica skipped"
            );
        }
    }
}
