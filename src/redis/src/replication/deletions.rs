//! Queries the current primary about keys that a former primary deleted, to tell expiry from
//! deletion by a client.
//!
//! A key that the current primary lacks as well is no loss. A key that it has, and that has not
//! been written since the histories diverged, was deleted by a client. The primary's own
//! replication stream shows which keys were written since.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use cfgserver_model::Fork;
use cfgserver_model::resp::Reply;
use cfgserver_model::writes::CommandEffect;

use crate::replication::diverged_writes::{BacklogInfo, BacklogRange, CONNECT_TIMEOUT, DivergedWritesError};
use crate::replication::expiry_tracker::{ByKey, CLOCK_SKEW_MS, hash_of};
use crate::replication::key_changes::{KeyLifetime, key_changes};
use crate::replication::{DeletedKey, DeletionCause, DeletionLookup};
use crate::{InstanceTarget, Link, LinkError, request};

/// Number of requests per pipeline. Bounded, because the primary is serving clients.
const REQUESTS_MAX: usize = 1_000;
/// Maximum length of the primary's stream that is read.
const STREAM_BYTES_MAX: u64 = 32 << 20;
/// Required backlog headroom. If the requested offset dropped out of the backlog, the primary would
/// start a full resync.
const MARGIN_BYTES: u64 = 256 << 10;

/// The state of a key on the current primary.
#[derive(Clone, Copy, PartialEq, Eq)]
enum KeyOnPrimary {
    Missing,
    There,
    /// The server does not support expiry of hash fields.
    NeverExpires,
    /// The user is not permitted to query the key.
    Hidden,
}

/// The writes to a key on the current primary since the fork.
#[derive(Clone, Copy)]
struct KeyActivity {
    was_deleted_first: bool,
    was_deleted_last: bool,
    /// A write affected the whole key, not only named fields.
    is_whole: bool,
}

/// Queries `primary` to classify the deletions of `keys`, with timeout `limit`. Deletions that it
/// cannot decide remain unclear.
pub async fn classify_deletions(
    primary: &InstanceTarget,
    fork: &Fork,
    keys: &[DeletedKey],
    limit: Duration,
) -> DeletionLookup {
    let asking = tokio::time::timeout(limit, ask(primary, fork, keys));
    match asking.await {
        Ok(Ok(answers)) => answers,
        _ => DeletionLookup::unknown(),
    }
}

async fn ask(
    primary: &InstanceTarget,
    fork: &Fork,
    keys: &[DeletedKey],
) -> Result<DeletionLookup, DivergedWritesError> {
    let mut link = Link::connect(primary, CONNECT_TIMEOUT).await?;
    let history = BacklogInfo::read(&mut link).await?;
    let (evicts, only_database) = (history.may_evict, history.only_database());
    let mut databases: BTreeMap<Option<u32>, Vec<&DeletedKey>> = BTreeMap::new();
    for key in keys {
        databases.entry(key.database).or_default().push(key);
    }
    let (mut seen, mut selected) = (Vec::with_capacity(keys.len()), 0);
    for (named, keys) in databases {
        let database = named.or(only_database);
        let found = match database {
            Some(database) => look(&mut link, (database, &mut selected), &keys).await?,
            None => vec![KeyOnPrimary::Hidden; keys.len()],
        };
        for (key, seen_as) in keys.into_iter().zip(found) {
            seen.push((key, database, seen_as));
        }
    }
    let is_open = seen.iter().any(|(_, _, seen)| matches!(seen, KeyOnPrimary::There | KeyOnPrimary::Hidden));
    let touched = match is_open {
        true => touched(link, &history, fork).await?,
        false => None,
    };
    Ok(DeletionLookup { deletions: judge_all(&seen, touched.as_ref()), evicts, only_database })
}

/// Classifies each deletion from the key's state on the primary and, if known, the writes to it
/// since the fork.
fn judge_all(
    seen: &[(&DeletedKey, Option<u32>, KeyOnPrimary)],
    touched: Option<&ByKey<KeyActivity>>,
) -> ByKey<DeletionCause> {
    let mut deletions = ByKey::default();
    for (key, database, seen) in seen {
        let of = |field| touched.map(|all| all.get(&hash_of(*database, &key.key, field)).copied());
        let since = match of(key.field.as_deref()) {
            Some(None) if key.field.is_some() => of(None).map(|whole| whole.filter(|touched| touched.is_whole)),
            since => since,
        };
        deletions.insert(key.hash(), judge(*seen, since));
    }
    deletions
}

