//! Production implementations of the leader service's traits: Raft, DNS and Redis connections.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use cfgserver_io::tls::Tls;
use cfgserver_io::{net, watch};
use cfgserver_leader::conversations::{
    InstanceConnection, LostWritesQuery, OrderConnection, OrderLinks, QueryConnection, Request,
};
use cfgserver_leader::leadership::OtherClusterNodes;
use cfgserver_maintenance::fleet::ObservedSentinels;
use cfgserver_model::replies::OrderError;
use cfgserver_model::resp::Reply;
use cfgserver_model::{
    HostName, InstanceAccess, InstanceConnectInfo, LossCount, MyId, NodeId, NodeLostWritesFile, OwnCluster,
    RequestedBy, Term,
};
use cfgserver_protocol::{WriteError, WriteReply};
use cfgserver_raft::consensus::{Leadership, RaftHandle};
use cfgserver_redis::{InstanceTarget, Link};
use cfgserver_state::Command;
use futures_util::future::BoxFuture;
use tokio::sync::Semaphore;
use tracing::info;

use crate::board::Board;
use crate::leader::{DnsResolver, RaftProposer, diverged_writes};
use crate::links::{
    ConnectionLender, DataTarget, LeaderConnectionName, OrderLink, QueryLink, SettingsLink, check_access,
    find_other_clusters, find_sentinels,
};

impl RaftProposer for RaftHandle {
    fn propose(&self, command: Command, by: RequestedBy) -> BoxFuture<'static, Result<WriteReply, WriteError>> {
        let handle = self.clone();
        Box::pin(async move { handle.propose_by(command, by).await })
    }

    fn holds_lease(&self) -> bool {
        Self::holds_lease(self)
    }

    fn leadership(&self) -> watch::Receiver<Leadership> {
        Self::leadership(self)
    }

    fn hand_over(&self, to: NodeId) -> BoxFuture<'static, Result<(), WriteError>> {
        let handle = self.clone();
        Box::pin(async move { Self::hand_over(&handle, Some(to)).await })
    }
}

/// Resolves host names with the operating system's resolver.
pub struct SystemResolver;

impl DnsResolver for SystemResolver {
    fn resolve(&self, host: &HostName, limit: Duration) -> BoxFuture<'static, Result<Vec<IpAddr>, String>> {
        let host = host.as_str().to_owned();
        Box::pin(async move {
            let mut ips = net::resolve(host, limit).await.map_err(|error| error.to_string())?;
            ips.iter_mut().for_each(|ip| *ip = ip.to_canonical());
            ips.sort_by_key(IpAddr::is_ipv6);
            ips.dedup();
            Ok(ips)
        })
    }
}

/// Opens the leader's connections to real Redis instances.
pub struct RedisLinks {
    node: MyId,
    lender: Arc<ConnectionLender>,
    tls: Tls,
    /// Source of the cluster identity and the lost-writes directory.
    board: Option<Arc<Board>>,
    /// Limits concurrent reads of lost writes from former primaries.
    readers: Arc<Semaphore>,
}

impl RedisLinks {
    /// Creates a connector that names connections after this node and uses its certificates. If an
    /// instance accepts no more clients, the probe's connection is borrowed from `lender`.
    pub fn new(node: MyId, lender: Arc<ConnectionLender>, tls: Tls) -> Self {
        Self { node, lender, tls, board: None, readers: Arc::new(Semaphore::new(diverged_writes::READERS)) }
    }

    /// Attaches the board, so that connection names also identify this node's cluster.
    #[must_use]
    pub fn with_board(self, board: Arc<Board>) -> Self {
        let board = Some(board);
        Self { board, ..self }
    }

    fn cluster(&self) -> OwnCluster {
        let state = self.board.as_ref().map(|board| board.state());
        state.map(|state| state.own_cluster()).unwrap_or_default()
    }

    /// Returns the connection target with this node's certificates, and the client name for the
    /// leader's connection to it.
    fn named(&self, to: InstanceConnectInfo, term: Term) -> (InstanceTarget, LeaderConnectionName) {
        let name =
            LeaderConnectionName { node: self.node.clone(), term, instance: to.address, cluster: self.cluster() };
        (self.target(to), name)
    }

    fn target(&self, to: InstanceConnectInfo) -> InstanceTarget {
        InstanceTarget::from(to).with_tls(&self.tls)
    }
}

