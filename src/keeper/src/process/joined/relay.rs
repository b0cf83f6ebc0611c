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
use cfgserver_model::{Age, Instant};
use cfgserver_relay::{BIG_BYTES, BIG_ELEMENTS, Batch, End, Limits, Order, Question, Relay, Side, Signal, Value};
use cfgserver_state::keepers::Pair;
use futures_util::FutureExt as _;
use tokio::sync::Notify;

use super::super::Keeper;
use super::Halt;
use super::account::Account;
use super::begin::{Begun, Claimed};
use super::keys::Keys;
use super::outdated::save;
use super::primary::word;
use super::streams::{Feed, NoFeed};

/// The relay reconnects to a primary that has not replied for this long. After a partition, TCP
/// alone would wait for minutes.
const REPLY_MS: Age = 3_000;
const BIG_REPLY_MS: Age = 120_000;
/// A batch whose time limit exceeds this is larger than a megabyte.
const BIG_BATCH_MS: Age = 2_000;
/// Maximum time without stream data. A healthy stream carries a batch at least every five seconds.
const SILENT_MS: Age = 15_000;
/// How long the other direction keeps running while one side rejects writes. A new relay then
/// retries both.
const REFUSED_MS: Age = 5_000;
/// Maximum size of the key dumps in one reply, since the decider serves no clients while it dumps
/// them.
const COPY_BYTES: u64 = 2 << 20;
/// Interval at which the pair's statistics are updated.
const ACCOUNT_MS: Age = 200;
/// Poll interval while a deletion is waiting for its note.
const NOTE_MS: u64 = 20;

/// The context of one run of a relay.
pub(super) struct Session<'a> {
    pub(super) keeper: &'a Keeper,
    /// The pair's assignment when this run started.
    pub(super) pair: &'a Pair,
    /// The pair's current assignment.
    pub(super) wanted: watch::Receiver<Pair>,
    pub(super) account: &'a Mutex<Account>,
}

/// The relay state machine, shared between its I/O loop and the key scanner.
pub(super) struct RelayState {
    pub(super) relay: Mutex<Relay>,
    pub(super) has_news: Notify,
}

/// A request that is awaiting its reply.
struct Sent {
    at: Instant,
    limit_ms: Age,
    /// How long the request may block the instance because of a big key.
    blocks_ms: Age,
    question: Option<u64>,
}

/// One side's connections and in-flight requests.
struct Connected {
    claimed: Claimed,
    sent: VecDeque<Sent>,
    /// How long the in-flight requests may block the instance. Extends the deadline of batches
    /// queued after them.
    blocked_ms: Age,
    replied_at: Instant,
    received_at: Instant,
    /// Why and when this side rejected a batch. No further batches are sent to it.
    refusal: Option<(String, Instant)>,
}

impl Connected {
    fn new(claimed: Claimed, now: Instant) -> Self {
        Self {
            claimed,
            sent: VecDeque::new(),
            blocked_ms: 0,
            replied_at: now,
            received_at: now,
            refusal: None,
        }
    }

    fn send(&mut self, script: usize, arguments: Vec<Bytes>, sent: Sent) {
        let first = [
            Bytes::from_static(b"EVALSHA"),
            self.claimed.scripts[script].clone(),
            Bytes::from_static(b"1"),
            self.claimed.primary.mark.clone(),
        ];
        self.claimed
            .primary
            .link
            .queue(&Vec::from_iter(first.into_iter().chain(arguments)));
        self.blocked_ms += sent.blocks_ms;
        self.sent.push_back(sent);
    }

    fn apply(&mut self, batch: Batch, now: Instant) {
        if self.refusal.is_some() {
            return;
        }
        let ((shown_ms, at), limit_ms) = (self.claimed.time, batch.limit_ms());
        let deadline_ms = limit_ms.map_or(0, |limit_ms| shown_ms + now.since(at) + limit_ms + self.blocked_ms);
        let sent = Sent {
            at: now,
            limit_ms: REPLY_MS + limit_ms.unwrap_or(0),
            blocks_ms: limit_ms.filter(|ms| *ms > BIG_BATCH_MS).unwrap_or(0),
            question: None,
        };
        self.send(0, batch.arguments(deadline_ms), sent);
    }

