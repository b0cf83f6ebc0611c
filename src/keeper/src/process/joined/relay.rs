//! Drives a running relay: feeds both replication streams to the pure [`Relay`], and sends its
//! commands to both primaries.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::future::pending;
use std::sync::Mutex;
use std::time::Duration;

use bytes::Bytes;
use cfgserver_io::{lock, watch};
use cfgserver_model::resp::Reply;
use cfgserver_model::{DurationMs, Instant};
use cfgserver_relay::{
    BIG_BYTES, BIG_ELEMENTS, Batch, CopyRequest, ExpiryLookup, FillCheckpoint, KeyDump, KeyExpiry, MEMBER_TYPES,
    MemberValue, Relay, RelayExit, RelayLimits, RelayOrder, RelaySide, RelaySignal,
};
use cfgserver_state::keepers::{RelayPair, SupersededWrites};
use futures_util::FutureExt as _;
use tokio::sync::Notify;
use tracing::info;

use super::super::Keeper;
use super::RelayStopReason;
use super::account::PairStats;
use super::begin::{ClaimedSide, Script, StartedRelay};
use super::keys::KeyScanner;
use super::outdated::save;
use super::primary::arg;
use super::stranded::{self, Stranded};
use super::streams::{KeeperStream, OpenStreamError};

/// The relay reconnects to a primary that has not replied for this long. After a partition, TCP
/// alone would wait for minutes.
const REPLY_TIMEOUT_MS: DurationMs = 3_000;
const BIG_REPLY_TIMEOUT_MS: DurationMs = 120_000;
/// A batch whose time limit exceeds this is larger than a megabyte.
const BIG_BATCH_MS: DurationMs = 2_000;
/// Maximum time without stream data. A healthy stream carries a batch at least every five seconds.
const STREAM_TIMEOUT_MS: DurationMs = 15_000;
/// How long the other direction keeps running while one side rejects writes. A new relay then
/// retries both.
const REFUSED_MS: DurationMs = 5_000;
/// Maximum size of the key dumps in one reply, since the decider serves no clients while it dumps
/// them.
const COPY_BYTES: u64 = 2 << 20;
/// Interval at which the pair's statistics are updated.
const STATS_INTERVAL_MS: DurationMs = 200;
/// Poll interval while a deletion is waiting for its note.
const NOTE_POLL_MS: u64 = 20;

/// The context of one run of a relay.
pub(super) struct RelaySession<'a> {
    pub(super) keeper: &'a Keeper,
    /// The pair's assignment when this run started.
    pub(super) pair: &'a RelayPair,
    /// The pair's current assignment.
    pub(super) desired: watch::Receiver<RelayPair>,
    pub(super) account: &'a Mutex<PairStats>,
    /// The progress of the initial sync, for the next run.
    pub(super) checkpoint: &'a Mutex<Option<FillCheckpoint>>,
    /// The files of stranded writes that are being delivered.
    pub(super) undelivered: Mutex<Vec<SupersededWrites>>,
}

/// No other relay will deliver the stranded writes, so they count as lost.
impl Drop for RelaySession<'_> {
    fn drop(&mut self) {
        let undelivered = std::mem::take(&mut *lock(&self.undelivered));
        undelivered.into_iter().for_each(|saved| lock(self.account).record_outdated(saved));
    }
}

/// The relay state machine, shared between its I/O loop and the key scanner.
pub(super) struct SharedRelay {
    pub(super) relay: Mutex<Relay>,
    pub(super) wakeup: Notify,
    /// Signals that a big key may need a scan of its members.
    pub(super) member_scan: Notify,
}

/// A request that is awaiting its reply.
struct InFlightScriptCall {
    at: Instant,
    limit_ms: DurationMs,
    /// How long the request may block the instance because of a big key.
    blocks_ms: DurationMs,
    purpose: CallPurpose,
}

#[derive(Clone, Copy)]
enum CallPurpose {
    Batch,
    /// The copy request with this number.
    Copy(u64),
    Lookup,
}

/// One side's connections and in-flight requests.
struct SideConnection {
    claimed: ClaimedSide,
    sent: VecDeque<InFlightScriptCall>,
    /// How long the in-flight requests may block the instance. Extends the deadline of batches
    /// queued after them.
    blocked_ms: DurationMs,
    replied_at: Instant,
    received_at: Instant,
    /// Why and when this side rejected a batch. No further batches are sent to it.
    refusal: Option<(String, Instant)>,
}

impl SideConnection {
    fn new(claimed: ClaimedSide, now: Instant) -> Self {
        Self { claimed, sent: VecDeque::new(), blocked_ms: 0, replied_at: now, received_at: now, refusal: None }
    }

