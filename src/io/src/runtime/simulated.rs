//! The runtime of a simulated machine.

use std::io;
use std::time::Duration;

use tokio::runtime::Handle;

use crate::tasks::Tasks;

pub struct Runtime(Handle);

impl Runtime {
    pub fn start(_name: &str) -> io::Result<Self> {
        Handle::try_current().map(Self).map_err(io::Error::other)
    }

    /// Returns the current runtime, which does not batch.
    pub fn start_batching(name: &str, _pause: Duration, _from_tasks: usize) -> io::Result<Self> {
        Self::start(name)
    }

    pub fn handle(&self) -> &Handle {
        &self.0
    }

    pub async fn run<T: Send + 'static>(
        &self,
        _tasks: &Tasks,
        _name: &'static str,
        task: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        Some(task.await)
    }
}

/// Runs the jobs sequentially.
pub fn run_all(works: Vec<Box<dyn FnOnce() + Send + '_>>) {
    works.into_iter().for_each(|work| work());
}
