//! The I/O that the leader's connections need. A node uses sockets; the simulators run the same protocol code over a
//! simulated network.

use std::collections::VecDeque;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use cfgserver_model::replies::OrderError;
use cfgserver_model::resp::Reply;
use cfgserver_redis::{InstanceTarget, Link, LinkError};
use futures_util::future::{Either, select};

use crate::links::{LinkGuard, exclusive_link};

/// Callers have shorter timeouts.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Opens connections to one instance, and provides the timers that go with them.
pub trait Transport: Clone + Send + Sync {
    type Connection: Pipeline;

    fn connect(&self) -> impl Future<Output = Result<Self::Connection, LinkError>> + Send;

    fn sleep(&self, time: Duration) -> impl Future<Output = ()> + Send;
}

/// A connection with pipelined requests. Queued requests are written together when the next reply is awaited.
pub trait Pipeline: Send {
    fn queue(&mut self, request: &[Bytes]);

    /// Queues a request whose reply has one entry per line. Only the lines that `keep` selects are returned.
    fn queue_list(&mut self, request: &[Bytes], keep: fn(&[u8]) -> bool);

    /// Number of requests whose replies have not been returned yet.
    fn pending(&self) -> usize;

    fn next_reply(&mut self) -> impl Future<Output = Result<Reply, LinkError>> + Send;

    /// Like `next_reply`, but also if no request is pending.
    fn next_message(&mut self) -> impl Future<Output = Result<Reply, LinkError>> + Send;

    /// Makes all later requests fail, so that none takes a late reply for its own.
    fn poison(&mut self, error: LinkError);
}

impl Transport for InstanceTarget {
    type Connection = LinkGuard;

    async fn connect(&self) -> Result<LinkGuard, LinkError> {
        Ok(exclusive_link(Link::connect(self, CONNECT_TIMEOUT).await?).await)
    }

    async fn sleep(&self, time: Duration) {
        tokio::time::sleep(time).await;
    }
}

/// An instance from which the keys and values of applications are read.
#[derive(Clone)]
pub struct DataTarget(pub InstanceTarget);

impl Transport for DataTarget {
    type Connection = LinkGuard;

    async fn connect(&self) -> Result<LinkGuard, LinkError> {
        Ok(exclusive_link(Link::connect_for_data(&self.0, CONNECT_TIMEOUT).await?).await)
    }

    async fn sleep(&self, time: Duration) {
        self.0.sleep(time).await;
    }
}

impl Pipeline for LinkGuard {
    fn queue(&mut self, request: &[Bytes]) {
        Link::queue(self, request);
    }

    fn queue_list(&mut self, request: &[Bytes], keep: fn(&[u8]) -> bool) {
        Link::queue_list(self, request, keep);
    }

    fn pending(&self) -> usize {
        Link::pending(self)
    }

    async fn next_reply(&mut self) -> Result<Reply, LinkError> {
        Link::next_reply(self).await
    }

    async fn next_message(&mut self) -> Result<Reply, LinkError> {
        Link::next_message(self).await
    }

    fn poison(&mut self, error: LinkError) {
        self.fail(error);
    }
}

/// Sends requests in one write, and returns their replies.
pub(super) async fn exchange(link: &mut impl Pipeline, requests: &[Vec<Bytes>]) -> Result<VecDeque<Reply>, LinkError> {
    requests.iter().for_each(|request| link.queue(request));
    let mut replies = VecDeque::new();
    for _ in requests {
        replies.push_back(link.next_reply().await?);
    }
    Ok(replies)
}

/// Exchanges requests and replies with a timeout, after which the connection is unusable.
pub async fn call<T: Transport>(
    transport: &T,
    link: &mut T::Connection,
    requests: &[Vec<Bytes>],
    timeout: Duration,
) -> Result<Vec<Reply>, OrderError> {
    let replies = with_timeout(transport, timeout, async { Ok(exchange(link, requests).await?) }).await;
    if let Err(OrderError::Link(error)) = &replies {
        link.poison(error.clone());
    }
    replies.map(Vec::from)
}

pub async fn with_timeout<T>(
    transport: &impl Transport,
    timeout: Duration,
    work: impl Future<Output = Result<T, OrderError>>,
) -> Result<T, OrderError> {
    match select(pin!(work), pin!(transport.sleep(timeout))).await {
        Either::Left((result, _)) => result,
        Either::Right(_) => Err(LinkError::TimedOut.into()),
    }
}
