//! Key distribution: the hash rings of twemproxy and its forks, computed exactly as they compute
//! them.
//!
//! ```text
//! key -> the part in its hash tag -> hash -> distribution -> server
//! ```
//!
//! A proxy sorts its servers by name length, then by name bytes, so their order in its file does
//! not matter. A server without a name in the file is named after its address ([`default_server_name`]).
//!
//! A server of a `ketama` pool can have parts: a second proxy pool spreads its keys over it and its
//! parts with `modula`.
//!
//! Ejection of failing servers (`auto_eject_hosts`) is not modelled.

mod hash;
mod ketama;
mod moved;

use std::collections::BTreeMap;
use std::sync::Arc;

pub use hash::{CharSign, KeyHash};
use ketama::Point;
pub use moved::{KeyFraction, moved_fraction};
use serde::{Deserialize, Serialize};

/// BDRP takes the hash modulo this first.
const SLOTS: u32 = 16_384;
/// The default port of memcached: libmemcached leaves it out of the name of a server, and so does twemproxy.
const MEMCACHED_PORT: u16 = 11_211;

named_enum! {
    /// The algorithm that maps a hash to a server.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(rename_all = "lowercase")]
    pub enum Distribution {
        /// Consistent hashing: a new server takes only its own share of the keys.
        #[default]
        Ketama = "ketama",
        /// The hash modulo the sum of the weights.
        Modula = "modula",
        /// Any server: keys have no fixed owner.
        Random = "random",
        /// BDRP: the hash modulo 16384, and then as `modula`.
        Slot = "slot",
    }

    /// Returns the name used in a proxy's configuration file.
    pub fn name;
}

impl Distribution {
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|known| known.name() == name)
    }
}

/// The two characters around the part of a key that alone decides where it goes, such as `{}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct HashTag(Arc<str>);

text_type!(HashTag, HashTagError);

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a hash tag must be two characters, such as \"{{}}\"")]
pub struct HashTagError;

impl HashTag {
    /// A hash tag from its two characters.
    pub fn new(text: &str) -> Result<Self, HashTagError> {
        // The proxies require two bytes, not two Unicode characters.
        if text.len() == 2 { Ok(Self(text.into())) } else { Err(HashTagError) }
    }

    /// The part of a key between the first opening character and the next closing one, if there is one that is not empty.
    fn part<'a>(&self, key: &'a [u8]) -> &'a [u8] {
        let [open, close] = [self.0.as_bytes()[0], self.0.as_bytes()[1]];
        let inside = key.iter().position(|byte| *byte == open).map(|at| &key[at + 1..]);
        let found = inside.and_then(|inside| Some(&inside[..inside.iter().position(|byte| *byte == close)?]));
        found.filter(|part| !part.is_empty()).unwrap_or(key)
    }
}

/// The parameters of a hash ring, apart from its servers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct RingConfig {
    pub hash: KeyHash,
    /// The algorithm that maps a hash to a server.
    pub distribution: Distribution,
    /// Delimiters of the part of a key that is hashed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hash_tag: Option<HashTag>,
}

/// Returns the ring name of a server that has no name in the proxy's file. `address` is `host:port`
/// or a socket path.
pub fn default_server_name(address: &str) -> String {
    match address.rsplit_once(':') {
        _ if address.starts_with('/') => format!("{address}:"),
        Some((host, port)) if port.parse() == Ok(MEMCACHED_PORT) => host.to_owned(),
        _ => address.to_owned(),
    }
}

/// The ring of one pool. A lookup is a binary search.
#[derive(Clone, Debug)]
pub struct Ring {
    rules: RingConfig,
    /// Indices of the pool's servers, in the proxy's sort order.
    order: Vec<usize>,
    table: RingLookupTable,
    /// Maps each server that has parts to the servers that share its keys, itself included, in the
    /// proxy's sort order.
    parts: BTreeMap<usize, Vec<usize>>,
}

/// A server of a ring.
#[derive(Clone, Copy, Debug)]
pub struct RingServer<'a> {
    pub name: &'a str,
    /// The server's weight, at least 1.
    pub weight: u32,
    /// The server whose keys this part shares.
    pub part_of: Option<&'a str>,
}

