//! Archives histories that the keeper no longer serves, and recovers lost writes from them. They
//! may hold the only copy of writes that a dead or restarted former primary has lost.
//!
//! ```text
//! orders/                      the group's live history
//! orders.1700000000000.left/   its history up to that time, or the part that the current primary lacks
//! lost.writes/                 the writes in it that a switch lost, as commands
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use cfgserver_io::lock;
use cfgserver_model::{GroupName, LossCount, Revision, Timestamp};
use cfgserver_redis::{
    CommandReader, DatabaseClues, DeletedKey, DeletionLookup, ExpiryTracker, InstanceTarget, StreamCommand, WriteTally,
    classify_deletions,
};
use cfgserver_state::keepers::{DivergedPrimary, KeeperLossReport, StreamExtent};
use tokio::runtime::Handle;
use tracing::{info, warn};

use super::log::{self, SegmentLog};
use super::{Keeper, folder_of};

/// Suffix of archive directories. An encoded group name never contains a dot, so it cannot collide.
const LEFT: &str = "left";
const DRAFT: &str = "draft";
const SAVED: &str = "lost.writes";
const SAVED_BYTES_MAX: u64 = 1 << 30;
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How many times to search for a switch's lost writes, since the keeper may learn of the switch
/// before it archives the history.
const SEARCH_ATTEMPTS: u32 = 60;
/// Bytes before the divergence point that are archived too, so that the selected database can be
/// found.
pub(super) const CONTEXT_BYTES: u64 = 16 << 20;
/// Increasing distances before the divergence point to search for the last SELECT.
const SEARCHED_BYTES: [u64; 3] = [1 << 20, 16 << 20, 64 << 20];

/// Timeout for querying the current primary about deleted keys.
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);

/// Callback that determines which of the keys deleted by a group's former primary had merely
/// expired.
type DeletionQuery<'a> = &'a dyn Fn(&DivergedPrimary, &[DeletedKey]) -> DeletionLookup;

/// An archived replication history on disk.
pub(super) struct ArchivedHistory {
    /// Name of the group directory that it was archived from.
    folder: String,
    pub(super) at: Timestamp,
    pub(super) path: PathBuf,
}

fn beside(folder: &Path, ending: &str) -> PathBuf {
    let mut name = folder.as_os_str().to_owned();
    name.push(format!(".{ending}"));
    name.into()
}

/// Returns the temporary directory in which a partial archive of `folder` is built.
pub(super) fn draft_of(folder: &Path) -> PathBuf {
    beside(folder, DRAFT)
}

/// Renames the completed `draft` into a timestamped archive of `folder`.
pub(super) fn finish(draft: &Path, folder: &Path, now: Timestamp) -> io::Result<()> {
    fs::rename(draft, beside(folder, &format!("{}.{LEFT}", now.0)))
}

/// Archives the whole history in this directory.
pub(super) fn archive_folder(folder: &Path, now: Timestamp) -> io::Result<()> {
    match finish(folder, folder, now) {
        // The directory does not exist if nothing has been received since the history began.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        left => left,
    }
}

/// Archives the histories of all groups except `groups`, left by a previous process of this keeper,
/// and removes unfinished drafts. Blocks.
pub(super) fn archive_unassigned(dir: &Path, groups: &BTreeSet<String>, now: Timestamp) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let is_other = !name.contains('.') && !groups.contains(&name);
        // Archive only directories with a log: others, such as `lost+found`, are not the keeper's.
        if is_other && log::exists_in(&entry.path()) {
            archive_folder(&entry.path(), now)?;
        }
        // A draft is an archive that the previous process did not finish.
        if name.ends_with(DRAFT) && log::exists_in(&entry.path()) {
            fs::remove_dir_all(entry.path())?;
        }
    }
    Ok(())
}

/// Lists all archived histories, oldest first.
pub(super) fn list(dir: &Path) -> io::Result<Vec<ArchivedHistory>> {
    let mut all = Vec::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        let name = path.file_name().map(|name| name.to_string_lossy().into_owned());
        let parts: Vec<&str> = name.iter().flat_map(|name| name.split('.')).collect();
        if let [folder, at, LEFT] = parts.as_slice()
            && let Ok(at) = at.parse()
            && log::exists_in(&path)
        {
            let folder = (*folder).to_owned();
            let at = Timestamp(at);
            all.push(ArchivedHistory { folder, at, path });
        }
    }
    all.sort_by_key(|left| left.at);
    Ok(all)
}

