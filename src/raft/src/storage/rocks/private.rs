//! Restricts the data directory to its owner, because it holds the passwords of the Redis instances.
//!
//! RocksDB creates files that everyone may read, and creates new ones while it runs. A default access control list of
//! the directory removes that right from each new file. If the file system has no such lists, the mode of the directory
//! still protects the files, and the next start corrects their modes.

use std::fs::{self, DirBuilder, File, OpenOptions, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;

use tracing::warn;

const DIRECTORY: u32 = 0o700;
const FILE: u32 = 0o600;
/// Rights of the group and of all other users.
const OTHERS: u32 = 0o077;

/// Creates a directory for its owner only. Missing parent directories get the usual mode.
pub(super) fn make_dir(dir: &Path) -> io::Result<()> {
    // If the parent exists but is not a directory, `create` below reports the error.
    if let Some(parent) = dir.parent().filter(|parent| !parent.exists()) {
        fs::create_dir_all(parent)?;
    }
    match DirBuilder::new().mode(DIRECTORY).create(dir) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists && dir.is_dir() => Ok(()),
        made => made,
    }
}

/// Creates an empty file for its owner only, or empties an existing one.
pub(super) fn make_file(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.write(true).create(true).truncate(true).mode(FILE).open(path)
}

/// Restricts directories and the files in them to their owner. A failure is only logged: the directory may belong to
/// another user, or be on a file system without modes.
pub(super) fn restrict_to_owner(dirs: &[&Path]) {
    for dir in dirs {
        if let Err(reason) = close(dir) {
            warn!(
                target: "cfgserver::store", dir = %dir.display(), %reason,
                "data directory is accessible to other users of this machine: make this user its owner"
            );
        }
    }
}

/// Restricts a directory and its files. Continues after an error, and returns the first one.
fn close(dir: &Path) -> io::Result<()> {
    close_new_files(dir);
    let mut closed = close_one(dir);
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        // Skip symbolic links: they may point outside the data directory.
        if entry.file_type()?.is_file() {
            closed = closed.and(close_one(&entry.path()));
        }
    }
    closed
}

fn close_one(path: &Path) -> io::Result<()> {
    let mode = || fs::metadata(path).map(|data| data.permissions().mode());
    let closed = || -> io::Result<()> {
        let before = mode()?;
        if before & OTHERS == 0 {
            return Ok(());
        }
        fs::set_permissions(path, Permissions::from_mode(before & !OTHERS))?;
        if mode()? & OTHERS != 0 {
            return Err(io::Error::other("the file system does not support permissions"));
        }
        Ok(())
    };
    match closed() {
        // RocksDB may have removed the file meanwhile.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        done => done,
    }
}

/// Sets a default access control list, so that new files in the directory are for their owner only, whatever their
/// mode.
#[cfg(target_os = "linux")]
fn close_new_files(dir: &Path) {
    use rustix::fs::{XattrFlags, setxattr};

    const VERSION: u32 = 2;
    const NO_ID: u32 = u32::MAX;
    const OWNER: (u16, u16) = (0x01, 0o7);
    const GROUP: (u16, u16) = (0x04, 0);
    const EVERYONE: (u16, u16) = (0x20, 0);
    let mut list = VERSION.to_le_bytes().to_vec();
    for (who, may) in [OWNER, GROUP, EVERYONE] {
        list.extend(who.to_le_bytes());
        list.extend(may.to_le_bytes());
        list.extend(NO_ID.to_le_bytes());
    }
    // Errors are ignored: the directory's mode still protects the files.
    _ = setxattr(dir, "system.posix_acl_default", &list, XattrFlags::empty());
}

#[cfg(not(target_os = "linux"))]
fn close_new_files(_: &Path) {}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used)]
mod tests {
    use super::*;

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).unwrap().permissions().mode() & 0o777
    }

    #[test]
    fn directories_and_files_are_restricted_to_their_owner() {
        let folder = tempfile::tempdir().unwrap();
        let dir = folder.path().join("above/data");
        make_dir(&dir).unwrap();
        make_dir(&dir).unwrap();
        assert_eq!(mode(&dir), DIRECTORY);
        let old = dir.join("old");
        make_file(&old).unwrap();
        assert_eq!(mode(&old), FILE);
        fs::set_permissions(&dir, Permissions::from_mode(0o755)).unwrap();
        fs::set_permissions(&old, Permissions::from_mode(0o644)).unwrap();
        close(&dir).unwrap();
        assert_eq!((mode(&dir), mode(&old)), (DIRECTORY, FILE));
    }

    /// Modes in `/proc` cannot be changed, not even by root.
    #[cfg(target_os = "linux")]
    #[test]
    fn a_directory_whose_mode_cannot_be_changed_is_only_logged() {
        let dir = Path::new("/proc/self/task");
        assert_eq!(close(dir).unwrap_err().kind(), io::ErrorKind::PermissionDenied);
        restrict_to_owner(&[dir]);
    }
}
