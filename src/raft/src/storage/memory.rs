//! An in-memory store for tests and simulations. It tracks which writes are durable, so that a
//! simulated crash loses the others, as on a real disk.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::ops::Range;
use std::sync::Mutex;

use cfgserver_io::{Guard, lock};
use cfgserver_state::StateRecord;

use super::{DiskSpace, LogBounds, MetaKey, OnDurable, Store, take_bytes};

/// When a [`MemoryStore`] makes writes durable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MemorySyncMode {
    /// Immediately, for every write that has a callback.
    #[default]
    Immediate,
    /// Only when [`MemoryStore::sync`] is called.
    Manual,
}

/// The disk of a node in memory.
///
/// A write without a callback stays volatile until a later durable write, as on a real disk. The list of volatile
/// writes has no bound, because a test decides how long it becomes.
#[derive(Default)]
pub struct MemoryStore {
    syncing: MemorySyncMode,
    inner: Mutex<Inner>,
}

#[derive(Default)]
struct Inner {
    written: MemoryStoreContent,
    durable: MemoryStoreContent,
    /// Writes that are not durable yet.
    volatile: VecDeque<MemoryStoreWrite>,
    /// Callbacks that wait, each with the number of its write.
    waiting: VecDeque<(u64, OnDurable)>,
    /// Callbacks that are due.
    finished: VecDeque<(OnDurable, io::Result<()>)>,
    delivering: bool,
    writes: u64,
    failure: Option<String>,
    room: DiskSpace,
}

#[derive(Clone, Debug, Default)]
struct MemoryStoreContent {
    bounds: LogBounds,
    log: BTreeMap<u64, Vec<u8>>,
    meta: BTreeMap<MetaKey, Vec<u8>>,
    state: BTreeMap<Vec<u8>, Vec<u8>>,
}

#[derive(Clone, Debug, Default)]
struct MemoryStoreWrite {
    bounds: Option<LogBounds>,
    removed: Range<u64>,
    entries: Vec<(u64, Vec<u8>)>,
    meta: Vec<(MetaKey, Vec<u8>)>,
    wipe_state: bool,
    records: Vec<StateRecord>,
}

impl MemoryStoreContent {
    fn apply(&mut self, change: MemoryStoreWrite) {
        self.bounds = change.bounds.unwrap_or(self.bounds);
        for index in change.removed {
            self.log.remove(&index);
        }
        self.log.extend(change.entries);
        self.meta.extend(change.meta);
        if change.wipe_state {
            self.state.clear();
        }
        for record in change.records {
            match record.value {
                Some(value) => self.state.insert(record.key, value),
                None => self.state.remove(&record.key),
            };
        }
    }
}

impl Inner {
    fn write(&mut self, change: MemoryStoreWrite) {
        self.written.apply(change.clone());
        self.volatile.push_back(change);
        self.writes += 1;
    }

    /// Makes the oldest volatile writes durable.
    fn sync(&mut self, count: usize) {
        for change in self.volatile.drain(..count.min(self.volatile.len())) {
            self.durable.apply(change);
        }
        let covered = self.writes - self.volatile.len() as u64;
        while self.waiting.front().is_some_and(|(write, _)| *write <= covered) {
            if let Some((_, done)) = self.waiting.pop_front() {
                self.finished.push_back((done, Ok(())));
            }
        }
    }

    fn check(&self) -> io::Result<()> {
        match &self.failure {
            Some(reason) => Err(io::Error::other(reason.clone())),
            None => Ok(()),
        }
    }
}

impl MemoryStore {
    /// Creates an empty store that syncs immediately.
    pub fn new() -> Self {
        Self::default()
    }

    pub fn with_syncing(syncing: MemorySyncMode) -> Self {
        Self { syncing, inner: Mutex::default() }
    }

    /// Sets the disk space level that the store reports.
    pub fn set_disk_space(&self, room: DiskSpace) {
        self.lock().room = room;
    }

    /// Makes everything written so far durable.
    pub fn sync(&self) {
        self.sync_some(usize::MAX);
    }

