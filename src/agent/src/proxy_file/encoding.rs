//! Decodes a proxy's file, and encodes the edited text in the same encoding.

use cfgserver_model::text;

use crate::proxy_file::error::TemplateError;
use crate::proxy_file::scan::unsupported;

/// First of 256 private-use characters that represent bytes outside of UTF-8, as in comments in an old encoding.
const RAW_BYTE: u32 = 0x0010_ff00;
const MARK: char = '\u{feff}';

/// The character encoding of a proxy's config, preserved when the file is rewritten.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Encoding {
    /// UTF-8. Comments may contain invalid bytes.
    #[default]
    Utf8,
    Utf16 {
        big_endian: bool,
        /// Whether the file begins with a byte order mark.
        has_bom: bool,
    },
}

/// Decodes a config file, and returns its text and detected encoding.
pub fn decode(content: &[u8]) -> Result<(String, Encoding), TemplateError> {
    let text =
        text::read(content).map_err(|fault| TemplateError::new(fault.line, "invalid UTF-8: save the file as UTF-8"))?;
    if content.contains(&0) {
        for (big_endian, marked) in [(false, true), (true, true), (false, false), (true, false)] {
            let encoding = Encoding::Utf16 { big_endian, has_bom: marked };
            if encoding.encode(&text) == content {
                return Ok((text, encoding));
            }
        }
    }
    let mut text = String::with_capacity(content.len());
    for chunk in content.utf8_chunks() {
        if chunk.valid().chars().any(|letter| u32::from(letter) >= RAW_BYTE) {
            return Err(unsupported(1, "private-use characters"));
        }
        text.push_str(chunk.valid());
        let raw_byte = |byte: &u8| char::from_u32(RAW_BYTE + u32::from(*byte));
        text.extend(chunk.invalid().iter().filter_map(raw_byte));
    }
    Ok((text, Encoding::Utf8))
}

impl Encoding {
    pub fn encode(self, text: &str) -> Vec<u8> {
        let Self::Utf16 { big_endian, has_bom: marked } = self else {
            return utf8_bytes(text);
        };
        let to_bytes = if big_endian { u16::to_be_bytes } else { u16::to_le_bytes };
        let mut units = [0; 2];
        let mark = marked.then_some(MARK);
        let letters = mark.into_iter().chain(text.chars());
        let mut bytes = Vec::with_capacity(2 * text.len() + 2);
        for letter in letters {
            bytes.extend(letter.encode_utf16(&mut units).iter().flat_map(|unit| to_bytes(*unit)));
        }
        bytes
    }
}

/// UTF-8, with the raw bytes of comments restored.
fn utf8_bytes(text: &str) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(text.len());
    for letter in text.chars() {
        let raw_byte = u32::from(letter).checked_sub(RAW_BYTE);
        match raw_byte.and_then(|byte| u8::try_from(byte).ok()) {
            Some(byte) => bytes.push(byte),
            None => bytes.extend(letter.encode_utf8(&mut [0; 4]).as_bytes()),
        }
    }
    bytes
}
