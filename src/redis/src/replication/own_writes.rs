//! What an instance has written since its history left that of another one.

use std::time::Duration;

use bytes::Bytes;
use cfgserver_failover::detection::{databases, first_in_backlog, number_in};
use cfgserver_model::resp::Reply;
use cfgserver_model::writes::Effect;
use cfgserver_model::{Fork, LossCount, Timestamp};
use tokio::sync::mpsc;

use crate::replication::{
    Answers, HistoryLink, KeyLives, ResyncError, StreamCommand, WriteTally, ask_about_deletions, last_selected,
};
use crate::{Link, LinkError, Target, request};

/// The whole reading has a shorter limit.
pub(super) const CONNECT_LIMIT: Duration = Duration::from_secs(1);
/// Longest time for asking the present primary about deleted keys.
const ASK_LIMIT: Duration = Duration::from_millis(300);
/// So far before the fork the selected database is searched, if it is not nearer.
const SEARCHED_BYTES: [u64; 2] = [1 << 20, 32 << 20];

/// An instance that has writes of its own.
#[derive(Clone, Debug)]
pub struct Leaver {
    pub target: Target,
    /// Where its history leaves that of the present primary.
    pub fork: Fork,
    /// The present primary. It knows which keys have expired.
    pub primary: Target,
    pub now: Timestamp,
}

/// Why the writes of an instance alone are not known.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OwnWritesError {
    #[error("its replication backlog is too short: {missing} bytes are missing")]
    BacklogTooShort { missing: u64 },
    /// It never had a replica, or none for an hour.
    #[error("it keeps no replication backlog")]
    NoBacklog,
    #[error("its INFO cannot be read")]
    NoInfo,
    #[error(transparent)]
    Resync(#[from] ResyncError),
}

impl From<LinkError> for OwnWritesError {
    fn from(error: LinkError) -> Self {
        Self::Resync(error.into())
    }
}

/// Reads what an instance has written from the fork on, up to what it has when this begins. The commands go to `saved` as
/// `redis-cli --pipe` accepts them. Hold its writes back before: a reader counts as a replica for `min-replicas-to-write`.
pub async fn read_own_writes(leaver: &Leaver, saved: Option<mpsc::Sender<Bytes>>) -> Result<LossCount, OwnWritesError> {
    let fork = &leaver.fork;
    let mut link = Link::connect(&leaver.target, CONNECT_LIMIT).await?;
    let history = History::read(&mut link).await?;
    // Without a backlog, Redis does not count what clients write: the offset stays behind the fork.
    let oldest = history.backlog.ok_or(OwnWritesError::NoBacklog)?;
    if history.last < fork.first {
        return Ok(LossCount::default());
    }
    if oldest > fork.first {
        let missing = oldest - fork.first;
        return Err(OwnWritesError::BacklogTooShort { missing });
    }
    // Mostly there is nothing but signs of life, and clients wait for the instance.
    let mut part = HistoryPart::begin(link, fork, history.last, None).await?;
    loop {
        match part.next().await? {
            None => return Ok(LossCount::default()),
            Some(command) if matches!(Effect::of(&command.words), Effect::Write(_)) => break,
            Some(_) => {}
        }
    }
    drop(part);
    let database = selected_before(&leaver.target, &history, fork).await?;
    let mut lives = KeyLives::new(leaver.now.max(history.time));
    let link = Link::connect(&leaver.target, CONNECT_LIMIT).await?;
    let mut part = HistoryPart::begin(link, fork, history.last, database).await?;
    while let Some(command) = part.next().await? {
        lives.follow(&command);
    }
    let answers = match lives.questions() {
        [] => Answers::all_by_clients(&[]),
        asked => ask_about_deletions(&leaver.primary, fork, asked, ASK_LIMIT).await,
    };
    let evicts = history.has_evicted;
    let (mut tally, mut saved) = (WriteTally::new(lives.again(Answers { evicts, ..answers })), saved);
    let link = Link::connect(&leaver.target, CONNECT_LIMIT).await?;
    let mut part = HistoryPart::begin(link, fork, history.last, database).await?;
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

/// A part of the history of an instance.
pub(super) struct HistoryPart {
    stream: HistoryLink,
    last: u64,
    is_over: bool,
}

impl HistoryPart {
    /// The part from the fork on up to the offset `last`.
    pub(super) async fn begin(
        link: Link,
        fork: &Fork,
        last: u64,
        database: Option<u32>,
    ) -> Result<Self, OwnWritesError> {
        Ok(Self {
            stream: HistoryLink::begin(link, &fork.replid, fork.first, database).await?,
            last,
            is_over: false,
        })
    }

    pub(super) async fn next(&mut self) -> Result<Option<StreamCommand>, OwnWritesError> {
        if self.is_over {
            return Ok(None);
        }
        let command = self.stream.next().await?;
        self.is_over = command.end >= self.last;
        Ok(Some(command).filter(|command| command.end <= self.last))
    }
}

async fn hand_on(saved: &mut Option<mpsc::Sender<Bytes>>, part: Bytes) {
    // Whoever saves them may have failed: they are counted all the same.
    if let Some(sender) = saved
        && sender.send(part).await.is_err()
    {
        *saved = None;
    }
}

/// What `INFO` shows of an instance's replication stream, and of what it does with its keys.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct History {
    pub(super) replid: String,
    /// The id of the history that it went on from.
    replid2: String,
    /// Offset of its last byte.
    pub(super) last: u64,
    /// Offset of the first byte that it still has.
    pub(super) backlog: Option<u64>,
    /// So many bytes it can take before it forgets the first one.
    spare: u64,
    /// The databases that have keys.
    databases: Vec<u32>,
    pub(super) needs_replicas: bool,
    /// It deletes keys when its memory is full.
    pub(super) may_evict: bool,
    /// It has done so.
    has_evicted: bool,
    /// Its clock; zero before Redis 6.2.
    time: Timestamp,
}