    /// Makes the oldest `count` volatile writes durable.
    pub fn sync_some(&self, count: usize) {
        let mut inner = self.lock();
        if inner.failure.is_none() {
            inner.sync(count);
        }
        drop(inner);
        self.deliver();
    }

    /// Number of writes that a crash would lose now.
    pub fn volatile_writes(&self) -> usize {
        self.lock().volatile.len()
    }

    /// Simulates a power cut. Returns the disk for the restarted node, with the durable writes only. This store fails
    /// from now on, and waiting callbacks are never called, because their process is gone.
    pub fn crash(&self) -> Self {
        self.crash_keeping(0)
    }

    /// Like [`MemoryStore::crash`], but the oldest `count` volatile writes have reached the disk.
    pub fn crash_keeping(&self, count: usize) -> Self {
        let mut inner = self.lock();
        let mut durable = std::mem::take(&mut inner.durable);
        let kept = count.min(inner.volatile.len());
        for change in inner.volatile.drain(..kept) {
            durable.apply(change);
        }
        inner.volatile.clear();
        inner.failure = Some("the disk has crashed".to_owned());
        let lost = std::mem::take(&mut inner.waiting);
        drop(inner);
        drop(lost);
        self.with(durable)
    }

    /// Returns an independent copy of everything written so far, like a backup of the data
    /// directory.
    pub fn copy(&self) -> Self {
        self.with(self.lock().written.clone())
    }

    /// Returns a store with the same sync mode and `content` as its durable data.
    fn with(&self, content: MemoryStoreContent) -> Self {
        let inner = Inner { written: content.clone(), durable: content, ..Inner::default() };
        Self { syncing: self.syncing, inner: Mutex::new(inner) }
    }

    /// Simulates a disk failure: every waiting callback and every later write fails.
    pub fn break_disk(&self, reason: &str) {
        let mut inner = self.lock();
        inner.failure = Some(reason.to_owned());
        while let Some((_, done)) = inner.waiting.pop_front() {
            let failed = inner.check();
            inner.finished.push_back((done, failed));
        }
        drop(inner);
        self.deliver();
    }

    fn lock(&self) -> Guard<'_, Inner> {
        lock(&self.inner)
    }

    /// Writes the change that `make` builds from the current content. `done` is called when it is durable.
    fn write(
        &self,
        done: Option<OnDurable>,
        make: impl FnOnce(&MemoryStoreContent) -> io::Result<MemoryStoreWrite>,
    ) -> io::Result<()> {
        let mut inner = self.lock();
        let change = inner.check().and_then(|()| make(&inner.written));
        let result = change.map(|change| inner.write(change));
        match (&result, done) {
            (Ok(()), Some(done)) => {
                let write = inner.writes;
                inner.waiting.push_back((write, done));
                if self.syncing == MemorySyncMode::Immediate {
                    inner.sync(usize::MAX);
                }
            }
            (Err(error), Some(done)) => {
                let error = io::Error::new(error.kind(), error.to_string());
                inner.finished.push_back((done, Err(error)));
            }
            (_, None) => {}
        }
        drop(inner);
        self.deliver();
        result
    }

    /// Calls the callbacks that are due, in order, without holding the lock. Only one thread does that at a time.
    fn deliver(&self) {
        let mut inner = self.lock();
        if inner.delivering {
            return;
        }
        inner.delivering = true;
        while let Some((done, result)) = inner.finished.pop_front() {
            drop(inner);
            done(result);
            inner = self.lock();
        }
        inner.delivering = false;
    }
}

impl Store for MemoryStore {
    fn append(&self, entries: Vec<(u64, Vec<u8>)>, done: OnDurable) -> io::Result<()> {
        self.write(Some(done), |content| {
            Ok(MemoryStoreWrite {
                bounds: Some(content.bounds.append(&entries)?),
                entries,
                ..MemoryStoreWrite::default()
            })
        })
    }

