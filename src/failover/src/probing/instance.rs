//! The probe of one instance.
//!
//! ```text
//! connections, answers, group context, time -> FailureDetector -> requests, sighting, events, suspicion
//! ```
//!
//! Every turn takes in what happened, then brings everything up to date in [`InstanceProbe::advance`].

mod answers;
mod following;

use std::sync::Arc;

use cfgserver_model::resp::Reply;
use cfgserver_model::runtime_settings::RuntimeSettings;
use cfgserver_model::{Address, Age, Event, InstanceInfo, Instant, LinkState, Role, Sighting, Verdict};
use cfgserver_state::foreign_sentinels::Hello;

use super::connection::{Connection, Failure, FailureKind, Open, Request, Slot};
use super::group_context::{GroupContext, Suspicion};
use super::schedule::{Pause, Phase, together};
use super::sighting_builder::{Change, SightingBuilder, verdict_event};
use super::{NodeHealth, ProbeSettings};
use crate::detection::{Cause, FailureDetector, PingAnswer, ProbeLevel, refuses_this_node};

/// Limits of the time for one attempt to connect; in between it is half of down-after.
const CONNECT_MS: (Age, Age) = (100, 2_000);
/// A second connection without an answer for this long is replaced by a new one: a host that was restarted knows nothing of
/// old connections.
const SECOND_RENEW_MS: Age = 2_000;
/// Pause after a refused password: more attempts only fill the instance's log.
const AUTH_PAUSE_MS: Age = 1_000;
/// Unanswered INFOs at most: one as usual, and one that was requested meanwhile.
const INFOS_MAX: u8 = 2;

#[derive(Debug)]
pub struct InstanceProbe {
    address: Address,
    phase: Phase,
    context: GroupContext,
    runtime_settings: Arc<RuntimeSettings>,
    detector: FailureDetector,
    sighting: SightingBuilder,
    connections: [Connection; 2],
    /// Where the main connection is.
    main: Slot,
    pause: Pause,
    /// When to connect again while there is no connection.
    connect_at: Instant,
    /// When to try a second connection again while one is wanted.
    second_at: Instant,
    ping_at: Instant,
    info_at: Instant,
    info_asked_at: Instant,
    /// When the last attempt to connect began.
    attempted_at: Instant,
    stalls_seen: u64,
    /// The name of the connections, by its number.
    named: u64,
}

/// What a turn goes by, and what comes of it.
#[derive(Debug)]
pub struct Turn<'a> {
    pub now: Instant,
    pub settings: &'a ProbeSettings,
    pub runtime_settings: &'a Arc<RuntimeSettings>,
    /// Stalls of this node are not held against the instance.
    pub health: &'a mut NodeHealth,
    /// This node leads. Others give no orders.
    pub leads: bool,
    /// The number of the name that connections have from now on.
    pub name: u64,
    /// An order that the instance does not let in wants to borrow a connection.
    pub is_borrowing: bool,
    /// What is to be done now, in this order. A turn adds to it.
    pub actions: &'a mut Vec<Action>,
}

/// What a turn begins with.
#[derive(Debug)]
pub enum Happening<'a> {
    /// The moment for which the last turn asked has come.
    Time,
    /// The probes of the group go by something else.
    Context(GroupContext),
    /// A connection is open, or one that was lent is back.
    Connected(Slot),
    /// An attempt to connect failed, or a connection ended. The slot is empty.
    Ended(Slot, Failure),
    Answered(Slot, Request, &'a Reply),
    /// The instance answered INFO, which is parsed already.
    Informed(Slot, Arc<InstanceInfo>),
}

/// What a probe wants to be done.
#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// Connect, in place of what there is in the slot.
    Connect {
        slot: Slot,
        /// An attempt that takes longer has failed.
        limit_ms: Age,
    },
    /// Close the connection, or give up the attempt.
    Close(Slot),
    /// Send a request behind those that are unanswered.
    Send(Slot, Request),
    /// Call commands by the names that the group has for them now.
    RenameCommands(Slot),
    /// Lend the connection to the order that wants one. It is awaited like a new one.
    Lend(Slot),
    /// Publish what this node sees.
    Publish(Sighting, Change),
    /// Think again about this node's vote about the group.
    Vote,
    /// Put this into the context of the group, and hand the context to its probes if that changes it.
    Suspect(Suspicion),
    /// Publish an event of this node's own sighting.
    Announce(Event),
    /// Remember a Sentinel of another cluster that watches the instance.
    NoteSentinel(Hello),
    /// Write a line into the log.
    Log(Finding),
}

