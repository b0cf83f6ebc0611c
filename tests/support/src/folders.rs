//! The folders in which `scripts/lib/clients` has installed libraries.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::skip;

pub struct Folders(BTreeMap<String, PathBuf>);

impl Folders {
    /// Installs nothing.
    pub fn find() -> Self {
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../scripts/lib/clients");
        let output = Command::new(script).arg("--find").output().expect("scripts/lib/clients runs");
        let text = String::from_utf8_lossy(&output.stdout);
        let pairs = text.lines().filter_map(|line| line.split_once(' '));
        Self(pairs.map(|(name, folder)| (name.to_owned(), folder.into())).collect())
    }

    /// Says what is missing if there is no such folder.
    pub fn get(&self, name: &str) -> Option<&Path> {
        let found = self.0.get(name).map(PathBuf::as_path);
        if found.is_none() {
            skip(&format!("the clients for {name} are not installed (scripts/lib/clients)"));
        }
        found
    }
}
