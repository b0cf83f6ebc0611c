//! Guards `SENTINEL SET name mode manage` and similar commands while foreign Sentinels monitor the
//! group: two failover systems can promote two different primaries. The instances are queried at
//! request time, since the Sentinels may just have been stopped.

use std::collections::BTreeMap;
use std::sync::Arc;

use cfgserver_model::settings::{self, MODE};
use cfgserver_model::{Group, GroupMode, GroupName, InstanceConnectInfo, Setting};
use cfgserver_state::{Command, State};

use crate::conversations::{LeaderContext, QUERY_TIMEOUT, all};
use crate::fleet::{ObservedSentinels, sentinel_conflict_warning};
use crate::messages::WriteError;

/// Returns the group that a command switches from mode `observe` to `manage`. Returns `None` if the
/// mode is given twice, which overrides the guard.
pub fn group_to_be_managed(state: &State, command: &Command) -> Option<GroupName> {
    let (Command::Set { name, settings } | Command::Configure { name, settings, .. }) = command else {
        return None;
    };
    let group = state.group_named(name.as_str())?;
    let mut modes = settings
        .iter()
        .filter(|setting| settings::belongs_to_row(&MODE, setting));
    let (mode, None) = (modes.next()?, modes.next()) else {
        return None;
    };
    let is_managed = match mode {
        Setting::Mode(mode) => *mode == GroupMode::Manage,
        _ => state.inherited(group).mode == GroupMode::Manage,
    };
    (group.config.mode == GroupMode::Observe && is_managed).then(|| name.clone())
}

/// Fails if foreign Sentinels monitor the group.
pub async fn check_no_foreign_sentinels(context: &dyn LeaderContext, name: &GroupName) -> Result<(), WriteError> {
    let state = context.state();
    let Some(group) = state.group_named(name.as_str()) else {
        return Ok(());
    };
    let hosts = match sentinels_of(context, group).await {
        ObservedSentinels::From(hosts) => hosts,
        // An instance that hides its client list is no evidence of Sentinels, so it does not block the change.
        ObservedSentinels::None | ObservedSentinels::Hidden => return Ok(()),
    };
    let watched = sentinel_conflict_warning(&BTreeMap::from([(name.clone(), hosts)])).unwrap_or_default();
    Err(WriteError::RefusedWithCode(format!(
        "WATCHED {watched} To let both act, say it twice: SENTINEL SET {name} mode manage mode manage"
    )))
}

async fn sentinels_of(context: &dyn LeaderContext, group: &Arc<Group>) -> ObservedSentinels {
    let asked = group.members.keys().map(|address| {
        let login = InstanceConnectInfo::new(*address, &group.config);
        context.links().sentinels(login, QUERY_TIMEOUT)
    });
    let seen: Vec<Result<ObservedSentinels, _>> = all(asked).await;
    let seen = seen.iter().flatten();
    seen.fold(ObservedSentinels::None, ObservedSentinels::merge)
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
        assert_eq!(
            managed(&state, &[GroupMode::Manage, GroupMode::Manage]),
            None,
            "it insists"
        );
        assert_eq!(managed(&state, &[GroupMode::Observe]), None);
        assert_eq!(managed(&state, &[]), None);
    }
}
