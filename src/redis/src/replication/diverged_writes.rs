//! Reads the writes that an instance accepted after its replication history diverged from
//! another's.

use std::ops::Range;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use cfgserver_model::replies::{backlog_start_offset, info_number, keys_per_database};
use cfgserver_model::resp::Reply;
use cfgserver_model::writes::CommandEffect;
use cfgserver_model::{Fork, LossCount, Timestamp};
use tokio::sync::mpsc;

use crate::replication::framing::first_whole_write;
use crate::replication::{
    BacklogLink, DatabaseClues, DeletionLookup, ExpiryTracker, ResyncError, StreamCommand, WriteTally,
    classify_deletions,
};
use crate::{InstanceTarget, Link, LinkError, request};

/// Timeout for each connection attempt. The caller sets a timeout for the whole read.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for querying the current primary about deleted keys.
const DELETION_LOOKUP_TIMEOUT: Duration = Duration::from_millis(300);
/// Increasing distances before the fork that are searched for the last `SELECT`.
const SEARCHED_BYTES: [u64; 2] = [1 << 20, 32 << 20];
/// Maximum length of a backlog that is held in memory to find its first whole write. Of a longer one, only the end is read.
const FRAMED_BYTES_MAX: u64 = 128 << 20;

/// An instance that may hold writes that the current primary does not have.
#[derive(Clone, Debug)]
pub struct DivergedWritesSource {
    pub target: InstanceTarget,
    /// The point at which its history diverges from the current primary's.
    pub fork: Fork,
    /// The current primary, which is queried to find out which keys have expired.
    pub primary: InstanceTarget,
    pub now: Timestamp,
}

/// The writes that only one instance has, as far as its backlog still holds them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DivergedWrites {
    pub count: LossCount,
    /// Length of the stream between the fork and the first write that could be read.
    pub missing_bytes: u64,
}

/// Why the writes that only one instance has could not be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DivergedWritesError {
    /// The instance has no backlog: it never had a replica, or has had none for an hour.
    #[error("it keeps no replication backlog")]
    NoBacklog,
    #[error("its INFO cannot be read")]
    NoInfo,
    #[error(transparent)]
    Resync(#[from] ResyncError),
}

impl From<LinkError> for DivergedWritesError {
    fn from(error: LinkError) -> Self {
        Self::Resync(error.into())
    }
}

/// Reads and counts an instance's writes from the fork up to its offset at the start of the call.
/// The commands are sent to `saved` in the format of `redis-cli --pipe`. Pause the instance's
/// writes first: the reader counts as a replica for `min-replicas-to-write`.
pub async fn read_diverged_writes(
    leaver: &DivergedWritesSource,
    saved: Option<mpsc::Sender<Bytes>>,
) -> Result<DivergedWrites, DivergedWritesError> {
    let fork = &leaver.fork;
    let mut link = Link::connect(&leaver.target, CONNECT_TIMEOUT).await?;
    let history = BacklogInfo::read(&mut link).await?;
    // Without a backlog, Redis does not advance its offset, so no writes would be reported.
    let oldest = history.backlog.ok_or(DivergedWritesError::NoBacklog)?;
    let mut first = fork.first;
    if oldest > first {
        first = oldest.max(history.last.saturating_sub(FRAMED_BYTES_MAX));
        let bytes = read_bytes(&leaver.target, fork, first..history.last + 1).await?;
        first += first_whole_write(&bytes) as u64;
    }
    let start = Fork { first, ..fork.clone() };
    let count = read_from(leaver, link, &history, &start, saved).await?;
    Ok(DivergedWrites { count, missing_bytes: first - fork.first })
}

