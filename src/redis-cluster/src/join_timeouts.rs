//! Limits how long a spare may take to join. One that is stuck, for example behind a firewall, would
//! otherwise hold up its shard for ever while other spares are free.

use std::collections::BTreeMap;

use cfgserver_model::text::format_duration;
use cfgserver_model::{
    Address, ClusterNodeId, ClusterNodeReport, DurationMs, Instant, RedisCluster, RedisClusterSnapshot,
};

/// Time to become known to all nodes, or to connect to the primary. Gossip may take a few node timeouts.
const CONNECT_MS: DurationMs = 20_000;
const CONNECT_TIMEOUTS: u64 = 4;
/// Time for the first full resync, beyond what the data takes at the slowest expected rate.
const SYNC_MS: DurationMs = 600_000;
const SYNC_BYTES_PER_MS: u64 = 1_000;
/// How long a spare that has failed is not chosen again.
const PASSED_OVER_MS: DurationMs = 300_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum JoinStage {
    Meeting,
    Connecting,
    Syncing,
}

/// Since when each joining spare has been in its stages, and the spares that have failed lately.
#[derive(Clone, Debug, Default)]
pub(super) struct JoinTimeouts {
    since: BTreeMap<(ClusterNodeId, JoinStage), Instant>,
    /// Since when each joining spare has refused all orders.
    refusing: BTreeMap<ClusterNodeId, Instant>,
    failed: BTreeMap<Address, (ClusterNodeId, String, Instant)>,
}

impl JoinTimeouts {
    /// Notes the result of an order to a joining spare.
    pub(super) fn note_order(&mut self, (id, address): (&ClusterNodeId, Address), fault: Option<&str>, now: Instant) {
        let Some(fault) = fault else {
            self.refusing.remove(id);
            return;
        };
        if now.since(*self.refusing.entry(id.clone()).or_insert(now)) >= CONNECT_MS {
            self.failed.insert(address, (id.clone(), with_retry(fault), now));
        }
    }

    /// Advances the timers, and adds the spares that have failed to the snapshot.
    pub(super) fn update(&mut self, cluster: &RedisCluster, picture: &mut RedisClusterSnapshot) {
        let (now, before) = (picture.at, std::mem::take(&mut self.since));
        for (id, address) in cluster.work.claimed_spares() {
            let outside = || picture.outside.get(&address)?.as_deref().ok();
            let own = picture.nodes.get(id).and_then(|node| node.report()).or_else(outside);
            let Some(own) = own.filter(|own| own.view.id == *id) else {
                continue;
            };
            // An unanswered handshake expires and is ordered again, so keep the timer running between attempts.
            let was_meeting = before.contains_key(&(id.clone(), JoinStage::Meeting));
            for (stage, limit_ms) in stages(picture, own, was_meeting) {
                let key = (id.clone(), stage);
                let since = before.get(&key).copied().unwrap_or(now);
                self.since.insert(key, since);
                if now.since(since) >= limit_ms {
                    let why = stage.failure(own, address, limit_ms);
                    self.failed.insert(address, (id.clone(), why, now));
                }
            }
        }
        self.refusing.retain(|id, _| cluster.work.claimed_spares().any(|(claimed, _)| claimed == id));
        self.failed.retain(|_, (.., at)| now.since(*at) < PASSED_OVER_MS);
        let failed = self.failed.iter();
        picture.failed_joins = failed.map(|(address, (id, why, _))| (*address, (id.clone(), why.clone()))).collect();
    }
}

/// Returns the unfinished stages of a spare, each with its time limit.
fn stages(picture: &RedisClusterSnapshot, own: &ClusterNodeReport, was_meeting: bool) -> Vec<(JoinStage, DurationMs)> {
    let connect_ms = CONNECT_MS.max(picture.node_timeout_ms.saturating_mul(CONNECT_TIMEOUTS));
    let id = &own.view.id;
    if picture.reachable_nodes().any(|(node, its)| !node.is_suspected && its.view.line(id).is_none()) {
        let has_begun = was_meeting || own.view.has_handshake || !own.view.others.is_empty();
        return Vec::from_iter(has_begun.then_some((JoinStage::Meeting, connect_ms)));
    }
    let source = own.view.own.primary.as_ref();
    let primary = source.and_then(|primary| picture.nodes.get(primary)?.info());
    let Some(primary) = primary.filter(|_| !own.instance_info.primary_link_up) else {
        return Vec::new();
    };
    let is_fed = |its: &ClusterNodeReport| its.view.own.primary.as_ref() == source && its.instance_info.primary_link_up;
    let others = picture.reachable_nodes().filter(|(_, its)| is_fed(its)).count();
    // A replica that waits for a running snapshot is visible only in its primary's list of replicas.
    let is_connected =
        own.instance_info.is_syncing_or_loading() || primary.replicas.len() + primary.named_replicas.len() > others;
    let syncing = (JoinStage::Syncing, SYNC_MS + primary.memory.used / SYNC_BYTES_PER_MS);
    let connecting = (!is_connected).then_some((JoinStage::Connecting, connect_ms));
    connecting.into_iter().chain([syncing]).collect()
}

impl JoinStage {
    fn failure(self, own: &ClusterNodeReport, address: Address, limit_ms: DurationMs) -> String {
        let limit = format_duration(limit_ms);
        let bus_port = own.view.own.bus_port.unwrap_or(address.port.saturating_add(10_000));
        let why = match self {
            Self::Meeting => {
                format!(
                    "did not meet all nodes within {limit}: check the firewall for its bus port {bus_port} and theirs"
                )
            }
            Self::Connecting => format!("did not connect to its primary within {limit}: see its log"),
            Self::Syncing => format!("did not finish its full resync within {limit}: see its log"),
        };
        with_retry(&why)
    }
}

fn with_retry(why: &str) -> String {
    format!("{why}. It will be retried after {}", format_duration(PASSED_OVER_MS))
}
