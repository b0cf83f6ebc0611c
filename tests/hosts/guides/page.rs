//! A page of the manual, as the commands and files that a reader takes from it.

use std::collections::VecDeque;
use std::fs;
use std::path::Path;

/// Programs with which a command begins.
const PROGRAMS: [&str; 4] = ["cfgserver ", "install ", "redis-cli ", "systemctl "];

pub(crate) struct Page {
    name: &'static str,
    /// Commands and files that were not taken yet.
    left: VecDeque<String>,
}

impl Page {
    pub(crate) fn open(name: &'static str) -> Self {
        Self { name, left: snippets(&read(name)) }
    }

    /// The part of a page from the heading `first` up to the heading `next`, or else to the end. Headings include their `#`.
    pub(crate) fn between(name: &'static str, first: &str, next: Option<&str>) -> Self {
        let text = format!("\n{}", read(name));
        let find =
            |heading: &str| text.find(&format!("\n{heading}\n")).unwrap_or_else(|| panic!("{name} lacks {heading}"));
        Self { name, left: snippets(&text[find(first)..next.map_or(text.len(), find)]) }
    }

    /// The next one, which begins so: another order, or a command between them, is a change that the test has to follow.
    #[track_caller]
    pub(crate) fn take(&mut self, beginning: &str) -> String {
        let next = self.left.pop_front().unwrap_or_default();
        assert!(next.starts_with(beginning), "{}: `{beginning}` was wanted, `{next}` stands there", self.name);
        next
    }

    /// Leaves out everything before the first one that begins so.
    pub(crate) fn skip_to(&mut self, beginning: &str) {
        while self.left.pop_front_if(|next| !next.starts_with(beginning)).is_some() {}
    }

    /// The command of the next example, which shows its output too.
    #[track_caller]
    pub(crate) fn take_example(&mut self, command: &str) -> String {
        self.take(&format!("$ {command}\n"));
        command.to_owned()
    }

    /// Everything was typed.
    #[track_caller]
    pub(crate) fn end(self) {
        assert!(self.left.is_empty(), "{}: nobody has typed {:?}", self.name, self.left);
    }
}

fn read(name: &str) -> String {
    fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("docs").join(name)).unwrap()
}

/// Each line of an indented block of commands, each other indented block as a whole, and each whole command within a sentence.
fn snippets(text: &str) -> VecDeque<String> {
    let mut found = VecDeque::new();
    let mut block = String::new();
    for line in text.lines().chain(["."]) {
        // The output of an example may have empty lines.
        if line.is_empty() && block.starts_with("$ ") {
            continue;
        }
        if let Some(code) = line.strip_prefix("    ") {
            // Blocks within lists are indented further.
            block.push_str(code.trim_start());
            block.push('\n');
            continue;
        }
        found.extend(parts(&std::mem::take(&mut block)));
        // A command in a sentence can be broken between two lines nowhere: the manual wraps at blanks outside of code.
        let spans = line.split('`').skip(1).step_by(2);
        let is_whole = |span: &&str| PROGRAMS.iter().any(|name| span.starts_with(name)) && span.split(' ').count() > 2;
        found.extend(spans.filter(is_whole).map(str::to_owned));
    }
    found
}

/// The commands of a block, or the block if it is a file.
fn parts(block: &str) -> Vec<String> {
    let is_command = |line: &str| line.starts_with('(') || PROGRAMS.iter().any(|name| line.starts_with(name));
    if block.is_empty() {
        return Vec::new();
    }
    if !is_command(block) {
        return vec![block.to_owned()];
    }
    let joined = block.replace("\\\n", "");
    joined.lines().map(str::to_owned).collect()
}
