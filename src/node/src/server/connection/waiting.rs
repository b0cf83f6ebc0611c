//! Waits for I/O, events and timeouts between a connection's steps, and handles each wakeup.

use std::future::poll_fn;
use std::io;
use std::task::Poll;
use std::time::Duration;

use cfgserver_api::commands::DeferredReply;
use cfgserver_api::status::DocumentKind;
use cfgserver_io::net::Stream;
use cfgserver_model::GroupName;
use cfgserver_model::resp::Reply;
use cfgserver_state::sentinel::errors;
use tracing::info;

use super::hold::RequestDelay;
use super::{ClientConnectionPhase, Connection, PendingWrite, ReplyAtRevision, WriteStage};
use crate::events::Subscription;
use crate::server::ServerState;
use crate::server::close_signal::CloseReason;
use crate::server::input::SocketReadResult;

/// Timeout for a connection to close while the server is stopping.
const DRAIN_CLOSE_TIMEOUT: Duration = Duration::from_millis(800);

/// Why a waiting connection woke up.
pub(super) enum ConnectionWakeup {
    Readable,
    Writable,
    Events,
    /// The cluster has executed or refused the write.
    Written(ReplyAtRevision),
    /// The delayed request can be retried.
    Resumed,
    /// A partial request or a TLS handshake timed out.
    Incomplete,
    Killed,
    Draining,
    CloseTimeout,
}

impl From<CloseReason> for ConnectionWakeup {
    fn from(reason: CloseReason) -> Self {
        match reason {
            CloseReason::Killed => Self::Killed,
            CloseReason::Draining => Self::Draining,
        }
    }
}

impl Connection {
    pub(super) async fn wait(&mut self, stream: &Stream) -> io::Result<ConnectionWakeup> {
        let open = self.phase == ClientConnectionPhase::Open;
        let room = self.has_room();
        // While a request is held the socket is read, to notice a client that disconnects; but at most one more
        // request.
        let held = self.hold.is_some() && self.requests.len() == 1 && self.input.is_exhausted();
        let reading = open && room && self.write.is_none() && (held || !self.has_more());
        let incomplete_since = self.input.incomplete_since().filter(|_| reading);
        let has_received = self.input.has_received();
        if has_received || !stream.awaits_handshake() {
            self.securing_since = None;
        } else if self.securing_since.is_none() {
            self.securing_since = Some(self.shared.clock.now());
        }
        let deadline = match self.securing_since {
            Some(since) => Some(since.plus(self.shared.options.handshake_ms)),
            None => incomplete_since.map(|since| since.plus(self.shared.options.partial_request_timeout_ms)),
        };
        // An event that waits for the reply to a write holds back all later events.
        let sends_events = room && self.write.as_ref().is_none_or(|write| write.held_event.is_none());
        let close_signal = self.registration.close_signal();
        if reading && has_received && deadline.is_none() && self.is_idle() {
            // This path runs tens of thousands of times a second: it polls only what can happen to an idle connection.
            let subscription = self.subscription.as_ref();
            return poll_fn(|context| {
                if let Poll::Ready(reason) = close_signal.poll_reason(context) {
                    return Poll::Ready(Ok(reason.into()));
                }
                if let Poll::Ready(ready) = stream.poll_readable(context) {
                    return Poll::Ready(ready.map(|()| ConnectionWakeup::Readable));
                }
                match subscription.map_or(Poll::Pending, |subscription| subscription.poll_ready(context)) {
                    Poll::Ready(()) => Poll::Ready(Ok(ConnectionWakeup::Events)),
                    Poll::Pending => Poll::Pending,
                }
            })
            .await;
        }
        tokio::select! {
            biased;
            () = close_signal.killed(), if self.phase != ClientConnectionPhase::Closed => Ok(ConnectionWakeup::Killed),
            () = close_signal.draining(), if open && has_received => Ok(ConnectionWakeup::Draining),
            ready = stream.readable(), if reading => ready.map(|()| ConnectionWakeup::Readable),
            // After `readable`: a first request that has already arrived is answered, and the connection is not reset.
            () = close_signal.draining(), if open => Ok(ConnectionWakeup::Draining),
            ready = stream.writable(), if !self.output.is_empty() || stream.has_unsent() => ready.map(|()| ConnectionWakeup::Writable),
            () = events(&mut self.subscription, sends_events) => Ok(ConnectionWakeup::Events),
            reply = written(&mut self.write) => Ok(ConnectionWakeup::Written(reply)),
            () = resumed(self.hold, &self.shared) => Ok(ConnectionWakeup::Resumed),
            () = self.shared.clock.sleep_until(deadline.unwrap_or_default()), if deadline.is_some() => {
                Ok(ConnectionWakeup::Incomplete)
            }
            () = close_timeout(&self.shared), if !open => Ok(ConnectionWakeup::CloseTimeout),
        }
    }

    /// Whether only a request or an event can come next.
    fn is_idle(&self) -> bool {
        self.write.is_none() && self.hold.is_none() && self.output.is_empty()
    }

