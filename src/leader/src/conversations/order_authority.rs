//! Keeps a restored or recovered cluster from competing with another cfgserver cluster. Searches
//! the instances' client lists for other clusters' nodes, and starts sending orders only once there
//! are none.
//!
//! `crate::leadership` identifies the owner of a connection; `cfgserver_state` defines how the
//! cluster behaves meanwhile.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use cfgserver_model::replies::OrderError;
use cfgserver_model::{Address, DurationMs, Group, InstanceConnectInfo, Instant, OrderAuthority, Role, Term, Verdict};
use cfgserver_state::{Command, State};
use futures_util::{StreamExt, stream};
use tracing::{info, warn};

use crate::conversations::{InstanceConnection, LeaderContext};
use crate::leadership::OtherClusterNodes;

/// Interval between polls while this cluster only observes.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between polls once no other cluster is active. Only a few instances are queried then.
const RECHECK_INTERVAL: Duration = Duration::from_secs(10);
const ASKED_AGAIN: usize = 4;
/// Timeout for `CLIENT LIST`.
const CLIENT_LIST_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of instances that are queried concurrently.
const MAX_CONCURRENT_QUERIES: usize = 16;
/// How long no node of another cluster must have been observed. A restarting node is back sooner.
const GONE_MS: DurationMs = 10_000;
/// How long to wait for an instance's first verdict before ignoring it.
const SETTLED_MS: DurationMs = 3_000;

/// State of one leadership's search for nodes of other cfgserver clusters.
#[derive(Default)]
pub struct OtherClusterSearch {
    /// The instance on which other nodes were last observed. Queried first, so that one query is
    /// enough while they remain.
    seen_at: Option<Address>,
    gone_since: Option<Instant>,
    rounds: usize,
}

/// Searches for nodes of other clusters, and commits any resulting change in whether this cluster
/// may send orders. Returns the interval until the next poll, or `None` while none is needed.
pub async fn poll_other_clusters(context: &dyn LeaderContext, looks: &mut OtherClusterSearch) -> Option<Duration> {
    let state = context.state();
    let pause = match state.header().standing {
        OrderAuthority::Watches { .. } => POLL_INTERVAL,
        OrderAuthority::Ready => RECHECK_INTERVAL,
        OrderAuthority::Acts | OrderAuthority::Replaced { .. } => return None,
    };
    context.term()?;
    if let Some(next) = looks.next(context, &state).await {
        stand(context, &state, next).await;
    }
    Some(pause)
}

impl OtherClusterSearch {
    /// Polls the instances, and returns the cluster's new status if it changes.
    async fn next(&mut self, context: &dyn LeaderContext, state: &State) -> Option<OrderAuthority> {
        let standing = &state.header().standing;
        let mut instances = answering(context, state.groups().map(AsRef::as_ref))?;
        for cluster in state.redis_clusters() {
            let (picture, config) = (context.redis_clusters().snapshot(&cluster.name)?, state.config_of(cluster));
            let first = picture.reachable_nodes().next();
            instances.extend(first.map(|(node, _)| InstanceConnectInfo::new(node.address, &config)));
        }
        if *standing == OrderAuthority::Ready {
            self.rounds += 1;
            let skipped = self.rounds * ASKED_AGAIN % instances.len().max(1);
            instances.rotate_left(skipped);
            instances.truncate(ASKED_AGAIN);
        }
        instances.sort_by_key(|login| Some(login.address) != self.seen_at);
        let found = find_others(context, instances).await;
        if let Some((at, others)) = found {
            (self.seen_at, self.gone_since) = (Some(at), None);
            let others = others.text();
            return Some(OrderAuthority::Watches { others }).filter(|next| next != standing);
        }
        let gone_since = *self.gone_since.get_or_insert(context.now());
        match standing {
            OrderAuthority::Watches { others } if others.is_empty() => Some(OrderAuthority::Ready),
            OrderAuthority::Watches { .. } => {
                (context.now().since(gone_since) >= GONE_MS).then_some(OrderAuthority::Ready)
            }
            _ => None,
        }
    }
}

