//! Scans a primary's keys: a sample before a split, and all of them afterwards, when each half
//! deletes the other half's keys.
//!
//! `cfgserver_maintenance::planned_work` decides which keys are deleted and when a batch is scanned.

use bytes::Bytes;
use cfgserver_maintenance::fleet::GroupSample;
use cfgserver_maintenance::planned_work::{CleanupBatch, CleanupResult, KeyFate, ScanPosition, key_fate, may_delete};
use cfgserver_model::replies::{OrderError, keys_per_database};
use cfgserver_model::resp::{Reply, request};
use cfgserver_model::{Group, InstanceConnectInfo, InstanceInfo, Term};
use cfgserver_state::State;

use crate::conversations::drain::{logins, read_settings};
use crate::conversations::order_authority::open_beside;
use crate::conversations::{Fence, InstanceConnection, LeaderContext, QUERY_TIMEOUT, Request, may_send_orders};

const OTHER_PROCESS: &str = "a different process is now running at this address";

/// The connection kept between batches of a scan. A scan cursor is meaningless in another process.
pub type ScanConnection = Option<Box<dyn InstanceConnection>>;

/// Scans one batch of a group's keys, and deletes those that belong to another group. Uses a single
/// connection, so that keys are deleted in the process in which they were found.
pub async fn clean_up_batch(
    context: &dyn LeaderContext,
    term: Term,
    order: &CleanupBatch,
    kept: &mut ScanConnection,
) -> Result<CleanupResult, String> {
    let state = context.state();
    let group = state.group(order.group).ok_or("the group no longer exists")?;
    let process = order.process.as_ref().ok_or("the group has no known primary")?;
    let connection = match kept {
        Some(connection) if connection.last_info().run_id == *process => connection,
        _ => {
            if !may_send_orders(context, group).await {
                return Err("this cluster is in observe-only mode".to_owned());
            }
            let login = InstanceConnectInfo::new(group.primary, &group.config);
            let opened = open_beside(context, (login, term), QUERY_TIMEOUT).await;
            kept.insert(opened.map_err(|error| error.to_string())?)
        }
    };
    let connection = connection.as_mut();
    if connection.last_info().run_id != *process {
        return Err(OTHER_PROCESS.to_owned());
    }
    let found = scan(&mut ScanTransport::On(connection), order.from.as_ref(), order.keys).await?;
    let Some(ScanBatch { place, keys, next }) = found else {
        return Ok(CleanupResult::default());
    };
    // The pool may have changed while the keys were read.
    let state = context.state();
    let pool = state.pool(order.pool.as_str()).ok_or("the pool no longer exists")?;
    let split = pool.splits.get(&order.split).filter(|split| split.is_cleaning());
    let split = split.ok_or("the split has ended")?;
    let fate = |key: &Bytes| key_fate(pool, split, &group.name, key, order.chars);
    let unsure = keys.iter().filter(|key| fate(key) == KeyFate::Unsure).count() as u64;
    let mut unlink = request(["UNLINK"]);
    unlink.extend(keys.iter().filter(|key| fate(key) == KeyFate::Deleted).cloned());
    let mut deleted = 0;
    if unlink.len() > 1 {
        let is_wanted = |now: &State, _: &InstanceInfo| {
            let present = now.pool(order.pool.as_str());
            let is_same = present.is_some_and(|present| present.version == pool.version);
            is_same && may_delete(now, |group| context.seen(group), order, process, context.times().wall)
        };
        let fence = Fence { context, process, is_desired: &is_wanted, timeout: QUERY_TIMEOUT };
        let requests = [request(["SELECT", &place.database.to_string()]), unlink];
        deleted = match fence.send(connection, &requests).await {
            Ok(replies) => match replies.last() {
                Some(Reply::Integer(number)) => u64::try_from(*number).unwrap_or(0),
                other => return Err(refusal("UNLINK", other)),
            },
            Err(OrderError::OtherProcess { .. }) => return Err(OTHER_PROCESS.to_owned()),
            Err(OrderError::LeaseLost) => return Err("the state changed in the meantime".to_owned()),
            Err(error) => return Err(error.to_string()),
        };
    }
    Ok(CleanupResult { next, scanned: keys.len() as u64, deleted, unsure })
}

