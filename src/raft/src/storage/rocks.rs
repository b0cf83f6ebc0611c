//! The RocksDB implementation of the store.
//!
//! A write goes to the write-ahead log without a sync and is readable immediately. One thread syncs
//! on behalf of all waiting callbacks. A sync makes every earlier write durable, whatever its
//! column family, so the disk always holds a prefix of the writes.

mod ballast;
mod error;
mod frames;
#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used)]
mod golden;
mod keys;
mod marker;
mod open;
mod options;
mod private;
mod room;
mod signature;
mod synced;
mod torn_tail;
mod wal_sync;

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::{fmt, fs, io};

use ballast::Ballast;
use cfgserver_io::watchdog::DiskWait;
use cfgserver_io::{Guard, lock};
use cfgserver_state::StateRecord;
pub use error::OpenError;
use error::io_error;
use options::{LOG, META, STATE};
use rocksdb::{ColumnFamily, DB, Direction, IteratorMode, ReadOptions, WriteBatch};
use room::DiskSpaceMonitor;
use signature::Signature;
use synced::SyncedFile;
use tracing::info;
use wal_sync::{StickyWriteError, WalSync};

use crate::storage::bounds::{LogBounds, take_bytes};
use crate::storage::{DiskSpace, MetaKey, OnDurable, Store};

/// The disk of a node: one RocksDB database in one directory.
///
/// The first write error is final: every waiting callback and every later write gets it. Dropping the store syncs it
/// and calls the waiting callbacks.
pub struct RocksStore {
    /// Locked for each write together with queueing its callback, so that callbacks have the order of the writes.
    bounds: Mutex<LogBounds>,
    failure: StickyWriteError,
    dir: PathBuf,
    incarnation: String,
    signature: Signature,
    room: DiskSpaceMonitor,
    // Fields are dropped in declaration order: the sync thread must exit before the database is closed.
    wal_sync: WalSync,
    disk: Arc<Disk>,
}

/// The database, and the file that records how far it is synced.
struct Disk {
    db: DB,
    synced: SyncedFile,
}

impl fmt::Debug for RocksStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let incarnation = &self.incarnation;
        f.debug_struct("RocksStore").field("incarnation", incarnation).finish_non_exhaustive()
    }
}

impl RocksStore {
    /// Opens a data directory, or creates it when it is missing or empty. Blocks.
    ///
    /// `fresh_incarnation` is a random text of letters and digits. It becomes the permanent id of a new directory, and
    /// is ignored for an existing one: see [`RocksStore::incarnation`].
    pub fn open(dir: impl AsRef<Path>, fresh_incarnation: &str) -> Result<Self, OpenError> {
        check_complete(dir.as_ref())?;
        Self::open_any(dir.as_ref(), fresh_incarnation)
    }

    fn open_any(dir: &Path, fresh_incarnation: &str) -> Result<Self, OpenError> {
        assert!(
            !fresh_incarnation.is_empty() && fresh_incarnation.bytes().all(|byte| byte.is_ascii_alphanumeric()),
            "an incarnation is letters and digits"
        );
        let opened = open::open(dir, fresh_incarnation)?;
        let bounds = opened.bounds;
        info!(
            target: "cfgserver::store",
            dir = %dir.display(), incarnation = opened.incarnation, log_start = bounds.start, log_end = bounds.end,
            "data directory opened"
        );
        let (db, synced) = (opened.db, opened.synced);
        let disk = Arc::new(Disk { db, synced });
        let failure = StickyWriteError::default();
        let syncing = Arc::clone(&disk);
        let wal_sync =
            WalSync::start(failure.clone(), move || syncing.sync()).map_err(|error| OpenError::from_io(dir, &error))?;
        let room = DiskSpaceMonitor::start(Ballast::of(dir)).map_err(|error| OpenError::from_io(dir, &error))?;
        Ok(Self {
            bounds: Mutex::new(bounds),
            failure,
            room,
            dir: dir.to_owned(),
            signature: signature::of(&opened.incarnation),
            incarnation: opened.incarnation,
            wal_sync,
            disk,
        })
    }

