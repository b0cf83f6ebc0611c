//! The client IP allowlist of a pool's proxies.
//!
//! BDRP is the only proxy that can reject clients, so the limits here are those of its allowlist.
//! The file format is in `cfgserver_agent::output::clients`.

use std::collections::BTreeMap;
use std::fmt;
use std::net::Ipv4Addr;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::{Network, NetworkError};

/// The client address ranges that a pool's proxies serve, with their access rights. If empty, all
/// clients are served.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct PoolAllowlist(BTreeMap<ClientRange, ClientRights>);

/// An IPv4 CIDR range such as `10.1.0.0/24`, or a single address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ClientRange {
    first: Ipv4Addr,
    /// The prefix length. Of two ranges with the same first address, the larger sorts first.
    prefix: u32,
}

named_enum! {
    /// Whether a client may read, write, or both.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
    pub enum ClientRights {
        #[serde(rename = "r")]
        Read = "r",
        #[serde(rename = "w")]
        Write = "w",
        #[serde(rename = "rw")]
        Both = "rw",
    }

    /// Returns the spelling used in fleet files and in BDRP's allowlist.
    pub fn word;
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ClientRangeError {
    #[error("'{0}' is neither an address nor a range: write \"10.1.0.7\" or \"10.1.0.0/24\"")]
    Form(String),
    #[error("'{0}' is IPv6, but BDRP only supports IPv4 client addresses")]
    Ipv6(String),
    /// The address has host bits set.
    #[error(transparent)]
    NotFirst(NetworkError),
}

/// Why BDRP could not enforce an allowlist correctly.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AllowlistError {
    #[error("{inner} is part of {outer}, which has different permissions: an address can have only one of r, w and rw")]
    Overlap { outer: ClientRange, inner: ClientRange },
    #[error(
        "with {largest} the list has {total} addresses, but BDRP allows {}: the largest range that fits is a /{}, with {}",
        PoolAllowlist::ADDRESSES_MAX, ClientRange::LARGEST.prefix, ClientRange::LARGEST.size()
    )]
    TooMany { total: u64, largest: ClientRange },
    #[error("{} are too far apart: BDRP only matches all clients if they are within half of the address space", listed(.0))]
    FarApart(Vec<ClientRange>),
}

impl AllowlistError {
    /// Returns the offending range.
    pub fn range(&self) -> Option<ClientRange> {
        match self {
            Self::Overlap { inner, .. } => Some(*inner),
            Self::TooMany { largest, .. } => Some(*largest),
            Self::FarApart(ranges) => ranges.last().copied(),
        }
    }
}

fn listed(ranges: &[ClientRange]) -> String {
    let ranges: Vec<String> = ranges.iter().map(ToString::to_string).collect();
    match ranges.split_last() {
        Some((last, others)) if !others.is_empty() => format!("{} and {last}", others.join(", ")),
        _ => ranges.concat(),
    }
}

impl ClientRights {
    /// Parses `r`, `w` or `rw`. As in BDRP, `wr` is accepted too.
    pub fn from_name(word: &str) -> Option<Self> {
        let word = if word == "wr" { "rw" } else { word };
        Self::ALL.into_iter().find(|rights| rights.word() == word)
    }
}

impl ClientRange {
    /// The largest range that fits in an allowlist.
    const LARGEST: Self = Self { first: Ipv4Addr::UNSPECIFIED, prefix: 32 - PoolAllowlist::ADDRESSES_MAX.ilog2() };

    fn last(self) -> Ipv4Addr {
        let behind = u32::MAX.checked_shr(self.prefix).unwrap_or(0);
        Ipv4Addr::from_bits(self.first.to_bits() | behind)
    }

    /// Returns the number of addresses in the range.
    fn size(self) -> u64 {
        1 << (32 - self.prefix)
    }
}

impl FromStr for ClientRange {
    type Err = ClientRangeError;

    fn from_str(text: &str) -> Result<Self, ClientRangeError> {
        let network: Network = text.parse().map_err(|error| match error {
            NetworkError::Form(text) => ClientRangeError::Form(text),
            NetworkError::NotFirst { .. } => ClientRangeError::NotFirst(error),
        })?;
        let (first, prefix) = network.ipv4().ok_or_else(|| ClientRangeError::Ipv6(text.to_owned()))?;
        Ok(Self { first, prefix })
    }
}

impl TryFrom<String> for ClientRange {
    type Error = ClientRangeError;

