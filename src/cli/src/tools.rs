//! The subcommands that operators run against a cluster.

pub mod backup;
pub mod changes;
pub mod fake_fleet;
pub mod fleet_file;
pub mod history;
pub mod import;
pub mod lost;
pub mod redis_config;
pub mod split;
pub mod status;
