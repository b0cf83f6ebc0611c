//! Fleet file subcommands: `plan`, `apply`, `export --format toml`, `export --update`, and `import
//! --format toml` from proxy files.
//!
//! ```text
//! fleet.toml      --read-->  Fleet --run--> a node --> Plan --show--> text
//! CFG FLEET       ---------> Fleet --write--> fleet.toml
//! fleet.toml, CFG FLEET --update--> fleet.toml
//! nutcracker.yml  --proxies--> Fleet --write--> fleet.toml
//! ```
//!
//! Planning is in `cfgserver_maintenance::fleet`. The node computes the plan and queries the instances.

mod follow;
mod import_files;
mod import_redis_cluster;
mod options;
mod proxies;
mod read;
mod run;
mod show;
mod table;
mod update;
mod write;

pub use import_files::import_files;
pub use import_redis_cluster::import_redis_cluster;
pub use options::{ApplyOptions, HELP, PlanOptions};
pub use proxies::{ImportContext, ProxyFile, ProxyImport, ServerInfoReply, import};
pub use read::{FleetFileError, ParsedFleet, SourceFile, options, parse};
pub(crate) use run::FleetRequests;
pub use run::{apply, plan, print_fleet};
pub use show::{PlanDetail, show_changes, show_mode_differences, show_plan, show_refusal};
pub use update::{update, update_files};
pub use write::to_toml;
pub use write::toml_number;
