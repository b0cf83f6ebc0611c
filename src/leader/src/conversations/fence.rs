//! The fence: the only path by which a conversation changes an instance.

use std::time::Duration;

use cfgserver_model::defects::{self, Mutation};
use cfgserver_model::replies::{OrderError, with_rename_hint};
use cfgserver_model::resp::Reply;
use cfgserver_model::{InstanceInfo, RunId};
use cfgserver_state::State;

use crate::conversations::{InFlightGuard, InstanceConnection, LeaderContext, Request};

/// Preconditions for changing an instance. Right before each write, the fence checks that the
/// connection leads to the expected process, that the change is still desired, that this cluster
/// may reconfigure instances, and that this node holds the leader lease.
#[derive(Clone, Copy)]
pub struct Fence<'a> {
    pub context: &'a dyn LeaderContext,
    /// Run id of the expected process.
    pub process: &'a RunId,
    /// Whether the change is still desired, given the current state and the last INFO read on the
    /// connection.
    pub is_desired: &'a (dyn Fn(&State, &InstanceInfo) -> bool + Sync),
    /// Timeout for the replies to one write.
    pub timeout: Duration,
}

impl Fence<'_> {
    /// Timeout for an order. Most orders include `CONFIG REWRITE`, which may wait for a slow disk.
    pub const ORDER_TIMEOUT: Duration = Duration::from_secs(2);

    /// Whether all preconditions hold right now, given the last INFO read on the connection.
    pub fn may_write(&self, info: &InstanceInfo) -> bool {
        let state = self.context.state();
        let is_meant = info.run_id == *self.process;
        let leads = || self.context.holds_lease() || defects::is_on(Mutation::OrderAfterLease);
        is_meant && state.may_send_orders() && (self.is_desired)(&state, info) && leads()
    }

    /// Sends requests if the preconditions hold. The replies may include error replies.
    pub async fn send(
        &self,
        connection: &mut dyn InstanceConnection,
        requests: &[Request],
    ) -> Result<Vec<Reply>, OrderError> {
        self.check_process(connection)?;
        let _under_way = InFlightGuard::new(self.context);
        let may_write = |info: &InstanceInfo| self.may_write(info);
        connection.send(requests, &may_write, self.timeout).await
    }

    /// Sends requests that must all succeed. Fails with the first error reply.
    pub async fn configure(
        &self,
        connection: &mut dyn InstanceConnection,
        requests: &[Request],
    ) -> Result<(), OrderError> {
        let replies = self.send(connection, requests).await?;
        first_refusal(&replies).map_or(Ok(()), |text| Err(OrderError::Refused(text)))
    }

    /// Fails with the run id found if the connection leads to another process. That is more
    /// informative than a generic fence failure.
    fn check_process(&self, connection: &dyn InstanceConnection) -> Result<(), OrderError> {
        let found = &connection.last_info().run_id;
        match found == self.process {
            true => Ok(()),
            false => Err(OrderError::OtherProcess { found: found.clone() }),
        }
    }
}

fn first_refusal(replies: &[Reply]) -> Option<String> {
    replies.iter().find_map(|reply| match reply {
        Reply::Error(text) => Some(with_rename_hint(text).into_owned()),
        _ => None,
    })
}