    fn try_from(text: String) -> Result<Self, ClientRangeError> {
        text.parse()
    }
}

impl From<ClientRange> for String {
    fn from(range: ClientRange) -> Self {
        range.to_string()
    }
}

impl fmt::Display for ClientRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.prefix {
            32 => write!(f, "{}", self.first),
            prefix => write!(f, "{}/{prefix}", self.first),
        }
    }
}

impl PoolAllowlist {
    /// Number of addresses that BDRP reads; it ignores the rest (`WHITELIST_MAX_NUMS`).
    const ADDRESSES_MAX: u64 = 10_000;

    /// Adds a range; returns whether it is new.
    pub fn put(&mut self, range: ClientRange, rights: ClientRights) -> bool {
        self.0.insert(range, rights).is_none()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The ranges in the order of their addresses.
    pub fn iter(&self) -> impl Iterator<Item = (ClientRange, ClientRights)> {
        self.0.iter().map(|(range, rights)| (*range, *rights))
    }

    pub fn get(&self, range: ClientRange) -> Option<ClientRights> {
        self.0.get(&range).copied()
    }

    /// Expands the ranges into individual addresses. Call only on a [validated](Self::check) list:
    /// an arbitrary range can hold billions.
    pub fn addresses(&self) -> BTreeMap<Ipv4Addr, ClientRights> {
        let all = self.iter().flat_map(|(range, rights)| {
            let addresses = range.first.to_bits()..=range.last().to_bits();
            addresses.map(move |address| (Ipv4Addr::from_bits(address), rights))
        });
        all.collect()
    }

    /// Validates that BDRP can enforce this list: no conflicting overlaps, not too many addresses,
    /// and not too far apart.
    pub fn check(&self) -> Result<(), AllowlistError> {
        // CIDR ranges overlap only if one contains the other, and the outer range sorts first.
        let mut apart: Vec<(ClientRange, ClientRights)> = Vec::new();
        for (inner, rights) in self.iter() {
            match apart.last() {
                Some((outer, known)) if inner.first <= outer.last() => {
                    if *known != rights {
                        return Err(AllowlistError::Overlap { outer: *outer, inner });
                    }
                }
                _ => apart.push((inner, rights)),
            }
        }
        let ranges: Vec<ClientRange> = apart.into_iter().map(|(range, _)| range).collect();
        let total = ranges.iter().map(|range| range.size()).sum();
        let largest = ranges.iter().min_by_key(|range| range.prefix);
        match largest {
            Some(largest) if total > Self::ADDRESSES_MAX => Err(AllowlistError::TooMany { total, largest: *largest }),
            _ => check_distances(&ranges),
        }
    }
}

/// Checks that the ranges fit within half of the address space, allowing for wraparound. BDRP sorts
/// its list by the signed 32-bit difference of two addresses and binary-searches it. Otherwise that
/// order is cyclic, and BDRP rejects clients that are in the list. `ranges` must be sorted and must
/// not contain one another.
fn check_distances(ranges: &[ClientRange]) -> Result<(), AllowlistError> {
    const HALF: u32 = 1 << 31;
    let (Some(first), Some(last)) = (ranges.first(), ranges.last()) else {
        return Ok(());
    };
    let distance = |from: Ipv4Addr, to: Ipv4Addr| to.to_bits().wrapping_sub(from.to_bits());
    let mut gaps = ranges.windows(2).map(|pair| distance(pair[0].last(), pair[1].first));
    if distance(first.first, last.last()) < HALF || gaps.any(|gap| gap > HALF) {
        return Ok(());
    }
    // Report the first range, and the two on either side of the point half the address space away from it.
    let far = ranges.partition_point(|range| distance(first.first, range.last()) < HALF);
    let mut apart: Vec<ClientRange> =
        [0, far.saturating_sub(1), far].iter().filter_map(|at| ranges.get(*at).copied()).collect();
    apart.dedup();
    Err(AllowlistError::FarApart(apart))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn clients(entries: &[(&str, &str)]) -> PoolAllowlist {
        let mut clients = PoolAllowlist::default();
        for (range, rights) in entries {
            assert!(clients.put(range.parse().unwrap(), ClientRights::from_name(rights).unwrap()), "{range}");
        }
        clients
    }

    #[track_caller]
    fn refused(entries: &[(&str, &str)], fault: &str) {
        assert_eq!(clients(entries).check().unwrap_err().to_string(), fault);
    }

    #[test]
    fn a_range_is_an_address_or_a_network() {
        let shown = |text: &str| text.parse::<ClientRange>().map(|range| range.to_string());
        for (text, range) in [
            ("10.1.0.0/24", "10.1.0.0/24"),
            ("10.1.0.7", "10.1.0.7"),
            ("10.1.0.7/32", "10.1.0.7"),
            ("::ffff:10.1.0.7", "10.1.0.7"),
        ] {
            assert_eq!(shown(text).unwrap(), range);
        }
        for (text, fault) in [
            ("app-1", "'app-1' is neither an address nor a range: write \"10.1.0.7\" or \"10.1.0.0/24\""),
            ("10.1.0.1-9", "'10.1.0.1-9' is neither an address nor a range: write \"10.1.0.7\" or \"10.1.0.0/24\""),
            ("10.1.0.0/33", "'10.1.0.0/33' is neither an address nor a range: write \"10.1.0.7\" or \"10.1.0.0/24\""),
            ("10.1.0.7/24", "'10.1.0.7/24' is not the first address of its network, 10.1.0.0/24"),
            ("fd00::/8", "'fd00::/8' is IPv6, but BDRP only supports IPv4 client addresses"),
        ] {
            assert_eq!(shown(text).unwrap_err().to_string(), fault);
        }
    }

    #[test]
    fn each_address_has_one_right() {
        let twice = clients(&[("10.1.0.0/30", "rw"), ("10.1.0.2", "rw"), ("10.1.0.4/31", "r"), ("10.1.0.9", "w")]);
        assert_eq!(twice.check(), Ok(()));
        let addresses = twice.addresses().into_iter();
        let words: Vec<String> = addresses.map(|(address, rights)| format!("{address} {}", rights.word())).collect();
        let expected =
            ["10.1.0.0 rw", "10.1.0.1 rw", "10.1.0.2 rw", "10.1.0.3 rw", "10.1.0.4 r", "10.1.0.5 r", "10.1.0.9 w"];
        assert_eq!(words, expected);
        refused(
            &[("10.1.0.0/24", "rw"), ("10.1.0.0/25", "rw"), ("10.1.0.255", "r")],
            "10.1.0.255 is part of 10.1.0.0/24, which has different permissions: an address can have only one of r, w and rw",
        );
    }

    #[test]
    fn a_list_has_ten_thousand_addresses_at_most() {
        let most = [
            ("10.0.0.0/19", "r"),
            ("10.1.0.0/22", "r"),
            ("10.2.0.0/23", "r"),
            ("10.3.0.0/24", "r"),
            ("10.4.0.0/28", "r"),
        ];
        let most = clients(&most);
        assert_eq!((most.check(), most.addresses().len()), (Ok(()), 10_000));
        refused(
            &[("10.0.0.0/8", "r"), ("10.0.0.1", "r")],
            "with 10.0.0.0/8 the list has 16777216 addresses, but BDRP allows 10000: the largest range that fits is a /19, with 8192",
        );
        refused(
            &[("10.0.0.0/19", "r"), ("10.1.0.0/20", "rw")],
            "with 10.0.0.0/19 the list has 12288 addresses, but BDRP allows 10000: the largest range that fits is a /19, with 8192",
        );
        assert!(clients(&[("0.0.0.0/0", "r")]).check().is_err());
    }

    #[test]
    fn clients_are_within_half_of_the_address_space() {
        let check = |texts: &[&str]| clients(&texts.iter().map(|text| (*text, "r")).collect::<Vec<_>>()).check();
        for near in [
            &["10.0.0.0/24", "127.0.0.1"][..],
            &["10.0.0.0/24", "172.16.0.0/24", "192.168.0.0/24"],
            &["0.0.0.0", "127.255.255.255"],
            &["0.0.0.1", "128.0.0.2"],
            &["255.255.255.255"],
        ] {
            assert_eq!(check(near), Ok(()), "{near:?}");
        }
        for far in [
            &["10.0.0.0/24", "127.0.0.1", "192.168.0.0/24"][..],
            &["10.0.0.0/24", "100.64.0.0/24", "192.168.0.0/24"],
            &["0.0.0.0", "128.0.0.0"],
        ] {
            let (last, others) = far.split_last().unwrap();
            let fault = format!("{} and {last} are too far apart", others.join(", "));
            assert!(check(far).unwrap_err().to_string().starts_with(&fault), "{far:?}");
        }
    }
}