    fn send(&mut self, script: Script, arguments: Vec<Bytes>, sent: InFlightScriptCall) {
        let first = [
            Bytes::from_static(b"EVALSHA"),
            self.claimed.scripts[script as usize].clone(),
            Bytes::from_static(b"1"),
            self.claimed.primary.mark_key.clone(),
        ];
        self.claimed.primary.link.queue(&Vec::from_iter(first.into_iter().chain(arguments)));
        self.blocked_ms += sent.blocks_ms;
        self.sent.push_back(sent);
    }

    fn apply(&mut self, batch: Batch, now: Instant) {
        if self.refusal.is_some() {
            return;
        }
        let ((shown_ms, at), limit_ms) = (self.claimed.time, batch.timeout_ms());
        let deadline_ms = limit_ms.map_or(0, |limit_ms| shown_ms + now.since(at) + limit_ms + self.blocked_ms);
        let sent = InFlightScriptCall {
            at: now,
            limit_ms: REPLY_TIMEOUT_MS + limit_ms.unwrap_or(0),
            blocks_ms: limit_ms.filter(|ms| *ms > BIG_BATCH_MS).unwrap_or(0),
            purpose: CallPurpose::Batch,
        };
        self.send(Script::Apply, batch.arguments(deadline_ms), sent);
    }

    fn look_up(&mut self, lookup: ExpiryLookup, now: Instant) {
        let sent =
            InFlightScriptCall { at: now, limit_ms: REPLY_TIMEOUT_MS, blocks_ms: 0, purpose: CallPurpose::Lookup };
        self.send(Script::Lookup, [lookup.prefix].into_iter().chain(lookup.keys).collect(), sent);
    }

    fn ask(&mut self, question: CopyRequest, now: Instant) {
        let CopyRequest { relay, number, keys, includes_big: takes_big, members } = question;
        let (elements, limit_ms) =
            if takes_big { (0, BIG_REPLY_TIMEOUT_MS) } else { (BIG_ELEMENTS, 2 * REPLY_TIMEOUT_MS) };
        let mut arguments = vec![arg(format_args!("{relay:x}")), RelaySignal::Fence { relay, number }.text()];
        let script = if let Some((kind, names)) = members {
            let types = MEMBER_TYPES.iter().filter(|(its, ..)| *its == kind);
            arguments.push(arg(COPY_BYTES));
            arguments.extend(keys.into_iter().chain(types.map(|(_, name, _)| arg(name))).chain(names));
            Script::Members
        } else {
            arguments.extend([elements, BIG_BYTES, COPY_BYTES].map(arg).into_iter().chain(keys));
            Script::Copy
        };
        self.send(
            script,
            arguments,
            InFlightScriptCall {
                at: now,
                limit_ms,
                blocks_ms: if takes_big { limit_ms } else { 0 },
                purpose: CallPurpose::Copy(number),
            },
        );
    }

    /// Handles the reply to the oldest in-flight request. For a request for key copies, returns its
    /// number and the values.
    fn take_reply(&mut self, reply: Reply, now: Instant) -> Result<Option<(u64, Vec<KeyDump>)>, RelayStopReason> {
        let primary = &self.claimed.primary;
        let sent = self.sent.pop_front().ok_or_else(|| primary.unexpected_reply())?;
        (self.replied_at, self.blocked_ms) = (now, self.blocked_ms - sent.blocks_ms);
        match (primary.check_reply(reply), sent.purpose) {
            (Ok(Reply::Array(values)), CallPurpose::Copy(number)) => {
                let values: Option<Vec<KeyDump>> = values.iter().map(value).collect();
                return Ok(Some((number, values.ok_or_else(|| primary.unexpected_reply())?)));
            }
            // Pair the primary's clock with the time of the reply, not of the request:
            // a request that was queued must not shift the deadlines of later batches.
            (Ok(Reply::Integer(shown_ms)), CallPurpose::Batch) => {
                self.claimed.time = (shown_ms.unsigned_abs() + now.since(sent.at).min(500) / 2, now)
            }
            (Ok(Reply::Integer(_)), CallPurpose::Lookup) => {}
            (Ok(_), _) => return Err(primary.unexpected_reply()),
            // Keep the first refusal: the batches after it fail only because they find an unexpected mark.
            (Err(_), CallPurpose::Batch) if self.refusal.is_some() => {}
            (Err(RelayStopReason::Fault(why)), CallPurpose::Batch) => self.refusal = Some((why, now)),
            (Err(halt), _) => return Err(halt),
        }
        Ok(None)
    }

