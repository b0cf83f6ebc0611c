//! Parses replies from nodes and Sentinels, for the agent, import and status.
//!
//! Any program may be listening at a configured address, so replies are validated before use.

use cfgserver_model::resp::Reply;
use cfgserver_model::{Address, GroupName};
use cfgserver_state::sentinel::errors::{self, ErrorReplyKind};

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReplyError {
    #[error("error reply: {0}")]
    Refused(String),
    /// The server is still starting; the same request may succeed soon.
    #[error("not ready: {0}")]
    NotReady(String),
    /// The server is not a cfgserver node.
    #[error("not a cfgserver node: {0}")]
    NotANode(&'static str),
    /// The reply does not have the expected form.
    #[error("{0}")]
    Malformed(&'static str),
}

/// The command that identifies a node before credentials or documents are sent. Every version
/// replies to it without authentication.
pub const NODE_PROBE_COMMAND: &str = "CFG";
/// The command that identifies a Sentinel.
pub const SENTINEL_PROBE_COMMAND: &str = "SENTINEL";

/// Error detail for a server that does not know the CFG command.
pub(crate) const REDIS_OR_SENTINEL: &str = "a Redis server or a Sentinel is listening there";

/// Checks the kind of a server by its reply to the bare command `word`, which only that kind knows.
/// Other kinds of server may use the same port.
pub fn check_server_kind(word: &str, reply: &Reply) -> Result<(), ReplyError> {
    match reply {
        reply if *reply == errors::arity(&word.to_ascii_lowercase()) => Ok(()),
        Reply::Error(text)
            if word == SENTINEL_PROBE_COMMAND
                || matches!(ErrorReplyKind::of(text), ErrorReplyKind::TooManyClients | ErrorReplyKind::Loading) =>
        {
            Err(classify_error(text))
        }
        _ if word == SENTINEL_PROBE_COMMAND => Err(ReplyError::Malformed("another program is listening there")),
        Reply::Error(text) if ErrorReplyKind::of(text) == ErrorReplyKind::UnknownCommand => {
            Err(ReplyError::NotANode(REDIS_OR_SENTINEL))
        }
        _ => Err(ReplyError::NotANode("another program is listening there")),
    }
}

/// A flat array of names and values.
pub struct Fields<'a>(&'a Reply);

impl<'a> Fields<'a> {
    pub fn parse(reply: &'a Reply) -> Result<Self, ReplyError> {
        match reply {
            Reply::Array(items) if items.len() % 2 == 0 => Ok(Self(reply)),
            _ => Err(ReplyError::Malformed("an entry is not a list of names and values")),
        }
    }

    pub fn get(&self, name: &str) -> Option<&'a str> {
        self.0.value(name)?.as_text()
    }

    pub fn name(&self) -> Result<GroupName, ReplyError> {
        let name = self.get("name").and_then(|name| GroupName::new(name).ok());
        name.ok_or(ReplyError::Malformed(
            "a group name cannot be imported: it must be 1 to 255 bytes of printable ASCII without spaces or commas",
        ))
    }

    /// Returns the instance's address. With `announce-hostnames`, the `ip` field has a host name
    /// and `address` has the IP address.
    pub fn address(&self) -> Option<Address> {
        let ip = self.get("address").or_else(|| self.get("ip"))?;
        Address::parse(ip, self.get("port")?).ok()
    }

    pub fn number(&self, name: &str) -> Option<u64> {
        self.get(name)?.parse().ok()
    }
}

/// The lines of an `INFO` reply.
pub struct Info<'a>(&'a str);

impl<'a> Info<'a> {
    pub fn parse(reply: &'a Reply) -> Result<Self, ReplyError> {
        match reply {
            Reply::Error(text) => Err(classify_error(text)),
            _ => reply.as_text().map(Self).ok_or(ReplyError::Malformed("the reply to INFO is not text")),
        }
    }

    pub fn get(&self, name: &str) -> Option<&'a str> {
        let value = |line: &'a str| Some(line.strip_prefix(name)?.strip_prefix(':')?.trim_end());
        self.0.split('\n').find_map(value)
    }

    /// Returns the name and value of every line.
    pub fn fields(&self) -> impl Iterator<Item = (&'a str, &'a str)> {
        self.0.lines().filter_map(|line| line.split_once(':'))
    }

    pub fn number(&self, name: &str) -> Option<u64> {
        self.get(name)?.parse().ok()
    }

    /// Id of the node's cluster; empty while the node waits to be added to one.
    pub fn cluster_id(&self) -> Result<String, ReplyError> {
        let id = self.get("cluster_id").map(printable);
        id.ok_or(ReplyError::NotANode("its INFO has no cluster_id"))
    }
}

/// Returns the items of an array reply. `what` is the error text for any other non-error reply.
pub fn list<'a>(reply: &'a Reply, what: &'static str) -> Result<&'a [Reply], ReplyError> {
    match reply {
        Reply::Array(items) => Ok(items),
        Reply::Error(text) => Err(classify_error(text)),
        _ => Err(ReplyError::Malformed(what)),
    }
}

/// Converts an error reply to `NotReady` if the server is loading, otherwise to `Refused`.
pub fn classify_error(text: &str) -> ReplyError {
    match ErrorReplyKind::of(text) {
        ErrorReplyKind::Loading => ReplyError::NotReady(printable(text)),
        _ => ReplyError::Refused(printable(text)),
    }
}

/// Truncates text from another server and blanks its control characters, so that it fits on one
/// output line.
pub fn printable(text: &str) -> String {
    const LETTERS_MAX: usize = 160;
    let shown = |letter: char| if letter.is_control() { ' ' } else { letter };
    text.chars().take(LETTERS_MAX).map(shown).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_recognised_before_a_login() {
        let check = |text: &'static str| {
            check_server_kind(NODE_PROBE_COMMAND, &Reply::error(text)).map_err(|fault| fault.to_string())
        };
        assert_eq!(check("ERR wrong number of arguments for 'cfg' command"), Ok(()));
        let redis = check("ERR unknown command 'CFG', with args beginning with: ");
        assert!(redis.is_err_and(|fault| fault.contains("a Redis server or a Sentinel")));
        assert!(
            check("NOAUTH Authentication required.").is_err()
                && check_server_kind(NODE_PROBE_COMMAND, &Reply::OK).is_err()
        );
        let full = check("ERR max number of clients reached");
        let sentinel = Reply::error("ERR wrong number of arguments for 'sentinel' command");
        assert_eq!(check_server_kind(SENTINEL_PROBE_COMMAND, &sentinel), Ok(()));
        assert!(check_server_kind(SENTINEL_PROBE_COMMAND, &Reply::error("ERR unknown command 'SENTINEL'")).is_err());
        assert_eq!(full, Err("error reply: ERR max number of clients reached".to_owned()));
    }
}
