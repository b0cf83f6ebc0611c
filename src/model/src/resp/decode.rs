//! Decoder of requests: arrays of bulk strings, or inline commands.
//!
//! The decoder removes parsed bytes from the buffer at once, so no byte is scanned twice, and an incomplete request
//! costs the memory that has arrived, not the length that it announces. Nested arrays are refused at their first byte.
//! The result depends on the bytes only, not on how they were split into reads.

use std::ops::Range;

use bytes::{Buf, Bytes, BytesMut};

use super::inline::split_line;
use super::number::parse_number;
use super::words::ArgAllocator;

/// Size limits for one decoded request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestLimits {
    pub bulk_bytes_max: usize,
    /// Arguments of one request, its name included.
    pub elements_max: usize,
    /// Bytes of an inline command, or of a header line, without its line end.
    pub line_bytes_max: usize,
    /// Bytes of one request; every argument counts [`RequestLimits::ARGUMENT_BYTES`] more than its length.
    pub request_bytes_max: usize,
    /// Whether inline commands are accepted.
    pub allow_inline: bool,
}

impl RequestLimits {
    /// Overhead of an argument in memory.
    pub const ARGUMENT_BYTES: usize = 64;

    /// Returns how much memory these arguments take.
    pub fn cost_of<'a>(arguments: impl IntoIterator<Item = &'a Bytes>) -> usize {
        let costs = arguments.into_iter().map(|argument| argument.len() + Self::ARGUMENT_BYTES);
        costs.sum()
    }

    /// Limits for clients: Redis's limits on lines and elements, and enough bytes for a control
    /// plane.
    pub const CLIENT: Self = Self {
        bulk_bytes_max: 1 << 20,
        elements_max: 1 << 20,
        line_bytes_max: 64 << 10,
        request_bytes_max: 4 << 20,
        allow_inline: true,
    };

    /// Limits for clients that still have to authenticate. `AUTH` is short, and any number of
    /// unknown clients may connect.
    pub const UNAUTHENTICATED: Self = Self {
        bulk_bytes_max: 16 << 10,
        elements_max: 1 << 10,
        line_bytes_max: 16 << 10,
        request_bytes_max: 64 << 10,
        allow_inline: true,
    };

    /// Limits for authenticated nodes of the cluster.
    pub const PEER: Self = Self {
        bulk_bytes_max: 64 << 20,
        elements_max: 1 << 10,
        line_bytes_max: 64 << 10,
        request_bytes_max: 72 << 20,
        allow_inline: true,
    };
}

/// A request: name and arguments, never empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request(
    /// The name as it was sent, then the arguments.
    pub Vec<Bytes>,
);

impl Request {
    /// The name as it was sent.
    #[inline]
    pub fn name(&self) -> &[u8] {
        self.0.first().map_or(b"", |name| name)
    }
}

/// A protocol error in a request. Displays as the text after `-ERR Protocol error: `. The
/// connection is unusable afterwards.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProtocolError {
    /// `*` without a valid count.
    #[error("invalid multibulk length")]
    MultibulkLength,
    /// `$` without a valid length.
    #[error("invalid bulk length")]
    BulkLength,
    /// An inline command where those are not allowed.
    #[error("a command begins with '{}'", .0.escape_ascii())]
    NoCommand(u8),
    /// An argument that is not a bulk string.
    #[error("expected '$', got '{}'", .0.escape_ascii())]
    ExpectedBulk(u8),
    /// A bulk string without CR LF at its end.
    #[error("expected CRLF behind the bulk")]
    BulkEnd,
    /// An inline command beyond the limit.
    #[error("too big inline request")]
    InlineTooBig,
    /// A `*` line beyond the limit.
    #[error("too big mbulk count string")]
    MultibulkCountTooBig,
    /// A `$` line beyond the limit.
    #[error("too big bulk count string")]
    BulkCountTooBig,
    /// An inline command with unbalanced quotes.
    #[error("unbalanced quotes in request")]
    UnbalancedQuotes,
    /// A request that is too large as a whole.
    #[error("too big request")]
    RequestTooBig,
}

