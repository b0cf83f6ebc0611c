//! The keeper's downstream side: serves PSYNC to replicas as if it were their group's primary.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use cfgserver_io::lock;
use cfgserver_io::net::{Listener, Stream};
use cfgserver_io::tasks::Tasks;
use cfgserver_model::Address;
use cfgserver_model::resp::{Protocol, Reply, Request, RequestDecoder, RequestLimits, encode};
use cfgserver_redis::{ResyncError, StreamLink};
use cfgserver_state::keepers::PsyncOffer;
use tokio::io::{AsyncWriteExt, BufWriter};
use tokio::sync::Notify;
use tracing::{info, warn};

use super::hosted_group::HostedGroup;
use super::{Keeper, copy, left_behind, source};

/// The `REPLCONF` option with which a relay of joined pools names the group whose stream it
/// requests.
pub(super) const RELAY_OPTION: &str = "relay-of";
/// `ARCHIVED GROUP ID OFFSET` returns bytes of a history that a joined group has left, or nil if the keeper has none there.
/// Without `OFFSET`, it lists the histories that the group has had and left since, and the current one, as `ID FIRST-OFFSET`.
pub(super) const ARCHIVED_COMMAND: &str = "archived";
/// Maximum time without data from a client before its PSYNC.
const HANDSHAKE_IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Poll interval while a replica that is ahead waits for the keeper to catch up.
const CATCH_UP_POLL_INTERVAL: Duration = Duration::from_millis(5);
const CATCH_UP_POLLS_MAX: usize = 200;
/// Lag above which a replica counts as having been disconnected for long.
///
/// Its sub-replicas have then lost their link too. They retry every second and find only the newest
/// megabyte in its backlog, so the stream is delayed to let them reconnect first.
const AWAY_BYTES: u64 = 256 << 10;
const RECONNECT_GRACE: Duration = Duration::from_secs(2);
/// Size of the buffer that coalesces small chunks.
const WRITE_BUFFER_BYTES: usize = 16 << 10;
const LIMITS: RequestLimits = RequestLimits {
    bulk_bytes_max: 1 << 10,
    elements_max: 64,
    line_bytes_max: 1 << 10,
    request_bytes_max: 16 << 10,
    allow_inline: true,
};

/// The credentials and `REPLCONF` options that a replica sent before PSYNC.
#[derive(Clone, Debug, Default)]
pub(super) struct ReplicaHandshake {
    /// The replica's AUTH command, if it sent one.
    pub(super) auth_request: Option<Vec<Bytes>>,
    /// `REPLCONF`: options and their last values.
    options: BTreeMap<String, String>,
    /// The values of all `REPLCONF capa` options.
    capabilities: BTreeSet<String>,
}

impl ReplicaHandshake {
    fn address(&self, peer: SocketAddr) -> Option<Address> {
        let port = self.options.get("listening-port")?.parse().ok()?;
        let announced = self.options.get("ip-address").and_then(|ip| ip.parse::<IpAddr>().ok());
        let ip = announced.unwrap_or(peer.ip()).to_canonical();
        Some(Address { ip, port })
    }

    pub(super) fn version(&self) -> Option<&str> {
        self.options.get("version").map(String::as_str)
    }

    pub(super) fn capabilities(&self) -> impl Iterator<Item = &str> {
        self.capabilities.iter().map(String::as_str)
    }
}

/// Accepts replicas until the task is dropped.
pub(super) async fn serve(keeper: Arc<Keeper>, listener: Listener, tasks: Tasks) {
    loop {
        let Ok((stream, peer)) = listener.accept().await else {
            tokio::time::sleep(Duration::from_millis(100)).await;
            continue;
        };
        let keeper = keeper.clone();
        tasks.spawn_until_stopped("replica", async move {
            if stream.prepare().is_ok() {
                // Ignore connection errors: the replica reconnects.
                _ = session(&keeper, stream, peer).await;
            }
        });
    }
}

