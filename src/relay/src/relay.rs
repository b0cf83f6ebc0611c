//! The relay between two primaries, without sockets: units of both streams and values go in, batches and questions come out.
//!
//! ```text
//! follower's stream --scout--> flights --sender--> batches for the decider
//!                                 ^  conflicts: unsettled --copies--> questions, and their values at a fence
//! decider's stream --decider-----/--------------> batches for the follower
//! ```
//!
//! The scout always reads the newest bytes of the follower. If the sender falls far behind, the writes between them leave the memory,
//! and are read a second time.

mod copies;
mod decider;
mod flights;
mod outbox;
mod scout;
mod sender;
mod unsettled;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use cfgserver_state::keepers::Ids;
use flights::Flights;
use outbox::Outbox;
use scout::{Classifier, Straddled};
use unsettled::Unsettled;
pub use unsettled::{BigKey, Conflict};

use super::batch::{Batch, Question, Value};
use super::mark::{Filling, Mark};
use super::signal::Signal;
use super::start::Start;
use super::timeline::Timeline;
use super::touched::Touched;
use super::units::{Item, Unit};

/// A side gets a mark at least so often: the next relay reads from there.
const HEARTBEAT_MS: u64 = 5_000;
/// The follower gets one so soon after writes were confirmed: the next relay copies the keys of later ones.
const PROGRESS_MS: u64 = 100;
/// So many units of the decider wait in memory.
const WAITING_MAX: usize = 4_096;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    Decider,
    Follower,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Order {
    Apply(Side, Batch),
    /// To the decider.
    Ask(Question),
    /// A write has lost against a younger one, or has failed on the decider. It is saved before later orders are carried out.
    Save(Side, Vec<Bytes>),
}

/// Why a relay ends. The next one begins with what it finds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    Emptied(Side),
    /// Another relay has claimed a side.
    Replaced,
    /// The last batch makes the follower the decider.
    HandedOver,
}

/// How much a relay holds. The simulator makes these small.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    pub batch_bytes: usize,
    /// Sent to one side, and not seen in its stream yet.
    pub window_bytes: usize,
    /// The follower's writes in memory.
    pub flight_bytes: usize,
    pub question_keys: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            // A script blocks its instance: this is about half a millisecond.
            batch_bytes: 16 << 10,
            window_bytes: 4 << 20,
            flight_bytes: 32 << 20,
            question_keys: 256,
        }
    }
}

/// What a relay has done since these were taken last.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Writes that were passed on, to the decider and to the follower.
    pub passed: [u64; 2],
    /// Keys that became unsettled by concurrent writes, by the command that met the other one.
    pub conflicts: BTreeMap<String, u64>,
    pub recent: VecDeque<Conflict>,
    pub copied: u64,
    /// Commands that are not passed on, by name.
    pub unfit: BTreeMap<String, u64>,
}

#[derive(Debug)]
pub struct Relay {
    limits: Limits,
    now_ms: u64,
    /// The ids of the histories, and the first marks: of the decider, and of the follower.
    ids: [Ids; 2],
    first: [Mark; 2],
    to_decider: Outbox,
    to_follower: Outbox,
    orders: Vec<Order>,
    end: Option<End>,
    counts: Counts,

    /// The last byte of the follower that was read, and where this relay's first mark is.
    scouted: u64,
    began_at: Option<u64>,
    scout: Classifier,
    /// How old the last note was when it was read, and when that was.
    scout_lag: (u64, u64),
    flights: Flights,
    follower_times: Timeline,
    /// A batch of which the decider has lost a part.
    straddled: Option<Straddled>,

    /// The follower's writes are sent up to this byte, and have come back in the decider's stream up to that one.
    sent: u64,
    echoed: u64,
    /// Reads the writes that have left the memory a second time.
    backlog: Classifier,
    /// Replacing writes that were held up, and are on their way now.
    sent_old: Touched,
    /// Writes that an earlier relay has sent or dropped.
    sent_before: Touched,

    /// The decider's stream is read behind this byte.
    read_behind: u64,
    waiting: VecDeque<Unit>,
    /// The decider's stream is handled up to this byte, and its batches were seen in the follower's stream up to that one.
    handled: u64,
    judged: u64,
    /// The decider's writes on their way to the follower.
    applied: Touched,
    applied_links: VecDeque<(u64, Vec<Bytes>)>,
    /// The decider's writes that writes of the follower may be older than.
    rivals: Touched,
    decider_times: Timeline,
    /// The last batch that came back: when it was sent, and its place. Whatever follows it was written later.
    last_echo: Option<(u64, u64)>,
    round_trip_ms: u64,

