//! Damages the files of a data directory.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::Path;

/// Changes a byte of every table in which the text stands, where it stands first.
pub fn spoil(dir: &Path, text: &[u8]) -> usize {
    let mut spoiled = 0;
    for entry in fs::read_dir(dir.join("db")).unwrap().map(Result::unwrap) {
        if entry.path().extension().is_none_or(|is| is != "sst") {
            continue;
        }
        let bytes = fs::read(entry.path()).unwrap();
        if let Some(place) = bytes.windows(text.len()).position(|window| window == text) {
            let file = fs::OpenOptions::new().write(true).open(entry.path()).unwrap();
            file.write_all_at(b"X", place as u64).unwrap();
            spoiled += 1;
        }
    }
    spoiled
}
