//! Flushes all groups' replication histories to disk, and enforces the retention time and the size
//! limit.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io::Write;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use cfgserver_io::lock;
use cfgserver_model::{DurationMs, Instant, Timestamp};
use tracing::{info, warn};

use super::Keeper;
use super::kept::HostedGroup;
use super::left_behind::{self, ArchivedHistory};
use crate::KeeperConfig;

const SAVE_INTERVAL: Duration = Duration::from_millis(500);
const EXPIRE_EVERY: u32 = 20;
/// How long the disk counts as faulty after its last error, since idle periods have no writes to
/// test it.
const FAULT_MS: DurationMs = 30_000;
/// Size of the probe file: more than a file system stores inline in an inode.
const CHECK_BYTES: usize = 64 << 10;

/// Flushes and expires histories periodically, until the task is dropped.
pub(super) async fn save(keeper: Arc<Keeper>) {
    let mut faulty_at: Option<Instant> = None;
    for round in 1_u32.. {
        tokio::time::sleep(SAVE_INTERVAL).await;
        let (groups, folder) = (keeper.groups(), keeper.config.dir.clone());
        let (now, config) = (keeper.clock.wall(), keeper.config.clone());
        let saving = tokio::task::spawn_blocking(move || {
            let mut fault = flush(&groups, &folder, now);
            if round.is_multiple_of(EXPIRE_EVERY) {
                fault = fault.or(check(&folder).err());
                fault = fault.or(expire(&groups, &config, now).err());
                fault = fault.or(left_behind::expire_saved(&config.dir, now, config.retention_ms).err());
            }
            fault
        });
        let (fault, now) = (saving.await.ok().flatten(), keeper.clock.now());
        if let Some(error) = fault {
            if faulty_at.is_none() {
                warn!(target: "cfgserver::keeper", %error, "disk error: keeping only the newest bytes of each group, in memory");
            }
            faulty_at = Some(now);
            *lock(&keeper.disk_fault) = Some(format!("the disk fails: {error}"));
        } else if faulty_at.is_some_and(|at| now.since(at) >= FAULT_MS) {
            info!(target: "cfgserver::keeper", "the disk is working again");
            faulty_at = None;
            *lock(&keeper.disk_fault) = None;
        }
    }
}

/// Flushes what has arrived since the last periodic flush. Call it after the sources have stopped.
pub(super) async fn save_at_exit(keeper: &Keeper) {
    let (groups, folder, now) = (keeper.groups(), keeper.config.dir.clone(), keeper.clock.wall());
    if let Ok(Some(error)) = tokio::task::spawn_blocking(move || flush(&groups, &folder, now)).await {
        warn!(target: "cfgserver::keeper", %error, "cannot save the newest writes");
    }
}

/// Writes the unsaved bytes of all groups durably, and returns the last error. Blocks.
fn flush(groups: &[Arc<HostedGroup>], folder: &Path, now: Timestamp) -> Option<std::io::Error> {
    let (mut fault, mut is_written) = (None, false);
    for kept in groups {
        match kept.save(now) {
            Ok(written) => is_written |= written,
            Err(error) => fault = Some(error),
        }
        if kept.history().take_overrun() {
            fault = Some(std::io::Error::other("clients write more than it takes"));
        }
    }
    if is_written {
        // One call for all files.
        let synced = File::open(folder).and_then(|folder| Ok(rustix::fs::syncfs(&folder)?));
        fault = fault.or(synced.err());
    }
    fault
}

/// Probes the disk by writing and removing a small file. A keeper without groups writes nothing
/// else, and would report a full disk only once it is needed. Blocks.
fn check(folder: &Path) -> std::io::Result<()> {
    let path = folder.join("disk.check");
    let mut file = File::create(&path)?;
    let written = file.write_all(&[0; CHECK_BYTES]).and_then(|()| file.sync_data());
    drop(file);
    written.and(fs::remove_file(&path))
}

/// Removes the oldest segments and archived histories until the retention and size limits are met.
/// Blocks.
fn expire(groups: &[Arc<HostedGroup>], config: &KeeperConfig, now: Timestamp) -> std::io::Result<()> {
    let left = left_behind::list(&config.dir)?.into_iter();
    let mut left: VecDeque<(u64, ArchivedHistory)> = left.map(|left| (left.bytes(), left)).collect();
    loop {
        let all: Vec<_> = groups.iter().map(|kept| (kept, kept.on_disk())).collect();
        let present: u64 = all.iter().map(|(_, (bytes, _))| bytes).sum();
        let bytes = present + left.iter().map(|(bytes, _)| bytes).sum::<u64>();
        let is_over = |at: Timestamp| bytes > config.disk_bytes || now.0.saturating_sub(at.0) > config.retention_ms;
        let oldest = all.iter().filter_map(|(kept, (_, at))| Some((*kept, (*at)?)));
        let oldest = oldest.min_by_key(|(_, at)| *at).filter(|(_, at)| is_over(*at));
        let oldest_left = left.front().map(|(_, left)| left.at).filter(|at| is_over(*at));
        match (oldest, oldest_left) {
            (None, None) => return Ok(()),
            (Some((kept, at)), other) if other.is_none_or(|other| at <= other) => kept.remove_oldest()?,
            _ => {
                if let Some((_, left)) = left.pop_front() {
                    fs::remove_dir_all(left.path)?;
                }
            }
        }
    }
}
