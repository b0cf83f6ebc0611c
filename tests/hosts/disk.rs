//! A small disk of one host, which can be filled or made read-only.

use std::fs;
use std::path::{Path, PathBuf};

use crate::enclosure::run;

pub(crate) struct Disk {
    folder: PathBuf,
    is_protected: bool,
}

impl Disk {
    /// Mounts an empty one.
    pub(crate) fn new(folder: &Path, mib: u64) -> Self {
        fs::create_dir_all(folder).unwrap();
        run(&format!("mount -t tmpfs -o size={mib}m tmpfs {}", folder.display()));
        Self { folder: folder.to_owned(), is_protected: false }
    }

    /// Where its user keeps files.
    pub(crate) fn data(&self) -> PathBuf {
        self.folder.join("data")
    }

    fn ballast(&self) -> PathBuf {
        self.folder.join("ballast")
    }

    /// Fills it to the last byte.
    pub(crate) fn fill(&self) {
        let mut file = fs::File::create(self.ballast()).unwrap();
        for size in [1 << 20, 4096, 1] {
            let block = vec![0; size];
            while std::io::Write::write_all(&mut file, &block).is_ok() {}
        }
    }

    /// Takes away what fills it; the data of its user stay.
    pub(crate) fn make_room(&self) {
        let _ = fs::remove_file(self.ballast());
    }

    /// Deletes the data of its user, who must not run.
    pub(crate) fn lose_data(&self) {
        let _ = fs::remove_dir_all(self.data());
    }

    /// Makes it read-only, or writable again. A disk in use cannot be: its user must not run.
    pub(crate) fn write_protect(&mut self, protect: bool) {
        if self.is_protected != protect {
            let mode = if protect { "ro" } else { "rw" };
            run(&format!("mount -o remount,bind,{mode} {}", self.folder.display()));
            self.is_protected = protect;
        }
    }
}
