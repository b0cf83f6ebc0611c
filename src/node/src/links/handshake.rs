//! The first exchange on a leader's connection: it sets the connection's name, closes the connections of earlier
//! leaders, and reads INFO.

use std::collections::VecDeque;

use bytes::Bytes;
use cfgserver_model::InstanceInfo;
use cfgserver_model::replies::{OrderError, is_maxclients_error, parse_info, with_rename_hint};
use cfgserver_model::resp::{Reply, request};
use cfgserver_redis::LinkError;

use crate::links::LeaderConnectionName;
use crate::links::stale_connections::{may_be_a_leaders, others_in, stale_leader_connections};
use crate::links::transport::{Pipeline, exchange};

/// Whether a connection was opened by the leader, or borrowed from the probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    Opened,
    Borrowed,
}

/// Names the connection, closes stale connections of leaders, and returns the INFO that was read after that.
pub(super) async fn handshake(
    link: &mut impl Pipeline,
    origin: Origin,
    connection_name: &str,
    leader: &LeaderConnectionName,
) -> Result<InstanceInfo, OrderError> {
    // A borrowed connection may be older than those that this leader has abandoned. Name it only after CLIENT LIST, so
    // that it is not mistaken for one of them and closed.
    let is_named_in_list = origin == Origin::Opened;
    if is_named_in_list {
        link.queue(&set_name(connection_name));
    }
    link.queue_list(&request(["CLIENT", "LIST"]), may_be_a_leaders);
    if !is_named_in_list {
        link.queue(&set_name(connection_name));
    }
    link.queue(&request(["INFO"]));
    let mut replies = pending_replies(link).await?;
    let info = replies.pop_back();
    let list = replies.get(usize::from(is_named_in_list));
    check_generation(list, leader)?;
    let stale = list.map_or_else(Vec::new, |list| stale_leader_connections(list, leader, is_named_in_list));
    if stale.is_empty() {
        return info_from(info);
    }
    // Read INFO again after the kills: a delayed order can arrive on a stale connection until that is closed.
    let kill = |id: &u64| request(["CLIENT", "KILL", "ID", &id.to_string()]);
    let requests: Vec<_> = stale.iter().map(kill).chain([request(["INFO"])]).collect();
    info_from(exchange(link, &requests).await?.pop_back())
}

/// The handshake for an instance whose CLIENT LIST is too long to arrive. Stale connections stay open.
pub(super) async fn handshake_without_list(
    link: &mut impl Pipeline,
    connection_name: &str,
) -> Result<InstanceInfo, OrderError> {
    link.queue(&set_name(connection_name));
    link.queue(&request(["INFO"]));
    info_from(pending_replies(link).await?.pop_back())
}

/// Fails if a later generation of this cluster has replaced this leader.
fn check_generation(list: Option<&Reply>, own: &LeaderConnectionName) -> Result<(), OrderError> {
    match others_in(list, &own.cluster).later_generation() {
        Some((others, generation)) if own.cluster.side.acts => Err(OrderError::Replaced { others, generation }),
        _ => Ok(()),
    }
}

fn set_name(name: &str) -> Vec<Bytes> {
    request(["CLIENT", "SETNAME", name])
}

/// Sends the first requests of a connection, and returns their replies.
pub(super) async fn pending_replies(link: &mut impl Pipeline) -> Result<VecDeque<Reply>, OrderError> {
    let mut replies = VecDeque::new();
    while link.pending() > 0 {
        match link.next_reply().await {
            Ok(reply) => replies.push_back(reply),
            Err(error) if is_full(replies.front(), &error) => return Err(OrderError::Full),
            Err(error) => return Err(error.into()),
        }
    }
    Ok(replies)
}

/// Whether the instance closed the connection because it has reached `maxclients`.
fn is_full(first: Option<&Reply>, error: &LinkError) -> bool {
    let text = match (first, error) {
        (Some(Reply::Error(text)), _) => text.as_ref(),
        (_, LinkError::Auth(text)) => text,
        _ => return false,
    };
    is_maxclients_error(text)
}

pub(super) fn info_from(reply: Option<Reply>) -> Result<InstanceInfo, OrderError> {
    match reply {
        Some(Reply::Bulk(text)) => Ok(parse_info(&text)?),
        Some(Reply::Error(text)) => Err(OrderError::Refused(with_rename_hint(&text).into_owned())),
        _ => Err(LinkError::Protocol("info is no text".to_owned()).into()),
    }
}
