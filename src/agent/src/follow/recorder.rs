//! Records the nodes' replies: persists them to disk, and publishes them to the rest of the agent.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cfgserver_io::clock::Clock;
use cfgserver_model::Timestamp;
use serde::{Deserialize, Serialize};
use tracing::{error, info, warn};

use crate::follow::pools::PoolReply;
use crate::run::{Board, publish};
use crate::state::SavedState;
use crate::table::is_at;
use crate::{NeededGroups, Route, RouteUpdate, WrongClusterError};

/// Status of group tracking: the current node, and any problems with nodes, groups and pools.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrackerStatus {
    /// The node currently tracked; `None` if no node is usable.
    pub node: Option<String>,
    #[serde(rename = "since")]
    pub connected_at: Option<Timestamp>,
    #[serde(rename = "heard")]
    pub last_reply: Option<Timestamp>,
    /// Whether the node is in contact with a leader.
    pub in_contact: bool,
    /// Whether every needed group has been looked up on this node.
    pub complete: bool,
    /// Why each unusable node is not tracked, by node address.
    pub faults: BTreeMap<String, NodeFault>,
    /// Groups that the cluster does not have.
    pub missing: BTreeSet<String>,
    /// Groups for which the node returned an older version than the agent already has.
    pub behind: BTreeSet<String>,
    /// Groups for which the node returned a different primary under the version that the agent
    /// already has.
    pub contradicting: BTreeSet<String>,
    /// Why the node does not return a pool's topology, by pool name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub pool_faults: BTreeMap<String, String>,
    /// When the agent learned of each group's last change of primary.
    pub moved: BTreeMap<String, Timestamp>,
    /// The error from the last attempt to persist the state, if it failed.
    #[serde(rename = "keeping")]
    pub save_fault: Option<String>,
}

/// The most recent failure of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeFault {
    /// A one-line error message.
    pub reason: String,
    /// When the node last failed.
    pub at: Timestamp,
}

/// Persists and publishes the routing information received from nodes.
pub(super) struct Recorder {
    pub(super) saved: SavedState,
    /// Whether `saved` has changes that are not yet on disk.
    unsaved: bool,
    status: TrackerStatus,
    no_node_logged: bool,
    board: Arc<Board>,
    clock: Clock,
}

impl Recorder {
    pub(super) fn new(saved: SavedState, board: Arc<Board>, clock: Clock) -> Self {
        let status = TrackerStatus { moved: saved.moved.clone(), ..TrackerStatus::default() };
        Self { saved, unsaved: false, status, no_node_logged: false, board, clock }
    }

    /// Records that the agent now tracks `node`. Fails if the node belongs to another cluster.
    pub(super) fn connected(&mut self, node: &str, cluster: &str, in_contact: bool) -> Result<(), WrongClusterError> {
        let first = self.saved.table.cluster.is_none();
        self.saved.table.accept_cluster(cluster)?;
        self.unsaved |= first;
        self.no_node_logged = false;
        self.status.faults.remove(node);
        self.status.node = Some(node.to_owned());
        self.status.connected_at = Some(self.clock.wall());
        self.status.behind.clear();
        self.status.contradicting.clear();
        self.status.complete = false;
        self.status.in_contact = in_contact;
        info!(target: "cfgserver::agent", node, cluster, in_contact, "connected to a node");
        self.replied(in_contact);
        Ok(())
    }

    pub(super) fn replied(&mut self, in_contact: bool) {
        if self.status.node.is_some() && self.status.in_contact != in_contact {
            let node = self.status.node.as_deref();
            match in_contact {
                true => info!(target: "cfgserver::agent", node, "the node is in contact with a leader again"),
                false => warn!(target: "cfgserver::agent", node, "the node lost contact with its leader"),
            }
        }
        self.status.in_contact = in_contact;
        self.status.last_reply = Some(self.clock.wall());
        self.publish_status();
    }

    /// Records that the agent is leaving the node for one that is in contact with a leader.
    pub(super) fn changing_node(&mut self) {
        let node = self.status.node.take();
        info!(target: "cfgserver::agent", node, "switching to another node that is in contact with a leader");
        self.clear_node();
    }

    /// Records that the agent is leaving the node because it failed.
    pub(super) fn disconnected(&mut self, node: &str, fault: String) {
        warn!(target: "cfgserver::agent", node, fault, "disconnected from the node");
        self.set_fault(node, fault);
        self.clear_node();
    }

    fn clear_node(&mut self) {
        self.status.node = None;
        self.status.connected_at = None;
        self.status.in_contact = false;
        self.publish_status();
    }

    /// Records that a node cannot be tracked. A repeated error is logged only once.
    pub(super) fn node_unusable(&mut self, node: &str, fault: String) {
        let known = self.status.faults.get(node);
        if known.is_none_or(|known| known.reason != fault) {
            warn!(target: "cfgserver::agent", node, fault, "cannot use the node");
        }
        self.set_fault(node, fault);
        self.publish_status();
    }

    fn set_fault(&mut self, node: &str, reason: String) {
        let at = self.clock.wall();
        self.status.faults.insert(node.to_owned(), NodeFault { reason, at });
    }

    pub(super) fn no_node(&mut self) {
        if !std::mem::replace(&mut self.no_node_logged, true) {
            let groups = self.saved.table.routes.len();
            warn!(target: "cfgserver::agent", groups, "no usable node, keeping the last known addresses");
        }
    }

