//! The last step of a merge: the source stops taking writes, and one log entry moves its servers to the target.
//!
//! ```text
//! commit "closing" -> pause writes -> last round -> step down -> nothing has changed since -> save -> commit -> detach
//! ```
//!
//! The pause may run out at any time. A write after that shows as a change once the source has stepped down, and the source then takes
//! its role back.

use std::time::Duration;

use cfgserver_failover::planner::Order;
use cfgserver_maintenance::planned_work::{Visit, VisitOrder};
use cfgserver_model::resp::request;
use cfgserver_model::{Address, DurationMs, Group, InstanceConnectInfo, InstanceInfo, RunId};
use cfgserver_state::{MergeStep, State};
use tracing::{info, warn};

use super::MergeJob;
use super::attempt::{Copier, Pass};
use super::source::Consumers;
use crate::conversations::orders::send_order;
use crate::conversations::visits::VISIT_TIMEOUT;
use crate::conversations::{Fence, InFlightGuard, LeaderContext, OrderConnection, all, visit, within};

/// Time between the closings of two merges. An agent restarts its proxy at most once a second, and clients would wait for that.
const SPACING_MS: DurationMs = 2_000;
/// How long a source may stay closed beyond its pause. It has no failover meanwhile.
const CLOSED_MS: DurationMs = 1_000;
/// Delays after which the clients of the source's former primary are disconnected again. A proxy may have reconnected before it
/// learned the new address.
const DISCONNECTS_MS: [DurationMs; 4] = [30, 70, 200, 700];

pub(super) enum ClosingOutcome {
    Merged,
    /// The source takes writes again, for this reason, and the rounds can go on.
    Reopened(String),
}

enum HandOver {
    /// The source has stepped down, and the target has all its writes.
    Done {
        pause_ms: DurationMs,
    },
    TooSlow(String),
}

/// Whether a source may be closed now. If so, the others wait.
pub(super) fn take_turn(context: &dyn LeaderContext) -> bool {
    let now = context.now();
    let mut merges = context.merges();
    let is_free = now >= merges.closes_from;
    if is_free {
        merges.closes_from = now.plus(SPACING_MS);
    }
    is_free
}

pub(super) async fn close(copier: &mut Copier<'_>, max_pause_ms: DurationMs) -> Result<ClosingOutcome, String> {
    let job = copier.job;
    let context = job.context;
    // A leadership transfer would leave the source closed until the next leader has noticed.
    let under_way = InFlightGuard::new(context);
    let closed_at = job.commit(MergeStep::Close).await?;
    let limit = Duration::from_millis(2 * max_pause_ms + CLOSED_MS);
    let handed_over = within(context, limit, hand_over(copier, max_pause_ms)).await;
    let pause_ms =
        match handed_over.unwrap_or_else(|| Err("an instance did not answer during the last round".to_owned())) {
            Ok(HandOver::Done { pause_ms }) => pause_ms,
            Ok(HandOver::TooSlow(why)) => return reopen(job).await.map(|()| ClosingOutcome::Reopened(why)),
            Err(why) => return reopen(job).await.and(Err(why)),
        };
    context.merges().of(job.name()).complete(&job.groups);
    // After an error the outcome may be unknown, so the next attempt finds out whether the source is still closed.
    job.commit(MergeStep::Complete { writer: copier.target.writer.clone(), closed_at }).await?;
    info!(target: "cfgserver::control", group = %job.name(), into = %job.groups.target.name, pause_ms, "merge completed");
    detach(job).await;
    drop(under_way);
    release_former_primary(job).await;
    Ok(ClosingOutcome::Merged)
}

/// Stops the source's writes once the target has them all.
async fn hand_over(copier: &mut Copier<'_>, max_pause_ms: DurationMs) -> Result<HandOver, String> {
    let job = copier.job;
    let context = job.context;
    let mut connection = open(job, job.groups.source.primary).await?;
    // Copy what has changed during the commit, so that the clients do not wait for that.
    let round = copier.round(Pass::Closing(context.now().plus(max_pause_ms))).await?;
    if round.took_ms > max_pause_ms || round.lagging_replica.is_some() {
        return Ok(HandOver::TooSlow(round.obstacle(job.name(), max_pause_ms)));
    }
    let paused_at = context.now();
    order_source(job, connection.as_mut(), &Order::Pause { ms: max_pause_ms }).await?;
    let round = copier.round(Pass::Closing(paused_at.plus(max_pause_ms))).await?;
    if context.now().since(paused_at) > max_pause_ms || round.lagging_replica.is_some() {
        return Ok(HandOver::TooSlow(round.obstacle(job.name(), max_pause_ms)));
    }
    let info = order_source(job, connection.as_mut(), &Order::StepDown { to: job.groups.target.primary }).await?;
    if !info.is_some_and(|info| info.has_stepped_down()) {
        return Err(format!("{} has not stepped down", job.groups.source.primary));
    }
    let consumers =
        if context.now().since(paused_at) < max_pause_ms { Consumers::Paused } else { Consumers::MayHaveRun };
    copier.source.find_changes(consumers).await?;
    if copier.source.changed_count() > 0 {
        return Ok(HandOver::TooSlow(format!("the pause of {} ran out before its last step", job.name())));
    }
    save_role(job, connection.as_mut()).await?;
    Ok(HandOver::Done { pause_ms: context.now().since(paused_at) })
}

