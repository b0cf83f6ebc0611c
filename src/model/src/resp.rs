//! The RESP codec, for clients (requests in, replies out) and for instances and peers (requests out, replies in).
//!
//! ```text
//! bytes -> RequestDecoder (boundaries, limits, inline commands) -> Request -> commands::dispatch -> Reply -> encode -> bytes
//! encode_request -> bytes .. bytes -> ReplyDecoder (boundary guard, then redis-protocol) -> Reply
//! ```
//!
//! Input is bounded before memory is allocated for it, scanned once, and never parsed with
//! unbounded recursion. The codec does no I/O and does not interpret requests.

mod boundary;
mod client_list;
mod decode;
mod encode;
mod glob;
mod info_fields;
mod inline;
mod number;
mod record;
mod reply;
mod reply_decoder;
mod words;

pub use boundary::{ReplyDecodeError, ReplyLimits};
pub use client_list::ClientLine;
pub use decode::{ProtocolError, Request, RequestDecoder, RequestLimits};
pub use encode::{encode, encode_each, encode_request, request};
pub use glob::glob_matches;
pub use info_fields::info_fields;
pub use inline::{UnbalancedQuotesError, split_line};
pub use record::{BulkValue, EncodedMap};
pub use reply::{Protocol, Reply};
pub use reply_decoder::ReplyDecoder;
