//! Every acknowledged write, and which instances hold it. Oracles judge data by this, and not by what the nodes conclude.

use std::collections::BTreeMap;

use cfgserver_model::{Fork, LossCount};

use super::{Acknowledged, Fleet, Index, Keys, Replica};

/// A replication stream, and an offset in it.
pub(crate) type Position = (u32, u64);

/// The keys of a stream from an offset on.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Content {
    pub(super) offset: u64,
    pub(super) at: u64,
    pub(super) keys: Keys,
}

/// When the first and the last of some writes were acknowledged.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Span {
    pub(crate) first: u64,
    pub(crate) last: u64,
}

#[derive(Debug, Default)]
pub(super) struct Ledger {
    /// By stream, in the order of the offsets.
    contents: BTreeMap<u32, Vec<Content>>,
    /// When each write was acknowledged, and where it ends.
    writes: Vec<(u64, Position)>,
}

impl Ledger {
    /// Records a change of the keys that no client has made.
    pub(super) fn set(&mut self, stream: u32, content: Content) {
        self.contents.entry(stream).or_default().push(content);
    }

    pub(super) fn acknowledge(&mut self, stream: u32, content: Content) {
        self.set(stream, content);
        self.writes.push((content.at, (stream, content.offset)));
    }
}

impl Fleet {
    /// A new stream that starts with these keys.
    pub(crate) fn new_data_set(&mut self, lasting: u64) -> u32 {
        let stream = self.lineages.fresh();
        let keys = Keys { lasting, volatile: 0 };
        self.ledger.set(stream, Content { offset: 1, at: 0, keys });
        stream
    }

    /// The end of the data that an instance has in memory or, if it is stopped, on its disk.
    pub(crate) fn position(&self, who: Index) -> Position {
        match self.servers[who].replica {
            Replica::Loading { .. } => (self.servers[who].lineage, 0),
            _ => (self.servers[who].lineage, self.offset(who, self.now)),
        }
    }

    pub(super) fn content_at(&self, end: Position) -> Content {
        let last = self.lineages.ancestry(end).find_map(|(stream, offset)| {
            let contents = self.ledger.contents.get(&stream)?;
            contents[..contents.partition_point(|content| content.offset <= offset)].last()
        });
        last.copied().unwrap_or_default()
    }

    pub(crate) fn key_counts(&self, who: Index) -> Keys {
        self.content_at(self.position(who)).keys
    }

    pub(crate) fn keys(&self, who: Index) -> u64 {
        self.key_counts(who).count()
    }

    /// Whether an instance has no keys because its data began without any, and no client has written to it.
    pub(crate) fn has_nothing(&self, who: Index) -> bool {
        self.content_at(self.position(who)).offset == 0
    }

    /// Whether clients have deleted all keys in the part of its stream that an instance has missed.
    pub(crate) fn has_only_deleted_keys(&self, who: Index) -> bool {
        self.content_at((self.position(who).0, u64::MAX)).keys.count() == 0
    }

    /// When the keys that an instance has were written last.
    pub(crate) fn changed_at(&self, who: Index) -> u64 {
        self.content_at(self.position(who)).at
    }

    /// When the keys that an instance loaded at its start were written last.
    pub(crate) fn loaded_changed_at(&self, who: Index) -> u64 {
        let server = &self.servers[who];
        self.content_at((server.loaded_lineage, server.second_offset)).at
    }

    /// The first stream of an instance's history. Data with another origin is unrelated.
    pub(crate) fn origin_of_data(&self, who: Index) -> u32 {
        let first = self.lineages.ancestry(self.position(who)).last();
        first.map_or(0, |(stream, _)| stream)
    }

    /// Whether the data of an instance goes back to keys that were there when the world began.
    pub(crate) fn descends_from_first_data(&self, who: Index) -> bool {
        self.content_at((self.origin_of_data(who), 1)).keys.count() > 0
    }

    /// The last moment at which an instance was a master that served, or a replica that received the stream.
    pub(crate) fn in_sync_at(&self, who: Index) -> u64 {
        let server = &self.servers[who];
        match server.replica {
            Replica::Up { from, stalled } => stalled.unwrap_or(self.now).min(self.in_sync_at(from)),
            _ if server.serves(self.now) => self.now,
            _ => server.in_sync_at,
        }
    }

    /// All acknowledged writes, oldest first.
    pub(super) fn acknowledged(&self) -> impl Iterator<Item = Acknowledged> {
        self.ledger.writes.iter().map(|(at, end)| Acknowledged { at: *at, end: *end })
    }

    /// Whether data that ends at `end` has a write.
    pub(crate) fn holds(&self, end: Position, write: Position) -> bool {
        self.lineages.common(end, write) >= write.1
    }

    /// Whether an instance has a write in memory or, if it is stopped, on its disk.
    pub(crate) fn has_write(&self, who: Index, write: Position) -> bool {
        self.holds(self.position(who), write)
    }

    /// The writes that `holder` has, and none of `others`.
    fn writes_only_on(&self, holder: Index, others: impl Iterator<Item = Index>) -> Option<Span> {
        let others: Vec<Position> = others.map(|who| self.position(who)).collect();
        let writes = self.writes_only_in(self.position(holder), &others);
        Some(Span { first: writes.first()?.at, last: writes.last()?.at })
    }

    /// The writes that `holder` has and `who` lacks.
    pub(crate) fn missed_writes(&self, who: Index, holder: Index) -> Option<Span> {
        self.writes_only_on(holder, std::iter::once(who))
    }

    /// For how long within `span` a restart or a switch interrupted the writes that `holder` has.
    pub(crate) fn interrupted_ms(&self, holder: Index, span: Span) -> u64 {
        let own = self.position(holder);
        let writes = Vec::from_iter(self.ledger.writes.iter().filter(|(_, write)| self.holds(own, *write)));
        let interruptions = writes.windows(2).filter(|pair| pair[0].1.0 != pair[1].1.0);
        let within = |pair: &[&(u64, Position)]| pair[1].0.min(span.last).saturating_sub(pair[0].0.max(span.first));
        interruptions.map(within).sum()
    }

    /// Counts the writes that PSYNC would return from `fork` on, or fails where Redis would demand a full resync.
    pub(crate) fn writes_since(&self, who: Index, fork: &Fork) -> Result<LossCount, String> {
        let (server, end) = (&self.servers[who], self.position(who));
        if !server.has_backlog {
            return Err("it keeps no replication backlog".to_owned());
        }
        // The reader compares the offset in INFO before it sends PSYNC.
        if end.1 < fork.first {
            return Ok(LossCount::default());
        }
        let stream = u32::from_str_radix(&fork.replid, 16).ok();
        let is_second = stream == server.second_lineage && fork.first <= server.second_offset + 1;
        if stream != Some(server.lineage) && !is_second {
            return Err("it demands a full resync".to_owned());
        }
        let is_returned = |(_, write): &&(u64, Position)| write.1 >= fork.first && self.holds(end, *write);
        let writes = self.ledger.writes.iter().filter(is_returned).count() as u64;
        Ok(LossCount { writes, keys: writes, bytes: end.1 + 1 - fork.first, at_least: false })
    }

    /// The writes of which an instance has the last copy.
    pub(super) fn last_copies(&self, holder: Index) -> Option<Span> {
        let is_other = |who: &Index| *who != holder && self.servers[*who].keeps.is_none();
        self.writes_only_on(holder, (0..self.servers.len()).filter(is_other))
    }
}
