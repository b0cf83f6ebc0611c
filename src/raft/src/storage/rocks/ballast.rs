//! Reserves disk space in the placeholder file `BALLAST`.
//!
//! When other programs fill the disk, the file shrinks so that the database never runs out of
//! space. `room` decides when to resize it.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use rustix::fs::{FallocateFlags, fallocate, statvfs};

use crate::storage::rocks::error::OpenError;

const NAME: &str = "BALLAST";
/// Space for opening the database, besides the tables that it writes from the write-ahead logs.
const OPENING_BYTES: u64 = 4 << 20;

/// The file that reserves disk space in a data directory.
#[derive(Clone, Debug)]
pub(super) struct Ballast {
    dir: PathBuf,
}

impl Ballast {
    /// Returns the ballast of the data directory `dir`. The file may not exist yet.
    pub(super) fn of(dir: &Path) -> Self {
        Self { dir: dir.to_owned() }
    }

    /// Free bytes on the disk for this user; `None` if the file system does not report them.
    pub(super) fn free_bytes(&self) -> Option<u64> {
        let disk = statvfs(&self.dir).ok().filter(|disk| disk.f_blocks > 0)?;
        Some(disk.f_bavail.saturating_mul(disk.f_frsize))
    }

    /// Returns the current size of the file, or 0 if it is missing.
    pub(super) fn size(&self) -> u64 {
        fs::metadata(self.path()).map_or(0, |data| data.len())
    }

    /// Sets the size of the file. Growing allocates the space at once, or fails and changes nothing.
    pub(super) fn resize(&self, bytes: u64) -> io::Result<()> {
        let held = self.size();
        let mut options = OpenOptions::new();
        let file = options.write(true).create(true).truncate(false).mode(0o600);
        let file = file.open(self.path())?;
        if bytes <= held {
            return file.set_len(bytes);
        }
        let grown = fallocate(&file, FallocateFlags::empty(), held, bytes - held);
        if grown.is_err() {
            file.set_len(held)?;
        }
        Ok(grown?)
    }

    /// Shrinks the ballast if opening the database in `database_dir` needs the space. Opening writes as much as the
    /// write-ahead logs hold.
    pub(super) fn make_room(&self, database_dir: &Path) -> Result<(), OpenError> {
        let failed = |error: io::Error| OpenError::from_io(&self.dir, &error);
        let needed = OPENING_BYTES + logs(database_dir).map_err(failed)?;
        let lacks = || self.free_bytes().filter(|free| *free < needed);
        if lacks().is_some() && self.size() > 0 {
            self.resize(0).map_err(failed)?;
        }
        match lacks() {
            None => Ok(()),
            Some(free) => Err(OpenError::Full {
                dir: self.dir.clone(),
                reason: format!("{} KiB are free, opening needs {}", free >> 10, needed >> 10),
            }),
        }
    }

    fn path(&self) -> PathBuf {
        self.dir.join(NAME)
    }
}

/// Total size of the write-ahead logs of a database.
fn logs(database_dir: &Path) -> io::Result<u64> {
    let entries = match fs::read_dir(database_dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(0),
        entries => entries?,
    };
    let mut bytes = 0;
    for entry in entries {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "log") {
            bytes += File::open(path)?.metadata()?.len();
        }
    }
    Ok(bytes)
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    #[test]
    fn the_file_allocates_space_and_frees_it() {
        let dir = tempfile::tempdir().unwrap();
        let ballast = Ballast::of(dir.path());
        assert_eq!(ballast.size(), 0);
        for bytes in [3 << 20, 5 << 20, 1 << 20, 0] {
            ballast.resize(bytes).unwrap();
            let data = fs::metadata(dir.path().join(NAME)).unwrap();
            assert_eq!((ballast.size(), data.mode() & 0o777), (bytes, 0o600));
            assert!(data.blocks() * 512 >= bytes, "the file is sparse");
        }
    }

    #[test]
    fn growing_beyond_the_disk_fails_and_changes_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let ballast = Ballast::of(dir.path());
        ballast.resize(1 << 20).unwrap();
        assert!(ballast.resize(1 << 60).is_err());
        assert_eq!(ballast.size(), 1 << 20);
    }

    #[test]
    fn opening_needs_as_much_space_as_the_logs_have() {
        let dir = tempfile::tempdir().unwrap();
        let ballast = Ballast::of(dir.path());
        let database_dir = dir.path().join("db");
        ballast.resize(1 << 20).unwrap();
        ballast.make_room(&database_dir).unwrap();
        assert_eq!(ballast.size(), 1 << 20, "the disk has enough space without it");
        fs::create_dir(&database_dir).unwrap();
        let log = File::create(database_dir.join("000007.log")).unwrap();
        // The file is sparse, and larger than any disk.
        log.set_len(1 << 43).unwrap();
        let refusal = ballast.make_room(&database_dir).unwrap_err();
        assert!(matches!(refusal, OpenError::Full { .. }), "{refusal}");
        assert_eq!(ballast.size(), 0);
    }
}
