//! Encodes and decodes the frames between nodes. A request is an array of bulk strings, a reply is `[number, body]` or
//! `[number, error]`.
//!
//! RESP itself is in `cfgserver_model::resp`.

use std::io;

use bytes::{Bytes, BytesMut};
use cfgserver_model::resp::{
    Protocol, Reply, ReplyDecoder, ReplyLimits, Request, RequestDecoder, RequestLimits, encode,
};

/// Request size limits that apply until the peer has authenticated.
const GREETING: RequestLimits = RequestLimits {
    bulk_bytes_max: 8 << 10,
    elements_max: 4,
    line_bytes_max: 1 << 10,
    request_bytes_max: 16 << 10,
    allow_inline: true,
};
const GREETING_ANSWER: ReplyLimits = ReplyLimits {
    depth_max: 1,
    elements_max: 1,
    line_bytes_max: 8 << 10,
    bulk_bytes_max: 8 << 10,
    reply_bytes_max: 16 << 10,
};

pub(super) struct PeerRequestDecoder(RequestDecoder);

impl PeerRequestDecoder {
    /// Creates a decoder with the tight limits of the handshake.
    pub(super) fn unauthenticated() -> Self {
        Self(RequestDecoder::new(GREETING))
    }

    /// Creates a decoder for a peer that has proved that it knows the cluster secret.
    pub(super) fn authenticated() -> Self {
        Self(RequestDecoder::new(RequestLimits::PEER))
    }

    /// Takes the next request out of `buffer`; `None` when more bytes are needed.
    pub(super) fn decode(&mut self, buffer: &mut BytesMut) -> io::Result<Option<Vec<Bytes>>> {
        let request = self.0.decode(buffer).map_err(invalid)?;
        Ok(request.map(|Request(parts)| parts))
    }
}

pub(super) struct PeerReplyDecoder(ReplyDecoder);

impl PeerReplyDecoder {
    /// Creates a decoder with the tight limits of the handshake.
    pub(super) fn unauthenticated() -> Self {
        Self(ReplyDecoder::new(GREETING_ANSWER))
    }

    /// Creates a decoder for a peer that has proved that it knows the cluster secret.
    pub(super) fn authenticated() -> Self {
        Self(ReplyDecoder::new(ReplyLimits::PEER))
    }

    /// Takes the next reply out of `buffer`; `None` when more bytes are needed.
    pub(super) fn decode(&mut self, buffer: &mut BytesMut) -> io::Result<Option<Reply>> {
        self.0.decode(buffer).map_err(invalid)
    }
}

/// Appends the reply to request `number`.
pub(super) fn put_answer(number: u64, answer: Result<Vec<u8>, String>, out: &mut BytesMut) {
    let answer = match answer {
        Ok(body) => Reply::Bulk(body.into()),
        Err(text) => Reply::error(text),
    };
    // The number counts the requests of one connection and never reaches the sign bit.
    put(&Reply::Array(vec![Reply::Integer(number as i64), answer]), out);
}

pub(super) fn put(reply: &Reply, out: &mut BytesMut) {
    encode(reply, Protocol::Resp2, out);
}

fn invalid(error: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error.to_string())
}