async fn open(job: &MergeJob<'_>, address: Address) -> Result<Box<dyn OrderConnection>, String> {
    let login = InstanceConnectInfo::new(address, &job.groups.source.config);
    job.context.links().open(login, job.term, VISIT_TIMEOUT).await.map_err(|error| format!("{address}: {error}"))
}

fn source_process<'a>(job: &'a MergeJob<'_>) -> Result<&'a RunId, String> {
    let process = job.groups.source.primary_member().and_then(|member| member.run_id.as_ref());
    process.ok_or_else(|| format!("{} has no known primary", job.name()))
}

/// Returns the precondition of everything that is sent to a source's primary: the source is still closed.
fn is_closed(source: &Group) -> impl Fn(&State, &InstanceInfo) -> bool + Sync {
    |state, _| state.group(source.id).is_some_and(|group| group.is_closing && group.primary == source.primary)
}

fn source_fence<'a>(
    job: &'a MergeJob<'_>,
    is_desired: &'a (dyn Fn(&State, &InstanceInfo) -> bool + Sync),
) -> Result<Fence<'a>, String> {
    Ok(Fence { context: job.context, process: source_process(job)?, is_desired, timeout: Fence::ORDER_TIMEOUT })
}

async fn order_source(
    job: &MergeJob<'_>,
    connection: &mut dyn OrderConnection,
    order: &Order,
) -> Result<Option<InstanceInfo>, String> {
    let source = &job.groups.source;
    let is_closed = is_closed(source);
    let sent = send_order(source_fence(job, &is_closed)?, job.term, (source, source.primary), connection, order).await;
    sent.map_err(|error| format!("{}: {error}", source.primary))
}

/// Saves the present role of a source's primary. After a crash, one that has stepped down would otherwise take the writes of proxies
/// that lag. A file that cannot be written is no error, as with every other role.
async fn save_role(job: &MergeJob<'_>, connection: &mut dyn OrderConnection) -> Result<(), String> {
    let source = &job.groups.source;
    // With a minimum of replicas, the file has a start fence already.
    if source.manages_minimum() || !source.config.rewrites_config {
        return Ok(());
    }
    let is_closed = is_closed(source);
    let sent = source_fence(job, &is_closed)?.send(connection, &[request(["CONFIG", "REWRITE"])]).await;
    sent.map(drop).map_err(|error| format!("{}: {error}", source.primary))
}

/// Reopens a source that another attempt has closed. The entry that completes the merge may still be on its way to the log, and must
/// be ruled out before the source takes another write.
pub(super) async fn reopen_after_doubt(job: &MergeJob<'_>) -> Result<(), String> {
    job.commit(MergeStep::Abandon).await?;
    reopen(job).await
}

/// Lets the source take writes again. If its primary does not answer, a failover is the way to that.
async fn reopen(job: &MergeJob<'_>) -> Result<(), String> {
    let resume = async {
        // A new connection closes the earlier ones, on which an order to step down may still be waiting.
        let mut connection = open(job, job.groups.source.primary).await?;
        let order = if connection.last_info().has_stepped_down() { Order::TakeBack } else { Order::Unpause };
        order_source(job, connection.as_mut(), &order).await?;
        save_role(job, connection.as_mut()).await
    };
    if let Err(error) = resume.await {
        warn!(target: "cfgserver::control", group = %job.name(), error, "cannot resume the writes of a merge's source");
    }
    job.commit(MergeStep::Reopen).await?;
    job.context.request_info(job.groups.source.id);
    Ok(())
}

/// Detaches the source's instances at once, because clients are waiting on them. Planned work repeats what fails here.
async fn detach(job: &MergeJob<'_>) {
    let visits = job.groups.source.members.iter().filter_map(|(address, member)| {
        let order = VisitOrder::Detach { run_id: member.run_id.clone()? };
        let detachment = Visit { group: job.groups.target.id, address: *address, order };
        Some(async move { _ = visit(job.context, job.term, &detachment).await })
    });
    all::<_, ()>(visits).await;
}

/// Disconnects the clients that have come back, and lifts the minimum of replicas, which would hinder the instance in its next use.
async fn release_former_primary(job: &MergeJob<'_>) {
    let source = &job.groups.source;
    let is_detached = |_: &State, info: &InstanceInfo| info.is_detached();
    let Ok(fence) = source_fence(job, &is_detached) else { return };
    let mut orders = DISCONNECTS_MS.map(|delay_ms| (delay_ms, Order::CloseClients)).to_vec();
    if source.manages_minimum() {
        orders.push((0, Order::Require { replicas: 0 }));
    }
    for (delay_ms, order) in orders {
        job.context.sleep(Duration::from_millis(delay_ms)).await;
        if let Ok(mut connection) = open(job, source.primary).await {
            _ = send_order(fence, job.term, (&job.groups.target, source.primary), connection.as_mut(), &order).await;
        }
    }
}
