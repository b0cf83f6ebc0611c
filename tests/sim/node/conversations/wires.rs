//! The simulated transport under the product's own `OrderLink` and `SettingsLink`.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use cfgserver_failover::planner::{ConfigFile, Order};
use cfgserver_leader::conversations::{
    InstanceConnection, LostWritesQuery, MayWrite, OrderConnection, OrderLinks, QueryConnection, Request,
};
use cfgserver_model::replies::{LinkError, OrderError};
use cfgserver_model::resp::Reply;
use cfgserver_model::{
    Address, InstanceConnectInfo, InstanceInfo, LossCount, NodeId, NodeLostWritesFile, OwnCluster, RunId, Term,
};
use cfgserver_node::links::{LeaderConnectionName, OrderLink, Pipeline, SettingsLink, Transport, call, with_timeout};
use futures_util::future::BoxFuture;

use super::context::{Wish, Wishes};
use super::sockets::{Given, Socket};
use crate::node::my_id;

/// The connections of one simulated leader.
#[derive(Clone)]
pub(super) struct Wires {
    pub(super) node: NodeId,
    pub(super) wishes: Arc<Wishes>,
}

impl Wires {
    fn route(&self, address: Address) -> Route {
        Route { address, wishes: self.wishes.clone(), next_order: Arc::default() }
    }

    fn name(&self, instance: Address, term: Term) -> LeaderConnectionName {
        LeaderConnectionName { node: my_id(self.node), term, instance, cluster: OwnCluster::default() }
    }
}

impl OrderLinks for Wires {
    fn open(
        &self,
        to: InstanceConnectInfo,
        term: Term,
        limit: Duration,
    ) -> BoxFuture<'static, Result<Box<dyn OrderConnection>, OrderError>> {
        let (route, name) = (self.route(to.address), self.name(to.address, term));
        Box::pin(async move {
            let link = OrderLink::open(&route, name, limit).await?;
            Ok(Box::new(ObservedOrderLink { link, route }) as Box<_>)
        })
    }

    fn open_beside(
        &self,
        to: InstanceConnectInfo,
        term: Term,
        limit: Duration,
    ) -> BoxFuture<'static, Result<Box<dyn InstanceConnection>, OrderError>> {
        let (route, name) = (self.route(to.address), self.name(to.address, term));
        Box::pin(async move { Ok(Box::new(SettingsLink::open(&route, &name, limit).await?) as Box<_>) })
    }

    fn ask(
        &self,
        to: InstanceConnectInfo,
        requests: Vec<Request>,
        limit: Duration,
    ) -> BoxFuture<'static, Result<Vec<Reply>, OrderError>> {
        let route = self.route(to.address);
        Box::pin(async move {
            let mut link = with_timeout(&route, limit, async { Ok(route.connect().await?) }).await?;
            call(&route, &mut link, &requests, limit).await
        })
    }

    fn open_for_questions(
        &self,
        to: InstanceConnectInfo,
        limit: Duration,
    ) -> BoxFuture<'static, Result<Box<dyn QueryConnection>, OrderError>> {
        let route = self.route(to.address);
        Box::pin(async move {
            let link = with_timeout(&route, limit, async { Ok(route.connect().await?) }).await?;
            Ok(Box::new(Questions { link, route }) as Box<_>)
        })
    }

    fn own_writes(
        &self,
        leaver: LostWritesQuery,
    ) -> BoxFuture<'static, (Result<LossCount, String>, Option<NodeLostWritesFile>)> {
        let (address, fork) = (leaver.login.address, leaver.fork);
        let count = self.wishes.ask(|answer| Wish::ReadStream { address, fork, answer });
        Box::pin(async move { (count.await.unwrap_or_else(|| Err(LinkError::Closed.to_string())), None) })
    }
}

/// The path from a leader to one instance.
#[derive(Clone)]
struct Route {
    address: Address,
    wishes: Arc<Wishes>,
    /// The order that the next write carries.
    next_order: Arc<Mutex<Option<Given>>>,
}

impl Transport for Route {
    type Connection = Connection;

    async fn connect(&self) -> Result<Connection, LinkError> {
        let address = self.address;
        let connected = self.wishes.ask(|answer| Wish::Connect { address, answer }).await;
        Ok(Connection {
            open: connected.unwrap_or(Err(LinkError::Closed))?,
            next_order: self.next_order.clone(),
            queued: Vec::new(),
            replies: VecDeque::new(),
            failed: None,
        })
    }

    async fn sleep(&self, time: Duration) {
        self.wishes.sleep(time).await;
    }
}

/// An open socket. Closed when it is dropped.
pub(super) struct Open {
    pub(super) socket: Socket,
    pub(super) wishes: Arc<Wishes>,
}

