//! Visits: polls of and orders to non-members, which are either joining a group by planned work or
//! have left one.
//!
//! `cfgserver_maintenance::planned_work` decides which instance is visited when, and whether an order may be
//! written.

use std::time::Duration;

use cfgserver_maintenance::planned_work::{AccessSetup, StaleReads, Visit, VisitOrder, may_order};
use cfgserver_maintenance::rollout::{SettingMismatch, desired_settings};
use cfgserver_model::replies::{OrderError, QueryError, parse_info, setting_value};
use cfgserver_model::resp::{Reply, request};
use cfgserver_model::{InstanceConnectInfo, InstanceInfo, Term};
use cfgserver_state::State;

use crate::conversations::orders::send_order;
use crate::conversations::rollout::read_settings;
use crate::conversations::{Fence, LeaderContext, OrderConnection, Request, access, may_send_orders};

/// Timeout for connecting, and for INFO.
pub(super) const VISIT_TIMEOUT: Duration = Duration::from_millis(1_000);

/// Polls, attaches or detaches a non-member instance, as `visit` specifies. Returns the instance's
/// INFO.
pub async fn visit(context: &dyn LeaderContext, term: Term, visit: &Visit) -> Result<InstanceInfo, QueryError> {
    let Some(group) = context.state().group(visit.group).cloned() else {
        return Err(QueryError::other("its group no longer exists"));
    };
    let login = InstanceConnectInfo::new(visit.address, &group.config);
    if visit.order != VisitOrder::Look && !may_send_orders(context, &group).await {
        return Err(QueryError::other("this cluster is in observe-only mode"));
    }
    let admission = match &visit.order {
        VisitOrder::Look => return fetch_info(context, login).await,
        VisitOrder::Copy { from, .. } => access::admission(context, group.as_ref().into(), visit.address, *from).await,
        VisitOrder::Detach { .. } => Ok(AccessSetup::default()),
    };
    let done = match admission {
        Ok(admission) => turn(context, term, login, visit, &admission).await.map_err(QueryError::from),
        Err(reason) => Err(QueryError::other(reason)),
    };
    if let Err(error) = &done {
        let (group, address) = (&group.name, visit.address);
        let request = match &visit.order {
            VisitOrder::Look => "INFO".to_owned(),
            VisitOrder::Copy { from, .. } => format!("replicate from {from}"),
            VisitOrder::Detach { .. } => "detach".to_owned(),
        };
        tracing::warn!(target: "cfgserver::control", %group, %address, request, error = error.to_string(), "request to non-member failed");
    }
    done
}

/// Reads an instance's INFO on a separate connection.
pub(super) async fn fetch_info(
    context: &dyn LeaderContext,
    login: InstanceConnectInfo,
) -> Result<InstanceInfo, QueryError> {
    let replies = context.links().ask(login, vec![request(["INFO"])], VISIT_TIMEOUT).await;
    read_info(replies?.first())
}

/// Parses an INFO reply.
pub(super) fn read_info(reply: Option<&Reply>) -> Result<InstanceInfo, QueryError> {
    match reply {
        Some(Reply::Bulk(info) | Reply::Verbatim(info)) => parse_info(info).map_err(QueryError::other),
        Some(Reply::Error(refusal)) => Err(QueryError::from_reply(refusal)),
        _ => Err(QueryError::other("it sent no INFO")),
    }
}

