//! What is wrong with a node, as it says itself. Nodes tell each other, so that each can say it of all.

use serde::{Deserialize, Serialize};

/// An alert fires for the same reasons.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Complaints {
    /// It has not answered lookups for a while.
    pub not_ready: bool,
    /// It stands still again and again.
    pub stalls: bool,
    /// Its disk is nearly full.
    pub little_space: bool,
    /// A certificate has expired, or will soon.
    pub certificate: bool,
    pub many_clients: bool,
    /// It has disconnected subscribers that did not read their events.
    pub slow_subscribers: bool,
    /// Many wrong passwords.
    pub denied_logins: bool,
}
