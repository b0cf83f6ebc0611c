//! Every acknowledged write, and which instances hold it. Oracles judge data by this, and not by what the nodes conclude.

use super::{Fleet, Index};

/// A write, by the stream and the offset at which it ends.
#[derive(Clone, Copy, Debug)]
pub(super) struct Acknowledged {
    pub(super) at: u64,
    pub(super) end: (u32, u64),
}

impl Fleet {
    fn holds(&self, who: Index, write: &Acknowledged) -> bool {
        let end = (self.servers[who].lineage, self.offset(who, self.now));
        self.lineages.common(end, write.end) >= write.end.1
    }

    /// When the first and the last write were acknowledged that `holder` has, in memory or on its disk, and `who` lacks.
    pub(crate) fn missed_writes(&self, who: Index, holder: Index) -> Option<(u64, u64)> {
        let is_missed = |write: &&Acknowledged| self.holds(holder, write) && !self.holds(who, write);
        let mut missed = self.writes.iter().filter(is_missed).map(|write| write.at);
        let first = missed.next()?;
        Some((first, missed.next_back().unwrap_or(first)))
    }
}