/// Reads and counts the writes from `start` on, where a command begins.
async fn read_from(
    leaver: &DivergedWritesSource,
    link: Link,
    history: &BacklogInfo,
    start: &Fork,
    saved: Option<mpsc::Sender<Bytes>>,
) -> Result<LossCount, DivergedWritesError> {
    if history.last < start.first {
        return Ok(LossCount::default());
    }
    // Look for a write before the costly passes: usually there are only PINGs, and clients are paused meanwhile.
    let mut part = BacklogRange::begin(link, start, history.last, None).await?;
    loop {
        match part.next().await? {
            None => return Ok(LossCount::default()),
            Some(command) if matches!(CommandEffect::of(&command.args), CommandEffect::Write(_)) => break,
            Some(_) => {}
        }
    }
    drop(part);
    let database = selected_at(&leaver.target, history, start).await?;
    let mut lives = ExpiryTracker::new(leaver.now.max(history.time));
    let link = Link::connect(&leaver.target, CONNECT_TIMEOUT).await?;
    let mut part = BacklogRange::begin(link, start, history.last, database).await?;
    while let Some(command) = part.next().await? {
        lives.observe(&command);
    }
    let answers = match lives.unresolved_keys() {
        [] => DeletionLookup::all_by_clients(&[]),
        asked => classify_deletions(&leaver.primary, &leaver.fork, asked, DELETION_LOOKUP_TIMEOUT).await,
    };
    let evicts = history.has_evicted;
    let (mut tally, mut saved) = (WriteTally::new(lives.second_pass(DeletionLookup { evicts, ..answers })), saved);
    let link = Link::connect(&leaver.target, CONNECT_TIMEOUT).await?;
    let mut part = BacklogRange::begin(link, start, history.last, database).await?;
    while let Some(command) = part.next().await? {
        if let Some(part) = tally.add(&command) {
            hand_on(&mut saved, part).await;
        }
    }
    let (count, last) = tally.finish();
    if !last.is_empty() {
        hand_on(&mut saved, last).await;
    }
    Ok(count)
}

/// Reads a bounded range of an instance's replication backlog.
pub(super) struct BacklogRange {
    stream: BacklogLink,
    last: u64,
    is_over: bool,
}

impl BacklogRange {
    /// Opens the range from the fork up to offset `last`.
    pub(super) async fn begin(
        link: Link,
        fork: &Fork,
        last: u64,
        database: Option<u32>,
    ) -> Result<Self, DivergedWritesError> {
        Ok(Self { stream: BacklogLink::begin(link, &fork.replid, fork.first, database).await?, last, is_over: false })
    }

    pub(super) async fn next(&mut self) -> Result<Option<StreamCommand>, DivergedWritesError> {
        if self.is_over {
            return Ok(None);
        }
        let command = self.stream.next().await?;
        self.is_over = command.end >= self.last;
        Ok(Some(command).filter(|command| command.end <= self.last))
    }
}

async fn hand_on(saved: &mut Option<mpsc::Sender<Bytes>>, part: Bytes) {
    // If the task that saves the writes has failed, stop sending them but keep counting.
    if let Some(sender) = saved
        && sender.send(part).await.is_err()
    {
        *saved = None;
    }
}

/// The INFO fields that describe an instance's replication backlog, eviction policy and databases.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct BacklogInfo {
    pub(super) replid: String,
    /// The previous replication id.
    replid2: String,
    /// Offset of the last byte of the stream.
    pub(super) last: u64,
    /// Offset of the first byte still in the backlog.
    pub(super) backlog: Option<u64>,
    /// Bytes that can be written before the backlog starts to drop data.
    spare: u64,
    /// The databases that have keys.
    databases: Vec<u32>,
    pub(super) needs_replicas: bool,
    /// The instance evicts keys when its memory is full.
    pub(super) may_evict: bool,
    /// The instance has evicted keys.
    has_evicted: bool,
    /// The instance's clock; zero before Redis 6.2.
    time: Timestamp,
}

impl BacklogInfo {
    pub(super) async fn read(link: &mut Link) -> Result<Self, DivergedWritesError> {
        link.queue(&request(["INFO"]));
        match link.next_reply().await? {
            Reply::Bulk(info) => Self::parse(&info).ok_or(DivergedWritesError::NoInfo),
            _ => Err(DivergedWritesError::NoInfo),
        }
    }

    fn parse(info: &[u8]) -> Option<Self> {
        let info = std::str::from_utf8(info).ok()?;
        let number = |name| info_number(info, name);
        let text = |name: &str| info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
        let size = number("repl_backlog_size").unwrap_or(0);
        let is_limited = number("maxmemory").is_some_and(|bytes| bytes > 0);
        Some(Self {
            replid: text("master_replid").unwrap_or_default().to_owned(),
            replid2: text("master_replid2").unwrap_or_default().to_owned(),
            last: number("master_repl_offset")?,
            backlog: backlog_start_offset(info),
            spare: size.saturating_sub(number("repl_backlog_histlen").unwrap_or(size)),
            databases: keys_per_database(info).into_keys().collect(),
            needs_replicas: text("min_slaves_good_slaves").is_some(),
            may_evict: is_limited && text("maxmemory_policy") != Some("noeviction"),
            has_evicted: number("evicted_keys").is_some_and(|keys| keys > 0),
            time: Timestamp(number("server_time_usec").unwrap_or(0) / 1_000),
        })
    }