/// Returns bytes from `offset` on of a group's archived history `id`; `None` if no archive has them. Blocks.
pub(super) fn read(
    dir: &Path,
    group: &GroupName,
    (id, offset): (&str, u64),
    now: Timestamp,
) -> io::Result<Option<Vec<u8>>> {
    const BYTES_AT_ONCE: usize = 1 << 20;
    for archive in list(dir)?.iter().rev().filter(|archive| archive.folder == folder_of(group)) {
        let (mut log, extent) = SegmentLog::open(&archive.path, now)?;
        let Some(range) = extent.and_then(|has| has.range_of(id)).filter(|range| range.contains(&offset)) else {
            continue;
        };
        let mut bytes = Vec::new();
        // A damaged block ends the history.
        while bytes.len() < BYTES_AT_ONCE
            && offset + (bytes.len() as u64) < range.end
            && let Ok(more) = log.read(offset + bytes.len() as u64)
        {
            bytes.extend(more);
        }
        bytes.truncate((range.end - offset) as usize);
        return Ok(Some(bytes).filter(|bytes| !bytes.is_empty()));
    }
    Ok(None)
}

/// Returns the id and the first offset of each history of a group that was archived after the history `id`, oldest first. Blocks.
pub(super) fn later_histories(
    dir: &Path,
    group: &GroupName,
    id: &str,
    now: Timestamp,
) -> io::Result<Vec<(String, u64)>> {
    let mut later: Option<Vec<(String, u64)>> = None;
    for archive in list(dir)?.iter().filter(|archive| archive.folder == folder_of(group)) {
        match (SegmentLog::open(&archive.path, now)?.1, &mut later) {
            (Some(extent), later) if extent.ids.id == id => *later = Some(Vec::new()),
            // A history that lost nothing has no archive of its own.
            (Some(extent), later @ None) if extent.ids.has(id) => *later = Some(vec![(extent.ids.id, extent.first)]),
            (Some(extent), Some(later)) => later.push((extent.ids.id, extent.first)),
            _ => {}
        }
    }
    Ok(later.unwrap_or_default())
}

impl ArchivedHistory {
    pub(super) fn bytes(&self) -> u64 {
        let files = fs::read_dir(&self.path).into_iter().flatten();
        files.filter_map(|file| Some(file.ok()?.metadata().ok()?.len())).sum()
    }
}

/// Searches the archives for the lost writes that the nodes request, until the task is dropped.
pub(super) async fn recover_lost_writes(keeper: Arc<Keeper>) {
    let mut looks: BTreeMap<(GroupName, Revision), u32> = BTreeMap::new();
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let Some(wanted) = keeper.desired.borrow().clone() else {
            continue;
        };
        let asked = &wanted.left;
        let is_asked = |name: &GroupName, switch| asked.get(name).is_some_and(|left| left.switch == switch);
        looks.retain(|(name, switch), _| is_asked(name, *switch));
        lock(&keeper.lost).retain(|name, lost| is_asked(name, lost.switch));
        let mut open: BTreeMap<GroupName, DivergedPrimary> = BTreeMap::new();
        for (name, left) in asked {
            let looked = looks.entry((name.clone(), left.switch)).or_default();
            if *looked < SEARCH_ATTEMPTS && !lock(&keeper.lost).contains_key(name) {
                *looked += 1;
                open.insert(name.clone(), left.clone());
            }
        }
        if open.is_empty() {
            continue;
        }
        let (dir, now) = (keeper.config.dir.clone(), keeper.clock.wall());
        let (runtime, tls) = (Handle::current(), keeper.config.tls.clone());
        let saving = tokio::task::spawn_blocking(move || {
            let ask = |left: &DivergedPrimary, keys: &[DeletedKey]| match &left.successor {
                Some((primary, login)) => {
                    let primary = InstanceTarget::new(*primary, login).with_tls(&tls);
                    runtime.block_on(classify_deletions(&primary, &left.fork, keys, QUERY_TIMEOUT))
                }
                None => DeletionLookup::unknown(),
            };
            save(&dir, &open, &ask, now)
        });
        match saving.await {
            Ok(Ok(found)) => {
                for (name, lost) in &found {
                    let (writes, file) = (lost.count.writes, &lost.file);
                    info!(target: "cfgserver::keeper", group = %name, writes, file, "saved what a switch has lost");
                }
                lock(&keeper.lost).extend(found);
            }
            Ok(Err(error)) => {
                warn!(target: "cfgserver::keeper", %error, "cannot save the writes lost in failovers");
            }
            Err(_) => {}
        }
    }
}

