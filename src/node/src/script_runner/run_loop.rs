//! The script runner's event loop: receives events, starts scripts and waits for them to exit.

use std::collections::BTreeMap;
use std::io;
use std::process::ExitStatus;
use std::sync::Arc;

use cfgserver_model::runtime_settings::DebugPeriod;
use cfgserver_model::{AnnounceMode, DurationMs, Endpoint, Event, EventKind, GroupId, Revision, ScriptPolicy, Switch};
use cfgserver_state::State;
use cfgserver_state::scripts::{
    CommandLine, JobId, JobResult, JobState, ReconfigRole, ScriptExitStatus, ScriptQueue, reconfig_script, scripts_for,
};
use cfgserver_state::sentinel::RenderedEvent;
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use tracing::{debug, info, warn};

use super::ScriptRunnerParts;
use super::process::{self, ScriptSpawnError};
use crate::events::Subscription;

/// A new leader reruns the client-reconfig-script for switches within this window, because the
/// previous leader's script may not have finished.
const REPLAY_WINDOW_MS: DurationMs = 60_000;
/// The signal that `-script-error` shows when no process could be created.
const NO_PROCESS: i32 = 99;
/// The exit code reported for a program that cannot be executed.
const NO_PROGRAM: i32 = 2;

type ScriptExit = (JobId, io::Result<ExitStatus>);

pub(super) struct RunLoop {
    parts: ScriptRunnerParts,
    events: Subscription,
    queue: ScriptQueue,
    processes: FuturesUnordered<BoxFuture<'static, ScriptExit>>,
    /// The revision at which this node became the leader; `None` on a follower.
    leads_since: Option<Revision>,
    /// For each group the revision of the last switch for which this node has run the script.
    handled_switches: BTreeMap<GroupId, Revision>,
    /// The current and the previous state. A removed group's script is found only in the previous
    /// one.
    states: [Arc<State>; 2],
    /// Whether the warning that scripts are configured but disabled was logged.
    warned_disabled: bool,
}

enum ScriptLoopInput {
    LeadershipChanged,
    /// `None` when the subscription was closed.
    Event(Option<Arc<RenderedEvent>>),
    ProcessEnded(ScriptExit),
    Timer,
}

impl RunLoop {
    pub(super) fn new(parts: ScriptRunnerParts) -> Self {
        Self {
            events: parts.hub.subscribe(),
            queue: ScriptQueue::default(),
            processes: FuturesUnordered::new(),
            leads_since: None,
            handled_switches: BTreeMap::new(),
            states: [parts.board.state(), Arc::default()],
            warned_disabled: false,
            parts,
        }
    }

    pub(super) async fn run(&mut self) {
        self.follow_leadership();
        loop {
            self.advance();
            let wake = self.queue.wake_at(self.period_ms(DebugPeriod::ScriptRuntime));
            let clock = self.parts.clock;
            let timer = async {
                match wake {
                    Some(at) => clock.sleep_until(at).await,
                    None => std::future::pending().await,
                }
            };
            let input = tokio::select! {
                biased;
                changed = self.parts.leadership.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    ScriptLoopInput::LeadershipChanged
                }
                event = self.events.next() => ScriptLoopInput::Event(event),
                Some(ended) = self.processes.next() => ScriptLoopInput::ProcessEnded(ended),
                () = timer => ScriptLoopInput::Timer,
            };
            match input {
                ScriptLoopInput::LeadershipChanged => self.follow_leadership(),
                ScriptLoopInput::Event(Some(event)) => self.handle_event(&event),
                ScriptLoopInput::Event(None) => {
                    warn!(target: "cfgserver::script", "event queue full, scripts were not run for some events");
                    self.events = self.parts.hub.subscribe();
                }
                ScriptLoopInput::ProcessEnded((id, status)) => self.ended(id, process::end(status)),
                ScriptLoopInput::Timer => {}
            }
        }
    }

    pub(super) fn kill_all(&mut self) {
        for script in self.queue.pending() {
            if let JobState::Running(_, Some(process)) = script.state {
                process::kill(process);
            }
        }
    }
}

impl RunLoop {
    /// Handles a leadership change. A new leader reruns the scripts of recent switches.
    fn follow_leadership(&mut self) {
        let leads = self.parts.leadership.borrow_and_update().is_leader;
        if leads == self.leads_since.is_some() {
            return;
        }
        if !leads {
            self.leads_since = None;
            return;
        }
        let state = self.parts.board.state();
        self.leads_since = Some(state.revision());
        let wall = self.parts.clock.cluster_time();
        let naming = state.header().shared.naming();
        let from = |switch: &Switch| Endpoint {
            address: switch.from,
            host: switch.from_host.clone().filter(|_| naming == AnnounceMode::Names),
        };
        for group in state.groups() {
            let recent = group.switches.last().filter(|switch| wall.0.saturating_sub(switch.at.0) < REPLAY_WINDOW_MS);
            if let Some(switch) = recent
                && self.mark_handled(group.id, switch.revision)
                && let Some(words) = reconfig_script(
                    group,
                    ReconfigRole::of(group, true),
                    &from(switch),
                    &group.endpoint(switch.to, naming),
                )
            {
                self.add(words);
            }
        }
    }

