//! Plans which slots to move, so that each shard carries a share of the total cost in proportion
//! to its weight. The cost of a slot may be 1, its memory or its load.
//!
//! An optimal plan is a bin packing, so this one is greedy. Only shards above their share give
//! slots away, and only those below it receive any. Every move reduces the sum of the squared
//! deviations, so planning ends, and a plan that has been carried out leaves nothing to do.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use ringfort_sort::ColdSort;

/// A slot with its owner, its cost, and the price of moving it.
#[derive(Clone, Copy, Debug)]
pub struct SlotLoad {
    pub slot: u16,
    /// The index of the owner's weight.
    pub shard: usize,
    /// The quantity to balance, in any unit.
    pub cost: u64,
    /// The amount of data that moves with the slot.
    pub bytes: u64,
}

/// Slots to move between two shards, which are identified by the indexes of their weights.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transfer {
    pub from: usize,
    pub to: usize,
    /// In ascending order.
    pub slots: Vec<u16>,
}

/// Added to each slot's size when slots are ranked, so that small differences in size do not
/// scatter a shard's slots over many ranges.
const SLOT_OVERHEAD_BYTES: u64 = 64 << 10;

/// Gains below this are rounding errors. Costs are integers.
const EPSILON: f64 = 1e-3;

/// Plans to balance all shards. Shards of weight 0 lose all their slots. Nothing else moves if
/// every shard is within `tolerance` of its share, which is a fraction of that share.
///
/// At least one weight must be positive.
pub fn rebalance(slots: &[SlotLoad], weights: &[f64], tolerance: f64) -> Vec<Transfer> {
    let mut planner = Planner::new(slots, weights);
    planner.drain();
    let shards = 0..weights.len();
    while !planner.is_within(tolerance) {
        let mut has_moved = false;
        for shard in planner.by_surplus(shards.clone()) {
            has_moved |= planner.give_surplus(shard);
        }
        if !has_moved && !planner.move_best_slot() {
            break;
        }
    }
    planner.transfers()
}

/// Plans to move only the slots of the shards of weight 0, to those that are furthest below their
/// shares.
pub fn drain(slots: &[SlotLoad], weights: &[f64]) -> Vec<Transfer> {
    let mut planner = Planner::new(slots, weights);
    planner.drain();
    planner.transfers()
}

/// Parses a weight, which is a number from 0 to 1,000,000.
pub fn parse_weight(text: &str) -> Option<f64> {
    text.parse().ok().filter(|weight| (0.0..=1e6).contains(weight))
}

/// Returns the inclusive ranges of ascending `slots`.
pub fn ranges(slots: &[u16]) -> impl Iterator<Item = (u16, u16)> {
    slots.chunk_by(|one, next| one + 1 == *next).map(|run| (run[0], run[run.len() - 1]))
}

struct Planner<'a> {
    slots: &'a [SlotLoad],
    weights: &'a [f64],
    /// The cost that each shard would have in a perfect balance.
    shares: Vec<f64>,
    /// Each shard's planned cost minus its share.
    surplus: Vec<f64>,
    /// The planned owner of each of `slots`.
    owners: Vec<usize>,
}

impl<'a> Planner<'a> {
    fn new(slots: &'a [SlotLoad], weights: &'a [f64]) -> Self {
        let total: f64 = slots.iter().map(|load| load.cost as f64).sum();
        let all_weights: f64 = weights.iter().sum();
        assert!(all_weights > 0.0, "some shard must keep slots");
        let shares: Vec<f64> =
            weights.iter().map(|weight| total * (weight / all_weights)).collect();
        let mut surplus: Vec<f64> = shares.iter().map(|share| -share).collect();
        slots.iter().for_each(|load| surplus[load.shard] += load.cost as f64);
        Planner {
            slots,
            weights,
            shares,
            surplus,
            owners: slots.iter().map(|load| load.shard).collect(),
        }
    }

    fn is_within(&self, tolerance: f64) -> bool {
        let mut shards = self.surplus.iter().zip(&self.shares);
        shards.all(|(surplus, share)| surplus.abs() <= share * tolerance + EPSILON)
    }

    /// Returns `shards` with the largest surplus first.
    fn by_surplus(&self, shards: impl Iterator<Item = usize>) -> Vec<usize> {
        let mut shards: Vec<usize> = shards.collect();
        shards.cold_sort_by(|one, other| self.surplus[*other].total_cmp(&self.surplus[*one]));
        shards
    }

    /// Returns the shard that is furthest below its share.
    fn neediest(&self) -> usize {
        let shards = (0..self.weights.len()).filter(|shard| self.weights[*shard] > 0.0);
        let least = shards.min_by(|one, other| self.surplus[*one].total_cmp(&self.surplus[*other]));
        least.expect("a weight is positive")
    }

