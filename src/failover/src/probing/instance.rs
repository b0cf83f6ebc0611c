//! The probe of one instance.
//!
//! ```text
//! connections, answers, group context, time -> FailureDetector -> requests, sighting, events, suspicion
//! ```
//!
//! Each turn handles one event, then brings everything up to date in [`InstanceProbe::advance`].

use std::sync::Arc;

use cfgserver_model::partition::SILENT_MS;
use cfgserver_model::replies::{
    ConnectionRefusal, is_access_error, is_maxclients_error, is_not_ready_error, is_temporary_error, parse_info,
    sentinel_subscribers, with_rename_hint,
};
use cfgserver_model::resp::Reply;
use cfgserver_model::runtime_settings::{DebugPeriod, RuntimeSettings};
use cfgserver_model::{
    Address, AofState, DataDir, DurationMs, Event, Group, GroupConfig, GroupMode, InfoLayouts, InstanceInfo, Instant,
    LinkState, Role, Sighting, Verdict,
};
use cfgserver_state::foreign_sentinels::SentinelHello;

use super::connection::{
    ConnectionFailure, ConnectionFailureKind, ConnectionSlot, OpenProbeConnection, ProbeConnection, ProbeRequest,
};
use super::group_context::{GroupContext, Suspicion};
use super::schedule::{ProbePhase, ReconnectBackoff, coalesce};
use super::sighting_builder::{SightingBuilder, SightingChange, verdict_event};
use super::write_pause::{PauseInput, WritePause};
use super::{NodeHealth, ProbeSettings};
use crate::detection::{DetectorRules, DownCause, FailureDetector, PingReply, ProbeLevel, REMOTE_MS};
use crate::probing::sighting_builder::info_events;

/// Bounds of the connect timeout, which is otherwise half of down-after.
const CONNECT_MS: (DurationMs, DurationMs) = (100, 2_000);
/// A second connection without an answer for this long is replaced by a new one: a host that was restarted knows nothing of
/// old connections.
const SECOND_RENEW_MS: DurationMs = 2_000;
/// Backoff after a rejected password. More attempts would only fill the instance's log.
const AUTH_PAUSE_MS: DurationMs = 1_000;
/// The proxy of a service mesh closes a connection within this time if the port behind it is closed, and only after its own connect
/// timeout, a second or more, if the host is unreachable.
const PROMPT_CLOSE_MS: DurationMs = 500;
/// Maximum number of pending INFO requests: the periodic one, and one requested meanwhile.
const INFOS_MAX: u8 = 2;
/// A forbidden request fills the instance's ACL log, but an operator may grant it without closing any connection.
const DENIED_PAUSE_MS: DurationMs = 300_000;

/// The I/O-free state machine that probes one instance: it takes events, and emits actions for its
/// task to execute.
#[derive(Debug)]
pub struct InstanceProbe {
    address: Address,
    phase: ProbePhase,
    context: GroupContext,
    runtime_settings: Arc<RuntimeSettings>,
    detector: FailureDetector,
    sighting: SightingBuilder,
    connections: [ProbeConnection; 2],
    /// The slot of the main connection.
    main: ConnectionSlot,
    pause: ReconnectBackoff,
    write_pause: WritePause,
    /// When to connect again while there is no connection.
    connect_at: Instant,
    /// When to try a second connection again while one is wanted.
    second_at: Instant,
    ping_at: Instant,
    /// When a PING was last due.
    pinged_at: Instant,
    info_at: Instant,
    info_asked_at: Instant,
    /// When the last attempt to connect began.
    attempted_at: Instant,
    /// When the next turn is due.
    turn_at: Instant,
    stalls_seen: u64,
    /// Whether Sentinels were subscribed to the instance when they were last counted.
    had_sentinels: bool,
    /// The version of the client name that the connections have.
    named: u64,
}

/// The inputs of one step of a probe, and the buffer for the resulting actions.
#[derive(Debug)]
pub struct ProbeTurn<'a> {
    pub now: Instant,
    pub settings: &'a ProbeSettings,
    pub runtime_settings: &'a Arc<RuntimeSettings>,
    /// This node's stalls, which do not count against the instance.
    pub health: &'a mut NodeHealth,
    /// Shared by the probes of a node.
    pub info_layouts: &'a mut InfoLayouts,
    /// Whether this node is the leader. Only the leader sends orders.
    pub is_leader: bool,
    /// Whether the cluster manages its instances.
    pub may_order: bool,
    /// The current version of the client name. Connections are renamed when it changes.
    pub name_version: u64,
    /// Whether an order is waiting to borrow the probe's connection, because the instance rejects
    /// new ones.
    pub is_borrowing: bool,
    /// The actions to execute, in order. A turn appends to them.
    pub actions: &'a mut Vec<ProbeAction>,
}