    fn read(&self, from: u64, until: u64, bytes_max: usize) -> io::Result<Vec<(u64, Vec<u8>)>> {
        let inner = self.lock();
        let held = inner.written.bounds.intersect(from, until);
        let entries = inner.written.log.range(held);
        take_bytes(entries.map(|(index, value)| Ok((*index, value.clone()))), bytes_max)
    }

    fn last(&self) -> io::Result<Option<(u64, Vec<u8>)>> {
        let inner = self.lock();
        let last = inner.written.bounds.last();
        Ok(last.and_then(|index| Some((index, inner.written.log.get(&index)?.clone()))))
    }

    fn truncate(&self, index: u64) -> io::Result<()> {
        self.write(None, |content| {
            let (bounds, removed) = content.bounds.truncate(index);
            Ok(MemoryStoreWrite { bounds: Some(bounds), removed, ..MemoryStoreWrite::default() })
        })
    }

    fn purge(&self, index: u64, marker: Vec<u8>) -> io::Result<()> {
        self.write(None, |content| {
            let Some((bounds, removed)) = content.bounds.purge(index) else {
                return Ok(MemoryStoreWrite::default());
            };
            Ok(MemoryStoreWrite {
                bounds: Some(bounds),
                removed,
                meta: vec![(MetaKey::Purged, marker)],
                ..MemoryStoreWrite::default()
            })
        })
    }

    fn put(&self, key: MetaKey, value: Vec<u8>) -> io::Result<()> {
        self.write(None, |_| Ok(MemoryStoreWrite::meta(key, value)))
    }

    fn put_durable(&self, key: MetaKey, value: Vec<u8>, done: OnDurable) -> io::Result<()> {
        self.write(Some(done), |_| Ok(MemoryStoreWrite::meta(key, value)))
    }

    fn get(&self, key: MetaKey) -> io::Result<Option<Vec<u8>>> {
        Ok(self.lock().written.meta.get(&key).cloned())
    }

    fn write_state(&self, records: &[StateRecord], meta: Vec<(MetaKey, Vec<u8>)>) -> io::Result<()> {
        self.write(None, |_| Ok(MemoryStoreWrite { meta, records: records.to_vec(), ..MemoryStoreWrite::default() }))
    }

    fn replace_state(&self, records: &[StateRecord], meta: Vec<(MetaKey, Vec<u8>)>) -> io::Result<()> {
        self.write(None, |_| {
            Ok(MemoryStoreWrite { meta, wipe_state: true, records: records.to_vec(), ..MemoryStoreWrite::default() })
        })?;
        self.sync();
        Ok(())
    }

    fn state(&self) -> io::Result<Vec<(Vec<u8>, Vec<u8>)>> {
        let inner = self.lock();
        let records = inner.written.state.iter();
        Ok(records.map(|(key, value)| (key.clone(), value.clone())).collect())
    }

    fn room(&self) -> DiskSpace {
        self.lock().room
    }
}

impl MemoryStoreWrite {
    fn meta(key: MetaKey, value: Vec<u8>) -> Self {
        Self { meta: vec![(key, value)], ..Self::default() }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used)]
mod tests {
    use std::sync::mpsc::{Receiver, channel};

    use super::*;

    fn callback() -> (OnDurable, Receiver<io::Result<()>>) {
        let (heard, hearing) = channel();
        (Box::new(move |outcome| heard.send(outcome).unwrap()), hearing)
    }

    fn append(store: &MemoryStore, index: u64) -> Receiver<io::Result<()>> {
        let (done, heard) = callback();
        store.append(vec![(index, vec![index as u8])], done).unwrap();
        heard
    }

    fn indexes(store: &MemoryStore) -> Vec<u64> {
        let entries = store.read(0, u64::MAX, usize::MAX).unwrap();
        entries.into_iter().map(|(index, _)| index).collect()
    }

