//! Delays a connection's next request: for `CLIENT PAUSE`, or because a better reply will soon be
//! possible.

use cfgserver_api::commands::{WaitCondition, wait_condition};
use cfgserver_api::view::View;
use cfgserver_model::resp::Request;
use cfgserver_model::{Instant, Revision};

use super::{ClientConnectionPhase, Connection};
use crate::board::StartupProgress;
use crate::server::ServerState;
use crate::server::pause::Pause;

/// Why the next request is not answered yet.
#[derive(Clone, Copy, Debug)]
pub(super) enum RequestDelay {
    Pause(Pause),
    /// The node can give a better reply soon, for example when it has caught up with its cluster.
    Deferral(Deferral),
}

/// A request deferred for a better reply: its deadline, and the startup progress and revision whose
/// change triggers a retry.
#[derive(Clone, Copy, Debug)]
pub(super) struct Deferral {
    until: Instant,
    settled: StartupProgress,
    revision: Revision,
}

impl Connection {
    /// Returns why the request must wait, if it must. No request waits while the server is
    /// stopping.
    pub(super) fn delay_for(&mut self, request: &Request, view: &View<'_>) -> Option<RequestDelay> {
        let pause = self.shared.pauses.affecting(request, view.now).map(RequestDelay::Pause);
        let hold = pause.or_else(|| self.deferral_of(request, view).map(RequestDelay::Deferral))?;
        (!self.shared.tasks.stopping().is_cancelled()).then_some(hold)
    }

    /// Returns the deferral of a request, if any. Pipelined requests share one deadline; otherwise
    /// the last of a hundred lookups would wait a hundred times as long.
    fn deferral_of(&mut self, request: &Request, view: &View<'_>) -> Option<Deferral> {
        let awaited = wait_condition(&mut self.session, view, request, self.requests.front())?;
        if awaited == WaitCondition::NextRequest && self.phase != ClientConnectionPhase::Open {
            return None;
        }
        let since = *self.deferred_since.get_or_insert(view.now);
        let until = awaited.deadline(since, view.node);
        (view.now < until).then(|| Deferral {
            until,
            settled: StartupProgress::of(view.node),
            revision: view.state.revision(),
        })
    }
}

impl RequestDelay {
    /// Resolves when the request should be tried again.
    pub(super) async fn wait(self, shared: &ServerState) {
        let deferral = match self {
            Self::Pause(pause) => return shared.pauses.wait_until_over(pause, &shared.clock).await,
            Self::Deferral(deferral) => deferral,
        };
        let (mut settled, mut revision) = (shared.board.watch_startup_progress(), shared.board.watch_revision());
        let stopping = shared.tasks.stopping();
        tokio::select! {
            biased;
            () = stopping.cancelled() => {}
            _ = settled.wait_for(|now| *now != deferral.settled) => {}
            _ = revision.wait_for(|now| *now != deferral.revision) => {}
            () = shared.clock.sleep_until(deferral.until) => {}
        }
    }
}