    pub(super) fn group_found(&mut self, group: &str, route: Route) {
        let known = self.saved.table.routes.get(group).map(|known| known.version);
        let (to, version) = (route.primary, route.version);
        let learned = self.saved.table.update_route(group, route);
        if self.status.missing.remove(group) {
            info!(target: "cfgserver::agent", group, "the group now exists in the cluster");
        }
        if !matches!(learned, RouteUpdate::Older { .. }) && self.status.behind.remove(group) {
            info!(target: "cfgserver::agent", group, version, "the node caught up");
        }
        if !matches!(learned, RouteUpdate::Conflicting { .. }) {
            self.status.contradicting.remove(group);
        }
        match learned {
            RouteUpdate::New => {
                info!(target: "cfgserver::agent", group, at = %to, version, "group found");
                self.unsaved = true;
            }
            RouteUpdate::Moved { from } => {
                info!(target: "cfgserver::agent", group, %from, %to, version, "primary moved");
                let now = self.clock.wall();
                self.saved.moved.insert(group.to_owned(), now);
                self.status.moved.insert(group.to_owned(), now);
                self.unsaved = true;
            }
            RouteUpdate::Replicas => self.unsaved = true,
            RouteUpdate::Same => self.unsaved |= known != Some(version),
            RouteUpdate::Older { known } => {
                if self.status.behind.insert(group.to_owned()) {
                    warn!(
                        target: "cfgserver::agent", group, at = %to, version, known,
                        "ignored a reply with an outdated version"
                    );
                }
            }
            RouteUpdate::Conflicting { known } => {
                if self.status.contradicting.insert(group.to_owned()) {
                    error!(
                        target: "cfgserver::agent", group, at = %to, version, %known,
                        "ignored a reply with a different address for the same version"
                    );
                }
            }
        }
    }

    /// Records the node's reply for a pool. Returns the groups whose primary in the topology
    /// differs from the known one.
    pub(super) fn pool_replied(&mut self, pool: &str, reply: Result<PoolReply, String>) -> Vec<String> {
        let fault = match reply {
            Ok(PoolReply::New(document)) => {
                self.status.pool_faults.remove(pool);
                let version = document.version;
                let routes = &self.saved.table.routes;
                let moved = document.servers.iter().filter(|server| {
                    let known = routes.get(server.group.as_str()).map(|route| route.primary);
                    known.is_none_or(|known| !is_at(server, known))
                });
                let moved: Vec<String> = moved.map(|server| server.group.to_string()).collect();
                if self.saved.table.update_pool(*document) {
                    info!(target: "cfgserver::agent", pool, version, "new topology");
                }
                return moved;
            }
            Ok(PoolReply::Unchanged) => None,
            Ok(PoolReply::Missing) => {
                // A proxy that tracks the removed pool keeps its last topology.
                if self.saved.table.pools.remove(pool).is_some() {
                    warn!(target: "cfgserver::agent", pool, "the pool no longer exists in the cluster");
                }
                None
            }
            Ok(PoolReply::Refused(fault)) | Err(fault) => Some(fault),
        };
        match fault {
            None => _ = self.status.pool_faults.remove(pool),
            Some(fault) if self.status.pool_faults.get(pool) == Some(&fault) => {}
            Some(fault) => {
                warn!(target: "cfgserver::agent", pool, fault, "cannot get the topology of the pool from the node");
                self.status.pool_faults.insert(pool.to_owned(), fault);
            }
        }
        Vec::new()
    }

    /// Records that the cluster does not have this group. The last known address is kept so that
    /// the proxy can continue to use it.
    pub(super) fn group_missing(&mut self, group: &str) {
        if self.status.missing.insert(group.to_owned()) {
            let known = self.saved.table.routes.get(group);
            let known = known.map(|route| route.primary.to_string());
            warn!(target: "cfgserver::agent", group, known, "the group does not exist in the cluster");
        }
    }

    /// Drops the topologies, members and errors of pools and groups that are no longer needed.
    pub(super) fn retain(&mut self, needed: &NeededGroups) {
        let (groups, pools) = (&needed.groups, &needed.pools);
        self.saved.table.pools.retain(|pool, _| pools.contains(pool));
        self.status.pool_faults.retain(|pool, _| pools.contains(pool));
        self.saved.table.members.retain(|group, _| needed.members.contains(group));
        let instances = needed.instances();
        self.saved.table.owners.retain(|address, _| instances.contains(address));
        self.status.missing.retain(|group| groups.contains(group));
        self.status.behind.retain(|group| groups.contains(group));
        self.status.contradicting.retain(|group| groups.contains(group));
    }

    /// Returns the groups to look up again soon because their last reply was ignored as stale or
    /// conflicting.
    pub(super) fn ignored(&self) -> Vec<String> {
        let status = &self.status;
        status.behind.iter().chain(&status.contradicting).cloned().collect()
    }

    /// Publishes the routing table, and has the state saved. A full disk must not keep the proxy on the old primary after a failover, so
    /// a failed save is only retried.
    pub(super) fn commit(&mut self) {
        self.status.save_fault = self.board.save_fault.borrow().clone();
        if std::mem::take(&mut self.unsaved) || self.status.save_fault.is_some() {
            self.board.unsaved.send_replace(Some(self.saved.clone()));
        }
        // Publish the status first, so that it never shows a new address without the time of the change.
        self.publish_status();
        let table = &self.saved.table;
        self.board.table.send_if_modified(|published| {
            let differs = **published != *table;
            if differs {
                *published = Arc::new(table.clone());
            }
            differs
        });
    }

    /// Records that every needed group has been looked up on this node.
    pub(super) fn complete(&mut self) {
        self.status.complete = true;
        self.publish_status();
    }

    fn publish_status(&self) {
        publish(&self.board.tracking, &self.status);
    }
}
