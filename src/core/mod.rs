//! Every decision, as pure code: no clock, socket, disk, task or random number. Time and chance come in as arguments, and
//! the same input gives the same result on every node.

#[macro_use]
pub mod macros;

pub mod access;
pub mod api;
pub mod backup;
pub mod commands;
pub mod conversations;
pub mod defects;
pub mod detection;
pub mod failover_planner;
pub mod fleet;
pub mod foreign_sentinels;
pub mod http;
pub mod joined;
pub mod keepers;
pub mod leadership;
pub mod metrics;
pub mod model;
pub mod planned_work;
pub mod pools;
pub mod probing;
pub mod proxies;
pub mod redis_clusters;
pub mod redis_settings;
pub mod release;
pub mod resp;
pub mod ring;
pub mod rollout;
pub mod runtime_settings;
pub mod scripts;
pub mod sentinel;
pub mod settings;
pub mod state;
pub mod status;
pub mod text;
pub mod view;
pub mod writes;
