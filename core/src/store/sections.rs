//! One core's access to the sections of a database: to those of any block of slots that the core has claimed.
//!
//! Without a claim a core only learns where the buckets of a table are, to prefetch entries ([`Sections::whereabouts`]).

use std::alloc::{Layout, alloc_zeroed, handle_alloc_error};
use std::cell::UnsafeCell;
use std::ptr;
use std::rc::Rc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};

use super::buckets::Whereabouts;
use super::claims::Hold;
use super::key::Key;
use super::prefetch::prefetch;
use super::section::{Block, Section};
use super::sums::Sums;
use super::table::SlotTable;
use crate::slot::{BLOCKS, SLOTS, Slot};

/// One database, which the cores of a node share.
pub struct Shared {
    sections: [UnsafeCell<Section>; BLOCKS],
    sums: Box<[Sums]>,
    /// For prefetching without a claim: where each block's tables are, or 0, and where each table's buckets are, once there are
    /// any.
    tables: [AtomicU64; BLOCKS],
    buckets: OnceLock<Box<[AtomicU64]>>,
}

// SAFETY: a section is looked at by one thread at a time, the one that has its block's claim ([`Sections::get`]). Claims are
// taken with Acquire and given back with Release, so what one thread has written the next one sees.
unsafe impl Sync for Shared {}

impl Shared {
    pub(super) fn new() -> Shared {
        Shared {
            sections: std::array::from_fn(|_| UnsafeCell::default()),
            sums: zeros(BLOCKS),
            tables: [const { AtomicU64::new(0) }; BLOCKS],
            buckets: OnceLock::new(),
        }
    }
}

/// Types whose empty value is all zeros.
trait Zeros {}
impl Zeros for AtomicU64 {}
impl Zeros for Sums {}

/// Zeroed memory from the allocator: pages that are never touched, those of most databases, cost nothing.
fn zeros<T: Zeros>(count: usize) -> Box<[T]> {
    let layout = Layout::array::<T>(count).expect("it fits memory");
    assert!(layout.size() > 0, "there is no allocation of nothing");
    // SAFETY: the layout has a size. What comes is as a box of so many would have allocated it, and zeros are a value of each.
    unsafe {
        let start = alloc_zeroed(layout).cast::<T>();
        if start.is_null() {
            handle_alloc_error(layout);
        }
        Box::from_raw(ptr::slice_from_raw_parts_mut(start, count))
    }
}

/// The blocks that a core looks after: each `step`th.
#[derive(Clone, Copy, Debug)]
pub struct Own {
    first: usize,
    step: usize,
}

impl Own {
    pub const ALL: Own = Own { first: 0, step: 1 };

    /// Those of one core of several.
    pub fn of_core(core: usize, cores: usize) -> Own {
        Own { first: core, step: cores }
    }

    #[inline]
    pub fn has(self, block: usize) -> bool {
        self.step == 1 || block % self.step == self.first
    }

    pub fn count(self) -> usize {
        (BLOCKS - self.first).div_ceil(self.step)
    }

    /// The block number `index` of these, going round the end.
    pub fn at(self, index: usize) -> usize {
        self.first + index % self.count() * self.step
    }

    pub fn iter(self) -> impl Iterator<Item = usize> + Clone {
        (self.first..BLOCKS).step_by(self.step)
    }
}

/// One core's access to the sections of a database.
pub(super) struct Sections {
    all: Arc<Shared>,
    hold: Rc<Hold>,
    pub(super) own: Own,
    /// Other cores reach them too.
    pub(super) is_shared: bool,
}

impl Sections {
    /// Those of a database that no other core reaches.
    pub(super) fn alone(hold: Rc<Hold>) -> Sections {
        Sections { all: Arc::new(Shared::new()), hold, own: Own::ALL, is_shared: false }
    }

    /// At most one with the same `all` and `hold`.
    pub(super) fn new(all: Arc<Shared>, hold: Rc<Hold>, own: Own) -> Sections {
        Sections { all, hold, own, is_shared: true }
    }

    /// The section of a block that the core has claimed.
    #[inline]
    pub(super) fn get(&self, block: usize) -> &Section {
        assert!(self.hold.has(block), "block {block} is used without a claim");
        // SAFETY: the block is this hold's, so no other thread looks at its sections; a hold stays on its thread. It gives blocks
        // back only where the shard with all its databases is borrowed mutably, so when nothing is borrowed from here. On this
        // thread nobody else leads to this section, and who borrows it mutably borrows `self` so.
        unsafe { &*self.all.sections[block].get() }
    }

