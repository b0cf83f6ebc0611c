//! Streams the RDB of one instance into a file.

use std::cell::Cell;
use std::convert::Infallible;
use std::fs::File;
use std::io::Write as _;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use cfgserver_io::clock::Clock;
use cfgserver_io::files::DiskSpace;
use cfgserver_io::tls::Tls;
use cfgserver_model::DISK_RESERVE_BYTES;
use cfgserver_model::text::data_size;
use cfgserver_redis::{FullSyncLink, RdbFraming};

use super::checksum::RdbChecker;
use super::manifest::{SavedGroup, utc};
use super::source::{Source, again_if_closed, connect, read_info};

/// Maximum wait for the fork. An instance first finishes a running snapshot or rewrite of its append-only file.
const START_TIMEOUT: Duration = Duration::from_hours(1);
/// How often the source is checked during that wait.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Maximum time without data: the default `repl-timeout` of Redis.
const READ_TIMEOUT: Duration = Duration::from_secs(60);

/// Writes the source's RDB to `file`, which is called `name`, and adds its size to `received_bytes` as it arrives.
pub(super) async fn save(
    source: Source<'_>,
    tls: &Tls,
    name: String,
    file: &File,
    received_bytes: &Cell<u64>,
) -> anyhow::Result<SavedGroup> {
    let mut link = tokio::select! {
        begun = tokio::time::timeout(START_TIMEOUT, again_if_closed(async || begin(&source).await)) => begun.ok().context("the instance does not start it")??,
        Err(error) = watch(&source) => return Err(error),
    };
    // The instance forks now, and later writes are not in the file. If a replica is resynced from here on, it closes the connection.
    let time = utc(Clock::start().wall());
    let info = source.check_again().await?;
    ensure!(
        link.offset >= source.info.data_offset(),
        "the instance was resynced, or is still saving an earlier snapshot for a replica"
    );

    let flushes = source.count_flushes(tls).await?;

    let framing = loop {
        if let Some(framing) = in_time(link.read_header()).await? {
            break framing;
        }
    };
    let mut checker = RdbChecker::new();
    while let Some(chunk) = in_time(link.next()).await? {
        if matches!(&framing, RdbFraming::Mark(mark) if *mark == chunk) {
            break;
        }
        checker.update(&chunk);
        write_above_reserve(file, &chunk).with_context(|| format!("cannot write {name}"))?;
        received_bytes.update(|bytes| bytes + chunk.len() as u64);
        // A fast source always has data ready, and would starve the other transfers and Ctrl-C.
        tokio::task::yield_now().await;
    }
    let checksum = checker.finish()?;
    Ok(SavedGroup {
        group: source.group.name.clone(),
        file: name,
        time,
        source: source.target.address.to_string(),
        from_primary: source.is_primary(),
        release: info.release.to_string(),
        keys: info.keys,
        bytes: checker.bytes(),
        crc64: checksum.map(|checksum| format!("{checksum:016x}")),
        is_too_new: !source.suits_primary,
        flushes,
    })
}

/// Writes a chunk unless the disk would then be nearly full, because a node or a Redis instance may depend on it. A small disk keeps a
/// tenth of its size free.
fn write_above_reserve(mut file: &File, chunk: &[u8]) -> anyhow::Result<()> {
    let disk = DiskSpace::of(file)?;
    let reserve = DISK_RESERVE_BYTES.min(disk.total_bytes / 10);
    // Some network file systems report no size.
    let has_room = disk.total_bytes == 0 || disk.free_bytes >= reserve + chunk.len() as u64;
    ensure!(has_room, "the disk is nearly full, and its last {} are left to other programs", data_size(reserve));
    Ok(file.write_all(chunk)?)
}

async fn begin(source: &Source<'_>) -> anyhow::Result<FullSyncLink> {
    let mut link = connect(&source.target).await?;
    ensure!(read_info(&mut link).await?.run_id == source.info.run_id, "the instance has restarted");
    Ok(FullSyncLink::begin_rdb_only(link, source.info.release.version()).await?)
}

/// Fails once the source hangs, or no longer has the group's current data.
async fn watch(source: &Source<'_>) -> anyhow::Result<Infallible> {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        source.check_again().await?;
    }
}

async fn in_time<T, E: Into<anyhow::Error>>(part: impl Future<Output = Result<T, E>>) -> anyhow::Result<T> {
    let part = tokio::time::timeout(READ_TIMEOUT, part).await;
    part.ok().with_context(|| format!("no data for {} s", READ_TIMEOUT.as_secs()))?.map_err(Into::into)
}
