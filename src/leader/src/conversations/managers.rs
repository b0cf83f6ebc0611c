//! Guards `SENTINEL SET name mode manage` and similar commands while foreign Sentinels monitor the
//! group: two failover systems can promote two different primaries. The instances are queried at
//! request time, since the Sentinels may just have been stopped.

use std::collections::BTreeMap;
use std::sync::Arc;

use cfgserver_maintenance::fleet::{ObservedSentinels, sentinel_conflict_warning};
use cfgserver_model::text::shell;
use cfgserver_model::{Group, GroupName, InstanceConnectInfo};
use cfgserver_protocol::WriteError;

use crate::conversations::{LeaderContext, QUERY_TIMEOUT, all};

/// Fails if foreign Sentinels monitor the group.
pub async fn check_no_foreign_sentinels(context: &dyn LeaderContext, name: &GroupName) -> Result<(), WriteError> {
    let state = context.state();
    let Some(group) = state.group_named(name.as_str()) else {
        return Ok(());
    };
    // The probe then notices at once that the Sentinels are gone, so that maintenance does not wait for them.
    context.request_info(group.id);
    let hosts = match sentinels_of(context, group).await {
        ObservedSentinels::From(hosts) => hosts,
        // An instance that hides its client list is no evidence of Sentinels, so it does not block the change.
        ObservedSentinels::None | ObservedSentinels::Hidden => return Ok(()),
    };
    let watched = sentinel_conflict_warning(&BTreeMap::from([(name.clone(), hosts)])).unwrap_or_default();
    Err(WriteError::RefusedWithCode(format!(
        "WATCHED {watched} To let both act, say it twice: cfgserver call -- SENTINEL SET {} mode manage mode manage",
        shell::word(name)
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
