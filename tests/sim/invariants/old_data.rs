//! A failover waits as many seconds as its candidate is known to lack, at most as long as the operator has configured: the primary may be
//! back with those writes.

use cfgserver_failover::planner::FleetLookup;
use cfgserver_model::{FailoverKind, Group, NodeId};

use super::exemptions::{Exemption, KNOWN_MS, READ_MS};
use super::well::is_accepted;
use super::{Invariant, Scene, nodes};
use crate::fact::Fact;
use crate::redis::{Replica, Server, Span};

/// The manual: a replica may have been away for ten times down-after, and a busy one may lag by 20 s.
const AWAY_DOWN_AFTERS: u64 = 10;
const LAG_MS: u64 = 20_000;

/// Data that lacks the writes of more than this time is stale.
pub(super) fn stale_after_ms(group: &Group) -> u64 {
    let silence_ms = group.config.down_after_ms;
    (AWAY_DOWN_AFTERS * silence_ms).max(LAG_MS) + silence_ms
}

/// Returns when the primary last replied to this node, or when it fell silent for a quorum, if that was earlier.
fn heard_at(scene: &dyn Scene, node: NodeId, group: &Group) -> Option<u64> {
    let pong_at = |node| scene.received(node, group.id, group.primary).pong_at;
    let mut all = Vec::from_iter(nodes(scene).filter(|node| node.running).filter_map(|node| pong_at(node.id)));
    all.sort_unstable();
    let quorum_at = all.get(group.config.quorum as usize - 1);
    pong_at(node).map(|own| quorum_at.map_or(own, |at| own.min(*at)))
}

/// For how long the primary took writes that a replica lacks, as far as a node must know that from the replies of both.
pub(super) fn known_gap_ms(scene: &dyn Scene, node: NodeId, group: &Group, replica: &Server) -> Option<u64> {
    let fleet = scene.fleet();
    let (who, primary) = fleet.at(replica.address).zip(fleet.member(group, group.primary))?;
    let is_related = fleet.origin_of_data(who) == fleet.origin_of_data(primary);
    let missed = fleet.missed_writes(who, primary).filter(|_| is_related)?;
    let until = missed.last.min(heard_at(scene, node, group)?);
    // A process shows when it lost its link. The age of a file is known only from the samples that were taken before.
    let since = match replica.disconnected_at {
        Some(lost_at) if replica.was_in_sync && !replica.link_up() => missed.first.max(lost_at) + KNOWN_MS,
        _ if replica.was_in_sync => return None,
        _ => missed.first.max(fleet.in_sync_at(who)) + READ_MS,
    };
    let (first, last) = (since, until);
    let interrupted_ms = fleet.interrupted_ms(primary, Span { first, last });
    until.checked_sub(since + interrupted_ms).filter(|_| !replica.is_primary())
}

#[derive(Default)]
pub(super) struct OldData;

impl Invariant for OldData {
    fn name(&self) -> &'static str {
        "old data is not promoted before the wait is over"
    }

    fn check(&mut self, scene: &dyn Scene, fact: &Fact) -> Result<(), String> {
        let Fact::Opening { node, group, kind, candidate, run_id, applied, .. } = fact else {
            return Ok(());
        };
        let fleet = scene.fleet();
        let Some(group) = applied.group(*group) else {
            return Ok(());
        };
        let Some((chosen, primary)) = fleet.at(*candidate).zip(fleet.member(group, group.primary)) else {
            return Ok(());
        };
        let (server, lost) = (&fleet.servers[chosen], &fleet.servers[primary]);
        if *kind != FailoverKind::Automatic && lost.asks_since.is_none() {
            return Ok(());
        }
        scene.judges(self.name());
        // A primary in a region that an operator has declared lost does not return.
        let is_given_up = applied.taken_over_by(group.primary, applied.header().now).is_some();
        let may_return = lost.persists() && is_accepted(group, lost) && !is_given_up;
        let gap_ms = known_gap_ms(scene, *node, group, server).filter(|_| may_return);
        let Some((gap_ms, missed)) = gap_ms.zip(fleet.missed_writes(chosen, primary)) else {
            return Ok(());
        };
        scene.judges("a failover waits for a known gap");
        let heard_at = heard_at(scene, *node, group).unwrap_or_default();
        let since = missed.last.min(heard_at).max(server.started_at);
        let (waited_ms, due_ms) =
            (scene.now() - since, gap_ms.min(group.config.accept_loss_after_ms.unwrap_or(u64::MAX)));
        let has_changed =
            !server.running || server.run_id() != *run_id || matches!(server.replica, Replica::Loading { .. });
        if waited_ms >= due_ms || Exemption::Race.applies(scene, has_changed) {
            return Ok(());
        }
        Err(format!("{} is chosen after {waited_ms} ms, and lacks the writes of {gap_ms} ms", server.name))
    }
}
