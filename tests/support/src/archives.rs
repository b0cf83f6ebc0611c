//! The archives in `tests/golden`: directories that earlier versions have written.

use std::path::{Path, PathBuf};
use std::process::Command;

pub fn path(name: &str) -> PathBuf {
    crate::repository::path(&format!("tests/golden/{name}.tar.gz"))
}

/// Packs a data directory, without the diagnostic files of RocksDB.
pub fn pack(name: &str, folder: &Path) {
    tar(folder, &["--exclude=LOG*", "--exclude=OPTIONS*", "-c", "."], name);
}

/// Unpacks into an existing folder. Files get the current time, so that none has expired.
pub fn unpack(name: &str, folder: &Path) {
    tar(folder, &["--touch", "--no-same-owner", "-x"], name);
}

fn tar(folder: &Path, arguments: &[&str], name: &str) {
    let mut tar = Command::new("tar");
    tar.current_dir(folder).arg("-zf").arg(path(name)).args(arguments);
    assert!(tar.status().unwrap().success(), "{tar:?}");
}
