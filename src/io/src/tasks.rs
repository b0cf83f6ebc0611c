//! Task spawning. Tasks are named, traced, and joined at shutdown. No other module spawns tasks.

use std::future::Future;
use std::time::Duration;

use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{Instrument, debug_span, warn};

/// The tasks of a node, and the signal that stops them. Cheap to clone.
///
/// A panic in a task ends the process (`main.rs`): a supervisor can restart a dead process, but would not
/// notice a node in which one service is missing.
#[derive(Clone, Debug, Default)]
pub struct Tasks {
    tracker: TaskTracker,
    stop: CancellationToken,
}

impl Tasks {
    /// Spawns a task. It should end soon after [`Tasks::stopping`] resolves.
    pub fn spawn(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.tracker.spawn(placed(task.instrument(debug_span!("task", of = name))));
    }

    /// Spawns a task that is cancelled at its current await point when [`Tasks::stopping`]
    /// resolves.
    pub fn spawn_until_stopped(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn(name, self.until_stopped(task));
    }

    /// Wraps `work` so that it is cancelled at its current await point when [`Tasks::stopping`]
    /// resolves.
    pub fn until_stopped<F: Future<Output = ()>>(&self, work: F) -> impl Future<Output = ()> + use<F> {
        let stop = self.stopping();
        async move {
            tokio::select! {
                biased;
                () = stop.cancelled() => {}
                () = work => {}
            }
        }
    }

    /// Spawns a task on the given runtime instead of the current one.
    pub fn spawn_on(
        &self,
        name: &'static str,
        runtime: &tokio::runtime::Handle,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        self.tracker.spawn_on(placed(task.instrument(debug_span!("task", of = name))), runtime);
    }

    /// Returns the token that is cancelled when these tasks must stop.
    pub fn stopping(&self) -> CancellationToken {
        self.stop.clone()
    }

    /// Creates a child task set that can be stopped on its own, and also stops with its parent.
    pub fn child(&self) -> Self {
        Self { tracker: TaskTracker::new(), stop: self.stop.child_token() }
    }

    pub fn stop(&self) {
        self.stop.cancel();
    }

    /// Signals all tasks to stop and waits up to `limit` for them to finish.
    pub async fn shut_down(&self, limit: Duration) {
        self.stop();
        self.tracker.close();
        if tokio::time::timeout(limit, self.tracker.wait()).await.is_err() {
            warn!(target: "cfgserver::task", left = self.tracker.len(), "tasks still running at shutdown");
        }
    }
}

#[cfg(not(feature = "sim"))]
fn placed<F: Future>(task: F) -> F {
    task
}

#[cfg(feature = "sim")]
use crate::testing::host::on_current_host as placed;

/// Spawns a task of a simulated machine's kernel: it keeps running while the process of that machine is stopped.
#[cfg(feature = "sim")]
pub(crate) fn spawn_in_kernel(task: impl Future<Output = ()> + Send + 'static) {
    // The runtime is already gone while the simulated machine shuts down.
    if let Ok(runtime) = tokio::runtime::Handle::try_current() {
        runtime.spawn(task);
    }
}
