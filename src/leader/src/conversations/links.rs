//! The way to the instances: real connections in a node, simulated ones in the simulators.

use std::time::Duration;

use bytes::Bytes;
use cfgserver_failover::planner::Order;
use cfgserver_model::resp::Reply;
use cfgserver_model::{
    Fork, Group, InstanceInfo, InstanceLogin, LossCount, Reception, RunId, SavedWrites, Term, Timestamp,
};
use futures_util::future::BoxFuture;

use crate::conversations::{LinkError, OrderError};
use crate::fleet::SeenSentinels;
use crate::leadership::Others;

/// A request to an instance, word by word.
pub type Request = Vec<Bytes>;

/// Opens connections to instances.
pub trait OrderLinks: Send + Sync + 'static {
    /// Opens a connection of the leader of `term`, closes those of others, and reads INFO on it.
    fn open(
        &self,
        to: InstanceLogin,
        term: Term,
        limit: Duration,
    ) -> BoxFuture<'static, Result<Box<dyn OrderConnection>, OrderError>>;

    /// The same where no new connection is let in ([`OrderError::Full`]): takes the one that this node has had for long, which
    /// is wanted back soon.
    fn borrow(
        &self,
        _to: InstanceLogin,
        _term: Term,
        _limit: Duration,
    ) -> BoxFuture<'static, Result<Box<dyn OrderConnection>, OrderError>> {
        Box::pin(async { Err(OrderError::Full) })
    }

    /// Opens a connection on which the leader of `term` changes settings or keys, beside that for orders.
    fn open_beside(
        &self,
        _to: InstanceLogin,
        _term: Term,
        _limit: Duration,
    ) -> BoxFuture<'static, Result<Box<dyn InstanceConnection>, OrderError>> {
        Box::pin(async { Err(OrderError::Full) })
    }

    /// Sends requests that change nothing; the replies may be refusals.
    fn ask(
        &self,
        _to: InstanceLogin,
        _requests: Vec<Request>,
        _limit: Duration,
    ) -> BoxFuture<'static, Result<Vec<Reply>, OrderError>> {
        Box::pin(async { Ok(Vec::new()) })
    }

    /// Opens a connection for questions that are asked again and again.
    fn open_for_questions(
        &self,
        _to: InstanceLogin,
        _limit: Duration,
    ) -> BoxFuture<'static, Result<Box<dyn QuestionConnection>, OrderError>> {
        Box::pin(async { Err(LinkError::Refused.into()) })
    }

    /// The nodes of other clusters that act on an instance.
    fn others(&self, _to: InstanceLogin, _limit: Duration) -> BoxFuture<'static, Result<Others, OrderError>> {
        Box::pin(async { Ok(Others::default()) })
    }

    /// The Sentinels that watch an instance.
    fn sentinels(&self, _to: InstanceLogin, _limit: Duration) -> BoxFuture<'static, Result<SeenSentinels, OrderError>> {
        Box::pin(async { Ok(SeenSentinels::None) })
    }

    /// Which commands an instance refuses, and who may log in there if `_with_logins`; `None` if that cannot be found out now.
    fn reception(
        &self,
        _to: InstanceLogin,
        _with_logins: bool,
        _limit: Duration,
    ) -> BoxFuture<'static, Result<Option<Reception>, OrderError>> {
        Box::pin(async { Ok(Some(Reception::default())) })
    }

    /// Counts what an instance has written since the fork, and saves it if this node has a folder for that.
    fn own_writes(&self, _leaver: Leaver) -> BoxFuture<'static, (Result<LossCount, String>, Option<SavedWrites>)> {
        Box::pin(async { (Err(LinkError::TimedOut.to_string()), None) })
    }
}

/// An instance that has writes of its own.
#[derive(Clone, Debug)]
pub struct Leaver {
    pub group: std::sync::Arc<Group>,
    pub login: InstanceLogin,
    /// Where its history leaves that of the present primary.
    pub fork: Fork,
    /// The present primary. It knows which keys have expired.
    pub primary: InstanceLogin,
    pub now: Timestamp,
}

/// What must hold right before a write, with the last INFO that was read on the connection.
pub type MayWrite<'a> = &'a (dyn Fn(&InstanceInfo) -> bool + Sync);

/// A connection on which nothing is changed. It is of no use after an error.
pub trait QuestionConnection: Send + Sync {
    /// Sends requests; the replies may be refusals.
    fn ask<'a>(&'a mut self, requests: &'a [Request], limit: Duration)
    -> BoxFuture<'a, Result<Vec<Reply>, OrderError>>;
}

/// A connection of a leader to one process.
pub trait InstanceConnection: Send {
    /// INFO as it was read last on it.
    fn facts(&self) -> &InstanceInfo;
    /// Sends requests; the replies may be refusals. Calls `may_write` right before the write.
    fn send<'a>(
        &'a mut self,
        _requests: &'a [Request],
        _may_write: MayWrite<'a>,
        _limit: Duration,
    ) -> BoxFuture<'a, Result<Vec<Reply>, OrderError>> {
        Box::pin(async { Ok(Vec::new()) })
    }
}

/// One on which orders go out.
pub trait OrderConnection: InstanceConnection {
    /// It is wanted back.
    fn is_borrowed(&self) -> bool {
        false
    }
    /// Reads INFO again.
    fn refresh(&mut self, limit: Duration) -> BoxFuture<'_, Result<InstanceInfo, OrderError>>;
    /// Gives an order to the process `expected`. Calls `may_write` right before the write. Returns INFO after the order, if it
    /// could be read.
    fn execute<'a>(
        &'a mut self,
        order: &'a Order,
        expected: &'a RunId,
        may_write: MayWrite<'a>,
        limit: Duration,
    ) -> BoxFuture<'a, Result<Option<InstanceInfo>, OrderError>>;
}
