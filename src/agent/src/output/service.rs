//! Checks that a proxy run by a service manager is actually serving clients.
//!
//! A restart command succeeds as soon as the process has started. A proxy that cannot read its
//! config exits right afterwards, leaving clients without Redis, so the agent checks that it
//! listens. A proxy in its own container may listen where the agent cannot see it; it is reported
//! as down only if it was visible before, or if systemd says that it is not running.

use std::time::Duration;

use cfgserver_io::clock::Clock;
use cfgserver_model::{DurationMs, Instant};
use tracing::{info, warn};

use super::command::CommandRunner;
use super::sockets::is_listening;
use super::systemd::{StartLimit, SystemdCommand};
use crate::config::RestartMethod;

/// How long a restarted proxy may take to start listening.
const START_TIMEOUT_MS: DurationMs = 1_000;
const START_STEP: Duration = Duration::from_millis(2);
/// A proxy that has not listened for this long counts as down. Longer than an external restart
/// takes.
const MISSING_MS: DurationMs = 2_000;
/// Interval at which systemd is queried about a proxy that is not listening.
const QUERY_INTERVAL_MS: DurationMs = 30_000;

/// Monitors a proxy that a service manager runs, rather than the agent.
pub(super) struct ServiceMonitor {
    systemd: Option<SystemdCommand>,
    pub(super) start_limit: StartLimit,
    commands: CommandRunner,
    clock: Clock,
    has_listened: bool,
    /// Whether the proxy is running but listens where the agent cannot see it.
    is_hidden: bool,
    missing_since: Option<Instant>,
    asked_at: Option<Instant>,
    /// Why the proxy is not serving clients.
    pub(super) fault: Option<String>,
}

impl ServiceMonitor {
    pub(super) fn new(process: &RestartMethod, commands: &CommandRunner, clock: Clock) -> Self {
        let systemd = match process {
            RestartMethod::Restart(words) => SystemdCommand::find(words),
            RestartMethod::Run(_) => None,
        };
        Self {
            systemd,
            start_limit: StartLimit::default(),
            commands: commands.clone(),
            clock,
            has_listened: false,
            is_hidden: false,
            missing_since: None,
            asked_at: None,
            fault: None,
        }
    }

    pub(super) async fn prepare_restart(&mut self, listen: Option<&str>) {
        self.has_listened |= listen.is_some_and(is_listening);
        if let Some(systemd) = &self.systemd {
            self.start_limit.clear(systemd, &self.commands).await;
        }
    }

    /// Handles the end of the restart command. Waits until the proxy listens, if that is
    /// observable.
    pub(super) async fn restarted(&mut self, succeeded: bool, listen: Option<&str>) {
        if !succeeded {
            return self.start_limit.failed();
        }
        let Some(listen) = listen.filter(|_| self.is_expected()) else {
            return;
        };
        let started = self.clock.now();
        while !is_listening(listen) {
            if self.clock.now().since(started) >= START_TIMEOUT_MS {
                self.missing_since = Some(started);
                self.asked_at = None;
                self.miss(listen).await;
                return;
            }
            tokio::time::sleep(START_STEP).await;
        }
        self.listens();
    }

    /// Checks between restarts that the proxy is listening. Returns whether it must be restarted.
    pub(super) async fn poll(&mut self, listen: &str) -> bool {
        if is_listening(listen) {
            self.listens();
            return false;
        }
        let now = self.clock.now();
        let since = *self.missing_since.get_or_insert(now);
        self.is_expected() && now.since(since) >= MISSING_MS && self.miss(listen).await
    }

    fn is_expected(&self) -> bool {
        self.has_listened || (self.systemd.is_some() && !self.is_hidden)
    }

    fn listens(&mut self) {
        self.has_listened = true;
        self.missing_since = None;
        self.asked_at = None;
        if self.fault.take().is_some() {
            info!(target: "cfgserver::agent", "the proxy is running again");
        }
    }

    /// Handles a proxy that is not listening. Returns whether it must be restarted because it hit
    /// systemd's start limit.
    async fn miss(&mut self, listen: &str) -> bool {
        let now = self.clock.now();
        if self.asked_at.is_some_and(|at| now.since(at) < QUERY_INTERVAL_MS) {
            return false;
        }
        self.asked_at = Some(now);
        let mut fault = format!("the proxy is not running: nothing is listening on {listen}");
        let mut must_restart = false;
        if let Some(systemd) = &self.systemd {
            let shown = systemd.run_verb(&["show", "-p", "ActiveState", "-p", "Result"], &self.commands);
            let shown = shown.await.unwrap_or_default();
            if shown.contains("ActiveState=active") && !self.has_listened {
                self.is_hidden = true;
                return false;
            }
            must_restart = shown.contains("Result=start-limit-hit");
            fault.push_str(&format!(" (systemctl status {})", systemd.units()));
        }
        if self.fault.as_ref() != Some(&fault) {
            warn!(target: "cfgserver::agent", fault);
        }
        self.fault = Some(fault);
        must_restart
    }
}
