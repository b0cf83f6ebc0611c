//! Tracks the periods in which a node reached no majority of the voting nodes.

use std::collections::BTreeMap;

use crate::{DurationMs, Instant, NodeId};

/// A period without contact to a majority.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Isolation {
    /// The last contact before it.
    pub from: Instant,
    /// The first contact after it; the present, while it lasts.
    pub until: Instant,
}

/// Finds a node's isolations from the times at which it hears the other voters.
#[derive(Debug, Default)]
pub struct MajorityContact {
    /// When each other voter was last heard, or became known.
    heard: BTreeMap<NodeId, Instant>,
    last: Option<Isolation>,
}

impl MajorityContact {
    /// A peer that was not heard for longer is down. Nodes ping each other every second.
    pub const PEER_DOWN_MS: DurationMs = 3_000;

    /// Sets the other voters.
    pub fn set_voters(&mut self, others: impl Iterator<Item = NodeId>, now: Instant) {
        self.last = self.last_isolation(now);
        let heard_at = |id| (id, self.heard.get(&id).copied().unwrap_or(now));
        self.heard = others.map(heard_at).collect();
    }

    pub fn on_heard(&mut self, id: NodeId, now: Instant) {
        self.last = self.last_isolation(now);
        if let Some(heard_at) = self.heard.get_mut(&id) {
            *heard_at = now;
        }
    }

    /// Returns the present isolation, or else the last one.
    pub fn last_isolation(&self, now: Instant) -> Option<Isolation> {
        match self.majority_heard_at() {
            Some(from) if now.since(from) > Self::PEER_DOWN_MS => Some(Isolation { from, until: now }),
            _ => self.last,
        }
    }

    /// Returns the last time since which enough voters were heard to form a majority with this node; `None` if it needs none.
    fn majority_heard_at(&self) -> Option<Instant> {
        let needed = self.heard.len().div_ceil(2);
        let heard_since = |at: &Instant| self.heard.values().filter(|other| *other >= at).count();
        self.heard.values().copied().filter(|at| heard_since(at) >= needed).max()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the isolation of node 1 after 20 s, in which it hears each other node every second, except within the node's range.
    fn isolation(away_s: &[std::ops::Range<u64>]) -> Option<(u64, u64)> {
        let mut contact = MajorityContact::default();
        contact.set_voters((2..).take(away_s.len()), Instant(0));
        for second in 1..=20 {
            for (id, away) in (2..).zip(away_s) {
                if !away.contains(&second) {
                    contact.on_heard(id, Instant(second * 1_000));
                }
            }
        }
        let found = contact.last_isolation(Instant(20_000))?;
        Some((found.from.0 / 1_000, found.until.0 / 1_000))
    }

    #[test]
    fn only_a_node_without_a_majority_is_isolated() {
        assert_eq!(isolation(&[]), None, "a single node");
        assert_eq!(isolation(&[5..99, 0..0]), None, "one host is lost");
        assert_eq!(isolation(&[5..7, 5..7]), None, "a blip");
        assert_eq!(isolation(&[5..15, 5..12]), Some((4, 12)));
        assert_eq!(isolation(&[5..99, 5..99]), Some((4, 20)), "it lasts");
        assert_eq!(isolation(&[0..9, 0..9]), Some((0, 9)), "from the start");
        assert_eq!(isolation(&[0..0, 5..10, 5..12, 5..12]), Some((4, 10)), "two of five");
    }
}
