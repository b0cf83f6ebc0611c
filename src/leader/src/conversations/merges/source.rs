//! Reads the keys of a merge's source, and learns which of them change.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use cfgserver_maintenance::planned_work::{KeyPace, MergedGroups, Round, ScanPosition};
use cfgserver_model::defects::{self, Mutation};
use cfgserver_model::replies::keys_per_database;
use cfgserver_model::resp::{Reply, request};
use cfgserver_model::{DurationMs, Instant};

use super::{KEYS_TIMEOUT, MergeJob, WHOLESALE, accepted, calls_of};
use crate::conversations::Request;
use crate::conversations::key_scan::{KeyConnection, portions};

pub(super) const INVALIDATIONS: &str = "__redis__:invalidate";
/// The commands that change a stream without a notice to the clients that track it.
const CONSUMER_COMMANDS: &[&str] =
    &["xreadgroup:", "xack", "xnack:", "xgroup", "xclaim:", "xautoclaim:", "xsetid:", "xcfgset:"];
/// Limits of one pipeline of values. Redis serves other clients between its commands.
const KEYS_AT_ONCE: usize = 2_000;
const BYTES_AT_ONCE: u64 = 1 << 20;
/// `RESTORE` frees the value that it replaces while clients wait, so a larger key is unlinked first.
const LAZILY_FREED_BYTES: usize = 10_000;
/// Redis closes a subscriber that leaves its messages unread.
const LISTEN_EVERY_MS: DurationMs = 20;
/// Maximum number of changed keys that wait for their copy. With more, the copy cannot follow the clients.
const CHANGED_KEYS_MAX: usize = 2_000_000;

/// The keys that are still to be copied in a scan or a round.
#[derive(Default)]
pub(super) struct Backlog {
    is_scanning: bool,
    /// Where the scan continues; `None` at its beginning.
    position: Option<ScanPosition>,
    /// Keys whose sizes are not known yet, by database.
    listed: VecDeque<(u32, Vec<Bytes>)>,
    /// Keys that fit into one pipeline, by database.
    portions: VecDeque<(u32, Vec<Bytes>)>,
    /// What has been read so far.
    pub(super) round: Round,
}

impl Backlog {
    pub(super) fn of_all_keys() -> Self {
        Self { is_scanning: true, ..Self::default() }
    }
}

/// Whether the consumer groups of streams may have changed since the last round.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Consumers {
    MayHaveRun,
    /// Writes were paused all the time. The counters may have changed anyway, because a blocked read that ends counts as a call.
    Paused,
}

/// The source's primary, with tracking turned on.
pub(super) struct Source<'a> {
    job: &'a MergeJob<'a>,
    keys: KeyConnection<'a>,
    /// The connection that is told of changed keys.
    feed: KeyConnection<'a>,
    pace: KeyPace,
    databases: BTreeSet<u32>,
    wholesale_calls: String,
    consumer_calls: String,
    streams: BTreeSet<Bytes>,
    changed: BTreeSet<Bytes>,
    /// How many of the changed keys are only streams whose consumer groups may have changed.
    idle_streams: u64,
    changed_since: Instant,
    listened_at: Instant,
}

impl<'a> Source<'a> {
    pub(super) async fn track(job: &'a MergeJob<'a>) -> Result<Self, String> {
        let open = || KeyConnection::open(job.context, job.term, &job.groups.source);
        let keys = open().await?;
        let mut feed = open().await?;
        let id = feed.client_id().await?.to_string();
        let tracking =
            [request(["CLIENT", "TRACKING", "ON", "REDIRECT", &id, "BCAST"]), request(["SUBSCRIBE", INVALIDATIONS])];
        accepted(feed.ask(&tracking, KEYS_TIMEOUT).await?)?;
        let now = job.context.now();
        let mut source = Self {
            job,
            keys,
            feed,
            pace: KeyPace::default(),
            databases: BTreeSet::new(),
            wholesale_calls: String::new(),
            consumer_calls: String::new(),
            streams: BTreeSet::new(),
            changed: BTreeSet::new(),
            idle_streams: 0,
            changed_since: now,
            listened_at: now,
        };
        let (keyspace, commandstats) = source.read_counters().await?;
        source.databases = keys_per_database(&keyspace).into_keys().chain([0]).collect();
        source.wholesale_calls = calls_of(&commandstats, WHOLESALE);
        source.consumer_calls = calls_of(&commandstats, CONSUMER_COMMANDS);
        Ok(source)
    }

    pub(super) fn key_count(&self) -> u64 {
        self.keys.info().keys
    }

    pub(super) fn changed_count(&self) -> usize {
        self.changed.len()
    }

