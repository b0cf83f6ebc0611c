//! Gives each proposed switch its reason, so that the history keeps it after a change of leader.

use std::sync::Arc;

use cfgserver_failover::planner::{Action, Case, FailoverPlan};
use cfgserver_model::text::count;
use cfgserver_model::{FailoverKind, SwitchReason};
use cfgserver_state::Command;

use super::requests::FailoverRequest;

/// Adds the plan's cases and the cause to a proposal that changes the primary.
pub(super) fn add_reason<R>(plan: &mut FailoverPlan, request: Option<&FailoverRequest<R>>) {
    for action in &mut plan.actions {
        let Action::Propose(command) = action else { continue };
        let cause = request.map(FailoverRequest::cause).or_else(|| observed_cause(command));
        if let Command::OpenFailover { why, .. } | Command::OpenSplit { why, .. } | Command::Adopt { why, .. } = command
            && let Some(cause) = cause
        {
            *why = Some(Arc::new(SwitchReason { case: Some(Case::join(&plan.cases).into()), cause: cause.into() }));
        }
    }
}

/// Returns the cause of a switch that nobody has requested.
fn observed_cause(command: &Command) -> Option<String> {
    Some(match command {
        Command::OpenFailover { kind: FailoverKind::Emptied, .. } => "the primary had restarted".to_owned(),
        Command::OpenFailover { votes: 0, .. } => "the leader found the primary unavailable".to_owned(),
        Command::OpenFailover { votes, .. } => {
            format!("{} found the primary unavailable", count(u64::from(*votes), "node"))
        }
        Command::Adopt { .. } => "the roles of the instances had changed".to_owned(),
        _ => return None,
    })
}
