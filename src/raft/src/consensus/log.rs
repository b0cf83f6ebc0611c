//! openraft's log and vote storage, implemented on a [`Store`].
//!
//! ```text
//! append -> Store::append -> (readable) ... durable -> IOFlushed
//! ```
//!
//! The state and snapshots are in `state_machine`, and disk I/O is in `storage`.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

use cfgserver_model::defects::{self, Mutation};
use openraft::OptionalSend;
use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};

use super::acknowledged::DurableProgress;
use super::records::{decode, decode_some, encode, put_durable};
use super::types::{LogEntry, LogId, TypeConfig, Vote};
use crate::storage::{MetaKey, Store};

/// Maximum bytes of entries in one append to a follower, so that it fits within its timeout.
const READ_BYTES_MAX: usize = 1 << 20;

/// The log of a node. Clones read the same log.
#[derive(Clone)]
pub(crate) struct LogStore {
    store: Arc<dyn Store>,
    durable: Arc<DurableProgress>,
}

impl LogStore {
    pub(super) fn new(store: Arc<dyn Store>) -> Self {
        let durable = Arc::default();
        Self { store, durable }
    }

    /// Returns the tracker of durable progress, initialized from what is already stored.
    pub(super) fn durable(&self) -> io::Result<Arc<DurableProgress>> {
        if let Some(vote) = decode_some(self.store.get(MetaKey::Vote)?)? {
            self.durable.voted(&vote);
        }
        let purged = self.purged()?.map(|id| id.index);
        let last = self.store.last()?.map(|(index, _)| index);
        self.durable.reached(last.max(purged).unwrap_or_default());
        Ok(self.durable.clone())
    }

    fn entries(&self, from: u64, until: u64, bytes_max: usize) -> io::Result<Vec<LogEntry>> {
        let entries = self.store.read(from, until, bytes_max)?;
        entries.iter().map(|(index, bytes)| entry(*index, bytes)).collect()
    }

    fn purged(&self) -> io::Result<Option<LogId>> {
        decode_some(self.store.get(MetaKey::Purged)?)
    }
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<LogEntry>> {
        let (from, until) = bounds(&range);
        self.entries(from, until, usize::MAX)
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        decode_some(self.store.get(MetaKey::Vote)?)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<LogEntry>> {
        self.entries(start, end, READ_BYTES_MAX)
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let last_purged_log_id = self.purged()?;
        let last = match self.store.last()? {
            Some((index, bytes)) => Some(entry(index, &bytes)?.log_id()),
            None => None,
        };
        Ok(LogState { last_purged_log_id, last_log_id: last.max(last_purged_log_id) })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        // Skip the sync if the vote only becomes committed: the vote for that candidate is already durable.
        if self.read_vote().await?.is_some_and(|saved| saved.leader_id == vote.leader_id) {
            return self.store.put(MetaKey::Vote, encode(vote));
        }
        let writing = self.durable.begin_vote_write();
        put_durable(self.store.as_ref(), MetaKey::Vote, encode(vote))?.await?;
        drop(writing);
        self.durable.voted(vote);
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        match committed {
            Some(committed) => self.store.put(MetaKey::Committed, encode(&committed)),
            None => Ok(()),
        }
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        decode_some(self.store.get(MetaKey::Committed)?)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = LogEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<_> = entries.into_iter().map(|entry| (entry.index(), encode(&entry))).collect();
        let last = entries.last().map(|(index, _)| *index);
        let durable = self.durable.clone();
        let done = move |result: io::Result<()>| {
            if let (Ok(()), Some(last)) = (&result, last) {
                durable.reached(last);
            }
            callback.io_completed(result);
        };
        if defects::is_on(Mutation::AcknowledgedUnsynced) {
            self.store.append(entries, Box::new(|_| {}))?;
            done(Ok(()));
            return Ok(());
        }
        self.store.append(entries, Box::new(done))
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> io::Result<()> {
        let from = last_log_id.map_or(0, |id| id.index + 1);
        self.durable.truncated(from);
        self.store.truncate(from)
    }

    async fn purge(&mut self, log_id: LogId) -> io::Result<()> {
        if self.purged()?.is_some_and(|purged| purged >= log_id) {
            return Ok(());
        }
        self.store.purge(log_id.index, encode(&log_id))?;
        // If the log already starts after `log_id`, the store purges nothing and keeps its old marker.
        if self.purged()? != Some(log_id) {
            self.store.put(MetaKey::Purged, encode(&log_id))?;
        }
        self.durable.reached(log_id.index);
        Ok(())
    }
}

fn entry(index: u64, bytes: &[u8]) -> io::Result<LogEntry> {
    let entry: LogEntry = decode(bytes)?;
    if entry.index() != index {
        let reason = format!("found entry {} where entry {index} was expected", entry.index());
        return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
    }
    Ok(entry)
}

/// Converts `range` to a half-open range of indexes.
fn bounds(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let from = match range.start_bound() {
        Bound::Included(index) => *index,
        Bound::Excluded(index) => index.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let until = match range.end_bound() {
        Bound::Included(index) => index.saturating_add(1),
        Bound::Excluded(index) => *index,
        Bound::Unbounded => u64::MAX,
    };
    (from, until)
}