    /// Returns the database that holds all keys, if only one has any.
    pub(super) fn only_database(&self) -> Option<u32> {
        match self.databases.as_slice() {
            [only] => Some(*only),
            _ => None,
        }
    }

    /// Whether the instance's history includes the writes before the fork.
    pub(super) fn descends_from(&self, fork: &Fork) -> bool {
        [&self.replid, &self.replid2].iter().any(|id| **id == *fork.replid)
    }

    /// Whether offset `first` will still be in the backlog after `more` further bytes are written.
    pub(super) fn keeps(&self, first: u64, more: u64) -> bool {
        let behind = self.backlog.and_then(|oldest| first.checked_sub(oldest));
        behind.is_some_and(|bytes| bytes + self.spare >= more)
    }
}

/// Returns the database that is selected at `start`, if the backlog and the instance's keys show it.
async fn selected_at(
    target: &InstanceTarget,
    history: &BacklogInfo,
    start: &Fork,
) -> Result<Option<u32>, DivergedWritesError> {
    let oldest = history.backlog.unwrap_or(start.first);
    for searched in SEARCHED_BYTES {
        let first = start.first.saturating_sub(searched).max(oldest);
        let mut clues = DatabaseClues::before(&read_bytes(target, start, first..start.first).await?);
        if clues.database(None).is_none() && history.only_database().is_some() {
            let link = Link::connect(target, CONNECT_TIMEOUT).await?;
            let mut part = BacklogRange::begin(link, start, history.last, None).await?;
            while let Some(command) = part.next().await? {
                clues.observe(&command);
            }
        }
        let database = clues.database(history.only_database());
        if database.is_some() || first == oldest {
            return Ok(database);
        }
    }
    Ok(None)
}

/// Returns the bytes at these offsets of the history that `fork` names, unparsed.
async fn read_bytes(target: &InstanceTarget, fork: &Fork, offsets: Range<u64>) -> Result<BytesMut, ResyncError> {
    if offsets.is_empty() {
        return Ok(BytesMut::new());
    }
    let link = Link::connect(target, CONNECT_TIMEOUT).await?;
    let stream = BacklogLink::begin(link, &fork.replid, offsets.start, None).await?;
    stream.bytes(offsets.start, offsets.end - 1).await
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn info_shows_what_an_instance_still_has() {
        let info =
            b"# Server\r\nserver_time_usec:5000000\r\n# Memory\r\nmaxmemory:100\r\nmaxmemory_policy:allkeys-lru\r\n\
            # Stats\r\nevicted_keys:0\r\n# Replication\r\nmaster_replid:abc\r\nmaster_replid2:def\r\n\
            master_repl_offset:900\r\nsecond_repl_offset:-1\r\nrepl_backlog_active:1\r\nrepl_backlog_size:1000\r\n\
            repl_backlog_first_byte_offset:15\r\nrepl_backlog_histlen:886\r\n# Keyspace\r\ndb0:keys=5,expires=0\r\n\
            db12:keys=1,expires=0\r\n";
        let expected = BacklogInfo {
            replid: "abc".to_owned(),
            replid2: "def".to_owned(),
            last: 900,
            backlog: Some(15),
            spare: 114,
            databases: vec![0, 12],
            needs_replicas: false,
            may_evict: true,
            has_evicted: false,
            time: Timestamp(5_000),
        };
        let read = BacklogInfo::parse(info).unwrap();
        assert!(read.keeps(15, 114) && !read.keeps(15, 115) && !read.keeps(14, 0));
        assert_eq!(read, expected);
        let none = b"master_repl_offset:0\r\nrepl_backlog_active:0\r\nrepl_backlog_first_byte_offset:0\r\n";
        assert_eq!(BacklogInfo::parse(none).unwrap().backlog, None);
    }
}