impl Drop for Open {
    fn drop(&mut self) {
        self.wishes.push(Wish::Close(self.socket));
    }
}

type LineFilter = fn(&[u8]) -> bool;

struct Connection {
    open: Open,
    next_order: Arc<Mutex<Option<Given>>>,
    queued: Vec<(Request, Option<LineFilter>)>,
    replies: VecDeque<Reply>,
    failed: Option<LinkError>,
}

impl Connection {
    /// Writes the queued requests, and waits for all their replies.
    async fn flush(&mut self, order: Option<Given>) -> Result<(), LinkError> {
        let (requests, filters): (_, Vec<_>) = std::mem::take(&mut self.queued).into_iter().unzip();
        let (wishes, socket, is_order) = (&self.open.wishes, self.open.socket, order.is_some());
        let write = |answer| Wish::Write { socket, requests, order, answer };
        let written = wishes.ask(write).await.unwrap_or(Err(LinkError::Closed));
        if is_order && written == Err(LinkError::Closed) {
            wishes.push(Wish::Mark("order: connection closed under it"));
        }
        // A subscription also gets messages, and lists nothing.
        let filters = filters.into_iter().chain(std::iter::repeat(None));
        let filtered = written?.into_iter().zip(filters).map(|reply| match reply {
            (Reply::Bulk(list), Some(keep)) => {
                let lines = list.split_inclusive(|byte| *byte == b'\n').filter(|line| keep(line));
                Reply::Bulk(lines.flatten().copied().collect())
            }
            (reply, _) => reply,
        });
        self.replies.extend(filtered);
        Ok(())
    }
}

impl Pipeline for Connection {
    fn queue(&mut self, request: &[Bytes]) {
        self.queued.push((request.to_vec(), None));
    }

    fn queue_list(&mut self, request: &[Bytes], keep: LineFilter) {
        self.queued.push((request.to_vec(), Some(keep)));
    }

    fn pending(&self) -> usize {
        self.queued.len() + self.replies.len()
    }

    async fn next_reply(&mut self) -> Result<Reply, LinkError> {
        let order = self.next_order.lock().unwrap().take();
        if self.failed.is_none() && !self.queued.is_empty() {
            self.failed = self.flush(order).await.err();
        }
        match &self.failed {
            Some(error) => Err(error.clone()),
            None => Ok(self.replies.pop_front().expect("a request is pending")),
        }
    }

    /// Messages travel with the next reply, so the caller waits in vain if none is left.
    async fn next_message(&mut self) -> Result<Reply, LinkError> {
        if self.pending() == 0 && self.failed.is_none() {
            return std::future::pending().await;
        }
        self.next_reply().await
    }

    fn poison(&mut self, error: LinkError) {
        self.failed = Some(error);
    }
}

/// A connection that is kept for queries.
struct Questions {
    link: Connection,
    route: Route,
}

impl QueryConnection for Questions {
    fn ask<'a>(
        &'a mut self,
        requests: &'a [Request],
        limit: Duration,
    ) -> BoxFuture<'a, Result<Vec<Reply>, OrderError>> {
        Box::pin(call(&self.route, &mut self.link, requests, limit))
    }
}

/// Labels each write that carries an order, for the invariants.
struct ObservedOrderLink {
    link: OrderLink<Route>,
    route: Route,
}

impl InstanceConnection for ObservedOrderLink {
    fn last_info(&self) -> &InstanceInfo {
        self.link.last_info()
    }

    fn send<'a>(
        &'a mut self,
        requests: &'a [Request],
        may_write: MayWrite<'a>,
        limit: Duration,
    ) -> BoxFuture<'a, Result<Vec<Reply>, OrderError>> {
        self.link.send(requests, may_write, limit)
    }
}

impl OrderConnection for ObservedOrderLink {
    fn refresh(&mut self, limit: Duration) -> BoxFuture<'_, Result<InstanceInfo, OrderError>> {
        self.link.refresh(limit)
    }

    fn execute<'a>(
        &'a mut self,
        (order, file): (&'a Order, ConfigFile),
        expected: &'a RunId,
        may_write: MayWrite<'a>,
        limit: Duration,
    ) -> BoxFuture<'a, Result<Option<InstanceInfo>, OrderError>> {
        Box::pin(async move {
            let (route, was_sent) = (&self.route, AtomicBool::new(false));
            // The link checks the fence right before each write of the order.
            let observe = |info: &InstanceInfo| {
                let is_allowed = may_write(info);
                *route.next_order.lock().unwrap() = is_allowed.then(|| Given {
                    order: order.clone(),
                    process: info.run_id.clone(),
                    source: info.primary,
                    repeated: was_sent.swap(true, Ordering::Relaxed),
                });
                is_allowed
            };
            self.link.execute((order, file), expected, &observe, limit).await
        })
    }
}
