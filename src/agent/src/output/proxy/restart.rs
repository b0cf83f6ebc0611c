//! Restarts the proxy to load a new config file.

use std::time::Duration;

use cfgserver_model::DurationMs;
use tokio::sync::oneshot;

use super::ManagedProxy;
use crate::config::RestartMethod;
use crate::output::command::CommandInvocation;

/// Timeout for the restart command. A service manager may wait for the old process to exit.
pub(in crate::output) const RESTART_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the old process may outlive a restart command that does not wait for it.
const EXIT_MS_MAX: DurationMs = 5_000;
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(50);

impl ManagedProxy {
    /// Restarts the proxy with its current config, and returns the downtime in milliseconds.
    pub(super) async fn restart(&mut self) -> Result<u64, String> {
        let digest = self.present().ok().flatten().map(|present| self.digest(present.text()));
        let down_ms = match (&self.supervisor, &self.proxy.process) {
            (Some(supervisor), _) => {
                let restarted = supervisor.restart().await;
                // Record the digest even after an error: the supervisor keeps trying to start the proxy with this file.
                self.set_running(digest, false);
                restarted
            }
            (None, RestartMethod::Restart(words)) => {
                let words = words.clone();
                self.service.prepare_restart(self.template.listen()).await;
                let before = self.clock.now();
                let restarted = self.restart_by_command(words).await;
                if restarted.is_ok() {
                    self.set_running(digest, false);
                }
                self.service.restarted(restarted.is_ok(), self.template.listen()).await;
                restarted.map(|()| self.clock.now().since(before))
            }
            (None, RestartMethod::Run(_)) => Ok(0),
        };
        if down_ms.is_ok() {
            self.process.forget();
            self.observed.note_restart();
            self.note_restart();
            self.read_lists.cancel();
            self.pools.mark_running();
        }
        down_ms.map_err(|reason| format!("the new file is installed, but the restart failed: {reason}"))
    }

    /// Checks that a proxy run by a service manager is listening. Returns whether it must be
    /// restarted.
    pub(super) async fn poll_service(&mut self) -> bool {
        let listen = self.template.listen().filter(|_| self.supervisor.is_none());
        let Some(listen) = listen else { return false };
        let must_restart = self.service.poll(listen).await;
        if must_restart {
            self.set_running(None, true);
        }
        must_restart
    }

    /// Runs the restart command. Where names wait for a new ring, its exit code is not enough: they would move under the old one.
    async fn restart_by_command(&self, words: Vec<String>) -> Result<(), String> {
        let holds_names = self.uses_names() && self.pools.has_replaced_ring();
        let Some(listen) = self.template.listen().filter(|_| holds_names) else {
            return self.run_restart(words).await;
        };
        let identify = async || {
            self.process.forget();
            let owner = self.process.find(listen.to_owned()).await;
            owner.map(|owner| owner.identity(listen))
        };
        let before = identify().await;
        self.run_restart(words).await?;
        let since = self.clock.now();
        while before.is_some() && identify().await == before {
            if self.clock.now().since(since) >= EXIT_MS_MAX {
                return Err("the command has succeeded, but the same process is still listening".to_owned());
            }
            tokio::time::sleep(EXIT_POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Runs the restart command in its own task, so that an agent shutdown does not abort it
    /// halfway.
    async fn run_restart(&self, words: Vec<String>) -> Result<(), String> {
        let (file, commands) = (self.proxy.output.clone(), self.commands.clone());
        let (reply, done) = oneshot::channel();
        self.commands.tasks.spawn("restart", async move {
            let job = CommandInvocation {
                args: &words,
                file: Some(&file),
                timeout: RESTART_TIMEOUT,
                spares_group: true,
                ..CommandInvocation::default()
            };
            // Sending fails only if the agent is stopping. The next agent then restarts the proxy again.
            let _ = reply.send(commands.run(job).await.map(drop));
        });
        done.await.unwrap_or_else(|_| Err("the agent is stopping".to_owned()))
    }
}