    fn ask(&mut self, question: Question, now: Instant) {
        let Question {
            relay,
            number,
            keys,
            takes_big,
        } = question;
        let (elements, limit_ms) = if takes_big {
            (0, BIG_REPLY_MS)
        } else {
            (BIG_ELEMENTS, 2 * REPLY_MS)
        };
        let first = [
            word(format_args!("{relay:x}")),
            Signal::Fence { relay, number }.text(),
            word(elements),
            word(BIG_BYTES),
            word(COPY_BYTES),
        ];
        self.send(
            1,
            first.into_iter().chain(keys).collect(),
            Sent {
                at: now,
                limit_ms,
                blocks_ms: if takes_big { limit_ms } else { 0 },
                question: Some(number),
            },
        );
    }

    /// Handles the reply to the oldest in-flight request. For a request for key copies, returns its
    /// number and the values.
    fn take_reply(&mut self, reply: Reply, now: Instant) -> Result<Option<(u64, Vec<Value>)>, Halt> {
        let primary = &self.claimed.primary;
        let sent = self.sent.pop_front().ok_or_else(|| primary.senseless())?;
        (self.replied_at, self.blocked_ms) = (now, self.blocked_ms - sent.blocks_ms);
        match (primary.accepted(reply), sent.question) {
            (Ok(Reply::Array(values)), Some(number)) => {
                let values: Option<Vec<Value>> = values.iter().map(value).collect();
                return Ok(Some((number, values.ok_or_else(|| primary.senseless())?)));
            }
            // Paired with the moment of the reply: a queue on the way there must not move the deadline.
            (Ok(Reply::Integer(shown_ms)), None) => {
                self.claimed.time = (shown_ms.unsigned_abs() + now.since(sent.at).min(500) / 2, now)
            }
            (Ok(_), _) => return Err(primary.senseless()),
            // The batches behind a refused one find another mark.
            (Err(_), None) if self.refusal.is_some() => {}
            (Err(Halt::Fault(why)), None) => self.refusal = Some((why, now)),
            (Err(halt), _) => return Err(halt),
        }
        Ok(None)
    }

    fn check(&self, now: Instant) -> Result<(), Halt> {
        if let Some((why, _)) = self.refusal.as_ref().filter(|(_, at)| now.since(*at) >= REFUSED_MS) {
            return Err(Halt::Refused(why.clone()));
        }
        let limit_ms = self.sent.iter().map(|sent| sent.limit_ms).max();
        match self.sent.front().zip(limit_ms) {
            Some((first, limit_ms)) if now.since(first.at.max(self.replied_at)) > limit_ms => {
                Err(Halt::Fault(format!("{}: no reply", self.claimed.primary.address)))
            }
            None if now.since(self.received_at) > SILENT_MS => Err(Halt::Fault(format!(
                "keeper {}: the stream does not arrive",
                self.claimed.feed.keeper
            ))),
            _ => Ok(()),
        }
    }
}

fn value(reply: &Reply) -> Option<Value> {
    let Reply::Array(parts) = reply else {
        return (*reply == Reply::Integer(0)).then_some(Value::Absent);
    };
    Some(match parts.as_slice() {
        [Reply::Bulk(dump), Reply::Integer(at)] => Value::Dump {
            dump: dump.clone(),
            expires_ms: at.unsigned_abs(),
        },
        [_, Reply::Integer(elements), Reply::Integer(bytes)] => Value::Big {
            elements: elements.unsigned_abs(),
            bytes: bytes.unsigned_abs(),
        },
        _ => return None,
    })
}

/// The I/O loop that feeds the relay and executes its commands.
struct Pump<'a> {
    session: &'a Session<'a>,
    shared: &'a RelayState,
    /// Index of the decider in the pair.
    place: usize,
    decider: Connected,
    follower: Connected,
    backlog: Option<Feed>,
    /// The last request to copy big keys that this relay has seen.
    big: Option<u64>,
    /// Why keys cannot be copied to the follower, if they cannot.
    no_copies: Option<String>,
}

