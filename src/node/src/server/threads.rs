//! The threads that serve clients.
//!
//! Each has a runtime of its own, so that no connection waits for the rest of the node. A connection stays on the
//! thread that it was given when it was accepted. It moves once, when it subscribes: an event goes to all subscribers
//! at the same time, and more threads send it sooner.

use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::available_parallelism;

use cfgserver_io::net::{DetachedStream, Stream};
use cfgserver_io::runtime::Runtime;
use cfgserver_io::tasks::Tasks;
use tokio::runtime::Handle;
use tracing::info;

/// Numbers of threads that serve client connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ThreadCounts {
    /// Threads for new connections; at least one.
    pub requests: usize,
    /// Threads for subscribers, those for new connections included.
    pub subscribers: usize,
}

impl ThreadCounts {
    /// Maximum number of request threads. More would only contend for shared data.
    const REQUESTS_MAX: usize = 4;

    /// Returns the thread counts for this machine. Half of the CPUs answer requests; the rest are
    /// left for the node's other work and for local clients. Events are rare and short, so
    /// subscribers may use twice as many threads.
    pub(super) fn of_this_machine() -> Self {
        let processors = available_parallelism().map_or(1, usize::from);
        let requests = (processors / 2).clamp(1, Self::REQUESTS_MAX);
        Self { requests, subscribers: processors.min(2 * requests) }
    }
}

/// The threads, and the counters that spread connections over them.
pub(super) struct Threads {
    all: Vec<Runtime>,
    /// Number of threads, from the start of `all`, that get new connections.
    for_requests: usize,
    next_connection: AtomicUsize,
    next_subscriber: AtomicUsize,
}

impl Threads {
    pub(super) fn start(counts: ThreadCounts) -> io::Result<Self> {
        let for_requests = counts.requests.max(1);
        let all = (0..for_requests.max(counts.subscribers)).map(|_| Runtime::start("cfgserver-clients"));
        Ok(Self {
            all: all.collect::<io::Result<_>>()?,
            for_requests,
            next_connection: AtomicUsize::new(0),
            next_subscriber: AtomicUsize::new(0),
        })
    }

    pub(super) fn all(&self) -> &[Runtime] {
        &self.all
    }

    /// Returns the thread that accepts connections.
    pub(super) fn first(&self) -> &Runtime {
        &self.all[0]
    }

    /// Serves a newly accepted connection on the next thread, round-robin. Must be called on the
    /// first thread.
    pub(super) fn serve<F>(
        &self,
        tasks: &Tasks,
        name: &'static str,
        stream: Stream,
        serve: impl FnOnce(Stream) -> F + Send + 'static,
    ) where
        F: Future<Output = ()> + Send + 'static,
    {
        match self.next_connection.fetch_add(1, Ordering::Relaxed) % self.for_requests {
            0 => tasks.spawn(name, serve(stream)),
            index => serve_on(&self.all[index], tasks, name, stream, serve),
        }
    }

    /// Picks a subscriber's thread, round-robin. Returns `None` if it is the current thread.
    pub(super) fn for_subscriber(&self) -> Option<&Runtime> {
        let index = self.next_subscriber.fetch_add(1, Ordering::Relaxed) % self.all.len();
        let thread = &self.all[index];
        (thread.handle().id() != Handle::current().id()).then_some(thread)
    }
}

/// Moves a connection to another thread and serves it there.
pub(super) fn serve_on<F>(
    thread: &Runtime,
    tasks: &Tasks,
    name: &'static str,
    stream: Stream,
    serve: impl FnOnce(Stream) -> F + Send + 'static,
) where
    F: Future<Output = ()> + Send + 'static,
{
    let moved = stream.detach();
    tasks.spawn_on(name, thread.handle(), async move {
        match moved.and_then(DetachedStream::attach) {
            Ok(stream) => serve(stream).await,
            Err(error) => {
                info!(target: "cfgserver::server", %error, "connection lost while moving it to another thread")
            }
        }
    });
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used)]
mod tests {
    use super::*;

    #[test]
    fn subscribers_are_spread_over_all_threads_in_turn() {
        let counts = ThreadCounts { requests: 2, subscribers: 3 };
        let threads = Threads::start(counts).unwrap();
        let _here = threads.first().handle().enter();
        let chosen = (0..4).map(|_| threads.for_subscriber().map(|thread| thread.handle().id()));
        let expected = [0, 1, 2, 0].map(|index| (index > 0).then(|| threads.all()[index].handle().id()));
        assert_eq!(chosen.collect::<Vec<_>>(), expected);
    }
}
