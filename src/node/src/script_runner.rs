//! Runs the scripts of the groups.
//!
//! ```text
//! events of the hub -> filter by leadership -> scripts -> Queue -> processes -> exit codes -> Queue
//!                                                                 \-> board, -script-error, -script-timeout
//! ```
//!
//! Only the leader runs scripts, unless the operator wants every node to run them. The queue is local and ends with the
//! node, so a notification-script runs at most once for an event. A client-reconfig-script runs at least once for a
//! switch: a new leader runs it again for the switches of the last minute, except those for which it has run it itself.
//! What does not live here: the rules of the queue.
//!
//! Full: the queue drops its oldest waiting script. When events arrive faster than they are handled, the hub closes the
//! subscription; the runner logs that and subscribes again.

mod process;
mod run_loop;

use std::sync::Arc;

use cfgserver_io::clock::Clock;
use cfgserver_io::tasks::Tasks;
use cfgserver_io::watch;
use cfgserver_raft::consensus::Leadership;
use run_loop::RunLoop;

use crate::board::Board;
use crate::events::Hub;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Runs {
    /// None: the operator does not allow clients to set programs.
    Never,
    WhenLeading,
    Always,
}

pub struct RunnerParts {
    /// Source of events, and destination of the service's own events.
    pub hub: Arc<Hub>,
    /// Source of the groups' settings, and destination of the list of pending scripts.
    pub board: Arc<Board>,
    pub leadership: watch::Receiver<Leadership>,
    pub clock: Clock,
    pub tasks: Tasks,
    pub runs: Runs,
}

pub struct Runner;

impl Runner {
    /// Starts the service. When the tasks stop, it kills the scripts that still run.
    pub fn start(parts: RunnerParts) {
        let tasks = parts.tasks.clone();
        tasks.clone().spawn("scripts", async move {
            let mut run_loop = RunLoop::new(parts);
            tasks.until_stopped(run_loop.run()).await;
            run_loop.kill_all();
        });
    }
}
