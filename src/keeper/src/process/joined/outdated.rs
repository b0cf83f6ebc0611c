//! Saves writes that lost a conflict against newer ones, as commands for `redis-cli --pipe`, in one
//! file per group and day.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::Mutex;

use bytes::{Bytes, BytesMut};
use cfgserver_io::lock;
use cfgserver_model::resp::encode_request;
use cfgserver_model::{DAY_MS, GroupName, Timestamp};
use cfgserver_state::keepers::SupersededWrites;

use super::super::{Keeper, folder_of};
use super::account::PairStats;

const ENDING: &str = "outdated";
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
    let path = keeper
        .config
        .dir
        .join(format!("{}.{}.{ENDING}", folder_of(group), at.date_and_time().0));
    let file = path.display().to_string();
    let saved = tokio::task::spawn_blocking(move || append(&path, &bytes, at)).await;
    lock(account).record_outdated(SupersededWrites {
        group: group.to_string(),
        writes: commands.len() as u64,
        at,
        keeper: keeper.config.address.to_string(),
        file,
        fault: saved
            .map_err(io::Error::other)
            .and_then(|saved| saved)
            .err()
            .map_or_else(String::new, |error| error.to_string()),
    });
}

fn append(path: &Path, bytes: &[u8], now: Timestamp) -> io::Result<()> {
    let mut file = OpenOptions::new().create(true).append(true).mode(0o600).open(path)?;
    let length = file.metadata()?.len();
    if let Some(folder) = path.parent().filter(|_| length == 0) {
        remove_old(folder, now)?;
    }
    if length + bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(io::Error::other("the file of one day holds at most 1 GiB"));
    }
    // Half a command would hide the next ones.
    file.write_all(bytes)
        .or_else(|error| file.set_len(length).and(Err(error)))
}

fn remove_old(folder: &Path, now: Timestamp) -> io::Result<()> {
    let (oldest, _) = Timestamp(now.0.saturating_sub(KEPT_DAYS * DAY_MS)).date_and_time();
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if matches!(name.split('.').collect::<Vec<_>>().as_slice(), [_, date, ENDING] if **date < *oldest) {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}