impl ProtocolError {
    /// Whether a well-formed request gets this error if it exceeds a limit.
    pub fn may_be_about_size(self) -> bool {
        matches!(self, Self::MultibulkLength | Self::BulkLength | Self::InlineTooBig | Self::RequestTooBig)
    }
}

/// Requests up to this size are decoded in one step if they are complete.
const WHOLE_BYTES_MAX: usize = 512;
/// Most arguments of such a request.
const WHOLE_ARGUMENTS_MAX: usize = 8;

/// A resumable decoder of requests; one per connection.
#[derive(Debug)]
pub struct RequestDecoder {
    limits: RequestLimits,
    progress: RequestDecoderState,
    words: ArgAllocator,
    arguments: Vec<Bytes>,
    /// How much the arguments so far count against `request_bytes_max`.
    counted_bytes: usize,
    /// Bytes at the start of the buffer that have no line end.
    scanned: usize,
}

#[derive(Clone, Copy, Debug)]
enum RequestDecoderState {
    /// Between two requests.
    Start,
    /// The header of an argument comes next; `missing` arguments are left.
    Header { missing: usize },
    /// An argument of `length` bytes comes next; `missing` are left, this one included.
    Bulk { missing: usize, length: usize },
    /// An error was returned; the stream cannot be decoded any more.
    Failed(ProtocolError),
}

enum RequestDecodeStep {
    /// More bytes are needed.
    Starved,
    Advanced,
    Complete(Request),
}

impl RequestDecoder {
    pub fn new(limits: RequestLimits) -> Self {
        Self {
            limits,
            progress: RequestDecoderState::Start,
            words: ArgAllocator::Own,
            arguments: Vec::new(),
            counted_bytes: 0,
            scanned: 0,
        }
    }

    /// Creates a decoder for high-volume streams whose requests are dropped roughly in order. Short
    /// arguments share allocations.
    pub fn for_stream(limits: RequestLimits) -> Self {
        Self { words: ArgAllocator::Shared(BytesMut::new()), ..Self::new(limits) }
    }

    pub fn set_limits(&mut self, limits: RequestLimits) {
        self.limits = limits;
    }

    /// Takes the next request out of `buffer`; `None` when more bytes are needed. Only this decoder may remove bytes
    /// from the buffer; others may append. After an error the decoder returns errors only.
    pub fn decode(&mut self, buffer: &mut BytesMut) -> Result<Option<Request>, ProtocolError> {
        if let Some(request) = self.take_whole(buffer) {
            return Ok(Some(request));
        }
        loop {
            match self.step(buffer) {
                Ok(RequestDecodeStep::Advanced) => {}
                Ok(RequestDecodeStep::Starved) => return Ok(None),
                Ok(RequestDecodeStep::Complete(request)) => return Ok(Some(request)),
                Err(error) => {
                    self.progress = RequestDecoderState::Failed(error);
                    return Err(error);
                }
            }
        }
    }

    /// Whether a request is incomplete, given what [`RequestDecoder::decode`] has left in `buffer`.
    pub fn is_partial(&self, buffer: &BytesMut) -> bool {
        !buffer.is_empty() || !matches!(self.progress, RequestDecoderState::Start)
    }

    /// Returns how much memory the decoded part of an incomplete request takes.
    pub fn partial_bytes(&self) -> usize {
        RequestLimits::cost_of(&self.arguments)
    }

