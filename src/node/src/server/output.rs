//! The outgoing half of a connection: encoded replies that the socket has not accepted yet.
//!
//! Small replies are copied into one buffer. A large reply that other connections share (the list of all groups can be
//! a megabyte) is sent from the shared buffer and never copied.

use std::collections::VecDeque;
use std::io;

use bytes::{Buf, Bytes, BytesMut};
use cfgserver_io::net::Stream;
use cfgserver_model::resp::{Protocol, Reply, encode};

use super::ServerState;
use super::socket::write;

/// Pre-encoded replies of at least this size are sent without copying.
const ZERO_COPY_BYTES_MIN: usize = 16 << 10;
/// An empty buffer that was larger than this is freed, so that idle connections hold no memory.
const KEEP_BYTES: usize = 16 << 10;

/// Unsent output, in order: `ahead`, then `tail`.
#[derive(Default)]
pub(super) struct Output {
    /// Complete buffers; none is empty.
    ahead: VecDeque<Bytes>,
    ahead_bytes: usize,
    /// Small replies are encoded here.
    tail: BytesMut,
    /// Largest length of `tail` since it was last freed.
    tail_peak: usize,
}

impl Output {
    pub(super) fn put(&mut self, reply: &Reply, protocol: Protocol) {
        match reply {
            Reply::Raw(encoded) if encoded.len() >= ZERO_COPY_BYTES_MIN => {
                if !self.tail.is_empty() {
                    let tail = self.tail.split().freeze();
                    self.push_ahead(tail);
                }
                self.push_ahead(encoded.clone());
            }
            _ => {
                encode(reply, protocol, &mut self.tail);
                self.tail_peak = self.tail_peak.max(self.tail.len());
            }
        }
    }

    fn push_ahead(&mut self, bytes: Bytes) {
        self.ahead_bytes += bytes.len();
        self.ahead.push_back(bytes);
    }

    pub(super) fn len(&self) -> usize {
        self.ahead_bytes + self.tail.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Frees an empty buffer that was larger than `keep_bytes`.
    pub(super) fn shrink(&mut self, keep_bytes: usize) {
        if self.tail.is_empty() && self.tail_peak > keep_bytes {
            self.tail = BytesMut::new();
            self.tail_peak = 0;
        }
    }

    /// Returns the size of this connection's own buffer, and the complete buffers, which others may share.
    pub(super) fn held(&self) -> (usize, impl Iterator<Item = &Bytes>) {
        (self.tail_peak, self.ahead.iter())
    }

    /// Sends as much as the socket accepts without waiting.
    pub(super) fn send(&mut self, stream: &Stream, shared: &ServerState) -> io::Result<()> {
        while let Some(first) = self.ahead.front_mut() {
            let before = first.len();
            write(stream, first, shared)?;
            self.ahead_bytes -= before - first.len();
            if first.has_remaining() {
                return Ok(());
            }
            self.ahead.pop_front();
        }
        write(stream, &mut self.tail, shared)?;
        self.shrink(KEEP_BYTES);
        Ok(())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used)]
mod tests {
    use super::*;

    #[test]
    fn a_large_shared_reply_is_sent_in_order_without_a_copy() {
        let mut output = Output::default();
        let large = Bytes::from(vec![b'x'; ZERO_COPY_BYTES_MIN]);
        let replies = [Reply::OK, Reply::Raw(large.clone()), Reply::Null, Reply::Raw("+a\r\n".into())];
        replies.iter().for_each(|reply| output.put(reply, Protocol::Resp2));
        assert_eq!(output.ahead, [Bytes::from("+OK\r\n"), large.clone()]);
        assert_eq!(output.ahead[1].as_ptr(), large.as_ptr());
        assert_eq!(output.tail, "$-1\r\n+a\r\n");
        assert_eq!(output.len(), 5 + ZERO_COPY_BYTES_MIN + 9);
    }
}
