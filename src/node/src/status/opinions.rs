//! Exchanges opinions with the other nodes while any of them misses an instance. A healthy fleet causes no request.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cfgserver_failover::detection::{OpinionPoll, opinion_of};
use cfgserver_io::clock::Clock;
use cfgserver_io::lock;
use cfgserver_model::{DurationMs, InstanceKey, InstanceSetup, Instant, NodeId, Sighting, Sightings};
use cfgserver_protocol::{InstanceDetails, Opinion, OpinionRequest, Opinions};
use cfgserver_raft::consensus::RaftHandle;
use futures_util::future::join_all;

use crate::board::Board;

const ROUND_INTERVAL: Duration = Duration::from_secs(1);
/// For this many rounds, a missing reply leaves the last result in force.
const INCOMPLETE_ROUNDS_MAX: u64 = 2;
/// The age at which a node renews the INFO that it lends to another.
const INFO_AGE_MS_MAX: DurationMs = 2_000;

/// Keeps the board's disputes up to date, and answers the other nodes.
pub(crate) async fn exchange(board: Arc<Board>, handle: RaftHandle, clock: Clock) {
    let asked = board.clone();
    handle.set_opinion_source(Box::new(move |request| answer(&asked, request, clock.now())));
    let mut poll = OpinionPoll::default();
    let mut incomplete_rounds = 0;
    loop {
        clock.sleep_until_tick(ROUND_INTERVAL).await;
        let status = board.status();
        let request = poll.request();
        let own = answer(&board, &request, clock.now());
        let misses_some = own.iter().any(|(_, opinion)| !matches!(opinion, Opinion::Reached { .. }));
        lock(&board.complaints).misses_instances = misses_some;
        let electorate: BTreeSet<NodeId> = board.state().electorate().collect();
        let peers: Vec<_> = status.peers.iter().filter(|peer| !peer.down && electorate.contains(&peer.id)).collect();
        let mut replies = BTreeMap::new();
        if misses_some || peers.iter().any(|peer| peer.complaints.misses_instances) {
            let asking: Vec<_> = peers.iter().map(|peer| handle.ask_opinions(peer.id, &request)).collect();
            let answers = join_all(asking).await;
            let mut is_complete = true;
            for (peer, opinions) in peers.iter().zip(answers) {
                is_complete &= opinions.is_some();
                replies.insert(peer.id, opinions.unwrap_or_default());
            }
            incomplete_rounds = if is_complete { 0 } else { incomplete_rounds + 1 };
            if (1..=INCOMPLETE_ROUNDS_MAX).contains(&incomplete_rounds) {
                continue;
            }
            replies.insert(status.id, own);
        }
        let sighting = |(group, address)| board.sighting(group, address);
        board.set_disputes(poll.count(replies, status.id, sighting, clock.now()));
    }
}

fn answer(board: &Board, request: &OpinionRequest, now: Instant) -> Opinions {
    // A node that has stalled has not read its replies yet.
    if board.status().stalled_since.is_some() {
        return Opinions::new();
    }
    let detailed: BTreeSet<&InstanceKey> = request.detailed.iter().collect();
    let mut keys = board.missed_instances(now);
    keys.extend(&request.instances);
    let opinion = |key @ (group, address): InstanceKey| {
        let sighting = board.sighting(group, address)?;
        let mut opinion = opinion_of(&sighting, now)?;
        if let Opinion::Reached { details, .. } = &mut opinion
            && detailed.contains(&key)
        {
            *details = details_of(board, key, sighting, now).map(Box::new);
        }
        Some((key, opinion))
    };
    keys.into_iter().filter_map(opinion).collect()
}

fn details_of(
    board: &Board,
    (group, address): InstanceKey,
    sighting: Sighting,
    now: Instant,
) -> Option<InstanceDetails> {
    // The asking node reads the other members every second. With older replies, this node would notice a stalled replica much later.
    if now.since(sighting.last_info_at?) >= INFO_AGE_MS_MAX {
        board.request_info(group);
    }
    let setups = board.setups(board.state().group(group)?);
    Some(InstanceDetails {
        info: String::from_utf8_lossy(&sighting.info_text()).into_owned(),
        info_age_ms: now.since(sighting.last_info_at?),
        write_refusals: sighting.write_refusals,
        setup: setups.get(&address).map(|setup| InstanceSetup::clone(setup)),
    })
}
