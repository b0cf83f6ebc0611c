//! This version continues from the state that released agents, keepers and relays have stored.
//!
//! `tests/golden/record` writes the archives, once per release. The data directories of nodes are tested in `raft/disk.rs`.

mod agent;
mod keeper;

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::world::Lab;

/// Unpacks a golden archive into a new folder. Files get the current time, so that none has expired.
fn unpack(lab: &Lab, name: &str) -> PathBuf {
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/golden/{name}.tar.gz"));
    let folder = lab.folder().join(name);
    std::fs::create_dir(&folder).unwrap();
    let mut tar = Command::new("tar");
    tar.args(["--touch", "--no-same-owner", "-xzf"]).arg(archive);
    assert!(tar.current_dir(&folder).status().unwrap().success(), "{tar:?}");
    folder
}
