//! The keeper's upstream side: replicates a group's stream from one of its instances.
//!
//! A primary treats an attached keeper as a replica. The keeper therefore monitors the primary, and
//! disconnects or intervenes where that would do harm.

use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use cfgserver_io::clock::Clock;
use cfgserver_io::tls::Tls;
use cfgserver_model::Role;
use cfgserver_model::replies::{backlog_start_offset, parse_info};
use cfgserver_model::resp::Reply;
use cfgserver_redis::{InstanceTarget, Link, LinkError, ResyncError, StreamLink, request};
use cfgserver_state::keepers::{Backlog, PsyncRequest, SourcePrimaryInfo, counts_keepers};
use futures_util::future::join_all;
use tracing::{info, warn};

use super::Keeper;
use super::history::HistoryBuffer;
use super::hosted_group::{HostedGroup, UpstreamStatus};

/// Timeout for connecting and for each reply.
const REPLY_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval between acknowledgements. Instances drop a replica that is quiet for `repl-timeout`: 60
/// s by default, and rarely set below 10 s. With thousands of idle groups, acknowledging is most of
/// a keeper's work.
const ACK_INTERVAL: Duration = Duration::from_secs(3);
/// An instance that has sent nothing for this long is probed. Instances send PING every 10 s unless
/// `repl-ping-replica-period` is longer.
const IDLE_PROBE_AFTER: Duration = Duration::from_secs(12);
/// How long sent data may stay undelivered, which detects a host that is gone.
const TCP_UNACKED_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum time that reading the stream pauses for a slow disk.
const DISK_WAIT_TIMEOUT: Duration = Duration::from_secs(3);
const DISK_POLL_INTERVAL: Duration = Duration::from_millis(10);
const DOWN_POLL_INTERVAL: Duration = Duration::from_millis(20);
const LOADING_POLL_INTERVAL: Duration = Duration::from_millis(2);
const RETRY: Duration = Duration::from_millis(200);
const RETRY_MAX: Duration = Duration::from_secs(5);
/// Failed rounds over all instances before a new history may be started. One of them may not
/// replicate from the new primary yet.
const ROUNDS_BEFORE_NEW_HISTORY: u32 = 10;
/// The same for a joined group's recorded primary that has begun another history: its relay is waiting.
const ROUNDS_BEFORE_RECORDED_HISTORY: u32 = 3;

/// The encoded `REPLCONF GETACK *`, after which the primary sends nothing until it has
/// acknowledgements.
const GETACK: &[u8] = b"*3\r\n$8\r\nREPLCONF\r\n$6\r\nGETACK\r\n$1\r\n*\r\n";
const PING: &[u8] = b"*1\r\n$4\r\nping\r\n";
/// Maximum number of PINGs that fit into the default `shutdown-timeout`.
const SHUTDOWN_PINGS_MAX: usize = 10;

