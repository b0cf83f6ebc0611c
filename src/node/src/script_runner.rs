//! Runs the groups' notification and client-reconfig scripts.
//!
//! ```text
//! events of the hub -> filter by leadership -> scripts -> Queue -> processes -> exit codes -> Queue
//!                                                                 \-> board, -script-error, -script-timeout
//! ```
//!
//! Only the leader runs scripts, unless every node is configured to. The queue is local and not
//! persisted, so a notification-script runs at most once per event. A client-reconfig-script runs
//! at least once per switch: a new leader repeats it for the switches of the last minute, except
//! those it has already handled itself.
//!
//! A full queue drops its oldest waiting script. If events arrive faster than they are handled, the
//! hub closes the subscription; the runner logs this and resubscribes.

mod process;
mod run_loop;

use std::sync::Arc;

use cfgserver_io::clock::Clock;
use cfgserver_io::tasks::Tasks;
use cfgserver_io::watch;
use cfgserver_model::ScriptPolicy;
use cfgserver_raft::consensus::Leadership;
use run_loop::RunLoop;

use crate::board::Board;
use crate::events::EventHub;

/// Dependencies of the script runner.
pub struct ScriptRunnerParts {
    /// Source of events, and destination of the service's own events.
    pub hub: Arc<EventHub>,
    /// Source of the groups' settings, and destination of the list of pending scripts.
    pub board: Arc<Board>,
    pub leadership: watch::Receiver<Leadership>,
    pub clock: Clock,
    pub tasks: Tasks,
    pub policy: ScriptPolicy,
}

/// The service that runs notification and client-reconfig scripts.
pub struct ScriptRunner;

impl ScriptRunner {
    /// Starts the service. On shutdown it kills the scripts that are still running.
    pub fn start(parts: ScriptRunnerParts) {
        let tasks = parts.tasks.clone();
        tasks.clone().spawn("scripts", async move {
            let mut run_loop = RunLoop::new(parts);
            tasks.until_stopped(run_loop.run()).await;
            run_loop.kill_all();
        });
    }
}
