//! The result of a search: the nearest owners, each with the smallest distance of its vectors.

use crate::space::Distance;

pub struct Ranking {
    limit: usize,
    /// Greater distances cannot be in the result.
    bound: Distance,
    /// Unsorted, and possibly with several entries for one owner.
    entries: Vec<(Distance, u32)>,
}

impl Ranking {
    /// Keeps at most `limit` owners, which must be at least one, up to the distance `bound`.
    pub fn new(limit: usize, bound: Distance) -> Ranking {
        Ranking { limit, bound, entries: Vec::new() }
    }

    #[inline]
    pub fn offer(&mut self, owner: u32, distance: Distance) {
        if distance <= self.bound {
            self.entries.push((distance, owner));
            if self.entries.len() / 2 >= self.limit.max(8) {
                self.settle();
            }
        }
    }

    pub fn is_full(&mut self) -> bool {
        self.settle();
        self.entries.len() == self.limit
    }

    /// Returns the owners by ascending distance, and by owner among equal distances.
    pub fn finish(mut self) -> Vec<(u32, f64)> {
        self.settle();
        self.entries.into_iter().map(|(distance, owner)| (owner, distance.value())).collect()
    }

    fn settle(&mut self) {
        self.entries.sort_unstable_by_key(|&(distance, owner)| (owner, distance));
        self.entries.dedup_by_key(|&mut (_, owner)| owner);
        self.entries.sort_unstable();
        self.entries.truncate(self.limit);
        if let Some(&(distance, _)) = self.entries.get(self.limit - 1) {
            self.bound = distance;
        }
    }
}
