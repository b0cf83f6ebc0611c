//! The address of a Redis instance.

use std::cmp::Ordering;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::str::FromStr;

use md5::{Digest, Md5};
use serde::{Deserialize, Serialize};

/// The network of placeholders: 0.255.0.0/16.
const PLACEHOLDER_PREFIX: u32 = 0x00ff;
/// The network for unresolved host names: 100::/64, the IPv6 discard prefix.
const UNRESOLVED_PREFIX: u128 = 0x0100 << 48;

/// The IP address and port of a Redis instance. An IPv4-mapped IPv6 address is stored as IPv4, so
/// that each instance has one canonical address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(try_from = "RawAddress")]
pub struct Address {
    pub ip: IpAddr,
    /// TCP port, never 0.
    pub port: u16,
}

/// Why a text is not an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not an address: expected IP and port")]
pub struct AddressError;

/// Whether an IP address means the caller's own host, wherever that is. Linux takes 0.0.0.0 for a loopback address too.
pub fn means_own_host(ip: IpAddr) -> bool {
    let ip = ip.to_canonical();
    ip.is_loopback() || ip.is_unspecified()
}

impl Address {
    /// Sorts below every real address. Used as the lower bound of range queries over a group's
    /// instances.
    pub const MIN: Self = Self { ip: IpAddr::V4(Ipv4Addr::UNSPECIFIED), port: 0 };

    /// An address from its parts; port 0 is refused.
    pub fn new(ip: IpAddr, port: u16) -> Result<Self, AddressError> {
        if port == 0 {
            return Err(AddressError);
        }
        Ok(Self { ip: ip.to_canonical(), port })
    }

    /// Returns placeholder addresses for members that have no address. They are in 0.0.0.0/8, which
    /// is never a valid destination.
    pub fn placeholders(port: u16) -> impl Iterator<Item = Self> {
        (1..=u16::MAX).map(move |number| {
            let ip = Ipv4Addr::from_bits(PLACEHOLDER_PREFIX << 16 | u32::from(number)).into();
            Self { ip, port }
        })
    }

    /// Returns the placeholder that represents a host name in a request until the leader resolves
    /// it. Equal names get equal placeholders.
    pub fn unresolved(host: &str, port: u16) -> Self {
        let digest = Md5::digest(host).into_iter().take(8);
        let ip = digest.fold(UNRESOLVED_PREFIX, |bits, byte| bits << 8 | u128::from(byte));
        let ip = Ipv6Addr::from_bits(ip).into();
        Self { ip, port }
    }

    /// Whether this is the placeholder of a host name that has not been resolved yet.
    pub fn is_unresolved(self) -> bool {
        matches!(self.ip, IpAddr::V6(ip) if ip.to_bits() >> 64 == UNRESOLVED_PREFIX)
    }

    /// Whether this is one of the [`placeholders`](Self::placeholders), or [unresolved](Self::unresolved). Nothing connects to it.
    pub fn is_placeholder(self) -> bool {
        self.is_unresolved() || matches!(self.ip, IpAddr::V4(ip) if ip.to_bits() >> 16 == PLACEHOLDER_PREFIX)
    }

    /// Parses an address from separate IP and port strings.
    pub fn parse(ip: &str, port: &str) -> Result<Self, AddressError> {
        let ip = IpAddr::from_str(ip).map_err(|_| AddressError)?;
        let port = port.parse::<u16>().map_err(|_| AddressError)?;
        Self::new(ip, port)
    }
}

/// By IP address, then by port. Maps of thousands of instances compare addresses all the time, so this compares numbers, not
/// bytes.
impl Ord for Address {
    fn cmp(&self, other: &Self) -> Ordering {
        let ips = match (self.ip, other.ip) {
            (IpAddr::V4(ip), IpAddr::V4(other)) => ip.to_bits().cmp(&other.to_bits()),
            (IpAddr::V6(ip), IpAddr::V6(other)) => ip.to_bits().cmp(&other.to_bits()),
            (ip, other) => ip.cmp(&other),
        };
        ips.then(self.port.cmp(&other.port))
    }
}

impl PartialOrd for Address {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// The serialized form of an address, before validation.
#[derive(Deserialize)]
struct RawAddress {
    ip: IpAddr,
    port: u16,
}

impl TryFrom<RawAddress> for Address {
    type Error = AddressError;

    fn try_from(parts: RawAddress) -> Result<Self, AddressError> {
        Self::new(parts.ip, parts.port)
    }
}

impl From<Address> for SocketAddr {
    fn from(address: Address) -> Self {
        Self::new(address.ip, address.port)
    }
}

/// `ip:port`, an IPv6 address in brackets.
impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.ip {
            IpAddr::V4(ip) => write!(f, "{ip}:{}", self.port),
            IpAddr::V6(ip) => write!(f, "[{ip}]:{}", self.port),
        }
    }
}

impl FromStr for Address {
    type Err = AddressError;

    fn from_str(text: &str) -> Result<Self, AddressError> {
        let socket = SocketAddr::from_str(text).map_err(|_| AddressError)?;
        Self::new(socket.ip(), socket.port())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_ordered_by_ip_then_port() {
        let ordered = ["1.2.3.4:7", "1.2.3.4:10", "1.2.4.3:1", "2.0.0.0:1", "[::2]:9", "[::3]:2", "[2::]:1"];
        let mut addresses = ordered.map(|text| text.parse::<Address>().unwrap());
        addresses.reverse();
        addresses.sort_unstable();
        assert_eq!(addresses.map(|address| address.to_string()), ordered);
        addresses.sort_by_key(|address| (address.ip, address.port));
        assert_eq!(addresses.map(|address| address.to_string()), ordered);
    }
}