/// Classifies one deletion. `since` holds the writes to the key since the fork, if known.
fn judge(seen: KeyOnPrimary, since: Option<Option<KeyActivity>>) -> DeletionCause {
    match (seen, since) {
        (KeyOnPrimary::Missing, _) => DeletionCause::Expiry,
        (KeyOnPrimary::NeverExpires, _) | (KeyOnPrimary::There, Some(None)) => DeletionCause::Client,
        // The primary deleted the key too before it was written again, so both deletions count as its expiry.
        (_, Some(Some(since))) if since.was_deleted_first => DeletionCause::Expiry,
        (KeyOnPrimary::Hidden, Some(Some(since))) if since.was_deleted_last => DeletionCause::Expiry,
        _ => DeletionCause::Unclear,
    }
}

async fn look(
    link: &mut Link,
    (database, selected): (u32, &mut u32),
    keys: &[&DeletedKey],
) -> Result<Vec<KeyOnPrimary>, LinkError> {
    if database != *selected {
        link.queue(&request(["SELECT", &database.to_string()]));
        if let Reply::Error(_) = link.next_reply().await? {
            return Ok(vec![KeyOnPrimary::Hidden; keys.len()]);
        }
        *selected = database;
    }
    let mut seen = Vec::with_capacity(keys.len());
    for keys in keys.chunks(REQUESTS_MAX) {
        for key in keys {
            link.queue(&time_to_live(key));
        }
        for _ in keys {
            seen.push(read(&link.next_reply().await?));
        }
    }
    Ok(seen)
}

fn time_to_live(key: &DeletedKey) -> Vec<Bytes> {
    let Some(field) = &key.field else {
        let mut words = request(["PTTL"]);
        words.push(key.key.clone());
        return words;
    };
    let mut words = request(["HPTTL"]);
    let fields = ["FIELDS", "1"].map(|word| Bytes::from_static(word.as_bytes()));
    words.push(key.key.clone());
    words.extend(fields);
    words.push(field.clone());
    words
}

fn read(reply: &Reply) -> KeyOnPrimary {
    match reply {
        Reply::Array(fields) => fields.first().map_or(KeyOnPrimary::Missing, read),
        // A key that is about to expire counts as missing: the primary's clock may be slightly behind.
        Reply::Integer(ms) if *ms == -2 || (0..CLOCK_SKEW_MS as i64).contains(ms) => KeyOnPrimary::Missing,
        Reply::Integer(_) => KeyOnPrimary::There,
        Reply::Null | Reply::NullArray => KeyOnPrimary::Missing,
        Reply::Error(text) if text.to_ascii_lowercase().starts_with("err unknown command") => {
            KeyOnPrimary::NeverExpires
        }
        _ => KeyOnPrimary::Hidden,
    }
}

/// The keys that were written or deleted since the fork; `None` if that is not known.
async fn touched(
    link: Link,
    history: &BacklogInfo,
    fork: &Fork,
) -> Result<Option<ByKey<KeyActivity>>, DivergedWritesError> {
    if history.last < fork.first {
        return Ok(Some(ByKey::default()));
    }
    // The fork's offset is meaningful only if the primary's history descends from the fork.
    let is_kept = history.descends_from(fork) && history.keeps(fork.first, MARGIN_BYTES);
    // Do not read with `min-replicas-to-write` set: the reader would count as a replica and let writes through.
    if !is_kept || history.needs_replicas || history.last - fork.first > STREAM_BYTES_MAX {
        return Ok(None);
    }
    let here = Fork { replid: history.replid.as_str().into(), first: fork.first };
    // No initial database is needed: a new primary begins its stream with SELECT.
    let mut part = BacklogRange::begin(link, &here, history.last, None).await?;
    let mut touched: ByKey<KeyActivity> = ByKey::default();
    while let Some(command) = part.next().await? {
        if matches!(CommandEffect::of(&command.args), CommandEffect::Write(keys) if keys.is_empty()) {
            // A write without keys, such as FLUSHDB, may have touched every key.
            return Ok(None);
        }
        let changes = key_changes(&command.args);
        let names_fields = changes.iter().any(|change| change.field.is_some());
        let deletes_fields =
            changes.iter().any(|change| change.field.is_some() && change.life == Some(KeyLifetime::Deleted));
        for change in changes.iter().filter(|change| !deletes_fields || change.field.is_some()) {
            let is_deletion = change.life == Some(KeyLifetime::Deleted);
            let new =
                KeyActivity { was_deleted_first: is_deletion, was_deleted_last: is_deletion, is_whole: !names_fields };
            let touched = touched.entry(hash_of(command.database, change.key, change.field));
            let touched = touched.or_insert(new);
            touched.was_deleted_last = is_deletion;
            touched.is_whole |= !names_fields;
        }
    }
    Ok(Some(touched))
}
