//! The files of this repository, for tests of any package.

use std::fs;
use std::path::{Path, PathBuf};

/// Returns the full path of a file or folder, given from the top of the repository.
pub fn path(from_top: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(from_top)
}

fn rust_files(folder: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            files.extend(rust_files(&path));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            files.push(path);
        }
    }
    files.sort();
    files
}

/// The Rust files below a folder of the repository, with their texts.
pub fn rust_sources(folder: &str) -> Vec<(String, String)> {
    let root = path(folder);
    let files = rust_files(&root);
    assert!(!files.is_empty(), "no files in {folder}");
    files
        .into_iter()
        .map(|file| {
            let name = file.strip_prefix(&root).unwrap().to_string_lossy().into_owned();
            (name, fs::read_to_string(&file).unwrap())
        })
        .collect()
}