/// The event that starts a turn of a probe.
#[derive(Debug)]
pub enum ProbeEvent<'a> {
    /// The wake-up time returned by the last turn has come.
    Time,
    /// The group's context has changed.
    Context(GroupContext),
    /// A connection is open, or one that was lent is back.
    Connected(ConnectionSlot),
    /// A connection attempt failed, or a connection closed. The slot is empty.
    Ended(ConnectionSlot, ConnectionFailure),
    Answered(ConnectionSlot, ProbeRequest, &'a Reply),
    /// The instance replied to INFO, and the reply is already parsed.
    Informed(ConnectionSlot, Arc<InstanceInfo>),
    /// The instance's host has acknowledged all that was sent on the connection, the last of it at this time.
    Acknowledged(ConnectionSlot, Instant),
}

/// An action for the probe's task to execute.
#[derive(Clone, Debug, PartialEq)]
#[expect(clippy::large_enum_variant, reason = "most turns publish a sighting, and a box would cost each an allocation")]
pub enum ProbeAction {
    /// Connect, replacing whatever is in the slot.
    Connect {
        slot: ConnectionSlot,
        /// The connect timeout.
        timeout_ms: DurationMs,
    },
    /// Close the connection, or cancel the attempt.
    Close(ConnectionSlot),
    /// Send a request, pipelined after the pending ones.
    Send(ConnectionSlot, ProbeRequest),
    /// Ask the kernel whether the requests before this action were acknowledged. If so, pass [`ProbeEvent::Acknowledged`].
    CheckAcknowledged(ConnectionSlot),
    /// Apply the group's current `rename-command` mapping to the connection.
    RenameCommands(ConnectionSlot),
    /// Lend the connection to the waiting order. The probe then awaits it like a new one.
    Lend(ConnectionSlot),
    /// Publish this node's sighting of the instance.
    Publish(Sighting, SightingChange),
    /// Recompute this node's vote for the group.
    Vote,
    /// Apply this to the group's context, and pass the context to its probes if it changed.
    Suspect(Suspicion),
    /// Publish an event about this node's own observation, such as `+sdown`.
    Announce(Event),
    /// Remember a Sentinel of another cluster that watches the instance.
    NoteSentinel(SentinelHello),
    /// Record that the last Sentinel has left the primary.
    SentinelsLeft,
    /// Write a line into the log.
    Log(ProbeLogEntry),
}

/// An observation that the probe's task logs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProbeLogEntry {
    /// The instance was judged Down. The event reports only that; the log adds the cause.
    Down(DownCause),
    /// The verdict changed to Up or Unknown.
    Judged(Verdict),
    /// The main connection is unresponsive, but the second one got a reply.
    SecondAnswers,
    /// A script blocks the instance, so SCRIPT KILL is sent.
    ScriptKilled,
    /// The instance's writes cannot be paused, for this reason.
    PauseRefused(String),
    /// INFO cannot be used, for this reason.
    UnusableInfo(String),
    /// This node cannot open connections, for this reason.
    LocalError(String),
}

impl InstanceProbe {
    /// Creates a probe without any observations. The caller must pass it [`ProbeEvent::Time`]
    /// immediately.
    pub fn new(address: Address, phase: ProbePhase, context: GroupContext, turn: &ProbeTurn<'_>) -> Self {
        let now = turn.now;
        let rules = rules(&context.group, address, ProbeLevel::Near, turn);
        let mut sighting = SightingBuilder::new(now);
        sighting.inherit(context.moved.get(&address), None);
        Self {
            address,
            phase,
            context,
            runtime_settings: turn.runtime_settings.clone(),
            detector: FailureDetector::new(rules, now),
            sighting,
            connections: [ProbeConnection::None; 2],
            main: ConnectionSlot::A,
            pause: ReconnectBackoff::default(),
            write_pause: WritePause::default(),
            connect_at: now,
            second_at: now,
            ping_at: now,
            pinged_at: now,
            info_at: now,
            info_asked_at: now,
            attempted_at: now,
            turn_at: now,
            stalls_seen: turn.health.stall_count(),
            had_sentinels: false,
            named: turn.name_version,
        }
    }

    /// Handles one event. Returns when the next turn is due if nothing happens before.
    pub fn handle(&mut self, happening: ProbeEvent<'_>, turn: &mut ProbeTurn<'_>) -> Instant {
        let mut before = None;
        match happening {
            ProbeEvent::Time => {}
            ProbeEvent::Context(context) => {
                let [new, old] = [&context, &self.context].map(|context| context.moved.get(&self.address));
                self.sighting.inherit(new, old);
                self.write_pause.on_news();
                before = Some(std::mem::replace(&mut self.context, context));
            }
            ProbeEvent::Connected(slot) => self.connected(slot, turn),
            ProbeEvent::Ended(slot, failure) => self.ended(slot, &failure, turn),
            ProbeEvent::Answered(slot, request, answer) => self.answered(slot, request, answer, turn),
            ProbeEvent::Informed(slot, info) => {
                self.note_answer(slot, ProbeRequest::Info, turn.now);
                self.take_facts(slot, info, &[], turn);
            }
            ProbeEvent::Acknowledged(slot, at) => self.acknowledged(slot, at),
        }
        self.advance(before.as_ref(), turn);
        self.turn_at = self.wake_at(turn.now);
        self.turn_at
    }

