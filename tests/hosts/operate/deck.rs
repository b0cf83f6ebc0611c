//! The rounds of a run: each kind of step alone, and each pair of kinds together.
//!
//! All seeds go through the same rounds in the same order. Each begins at another place, so that some hours of several seeds have all.

use cfgserver_test_support::chance::Chance;

use super::steps::Step;

/// Decides the order of the rounds, which all seeds share.
const ORDER: u64 = 368;
/// The fractional part of the golden ratio, of 2^32: places of successive seeds are far from each other.
const SPREAD: u64 = 2_654_435_769;
/// In so many of a thousand rounds of two, a third step begins.
const THIRD: u64 = 400;

pub(crate) struct Deck {
    steps: Vec<&'static Step>,
    rounds: Vec<[usize; 2]>,
    first: usize,
    seed: u64,
}

impl Deck {
    pub(crate) fn new(seed: u64, steps: Vec<&'static Step>) -> Self {
        let mut left: Vec<[usize; 2]> =
            (0..steps.len()).flat_map(|one| (0..=one).map(move |other| [one, other])).collect();
        let mut order = Chance::new(ORDER);
        let mut rounds = Vec::new();
        while !left.is_empty() {
            let place = order.index(left.len());
            rounds.push(left.swap_remove(place));
        }
        let share = seed.wrapping_mul(SPREAD) % (1 << 32);
        let first = (share * rounds.len() as u64) >> 32;
        Self { first: usize::try_from(first).unwrap_or(0), steps, rounds, seed }
    }

    /// What decides everything in a round.
    pub(crate) fn chance(&self, number: u64) -> Chance {
        Chance::new(self.seed.rotate_left(32) ^ number)
    }

    /// The steps of a round, numbered from 1: each begins in the middle of the one before.
    pub(crate) fn round(&self, number: u64) -> Vec<&'static Step> {
        let place = self.first + usize::try_from(number).unwrap_or(0);
        let [one, other] = self.rounds[place % self.rounds.len()];
        if one == other {
            return vec![self.steps[one]];
        }
        let mut chance = self.chance(number);
        let mut steps = vec![self.steps[one], self.steps[other]];
        if chance.permille(THIRD) {
            let third = *chance.pick(&self.steps);
            if steps.iter().all(|step| step.name != third.name) {
                steps.push(third);
            }
        }
        let first = chance.index(steps.len());
        steps.rotate_left(first);
        steps
    }
}
