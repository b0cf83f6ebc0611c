//! Networks in CIDR notation.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr};
use std::str::FromStr;

use ipnet::IpNet;

/// An IP network in CIDR notation. An IPv4-mapped one is kept as IPv4.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Network(IpNet);

/// A list of networks: `10.0.0.0/8,192.0.2.1,fd00::/8`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Networks(Vec<Network>);

/// Why a text is not a list of networks.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NetworkError {
    /// The text is neither an IP address nor CIDR notation.
    #[error("'{0}' is neither an IP address nor a network such as 10.0.0.0/8 or fd00::/8")]
    Form(String),
    /// The address has host bits set, so the prefix or the address is probably wrong.
    #[error("'{given}' is not the first address of its network, {network}")]
    NotFirst {
        given: String,
        /// The network that contains the address.
        network: Network,
    },
}

impl Network {
    /// Whether the network contains `address`, which must be in canonical form.
    pub fn contains(&self, address: IpAddr) -> bool {
        self.0.contains(&address)
    }

    /// Returns the network address and prefix length, or `None` for IPv6.
    pub fn ipv4(&self) -> Option<(Ipv4Addr, u32)> {
        match self.0 {
            IpNet::V4(network) => Some((network.addr(), network.prefix_len().into())),
            IpNet::V6(_) => None,
        }
    }
}

impl Networks {
    /// Whether one of the networks has this address. An IPv4-mapped IPv6 address counts as IPv4.
    pub fn contains(&self, address: IpAddr) -> bool {
        let address = address.to_canonical();
        self.0.iter().any(|network| network.contains(address))
    }
}

fn bits(address: IpAddr) -> u8 {
    IpNet::from(address).max_prefix_len()
}

impl FromStr for Network {
    type Err = NetworkError;

    fn from_str(text: &str) -> Result<Self, NetworkError> {
        let wrong = || NetworkError::Form(text.to_owned());
        let (address, prefix) = match text.split_once('/') {
            Some((address, prefix)) => (address, Some(prefix)),
            None => (text, None),
        };
        let given: IpAddr = address.parse().map_err(|_| wrong())?;
        let prefix = match prefix {
            Some(digits) if digits.bytes().all(|digit| digit.is_ascii_digit()) => {
                digits.parse::<u8>().map_err(|_| wrong())?
            }
            Some(_) => return Err(wrong()),
            None => bits(given),
        };
        let address = given.to_canonical();
        // The prefix length of an IPv4-mapped network includes the 96 bits before the IPv4 address.
        let mapped_bits = bits(given) - bits(address);
        let prefix = prefix.checked_sub(mapped_bits).ok_or_else(wrong)?;
        let network = Self(IpNet::new(address, prefix).map_err(|_| wrong())?.trunc());
        if network.0.addr() == address {
            Ok(network)
        } else {
            Err(NetworkError::NotFirst { given: text.to_owned(), network })
        }
    }
}

impl fmt::Display for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.prefix_len() == self.0.max_prefix_len() {
            write!(f, "{}", self.0.addr())
        } else {
            write!(f, "{}", self.0)
        }
    }
}

impl FromStr for Networks {
    type Err = NetworkError;

    fn from_str(text: &str) -> Result<Self, NetworkError> {
        let networks = text.split(',').map(|network| network.trim().parse::<Network>());
        networks.collect::<Result<_, _>>().map(Self)
    }
}

impl fmt::Display for Networks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let networks: Vec<String> = self.0.iter().map(ToString::to_string).collect();
        f.write_str(&networks.join(","))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn contains(networks: &str, address: &str) -> bool {
        let networks: Networks = networks.parse().unwrap();
        assert_eq!(networks.to_string().parse::<Networks>(), Ok(networks.clone()));
        networks.contains(address.parse().unwrap())
    }

    #[test]
    fn a_network_has_the_addresses_that_begin_with_its_bits() {
        for (networks, inside, outside) in [
            ("10.0.0.0/8", "10.255.0.1", "11.0.0.1"),
            ("10.1.2.128/25", "10.1.2.128", "10.1.2.127"),
            ("192.0.2.7", "192.0.2.7", "192.0.2.8"),
            ("192.0.2.7/32", "192.0.2.7", "192.0.2.6"),
            ("0.0.0.0/0", "203.0.113.9", "::1"),
            ("fd00::/8", "fdff::1", "fe00::1"),
            ("::1", "::1", "::2"),
            ("::/0", "2001:db8::1", "127.0.0.1"),
            ("10.0.0.0/8, ::1", "::1", "127.0.0.1"),
        ] {
            assert!(contains(networks, inside), "{inside} in {networks}");
            assert!(!contains(networks, outside), "{outside} in {networks}");
        }
    }

    #[test]
    fn an_ipv4_mapped_address_counts_as_ipv4() {
        assert!(contains("10.0.0.0/8", "::ffff:10.1.2.3"));
        assert!(contains("::ffff:10.0.0.0/104", "10.1.2.3"));
        assert!(contains("::ffff:10.1.2.3", "10.1.2.3"));
        assert!(!contains("::/0", "::ffff:10.1.2.3"));
    }

    #[test]
    fn other_texts_are_refused() {
        let refused = |text: &str| text.parse::<Networks>().unwrap_err().to_string();
        for text in
            ["", "localhost", "10.0.0.0/33", "10.0.0.0/+8", "10.0.0.0/", "::/129", "10.0.0.0/8,", "::ffff:0:0/8"]
        {
            assert!(refused(text).contains("is neither"), "{text}");
        }
        assert_eq!(refused("10.1.2.3/8"), "'10.1.2.3/8' is not the first address of its network, 10.0.0.0/8");
    }
}
