//! Pending failover requests, and the errors with which they are refused.

use std::sync::Arc;

use cfgserver_failover::planner::FailoverRefusal;
use cfgserver_model::{Address, StartReport};
use cfgserver_protocol::{FailoverOptions, WriteError, WriteReply};
use cfgserver_state::Rejection;

/// A pending `SENTINEL FAILOVER` or planned switchover. An operator gets the reply after its first
/// commit.
#[derive(Debug)]
pub(super) struct FailoverRequest<R> {
    pub(super) options: FailoverOptions,
    /// Set if an instance asks for its role. The planner then decides whether there is a failover, and its options.
    pub(super) start: Option<StartReport>,
    /// The handle for replying to the operator; `None` if planned work made the request.
    pub(super) reply: Option<R>,
    /// The maintenance operation, if planned work made the request.
    pub(super) operation: Option<String>,
}

impl<R> FailoverRequest<R> {
    /// Returns the cause of the switch, for the history. The history has the author of a request separately.
    pub(super) fn cause(&self) -> String {
        if let Some(operation) = &self.operation {
            return operation.clone();
        }
        let cause = if self.start.is_some() {
            "cfgserver run reported that the primary's process had ended"
        } else if self.options.allow_old_data {
            "a request for a failover that accepts old data"
        } else if self.options.coordinated {
            "a request for a switchover"
        } else {
            "a request for a failover"
        };
        cause.to_owned()
    }
}

/// Returns the reply to the operator after the first commit. `None` if the group changed meanwhile,
/// so that the failover must be replanned.
pub(super) fn answer(result: Result<WriteReply, WriteError>) -> Option<Result<WriteReply, WriteError>> {
    match result.as_ref().ok().and_then(WriteReply::rejection) {
        None => Some(result),
        Some(Rejection::Moved) => None,
        Some(Rejection::InProgress) => Some(Err(WriteError::InProgress)),
        Some(Rejection::NoSuchGroup) => Some(Err(WriteError::NoSuchGroup)),
        Some(other) => Some(Err(WriteError::Refused(other.to_string()))),
    }
}

/// Formats why a planned switchover was refused, for display.
pub(super) fn in_words(why: &WriteError) -> String {
    match why {
        WriteError::NoGoodReplica(reasons) => {
            let each: Vec<String> = reasons.iter().map(|(address, why)| format!("{address} {why}")).collect();
            each.join("; ")
        }
        WriteError::NoGoodPrimary(why) if why.is_empty() => "Redis before 6.2 cannot pause writes".to_owned(),
        WriteError::NoGoodPrimary(why) => format!("the primary cannot step down: {why}"),
        other => other.to_string(),
    }
}

pub(super) fn refused(refusal: FailoverRefusal) -> WriteError {
    match refusal {
        FailoverRefusal::InProgress => WriteError::InProgress,
        FailoverRefusal::Observing => WriteError::Refused("the group is in mode observe".to_owned()),
        FailoverRefusal::NoGoodReplica(reasons) => {
            let text = |(address, why): (Address, Arc<str>)| (address.to_string(), why.to_string());
            WriteError::NoGoodReplica(reasons.into_iter().map(text).collect())
        }
        FailoverRefusal::OldPrimary => WriteError::NoGoodPrimary(String::new()),
        FailoverRefusal::NoGoodPrimary(why) => WriteError::NoGoodPrimary(why.to_owned()),
        FailoverRefusal::NoSuchReplica => WriteError::Refused("No such replica with that address".to_owned()),
        FailoverRefusal::IsPrimary => WriteError::Refused("That instance is the primary already".to_owned()),
    }
}
