//! Gives a new cluster what its nodes' options ask for: its first users, maintenance, and `protect-local`.

use std::sync::Arc;
use std::time::Duration;

use cfgserver_model::PlannedWorkMode;
use cfgserver_model::access::{AclRule, PasswordHash, UserName};
use cfgserver_protocol::{Requester, Write};
use cfgserver_raft::consensus::RaftHandle;
use cfgserver_state::{Command, PlannedWorkChange, SharedSetting, State};
use tracing::info;

use crate::ServeConfig;
use crate::board::Board;

/// The first administrator.
pub(crate) const ADMIN: &str = "admin";

const RETRY_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) struct FirstSetup {
    /// The command that creates the first user.
    user: Option<Command>,
    enables_maintenance: bool,
    protects_local: bool,
}

/// Whether the cluster's first user was created, even if it has been deleted since.
pub(crate) fn has_had_users(state: &State) -> bool {
    !state.users().is_empty() || state.header().users_changed > 0
}

fn set_user(name: &str, password: &PasswordHash, rules: &[&str]) -> Option<Command> {
    let password = format!("#{}", password.as_str());
    let rules = rules.iter().copied().chain(["resetpass", &password]);
    Some(Command::SetUser {
        name: UserName::new(name).ok()?,
        rules: rules.flat_map(|rule| AclRule::new(rule.as_bytes())).collect(),
    })
}

impl FirstSetup {
    pub(crate) fn of(config: &ServeConfig) -> Self {
        let default = config.initial_password.as_ref().map(|password| PasswordHash::of(password.bytes()));
        let admin = |hash| set_user(ADMIN, hash, &["on", "allkeys", "allchannels", "allcommands"]);
        Self {
            user: match default {
                Some(hash) => set_user("default", &hash, &[]),
                None => config.initial_admin_hash.as_ref().and_then(admin),
            },
            enables_maintenance: config.initial_maintenance,
            protects_local: config.initial_protect_local,
        }
    }

    /// Whether the node must not be ready until the cluster has a user, so that it serves no client without a password.
    pub(crate) fn awaits_user(&self) -> bool {
        self.user.is_some()
    }

    /// Returns the next command, with what it achieves. A cluster with a user or a group is not new: it may be a restored one.
    fn next(&self, state: &State) -> Option<(Command, &'static str)> {
        if has_had_users(state) {
            return None;
        }
        if self.protects_local && !state.header().shared.protect_local && state.groups().next().is_none() {
            let settings = vec![SharedSetting::ProtectLocal(true)];
            return Some((Command::Share { settings }, "made local clients read-only in the new cluster"));
        }
        let is_off = state.header().planned_work == PlannedWorkMode::Off;
        if self.enables_maintenance && is_off && state.groups().next().is_none() {
            let change = PlannedWorkChange::Switch(PlannedWorkMode::On);
            return Some((Command::Planned { change }, "enabled maintenance in the new cluster"));
        }
        self.user.clone().map(|user| (user, "set the first user's password"))
    }

    /// Returns once nothing is left to do.
    pub(crate) async fn run(self, board: Arc<Board>, handle: RaftHandle) {
        loop {
            let state = board.state();
            let Some((command, done)) = self.next(&state) else {
                return;
            };
            // The leader refuses this if users have changed since, so a lagging node cannot undo a rotation.
            let requester = Requester { users: Some(state.header().users_changed), by: None };
            if board.status().leader.is_some()
                && let Ok(reply) = handle.write_for(Write::Command(command), requester).await
                && reply.rejection().is_none()
            {
                info!(target: "cfgserver::app", "{done}");
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}
