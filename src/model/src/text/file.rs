//! Decodes user-edited text files, whichever editor saved them.
//!
//! Byte order marks, UTF-16 and CR line endings are normalized, so that a file means the same in
//! each form. Opening and parsing files is left to the callers.

use std::borrow::Cow;

/// A character that is not encoded in UTF-8.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid UTF-8 character: save the file as UTF-8")]
pub struct NotUtf8 {
    /// The line number, starting at 1.
    pub line: usize,
}

const MARK: &[u8] = "\u{feff}".as_bytes();

/// The content of a file as text.
///
/// Comments (`#` to the end of the line) may be in any encoding: bytes that are not UTF-8 are read as Latin-1.
pub fn read(content: &[u8]) -> Result<String, NotUtf8> {
    let bytes = decode(content);
    let mut text = String::with_capacity(bytes.len());
    for (line, bytes) in (1..).zip(bytes.split_inclusive(|byte| *byte == b'\n')) {
        let good = bytes.utf8_chunks().next().map_or("", |chunk| chunk.valid());
        let rest = &bytes[good.len()..];
        if !rest.is_empty() && !is_comment(good.as_bytes()) {
            return Err(NotUtf8 { line });
        }
        text.push_str(good);
        text.extend(rest.iter().copied().map(char::from));
    }
    Ok(text)
}

/// Normalizes a file's encoding to UTF-8 without validating it, for readers that accept arbitrary
/// bytes in a line.
pub fn decode(content: &[u8]) -> Cow<'_, [u8]> {
    let mut bytes = match utf16(content) {
        Some(text) => Cow::Owned(text.into_bytes()),
        None => Cow::Borrowed(content),
    };
    // Concatenated files have a byte order mark in front of the first line of each.
    if bytes.windows(MARK.len()).any(|window| window == MARK) {
        let lines = bytes.split_inclusive(|byte| *byte == b'\n');
        bytes = Cow::Owned(lines.flat_map(without_mark).copied().collect());
    }
    if bytes.contains(&b'\r') && !bytes.contains(&b'\n') {
        let line_feed = |byte: &u8| if *byte == b'\r' { b'\n' } else { *byte };
        bytes = Cow::Owned(bytes.iter().map(line_feed).collect());
    }
    bytes
}

fn without_mark(line: &[u8]) -> &[u8] {
    line.strip_prefix(MARK).unwrap_or(line)
}

/// Decodes UTF-16 with a byte order mark, or without one if the first character is ASCII. `None` for everything else.
fn utf16(content: &[u8]) -> Option<String> {
    let from_bytes = match content {
        [0xff, 0xfe, ..] | [1..=0xff, 0, ..] => u16::from_le_bytes,
        [0xfe, 0xff, ..] | [0, 1..=0xff, ..] => u16::from_be_bytes,
        _ => return None,
    };
    let (units, rest) = content.as_chunks::<2>();
    let units: Vec<u16> = units.iter().copied().map(from_bytes).collect();
    let text = String::from_utf16(&units).ok()?;
    (rest.is_empty() && !text.contains('\0')).then_some(text)
}

/// Whether the text after `begin` is a comment: `begin` has a `#` outside quotes.
fn is_comment(begin: &[u8]) -> bool {
    let quotes = |part: &[u8], quote: u8| part.iter().filter(|byte| **byte == quote).count();
    let opens = |at: &usize| {
        let before = &begin[..*at];
        begin[*at] == b'#'
            && before.last().is_none_or(u8::is_ascii_whitespace)
            && quotes(before, b'"') % 2 == 0
            && quotes(before, b'\'') % 2 == 0
    };
    (0..begin.len()).any(|at| opens(&at))
}