/// Something that belongs into the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Finding {
    /// The instance was judged down. That it is down is an event; the cause is in the log.
    Down(Cause),
    /// It was judged otherwise.
    Judged(Verdict),
    /// The main connection is silent, and the second one is answered.
    SecondAnswers,
    /// A script keeps the instance from answering: send SCRIPT KILL.
    ScriptKilled,
    /// INFO cannot be used, for this reason.
    UnusableInfo(String),
    /// This node cannot open connections, for this reason.
    OwnWant(String),
}

impl InstanceProbe {
    /// Nothing is known of the instance. The first happening is [`Happening::Time`], at once.
    pub fn new(address: Address, phase: Phase, context: GroupContext, turn: &Turn<'_>) -> Self {
        let now = turn.now;
        let rules = following::rules(&context.group, address, ProbeLevel::Near, turn);
        let mut sighting = SightingBuilder::new(now);
        sighting.inherit(context.moved.get(&address), None);
        Self {
            address,
            phase,
            context,
            runtime_settings: turn.runtime_settings.clone(),
            detector: FailureDetector::new(rules, now),
            sighting,
            connections: [Connection::None; 2],
            main: Slot::A,
            pause: Pause::default(),
            connect_at: now,
            second_at: now,
            ping_at: now,
            info_at: now,
            info_asked_at: now,
            attempted_at: now,
            stalls_seen: turn.health.stall_count(),
            named: turn.name,
        }
    }

    /// One turn. Returns when the next one is due if nothing happens until then.
    pub fn handle(&mut self, happening: Happening<'_>, turn: &mut Turn<'_>) -> Instant {
        let mut before = None;
        match happening {
            Happening::Time => {}
            Happening::Context(context) => {
                let [new, old] = [&context, &self.context].map(|context| context.moved.get(&self.address));
                self.sighting.inherit(new, old);
                before = Some(std::mem::replace(&mut self.context, context));
            }
            Happening::Connected(slot) => self.connected(slot, turn),
            Happening::Ended(slot, failure) => self.ended(slot, &failure, turn),
            Happening::Answered(slot, request, answer) => self.answered(slot, request, answer, turn),
            Happening::Informed(slot, facts) => {
                self.note_answer(slot, Request::Info, turn.now);
                self.take_facts(facts, &[], turn);
            }
        }
        self.advance(before.as_ref(), turn);
        self.wake_at(turn.now)
    }

    pub fn address(&self) -> Address {
        self.address
    }

    /// What it goes by.
    pub fn context(&self) -> &GroupContext {
        &self.context
    }

    pub fn detector(&self) -> &FailureDetector {
        &self.detector
    }

    /// The last error of the instance or the connection; empty when all is well.
    pub fn last_error(&self) -> &str {
        self.sighting.last_error()
    }
}

/// Taking in what happened.
impl InstanceProbe {
    /// INFO comes first on a new connection, so that nothing is thought of the wrong process.
    fn connected(&mut self, slot: Slot, turn: &mut Turn<'_>) {
        self.detector.able(turn.now);
        self.connections[slot as usize] = Connection::Open(Open::new(turn.now));
        for request in [Request::Info, Request::Ping, Request::Name] {
            self.send(slot, request, turn);
        }
        self.info_asked_at = turn.now;
        self.info_at = self.info_due(turn);
    }

