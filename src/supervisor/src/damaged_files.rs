//! Starts a replica without its data files if Redis cannot start with them. Only Redis can tell whether they are damaged, so they are put
//! back if it fails without them too.

use std::path::{Path, PathBuf};
use std::{fs, io};

use anyhow::{Context, ensure};
use cfgserver_model::Timestamp;
use tracing::warn;

use crate::LOG;
use crate::instance::Instance;
use crate::redis_config::RedisCommand;
use crate::startup::Role;
use crate::supervision::{RedisExit, Supervision};

const FOLDER_PREFIX: &str = "damaged-";
/// Marks a folder until the replica has resynced.
const PENDING_FILE: &str = "resync-pending";
/// Takes the files of a start that has failed since, in place of earlier such files. A replica that cannot load its primary's data either
/// would otherwise fill its disk.
const LATER_FOLDER: &str = "later";

/// Runs Redis once more, without its files; `None` if it has none, or they must stay.
pub(crate) async fn start_without(
    supervision: &mut Supervision<'_, '_>,
    role: &Role,
) -> anyhow::Result<Option<RedisExit>> {
    let redis = &supervision.config.redis;
    if redis.data_files().is_empty() {
        return Ok(None);
    }
    if let Err(reason) = check_primary(supervision, role).await {
        warn!(target: LOG, "the data files stay in place, even if they are damaged: {reason:#}");
        return Ok(None);
    }
    let aside = match FilesAside::take(redis, supervision.clock.wall()) {
        Ok(aside) => aside,
        Err(error) => {
            warn!(target: LOG, %error, "cannot move the data files aside");
            return Ok(None);
        }
    };
    warn!(
        target: LOG, folder = %aside.folder.display(),
        "moved the data files aside in case they are damaged: this replica resyncs from its primary. If the primary has lost data, \
         the folder may hold the only copy"
    );
    let exit = supervision.run_redis(role).await;
    if !exit.as_ref().is_ok_and(|exit| !exit.has_failed_to_start) {
        let restored = aside.restore(redis);
        restored.with_context(|| format!("cannot move the data files back from {}", aside.folder.display()))?;
        warn!(target: LOG, "Redis does not start without its data files either: moved them back");
    }
    exit.map(Some)
}

/// Records that the replica is in sync, so that the files of another accident get a folder of their own.
pub(crate) fn note_resync(redis: &RedisCommand) {
    for mark in pending_marks(redis) {
        if let Err(error) = fs::remove_file(&mark) {
            warn!(target: LOG, %error, file = %mark.display(), "cannot remove a file");
        }
    }
}

fn pending_marks(redis: &RedisCommand) -> Vec<PathBuf> {
    let entries = fs::read_dir(redis.dir()).into_iter().flatten().flatten();
    let folders = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(FOLDER_PREFIX));
    let marks = folders.map(|folder| folder.path().join(PENDING_FILE));
    marks.filter(|mark| mark.exists()).collect()
}

/// Succeeds if this instance is a replica, and a healthy primary has the group's data.
async fn check_primary(supervision: &Supervision<'_, '_>, role: &Role) -> anyhow::Result<()> {
    let group = supervision.nodes.lock().await.group().await?;
    let group = group.context("the nodes do not have the group")?;
    let primary = &group.primary;
    let is_primary = matches!(role, Role::Primary { .. }) || primary.is(supervision.me);
    ensure!(!is_primary, "this instance is the primary");
    ensure!(primary.is_up() && !group.is_promoting, "the group has no running primary");
    let info = Instance::at(supervision.config, primary.place()).info().await;
    let info = info.with_context(|| format!("cannot query the primary at {}", primary.address))?;
    let is_serving =
        info.run_id.as_str() == primary.run_id && info.role == cfgserver_model::Role::Primary && !info.loading;
    ensure!(is_serving, "the primary at {} is not serving yet", primary.address);
    // The leader names a source only if a resync from it loses nothing.
    let is_source = matches!(role, Role::ReplicaOf(source) if *source == primary.address);
    ensure!(is_source || info.keys > 0, "the primary at {} has no keys", primary.address);
    Ok(())
}

struct FilesAside {
    folder: PathBuf,
    /// Each file's original path, and its path in `folder`.
    moves: Vec<(PathBuf, PathBuf)>,
}

impl FilesAside {
    /// Moves the files into a new folder, with the same layout. Moves none if one cannot be moved.
    fn take(redis: &RedisCommand, now: Timestamp) -> io::Result<Self> {
        let pending = pending_marks(redis).pop();
        let folder = match &pending {
            Some(mark) => mark.with_file_name(LATER_FOLDER),
            None => redis.dir().join(format!("{FOLDER_PREFIX}{}", now.0)),
        };
        let mut moves = Vec::new();
        for file in redis.data_files() {
            let kept = folder.join(file.strip_prefix(redis.dir()).map_err(io::Error::other)?);
            moves.push((file, kept));
        }
        if pending.is_some() && folder.exists() {
            fs::remove_dir_all(&folder)?;
        }
        fs::create_dir(&folder)?;
        if pending.is_none() {
            fs::write(folder.join(PENDING_FILE), "")?;
        }
        let mut aside = Self { folder, moves: Vec::new() };
        for (file, kept) in moves {
            if let Err(error) = move_file(&file, &kept) {
                aside.move_back()?;
                return Err(error);
            }
            aside.moves.push((file, kept));
        }
        Ok(aside)
    }

    /// Replaces the files that a failed start has created.
    fn restore(&self, redis: &RedisCommand) -> io::Result<()> {
        redis.data_files().iter().try_for_each(fs::remove_file)?;
        self.move_back()
    }

    fn move_back(&self) -> io::Result<()> {
        for (file, kept) in &self.moves {
            move_file(kept, file)?;
        }
        fs::remove_dir_all(&self.folder)
    }
}

fn move_file(from: &Path, to: &Path) -> io::Result<()> {
    if let Some(folder) = to.parent() {
        fs::create_dir_all(folder)?;
    }
    fs::rename(from, to)
}