    pub fn address(&self) -> Address {
        self.address
    }

    /// Returns the group context that the probe currently uses.
    pub fn context(&self) -> &GroupContext {
        &self.context
    }

    pub fn detector(&self) -> &FailureDetector {
        &self.detector
    }

    /// Returns the last error of the instance or the connection; empty if there is none.
    pub fn last_error(&self) -> &str {
        self.sighting.last_error()
    }
}

/// Event handling.
impl InstanceProbe {
    /// Starts using a new connection. INFO goes first, so that no reply is attributed to the wrong
    /// process.
    fn connected(&mut self, slot: ConnectionSlot, turn: &mut ProbeTurn<'_>) {
        self.detector.on_local_recovery(turn.now);
        // After a host has lost power, the first connection still looks open when the second reaches a new process.
        self.sighting.doubt_process();
        self.connections[slot as usize] = ProbeConnection::Open(OpenProbeConnection::new(turn.now));
        for request in [ProbeRequest::Info, ProbeRequest::Ping, ProbeRequest::Name] {
            self.send(slot, request, turn);
        }
        self.info_asked_at = turn.now;
        self.info_at = self.info_due(turn);
        // After a blip of the network, the handshake gets through before the first connection retransmits.
        if slot != self.main && self.detector.seeks_signs_of_life(turn.now) {
            self.acknowledged(slot, turn.now);
        }
    }

