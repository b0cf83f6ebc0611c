//! The points of a `ketama` ring.
//!
//! The proxies compute a server's number of points in single-precision floating point. Different
//! rounding would move keys, so this file does the same, as the only exception in the pure crates.
#![allow(clippy::float_arithmetic, reason = "the proxies round in single precision")]

use super::hash::md5_words;

/// Points per server when all weights are equal. Each MD5 digest yields four.
const POINTS_PER_SERVER: f32 = 160.0;
const POINTS_PER_DIGEST: f32 = 4.0;
/// Longest text that a proxy hashes.
const TEXT_BYTES_MAX: usize = 272;

/// A point on the ring. Its server owns the hashes after the previous point, up to `value`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Point {
    pub(super) value: u32,
    /// Index of the point's server in the proxy's sort order.
    pub(super) server: usize,
}

/// Returns the points of all servers, sorted by value. Ties go to the earlier server, as in the
/// proxy.
pub(super) fn points(servers: &[(&str, u32)]) -> Vec<Point> {
    let total = servers.iter().fold(0_u32, |sum, (_, weight)| sum.saturating_add(*weight));
    let mut points = Vec::new();
    for (server, (name, weight)) in servers.iter().enumerate() {
        for digest in 0..digests(*weight, total, servers.len()) {
            let text = format!("{name}-{digest}");
            let text = &text.as_bytes()[..text.len().min(TEXT_BYTES_MAX)];
            points.extend(md5_words(text).map(|value| Point { value, server }));
        }
    }
    points.sort_by_key(|point| point.value);
    points
}

/// How many digests a server has.
fn digests(weight: u32, total: u32, servers: usize) -> u32 {
    let share = weight as f32 / total as f32;
    (share * POINTS_PER_SERVER / POINTS_PER_DIGEST * servers as f32).floor() as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn points_are_in_proportion_to_the_weights_and_rounded_down() {
        let counts = |weights: &[u32]| -> Vec<u32> {
            let total = weights.iter().sum();
            let digests = |weight: &u32| digests(*weight, total, weights.len());
            weights.iter().map(digests).collect()
        };
        assert_eq!(counts(&[1, 1]), [40, 40]);
        assert_eq!(counts(&[1, 2, 3]), [20, 40, 60]);
        assert_eq!(counts(&[1, 999]), [0, 79]);
    }
}
