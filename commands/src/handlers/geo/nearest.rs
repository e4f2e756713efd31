//! Finds the members of a geospatial search that can be among the nearest, without measuring all.
//!
//! Cells are visited in the order of their least possible distance, and one with many members is
//! split into its quarters first. The search ends when no cell can have a nearer member.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::ops::Range;

use ringfort_collections::geo::distance::least_distance;
use ringfort_collections::geo::{Cell, Shape, cover};
use ringfort_store::values::sorted_set::{ScoreRange, SortedSetView};

/// Measuring this many members takes about as long as splitting their cell.
const UNSPLIT_MEMBERS_MAX: usize = 32;

/// Consecutive members of the sorted set, in one of the cells that [`cover()`] the search area.
pub struct Stretch {
    /// The position of that cell in the cover.
    pub cover_position: usize,
    pub ranks: Range<usize>,
}

/// Returns the ranks of a cell's members.
pub fn ranks_in(view: SortedSetView, cell: Cell) -> Range<usize> {
    let (first, end) = cell.scores();
    let range =
        ScoreRange { min: first as f64, min_excluded: false, max: end as f64, max_excluded: true };
    view.ranks_of_scores(&range)
}

/// The bits of a distance in meters. It is not negative, so they have its order.
type DistanceBits = u64;

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    least_distance: DistanceBits,
    cover_position: usize,
    cell: Cell,
}

/// The state of a search for the `count` nearest members.
pub struct NearestFirst<'a> {
    view: SortedSetView<'a>,
    shape: &'a Shape,
    count: usize,
    candidates: BinaryHeap<Reverse<Candidate>>,
    /// Of the nearest members so far.
    distances: BinaryHeap<DistanceBits>,
}

impl<'a> NearestFirst<'a> {
    pub fn new(view: SortedSetView<'a>, shape: &'a Shape, count: usize) -> NearestFirst<'a> {
        let candidates = BinaryHeap::new();
        let mut search =
            NearestFirst { view, shape, count, candidates, distances: BinaryHeap::new() };
        for (cover_position, cell) in cover(shape).into_iter().enumerate() {
            search.add_candidate(cover_position, cell);
        }
        search
    }

    /// Returns the next members to measure, or `None` if no others can be among the nearest.
    pub fn next_stretch(&mut self) -> Option<Stretch> {
        loop {
            let Reverse(Candidate { least_distance, cover_position, cell }) =
                self.candidates.pop()?;
            if self.distances.len() == self.count && Some(&least_distance) > self.distances.peek() {
                return None;
            }
            let ranks = ranks_in(self.view, cell);
            match cell.quarters() {
                Some(quarters) if ranks.len() > UNSPLIT_MEMBERS_MAX.max(self.count) => {
                    for quarter in quarters {
                        self.add_candidate(cover_position, quarter);
                    }
                }
                _ => return Some(Stretch { cover_position, ranks }),
            }
        }
    }

    /// Records the distance of a member that is inside the search area.
    pub fn note_match(&mut self, distance: f64) {
        self.distances.push(distance.to_bits());
        if self.distances.len() > self.count {
            self.distances.pop();
        }
    }

    fn add_candidate(&mut self, cover_position: usize, cell: Cell) {
        let least_distance = least_distance(self.shape.center, cell.edges()).to_bits();
        self.candidates.push(Reverse(Candidate { least_distance, cover_position, cell }));
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use crate::testing::TestKeyspace;

    /// Favours the edges of the grid.
    fn coordinate(max: f64) -> impl Strategy<Value = f64> {
        prop_oneof![-max..max, Just(max), Just(-max), Just(0.0)]
    }

    proptest! {
        #[test]
        fn the_nearest_are_the_first_of_all_matches(
            longitude in coordinate(180.0),
            latitude in coordinate(85.05112878),
            // Whole numbers give members at equal distances.
            offsets in prop::collection::vec((-20..20, -20..20), 1..600),
            degrees_per_offset in prop::sample::select(vec![1e-6, 1e-3, 0.1, 9.0]),
            reach in 1.0..40.0,
            is_box: bool,
            count in 1..60_usize,
        ) {
            let mut test = TestKeyspace::default();
            for (number, (east, north)) in offsets.into_iter().enumerate() {
                let unwrapped = longitude + f64::from(east) * degrees_per_offset;
                let east = if unwrapped.abs() > 180.0 { unwrapped - 360_f64.copysign(unwrapped) } else { unwrapped };
                let north = (latitude + f64::from(north) * degrees_per_offset).clamp(-85.05112878, 85.05112878);
                prop_assert_eq!(test.run(&format!("GEOADD places {east} {north} m{number}")), "1");
            }
            let km = reach * degrees_per_offset * 111.0;
            let shape = if is_box { format!("BYBOX {km} {km}") } else { format!("BYRADIUS {km}") };
            let search = format!("GEOSEARCH places FROMLONLAT {longitude} {latitude} {shape} km ASC");
            let members = |reply: String| -> Vec<String> {
                reply.split('"').skip(1).step_by(2).map(String::from).collect()
            };
            let mut expected = members(test.run(&search));
            expected.truncate(count);
            prop_assert_eq!(members(test.run(&format!("{search} COUNT {count}"))), expected);
        }
    }
}
