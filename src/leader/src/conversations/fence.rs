//! The one way in which a conversation changes an instance.

use std::time::Duration;

use cfgserver_failover::detection::explained;
use cfgserver_model::defects::{self, Mutation};
use cfgserver_model::resp::Reply;
use cfgserver_model::{InstanceInfo, RunId};
use cfgserver_state::State;

use crate::conversations::{InstanceConnection, LeaderContext, OrderError, Request, UnderWay};

/// What must hold while a conversation changes something. Right before each write it is checked that the connection leads to
/// the process that is meant, that the change is still wanted, that this cluster gives orders, and that this node leads.
#[derive(Clone, Copy)]
pub struct Fence<'a> {
    pub context: &'a dyn LeaderContext,
    pub process: &'a RunId,
    /// Whether the change is wanted, by the present state and the last INFO on the connection.
    pub is_wanted: &'a (dyn Fn(&State, &InstanceInfo) -> bool + Sync),
    /// Longest wait for the replies to one write.
    pub limit: Duration,
}

impl Fence<'_> {
    /// CONFIG REWRITE, which is part of most orders, may wait for a slow disk.
    pub const ORDER_LIMIT: Duration = Duration::from_secs(2);

    pub fn may_write(&self, facts: &InstanceInfo) -> bool {
        let state = self.context.state();
        let is_meant = facts.run_id == *self.process;
        let leads = || self.context.holds_lease() || defects::is_on(Mutation::OrderAfterLease);
        is_meant && state.gives_orders() && (self.is_wanted)(&state, facts) && leads()
    }

    /// Sends requests; the replies may be refusals.
    pub async fn send(
        &self,
        connection: &mut dyn InstanceConnection,
        requests: &[Request],
    ) -> Result<Vec<Reply>, OrderError> {
        self.check_process(connection)?;
        let _under_way = UnderWay::new(self.context);
        let may_write = |facts: &InstanceInfo| self.may_write(facts);
        connection.send(requests, &may_write, self.limit).await
    }

    /// Sends requests of which none may be refused. The error is the first refusal.
    pub async fn configure(
        &self,
        connection: &mut dyn InstanceConnection,
        requests: &[Request],
    ) -> Result<(), OrderError> {
        let replies = self.send(connection, requests).await?;
        first_refusal(&replies).map_or(Ok(()), |text| Err(OrderError::Refused(text)))
    }

    /// An error names another process, which says more than that nothing may be written.
    fn check_process(&self, connection: &dyn InstanceConnection) -> Result<(), OrderError> {
        let found = &connection.facts().run_id;
        match found == self.process {
            true => Ok(()),
            false => Err(OrderError::OtherProcess { found: found.clone() }),
        }
    }
}

fn first_refusal(replies: &[Reply]) -> Option<String> {
    replies.iter().find_map(|reply| match reply {
        Reply::Error(text) => Some(explained(text).into_owned()),
        _ => None,
    })
}
