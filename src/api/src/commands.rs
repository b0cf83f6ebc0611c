//! Client command handling as pure functions, `(Session, View, args) -> Effect`, with one file per
//! command family.
//!
//! ```text
//! args -> TABLE (name, arity) -> family -> Effect
//! ```
//!
//! A command reads a [`View`](crate::view::View) of the node and mutates only its [`Session`]. All
//! other side effects are described by its [`Effect`], which the server executes. Sockets,
//! subscriber queues and Raft are outside this crate.

mod access;
mod acl;
mod author;
mod awaited;
mod backup;
mod balance;
mod cfg;
mod changes;
mod client;
mod command;
mod command_docs;
mod config;
mod connection;
mod debug;
mod dispatch;
mod effect;
mod explain;
mod fleet;
mod groups;
mod history;
mod info;
mod inherited;
mod joined;
mod keeper;
mod last_lookup;
mod legacy_proxy;
mod local;
mod lost;
mod maintenance;
mod metrics;
mod migration;
mod near_replicas;
mod node;
mod password;
mod pools;
mod proxies;
mod publish;
mod pubsub;
mod reads;
mod redis_cluster;
mod redis_settings;
mod region;
mod replica;
mod sent_addresses;
mod sentinel_read;
mod sentinel_write;
mod session;
mod settings;
mod spec;
mod start;
mod status;
mod table;
mod topology;

pub use awaited::{WaitCondition, wait_condition};
pub use dispatch::dispatch;
pub use effect::{
    DeferredReply, Document, Effect, LocalAction, PauseScope, RANDOM_BYTES, Render, RenderDocument, RenderRandom,
};
pub use metrics::prepare_metrics;
pub use session::Session;
pub use settings::check_setting;
pub use spec::{ChangeScope, ChannelArguments, Spec, is_replicated};
pub use status::sample_load;
pub use table::table;