impl History {
    pub(super) async fn read(link: &mut Link) -> Result<Self, OwnWritesError> {
        link.queue(&request(["INFO"]));
        match link.answer().await? {
            Reply::Bulk(info) => Self::parse(&info).ok_or(OwnWritesError::NoInfo),
            _ => Err(OwnWritesError::NoInfo),
        }
    }

    fn parse(info: &[u8]) -> Option<Self> {
        let info = std::str::from_utf8(info).ok()?;
        let number = |name| number_in(info, name);
        let text = |name: &str| info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
        let size = number("repl_backlog_size").unwrap_or(0);
        let is_limited = number("maxmemory").is_some_and(|bytes| bytes > 0);
        Some(Self {
            replid: text("master_replid").unwrap_or_default().to_owned(),
            replid2: text("master_replid2").unwrap_or_default().to_owned(),
            last: number("master_repl_offset")?,
            backlog: first_in_backlog(info),
            spare: size.saturating_sub(number("repl_backlog_histlen").unwrap_or(size)),
            databases: databases(info).into_keys().collect(),
            needs_replicas: text("min_slaves_good_slaves").is_some(),
            may_evict: is_limited && text("maxmemory_policy") != Some("noeviction"),
            has_evicted: number("evicted_keys").is_some_and(|keys| keys > 0),
            time: Timestamp(number("server_time_usec").unwrap_or(0) / 1_000),
        })
    }

    /// The database that has all keys.
    pub(super) fn only_database(&self) -> Option<u32> {
        match self.databases.as_slice() {
            [only] => Some(*only),
            _ => None,
        }
    }

    /// Whether it has what was written before the fork.
    pub(super) fn goes_on_from(&self, fork: &Fork) -> bool {
        [&self.replid, &self.replid2].iter().any(|id| **id == *fork.replid)
    }

    /// Whether the instance still has the byte `first` when it has written so many more.
    pub(super) fn keeps(&self, first: u64, more: u64) -> bool {
        let behind = self.backlog.and_then(|oldest| first.checked_sub(oldest));
        behind.is_some_and(|bytes| bytes + self.spare >= more)
    }
}

/// The database that is selected where the histories part. The stream does not say it from there on, so the last `SELECT`
/// before is searched.
async fn selected_before(target: &Target, history: &History, fork: &Fork) -> Result<Option<u32>, OwnWritesError> {
    let oldest = history.backlog.unwrap_or(fork.first);
    for searched in SEARCHED_BYTES {
        let first = fork.first.saturating_sub(searched).max(oldest);
        if first >= fork.first {
            return Ok(history.only_database());
        }
        let link = Link::connect(target, CONNECT_LIMIT).await?;
        let stream = HistoryLink::begin(link, &fork.replid, first, None).await?;
        let before = stream.bytes(first, fork.first - 1).await?;
        let database = last_selected(&before);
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
        let expected = History {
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
        let read = History::parse(info).unwrap();
        assert!(read.keeps(15, 114) && !read.keeps(15, 115) && !read.keeps(14, 0));
        assert_eq!(read, expected);
        let none = b"master_repl_offset:0\r\nrepl_backlog_active:0\r\nrepl_backlog_first_byte_offset:0\r\n";
        assert_eq!(History::parse(none).unwrap().backlog, None);
    }
}