    /// Handles a failed or closed connection. One that closes after it has replied proves nothing,
    /// and is reopened immediately.
    fn ended(&mut self, slot: ConnectionSlot, failure: &ConnectionFailure, turn: &mut ProbeTurn<'_>) {
        let now = turn.now;
        let (heard, opened_at) = match (std::mem::take(self.connection(slot)), &failure.kind) {
            (ProbeConnection::Open(open), _) => (open.heard, open.opened_at),
            (_, ConnectionFailureKind::LocalError(reason)) => {
                self.detector.on_local_error(now);
                if turn.health.on_local_error(now) {
                    turn.log(ProbeLogEntry::LocalError(reason.clone()));
                }
                (false, now)
            }
            _ => {
                self.detector.on_local_recovery(now);
                (false, now)
            }
        };
        // The proxy of a service mesh accepts every connection, and closes it if the port behind it is closed. `CLIENT KILL` can hit a
        // new connection too, so only the second such close shows that the process has ended.
        let is_unanswered = failure.kind == ConnectionFailureKind::Closed && !heard;
        let is_refused = failure.kind == ConnectionFailureKind::Refused;
        let is_prompt = now.since(self.attempted_at) < PROMPT_CLOSE_MS;
        self.sighting.refused(is_refused || (is_unanswered && is_prompt && self.detector.was_refused()));
        if is_refused || is_unanswered {
            self.detector.on_connection_refused(now);
        }
        if failure.kind == ConnectionFailureKind::Closed {
            if heard && self.detector.unanswered_since().is_none_or(|since| now.since(since) < SILENT_MS) {
                self.sighting.closed();
            }
            // Keep an error reply from before the close (too many clients, access denied): it explains more.
            self.sighting.error_if_none(&failure.text);
        } else {
            self.sighting.error(&failure.text);
        }
        let period_ms = self.detector.rules().retry_ms();
        if now.since(opened_at) >= period_ms {
            self.pause.reset();
        }
        let mut pause_ms = self.pause.next_delay(period_ms);
        if matches!(failure.kind, ConnectionFailureKind::Login | ConnectionFailureKind::Certificate) {
            if failure.kind == ConnectionFailureKind::Certificate || is_access_error(&failure.text) {
                self.detector.on_ping_reply(PingReply::Locked, now);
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

    fn acknowledged(&mut self, slot: ConnectionSlot, at: Instant) {
        // The saving child of a dead primary keeps its connections open. A proxy whose server is gone acknowledges each new one.
        if self.connection(slot).open().is_none() || self.detector.was_refused() {
            return;
        }
        self.detector.on_sign_of_life(at);
        if slot != self.main {
            // Keep a connection that works: each new one takes a place in the busy instance's backlog from its clients.
            let keep_ms = SECOND_RENEW_MS.max(self.detector.rules().down_after_ms / 2);
            self.second_at = self.second_at.max(at.plus(keep_ms));
        }
    }

    fn note_answer(&mut self, slot: ConnectionSlot, request: ProbeRequest, now: Instant) {
        if let Some(open) = self.connection(slot).open() {
            open.answered(request);
        }
        self.sighting.replied(now);
    }
}

/// State updates after each event.
impl InstanceProbe {
    /// Updates the verdict and emits the actions that are due. `before` is the previous context, if
    /// it has just changed.
    fn advance(&mut self, before: Option<&GroupContext>, turn: &mut ProbeTurn<'_>) {
        for stall in turn.health.observe(&mut self.stalls_seen, turn.now) {
            self.detector.discount_stall(stall);
        }
        self.apply_context(before, turn);
        self.detector.on_turn(turn.now.since(self.turn_at), turn.now);
        self.info_at = self.info_at.min(self.info_due(turn));
        self.connect(turn);
        self.rename(turn);
        self.pause_writes(turn);
        self.lend(turn);
        self.ask(turn);
        self.judge(turn);
        self.suspect(turn);
        self.publish(turn);
    }

    fn connect(&mut self, turn: &mut ProbeTurn<'_>) {
        let (now, main, second) = (turn.now, self.main, self.main.other());
        let limit_ms = (self.detector.rules().down_after_ms / 2).clamp(CONNECT_MS.0, CONNECT_MS.1);
        if self.connection(main).is_none() && now >= self.connect_due() {
            self.detector.on_probe_sent(now);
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

    fn open(&mut self, slot: ConnectionSlot, limit_ms: DurationMs, turn: &mut ProbeTurn<'_>) {
        *self.connection(slot) = ProbeConnection::Awaited;
        turn.actions.push(ProbeAction::Connect { slot, timeout_ms: limit_ms });
    }

    fn close(&mut self, slot: ConnectionSlot, turn: &mut ProbeTurn<'_>) {
        if !std::mem::take(self.connection(slot)).is_none() {
            turn.actions.push(ProbeAction::Close(slot));
        }
    }

    fn pause_writes(&mut self, turn: &mut ProbeTurn<'_>) {
        if self.write_pause.is_settled() {
            return;
        }
        let main = self.main;
        let is_free = self.connection(main).open().is_some_and(|open| open.heard && !open.is_pausing);
        let Some(info) = self.sighting.last_info() else {
            return;
        };
        let requests = self.write_pause.requests(&PauseInput {
            group: &self.context.group,
            address: self.address,
            guarded: self.context.paused,
            info,
            unanswered_since: self.detector.unanswered_since(),
            is_free,
            may_order: turn.may_order,
            now: turn.now,
        });
        for request in requests {
            self.send(main, *request, turn);
        }
    }

    /// Lends the main connection, once nothing is pending on it, to an order whose own connection
    /// is rejected. Until it is back, the instance gets no requests, and the missing replies do not
    /// count.
    fn lend(&mut self, turn: &mut ProbeTurn<'_>) {
        let main = self.main;
        let at_rest = |open: &mut OpenProbeConnection| open.heard && open.pending == 0;
        if turn.is_borrowing && self.connection(main).open().is_some_and(at_rest) {
            *self.connection(main) = ProbeConnection::Awaited;
            turn.actions.push(ProbeAction::Lend(main));
        }
    }

    /// Sends the PING and INFO requests that are due.
    fn ask(&mut self, turn: &mut ProbeTurn<'_>) {
        let now = turn.now;
        if now >= self.ping_due() {
            self.pinged_at = now;
            self.ping_at = self.phase.next(now, self.detector.rules().period_ms());
            for slot in [self.main, self.main.other()] {
                self.ping(slot, turn);
            }
        }
        let main = self.main;
        if now >= self.info_at
            && let Some(open) = self.connection(main).open()
        {
            let is_denied = open.hid_sentinels_at.is_some_and(|at| now.since(at) < DENIED_PAUSE_MS);
            let sentinels = !is_denied && !open.counts_sentinels;
            if open.infos < INFOS_MAX {
                self.send(main, ProbeRequest::Info, turn);
                if sentinels && self.detector.rules().recorded_role == Role::Primary {
                    self.send(main, ProbeRequest::Sentinels, turn);
                }
            }
            self.info_asked_at = now;
            self.info_at = self.info_due(turn);
        }
    }

    /// Sends a PING. Behind an unanswered one it sends more only while that can postpone the verdict, so that requests do not pile up
    /// in a hung instance.
    fn ping(&mut self, slot: ConnectionSlot, turn: &mut ProbeTurn<'_>) {
        let Some(open) = self.connection(slot).open() else {
            return;
        };
        if open.ping_sent_at.is_none() {
            self.send(slot, ProbeRequest::Ping, turn);
        } else if self.detector.seeks_signs_of_life(turn.now) {
            turn.actions.push(ProbeAction::CheckAcknowledged(slot));
            self.send(slot, ProbeRequest::KeepAlive, turn);
        }
    }

    fn send(&mut self, slot: ConnectionSlot, request: ProbeRequest, turn: &mut ProbeTurn<'_>) {
        if let Some(open) = self.connection(slot).open() {
            open.sent(request, turn.now);
            turn.actions.push(ProbeAction::Send(slot, request));
            if request == ProbeRequest::Ping {
                self.detector.on_probe_sent(turn.now);
            }
        }
    }

    fn judge(&mut self, turn: &mut ProbeTurn<'_>) {
        let before = self.detector.verdict();
        if let Some(verdict) = self.detector.update_verdict(turn.now) {
            let cause = self.detector.cause(turn.now).filter(|_| verdict.is_down());
            turn.log(cause.map_or(ProbeLogEntry::Judged(verdict), ProbeLogEntry::Down));
            self.announce_verdict(before, turn);
        }
        self.sighting.sync_with_detector(&self.detector, turn.now);
    }

    fn announce_verdict(&self, before: Verdict, turn: &mut ProbeTurn<'_>) {
        let event = verdict_event(&self.context.group, self.address, before, self.detector.verdict());
        turn.actions.extend(event.map(ProbeAction::Announce));
    }

    /// Shares this probe's assessment with the group, if it probes the address that clients get.
    /// Probes at two addresses of the primary would otherwise overrule each other for ever.
    fn suspect(&mut self, turn: &mut ProbeTurn<'_>) {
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
            turn.actions.push(ProbeAction::Suspect(suspicion));
        }
    }

    fn publish(&mut self, turn: &mut ProbeTurn<'_>) {
        let (link, pending, ping_sent_at) = match self.connections[self.main as usize] {
            ProbeConnection::Open(open) if open.heard => (LinkState::Connected, open.pending, open.ping_sent_at),
            ProbeConnection::Open(open) => (LinkState::Disconnected, open.pending, open.ping_sent_at),
            _ => (LinkState::Disconnected, 0, None),
        };
        // Publish a pending PING only if it is still unanswered in a later turn.
        if ping_sent_at != Some(turn.now) {
            self.sighting.set_link(link, pending, ping_sent_at);
        }
        let is_primary = self.address == self.context.group.primary;
        let has_new_vote = self.sighting.has_new_verdict() || is_primary && self.sighting.has_new_signs_of_end();
        let read_event = self.sighting.read_event(&self.context.group, self.address);
        if let Some((sighting, change)) = self.sighting.take_unpublished() {
            turn.actions.push(ProbeAction::Publish(sighting, change));
            turn.actions.extend(read_event.map(ProbeAction::Announce));
            if has_new_vote {
                turn.actions.push(ProbeAction::Vote);
            }
        }
    }

    fn connection(&mut self, slot: ConnectionSlot) -> &mut ProbeConnection {
        &mut self.connections[slot as usize]
    }
}

/// Scheduling.
impl InstanceProbe {
    fn wake_at(&self, now: Instant) -> Instant {
        let main = match self.connections[self.main as usize] {
            ProbeConnection::None => Some(self.connect_due()),
            ProbeConnection::Awaited => None,
            ProbeConnection::Open(_) => Some(self.info_at),
        };
        let second = self.wants_second(now).then_some(self.second_at);
        let renewal = self.write_pause.renew_at().filter(|at| *at > now);
        let moments = [Some(self.ping_due()), main, second, renewal, self.detector.deadline(now)];
        let wake = moments.into_iter().flatten().min().unwrap_or(self.ping_at);
        // Everything that was due has been handled, so wait at least a millisecond to avoid a busy loop.
        wake.max(now.plus(1))
    }

    fn connect_due(&self) -> Instant {
        let decisive = [self.detector.refused_due(), self.detector.last_probe_due()];
        let pending = decisive.into_iter().flatten().filter(|due| *due > self.attempted_at);
        pending.fold(self.connect_at, Instant::min)
    }

    fn ping_due(&self) -> Instant {
        let last = self.detector.last_probe_due().filter(|due| *due > self.pinged_at);
        last.map_or(self.ping_at, |due| due.min(self.ping_at))
    }

    fn wants_second(&self, now: Instant) -> bool {
        self.is_connected() && self.detector.wants_second_connection(now)
    }

    fn info_due(&self, turn: &ProbeTurn<'_>) -> Instant {
        let period_ms = self.info_period_ms(turn.settings);
        coalesce(self.info_asked_at.plus(period_ms), period_ms, turn.now)
    }
}

impl ProbeTurn<'_> {
    fn log(&mut self, finding: ProbeLogEntry) {
        self.actions.push(ProbeAction::Log(finding));
    }
}

const SAVE_POINTS_EVERY_MS: DurationMs = 60_000;

/// Interprets an instance's replies to the probe.
impl InstanceProbe {
    fn answered(&mut self, slot: ConnectionSlot, request: ProbeRequest, answer: &Reply, turn: &mut ProbeTurn<'_>) {
        let open = self.connection(slot).open();
        let asked_at = open.and_then(|open| open.ping_sent_at).filter(|_| request == ProbeRequest::Ping);
        if let Some(asked_at) = asked_at {
            turn.health.record_ping_latency(turn.now.since(asked_at));
        }
        self.note_answer(slot, request, turn.now);
        match request {
            ProbeRequest::Ping => self.take_ping(slot, answer, turn),
            ProbeRequest::Info => self.take_info(slot, answer, turn),
            ProbeRequest::Dir => self.sighting.dir(DataDir::from_reply(answer)),
            ProbeRequest::Sentinels | ProbeRequest::SentinelList => self.take_sentinels(slot, answer, turn),
            ProbeRequest::SavePoints => self.sighting.save_points(has_save_points(answer)),
            ProbeRequest::Pause => {
                if self.sighting.refuses_pause(matches!(answer, Reply::Error(_)))
                    && let Reply::Error(text) = answer
                {
                    turn.log(ProbeLogEntry::PauseRefused(with_rename_hint(text).to_string()));
                }
            }
            ProbeRequest::KeepAlive
            | ProbeRequest::Name
            | ProbeRequest::ScriptKill
            | ProbeRequest::Unpause
            | ProbeRequest::CloseClients => {}
        }
    }

    fn take_ping(&mut self, slot: ConnectionSlot, answer: &Reply, turn: &mut ProbeTurn<'_>) {
        let (meaning, text) = ping_answer(answer);
        self.detector.on_ping_reply(meaning, turn.now);
        self.sighting.error(&with_rename_hint(text));
        if meaning == PingReply::Busy {
            self.kill_script(slot, turn);
        }
        if slot != self.main && matches!(meaning, PingReply::Pong | PingReply::NotReady) {
            turn.log(ProbeLogEntry::SecondAnswers);
            let silent = std::mem::replace(&mut self.main, slot);
            self.close(silent, turn);
        }
    }

    /// Sends SCRIPT KILL once while the instance is down, as Sentinel does, but not before busy-down-after. Only the leader does
    /// so, and not in mode `observe`. Redis refuses to kill a script that has written.
    fn kill_script(&mut self, slot: ConnectionSlot, turn: &mut ProbeTurn<'_>) {
        let may = turn.is_leader && self.context.group.config.mode == GroupMode::Manage;
        if may && self.detector.has_exceeded_busy_time(turn.now) && !self.sighting.has_script_killed() {
            turn.log(ProbeLogEntry::ScriptKilled);
            self.send(slot, ProbeRequest::ScriptKill, turn);
            self.sighting.script_killed();
        }
    }

    fn take_info(&mut self, slot: ConnectionSlot, answer: &Reply, turn: &mut ProbeTurn<'_>) {
        match answer {
            Reply::Bulk(text) => match parse_info(text) {
                Ok(info) => self.take_facts(slot, Arc::new(info), text, turn),
                Err(error) => self.miss_info(&error.to_string(), turn),
            },
            // At `maxclients`, Redis answers any first request with this error, and then closes the connection.
            Reply::Error(text) if is_maxclients_error(text) => {
                self.detector.on_ping_reply(PingReply::Locked, turn.now);
                self.sighting.error(text);
            }
            // Protected mode does the same. Its error has a thousand characters of advice after the first sentence.
            Reply::Error(text) if ConnectionRefusal::of(text) == Some(ConnectionRefusal::ProtectedMode) => {
                self.sighting.error(text.split(" because ").next().unwrap_or(text));
            }
            Reply::Error(text) => self.miss_info(&with_rename_hint(text), turn),
            _ => self.miss_info("info is no text", turn),
        }
    }

    fn take_facts(&mut self, slot: ConnectionSlot, mut info: Arc<InstanceInfo>, text: &[u8], turn: &mut ProbeTurn<'_>) {
        if info.is_active_replica && self.detector.rules().recorded_role == Role::Primary {
            info = Arc::new(InstanceInfo::clone(&info).as_recorded_primary());
        }
        let seen = self.detector.on_info(&info, turn.now);
        if self.sighting.last_info().is_none_or(|known| known.run_id != info.run_id) {
            self.sighting.dir(DataDir::Pending);
            if let Some(open) = self.connection(slot).open() {
                open.has_asked_dir = false;
            }
        }
        self.write_pause.on_news();
        self.sighting.on_info(info, text, turn.info_layouts, turn.now);
        let events = info_events(&self.context.group, self.address, seen);
        turn.actions.extend(events.map(ProbeAction::Announce));
        self.ask_save_points(slot, turn);
        self.ask_dir(slot, turn);
    }

    /// Requests the folder once per connection until it is known. Older releases refuse the command while they load.
    fn ask_dir(&mut self, slot: ConnectionSlot, turn: &mut ProbeTurn<'_>) {
        let is_wanted = !self.sighting.has_dir() && self.sighting.last_info().is_some_and(|info| !info.loading);
        if is_wanted && self.connection(slot).open().is_some_and(|open| !open.has_asked_dir) {
            self.send(slot, ProbeRequest::Dir, turn);
        }
    }

    /// Requests the save points once per connection, and periodically from an instance without any.
    /// A failover does not wait for such an instance, which would lose data if an operator has
    /// enabled snapshots since.
    fn ask_save_points(&mut self, slot: ConnectionSlot, turn: &mut ProbeTurn<'_>) {
        let has_aof = self.sighting.last_info().is_none_or(|info| info.aof != AofState::Off);
        let (is_ephemeral, now) = (self.sighting.is_ephemeral(), turn.now);
        let is_due = |open: &mut OpenProbeConnection| {
            let asked_at = open.save_points_asked_at;
            asked_at.is_none_or(|at| is_ephemeral && now.since(at) >= SAVE_POINTS_EVERY_MS)
        };
        if !has_aof && self.connection(slot).open().is_some_and(is_due) {
            self.send(slot, ProbeRequest::SavePoints, turn);
        }
    }

    /// Logs that INFO is unusable. The replicas of such a primary are never discovered, so it
    /// cannot be failed over, and the operator must learn that before it dies.
    fn miss_info(&mut self, error: &str, turn: &mut ProbeTurn<'_>) {
        if self.sighting.info_error(error) {
            turn.log(ProbeLogEntry::UnusableInfo(error.to_owned()));
        }
    }

    /// Handles the replies that detect Sentinels of other clusters on the instance. Subscribing to
    /// their hello channel would cost a connection per instance, so the subscriber count is
    /// requested with each INFO, and the client list only if it is not zero.
    fn take_sentinels(&mut self, slot: ConnectionSlot, answer: &Reply, turn: &mut ProbeTurn<'_>) {
        match answer {
            Reply::Array(items) if matches!(items.get(1), Some(Reply::Integer(count)) if *count > 0) => {
                self.had_sentinels = true;
                self.send(slot, ProbeRequest::SentinelList, turn);
            }
            Reply::Array(_) => {
                self.sighting.shows_sentinels(true);
                if std::mem::take(&mut self.had_sentinels) {
                    turn.actions.push(ProbeAction::SentinelsLeft);
                }
            }
            Reply::Error(text) => {
                self.sighting.shows_sentinels(false);
                if !is_temporary_error(text)
                    && let Some(open) = self.connection(slot).open()
                {
                    open.hid_sentinels_at = Some(turn.now);
                }
            }
            Reply::Bulk(list) => {
                self.sighting.shows_sentinels(true);
                let group = self.context.group.id;
                let hello = |id, ip| SentinelHello { group, id, address: Address { ip, port: 0 } };
                let found = sentinel_subscribers(list).into_iter().map(|watcher| hello(watcher.id, watcher.ip));
                turn.actions.extend(found.map(ProbeAction::NoteSentinel));
            }
            _ => {}
        }
    }
}

/// Parses the reply to `CONFIG GET save`; `None` if the command is refused, or the server has no
/// such setting.
fn has_save_points(answer: &Reply) -> Option<bool> {
    match answer {
        Reply::Array(items) => match items.as_slice() {
            [_, Reply::Bulk(points)] => Some(!points.is_empty()),
            _ => None,
        },
        _ => None,
    }
}

/// Classifies a reply to PING, and returns the error text to show.
fn ping_answer(answer: &Reply) -> (PingReply, &str) {
    match answer {
        Reply::Simple(text) if text == "PONG" => (PingReply::Pong, ""),
        Reply::Error(text) if is_not_ready_error(text) => (PingReply::NotReady, text),
        Reply::Error(text) if text.starts_with("BUSY") => (PingReply::Busy, text),
        Reply::Error(text) if is_access_error(text) => (PingReply::Locked, text),
        Reply::Error(text) => (PingReply::Unacceptable, text),
        _ => (PingReply::Unacceptable, "unexpected answer to ping"),
    }
}

/// INFO interval while the group is on alert or the instance is unsettled.
const INFO_FAST_MS: DurationMs = 1_000;
/// INFO interval for a primary without replicas: a new replica can replace it only once it is
/// discovered.
const INFO_ALONE_MS: DurationMs = 2_000;
/// The down-after for a member without an address. Another process has its former one, so there is
/// no point in waiting longer.
const NO_ADDRESS_MS: DurationMs = 1_000;

/// Keeps a probe in line with its inputs: settings, the recorded role, the probe level and the
/// group's alert state.
impl InstanceProbe {
    /// Applies changes of the context, the settings or the probe level. `old` is the previous
    /// context, if it has just changed.
    fn apply_context(&mut self, old: Option<&GroupContext>, turn: &mut ProbeTurn<'_>) {
        let now = turn.now;
        let same_settings = Arc::ptr_eq(turn.runtime_settings, &self.runtime_settings);
        let before = *self.detector.rules();
        let pace = self.pace(now);
        if old.is_none() && same_settings && pace == before.level {
            return;
        }
        self.runtime_settings = turn.runtime_settings.clone();
        let rules = rules(&self.context.group, self.address, pace, turn);
        self.detector.configure(rules);
        let requested = old.is_some_and(|old| self.context.wants_info_since(old));
        let now_alert = rules.level == ProbeLevel::Alert && before.level != ProbeLevel::Alert;
        if rules.recorded_role != before.recorded_role || now_alert {
            self.ping_at = now;
            self.info_at = now;
        } else if requested {
            self.info_at = now;
        }
        self.ping_at = self.ping_at.min(self.phase.next(now, rules.period_ms()));
        if before.level == ProbeLevel::Remote && !matches!(rules.level, ProbeLevel::Remote | ProbeLevel::Alert) {
            // Spread the INFO requests, because a new leader starts probing thousands of instances at once.
            let soon = self.phase.next(now, INFO_FAST_MS);
            self.info_asked_at = soon.minus(self.info_period_ms(turn.settings));
            self.info_at = self.info_at.min(soon);
        }
        if let Some(old) = old.filter(|old| !Arc::ptr_eq(&old.group, &self.context.group)) {
            self.follow_config(&old.group.config, turn);
        }
        if rules.recorded_role != before.recorded_role {
            // Subscribers know the instance as down under its former role: publish it as down under the new one, too.
            self.announce_verdict(Verdict::Unknown, turn);
            // A former primary that has just restarted takes the writes of clients with the old address, until it is seen and demoted.
            self.pause.reset();
            self.connect_at = self.connect_at.min(now);
        }
    }

    /// Returns the current probe level.
    fn pace(&self, now: Instant) -> ProbeLevel {
        if self.context.is_alert(now) {
            return ProbeLevel::Alert;
        }
        let recorded = self.context.group.recorded_role(self.address);
        self.context.levels.level_for(recorded, &self.detector, self.is_connected())
    }

    /// Returns the current INFO interval.
    fn info_period_ms(&self, settings: &ProbeSettings) -> DurationMs {
        let rules = self.detector.rules();
        // Poll fast while an instance is loading, unlinked, a stray master or refusing writes, to see that end soon.
        let unsettled = |info: &InstanceInfo| {
            info.loading
                || match info.role {
                    Role::Replica => !info.primary_link_up,
                    Role::Primary => rules.recorded_role == Role::Replica,
                }
        };
        let fast = rules.level == ProbeLevel::Alert
            || self.detector.reports_wrong_role()
            || self.sighting.last_info().is_none_or(unsettled)
            || self.sighting.lacks_info()
            || self.sighting.refuses_writes();
        let usual_ms = match rules.level {
            ProbeLevel::Remote => settings.info_every_ms.max(REMOTE_MS),
            _ => settings.info_every_ms,
        };
        let calm_ms = self.runtime_settings.changed_ms(DebugPeriod::Info).unwrap_or(usual_ms);
        if fast {
            INFO_FAST_MS.min(calm_ms)
        } else if self.may_get_its_first_replica() {
            INFO_ALONE_MS.min(calm_ms)
        } else {
            calm_ms
        }
    }

    /// Whether this node leads, or may lead next, and the instance is a primary without a known replica.
    fn may_get_its_first_replica(&self) -> bool {
        let group = &self.context.group;
        let may_lead = matches!(self.context.levels.replicas, ProbeLevel::Calm | ProbeLevel::Sparse);
        may_lead && group.primary == self.address && group.members.len() == 1
    }

    /// Sends `CLIENT SETNAME` again if the client name has changed.
    fn rename(&mut self, turn: &mut ProbeTurn<'_>) {
        if std::mem::replace(&mut self.named, turn.name_version) != turn.name_version {
            for slot in [ConnectionSlot::A, ConnectionSlot::B] {
                self.send(slot, ProbeRequest::Name, turn);
            }
        }
    }

    fn is_connected(&self) -> bool {
        matches!(self.connections[self.main as usize], ProbeConnection::Open(_))
    }

    /// Reconnects if the group's credentials or TLS setting changed, and applies changed command
    /// renames.
    fn follow_config(&mut self, old: &GroupConfig, turn: &mut ProbeTurn<'_>) {
        let new = &self.context.group.config;
        let same_login = old.connection_params() == new.connection_params();
        if same_login && old.renamed == new.renamed {
            return;
        }
        let (now, main) = (turn.now, self.main);
        if same_login
            && self.connection(main.other()).is_none()
            && let Some(open) = self.connection(main).open()
        {
            // A renamed command needs no reconnect, so keep the connection and the state that depends on it.
            open.hid_sentinels_at = None;
            open.has_asked_dir = false;
            turn.actions.push(ProbeAction::RenameCommands(main));
            self.ping_at = now;
            self.info_at = now;
            return;
        }
        self.close(main, turn);
        self.close(main.other(), turn);
        self.pause.reset();
        self.connect_at = now;
    }
}

fn rules(group: &Group, address: Address, pace: ProbeLevel, turn: &ProbeTurn<'_>) -> DetectorRules {
    let config = &group.config;
    DetectorRules {
        recorded_role: group.recorded_role(address),
        down_after_ms: match address.is_placeholder() {
            true => config.effective_down_after_ms().min(NO_ADDRESS_MS),
            false => config.effective_down_after_ms(),
        },
        busy_down_after_ms: config.busy_down_after_ms,
        refused_after_ms: config.refused_after_ms,
        reboot_down_after_ms: config.reboot_down_after_ms,
        min_interval_ms: turn.settings.min_interval_ms,
        max_interval_ms: turn.runtime_settings.period_ms(DebugPeriod::Ping),
        level: pace,
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
