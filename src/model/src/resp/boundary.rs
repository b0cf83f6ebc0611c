//! Finds the end of a reply within limits, in one pass, before the recursive parser gets it.
//!
//! The check keeps a list of open arrays instead of recursing, and remembers where it stopped: a large reply that
//! arrives in small reads is scanned once. Frames that it accepts are bounded in depth, elements and bytes, and each
//! bulk string ends where its length says.

use super::number::parse_number;

/// Size and nesting limits for one decoded reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplyLimits {
    /// Depth of nested arrays.
    pub depth_max: usize,
    /// Elements of all arrays together.
    pub elements_max: usize,
    /// Bytes of a line: a simple string, an error, a number.
    pub line_bytes_max: usize,
    pub bulk_bytes_max: usize,
    /// Bytes of the whole reply.
    pub reply_bytes_max: usize,
}

impl ReplyLimits {
    /// Limits for replies from Redis instances. `CLIENT LIST` may be longer, and is read in pieces.
    pub const INSTANCE: Self = Self {
        depth_max: 32,
        elements_max: 1 << 16,
        line_bytes_max: 64 << 10,
        bulk_bytes_max: 16 << 20,
        reply_bytes_max: 16 << 20,
    };

    /// Limits for replies that carry application values or key lists.
    pub const DATA: Self =
        Self { elements_max: 1 << 20, bulk_bytes_max: 512 << 20, reply_bytes_max: 1 << 30, ..Self::INSTANCE };

    /// Limits for replies from other nodes.
    pub const PEER: Self = Self {
        depth_max: 32,
        elements_max: 1 << 20,
        line_bytes_max: 64 << 10,
        bulk_bytes_max: 64 << 20,
        reply_bytes_max: 72 << 20,
    };
}

/// A protocol error in a reply. The connection is unusable afterwards.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReplyDecodeError {
    #[error("unknown type '{}'", .0.escape_ascii())]
    Type(u8),
    #[error("invalid length")]
    Length,
    /// A bulk string without CR LF at its end.
    #[error("bulk string without end")]
    BulkEnd,
    #[error("line too long")]
    LineTooLong,
    #[error("arrays nested too deep")]
    TooDeep,
    #[error("too many elements")]
    TooManyElements,
    #[error("too many bytes")]
    TooBig,
    /// The frame has valid lengths, but cannot be parsed.
    #[error("malformed: {0}")]
    Malformed(String),
}

/// A resumable scanner that finds the end of one reply.
#[derive(Debug)]
pub(super) struct Boundary {
    limits: ReplyLimits,
    /// Everything before this is checked.
    position: usize,
    /// There is no line end between `position` and this.
    scanned: usize,
    /// Missing elements of each open array, the innermost last.
    open: Vec<usize>,
    elements: usize,
}

impl Boundary {
    pub(super) fn new(limits: ReplyLimits) -> Self {
        Self { limits, position: 0, scanned: 0, open: Vec::new(), elements: 0 }
    }

    /// Continues the scan. `bytes` start with the reply and have only grown since the last call. Returns the length of
    /// the reply once it is complete.
    pub(super) fn advance(&mut self, bytes: &[u8]) -> Result<Option<usize>, ReplyDecodeError> {
        loop {
            let Some(end) = self.element(bytes)? else {
                return Ok(None);
            };
            if end > self.limits.reply_bytes_max {
                return Err(ReplyDecodeError::TooBig);
            }
            self.position = end;
            self.scanned = end;
            if self.open.is_empty() {
                return Ok(Some(end));
            }
        }
    }

    /// Scans one element, and opens it if it is an array. Returns its end.
    fn element(&mut self, bytes: &[u8]) -> Result<Option<usize>, ReplyDecodeError> {
        let Some(kind) = bytes.get(self.position) else {
            return Ok(None);
        };
        if !matches!(kind, b'+' | b'-' | b':' | b'$' | b'*') {
            return Err(ReplyDecodeError::Type(*kind));
        }
        let Some(line_end) = self.line_end(bytes)? else {
            return Ok(None);
        };
        let line = &bytes[self.position + 1..line_end];
        let next = line_end + 2;
        match kind {
            b'$' => self.bulk_end(bytes, next, parse_length(line)?),
            b'*' => {
                self.open(parse_length(line)?)?;
                Ok(Some(next))
            }
            _ => {
                self.close();
                Ok(Some(next))
            }
        }
    }

    fn bulk_end(
        &mut self,
        bytes: &[u8],
        start: usize,
        length: Option<usize>,
    ) -> Result<Option<usize>, ReplyDecodeError> {
        let Some(length) = length else {
            self.close();
            return Ok(Some(start));
        };
        if length > self.limits.bulk_bytes_max || start + length > self.limits.reply_bytes_max {
            return Err(ReplyDecodeError::TooBig);
        }
        let end = start + length;
        match (bytes.get(end), bytes.get(end + 1)) {
            (Some(b'\r'), Some(b'\n')) => {
                self.close();
                Ok(Some(end + 2))
            }
            (None, _) | (Some(b'\r'), None) => Ok(None),
            _ => Err(ReplyDecodeError::BulkEnd),
        }
    }

    /// Opens an array of `length` elements; a null or empty one ends at once.
    fn open(&mut self, length: Option<usize>) -> Result<(), ReplyDecodeError> {
        let length = length.unwrap_or(0);
        if length == 0 {
            self.close();
            return Ok(());
        }
        self.elements = self.elements.saturating_add(length);
        if self.elements > self.limits.elements_max {
            return Err(ReplyDecodeError::TooManyElements);
        }
        if self.open.len() >= self.limits.depth_max {
            return Err(ReplyDecodeError::TooDeep);
        }
        self.open.push(length);
        Ok(())
    }

    /// Ends an element, and every array that is complete with it.
    fn close(&mut self) {
        while let Some(missing) = self.open.last_mut() {
            *missing -= 1;
            if *missing > 0 {
                return;
            }
            self.open.pop();
        }
    }

    /// The position of the CR LF of the line that starts at `position`.
    fn line_end(&mut self, bytes: &[u8]) -> Result<Option<usize>, ReplyDecodeError> {
        let last = bytes.len().min(self.position + self.limits.line_bytes_max + 2);
        let found = bytes[self.scanned..last].windows(2).position(|pair| pair == b"\r\n");
        if let Some(offset) = found {
            self.scanned += offset;
            return Ok(Some(self.scanned));
        }
        if bytes.len() >= self.position + self.limits.line_bytes_max + 2 {
            return Err(ReplyDecodeError::LineTooLong);
        }
        // Scan the last byte again next time: it may be the CR of a CRLF.
        self.scanned = last.saturating_sub(1).max(self.scanned);
        Ok(None)
    }
}

/// Parses a length; `None` for -1, which stands for null.
fn parse_length(line: &[u8]) -> Result<Option<usize>, ReplyDecodeError> {
    match parse_number(line) {
        Some(-1) => Ok(None),
        Some(number) => usize::try_from(number).map(Some).map_err(|_| ReplyDecodeError::Length),
        None => Err(ReplyDecodeError::Length),
    }
}
