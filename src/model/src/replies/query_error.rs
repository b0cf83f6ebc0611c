//! Errors of queries to a Redis instance.

use std::fmt::Display;

use crate::replies::refusal::{is_access_error, is_maxclients_error, is_password_error};

/// A failed query to an instance, with a kind for decisions and a message for operators.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct QueryError {
    pub kind: QueryErrorKind,
    /// Whether the password was missing or wrong (`NOAUTH`, `WRONGPASS`).
    pub lacks_password: bool,
    message: String,
}

/// The causes of a failed query that decisions distinguish.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QueryErrorKind {
    /// No process listens at the address.
    ConnectionRefused,
    TimedOut,
    /// The credentials, ACL permissions or a certificate were rejected.
    Denied,
    /// The instance has reached `maxclients`.
    Full,
    Other,
}

impl QueryError {
    pub fn new(kind: QueryErrorKind, message: impl Display) -> Self {
        Self { kind, lacks_password: false, message: message.to_string() }
    }

    /// Creates an error of kind `Other`, which no decision depends on.
    pub fn other(message: impl Display) -> Self {
        Self::new(QueryErrorKind::Other, message)
    }

    /// Classifies a Redis error reply.
    pub fn from_reply(text: &str) -> Self {
        let kind = if is_maxclients_error(text) {
            QueryErrorKind::Full
        } else if is_access_error(text) {
            QueryErrorKind::Denied
        } else {
            QueryErrorKind::Other
        };
        Self::new(kind, text).caused_by(text)
    }

    /// Records whether the Redis error reply behind this error reports a missing or wrong password.
    #[must_use]
    pub fn caused_by(mut self, reply: &str) -> Self {
        self.lacks_password = is_password_error(reply);
        self
    }

    /// Formats the error as a phrase to follow the instance's name, such as `does not answer: timed
    /// out`.
    pub fn predicate(&self) -> String {
        match self.kind {
            QueryErrorKind::Denied | QueryErrorKind::Full => format!("refuses the nodes: {self}"),
            QueryErrorKind::ConnectionRefused | QueryErrorKind::TimedOut | QueryErrorKind::Other => {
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
            ("NOAUTH Authentication required.", QueryErrorKind::Denied, true),
            ("WRONGPASS invalid username-password pair", QueryErrorKind::Denied, true),
            ("NOPERM this user has no permissions", QueryErrorKind::Denied, false),
            ("ERR max number of clients reached", QueryErrorKind::Full, false),
            ("ERR the script timed out", QueryErrorKind::Other, false),
        ] {
            let error = QueryError::from_reply(reply);
            assert_eq!((error.kind, error.lacks_password), (kind, lacks_password), "{reply}");
            assert_eq!(error.to_string(), reply);
        }
    }
}
