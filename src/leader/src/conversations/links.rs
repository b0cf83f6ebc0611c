//! Traits for connections to instances: real ones in a node, simulated ones in the simulators.

use std::time::Duration;

use bytes::Bytes;
use cfgserver_failover::planner::{ConfigFile, Order};
use cfgserver_maintenance::fleet::ObservedSentinels;
use cfgserver_model::replies::{LinkError, OrderError};
use cfgserver_model::resp::Reply;
use cfgserver_model::{
    Fork, Group, InstanceAccess, InstanceConnectInfo, InstanceInfo, LossCount, NodeLostWritesFile, RunId, Term,
    Timestamp,
};
use futures_util::future::BoxFuture;

use crate::leadership::OtherClusterNodes;

/// A Redis command as a list of args.
pub type Request = Vec<Bytes>;

/// Opens connections to instances.
pub trait OrderLinks: Send + Sync + 'static {
    /// Opens an order connection for the leader of `term`, closes those of other leaders, and reads
    /// INFO.
    fn open(
        &self,
        to: InstanceConnectInfo,
        term: Term,
        limit: Duration,
    ) -> BoxFuture<'static, Result<Box<dyn OrderConnection>, OrderError>>;

    /// Fallback for `open` when the instance accepts no new connections ([`OrderError::Full`]).
    /// Borrows the probe's long-lived connection, which must be returned soon.
    fn borrow(
        &self,
        _to: InstanceConnectInfo,
        _term: Term,
        _limit: Duration,
    ) -> BoxFuture<'static, Result<Box<dyn OrderConnection>, OrderError>> {
        Box::pin(async { Err(OrderError::Full) })
    }

    /// Opens a connection, separate from the order connection, on which the leader of `term`
    /// changes settings or keys.
    fn open_beside(
        &self,
        _to: InstanceConnectInfo,
        _term: Term,
        _limit: Duration,
    ) -> BoxFuture<'static, Result<Box<dyn InstanceConnection>, OrderError>> {
        Box::pin(async { Err(OrderError::Full) })
    }

    /// Like `open_beside`, for the keys and values of applications, which may be large.
    fn open_for_keys(
        &self,
        to: InstanceConnectInfo,
        term: Term,
        limit: Duration,
    ) -> BoxFuture<'static, Result<Box<dyn InstanceConnection>, OrderError>> {
        self.open_beside(to, term, limit)
    }

    /// Sends read-only requests. The replies may include error replies.
    fn ask(
        &self,
        _to: InstanceConnectInfo,
        _requests: Vec<Request>,
        _limit: Duration,
    ) -> BoxFuture<'static, Result<Vec<Reply>, OrderError>> {
        Box::pin(async { Ok(Vec::new()) })
    }

    /// Opens a persistent connection for repeated read-only queries.
    fn open_for_questions(
        &self,
        _to: InstanceConnectInfo,
        _limit: Duration,
    ) -> BoxFuture<'static, Result<Box<dyn QueryConnection>, OrderError>> {
        Box::pin(async { Err(LinkError::Refused.into()) })
    }

    /// Returns the nodes of other cfgserver clusters that manage an instance.
    fn others(
        &self,
        _to: InstanceConnectInfo,
        _limit: Duration,
    ) -> BoxFuture<'static, Result<OtherClusterNodes, OrderError>> {
        Box::pin(async { Ok(OtherClusterNodes::default()) })
    }

    /// Returns the Sentinels that monitor an instance.
    fn sentinels(
        &self,
        _to: InstanceConnectInfo,
        _limit: Duration,
    ) -> BoxFuture<'static, Result<ObservedSentinels, OrderError>> {
        Box::pin(async { Ok(ObservedSentinels::None) })
    }

    /// Checks which commands an instance refuses and, if `_with_logins`, which users it has, and reads its
    /// setup. `None` if that cannot be determined now.
    fn reception(
        &self,
        _to: InstanceConnectInfo,
        _with_logins: bool,
        _limit: Duration,
    ) -> BoxFuture<'static, Result<Option<InstanceAccess>, OrderError>> {
        Box::pin(async { Ok(Some(InstanceAccess::default())) })
    }

    /// Counts an instance's writes since it diverged from the primary, and saves them if this node
    /// has a lost-writes directory. A file without a count has only the last writes.
    fn own_writes(
        &self,
        _leaver: LostWritesQuery,
    ) -> BoxFuture<'static, (Result<LossCount, String>, Option<NodeLostWritesFile>)> {
        Box::pin(async { (Err(LinkError::TimedOut.to_string()), None) })
    }
}

/// Parameters for counting an instance's writes that the current primary lacks.
#[derive(Clone, Debug)]
pub struct LostWritesQuery {
    pub group: std::sync::Arc<Group>,
    pub login: InstanceConnectInfo,
    /// The point at which its replication history diverges from the current primary's.
    pub fork: Fork,
    /// The current primary, which is queried for which keys have expired.
    pub primary: InstanceConnectInfo,
    pub now: Timestamp,
}

/// Predicate checked right before a write, given the last INFO read on the connection.
pub type MayWrite<'a> = &'a (dyn Fn(&InstanceInfo) -> bool + Sync);

/// A connection for read-only queries. Unusable after an error.
pub trait QueryConnection: Send + Sync {
    /// Sends requests. The replies may include error replies.
    fn ask<'a>(&'a mut self, requests: &'a [Request], limit: Duration)
    -> BoxFuture<'a, Result<Vec<Reply>, OrderError>>;
}

/// A leader's connection to one Redis process.
pub trait InstanceConnection: Send {
    /// Returns the INFO last read on this connection.
    fn last_info(&self) -> &InstanceInfo;
    /// Sends requests, calling `may_write` right before the write. The replies may include error
    /// replies.
    fn send<'a>(
        &'a mut self,
        _requests: &'a [Request],
        _may_write: MayWrite<'a>,
        _limit: Duration,
    ) -> BoxFuture<'a, Result<Vec<Reply>, OrderError>> {
        Box::pin(async { Ok(Vec::new()) })
    }
    /// Returns the next message of a subscription.
    fn receive(&mut self, _limit: Duration) -> BoxFuture<'_, Result<Reply, OrderError>> {
        Box::pin(async { Err(LinkError::Closed.into()) })
    }
}

/// A connection on which the leader sends orders.
pub trait OrderConnection: InstanceConnection {
    /// Whether the connection is borrowed from the probe and must be returned.
    fn is_borrowed(&self) -> bool {
        false
    }
    /// Returns, once, how the `CONFIG REWRITE` of the last order has ended.
    fn take_rewrite_result(&mut self) -> Option<Result<(), String>> {
        None
    }
    /// Reads INFO again.
    fn refresh(&mut self, limit: Duration) -> BoxFuture<'_, Result<InstanceInfo, OrderError>>;
    /// Sends an order to the process `expected`, calling `may_write` right before the write.
    /// Returns the INFO after the order, if it could be read.
    fn execute<'a>(
        &'a mut self,
        order: (&'a Order, ConfigFile),
        expected: &'a RunId,
        may_write: MayWrite<'a>,
        limit: Duration,
    ) -> BoxFuture<'a, Result<Option<InstanceInfo>, OrderError>>;
}
