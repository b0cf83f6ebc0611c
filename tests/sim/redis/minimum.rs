//! `min-replicas-to-write` and `WAIT`: what a primary makes of the acknowledgements of its replicas.

use super::{Fleet, Index, Position, Replica};

/// Redis counts the lag in whole seconds, and looks at it once a second.
const ROUNDING_MS: u64 = 2_000;

/// The two settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Minimum {
    pub(crate) replicas: u32,
    pub(crate) max_lag_s: u32,
}

impl Default for Minimum {
    fn default() -> Self {
        Self { replicas: 0, max_lag_s: 10 }
    }
}

impl Minimum {
    pub(crate) fn is_set(self) -> bool {
        self.replicas > 0 && self.max_lag_s > 0
    }

    /// For how long an acknowledgement counts at most.
    pub(super) fn lease_ms(self) -> u64 {
        u64::from(self.max_lag_s) * 1_000 + ROUNDING_MS
    }
}

impl Fleet {
    /// When each replica that a primary believes to be connected has last acknowledged.
    fn last_acks(&self, of: Index, now: u64) -> impl Iterator<Item = u64> {
        let linked = self.servers.iter().filter_map(move |server| match server.replica {
            Replica::Up { from, stalled } if from == of => Some(stalled.unwrap_or(now)),
            _ => None,
        });
        linked.chain(self.servers[of].lost_acks.iter().map(|(_, at)| *at))
    }

    /// The value of `min_slaves_good_slaves`, at the latest moment at which Redis would lower it.
    pub(super) fn good_replicas(&self, of: Index, now: u64) -> usize {
        let lease_ms = self.servers[of].minimum.lease_ms();
        self.last_acks(of, now).filter(|at| now < at + lease_ms).count()
    }

    /// Whether a write gets `NOREPLICAS`.
    pub(crate) fn lacks_replicas(&self, who: Index, now: u64) -> bool {
        let minimum = self.servers[who].minimum;
        minimum.is_set() && self.good_replicas(who, now) < minimum.replicas as usize
    }

    /// The replicas that receive a primary's stream now.
    pub(crate) fn streaming_from(&self, of: Index) -> impl Iterator<Item = Index> {
        (0..self.servers.len()).filter(move |who| self.servers[*who].replica == Replica::Up { from: of, stalled: None })
    }

    /// What `WAIT` returns for a write.
    pub(crate) fn confirmations(&self, of: Index, write: Position) -> usize {
        self.streaming_from(of).filter(|who| self.has_write(*who, write)).count()
    }
}
