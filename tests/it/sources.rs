//! Reads the source code, for the rules that Cargo and clippy cannot check.

use std::fs;
use std::path::{Path, PathBuf};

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

/// The Rust files below a folder of the package, with their texts.
pub(crate) fn read_all(folder: &str) -> Vec<(String, String)> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join(folder);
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

/// What the leader says to instances is a conversation, which the simulators run as well: all but the look at
/// permissions.
#[test]
fn the_leader_speaks_with_instances_in_conversations_only() {
    const OTHERS: &[&str] = &["context.rs", "permissions.rs", "wiring.rs"];
    let speaking = read_all("src/node/src/leader").into_iter();
    let speaking = speaking.filter(|(path, source)| !OTHERS.contains(&path.as_str()) && source.contains(".links"));
    let speaking: Vec<String> = speaking.map(|(path, _)| path).collect();
    assert_eq!(speaking, [""; 0]);
}

#[test]
fn the_services_of_a_node_meet_through_board_and_events_only() {
    const SERVICES: [&str; 4] = ["server", "probe", "leader", "script_runner"];
    for (path, source) in read_all("src/node/src") {
        let own = path.split(['/', '.']).next().unwrap();
        let source = without_literals(&source);
        for other in SERVICES
            .iter()
            .filter(|other| SERVICES.contains(&own) && **other != own)
        {
            // From `server/a/b.rs`, three times `super` is the root of the crate.
            let roots = ["crate::".to_owned(), "super::".repeat(path.split('/').count())];
            let imports = |root: &String| source.contains(&format!("{root}{other}"));
            assert!(!roots.iter().any(imports), "{path} imports {other}");
        }
    }
}

/// The text with comments, strings and character literals blanked; line ends stay.
pub(crate) fn without_literals(source: &str) -> String {
    let letters: Vec<char> = source.chars().collect();
    let mut out = String::with_capacity(source.len());
    let mut at = 0;
    while at < letters.len() {
        let end = literal_end(&letters, at);
        if end == at {
            out.push(letters[at]);
            at += 1;
        } else {
            out.push(' ');
            out.extend(letters[at..end].iter().filter(|letter| **letter == '\n'));
            at = end;
        }
    }
    out
}

/// Where the comment or literal that starts at `at` ends; `at` itself when none starts there.
fn literal_end(letters: &[char], at: usize) -> usize {
    let next = letters.get(at + 1).copied();
    let after_name = at > 0 && (letters[at - 1].is_alphanumeric() || letters[at - 1] == '_');
    match (letters[at], next) {
        ('/', Some('/')) => find(letters, at, |letter| letter == '\n'),
        ('/', Some('*')) => block_comment_end(letters, at),
        ('"', _) => quoted_end(letters, at + 1, '"'),
        ('r', Some('"' | '#')) if !after_name || letters[at - 1] == 'b' => raw_end(letters, at),
        // A lifetime has no closing quote right after its letter.
        ('\'', Some('\\')) => quoted_end(letters, at + 1, '\''),
        ('\'', Some(_)) if letters.get(at + 2) == Some(&'\'') => at + 3,
        _ => at,
    }
}

fn find(letters: &[char], from: usize, stop: impl Fn(char) -> bool) -> usize {
    let mut at = from;
    while at < letters.len() && !stop(letters[at]) {
        at += 1;
    }
    at
}

fn quoted_end(letters: &[char], mut at: usize, quote: char) -> usize {
    while at < letters.len() && letters[at] != quote {
        at += if letters[at] == '\\' { 2 } else { 1 };
    }
    (at + 1).min(letters.len())
}

fn block_comment_end(letters: &[char], mut at: usize) -> usize {
    let mut depth = 0_usize;
    while at < letters.len() {
        match (letters[at], letters.get(at + 1)) {
            ('/', Some('*')) => {
                depth += 1;
                at += 2;
            }
            ('*', Some('/')) => {
                depth -= 1;
                at += 2;
                if depth == 0 {
                    return at;
                }
            }
            _ => at += 1,
        }
    }
    at
}

fn raw_end(letters: &[char], start: usize) -> usize {
    let open = find(letters, start + 1, |letter| letter != '#');
    if letters.get(open) != Some(&'"') {
        return start; // a raw identifier, r#type
    }
    let hashes = open - start - 1;
    let mut at = open + 1;
    while at < letters.len() {
        let closing = letters[at] == '"' && letters[at + 1..].iter().take_while(|l| **l == '#').count() >= hashes;
        at += 1;
        if closing {
            return at + hashes;
        }
    }
    at
}
