//! The leader's connection for sending orders to an instance. INFO is read on the same connection,
//! so that an order can only reach the process that was checked.

use std::time::Duration;

use cfgserver_failover::planner::{ConfigFile, Order};
use cfgserver_leader::conversations::{InstanceConnection, MayWrite, OrderConnection, Request};
use cfgserver_leader::leadership::OtherClusterNodes;
use cfgserver_model::replies::OrderError;
use cfgserver_model::resp::{Reply, request};
use cfgserver_model::{InstanceInfo, OwnCluster, Role, RunId};
use cfgserver_redis::{InstanceTarget, LinkError};
use futures_util::future::BoxFuture;
use tracing::warn;

use crate::links::connecting_replicas::{may_hit_replicas, wait_for_replicas};
use crate::links::handshake::{Origin, handshake, handshake_without_list, info_from, pending_replies};
use crate::links::stale_connections::{may_be_a_leaders, others_in};
use crate::links::transport::{Pipeline, Transport, call, exchange, with_timeout};
use crate::links::{LeaderConnectionName, OrderPipelineOutcome, OrderRequests};

/// After this time the order is sent without a search for stale connections, if the instance has many clients.
const CLIENT_LIST_TIMEOUT: Duration = Duration::from_millis(500);
/// CLIENT LIST of fewer clients is never too long to arrive in time.
const MANY_CLIENTS: u64 = 5_000;

/// A connection for orders. It has the name of its leader, so that a later leader can find and close it: otherwise a
/// delayed order could take effect after the later leader has sent its own.
#[derive(Debug)]
pub struct OrderLink<T: Transport = InstanceTarget> {
    transport: T,
    name: LeaderConnectionName,
    link: T::Connection,
    origin: Origin,
    /// When the instance was demoted, it had at most one replica: the candidate.
    was_followed_by_one: bool,
    last_rewrite: Option<Result<(), String>>,
    info: InstanceInfo,
}

impl<T: Transport> OrderLink<T> {
    /// Connects, closes stale connections of leaders on the instance, and reads INFO, all within `limit`.
    ///
    /// Stale connections stay open if CLIENT is renamed or forbidden, or if CLIENT LIST is too long to arrive in time:
    /// sending the order matters more than the small risk that an old one is still on its way.
    pub async fn open(transport: &T, name: LeaderConnectionName, limit: Duration) -> Result<Self, OrderError> {
        with_timeout(transport, limit, Self::establish(transport, &name)).await
    }

    /// Like [`OrderLink::open`], but on a connection that the probe has lent.
    pub async fn open_on(
        link: T::Connection,
        transport: &T,
        name: LeaderConnectionName,
        limit: Duration,
    ) -> Result<Self, OrderError> {
        with_timeout(transport, limit, Self::introduce(link, Origin::Borrowed, transport, &name)).await
    }

    async fn establish(transport: &T, name: &LeaderConnectionName) -> Result<Self, OrderError> {
        let connect = async || Self::introduce(transport.connect().await?, Origin::Opened, transport, name).await;
        let searched = tokio::select! {
            biased;
            searched = connect() => searched,
            Ok(Some(link)) = async {
                transport.sleep(CLIENT_LIST_TIMEOUT).await;
                Self::without_search(transport, name).await
            } => return Ok(link),
        };
        // The instance may have closed the connection because the list exceeds its output buffer limit for clients.
        if !matches!(searched, Err(OrderError::Link(LinkError::Closed))) {
            return searched;
        }
        match Self::without_search(transport, name).await? {
            Some(link) => Ok(link),
            None => connect().await,
        }
    }

    /// Connects without requesting CLIENT LIST. `None` if the instance has so few clients that the list cannot be the
    /// cause of the delay.
    async fn without_search(transport: &T, name: &LeaderConnectionName) -> Result<Option<Self>, OrderError> {
        let mut link = transport.connect().await?;
        link.queue(&request(["INFO"]));
        let clients = info_from(pending_replies(&mut link).await?.pop_front()).map_or(0, |info| info.clients);
        if clients < MANY_CLIENTS {
            return Ok(None);
        }
        warn!(
            target: "cfgserver::order", address = %name.instance, clients,
            "CLIENT LIST takes too long, stale leader connections stay open"
        );
        // Set the name only now: the other connection may still receive its list, and would
        // mistake this one for itself.
        let info = handshake_without_list(&mut link, &name.to_string()).await?;
        Ok(Some(Self::new(link, Origin::Opened, transport, name, info)))
    }

    async fn introduce(
        mut link: T::Connection,
        origin: Origin,
        transport: &T,
        name: &LeaderConnectionName,
    ) -> Result<Self, OrderError> {
        let info = handshake(&mut link, origin, &name.to_string(), name).await?;
        Ok(Self::new(link, origin, transport, name, info))
    }

    fn new(
        link: T::Connection,
        origin: Origin,
        transport: &T,
        name: &LeaderConnectionName,
        info: InstanceInfo,
    ) -> Self {
        Self {
            transport: transport.clone(),
            name: name.clone(),
            link,
            origin,
            was_followed_by_one: false,
            last_rewrite: None,
            info,
        }
    }

