//! Streams a line-oriented bulk reply of any length and keeps only selected lines. `CLIENT LIST`
//! for 50,000 clients is 17 MB, of which a few hundred bytes are needed.

use std::io::BufRead as _;

use bytes::{Buf, BytesMut};
use cfgserver_model::resp::{ReplyDecodeError, ReplyDecoder};

use crate::RedisReply;

/// Length at which lines are truncated, since clients choose the length of their names. The fields
/// that are needed come first in a line.
const LINE_BYTES_MAX: usize = 1 << 10;
/// Limit on the kept lines of one list; further lines are dropped.
const KEPT_BYTES_MAX: usize = 1 << 20;
/// The longest header of a bulk string: `$`, a number of 64 bits, CR and LF.
const HEADER_BYTES_MAX: usize = 23;

/// Selects the lines to keep.
pub(super) type LinePredicate = fn(&[u8]) -> bool;

/// Decodes one reply, keeping only the selected lines of a bulk string.
#[derive(Debug)]
pub(super) struct LineFilter {
    keep: LinePredicate,
    /// Bytes of the text that have not arrived yet; `None` before the header was read.
    missing: Option<u64>,
    line: Vec<u8>,
    kept: BytesMut,
}

impl LineFilter {
    pub(super) fn new(keep: LinePredicate) -> Self {
        Self { keep, missing: None, line: Vec::new(), kept: BytesMut::new() }
    }

    /// Consumes the available bytes. Returns `None` if more are needed. Replies other than bulk
    /// strings, such as errors, are passed to `decoder`.
    pub(super) fn decode(
        &mut self,
        input: &mut BytesMut,
        decoder: &mut ReplyDecoder,
    ) -> Result<Option<RedisReply>, ReplyDecodeError> {
        let missing = match self.missing {
            Some(missing) => missing,
            None if !input.starts_with(b"$") || input.starts_with(b"$-") => return decoder.decode(input),
            None => match take_length(input)? {
                Some(length) => length,
                None => return Ok(None),
            },
        };
        let here = usize::try_from(missing).map_or(input.len(), |missing| missing.min(input.len()));
        self.take_lines(&input[..here]);
        input.advance(here);
        let missing = missing - here as u64;
        self.missing = Some(missing);
        if missing > 0 || input.len() < 2 {
            return Ok(None);
        }
        if !input.starts_with(b"\r\n") {
            return Err(ReplyDecodeError::BulkEnd);
        }
        input.advance(2);
        self.end_line();
        Ok(Some(RedisReply::Bulk(std::mem::take(&mut self.kept).freeze())))
    }

    fn take_lines(&mut self, mut text: &[u8]) {
        while !text.is_empty() {
            // Reading from a slice does not fail.
            _ = text.read_until(b'\n', &mut self.line);
            if self.line.ends_with(b"\n") {
                self.end_line();
            } else {
                self.shorten();
            }
        }
    }

    fn end_line(&mut self) {
        if self.line.ends_with(b"\n") {
            self.line.pop();
        }
        self.shorten();
        if (self.keep)(&self.line) && self.kept.len() + self.line.len() < KEPT_BYTES_MAX {
            self.kept.extend_from_slice(&self.line);
            self.kept.extend_from_slice(b"\n");
        }
        self.line.clear();
    }

    /// Cuts a line that is too long after its last complete word.
    fn shorten(&mut self) {
        if self.line.len() > LINE_BYTES_MAX {
            let end = self.line[..LINE_BYTES_MAX].iter().rposition(|byte| *byte == b' ');
            // Pad to one byte over the limit, so that later bytes of this line are cut off as well.
            self.line.truncate(end.unwrap_or(0));
            self.line.resize(LINE_BYTES_MAX + 1, b' ');
        }
    }
}

