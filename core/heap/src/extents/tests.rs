//! Tests the extent allocator against a model of the kernel.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;

const PAGE: usize = 4096;
const MB: usize = 1 << 20;

#[derive(Default)]
struct Model {
    regions: usize,
    resident: BTreeSet<usize>,
    blocks: BTreeMap<usize, usize>,
    small_page_zones: BTreeSet<usize>,
    purges: usize,
}

impl Model {
    fn overlaps_a_block(&self, range: &Range<usize>) -> bool {
        let last = self.blocks.range(..range.end).next_back();
        last.is_some_and(|(start, bytes)| start + bytes > range.start)
    }
}

impl Pages for Model {
    fn page_bytes(&self) -> usize {
        PAGE
    }

    fn map(&mut self) -> Option<Range<usize>> {
        self.regions += 1;
        Some(self.regions * 256 * MB + 16 * PAGE..(self.regions + 1) * 256 * MB)
    }

    fn purge(&mut self, range: Range<usize>) {
        assert!(range.start.is_multiple_of(PAGE) && range.end.is_multiple_of(PAGE));
        assert!(!self.overlaps_a_block(&range), "a block in use was purged");
        for page in range.start / PAGE..range.end / PAGE {
            self.resident.remove(&page);
        }
        self.purges += 1;
    }

    fn allow_huge_pages(&mut self, range: Range<usize>, is_allowed: bool) {
        match is_allowed {
            true => assert!(self.small_page_zones.remove(&range.start)),
            false => assert!(self.small_page_zones.insert(range.start)),
        }
    }
}

struct Heap {
    extents: Extents<Model>,
    /// The start addresses of the blocks that the test has allocated.
    blocks: Vec<usize>,
    random: u64,
}

impl Heap {
    fn new() -> Heap {
        Heap { extents: Extents::new(Model::default()), blocks: Vec::new(), random: 43 }
    }

    fn below(&mut self, bound: usize) -> usize {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.random >> 33) as usize % bound
    }

    fn allocate(&mut self, bytes: usize, align: usize) {
        let start = self.extents.allocate(bytes, align).unwrap();
        let model = &mut self.extents.pages;
        assert!(start.is_multiple_of(align) && !model.overlaps_a_block(&(start..start + bytes)));
        model.blocks.insert(start, bytes);
        model.resident.extend(start / PAGE..(start + bytes).div_ceil(PAGE));
        self.blocks.push(start);
    }

    fn free(&mut self, index: usize) {
        let start = self.blocks.swap_remove(index);
        let bytes = self.extents.pages.blocks.remove(&start).unwrap();
        self.extents.free(start, bytes);
    }

    fn free_any(&mut self) {
        let index = self.below(self.blocks.len());
        self.free(index);
    }

    /// Simulates a cache with random eviction: frees random blocks until at most `limit` bytes are
    /// allocated, then allocates a block of `bytes`.
    fn insert(&mut self, bytes: usize, limit: usize) {
        while self.extents.allocated_bytes() > limit {
            self.free_any();
        }
        self.allocate(bytes.next_multiple_of(16), 16);
    }

    fn purge_all(&mut self) {
        self.extents.schedule_all_pages();
        while self.extents.has_scheduled_pages() {
            self.extents.purge_step();
        }
    }

    /// Reallocates every block that is worth moving, then returns all free pages to the mock
    /// kernel. Returns how many blocks moved.
    fn defragment(&mut self) -> usize {
        let mut moved = 0;
        for index in 0..self.blocks.len() {
            let start = self.blocks[index];
            let bytes = self.extents.pages.blocks[&start];
            if self.extents.is_worth_moving(start, bytes) {
                self.allocate(bytes, 16);
                self.free(index);
                moved += 1;
            }
        }
        self.purge_all();
        moved
    }

    fn resident_bytes(&self) -> usize {
        self.extents.pages.resident.len() * PAGE
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, ..ProptestConfig::default() })]

    #[test]
    fn blocks_never_overlap_and_all_memory_returns(
        steps in prop::collection::vec((0..10u8, 7..20u32, 0..1usize << 20, 4..17u32), 1..200),
    ) {
        let mut heap = Heap::new();
        for (action, size_bits, size, align_bits) in steps {
            match action {
                0..5 => heap.allocate(16 * (1 + size % (1 << size_bits)), 1 << align_bits),
                5..8 if !heap.blocks.is_empty() => heap.free_any(),
                8 => heap.purge_all(),
                _ => drop(heap.defragment()),
            }
            let allocated: usize = heap.extents.pages.blocks.values().sum();
            prop_assert_eq!(heap.extents.allocated_bytes(), allocated);
            prop_assert!(heap.resident_bytes() <= heap.extents.resident_bytes());
        }
        while !heap.blocks.is_empty() {
            heap.free_any();
        }
        heap.purge_all();
        prop_assert_eq!((heap.extents.resident_bytes(), heap.resident_bytes()), (0, 0));
        // Only the zones with a region's header keep small pages.
        let zones = &heap.extents.pages.small_page_zones;
        prop_assert!(zones.iter().all(|zone| zone.is_multiple_of(256 * MB)));
    }
}

#[test]
fn a_cache_of_one_size_has_no_gaps_and_makes_no_system_calls() {
    for bytes in [2_064, 70_000, 300_000, 10 * MB] {
        let mut heap = Heap::new();
        for _ in 0..300 * MB / bytes {
            heap.insert(bytes, 100 * MB);
        }
        assert!(heap.resident_bytes() <= 100 * MB + bytes + PAGE, "{bytes}");
        assert_eq!(heap.extents.pages.purges, 0);
    }
}

#[test]
fn a_cache_of_mixed_sizes_stays_within_a_tenth_of_its_limit() {
    for bytes_max in [8 << 10, 100 << 10, 2 * MB] {
        let mut heap = Heap::new();
        for _ in 0..1000 * MB / bytes_max {
            let bytes = 2_049 + heap.below(bytes_max);
            heap.insert(bytes, 100 * MB);
            assert!(heap.resident_bytes() <= 110 * MB, "{bytes_max}");
        }
    }
}

#[test]
fn only_idle_pages_are_purged() {
    let mut heap = Heap::new();
    for _ in 0..3 {
        heap.allocate(40 * MB, 16);
        heap.free(0);
        heap.extents.schedule_idle_pages(true);
        assert!(!heap.extents.has_scheduled_pages());
    }
    assert_eq!(heap.extents.pages.purges, 0);
    heap.extents.schedule_idle_pages(true);
    while heap.extents.has_scheduled_pages() {
        heap.extents.purge_step();
    }
    assert!(heap.resident_bytes() <= DIRTY_BYTES_KEPT);
}

#[test]
fn a_few_passes_of_defragmentation_free_the_holes() {
    for bytes in [2_064, 3_000, 5_000, 20_000, 70_000] {
        for is_purged_first in [false, true] {
            let mut heap = Heap::new();
            while heap.extents.allocated_bytes() < 40 * MB {
                heap.insert(bytes, usize::MAX);
            }
            while heap.extents.allocated_bytes() > 20 * MB {
                heap.free_any();
            }
            if is_purged_first {
                heap.purge_all();
            }
            let moved: Vec<usize> = (0..8).map(|_| heap.defragment()).collect();
            let resident = heap.resident_bytes();
            assert!(resident <= 23 * MB, "{bytes}: {resident} after {moved:?}");
        }
    }
}