    async fn carry_out(
        &mut self,
        order: &Order,
        file: ConfigFile,
        may_write: MayWrite<'_>,
    ) -> Result<Option<InstanceInfo>, OrderError> {
        let may_hit_replicas = may_hit_replicas(order, &self.info) && !self.was_followed_by_one;
        if may_hit_replicas && self.info.clients < MANY_CLIENTS {
            wait_for_replicas(&self.transport, &mut self.link).await?;
        }
        let mut requests = order.form(self.info.failing_over, file);
        loop {
            if !may_write(&self.info) {
                return Err(OrderError::LeaseLost);
            }
            let mut answers = match exchange(&mut self.link, &requests.requests).await {
                Ok(answers) => answers,
                Err(error) => return self.check_after_close(order, error).await,
            };
            let info = info_from(answers.pop_back()).ok();
            // The fence and the next order need the current INFO.
            if let Some(info) = &info {
                if (self.info.role, info.role) == (Role::Primary, Role::Replica) {
                    let followers = self.info.replicas.len() + self.info.named_replicas.len();
                    self.was_followed_by_one = followers <= 1;
                }
                self.info = info.clone();
            }
            let answers = answers.make_contiguous();
            match requests.outcome(answers) {
                OrderPipelineOutcome::Done => {
                    self.last_rewrite = requests.rewrite_result(answers);
                    return Ok(info);
                }
                OrderPipelineOutcome::Refused(text) => return Err(OrderError::Refused(text)),
                OrderPipelineOutcome::Unsaved(text) => return Err(OrderError::Unsaved(text)),
                OrderPipelineOutcome::Retry { pipeline: next, rejected: refused } => {
                    warn!(
                        target: "cfgserver::order", address = %self.name.instance, %order, refused,
                        "transaction refused, resending without the refused commands"
                    );
                    requests = next;
                }
            }
        }
    }

    /// Determines whether an order took effect after its connection closed before the reply. Either
    /// the order's own `CLIENT KILL` closed it, or it closed before the order arrived.
    async fn check_after_close(&mut self, order: &Order, error: LinkError) -> Result<Option<InstanceInfo>, OrderError> {
        if error != LinkError::Closed {
            return Err(error.into());
        }
        let expected = self.info.run_id.clone();
        *self = Self::establish(&self.transport, &self.name).await?;
        // The INFO of another process is returned as it is: the caller checks the run id.
        if self.info.run_id == expected && !order.is_confirmed_by(&self.info) {
            return Err(error.into());
        }
        Ok(Some(self.info.clone()))
    }
}

impl<T: Transport> InstanceConnection for OrderLink<T> {
    fn last_info(&self) -> &InstanceInfo {
        &self.info
    }

    fn send<'a>(
        &'a mut self,
        requests: &'a [Request],
        may_write: MayWrite<'a>,
        limit: Duration,
    ) -> BoxFuture<'a, Result<Vec<Reply>, OrderError>> {
        Box::pin(async move {
            if !may_write(&self.info) {
                return Err(OrderError::LeaseLost);
            }
            call(&self.transport, &mut self.link, requests, limit).await
        })
    }
}

impl<T: Transport> OrderConnection for OrderLink<T> {
    fn is_borrowed(&self) -> bool {
        self.origin == Origin::Borrowed
    }

    fn take_rewrite_result(&mut self) -> Option<Result<(), String>> {
        self.last_rewrite.take()
    }

    fn refresh(&mut self, limit: Duration) -> BoxFuture<'_, Result<InstanceInfo, OrderError>> {
        Box::pin(async move {
            let mut replies = call(&self.transport, &mut self.link, &[request(["INFO"])], limit).await?;
            self.info = info_from(replies.pop())?;
            Ok(self.info.clone())
        })
    }

    /// If the connection is closed after the write, the effect is unknown: then INFO is read once more over a new connection,
    /// within the rest of `limit`.
    fn execute<'a>(
        &'a mut self,
        (order, file): (&'a Order, ConfigFile),
        expected: &'a RunId,
        may_write: MayWrite<'a>,
        limit: Duration,
    ) -> BoxFuture<'a, Result<Option<InstanceInfo>, OrderError>> {
        Box::pin(async move {
            if self.info.run_id != *expected {
                let found = self.info.run_id.clone();
                return Err(OrderError::OtherProcess { found });
            }
            let transport = self.transport.clone();
            let done = with_timeout(&transport, limit, self.carry_out(order, file, may_write)).await;
            if let Err(OrderError::Link(error)) = &done {
                self.link.poison(error.clone());
            }
            done
        })
    }
}

/// Lists the nodes of other cfgserver clusters that are connected to an instance.
pub async fn find_other_clusters(
    transport: &impl Transport,
    own: &OwnCluster,
    limit: Duration,
) -> Result<OtherClusterNodes, OrderError> {
    with_timeout(transport, limit, async {
        let mut link = transport.connect().await?;
        link.queue_list(&request(["CLIENT", "LIST"]), may_be_a_leaders);
        Ok(others_in(pending_replies(&mut link).await?.front(), own))
    })
    .await
}
