//! A thread with its own runtime.

use std::sync::Mutex;
use std::time::Duration;
use std::{io, thread};

use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use crate::lock;
use crate::tasks::Tasks;

/// Maximum number of threads used by `run_all`, including the caller's.
const WORKERS_MAX: usize = 4;

/// A current-thread tokio runtime on a named thread. Dropping it stops both.
pub struct Runtime {
    handle: Handle,
    stop: CancellationToken,
}

impl Runtime {
    pub fn start(name: &str) -> io::Result<Self> {
        Self::build(name, &mut Builder::new_current_thread())
    }

    /// Starts a runtime that batches wake-ups while it has at least `from_tasks` tasks: when idle,
    /// it sleeps for `pause` before waiting for events. All events in that interval share one
    /// wake-up and are delayed by at most `pause`.
    pub fn start_batching(name: &str, pause: Duration, from_tasks: usize) -> io::Result<Self> {
        let mut builder = Builder::new_current_thread();
        builder.on_thread_park(move || {
            if Handle::current().metrics().num_alive_tasks() >= from_tasks {
                thread::sleep(pause);
            }
        });
        Self::build(name, &mut builder)
    }

    fn build(name: &str, builder: &mut Builder) -> io::Result<Self> {
        let runtime = builder.enable_all().build()?;
        let handle = runtime.handle().clone();
        let stop = CancellationToken::new();
        let stopped = stop.clone();
        let body = move || {
            runtime.block_on(stopped.cancelled());
            runtime.shutdown_background();
        };
        thread::Builder::new().name(name.to_owned()).spawn(body)?;
        Ok(Self { handle, stop })
    }

    pub fn handle(&self) -> &Handle {
        &self.handle
    }

    /// Runs `task` on this runtime and waits for its result. Returns `None` if the runtime stops
    /// first.
    pub async fn run<T: Send + 'static>(
        &self,
        tasks: &Tasks,
        name: &'static str,
        task: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        let (done, result) = oneshot::channel();
        tasks.spawn_on(name, &self.handle, async move { _ = done.send(task.await) });
        result.await.ok()
    }
}

impl Drop for Runtime {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

/// Runs the jobs in parallel on the calling thread and on scoped threads, at most one thread per
/// CPU, and returns when all have finished.
pub fn run_all(works: Vec<Box<dyn FnOnce() + Send + '_>>) {
    let threads = works.len().min(WORKERS_MAX);
    let works = Mutex::new(works.into_iter());
    let work_on = || {
        while let Some(work) = next(&works) {
            work();
        }
    };
    thread::scope(|scope| {
        let processors = thread::available_parallelism().map_or(1, usize::from);
        for _ in 1..threads.min(processors) {
            // Ignore a failed spawn: the calling thread runs whatever jobs remain.
            _ = thread::Builder::new().name("cfgserver-work".to_owned()).spawn_scoped(scope, work_on);
        }
        work_on();
    });
}

/// Takes the next job, releasing the lock before the job runs.
fn next<T>(works: &Mutex<std::vec::IntoIter<T>>) -> Option<T> {
    lock(works).next()
}
