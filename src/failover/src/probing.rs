//! How one node watches Redis instances: when it connects and sends requests, and what the answers mean to it.
//!
//! ```text
//! State, leader            -> Roster        -> which instances are watched, and how closely
//! answers, context, time   -> InstanceProbe -> connections, requests, a sighting, events
//! sightings, leader's acks -> VoteReporter  -> reports to the leader
//! time                     -> NodeHealth    -> stalls, +tilt and -tilt
//! ```
//!
//! Pure: what happened and `now` go in, actions come out. The tasks of `node::probe` and the fast simulator carry the
//! actions out. What does not live here: the rules of a verdict (they are in `detection`), and what follows from one.

mod connection;
mod group_context;
mod instance;
mod node_health;
mod roster;
mod schedule;
mod sighting_builder;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod testing;
mod vote_reporter;

use cfgserver_model::Age;
pub use connection::{Failure, FailureKind, Request, Slot};
pub use group_context::{GroupContext, Suspicion};
pub use instance::{Action, Finding, Happening, InstanceProbe, Turn};
pub use node_health::{NodeHealth, TICK_MS};
pub use roster::{Roster, RosterChange};
pub use schedule::Phase;
pub use sighting_builder::Change;
pub use vote_reporter::{REPORT_LIMIT_MS, VoteReporter};

use super::detection::Probing;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProbeSettings {
    /// Fastest period of PING.
    pub floor_ms: Age,
    /// Period of INFO while nothing is going on.
    pub info_every_ms: Age,
    /// A pause of this node longer than this is a stall.
    pub stall_ms: Age,
    /// How many nodes watch a primary closely.
    pub probing: Probing,
}

impl Default for ProbeSettings {
    fn default() -> Self {
        Self {
            floor_ms: 50,
            info_every_ms: 10_000,
            stall_ms: 500,
            probing: Probing::All,
        }
    }
}