    pub(super) fn react(&mut self, woken: ConnectionWakeup, stream: &Stream) -> io::Result<()> {
        match woken {
            ConnectionWakeup::Readable => match self.input.read(stream)? {
                SocketReadResult::Bytes(count) => {
                    self.shared.counters.input(count);
                    if self.hold.is_none() {
                        self.deferred_since = None;
                    }
                }
                SocketReadResult::Nothing => {}
                SocketReadResult::End if matches!(self.hold, Some(RequestDelay::Pause(_))) => {
                    self.phase = ClientConnectionPhase::Closed
                }
                SocketReadResult::End => self.phase = ClientConnectionPhase::Finishing(None),
            },
            // The next step sends and delivers.
            ConnectionWakeup::Writable | ConnectionWakeup::Events | ConnectionWakeup::Resumed => {}
            ConnectionWakeup::Killed | ConnectionWakeup::CloseTimeout => self.phase = ClientConnectionPhase::Closed,
            ConnectionWakeup::Written(reply) => self.written(reply),
            ConnectionWakeup::Incomplete if self.securing_since.is_some() => {
                let limit_ms = self.shared.options.handshake_ms;
                let id = self.registration.id();
                info!(target: "cfgserver::server", id, limit_ms, "connection closed: no TLS handshake");
                self.phase = ClientConnectionPhase::Closed;
            }
            ConnectionWakeup::Incomplete => {
                let limit_ms = self.shared.options.partial_request_timeout_ms;
                let id = self.registration.id();
                info!(target: "cfgserver::server", id, limit_ms, "connection closed: incomplete request");
                let error = format!("ERR Protocol error: request not complete after {limit_ms} ms");
                self.phase = ClientConnectionPhase::Finishing(Some(error));
            }
            ConnectionWakeup::Draining if self.input.has_received() => {
                self.phase = ClientConnectionPhase::Finishing(None)
            }
            ConnectionWakeup::Draining => self.phase = ClientConnectionPhase::Reset,
        }
        Ok(())
    }

    /// Delays the reply to a wrong password. Later requests on this connection wait for it.
    pub(super) fn reply_later(&mut self, reply: Reply) {
        let over = self.shared.delay_failed_auth(self.session.peer());
        self.reply_after(None, async move {
            over.await;
            (reply, 0)
        });
    }

    /// Renders an expensive reply on the survey thread. Later requests on this connection wait for
    /// it.
    pub(super) fn survey(&mut self, survey: DeferredReply) {
        let made = self.shared.clone().survey(survey);
        self.reply_after(
            None,
            async move { (made.await.unwrap_or(Reply::error(errors::LOADING)), 0) },
        );
    }

    /// Replies with a JSON document that includes the leader's data. Later requests on this
    /// connection wait for it.
    pub(super) fn document(&mut self, made: DeferredReply, whole: DocumentKind) {
        let deputy = self.session.internal_session(self.shared.clock.now());
        let made = self.shared.clone().complete_document(deputy, made, whole);
        self.reply_after(None, async move { (made.await, 0) });
    }

    /// Sends a reply when the future resolves; later requests on this connection wait for it.
    /// `monitors` is the group that the request adds, if any.
    pub(super) fn reply_after(
        &mut self,
        monitors: Option<GroupName>,
        reply: impl Future<Output = ReplyAtRevision> + Send + 'static,
    ) {
        self.write = Some(PendingWrite {
            stage: WriteStage::Running(Box::pin(reply)),
            monitors,
            held_event: None,
        });
    }

    /// Records the reply to a write. For a subscriber the next step sends it, in order with the
    /// write's events.
    fn written(&mut self, reply: ReplyAtRevision) {
        if let Some(write) = &mut self.write {
            write.stage = WriteStage::Done(reply);
        }
        if self.subscription.is_none() {
            self.reply_to_write();
        }
    }
}

/// Resolves when there is an event, if events can be sent now, and always when the subscription is closed.
async fn events(subscription: &mut Option<Subscription>, sends_events: bool) {
    match subscription {
        Some(subscription) if sends_events => subscription.ready().await,
        Some(subscription) => subscription.closed().await,
        None => std::future::pending().await,
    }
}

/// Resolves when a closing connection made no progress for too long: the client may have stopped reading.
async fn close_timeout(shared: &ServerState) {
    let limit = if shared.tasks.stopping().is_cancelled() {
        DRAIN_CLOSE_TIMEOUT
    } else {
        Duration::from_millis(shared.options.partial_request_timeout_ms)
    };
    tokio::time::sleep(limit).await;
}

async fn resumed(hold: Option<RequestDelay>, shared: &ServerState) {
    match hold {
        Some(hold) => hold.wait(shared).await,
        None => std::future::pending().await,
    }
}

async fn written(write: &mut Option<PendingWrite>) -> ReplyAtRevision {
    match write {
        Some(PendingWrite {
            stage: WriteStage::Running(reply),
            ..
        }) => reply.await,
        _ => std::future::pending().await,
    }
}