/// Returns a likely, easily overlooked reason why a line fails to parse: an invisible or look-alike
/// character, a code fence, or a placeholder. The message never contains a value from the line.
pub fn diagnose_line(line: &str) -> Option<String> {
    if line.trim_start().starts_with("```") {
        return Some("the line is a Markdown code fence: delete it".to_owned());
    }
    let found = line.chars().find_map(|letter| {
        let what = match letter {
            '\u{a0}' | '\u{2000}'..='\u{200a}' | '\u{202f}' | '\u{205f}' | '\u{3000}' => {
                "a no-break or wide space, which only looks like a space"
            }
            '\u{1}'..='\u{8}'
            | '\u{e}'..='\u{1f}'
            | '\u{7f}'
            | '\u{ad}'
            | '\u{200b}'..='\u{200f}'
            | '\u{202a}'..='\u{202e}'
            | '\u{2060}'..='\u{2064}'
            | '\u{feff}' => "an invisible character",
            '\u{2018}'..='\u{201f}' => "a typographic quote instead of a plain one",
            '\u{2010}'..='\u{2015}' | '\u{2212}' => "a typographic dash instead of a plain one",
            _ => return None,
        };
        Some(format!("the line contains {what}, U+{:04X}: retype it", u32::from(letter)))
    });
    let unfilled = || "the line contains an unexpanded placeholder: replace it with the value".to_owned();
    found.or_else(|| has_placeholder(line).then(unfilled))
}

/// Whether a text has a template variable: `${NAME}`, `{{ name }}` or `<% name %>`.
pub fn has_placeholder(text: &str) -> bool {
    [("${", "}"), ("{{", "}}"), ("<%", "%>")].iter().any(|(open, close)| {
        let inside = text.split_once(open).and_then(|(_, rest)| rest.split_once(close));
        inside.is_some_and(|(name, _)| name.contains(|letter: char| letter.is_ascii_alphabetic()))
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used)]
mod tests {
    use super::*;

    const TEXT: &str = "# f\u{fc}r den Laden\nnode-id = 1\n";

    fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    #[test]
    fn a_file_means_the_same_in_each_encoding() {
        let marked = format!("\u{feff}{TEXT}");
        for content in [
            TEXT.as_bytes().to_vec(),
            marked.clone().into_bytes(),
            utf16(&marked, u16::to_le_bytes),
            utf16(&marked, u16::to_be_bytes),
            utf16(TEXT, u16::to_le_bytes),
            utf16(TEXT, u16::to_be_bytes),
            TEXT.replace('\n', "\r").into_bytes(),
            // Latin-1.
            TEXT.chars().map(|letter| u8::try_from(letter).unwrap()).collect(),
        ] {
            assert_eq!(read(&content).as_deref(), Ok(TEXT), "{content:x?}");
        }
        assert_eq!(read(b"\xef\xbb\xbfa\r\n\xef\xbb\xbfb\r\n").as_deref(), Ok("a\r\nb\r\n"));
        assert_eq!(read(b"").as_deref(), Ok(""));
        assert_eq!(read(b"\xef\xbb\xbf").as_deref(), Ok(""));
    }

    #[test]
    fn a_value_in_another_encoding_is_refused_with_its_line() {
        for content in [&b"a = 1\nb = \"caf\xe9\"\n"[..], b"a = 1\nb = \"# caf\xe9\"\n", b"a = 1\nb = c#caf\xe9\n"] {
            assert_eq!(read(content), Err(NotUtf8 { line: 2 }), "{content:x?}");
        }
    }

    #[test]
    fn bytes_that_only_begin_like_utf16_are_unchanged() {
        for content in [&b"\xff\xfea"[..], b"\xff\xfe\x00\xd8", b"a\0b", b"\0", b"\xff\xfe\0\0"] {
            assert_eq!(decode(content), content, "{content:x?}");
        }
    }

    #[test]
    fn invisible_characters_and_placeholders_are_named() {
        for (line, part) in [
            ("node-id =\u{a0}1", "a no-break or wide space, which only looks like a space, U+00A0"),
            ("port 1\u{200b}", "an invisible character, U+200B"),
            ("a = \u{201c}b\u{201d}", "a typographic quote instead of a plain one, U+201C"),
            ("node\u{2013}id = 1", "a typographic dash instead of a plain one, U+2013"),
            ("\u{1b}[32mport 1", "an invisible character, U+001B"),
            ("```toml", "a Markdown code fence"),
            ("port ${PORT}", "an unexpanded placeholder"),
            ("port {{ port }}", "an unexpanded placeholder"),
            ("port <%= port %>", "an unexpanded placeholder"),
        ] {
            let found = diagnose_line(line).unwrap();
            assert!(found.contains(part), "{found}");
        }
        for line in ["port 1", "a {} ${} $x {{}}", "caf\u{e9}", "} ${ a"] {
            assert_eq!(diagnose_line(line), None, "{line}");
        }
    }
}
