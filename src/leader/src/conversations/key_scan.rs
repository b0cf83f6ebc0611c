//! Scans and changes the keys of a primary, in batches that its clients can bear.

use std::time::Duration;

use bytes::Bytes;
use cfgserver_maintenance::fleet::GroupSample;
use cfgserver_maintenance::planned_work::{KeyPace, ScanPosition};
use cfgserver_model::replies::{OrderError, keys_per_database};
use cfgserver_model::resp::{Reply, request};
use cfgserver_model::{Address, DurationMs, Group, InstanceConnectInfo, InstanceInfo, Instant, Term};
use cfgserver_state::State;

use crate::conversations::drain::{logins, read_settings};
use crate::conversations::order_authority::yield_if_replaced;
use crate::conversations::visits::read_info;
use crate::conversations::{Fence, InstanceConnection, LeaderContext, QUERY_TIMEOUT, Request};

/// A key that does not exist, for testing whether the nodes' user may send a command.
pub(super) const NO_KEY: &str = "cfgserver:no-such-key";

/// One batch of keys returned by `SCAN`.
pub(super) struct ScanBatch {
    place: ScanPosition,
    pub(super) keys: Vec<Bytes>,
    /// Where the scan continues; `None` if it is complete.
    pub(super) next: Option<ScanPosition>,
}

impl ScanBatch {
    pub(super) fn database(&self) -> u32 {
        self.place.database
    }
}

/// A connection to the recorded primary process of a group. It is never reconnected: a cursor is meaningless in another process, and
/// a key must be changed in the process in which it was found.
pub(super) struct KeyConnection<'a> {
    context: &'a dyn LeaderContext,
    address: Address,
    link: Box<dyn InstanceConnection>,
    /// The shortest round trip so far, which is the network's part in every other.
    network_ms: DurationMs,
    /// The longest scan or change since the last rest.
    longest_ms: DurationMs,
}

impl<'a> KeyConnection<'a> {
    pub(super) async fn open(context: &'a dyn LeaderContext, term: Term, group: &Group) -> Result<Self, String> {
        let address = group.primary;
        let opened =
            context.links().open_for_keys(InstanceConnectInfo::new(address, &group.config), term, QUERY_TIMEOUT).await;
        let link = yield_if_replaced(context, opened).await.map_err(|error| format!("{address}: {error}"))?;
        if group.primary_member().and_then(|member| member.run_id.as_ref()) != Some(&link.last_info().run_id) {
            return Err(format!("a different process is now running at {address}"));
        }
        Ok(Self::on(context, address, link))
    }

    /// Continues on the connection that [`Self::into_link`] has returned.
    pub(super) fn on(context: &'a dyn LeaderContext, address: Address, link: Box<dyn InstanceConnection>) -> Self {
        Self { context, address, link, network_ms: DurationMs::MAX, longest_ms: 0 }
    }

    pub(super) fn into_link(self) -> Box<dyn InstanceConnection> {
        self.link
    }

    /// Returns the INFO that was read when the connection was opened.
    pub(super) fn info(&self) -> &InstanceInfo {
        self.link.last_info()
    }

    fn describe(&self, error: &OrderError) -> String {
        match error {
            OrderError::LeaseLost => "the state changed in the meantime".to_owned(),
            error => format!("{}: {error}", self.address),
        }
    }

    /// Sends requests that only read, and so need no lease check. The replies may include error replies.
    pub(super) async fn ask(&mut self, requests: &[Request], limit: Duration) -> Result<Vec<Reply>, String> {
        self.link.send(requests, &|_| true, limit).await.map_err(|error| self.describe(&error))
    }

    /// Returns the next message of a subscription.
    pub(super) async fn receive(&mut self, limit: Duration) -> Result<Reply, String> {
        self.link.receive(limit).await.map_err(|error| self.describe(&error))
    }

    /// Sends requests through the fence. The replies may include error replies.
    pub(super) async fn change(
        &mut self,
        requests: &[Request],
        is_desired: &(dyn Fn(&State) -> bool + Sync),
        timeout: Duration,
    ) -> Result<Vec<Reply>, String> {
        let process = self.info().run_id.clone();
        let fence =
            Fence { context: self.context, process: &process, is_desired: &|state, _| is_desired(state), timeout };
        let began = self.context.now();
        let replies = fence.send(self.link.as_mut(), requests).await;
        self.note_command(began);
        replies.map_err(|error| self.describe(&error))
    }

    fn note_command(&mut self, began: Instant) {
        self.longest_ms = self.longest_ms.max(self.context.now().since(began));
    }

    pub(super) async fn client_id(&mut self) -> Result<u64, String> {
        match self.ask(&[request(["CLIENT", "ID"])], QUERY_TIMEOUT).await?.first() {
            Some(Reply::Integer(id)) => Ok(id.unsigned_abs()),
            other => Err(refusal("CLIENT ID", other)),
        }
    }

