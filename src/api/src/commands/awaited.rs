//! Decides which requests to delay briefly because their answer is about to change.
//!
//! The server does the actual waiting.

use bytes::Bytes;
use cfgserver_model::resp::Request;
use cfgserver_model::{DurationMs, Instant};
use cfgserver_protocol::NodeStatus;
use cfgserver_state::sentinel::SWITCH_CHANNEL;

use crate::commands::Session;
use crate::commands::dispatch::{AdmissionError, admit};
use crate::commands::spec::{self, ChangeScope};
use crate::view::{ListenerMode, View};

/// Maximum wait for the node to catch up. Clients treat a rejected lookup as a failure, and a
/// starting node needs only a fraction of this time.
const CATCH_UP_WAIT_MS: DurationMs = 1_000;
/// Maximum wait for the peers' first replies. After it, a peer that never replied counts as
/// unreachable.
const PEERS_WAIT_MS: DurationMs = 3_000;
/// Maximum wait for a pipelined request. Two requests sent in one write arrive together or in quick
/// succession.
const NEXT_REQUEST_MS: DurationMs = 100;

/// A condition that a request waits for before it is dispatched.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitCondition {
    /// The node has caught up with its cluster. Lookups are rejected until then.
    CaughtUp,
    /// The cluster's ACL users are known. They authorize changes, and a starting node does not have
    /// them yet. A change waits as long as it would for a leader, because a cluster that is still
    /// forming has none.
    Users,
    /// Every peer has replied once. Until then this node does not know which peers are up.
    Nodes,
    /// The next request has arrived. It distinguishes the Sentinel-aware proxy that parses INFO by
    /// position from all other clients.
    NextRequest,
}

impl WaitCondition {
    /// Returns when a request that has waited since `since` is answered regardless.
    ///
    /// If a running node lost contact with its cluster, the catch-up wait counts from that moment.
    /// The partition may be long, and clients must not wait again on every lookup before they try
    /// another node.
    pub fn deadline(self, since: Instant, node: &NodeStatus) -> Instant {
        match self {
            Self::CaughtUp => {
                let lost = node.out_of_contact.filter(|_| node.ready);
                lost.unwrap_or(since).plus(CATCH_UP_WAIT_MS)
            }
            Self::Users => since.plus(node.write_ms),
            Self::Nodes => since.plus(PEERS_WAIT_MS),
            Self::NextRequest => since.plus(NEXT_REQUEST_MS),
        }
    }
}

/// Returns the condition to wait for before dispatching `request`, if any. `next` is the request
/// pipelined after it.
pub fn wait_condition(
    session: &mut Session,
    view: &View<'_>,
    request: &Request,
    next: Option<&Request>,
) -> Option<WaitCondition> {
    let args = &request.0;
    if !view.node.answers() {
        return match admit(session, view, args) {
            Ok(spec) => spec.list_kind(args).map(|_| WaitCondition::CaughtUp),
            Err(AdmissionError::Loading | AdmissionError::UsersUnknown(_)) if changes_cluster(session, args) => {
                Some(WaitCondition::Users)
            }
            Err(AdmissionError::Loading | AdmissionError::UsersUnknown(_)) => Some(WaitCondition::CaughtUp),
            Err(AdmissionError::Error(_) | AdmissionError::Forbidden(..)) => None,
        };
    }
    if !view.knows_peer_liveness() && spec::find(args, session.last_row()).is_ok_and(|spec| spec.counts_nodes) {
        return Some(WaitCondition::Nodes);
    }
    let is_first = next.is_none() && session.last_row().is_none();
    let may_be_old_proxy = is_first && session.listener_mode() == ListenerMode::Default && is_old_proxys_info(request);
    may_be_old_proxy.then_some(WaitCondition::NextRequest)
}

fn changes_cluster(session: &Session, args: &[Bytes]) -> bool {
    spec::find(args, session.last_row()).is_ok_and(|spec| (spec.changes)(args) == ChangeScope::Cluster)
}

/// Whether these two requests come from the Sentinel-aware proxy that parses INFO by position. That
/// proxy sends a lower-case INFO and a subscription in one write, and nothing else.
pub(super) fn is_legacy_proxy(request: &Request, next: Option<&Request>) -> bool {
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
        let node = NodeStatus { write_ms: 15_000, ..NodeStatus::default() };
        assert_eq!(WaitCondition::Users.deadline(Instant(7), &node), Instant(15_007));
        assert_eq!(WaitCondition::CaughtUp.deadline(Instant(7), &node), Instant(1_007));
    }
}
