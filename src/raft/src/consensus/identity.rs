//! Which node, cluster and incarnation a data directory is.

use std::io;

use cfgserver_io::random;
use cfgserver_model::{ClusterId, MyId, NodeId, is_default};
use serde::{Deserialize, Serialize};

use super::records::{decode_some, encode, put_durable};
use crate::peers::RoundTrip;
use crate::storage::{Meta, Store};

/// Written when the directory is made, and once more when the node gets its cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    pub node_id: NodeId,
    pub cluster: Option<ClusterId>,
    /// Random id of the directory.
    pub incarnation: String,
    /// What the node answers to `SENTINEL MYID`.
    pub my_id: MyId,
    #[serde(default)]
    pub origin: Option<Origin>,
    /// The round trip for which leaders may rely on this node's promises, in milliseconds; 0 for the usual one.
    #[serde(default, skip_serializing_if = "is_default")]
    pub round_trip_ms: u64,
}

/// How a node came to its cluster. Until it has a log it may only go on in the way it began.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Origin {
    Alone,
    /// It founded one with others.
    Founded,
    Adopted,
}

impl Identity {
    /// The identity of the directory; `None` when it is new.
    pub fn load(store: &dyn Store) -> io::Result<Option<Self>> {
        decode_some(store.get(Meta::Identity)?)
    }

    pub(crate) fn draw(node_id: NodeId, incarnation: Option<String>) -> io::Result<Self> {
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

    /// The round trip for which leaders may rely on this node's promises.
    pub fn round_trip(&self) -> RoundTrip {
        RoundTrip::from_ms(self.round_trip_ms)
    }

    #[must_use]
    pub(crate) fn with_round_trip(self, round_trip: RoundTrip) -> Self {
        let is_usual = round_trip == RoundTrip::default();
        let round_trip_ms = if is_usual { 0 } else { round_trip.ms() };
        Self { round_trip_ms, ..self }
    }

    /// Writes it; durable when this returns.
    pub async fn save(&self, store: &dyn Store) -> io::Result<()> {
        put_durable(store, Meta::Identity, encode(self))?.await
    }
}

pub(crate) fn draw_cluster() -> io::Result<ClusterId> {
    Ok(ClusterId(random::hex::<16>()?.into()))
}
