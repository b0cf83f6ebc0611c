//! The address of a node, as host and port.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::str::FromStr;

use serde::Deserialize;

/// Where a node can be reached: a host name or an IP address, and a port.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(try_from = "String")]
pub struct HostPort {
    /// Host name or IP address, without brackets.
    pub host: String,
    /// Port, never 0.
    pub port: u16,
}

/// Why a text is not the address of a node.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("'{0}' is not HOST:PORT")]
pub struct HostPortError(String);

/// Replaces everything before the last `@` with `***`, because Redis addresses may carry a password
/// there.
pub fn redact_credentials(text: &str) -> String {
    match text.rsplit_once('@') {
        Some((_, place)) => format!("***@{place}"),
        None => text.to_owned(),
    }
}

impl HostPort {
    const HOST_BYTES_MAX: usize = 253;
    /// The default port of a node, the same as Sentinel's.
    pub const DEFAULT_NODE_PORT: u16 = 26_379;

    /// Parses a node address as typed by a user. The port is optional; without one, an IPv6 address
    /// needs no brackets.
    pub fn parse_node(text: &str) -> Result<Self, HostPortError> {
        Self::parse_with_default_port(text, Self::DEFAULT_NODE_PORT)
    }

    /// Parses an address as typed by a user, with `port` unless it has its own.
    pub fn parse_with_default_port(text: &str, port: u16) -> Result<Self, HostPortError> {
        if let Ok(ip) = text.parse::<Ipv6Addr>() {
            return format!("[{ip}]:{port}").parse();
        }
        let is_whole = text.contains(':') && !text.ends_with(']');
        // Reject a bare port or a partial IPv4 address: the resolver would read it as the address of another host.
        let last = text.rsplit('.').next().unwrap_or_default();
        let is_number = last.bytes().all(|byte| byte.is_ascii_digit()) && text.parse::<Ipv4Addr>().is_err();
        if is_whole || is_number {
            return text.parse();
        }
        let named = format!("{text}:{port}").parse();
        named.map_err(|_| HostPortError(redact_credentials(text)))
    }

    /// The host as an IP address; `None` for a host name.
    pub fn ip(&self) -> Option<IpAddr> {
        self.host.parse::<IpAddr>().ok().map(|ip| ip.to_canonical())
    }

    /// Whether the host is this machine. A host name other than `localhost` counts as another machine.
    pub fn is_loopback(&self) -> bool {
        self.ip().map_or(self.host == "localhost", |ip| ip.is_loopback())
    }
}

impl FromStr for HostPort {
    type Err = HostPortError;

    fn from_str(text: &str) -> Result<Self, HostPortError> {
        let wrong = || HostPortError(redact_credentials(text));
        let (host, port) = text.rsplit_once(':').ok_or_else(wrong)?;
        let port = port.parse::<u16>().map_err(|_| wrong())?;
        let bracketed = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
        let good = match bracketed {
            Some(inner) => inner.parse::<Ipv6Addr>().is_ok(),
            None => host.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'-' | b'_')),
        };
        let host = bracketed.unwrap_or(host);
        if !good || host.is_empty() || host.len() > Self::HOST_BYTES_MAX || port == 0 {
            return Err(wrong());
        }
        Ok(Self { host: host.to_ascii_lowercase(), port })
    }
}

impl fmt::Display for HostPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

/// Parses the form used in configuration files, where the port is optional.
impl TryFrom<String> for HostPort {
    type Error = HostPortError;

    fn try_from(text: String) -> Result<Self, HostPortError> {
        Self::parse_node(&text)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used)]
mod tests {
    use super::*;

    #[test]
    fn a_host_and_port_reads_back_as_it_is_shown() {
        for text in ["127.0.0.1:26379", "[::1]:5", "redis-control.example_1.com:65535", "localhost:1"] {
            assert_eq!(text.parse::<HostPort>().unwrap().to_string(), text);
        }
    }

    #[test]
    fn other_texts_are_refused() {
        for text in ["", ":1", "a", "a:", "a:0", "a:65536", "::1:5", "[a]:5", "a b:1", "a:+1x", "a,b:1"] {
            assert!(text.parse::<HostPort>().is_err(), "{text}");
        }
    }

    #[test]
    fn a_node_needs_no_port() {
        for (text, expected) in [
            ("10.0.0.1", "10.0.0.1:26379"),
            ("10.0.0.1:7", "10.0.0.1:7"),
            ("Redis-Control.example.com", "redis-control.example.com:26379"),
            ("::1", "[::1]:26379"),
            ("[2001:db8::1]", "[2001:db8::1]:26379"),
            ("[::1]:7", "[::1]:7"),
            ("n1", "n1:26379"),
        ] {
            assert_eq!(HostPort::parse_node(text).unwrap().to_string(), expected);
        }
        for text in
            ["", "26379", "10.0.0", "10.0.0.1:", "10.0.0.256", "::1:26379", "[::1", "a b", "redis://a", "joe:hush@a"]
        {
            assert!(HostPort::parse_node(text).is_err(), "{text}");
        }
        assert_eq!(HostPort::parse_node("hush@a").unwrap_err().to_string(), "'***@a' is not HOST:PORT");
    }

    #[test]
    fn an_error_has_no_password_of_an_address() {
        let refused = |text: &str| text.parse::<HostPort>().unwrap_err().to_string();
        for text in ["joe:hush@10.0.0.1:1", "redis://joe:hu@sh@10.0.0.1:1"] {
            assert_eq!(refused(text), "'***@10.0.0.1:1' is not HOST:PORT");
        }
    }

    #[test]
    fn only_this_machine_is_loopback() {
        let loopback = |text: &str| text.parse::<HostPort>().unwrap().is_loopback();
        assert!(loopback("127.0.0.1:1") && loopback("127.8.8.8:1") && loopback("[::1]:1") && loopback("localhost:1"));
        assert!(!loopback("10.0.0.1:1") && !loopback("0.0.0.0:1") && !loopback("localhost.example.com:1"));
        assert!(loopback("[::ffff:127.0.0.1]:1") && !loopback("[::ffff:10.0.0.1]:1"));
    }
}