    fn check(&self, now: Instant) -> Result<(), RelayStopReason> {
        if let Some((why, _)) = self.refusal.as_ref().filter(|(_, at)| now.since(*at) >= REFUSED_MS) {
            return Err(RelayStopReason::Refused(why.clone()));
        }
        let limit_ms = self.sent.iter().map(|sent| sent.limit_ms).max();
        match self.sent.front().zip(limit_ms) {
            Some((first, limit_ms)) if now.since(first.at.max(self.replied_at)) > limit_ms => {
                Err(RelayStopReason::Fault(format!("{}: no reply", self.claimed.primary.address)))
            }
            None if now.since(self.received_at) > STREAM_TIMEOUT_MS => {
                Err(RelayStopReason::Fault(format!("keeper {}: the stream is not arriving", self.claimed.feed.keeper)))
            }
            _ => Ok(()),
        }
    }
}

fn value(reply: &Reply) -> Option<KeyDump> {
    let Reply::Array(parts) = reply else {
        return (*reply == Reply::Integer(0)).then_some(KeyDump::Absent);
    };
    Some(match parts.as_slice() {
        [Reply::Bulk(dump), Reply::Integer(at)] => KeyDump::Dump { dump: dump.clone(), expires_ms: at.unsigned_abs() },
        [Reply::Bulk(name), Reply::Integer(elements), Reply::Integer(bytes)] => KeyDump::Big {
            elements: elements.unsigned_abs(),
            bytes: bytes.unsigned_abs(),
            kind: MEMBER_TYPES.iter().find(|(_, its, _)| name == its).map(|(kind, ..)| *kind),
        },
        [Reply::Array(members), Reply::Integer(at)] => {
            let member = |reply| match value(reply)? {
                KeyDump::Dump { dump, expires_ms } => {
                    Some(Some(MemberValue { value: dump, expiry: KeyExpiry(expires_ms) }))
                }
                other => (other == KeyDump::Absent).then_some(None),
            };
            KeyDump::Members(members.iter().map(member).collect::<Option<_>>()?, KeyExpiry(at.unsigned_abs()))
        }
        _ => return None,
    })
}

/// The I/O loop that feeds the relay and executes its commands.
struct RelayLoop<'a> {
    session: &'a RelaySession<'a>,
    shared: &'a SharedRelay,
    /// Index of the decider in the pair.
    place: usize,
    decider: SideConnection,
    follower: SideConnection,
    backlog: Option<KeeperStream>,
    /// The last request to copy big keys that this relay has seen.
    big: Option<u64>,
    /// Why keys cannot be copied to the follower, if they cannot.
    no_copies: Option<String>,
}

impl RelaySession<'_> {
    pub(super) async fn run(&self, begun: StartedRelay) -> Result<Infallible, RelayStopReason> {
        let StartedRelay { start, mut sides, unsettled_keys: names, stranded, after_fork, abandoned } = begun;
        let (clock, place) = (self.keeper.clock, start.decider);
        sides.swap(0, place);
        let [decider, follower] = sides.map(|claimed| SideConnection::new(claimed, clock.now()));
        let mut relay = Relay::new(start, names, RelayLimits::default(), clock.wall().0);
        abandoned.into_iter().for_each(|saved| lock(self.account).record_outdated(saved));
        if let Some(writes) = after_fork {
            relay.set_writes_after_fork(writes);
        }
        for Stranded { group, writes, saved } in stranded {
            let side = match group == self.pair.sides[place].group {
                true => RelaySide::Decider,
                false => RelaySide::Follower,
            };
            match writes {
                Some(writes) => {
                    relay.deliver_stranded(side, writes);
                    lock(&self.undelivered).push(saved);
                }
                None => lock(self.account).record_outdated(saved),
            }
        }
        let [from, to] = [&decider, &follower].map(|side| &side.claimed.release);
        let no_copies =
            (!to.can_load_data_of(from)).then(|| format!("{} cannot load the keys of {}", to.label(), from.label()));
        if no_copies.is_some() {
            relay.forbid_copies();
        }
        let shared = SharedRelay { relay: Mutex::new(relay), wakeup: Notify::new(), member_scan: Notify::new() };
        let keys = KeyScanner { session: self, shared: &shared, decider_index: place };
        let pump =
            RelayLoop { session: self, shared: &shared, place, decider, follower, backlog: None, big: None, no_copies };
        tokio::select! {
            biased;
            ended = pump.run() => ended,
            ended = keys.run() => ended,
            ended = keys.scan_big_keys() => ended,
        }
    }
}

