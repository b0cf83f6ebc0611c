//! HTTP monitoring API: maps paths to RESP commands and their replies to HTTP responses. Also
//! serves the web UI that displays them.
//!
//! ```text
//! bytes -> HttpRequest -> Route -> Request -> commands::dispatch -> Reply -> HttpResponse -> bytes
//!                           |-> NodeStatus --------------------------------|
//!                           \-> a file of page/ ---------------------------/
//! ```
//!
//! Everything is read-only. Apart from the node's own state, every path maps to a command that is
//! also available over RESP, so the same users and permissions apply. Sockets and timeouts are
//! handled by the `node` crate.

mod manual;
mod page;
mod request;
mod response;
mod route;

pub use request::{Credentials, HttpRequest, Method};
pub use response::HttpResponse;
pub use route::{Format, NodePage, Route};

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
