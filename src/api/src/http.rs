//! HTTP for monitoring: which request of a client a path stands for, and its reply in the words of HTTP. And a page for
//! browsers, which shows these replies.
//!
//! ```text
//! bytes -> HttpRequest -> Route -> Request -> commands::dispatch -> Reply -> HttpResponse -> bytes
//!                           |-> NodeStatus --------------------------------|
//!                           \-> a file of page/ ---------------------------/
//! ```
//!
//! All is read-only, and every path beyond the state of the node is a request that clients can send by RESP too: so users
//! and their permissions are the same.
//! What does not live here: sockets and time limits.

mod manual;
mod page;
mod request;
mod response;
mod route;

pub use request::{HttpRequest, Method};
pub use response::HttpResponse;
pub use route::{Format, NodePage, Route};

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
