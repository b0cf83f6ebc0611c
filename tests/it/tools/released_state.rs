//! This version continues from the state that released agents, keepers and relays have stored, and from released backups.
//!
//! `tests/golden/record` writes the archives, once per release. The data directories of nodes are tested in `raft/disk.rs`.

mod agent;
mod backup;
mod keeper;

use std::path::PathBuf;

use cfgserver_test_support::{Lab, archives};

/// Unpacks a golden archive into a new folder of the lab.
fn unpack(lab: &Lab, name: &str) -> PathBuf {
    let folder = lab.folder().join(name);
    std::fs::create_dir(&folder).unwrap();
    archives::unpack(name, &folder);
    folder
}
