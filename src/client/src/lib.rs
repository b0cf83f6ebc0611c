//! What the agent, the keeper and the operator's subcommands share: connections and logins to nodes, terminal
//! output, and atomic file replacement.
//!
//! It reaches nodes over the network only, and must not depend on the crates of a running node.

pub mod ask;
pub mod login;
pub mod operator;
pub mod pending_file;
pub mod replies;
pub mod terminal;
pub mod tls;