    /// The random id of this directory, from when it was created.
    pub fn incarnation(&self) -> &str {
        &self.incarnation
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    fn lock(&self) -> Guard<'_, LogBounds> {
        lock(&self.bounds)
    }

    fn family(&self, name: &str) -> io::Result<&ColumnFamily> {
        let missing = || io::Error::new(io::ErrorKind::NotFound, format!("no column family {name}"));
        self.disk.db.cf_handle(name).ok_or_else(missing)
    }

    /// Returns an empty batch that carries this directory's signature.
    fn batch(&self) -> WriteBatch {
        signature::batch(&self.signature, self.disk.synced.sequence())
    }

    /// Writes a batch. An error is kept for later writes.
    fn write(&self, batch: WriteBatch) -> io::Result<()> {
        self.failure.check()?;
        let _waiting = DiskWait::begin("disk");
        let written = self.disk.db.write(batch);
        self.failure.record(written.map_err(|error| io_error(&error)))
    }

    /// Makes all earlier writes durable.
    fn sync(&self) -> io::Result<()> {
        self.failure.check()?;
        self.failure.record(self.disk.sync())
    }

    /// Queues a callback for the sync thread. The caller must hold the lock.
    fn when_durable(&self, done: OnDurable, written: io::Result<()>) -> io::Result<()> {
        let refused = written.as_ref().err().map(|error| io::Error::new(error.kind(), error.to_string()));
        self.wal_sync.enqueue(done, refused);
        written
    }

    fn append_batch(&self, bounds: &mut LogBounds, entries: Vec<(u64, Vec<u8>)>) -> io::Result<()> {
        let next = bounds.append(&entries)?;
        let (log, meta) = (self.family(LOG)?, self.family(META)?);
        let mut batch = self.batch();
        for (index, value) in entries {
            batch.put_cf(log, keys::entry(index), value);
        }
        if next.start != bounds.start {
            batch.put_cf(meta, keys::LOG_START, keys::entry(next.start));
        }
        self.write(batch)?;
        *bounds = next;
        Ok(())
    }

    fn put_batch(&self, key: MetaKey, value: &[u8]) -> io::Result<()> {
        let mut batch = self.batch();
        batch.put_cf(self.family(META)?, keys::meta(key), value);
        self.write(batch)
    }

    fn add_state(
        &self,
        batch: &mut WriteBatch,
        records: &[StateRecord],
        meta: Vec<(MetaKey, Vec<u8>)>,
    ) -> io::Result<()> {
        let (states, metas) = (self.family(STATE)?, self.family(META)?);
        for record in records {
            match &record.value {
                Some(value) => batch.put_cf(states, &record.key, value),
                None => batch.delete_cf(states, &record.key),
            }
        }
        for (key, value) in meta {
            batch.put_cf(metas, keys::meta(key), value);
        }
        Ok(())
    }
}

impl Disk {
    /// Makes all earlier writes durable, and records that in the file `SYNCED`.
    fn sync(&self) -> io::Result<()> {
        let _waiting = DiskWait::begin("sync");
        let written = self.db.latest_sequence_number();
        self.db.flush_wal(true).map_err(|error| io_error(&error))?;
        self.synced.advance(written)
    }
}

impl Drop for RocksStore {
    fn drop(&mut self) {
        // An error is logged by `StickyWriteError::record`.
        _ = self.sync();
    }
}

impl Store for RocksStore {
    fn append(&self, entries: Vec<(u64, Vec<u8>)>, done: OnDurable) -> io::Result<()> {
        let mut bounds = self.lock();
        let written = self.append_batch(&mut bounds, entries);
        self.when_durable(done, written)
    }

