//! Operators' scripts that run for events: `notification-script` and `client-reconfig-script`.
//!
//! ```text
//! published event, settings of its group -> scripts_for -> CommandLine -> Queue -> what to start, kill or retry, and when
//! ```
//!
//! `cfgserver_node::script_runner` starts the processes. The choice of the node that runs them is
//! also made elsewhere.

mod queue;

use cfgserver_model::{Endpoint, Group};
pub use queue::{JobId, JobResult, JobState, PendingScript, ScriptExitStatus, ScriptQueue};

use crate::sentinel::{EventLevel, RenderedEvent};

/// A script's path, followed by its arguments.
pub type CommandLine = Vec<String>;

/// The `role` argument of a `client-reconfig-script`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReconfigRole {
    /// This node made the switch.
    Leader,
    /// Another node or a Sentinel made the switch.
    Observer,
}

impl ReconfigRole {
    /// Returns a node's role in a group's switches: `Leader` only if it leads and the group is in
    /// mode `manage`.
    pub fn of(group: &Group, leads: bool) -> Self {
        if leads && group.config.mode == cfgserver_model::GroupMode::Manage { Self::Leader } else { Self::Observer }
    }
}

/// Returns the scripts to run for a group's event: the `notification-script` for warning-level
/// events, and the `client-reconfig-script` for a switch. Events without a group run no scripts.
pub fn scripts_for(event: &RenderedEvent, group: &Group, role: ReconfigRole) -> Vec<CommandLine> {
    let config = &group.config;
    let mut jobs = Vec::new();
    if event.level == EventLevel::Warning && !config.notification_script.is_empty() {
        let payload = String::from_utf8_lossy(&event.payload).into_owned();
        jobs.push(vec![config.notification_script.clone(), event.channel.to_owned(), payload]);
    }
    if let Some((from, to)) = &event.switch {
        jobs.extend(reconfig_script(group, role, from, to));
    }
    jobs
}

/// Returns the command line of the `client-reconfig-script` for a switch; `None` if the group has
/// none.
pub fn reconfig_script(group: &Group, role: ReconfigRole, from: &Endpoint, to: &Endpoint) -> Option<CommandLine> {
    let script = &group.config.client_reconfig_script;
    let role = match role {
        ReconfigRole::Leader => "leader",
        ReconfigRole::Observer => "observer",
    };
    (!script.is_empty()).then(|| {
        vec![
            script.clone(),
            group.name.to_string(),
            role.to_owned(),
            "start".to_owned(),
            from.host(),
            from.address.port.to_string(),
            to.host(),
            to.address.port.to_string(),
        ]
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used)]
mod tests;
