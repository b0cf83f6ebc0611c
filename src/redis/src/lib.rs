//! A plain Redis client.
//!
//! ```text
//! Link          one connection with pipelined requests
//! Subscription  the messages of channels
//! StreamLink    the replication stream of an instance; BacklogLink reads it from a given offset
//! ```
//!
//! Of a group, this crate knows only how to log in to its instances. It knows nothing of orders or the replicated state.

mod error;
mod line_filter;
mod link;
mod replication;
mod sent_secrets;
mod subscription;

pub use cfgserver_model::replies::LinkError;
pub use link::{InstanceTarget, Link, RedisReply, auth_error, auth_request, request};
pub use replication::{
    BacklogLink, CommandReader, DatabaseClues, DeletedKey, DeletionCause, DeletionLookup, DivergedWrites,
    DivergedWritesError, DivergedWritesSource, ExpiryTracker, FullSyncLink, RdbFraming, ResyncError, StreamCommand,
    StreamError, StreamLink, WriteTally, classify_deletions, is_scratch_key, left_out_write, read_diverged_writes,
    unknown_database_guard,
};
pub use sent_secrets::SentSecrets;
pub use subscription::{PubSubEvent, Subscription};
