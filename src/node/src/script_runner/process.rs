//! Spawns and kills script processes. Each has its own process group and no stdin, and inherits the
//! node's stdout and stderr.

use std::io;
use std::os::unix::process::ExitStatusExt;
use std::process::{ExitStatus, Stdio};

use cfgserver_state::scripts::{CommandLine, ScriptExitStatus};
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::process::{Child, Command};

/// Why a script could not be spawned.
pub(super) enum ScriptSpawnError {
    /// The system is out of processes or memory.
    NoProcess(io::Error),
    /// The program cannot be executed.
    NoProgram(io::Error),
}

pub(super) fn start(words: &CommandLine) -> Result<Child, ScriptSpawnError> {
    let (program, arguments) = words.split_first().map_or(("", &[][..]), |(first, rest)| (first, rest));
    let spawned =
        Command::new(program).args(arguments).stdin(Stdio::null()).process_group(0).kill_on_drop(true).spawn();
    spawned.map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock | io::ErrorKind::OutOfMemory => ScriptSpawnError::NoProcess(error),
        _ => ScriptSpawnError::NoProgram(error),
    })
}

pub(super) fn kill(process: u32) {
    if let Some(group) = i32::try_from(process).ok().and_then(Pid::from_raw) {
        // An error means that the script has already exited.
        _ = kill_process_group(group, Signal::KILL);
    }
}

/// Converts a process's exit status. An unknown status counts as killed, so that the script is
/// retried.
pub(super) fn end(status: io::Result<ExitStatus>) -> ScriptExitStatus {
    let Ok(status) = status else {
        return ScriptExitStatus::Signal(Signal::KILL.as_raw());
    };
    match (status.code(), status.signal()) {
        (Some(code), _) => ScriptExitStatus::Code(code),
        (None, signal) => ScriptExitStatus::Signal(signal.unwrap_or(Signal::KILL.as_raw())),
    }
}