/// Takes the header of a bulk string and returns the length; `None` when the header is not complete.
fn take_length(input: &mut BytesMut) -> Result<Option<u64>, ReplyDecodeError> {
    let head = &input[..input.len().min(HEADER_BYTES_MAX)];
    let Some(end) = head.windows(2).position(|pair| pair == b"\r\n") else {
        let unended = head.len() == HEADER_BYTES_MAX;
        return if unended { Err(ReplyDecodeError::Length) } else { Ok(None) };
    };
    let digits = Some(&head[1..end]).filter(|digits| digits.iter().all(u8::is_ascii_digit));
    let digits = digits.and_then(|digits| std::str::from_utf8(digits).ok());
    let length = digits.and_then(|digits| digits.parse().ok());
    let length = length.ok_or(ReplyDecodeError::Length)?;
    input.advance(end + 2);
    Ok(Some(length))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use cfgserver_model::resp::ReplyLimits;

    use super::*;

    fn named(line: &[u8]) -> bool {
        line.split(|byte| *byte == b' ').any(|word| word == b"name=us")
    }

    /// Decodes `input` in pieces of `size` bytes. Returns the result and the number of bytes that were not consumed.
    fn read(input: &[u8], size: usize) -> (Result<Option<RedisReply>, ReplyDecodeError>, usize) {
        let mut filter = LineFilter::new(named);
        let mut decoder = ReplyDecoder::new(ReplyLimits::INSTANCE);
        let mut buffer = BytesMut::new();
        for piece in input.chunks(size) {
            buffer.extend_from_slice(piece);
            match filter.decode(&mut buffer, &mut decoder) {
                Ok(None) => {}
                done => return (done, buffer.len()),
            }
        }
        (Ok(None), buffer.len())
    }

    fn bulk(text: &str) -> Vec<u8> {
        format!("${}\r\n{text}\r\n", text.len()).into_bytes()
    }

    #[test]
    fn only_selected_lines_are_kept_however_the_bytes_arrive() {
        let list = bulk("id=1 name=us\nid=2 name=them\nid=3 name=us age=1\nid=4 name=us");
        let expected = RedisReply::bulk("id=1 name=us\nid=3 name=us age=1\nid=4 name=us\n");
        for size in [1, 2, 7, 1000] {
            assert_eq!(read(&list, size), (Ok(Some(expected.clone())), 0), "{size}");
        }
        assert_eq!(read(&bulk(""), 1), (Ok(Some(RedisReply::bulk(""))), 0));
    }

    #[test]
    fn a_list_longer_than_the_limit_of_a_reply_is_read() {
        let long_name = "x".repeat(100_000);
        let crowd = format!("id=5 name={long_name} age=1\n").repeat(200);
        let list = format!("{crowd}id=6 name=us\n{crowd}");
        assert!(list.len() > ReplyLimits::INSTANCE.reply_bytes_max);
        let (answer, left) = read(&bulk(&list), 16 << 10);
        assert_eq!((answer, left), (Ok(Some(RedisReply::bulk("id=6 name=us\n"))), 0));
    }

    #[test]
    fn a_long_line_is_cut_after_a_complete_word() {
        let filler = "x".repeat(LINE_BYTES_MAX - 13);
        let cut = format!("id=1 {filler} name=used\n");
        assert_eq!(read(&bulk(&cut), 64).0, Ok(Some(RedisReply::bulk(""))), "a cut name must not match");
        let behind = format!("id=1 {filler}{filler} name=us\n");
        assert_eq!(read(&bulk(&behind), 64).0, Ok(Some(RedisReply::bulk(""))));
        let before = format!("id=1 name=us {filler}{filler}\n");
        let (answer, _) = read(&bulk(&before), 64);
        assert!(matches!(answer, Ok(Some(RedisReply::Bulk(text))) if text.starts_with(b"id=1 name=us ")));
    }

    #[test]
    fn kept_lines_are_limited() {
        let (answer, _) = read(&bulk(&"name=us\n".repeat(KEPT_BYTES_MAX / 4)), 16 << 10);
        assert!(
            matches!(answer, Ok(Some(RedisReply::Bulk(text))) if text.len() <= KEPT_BYTES_MAX && text.len() > 1000)
        );
    }

    #[test]
    fn other_replies_are_decoded_as_usual() {
        assert_eq!(read(b"-NOPERM no\r\n:1\r\n", 3).0, Ok(Some(RedisReply::error("NOPERM no"))));
        assert_eq!(read(b"$-1\r\n", 1), (Ok(Some(RedisReply::Null)), 0));
        for wrong in [&b"$x\r\n"[..], b"$+1\r\na\r\n", b"$1\r\nab\r\n", b"$99999999999999999999999"] {
            assert!(read(wrong, 100).0.is_err(), "{}", wrong.escape_ascii());
        }
    }
}