    unsettled: Unsettled,
    /// The questions that are open, with their values once these are there.
    questions: BTreeMap<u64, (Vec<Bytes>, Option<Vec<Value>>)>,
    /// The number and the time of the last one.
    asked: (u64, u64),
    /// The number of the last question for a big key, and when it was answered.
    big_question: u64,
    big_answered_ms: u64,
    /// Keys that the comparison has found to differ, until they are written.
    watched: BTreeSet<Bytes>,
    may_copy: bool,
    is_scanned: bool,
    hands_over: bool,
    /// Since when the follower's mark lacks progress that would save the next relay copies.
    stale_since_ms: Option<u64>,
}

impl Relay {
    /// A relay whose first marks are written. `names` are the follower's unsettled keys.
    pub fn new(start: Start, names: Vec<Bytes>, limits: Limits, now_ms: u64) -> Self {
        let [decider, follower] = [start.decider, 1 - start.decider].map(|at| start.marks[at].clone());
        Self {
            limits,
            now_ms,
            to_decider: Outbox::new(decider.clone(), start.planned_ms),
            to_follower: Outbox::new(follower.clone(), start.planned_ms),
            orders: Vec::new(),
            end: None,
            counts: Counts::default(),
            scouted: follower.confirmed,
            began_at: None,
            scout: Classifier::new(decider.confirmed),
            scout_lag: (0, 0),
            flights: Flights::default(),
            follower_times: Timeline::default(),
            straddled: None,
            sent: decider.applied,
            echoed: follower.confirmed,
            backlog: Classifier::new(decider.confirmed),
            sent_old: Touched::default(),
            sent_before: Touched::default(),
            read_behind: start.behind[start.decider],
            waiting: VecDeque::new(),
            handled: start.behind[start.decider],
            judged: follower.judged,
            applied: Touched::default(),
            applied_links: VecDeque::new(),
            rivals: Touched::default(),
            decider_times: Timeline::default(),
            last_echo: None,
            round_trip_ms: 0,
            unsettled: Unsettled::new(names),
            questions: BTreeMap::new(),
            asked: (0, 0),
            big_question: 0,
            big_answered_ms: 0,
            watched: BTreeSet::new(),
            may_copy: true,
            is_scanned: false,
            hands_over: false,
            stale_since_ms: None,
            ids: [start.decider, 1 - start.decider].map(|at| start.ids[at].clone()),
            first: [decider, follower],
        }
    }

    /// Whether more of the decider's stream is to be read now.
    pub fn wants_decider(&self) -> bool {
        self.waiting.len() < WAITING_MAX
            && self
                .waiting
                .back()
                .is_none_or(|last| last.end - self.handled < self.limits.window_bytes as u64)
    }

    pub fn take_decider(&mut self, unit: Unit) {
        for item in &unit.items {
            if let Item::Signal(Signal::Note(note)) = item {
                self.decider_times.take(note);
            }
        }
        self.waiting.push_back(unit);
    }

    /// The values of a question, in the order of its keys. The last ones may be missing.
    pub fn take_values(&mut self, number: u64, values: Vec<Value>) {
        if let Some((_, answer)) = self.questions.get_mut(&number) {
            *answer = Some(values);
        }
    }

    /// Does what can be done, and returns the orders. To be called after each input, and after [`Relay::pause_ms`].
    pub fn advance(&mut self, now_ms: u64) -> Vec<Order> {
        self.now_ms = now_ms;
        if self.end.is_none() && self.began_at.is_some() {
            self.handle_waiting();
        }
        if self.end.is_none() && self.began_at.is_some() {
            self.send();
            self.ask();
            self.end_filling();
            self.report_progress();
            self.hand_over();
            self.sweep();
        }
        std::mem::take(&mut self.orders)
    }

    /// How long nothing is to be done without input.
    pub fn pause_ms(&self) -> u64 {
        let is_busy =
            self.stale_since_ms.is_some() || self.unsettled.has_work() && self.may_copy || self.needs_echoes();
        let next_ms = self.to_decider.sent_ms.min(self.to_follower.sent_ms) + HEARTBEAT_MS;
        match is_busy {
            true => copies::ASK_APART_MS,
            false => next_ms.saturating_sub(self.now_ms).clamp(PROGRESS_MS, HEARTBEAT_MS),
        }
    }

