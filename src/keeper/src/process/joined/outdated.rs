//! Saves writes that lost a conflict against newer ones, as commands for `redis-cli --pipe`, in one
//! file per group and day.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use bytes::{Bytes, BytesMut};
use cfgserver_io::lock;
use cfgserver_model::resp::encode_request;
use cfgserver_model::{DAY_MS, GroupName, Timestamp};
use cfgserver_relay::StrandedRange;
use cfgserver_state::keepers::SupersededWrites;

use super::super::log::modified_at;
use super::super::{Keeper, folder_of};
use super::account::PairStats;
use super::streams::CommandSplitter;

const ENDING: &str = "outdated";
/// Ends the name of a file that holds the stranded writes of one history.
const STRANDED: &str = "-stranded";
const FILE_BYTES_MAX: u64 = 1 << 30;
const KEPT_DAYS: u64 = 30;

/// Appends the commands to the group's file for today. A failure is recorded with its reason
/// instead of returned, so that a full disk does not stall the relay.
pub(super) async fn save(keeper: &Keeper, group: &GroupName, commands: Vec<Vec<Bytes>>, account: &Mutex<PairStats>) {
    if commands.is_empty() {
        return;
    }
    let (at, mut bytes) = (keeper.clock.wall(), BytesMut::new());
    commands.iter().for_each(|words| encode_request(words, &mut bytes));
    let path = path_of(keeper, group, &at.date_and_time().0);
    let file = path.display().to_string();
    let fault = append_to(keeper, path, bytes).await;
    lock(account).record_outdated(SupersededWrites {
        group: group.to_string(),
        writes: commands.len() as u64,
        at,
        keeper: keeper.config.address.to_string(),
        file,
        fault,
        is_unknown: false,
    });
}

/// Returns the path of a group's file. `name` begins with the date, by which files expire.
fn path_of(keeper: &Keeper, group: &GroupName, name: &str) -> PathBuf {
    keeper.config.dir.join(format!("{}.{name}.{ENDING}", folder_of(group)))
}

/// Returns the path of the file for a group's stranded writes after this offset.
pub(super) fn stranded_path(keeper: &Keeper, group: &GroupName, range: &StrandedRange, now: Timestamp) -> PathBuf {
    let history = String::from_iter(range.id.chars().filter(char::is_ascii_hexdigit).take(8));
    let name = format!("{}-{history}-{}{STRANDED}", now.date_and_time().0, range.after);
    path_of(keeper, group, &name)
}

/// Whether two reports are listed as one, with the newer file. An operator can derive the names of the other daily files from it, but not
/// that of a file of stranded writes.
pub(super) fn are_listed_together(one: &SupersededWrites, other: &SupersededWrites) -> bool {
    let is_daily =
        |saved: &SupersededWrites| !saved.is_unknown && !saved.file.ends_with(&format!("{STRANDED}.{ENDING}"));
    one.group == other.group && (one.file == other.file || is_daily(one) && is_daily(other))
}

/// Returns why the bytes could not be appended, or an empty text.
pub(super) async fn append_to(keeper: &Keeper, path: PathBuf, bytes: BytesMut) -> String {
    let now = keeper.clock.wall();
    let saved = tokio::task::spawn_blocking(move || append(&path, &bytes, now)).await;
    let saved = saved.unwrap_or_else(|error| Err(error.into()));
    saved.err().map_or_else(String::new, |error| error.to_string())
}

fn append(path: &Path, bytes: &[u8], now: Timestamp) -> io::Result<()> {
    let mut file = OpenOptions::new().create(true).append(true).mode(0o600).open(path)?;
    let length = file.metadata()?.len();
    if let Some(folder) = path.parent().filter(|_| length == 0) {
        remove_old(folder, now)?;
    }
    if length + bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(io::Error::other("the daily file is limited to 1 GiB"));
    }
    // Truncate after a failed write: a partial command would make all later ones unreadable.
    file.write_all(bytes).or_else(|error| file.set_len(length).and(Err(error)))
}

fn remove_old(folder: &Path, now: Timestamp) -> io::Result<()> {
    let (oldest, _) = Timestamp(now.0.saturating_sub(KEPT_DAYS * DAY_MS)).date_and_time();
    let files = list(folder)?.into_values().flatten();
    files.filter(|file| file.date < oldest).try_for_each(|file| fs::remove_file(file.path))
}

/// A file of saved writes, as it was when the folder was listed.
pub(super) struct SavedFile {
    path: PathBuf,
    date: String,
    bytes: u64,
    at: Timestamp,
}

/// The files of each group, by the group's name in file names.
pub(super) type SavedFiles = BTreeMap<String, Vec<SavedFile>>;

/// Lists the files of saved writes. Blocks.
pub(super) fn list(folder: &Path) -> io::Result<SavedFiles> {
    let mut files = SavedFiles::new();
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        // Skip a file without metadata: another relay may have just removed it.
        if let ([group, date, ENDING], Ok(metadata)) = (Vec::from_iter(name.split('.')).as_slice(), entry.metadata()) {
            files.entry((*group).to_owned()).or_default().push(SavedFile {
                path: entry.path(),
                date: (*date).to_owned(),
                bytes: metadata.len(),
                at: modified_at(&metadata)?,
            });
        }
    }
    Ok(files)
}

/// Adds the writes that an earlier process of this keeper has saved to a pair's statistics.
pub(super) async fn recall(
    keeper: Arc<Keeper>,
    group: GroupName,
    files: Vec<SavedFile>,
    account: Arc<Mutex<PairStats>>,
) {
    for file in files {
        let mut saved = SupersededWrites {
            group: group.to_string(),
            at: file.at,
            keeper: keeper.config.address.to_string(),
            file: file.path.display().to_string(),
            ..SupersededWrites::default()
        };
        match tokio::task::spawn_blocking(move || count_commands(&file)).await {
            Ok(Ok(writes)) => saved.writes = writes,
            Ok(Err(error)) if error.kind() != io::ErrorKind::NotFound => saved.fault = error.to_string(),
            _ => continue,
        }
        lock(&account).record_outdated(saved);
    }
}

fn count_commands(file: &SavedFile) -> io::Result<u64> {
    let mut input = File::open(&file.path)?.take(file.bytes);
    let (mut commands, mut buffer, mut count) = (CommandSplitter::after(0), vec![0; 64 << 10], 0);
    loop {
        let length = input.read(&mut buffer)?;
        if length == 0 {
            return Ok(count);
        }
        commands.push(&buffer[..length], |_| count += 1).map_err(io::Error::other)?;
    }
}

#[cfg(test)]
mod tests {
    use cfgserver_model::Instant;

    use super::*;

    #[test]
    fn later_conflicts_do_not_hide_a_file_of_stranded_writes() {
        let mut stats = PairStats::new(Instant(0));
        for (name, at) in ["2030-01-01", "2030-01-01-77-stranded", "2030-01-02"].into_iter().zip(1..) {
            stats.record_outdated(SupersededWrites {
                writes: 1,
                at: Timestamp(at),
                file: format!("g.{name}.{ENDING}"),
                ..SupersededWrites::default()
            });
        }
        let listed = stats.counts(Timestamp(0)).lost.into_iter();
        assert_eq!(
            Vec::from_iter(listed.map(|saved| format!("{} in {}", saved.writes, saved.file))),
            ["1 in g.2030-01-01-77-stranded.outdated", "2 in g.2030-01-02.outdated"]
        );
    }
}
