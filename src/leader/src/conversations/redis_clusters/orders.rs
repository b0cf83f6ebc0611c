//! Sends the orders of one step to the nodes of a Redis Cluster.

use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use cfgserver_maintenance::planned_work::{AccessSetup, JoinTarget};
use cfgserver_model::replies::OrderError;
use cfgserver_model::resp::{Reply, info_fields, request};
use cfgserver_model::{
    Address, DurationMs, GroupConfig, InstanceConnectInfo, InstanceInfo, Instant, PromotionKind, RedisCluster, Term,
};
use cfgserver_redis_cluster::{ClusterOrder, OrderKind};
use cfgserver_state::State;
use tracing::{info, warn};

use crate::conversations::drain::read_settings;
use crate::conversations::order_authority::{may_send_orders_to, open_beside};
use crate::conversations::{Fence, LeaderContext, QUERY_TIMEOUT, Request, access, all};

/// Maximum time between planning a step and sending its orders. After that the snapshot may be
/// stale, and a promotion could outlive its entry in the replicated record.
const SNAPSHOT_MS_MAX: DurationMs = 4_000;

/// Sender of one step's orders. Writes only while the cluster record is the one that the step was
/// planned on, or produced.
pub(super) struct StepOrders<'a> {
    pub(super) context: &'a dyn LeaderContext,
    pub(super) term: Term,
    pub(super) cluster: &'a RedisCluster,
    pub(super) config: &'a GroupConfig,
    /// When the step was planned.
    pub(super) planned_at: Instant,
    /// Whether an order may have reached its node.
    pub(super) was_sent: AtomicBool,
}

fn of_words(words: Vec<String>) -> Request {
    words.into_iter().map(Bytes::from).collect()
}

impl<'a> StepOrders<'a> {
    pub(super) fn new(
        context: &'a dyn LeaderContext,
        term: Term,
        cluster: &'a RedisCluster,
        config: &'a GroupConfig,
    ) -> Self {
        Self { context, term, cluster, config, planned_at: context.now(), was_sent: AtomicBool::new(false) }
    }

    fn login(&self, address: Address) -> InstanceConnectInfo {
        InstanceConnectInfo::new(address, self.config)
    }

    /// Returns a blocker that the snapshot does not show: another cfgserver cluster manages the
    /// nodes, or clients could not authenticate at the next primary.
    pub(super) async fn blocker(&self, orders: &[ClusterOrder]) -> Option<String> {
        let logins = orders.iter().map(|order| self.login(order.address)).collect();
        if !orders.is_empty() && !may_send_orders_to(self.context, || logins).await {
            return Some(format!("cfgserver {}", self.context.state().header().standing));
        }
        let (order, primary) = orders.iter().find_map(|order| match order.kind {
            OrderKind::Promote { kind: PromotionKind::Planned, primary } => Some((order, primary)),
            _ => None,
        })?;
        let settings = read_settings(self.context, vec![self.login(order.address), self.login(primary)]).await;
        let why = settings.get(&order.address)?.lacks_users(settings.get(&primary)?, &[])?;
        Some(format!("{} {why}", order.address))
    }

    /// Sends all orders concurrently. Returns each address with its failure, if any, as a human-readable message.
    pub(super) async fn send_all(&self, orders: &[ClusterOrder]) -> Vec<(Address, Option<String>)> {
        let given = orders.iter().map(|order| async move {
            let (name, address, what) = (&self.cluster.name, order.address, &order.kind);
            let done = self.give_one(order).await;
            match &done {
                Ok(()) => info!(target: "cfgserver::control", redis_cluster = %name, %address, order = %what, "command sent"),
                Err(error) => warn!(target: "cfgserver::control", redis_cluster = %name, %address, order = %what, error, "command failed"),
            }
            (address, done.err().map(|error| format!("{what} at {address} failed: {error}")))
        });
        all(given).await
    }