impl Session<'_> {
    pub(super) async fn run(&self, begun: Begun) -> Result<Infallible, Halt> {
        let Begun {
            start,
            mut sides,
            names,
        } = begun;
        let (clock, place) = (self.keeper.clock, start.decider);
        sides.swap(0, place);
        let [decider, follower] = sides.map(|claimed| Connected::new(claimed, clock.now()));
        let mut relay = Relay::new(start, names, Limits::default(), clock.wall().0);
        let [from, to] = [&decider, &follower].map(|side| &side.claimed.release);
        let no_copies =
            (!to.can_load_data_of(from)).then(|| format!("{} cannot load the keys of {}", to.label(), from.label()));
        if no_copies.is_some() {
            relay.forbid_copies();
        }
        let shared = RelayState {
            relay: Mutex::new(relay),
            has_news: Notify::new(),
        };
        let keys = Keys {
            session: self,
            shared: &shared,
            place,
            has_own_keys: !follower.claimed.was_empty,
        };
        let pump = Pump {
            session: self,
            shared: &shared,
            place,
            decider,
            follower,
            backlog: None,
            big: None,
            no_copies,
        };
        tokio::select! {
            biased;
            ended = pump.run() => ended,
            ended = keys.run() => ended,
        }
    }
}

impl Pump<'_> {
    async fn run(mut self) -> Result<Infallible, Halt> {
        let clock = self.session.keeper.clock;
        let mut accounted_at = None;
        let timer = tokio::time::sleep(Duration::ZERO);
        tokio::pin!(timer);
        loop {
            let now = clock.now();
            let is_due = accounted_at.is_none_or(|at| now.since(at) >= ACCOUNT_MS);
            if is_due {
                accounted_at = Some(now);
                self.look_around(now)?;
            }
            let orders = self.advance();
            self.carry_out(orders).await;
            let (end, backlog_behind, mut pause_ms) = {
                let relay = lock(&self.shared.relay);
                (relay.end(), relay.backlog_behind(), relay.pause_ms())
            };
            if let Some(end) = end {
                return Err(self.end(end).await);
            }
            self.open_backlog(backlog_behind).await?;
            if self.decider.claimed.feed.is_waiting() || self.follower.claimed.feed.is_waiting() {
                pause_ms = pause_ms.min(NOTE_MS);
            } else if !is_due || !self.decider.sent.is_empty() || !self.follower.sent.is_empty() {
                pause_ms = pause_ms.min(ACCOUNT_MS);
            }
            // A timer that is early does no harm, and setting it for each write would.
            let due = tokio::time::sleep(Duration::from_millis(pause_ms)).deadline();
            if timer.is_elapsed() || due < timer.deadline() {
                timer.as_mut().reset(due);
            }
            self.wait(timer.as_mut()).await?;
        }
    }

    /// Feeds the received units to the relay. The follower's stream goes first, because a conflict
    /// detected early needs no key copy.
    fn advance(&mut self) -> Vec<Order> {
        let (mut relay, now_ms) = (lock(&self.shared.relay), self.session.keeper.clock.wall().0);
        while let Some(unit) = self.follower.claimed.feed.next(now_ms) {
            relay.take_follower(unit, now_ms);
        }
        while let Some(unit) = self.decider.claimed.feed.next(now_ms) {
            relay.take_decider(unit);
        }
        let mut orders = relay.advance(now_ms);
        if let Some(backlog) = &mut self.backlog {
            while let Some(unit) = relay.wants_backlog().then(|| backlog.next(now_ms)).flatten() {
                relay.take_backlog(unit);
            }
            orders.extend(relay.advance(now_ms));
        }
        orders
    }

    async fn carry_out(&mut self, orders: Vec<Order>) {
        let (keeper, pair) = (self.session.keeper, self.session.pair);
        for (side, place) in [(Side::Decider, self.place), (Side::Follower, 1 - self.place)] {
            let outdated = Vec::from_iter(orders.iter().filter_map(|order| match order {
                Order::Save(of, words) if *of == side => Some(words.clone()),
                _ => None,
            }));
            save(keeper, &pair.sides[place].group, outdated, self.session.account).await;
        }
        let now = keeper.clock.now();
        for order in orders {
            match order {
                Order::Apply(Side::Decider, batch) => self.decider.apply(batch, now),
                Order::Apply(Side::Follower, batch) => self.follower.apply(batch, now),
                Order::Ask(question) => self.decider.ask(question, now),
                Order::Save(..) => {}
            }
        }
    }

    /// Flushes queued requests, waits for any event, then consumes everything that is ready.
    async fn wait(&mut self, timer: std::pin::Pin<&mut tokio::time::Sleep>) -> Result<(), Halt> {
        let (wants_decider, wants_backlog) = {
            let relay = lock(&self.shared.relay);
            (relay.wants_decider(), relay.wants_backlog())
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
            reply = follower.primary.link.answer() => replies[1] = Some(reply),
            reply = decider.primary.link.answer() => replies[0] = Some(reply),
            received = follower.feed.receive() => has_received[1] = received.map(|()| true)?,
            received = decider.feed.receive(), if wants_decider => has_received[0] = received.map(|()| true)?,
            received = backlog => received?,
            () = self.shared.has_news.notified() => {}
            () = timer => {}
        }
        let now = self.session.keeper.clock.now();
        for ((side, mut reply), has_received) in [&mut self.decider, &mut self.follower]
            .into_iter()
            .zip(replies)
            .zip(has_received)
        {
            while let Some(next) = reply
                .take()
                .or_else(|| side.claimed.primary.link.answer().now_or_never())
            {
                let next = next.map_err(Halt::of(side.claimed.primary.address))?;
                if let Some((number, values)) = side.take_reply(next, now)? {
                    lock(&self.shared.relay).take_values(number, values);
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

    async fn open_backlog(&mut self, behind: Option<u64>) -> Result<(), Halt> {
        let Some(behind) = behind else {
            self.backlog = None;
            return Ok(());
        };
        if self.backlog.is_none() {
            let (side, tls) = (
                self.session.wanted.borrow().sides[1 - self.place].clone(),
                &self.session.keeper.config.tls,
            );
            let opening = Box::pin(Feed::open(&side, &self.follower.claimed.id, behind, tls));
            self.backlog = Some(match opening.await {
                Ok(feed) => feed,
                Err(NoFeed::Gone) => {
                    return Err(Halt::Again("writes that were not sent yet are gone from the history"));
                }
                Err(NoFeed::Fault(why)) => return Err(Halt::Fault(why)),
            });
        }
        Ok(())
    }

    /// Checks the connections, applies operator requests, and updates the statistics.
    fn look_around(&mut self, now: Instant) -> Result<(), Halt> {
        let Session {
            keeper,
            pair,
            wanted,
            account,
        } = self.session;
        keeper.check_heard()?;
        self.decider.check(now)?;
        self.follower.check(now)?;
        let (wanted, mut relay) = (wanted.borrow(), lock(&self.shared.relay));
        relay.set_hands_over(wanted.decider != self.place);
        let refusal = [&self.decider, &self.follower]
            .into_iter()
            .find_map(|side| Some(side.refusal.as_ref()?.0.clone()));
        let regions = [self.place, 1 - self.place].map(|place| pair.sides[place].region.as_str());
        let mut account = lock(account);
        account.order_big(wanted.big, &mut self.big, &mut relay);
        account.count(&relay.take_counts(), &pair.server, regions, keeper.clock.wall());
        account.runs(&relay, self.place, &pair.server, self.no_copies.as_deref());
        let clocks = [&self.decider.claimed, &self.follower.claimed].map(|side| {
            let shown_ms = side.time.0 + now.since(side.time.1);
            (shown_ms.abs_diff(keeper.clock.wall().0), side.primary.address)
        });
        account.clocks(clocks);
        account.refused(refusal, now);
        Ok(())
    }

    async fn end(&mut self, end: End) -> Halt {
        _ = self.look_around(self.session.keeper.clock.now());
        match end {
            End::Replaced => Halt::Replaced,
            End::Emptied(_) => Halt::Again("a side was emptied"),
            End::HandedOver => {
                let link = &mut self.follower.claimed.primary.link;
                let sending = async { while link.pending() > 0 && link.answer().await.is_ok() {} };
                _ = tokio::time::timeout(Duration::from_millis(REPLY_MS), sending).await;
                Halt::Again("the other region decides from now on")
            }
        }
    }
}
