//! A client connection: requests are answered in order, with events interleaved between replies.
//!
//! The connection works in steps. Each step loads the board's state once, delivers the events up to
//! its revision, and answers requests from that same state, so a client never sees an older state
//! after a newer one. It then writes all output at once.
//!
//! Backpressure: while more than `output_bytes_high` is unsent, the connection reads nothing,
//! answers nothing and takes no events from the hub. This throttles a client that sends without
//! reading. A subscriber's queue fills up in the hub, and its connection is then closed.

mod events;
mod hold;
mod waiting;

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use cfgserver_api::commands::{Effect, LocalAction, Session, dispatch};
use cfgserver_api::view::{ListenerMode, Stats, View};
use cfgserver_io::net::Stream;
use cfgserver_io::runtime::Runtime;
use cfgserver_io::tls::TlsError;
use cfgserver_leader::messages::{Requester, WriteReply};
use cfgserver_model::access::DenialReason;
use cfgserver_model::resp::{Reply, Request};
use cfgserver_model::{GroupName, Instant, Revision};
use cfgserver_state::sentinel::RenderedEvent;
use futures_util::future::BoxFuture;
use hold::RequestDelay;
use tracing::{debug, trace, warn};

use super::classify::{is_auth, is_http, reads_counters, subscribes};
use super::input::Input;
use super::local::with_random_bytes;
use super::output::Output;
use super::registry::Registration;
use super::socket::{address_text, close, reset};
use super::threads::serve_on;
use super::topics::Topics;
use super::{ServerState, users};
use crate::events::Subscription;
use crate::proxies::ConnectedProxy;

/// Maximum number of requests handled per step, so that a busy connection does not starve the
/// others on its thread.
const STEP_REQUESTS_MAX: usize = 128;
/// High watermark for a subscriber's unsent output. Further events wait in the hub, where all
/// subscribers share them.
const SUBSCRIBER_BYTES_HIGH: usize = 16 << 10;

pub(super) async fn serve(
    stream: Stream,
    listener_mode: ListenerMode,
    registration: Registration,
    shared: Arc<ServerState>,
) {
    let input = Input::new(shared.options.limits);
    Connection::new(&stream, listener_mode, registration, input, shared)
        .run(stream)
        .await;
}

/// Serves a connection whose first request was read already.
pub(super) async fn serve_from(
    stream: Stream,
    listener_mode: ListenerMode,
    registration: Registration,
    (input, first): (Input, Request),
    shared: Arc<ServerState>,
) {
    let mut connection = Connection::new(&stream, listener_mode, registration, input, shared);
    connection.requests.push_back(first);
    connection.run(stream).await;
}

struct Connection {
    shared: Arc<ServerState>,
    registration: Registration,
    session: Session,
    input: Input,
    /// Decoded requests that are not answered yet.
    requests: VecDeque<Request>,
    output: Output,
    subscription: Option<Subscription>,
    /// Whether the connection has been assigned its subscriber thread.
    on_subscriber_thread: bool,
    /// The subscriptions that the registry has counted.
    topics: Topics,
    /// Revision of the state from which requests were last answered.
    revision: Revision,
    /// Revision of the last ACL user change in that state.
    users_changed: Revision,
    /// Whether the registry's `CLIENT LIST` and `INFO` data for this connection is stale.
    listing_outdated: bool,
    write: Option<PendingWrite>,
    /// Registration of the client as a Sentinel-aware proxy, if it is one.
    proxy: Option<ConnectedProxy>,
    /// Why the next request has to wait.
    hold: Option<RequestDelay>,
    /// When the current batch of pipelined requests was first deferred for a better reply.
    deferred_since: Option<Instant>,
    /// Since when the server has been waiting for the client's TLS handshake.
    securing_since: Option<Instant>,
    phase: ClientConnectionPhase,
}

/// A write that the cluster is executing. It blocks later requests, but not events.
struct PendingWrite {
    stage: WriteStage,
    /// The group that this write adds. Its `+monitor` event is sent after the reply.
    monitors: Option<GroupName>,
    /// The `+monitor` event that is waiting for the reply. Later events stay in the hub.
    held_event: Option<Arc<RenderedEvent>>,
}

impl PendingWrite {
    fn holds(&self, event: &RenderedEvent) -> bool {
        let monitored = event.monitored.as_ref().map(|(name, _)| name);
        monitored.is_some() && monitored == self.monitors.as_ref()
    }
}

