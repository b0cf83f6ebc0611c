//! Migration from Redis Sentinel: compares Sentinel's configuration with the cluster's state, and
//! plans the changes.
//!
//! ```text
//! sentinel.conf               conf          --> Source       \
//! replies of a live Sentinel  live          --> Source        > plan --> Plan --> text for people, requests for a node
//! replies of a node           cluster_state --> ClusterState /
//! ```
//!
//! `lines` sorts the lines of the source, and `settle` adds those that clients or operators would notice to the plan.
//!
//! Planning is deterministic and idempotent: after a plan has been applied, the next plan is empty.
//! Only `run`, `admission`, `line_requests`, `sentinel_files`, `tls_only` and `watching` open files and connections.

mod admission;
mod cluster_state;
mod conf;
mod directive;
mod group;
mod line_requests;
mod lines;
mod live;
mod options;
mod plan;
mod run;
mod sentinel_files;
mod settle;
mod show;
mod source;
#[cfg(test)]
mod tests;
mod tls_only;
mod users;
mod watching;

pub use cfgserver_client::replies::ReplyError;
pub(super) use cluster_state::has_initial_defaults;
pub use cluster_state::{ClusterState, ExistingGroup, export, export_users};
pub use conf::{IncludeLoader, IncludedFile, SentinelConf, parse_conf, read_conf};
pub(super) use lines::of_group as noticed_lines_of;
pub use lines::waivable_lines;
pub use live::read_masters;
pub use options::{ImportJob, ImportOptions, ImportOrigin, RemoteServer, SecretPolicy, UserImportPolicy};
pub use plan::{GroupPlan, ImportChange, ImportPlan, NewGroup, SettingChange};
pub use run::{print_groups, run};
pub(super) use sentinel_files::{CONF_BYTES_MAX, read as read_sentinel_conf};
pub use settle::{LinesPlan, UnsettledLine};
pub use source::{
    ConfError, ConfLocation, ImportNote, ImportSource, ImportValue, RefusedGroup, SentinelEndpoint, SentinelGroup,
};
pub use users::{SourceUsers, UserChange, UserPlan, leave_open, read_users};
