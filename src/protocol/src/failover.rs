//! What an operator asks of a failover, and of the group's mode.

use cfgserver_model::settings::{self, MODE};
use cfgserver_model::{Address, DurabilityCheck, GroupMode, GroupName, Setting};
use cfgserver_state::{Command, State};

/// The options of SENTINEL FAILOVER.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FailoverOptions {
    /// COORDINATED: no acknowledged write is lost, or nothing changes.
    pub coordinated: bool,
    /// TO: promote this replica or none.
    pub to: Option<Address>,
    /// In a split, the replica that becomes the new group's primary. Only planned work sets this.
    pub twin: Option<Address>,
    /// ALLOW-OLD-DATA: accept a replica with stale or no data; with TO, any reachable member.
    pub allow_old_data: bool,
    /// For a failover on behalf of `cfgserver run`: what it has to show about confirmed writes, although it accepts old data.
    pub after_exit: Option<DurabilityCheck>,
}

/// Returns the group that a command switches from mode `observe` to `manage`. Returns `None` if the
/// mode is given twice, which overrides the guard.
pub fn group_to_be_managed(state: &State, command: &Command) -> Option<GroupName> {
    let (Command::Set { name, settings } | Command::Configure { name, settings, .. }) = command else {
        return None;
    };
    let group = state.group_named(name.as_str())?;
    let mut modes = settings.iter().filter(|setting| settings::belongs_to_row(&MODE, setting));
    let (mode, None) = (modes.next()?, modes.next()) else {
        return None;
    };
    let is_managed = match mode {
        Setting::Mode(mode) => *mode == GroupMode::Manage,
        _ => state.inherited(group).mode == GroupMode::Manage,
    };
    (group.config.mode == GroupMode::Observe && is_managed).then(|| name.clone())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use cfgserver_model::Timestamp;
    use cfgserver_state::{Entry, apply};

    use super::*;

    #[test]
    fn a_client_is_asked_once_before_two_systems_manage_a_group() {
        let mut state = State::default();
        let name = GroupName::new("g").unwrap();
        let monitor = Command::Monitor {
            name: name.clone(),
            primary: "10.0.0.1:6379".parse().unwrap(),
            host: None,
            quorum: 1,
            settings: vec![Setting::Mode(GroupMode::Observe)],
        };
        let managed = |state: &State, modes: &[GroupMode]| {
            let settings = modes.iter().map(|mode| Setting::Mode(*mode)).collect();
            let name = name.clone();
            group_to_be_managed(state, &Command::Set { name, settings })
        };
        assert_eq!(managed(&state, &[GroupMode::Manage]), None, "there is no such group");
        apply(&mut state, &Entry::new(monitor, Timestamp(1)));
        assert_eq!(managed(&state, &[GroupMode::Manage]), Some(name.clone()));
        assert_eq!(managed(&state, &[GroupMode::Manage, GroupMode::Manage]), None, "it insists");
        assert_eq!(managed(&state, &[GroupMode::Observe]), None);
        assert_eq!(managed(&state, &[]), None);
    }
}
