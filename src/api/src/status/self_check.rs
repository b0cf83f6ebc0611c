//! A node's own health checks, using the thresholds of the alert rules.

use std::collections::VecDeque;

use cfgserver_model::{DurationMs, Instant, NodeWarnings, Timestamp};
use cfgserver_protocol::NodeStatus;

use super::nodes::is_short_of_space;
use super::recent::RECENT_MS;

/// Interval at which the counter totals are sampled.
const KEPT_EVERY_MS: DurationMs = 10_000;
/// Grace period before a node reports itself not ready, since a starting node needs some time.
const READY_WITHIN_MS: DurationMs = 30_000;
/// Stall time tolerated per window. Lower than the alert's 10 %, because the alert only samples
/// some moments.
const STALLED_MS_MAX: DurationMs = RECENT_MS / 20;
/// How long a leader may be unable to act. A leadership transfer pauses it for up to three seconds.
const STUCK_LEADER_MS: DurationMs = 5_000;
const DENIED_LOGINS_MAX: u64 = 20;

/// A node's client counters. `slow_subscribers` and `denied_logins` are totals since startup.
#[derive(Clone, Copy, Debug, Default)]
pub struct ClientLoad {
    pub clients: u64,
    pub clients_max: u64,
    pub slow_subscribers: u64,
    pub denied_logins: u64,
}

/// Counter totals since startup.
#[derive(Clone, Copy, Debug, Default)]
struct Totals {
    slow_subscribers: u64,
    denied_logins: u64,
    stalled_ms: DurationMs,
}

/// State of a node's periodic self-check: counter samples over the alert window.
#[derive(Debug, Default)]
pub struct SelfCheck {
    looked_at: Option<Instant>,
    was_ready_at: Option<Instant>,
    /// Since when this node has led without being able to act.
    stuck_since: Option<Instant>,
    last_applied: u64,
    stalled_ms: DurationMs,
    kept: VecDeque<(Instant, Totals)>,
}

impl SelfCheck {
    /// Samples the node's state and returns the problems that it should report about itself.
    pub fn check(&mut self, node: &NodeStatus, load: &ClientLoad, now: Instant, wall: Timestamp) -> NodeWarnings {
        let since = now.since(self.looked_at.replace(now).unwrap_or(now));
        if node.stalled_since.is_some() {
            self.stalled_ms += since;
        }
        if node.answers() || self.was_ready_at.is_none() {
            self.was_ready_at = Some(now);
        }
        let has_applied = std::mem::replace(&mut self.last_applied, node.last_applied) != node.last_applied;
        let cannot_commit = node.last_log > node.last_applied && !has_applied;
        // A leader that no peer can connect to receives no votes, so it cannot reach a quorum above 1.
        let is_unreachable = node.peers.iter().any(|peer| peer.cannot_call)
            && node.peers.iter().all(|peer| peer.cannot_call || peer.down);
        let is_stuck = node.leads() && (node.lacks_lease || cannot_commit || is_unreachable);
        self.stuck_since = is_stuck.then(|| self.stuck_since.unwrap_or(now));
        let totals = Totals {
            slow_subscribers: load.slow_subscribers,
            denied_logins: load.denied_logins,
            stalled_ms: self.stalled_ms,
        };
        let before = self.keep(totals, now);
        let mut ends = node.certificates.all().into_iter();
        NodeWarnings {
            not_ready: self.was_ready_at.is_some_and(|at| now.since(at) >= READY_WITHIN_MS),
            stalls: totals.stalled_ms - before.stalled_ms > STALLED_MS_MAX,
            little_space: is_short_of_space(node),
            certificate: ends
                .any(|(_, end)| end.0.saturating_sub(wall.0) < cfgserver_model::CertificateExpiry::URGENT_MS),
            many_clients: load.clients * 5 > load.clients_max * 4,
            slow_subscribers: totals.slow_subscribers > before.slow_subscribers,
            denied_logins: totals.denied_logins - before.denied_logins > DENIED_LOGINS_MAX,
            stuck_leader: self.stuck_since.is_some_and(|since| now.since(since) >= STUCK_LEADER_MS),
            ..NodeWarnings::default()
        }
    }