type Opened = Result<Box<dyn OrderConnection>, OrderError>;

impl OrderLinks for RedisLinks {
    fn open(&self, to: InstanceConnectInfo, term: Term, limit: Duration) -> BoxFuture<'static, Opened> {
        let (target, name) = self.named(to, term);
        Box::pin(async move { Ok(Box::new(OrderLink::open(&target, name, limit).await?) as Box<_>) })
    }

    fn borrow(&self, to: InstanceConnectInfo, term: Term, limit: Duration) -> BoxFuture<'static, Opened> {
        let (target, name) = self.named(to, term);
        let lender = self.lender.clone();
        Box::pin(async move {
            let lent = lender.borrow(target.address, limit).await.ok_or(OrderError::Full)?;
            info!(target: "cfgserver::control", address = %target.address, "instance accepts no more clients, borrowing the probe's connection");
            Ok(Box::new(OrderLink::open_on(lent, &target, name, limit).await?) as Box<_>)
        })
    }

    fn open_beside(
        &self,
        to: InstanceConnectInfo,
        term: Term,
        limit: Duration,
    ) -> BoxFuture<'static, Result<Box<dyn InstanceConnection>, OrderError>> {
        let (target, name) = self.named(to, term);
        Box::pin(async move { Ok(Box::new(SettingsLink::open(&target, &name, limit).await?) as Box<_>) })
    }

    fn open_for_keys(
        &self,
        to: InstanceConnectInfo,
        term: Term,
        limit: Duration,
    ) -> BoxFuture<'static, Result<Box<dyn InstanceConnection>, OrderError>> {
        let (target, name) = self.named(to, term);
        Box::pin(async move { Ok(Box::new(SettingsLink::open(&DataTarget(target), &name, limit).await?) as Box<_>) })
    }

    fn ask(
        &self,
        to: InstanceConnectInfo,
        requests: Vec<Request>,
        limit: Duration,
    ) -> BoxFuture<'static, Result<Vec<Reply>, OrderError>> {
        let target = self.target(to);
        Box::pin(async move {
            let mut link = Link::connect(&target, limit).await?;
            Ok(link.call(&requests, limit).await?)
        })
    }

    fn open_for_questions(
        &self,
        to: InstanceConnectInfo,
        limit: Duration,
    ) -> BoxFuture<'static, Result<Box<dyn QueryConnection>, OrderError>> {
        let (name, target) = (self.cluster().side.probe_name(&self.node), self.target(to));
        Box::pin(async move { Ok(Box::new(QueryLink::open(&target, &name, limit).await?) as Box<_>) })
    }

    fn others(
        &self,
        to: InstanceConnectInfo,
        limit: Duration,
    ) -> BoxFuture<'static, Result<OtherClusterNodes, OrderError>> {
        let (own, target) = (self.cluster(), self.target(to));
        Box::pin(async move { find_other_clusters(&target, &own, limit).await })
    }

    fn sentinels(
        &self,
        to: InstanceConnectInfo,
        limit: Duration,
    ) -> BoxFuture<'static, Result<ObservedSentinels, OrderError>> {
        let target = self.target(to);
        Box::pin(async move { Ok(find_sentinels(&target, limit).await?) })
    }

    fn reception(
        &self,
        to: InstanceConnectInfo,
        with_logins: bool,
        limit: Duration,
    ) -> BoxFuture<'static, Result<Option<InstanceAccess>, OrderError>> {
        let target = self.target(to);
        Box::pin(async move { Ok(check_access(&target, with_logins, limit).await?) })
    }

    fn own_writes(
        &self,
        leaver: LostWritesQuery,
    ) -> BoxFuture<'static, (Result<LossCount, String>, Option<NodeLostWritesFile>)> {
        let (target, primary) = (self.target(leaver.login.clone()), self.target(leaver.primary.clone()));
        let (readers, folder) =
            (self.readers.clone(), self.board.as_ref().and_then(|board| board.lost_writes().cloned()));
        let node = self.board.as_ref().map_or(0, |board| board.status().id);
        Box::pin(async move {
            // If no reader slot becomes free in time, read without one.
            let _turn = tokio::time::timeout(diverged_writes::READER_SLOT_TIMEOUT, readers.acquire()).await;
            diverged_writes::read(leaver, target, primary, folder.as_ref(), node).await
        })
    }
}