    async fn give_one(&self, order: &ClusterOrder) -> Result<(), String> {
        let admission = match order.kind {
            OrderKind::Join { primary, .. } => {
                let joined = JoinTarget::shard(self.config, primary);
                access::admission(self.context, joined, order.address, primary).await?
            }
            _ => AccessSetup::default(),
        };
        let admitted: Vec<Request> = admission.requests.iter().cloned().map(of_words).collect();
        let saved = admission.saves_users.then(|| request(["ACL", "SAVE"]));
        // Send ACL SAVE on a new connection: a password change can end the login of the current one.
        for requests in [admitted, Vec::from_iter(saved)].iter().filter(|requests| !requests.is_empty()) {
            self.send(order, requests).await.map_err(|error| error.to_string())?;
        }
        if !admission.requests.is_empty() {
            // Ignore a failure: a spare without a configuration file still keeps the passwords until it restarts.
            if self.login(order.address).rewrites_config {
                _ = self.send(order, &[request(["CONFIG", "REWRITE"])]).await;
            }
        }
        if matches!(order.kind, OrderKind::Join { .. } | OrderKind::Found) {
            self.empty_files(order).await;
        }
        let requests = order.kind.preparations().into_iter().chain([order.kind.args()]);
        match self.send(order, &Vec::from_iter(requests.map(of_words))).await {
            Ok(()) if order.kind == OrderKind::Reset => {
                self.empty_files(order).await;
                Ok(())
            }
            // Since Redis 7.2, CLUSTER FORGET spreads by gossip, so the node may already be forgotten.
            Err(OrderError::Refused(why))
                if matches!(order.kind, OrderKind::Forget(_)) && why.contains("Unknown node") =>
            {
                Ok(())
            }
            sent => sent.map_err(|error| error.to_string()),
        }
    }

    /// Rewrites an empty node's RDB and AOF files. `CLUSTER RESET` deletes a replica's keys only in
    /// memory, whoever sent it, so a restart would bring them back in slots that other nodes own. A
    /// node that refuses is used anyway: `close` lists such keys.
    async fn empty_files(&self, order: &ClusterOrder) {
        for kind in [OrderKind::SaveEmpty, OrderKind::RewriteEmpty] {
            let words = of_words(kind.args());
            if let Err(OrderError::Refused(error)) = self.send(&ClusterOrder { kind, ..order.clone() }, &[words]).await
            {
                warn!(target: "cfgserver::control", address = %order.address, error, "the node's data files may still contain old keys");
            }
        }
    }

    async fn send(&self, order: &ClusterOrder, requests: &[Request]) -> Result<(), OrderError> {
        let context = self.context;
        let is_wanted = |state: &State, info: &InstanceInfo| {
            context.now().since(self.planned_at) <= SNAPSHOT_MS_MAX
                && order.kind.precondition_holds(info)
                && state.allows_orders(self.cluster, context.times().wall)
        };
        let fence = Fence { context, process: &order.process, is_desired: &is_wanted, timeout: Fence::ORDER_TIMEOUT };
        let mut connection = open_beside(context, (self.login(order.address), self.term), QUERY_TIMEOUT).await?;
        if order.kind.needs_lone_node() {
            let replies = connection.send(&[request(["CLUSTER", "INFO"])], &|_| true, QUERY_TIMEOUT).await?;
            let mut fields = replies.iter().filter_map(Reply::as_text).flat_map(|text| info_fields(text.as_bytes()));
            if !fields.any(|field| field == ("cluster_known_nodes", "1")) {
                return Err(OrderError::Refused("it now knows other nodes".to_owned()));
            }
        }
        let sent = fence.configure(connection.as_mut(), requests).await;
        let was_held = matches!(sent, Err(OrderError::LeaseLost | OrderError::OtherProcess { .. }));
        self.was_sent.fetch_or(!was_held, Ordering::Relaxed);
        sent
    }
}
