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

/// Feature level from which clusters are bootstrapped with maintenance enabled. An upgrade does not enable it in older ones.
const MAINTENANCE_BY_DEFAULT_LEVEL: u32 = 12;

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

/// Whether the cluster is new, or not bootstrapped yet, and maintenance is not enabled.
pub(crate) fn awaits_maintenance(state: &State) -> bool {
    let header = state.header();
    let is_recent = header.cluster.is_none() || header.founded >= MAINTENANCE_BY_DEFAULT_LEVEL;
    let is_unused = !has_had_users(state) && state.groups().next().is_none();
    let is_restored = header.generation > 0;
    is_recent && is_unused && !is_restored && header.planned_work == PlannedWorkMode::Off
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
    pub(crate) fn of(config: &ServeConfig, is_added: bool) -> Self {
        let default = config.initial_password.as_ref().map(|password| PasswordHash::of(password.bytes()));
        let admin = |hash| set_user(ADMIN, hash, &["on", "allkeys", "allchannels", "allcommands"]);
        Self {
            user: match default {
                Some(hash) => set_user("default", &hash, &[]),
                None => config.initial_admin_hash.as_ref().and_then(admin),
            },
            // A joining node starts with an empty state, and must not take the cluster for a new one.
            enables_maintenance: config.initial_maintenance && !is_added,
            protects_local: config.initial_protect_local,
        }
    }

    /// Whether the node must not be ready until the cluster has a user, so that it serves no client without a password.
    pub(crate) fn awaits_user(&self) -> bool {
        self.user.is_some()
    }

    /// Whether the node must not be ready until maintenance is enabled: after its first group, a cluster is no longer new.
    pub(crate) fn enables_maintenance(&self) -> bool {
        self.enables_maintenance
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
        if self.enables_maintenance && awaits_maintenance(state) {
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
            // Before the bootstrap entry, this node's state does not show whether the cluster is new.
            if board.status().leader.is_some()
                && state.header().cluster.is_some()
                && let Ok(reply) = handle.write_for(Write::Command(command), requester).await
                && reply.rejection().is_none()
            {
                info!(target: "cfgserver::app", "{done}");
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use cfgserver_model::{ClusterId, InitialDefaults, Timestamp};
    use cfgserver_state::{Entry, LEVEL, apply};

    use super::*;

    fn after(commands: impl IntoIterator<Item = Command>) -> State {
        let mut state = State::default();
        for command in commands {
            apply(&mut state, &Entry::new(command, Timestamp(1)));
        }
        state
    }

    fn found(level: u32) -> Command {
        Command::Found {
            cluster: ClusterId("c".into()),
            level,
            protected: false,
            defaults: InitialDefaults::recommended(),
        }
    }

    #[test]
    fn maintenance_is_enabled_only_in_a_new_cluster() {
        assert!(awaits_maintenance(&after([])));
        assert!(awaits_maintenance(&after([found(LEVEL)])));
        assert!(!awaits_maintenance(&after([found(11), Command::Raise { level: LEVEL }])));
        assert!(!awaits_maintenance(&after([found(LEVEL)]).rebootstrapped(1, Timestamp(9))));
        for mode in [PlannedWorkMode::On, PlannedWorkMode::Paused] {
            assert!(!awaits_maintenance(&after([
                found(LEVEL),
                Command::Planned { change: PlannedWorkChange::Switch(mode) }
            ])));
        }
    }
}