    #[test]
    fn a_crash_only_loses_writes_that_are_not_durable() {
        let store = MemoryStore::with_syncing(MemorySyncMode::Manual);
        let first = append(&store, 0);
        let second = append(&store, 1);
        store.sync_some(1);
        assert!(first.try_recv().unwrap().is_ok());
        assert!(second.try_recv().is_err());
        store.put(MetaKey::Vote, b"vote".to_vec()).unwrap();
        assert_eq!((indexes(&store), store.volatile_writes()), (vec![0, 1], 2));

        let after = store.crash();
        assert_eq!(indexes(&after), [0]);
        assert_eq!(after.get(MetaKey::Vote).unwrap(), None);
        assert!(second.try_recv().is_err(), "a callback is not called after a crash");
        assert!(store.put(MetaKey::Vote, Vec::new()).is_err(), "a crashed disk refuses writes");
        let third = append(&after, 1);
        after.sync();
        third.try_recv().unwrap().unwrap();
    }

    #[test]
    fn a_crash_keeps_a_prefix_of_the_volatile_writes() {
        for kept in 0..5 {
            let store = MemoryStore::with_syncing(MemorySyncMode::Manual);
            for index in 0..3 {
                append(&store, index);
            }
            store.truncate(1).unwrap();
            let after = store.crash_keeping(kept);
            let expected = [vec![], vec![0], vec![0, 1], vec![0, 1, 2], vec![0]];
            assert_eq!(indexes(&after), expected[kept]);
        }
    }

    #[test]
    fn a_copy_has_what_was_written_and_goes_on_by_itself() {
        let store = MemoryStore::with_syncing(MemorySyncMode::Manual);
        append(&store, 0);
        let copy = store.copy();
        append(&store, 1);
        assert_eq!((indexes(&copy), copy.volatile_writes()), (vec![0], 0));
        append(&copy, 1);
        append(&copy, 2);
        assert_eq!((indexes(&store), indexes(&copy)), (vec![0, 1], vec![0, 1, 2]));
        assert_eq!(indexes(&copy.crash()), [0]);
    }

    #[test]
    fn a_durable_write_makes_earlier_writes_durable() {
        let store = MemoryStore::new();
        append(&store, 0).try_recv().unwrap().unwrap();
        store.put(MetaKey::Committed, b"early".to_vec()).unwrap();
        assert_eq!(store.volatile_writes(), 1);
        append(&store, 1).try_recv().unwrap().unwrap();
        store.put(MetaKey::Committed, b"late".to_vec()).unwrap();
        assert_eq!(store.crash().get(MetaKey::Committed).unwrap(), Some(b"early".to_vec()));
    }

    #[test]
    fn a_replaced_state_is_durable_even_when_syncing_by_hand() {
        let store = MemoryStore::with_syncing(MemorySyncMode::Manual);
        let earlier = append(&store, 0);
        store.replace_state(&[], vec![(MetaKey::Applied, b"9".to_vec())]).unwrap();
        earlier.try_recv().unwrap().unwrap();
        let after = store.crash();
        assert_eq!((indexes(&after), after.get(MetaKey::Applied).unwrap()), (vec![0], Some(b"9".to_vec())));
    }

    #[test]
    fn on_a_broken_disk_waiting_and_later_writes_fail() {
        let store = MemoryStore::with_syncing(MemorySyncMode::Manual);
        let waiting = append(&store, 0);
        store.break_disk("no room");
        assert_eq!(waiting.try_recv().unwrap().unwrap_err().to_string(), "no room");
        store.sync();
        let (done, late) = callback();
        assert!(store.append(vec![(1, Vec::new())], done).is_err());
        assert!(late.try_recv().unwrap().is_err());
        assert!(store.truncate(0).is_err());
        assert!(indexes(&store.crash()).is_empty());
    }

    #[test]
    fn a_callback_may_read_from_the_store() {
        let store = std::sync::Arc::new(MemoryStore::new());
        let (heard, hearing) = channel();
        let reader = store.clone();
        let done: OnDurable = Box::new(move |_| heard.send(reader.last().unwrap()).unwrap());
        store.append(vec![(0, b"x".to_vec())], done).unwrap();
        assert_eq!(hearing.try_recv().unwrap(), Some((0, b"x".to_vec())));
    }
}
