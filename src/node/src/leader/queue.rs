//! Queues for slow leader requests. Each kind has its own task, so that it cannot stall the leader
//! loop.

use cfgserver_model::RequestedBy;
use cfgserver_protocol::{WriteError, WriteReply};
use cfgserver_raft::consensus::WriteFuture;
use tokio::sync::{mpsc, oneshot};

/// Maximum number of queued requests of one kind. More than this indicates a runaway script and is
/// rejected.
pub(super) const WAITING_MAX: usize = 16;

/// A queued request, with its author and reply channel.
pub(super) struct QueuedLeaderRequest<T> {
    pub(super) request: T,
    pub(super) by: RequestedBy,
    pub(super) reply: oneshot::Sender<Result<WriteReply, WriteError>>,
}

/// Sending side of a bounded queue for one kind of leader request.
pub(super) struct LeaderRequestQueue<T> {
    waiting: mpsc::Sender<QueuedLeaderRequest<T>>,
    /// Error message for a full queue.
    full: &'static str,
}

impl<T: Send + 'static> LeaderRequestQueue<T> {
    /// Creates the queue, and the receiver for the task that executes its requests.
    pub(super) fn new(full: &'static str) -> (Self, mpsc::Receiver<QueuedLeaderRequest<T>>) {
        let (waiting, asked) = mpsc::channel(WAITING_MAX);
        (Self { waiting, full }, asked)
    }

    /// Enqueues a request and returns a future for its reply. The request is refused if the queue
    /// is full.
    pub(super) fn submit(&self, request: T, by: RequestedBy) -> WriteFuture {
        let (reply, replied) = oneshot::channel();
        let sent = self.waiting.try_send(QueuedLeaderRequest { request, by, reply });
        let full = self.full;
        Box::pin(async move {
            if sent.is_err() {
                return Err(WriteError::Refused(full.to_owned()));
            }
            // A dropped sender means that the node is stopping.
            replied.await.unwrap_or(Err(WriteError::Unknown))
        })
    }
}
