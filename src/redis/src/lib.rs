//! The Redis client: connections to instances, and the orders (commands from the leader) that are
//! sent over them.
//!
//! ```text
//! Link              one connection with pipelined requests (probe, import)
//! OrderLink         the leader's connection for orders: checks process and lease before each
//! SettingsLink      the leader's connection for settings
//! BacklogLink       the replication stream of an instance, from a given offset
//! ConnectionLender  lends a probe connection to an order if the instance accepts no new clients
//! ```
//!
//! This crate must not decide which order to send, or what a reply means for a group.

mod connecting_replicas;
mod connection_lender;
mod error;
mod handshake;
mod line_filter;
mod link;
mod order;
mod order_link;
mod order_pipeline;
mod order_requests;
mod permissions;
mod query_link;
mod replication;
mod sent_secrets;
mod sentinels;
mod settings_link;
mod stale_connections;
mod subscription;
mod transport;

pub use cfgserver_failover::planner::Order;
pub use cfgserver_model::replies::LinkError;
pub use connection_lender::{ConnectionLender, LinkGuard, exclusive_link};
pub use link::{InstanceTarget, Link, RedisReply, auth_error, auth_request, request};
pub use order::LeaderConnectionName;
pub use order_link::{OrderLink, find_other_clusters};
use order_pipeline::{OrderPipeline, OrderPipelineOutcome};
use order_requests::OrderRequests;
pub use permissions::check_access;
pub use query_link::QueryLink;
pub use replication::{
    BacklogLink, CommandReader, DeletedKey, DeletionCause, DeletionLookup, DivergedWritesError, DivergedWritesSource,
    ExpiryTracker, FullSyncLink, RdbFraming, ResyncError, StreamCommand, StreamError, StreamLink, WriteTally,
    classify_deletions, last_selected_database, read_diverged_writes,
};
pub use sent_secrets::SentSecrets;
pub use sentinels::{find_sentinels, is_sentinel};
pub use settings_link::SettingsLink;
pub use stale_connections::stale_leader_connections;
pub use subscription::{PubSubEvent, Subscription};
pub use transport::{Pipeline, Transport, call, with_timeout};
