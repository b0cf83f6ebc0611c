//! Quoting for the commands that the program offers for pasting into a POSIX shell.
//!
//! [`word`] quotes. The other functions also keep a leading `-` from being read as an option, each
//! for one position in a command. Ordinary names are returned unchanged.

use std::fmt::{Display, Write};
use std::path::Path;

/// Quotes `text`, if necessary, so that a shell passes it on unchanged as one argument.
pub fn word(text: impl Display) -> String {
    quote(text.to_string().as_bytes())
}

/// Formats a name as the last argument of a command.
pub fn operand(name: impl Display) -> String {
    operand_with(name, "")
}

/// Formats a name and the options that follow it, which are quoted already. If the name needs
/// `--`, the options come first.
pub fn operand_with(name: impl Display, options: &str) -> String {
    let name = name.to_string();
    let quoted = word(&name);
    match (name.starts_with('-'), options) {
        (false, "") => quoted,
        (false, _) => format!("{quoted} {options}"),
        (true, "") => format!("-- {quoted}"),
        (true, _) => format!("{options} -- {quoted}"),
    }
}

/// Formats a long option, such as `--pool`, with its value.
pub fn option(flag: &str, value: impl Display) -> String {
    let value = value.to_string();
    let separator = if value.starts_with('-') { '=' } else { ' ' };
    format!("{flag}{separator}{}", word(value))
}

/// Formats a path for any position in a command. It need not be UTF-8.
pub fn path(path: impl AsRef<Path>) -> String {
    let bytes = path.as_ref().as_os_str().as_encoded_bytes();
    let folder: &[u8] = if bytes.starts_with(b"-") { b"./" } else { b"" };
    quote(&[folder, bytes].concat())
}

/// Formats paths as consecutive arguments.
pub fn paths(paths: &[impl AsRef<Path>]) -> String {
    let words: Vec<String> = paths.iter().map(path).collect();
    words.join(" ")
}

fn quote(bytes: &[u8]) -> String {
    let is_plain = |letter: char| letter.is_alphanumeric() || "-_./:,@%+=".contains(letter);
    match std::str::from_utf8(bytes) {
        // Quote a leading `=`: zsh expands `=name` to the path of a program.
        Ok(text) if !text.is_empty() && !text.starts_with('=') && text.chars().all(is_plain) => text.to_owned(),
        Ok(text) if !text.contains(char::is_control) => format!("'{}'", text.replace('\'', r"'\''")),
        _ => by_printf(bytes),
    }
}

/// Spells out bytes that do not survive a terminal and a clipboard. `$'...'` would be shorter, but
/// dash lacks it.
fn by_printf(bytes: &[u8]) -> String {
    // Command substitution drops trailing newlines, so append them literally after it.
    let newlines = bytes.iter().rev().take_while(|byte| **byte == b'\n').count();
    let mut text = String::from("\"$(printf '");
    for byte in &bytes[..bytes.len() - newlines] {
        match byte.is_ascii_alphanumeric() || b"_./".contains(byte) {
            true => text.push(char::from(*byte)),
            false => _ = write!(text, "\\{byte:03o}"),
        }
    }
    format!("{text}'){}\"", "\n".repeat(newlines))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ordinary_names_are_unchanged() {
        for name in ["orders-17", "10.1.0.7:6379", "::1", "a:1,b:2", "../a_b.toml", "zürich"] {
            assert_eq!([word(name), operand(name), path(name)], [name; 3]);
            assert_eq!(option("--only", name), format!("--only {name}"));
            assert_eq!(operand_with(name, "--check"), format!("{name} --check"));
        }
    }

    #[test]
    fn characters_that_a_shell_interprets_are_quoted() {
        for name in ["", "a b", "$a", "a*", "[::1]:6379", "a\"b", "~", "#a", "a;b", "{a}", "a\\", "=a", "a!"] {
            assert_eq!(word(name), format!("'{name}'"));
        }
        assert_eq!(word("it's"), r"'it'\''s'");
    }

    #[test]
    fn a_leading_dash_is_not_read_as_an_option() {
        assert_eq!(operand("-a"), "-- -a");
        assert_eq!(operand_with("-$a", "--check"), "--check -- '-$a'");
        assert_eq!(option("--only", "-$a"), "--only='-$a'");
        assert_eq!(paths(&["-a", "-b c"]), "./-a './-b c'");
    }

    #[test]
    fn unprintable_bytes_are_spelled_out() {
        assert_eq!(quote(b"a\xff%.toml"), r#""$(printf 'a\377\045.toml')""#);
        assert_eq!(word("a\tb\n"), "\"$(printf 'a\\011b')\n\"");
    }
}
