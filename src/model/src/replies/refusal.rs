//! Classification of Redis error replies.

use std::borrow::Cow;

use crate::resp::Reply;

/// Prefix of the reply to a new connection when `maxclients` is reached.
const FULL: &str = "ERR max number of clients";

/// Why a running instance turns a connection of the nodes away.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectionRefusal {
    /// `protected-mode`, which refuses every client on another host.
    ProtectedMode,
    Password,
    Permission,
    MaxClients,
    /// One side does not accept the TLS certificate of the other.
    Certificate,
}

impl ConnectionRefusal {
    /// Classifies an error reply.
    pub fn of(text: &str) -> Option<Self> {
        if text.starts_with("DENIED") {
            Some(Self::ProtectedMode)
        } else if is_maxclients_error(text) {
            Some(Self::MaxClients)
        } else if text.starts_with("NOPERM") {
            Some(Self::Permission)
        } else {
            is_access_error(text).then_some(Self::Password)
        }
    }
}

/// Whether an error text means that `maxclients` is reached. The instance still serves its open connections.
pub fn is_maxclients_error(text: &str) -> bool {
    text.starts_with(FULL)
}

/// Whether an instance is alive, but serves no data: it is loading, or has lost its primary and may not serve stale data.
pub fn is_not_ready_error(text: &str) -> bool {
    text.starts_with("LOADING") || text.starts_with("MASTERDOWN")
}

/// Whether an instance would accept the same command later: it is not ready, or runs a script.
pub fn is_temporary_error(text: &str) -> bool {
    is_not_ready_error(text) || text.starts_with("BUSY ")
}

/// Whether a reply is an `OOM` error: the instance is above `maxmemory`. Before Redis 7.2 it then
/// rejects every command in a transaction, but runs the same commands outside of one.
pub fn is_oom_error(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(text) if text.starts_with("OOM"))
}

/// Whether a reply says that the user's ACL rules forbid the command.
pub fn is_permission_error(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(text) if text.starts_with("NOPERM"))
}

/// Whether an error text reports a missing or wrong password.
pub(super) fn is_password_error(text: &str) -> bool {
    text.starts_with("NOAUTH") || text.starts_with("WRONGPASS")
}

/// Whether an error text means that the instance rejects this node (credentials, ACL or
/// `maxclients`) but may serve other clients. Before Redis 6 there is one user, and a rejected
/// password has no error code.
pub fn is_access_error(text: &str) -> bool {
    is_password_error(text)
        || text.starts_with("NOPERM")
        || is_maxclients_error(text)
        || text.contains("invalid password")
        || text.contains("for 'auth' command")
}

/// Appends a hint about `rename-command` to an "unknown command" error, since every Redis has the
/// commands that are sent. Other errors are unchanged.
pub fn with_rename_hint(text: &str) -> Cow<'_, str> {
    if text.starts_with("ERR unknown command") {
        return format!("{} (if the instance renames it, set rename-command of the group)", text.trim_end()).into();
    }
    text.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unknown_command_gets_a_hint() {
        let unknown = "ERR unknown command 'SLAVEOF', with args beginning with: 'NO' 'ONE' ";
        assert!(with_rename_hint(unknown).starts_with(unknown.trim_end()));
        assert!(with_rename_hint(unknown).contains("rename-command"));
        assert_eq!(with_rename_hint("NOPERM this user"), "NOPERM this user");
    }

    #[test]
    fn a_refusal_of_this_node_is_told_from_other_errors() {
        for refusal in [
            "NOAUTH Authentication required.",
            "WRONGPASS invalid username-password pair or user is disabled.",
            "NOPERM this user has no permissions to run the 'ping' command",
            "ERR max number of clients reached",
            "ERR invalid password",
            "ERR wrong number of arguments for 'auth' command",
        ] {
            assert!(is_access_error(refusal), "{refusal}");
        }
        for other in ["LOADING Redis is loading the dataset in memory", "BUSY Redis is busy", "ERR unknown command"] {
            assert!(!is_access_error(other), "{other}");
        }
    }
}
