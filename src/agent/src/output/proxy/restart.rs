//! Restarts the proxy to load a new config file.

use std::time::Duration;

use tokio::sync::oneshot;

use super::ManagedProxy;
use crate::config::RestartMethod;
use crate::output::command::CommandInvocation;

/// Timeout for the restart command. A service manager may wait for the old process to exit.
pub(in crate::output) const RESTART_TIMEOUT: Duration = Duration::from_secs(60);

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
                let restarted = self.run_restart(words).await;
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