/// Saves the writes after each requested divergence point from the archived histories. Blocks.
fn save(
    dir: &Path,
    asked: &BTreeMap<GroupName, DivergedPrimary>,
    ask: DeletionQuery<'_>,
    now: Timestamp,
) -> io::Result<Vec<(GroupName, KeeperLossReport)>> {
    let mut all: BTreeMap<String, Vec<ArchivedHistory>> = BTreeMap::new();
    for left in list(dir)? {
        all.entry(left.folder.clone()).or_default().push(left);
    }
    let mut found = Vec::new();
    for (name, left) in asked {
        for place in all.get(&folder_of(name)).into_iter().flatten().rev() {
            match save_from(dir, place, (name, left), ask, now) {
                Ok(Some(lost)) => {
                    found.push((name.clone(), lost));
                    break;
                }
                Ok(None) => {}
                Err(error) => {
                    warn!(target: "cfgserver::keeper", group = %name, %error, "cannot save the writes lost in a failover");
                }
            }
        }
    }
    Ok(found)
}

/// Saves the lost writes from one archive. Returns `None` if it is a different history or has no
/// writes after the divergence point.
fn save_from(
    dir: &Path,
    place: &ArchivedHistory,
    (name, left): (&GroupName, &DivergedPrimary),
    ask: DeletionQuery<'_>,
    now: Timestamp,
) -> io::Result<Option<KeeperLossReport>> {
    let (mut log, extent) = SegmentLog::open(&place.path, now)?;
    let first = left.fork.first;
    let is_it = |id: &str| id == &*left.fork.replid;
    let extent = extent.filter(|has| is_it(&has.ids.id) && (has.first..has.next).contains(&first));
    let Some(extent) = extent else { return Ok(None) };
    let folder = dir.join(SAVED);
    DirBuilder::new().recursive(true).mode(0o700).create(&folder)?;
    let file = folder.join(format!("{}.{}.resp", folder_of(name), left.switch));
    let ask = |keys: &[DeletedKey]| ask(left, keys);
    let count = write(&mut log, &extent, first, (&file, now), &ask)?;
    if count.writes == 0 {
        fs::remove_file(file)?;
        return Ok(None);
    }
    // Backdate the file: every restart of the keeper rewrites it, which must not postpone its expiry.
    log::set_modified_at(&fs::File::open(&file)?, place.at);
    Ok(Some(KeeperLossReport { switch: left.switch, count, file: file.display().to_string() }))
}

/// Writes the commands from the offset `first` on to a file.
fn write(
    log: &mut SegmentLog,
    extent: &StreamExtent,
    first: u64,
    (path, now): (&Path, Timestamp),
    ask: &dyn Fn(&[DeletedKey]) -> DeletionLookup,
) -> io::Result<LossCount> {
    let database = selected(log, extent, first, ask(&[]).only_database)?;
    let mut lives = ExpiryTracker::new(now);
    for command in commands(log, extent, first, database) {
        lives.observe(&command);
    }
    let answers = ask(lives.unresolved_keys());
    let mut tally = WriteTally::new(lives.second_pass(answers));
    let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(path)?;
    for command in commands(log, extent, first, database) {
        if let Some(part) = tally.add(&command) {
            file.write_all(&part)?;
        }
    }
    let (count, last) = tally.finish();
    file.write_all(&last)?;
    Ok(LossCount { at_least: true, ..count })
}

/// Iterates over the commands from offset `first` on. Stops at unreadable data; all commands before
/// it are complete.
fn commands(
    log: &mut SegmentLog,
    extent: &StreamExtent,
    first: u64,
    database: Option<u32>,
) -> impl Iterator<Item = StreamCommand> {
    let (mut next, mut input) = (first, BytesMut::new());
    let mut reader = CommandReader::new(first, database);
    std::iter::from_fn(move || {
        let mut read = || -> anyhow::Result<Option<StreamCommand>> {
            loop {
                let command = reader.read(&mut input)?;
                if command.is_some() || next >= extent.next {
                    return Ok(command);
                }
                let bytes = log.read(next)?;
                next += bytes.len() as u64;
                input.extend_from_slice(&bytes);
            }
        };
        read().unwrap_or_else(|error| {
            warn!(target: "cfgserver::keeper", %error, next, "cannot read the rest of a lost history");
            None
        })
    })
}

/// Returns the database selected at offset `first`, if the history shows it. `only_database` has all keys of the
/// successor, which shares the history up to there.
fn selected(
    log: &mut SegmentLog,
    extent: &StreamExtent,
    first: u64,
    only_database: Option<u32>,
) -> io::Result<Option<u32>> {
    let mut clues = DatabaseClues::default();
    for searched in SEARCHED_BYTES {
        let begin = extent.first.max(first.saturating_sub(searched));
        let (mut next, mut before) = (begin, Vec::new());
        while next < first {
            let bytes = log.read(next)?;
            next += bytes.len() as u64;
            before.extend_from_slice(&bytes);
        }
        before.truncate((first - begin) as usize);
        clues = DatabaseClues::before(&before);
        if clues.database(None).is_some() || begin == extent.first {
            break;
        }
    }
    Ok(clues.database(only_database))
}

