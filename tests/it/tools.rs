//! The subcommands for operators, the manual, and compatibility with earlier releases.

mod apply;
mod first_day;
mod healthy_fleets;
mod history;
mod import;
mod interface;
mod leaks;
mod log_fields;
mod logins;
mod other_servers;
mod released_state;
mod remedies;
mod rollouts;
mod snapshots;
mod sources;
pub(crate) mod status;
mod tables;
mod typed;