    async fn read_counters(&mut self) -> Result<(String, String), String> {
        let requests = [request(["INFO", "keyspace"]), request(["INFO", "commandstats"])];
        let replies = accepted(self.keys.ask(&requests, KEYS_TIMEOUT).await?)?;
        let text = |place: usize| replies.get(place).and_then(Reply::as_text).unwrap_or_default().to_owned();
        Ok((text(0), text(1)))
    }

    /// Learns of every key that tracking has reported before this call.
    pub(super) async fn listen(&mut self) -> Result<(), String> {
        // The confirmation marks the end. A replica may refuse PING, but never SUBSCRIBE.
        let mut next = self.feed.ask(&[request(["SUBSCRIBE", INVALIDATIONS])], KEYS_TIMEOUT).await?.pop();
        loop {
            let Some(Reply::Array(parts)) = &next else {
                return Err(format!("{} has stopped reporting its changes", self.job.name()));
            };
            match parts.as_slice() {
                [kind, ..] if kind.as_text() == Some("subscribe") => break,
                [_, _, Reply::Array(keys)] => {
                    for key in keys {
                        // Copy the name, so that it does not keep the whole buffer alive.
                        if let Reply::Bulk(key) = key
                            && !self.changed.contains(key)
                            && self.job.groups.copies(key)?
                        {
                            self.changed.insert(Bytes::copy_from_slice(key));
                        }
                    }
                }
                _ => return Err(format!("{} was flushed", self.job.name())),
            }
            next = Some(self.feed.receive(KEYS_TIMEOUT).await?);
        }
        self.listened_at = self.job.context.now();
        if self.changed.len() > CHANGED_KEYS_MAX {
            let rate = self.changed.len() as u64 * 1_000 / self.listened_at.since(self.changed_since).max(1);
            let name = self.job.name();
            return Err(format!("too many changed keys of {name} wait for their copy: clients change {rate} a second"));
        }
        Ok(())
    }

    /// Learns of every change before this call, including those that tracking does not report.
    pub(super) async fn find_changes(&mut self, consumers: Consumers) -> Result<(), String> {
        let name = self.job.name();
        let (keyspace, commandstats) = self.read_counters().await?;
        if calls_of(&commandstats, WHOLESALE) != self.wholesale_calls {
            return Err(format!("{name} was flushed, or its databases or functions were changed"));
        }
        if let Some(new) = keys_per_database(&keyspace).into_keys().find(|number| !self.databases.contains(number)) {
            return Err(format!("{name} has got keys in database {new}"));
        }
        let consumer_calls = calls_of(&commandstats, CONSUMER_COMMANDS);
        if consumers == Consumers::MayHaveRun && consumer_calls != self.consumer_calls {
            self.consumer_calls = consumer_calls;
            let known = self.changed.len();
            self.changed.extend(self.streams.iter().cloned());
            self.idle_streams += (self.changed.len() - known) as u64;
        }
        self.listen().await
    }

    /// Returns the changed keys as the work of a round. A key that changes again from now on belongs to the next round.
    pub(super) fn take_changes(&mut self) -> Backlog {
        let keys: Vec<Bytes> = std::mem::take(&mut self.changed).into_iter().collect();
        let mut backlog = Backlog::default();
        backlog.round.idle_streams = std::mem::take(&mut self.idle_streams);
        backlog.round.covers_ms = self.listened_at.since(self.changed_since);
        self.changed_since = self.listened_at;
        // Tracking does not say in which database a key has changed.
        for database in &self.databases {
            backlog.listed.extend(keys.chunks(KEYS_AT_ONCE).map(|some| (*database, some.to_vec())));
        }
        backlog
    }

    /// Reads the next keys of a backlog, and returns the requests that make them the same in the target. `None` if none is left.
    pub(super) async fn read_next(&mut self, backlog: &mut Backlog) -> Result<Option<Vec<Request>>, String> {
        if self.job.context.now().since(self.listened_at) >= LISTEN_EVERY_MS {
            self.listen().await?;
        }
        if backlog.portions.is_empty() && backlog.listed.is_empty() {
            if !backlog.is_scanning {
                return Ok(None);
            }
            self.scan(backlog).await?;
        }
        if backlog.portions.is_empty()
            && let Some((database, keys)) = backlog.listed.pop_front()
        {
            self.measure(database, keys, backlog).await?;
        }
        match backlog.portions.pop_front() {
            Some((database, keys)) => self.read_values(database, keys).await.map(Some),
            None => Ok(Some(Vec::new())),
        }
    }

