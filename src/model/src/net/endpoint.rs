//! The address or host name under which an instance is advertised to clients.

use std::fmt;
use std::str::FromStr;

use crate::{Address, AddressError, Group, HostName};

/// Whether instances are advertised to clients by IP address or by host name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AnnounceMode {
    #[default]
    Addresses,
    /// Host names, where instances have one.
    Names,
    /// Outside addresses. An instance without one is advertised by its host name if `or_names`.
    Outside { or_names: bool },
}

impl AnnounceMode {
    /// Returns the mode of the outside port, if this is that of the ordinary one.
    #[must_use]
    pub fn outside(self) -> Self {
        Self::Outside { or_names: self.has_names() }
    }

    pub fn is_outside(self) -> bool {
        matches!(self, Self::Outside { .. })
    }

    pub fn has_names(self) -> bool {
        matches!(self, Self::Names | Self::Outside { or_names: true })
    }
}

/// An instance as advertised to clients: by host name if it has one and names are enabled,
/// otherwise by address. Two endpoints with the same host name and port are equal even if the IP
/// address has changed.
#[derive(Clone, Debug)]
pub struct Endpoint {
    pub address: Address,
    /// The host name that clients get instead of the IP address.
    pub host: Option<HostName>,
}

impl Endpoint {
    /// Creates an endpoint for a host name that has not been resolved yet.
    pub fn named(host: HostName, port: u16) -> Self {
        let address = Address::unresolved(host.as_str(), port);
        let host = Some(host);
        Self { address, host }
    }

    /// Resolves this endpoint within `group`: the address of the member with this host name, or the
    /// endpoint's own address if it has no name.
    pub fn address_in(&self, group: &Group) -> Option<Address> {
        match &self.host {
            Some(host) => group.member_named(host, self.address.port),
            None => Some(self.address),
        }
    }

    /// Returns this endpoint without its host name, for clients that accept only IP addresses.
    pub fn by_address(&self) -> Self {
        self.address.into()
    }

    /// Returns the host name, or else the IP address, as sent to clients.
    pub fn host(&self) -> String {
        match &self.host {
            Some(host) => host.to_string(),
            None => self.address.ip.to_string(),
        }
    }
}

impl From<Address> for Endpoint {
    fn from(address: Address) -> Self {
        Self { address, host: None }
    }
}

/// `ip:port` or `name:port`, as operators write an instance. The address of a name is [unresolved](Address::unresolved).
impl FromStr for Endpoint {
    type Err = AddressError;

    fn from_str(text: &str) -> Result<Self, AddressError> {
        if let Ok(address) = text.parse::<Address>() {
            return Ok(address.into());
        }
        let (host, port) = text.rsplit_once(':').ok_or(AddressError)?;
        let host = HostName::new(host).map_err(|_| AddressError)?;
        let port = port.parse().ok().filter(|port| *port != 0).ok_or(AddressError)?;
        Ok(Self::named(host, port))
    }
}

/// Equal if clients get the same text.
impl PartialEq for Endpoint {
    fn eq(&self, other: &Self) -> bool {
        match (&self.host, &other.host) {
            (None, None) => self.address == other.address,
            (one, another) => one == another && self.address.port == other.address.port,
        }
    }
}

impl Eq for Endpoint {}

/// `host:port`, an IPv6 address in brackets.
impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.host {
            Some(host) => write!(f, "{host}:{}", self.address.port),
            None => self.address.fmt(f),
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn an_instance_is_written_by_address_or_by_name() {
        let place = |text: &str| text.parse::<Endpoint>().unwrap();
        assert_eq!(place("[fd00::1]:6379").address, "[fd00::1]:6379".parse().unwrap());
        assert_eq!(place("Redis-0.svc:6379").to_string(), "redis-0.svc:6379");
        assert!(place("a:1").address.is_unresolved());
        assert_eq!(place("a:1").address, place("A:1").address);
        assert_ne!(place("a:1").address, place("b:1").address);
        for text in ["a", "a:", "a:0", "a:70000", "10.0.0:1", "fd00::1:6379", "user@a:1"] {
            assert!(text.parse::<Endpoint>().is_err(), "{text}");
        }
    }

    #[test]
    fn places_are_equal_when_clients_get_the_same_text() {
        let at = |ip: &str, host: Option<&str>| Endpoint {
            address: Address::parse(ip, "6379").unwrap(),
            host: host.map(|host| HostName::new(host).unwrap()),
        };
        assert_eq!(at("10.0.0.1", Some("a")), at("10.0.0.2", Some("A")));
        assert_ne!(at("10.0.0.1", Some("a")), at("10.0.0.1", Some("b")));
        assert_ne!(at("10.0.0.1", Some("a")), at("10.0.0.1", None));
        assert_ne!(at("10.0.0.1", None), at("10.0.0.2", None));
        assert_eq!(at("10.0.0.1", Some("a")).by_address(), at("10.0.0.1", None));
        assert_eq!(
            (at("fd00::1", None).to_string(), at("fd00::1", None).host()),
            ("[fd00::1]:6379".into(), "fd00::1".into())
        );
        assert_eq!(at("fd00::1", Some("a")).to_string(), "a:6379");
    }
}
