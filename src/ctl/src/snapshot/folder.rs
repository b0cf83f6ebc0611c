//! The output folder of snapshots.
//!
//! ```text
//! orders-2027-01-08T021500Z/   a whole snapshot: snapshot.json, and an RDB file for each group
//! .cfgserver-snapshot.lock     exists while a command runs; other commands wait for it
//! .cfgserver-snapshot.partial/ the snapshot that is being written or deleted
//! ```

use std::fs::{self, DirBuilder, File, OpenOptions, TryLockError};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context as _;
use cfgserver_io::clock::Clock;
use cfgserver_io::{complain, files};
use cfgserver_model::GroupName;
use cfgserver_model::text::{shell, truncate};
use crc_fast::CrcAlgorithm;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use super::manifest::{Manifest, utc};

const LOCK: &str = ".cfgserver-snapshot.lock";
/// The name is fixed, so that killed commands leave at most one draft behind.
const PARTIAL: &str = ".cfgserver-snapshot.partial";
const PRIVATE_FOLDER: u32 = 0o700;
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// Enough for the manifest of tens of thousands of groups.
const MANIFEST_BYTES_MAX: u64 = 64 << 20;

/// The characters that are percent-encoded in the names of files.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');
/// Leaves room for a digest and a time within the 255 bytes of a file name.
const NAME_BYTES_MAX: usize = 200;

/// The output folder, which no other command uses while this value exists.
pub(super) struct OutputFolder {
    path: PathBuf,
    _lock: File,
}

/// A whole snapshot in the output folder.
pub(super) struct StoredSnapshot {
    pub(super) folder: PathBuf,
    pub(super) manifest: Manifest,
}

/// The folder of an unfinished snapshot. It is deleted when this value is dropped.
pub(super) struct Draft {
    path: PathBuf,
    target: PathBuf,
    time: String,
}