#[derive(Clone, Debug)]
enum RingLookupTable {
    /// `ketama`: sorted by value.
    Points(Vec<Point>),
    /// `modula` and `slot`: for each server the sum of the weights up to its own.
    Weights(Vec<u32>),
    /// `random`
    Anywhere,
}

impl Ring {
    /// Builds the ring for servers with these names and weights. There must be at least one server,
    /// and each weight must be at least 1.
    pub fn new<'a>(rules: &RingConfig, servers: impl IntoIterator<Item = (&'a str, u32)>) -> Self {
        let whole = |(name, weight)| RingServer { name, weight, part_of: None };
        Self::with_parts(rules, servers.into_iter().map(whole))
    }

    /// Builds the ring for servers that may be parts of other servers.
    pub fn with_parts<'a>(rules: &RingConfig, servers: impl IntoIterator<Item = RingServer<'a>>) -> Self {
        let mut servers: Vec<(usize, RingServer<'_>)> = servers.into_iter().enumerate().collect();
        servers.sort_by_key(|(_, server)| (server.name.len(), server.name));
        let mut shared: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
        for whole in servers.iter().filter_map(|(_, server)| server.part_of) {
            shared.entry(whole).or_default();
        }
        for (place, server) in &servers {
            if let Some(places) = shared.get_mut(server.part_of.unwrap_or(server.name)) {
                places.push(*place);
            }
        }
        servers.retain(|(_, server)| server.part_of.is_none());
        let parts = servers.iter().filter_map(|(place, server)| Some((*place, shared.remove(server.name)?)));
        let parts = parts.collect::<BTreeMap<_, _>>();
        let servers = servers.into_iter().map(|(place, server)| (place, (server.name, server.weight)));
        let (order, servers): (Vec<usize>, Vec<(&str, u32)>) = servers.unzip();
        let table = match rules.distribution {
            Distribution::Ketama => RingLookupTable::Points(ketama::points(&servers)),
            Distribution::Modula | Distribution::Slot => {
                let sums = servers.iter().scan(0, |sum: &mut u32, (_, weight)| {
                    *sum = sum.saturating_add(*weight);
                    Some(*sum)
                });
                RingLookupTable::Weights(sums.collect())
            }
            Distribution::Random => RingLookupTable::Anywhere,
        };
        let rules = rules.clone();
        Self { rules, order, table, parts }
    }

    /// Returns the index of the server that owns `key` for proxies on x86-64, or `None` if it can
    /// be any server.
    pub fn server_of(&self, key: &[u8]) -> Option<usize> {
        self.server_for(CharSign::Signed, key)
    }

    /// Returns the index of the server that owns `key` for proxies whose C `char` has the given
    /// signedness.
    pub fn server_for(&self, chars: CharSign, key: &[u8]) -> Option<usize> {
        let key = self.rules.hash_tag.as_ref().map_or(key, |tag| tag.part(key));
        let hash = if key.is_empty() { 0 } else { self.rules.hash.by(chars, key) };
        self.server_at(hash)
    }

    /// Returns the index of the server that owns keys with this hash.
    fn server_at(&self, hash: u32) -> Option<usize> {
        let server = self.whole_at(hash)?;
        let Some(parts) = self.parts.get(&server) else {
            return Some(server);
        };
        parts.get(hash as usize % parts.len()).copied()
    }

    /// Like `server_at`, but attributes the keys of a part to the server that it belongs to.
    fn whole_at(&self, hash: u32) -> Option<usize> {
        if let [only] = self.order.as_slice() {
            return Some(*only);
        }
        let place = match &self.table {
            RingLookupTable::Points(points) => {
                let next = points.partition_point(|point| point.value < hash);
                points.get(next).or(points.first())?.server
            }
            RingLookupTable::Weights(sums) => {
                let hash = match self.rules.distribution {
                    Distribution::Slot => hash % SLOTS,
                    _ => hash,
                };
                let entry = hash.checked_rem(*sums.last()?)?;
                sums.partition_point(|sum| *sum <= entry)
            }
            RingLookupTable::Anywhere => return None,
        };
        self.order.get(place).copied()
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn rules(hash: KeyHash, distribution: Distribution, tag: Option<&str>) -> RingConfig {
        RingConfig { hash, distribution, hash_tag: tag.map(|tag| HashTag::new(tag).unwrap()) }
    }

    /// BDRP's rule, checked against the proxy with these servers: sorted by length and name, each as often as it weighs.
    /// As two pools of a proxy place them: the second one has its own order of names.
    #[test]
    fn the_keys_of_a_server_with_parts_are_spread_by_modula() {
        let rules = rules(KeyHash::default(), Distribution::Ketama, None);
        let names = [("a", None), ("part-of-b", Some("b")), ("b", None), ("c", None), ("odd", Some("b"))];
        let server = |(name, part_of)| RingServer { name, weight: 1, part_of };
        let ring = Ring::with_parts(&rules, names.map(server));
        let outer = Ring::new(&rules, [("a", 1), ("b", 1), ("c", 1)]);
        let of_modula = RingConfig { distribution: Distribution::Modula, ..rules };
        let inner = Ring::new(&of_modula, [("b", 1), ("odd", 1), ("part-of-b", 1)]);
        for key in 0..500 {
            let key = format!("key:{key}").into_bytes();
            let expected = match outer.server_of(&key).unwrap() {
                1 => ["b", "odd", "part-of-b"][inner.server_of(&key).unwrap()],
                other => ["a", "b", "c"][other],
            };
            assert_eq!(names[ring.server_of(&key).unwrap()].0, expected);
        }
        let share = moved_fraction(&outer, &ring, |one, other| ["a", "b", "c"][one] == names[other].0);
        let whole = moved_fraction(&outer, &ring, |one, other| {
            let (name, part_of) = names[other];
            ["a", "b", "c"][one] == part_of.unwrap_or(name)
        });
        assert!(whole.is_zero() && (150_000..300_000).contains(&share.millionths), "{share:?}");
    }

    #[test]
    fn slots_are_dealt_in_the_order_of_the_proxy() {
        let ring = Ring::new(&rules(KeyHash::Crc16, Distribution::Slot, Some("{}")), [("b", 1), ("aa", 2), ("a", 1)]);
        // Redis Cluster puts this key into slot 12739, which is 3 modulo 4.
        assert_eq!(ring.server_of(b"123456789"), Some(1));
        assert_eq!(ring.server_of(b"x{123456789}y"), Some(1));
        let entries: Vec<_> = (0..4).map(|hash| ring.server_at(hash)).collect();
        assert_eq!(entries, [Some(2), Some(0), Some(1), Some(1)]);
        assert_eq!(ring.server_at(SLOTS), Some(2));
    }

    #[test]
    fn only_the_first_tag_that_is_not_empty_counts() {
        let tag = HashTag::new("{}").unwrap();
        for (key, part) in
            [("a{b}c", "b"), ("{b}{c}", "b"), ("a{}{b}", "a{}{b}"), ("a{b", "a{b"), ("a}b{c}", "c"), ("", "")]
        {
            assert_eq!(tag.part(key.as_bytes()), part.as_bytes(), "{key}");
        }
        let same = HashTag::new("$$").unwrap();
        assert_eq!(same.part(b"a$b$c"), b"b");
        assert!(HashTag::new("{").is_err() && HashTag::new("{ }").is_err());
    }

    #[test]
    fn a_server_without_a_name_is_called_by_its_address() {
        for (address, name) in
            [("10.0.0.1:6379", "10.0.0.1:6379"), ("cache:11211", "cache"), ("/run/a.sock", "/run/a.sock:")]
        {
            assert_eq!(default_server_name(address), name);
        }
    }

    #[test]
    fn a_key_without_a_place_has_none_unless_there_is_one_server() {
        let random = rules(KeyHash::Md5, Distribution::Random, None);
        assert_eq!(Ring::new(&random, [("a", 1), ("b", 1)]).server_of(b"k"), None);
        assert_eq!(Ring::new(&random, [("a", 1)]).server_of(b"k"), Some(0));
        assert_eq!(Ring::new(&RingConfig::default(), []).server_of(b"k"), None);
    }

    #[test]
    fn every_hash_and_distribution_has_its_name() {
        for hash in KeyHash::ALL {
            assert_eq!(KeyHash::from_name(hash.name()), Some(hash));
        }
        for distribution in Distribution::ALL {
            assert_eq!(Distribution::from_name(distribution.name()), Some(distribution));
        }
    }
}