async fn session(keeper: &Keeper, mut stream: Stream, peer: SocketAddr) -> std::io::Result<()> {
    let (mut input, mut decoder) = (BytesMut::new(), RequestDecoder::new(LIMITS));
    let mut replica = ReplicaHandshake::default();
    loop {
        let request = match decoder.decode(&mut input) {
            Ok(Some(Request(words))) => words,
            Ok(None) => {
                let arrived = tokio::time::timeout(HANDSHAKE_IDLE_TIMEOUT, stream.receive(&mut input)).await;
                if arrived.unwrap_or(Ok(0))? == 0 {
                    return Ok(());
                }
                continue;
            }
            Err(error) => {
                let text = format!("ERR Protocol error: {error}");
                return send(&mut stream, &Reply::error(text)).await;
            }
        };
        let name = request[0].to_ascii_lowercase();
        let reply = match name.as_slice() {
            b"ping" => Reply::Simple("PONG".into()),
            b"auth" => {
                replica.auth_request = Some(request);
                Reply::OK
            }
            b"replconf" => match configure(&mut replica, &request[1..]) {
                true => Reply::OK,
                false => continue,
            },
            b"psync" if request.len() >= 3 => {
                return synchronise(keeper, stream, peer, &replica, &request).await;
            }
            name if name == ARCHIVED_COMMAND.as_bytes() && matches!(request.len(), 3 | 4) => {
                let read = read_archive(keeper, stream.is_encrypted(), &replica, &request).await;
                read.unwrap_or_else(|why| Reply::error(format!("NOMASTERLINK {why}")))
            }
            b"info" => Reply::bulk(keeper.info()),
            b"quit" => return send(&mut stream, &Reply::OK).await,
            _ => Reply::error("ERR This is a keeper of cfgserver. It serves replicas, and INFO"),
        };
        send(&mut stream, &reply).await?;
    }
}

/// Records the options of a REPLCONF, and returns whether the replica expects a reply.
fn configure(replica: &mut ReplicaHandshake, words: &[Bytes]) -> bool {
    let text = |word: &Bytes| String::from_utf8_lossy(word).into_owned();
    for pair in words.chunks(2) {
        let name = text(&pair[0]).to_ascii_lowercase();
        if name == "ack" {
            return false;
        }
        let Some(value) = pair.get(1) else { continue };
        if name == "capa" {
            replica.capabilities.insert(text(value).to_ascii_lowercase());
        } else {
            replica.options.insert(name, text(value));
        }
    }
    true
}

async fn send(stream: &mut Stream, reply: &Reply) -> std::io::Result<()> {
    let mut output = BytesMut::new();
    encode(reply, Protocol::Resp2, &mut output);
    stream.write_all(&output).await?;
    stream.flush().await
}

/// Rejects PSYNC with NOMASTERLINK, after which a replica keeps its data and retries. Other errors
/// may make it request a full resync.
async fn refuse(stream: &mut Stream, why: &str) -> std::io::Result<()> {
    send(stream, &Reply::error(format!("NOMASTERLINK {why}"))).await
}

/// How a group's history can serve a replica's PSYNC.
struct ResyncOffer {
    offer: PsyncOffer,
    generation: u64,
    /// The history's current replication ID.
    id: String,
}

async fn find_offer(kept: &HostedGroup, id: &str, offset: Option<u64>) -> ResyncOffer {
    let look = || {
        let history = kept.history();
        ResyncOffer {
            offer: offset.map_or(PsyncOffer::Unavailable, |offset| history.extent().offer(id, offset)),
            generation: history.generation,
            id: history.extent().ids.id.clone(),
        }
    };
    let mut offered = look();
    // Wait for the keeper to catch up: a replica that has just synced from the primary can be slightly ahead.
    for _ in 0..CATCH_UP_POLLS_MAX {
        if offered.offer != PsyncOffer::Ahead {
            break;
        }
        tokio::time::sleep(CATCH_UP_POLL_INTERVAL).await;
        offered = look();
    }
    offered
}

/// Where and how a replica starts receiving the replication stream.
pub(super) struct StreamStart {
    pub(super) generation: u64,
    pub(super) from: u64,
    /// A stream from an instance that supplies the bytes older than the keeper's history.
    pub(super) earlier: Option<StreamLink>,
    /// Whether the stream must wait until the replica has acknowledged its full resync.
    pub(super) awaits_rdb_ack: bool,
    /// Delay before sending, which lets the replica's sub-replicas reconnect first.
    pub(super) delay: Duration,
}

/// Returns how long to delay the stream for a replica that requests offset `from`.
fn pause_of(kept: &HostedGroup, from: u64) -> Duration {
    let lacks = kept.history().extent().next.saturating_sub(from);
    let group = kept.desired.borrow();
    let elsewhere = group.instances.iter().filter(|address| !group.sources.contains(address));
    match elsewhere.count() > 1 && lacks > AWAY_BYTES {
        true => RECONNECT_GRACE,
        false => Duration::ZERO,
    }
}