    pub fn end(&self) -> Option<End> {
        self.end
    }

    /// Asks the relay to make the follower the decider, as soon as nothing is unsettled.
    pub fn set_hands_over(&mut self, hands_over: bool) {
        self.hands_over = hands_over;
    }

    /// Keys stay unsettled: the follower's release cannot load the decider's dumps.
    pub fn forbid_copies(&mut self) {
        self.may_copy = false;
    }

    pub fn take_counts(&mut self) -> Counts {
        std::mem::take(&mut self.counts)
    }

    pub fn filling(&self) -> Filling {
        self.to_follower.mark.filling
    }

    /// How long the oldest write of the follower has been on its way, or the decider's stream takes to show a batch.
    pub fn behind_ms(&self) -> u64 {
        let oldest = self
            .follower_times
            .latest_ms(self.echoed + 1)
            .filter(|_| self.flights.has_any(self.echoed));
        // A stream that stands still shows no writes, and none of the relay's batches.
        let batches = [&self.to_decider, &self.to_follower].map(Outbox::oldest_ms);
        let waits = batches.into_iter().chain([oldest]).flatten().min();
        waits
            .map_or(0, |since_ms| self.now_ms.saturating_sub(since_ms))
            .max(self.round_trip_ms / 2)
    }

    /// Bytes of the follower's stream with writes that have not come back.
    pub fn behind_bytes(&self) -> u64 {
        if self.flights.has_any(self.echoed) {
            self.scouted - self.echoed
        } else {
            0
        }
    }

    /// The follower's mark says what was handled, even if that has brought no write.
    fn report_progress(&mut self) {
        let is_due = |since_ms: u64, limit_ms| self.now_ms.abs_diff(since_ms) >= limit_ms;
        let is_stale = self
            .stale_since_ms
            .is_some_and(|since_ms| is_due(since_ms, PROGRESS_MS));
        let has_room = self.to_follower.has_room(self.limits.window_bytes);
        let is_wanted = is_stale
            || self.unsettled.has_news() && self.filling() == Filling::No
            || is_due(self.to_follower.sent_ms, HEARTBEAT_MS);
        if self.to_follower.has_steps() || is_wanted && has_room {
            self.flush_to_follower();
        }
    }

    fn flush_to_follower(&mut self) {
        // A filling begins anew after a restart, so that names need not be stored before its end.
        let names = match self.filling() {
            Filling::No => self.unsettled.take_news(),
            _ => Vec::new(),
        };
        let mark = &mut self.to_follower.mark;
        mark.applied = mark.applied.max(self.handled);
        mark.judged = mark.judged.max(self.judged.min(self.handled));
        mark.confirmed = self.echoed;
        self.stale_since_ms = None;
        let batch = self.to_follower.close(names, self.now_ms);
        self.orders.push(Order::Apply(Side::Follower, batch));
    }

    /// The next relay treats what is in flight as after any restart. An unsettled key would be copied in the wrong direction.
    fn hand_over(&mut self) {
        let is_settled = self.unsettled.is_empty() && self.filling() == Filling::No;
        if self.hands_over && is_settled && self.is_current() && !self.has_unsent() && !self.flights.is_spilled() {
            let mark = &mut self.to_follower.mark;
            (mark.term, mark.decides) = (mark.term + 1, true);
            self.flush_to_follower();
            self.end = Some(End::HandedOver);
        }
    }

    fn sweep(&mut self) {
        self.flights.release(self.echoed);
        self.sent_old.sweep(self.echoed);
        self.sent_before.sweep(self.echoed);
        self.applied.sweep(self.judged);
        while self.applied_links.front().is_some_and(|(end, _)| *end <= self.judged) {
            self.applied_links.pop_front();
        }
        // No write that is still to be sent was made before the follower had these bytes.
        let seen = match self.has_unsent() || self.flights.is_spilled() {
            true => self.backlog.seen,
            false => self.judged.min(self.scout.seen),
        };
        self.rivals.sweep(seen);
        self.decider_times.forget_until(seen);
        self.follower_times.forget_until(self.echoed);
    }
}