/// Why the keeper cannot replicate from an instance.
#[derive(Debug, thiserror::Error)]
pub(super) enum UpstreamError {
    /// The instance is a primary with `min-replicas-to-write`, and would count the keeper as a
    /// replica.
    #[error("{}", COUNTS_KEEPER_MESSAGE)]
    CountsKeeper,
    #[error("{}", Backlog::MISSING)]
    NoBacklog,
    #[error("{0}")]
    Fault(String),
    #[error(transparent)]
    Link(#[from] LinkError),
}

impl From<&str> for UpstreamError {
    fn from(fault: &str) -> Self {
        Self::Fault(fault.to_owned())
    }
}

/// Replicates the group from the first usable instance, reconnecting as needed, until the task is
/// dropped.
pub(super) async fn replicate(kept: Arc<HostedGroup>, tls: Tls, followed: PolledPrimaries, clock: Clock) {
    let mut wanted = kept.desired.subscribe();
    let mut failures = 0_u32;
    loop {
        let group = wanted.borrow_and_update().clone();
        let mut faults: Vec<String> = Vec::new();
        for address in &group.sources {
            let target = InstanceTarget::new(*address, &group.login).with_tls(&tls);
            let receiving = receive(&kept, &target, failures, &followed, clock);
            let Err(why) = tokio::select! {
                why = receiving => why,
                // Reconnect when the group's sources or credentials change.
                _ = wanted.wait_for(|now| now.sources != group.sources || now.login != group.login) => break,
            };
            if matches!(why, UpstreamError::NoBacklog) && (group.is_joined || group.checked_until.is_some()) {
                begin_backlog(&target).await;
            }
            let before = kept.source();
            let had_connected = before.connected.is_some();
            if had_connected {
                info!(target: "cfgserver::keeper", group = %kept.name, instance = %address, %why, "stream ended");
                failures = 0;
            }
            faults.push(format!("{address}: {why}"));
            let counts_keeper = matches!(why, UpstreamError::CountsKeeper);
            if counts_keeper && !before.counts_as_replica {
                kept.update_history(HistoryBuffer::invalidate_readers);
            }
            kept.set_source(UpstreamStatus {
                connected: None,
                idle_since: before.idle_since.or_else(|| Some(clock.now())),
                fault: Some(faults.join("; ")),
                counts_as_replica: counts_keeper || before.counts_as_replica,
                is_left_out: counts_keeper && group.sources.len() == 1,
            });
            if had_connected {
                break;
            }
        }
        if kept.is_receiving() {
            // A new assignment has ended a working stream. The status stays until the next attempt,
            // because the nodes would move the replicas away from a keeper that receives nothing.
            failures = 0;
            if group.sources.is_empty() {
                kept.set_source(UpstreamStatus { idle_since: Some(clock.now()), ..UpstreamStatus::default() });
            }
        }
        if failures == ROUNDS_BEFORE_NEW_HISTORY {
            let fault = if faults.is_empty() { "no instance is known".to_owned() } else { faults.join("; ") };
            warn!(target: "cfgserver::keeper", group = %kept.name, fault, "no instance is sending its replication stream");
        }
        failures = failures.saturating_add(1);
        let pause = RETRY * failures.min(25);
        // A promoted or restarted primary may have no backlog, and its writes are in no stream until this keeper makes it create one.
        let watching = async {
            if group.is_joined {
                let targets =
                    group.sources.iter().map(|address| InstanceTarget::new(*address, &group.login).with_tls(&tls));
                join_all(targets.map(|target| Box::pin(begin_backlog_after_start(target, &followed)))).await;
            }
            pending::<()>().await
        };
        tokio::select! {
            () = tokio::time::sleep(pause.min(RETRY_MAX)) => {}
            _ = wanted.wait_for(|now| now.process != group.process) => {}
            () = watching => {}
        }
    }
}

/// Waits while an instance is down or loading, and then gives it a backlog before most clients have reconnected.
async fn begin_backlog_after_start(target: InstanceTarget, followed: &PolledPrimaries) {
    let _counted = Arc::downgrade(&followed.0);
    let mut link = None;
    loop {
        let pause = match call(&mut link, &target, ["PING", "keeper"]).await {
            Err(LinkError::Refused | LinkError::Closed) => DOWN_POLL_INTERVAL,
            Ok(Reply::Error(error)) if error.starts_with("LOADING") => LOADING_POLL_INTERVAL,
            Ok(_) => break,
            Err(_) => return,
        };
        tokio::time::sleep(pause.max(followed.spacing())).await;
    }
    if matches!(query_backlog(&target).await, Err(UpstreamError::NoBacklog)) {
        begin_backlog(&target).await;
    }
}

/// Makes a primary create its replication backlog, which it does only once a replica requests a
/// full resync. Groups of joined pools may have no replica.
async fn begin_backlog(target: &InstanceTarget) {
    if let Ok(mut link) = Link::connect(target, REPLY_TIMEOUT).await {
        // Announce `capa eof` to avoid a fork: the primary delays a diskless sync, and this connection closes before it starts.
        _ = link.call(&[request(["REPLCONF", "capa", "eof"])], REPLY_TIMEOUT).await;
        // Do not pipeline PSYNC: Redis rejects it while a reply is pending.
        _ = link.call(&[request(["PSYNC", "?", "-1"])], RETRY).await;
    }
}

/// Receives the stream of one instance until it ends.
async fn receive(
    kept: &Arc<HostedGroup>,
    target: &InstanceTarget,
    failures: u32,
    followed: &PolledPrimaries,
    clock: Clock,
) -> Result<Infallible, UpstreamError> {
    let (mut link, is_primary) = connect(kept, target, failures, clock).await?;
    kept.set_source(UpstreamStatus { connected: Some((target.address, clock.now())), ..UpstreamStatus::default() });
    info!(target: "cfgserver::keeper", group = %kept.name, instance = %target.address, "receiving the replication stream");
    tokio::select! {
        why = pass(kept, &mut link, target, is_primary) => why,
        () = monitor_primary(kept, target, followed), if is_primary => Err(UpstreamError::CountsKeeper),
    }
}

/// Starts a partial resync from an instance and aligns the local history with it. Returns the
/// stream, and whether the instance is a primary.
async fn connect(
    kept: &Arc<HostedGroup>,
    target: &InstanceTarget,
    failures: u32,
    clock: Clock,
) -> Result<(StreamLink, bool), UpstreamError> {
    let name = &kept.name;
    let (link, backlog) = query_backlog(target).await?;
    let has = kept.history().extent().clone();
    let has_left = backlog.has_left(&has, kept.desired.borrow().process.as_ref());
    let may_begin = failures >= ROUNDS_BEFORE_NEW_HISTORY || has_left && failures >= ROUNDS_BEFORE_RECORDED_HISTORY;
    let PsyncRequest { replid: by, from, starts_new_history: begins_anew } = backlog.request(&has, may_begin)?;
    let begun = tokio::time::timeout(REPLY_TIMEOUT, StreamLink::begin(link, &by, from)).await;
    let link = match begun {
        Ok(Ok(link)) => link,
        Ok(Err(ResyncError::WholeCopy)) => return Err("its replication backlog is too short".into()),
        Ok(Err(error)) => return Err(UpstreamError::Fault(error.to_string())),
        Err(_) => return Err("it does not reply to PSYNC".into()),
    };
    if link.replid.as_ref().is_some_and(|id| *id != backlog.id) {
        return Err("it has got another history meanwhile".into());
    }
    if begins_anew && !has.is_empty() {
        warn!(
            target: "cfgserver::keeper", group = %kept.name, instance = %target.address,
            "new replication history: replicas need a full resync"
        );
    }
    if !has.is_empty() && (begins_anew || from < has.next) {
        let (kept, now) = (kept.clone(), clock.wall());
        let leaving = tokio::task::spawn_blocking(move || kept.archive((!begins_anew).then_some(from), now));
        if let Ok(Err(error)) = leaving.await {
            warn!(target: "cfgserver::keeper", group = %name, %error, "cannot archive the writes that the primary is missing");
        }
    }
    kept.update_history(|history| {
        if begins_anew {
            history.begin(&backlog.id, from);
        } else {
            history.truncate(from);
            history.rename(&backlog.id);
        }
    });
    Ok((link, backlog.is_of_primary()))
}

/// Connects to an instance and queries the range of its replication backlog.
pub(super) async fn query_backlog(target: &InstanceTarget) -> Result<(Link, Backlog), UpstreamError> {
    let mut link = Link::connect(target, REPLY_TIMEOUT).await?;
    let requests = [request(["INFO"]), request(["REPLCONF", "capa", "psync2"])];
    let replies = link.call(&requests, REPLY_TIMEOUT).await?;
    // Fail now if REPLCONF is denied: a later refusal would arrive in the middle of the stream.
    if let Some(Reply::Error(error)) = replies.get(1) {
        let why = format!("its user may not follow it (+psync +replconf): {error}");
        return Err(UpstreamError::Fault(why));
    }
    let text = match replies.first() {
        Some(Reply::Bulk(text)) => text,
        Some(Reply::Error(error)) => return Err(UpstreamError::Fault(error.to_string())),
        _ => return Err("its INFO cannot be read".into()),
    };
    let info = parse_info(text).map_err(|error| UpstreamError::Fault(error.to_string()))?;
    if counts_keepers(&info) {
        return Err(UpstreamError::CountsKeeper);
    }
    let text = String::from_utf8_lossy(text);
    let first = backlog_start_offset(&text);
    if first.is_none() && info.role == Role::Primary && info.lineage.is_some() && !info.loading {
        return Err(UpstreamError::NoBacklog);
    }
    let backlog = Backlog::read(&info, first)?;
    let size = text.lines().find_map(|line| line.strip_prefix("repl_backlog_size:")?.trim().parse().ok());
    Ok((link, backlog.with_size(size.unwrap_or(0))))
}

/// Opens a stream from the upstream instance at an offset older than the keeper's history, if its
/// backlog still has it. A freshly started keeper has less than that backlog.
pub(super) async fn stream_before_history(
    keeper: &Keeper,
    kept: &HostedGroup,
    id: &str,
    offset: u64,
) -> Option<StreamLink> {
    if !kept.history().extent().starts_after(id, offset) {
        return None;
    }
    let (source, _) = kept.source().connected?;
    let target = InstanceTarget::new(source, &kept.desired.borrow().login).with_tls(&keeper.config.tls);
    let (link, backlog) = query_backlog(&target).await.ok()?;
    if !backlog.covers(offset) {
        return None;
    }
    let begun = tokio::time::timeout(REPLY_TIMEOUT, StreamLink::begin(link, id, offset)).await;
    begun.ok()?.ok()
}

async fn pass(
    kept: &HostedGroup,
    link: &mut StreamLink,
    target: &InstanceTarget,
    is_primary: bool,
) -> Result<Infallible, UpstreamError> {
    link.set_user_timeout(TCP_UNACKED_TIMEOUT)?;
    let mut tick = tokio::time::interval(ACK_INTERVAL);
    let mut news = kept.acknowledged.changed.subscribe();
    let mut silent = Duration::ZERO;
    loop {
        tokio::select! {
            biased;
            _ = tick.tick() => {
                silent += ACK_INTERVAL;
                if silent > IDLE_PROBE_AFTER {
                    // Probe a silent instance: it may be hung, or have lost the link to its own primary.
                    query_backlog(target).await?;
                    silent = Duration::ZERO;
                }
            }
            _ = news.changed(), if is_primary => {}
            bytes = link.next() => {
                let bytes = bytes?;
                silent = Duration::ZERO;
                let (asked, is_ahead) = kept.update_history(|history| {
                    let has_waited = history.is_nearly_overrun();
                    history.append(bytes);
                    let asked = (is_primary && awaits_acknowledgement(history)).then(|| history.extent().next);
                    (asked, !has_waited && history.is_nearly_overrun())
                });
                if let Some(next) = asked {
                    kept.acknowledged.getack_offset.send_replace(next);
                }
                if is_ahead {
                    wait_for_disk(kept).await;
                }
                if !kept.acknowledged.is_stopping() {
                    continue;
                }
            }
        }
        link.acknowledge(arrived(kept, is_primary)).await?;
    }
}

/// Whether the stream ends with GETACK, possibly followed by PINGs, which a primary keeps sending
/// while it shuts down.
fn awaits_acknowledgement(history: &HistoryBuffer) -> bool {
    let is_followed_by = |pings| history.ends_with(&[GETACK, &PING.repeat(pings)].concat());
    history.ends_with(GETACK) || history.ends_with(PING) && (1..=SHUTDOWN_PINGS_MAX).any(is_followed_by)
}

/// Applies backpressure until the disk catches up; otherwise a burst or a large value would cost
/// the whole history. The instance buffers the unread data meanwhile.
async fn wait_for_disk(kept: &HostedGroup) {
    let saved = async {
        while kept.history().is_nearly_overrun() {
            tokio::time::sleep(DISK_POLL_INTERVAL).await;
        }
    };
    _ = tokio::time::timeout(DISK_WAIT_TIMEOUT, saved).await;
}

/// Returns the offset to acknowledge to the instance, as the first byte not yet received.
fn arrived(kept: &HostedGroup, is_primary: bool) -> u64 {
    let (next, generation) = {
        let history = kept.history();
        (history.extent().next, history.generation)
    };
    if !is_primary || kept.acknowledged.is_stopping() {
        return next;
    }
    // Never acknowledge the last byte: `FAILOVER` picks a replica that has everything, and a keeper cannot take over.
    // `WAIT` still works, because it needs only the bytes before its own GETACK.
    match kept.acknowledged.highest(generation) {
        0 => 0,
        last => (last + 1).min(next - 1),
    }
}

/// Interval for polling a primary, since its settings can change and `FAILOVER` can be issued at
/// any time.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Minimum average spacing between polls across all primaries, which matters with thousands of
/// groups.
const POLL_SPACING: Duration = Duration::from_millis(1);
/// How long the stream must be idle after a GETACK to suggest a shutdown. A stopping primary pauses
/// writes so that only PINGs follow, whereas much may follow a GETACK for `WAIT`.
const QUIET: Duration = Duration::from_millis(30);

/// Counts the primaries being polled, through one weak reference each, to scale the poll interval.
#[derive(Clone, Debug, Default)]
pub(super) struct PolledPrimaries(Arc<()>);

impl PolledPrimaries {
    fn pause(&self) -> Duration {
        POLL_INTERVAL.max(self.spacing())
    }

