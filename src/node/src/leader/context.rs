//! The node's implementation of `LeaderContext`, the environment of the leader's conversations.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use cfgserver_failover::planner::Order;
use cfgserver_io::testing::fail_points::{self, FailPoint};
use cfgserver_io::{Guard, lock};
use cfgserver_leader::conversations::{FormerClients, LeaderContext, OrderLinks, RunReports};
use cfgserver_maintenance::credentials::CredentialsProgress;
use cfgserver_maintenance::planned_work::MergeTracker;
use cfgserver_maintenance::rollout::SettingsCache;
use cfgserver_model::{
    Address, ClockReading, GroupId, HostName, Instant, NodeId, NodeOptions, RequestedBy, Revision, Sighting, Sightings,
    Term,
};
use cfgserver_protocol::{WriteError, WriteReply};
use cfgserver_redis_cluster::ObservedClusters;
use cfgserver_state::keepers::KeeperRegistry;
use cfgserver_state::proxies::ProxyRegistry;
use cfgserver_state::{Command, State};
use futures_util::future::BoxFuture;

use crate::leader::LeaderState;

impl LeaderContext for LeaderState {
    fn node(&self) -> NodeId {
        self.node
    }

    fn term(&self) -> Option<Term> {
        let leading = *self.proposals.leadership().borrow();
        leading.is_leader.then_some(leading.term)
    }

    fn holds_lease(&self) -> bool {
        self.proposals.holds_lease()
    }

    fn is_node_down(&self, node: NodeId) -> bool {
        self.board.status().peers.iter().any(|peer| peer.id == node && peer.down)
    }

    fn has_remote_peer(&self) -> bool {
        self.board.status().has_remote_peer()
    }

    fn node_options(&self) -> BTreeMap<NodeId, NodeOptions> {
        self.board.status().node_options.clone()
    }

    fn named_nodes(&self) -> BTreeMap<NodeId, Vec<IpAddr>> {
        lock(&self.named_nodes).clone()
    }

    fn state(&self) -> Arc<State> {
        self.board.state()
    }

    fn sightings(&self) -> &dyn Sightings {
        self.board.as_ref()
    }

    fn seen(&self, group: GroupId) -> BTreeMap<Address, Sighting> {
        self.board.sightings(group)
    }

    fn registry(&self) -> Guard<'_, ProxyRegistry> {
        lock(&self.board.registry)
    }

    fn redis_settings(&self) -> Guard<'_, SettingsCache> {
        lock(&self.board.redis_settings)
    }

    fn credentials_progress(&self) -> Guard<'_, CredentialsProgress> {
        lock(&self.credentials_progress)
    }

    fn merges(&self) -> Guard<'_, MergeTracker> {
        lock(&self.merges)
    }

    fn run_reports(&self) -> Guard<'_, RunReports> {
        lock(&self.run_reports)
    }

    fn keepers(&self) -> Guard<'_, KeeperRegistry> {
        lock(&self.board.keepers)
    }

    fn former_clients(&self) -> Guard<'_, FormerClients> {
        lock(&self.former_clients)
    }

    fn redis_clusters(&self) -> Guard<'_, ObservedClusters> {
        lock(&self.board.redis_clusters)
    }

    fn orders(&self) -> &AtomicUsize {
        &self.orders
    }

    fn now(&self) -> Instant {
        self.clock.now()
    }

    fn times(&self) -> ClockReading {
        self.clock.times()
    }

    fn sleep(&self, time: Duration) -> BoxFuture<'static, ()> {
        Box::pin(tokio::time::sleep(time))
    }

    fn sleep_until_tick(&self, period: Duration) -> BoxFuture<'_, ()> {
        Box::pin(self.clock.sleep_until_tick(period))
    }

    fn wait_for_change(&self, (revision, term): (Revision, Term), deadline: Instant) -> BoxFuture<'_, ()> {
        let (mut revisions, mut leadership) = (self.board.watch_revision(), self.proposals.leadership());
        Box::pin(async move {
            tokio::select! {
                biased;
                _ = revisions.wait_for(|now| *now != revision) => {}
                _ = leadership.wait_for(|now| !now.is_leader || now.term != term) => {}
                () = self.clock.sleep_until(deadline) => {}
            }
        })
    }

    fn links(&self) -> &dyn OrderLinks {
        self.links.as_ref()
    }

    fn resolve(&self, host: &HostName, limit: Duration) -> BoxFuture<'static, Result<Vec<IpAddr>, String>> {
        self.names.resolve(host, limit)
    }

    fn propose(&self, command: Command, by: RequestedBy) -> BoxFuture<'static, Result<WriteReply, WriteError>> {
        self.proposals.propose(command, by)
    }

    fn request_info(&self, group: GroupId) {
        self.board.request_info(group);
    }

    fn mark_dirty(&self, group: GroupId) {
        self.board.mark_dirty(group);
    }

    fn order_leaves(&self, order: &Order) {
        if let Some((before, _)) = points(order) {
            fail_points::here(before);
        }
    }

    fn order_carried_out(&self, order: &Order) {
        if let Some((_, after)) = points(order) {
            self.stop_at(after);
        }
    }
}

/// Returns the fail points before and after sending this order.
fn points(order: &Order) -> Option<(FailPoint, FailPoint)> {
    match order {
        Order::Promote => Some((FailPoint::BeforePromote, FailPoint::AfterPromote)),
        Order::ReplicaOf { .. } => Some((FailPoint::BeforeFollow, FailPoint::AfterFollow)),
        Order::Pause { .. } => Some((FailPoint::BeforePause, FailPoint::AfterPause)),
        Order::StepDown { .. } | Order::Yield { .. } => Some((FailPoint::BeforeStepDown, FailPoint::AfterStepDown)),
        Order::TakeBack => Some((FailPoint::BeforeTakeBack, FailPoint::AfterTakeBack)),
        Order::Hold
        | Order::Unpause
        | Order::Disconnect
        | Order::Require { .. }
        | Order::CloseClients
        | Order::BlockWrites { .. }
        | Order::SaveFence(_) => None,
    }
}
