//! Expected files below `tests/golden`: compared, or written anew.

use std::fs;
use std::path::Path;

/// Whether expected output is written anew instead of compared: golden files, transcripts and scenarios alike.
pub fn updates_expected() -> bool {
    std::env::var("CFGSERVER_UPDATE_EXPECTED").is_ok_and(|value| value == "1")
}

/// Compares bytes with a file below `tests/golden`, or writes it.
pub fn file(name: &str, bytes: &[u8]) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../golden").join(name);
    if updates_expected() {
        fs::write(&path, bytes).unwrap();
    }
    let golden = fs::read(&path).unwrap_or_default();
    if golden == bytes {
        return;
    }
    let (text, golden) = (String::from_utf8_lossy(bytes), String::from_utf8_lossy(&golden));
    let lines = golden.lines().map(Some).chain(std::iter::repeat(None));
    let mut pairs = text.lines().zip(lines).enumerate();
    let first = pairs.find(|(_, (now, then))| Some(*now) != *then);
    panic!(
        "{} is not what the code writes; the first difference: {first:?}\n\
         Regenerate with `CFGSERVER_UPDATE_EXPECTED=1 scripts/test --only unit golden`, and read the diff: old bytes must stay readable.",
        path.display()
    );
}