    /// Returns the indexes in `slots` of the slots that the plan gives to `shard`.
    fn owned_by(&self, shard: usize) -> impl Iterator<Item = usize> {
        (0..self.slots.len()).filter(move |at| self.owners[*at] == shard)
    }

    fn assign(&mut self, at: usize, to: usize) {
        let cost = self.slots[at].cost as f64;
        self.surplus[self.owners[at]] -= cost;
        self.surplus[to] += cost;
        self.owners[at] = to;
    }

    /// Moves all slots away from the shards of weight 0, even if that overloads the receivers.
    fn drain(&mut self) {
        for shard in (0..self.weights.len()).filter(|shard| self.weights[*shard] == 0.0) {
            self.give_surplus(shard);
            for at in self.owned_by(shard).collect::<Vec<_>>() {
                self.assign(at, self.neediest());
            }
        }
    }

    /// Returns the slots of `shard` that have a cost, in the order in which it gives them away:
    /// those with little data for their cost first, and otherwise from the highest number down.
    fn candidates(&self, shard: usize) -> Vec<usize> {
        let mut owned: Vec<usize> =
            self.owned_by(shard).filter(|at| self.slots[*at].cost > 0).collect();
        let bytes = |at: &usize| self.slots[*at].bytes.saturating_add(SLOT_OVERHEAD_BYTES) as f64;
        let density = |at: &usize| (bytes(at) / self.slots[*at].cost as f64).log2();
        let mean = owned.iter().map(density).sum::<f64>() / owned.len() as f64;
        // Densities between half and twice the geometric mean count as equal.
        let class = |at: &usize| ((density(at) - mean) / 2.0).round() as i32;
        owned.cold_sort_by_key(|at| (class(at), Reverse(self.slots[*at].slot)));
        owned
    }

    /// Moves the slots that take neither `shard` below its share nor the receiver above its own.
    /// Returns whether there were any.
    fn give_surplus(&mut self, shard: usize) -> bool {
        if self.surplus[shard] <= EPSILON {
            return false;
        }
        let mut to = self.neediest();
        let mut has_moved = false;
        for at in self.candidates(shard) {
            let cost = self.slots[at].cost as f64 - EPSILON;
            if cost > self.surplus[shard] {
                continue;
            }
            // Choosing the neediest shard for each slot would scatter the slots over many ranges.
            // So one receiver is filled before the next is chosen.
            if cost > -self.surplus[to] {
                to = self.neediest();
            }
            if cost <= -self.surplus[to] {
                self.assign(at, to);
                has_moved = true;
            }
        }
        has_moved
    }

    /// Moves one slot that improves the balance although it overshoots a share. Returns whether
    /// there is one.
    fn move_best_slot(&mut self) -> bool {
        let to = self.neediest();
        let donors = (0..self.weights.len()).filter(|shard| self.surplus[*shard] > 0.0);
        for shard in self.by_surplus(donors) {
            let gap = self.surplus[shard] - self.surplus[to];
            let cost = |at: &usize| self.slots[*at].cost as f64;
            let useful = self.candidates(shard).into_iter().filter(|at| cost(at) < gap - EPSILON);
            // Half the gap evens the two shards out.
            let distance = |at: &usize| (cost(at) - gap / 2.0).abs();
            if let Some(at) = useful.min_by(|one, other| distance(one).total_cmp(&distance(other)))
            {
                self.assign(at, to);
                return true;
            }
        }
        false
    }

