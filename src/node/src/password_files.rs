//! Adds the passwords of mounted files to users, so that a changed Secret reaches the nodes without a client that knows the old one.
//!
//! A node adds each content of a file once. One whose file is still outdated thus cannot bring back a password that was just removed.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use cfgserver_io::clock::Clock;
use cfgserver_io::secret::Secret;
use cfgserver_model::access::{AclRule, PasswordHash, RUN_RULES, UserName};
use cfgserver_protocol::{Requester, Write};
use cfgserver_raft::consensus::RaftHandle;
use cfgserver_state::{Command, State};
use tracing::{info, warn};

use crate::ServeConfig;
use crate::board::Board;

const RUN_USER: &str = "cfgserver-run";
const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) struct PasswordFiles(Vec<PasswordFile>);

struct PasswordFile {
    path: PathBuf,
    option: &'static str,
    user: &'static str,
    /// The rules with which the user is created if it does not exist.
    rules: &'static str,
    /// The last content that the user is known to have had.
    added: Option<PasswordHash>,
    is_unreadable: bool,
}

impl PasswordFiles {
    pub(crate) fn of(config: &ServeConfig) -> Self {
        let file = |path: &Option<PathBuf>, option, user, rules| {
            Some(PasswordFile { path: path.clone()?, option, user, rules, added: None, is_unreadable: false })
        };
        let files = [
            file(&config.default_password_file, "default-password-file", UserName::DEFAULT, ""),
            file(&config.run_password_file, "run-password-file", RUN_USER, RUN_RULES),
        ];
        Self(files.into_iter().flatten().collect())
    }

    /// Returns at once if there are no files.
    pub(crate) async fn run(mut self, board: Arc<Board>, handle: RaftHandle, clock: Clock) {
        while !self.0.is_empty() {
            for file in &mut self.0 {
                file.add_password(&board, &handle).await;
            }
            clock.sleep_until_tick(POLL_INTERVAL).await;
        }
    }
}

impl PasswordFile {
    fn read(&mut self) -> Option<PasswordHash> {
        let read = Secret::read(&self.path, self.option);
        if let Err(error) = &read
            && !self.is_unreadable
        {
            warn!(target: "cfgserver::app", %error, "cannot read a password file");
        }
        self.is_unreadable = read.is_err();
        read.ok().map(|password| PasswordHash::of(password.bytes()))
    }

    /// Returns the command that lets the user log in with a password; `None` if it can already.
    fn command(&self, state: &State, password: &PasswordHash) -> Option<Command> {
        let (name, added) = (UserName::new(self.user).ok()?, format!("#{}", password.as_str()));
        let rules = match state.users().get(self.user) {
            Some(user) if password.is_among(&user.passwords) => return None,
            // A password would end `nopass`, and lock out the clients for which an operator has set it.
            Some(user) if user.nopass && state.users().record(&name).is_some() => {
                warn!(target: "cfgserver::app", user = self.user, option = self.option, "not adding a password: the user was set to nopass");
                return None;
            }
            Some(_) => vec![added.as_str()],
            None => Vec::from_iter(["on", added.as_str()].into_iter().chain(self.rules.split_whitespace())),
        };
        Some(Command::SetUser {
            name,
            rules: rules.into_iter().flat_map(|rule| AclRule::new(rule.as_bytes())).collect(),
        })
    }

    async fn add_password(&mut self, board: &Board, handle: &RaftHandle) {
        let Some(password) = self.read() else { return };
        if self.added.as_ref() == Some(&password) || !board.status().ready {
            return;
        }
        let state = board.state();
        let Some(command) = self.command(&state, &password) else {
            self.added = Some(password);
            return;
        };
        // The leader refuses this if users have changed since, so a lagging node cannot enable a user that was just disabled.
        let requester = Requester { users: Some(state.header().users_changed), by: None };
        if let Ok(reply) = handle.write_for(Write::Command(command), requester).await
            && reply.rejection().is_none()
        {
            info!(target: "cfgserver::app", user = self.user, file = %self.path.display(), "added the password of a file");
            self.added = Some(password);
        }
    }
}