impl Drop for RelayLoop<'_> {
    fn drop(&mut self) {
        let checkpoint = lock(&self.shared.relay).fill_checkpoint().clone();
        *lock(self.session.checkpoint) = Some(checkpoint);
    }
}

impl RelayLoop<'_> {
    async fn run(mut self) -> Result<Infallible, RelayStopReason> {
        let clock = self.session.keeper.clock;
        let mut accounted_at = None;
        let timer = tokio::time::sleep(Duration::ZERO);
        tokio::pin!(timer);
        loop {
            let now = clock.now();
            let is_due = accounted_at.is_none_or(|at| now.since(at) >= STATS_INTERVAL_MS);
            if is_due {
                accounted_at = Some(now);
                self.look_around(now)?;
            }
            let orders = self.advance();
            self.carry_out(orders).await;
            self.forget_delivered().await;
            let (end, backlog_behind, mut pause_ms) = {
                let relay = lock(&self.shared.relay);
                (relay.exit_reason(), relay.backlog_start(), relay.idle_ms())
            };
            if let Some(end) = end {
                return Err(self.end(end).await);
            }
            self.open_backlog(backlog_behind).await?;
            if self.decider.claimed.feed.is_waiting() || self.follower.claimed.feed.is_waiting() {
                pause_ms = pause_ms.min(NOTE_POLL_MS);
            } else if !is_due || !self.decider.sent.is_empty() || !self.follower.sent.is_empty() {
                pause_ms = pause_ms.min(STATS_INTERVAL_MS);
            }
            // Reset the timer only to fire sooner: an early wake-up is harmless, but a reset per write is costly.
            let due = tokio::time::sleep(Duration::from_millis(pause_ms)).deadline();
            if timer.is_elapsed() || due < timer.deadline() {
                timer.as_mut().reset(due);
            }
            self.wait(timer.as_mut()).await?;
        }
    }

    /// Feeds the received units to the relay. The follower's stream goes first, because a conflict
    /// detected early needs no key copy.
    fn advance(&mut self) -> Vec<RelayOrder> {
        let (mut relay, now_ms) = (lock(&self.shared.relay), self.session.keeper.clock.wall().0);
        while let Some(unit) = self.follower.claimed.feed.next(now_ms) {
            relay.on_follower_unit(unit, now_ms);
        }
        while let Some(unit) = self.decider.claimed.feed.next(now_ms) {
            relay.on_decider_unit(unit);
        }
        let mut orders = relay.advance(now_ms);
        if let Some(backlog) = &mut self.backlog {
            while let Some(unit) = relay.wants_backlog().then(|| backlog.next(now_ms)).flatten() {
                relay.on_backlog_unit(unit);
            }
            orders.extend(relay.advance(now_ms));
        }
        orders
    }

    async fn forget_delivered(&self) {
        if lock(&self.shared.relay).has_stranded() {
            return;
        }
        let delivered = std::mem::take(&mut *lock(&self.session.undelivered));
        for saved in delivered {
            info!(target: "cfgserver::keeper", group = saved.group, writes = saved.writes, "delivered writes that only a keeper had");
            stranded::remove(&saved).await;
        }
    }

    async fn carry_out(&mut self, orders: Vec<RelayOrder>) {
        let (keeper, pair) = (self.session.keeper, self.session.pair);
        for (side, place) in [(RelaySide::Decider, self.place), (RelaySide::Follower, 1 - self.place)] {
            let outdated = Vec::from_iter(orders.iter().filter_map(|order| match order {
                RelayOrder::Save(of, words) if *of == side => Some(words.clone()),
                _ => None,
            }));
            save(keeper, &pair.sides[place].group, outdated, self.session.account).await;
        }
        let now = keeper.clock.now();
        for order in orders {
            match order {
                RelayOrder::Apply(RelaySide::Decider, batch) => self.decider.apply(batch, now),
                RelayOrder::Apply(RelaySide::Follower, batch) => self.follower.apply(batch, now),
                RelayOrder::RequestCopies(question) => self.decider.ask(question, now),
                RelayOrder::LookUp(lookup) => self.follower.look_up(lookup, now),
                RelayOrder::Save(..) => {}
            }
        }
    }

    /// Flushes queued requests, waits for any event, then consumes everything that is ready.
    async fn wait(&mut self, timer: std::pin::Pin<&mut tokio::time::Sleep>) -> Result<(), RelayStopReason> {
        let (wants_decider, wants_backlog) = {
            let relay = lock(&self.shared.relay);
            (relay.wants_decider_units(), relay.wants_backlog())
        };
        let (decider, follower) = (&mut self.decider.claimed, &mut self.follower.claimed);
        let backlog = async {
            match self.backlog.as_mut().filter(|_| wants_backlog) {
                Some(backlog) => backlog.receive().await,
                None => pending().await,
            }
        };
        let (mut replies, mut has_received) = ([None, None], [!wants_decider, false]);
        tokio::select! {
            biased;
            reply = follower.primary.link.next_reply() => replies[1] = Some(reply),
            reply = decider.primary.link.next_reply() => replies[0] = Some(reply),
            received = follower.feed.receive() => has_received[1] = received.map(|()| true)?,
            received = decider.feed.receive(), if wants_decider => has_received[0] = received.map(|()| true)?,
            received = backlog => received?,
            () = self.shared.wakeup.notified() => {}
            () = timer => {}
        }
        let now = self.session.keeper.clock.now();
        for ((side, mut reply), has_received) in
            [&mut self.decider, &mut self.follower].into_iter().zip(replies).zip(has_received)
        {
            while let Some(next) = reply.take().or_else(|| side.claimed.primary.link.next_reply().now_or_never()) {
                let next = next.map_err(RelayStopReason::of(side.claimed.primary.address))?;
                if let Some((number, values)) = side.take_reply(next, now)? {
                    lock(&self.shared.relay).on_values(number, values);
                }
            }
            if has_received || side.claimed.feed.receive().now_or_never().transpose()?.is_some() {
                side.received_at = now;
            }
        }
        if let Some(backlog) = self.backlog.as_mut().filter(|_| wants_backlog) {
            backlog.receive().now_or_never().transpose()?;
        }
        Ok(())
    }

    async fn open_backlog(&mut self, behind: Option<u64>) -> Result<(), RelayStopReason> {
        let Some(behind) = behind else {
            self.backlog = None;
            return Ok(());
        };
        if self.backlog.is_none() {
            let (side, tls) =
                (self.session.desired.borrow().sides[1 - self.place].clone(), &self.session.keeper.config.tls);
            let opening =
                Box::pin(KeeperStream::open(&side, RelaySide::Follower, &self.follower.claimed.id, behind, tls));
            self.backlog = Some(match opening.await {
                Ok(feed) => feed,
                Err(OpenStreamError::Gone) => {
                    return Err(RelayStopReason::Restart("unsent writes are no longer in the history"));
                }
                Err(OpenStreamError::Fault(why)) => return Err(RelayStopReason::Fault(why)),
            });
        }
        Ok(())
    }

    /// Checks the connections, applies operator requests, and updates the statistics.
    fn look_around(&mut self, now: Instant) -> Result<(), RelayStopReason> {
        let RelaySession { keeper, pair, desired: wanted, account, .. } = self.session;
        keeper.check_heard()?;
        self.decider.check(now)?;
        self.follower.check(now)?;
        let RelayPair { decider, big, .. } = *wanted.borrow();
        let mut relay = lock(&self.shared.relay);
        if relay.unsettled_keys() > 0 {
            self.shared.member_scan.notify_one();
        }
        relay.set_handover(decider != self.place);
        let refusal =
            [&self.decider, &self.follower].into_iter().find_map(|side| Some(side.refusal.as_ref()?.0.clone()));
        let regions = [self.place, 1 - self.place].map(|place| pair.sides[place].region.as_str());
        let mut account = lock(account);
        account.forward_big_key_request(big, &mut self.big, &mut relay);
        account.add_counters(&relay.take_counts(), &pair.server, regions, keeper.clock.wall());
        account.record_running(&relay, self.place, &pair.server, self.no_copies.as_deref(), keeper.clock.wall());
        let clocks = [&self.decider.claimed, &self.follower.claimed].map(|side| {
            let shown_ms = side.time.0 + now.since(side.time.1);
            (shown_ms.abs_diff(keeper.clock.wall().0), side.primary.address)
        });
        account.record_clock_skew(clocks);
        account.record_refusal(refusal, now);
        Ok(())
    }

    async fn end(&mut self, end: RelayExit) -> RelayStopReason {
        _ = self.look_around(self.session.keeper.clock.now());
        match end {
            RelayExit::Replaced => RelayStopReason::Replaced,
            RelayExit::Emptied(_) => RelayStopReason::Restart("a side was emptied"),
            RelayExit::HandedOver => {
                let link = &mut self.follower.claimed.primary.link;
                let sending = async { while link.pending() > 0 && link.next_reply().await.is_ok() {} };
                _ = tokio::time::timeout(Duration::from_millis(REPLY_TIMEOUT_MS), sending).await;
                RelayStopReason::Restart("the other region is now authoritative")
            }
        }
    }
}