    #[inline]
    pub(super) fn get_mut(&mut self, block: usize) -> &mut Section {
        assert!(self.hold.has(block), "block {block} is used without a claim");
        // SAFETY: as in `get`.
        unsafe { &mut *self.all.sections[block].get() }
    }

    #[inline]
    pub(super) fn get_mut_with_sums(&mut self, block: usize) -> (&mut Section, &Sums) {
        assert!(self.hold.has(block), "block {block} is used without a claim");
        // SAFETY: as in `get`.
        let section = unsafe { &mut *self.all.sections[block].get() };
        (section, &self.all.sums[block])
    }

    /// Tells other cores, which prefetch, where the slot's buckets are now. To be called when they may have moved.
    #[inline]
    pub(super) fn tell(&self, slot: Slot) {
        if self.is_shared {
            self.tell_others(slot);
        }
    }

    fn tell_others(&self, slot: Slot) {
        let (section, block) = (self.get(slot.block()), slot.block());
        let tables = section.block.as_ref().map_or(0, |block| (&raw const block.tables).addr());
        let buckets = section.table(slot).map_or(0, |table| table.whereabouts_of_all().to_word());
        // They seldom change, and all cores have the line.
        let tell = |place: &AtomicU64, now: u64| {
            if place.load(Relaxed) != now {
                place.store(now, Relaxed);
            }
        };
        tell(&self.all.tables[block], tables as u64);
        if buckets != 0 || self.all.buckets.get().is_some() {
            let all = self.all.buckets.get_or_init(|| zeros(SLOTS));
            tell(&all[usize::from(slot.number())], buckets);
        }
    }

    /// The same of all slots of a block.
    pub(super) fn tell_of_block(&self, block: usize) {
        // Most databases are empty, and there are as many slots to go through in each.
        let is_empty = || self.get(block).block.is_none();
        let was_empty = || self.all.tables[block].load(Relaxed) == 0;
        if self.is_shared && !(is_empty() && was_empty()) {
            Slot::all_of(block).for_each(|slot| self.tell_others(slot));
        }
    }

    /// `None`: also while a task has its block.
    #[inline]
    fn table_at_hand(&self, slot: Slot) -> Option<&SlotTable> {
        if self.hold.has(slot.block()) { self.get(slot.block()).table(slot) } else { None }
    }

    /// Prefetches the slot's table, whichever core has claimed it.
    #[inline(always)]
    pub(super) fn prefetch_table(&self, slot: Slot) {
        if !self.is_shared {
            if let Some(table) = self.table_at_hand(slot) {
                prefetch(table);
            }
            return;
        }
        self.hold.prefetch(slot.block());
        let Some(buckets) = self.all.buckets.get() else { return };
        prefetch(&buckets[usize::from(slot.number())]);
        let tables = self.all.tables[slot.block()].load(Relaxed) as usize;
        prefetch(ptr::without_provenance::<SlotTable>(tables).wrapping_add(slot.place_in_block()));
    }

    /// Where the buckets of a key are, whichever core has claimed them, and the key's position there.
    #[inline]
    pub(super) fn whereabouts(&self, key: &Key<'_>) -> (Whereabouts, u32) {
        if self.is_shared {
            let all = self.all.buckets.get();
            let word = all.map_or(0, |all| all[usize::from(key.slot.number())].load(Relaxed));
            return (Whereabouts::from_word(word), key.position());
        }
        let table = self.table_at_hand(key.slot);
        table.map_or((Whereabouts::NOWHERE, 0), |table| table.whereabouts(key.position()))
    }

    /// The sums of a block, whichever core has claimed it.
    #[inline]
    pub(super) fn sums(&self, block: usize) -> &Sums {
        &self.all.sums[block]
    }

    /// Those of the own blocks.
    pub(super) fn own_sums(&self) -> impl Iterator<Item = &Sums> {
        self.own.iter().map(|block| self.sums(block))
    }

    /// Claims a block, unless another core has it for longer than a moment.
    #[inline]
    pub(super) fn try_take(&self, block: usize) -> bool {
        self.hold.try_take(block)
    }

    /// The tables of a block that the core has claimed, if there are entries.
    pub(super) fn filled(&self, block: usize) -> Option<&Block> {
        if self.sums(block).len.get() == 0 {
            return None;
        }
        self.get(block).block.as_deref()
    }

    /// Those of the own blocks, all of which are claimed.
    pub(super) fn own_filled(&self) -> impl Iterator<Item = &Block> {
        self.own.iter().filter_map(|block| self.filled(block))
    }
}
