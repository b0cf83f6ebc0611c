//! The identity stored in a data directory: node id, cluster id and incarnation.

use std::io;

use cfgserver_io::random;
use cfgserver_model::{ClusterId, MyId, NodeId, is_default};
use serde::{Deserialize, Serialize};

use super::records::{decode_some, encode, put_durable};
use crate::peers::RoundTrip;
use crate::storage::{MetaKey, Store};

/// The persistent identity of a node. Written when the data directory is created, and updated when
/// the node gets its cluster or its round-trip setting changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeIdentity {
    pub node_id: NodeId,
    pub cluster: Option<ClusterId>,
    /// Random id of the directory.
    pub incarnation: String,
    /// The node's reply to `SENTINEL MYID`.
    pub my_id: MyId,
    #[serde(default)]
    pub origin: Option<MembershipOrigin>,
    /// The round-trip setting on which leaders may base their lease with this node, in
    /// milliseconds; 0 for the default.
    #[serde(default, skip_serializing_if = "is_default")]
    pub round_trip_ms: u64,
}

/// How a node entered its cluster. Until it has a log, it may only be restarted in the same mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MembershipOrigin {
    /// Bootstrapped a single-node cluster.
    Alone,
    /// Bootstrapped a cluster with peers.
    Founded,
    /// Was added to an existing cluster, or was prepared for that.
    Adopted,
}

impl NodeIdentity {
    /// Loads the identity from the store. Returns `None` for a new data directory.
    pub fn load(store: &dyn Store) -> io::Result<Option<Self>> {
        decode_some(store.get(MetaKey::Identity)?)
    }

    /// Generates a new identity with random ids and no cluster.
    pub(crate) fn generate(node_id: NodeId, incarnation: Option<String>) -> io::Result<Self> {
        let incarnation = incarnation.map_or_else(random::hex::<16>, Ok)?;
        Ok(Self {
            node_id,
            cluster: None,
            incarnation,
            my_id: MyId(random::hex::<20>()?.into()),
            origin: None,
            round_trip_ms: 0,
        })
    }

    /// Returns the round-trip setting on which leaders may base their lease with this node.
    pub fn round_trip(&self) -> RoundTrip {
        RoundTrip::from_ms(self.round_trip_ms)
    }

    #[must_use]
    pub(crate) fn with_round_trip(self, round_trip: RoundTrip) -> Self {
        let is_usual = round_trip == RoundTrip::default();
        let round_trip_ms = if is_usual { 0 } else { round_trip.ms() };
        Self { round_trip_ms, ..self }
    }

    /// Durably stores the identity.
    pub async fn save(&self, store: &dyn Store) -> io::Result<()> {
        put_durable(store, MetaKey::Identity, encode(self))?.await
    }
}

pub(crate) fn generate_cluster_id() -> io::Result<ClusterId> {
    Ok(ClusterId(random::hex::<16>()?.into()))
}
