//! Optimistic concurrency for operator changes: check against the fleet, propose, and check again
//! if the fleet changed in between.
//!
//! The caller supplies the checks.

use std::sync::Arc;

use cfgserver_model::{RequestedBy, Revision, Term};
use cfgserver_protocol::{WriteError, WriteReply};
use cfgserver_state::{Command, CommandOutcome, Rejection, State};

use crate::conversations::LeaderContext;

/// Maximum number of check-and-propose attempts.
const TRIES: usize = 5;

/// Retry state of one change requested by an operator.
pub(super) struct CheckedChange<'a> {
    context: &'a dyn LeaderContext,
    by: RequestedBy,
    /// Subject of the check, such as "the fleet". Named in the error when the attempts run out.
    subject: &'static str,
    tries_left: usize,
}

/// Result of a change that has been committed and applied.
pub(super) struct AppliedChange {
    pub(super) outcome: CommandOutcome,
    pub(super) revision: Revision,
}

impl<'a> CheckedChange<'a> {
    pub(super) fn new(context: &'a dyn LeaderContext, by: RequestedBy, subject: &'static str) -> Self {
        Self { context, by, subject, tries_left: TRIES }
    }

    /// Starts the next attempt and returns the current term and state. Fails if no attempts are
    /// left or this node is not the leader.
    pub(super) fn next_check(&mut self) -> Result<(Term, Arc<State>), WriteError> {
        let keeps_changing = || WriteError::Refused(format!("{} keeps changing: try again", self.subject));
        self.tries_left = self.tries_left.checked_sub(1).ok_or_else(keeps_changing)?;
        let term = self.context.term().ok_or(WriteError::NoLeader)?;
        Ok((term, self.context.state()))
    }

    /// Proposes a command that passed its check. Returns `None` if the fleet has changed since
    /// then, so that the check must be repeated.
    pub(super) async fn propose(&self, command: Command) -> Result<Option<AppliedChange>, WriteError> {
        match self.context.propose(command, self.by.clone()).await? {
            WriteReply::Outcome { outcome: CommandOutcome::Rejected(rejection), .. } => match rejection {
                Rejection::Moved | Rejection::NoSuchGroup | Rejection::AddressTaken(_) => Ok(None),
                rejection => Err(WriteError::Refused(rejection.to_string())),
            },
            WriteReply::Outcome { outcome, revision } => Ok(Some(AppliedChange { outcome, revision })),
            // A proposed command always gets an outcome, so any other reply leaves its result unknown.
            WriteReply::Accepted | WriteReply::Told(_) => Err(WriteError::Unknown),
        }
    }
}
