//! Estimates the fraction of keys that a ring change moves to another server.

use std::fmt;

use super::ketama::Point;
use super::{Ring, RingLookupTable};
use crate::ring::{Distribution, KeyHash, SLOTS};

/// Maximum number of hashes to enumerate for an exact result.
const LOOKUPS_MAX: u64 = 1 << 20;
/// Number of evenly spread hashes to sample otherwise.
const SAMPLES: u64 = 1 << 16;
/// Maximum number of hashes sampled between two neighbouring points of a ring.
const TURN_MAX: u64 = 1 << 10;
/// Odd, and far from every simple fraction of 2^32: its multiples are spread evenly.
const STEP: u32 = 0x9e37_79b9;

/// A fraction of a pool's keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyFraction {
    /// Parts per million, rounded up so that a non-zero fraction never becomes zero.
    pub millionths: u64,
}

impl KeyFraction {
    pub const ALL: Self = Self { millionths: 1_000_000 };

    fn of(part: u64, whole: u64) -> Self {
        let millionths = (u128::from(part) * 1_000_000).div_ceil(u128::from(whole.max(1)));
        Self { millionths: millionths as u64 }
    }

    pub fn is_zero(self) -> bool {
        self.millionths == 0
    }
}

/// Formats as a percentage, with one decimal place below 10 %.
impl fmt::Display for KeyFraction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.millionths {
            0 => f.write_str("0 %"),
            1..500 => f.write_str("less than 0.1 %"),
            few @ 500..99_500 => {
                let tenths = (few + 500) / 1_000;
                write!(f, "{}.{} %", tenths / 10, tenths % 10)
            }
            many => write!(f, "{} %", (many + 5_000) / 10_000),
        }
    }
}

/// Returns the fraction of keys whose server differs between `before` and `after`. `same` receives
/// the two servers' indices in their pools and says whether they are the same server.
///
/// Exact if both rings use the same hash function and have a short enough period; otherwise
/// sampled. Does not count the additional keys that a changed hash tag moves.
pub fn moved_fraction(before: &Ring, after: &Ring, same: impl Fn(usize, usize) -> bool) -> KeyFraction {
    let differ = |one: u32, other: u32| match (before.server_at(one), after.server_at(other)) {
        (Some(one), Some(other)) => !same(one, other),
        // A key that had no server before does not count as moved.
        (one, _) => one.is_some(),
    };
    let count = |count: u64, hashes: &dyn Fn(u32) -> (u32, u32)| {
        let moved = (0..count as u32).map(hashes).filter(|(one, other)| differ(*one, *other));
        KeyFraction::of(moved.count() as u64, count)
    };
    if before.rules.hash != after.rules.hash {
        return count(SAMPLES, &|turn| {
            let hash = turn.wrapping_mul(STEP);
            (hash, scattered(hash))
        });
    }
    let hash = before.rules.hash;
    if let Some(period) = period(before, after).map(|period| period.min(hash.values()))
        && period <= LOOKUPS_MAX
    {
        return count(period, &|hash| (hash, hash));
    }
    match (&before.table, &after.table) {
        (RingLookupTable::Points(one), RingLookupTable::Points(other)) => {
            let parts = before.parts.values().chain(after.parts.values());
            let turn = parts.fold(1, |turn, parts| common_multiple(turn, parts.len() as u64));
            between_points(one, other, (hash, turn.min(TURN_MAX)), differ)
        }
        _ => count(SAMPLES, &|turn| {
            let hash = (u64::from(turn.wrapping_mul(STEP)) % hash.values()) as u32;
            (hash, hash)
        }),
    }
}

/// Another hash of the same key, as good as independent of the first one.
fn scattered(hash: u32) -> u32 {
    let hash = (hash ^ (hash >> 16)).wrapping_mul(0x85eb_ca6b);
    let hash = (hash ^ (hash >> 13)).wrapping_mul(0xc2b2_ae35);
    hash ^ (hash >> 16)
}

/// Returns the number of hashes after which both rings repeat.
fn period(before: &Ring, after: &Ring) -> Option<u64> {
    let period = |ring: &Ring| match &ring.table {
        RingLookupTable::Weights(_) if ring.rules.distribution == Distribution::Slot => Some(u64::from(SLOTS)),
        RingLookupTable::Weights(sums) => sums.last().map(|sum| u64::from(*sum)),
        RingLookupTable::Points(_) | RingLookupTable::Anywhere => None,
    };
    Some(common_multiple(period(before)?, period(after)?))
}

