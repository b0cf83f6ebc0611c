//! Errors of queries to a Redis instance.

use std::fmt::Display;

use super::refusal::{refuses_this_node, says_full, says_password};

/// A failed query to an instance, with a kind for decisions and a message for operators.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct AskError {
    pub kind: AskErrorKind,
    /// Whether the password was missing or wrong (`NOAUTH`, `WRONGPASS`).
    pub lacks_password: bool,
    message: String,
}

/// The causes of a failed query that decisions distinguish.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AskErrorKind {
    /// No process listens at the address.
    ConnectionRefused,
    TimedOut,
    /// The credentials, ACL permissions or a certificate were rejected.
    Denied,
    /// The instance has reached `maxclients`.
    Full,
    Other,
}

impl AskError {
    pub fn new(kind: AskErrorKind, message: impl Display) -> Self {
        Self {
            kind,
            lacks_password: false,
            message: message.to_string(),
        }
    }

    /// Creates an error of kind `Other`, which no decision depends on.
    pub fn other(message: impl Display) -> Self {
        Self::new(AskErrorKind::Other, message)
    }

    /// Classifies a Redis error reply.
    pub fn of_reply(text: &str) -> Self {
        let kind = if says_full(text) {
            AskErrorKind::Full
        } else if refuses_this_node(text) {
            AskErrorKind::Denied
        } else {
            AskErrorKind::Other
        };
        Self::new(kind, text).caused_by(text)
    }

    /// Records whether the Redis error reply behind this error reports a missing or wrong password.
    #[must_use]
    pub fn caused_by(mut self, reply: &str) -> Self {
        self.lacks_password = says_password(reply);
        self
    }

    /// Formats the error as a phrase to follow the instance's name, such as `does not answer: timed
    /// out`.
    pub fn predicate(&self) -> String {
        match self.kind {
            AskErrorKind::Denied | AskErrorKind::Full => format!("refuses the nodes: {self}"),
            AskErrorKind::ConnectionRefused | AskErrorKind::TimedOut | AskErrorKind::Other => {
                format!("does not answer: {self}")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_replies_of_redis_are_classified() {
        for (reply, kind, lacks_password) in [
            ("NOAUTH Authentication required.", AskErrorKind::Denied, true),
            ("WRONGPASS invalid username-password pair", AskErrorKind::Denied, true),
            ("NOPERM this user has no permissions", AskErrorKind::Denied, false),
            ("ERR max number of clients reached", AskErrorKind::Full, false),
            ("ERR the script timed out", AskErrorKind::Other, false),
        ] {
            let error = AskError::of_reply(reply);
            assert_eq!((error.kind, error.lacks_password), (kind, lacks_password), "{reply}");
            assert_eq!(error.to_string(), reply);
        }
    }
}