/// Returns the groups' reachable instances, replicas first because they have fewer clients. `None`
/// while some still await a verdict, or if none is reachable.
fn answering<'a>(
    context: &dyn LeaderContext,
    groups: impl Iterator<Item = &'a Group>,
) -> Option<Vec<InstanceConnectInfo>> {
    let (mut instances, mut has_groups) = (Vec::new(), false);
    for group in groups {
        has_groups = true;
        let seen = context.sightings().of_members(group);
        for address in group.members.keys() {
            let sighting = seen.get(address)?;
            if sighting.verdict == Verdict::Unknown && context.now().since(sighting.watched_since) < SETTLED_MS {
                return None;
            }
            if sighting.verdict == Verdict::Up {
                let role = group.recorded_role(*address);
                instances.push((role == Role::Primary, InstanceConnectInfo::new(*address, &group.config)));
            }
        }
    }
    instances.sort_by_key(|(is_primary, _)| *is_primary);
    let instances: Vec<InstanceConnectInfo> = instances.into_iter().map(|(_, login)| login).collect();
    (!instances.is_empty() || !has_groups).then_some(instances)
}

/// Returns the first instance that nodes of other clusters manage, and those nodes.
async fn find_others(
    context: &dyn LeaderContext,
    instances: Vec<InstanceConnectInfo>,
) -> Option<(Address, OtherClusterNodes)> {
    let asked = instances.into_iter().map(|login| async move {
        let address = login.address;
        // An instance that refuses CLIENT LIST counts as managed by no other cluster.
        let others = context.links().others(login, CLIENT_LIST_TIMEOUT).await.unwrap_or_default();
        (address, others)
    });
    let mut found = pin!(stream::iter(asked.collect::<Vec<_>>()).buffered(MAX_CONCURRENT_QUERIES));
    while let Some((address, others)) = found.next().await {
        if !others.is_empty() {
            return Some((address, others));
        }
    }
    None
}

/// Whether this cluster may send orders to a group's instances. Before its first order it checks
/// once more for other clusters, and commits that it is active.
pub async fn may_send_orders(context: &dyn LeaderContext, group: &Group) -> bool {
    may_send_orders_to(context, || answering(context, std::iter::once(group)).unwrap_or_default()).await
}

/// Whether this cluster may send orders. Before its first order it checks `instances` once more for
/// other clusters.
pub(super) async fn may_send_orders_to(
    context: &dyn LeaderContext,
    instances: impl FnOnce() -> Vec<InstanceConnectInfo>,
) -> bool {
    let state = context.state();
    match state.header().standing {
        OrderAuthority::Acts => return true,
        OrderAuthority::Watches { .. } | OrderAuthority::Replaced { .. } => return false,
        OrderAuthority::Ready => {}
    }
    let next = match find_others(context, instances()).await {
        Some((_, others)) => OrderAuthority::Watches { others: others.text() },
        None => OrderAuthority::Acts,
    };
    stand(context, &state, next).await;
    context.state().header().standing == OrderAuthority::Acts
}

/// Opens a connection for changing settings or keys.
pub(super) async fn open_beside(
    context: &dyn LeaderContext,
    (login, term): (InstanceConnectInfo, Term),
    limit: Duration,
) -> Result<Box<dyn InstanceConnection>, OrderError> {
    yield_if_replaced(context, context.links().open_beside(login, term, limit).await).await
}

/// Passes a new connection on. Stops this cluster from sending orders if the instance has revealed a later generation of it.
pub(super) async fn yield_if_replaced(
    context: &dyn LeaderContext,
    opened: Result<Box<dyn InstanceConnection>, OrderError>,
) -> Result<Box<dyn InstanceConnection>, OrderError> {
    if let Err(OrderError::Replaced { others, generation }) = &opened {
        yield_to_later_generation(context, others.clone(), *generation).await;
    }
    opened
}

/// Commits that a later generation has replaced this cluster, which sends no orders from now on.
pub async fn yield_to_later_generation(context: &dyn LeaderContext, others: Arc<str>, generation: u64) {
    let state = context.state();
    if !state.header().standing.is_observe_only() {
        stand(context, &state, OrderAuthority::Replaced { others, generation }).await;
    }
}

/// Commits whether the cluster may send orders, unless that has changed since `state`.
async fn stand(context: &dyn LeaderContext, state: &State, next: OrderAuthority) {
    let on = state.header().standing.clone();
    let text = format!("this cluster {next}");
    match context.propose(Command::Stand { on, next }, None).await {
        Ok(reply) if reply.is_done() => info!(target: "cfgserver::control", "{text}"),
        Ok(_) => {}
        Err(error) => warn!(target: "cfgserver::control", %error, "not committed yet: {text}"),
    }
}
