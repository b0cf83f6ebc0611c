//! One group in a keeper: its history, shared by the task that receives it, those that pass it on, and the disk.
//!
//! It also has what the replicas behind a keeper have acknowledged. A primary gets that and nothing else: for `WAIT` a replica
//! counts as if it followed the primary itself, and the keeper never does.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use cfgserver_io::{lock, watch};
use cfgserver_model::{Address, GroupName, Instant, Timestamp};
use cfgserver_state::keepers::KeptGroup;

use super::history::{History, Piece};
use super::left_behind;
use super::log::Log;

/// What a keeper knows of one group.
#[derive(Debug)]
pub(super) struct Kept {
    pub(super) name: GroupName,
    /// As the nodes want it.
    pub(super) wanted: watch::Sender<KeptGroup>,
    history: Mutex<History>,
    /// Changes whenever readers should look at the history.
    changed: watch::Sender<()>,
    log: Arc<Mutex<DiskLog>>,
    source: Mutex<Source>,
    /// How many replicas get its stream.
    pub(super) replicas: AtomicUsize,
    pub(super) acknowledged: Acknowledged,
    /// Something was received since the disk was written last. Thousands of groups are asked for that twice a second.
    has_news: AtomicBool,
    disk_bytes: AtomicU64,
}

/// Where the stream comes from.
#[derive(Clone, Debug, Default)]
pub(super) struct Source {
    /// The instance, since when; `None`: none sends anything.
    pub(super) connected: Option<(Address, Instant)>,
    /// Since when there is none; `None` also before the first one was tried.
    pub(super) idle_since: Option<Instant>,
    /// What speaks against those that were tried.
    pub(super) fault: Option<String>,
    /// The primary would count the keeper as a replica: those behind the keeper have to follow the primary itself.
    pub(super) is_counted: bool,
    /// Nothing else speaks against it: there is no other instance.
    pub(super) is_left_out: bool,
}

#[derive(Debug)]
struct DiskLog {
    folder: PathBuf,
    log: Option<Log>,
}

impl Kept {
    /// Goes on with what is on disk. Blocks.
    pub(super) fn open(name: GroupName, wanted: KeptGroup, folder: PathBuf, now: Timestamp) -> io::Result<Self> {
        let (log, known) = Log::open(&folder, now)?;
        let history = known.map(History::saved);
        let disk_bytes = AtomicU64::new(log.bytes());
        Ok(Self {
            name,
            wanted: watch::Sender::new(wanted),
            history: Mutex::new(history.unwrap_or_default()),
            changed: watch::Sender::new(()),
            log: Arc::new(Mutex::new(DiskLog { folder, log: Some(log) })),
            source: Mutex::default(),
            replicas: AtomicUsize::new(0),
            acknowledged: Acknowledged::default(),
            has_news: AtomicBool::new(false),
            disk_bytes,
        })
    }