    /// Fast path for the most frequent requests: small, complete and valid. `None` for all others, which take the
    /// normal path.
    fn take_whole(&mut self, buffer: &mut BytesMut) -> Option<Request> {
        if !matches!(self.progress, RequestDecoderState::Start) || self.scanned > 0 {
            return None;
        }
        let head = &buffer[..buffer.len().min(WHOLE_BYTES_MAX)];
        let (count, mut at) = small_header(head, 0, b'*')?;
        if count == 0 || count > self.limits.elements_max || WHOLE_BYTES_MAX > self.limits.bulk_bytes_max {
            return None;
        }
        let mut arguments: [&[u8]; WHOLE_ARGUMENTS_MAX] = [&[]; WHOLE_ARGUMENTS_MAX];
        let arguments = arguments.get_mut(..count)?;
        for argument in &mut *arguments {
            let (place, end) = bulk_end(head, at)?;
            (*argument, at) = (&head[place], end);
        }
        let cost = at + count * RequestLimits::ARGUMENT_BYTES;
        if cost > self.limits.request_bytes_max {
            return None;
        }
        let words = arguments.iter().map(|argument| self.words.copy(argument, buffer.len()));
        let request = Request(words.collect());
        buffer.advance(at);
        Some(request)
    }

    fn step(&mut self, buffer: &mut BytesMut) -> Result<RequestDecodeStep, ProtocolError> {
        match self.progress {
            RequestDecoderState::Failed(error) => Err(error),
            RequestDecoderState::Start => match buffer.first() {
                None => Ok(RequestDecodeStep::Starved),
                Some(b'*') => self.take_count(buffer),
                Some(_) if self.limits.allow_inline => self.take_inline(buffer),
                Some(other) => Err(ProtocolError::NoCommand(*other)),
            },
            RequestDecoderState::Header { missing } => match buffer.first() {
                None => Ok(RequestDecodeStep::Starved),
                Some(b'$') => self.take_length(buffer, missing),
                Some(other) => Err(ProtocolError::ExpectedBulk(*other)),
            },
            RequestDecoderState::Bulk { missing, length } => self.take_bulk(buffer, missing, length),
        }
    }

    /// `*<n>`: 0 and negative counts are skipped, as by Redis.
    fn take_count(&mut self, buffer: &mut BytesMut) -> Result<RequestDecodeStep, ProtocolError> {
        let too_big = ProtocolError::MultibulkCountTooBig;
        let Some(number) = self.take_header(buffer, too_big, ProtocolError::MultibulkLength)? else {
            return Ok(RequestDecodeStep::Starved);
        };
        if number <= 0 {
            return Ok(RequestDecodeStep::Advanced);
        }
        let missing = usize::try_from(number).map_err(|_| ProtocolError::MultibulkLength)?;
        if missing > self.limits.elements_max {
            return Err(ProtocolError::MultibulkLength);
        }
        self.progress = RequestDecoderState::Header { missing };
        Ok(RequestDecodeStep::Advanced)
    }

    /// `$<n>`
    fn take_length(&mut self, buffer: &mut BytesMut, missing: usize) -> Result<RequestDecodeStep, ProtocolError> {
        let too_big = ProtocolError::BulkCountTooBig;
        let Some(number) = self.take_header(buffer, too_big, ProtocolError::BulkLength)? else {
            return Ok(RequestDecodeStep::Starved);
        };
        let length = usize::try_from(number).map_err(|_| ProtocolError::BulkLength)?;
        if length > self.limits.bulk_bytes_max {
            return Err(ProtocolError::BulkLength);
        }
        self.counted_bytes += length + RequestLimits::ARGUMENT_BYTES;
        if self.counted_bytes > self.limits.request_bytes_max {
            return Err(ProtocolError::RequestTooBig);
        }
        self.progress = RequestDecoderState::Bulk { missing, length };
        Ok(RequestDecodeStep::Advanced)
    }