    fn read(&self, from: u64, until: u64, bytes_max: usize) -> io::Result<Vec<(u64, Vec<u8>)>> {
        let held = self.lock().intersect(from, until);
        if held.is_empty() {
            return Ok(Vec::new());
        }
        let _waiting = DiskWait::begin("disk");
        let mut options = ReadOptions::default();
        options.set_iterate_upper_bound(keys::entry(held.end));
        let first = keys::entry(held.start);
        let mode = IteratorMode::From(&first, Direction::Forward);
        let entries = self.disk.db.iterator_cf_opt(self.family(LOG)?, options, mode).map(|entry| {
            let (key, value) = entry.map_err(|error| io_error(&error))?;
            let index = keys::index(&key).ok_or_else(|| io::Error::from(io::ErrorKind::InvalidData))?;
            Ok((index, value.into_vec()))
        });
        take_bytes(entries, bytes_max)
    }

    fn last(&self) -> io::Result<Option<(u64, Vec<u8>)>> {
        let bounds = self.lock();
        let Some(index) = bounds.last() else {
            return Ok(None);
        };
        let value = self.disk.db.get_cf(self.family(LOG)?, keys::entry(index));
        Ok(value.map_err(|error| io_error(&error))?.map(|value| (index, value)))
    }

    fn truncate(&self, index: u64) -> io::Result<()> {
        let mut bounds = self.lock();
        let (next, removed) = bounds.truncate(index);
        let log = self.family(LOG)?;
        // Delete keys one by one: they are rewritten at once, and a range tombstone would slow down their readers.
        let mut batch = self.batch();
        for index in removed {
            batch.delete_cf(log, keys::entry(index));
        }
        self.write(batch)?;
        *bounds = next;
        Ok(())
    }

    fn purge(&self, index: u64, marker: Vec<u8>) -> io::Result<()> {
        let mut bounds = self.lock();
        let Some((next, removed)) = bounds.purge(index) else {
            return self.failure.check();
        };
        let (log, meta) = (self.family(LOG)?, self.family(META)?);
        let mut batch = self.batch();
        if !removed.is_empty() {
            // Start at the first existing entry, not at 0: overlapping range tombstones would slow down reads at the
            // start of the log.
            batch.delete_range_cf(log, keys::entry(removed.start), keys::entry(removed.end));
        }
        batch.put_cf(meta, keys::meta(MetaKey::Purged), marker);
        batch.put_cf(meta, keys::LOG_START, keys::entry(next.start));
        self.write(batch)?;
        *bounds = next;
        Ok(())
    }

    fn put(&self, key: MetaKey, value: Vec<u8>) -> io::Result<()> {
        let _ordered = self.lock();
        self.put_batch(key, &value)
    }

    fn put_durable(&self, key: MetaKey, value: Vec<u8>, done: OnDurable) -> io::Result<()> {
        let _ordered = self.lock();
        let written = self.put_batch(key, &value);
        self.when_durable(done, written)
    }

    fn get(&self, key: MetaKey) -> io::Result<Option<Vec<u8>>> {
        let value = self.disk.db.get_cf(self.family(META)?, keys::meta(key));
        value.map_err(|error| io_error(&error))
    }

    fn write_state(&self, records: &[StateRecord], meta: Vec<(MetaKey, Vec<u8>)>) -> io::Result<()> {
        let mut batch = self.batch();
        self.add_state(&mut batch, records, meta)?;
        let _ordered = self.lock();
        self.write(batch)
    }

    fn replace_state(&self, records: &[StateRecord], meta: Vec<(MetaKey, Vec<u8>)>) -> io::Result<()> {
        let states = self.family(STATE)?;
        let ordered = self.lock();
        let mut batch = self.batch();
        if let Some(last) = self.disk.db.iterator_cf(states, IteratorMode::End).next() {
            let (last, _) = last.map_err(|error| io_error(&error))?;
            let mut behind_last = last.into_vec();
            behind_last.push(0);
            batch.delete_range_cf(states, Vec::new(), behind_last);
        }
        self.add_state(&mut batch, records, meta)?;
        self.write(batch)?;
        // Unlock first, so that other writes can continue during a sync of many megabytes.
        drop(ordered);
        self.sync()
    }

