//! Errors of opening a data directory, and conversions of RocksDB's errors.

use std::io;
use std::path::{Path, PathBuf};

/// Why a data directory was not opened. Its text is one line with the cause and what the operator can do.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error("data directory {dir:?} is not a directory: choose another one")]
    NotADirectory { dir: PathBuf },
    /// Another process has the directory open.
    #[error("data directory {dir:?} is in use by another process: stop that one, or choose another directory")]
    InUse { dir: PathBuf },
    /// The directory has files of another program.
    #[error(
        "data directory {dir:?} contains {found} but is not a cfgserver data directory (no CFGSERVER file): choose an empty one"
    )]
    Foreign {
        dir: PathBuf,
        /// One of these files.
        found: String,
    },
    /// Another version has written the directory.
    #[error(
        "data directory {dir:?} has format {found}, this program reads format {known}: \
         use the version of cfgserver that wrote it"
    )]
    Format {
        dir: PathBuf,
        found: String,
        /// The format that this program reads.
        known: u32,
    },
    /// A new directory was to be created with initial content, but it already holds a database.
    #[error("data directory {dir:?} is not empty: choose a new one")]
    NotEmpty { dir: PathBuf },
    /// Populating a new directory, as in a restore, was interrupted.
    #[error("data directory {dir:?} is incomplete because a restore was interrupted: empty it and restore again")]
    Unfinished { dir: PathBuf },
    /// The marker file is there, but the database is gone.
    #[error(
        "data directory {dir:?} has lost its database ({reason}): put back what was moved away, \
         or empty it and let the node join under a new node id"
    )]
    Missing { dir: PathBuf, reason: String },
    /// Files are incomplete or altered.
    #[error(
        "data directory {dir:?} is damaged ({reason}): do not repair it; \
         empty it and let the node join under a new node id"
    )]
    Damaged { dir: PathBuf, reason: String },
    /// The user of the process may not write.
    #[error("data directory {dir:?} cannot be written ({reason}): give this user write access, or choose another one")]
    Unwritable { dir: PathBuf, reason: String },
    #[error("data directory {dir:?} is on a full disk ({reason}): free up space")]
    Full { dir: PathBuf, reason: String },
    #[error("data directory {dir:?} cannot be opened ({reason}): check the disk and start again")]
    Failed { dir: PathBuf, reason: String },
}

impl OpenError {
    pub(super) fn damaged(dir: &Path, reason: impl Into<String>) -> Self {
        Self::Damaged { dir: dir.to_owned(), reason: reason.into() }
    }

    pub(super) fn from_io(dir: &Path, error: &io::Error) -> Self {
        let (dir, reason) = (dir.to_owned(), one_line(&error.to_string()));
        match error.kind() {
            io::ErrorKind::NotADirectory => Self::NotADirectory { dir },
            io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem => Self::Unwritable { dir, reason },
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Self::Full { dir, reason },
            io::ErrorKind::InvalidData => Self::Damaged { dir, reason },
            _ => Self::Failed { dir, reason },
        }
    }

    pub(super) fn from_rocksdb(dir: &Path, error: &rocksdb::Error) -> Self {
        Self::from_text(dir, error.as_ref())
    }

    /// Classifies a RocksDB error by its message, the only thing in which they differ.
    fn from_text(dir: &Path, text: &str) -> Self {
        let (dir, reason) = (dir.to_owned(), one_line(text));
        let says = |part: &str| text.contains(part);
        if says("No space left") || says("quota exceeded") {
            Self::Full { dir, reason }
        } else if says("Permission denied") || says("Read-only file system") {
            Self::Unwritable { dir, reason }
        } else if says("lock hold by current process") || (says("LOCK") && says("temporarily unavailable")) {
            Self::InUse { dir }
        } else if says("does not exist") || says("No such file") {
            Self::Missing { dir, reason }
        } else if text.starts_with("IO error") {
            Self::Failed { dir, reason }
        } else {
            Self::Damaged { dir, reason }
        }
    }
}

/// Converts an error of RocksDB into an I/O error.
pub(super) fn io_error(error: &rocksdb::Error) -> io::Error {
    let text = one_line(error.as_ref());
    let kind = if text.contains("No space left") {
        io::ErrorKind::StorageFull
    } else if matches!(error.kind(), rocksdb::ErrorKind::Corruption) {
        io::ErrorKind::InvalidData
    } else {
        io::ErrorKind::Other
    };
    io::Error::new(kind, text)
}

fn one_line(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used)]
mod tests {
    use super::*;

    #[test]
    fn each_cause_leads_to_the_right_advice() {
        let cases = [
            ("IO error: No space left on device: While appending to file: /d/db/1.log: No space left", "free up space"),
            ("IO error: While open a file for lock: /d/db/LOCK: Permission denied", "give this user write access"),
            ("IO error: While open: /d/db/LOCK: Read-only file system", "give this user write access"),
            ("IO error: While lock file: /d/db/LOCK: Resource temporarily unavailable", "stop that one"),
            ("IO error: lock hold by current process, acquire time 1 acquiring thread 2: /d/db/LOCK", "stop that one"),
            ("Invalid argument: /d/db: does not exist (create_if_missing is false)", "has lost its database"),
            ("IO error: No such file or directory: While opening /d/db/MANIFEST-1", "has lost its database"),
            ("IO error: Input/output error: While pread", "check the disk"),
            ("Corruption: checksum\nmismatch", "damaged (Corruption: checksum mismatch)"),
        ];
        for (cause, advice) in cases {
            let line = OpenError::from_text(Path::new("/d"), cause).to_string();
            assert!(line.contains(advice) && line.contains("\"/d\"") && !line.contains('\n'), "{cause:?}: {line:?}");
        }
    }
}
