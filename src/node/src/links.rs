//! The leader's connections to Redis instances, and the orders that are sent over them.
//!
//! ```text
//! OrderLink         for orders: checks the process and the lease before each
//! SettingsLink      for settings
//! QueryLink         for questions that change nothing
//! ConnectionLender  lends a probe connection to an order if the instance accepts no new clients
//! ```
//!
//! The planner decides which order to send, and what a reply means for a group.

mod connecting_replicas;
mod connection_lender;
mod handshake;
mod order;
mod order_link;
mod order_pipeline;
mod order_requests;
mod permissions;
mod query_link;
mod sentinels;
mod settings_link;
mod stale_connections;
mod transport;

pub use connection_lender::{ConnectionLender, LinkGuard, exclusive_link};
pub use order::LeaderConnectionName;
pub use order_link::{OrderLink, find_other_clusters};
use order_pipeline::{OrderPipeline, OrderPipelineOutcome};
use order_requests::OrderRequests;
pub use permissions::check_access;
pub use query_link::QueryLink;
pub use sentinels::{find_sentinels, is_sentinel};
pub use settings_link::SettingsLink;
pub use stale_connections::stale_leader_connections;
pub use transport::{DataTarget, Pipeline, Transport, call, with_timeout};