    /// Marks a switch as handled. Returns whether it was not handled before.
    fn mark_handled(&mut self, group: GroupId, revision: Revision) -> bool {
        let last = self.handled_switches.insert(group, revision);
        last.is_none_or(|last| last < revision)
    }

    fn handle_event(&mut self, event: &RenderedEvent) {
        let state = self.parts.board.state();
        if !Arc::ptr_eq(&state, &self.states[0]) {
            self.states.swap(0, 1);
            self.states[0] = state;
        }
        let group = |id| self.states.iter().find_map(|state| state.group(id));
        let Some(group) = event.group.and_then(group).cloned() else {
            return;
        };
        let leads = self.leads_since.is_some();
        // The previous leader has run the scripts for events from before this node took over.
        let own = self.leads_since.is_some_and(|since| event.revision.is_none_or(|revision| revision > since));
        if !own && self.parts.policy != ScriptPolicy::Always {
            return;
        }
        if let (Some(_), Some(revision)) = (&event.switch, event.revision)
            && !self.mark_handled(group.id, revision)
        {
            return;
        }
        for words in scripts_for(event, &group, ReconfigRole::of(&group, leads)) {
            self.add(words);
        }
    }

    fn add(&mut self, words: CommandLine) {
        if self.parts.board.state().is_observe_only() {
            // The cluster that manages the instances runs its own scripts.
            return;
        }
        if self.parts.policy == ScriptPolicy::Never {
            if !std::mem::replace(&mut self.warned_disabled, true) {
                warn!(
                    target: "cfgserver::script", script = words.first(),
                    "this node does not run scripts: it was started without --deny-scripts-reconfig no"
                );
            }
            return;
        }
        if let Some(words) = self.queue.add(words, self.parts.clock.now()) {
            warn!(target: "cfgserver::script", command = words.join(" "), "script queue full, oldest script dropped");
        }
    }
}

/// Starting and reaping of script processes.
impl RunLoop {
    /// Kills scripts that take too long, starts those that are due, and publishes the queue on the board.
    fn advance(&mut self) {
        let now = self.parts.clock.now();
        for (path, process) in self.queue.overdue(now, self.period_ms(DebugPeriod::ScriptRuntime)) {
            process::kill(process);
            self.announce(EventKind::ScriptTimeout { path: path.into(), process });
        }
        while let Some((id, words)) = self.queue.start(now) {
            self.start(id, &words);
        }
        let pending = self.queue.pending();
        if *self.parts.board.scripts() != pending {
            self.parts.board.set_scripts(pending);
        }
    }

    fn start(&mut self, id: JobId, words: &CommandLine) {
        match process::start(words) {
            Ok(mut child) => {
                let process = child.id().unwrap_or_default();
                debug!(target: "cfgserver::script", ?words, process, "script started");
                self.queue.started(id, process);
                self.processes.push(Box::pin(async move { (id, child.wait().await) }));
            }
            Err(ScriptSpawnError::NoProcess(error)) => {
                warn!(target: "cfgserver::script", command = words.join(" "), %error, "script not started");
                self.script_error(words, NO_PROCESS, 0);
                self.ended(id, ScriptExitStatus::Signal(NO_PROCESS));
            }
            Err(ScriptSpawnError::NoProgram(error)) => {
                warn!(target: "cfgserver::script", command = words.join(" "), %error, "script cannot be executed");
                self.ended(id, ScriptExitStatus::Code(NO_PROGRAM));
            }
        }
    }

    fn ended(&mut self, id: JobId, end: ScriptExitStatus) {
        let now = self.parts.clock.now();
        match self.queue.ended(id, end, now, self.period_ms(DebugPeriod::ScriptRetry)) {
            JobResult::Done => debug!(target: "cfgserver::script", ?id, "script succeeded"),
            JobResult::Retry(pause_ms) => {
                info!(target: "cfgserver::script", end = end.to_string(), retry_in_ms = pause_ms, "script failed, retrying");
            }
            JobResult::Failed(words) => {
                warn!(target: "cfgserver::script", command = words.join(" "), end = end.to_string(), "script failed, giving up");
                let (signal, code) = match end {
                    ScriptExitStatus::Signal(signal) => (signal, 0),
                    ScriptExitStatus::Code(code) => (0, code),
                };
                self.script_error(&words, signal, code);
            }
            JobResult::Unknown => {}
        }
    }

    fn script_error(&self, words: &CommandLine, signal: i32, code: i32) {
        self.announce(EventKind::ScriptError {
            path: words.first().map(String::as_str).unwrap_or_default().into(),
            signal,
            code,
        });
    }

    fn announce(&self, kind: EventKind) {
        self.parts.hub.publish_local(Event::local(None, kind));
    }

    fn period_ms(&self, period: DebugPeriod) -> DurationMs {
        self.parts.board.runtime_settings().period_ms(period)
    }
}
