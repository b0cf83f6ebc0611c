//! Saves the writes lost in a switch as files, by default in the data directory.
//!
//! The files may contain passwords and personal data, so only the node's user can read them. When
//! their total size exceeds the limit, or leaves Raft too little room, the oldest are deleted.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use bytes::Bytes;
use cfgserver_io::files::DiskSpace;
use cfgserver_model::DISK_RESERVE_BYTES;
use cfgserver_model::{Address, Fork, Group};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

/// Maximum number of chunks queued for the disk. When the queue is full, the reader blocks for at
/// most a second.
const WAITING_MAX: usize = 16;
const ENDING: &str = ".resp";
const UNFINISHED: &str = ".part";
/// Maximum number of characters of the group name in a file name.
const NAME_MAX: usize = 100;
/// The folder in the data directory, unless the operator names another.
const DEFAULT_FOLDER: &str = "lost-writes";

/// The directory in which lost writes are saved, with its size limit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LostWritesFolder {
    pub path: PathBuf,
    /// Maximum total size of all files.
    pub bytes_max: u64,
    data_dir: PathBuf,
    /// Space that must stay free if `path` is on the disk of `data_dir`.
    reserve_bytes: u64,
}

/// A lost-writes file that is being written.
pub(super) struct LostWritesFileWriter {
    pub(super) file: String,
    /// Accepts the lost commands, as chunks of RESP.
    pub(super) chunks: mpsc::Sender<Bytes>,
    written: JoinHandle<io::Result<bool>>,
}

impl LostWritesFolder {
    /// Returns the folder of a node, or `None` if the limit leaves room for nothing.
    pub fn new(data_dir: &Path, path: Option<PathBuf>, bytes_max: u64) -> Option<Self> {
        if bytes_max == 0 {
            return None;
        }
        let path = path.unwrap_or_else(|| data_dir.join(DEFAULT_FOLDER));
        Some(Self { path, bytes_max, data_dir: data_dir.to_owned(), reserve_bytes: DISK_RESERVE_BYTES })
    }