enum WriteStage {
    /// The cluster has not replied yet.
    Running(BoxFuture<'static, ReplyAtRevision>),
    /// The outcome is known, but events that precede the reply may still be unsent.
    Done(ReplyAtRevision),
}

/// A reply, with the revision up to which events must be sent before it.
type ReplyAtRevision = (Reply, Revision);

/// Lifecycle phase of a client connection.
#[derive(Clone, Debug, PartialEq, Eq)]
enum ClientConnectionPhase {
    Open,
    /// Nothing more is read. The requests that were read are answered, then this error is sent, if there is one.
    Finishing(Option<String>),
    /// No further request is answered. The output is sent, then the connection is closed.
    Flushing,
    /// Closed at once, unsent output is dropped.
    Closed,
    /// Reset immediately: the server is stopping and the client never sent anything.
    Reset,
}

/// The action that a connection takes after a step.
enum AfterConnectionStep {
    Wait,
    Step,
    /// Pass the connection to the peer transport: another node sent this request.
    HandOver(Request),
    /// Move to a subscriber thread, because a pending request subscribes.
    Move,
    Close,
}

impl Connection {
    fn new(
        stream: &Stream,
        listener_mode: ListenerMode,
        registration: Registration,
        input: Input,
        shared: Arc<ServerState>,
    ) -> Self {
        let (peer, local) = (address_text(stream.peer_addr()), address_text(stream.local_addr()));
        trace!(target: "cfgserver::server", id = registration.id(), peer, "connected");
        let session = Session::new(listener_mode, registration.id(), peer, local, shared.clock.now());
        Self {
            shared,
            registration,
            session,
            input,
            requests: VecDeque::new(),
            output: Output::default(),
            subscription: None,
            on_subscriber_thread: false,
            topics: Topics::default(),
            revision: 0,
            users_changed: 0,
            listing_outdated: false,
            write: None,
            proxy: None,
            hold: None,
            deferred_since: None,
            securing_since: None,
            phase: ClientConnectionPhase::Open,
        }
    }

    async fn run(self, stream: Stream) {
        self.update_listing();
        self.run_here(stream).await;
    }

    /// Serves the connection on this thread, until it is closed, handed over or moved.
    async fn run_here(mut self, stream: Stream) {
        let shared = self.shared.clone();
        loop {
            match self.step(&stream, &shared) {
                Ok(AfterConnectionStep::Wait) => {}
                Ok(AfterConnectionStep::Step) => {
                    tokio::task::yield_now().await;
                    continue;
                }
                Ok(AfterConnectionStep::HandOver(request)) => return self.hand_over(stream, request).await,
                Ok(AfterConnectionStep::Move) => match shared.threads.for_subscriber() {
                    Some(thread) => return self.move_to(thread, stream),
                    None => continue,
                },
                Ok(AfterConnectionStep::Close) => break,
                Err(error) => return self.log_lost(&error),
            }
            let woken = self.wait(&stream).await;
            if let Err(error) = woken.and_then(|woken| self.react(woken, &stream)) {
                return self.log_lost(&error);
            }
        }
        if self.phase == ClientConnectionPhase::Reset {
            reset(stream);
        } else if self.phase == ClientConnectionPhase::Flushing {
            close(&stream, &self.shared).await;
        }
        trace!(target: "cfgserver::server", id = self.registration.id(), "closed");
    }

    fn move_to(self, thread: &Runtime, stream: Stream) {
        let tasks = self.shared.tasks.clone();
        let run = |stream| -> BoxFuture<'static, ()> { Box::pin(self.run_here(stream)) };
        serve_on(thread, &tasks, "subscriber", stream, run);
    }

    /// Delivers events, answers requests, and sends as much as the socket accepts.
    fn step(&mut self, stream: &Stream, shared: &ServerState) -> io::Result<AfterConnectionStep> {
        let now = self.shared.clock.now();
        self.take_requests(now);
        if !self.on_subscriber_thread && self.requests.iter().any(subscribes) {
            self.on_subscriber_thread = true;
            return Ok(AfterConnectionStep::Move);
        }
        if let Some(request) = self.answer(now, shared) {
            return Ok(AfterConnectionStep::HandOver(request));
        }
        self.finish();
        if std::mem::take(&mut self.listing_outdated) {
            self.update_listing();
            self.update_topics();
            if let Some(login) = self.session.login() {
                self.registration.set_login(login, self.revision);
            }
        }
        self.output.send(stream, shared)?;
        Ok(self.next())
    }

