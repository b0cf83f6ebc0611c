//! Chooses the slots to move so that all shards carry about the same weight.
//!
//! Weight above a band around the mean goes to the shards below it. The band is placed where
//! surplus and deficit are equal, which minimises the amount moved. Slots are taken consecutively,
//! so that ranges stay whole.

/// Shards are balanced while none exceeds this percentage of the emptiest one.
const EVEN_PERCENT: u64 = 110;
/// The target of a plan, tighter than `EVEN_PERCENT` because sizes are estimates and data grows.
pub(super) const AIM_PERCENT: u64 = 108;
/// Maximum number of single slots moved after the ranges.
const SINGLE_SLOTS_MAX: usize = 256;

/// The owner of each slot, as an index into `leaves`.
pub(super) struct SlotOwners {
    pub(super) of_slot: Vec<Option<usize>>,
    /// Whether each shard is to give all its slots away.
    pub(super) leaves: Vec<bool>,
}

impl SlotOwners {
    pub(super) fn totals(&self, weights: &[u64]) -> Vec<u64> {
        let mut totals = vec![0_u64; self.leaves.len()];
        for (owner, weight) in self.of_slot.iter().zip(weights) {
            if let Some(owner) = owner {
                totals[*owner] = totals[*owner].saturating_add(*weight);
            }
        }
        totals
    }

    fn staying(&self) -> impl Iterator<Item = usize> + Clone + '_ {
        (0..self.leaves.len()).filter(|shard| !self.leaves[*shard])
    }

    /// Returns the total weights of the emptiest and the fullest shard that stay.
    pub(super) fn extremes(&self, weights: &[u64]) -> (u64, u64) {
        let totals = self.totals(weights);
        let staying = self.staying().map(|shard| totals[shard]);
        (staying.clone().min().unwrap_or(0), staying.max().unwrap_or(0))
    }

    pub(super) fn is_even(&self, weights: &[u64]) -> bool {
        let (least, most) = self.extremes(weights);
        most <= percent(least, EVEN_PERCENT)
    }

    /// Reassigns slots from `movable`, earlier ones first, until the fullest shard has `aim`
    /// percent of the emptiest.
    pub(super) fn rebalance(&mut self, weights: &[u64], movable: &[usize], aim: u64) {
        let mut totals = self.totals(weights);
        let low = self.floor(&totals, aim);
        let high = percent(low, aim).max(low + 1);
        // Move the heaviest slots first: one that exceeds the tolerance band fits only while a shard is far below it.
        let is_wide = |slot: &usize| weights[*slot] > high - low;
        let (mut order, narrow): (Vec<usize>, Vec<usize>) = movable.iter().partition(|slot| is_wide(slot));
        order.sort_by_key(|slot| std::cmp::Reverse(weights[*slot]));
        order.extend(narrow);
        order.sort_by_key(|slot| self.of_slot[*slot]);
        let mut taker: Option<usize> = None;
        for slot in order {
            let (Some(giver), weight) = (self.of_slot[slot], weights[slot]) else {
                continue;
            };
            let surplus = totals[giver].saturating_sub(high);
            if !self.leaves[giver] && (surplus == 0 || weight > surplus + (high - low) / 8) {
                continue;
            }
            let fits = |taker: &usize| totals[*taker] + weight <= high;
            let emptiest = || self.staying().min_by_key(|shard| totals[*shard]);
            let next = taker.filter(|taker| totals[*taker] < low && fits(taker));
            let Some(next) = next.or_else(|| emptiest().filter(|taker| fits(taker) || self.leaves[giver])) else {
                continue;
            };
            taker = Some(next);
            self.give(&mut totals, (slot, weight), giver, next);
        }
        self.even_out(&mut totals, weights, movable);
    }

    fn give(&mut self, totals: &mut [u64], (slot, weight): (usize, u64), giver: usize, taker: usize) {
        self.of_slot[slot] = Some(taker);
        totals[giver] -= weight;
        totals[taker] += weight;
    }

    /// Returns the highest lower edge of the band to which the surplus above the band can fill all
    /// shards.
    fn floor(&self, totals: &[u64], aim: u64) -> u64 {
        let is_reached = |low: u64| {
            let high = |leaves: bool| if leaves { 0 } else { percent(low, aim) };
            let shards = totals.iter().zip(&self.leaves);
            let surplus = shards.map(|(total, leaves)| u128::from(total.saturating_sub(high(*leaves))));
            let lack = self.staying().map(|shard| u128::from(low.saturating_sub(totals[shard])));
            lack.sum::<u128>() <= surplus.sum()
        };
        let (mut reached, mut beyond) = (0, totals.iter().fold(1_u64, |sum, total| sum.saturating_add(*total)));
        while beyond - reached > 1 {
            let middle = reached + (beyond - reached) / 2;
            *(if is_reached(middle) { &mut reached } else { &mut beyond }) = middle;
        }
        reached
    }

    /// Where large slots have kept the ranges from their aim, moves single slots to the emptiest shard.
    fn even_out(&mut self, totals: &mut [u64], weights: &[u64], movable: &[usize]) {
        for _ in 0..SINGLE_SLOTS_MAX {
            let Some(taker) = self.staying().min_by_key(|shard| totals[*shard]) else {
                return;
            };
            let least = totals[taker];
            let candidates = movable.iter().filter_map(|slot| {
                let (giver, weight) = (self.of_slot[*slot]?, weights[*slot]);
                let helps = totals[giver] > percent(least, EVEN_PERCENT) && weight < totals[giver] - least;
                let wanted = totals[giver].saturating_sub(percent(least, AIM_PERCENT)) / 2;
                helps.then_some((std::cmp::Reverse(totals[giver]), weight.abs_diff(wanted), *slot, giver))
            });
            let Some((.., slot, giver)) = candidates.min() else {
                return;
            };
            self.give(totals, (slot, weights[slot]), giver, taker);
        }
    }
}

fn percent(amount: u64, percent: u64) -> u64 {
    u64::try_from(u128::from(amount) * u128::from(percent) / 100).unwrap_or(u64::MAX)
}