    /// Scans the next batch, starting at `from`. Returns `None` if a new scan finds no database with keys.
    pub(super) async fn scan(
        &mut self,
        from: Option<&ScanPosition>,
        pace: KeyPace,
    ) -> Result<Option<ScanBatch>, String> {
        let began = self.context.now();
        let databases = read_databases(self.ask(&[request(["INFO", "keyspace"])], QUERY_TIMEOUT).await?.first())?;
        let asked = self.context.now();
        self.network_ms = self.network_ms.min(asked.since(began));
        let Some(place) = from.cloned().or_else(|| first_position(&databases)) else {
            return Ok(None);
        };
        let replies = self.ask(&scan_requests(&place, pace.keys()), QUERY_TIMEOUT).await?;
        self.note_command(asked);
        read_batch(place, &databases, &replies).map(Some)
    }

    /// Adapts the pace to the commands since the last call, and rests if they have kept the clients waiting.
    pub(super) async fn rest(&mut self, pace: &mut KeyPace) {
        let rest_ms = pace.adapt(std::mem::take(&mut self.longest_ms).saturating_sub(self.network_ms));
        self.sleep(rest_ms).await;
    }

    /// Like [`Self::rest`], but also while the replicas cannot follow the deletions.
    pub(super) async fn rest_after_deleting(&mut self, pace: &mut KeyPace) -> Result<(), String> {
        let replies = self.ask(&[request(["INFO"])], QUERY_TIMEOUT).await?;
        let info = read_info(replies.first()).map_err(|error| error.to_string())?;
        let lags = info.replicas.iter().map(|line| info.primary_offset.saturating_sub(line.offset));
        self.sleep(KeyPace::rest_for_lag(lags.max().unwrap_or(0))).await;
        self.rest(pace).await;
        Ok(())
    }

    async fn sleep(&mut self, ms: DurationMs) {
        if ms > 0 {
            self.context.sleep(Duration::from_millis(ms)).await;
        }
    }
}

fn first_position(databases: &[u32]) -> Option<ScanPosition> {
    databases.first().map(|database| ScanPosition { database: *database, cursor: Bytes::from_static(b"0") })
}

fn scan_requests(place: &ScanPosition, keys: u64) -> Vec<Request> {
    let scan =
        vec![Bytes::from_static(b"SCAN"), place.cursor.clone(), Bytes::from_static(b"COUNT"), keys.to_string().into()];
    vec![request(["SELECT", &place.database.to_string()]), scan]
}

fn read_batch(place: ScanPosition, databases: &[u32], replies: &[Reply]) -> Result<ScanBatch, String> {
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
    Ok(ScanBatch { place, keys, next })
}

async fn ask_primary(context: &dyn LeaderContext, group: &Group, requests: Vec<Request>) -> Result<Vec<Reply>, String> {
    let login = InstanceConnectInfo::new(group.primary, &group.config);
    context.links().ask(login, requests, QUERY_TIMEOUT).await.map_err(|error| error.to_string())
}

/// Returns about so many keys of a group's first database that has any.
pub(super) async fn sample_keys(
    context: &dyn LeaderContext,
    group: &Group,
    keys: u64,
) -> Result<Option<ScanBatch>, String> {
    let databases = read_databases(ask_primary(context, group, vec![request(["INFO", "keyspace"])]).await?.first())?;
    let Some(place) = first_position(&databases) else { return Ok(None) };
    let replies = ask_primary(context, group, scan_requests(&place, keys)).await?;
    read_batch(place, &databases, &replies).map(Some)
}

/// Returns a sample of a group's keys, and the highest `min-replicas-to-write` of its instances.
/// Fails if this node may not scan or delete keys.
pub(super) async fn sample(context: &dyn LeaderContext, group: &Group, keys: u64) -> Result<GroupSample, String> {
    if let Some(refused @ Reply::Error(_)) =
        ask_primary(context, group, vec![request(["UNLINK", NO_KEY])]).await?.first()
    {
        return Err(refusal("UNLINK", Some(refused)));
    }
    let found = sample_keys(context, group, keys).await?;
    let settings = read_settings(context, logins(group)).await;
    let needed = settings.into_values().map(|settings| settings.fixed_minimum(group));
    Ok(GroupSample { keys: found.map(|found| found.keys).unwrap_or_default(), min_replicas: needed.max().unwrap_or(0) })
}

/// Divides keys into portions that are bounded by count and bytes. Returns each with its size.
pub(super) fn portions(keys: &[(Bytes, u64)], keys_max: usize, bytes_max: u64) -> Vec<(Vec<Bytes>, u64)> {
    let mut portions = Vec::<(Vec<Bytes>, u64)>::new();
    for (key, bytes) in keys {
        match portions.last_mut() {
            Some((last, sum)) if last.len() < keys_max && *sum + bytes <= bytes_max => {
                last.push(key.clone());
                *sum += bytes;
            }
            _ => portions.push((vec![key.clone()], *bytes)),
        }
    }
    portions
}

pub(super) fn refusal(command: &str, reply: Option<&Reply>) -> String {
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