    /// Moves complete requests from the input into the queue.
    fn take_requests(&mut self, now: Instant) {
        let must_log_in = users::must_log_in(&self.session, &self.shared);
        self.input.set_limits(users::limits(must_log_in, &self.shared));
        while self.requests.len() < STEP_REQUESTS_MAX && self.reads_requests() {
            let last = self.requests.back();
            if last.is_some_and(|last| self.is_from_peer(last) || (must_log_in && is_auth(last))) {
                // What follows has other limits: those of the peer transport, or of a client that has logged in.
                return;
            }
            match self.input.next(now) {
                Ok(Some(request)) => self.requests.push_back(request),
                Ok(None) => return,
                Err(error) => {
                    debug!(target: "cfgserver::server", id = self.registration.id(), %error, "protocol error");
                    self.phase = ClientConnectionPhase::Finishing(Some(format!("ERR Protocol error: {error}")));
                }
            }
        }
    }

    /// Whether a peer sent the request. The port for Sentinel-aware proxies accepts no peers.
    fn is_from_peer(&self, request: &Request) -> bool {
        self.session.listener_mode() != ListenerMode::LegacyProxy && self.shared.peers.is_peer_request(request.name())
    }

    /// Whether buffered input is still decoded. This continues after a half-close, because the
    /// client sent those requests before it.
    fn reads_requests(&self) -> bool {
        matches!(
            self.phase,
            ClientConnectionPhase::Open | ClientConnectionPhase::Finishing(None)
        )
    }

    /// Delivers events and answers requests, all from one state. Returns the request of another node, if there is one.
    fn answer(&mut self, now: Instant, shared: &ServerState) -> Option<Request> {
        if matches!(
            self.phase,
            ClientConnectionPhase::Flushing | ClientConnectionPhase::Closed | ClientConnectionPhase::Reset
        ) {
            self.subscription = None;
            return None;
        }
        self.update_subscription();
        if self.subscription.is_none() && self.revision_before_reply().is_some() {
            self.reply_to_write();
        }
        if self.requests.is_empty() && self.subscription.is_none() {
            return None;
        }
        // The hub enqueues events before it publishes their state: all events of this state are in the subscription.
        let (node, state) = shared.present();
        (self.revision, self.users_changed) = (state.revision(), state.header().users_changed);
        // Only INFO needs the counters, and reading them takes a lock.
        let stats = if self.requests.iter().any(reads_counters) {
            shared.stats(state.revision())
        } else {
            Stats::default()
        };
        let view = shared.view(state, &node, &stats, now);
        self.deliver(&view);
        self.hold = None;
        while self.can_answer() {
            let request = self.requests.pop_front()?;
            if self.is_from_peer(&request) && !self.session.subscribed() {
                return Some(request);
            }
            self.hold = self.delay_for(&request, &view);
            if self.hold.is_some() {
                self.requests.push_front(request);
                return None;
            }
            self.carry_out(&request, &view);
        }
        None
    }

    fn can_answer(&self) -> bool {
        let open = matches!(
            self.phase,
            ClientConnectionPhase::Open | ClientConnectionPhase::Finishing(_)
        );
        open && self.write.is_none() && self.hold.is_none() && self.has_room()
    }

    fn has_room(&self) -> bool {
        let mut high = self.shared.options.output_bytes_high;
        if self.on_subscriber_thread {
            high = high.min(SUBSCRIBER_BYTES_HIGH);
        }
        self.output.len() < high
    }

    fn carry_out(&mut self, request: &Request, view: &View<'_>) {
        self.shared.counters.command();
        if request.name().eq_ignore_ascii_case(b"CLIENT") {
            // CLIENT LIST shows this connection as well.
            self.update_listing();
        }
        if is_http(request) {
            warn!(target: "cfgserver::server", id = self.registration.id(), "connection closed: HTTP request");
            self.phase = ClientConnectionPhase::Closed;
            return;
        }
        self.session.look_ahead(request, self.requests.front());
        let effect = dispatch(&mut self.session, view, request);
        self.registration.set_last_request(self.session.last_request());
        self.listing_outdated |= self.session.take_list_line_changed();
        self.take_effect(effect);
        if subscribes(request) {
            self.recognise_proxy(&view.state);
        }
    }