fn common_multiple(one: u64, other: u64) -> u64 {
    let (mut divisor, mut rest) = (one, other);
    while rest != 0 {
        (divisor, rest) = (rest, divisor % rest);
    }
    one / divisor.max(1) * other
}

/// Compares two `ketama` rings interval by interval. Between neighbouring points of either ring,
/// only the parts of a server alternate.
fn between_points(
    one: &[Point],
    other: &[Point],
    (hash, turn): (KeyHash, u64),
    differ: impl Fn(u32, u32) -> bool,
) -> KeyFraction {
    let mut ends: Vec<u32> = one.iter().chain(other).map(|point| point.value).collect();
    ends.push(u32::MAX);
    ends.sort_unstable();
    ends.dedup();
    let values = hash.values();
    let (mut moved, mut start) = (0, 0);
    for end in ends {
        let next = (u64::from(end) + 1).min(values);
        if next > start {
            let tried = turn.min(next - start);
            let differ = (next - tried..next).filter(|hash| differ(*hash as u32, *hash as u32));
            moved += (next - start) * differ.count() as u64 / tried;
        }
        start = next.max(start);
    }
    KeyFraction::of(moved, values)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::ring::RingConfig;

    fn ring(hash: KeyHash, distribution: Distribution, servers: &[(&str, u32)]) -> Ring {
        let rules = RingConfig { hash, distribution, hash_tag: None };
        Ring::new(&rules, servers.iter().copied())
    }

    /// The share by many hashes of either ring, to compare with.
    fn sampled(before: &Ring, after: &Ring) -> u64 {
        let hashes = (0..200_000_u32).map(scattered);
        let moved = hashes.filter(|hash| before.server_at(*hash) != after.server_at(*hash));
        moved.count() as u64 * 5
    }

    #[test]
    fn the_share_is_that_of_many_keys() {
        let few = [("a", 1), ("b", 1), ("c", 2)];
        let more = [("a", 1), ("b", 1), ("c", 2), ("d", 1)];
        for (one, other) in [
            (Distribution::Ketama, Distribution::Ketama),
            (Distribution::Modula, Distribution::Modula),
            (Distribution::Slot, Distribution::Slot),
            (Distribution::Slot, Distribution::Modula),
            (Distribution::Ketama, Distribution::Modula),
        ] {
            let (before, after) = (ring(KeyHash::Murmur, one, &few), ring(KeyHash::Murmur, other, &more));
            let share = moved_fraction(&before, &after, |one, other| one == other).millionths;
            let expected = sampled(&before, &after);
            assert!(share.abs_diff(expected) < 5_000, "{one:?} {other:?}: {share} {expected}");
            let none = moved_fraction(&before, &before, |one, other| one == other);
            assert!(none.is_zero(), "{one:?}: {none}");
        }
    }

    #[test]
    fn a_new_server_takes_its_own_share_from_consistent_hashing() {
        let names: Vec<String> = (0..121).map(|number| format!("server{number:03}")).collect();
        let servers: Vec<(&str, u32)> = names.iter().map(|name| (name.as_str(), 1)).collect();
        let before = ring(KeyHash::Fnv64a, Distribution::Ketama, &servers[..120]);
        let after = ring(KeyHash::Fnv64a, Distribution::Ketama, &servers);
        let share = moved_fraction(&before, &after, |one, other| one == other);
        assert!((5_000..12_000).contains(&share.millionths), "{share}");
    }

    #[test]
    fn another_hash_moves_what_chance_does_not_leave() {
        let servers = [("a", 1), ("b", 1), ("c", 1), ("d", 1)];
        let before = ring(KeyHash::Fnv64a, Distribution::Ketama, &servers);
        let after = ring(KeyHash::Murmur, Distribution::Ketama, &servers);
        let share = moved_fraction(&before, &after, |one, other| one == other);
        assert!((700_000..800_000).contains(&share.millionths), "{share}");
    }

    #[test]
    fn a_share_is_shown_in_percent() {
        for (millionths, text) in [
            (0, "0 %"),
            (1, "less than 0.1 %"),
            (8_264, "0.8 %"),
            (99_499, "9.9 %"),
            (99_500, "10 %"),
            (754_999, "75 %"),
            (1_000_000, "100 %"),
        ] {
            assert_eq!(KeyFraction { millionths }.to_string(), text);
        }
        assert_eq!(KeyFraction::of(1, 1 << 32).millionths, 1);
        assert_eq!(KeyFraction::of(7, 7), KeyFraction::ALL);
    }
}