    /// Returns the shortest interval at which each primary may be polled.
    fn spacing(&self) -> Duration {
        POLL_SPACING.saturating_mul(u32::try_from(Arc::weak_count(&self.0)).unwrap_or(u32::MAX))
    }
}

/// Error message for a primary that would count the keeper towards `min-replicas-to-write`.
pub(super) const COUNTS_KEEPER_MESSAGE: &str = "it has min-replicas-to-write, and would count this keeper as a replica";

/// Polls the upstream primary: detects its shutdown, and aborts a `FAILOVER` that is waiting for
/// the keeper. Returns when the keeper must stop replicating from it because of
/// `min-replicas-to-write`.
pub(super) async fn monitor_primary(kept: &HostedGroup, target: &InstanceTarget, followed: &PolledPrimaries) {
    let _counted = Arc::downgrade(&followed.0);
    let mut stopping = None;
    let (mut link, mut asked) = (None, kept.acknowledged.getack_offset.subscribe());
    let mut may_end_failover = true;
    let look = tokio::time::sleep(followed.pause());
    tokio::pin!(look);
    loop {
        let section = tokio::select! {
            biased;
            () = &mut look => {
                look.set(tokio::time::sleep(followed.pause()));
                "replication"
            }
            _ = asked.changed() => {
                tokio::time::sleep(QUIET).await;
                let end = *asked.borrow_and_update();
                if kept.history().extent().next != end || kept.acknowledged.is_stopping() {
                    continue;
                }
                "server"
            }
        };
        // Ignore a failed poll: the task that reads the stream detects an unresponsive primary.
        let Ok(Reply::Bulk(info)) = call(&mut link, target, ["INFO", section]).await else {
            continue;
        };
        let primary = SourcePrimaryInfo::read(&info);
        if primary.counts_keeper {
            return;
        }
        if primary.is_stopping {
            info!(target: "cfgserver::keeper", group = %kept.name, instance = %target.address, "the primary is shutting down");
            stopping.get_or_insert_with(|| kept.acknowledged.mark_stopping());
        }
        if primary.awaits_keeper && may_end_failover {
            match call(&mut link, target, ["FAILOVER", "ABORT"]).await {
                Ok(Reply::Error(error)) if error.starts_with("ERR") => {} // The FAILOVER has already ended.
                Ok(Reply::Error(error)) => {
                    may_end_failover = false;
                    warn!(target: "cfgserver::keeper", group = %kept.name, %error, "cannot abort a FAILOVER that has no replica");
                }
                _ => {
                    let instance = target.address;
                    info!(target: "cfgserver::keeper", group = %kept.name, %instance, "aborted a FAILOVER: the primary has no replica");
                }
            }
        }
    }
}

/// Sends a request, opening the connection first if necessary.
async fn call(link: &mut Option<Link>, target: &InstanceTarget, words: [&str; 2]) -> Result<Reply, LinkError> {
    let mut open = match link.take() {
        Some(open) => open,
        None => Link::connect(target, REPLY_TIMEOUT).await?,
    };
    let mut replies = open.call(&[request(words)], REPLY_TIMEOUT).await?;
    *link = Some(open);
    replies.pop().ok_or(LinkError::Closed)
}
