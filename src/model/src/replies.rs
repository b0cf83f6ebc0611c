//! What Redis instances reply, parsed: `INFO`, `CONFIG GET`, `CLIENT LIST` and the `CLUSTER` commands, their errors, and the reasons
//! for no reply.

mod cluster;
mod config;
mod info;
mod link_error;
mod query_error;
mod refusal;
mod slots;
mod watchers;

pub use cluster::{
    CLUSTER_SETTING_PATTERNS, ClusterNodesError, connection_ages, parse_cluster_info, parse_cluster_nodes,
    parse_cluster_settings,
};
pub use config::setting_value;
pub use info::{
    INFO_BYTES_MAX, InfoError, REPLICA_LINES_MAX, backlog_start_offset, count_config_rewrites, count_data_requests,
    error_count, info_number, keys_per_database, parse_info, successful_calls,
};
pub use link_error::{LinkError, OrderError};
pub use query_error::{QueryError, QueryErrorKind};
pub use refusal::{
    ConnectionRefusal, is_access_error, is_maxclients_error, is_not_ready_error, is_oom_error, is_permission_error,
    is_temporary_error, with_rename_hint,
};
pub use slots::{missing_libraries, parse_keys, parse_libraries, parse_migrations, parse_slot_stats, reply_as_u64};
pub use watchers::{SentinelSubscriber, sentinel_subscribers};