    fn create_dir(&self) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(&self.path)
    }

    /// Creates the directory if it is missing, and checks that it is writable.
    pub fn prepare(&self) -> io::Result<()> {
        self.create_dir()?;
        let probe = self.path.join(format!("probe{UNFINISHED}"));
        create(&probe)?;
        fs::remove_file(probe)
    }

    /// Starts a file for the writes that `address` accepted after diverging at `fork`. The same
    /// writes always get the same file name.
    pub(super) fn save(&self, group: &Group, address: Address, fork: &Fork) -> LostWritesFileWriter {
        let letter = |letter: char| {
            if letter.is_ascii_alphanumeric() || letter == '-' { letter } else { '_' }
        };
        let name: String = group.name.as_str().chars().take(NAME_MAX).map(letter).collect();
        let (ip, port) = (address.ip.to_string().replace(':', "_"), address.port);
        // Offsets repeat after a restart: without the history, a later loss could replace the file of an older report.
        let history: String = fork.replid.chars().take(8).map(letter).collect();
        let file = format!("{name}.{}.{ip}-{port}.{history}-{}{ENDING}", group.id.0, fork.first);
        let (parts, waiting) = mpsc::channel(WAITING_MAX);
        let (folder, name) = (self.clone(), file.clone());
        let written = tokio::task::spawn_blocking(move || folder.write(&name, waiting));
        LostWritesFileWriter { file, chunks: parts, written }
    }

    /// Writes chunks to a file until an empty chunk ends it. Returns false if there was no data.
    fn write(&self, name: &str, mut parts: mpsc::Receiver<Bytes>) -> io::Result<bool> {
        let Some(first) = parts.blocking_recv().filter(|part| !part.is_empty()) else {
            return Ok(false);
        };
        let unfinished = self.path.join(format!("{name}{UNFINISHED}"));
        let written = self.write_all(&unfinished, first, &mut parts);
        let done = written.and_then(|()| fs::rename(&unfinished, self.path.join(name)));
        if done.is_err() {
            _ = fs::remove_file(&unfinished);
        }
        done.map(|()| true)
    }

    fn write_all(&self, path: &Path, first: Bytes, parts: &mut mpsc::Receiver<Bytes>) -> io::Result<()> {
        // The disk may have been full when the node started.
        self.create_dir()?;
        let mut file = create(path)?;
        let (mut size, mut part) = (0, first);
        while !part.is_empty() {
            size += part.len() as u64;
            if size > self.bytes_max {
                let limit = self.bytes_max;
                return Err(io::Error::other(format!("the lost writes exceed the limit of {limit} bytes")));
            }
            self.make_room(size, part.len() as u64, path)?;
            file.write_all(&part)?;
            let next = parts.blocking_recv();
            part = next.ok_or_else(|| io::Error::other("the lost writes were not read completely"))?;
        }
        // Skip fsync: the instance is waiting, and only a power loss on this node within seconds would lose the file.
        Ok(())
    }

    /// Returns how much more space the disk needs so that `bytes` can be written without touching Raft's reserve.
    fn shortage(&self, bytes: u64) -> io::Result<u64> {
        if fs::metadata(&self.path)?.dev() != fs::metadata(&self.data_dir)?.dev() {
            return Ok(0);
        }
        Ok((self.reserve_bytes + bytes).saturating_sub(free_bytes(&self.path)?))
    }

    /// Deletes the oldest files until the file `own` can grow by `growth` to `size`. Deletes none if that would not be enough.
    fn make_room(&self, size: u64, growth: u64, own: &Path) -> io::Result<()> {
        let mut files: Vec<(SystemTime, u64, PathBuf)> = Vec::new();
        for entry in fs::read_dir(&self.path)? {
            let entry = entry?;
            let (path, found) = match entry.metadata() {
                Ok(found) => (entry.path(), found),
                // A concurrent save has renamed or deleted this file.
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                Err(error) => return Err(error),
            };
            let is_ours = path.extension().is_some_and(|ending| ending == &ENDING[1..] || ending == &UNFINISHED[1..]);
            if is_ours && found.is_file() && path != own {
                files.push((found.modified()?, found.len(), path));
            }
        }
        files.sort();
        let others: u64 = files.iter().map(|(_, size, _)| size).sum();
        let mut excess = (size + others).saturating_sub(self.bytes_max).max(self.shortage(growth)?);
        if excess > others {
            let reserve_mib = self.reserve_bytes >> 20;
            let reason = format!("less than {reserve_mib} MiB would be left on the disk of the data directory");
            return Err(io::Error::new(io::ErrorKind::StorageFull, reason));
        }
        for (_, size, path) in files {
            if excess == 0 {
                break;
            }
            tracing::warn!(target: "cfgserver::control", file = %path.display(), "lost-writes file removed: size limit reached, or disk nearly full");
            match fs::remove_file(path) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => excess = excess.saturating_sub(size),
            }
        }
        Ok(())
    }

    /// Reads up to `bytes_max` bytes of a saved file from `offset`. The result is empty at the end
    /// of the file.
    pub fn read(&self, name: &str, offset: u64, bytes_max: usize) -> io::Result<Vec<u8>> {
        if name.contains('/') || !name.ends_with(ENDING) {
            return Err(io::ErrorKind::NotFound.into());
        }
        let mut file = File::open(self.path.join(name))?;
        file.seek(SeekFrom::Start(offset))?;
        let mut part = Vec::new();
        file.take(bytes_max as u64).read_to_end(&mut part)?;
        Ok(part)
    }
}

impl LostWritesFileWriter {
    /// Waits until everything is written. Returns the file name, or `None` if there was no data.
    pub(super) async fn finish(self) -> io::Result<Option<String>> {
        // Sending fails only if the writer has exited, and its error is returned below.
        _ = self.chunks.send(Bytes::new()).await;
        let written = self.written.await.map_err(io::Error::other)??;
        Ok(written.then_some(self.file))
    }
}

fn free_bytes(path: &Path) -> io::Result<u64> {
    Ok(DiskSpace::of(&File::open(path)?)?.free_bytes)
}

