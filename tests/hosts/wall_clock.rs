//! The wall clock of one process, which the runner sets (libfaketime).

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The file from which the library reads by how many seconds the clock is off.
pub(crate) struct WallClock(PathBuf);

impl WallClock {
    /// A clock that is right until it is set.
    pub(crate) fn new(folder: &Path) -> Self {
        let clock = Self(folder.join("clock"));
        clock.set("+0");
        clock
    }

    /// "-3600" is an hour back.
    pub(crate) fn set(&self, offset: &str) {
        let next = self.0.with_extension("next");
        fs::write(&next, offset).unwrap();
        fs::rename(&next, &self.0).unwrap();
    }

    /// Gives it to what `env` starts: nothing, if the library is not installed.
    pub(crate) fn give(&self, env: &mut Command) {
        let Some(library) = library() else { return };
        env.arg(format!("LD_PRELOAD={}", library.display()));
        env.arg(format!("FAKETIME_TIMESTAMP_FILE={}", self.0.display()));
        // A monotonic clock does not go back.
        env.args(["FAKETIME_NO_CACHE=1", "FAKETIME_DONT_FAKE_MONOTONIC=1", "DONT_FAKE_MONOTONIC=1"]);
    }
}

/// The library that lies to one process about the wall clock.
pub(crate) fn library() -> Option<PathBuf> {
    let folders = fs::read_dir("/usr/lib").ok()?.flatten();
    let mut found = folders.map(|folder| folder.path().join("faketime/libfaketimeMT.so.1"));
    found.find(|path| path.exists())
}
