//! Conversations: the leader's multi-step exchanges with Redis instances, and the operator requests
//! that start them.
//!
//! ```text
//! request or engine action -> conversation: queries, checks, a command for the log
//!                                           changes -> Fence -> InstanceConnection
//! ```
//!
//! A conversation is an async function over [`LeaderContext`] and uses no sockets, tasks or clocks
//! directly, so the node and the simulators run the same code. Every change to an instance goes
//! through a [`Fence`], which applies the same checks each time.
//!
//! `crate::leadership` decides which order is sent when. The decisions that follow from the replies
//! are also made outside this module.

mod access;
mod admission;
mod balance;
mod checked_change;
mod config_files;
mod context;
mod credentials;
mod drain;
mod fence;
mod fleet;
mod former_clients;
mod former_primary;
mod host_names;
mod instance_changes;
mod instance_notes;
mod joined;
mod keepers;
mod key_scan;
mod links;
mod lost_writes;
mod managers;
mod merges;
mod order_authority;
mod orders;
mod redis_clusters;
mod regions;
mod restored_settings;
mod rollout;
mod rollout_change;
mod settings;
mod settings_survey;
mod setup_check;
mod split_cleanup;
mod start_fence;
mod visits;

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

pub use admission::admit_groups;
use cfgserver_model::{Author, RequestedBy};
use cfgserver_protocol::{PlannedRequest, WriteError, WriteReply};
pub use config_files::record_supervised;
pub use context::{FormerClients, InFlightGuard, LeaderContext, LeaderObservations};
pub use credentials::{handle_password_request, keep_credentials};
pub use drain::resolve_nodes;
pub use fence::Fence;
pub use fleet::apply_fleet;
pub use former_clients::poll_former_clients;
pub use former_primary::fail_over_to_former_primary;
use futures_util::StreamExt as _;
use futures_util::future::{Either, select};
use futures_util::stream::{self, BufferUnordered, Collect, Iter};
pub use host_names::{locate_host, monitor};
pub use instance_notes::{RunReports, keep_instance_notes, receive_run_report};
pub use keepers::watch_keepers;
pub use links::{InstanceConnection, LostWritesQuery, MayWrite, OrderConnection, OrderLinks, QueryConnection, Request};
pub use managers::check_no_foreign_sentinels;
pub use merges::run_merges;
pub use order_authority::{OtherClusterSearch, may_send_orders, poll_other_clusters, yield_to_later_generation};
pub use orders::{JobDone, open_for_orders, run_job};
pub use redis_clusters::{ClusterWatch, check_monitor};
pub use rollout::roll_out;
pub use settings_survey::{report_settings, survey_settings};
pub use setup_check::check_setup;
pub use split_cleanup::{ScanConnection, clean_up_batch};
pub use visits::visit;

/// Maximum number of instances that are queried concurrently.
const MAX_CONCURRENT_QUERIES: usize = 128;
/// Timeout for an instance's replies to a query.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// Dispatches an operator's planned-work request (drain, balance, region switch, ...) to its
/// conversation.
pub async fn handle_planned_request(
    context: &dyn LeaderContext,
    request: &PlannedRequest,
    by: RequestedBy,
) -> Result<WriteReply, WriteError> {
    let by = with_reason(by, request.reason());
    match request {
        PlannedRequest::Drain(request) => drain::drain(context, request, by).await,
        PlannedRequest::Balance(request) => balance::balance(context, request, by).await,
        PlannedRequest::RegionSwitch(request) => regions::switch(context, request, by).await,
        PlannedRequest::RegionTakeover(request) => regions::take_over(context, request, by).await,
        PlannedRequest::Members(request) => instance_changes::change(context, request, by).await,
        PlannedRequest::CheckMembers(request) => instance_changes::dry_run(context, request).await,
        PlannedRequest::RedisCluster(request) => redis_clusters::request(context, request, by).await,
        PlannedRequest::Joined(request) => joined::handle_request(context, request, by).await,
        PlannedRequest::Missing(_) | PlannedRequest::Status => Ok(WriteReply::Accepted),
    }
}

/// Adds the request's own `reason` to its author, unless `CFG BY` has already supplied one.
fn with_reason(by: RequestedBy, reason: &str) -> RequestedBy {
    let by = by?;
    if reason.is_empty() || !by.reason.is_empty() {
        return Some(by);
    }
    let reason = reason.into();
    Some(Arc::new(Author { reason, ..Author::clone(&by) }))
}

/// Future that runs queries with bounded concurrency and collects their results.
type ConcurrentQueries<F, C> = Collect<BufferUnordered<Iter<std::vec::IntoIter<F>>>, C>;

/// Runs the queries concurrently, up to the default limit at a time, and collects the results in
/// order of completion.
fn all<F: Future, C: Default + Extend<F::Output>>(questions: impl IntoIterator<Item = F>) -> ConcurrentQueries<F, C> {
    at_once(MAX_CONCURRENT_QUERIES, questions)
}

/// Runs up to `number` queries at a time, and collects the results in order of completion.
fn at_once<F: Future, C: Default + Extend<F::Output>>(
    number: usize,
    questions: impl IntoIterator<Item = F>,
) -> ConcurrentQueries<F, C> {
    let questions: Vec<F> = questions.into_iter().collect();
    stream::iter(questions).buffer_unordered(number).collect()
}

/// Runs `work` with a timeout. Returns `None` if it times out.
async fn within<T>(context: &dyn LeaderContext, limit: Duration, work: impl Future<Output = T>) -> Option<T> {
    match select(Box::pin(work), context.sleep(limit)).await {
        Either::Left((done, _)) => Some(done),
        Either::Right(_) => None,
    }
}
