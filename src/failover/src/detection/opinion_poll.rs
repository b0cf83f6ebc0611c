//! Counts the nodes' opinions on the instances that any of them misses, so that all nodes report the same health.
//!
//! A failover counts the [votes](super::Tally) on a primary, which only the leader has. This poll also covers replicas, runs on every node,
//! and decides nothing.

use std::collections::BTreeMap;
use std::sync::Arc;

use cfgserver_model::replies::parse_info;
use cfgserver_model::{
    Dispute, Disputes, DurationMs, InstanceKey, InstanceSetup, Instant, LinkState, NodeId, Sighting, Verdict,
};
use cfgserver_protocol::{InstanceDetails, Opinion, OpinionRequest, Opinions};

/// The nodes notice a failure, or its end, some seconds apart. A shorter disagreement names nobody.
const LASTING_MS: DurationMs = 5_000;
/// Each is about 5 KB. In a larger dispute the instances take turns.
const DETAILS_MAX: usize = 500;
/// Two replies with the same INFO give it times that differ by their delays.
const SAME_INFO_MS: DurationMs = 500;

/// Returns a node's opinion, without details; `None` if it has not judged the instance yet.
pub fn opinion_of(sighting: &Sighting, now: Instant) -> Option<Opinion> {
    Some(match sighting.verdict {
        Verdict::Unknown => return None,
        Verdict::Down { .. } => Opinion::Down {
            silent_ms: now.since(sighting.last_alive_at()?),
            is_locked_out: sighting.locked_out,
            error: sighting.last_error().to_owned(),
        },
        Verdict::Up if sighting.silent_since(now).is_some() => Opinion::Silent,
        Verdict::Up => Opinion::Reached { replied_ms: now.since(sighting.ok_reply_at), details: None },
    })
}

/// The instances that some node has missed in the last round.
#[derive(Default)]
pub struct OpinionPoll(BTreeMap<InstanceKey, Doubt>);

#[derive(Default)]
struct Doubt {
    since: Instant,
    disputed_since: Option<Instant>,
    needs_details: bool,
    borrowed: Option<Borrowed>,
}

/// A sighting made of other nodes' details.
struct Borrowed {
    at: Instant,
    sighting: Sighting,
    setup: Option<Arc<InstanceSetup>>,
}

impl OpinionPoll {
    pub fn request(&self) -> OpinionRequest {
        let mut wanted: Vec<_> = self.0.iter().filter(|(_, doubt)| doubt.needs_details).collect();
        wanted.sort_by_key(|(_, doubt)| doubt.borrowed.as_ref().map(|borrowed| borrowed.at));
        OpinionRequest {
            instances: self.0.keys().copied().collect(),
            detailed: wanted.into_iter().take(DETAILS_MAX).map(|(key, _)| *key).collect(),
        }
    }

    /// Counts the replies to [`Self::request`], including that of this node, which is `me` and has the sightings `own`.
    pub fn count(
        &mut self,
        replies: BTreeMap<NodeId, Opinions>,
        me: NodeId,
        own: impl Fn(InstanceKey) -> Option<Sighting>,
        now: Instant,
    ) -> Disputes {
        let mut ballots: BTreeMap<InstanceKey, BTreeMap<NodeId, Opinion>> = BTreeMap::new();
        for (node, opinions) in replies {
            for (key, opinion) in opinions {
                ballots.entry(key).or_default().insert(node, opinion);
            }
        }
        ballots.retain(|_, ballot| !ballot.values().all(is_reached));
        self.0.retain(|key, _| ballots.contains_key(key));
        let mut disputes = Disputes::new();
        for (key, ballot) in ballots {
            let doubt = self.0.entry(key).or_insert_with(|| Doubt { since: now, ..Doubt::default() });
            if let Some(dispute) = own(key).and_then(|own| doubt.judge(ballot, me, own, now)) {
                disputes.insert(key, dispute);
            }
        }
        disputes
    }
}

fn is_reached(opinion: &Opinion) -> bool {
    matches!(opinion, Opinion::Reached { .. })
}

impl Doubt {
    fn judge(&mut self, ballot: BTreeMap<NodeId, Opinion>, me: NodeId, own: Sighting, now: Instant) -> Option<Dispute> {
        let (mut reaching, missing): (BTreeMap<_, _>, BTreeMap<_, _>) =
            ballot.into_iter().partition(|(_, opinion)| is_reached(opinion));
        // A node that has not probed since the doubt arose abstains.
        reaching.retain(
            |_, opinion| matches!(opinion, Opinion::Reached { replied_ms, .. } if *replied_ms < now.since(self.since)),
        );
        self.needs_details = missing.contains_key(&me);
        if reaching.is_empty() {
            self.disputed_since = None;
            return None;
        }
        let is_lasting = now.since(*self.disputed_since.get_or_insert(now)) >= LASTING_MS;
        let mut dispute = Dispute { is_up: reaching.len() >= missing.len(), ..Dispute::default() };
        if dispute.is_up {
            if is_lasting {
                dispute.dissenters = missing.keys().copied().collect();
            }
            if self.needs_details
                && let Some(borrowed) = self.borrow(reaching.into_values(), own, now)
            {
                dispute.sighting = Some(borrowed.sighting.clone());
                dispute.setup = borrowed.setup.clone();
            }
        } else if is_lasting {
            dispute.dissenters = reaching.keys().copied().collect();
            if !self.needs_details {
                dispute.sighting = missing.values().find_map(|opinion| as_down(&own, opinion, now));
            }
        }
        Some(dispute)
    }

