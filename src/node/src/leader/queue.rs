//! Requests that may take longer than a leader may be silent: each kind waits for a task of its own.

use cfgserver_leader::messages::{WriteError, WriteReply};
use cfgserver_model::By;
use cfgserver_raft::consensus::Working;
use tokio::sync::{mpsc, oneshot};

/// Requests of one kind that may wait. They come from people: more is a script gone wild, and is refused.
pub(super) const WAITING_MAX: usize = 16;

/// A request, and the way back.
pub(super) struct Asked<T> {
    pub(super) request: T,
    pub(super) by: By,
    pub(super) reply: oneshot::Sender<Result<WriteReply, WriteError>>,
}

/// Takes requests of one kind.
pub(super) struct Queue<T> {
    waiting: mpsc::Sender<Asked<T>>,
    /// What is said when too many wait.
    full: &'static str,
}

impl<T: Send + 'static> Queue<T> {
    /// The queue, and its end for the task that carries out the requests.
    pub(super) fn new(full: &'static str) -> (Self, mpsc::Receiver<Asked<T>>) {
        let (waiting, asked) = mpsc::channel(WAITING_MAX);
        (Self { waiting, full }, asked)
    }

    pub(super) fn ask(&self, request: T, by: By) -> Working {
        let (reply, replied) = oneshot::channel();
        let sent = self.waiting.try_send(Asked { request, by, reply });
        let full = self.full;
        Box::pin(async move {
            if sent.is_err() {
                return Err(WriteError::Refused(full.to_owned()));
            }
            // Dropped unanswered: the node stops.
            replied.await.unwrap_or(Err(WriteError::Unknown))
        })
    }
}
