//! Parses CLIENT LIST rows so that filters can match connections.

use cfgserver_model::resp::{ClientLine, Reply};
use cfgserver_state::sentinel::errors;

/// The fields of a CLIENT LIST row that filters compare.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Row<'a> {
    pub(super) id: u64,
    /// Address of the client: `ip:port`.
    pub(super) address: &'a str,
    /// Address of the listener: `ip:port`.
    pub(super) local: &'a str,
    /// The connection's ACL user.
    pub(super) user: &'a str,
    flags: &'a str,
}

/// The connection type in the TYPE filter of CLIENT LIST and CLIENT KILL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ClientType {
    Normal,
    /// A Pub/Sub subscriber.
    Subscriber,
    /// Another node, shown as Redis shows a replica.
    Peer,
    /// No connection is of this type.
    Master,
}

impl ClientType {
    pub(super) fn parse(name: &[u8]) -> Result<Self, Reply> {
        Ok(match name.to_ascii_lowercase().as_slice() {
            b"normal" => Self::Normal,
            b"pubsub" => Self::Subscriber,
            b"replica" | b"slave" => Self::Peer,
            b"master" => Self::Master,
            _ => return Err(errors::client_type(name)),
        })
    }
}

impl<'a> Row<'a> {
    pub(super) fn parse(line: &'a str) -> Self {
        let line = ClientLine(line);
        let field = |key| line.field(key).unwrap_or_default();
        Self {
            id: field("id").parse().unwrap_or_default(),
            address: field("addr"),
            local: field("laddr"),
            user: field("user"),
            flags: field("flags"),
        }
    }

    pub(super) fn kind(&self) -> ClientType {
        if self.flags.contains('S') {
            ClientType::Peer
        } else if self.flags.contains('P') {
            ClientType::Subscriber
        } else {
            ClientType::Normal
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_is_read_back_whatever_the_client_calls_itself() {
        let row = Row::parse("id=7 addr=1.2.3.4:5 laddr=1.2.3.4:26379 fd=-1 name=flags=P age=0 flags=t db=0");
        assert_eq!((row.id, row.address, row.local), (7, "1.2.3.4:5", "1.2.3.4:26379"));
        assert_eq!(row.kind(), ClientType::Normal);
        assert_eq!(Row::parse("id=8 flags=Pt").kind(), ClientType::Subscriber);
        assert_eq!(Row::parse("id=9 flags=S").kind(), ClientType::Peer);
    }
}