    pub(super) fn history(&self) -> MutexGuard<'_, History> {
        lock(&self.history)
    }

    /// Changes the history, and wakes those who pass it on.
    pub(super) fn change<T>(&self, change: impl FnOnce(&mut History) -> T) -> T {
        let result = change(&mut self.history());
        self.has_news.store(true, Ordering::Release);
        self.changed.send_replace(());
        result
    }

    pub(super) fn source(&self) -> Source {
        lock(&self.source).clone()
    }

    pub(super) fn is_receiving(&self) -> bool {
        lock(&self.source).connected.is_some()
    }

    pub(super) fn set_source(&self, source: Source) {
        *lock(&self.source) = source;
    }

    /// Waits for the bytes from this offset on. `None`: the reader has to ask again.
    pub(super) async fn read(&self, generation: u64, offset: u64) -> Option<Vec<Bytes>> {
        let mut changed = self.changed.subscribe();
        loop {
            changed.mark_unchanged();
            let piece = {
                let history = self.history();
                if history.generation != generation {
                    return None;
                }
                history.read(offset)
            };
            match piece {
                Piece::Recent(parts) => return Some(parts),
                Piece::Lost => return None,
                Piece::Saved { end } => return self.read_saved(generation, (offset, end)).await,
                Piece::End => {
                    changed.changed().await.ok()?;
                }
            }
        }
    }

    /// What is on disk behind `end` is outdated, or not there yet.
    async fn read_saved(&self, generation: u64, (offset, end): (u64, u64)) -> Option<Vec<Bytes>> {
        let log = self.log.clone();
        let reading = move || match &mut lock(&log).log {
            Some(log) => log.read(offset),
            None => Err(io::ErrorKind::NotFound.into()),
        };
        let found = tokio::task::spawn_blocking(reading).await;
        // Another history may have been written meanwhile.
        if self.history().generation != generation {
            return None;
        }
        match found {
            Ok(Ok(mut bytes)) => {
                bytes.truncate((end - offset) as usize);
                Some(vec![bytes.into()])
            }
            _ => {
                let mut history = self.history();
                history.mark_lost(generation, offset + 1);
                None
            }
        }
    }

    /// Writes what the disk lacks. Blocks. Returns whether anything was written.
    pub(super) fn save(&self, now: Timestamp) -> io::Result<bool> {
        let mut disk = lock(&self.log);
        if !self.has_news.swap(false, Ordering::AcqRel) {
            return Ok(false);
        }
        let unsaved = self.history().unsaved();
        if unsaved.parts.is_empty() || unsaved.ids.id.is_empty() {
            return Ok(false);
        }
        if disk.log.is_none() {
            disk.log = Some(Log::open(&disk.folder, now)?.0);
        }
        let Some(log) = &mut disk.log else { return Ok(false) };
        match log.write(&unsaved.ids, (unsaved.first, unsaved.from), &unsaved.parts, now) {
            Ok(next) => {
                self.history().mark_saved(unsaved.generation, next);
                self.disk_bytes.store(log.bytes(), Ordering::Relaxed);
                Ok(true)
            }
            Err(error) => {
                // What is there may be incomplete. It is written anew from the memory.
                disk.log = None;
                self.change(History::forget_saved);
                Err(error)
            }
        }
    }

    pub(super) fn disk_bytes(&self) -> u64 {
        self.disk_bytes.load(Ordering::Relaxed)
    }

    /// Bytes on disk, and when the newest of the oldest file were written.
    pub(super) fn on_disk(&self) -> (u64, Option<Timestamp>) {
        let disk = lock(&self.log);
        disk.log.as_ref().map_or((0, None), |log| (log.bytes(), log.oldest()))
    }

    /// Removes the oldest file, if there is another one. Blocks.
    pub(super) fn remove_oldest(&self) -> io::Result<()> {
        let mut disk = lock(&self.log);
        if let Some(first) = disk.log.as_mut().map(Log::remove_oldest).transpose()?.flatten() {
            let mut history = self.history();
            let generation = history.generation;
            history.mark_lost(generation, first);
        }
        Ok(())
    }

    /// Puts the bytes from this offset on aside, or the whole history: what a former primary wrote last may be nowhere else. Blocks,
    /// and other groups are saved meanwhile.
    pub(super) fn leave_behind(&self, from: Option<u64>, now: Timestamp) -> io::Result<()> {
        self.save(now)?;
        let Some(from) = from else {
            let mut disk = lock(&self.log);
            disk.log = None;
            left_behind::leave(&disk.folder, now)?;
            drop(disk);
            self.change(History::forget_saved);
            return Ok(());
        };
        let (folder, extent) = (lock(&self.log).folder.clone(), self.history().extent().clone());
        let draft = left_behind::draft_of(&folder);
        let begin = extent.first.max(from.saturating_sub(left_behind::BEFORE_BYTES));
        let (mut left, _) = Log::open(&draft, now)?;
        left.clear()?;
        let mut next = begin;
        while next < extent.next {
            let mut part = match &mut lock(&self.log).log {
                Some(log) => log.read(next)?,
                None => return Err(io::ErrorKind::NotFound.into()),
            };
            part.truncate((extent.next - next) as usize);
            next = left.write(&extent.ids, (begin, next), &[part.into()], now)?;
        }
        left_behind::finish(&draft, &folder, now)
    }
}

