//! The order connections of a leader to the instances of one group.

use std::sync::Arc;

use cfgserver_model::{Address, Facts, Instant};

use super::{LinkMemory, Memory};

/// Why an order connection could not be opened, or broke.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LinkFault {
    Refused,
    /// No reply, a broken connection, or an unreadable reply.
    Failed,
}

impl Memory {
    /// Since when writes to the primary are held back by this leader.
    pub fn writes_held_since(&self) -> Option<Instant> {
        self.paused.as_ref()?.since
    }

    /// Records an opened connection with its first INFO, or its failure.
    pub fn link_opened(&mut self, address: Address, result: Result<Facts, LinkFault>, now: Instant) {
        let link = match result {
            Ok(facts) => LinkMemory::Open {
                facts: Arc::new(facts),
                facts_at: now,
                reading: false,
            },
            Err(fault) => LinkMemory::Failed { at: now, fault },
        };
        self.links.insert(address, link);
    }

    /// Records that an unused connection was closed.
    pub fn link_closed(&mut self, address: Address) {
        self.links.remove(&address);
    }

    /// Records that leadership was offered to another node, for any group, and that all connections were closed for
    /// that. The cool-down begins anew for every group: otherwise many groups would pass leadership on one after the
    /// other.
    pub fn leadership_offered(&mut self, now: Instant) {
        self.links.clear();
        self.offered_at = Some(now);
    }

    /// When a connection was refused, if that was the last result.
    pub(crate) fn link_refused_at(&self, address: Address) -> Option<Instant> {
        match self.links.get(&address)? {
            LinkMemory::Failed {
                at,
                fault: LinkFault::Refused,
            } => Some(*at),
            _ => None,
        }
    }

    /// Whether a connection must be opened: there is none, or it failed a while ago.
    pub(crate) fn lacks_link(&self, address: Address, now: Instant) -> bool {
        let link = self.links.get(&address);
        link.is_none_or(|link| link.retry_at().is_some_and(|at| at <= now))
    }

    pub(crate) fn link_is_open(&self, address: Address) -> bool {
        matches!(self.links.get(&address), Some(LinkMemory::Open { .. }))
    }

    /// Whether a connection to the instance is open, being opened, or has failed.
    pub fn has_link(&self, address: Address) -> bool {
        self.links.contains_key(&address)
    }
}

#[cfg(test)]
mod tests {
    use cfgserver_model::Role;
    use cfgserver_model::testing::{ADDRESSES, facts};

    use super::*;
    use crate::planner::testing::scene;

    /// Two KeyDB servers may follow each other: INFO on an order connection must not make the recorded primary an
    /// outage.
    #[test]
    fn an_active_replica_that_is_the_recorded_primary_was_not_demoted() {
        let demoted = |takes_writes| {
            let mut memory = Memory::new(Instant(0));
            let read = Facts {
                takes_writes,
                ..facts("a", Role::Replica)
            };
            memory.link_opened(ADDRESSES[0], Ok(read), Instant(1));
            memory.observe(&scene(), Instant(1));
            memory.demoted.is_some()
        };
        assert!(!demoted(true));
        assert!(demoted(false));
    }
}