/// One batch of keys returned by `SCAN`.
pub(super) struct ScanBatch {
    place: ScanPosition,
    pub(super) keys: Vec<Bytes>,
    /// Where the scan continues; `None` if it is complete.
    pub(super) next: Option<ScanPosition>,
}

/// How queries reach the primary.
enum ScanTransport<'a> {
    /// A new connection for each query.
    Apart(&'a dyn LeaderContext, &'a Group),
    On(&'a mut dyn InstanceConnection),
}

impl ScanTransport<'_> {
    async fn ask(&mut self, requests: Vec<Request>) -> Result<Vec<Reply>, String> {
        let replies = match self {
            Self::Apart(context, group) => {
                let login = InstanceConnectInfo::new(group.primary, &group.config);
                context.links().ask(login, requests, QUERY_TIMEOUT).await
            }
            // A scan only reads, so it needs no lease check.
            Self::On(connection) => connection.send(&requests, &|_| true, QUERY_TIMEOUT).await,
        };
        replies.map_err(|error| error.to_string())
    }
}

/// Scans about `keys` keys of a primary, starting at `from`. Returns `None` if a new scan finds no
/// database with keys.
async fn scan(
    way: &mut ScanTransport<'_>,
    from: Option<&ScanPosition>,
    keys: u64,
) -> Result<Option<ScanBatch>, String> {
    let databases = read_databases(way.ask(vec![request(["INFO", "keyspace"])]).await?.first())?;
    let first = || {
        let cursor = Bytes::from_static(b"0");
        databases.first().map(|database| ScanPosition { database: *database, cursor })
    };
    let Some(place) = from.cloned().or_else(first) else {
        return Ok(None);
    };
    let mut scan = request(["SCAN"]);
    scan.push(place.cursor.clone());
    scan.extend([Bytes::from_static(b"COUNT"), keys.to_string().into()]);
    let requests = vec![request(["SELECT", &place.database.to_string()]), scan];
    let replies = way.ask(requests).await?;
    let Some(Reply::Array(parts)) = replies.last() else {
        return Err(refusal("SCAN", replies.last()));
    };
    let [Reply::Bulk(cursor), Reply::Array(found)] = parts.as_slice() else {
        return Err(refusal("SCAN", None));
    };
    let key = |reply: &Reply| match reply {
        Reply::Bulk(key) => Some(key.clone()),
        _ => None,
    };
    let next = if &cursor[..] == b"0" {
        let later = databases.iter().find(|database| **database > place.database);
        later.map(|database| ScanPosition { database: *database, cursor: cursor.clone() })
    } else {
        Some(ScanPosition { cursor: cursor.clone(), ..place })
    };
    let keys = found.iter().filter_map(key).collect();
    Ok(Some(ScanBatch { place, keys, next }))
}

/// Returns a sample of a group's keys, and the highest `min-replicas-to-write` of its instances.
/// Fails if this node may not scan or delete keys.
pub(super) async fn sample(context: &dyn LeaderContext, group: &Group, keys: u64) -> Result<GroupSample, String> {
    // Unlink a key that does not exist, to test whether this user may delete keys.
    let unlink = request(["UNLINK", "cfgserver:no-such-key"]);
    let mut way = ScanTransport::Apart(context, group);
    if let Some(refused @ Reply::Error(_)) = way.ask(vec![unlink]).await?.first() {
        return Err(refusal("UNLINK", Some(refused)));
    }
    let found = scan(&mut way, None, keys).await?;
    let settings = read_settings(context, logins(group)).await;
    let needed = settings.into_values().map(|settings| settings.fixed_minimum(group));
    Ok(GroupSample { keys: found.map(|found| found.keys).unwrap_or_default(), min_replicas: needed.max().unwrap_or(0) })
}

fn refusal(command: &str, reply: Option<&Reply>) -> String {
    match reply {
        Some(Reply::Error(text)) => format!("{command} was refused: {text}"),
        _ => format!("cannot parse the reply to {command}"),
    }
}

fn read_databases(info: Option<&Reply>) -> Result<Vec<u32>, String> {
    let Some(Reply::Bulk(info) | Reply::Verbatim(info)) = info else {
        return Err(refusal("INFO", info));
    };
    Ok(keys_per_database(&String::from_utf8_lossy(info)).into_keys().collect())
}
