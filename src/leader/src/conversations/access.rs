//! Reads the users and passwords of instances, and determines which credentials a joining instance
//! lacks.
//!
//! The replies are evaluated in `cfgserver_maintenance::planned_work`.

use bytes::Bytes;
use cfgserver_maintenance::planned_work::{AccessConfig, AccessSetup, JoinTarget};
use cfgserver_model::replies::{QueryError, is_permission_error};
use cfgserver_model::resp::{Reply, request};
use cfgserver_model::{Address, InstanceConnectInfo};
use futures_util::future::join;

use crate::conversations::{LeaderContext, QUERY_TIMEOUT, Request};

/// Whether to also send trial commands that test what the nodes may change on the instance.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum PermissionTrials {
    /// Send the trial commands: the instance is about to join a group.
    Yes,
    No,
}

/// Sends `requests` to an instance. Returns their replies, and the instance's access configuration.
pub(super) async fn ask(
    context: &dyn LeaderContext,
    login: InstanceConnectInfo,
    mut requests: Vec<Request>,
    tries: PermissionTrials,
) -> Result<(Vec<Reply>, AccessConfig), QueryError> {
    let stranger = login.clone().as_user("", "");
    let own = requests.len();
    let trials = AccessConfig::TRIALS.into_iter().filter(|_| tries == PermissionTrials::Yes);
    let questions = AccessConfig::QUERIES.into_iter().chain(trials);
    requests.extend(questions.map(|words| words.iter().map(|word| Bytes::from_static(word.as_bytes())).collect()));
    let as_stranger = context.links().ask(stranger, vec![request(["PING"])], QUERY_TIMEOUT);
    let (replies, as_stranger) = join(context.links().ask(login, requests, QUERY_TIMEOUT), as_stranger).await;
    let (mut replies, as_stranger) = (replies?, as_stranger?);
    let answers = replies.split_off(own.min(replies.len()));
    Ok((replies, AccessConfig::read(&answers, as_stranger.first())))
}

/// Tests the credentials of `primary`'s replicas on an instance to which the nodes cannot copy that
/// user. Records a failure in `access`.
pub(super) async fn try_replica_login(
    context: &dyn LeaderContext,
    login: InstanceConnectInfo,
    primary: &AccessConfig,
    access: &mut AccessConfig,
) {
    let Some((user, password)) = primary.unread_replica_login() else {
        return;
    };
    let replica = login.as_user(user, password);
    let tried = context.links().ask(replica, vec![request(["PING"])], QUERY_TIMEOUT).await;
    access.refuses_replicas = tried.err().map(|error| error.to_string());
}

/// Determines the changes that a joining instance needs before it can replicate from `source`, a
/// member of the group.
pub(super) async fn admission(
    context: &dyn LeaderContext,
    group: JoinTarget<'_>,
    newcomer: Address,
    source: Address,
) -> Result<AccessSetup, String> {
    try_admission(context, group, newcomer, source).await?
}

/// Returns why an instance cannot join. `None` if it can, or if it or the primary is unreachable.
pub(super) async fn refusal(context: &dyn LeaderContext, group: JoinTarget<'_>, newcomer: Address) -> Option<String> {
    try_admission(context, group, newcomer, group.primary).await.ok()?.err()
}

/// Whether the primary answers, but does not show its ACL users to the nodes.
pub(super) async fn hides_users(context: &dyn LeaderContext, login: InstanceConnectInfo) -> bool {
    let replies = context.links().ask(login, vec![request(["ACL", "LIST"])], QUERY_TIMEOUT).await;
    matches!(replies.as_deref(), Ok([reply]) if is_permission_error(reply))
}

/// Checks whether an instance can join. The outer error means that an instance could not be
/// queried; the inner one is the blocker.
async fn try_admission(
    context: &dyn LeaderContext,
    group: JoinTarget<'_>,
    newcomer: Address,
    source: Address,
) -> Result<Result<AccessSetup, String>, String> {
    let (primary, of_newcomer) = join(of(context, group, group.primary), of(context, group, newcomer)).await;
    let (primary, mut of_newcomer) = (primary?, of_newcomer?);
    let login = InstanceConnectInfo::new(newcomer, group.config);
    try_replica_login(context, login, &primary, &mut of_newcomer).await;
    let of_source = match source == group.primary {
        true => primary.clone(),
        false => of(context, group, source).await?,
    };
    Ok(AccessSetup::new(group, &primary, &of_source, &of_newcomer))
}

async fn of(context: &dyn LeaderContext, group: JoinTarget<'_>, address: Address) -> Result<AccessConfig, String> {
    let asked = ask(context, InstanceConnectInfo::new(address, group.config), Vec::new(), PermissionTrials::No).await;
    asked.map(|(_, access)| access).map_err(|error| format!("{address}: {error}"))
}
