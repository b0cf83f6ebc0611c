//! Forwards a full resync from an instance to a replica, which then continues from the keeper's
//! replication history.

use std::fmt::Display;
use std::time::Duration;

use bytes::BytesMut;
use cfgserver_io::net::Stream;
use cfgserver_model::replies::parse_info;
use cfgserver_model::resp::Reply;
use cfgserver_model::{Address, InstanceInfo, Role, ServerRelease, has_dropped_keys};
use cfgserver_redis::{FullSyncLink, InstanceTarget, Link, RdbFraming, request};
use cfgserver_state::keepers::{PsyncOffer, counts_keepers, rdb_version};
use tokio::io::AsyncWriteExt;
use tracing::info;

use super::Keeper;
use super::hosted_group::HostedGroup;
use super::server::{ReplicaHandshake, StreamStart};

const REPLY_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval of keepalive newlines to a waiting replica, which would otherwise give up after
/// `repl-timeout`.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum time without data from the instance.
const READ_TIMEOUT: Duration = Duration::from_secs(60);
/// Length of the RDB header, which holds the format version: `REDIS0012`.
const RDB_HEADER_BYTES: usize = 9;

fn lost(error: std::io::Error) -> String {
    format!("the replica disconnected: {error}")
}

/// Awaits `wanted` while sending keepalives to the replica.
async fn while_waiting<T>(stream: &mut Stream, wanted: impl Future<Output = T>) -> Result<T, String> {
    tokio::pin!(wanted);
    loop {
        tokio::select! {
            found = &mut wanted => return Ok(found),
            () = tokio::time::sleep(KEEPALIVE_INTERVAL) => stream.write_all(b"\n").await.map_err(lost)?,
        }
    }
}

/// Forwards a full resync to the replica. Returns where the replication stream continues after it.
pub(super) async fn forward_full_resync(
    keeper: &Keeper,
    kept: &HostedGroup,
    address: Address,
    replica: &ReplicaHandshake,
    stream: &mut Stream,
) -> Result<StreamStart, String> {
    // Limit concurrent full resyncs, because each can saturate the link between the regions.
    let _turn = while_waiting(stream, keeper.copies.acquire()).await?;
    if !keeper.allow_full_resync(address) {
        return Err("the replica has just had a full resync".to_owned());
    }
    let target = |address| InstanceTarget::new(address, &kept.desired.borrow().login).with_tls(&keeper.config.tls);
    let receiver = connect_and_info(&target(address)).await.map(|(_, info)| info.release);
    let (source, link) = choose(keeper, kept, address, receiver.as_ref()).await?;
    let begun = FullSyncLink::begin(link, replica.version(), replica.capabilities());
    let begun = while_waiting(stream, tokio::time::timeout(READ_TIMEOUT, begun)).await?;
    let begun = begun.map_err(|_| format!("{source} did not start the full resync"))?;
    let mut copy = begun.map_err(|error| format!("{source}: {error}"))?;
    let next = copy.offset + 1;
    let generation = {
        let history = kept.history();
        // Accept `Ahead` too: the instance announces the snapshot's offset before the keeper has received the writes up
        // to it, and they arrive during the transfer.
        if !matches!(history.extent().offer(&copy.replid, next), PsyncOffer::Continue | PsyncOffer::Ahead) {
            return Err("the keeper's history does not continue from the snapshot".to_owned());
        }
        history.generation
    };
    let head = format!("+FULLRESYNC {} {}\r\n", copy.replid, copy.offset);
    stream.write_all(head.as_bytes()).await.map_err(lost)?;
    let end = loop {
        match received(source, copy.read_header()).await? {
            Some(end) => break end,
            None => stream.write_all(b"\n").await.map_err(lost)?,
        }
    };
    let mut first = BytesMut::new();
    while first.len() < RDB_HEADER_BYTES
        && let Some(bytes) = received(source, copy.next()).await?
    {
        first.extend_from_slice(&bytes);
    }
    // Check the RDB version before forwarding any of the snapshot:
    // Redis discards its data before it finds out that it cannot load the new data, and then retries at once.
    let version = rdb_version(&first);
    if let Some((receiver, version)) =
        receiver.as_ref().zip(version).filter(|(own, version)| !own.can_load_rdb(*version))
    {
        keeper.note_unloadable(address, source);
        return Err(format!(
            "{address} ({receiver}) cannot load the data of {source}, which has RDB version {version}"
        ));
    }
    info!(target: "cfgserver::keeper", group = %kept.name, instance = %source, replica = %address, "forwarding a full resync");
    stream.write_all(end.header_line().as_bytes()).await.map_err(lost)?;
    stream.write_all(&first).await.map_err(lost)?;
    while let Some(bytes) = received(source, copy.next()).await? {
        stream.write_all(&bytes).await.map_err(lost)?;
    }
    stream.flush().await.map_err(lost)?;
    Ok(StreamStart {
        generation,
        from: next,
        earlier: None,
        awaits_rdb_ack: matches!(end, RdbFraming::Mark(_)),
        delay: Duration::ZERO,
    })
}