    /// A connection that had answered and then closes proves nothing: it is made again at once.
    fn ended(&mut self, slot: Slot, failure: &Failure, turn: &mut Turn<'_>) {
        let now = turn.now;
        let (heard, opened_at) = match (std::mem::take(self.connection(slot)), &failure.kind) {
            (Connection::Open(open), _) => (open.heard, open.opened_at),
            (_, FailureKind::OwnWant(reason)) => {
                self.detector.unable(now);
                if turn.health.lacks_connections(now) {
                    turn.log(Finding::OwnWant(reason.clone()));
                }
                (false, now)
            }
            _ => {
                self.detector.able(now);
                (false, now)
            }
        };
        if failure.kind == FailureKind::Refused || (failure.kind == FailureKind::Closed && !heard) {
            self.detector.refused(now);
        }
        self.sighting.refused(failure.kind == FailureKind::Refused);
        if failure.kind == FailureKind::Closed {
            // An error before the end (too many clients, no access) explains more.
            self.sighting.error_if_none(&failure.text);
        } else {
            self.sighting.error(&failure.text);
        }
        let period_ms = self.detector.rules().retry_ms();
        if now.since(opened_at) >= period_ms {
            self.pause.reset();
        }
        let mut pause_ms = self.pause.take(period_ms);
        if matches!(failure.kind, FailureKind::Login | FailureKind::Certificate) {
            if failure.kind == FailureKind::Certificate || refuses_this_node(&failure.text) {
                self.detector.answered(PingAnswer::Locked, now);
            }
            pause_ms = AUTH_PAUSE_MS;
        }
        if slot != self.main {
            self.second_at = now.plus(pause_ms.max(period_ms));
        } else if self.connection(slot.other()).is_none() {
            self.connect_at = now.plus(pause_ms);
        } else {
            self.main = slot.other();
        }
    }

    fn note_answer(&mut self, slot: Slot, request: Request, now: Instant) {
        if let Some(open) = self.connection(slot).open() {
            open.answered(request);
        }
        self.sighting.replied(now);
    }
}

/// Bringing everything up to date.
impl InstanceProbe {
    /// `before`: the former context, when there is a new one.
    fn advance(&mut self, before: Option<&GroupContext>, turn: &mut Turn<'_>) {
        for stall in turn.health.observe(&mut self.stalls_seen, turn.now) {
            self.detector.excuse(stall);
        }
        self.follow(before, turn);
        self.info_at = self.info_at.min(self.info_due(turn));
        self.connect(turn);
        self.rename(turn);
        self.lend(turn);
        self.ask(turn);
        self.judge(turn);
        self.suspect(turn);
        self.publish(turn);
    }

    fn connect(&mut self, turn: &mut Turn<'_>) {
        let (now, main, second) = (turn.now, self.main, self.main.other());
        let limit_ms = (self.detector.rules().down_after_ms / 2).clamp(CONNECT_MS.0, CONNECT_MS.1);
        if self.connection(main).is_none() && now >= self.connect_due() {
            self.detector.asked(now);
            self.attempted_at = now;
            self.open(main, limit_ms, turn);
        }
        if !self.wants_second(now) {
            self.close(second, turn);
            self.second_at = now;
        } else if now >= self.second_at {
            self.second_at = now.plus(SECOND_RENEW_MS);
            self.open(second, limit_ms, turn);
        }
    }

    fn open(&mut self, slot: Slot, limit_ms: Age, turn: &mut Turn<'_>) {
        *self.connection(slot) = Connection::Awaited;
        turn.actions.push(Action::Connect { slot, limit_ms });
    }

    fn close(&mut self, slot: Slot, turn: &mut Turn<'_>) {
        if !std::mem::take(self.connection(slot)).is_none() {
            turn.actions.push(Action::Close(slot));
        }
    }

    /// Lends the main connection to an order that is not let in, once nothing is unanswered on it. Until it is back, the
    /// instance gets no requests, and its silence does not count.
    fn lend(&mut self, turn: &mut Turn<'_>) {
        let main = self.main;
        let at_rest = |open: &mut Open| open.heard && open.pending == 0;
        if turn.is_borrowing && self.connection(main).open().is_some_and(at_rest) {
            *self.connection(main) = Connection::Awaited;
            turn.actions.push(Action::Lend(main));
        }
    }

    /// Sends what is due.
    fn ask(&mut self, turn: &mut Turn<'_>) {
        let now = turn.now;
        if now >= self.ping_at {
            self.ping_at = self.phase.next(now, self.detector.rules().period_ms());
            for slot in [self.main, self.main.other()] {
                if let Some(open) = self.connection(slot).open() {
                    let answered = open.ping_sent_at.is_none();
                    self.detector.asked(now);
                    // One at a time: what waits in an instance that hangs stays bounded.
                    if answered {
                        self.send(slot, Request::Ping, turn);
                    }
                }
            }
        }
        let main = self.main;
        if now >= self.info_at
            && let Some(open) = self.connection(main).open()
        {
            let (infos, sentinels) = (open.infos, !open.hides_sentinels && !open.counts_sentinels);
            if infos < INFOS_MAX {
                self.send(main, Request::Info, turn);
                if sentinels && self.detector.rules().recorded == Role::Primary {
                    self.send(main, Request::Sentinels, turn);
                }
            }
            self.info_asked_at = now;
            self.info_at = self.info_due(turn);
        }
    }

