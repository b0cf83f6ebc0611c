//! Reads whole files, up to a limit, and replaces them atomically.
//!
//! A path that an operator gives may be a dump, a device such as `/dev/zero`, or a pipe. The last two report no size, so the bytes are
//! counted as they are read.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// Maximum size of `node.toml`, `agent.toml` and `client.toml`.
pub const CONFIG_BYTES_MAX: u64 = 1 << 20;

/// Mode of a file that only its owner can read.
pub const PRIVATE: u32 = 0o600;
/// Mode of a file that other users can read too, if the umask allows it.
pub const PUBLIC: u32 = 0o666;

const MIB: u64 = 1 << 20;

/// The size of a file system, and what is left of it for unprivileged users.
#[derive(Clone, Copy, Debug)]
pub struct DiskSpace {
    pub total_bytes: u64,
    pub free_bytes: u64,
}

impl DiskSpace {
    /// Returns the space of the file system that has this file or folder.
    pub fn of(file: &File) -> io::Result<Self> {
        let disk = rustix::fs::fstatvfs(file)?;
        Ok(Self {
            total_bytes: disk.f_blocks.saturating_mul(disk.f_frsize),
            free_bytes: disk.f_bavail.saturating_mul(disk.f_frsize),
        })
    }
}

/// Reads a file. One with more than `bytes_max` fails with [`io::ErrorKind::FileTooLarge`].
pub fn read(path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
    read_open(&File::open(path)?, bytes_max)
}

/// Like [`read`], for a file that is open and has not been read from.
pub fn read_open(file: &File, bytes_max: u64) -> io::Result<Vec<u8>> {
    if file.metadata()?.len() > bytes_max {
        return Err(too_large(bytes_max));
    }
    let mut content = Vec::new();
    file.take(bytes_max + 1).read_to_end(&mut content)?;
    if content.len() as u64 > bytes_max {
        return Err(too_large(bytes_max));
    }
    Ok(content)
}

/// Returns the error for a file with more than `bytes_max`.
pub fn too_large(bytes_max: u64) -> io::Error {
    io::Error::new(io::ErrorKind::FileTooLarge, format!("the file is larger than {}", in_words(bytes_max)))
}

fn in_words(bytes: u64) -> String {
    if bytes >= MIB && bytes.is_multiple_of(MIB) { format!("{} MiB", bytes / MIB) } else { format!("{bytes} bytes") }
}

/// One limit for several files that are held in memory together, such as a file and those that it includes.
#[derive(Debug)]
pub struct SharedLimit {
    bytes_max: u64,
    bytes_read: u64,
}

impl SharedLimit {
    pub fn new(bytes_max: u64) -> Self {
        Self { bytes_max, bytes_read: 0 }
    }

    /// Reads a file, if it fits into what the earlier files have left.
    pub fn read(&mut self, path: &Path) -> io::Result<Vec<u8>> {
        match read(path, self.bytes_max - self.bytes_read) {
            Ok(content) => {
                self.bytes_read += content.len() as u64;
                Ok(content)
            }
            Err(error) if error.kind() == io::ErrorKind::FileTooLarge && self.bytes_read > 0 => {
                let fault = format!("this file and those before it are larger than {}", in_words(self.bytes_max));
                Err(io::Error::new(error.kind(), fault))
            }
            Err(error) => Err(error),
        }
    }
}

/// Replaces a file with one that `write` fills, so that a reader sees either the old or the new content. A power loss may leave
/// it empty.
pub fn replace(path: &Path, mode: u32, write: impl FnOnce(&mut File) -> io::Result<()>) -> io::Result<()> {
    // The name is fixed, so that killed processes leave at most one draft behind.
    let mut draft = path.as_os_str().to_owned();
    draft.push(".cfgserver-new");
    // Do not reuse such a draft: it may have another mode, or be a link to another file.
    _ = fs::remove_file(&draft);
    let mut file = OpenOptions::new().write(true).create_new(true).mode(mode).open(&draft)?;
    write(&mut file).and_then(|()| fs::rename(&draft, path)).inspect_err(|_| _ = fs::remove_file(&draft))
}

/// Like [`replace`], for a file that must survive a power loss.
pub fn replace_durably(path: &Path, mode: u32, write: impl FnOnce(&mut File) -> io::Result<()>) -> io::Result<()> {
    replace(path, mode, |file| write(file).and_then(|()| file.sync_all()))?;
    sync_folder_of(path)
}

/// Makes the creation or renaming of a file durable.
pub fn sync_folder_of(path: &Path) -> io::Result<()> {
    File::open(path.with_file_name("."))?.sync_all()
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    fn a_replacement_follows_no_link_and_leaves_no_draft() {
        let folder = tempfile::tempdir().unwrap();
        let [path, draft, other] = ["a", "a.cfgserver-new", "b"].map(|name| folder.path().join(name));
        fs::write(&other, "other").unwrap();
        std::os::unix::fs::symlink(&other, &draft).unwrap();
        replace_durably(&path, PRIVATE, |file| file.write_all(b"first")).unwrap();
        replace(&path, PRIVATE, |_| Err(io::ErrorKind::StorageFull.into())).unwrap_err();
        assert_eq!([&path, &other].map(|file| fs::read_to_string(file).unwrap()), ["first", "other"]);
        assert!(!draft.exists());
        sync_folder_of(Path::new("relative")).unwrap();
    }

    #[test]
    fn a_file_is_read_up_to_its_limit() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "12345").unwrap();
        assert_eq!(read(file.path(), 5).unwrap(), b"12345");
        assert_eq!(read(file.path(), 4).unwrap_err().to_string(), "the file is larger than 4 bytes");
    }

    #[test]
    fn a_file_without_an_end_is_refused() {
        assert_eq!(read(Path::new("/dev/zero"), MIB).unwrap_err().to_string(), "the file is larger than 1 MiB");
    }

    #[test]
    fn files_that_share_a_limit_count_together() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "12345").unwrap();
        let mut limit = SharedLimit::new(10);
        limit.read(file.path()).unwrap();
        limit.read(file.path()).unwrap();
        let refusal = limit.read(file.path()).unwrap_err();
        assert_eq!(refusal.to_string(), "this file and those before it are larger than 10 bytes");
    }
}
