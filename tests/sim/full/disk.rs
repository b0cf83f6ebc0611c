//! A node's disk: it syncs after a while, and loses in a power cut what it had not synced.
//!
//! A power cut tears the unsynced tail: some of its writes are there, in their order, and the rest is not. A write that
//! was half there counts as missing, because a store drops it when it is opened.

use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cfgserver_io::testing::host::Host;
use cfgserver_raft::storage::memory::{MemoryStore, MemorySyncMode};
use cfgserver_raft::storage::{MetaKey, OnDurable, Store};
use cfgserver_state::StateRecord;
use tokio::sync::Notify;

/// A disk as long as one process uses it.
pub(crate) struct Drive {
    memory: MemoryStore,
    /// Something waits to be durable.
    asked: Notify,
    pace: Arc<Mutex<Pace>>,
}

/// How long a sync takes, in milliseconds.
#[derive(Clone, Copy, Debug)]
struct Pace {
    least: u64,
    most: u64,
}

/// The disk of a node, over all its processes.
#[derive(Clone)]
pub(crate) struct Disk {
    drive: Arc<Mutex<Arc<Drive>>>,
    /// An older copy of it.
    copy: Arc<Mutex<Option<MemoryStore>>>,
    pace: Arc<Mutex<Pace>>,
    usual: Pace,
}

impl Disk {
    pub(crate) fn new(usual_ms: u64) -> Self {
        let usual = Pace { least: 0, most: usual_ms };
        let pace = Arc::new(Mutex::new(usual));
        let drive = Drive::new(MemoryStore::with_syncing(MemorySyncMode::Manual), pace.clone());
        Self { drive: Arc::new(Mutex::new(Arc::new(drive))), copy: Arc::default(), pace, usual }
    }

    /// What the next process, or the one that runs, uses.
    pub(crate) fn drive(&self) -> Arc<Drive> {
        self.drive.lock().unwrap().clone()
    }

    /// The process is gone. `kept`: how many of the writes that were not durable survive.
    pub(crate) fn cut(&self, kept: usize) {
        let memory = self.drive().memory.crash_keeping(kept);
        self.replace(memory);
    }

    /// How many writes are not durable.
    pub(crate) fn volatile(&self) -> usize {
        self.drive().memory.volatile_writes()
    }

    /// An empty one in its place.
    pub(crate) fn wipe(&self) {
        self.replace(MemoryStore::with_syncing(MemorySyncMode::Manual));
    }

    /// Copies it, in place of an earlier copy.
    pub(crate) fn back_up(&self) {
        *self.copy.lock().unwrap() = Some(self.drive().memory.copy());
    }

    /// The copy takes its place. False when there is none.
    pub(crate) fn restore(&self) -> bool {
        let Some(copy) = self.copy.lock().unwrap().take() else {
            return false;
        };
        self.replace(copy);
        true
    }

    fn replace(&self, memory: MemoryStore) {
        *self.drive.lock().unwrap() = Arc::new(Drive::new(memory, self.pace.clone()));
    }

    /// From now on a sync takes from `least` to `most` milliseconds.
    pub(crate) fn set_pace(&self, least: u64, most: u64) {
        *self.pace.lock().unwrap() = Pace { least, most };
    }

    pub(crate) fn usual_pace(&self) {
        *self.pace.lock().unwrap() = self.usual;
    }

    /// Every write fails, as long as this process runs.
    pub(crate) fn break_down(&self) {
        self.drive().memory.break_disk("input/output error");
    }
}

impl Drive {
    fn new(memory: MemoryStore, pace: Arc<Mutex<Pace>>) -> Self {
        Self { memory, asked: Notify::new(), pace }
    }

    /// Syncs what is asked for, one sync after another.
    pub(crate) async fn work(self: Arc<Self>) {
        loop {
            self.asked.notified().await;
            let Pace { least, most } = *self.pace.lock().unwrap();
            let drawn = Host::current().map_or(0, |host| host.next_random());
            let ms = least + drawn % (most - least + 1);
            if ms > 0 {
                tokio::time::sleep(Duration::from_millis(ms)).await;
            }
            self.memory.sync();
        }
    }
}

impl Store for Drive {
    fn append(&self, entries: Vec<(u64, Vec<u8>)>, done: OnDurable) -> io::Result<()> {
        let written = self.memory.append(entries, done);
        self.asked.notify_one();
        written
    }

    fn read(&self, from: u64, until: u64, bytes_max: usize) -> io::Result<Vec<(u64, Vec<u8>)>> {
        self.memory.read(from, until, bytes_max)
    }

    fn last(&self) -> io::Result<Option<(u64, Vec<u8>)>> {
        self.memory.last()
    }

    fn truncate(&self, index: u64) -> io::Result<()> {
        self.memory.truncate(index)
    }

    fn purge(&self, index: u64, marker: Vec<u8>) -> io::Result<()> {
        self.memory.purge(index, marker)
    }

    fn put(&self, key: MetaKey, value: Vec<u8>) -> io::Result<()> {
        self.memory.put(key, value)
    }

    fn put_durable(&self, key: MetaKey, value: Vec<u8>, done: OnDurable) -> io::Result<()> {
        let written = self.memory.put_durable(key, value, done);
        self.asked.notify_one();
        written
    }

    fn get(&self, key: MetaKey) -> io::Result<Option<Vec<u8>>> {
        self.memory.get(key)
    }

    fn write_state(&self, records: &[StateRecord], meta: Vec<(MetaKey, Vec<u8>)>) -> io::Result<()> {
        self.memory.write_state(records, meta)
    }

    fn replace_state(&self, records: &[StateRecord], meta: Vec<(MetaKey, Vec<u8>)>) -> io::Result<()> {
        self.memory.replace_state(records, meta)
    }

    fn state(&self) -> io::Result<Vec<(Vec<u8>, Vec<u8>)>> {
        self.memory.state()
    }
}
