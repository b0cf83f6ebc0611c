//! Queries the instances of new groups for the one check that admits a group, `cfgserver_maintenance::fleet::admit`. It only reads.

use std::collections::BTreeMap;

use cfgserver_maintenance::fleet::{self, InstanceSurvey, NewInstances, ObservedSentinels};
use cfgserver_model::replies::{QueryError, QueryErrorKind};
use cfgserver_model::resp::request;
use cfgserver_model::{Address, GroupConfig, InstanceConnectInfo};
use cfgserver_protocol::{FleetRequest, WriteError, WriteReply};
use cfgserver_state::State;

use super::visits::read_info;
use crate::conversations::{LeaderContext, QUERY_TIMEOUT, all, host_names};

/// The given instances of a new group, and the settings with which the nodes log in to them.
pub(super) type Candidate<'a> = (&'a [Address], &'a GroupConfig);

/// Handles an [admission request](FleetRequest::admission) of `group add` or `import`.
pub async fn admit_groups(context: &dyn LeaderContext, request: &FleetRequest) -> Result<WriteReply, WriteError> {
    context.term().ok_or(WriteError::NoLeader)?;
    let state = context.state();
    let request = host_names::locate_candidates(context, request).await;
    let (after, rejected) = fleet::state_with_candidates(&state, &request);
    let mut candidates: Vec<Candidate<'_>> = Vec::new();
    for (name, wanted) in &request.fleet.groups {
        if let Some(group) = after.group_named(name.as_str())
            && !rejected.contains_key(name)
        {
            candidates.push((wanted.instances.as_slice(), &group.config));
        }
    }
    let (found, sentinels) = survey(context, &state, &candidates).await;
    WriteReply::document(&fleet::admit(&request, (&after, &rejected), &found, &sentinels))
}

/// Reads the given instances of new groups, and then the replicas that those list. Also returns the Sentinels that monitor each.
pub(super) async fn survey(
    context: &dyn LeaderContext,
    state: &State,
    candidates: &[Candidate<'_>],
) -> (NewInstances, BTreeMap<Address, ObservedSentinels>) {
    let mut found = NewInstances { has_remote_peer: context.has_remote_peer(), ..NewInstances::default() };
    let mut sentinels = BTreeMap::new();
    // The first round knows only the given instances.
    for _ in 0..2 {
        let mut asked = Vec::new();
        for (given, config) in candidates {
            for address in found.with_replicas(given) {
                // A member of another group must not be sent this group's password.
                let is_free = state.group_at(address).is_none_or(|group| group.unproven);
                let is_reachable = !address.is_unresolved() && !found.is_ambiguous(address);
                if is_free && is_reachable && !found.surveys.contains_key(&address) {
                    asked.push(query(context, InstanceConnectInfo::new(address, config)));
                }
            }
        }
        let replies: Vec<InstanceReplies> = all(asked).await;
        for reply in replies {
            found.surveys.insert(reply.address, reply.survey);
            sentinels.extend(reply.sentinels.map(|seen| (reply.address, seen)));
        }
    }
    (found, sentinels)
}

struct InstanceReplies {
    address: Address,
    survey: Result<InstanceSurvey, QueryError>,
    sentinels: Option<ObservedSentinels>,
}

async fn query(context: &dyn LeaderContext, login: InstanceConnectInfo) -> InstanceReplies {
    let address = login.address;
    let survey = read_instance(context, login.clone()).await;
    // An instance that rejects the login would seem to hide its clients.
    let sentinels = match survey {
        Ok(_) => context.links().sentinels(login, QUERY_TIMEOUT).await.ok(),
        Err(_) => None,
    };
    InstanceReplies { address, survey, sentinels }
}

async fn read_instance(context: &dyn LeaderContext, login: InstanceConnectInfo) -> Result<InstanceSurvey, QueryError> {
    let mut requests = vec![request(["INFO"]), request(["ACL", "LIST"])];
    requests.extend(InstanceSurvey::settings().map(|name| request(["CONFIG", "GET", name])));
    let replies = match context.links().ask(login.clone(), requests, QUERY_TIMEOUT).await.map_err(QueryError::from) {
        Ok(replies) => replies,
        // An instance that turns the connection away replies once and closes it, which fails a pipeline without that reply.
        Err(error) if error.kind == QueryErrorKind::Other => {
            context.links().ask(login, vec![request(["INFO"])], QUERY_TIMEOUT).await?
        }
        Err(error) => return Err(error),
    };
    let info = read_info(replies.first())?;
    Ok(InstanceSurvey::read(info, replies.get(2..).unwrap_or_default(), replies.get(1)))
}
