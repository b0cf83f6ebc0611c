//! The RESP codec, for clients (requests in, replies out) and for instances and peers (requests out, replies in).
//!
//! ```text
//! bytes -> RequestDecoder (boundaries, limits, inline commands) -> Request -> commands::dispatch -> Reply -> encode -> bytes
//! encode_request -> bytes .. bytes -> ReplyDecoder (boundary guard, then redis-protocol) -> Reply
//! ```
//!
//! Input is bounded before memory is allocated for it, scanned once, and never parsed with
//! unbounded recursion. The codec does no I/O and does not interpret requests.

mod answer;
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
mod words;

pub use answer::AnswerDecoder;
pub use boundary::{AnswerError, AnswerLimits};
pub use client_list::ClientLine;
pub use decode::{Decoder, Limits, ProtocolError, Request};
pub use encode::{encode, encode_each, encode_request, request};
pub use glob::glob_matches;
pub use info_fields::info_fields;
pub use inline::{Unbalanced, split_line};
pub use record::{Record, Value};
pub use reply::{Protocol, Reply};