impl OutputFolder {
    /// Creates the folder if necessary, and waits until no other command uses it.
    pub(super) async fn lock(path: &Path) -> anyhow::Result<Self> {
        let unwritable = || format!("cannot write to {}", shell::path(path));
        anyhow::ensure!(path.is_dir() || !path.exists(), "{} is not a folder", shell::path(path));
        DirBuilder::new().recursive(true).mode(PRIVATE_FOLDER).create(path).with_context(unwritable)?;
        let mut has_waited = false;
        loop {
            if let Some(lock) = try_lock(&path.join(LOCK)).with_context(unwritable)? {
                return Ok(Self { path: path.to_owned(), _lock: lock });
            }
            if !has_waited {
                complain!("Waiting for another snapshot in {} to end.", shell::path(path));
                has_waited = true;
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    /// Begins a snapshot of the group or pool `name`.
    pub(super) async fn begin(&self, name: &str) -> anyhow::Result<Draft> {
        let path = self.clear_partial()?;
        let clock = Clock::start();
        loop {
            let time = utc(clock.wall());
            let target = self.path.join(folder_name(name, &time));
            if fs::symlink_metadata(&target).is_err() {
                let created = DirBuilder::new().mode(PRIVATE_FOLDER).create(&path);
                created.with_context(|| format!("cannot create {}", shell::path(&path)))?;
                return Ok(Draft { path, target, time });
            }
            // The previous snapshot began in the same second.
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    /// Removes what a killed command has left, and returns the path that is then free.
    fn clear_partial(&self) -> anyhow::Result<PathBuf> {
        let path = self.path.join(PARTIAL);
        match fs::remove_dir_all(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(error).with_context(|| format!("cannot remove {}", shell::path(&path)))
            }
            _ => Ok(path),
        }
    }

    /// Returns the whole snapshots that have the name and the cluster of `model`.
    pub(super) fn snapshots_like(&self, model: &Manifest) -> io::Result<Vec<StoredSnapshot>> {
        let mut found = Vec::new();
        for entry in fs::read_dir(&self.path)? {
            if let Some(snapshot) = StoredSnapshot::read(entry?.path())
                && snapshot.manifest.name == model.name
                && snapshot.manifest.cluster == model.cluster
            {
                found.push(snapshot);
            }
        }
        Ok(found)
    }

    pub(super) fn delete(&self, snapshot: &StoredSnapshot) -> anyhow::Result<()> {
        // Rename it first, so that an interruption leaves no dated folder that lacks files.
        fs::rename(&snapshot.folder, self.path.join(PARTIAL)).with_context(|| shell::path(&snapshot.folder))?;
        self.clear_partial().map(drop)
    }
}

impl Drop for OutputFolder {
    fn drop(&mut self) {
        // A lock file that root has left would lock the timer's user out.
        _ = fs::remove_file(self.path.join(LOCK));
    }
}

/// Returns the locked file, or `None` if another command has the lock.
fn try_lock(path: &Path) -> io::Result<Option<File>> {
    let mut options = OpenOptions::new();
    options.write(true).mode(files::PRIVATE);
    // Never create a file through a link, which another account may have planted.
    let opened = match options.clone().create_new(true).open(path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            if path.is_symlink() {
                return Err(io::Error::other(format!("{LOCK} is a symbolic link")));
            }
            match options.open(path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
                opened => opened,
            }
        }
        created => created,
    };
    let file = opened?;
    match file.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => return Ok(None),
        Err(TryLockError::Error(error)) => return Err(error),
    }
    // The previous holder may have removed this file meanwhile.
    let inode = file.metadata()?.ino();
    let is_current = fs::symlink_metadata(path).is_ok_and(|current| current.ino() == inode);
    Ok(is_current.then_some(file))
}

impl StoredSnapshot {
    /// Returns `None` unless the folder is exactly as a command has left it. A folder that was renamed, or has other files, is the
    /// operator's.
    fn read(folder: PathBuf) -> Option<Self> {
        if folder.is_symlink() {
            return None;
        }
        let text = files::read(&folder.join(Manifest::FILE), MANIFEST_BYTES_MAX).ok()?;
        let manifest: Manifest = serde_json::from_slice(&text).ok()?;
        let has_own_name = folder.ends_with(folder_name(&manifest.name, &manifest.time));
        let has_no_other_file = fs::read_dir(&folder).ok()?.count() == manifest.groups.len() + 1;
        let has_every_file = manifest.groups.iter().all(|saved| {
            fs::symlink_metadata(folder.join(&saved.file)).is_ok_and(|file| file.is_file() && file.len() == saved.bytes)
        });
        (has_own_name && has_no_other_file && has_every_file).then_some(Self { folder, manifest })
    }
}

impl Draft {
    /// When the snapshot began.
    pub(super) fn time(&self) -> String {
        self.time.clone()
    }

    /// Creates the RDB file of a group. Returns its name and the file.
    pub(super) fn create_file(&self, group: &GroupName) -> anyhow::Result<(String, File)> {
        let name = format!("{}.rdb", file_name(group.as_str()));
        let file = self.create(&name).with_context(|| format!("cannot create {name}"))?;
        Ok((name, file))
    }

    fn create(&self, name: &str) -> io::Result<File> {
        OpenOptions::new().write(true).create_new(true).mode(files::PRIVATE).open(self.path.join(name))
    }

    /// Adds the manifest, and gives the folder its dated name, which it returns. The RDB files must have been synced.
    pub(super) fn finish(self, manifest: &Manifest) -> anyhow::Result<PathBuf> {
        let text = serde_json::to_string_pretty(manifest)? + "\n";
        let install = || {
            let mut file = self.create(Manifest::FILE)?;
            file.write_all(text.as_bytes())?;
            file.sync_all()?;
            files::sync_folder_of(&self.path.join(Manifest::FILE))?;
            fs::rename(&self.path, &self.target)?;
            files::sync_folder_of(&self.target)
        };
        install().with_context(|| format!("cannot write {}", shell::path(&self.target)))?;
        Ok(self.target.clone())
    }
}

impl Drop for Draft {
    fn drop(&mut self) {
        _ = fs::remove_dir_all(&self.path);
    }
}

fn folder_name(name: &str, time: &str) -> String {
    // Tools such as scp take a colon for the end of a host name.
    format!("{}-{}", file_name(name), time.replace(':', ""))
}

/// Turns any name into one part of a path that is not hidden, and that no command takes for an option.
fn file_name(name: &str) -> String {
    let rest = name.trim_start_matches(['.', '-']);
    let front = &name[..name.len() - rest.len()];
    let encoded = format!("{}{}", utf8_percent_encode(front, NON_ALPHANUMERIC), utf8_percent_encode(rest, ESCAPED));
    if encoded.len() <= NAME_BYTES_MAX {
        return encoded;
    }
    let digest = crc_fast::checksum(CrcAlgorithm::Crc64Redis, name.as_bytes());
    format!("{}~{digest:016x}", truncate(&encoded, NAME_BYTES_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_name_becomes_one_visible_part_of_a_path() {
        for (name, file) in [
            ("orders-1.eu_west", "orders-1.eu_west"),
            ("../etc/x", "%2E%2E%2Fetc%2Fx"),
            ("-rf", "%2Drf"),
            ("a%2Fb", "a%252Fb"),
        ] {
            assert_eq!(file_name(name), file);
        }
        let [one, other] = ["a", "b"].map(|end| folder_name(&("/".repeat(254) + end), "2027-01-08T02:15:00Z"));
        assert!(one != other && one.len() <= 255 && one.ends_with("-2027-01-08T021500Z"), "{one}");
    }
}