fn create(path: &Path) -> io::Result<File> {
    OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(path)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    fn folder(bytes_max: u64) -> (tempfile::TempDir, LostWritesFolder) {
        let dir = tempfile::tempdir().unwrap();
        let folder =
            LostWritesFolder { reserve_bytes: 0, ..LostWritesFolder::new(dir.path(), None, bytes_max).unwrap() };
        folder.prepare().unwrap();
        (dir, folder)
    }

    fn write(folder: &LostWritesFolder, name: &str, parts: &[&'static str]) -> io::Result<bool> {
        let (sender, receiver) = mpsc::channel(8);
        for part in parts {
            sender.try_send(Bytes::from_static(part.as_bytes())).unwrap();
        }
        drop(sender);
        folder.write(name, receiver)
    }

    #[test]
    fn writes_that_were_not_all_read_are_not_saved() {
        let (_dir, folder) = folder(100);
        let error = write(&folder, "a.resp", &["one ", "two"]).unwrap_err().to_string();
        assert!(error.contains("not read completely"), "{error}");
        assert_eq!(fs::read_dir(&folder.path).unwrap().count(), 0);
    }

    #[test]
    fn only_the_user_of_the_node_can_read_lost_writes() {
        let (_dir, folder) = folder(100);
        assert!(write(&folder, "a.resp", &["one ", "two", ""]).unwrap());
        assert!(!write(&folder, "none.resp", &[]).unwrap());
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!((mode(&folder.path), mode(&folder.path.join("a.resp"))), (0o700, 0o600));
        assert_eq!(folder.read("a.resp", 4, 2).unwrap(), b"tw");
        assert_eq!(folder.read("a.resp", 7, 2).unwrap(), b"");
        for other in ["../a.resp", "a", "none.resp"] {
            assert!(folder.read(other, 0, 9).is_err(), "{other}");
        }
    }

    #[test]
    fn a_full_disk_refuses_the_first_chunk_and_keeps_older_files() {
        let (_dir, mut folder) = folder(100);
        write(&folder, "a.resp", &["1234", ""]).unwrap();
        folder.reserve_bytes = 1 << 60;
        let (sender, receiver) = mpsc::channel(1);
        sender.try_send(Bytes::from_static(b"1234")).unwrap();
        assert_eq!(folder.write("b.resp", receiver).unwrap_err().kind(), io::ErrorKind::StorageFull);
        assert!(sender.is_closed(), "the reader must not wait for the disk");
        let names: Vec<_> = fs::read_dir(&folder.path).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        assert_eq!(names, ["a.resp"]);
    }

    #[test]
    fn the_oldest_file_goes_if_that_restores_the_reserve_for_raft() {
        const GIB: u64 = 1 << 30;
        let (_dir, mut folder) = folder(1_000 * GIB);
        // A sparse file, and far larger than what other programs write to this disk meanwhile.
        create(&folder.path.join("a.resp")).unwrap().set_len(200 * GIB).unwrap();
        folder.reserve_bytes = free_bytes(&folder.path).unwrap() + 100 * GIB;
        assert!(write(&folder, "b.resp", &["1234", ""]).unwrap());
        assert!(!folder.path.join("a.resp").exists());
    }

    #[test]
    fn a_folder_that_could_not_be_created_at_the_start_is_created_later() {
        let (_dir, folder) = folder(100);
        fs::remove_dir(&folder.path).unwrap();
        assert!(write(&folder, "a.resp", &["1234", ""]).unwrap());
    }

    #[test]
    fn the_oldest_files_go_when_there_are_too_many() {
        let (_dir, folder) = folder(10);
        for (name, text) in [("c.resp", "1234"), ("b.resp", "1234"), ("a.resp", "1234")] {
            write(&folder, name, &[text, ""]).unwrap();
            let seconds = if name == "c.resp" { 1 } else { 2 };
            let at = SystemTime::UNIX_EPOCH + std::time::Duration::from_secs(seconds);
            File::options().write(true).open(folder.path.join(name)).unwrap().set_modified(at).unwrap();
        }
        let exists = |name: &str| folder.path.join(name).exists();
        assert_eq!(["a.resp", "b.resp", "c.resp"].map(exists), [true, true, false]);
        let error = write(&folder, "d.resp", &["123456", "123456"]).unwrap_err().to_string();
        assert!(error.contains("limit of 10 bytes"), "{error}");
        assert!(!exists("d.resp.part"));
    }
}