#[derive(Debug, Default)]
pub(super) struct Acknowledged {
    /// The last offset of each replica, with the generation of the history that it is of.
    replicas: Mutex<BTreeMap<u64, (u64, u64)>>,
    sessions: AtomicU64,
    /// Changes when the primary should hear at once.
    pub(super) news: watch::Sender<()>,
    /// The primary has asked for acknowledgements, and sends nothing behind that offset.
    pub(super) asked: watch::Sender<u64>,
    /// It ends once everything is acknowledged: the keeper has it all, and passes it on.
    is_stopping: AtomicBool,
}

impl Acknowledged {
    /// A replica that gets the stream from now on.
    pub(super) fn session(&self) -> u64 {
        self.sessions.fetch_add(1, Ordering::Relaxed)
    }

    pub(super) fn end(&self, session: u64) {
        lock(&self.replicas).remove(&session);
    }

    pub(super) fn take(&self, session: u64, generation: u64, offset: u64) {
        let before = self.highest(generation);
        lock(&self.replicas).insert(session, (generation, offset));
        if offset > before {
            self.news.send_replace(());
        }
    }

    /// The last offset that a replica has; 0 if there is none.
    pub(super) fn highest(&self, generation: u64) -> u64 {
        let replicas = lock(&self.replicas);
        let own = replicas.values().filter(|(of, _)| *of == generation);
        own.map(|(_, offset)| *offset).max().unwrap_or(0)
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Relaxed)
    }

    pub(super) fn set_stopping(&self, is_stopping: bool) {
        self.is_stopping.store(is_stopping, Ordering::Relaxed);
        self.news.send_replace(());
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    const NOW: Timestamp = Timestamp(1_000);

    #[tokio::test]
    async fn bytes_that_were_cut_off_are_not_read_from_the_disk() {
        let dir = tempfile::tempdir().unwrap();
        let (name, folder) = (GroupName::new("orders").unwrap(), dir.path().join("orders"));
        let kept = Kept::open(name, KeptGroup::default(), folder, NOW).unwrap();
        kept.change(|history| {
            history.begin("a", 1);
            for letter in [b'x', b'y'] {
                history.append(vec![letter; 600 << 10].into());
            }
        });
        assert!(kept.save(NOW).unwrap());
        // The next primary has only the first part, and writes nothing yet.
        let end = (600 << 10) + 1;
        kept.leave_behind(Some(end), NOW).unwrap();
        kept.change(|history| history.cut(end));
        let generation = kept.history().generation;
        let mut next = 1;
        while next < end {
            let Some(parts) = kept.read(generation, next).await else {
                panic!("nothing from {next} on")
            };
            for part in parts {
                assert!(part.iter().all(|byte| *byte == b'x'), "from {next} on");
                next += part.len() as u64;
            }
        }
        assert_eq!(next, end);
        let left = left_behind::list(dir.path()).unwrap();
        let (mut log, extent) = Log::open(&left[0].path, NOW).unwrap();
        assert_eq!(extent.unwrap().next, (1_200 << 10) + 1);
        assert_eq!(log.read(end).unwrap()[0], b'y');
    }
}

#[cfg(test)]
mod acknowledged_tests {
    use super::*;

    #[test]
    fn the_furthest_replica_of_the_present_history_counts() {
        let acknowledged = Acknowledged::default();
        let (one, other) = (acknowledged.session(), acknowledged.session());
        assert_eq!(acknowledged.highest(1), 0, "no replica");
        acknowledged.take(one, 1, 900);
        acknowledged.take(other, 1, 950);
        assert_eq!(acknowledged.highest(1), 950);
        assert_eq!(acknowledged.highest(2), 0, "the next primary may have less");
        acknowledged.end(other);
        assert_eq!(acknowledged.highest(1), 900);
    }
}
