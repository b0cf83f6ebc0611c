//! Errors of connections to Redis instances, and of orders.

use std::sync::Arc;

use crate::RunId;
use crate::replies::{InfoError, QueryError, QueryErrorKind};
use crate::resp::ReplyDecodeError;

/// Why a connection returned no reply.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LinkError {
    /// No process listens at the address, or new connections are reset.
    #[error("connection refused")]
    Refused,
    /// The other side closed or reset the connection.
    #[error("connection closed")]
    Closed,
    /// No reply arrived within the timeout. The connection is no longer usable.
    #[error("timed out")]
    TimedOut,
    /// The reply is not RESP, or exceeds a limit.
    #[error("protocol error: {0}")]
    Protocol(String),
    /// Authentication failed. Holds the instance's error text.
    #[error("{0}")]
    Auth(String),
    /// One side does not accept the certificate of the other.
    #[error("TLS: {0}")]
    Certificate(String),
    /// This node cannot open a connection, for example because it is out of file descriptors. Does
    /// not count against the instance.
    #[error("this node cannot open a connection: {0}")]
    OwnWant(String),
    /// Any other operating system error.
    #[error("{0}")]
    Other(String),
}

impl From<ReplyDecodeError> for LinkError {
    fn from(error: ReplyDecodeError) -> Self {
        Self::Protocol(error.to_string())
    }
}

impl From<LinkError> for QueryError {
    fn from(error: LinkError) -> Self {
        let kind = match &error {
            LinkError::Auth(reply) => return Self::from_reply(reply),
            LinkError::Refused => QueryErrorKind::ConnectionRefused,
            LinkError::TimedOut => QueryErrorKind::TimedOut,
            LinkError::Certificate(_) => QueryErrorKind::Denied,
            LinkError::Closed | LinkError::Protocol(_) | LinkError::OwnWant(_) | LinkError::Other(_) => {
                QueryErrorKind::Other
            }
        };
        Self::new(kind, error)
    }
}

/// Why an order failed, or why its outcome is unknown.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OrderError {
    /// The connection failed. If the order was sent, its effect is unknown until the probe has read INFO again.
    #[error(transparent)]
    Link(#[from] LinkError),
    /// The instance has reached `maxclients`.
    #[error("max number of clients reached")]
    Full,
    /// Another process answers at the address. The order was not sent.
    #[error("another process answers: {found}")]
    OtherProcess {
        /// Run id of that process.
        found: RunId,
    },
    /// The leader's lease has ended. The order was not sent.
    #[error("lease lost")]
    LeaseLost,
    /// The order would discard writes, and their report is not committed yet. The order was not sent.
    #[error("the report on its lost writes is not committed yet")]
    LossUnreported,
    /// The instance refused the order; its error text.
    #[error("refused: {0}")]
    Refused(String),
    /// The order was carried out, but will not outlast a restart; the error text of `CONFIG REWRITE`.
    #[error("carried out, but not saved: {0}")]
    Unsaved(String),
    /// A later generation of this cfgserver cluster manages the instance. The order was not sent.
    #[error("the nodes at {others} act for a later generation of this cluster")]
    Replaced {
        /// Addresses of the later generation's nodes.
        others: Arc<str>,
        generation: u64,
    },
    /// The INFO of the instance cannot be parsed.
    #[error(transparent)]
    Info(#[from] InfoError),
}

impl From<OrderError> for QueryError {
    fn from(error: OrderError) -> Self {
        match error {
            OrderError::Link(error) => error.into(),
            OrderError::Refused(ref reply) => Self::other(&error).caused_by(reply),
            _ => Self::other(error),
        }
    }
}
