//! Runs an operator-configured command with a timeout, and keeps the tail of its output for the
//! error message.
//!
//! A command may leave a background process that inherits its output pipes. The agent does not wait
//! for that process, but keeps draining the pipes so that it does not block on a full one.

use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cfgserver_io::lock;
use cfgserver_io::tasks::Tasks;
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::process::{Child, ChildStdin, Command};

use crate::config::FILE_PLACEHOLDER;

/// Number of trailing output bytes to keep.
const OUTPUT_BYTES_MAX: usize = 2_048;
/// Timeout for reading the remaining output after the command has exited.
const OUTPUT_DRAIN_TIMEOUT: Duration = Duration::from_millis(100);

/// Runs external commands in a fixed working directory.
#[derive(Clone)]
pub(super) struct CommandRunner {
    /// Working directory.
    pub(super) folder: PathBuf,
    pub(super) tasks: Tasks,
}

/// One invocation of an external command.
#[derive(Default)]
pub(super) struct CommandInvocation<'a> {
    /// The program and its arguments.
    pub(super) args: &'a [String],
    /// The path to substitute for `{file}`.
    pub(super) file: Option<&'a Path>,
    /// Standard input.
    pub(super) input: Vec<u8>,
    pub(super) timeout: Duration,
    /// On timeout, kill only the command rather than its whole process group.
    pub(super) spares_group: bool,
}

/// Replaces `{file}` in a command by an absolute path, because the command may have another working directory.
pub(super) fn expand(words: &[String], file: Option<&Path>) -> Vec<String> {
    let file = file.map(|path| std::path::absolute(path).unwrap_or_else(|_| path.to_owned()));
    let file = file.map(|path| path.to_string_lossy().into_owned()).unwrap_or_default();
    words.iter().map(|word| word.replace(FILE_PLACEHOLDER, &file)).collect()
}

/// Builds a command that runs in its own process group, so that Ctrl-C in the agent's terminal does
/// not reach it.
pub(super) fn prepare(words: &[String], folder: &Path) -> Command {
    let (program, arguments) = words.split_first().map_or(("", [].as_slice()), |(first, rest)| (first, rest));
    let mut command = Command::new(program);
    command.args(arguments).process_group(0);
    if folder.is_dir() {
        command.current_dir(folder);
    }
    command
}

impl CommandRunner {
    /// Runs a command to completion and returns the tail of its output. An error is one line with
    /// the exit status and the same tail.
    pub(super) async fn run(&self, job: CommandInvocation<'_>) -> Result<String, String> {
        let words = expand(job.args, job.file);
        let name = words.join(" ");
        let mut child = prepare(&words, &self.folder)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(!job.spares_group)
            .spawn()
            .map_err(|error| format!("cannot run '{name}': {error}"))?;
        let output = OutputTail::default();
        let (stdout, stderr) = (child.stdout.take(), child.stderr.take());
        let (one, two) = (output.clone(), output.clone());
        let mut reading = Box::pin(async move { _ = tokio::join!(one.read(stdout), two.read(stderr)) });
        let mut writing = Box::pin(write(child.stdin.take(), job.input));
        let mut deadline = Box::pin(tokio::time::sleep(job.timeout));
        let (mut read, mut written) = (false, false);
        let status = loop {
            tokio::select! {
                status = child.wait() => break Some(status),
                () = &mut reading, if !read => read = true,
                () = &mut writing, if !written => written = true,
                () = &mut deadline => break None,
            }
        };
        if status.is_none() {
            kill(&mut child, !job.spares_group).await;
        }
        if !read && tokio::time::timeout(OUTPUT_DRAIN_TIMEOUT, &mut reading).await.is_err() {
            self.tasks.spawn_until_stopped("output", reading);
        }
        let fault = match status {
            Some(Ok(status)) if status.success() => return Ok(output.text()),
            Some(Ok(status)) => describe(status),
            Some(Err(error)) => format!("could not be waited for: {error}"),
            None => format!("took longer than {} ms and was killed", job.timeout.as_millis()),
        };
        Err(match output.text() {
            text if text.is_empty() => format!("'{name}' {fault}"),
            text => format!("'{name}' {fault}: {text}"),
        })
    }
}

/// Describes an exit status as a sentence predicate, such as "exited with code 1".
pub(super) fn describe(status: ExitStatus) -> String {
    use std::os::unix::process::ExitStatusExt;
    match (status.code(), status.signal()) {
        (Some(code), _) => format!("exited with code {code}"),
        (None, Some(signal)) => format!("was killed by signal {signal}"),
        (None, None) => "exited".to_owned(),
    }
}

/// Sends a signal to a process, or to its whole group.
pub(super) fn signal(pid: u32, signal: Signal, group: bool) {
    let Some(pid) = i32::try_from(pid).ok().and_then(Pid::from_raw) else {
        return;
    };
    // An error means that the process has ended already.
    let _ = if group { kill_process_group(pid, signal) } else { kill_process(pid, signal) };
}

async fn kill(child: &mut Child, group: bool) {
    if let Some(pid) = child.id() {
        signal(pid, Signal::KILL, group);
    }
    // Bound the wait: a process that is blocked on a broken disk does not exit promptly, even after SIGKILL.
    let _ = tokio::time::timeout(Duration::from_secs(1), child.wait()).await;
}

async fn write(stdin: Option<ChildStdin>, input: Vec<u8>) {
    if let Some(mut stdin) = stdin {
        // A command may end without reading all of its input; only its exit code counts.
        let _ = stdin.write_all(&input).await;
        let _ = stdin.shutdown().await;
    }
}

/// The last bytes of a command's output.
#[derive(Clone, Default)]
struct OutputTail(Arc<Mutex<Vec<u8>>>);

impl OutputTail {
    async fn read(&self, from: Option<impl AsyncRead + Unpin>) {
        let Some(mut from) = from else { return };
        let mut piece = vec![0; OUTPUT_BYTES_MAX];
        while let Ok(count @ 1..) = from.read(&mut piece).await {
            let mut kept = lock(&self.0);
            kept.extend_from_slice(&piece[..count]);
            let excess = kept.len().saturating_sub(OUTPUT_BYTES_MAX);
            kept.drain(..excess);
        }
    }

    /// Returns the output joined into one line.
    fn text(&self) -> String {
        let kept = lock(&self.0);
        let text = String::from_utf8_lossy(&kept);
        let lines: Vec<&str> = text.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
        lines.join(" | ").replace(char::is_control, " ")
    }
}