    fn send(&mut self, slot: Slot, request: Request, turn: &mut Turn<'_>) {
        if let Some(open) = self.connection(slot).open() {
            open.sent(request, turn.now);
            turn.actions.push(Action::Send(slot, request));
        }
    }

    fn judge(&mut self, turn: &mut Turn<'_>) {
        let before = self.detector.verdict();
        if let Some(verdict) = self.detector.judge(turn.now) {
            let cause = self.detector.cause(turn.now).filter(|_| verdict.is_down());
            turn.log(cause.map_or(Finding::Judged(verdict), Finding::Down));
            self.announce_verdict(before, turn);
        }
        self.sighting.judged(&self.detector, turn.now);
    }

    fn announce_verdict(&self, before: Verdict, turn: &mut Turn<'_>) {
        let event = verdict_event(&self.context.group, self.address, before, self.detector.verdict());
        turn.actions.extend(event.map(Action::Announce));
    }

    /// The other probes of the group go by what this one thinks, if it watches the address that clients get. Probes at two addresses of
    /// the primary would overrule each other for ever.
    fn suspect(&mut self, turn: &mut Turn<'_>) {
        if self.address != self.context.group.primary {
            return;
        }
        let is_down = self.detector.verdict().is_down();
        let suspicion = Suspicion {
            suspect: is_down || self.detector.wants_second_connection(turn.now),
            newly_down: is_down && self.sighting.has_new_verdict(),
        };
        if suspicion.newly_down || suspicion.suspect != self.context.suspect {
            self.context.suspect = suspicion.suspect;
            turn.actions.push(Action::Suspect(suspicion));
        }
    }

    fn publish(&mut self, turn: &mut Turn<'_>) {
        let (link, pending, ping_sent_at) = match self.connections[self.main as usize] {
            Connection::Open(open) if open.heard => (LinkState::Connected, open.pending, open.ping_sent_at),
            Connection::Open(open) => (LinkState::Disconnected, open.pending, open.ping_sent_at),
            _ => (LinkState::Disconnected, 0, None),
        };
        // An unanswered PING is shown when its answer does not come before the next turn.
        if ping_sent_at != Some(turn.now) {
            self.sighting.linked(link, pending, ping_sent_at);
        }
        let new_verdict = self.sighting.has_new_verdict();
        if let Some((sighting, change)) = self.sighting.unpublished() {
            turn.actions.push(Action::Publish(sighting, change));
            if new_verdict {
                turn.actions.push(Action::Vote);
            }
        }
    }

    fn connection(&mut self, slot: Slot) -> &mut Connection {
        &mut self.connections[slot as usize]
    }
}

/// When things are due.
impl InstanceProbe {
    fn wake_at(&self, now: Instant) -> Instant {
        let main = match self.connections[self.main as usize] {
            Connection::None => Some(self.connect_due()),
            Connection::Awaited => None,
            Connection::Open(_) => Some(self.info_at),
        };
        let second = self.wants_second(now).then_some(self.second_at);
        let moments = [Some(self.ping_at), main, second, self.detector.deadline(now)];
        let wake = moments.into_iter().flatten().min().unwrap_or(self.ping_at);
        // Whatever is due already has been done by now: never spin.
        wake.max(now.plus(1))
    }

    fn connect_due(&self) -> Instant {
        // An attempt at the moment when one more refusal means Down.
        let due = self.detector.refused_due().filter(|due| *due > self.attempted_at);
        due.map_or(self.connect_at, |due| due.min(self.connect_at))
    }

    fn wants_second(&self, now: Instant) -> bool {
        self.is_connected() && self.detector.wants_second_connection(now)
    }

    fn info_due(&self, turn: &Turn<'_>) -> Instant {
        let period_ms = self.info_period_ms(turn.settings);
        together(self.info_asked_at.plus(period_ms), period_ms, turn.now)
    }
}

impl Turn<'_> {
    fn log(&mut self, finding: Finding) {
        self.actions.push(Action::Log(finding));
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
