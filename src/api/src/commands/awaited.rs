//! Requests that are worth holding back for a moment, because the answer that they would get now is about to change.
//!
//! What does not live here: the wait, which is the server's.

use bytes::Bytes;
use cfgserver_leader::messages::NodeStatus;
use cfgserver_model::resp::Request;
use cfgserver_model::{Age, Instant};
use cfgserver_state::sentinel::SWITCH_CHANNEL;

use crate::commands::dispatch::{Refusal, admit};
use crate::commands::spec::Changes;
use crate::commands::{Session, spec};
use crate::view::{ListenerMode, View};

/// Clients treat a refused lookup as a failure, and a starting node catches up within a fraction of this time.
const CAUGHT_UP_MS: Age = 1_000;
/// After this time a node that never answered counts as silent.
const NODES_MS: Age = 3_000;
/// Two requests that were sent in one write arrive together, or right behind each other.
const NEXT_REQUEST_MS: Age = 100;

/// What a request waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Awaited {
    /// The node catches up with its cluster. Until then lookups are refused.
    CaughtUp,
    /// The users of the cluster: their rules permit changes, and a starting node does not know them. A change waits as long as
    /// it would wait for a leader: a cluster that is being formed has none yet.
    Users,
    /// The first answer of every other node. Until then this node does not know which of them are up.
    Nodes,
    /// The next request: it distinguishes the old proxy that reads INFO by position from all other clients.
    NextRequest,
}

impl Awaited {
    /// When a request that has waited since `since` is answered all the same. A node that lost contact with its cluster
    /// while it ran may be cut off for long: its clients must not wait anew with each lookup before they ask another one.
    pub fn until(self, since: Instant, node: &NodeStatus) -> Instant {
        match self {
            Self::CaughtUp => {
                let lost = node.out_of_contact.filter(|_| node.ready);
                lost.unwrap_or(since).plus(CAUGHT_UP_MS)
            }
            Self::Users => since.plus(node.write_ms),
            Self::Nodes => since.plus(NODES_MS),
            Self::NextRequest => since.plus(NEXT_REQUEST_MS),
        }
    }
}

/// What the request should wait for before it is dispatched; `next` is the one that arrived behind it.
pub fn awaited(session: &mut Session, view: &View<'_>, request: &Request, next: Option<&Request>) -> Option<Awaited> {
    let args = &request.0;
    if !view.node.answers() {
        return match admit(session, view, args) {
            Ok(spec) => spec.list_kind(args).map(|_| Awaited::CaughtUp),
            Err(Refusal::Loading | Refusal::UsersUnknown(_)) if changes_cluster(session, args) => Some(Awaited::Users),
            Err(Refusal::Loading | Refusal::UsersUnknown(_)) => Some(Awaited::CaughtUp),
            Err(Refusal::Said(_) | Refusal::Forbidden(..)) => None,
        };
    }
    if !view.knows_nodes() && spec::find(args, session.last_row()).is_ok_and(|spec| spec.counts_nodes) {
        return Some(Awaited::Nodes);
    }
    let is_first = next.is_none() && session.last_row().is_none();
    let may_be_old_proxy = is_first && session.listener_mode() == ListenerMode::Default && is_old_proxys_info(request);
    may_be_old_proxy.then_some(Awaited::NextRequest)
}

fn changes_cluster(session: &Session, args: &[Bytes]) -> bool {
    spec::find(args, session.last_row()).is_ok_and(|spec| (spec.changes)(args) == Changes::Cluster)
}

/// Whether these two requests come from the old proxy that reads INFO by position. It sends INFO in lower case and a
/// subscription in the same write, and nothing else.
pub(super) fn is_old_proxy(request: &Request, next: Option<&Request>) -> bool {
    let subscribes = |next: &Request| next.0 == [b"PSUBSCRIBE".as_slice(), SWITCH_CHANNEL.as_bytes()];
    is_old_proxys_info(request) && next.is_some_and(subscribes)
}

fn is_old_proxys_info(request: &Request) -> bool {
    request.0 == [b"info".as_slice(), b"sentinel"]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_waits_as_long_on_a_starting_node_as_on_a_running_one() {
        let node = NodeStatus {
            write_ms: 15_000,
            ..NodeStatus::default()
        };
        assert_eq!(Awaited::Users.until(Instant(7), &node), Instant(15_007));
        assert_eq!(Awaited::CaughtUp.until(Instant(7), &node), Instant(1_007));
    }
}