/// Makes a process replicate from an address. On one connection: verifies the process, pauses
/// client writes where Redis supports that (6.2 and later), checks that nothing has changed, and
/// then sends the order.
async fn turn(
    context: &dyn LeaderContext,
    term: Term,
    login: InstanceConnectInfo,
    visit: &Visit,
    admission: &AccessSetup,
) -> Result<InstanceInfo, OrderError> {
    let Some(process) = visit.order.target_process() else {
        return Err(OrderError::LeaseLost);
    };
    let (group, address) = (visit.group, login.address);
    let stale_reads = stale_reads(context, login.clone()).await;
    // Leave a Redis Cluster node alone: it would refuse REPLICAOF, but only after its clients were paused.
    let is_wanted = |state: &State, info: &InstanceInfo| {
        !info.cluster_enabled && may_order(state, visit, info, context.times().wall)
    };
    let fence = Fence { context, process, is_desired: &is_wanted, timeout: Fence::ORDER_TIMEOUT };
    let settings = wanted_settings(context, visit, login.clone()).await;
    let mut connection = open(context, login.clone(), term, &fence).await?;
    if !admission.requests.is_empty() {
        tracing::info!(target: "cfgserver::control", %group, %address, "copying the group's passwords and users to the instance");
        let words = |words: &Vec<String>| words.iter().map(|word| word.clone().into()).collect();
        let requests: Vec<Request> = admission.requests.iter().map(words).collect();
        fence.configure(connection.as_mut(), &requests).await?;
        // Reconnect: before Redis 6, setting a password ends the login of the connection.
        drop(connection);
        connection = open(context, login, term, &fence).await?;
        if admission.saves_users {
            fence.configure(connection.as_mut(), &[request(["ACL", "SAVE"])]).await?;
        }
    }
    let stale = visit.order.stale_reads(connection.last_info());
    let stale = stale.map(|value| request(["CONFIG", "SET", StaleReads::SETTING, value]));
    // Send the fleet file's settings last, so that they override the restored stale-reads value.
    let settings: Vec<Request> = stale.into_iter().chain(settings).collect();
    if !settings.is_empty() {
        match fence.configure(connection.as_mut(), &settings).await {
            // CONFIG may be disabled or denied. Send the order anyway: left as a primary, the
            // instance would accept writes.
            Err(OrderError::Refused(error)) => {
                tracing::warn!(target: "cfgserver::control", %group, %address, %error, "setting refused, sending the command without it");
            }
            done => done?,
        }
    }
    let order = visit.order.to_order(connection.last_info(), stale_reads);
    let state = context.state();
    let (group, order) = state.group(group).zip(order).ok_or(OrderError::LeaseLost)?;
    let found = send_order(fence, term, (group, address), connection.as_mut(), &order).await?;
    found.ok_or(OrderError::Refused("no INFO reply after the command".to_owned()))
}

/// Opens an order connection, and fails unless the fence allows writing to the instance in its
/// current state.
async fn open(
    context: &dyn LeaderContext,
    login: InstanceConnectInfo,
    term: Term,
    fence: &Fence<'_>,
) -> Result<Box<dyn OrderConnection>, OrderError> {
    let connection = context.links().open(login, term, VISIT_TIMEOUT).await?;
    if fence.may_write(connection.last_info()) { Ok(connection) } else { Err(OrderError::LeaseLost) }
}

/// Builds the requests that give a joining instance its group's desired Redis settings, before it
/// serves clients.
async fn wanted_settings(context: &dyn LeaderContext, visit: &Visit, login: InstanceConnectInfo) -> Vec<Request> {
    let state = context.state();
    let group = state.group(visit.group).filter(|_| matches!(visit.order, VisitOrder::Copy { .. }));
    let wanted = group.map(|group| desired_settings(&state, group)).unwrap_or_default();
    if wanted.is_empty() {
        return Vec::new();
    }
    let lacks = read_settings(context, login, &wanted).await.differences(&wanted);
    let set = |one: &SettingMismatch| request(["CONFIG", "SET", one.setting.wire_name, &one.desired]);
    lacks.iter().map(set).collect()
}

async fn stale_reads(context: &dyn LeaderContext, login: InstanceConnectInfo) -> StaleReads {
    let asked = vec![request(["CONFIG", "GET", StaleReads::SETTING])];
    let replies = context.links().ask(login, asked, VISIT_TIMEOUT).await.unwrap_or_default();
    StaleReads::of(replies.first().and_then(setting_value))
}