    /// Stores a sample if one is due, and returns the totals from the start of the alert window.
    fn keep(&mut self, totals: Totals, now: Instant) -> Totals {
        let last = self.kept.back().map(|(at, _)| *at);
        if last.is_none_or(|at| now.since(at) >= KEPT_EVERY_MS) {
            self.kept.push_back((now, totals));
        }
        while self.kept.get(1).is_some_and(|(at, _)| now.since(*at) >= RECENT_MS) {
            self.kept.pop_front();
        }
        self.kept.front().map_or(totals, |(_, before)| *before)
    }
}

#[cfg(test)]
mod tests {
    use cfgserver_model::CertificateExpiry;
    use cfgserver_protocol::{PeerStatus, RaftRole};

    use super::*;

    const START: Instant = Instant(1_000_000);
    const WALL: Timestamp = Timestamp(1_700_000_000_000);

    #[test]
    fn what_happened_lately_is_complained_about_for_as_long_as_alerts_look_back() {
        let mut check = SelfCheck::default();
        let node = NodeStatus { ready: true, ..NodeStatus::default() };
        let mut look = |minutes: DurationMs, slow_subscribers, denied_logins| {
            let load = ClientLoad { clients: 80, clients_max: 100, slow_subscribers, denied_logins };
            check.check(&node, &load, START.plus(minutes * 60_000), WALL)
        };
        assert_eq!(look(0, 0, 0), NodeWarnings::default());
        let complaints = look(1, 1, 20);
        assert_eq!((complaints.slow_subscribers, complaints.denied_logins), (true, false));
        let complaints = look(2, 1, 21);
        assert_eq!((complaints.slow_subscribers, complaints.denied_logins), (true, true));
        for minute in 3..12 {
            assert!(look(minute, 1, 21).denied_logins, "{minute}");
        }
        look(13, 1, 21);
        assert_eq!(look(14, 1, 21), NodeWarnings::default());
    }

    #[test]
    fn each_limit_of_an_alert_has_its_complaint() {
        let complaints = |change: fn(&mut NodeStatus, &mut ClientLoad)| {
            let (mut check, mut load) = (SelfCheck::default(), ClientLoad::default());
            let mut node = NodeStatus { ready: true, ..NodeStatus::default() };
            load.clients_max = 100;
            check.check(&node, &load, START, WALL);
            change(&mut node, &mut load);
            check.check(&node, &load, START.plus(40_000), WALL)
        };
        assert_eq!(complaints(|_, _| {}), NodeWarnings::default());
        assert!(complaints(|node, _| node.ready = false).not_ready);
        assert!(complaints(|node, _| node.stalled_since = Some(START)).stalls);
        assert!(complaints(|node, _| node.disk_free = Some(200 << 20)).little_space);
        assert!(complaints(|_, load| load.clients = 81).many_clients);
        let expires = |node: &mut NodeStatus, _: &mut ClientLoad| {
            node.certificates = CertificateExpiry { ca: Some(WALL), ..CertificateExpiry::default() };
        };
        assert!(complaints(expires).certificate);
    }

    #[test]
    fn a_leader_is_stuck_if_it_cannot_act_for_seconds_but_not_while_it_is_busy_or_hands_over() {
        let stuck_after = |change: fn(&mut NodeStatus, u64)| {
            let mut check = SelfCheck::default();
            let mut node = NodeStatus { role: RaftRole::Leader, leader: Some(0), ..NodeStatus::default() };
            (0..60).find(|second| {
                change(&mut node, *second);
                let now = START.plus(second * 1_000);
                check.check(&node, &ClientLoad::default(), now, WALL).stuck_leader
            })
        };
        assert_eq!(stuck_after(|node, _| node.lacks_lease = true), Some(5));
        let unreachable = |node: &mut NodeStatus, _| {
            node.peers = vec![PeerStatus::default(); 2];
            (node.peers[0].down, node.peers[1].cannot_call) = (true, true);
        };
        assert_eq!(stuck_after(unreachable), Some(5));
        assert_eq!(stuck_after(|node, _| node.last_log = 1), Some(5));
        assert_eq!(stuck_after(|node, second| node.lacks_lease = second % 5 != 0), None);
        assert_eq!(stuck_after(|node, second| (node.last_applied, node.last_log) = (second, second + 9)), None);
    }
}