    /// Updates the borrowed sighting with the latest details among these opinions.
    fn borrow(&mut self, opinions: impl Iterator<Item = Opinion>, own: Sighting, now: Instant) -> Option<&Borrowed> {
        let details = opinions.filter_map(|opinion| match opinion {
            Opinion::Reached { details, .. } => details,
            Opinion::Silent | Opinion::Down { .. } => None,
        });
        if let Some(details) = details.min_by_key(|details| details.info_age_ms) {
            self.borrowed.get_or_insert_with(|| Borrowed::new(own, now)).update(*details, now);
        }
        let borrowed = self.borrowed.as_mut()?;
        borrowed.sighting.ok_reply_at = now;
        borrowed.sighting.reply_at = now;
        if let Some(info) = &borrowed.sighting.last_info {
            borrowed.sighting.continuity.on_replies(info, Some(now), now);
        }
        Some(borrowed)
    }
}

impl Borrowed {
    fn new(own: Sighting, now: Instant) -> Self {
        let sighting = Sighting {
            verdict: Verdict::Up,
            link: LinkState::Connected,
            locked_out: false,
            refused: false,
            is_down_early: false,
            busy_since: None,
            ping_sent_at: None,
            error: None,
            ..own
        };
        Self { at: now, sighting, setup: None }
    }

    fn update(&mut self, details: InstanceDetails, now: Instant) {
        self.at = now;
        self.setup = details.setup.map(Arc::new);
        let sighting = &mut self.sighting;
        sighting.write_refusals = details.write_refusals;
        let read_at = now.minus(details.info_age_ms);
        if sighting.last_info_at.is_some_and(|known| read_at.since(known) < SAME_INFO_MS) {
            return;
        }
        let Ok(info) = parse_info(details.info.as_bytes()) else {
            return;
        };
        let before = sighting.last_info.as_deref();
        Arc::make_mut(&mut sighting.offset_history).record(&info, read_at);
        Arc::make_mut(&mut sighting.trend).on_info(before, &info, read_at);
        sighting.continuity.on_info(before.zip(sighting.last_info_at), &info, read_at);
        sighting.last_info = Some(Arc::new(info));
        sighting.last_info_at = Some(read_at);
    }
}

/// Returns this node's sighting with the verdict of another node, if that is Down.
fn as_down(own: &Sighting, opinion: &Opinion, now: Instant) -> Option<Sighting> {
    let Opinion::Down { silent_ms, is_locked_out, error } = opinion else {
        return None;
    };
    let since = now.minus(*silent_ms);
    Some(Sighting {
        verdict: Verdict::Down { since },
        link: LinkState::Disconnected,
        locked_out: *is_locked_out,
        ok_reply_at: since,
        error: Some(error.as_str().into()),
        ..own.clone()
    })
}

#[cfg(test)]
mod tests {
    use cfgserver_model::GroupId;
    use cfgserver_model::testing::ADDRESSES;

    use super::*;

    const KEY: InstanceKey = (GroupId(1), ADDRESSES[0]);

    fn reached(replied_ms: DurationMs) -> Opinion {
        let info = "run_id:a\r\nrole:master\r\n".to_owned();
        let details = InstanceDetails { info, info_age_ms: 0, write_refusals: Vec::new(), setup: None };
        Opinion::Reached { replied_ms, details: Some(Box::new(details)) }
    }

    fn down() -> Opinion {
        Opinion::Down { silent_ms: 9_000, is_locked_out: false, error: String::new() }
    }

    /// Returns what node 1 concludes after nodes 1, 2, ... have held these opinions for some seconds.
    fn poll(opinions: &[Opinion], seconds: u64) -> (Option<Verdict>, Vec<NodeId>) {
        let mut poll = OpinionPoll::default();
        let mut disputes = Disputes::new();
        for second in 100..=100 + seconds {
            let replies = (1..).zip(opinions).map(|(node, opinion)| (node, vec![(KEY, opinion.clone())]));
            disputes = poll.count(replies.collect(), 1, |_| Some(Sighting::default()), Instant(second * 1_000));
        }
        let dispute = disputes.remove(&KEY).unwrap_or_default();
        (dispute.sighting.map(|sighting| sighting.verdict), dispute.dissenters)
    }

    #[test]
    fn an_outvoted_node_takes_the_view_of_the_majority_and_is_named() {
        assert_eq!(poll(&[down(), reached(5), reached(5)], 9), (Some(Verdict::Up), vec![1]));
        assert_eq!(poll(&[reached(5), down(), reached(5)], 9), (None, vec![2]));
        let since = Instant(100_000);
        assert_eq!(poll(&[reached(5), down(), down()], 9), (Some(Verdict::Down { since }), vec![1]));
    }

    #[test]
    fn nodes_that_are_merely_late_outvote_nobody() {
        assert_eq!(poll(&[down(), reached(20_000), reached(20_000)], 9), (None, vec![]));
        assert_eq!(poll(&[reached(5), down(), down()], 3), (None, vec![]));
    }
}
