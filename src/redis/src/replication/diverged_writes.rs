//! Reads the writes that an instance accepted after its replication history diverged from
//! another's.

use std::time::Duration;

use bytes::Bytes;
use cfgserver_model::replies::{backlog_start_offset, info_number, keys_per_database};
use cfgserver_model::resp::Reply;
use cfgserver_model::writes::CommandEffect;
use cfgserver_model::{Fork, LossCount, Timestamp};
use tokio::sync::mpsc;

use crate::replication::{
    BacklogLink, DeletionLookup, ExpiryTracker, ResyncError, StreamCommand, WriteTally, classify_deletions,
    last_selected_database,
};
use crate::{InstanceTarget, Link, LinkError, request};

/// Timeout for each connection attempt. The caller sets a timeout for the whole read.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for querying the current primary about deleted keys.
const DELETION_LOOKUP_TIMEOUT: Duration = Duration::from_millis(300);
/// Increasing distances before the fork that are searched for the last `SELECT`.
const SEARCHED_BYTES: [u64; 2] = [1 << 20, 32 << 20];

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

/// Why the writes that only one instance has could not be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DivergedWritesError {
    #[error("its replication backlog is too short: {missing} bytes are missing")]
    BacklogTooShort { missing: u64 },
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
) -> Result<LossCount, DivergedWritesError> {
    let fork = &leaver.fork;
    let mut link = Link::connect(&leaver.target, CONNECT_TIMEOUT).await?;
    let history = BacklogInfo::read(&mut link).await?;
    // Without a backlog, Redis does not advance its offset, so the check below would report no writes.
    let oldest = history.backlog.ok_or(DivergedWritesError::NoBacklog)?;
    if history.last < fork.first {
        return Ok(LossCount::default());
    }
    if oldest > fork.first {
        let missing = oldest - fork.first;
        return Err(DivergedWritesError::BacklogTooShort { missing });
    }
    // Look for a write before the costly passes: usually there are only PINGs, and clients are paused meanwhile.
    let mut part = BacklogRange::begin(link, fork, history.last, None).await?;
    loop {
        match part.next().await? {
            None => return Ok(LossCount::default()),
            Some(command) if matches!(CommandEffect::of(&command.args), CommandEffect::Write(_)) => break,
            Some(_) => {}
        }
    }
    drop(part);
    let database = selected_before(&leaver.target, &history, fork).await?;
    let mut lives = ExpiryTracker::new(leaver.now.max(history.time));
    let link = Link::connect(&leaver.target, CONNECT_TIMEOUT).await?;
    let mut part = BacklogRange::begin(link, fork, history.last, database).await?;
    while let Some(command) = part.next().await? {
        lives.observe(&command);
    }
    let answers = match lives.unresolved_keys() {
        [] => DeletionLookup::all_by_clients(&[]),
        asked => classify_deletions(&leaver.primary, fork, asked, DELETION_LOOKUP_TIMEOUT).await,
    };
    let evicts = history.has_evicted;
    let (mut tally, mut saved) = (WriteTally::new(lives.second_pass(DeletionLookup { evicts, ..answers })), saved);
    let link = Link::connect(&leaver.target, CONNECT_TIMEOUT).await?;
    let mut part = BacklogRange::begin(link, fork, history.last, database).await?;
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

/// Returns the database that is selected at the fork. The stream does not repeat it there, so the
/// backlog is searched for the last `SELECT` before it.
async fn selected_before(
    target: &InstanceTarget,
    history: &BacklogInfo,
    fork: &Fork,
) -> Result<Option<u32>, DivergedWritesError> {
    let oldest = history.backlog.unwrap_or(fork.first);
    for searched in SEARCHED_BYTES {
        let first = fork.first.saturating_sub(searched).max(oldest);
        if first >= fork.first {
            return Ok(history.only_database());
        }
        let link = Link::connect(target, CONNECT_TIMEOUT).await?;
        let stream = BacklogLink::begin(link, &fork.replid, first, None).await?;
        let before = stream.bytes(first, fork.first - 1).await?;
        let database = last_selected_database(&before);
        let known = database.or(history.only_database());
        if known.is_some() || first == oldest {
            return Ok(known);
        }
    }
    Ok(None)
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