/// Answers PSYNC, and forwards the stream until either side disconnects.
async fn synchronise(
    keeper: &Keeper,
    mut stream: Stream,
    peer: SocketAddr,
    replica: &ReplicaHandshake,
    request: &[Bytes],
) -> std::io::Result<()> {
    let text = |word: &Bytes| String::from_utf8_lossy(word).into_owned();
    let (id, offset) = (text(&request[1]), text(&request[2]).parse::<u64>().ok());
    if let Some((group, from)) = replica.options.get(RELAY_OPTION).zip(offset) {
        return serve_relay(keeper, stream, replica, group, (&id, from)).await;
    }
    let address = replica.address(peer);
    let (address, kept) = match keeper.admit(address, replica, &id).await {
        Ok(admitted) => admitted,
        Err(why) => {
            let replica = address.map_or_else(|| peer.to_string(), |address| address.to_string());
            warn!(target: "cfgserver::keeper", replica, why, "replica refused");
            return refuse(&mut stream, &why).await;
        }
    };
    if kept.desired.borrow().login.tls && !stream.is_encrypted() {
        let why = "its group speaks TLS: set tls-replication yes on the replica";
        return refuse(&mut stream, why).await;
    }
    // An extra argument means `PSYNC ... FAILOVER`: a primary is asking this keeper to take its place.
    if request.len() > 3 {
        return send(&mut stream, &Reply::error("ERR A keeper cannot be a primary")).await;
    }
    let offered = find_offer(&kept, &id, offset).await;
    let earlier = match (offered.offer, offset) {
        (PsyncOffer::Unavailable, Some(offset)) => source::stream_before_history(keeper, &kept, &id, offset).await,
        _ => None,
    };
    let source = kept.source();
    if source.counts_as_replica {
        return refuse(&mut stream, "the primary needs all its replicas: follow it itself").await;
    }
    let begin = match (offered.offer, offset) {
        (offer, Some(from)) if offer == PsyncOffer::Continue || earlier.is_some() => {
            let reply = format!("+CONTINUE {}\r\n", offered.id);
            stream.write_all(reply.as_bytes()).await?;
            stream.flush().await?;
            StreamStart {
                generation: offered.generation,
                from,
                earlier,
                awaits_rdb_ack: false,
                delay: pause_of(&kept, from),
            }
        }
        // Avoid a full resync: after reconnecting, the keeper may catch up or learn the new replication ID.
        _ if source.connected.is_none() => {
            return refuse(&mut stream, "the keeper receives nothing at the moment").await;
        }
        (PsyncOffer::Ahead, _) => return refuse(&mut stream, "the keeper has less yet").await,
        _ => match copy::forward_full_resync(keeper, &kept, address, replica, &mut stream).await {
            Ok(begin) => begin,
            Err(why) => {
                warn!(target: "cfgserver::keeper", group = %kept.name, why, "full resync failed: no copy was passed on");
                return Ok(());
            }
        },
    };
    info!(target: "cfgserver::keeper", group = %kept.name, replica = %address, from = begin.from, "forwarding the replication stream");
    let _counted = kept.count_replica();
    pass_on(&kept, stream, begin).await
}

async fn admit_relay(
    keeper: &Keeper,
    is_encrypted: bool,
    relay: &ReplicaHandshake,
    group: &str,
) -> Result<Arc<HostedGroup>, String> {
    let kept = lock(&keeper.groups).named(group);
    let kept = kept.filter(|kept| kept.desired.borrow().is_joined);
    let kept = kept.ok_or_else(|| format!("it does not follow {group} as a joined group"))?;
    if kept.desired.borrow().login.tls && !is_encrypted {
        return Err("the group speaks TLS".to_owned());
    }
    keeper.check_credentials(&kept, relay).await?;
    Ok(kept)
}

/// Answers [`ARCHIVED_COMMAND`].
async fn read_archive(
    keeper: &Keeper,
    is_encrypted: bool,
    relay: &ReplicaHandshake,
    request: &[Bytes],
) -> Result<Reply, String> {
    let text = |word: &Bytes| String::from_utf8_lossy(word).into_owned();
    let (group, id) = (text(&request[1]), text(&request[2]));
    let kept = admit_relay(keeper, is_encrypted, relay, &group).await?;
    let (name, current) = (kept.name.clone(), kept.history().extent().clone());
    let offset = request.get(3).map(|offset| text(offset).parse()).transpose();
    let offset = offset.map_err(|_| "the offset is not a number")?;
    let (dir, now) = (keeper.config.dir.clone(), keeper.clock.wall());
    let read = tokio::task::spawn_blocking(move || -> std::io::Result<Reply> {
        let Some(offset) = offset else {
            let mut later = left_behind::later_histories(&dir, &name, &id, now)?;
            later.extend((!current.is_empty()).then_some((current.ids.id, current.first)));
            let entries = later.iter().map(|(id, first)| Reply::bulk(format!("{id} {first}")));
            return Ok(Reply::Array(entries.collect()));
        };
        let bytes = left_behind::read(&dir, &name, (&id, offset), now)?;
        Ok(bytes.map_or(Reply::Null, |bytes| Reply::Bulk(bytes.into())))
    });
    let reply = read.await.unwrap_or_else(|error| Err(error.into()));
    reply.map_err(|error| format!("it cannot read its archives: {error}"))
}

