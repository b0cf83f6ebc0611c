//! Failure detection: one node's verdict about an instance, and the leader's tally of all nodes'
//! votes.
//!
//! ```text
//! probe history, INFO text -> FailureDetector, parse_info -> verdict, InstanceInfo   (every node)
//! verdicts -> Voter -> VoteReport                                                    (every node)
//! VoteReport of every node -> VoteTable -> Tally                                     (the leader)
//! ```
//!
//! Pure: methods take `now`, and there are no sockets or timers. Acting on a tally is up to
//! `planner`.

mod cluster_replies;
mod failure_detector;
mod info;
mod own_votes;
mod probe_level;
mod query_error;
mod refusal;
mod slot_replies;
mod stall;
mod vote_table;
mod watchers;
mod write_refusals;

pub use cluster_replies::{
    CLUSTER_SETTING_PATTERNS, ClusterNodesError, connection_ages, parse_cluster_info, parse_cluster_nodes,
    parse_cluster_settings,
};
pub(crate) use failure_detector::REMOTE_MS;
pub use failure_detector::{DetectorRules, DownCause, FailureDetector, InfoChanges, PingReply, ProbeLevel};
pub use info::{
    INFO_BYTES_MAX, InfoError, REPLICA_LINES_MAX, backlog_start_offset, count_data_requests, info_number,
    keys_per_database, parse_info,
};
pub use own_votes::Voter;
pub use probe_level::{ProbeLevels, Probing};
pub use query_error::{QueryError, QueryErrorKind};
pub use refusal::{is_access_error, is_maxclients_error, is_oom_error, with_rename_hint};
pub use slot_replies::{parse_keys, parse_libraries, parse_migrations, parse_slot_stats, reply_as_u64};
pub use stall::{Stall, StallDetector};
pub use vote_table::{Tally, Vote, VoteAck, VoteReport, VoteTable, VoteVerdict};
pub use watchers::{SentinelSubscriber, sentinel_subscribers};
pub use write_refusals::WriteRefusalDetector;