/// Removes saved writes that were archived before `limit`, and the oldest if there are too many. Blocks.
pub(super) fn expire_saved(dir: &Path, limit: Timestamp) -> io::Result<()> {
    let files = match fs::read_dir(dir.join(SAVED)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        files => files?,
    };
    let mut all: Vec<(Timestamp, u64, PathBuf)> = Vec::new();
    for file in files {
        let file = file?;
        let metadata = file.metadata()?;
        all.push((log::modified_at(&metadata)?, metadata.len(), file.path()));
    }
    all.sort();
    let mut bytes: u64 = all.iter().map(|(_, bytes, _)| bytes).sum();
    for (at, own, path) in all {
        if at >= limit && bytes <= SAVED_BYTES_MAX {
            break;
        }
        bytes -= own;
        fs::remove_file(path)?;
    }
    Ok(())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use bytes::Bytes;
    use cfgserver_model::Fork;
    use cfgserver_model::resp::encode_request;
    use cfgserver_state::keepers::ReplicationIds;

    use super::*;

    const NOW: Timestamp = Timestamp(1_000);

    fn stream(commands: &[&str]) -> Bytes {
        let mut bytes = BytesMut::new();
        for command in commands {
            encode_request(&command.split(' ').collect::<Vec<_>>(), &mut bytes);
        }
        bytes.freeze()
    }

    #[test]
    fn the_only_database_of_the_successor_counts_if_earlier_writes_have_left_a_key() {
        for (shared, expected) in [("SET a 1", Some(0)), ("PING", None), ("SELECT 3", Some(3))] {
            let dir = tempfile::tempdir().unwrap();
            let folder = dir.path().join("orders");
            let first = 101 + stream(&[shared]).len() as u64;
            let (mut log, _) = SegmentLog::open(&folder, NOW).unwrap();
            log.write(&ReplicationIds::new("a"), (101, 101), &[stream(&[shared, "SET b 1"])], NOW).unwrap();
            let (mut log, extent) = SegmentLog::open(&folder, NOW).unwrap();
            assert_eq!(selected(&mut log, &extent.unwrap(), first, Some(0)).unwrap(), expected, "{shared}");
        }
    }

    #[test]
    fn writes_behind_the_fork_are_saved_and_expire() {
        let dir = tempfile::tempdir().unwrap();
        let name = GroupName::new("orders").unwrap();
        let folder = dir.path().join("orders");
        let (shared, lost) = (stream(&["SELECT 3", "SET a 1"]), stream(&["SET a 2", "PING", "SET b 2", "DEL a"]));
        let first = 101 + shared.len() as u64;
        // The last command was received only in part.
        let lost = lost.slice(..lost.len() - 2);
        let (mut log, _) = SegmentLog::open(&folder, NOW).unwrap();
        log.write(&ReplicationIds::new("a"), (101, 101), &[shared, lost], NOW).unwrap();
        fs::create_dir(dir.path().join("lost+found")).unwrap();
        archive_unassigned(dir.path(), &BTreeSet::new(), NOW).unwrap();
        assert!(dir.path().join("lost+found").is_dir() && !folder.exists());
        let left = |replid: &str, first| DivergedPrimary {
            switch: 7,
            fork: Fork { replid: replid.into(), first },
            successor: None,
        };
        let save = |left: DivergedPrimary| {
            let by_clients = |_: &DivergedPrimary, keys: &[DeletedKey]| DeletionLookup::all_by_clients(keys);
            let found = save(dir.path(), &[(name.clone(), left)].into(), &by_clients, NOW).unwrap();
            found.into_iter().next().map(|(_, lost)| lost)
        };
        assert_eq!(save(left("b", first)), None, "another history");
        assert_eq!(save(left("a", 100)), None, "a part is missing");
        let found = save(left("a", first)).unwrap();
        assert_eq!((found.count.writes, found.count.keys), (2, 2));
        let saved = fs::read(&found.file).unwrap();
        assert_eq!(saved, stream(&["SELECT 3", "SET a 2", "SET b 2"]));

        expire_saved(dir.path(), NOW).unwrap();
        assert!(Path::new(&found.file).exists());
        expire_saved(dir.path(), Timestamp(NOW.0 + 1)).unwrap();
        assert!(!Path::new(&found.file).exists());
    }
}
