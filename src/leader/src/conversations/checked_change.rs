//! Changes that are checked against the fleet before they are proposed, and again if the fleet has changed meanwhile.
//!
//! What does not live here: the checks.

use std::sync::Arc;

use cfgserver_model::{By, Revision, Term};
use cfgserver_state::{Command, Outcome, Rejection, State};

use crate::conversations::LeaderContext;
use crate::messages::{WriteError, WriteReply};

/// How often a change is checked.
const TRIES: usize = 5;

/// One change that an operator asks for.
pub(super) struct CheckedChange<'a> {
    context: &'a dyn LeaderContext,
    by: By,
    /// What the check is about, for the refusal after the last one.
    subject: &'static str,
    tries_left: usize,
}

/// A change that has been applied.
pub(super) struct Applied {
    pub(super) outcome: Outcome,
    pub(super) revision: Revision,
}

impl<'a> CheckedChange<'a> {
    pub(super) fn new(context: &'a dyn LeaderContext, by: By, subject: &'static str) -> Self {
        Self {
            context,
            by,
            subject,
            tries_left: TRIES,
        }
    }

    /// The term and the state for the next check.
    pub(super) fn next_check(&mut self) -> Result<(Term, Arc<State>), WriteError> {
        let keeps_changing = || WriteError::Refused(format!("{} keeps changing: try again", self.subject));
        self.tries_left = self.tries_left.checked_sub(1).ok_or_else(keeps_changing)?;
        let term = self.context.term().ok_or(WriteError::NoLeader)?;
        Ok((term, self.context.state()))
    }

    /// Proposes the command that passed the check. `None`: the fleet has changed since then, and the change must be checked
    /// again.
    pub(super) async fn propose(&self, command: Command) -> Result<Option<Applied>, WriteError> {
        match self.context.propose(command, self.by.clone()).await? {
            WriteReply::Outcome {
                outcome: Outcome::Rejected(rejection),
                ..
            } => match rejection {
                Rejection::Moved | Rejection::NoSuchGroup | Rejection::AddressTaken(_) => Ok(None),
                rejection => Err(WriteError::Refused(rejection.to_string())),
            },
            WriteReply::Outcome { outcome, revision } => Ok(Some(Applied { outcome, revision })),
            // Commands have an outcome.
            WriteReply::Accepted | WriteReply::Told(_) => Err(WriteError::Unknown),
        }
    }
}