    async fn scan(&mut self, backlog: &mut Backlog) -> Result<(), String> {
        let batch = self.keys.scan(backlog.position.as_ref(), self.pace).await?;
        backlog.position = batch.as_ref().and_then(|batch| batch.next.clone());
        backlog.is_scanning = backlog.position.is_some();
        let Some(batch) = batch else { return Ok(()) };
        self.keys.rest(&mut self.pace).await;
        // The database may have been empty when the tracking began, and may be empty again at the next round.
        self.databases.insert(batch.database());
        let mut keys = Vec::with_capacity(batch.keys.len());
        for key in &batch.keys {
            if self.job.groups.copies(key)? {
                keys.push(key.clone());
            }
        }
        backlog.listed.push_back((batch.database(), keys));
        Ok(())
    }

    /// Reads the sizes before the values, so that neither a huge key nor many large ones are read by surprise.
    async fn measure(&mut self, database: u32, keys: Vec<Bytes>, backlog: &mut Backlog) -> Result<(), String> {
        let replies = accepted(self.keys.ask(&size_requests(database, &keys), KEYS_TIMEOUT).await?)?;
        let sized = with_sizes(keys, &replies);
        for (key, bytes) in &sized {
            backlog.round.bytes += bytes;
            if *bytes > backlog.round.largest_bytes {
                MergedGroups::size_blocker(key, *bytes).map_or(Ok(()), Err)?;
                backlog.round.largest_bytes = *bytes;
                backlog.round.largest_key = key.clone();
            }
        }
        backlog.round.keys += sized.iter().filter(|(_, bytes)| *bytes > 0).count() as u64;
        let portions = portions(&sized, KEYS_AT_ONCE, BYTES_AT_ONCE);
        backlog.portions.extend(portions.into_iter().map(|(keys, _)| (database, keys)));
        Ok(())
    }

    async fn read_values(&mut self, database: u32, keys: Vec<Bytes>) -> Result<Vec<Request>, String> {
        let select = request(["SELECT", &database.to_string()]);
        let mut reads = Vec::with_capacity(2 * keys.len() + 1);
        reads.push(select.clone());
        for key in &keys {
            reads.push(vec![Bytes::from_static(b"PTTL"), key.clone()]);
            reads.push(vec![Bytes::from_static(b"DUMP"), key.clone()]);
        }
        let replies = accepted(self.keys.ask(&reads, KEYS_TIMEOUT).await?)?;
        let mut writes = Vec::with_capacity(keys.len() + 1);
        writes.push(select);
        for (key, read) in keys.into_iter().zip(replies.get(1..).unwrap_or_default().chunks(2)) {
            let unlink = |key| vec![Bytes::from_static(b"UNLINK"), key];
            let [Reply::Integer(ttl_ms @ -1..), Reply::Bulk(dump)] = read else {
                if !defects::is_on(Mutation::MergeKeepsDeletedKeys) {
                    writes.push(unlink(key));
                }
                continue;
            };
            if may_be_stream(dump) {
                self.streams.insert(Bytes::copy_from_slice(&key));
            }
            if dump.len() > LAZILY_FREED_BYTES {
                writes.push(unlink(key.clone()));
            }
            // RESTORE takes 0 for "never expires". A relative time needs no common clock.
            let ttl = if *ttl_ms == -1 { Bytes::from_static(b"0") } else { ttl_ms.max(&1).to_string().into() };
            writes.push(vec![Bytes::from_static(b"RESTORE"), key, ttl, dump.clone(), Bytes::from_static(b"REPLACE")]);
        }
        Ok(writes)
    }
}

/// Whether a value is a stream, or of a type that is newer than this program. The first byte of a dump is its RDB type.
fn may_be_stream(dump: &[u8]) -> bool {
    matches!(dump.first(), Some(15 | 19 | 21 | 26..))
}

pub(super) fn size_requests(database: u32, keys: &[Bytes]) -> Vec<Request> {
    let size = |key: &Bytes| vec![Bytes::from_static(b"MEMORY"), Bytes::from_static(b"USAGE"), key.clone()];
    std::iter::once(request(["SELECT", &database.to_string()])).chain(keys.iter().map(size)).collect()
}

/// Pairs keys with the replies to their [`size_requests`]. A key that does not exist has size 0.
pub(super) fn with_sizes(keys: Vec<Bytes>, replies: &[Reply]) -> Vec<(Bytes, u64)> {
    let sizes = replies.iter().skip(1).map(|reply| match reply {
        Reply::Integer(bytes) => u64::try_from(*bytes).unwrap_or(0),
        _ => 0,
    });
    keys.into_iter().zip(sizes).collect()
}