    fn transfers(&self) -> Vec<Transfer> {
        let mut moves: BTreeMap<(usize, usize), Vec<u16>> = BTreeMap::new();
        for (load, to) in
            self.slots.iter().zip(&self.owners).filter(|(load, to)| load.shard != **to)
        {
            moves.entry((load.shard, *to)).or_default().push(load.slot);
        }
        let transfer = |((from, to), mut slots): ((usize, usize), Vec<u16>)| {
            slots.cold_sort();
            Transfer { from, to, slots }
        };
        moves.into_iter().map(transfer).collect()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Returns slots of cost 1, of which each shard has the next `counts[shard]`.
    fn owned(counts: &[usize]) -> Vec<SlotLoad> {
        let owners = counts.iter().enumerate().flat_map(|(shard, count)| vec![shard; *count]);
        (0..).zip(owners).map(|(slot, shard)| SlotLoad { slot, shard, cost: 1, bytes: 0 }).collect()
    }

    fn apply(slots: &mut [SlotLoad], plan: &[Transfer]) {
        for Transfer { from, to, slots: moved } in plan {
            for slot in moved {
                let load = &mut slots[usize::from(*slot)];
                assert_eq!(std::mem::replace(&mut load.shard, *to), *from);
            }
        }
    }

    fn costs(slots: &[SlotLoad], shards: usize) -> Vec<u64> {
        let mut costs = vec![0; shards];
        slots.iter().for_each(|load| costs[load.shard] += load.cost);
        costs
    }

    fn described(plan: &[Transfer]) -> Vec<String> {
        let line = |transfer: &Transfer| {
            format!(
                "{} to {}: {:?}",
                transfer.from,
                transfer.to,
                ranges(&transfer.slots).collect::<Vec<_>>()
            )
        };
        plan.iter().map(line).collect()
    }

    #[test]
    fn a_new_shard_gets_one_range_from_each_other() {
        let plan = rebalance(&owned(&[5461, 5462, 5461, 0]), &[1.0; 4], 0.0);
        let expected =
            ["0 to 3: [(4096, 5460)]", "1 to 3: [(9557, 10922)]", "2 to 3: [(15019, 16383)]"];
        assert_eq!(described(&plan), expected);
    }

    #[test]
    fn slots_with_much_data_stay() {
        let mut slots = owned(&[100, 0]);
        slots[90..].iter_mut().for_each(|load| load.bytes = 1 << 30);
        let plan = rebalance(&slots, &[1.0; 2], 0.0);
        assert_eq!(described(&plan), ["0 to 1: [(40, 89)]"]);
    }

    #[test]
    fn a_hot_slot_is_isolated_and_idle_slots_stay() {
        let mut slots = owned(&[4, 1]);
        slots.iter_mut().zip([1000, 10, 0, 10, 10]).for_each(|(load, cost)| load.cost = cost);
        let plan = rebalance(&slots, &[1.0; 2], 0.05);
        assert_eq!(described(&plan), ["0 to 1: [(1, 1), (3, 3)]"]);
    }

    #[test]
    fn nothing_moves_within_the_tolerance() {
        assert_eq!(rebalance(&owned(&[104, 96]), &[1.0; 2], 0.05), []);
        assert_eq!(rebalance(&owned(&[106, 94]), &[1.0; 2], 0.05)[0].slots.len(), 6);
    }

    #[test]
    fn draining_leaves_the_other_shards_their_slots() {
        let plan = drain(&owned(&[100, 10, 10]), &[1.0, 1.0, 0.0]);
        assert_eq!(described(&plan), ["2 to 1: [(110, 119)]"]);
    }

    fn shards() -> impl Strategy<Value = (Vec<usize>, Vec<f64>)> {
        let shard = (0..300usize, (0..4u8).prop_map(f64::from));
        let shards =
            prop::collection::vec(shard, 1..12).prop_map(|shards| shards.into_iter().unzip());
        shards.prop_filter("a weight is positive", |(_, weights): &(Vec<usize>, Vec<f64>)| {
            weights.iter().any(|weight| *weight > 0.0)
        })
    }

    proptest! {
        #[test]
        fn equal_slots_reach_their_shares_with_the_fewest_moves((counts, weights) in shards()) {
            let mut slots = owned(&counts);
            let plan = rebalance(&slots, &weights, 0.0);
            apply(&mut slots, &plan);
            let after = costs(&slots, counts.len());
            for (count, weight) in after.iter().zip(&weights) {
                let share = slots.len() as f64 * weight / weights.iter().sum::<f64>();
                prop_assert!((*count as f64 - share).abs() < 1.0, "{after:?}");
            }
            let lost = counts.iter().zip(&after).map(|(was, is)| was.saturating_sub(*is as usize));
            prop_assert_eq!(plan.iter().map(|transfer| transfer.slots.len()).sum::<usize>(), lost.sum::<usize>());
        }

        #[test]
        fn any_costs_end_within_a_slot_and_leave_nothing_to_do(
            (counts, weights) in shards(),
            sizes in prop::collection::vec((0..40u32, 0..1u64 << 24), 1..50),
            tolerance in prop::sample::select(&[0.0, 0.05][..]),
        ) {
            let mut slots = owned(&counts);
            for (slot, (magnitude, bytes)) in slots.iter_mut().zip(sizes.iter().cycle()) {
                slot.cost = (1 << (magnitude / 2)) - 1;
                slot.bytes = *bytes;
            }
            let plan = rebalance(&slots, &weights, tolerance);
            apply(&mut slots, &plan);
            prop_assert!(slots.iter().all(|load| weights[load.shard] > 0.0));
            let after = costs(&slots, counts.len());
            let largest = slots.iter().map(|load| load.cost).max().unwrap_or(0) as f64;
            for (cost, weight) in after.iter().zip(&weights) {
                let share = after.iter().sum::<u64>() as f64 * weight / weights.iter().sum::<f64>();
                prop_assert!(*cost as f64 - share <= largest.max(share * tolerance) + 0.01);
            }
            prop_assert_eq!(rebalance(&slots, &weights, tolerance), []);
        }
    }
}
