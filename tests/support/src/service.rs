//! The process of a server, which runs or not.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use super::Process;

/// How long a server may take to save its data when it is stopped.
const STOPPED: Duration = Duration::from_secs(60);

#[derive(Default)]
pub struct Service(pub(crate) Option<Process>);

impl Service {
    /// Starts it, and does not wait until it replies.
    pub fn start(&mut self, command: &mut Command, log: &Path) {
        self.0 = Some(Process::start(command, log));
    }

    pub fn is_running(&mut self) -> bool {
        self.0.as_mut().is_some_and(|process| process.ended().is_none())
    }

    /// Whether it was started, and has ended by itself since.
    pub fn has_ended(&mut self) -> bool {
        self.0.as_mut().is_some_and(|process| process.ended().is_some())
    }

    /// `kill -9`.
    pub fn kill(&mut self) {
        if let Some(process) = self.0.take() {
            process.kill();
        }
    }

    /// Ends it as a service manager does: it saves its data first.
    pub fn stop(&mut self) {
        if let Some(process) = self.0.take() {
            process.terminate(STOPPED);
        }
    }

    pub fn freeze(&mut self) {
        if let Some(process) = &mut self.0 {
            process.freeze();
        }
    }

    pub fn thaw(&mut self) {
        if self.is_running()
            && let Some(process) = &mut self.0
        {
            process.thaw();
        }
    }

    /// The number of the process, also after its end.
    pub fn id(&self) -> Option<u32> {
        self.0.as_ref().map(Process::id)
    }
}