/// Awaits the next part of the RDB transfer, with a timeout.
async fn received<T, E: Display>(source: Address, part: impl Future<Output = Result<T, E>>) -> Result<T, String> {
    let part = tokio::time::timeout(READ_TIMEOUT, part).await;
    let part = part.map_err(|_| format!("{source} is not responding"))?;
    part.map_err(|error| format!("{source}: {error}"))
}

/// Selects the source of the full resync: the instance that the keeper replicates from, unless the
/// replica can only load another instance's RDB.
async fn choose(
    keeper: &Keeper,
    kept: &HostedGroup,
    replica: Address,
    receiver: Option<&ServerRelease>,
) -> Result<(Address, Link), String> {
    let connected = kept.source().connected.ok_or("no instance is sending its replication stream")?.0;
    let group = kept.desired.borrow().clone();
    let others = group.sources.iter().copied().filter(|other| *other != connected);
    let target = |source| InstanceTarget::new(source, &group.login).with_tls(&keeper.config.tls);
    let primary = match group.sources.last() {
        Some(primary) => connect_and_info(&target(*primary)).await.map(|(_, info)| info),
        None => None,
    };
    let mut newer = None;
    let mut why = "no instance can provide a full resync".to_owned();
    for source in std::iter::once(connected).chain(others) {
        if keeper.is_unloadable(replica, source) {
            why = format!("{replica} cannot load the data of {source}");
            continue;
        }
        let Some((link, info)) = connect_and_info(&target(source)).await else {
            why = format!("{source} is not responding");
            continue;
        };
        if counts_keepers(&info) || info.is_syncing_or_loading() {
            continue;
        }
        // Skip a replica that has dropped keys, or the other region would get incomplete data.
        if info.role == Role::Replica && primary.as_ref().is_some_and(|primary| has_dropped_keys(&info, primary)) {
            why = format!("{source} has dropped keys");
            continue;
        }
        if receiver.is_none_or(|receiver| receiver.can_load_data_of(&info.release)) {
            return Ok((source, link));
        }
        newer = newer.or(Some((source, link)));
    }
    // Fall back to a newer release: its RDB version may still be loadable, which the snapshot's header will show.
    newer.ok_or(why)
}

/// Connects to an instance and reads its INFO; `None` on any failure.
pub(super) async fn connect_and_info(target: &InstanceTarget) -> Option<(Link, InstanceInfo)> {
    let mut link = Link::connect(target, REPLY_TIMEOUT).await.ok()?;
    let replies = link.call(&[request(["INFO"])], REPLY_TIMEOUT).await.ok()?;
    match replies.first()? {
        Reply::Bulk(text) => Some((link, parse_info(text).ok()?)),
        _ => None,
    }
}
