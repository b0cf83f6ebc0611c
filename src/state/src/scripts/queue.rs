//! Schedules scripts: which run, wait or are retried, following the rules of Redis Sentinel 7.0.

use std::collections::VecDeque;

use cfgserver_model::{DurationMs, Instant};

use crate::scripts::CommandLine;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct JobId(u64);

/// A node's running and waiting scripts, in event order.
///
/// When the queue is full, the oldest script that is not running is dropped, because newer events
/// matter more.
#[derive(Debug, Default)]
pub struct ScriptQueue {
    jobs: VecDeque<Job>,
    next: u64,
}

#[derive(Debug)]
struct Job {
    id: JobId,
    command_line: CommandLine,
    tries: u32,
    state: JobState,
    /// The script ran for too long and was killed.
    overdue: bool,
}

/// Whether a queued script is waiting or running.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobState {
    /// Waits until this time.
    Waiting(Instant),
    /// Runs since this time, with this process id; `None` while the process is being started.
    Running(Instant, Option<u32>),
}

/// How a script's process exited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScriptExitStatus {
    Code(i32),
    Signal(i32),
}

impl std::fmt::Display for ScriptExitStatus {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Code(code) => write!(f, "exit code {code}"),
            Self::Signal(signal) => write!(f, "signal {signal}"),
        }
    }
}

/// The queue's decision about a script whose process has exited.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JobResult {
    Done,
    /// The script is started again after this many milliseconds.
    Retry(DurationMs),
    /// The script failed, and is not retried.
    Failed(CommandLine),
    /// The script is not in the queue any more.
    Unknown,
}

/// A queued script, for `SENTINEL PENDING-SCRIPTS`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PendingScript {
    pub command_line: CommandLine,
    pub tries: u32,
    pub state: JobState,
}

impl ScriptQueue {
    /// Maximum number of scripts in the queue.
    pub const JOBS_MAX: usize = 256;
    /// Maximum number of scripts that run at the same time.
    pub const RUNNING_MAX: usize = 16;
    /// Maximum number of attempts per script.
    pub const TRIES_MAX: u32 = 10;
    /// The exit code that requests a retry. Higher codes mean that a retry would fail too.
    const TRY_AGAIN: i32 = 1;

    /// Appends a script. Returns the one that was dropped to make room.
    pub fn add(&mut self, command_line: CommandLine, now: Instant) -> Option<CommandLine> {
        self.next += 1;
        self.jobs.push_back(Job {
            id: JobId(self.next),
            command_line,
            tries: 0,
            state: JobState::Waiting(now),
            overdue: false,
        });
        if self.jobs.len() <= Self::JOBS_MAX {
            return None;
        }
        let oldest = self.jobs.iter().position(|job| !job.state.is_running())?;
        self.jobs.remove(oldest).map(|job| job.command_line)
    }

    /// Returns the next script that is due, and marks it as running.
    pub fn start(&mut self, now: Instant) -> Option<(JobId, CommandLine)> {
        if self.running() >= Self::RUNNING_MAX {
            return None;
        }
        let due = |job: &&mut Job| matches!(job.state, JobState::Waiting(at) if at <= now);
        let job = self.jobs.iter_mut().find(due)?;
        job.tries += 1;
        job.state = JobState::Running(now, None);
        job.overdue = false;
        Some((job.id, job.command_line.clone()))
    }

    /// Records the process id of a started script.
    pub fn started(&mut self, id: JobId, process: u32) {
        if let Some(job) = self.jobs.iter_mut().find(|job| job.id == id)
            && let JobState::Running(_, known) = &mut job.state
        {
            *known = Some(process);
        }
    }

    /// Records that a script's process has exited. After exit code 1 or a signal, the script is
    /// retried with exponential backoff.
    pub fn ended(&mut self, id: JobId, end: ScriptExitStatus, now: Instant, retry_ms: DurationMs) -> JobResult {
        let Some(at) = self.jobs.iter().position(|job| job.id == id) else {
            return JobResult::Unknown;
        };
        let job = &mut self.jobs[at];
        let passing = matches!(end, ScriptExitStatus::Signal(_) | ScriptExitStatus::Code(Self::TRY_AGAIN));
        if passing && job.tries < Self::TRIES_MAX {
            let pause_ms = retry_ms.saturating_mul(1 << (job.tries - 1));
            job.state = JobState::Waiting(now.plus(pause_ms));
            return JobResult::Retry(pause_ms);
        }
        let command_line = std::mem::take(&mut job.command_line);
        self.jobs.remove(at);
        match end {
            ScriptExitStatus::Code(0) => JobResult::Done,
            _ => JobResult::Failed(command_line),
        }
    }

    /// Returns the path and process id of each script that has run for longer than `runtime_ms`,
    /// once per attempt.
    pub fn overdue(&mut self, now: Instant, runtime_ms: DurationMs) -> Vec<(String, u32)> {
        let mut found = Vec::new();
        for job in &mut self.jobs {
            if let JobState::Running(since, Some(process)) = job.state
                && now.since(since) > runtime_ms
                && !job.overdue
            {
                job.overdue = true;
                found.push((job.command_line.first().cloned().unwrap_or_default(), process));
            }
        }
        found
    }

    /// Returns when the next script must be started or killed.
    pub fn wake_at(&self, runtime_ms: DurationMs) -> Option<Instant> {
        let has_room = self.running() < Self::RUNNING_MAX;
        let due = |job: &Job| match job.state {
            JobState::Waiting(at) => has_room.then_some(at),
            JobState::Running(since, _) => (!job.overdue).then(|| since.plus(runtime_ms.saturating_add(1))),
        };
        self.jobs.iter().filter_map(due).min()
    }

    pub fn running(&self) -> usize {
        self.jobs.iter().filter(|job| job.state.is_running()).count()
    }

    pub fn pending(&self) -> Vec<PendingScript> {
        let shown =
            |job: &Job| PendingScript { command_line: job.command_line.clone(), tries: job.tries, state: job.state };
        self.jobs.iter().map(shown).collect()
    }
}

impl JobState {
    pub fn is_running(self) -> bool {
        matches!(self, Self::Running(..))
    }
}