    fn state(&self) -> io::Result<Vec<(Vec<u8>, Vec<u8>)>> {
        let records = self.disk.db.iterator_cf(self.family(STATE)?, IteratorMode::Start);
        records
            .map(|record| {
                let (key, value) = record.map_err(|error| io_error(&error))?;
                Ok((key.into_vec(), value.into_vec()))
            })
            .collect()
    }

    fn room(&self) -> DiskSpace {
        self.room.room()
    }

    fn free_bytes(&self) -> Option<u64> {
        self.room.free_bytes()
    }
}

const UNFINISHED: &str = "CFGSERVER.unfinished";

/// Refuses a directory that was never completed.
fn check_complete(dir: &Path) -> Result<(), OpenError> {
    if dir.join(UNFINISHED).exists() {
        return Err(OpenError::Unfinished { dir: dir.to_owned() });
    }
    Ok(())
}

/// Creates a data directory with initial content, before a node starts on it.
///
/// A marker file flags the directory until it is complete, so that no node bootstraps an empty
/// cluster there.
impl RocksStore {
    /// Whether `dir` is a data directory.
    pub fn exists(dir: &Path) -> io::Result<bool> {
        fs::exists(dir.join(marker::NAME))
    }

    /// Creates a data directory and fills it. Blocks. The directory is complete and durable when this returns.
    pub fn create(dir: &Path, incarnation: &str, fill: impl FnOnce(&Self) -> io::Result<()>) -> Result<(), OpenError> {
        let failed = |error: io::Error| OpenError::from_io(dir, &error);
        check_complete(dir)?;
        if marker::Marker::read(dir)?.is_some() {
            return Err(OpenError::NotEmpty { dir: dir.to_owned() });
        }
        private::make_dir(dir).map_err(failed)?;
        let note = dir.join(UNFINISHED);
        private::make_file(&note).and_then(|file| file.sync_all()).map_err(failed)?;
        let filled = Self::open_any(dir, incarnation).and_then(|store| fill(&store).map_err(failed));
        if let Err(fault) = filled {
            if matches!(fault, OpenError::Foreign { .. }) {
                // Leave an unrelated directory as it was: only the note was written to it.
                _ = fs::remove_file(&note);
            }
            return Err(fault);
        }
        fs::remove_file(&note).and_then(|()| marker::sync_dir(dir)).map_err(failed)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used)]
mod tests {
    use rocksdb::statistics::Ticker;

    use super::*;

    #[test]
    fn a_sync_reaches_the_disk_and_is_recorded() {
        let dir = tempfile::tempdir().unwrap();
        let mut options = options::database(options::ExpectedDbState::Draft).unwrap();
        options.enable_statistics();
        let db = DB::open_cf_descriptors(&options, dir.path().join("db"), options::families()).unwrap();
        SyncedFile::create(dir.path(), "fresh", 0).unwrap();
        let synced = SyncedFile::open(dir.path(), "fresh").unwrap();
        let disk = Disk { db, synced };
        let syncs = || options.get_ticker_count(Ticker::WalFileSynced);
        let before = syncs();
        let log = disk.db.cf_handle(LOG).unwrap();
        disk.db.put_cf(log, keys::entry(0), b"entry").unwrap();
        assert_eq!(syncs(), before, "a write alone does not wait for the disk");
        assert_eq!(disk.synced.sequence(), 0);
        disk.sync().unwrap();
        assert_eq!(syncs(), before + 1);
        assert_eq!(disk.synced.sequence(), disk.db.latest_sequence_number());
    }
}