/// Serves the stream to a relay. Unlike a replica, a relay never gets a full resync and sends no
/// acknowledgements.
async fn serve_relay(
    keeper: &Keeper,
    mut stream: Stream,
    replica: &ReplicaHandshake,
    group: &str,
    (id, from): (&str, u64),
) -> std::io::Result<()> {
    let kept = match admit_relay(keeper, stream.is_encrypted(), replica, group).await {
        Ok(kept) => kept,
        Err(why) => return refuse(&mut stream, &why).await,
    };
    let offered = find_offer(&kept, id, Some(from)).await;
    let earlier = source::stream_before_history(keeper, &kept, id, from).await;
    if offered.offer != PsyncOffer::Continue && earlier.is_none() {
        let (source, is_gone) = (kept.source(), kept.history().extent().starts_after(id, from));
        let why = match (source.connected, source.fault) {
            (Some(_), _) if is_gone => return send(&mut stream, &Reply::error(ResyncError::GONE)).await,
            (None, Some(fault)) => format!("it receives nothing of {group}: {fault}"),
            _ => format!("it does not have the present history of {group} yet"),
        };
        return refuse(&mut stream, &why).await;
    }
    stream.write_all(format!("+CONTINUE {}\r\n", offered.id).as_bytes()).await?;
    stream.flush().await?;
    pass_on(
        &kept,
        stream,
        StreamStart { generation: offered.generation, from, earlier, awaits_rdb_ack: false, delay: Duration::ZERO },
    )
    .await
}

async fn pass_on(kept: &HostedGroup, mut stream: Stream, begin: StreamStart) -> std::io::Result<()> {
    let (reading, mut writing) = stream.split();
    let (generation, loaded) = (begin.generation, Notify::new());
    let sending = async {
        let mut from = begin.from;
        if begin.awaits_rdb_ack {
            loaded.notified().await;
        }
        tokio::time::sleep(begin.delay).await;
        if let Some(mut earlier) = begin.earlier {
            while from < kept.history().extent().first {
                let bytes = earlier.next().await.map_err(std::io::Error::other)?;
                from += bytes.len() as u64;
                writing.write_all(&bytes).await?;
            }
            writing.flush().await?;
        }
        loop {
            let Some(parts) = kept.read(generation, from).await else {
                return Ok(());
            };
            let bytes = parts.iter().map(|part| part.len()).sum::<usize>();
            from += bytes as u64;
            // Allocate the buffer per round, because there may be thousands of replicas.
            // A single part fills the buffer, so `BufWriter` writes it without copying.
            let mut together = BufWriter::with_capacity(bytes.min(WRITE_BUFFER_BYTES), &mut writing);
            for part in parts {
                together.write_all(&part).await?;
            }
            together.flush().await?;
        }
    };
    // Reading needs no timeout: TCP keepalive detects a replica that is gone.
    let session = kept.acknowledged.new_session();
    let hearing = async {
        let (mut input, mut decoder) = (BytesMut::new(), RequestDecoder::new(LIMITS));
        while reading.receive(&mut input).await? > 0 {
            while let Some(request) = decoder.decode(&mut input).map_err(std::io::Error::other)? {
                if let Some(offset) = acknowledgement(&request.0) {
                    loaded.notify_one();
                    session.record(generation, offset);
                }
            }
        }
        Ok(())
    };
    tokio::select! {
        ended = sending => ended,
        ended = hearing => ended,
    }
}

/// The offset in `REPLCONF ACK offset ...`.
fn acknowledgement(request: &[Bytes]) -> Option<u64> {
    let [name, option, offset, ..] = request else {
        return None;
    };
    let is_it = name.eq_ignore_ascii_case(b"replconf") && option.eq_ignore_ascii_case(b"ack");
    std::str::from_utf8(offset).ok().filter(|_| is_it)?.parse().ok()
}
