//! Operators' scripts that run for events: `notification-script` and `client-reconfig-script`.
//!
//! ```text
//! published event, settings of its group -> scripts_for -> CommandLine -> Queue -> what to start, kill or retry, and when
//! ```
//!
//! Not here: processes (`cfgserver_node::script_runner`), and the choice of the node that runs them.

mod queue;

use cfgserver_model::{Endpoint, Group};
pub use queue::{End, JobId, JobResult, JobState, Pending, Queue};

use crate::sentinel::{Level, Published};

pub type CommandLine = Vec<String>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReconfigRole {
    /// This node made the switch.
    Leader,
    /// Another node or a Sentinel did.
    Observer,
}

impl ReconfigRole {
    /// The role of a node in the switches of a group.
    pub fn of(group: &Group, leads: bool) -> Self {
        if leads && group.config.mode == cfgserver_model::Mode::Manage {
            Self::Leader
        } else {
            Self::Observer
        }
    }
}

/// The scripts to run for an event: the notification-script of its group for events that Sentinel warns of, and the
/// client-reconfig-script for a switch. Events without a group run none.
pub fn scripts_for(event: &Published, group: &Group, role: ReconfigRole) -> Vec<CommandLine> {
    let config = &group.config;
    let mut jobs = Vec::new();
    if event.level == Level::Warning && !config.notification_script.is_empty() {
        let payload = String::from_utf8_lossy(&event.payload).into_owned();
        jobs.push(vec![
            config.notification_script.clone(),
            event.channel.to_owned(),
            payload,
        ]);
    }
    if let Some((from, to)) = &event.switch {
        jobs.extend(reconfig_script(group, role, from, to));
    }
    jobs
}

/// The client-reconfig-script with its arguments for a switch; `None` if the group has none.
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
