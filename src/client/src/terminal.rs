//! Output to the operator, prompts for confirmation, and files that the operator names.

use std::fs;
use std::path::Path;

use anyhow::{Context, bail};
use cfgserver_io::output;
use serde::Serialize;

/// What is said when a change was refused, or not wanted.
pub const NOTHING_DONE: &str = "Nothing was done.";

/// Asks the operator at the terminal.
pub fn is_agreed(question: &str) -> std::io::Result<bool> {
    let is_yes = |answer: &str| matches!(answer.to_ascii_lowercase().as_str(), "y" | "yes");
    is_answered(&format!("{question} [y/N] "), is_yes)
}

/// Asks the operator; whether the answer is the wanted one.
pub fn is_answered(question: &str, is_wanted: impl FnOnce(&str) -> bool) -> std::io::Result<bool> {
    use std::io::BufRead;

    say(question);
    let mut line = String::new();
    std::io::stdin().lock().read_line(&mut line)?;
    let is_answered = is_wanted(line.trim());
    if !is_answered {
        say(&format!("{NOTHING_DONE}\n"));
    }
    Ok(is_answered)
}

pub fn say(text: &str) {
    output::print(text);
}

/// Prints a text without control characters: texts of instances and operators may have any.
pub fn say_plainly(text: &str) {
    let shown = |letter: char| {
        if letter.is_control() && letter != '\n' {
            ' '
        } else {
            letter
        }
    };
    let text: String = text.chars().map(shown).collect();
    say(&text);
}

/// Prints a document as JSON, or as a text for people.
pub fn say_document(json: bool, document: &impl Serialize, text: impl FnOnce() -> String) -> anyhow::Result<()> {
    match json {
        true => say_plainly(&format!("{}\n", serde_json::to_string(document)?)),
        false => say_plainly(&text()),
    }
    Ok(())
}

/// A text about a number; empty for 0.
pub fn unless_zero(number: u64, text: impl FnOnce(u64) -> String) -> String {
    match number {
        0 => String::new(),
        some => text(some),
    }
}

/// Reads a configuration file. One of another kind may be too large for the memory: `largest` says what it cannot be.
pub fn read_file(path: &Path, largest: &str) -> anyhow::Result<Vec<u8>> {
    /// Ten thousand groups have two megabytes.
    const BYTES_MAX: u64 = 64 << 20;
    let context = || format!("cannot read {}", path.display());
    let facts = fs::metadata(path).with_context(context)?;
    if facts.is_file() && facts.len() > BYTES_MAX {
        bail!("{}: larger than {largest}", path.display());
    }
    fs::read(path).with_context(context)
}