    fn take_bulk(
        &mut self,
        buffer: &mut BytesMut,
        missing: usize,
        length: usize,
    ) -> Result<RequestDecodeStep, ProtocolError> {
        match (buffer.get(length), buffer.get(length + 1)) {
            (Some(b'\r'), Some(b'\n')) => {}
            (None, _) | (Some(b'\r'), None) => return Ok(RequestDecodeStep::Starved),
            _ => return Err(ProtocolError::BulkEnd),
        }
        self.arguments.push(self.words.take(buffer, length));
        buffer.advance(2);
        if missing > 1 {
            self.progress = RequestDecoderState::Header { missing: missing - 1 };
            return Ok(RequestDecodeStep::Advanced);
        }
        self.progress = RequestDecoderState::Start;
        self.counted_bytes = 0;
        Ok(RequestDecodeStep::Complete(Request(std::mem::take(&mut self.arguments))))
    }

    /// Removes a header line and returns its number. `None` when the line is incomplete.
    fn take_header(
        &mut self,
        buffer: &mut BytesMut,
        too_big: ProtocolError,
        invalid: ProtocolError,
    ) -> Result<Option<i64>, ProtocolError> {
        let Some(length) = self.find(buffer, b'\r', too_big)? else {
            return Ok(None);
        };
        match buffer.get(length + 1) {
            None => return Ok(None),
            Some(b'\n') => {}
            Some(_) => return Err(invalid),
        }
        let number = parse_number(&buffer[1..length]).ok_or(invalid)?;
        buffer.advance(length + 2);
        self.scanned = 0;
        Ok(Some(number))
    }

    /// An inline command. Blank lines are skipped.
    fn take_inline(&mut self, buffer: &mut BytesMut) -> Result<RequestDecodeStep, ProtocolError> {
        let Some(length) = self.find(buffer, b'\n', ProtocolError::InlineTooBig)? else {
            return Ok(RequestDecodeStep::Starved);
        };
        let line = &buffer[..length];
        let arguments = split_line(line.strip_suffix(b"\r").unwrap_or(line));
        let arguments = arguments.map_err(|_| ProtocolError::UnbalancedQuotes)?;
        buffer.advance(length + 1);
        self.scanned = 0;
        if arguments.is_empty() {
            return Ok(RequestDecodeStep::Advanced);
        }
        Ok(RequestDecodeStep::Complete(Request(arguments)))
    }

    /// The position of `end`, which must be within the line limit. Continues where the last search stopped.
    fn find(&mut self, buffer: &BytesMut, end: u8, too_big: ProtocolError) -> Result<Option<usize>, ProtocolError> {
        let until = buffer.len().min(self.limits.line_bytes_max + 1);
        let found = buffer[self.scanned..until].iter().position(|byte| *byte == end);
        if let Some(offset) = found {
            self.scanned += offset;
            return Ok(Some(self.scanned));
        }
        if buffer.len() > self.limits.line_bytes_max {
            return Err(too_big);
        }
        self.scanned = until;
        Ok(None)
    }
}

/// Parses `kind`, one to three digits without a leading zero, and a line end. Returns the number and the start of the
/// next line.
fn small_header(bytes: &[u8], at: usize, kind: u8) -> Option<(usize, usize)> {
    if *bytes.get(at)? != kind {
        return None;
    }
    let digits = bytes.get(at + 1..)?.iter().take(4).take_while(|byte| byte.is_ascii_digit());
    let (mut number, mut length) = (0, 0);
    for digit in digits {
        number = number * 10 + usize::from(digit - b'0');
        length += 1;
    }
    let end = at + 1 + length;
    let canonical = (1..=3).contains(&length) && (length == 1 || bytes[at + 1] != b'0');
    (canonical && bytes.get(end..end + 2)? == b"\r\n").then_some((number, end + 2))
}

/// The bulk string at `at`: the range of its content, and its end including CR LF.
fn bulk_end(bytes: &[u8], at: usize) -> Option<(Range<usize>, usize)> {
    let (length, start) = small_header(bytes, at, b'$')?;
    let end = start + length;
    (bytes.get(end..end + 2)? == b"\r\n").then_some((start..end, end + 2))
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used)]
mod tests;
