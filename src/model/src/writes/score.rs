//! Scores of sorted sets, reduced to their order.

use std::num::NonZeroU64;

/// A score as an integer with the same order, so that it has `Eq` and `Ord`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Score(NonZeroU64);

impl Score {
    /// Parses a decimal number or an infinity.
    pub fn parse(text: &[u8]) -> Option<Self> {
        let number: f64 = std::str::from_utf8(text).ok()?.parse().ok()?;
        let bits = if number == 0.0 { 0 } else { number.to_bits() };
        let rank = if bits >> 63 == 0 { bits | 1 << 63 } else { !bits };
        NonZeroU64::new(rank).filter(|_| !number.is_nan()).map(Self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scores_keep_their_order() {
        let parse = |text: &str| Score::parse(text.as_bytes());
        let ascending = ["nan", "-inf", "-2", "-0.5", "0", "1e-9", "9", "10", "+inf"].map(parse);
        assert!(ascending.is_sorted_by(|one, other| one < other));
        assert_eq!([parse("-0"), parse("0x10")], [parse("0"), None]);
    }
}