    fn take_effect(&mut self, effect: Effect) {
        match effect {
            Effect::Reply(reply) => self.put(&reply),
            Effect::Local { act, then } => {
                let wrong_password =
                    matches!(&act, LocalAction::Denied(denial) if denial.reason == DenialReason::Login);
                self.shared.act(act, self.session.peer());
                match *then {
                    Effect::Reply(reply) if wrong_password => self.reply_later(reply),
                    then => self.take_effect(then),
                }
            }
            Effect::Random(render) => self.put(&with_random_bytes(render)),
            Effect::Deferred(survey) => self.survey(survey),
            Effect::Document { made, whole } => self.document(made, whole),
            Effect::Write { write, render } => {
                let requester = Requester {
                    users: Some(self.users_changed),
                    by: Some(Arc::new(self.session.author())),
                };
                let monitors = write.monitors().cloned();
                let written = self.shared.writes.write(write, requester);
                self.reply_after(monitors, async move {
                    let result = written.await;
                    let revision = match &result {
                        Ok(WriteReply::Outcome { revision, .. }) => *revision,
                        _ => 0,
                    };
                    (render(result), revision)
                });
            }
            Effect::Close(reply) => {
                self.put(&reply);
                self.phase = ClientConnectionPhase::Flushing;
            }
            Effect::Drop => self.phase = ClientConnectionPhase::Flushing,
        }
    }

    fn put(&mut self, reply: &Reply) {
        if matches!(reply, Reply::Error(_)) {
            self.shared.counters.error_reply();
        }
        self.output.put(reply, self.session.protocol());
    }

    /// Ends [`ClientConnectionPhase::Finishing`] when every request that was read is answered.
    fn finish(&mut self) {
        let answered = self.requests.is_empty() && self.write.is_none();
        match &mut self.phase {
            ClientConnectionPhase::Finishing(None) if answered && self.input.is_exhausted() => {
                self.phase = ClientConnectionPhase::Flushing
            }
            ClientConnectionPhase::Finishing(Some(error)) if answered => {
                let error = Reply::error(std::mem::take(error));
                self.phase = ClientConnectionPhase::Flushing;
                self.put(&error);
            }
            _ => {}
        }
    }

    fn next(&self) -> AfterConnectionStep {
        match self.phase {
            ClientConnectionPhase::Closed | ClientConnectionPhase::Reset => AfterConnectionStep::Close,
            ClientConnectionPhase::Flushing if self.output.is_empty() => AfterConnectionStep::Close,
            ClientConnectionPhase::Flushing => AfterConnectionStep::Wait,
            _ if self.can_answer() && self.has_more() => AfterConnectionStep::Step,
            // The reply to a write found the output full. It has room now, and perhaps no other event wakes this
            // connection.
            _ if self.has_room() && self.revision_before_reply().is_some() => AfterConnectionStep::Step,
            _ => AfterConnectionStep::Wait,
        }
    }

    fn has_more(&self) -> bool {
        !self.requests.is_empty() || (self.reads_requests() && !self.input.is_exhausted())
    }

    fn update_listing(&self) {
        self.registration
            .set_line(self.session.list_line(self.shared.clock.now()));
    }

    /// Updates the subscriptions that INFO counts, if they have changed.
    fn update_topics(&mut self) {
        let (channels, patterns) = (self.session.channels(), self.session.patterns());
        if *channels != self.topics.channels || *patterns != self.topics.patterns {
            self.topics = Topics {
                channels: channels.clone(),
                patterns: patterns.clone(),
            };
            self.registration.set_topics(self.topics.clone());
        }
    }

    /// Sends the remaining output and passes the connection to the peer transport. It still counts as a connection.
    async fn hand_over(mut self, stream: Stream, request: Request) {
        while !self.output.is_empty() {
            let writable = tokio::select! {
                biased;
                () = self.registration.close_signal().killed() => return,
                () = self.registration.close_signal().draining() => return,
                writable = stream.writable() => writable,
            };
            if let Err(error) = writable.and_then(|()| self.output.send(&stream, &self.shared)) {
                return self.log_lost(&error);
            }
        }
        self.session.mark_as_peer();
        self.update_listing();
        let Self {
            shared,
            registration,
            input,
            ..
        } = self;
        let serving = shared.peers.serve(stream, input.into_bytes(), request);
        shared.node_tasks.spawn("peer connection", async move {
            tokio::select! {
                () = serving => {}
                () = registration.close_signal().killed() => {}
            }
            drop(registration);
        });
    }

    fn log_lost(&self, error: &io::Error) {
        let peer = self.session.peer();
        let host = peer.rsplit_once(':').map_or(peer, |(host, _)| host);
        if let Some(fault) = TlsError::from_io_error(error)
            && self.shared.tls_warnings.is_due(host, self.shared.clock.now())
        {
            warn!(target: "cfgserver::server", client = host, reason = %fault, "TLS connection failed");
        }
        debug!(target: "cfgserver::server", id = self.registration.id(), %error, "connection lost");
    }
}
