//! One core's access to the sections of a database: to those of any block of slots that the core has claimed.
//!
//! Without a claim a core only learns where the buckets of a table are, to prefetch entries ([`Sections::whereabouts`]).
//!
//! Memory is allocated on first use: 6 KB for a database's [`Directory`], and 128 bytes for each
//! stripe that has had a key. Other workers read both without a lock, so neither is freed.

use std::cell::UnsafeCell;
use std::ops::Range;
use std::ptr;
use std::rc::Rc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, LazyLock, OnceLock};

use once_cell::race::OnceBox;

use super::block::Block;
use super::buckets::Whereabouts;
use super::claims::Hold;
use super::key::Key;
use super::prefetch::prefetch;
use super::section::Section;
use super::sums::Sums;
use super::table::SlotTable;
use crate::slot::{BLOCK_SLOTS, BLOCKS, Slot};
use crate::store::number_set::NumberSet;

/// One database, which the workers of a node share.
#[derive(Default)]
pub struct Shared(OnceLock<Arc<Directory>>);

/// The stripes of a database that has had a key.
struct Directory {
    stripes: [OnceBox<Stripe>; BLOCKS],
    /// A bit for each stripe that is allocated.
    used: [AtomicU64; BLOCKS / 64],
    /// For prefetching without a lock. For each stripe: 0 if it is empty, the address of its tables
    /// if it has one per slot, or else [`COMPACT`] and the [`Whereabouts`] of its buckets.
    tables: [AtomicU64; BLOCKS],
    /// The [`Whereabouts`] of each slot's buckets while its stripe has a table per slot, else 0.
    buckets: [OnceBox<[AtomicU64; BLOCK_SLOTS]>; BLOCKS],
}

/// A bit that no address has.
const COMPACT: u64 = 1 << 63;

/// Stands in for the directory of an unused database, so that a lookup needs no test for that.
static NO_STRIPES: LazyLock<Arc<Directory>> = LazyLock::new(Directory::new);

impl Directory {
    fn new() -> Arc<Directory> {
        Arc::new(Directory {
            stripes: [const { OnceBox::new() }; BLOCKS],
            used: [const { AtomicU64::new(0) }; BLOCKS / 64],
            tables: [const { AtomicU64::new(0) }; BLOCKS],
            buckets: [const { OnceBox::new() }; BLOCKS],
        })
    }
}

struct Stripe {
    sums: Sums,
    section: UnsafeCell<Section>,
}

// SAFETY: a section is looked at by one thread at a time, the one that has its block's claim ([`Sections::get`]). Claims are
// taken with Acquire and given back with Release, so what one thread has written the next one sees.
unsafe impl Sync for Stripe {}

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
    /// That of `all`, or [`NO_STRIPES`] until the next write or [`Sections::refresh`].
    directory: Arc<Directory>,
    hold: Rc<Hold>,
    pub(super) own: Own,
    /// Other cores reach them too.
    pub(super) is_shared: bool,
    /// The snapshot phase of new sections. It is the same on all workers, as they change it while
    /// one task has locked all stripes.
    pub(super) phase: bool,
}

impl Sections {
    /// Those of a database that no other core reaches.
    pub(super) fn alone(hold: Rc<Hold>) -> Sections {
        Sections { is_shared: false, ..Sections::new(Arc::default(), hold, Own::ALL) }
    }

    /// At most one with the same `all` and `hold`.
    pub(super) fn new(all: Arc<Shared>, hold: Rc<Hold>, own: Own) -> Sections {
        let directory = Arc::clone(&NO_STRIPES);
        Sections { all, directory, hold, own, is_shared: true, phase: false }
    }

    /// Picks up a directory that another worker has allocated. Until then reads are correct, but
    /// slower and not prefetched.
    pub(super) fn refresh(&mut self) {
        if let Some(directory) = self.all.0.get()
            && !Arc::ptr_eq(directory, &self.directory)
        {
            self.directory = Arc::clone(directory);
        }
    }

    #[inline]
    fn stripe(&self, block: usize) -> Option<&Stripe> {
        self.directory.stripes[block].get().or_else(|| self.stripe_before_refresh(block))
    }

    #[cold]
    fn stripe_before_refresh(&self, block: usize) -> Option<&Stripe> {
        self.all.0.get()?.stripes[block].get()
    }

    /// The section of a stripe that the worker has locked; `None` if it never had a key.
    #[inline]
    pub(super) fn get(&self, block: usize) -> Option<&Section> {
        assert!(self.hold.has(block), "block {block} is used without a claim");
        // SAFETY: the block is this hold's, so no other thread looks at its sections; a hold stays on its thread. It gives blocks
        // back only where the shard with all its databases is borrowed mutably, so when nothing is borrowed from here. On this
        // thread nobody else leads to this section, and who borrows it mutably borrows `self` so.
        Some(unsafe { &*self.stripe(block)?.section.get() })
    }

    #[inline]
    pub(super) fn get_mut(&mut self, block: usize) -> Option<(&mut Section, &Sums)> {
        assert!(self.hold.has(block), "block {block} is used without a claim");
        let stripe = self.stripe(block)?;
        // SAFETY: as in `get`.
        Some((unsafe { &mut *stripe.section.get() }, &stripe.sums))
    }

    #[inline]
    pub(super) fn get_or_create(&mut self, block: usize) -> (&mut Section, &Sums) {
        assert!(self.hold.has(block), "block {block} is used without a claim");
        // A pointer, as the borrow checker would extend the first borrow over both arms.
        let stripe: *const Stripe = match self.directory.stripes[block].get() {
            Some(stripe) => stripe,
            None => self.create(block),
        };
        // SAFETY: a stripe lives as long as `self.all`. For the section, as in `get`.
        unsafe { (&mut *(*stripe).section.get(), &(*stripe).sums) }
    }

    #[cold]
    fn create(&mut self, block: usize) -> &Stripe {
        self.directory = Arc::clone(self.all.0.get_or_init(Directory::new));
        let stripe = self.directory.stripes[block].get_or_init(|| {
            let section = Section { phase: self.phase, ..Section::default() };
            Box::new(Stripe { sums: Sums::default(), section: UnsafeCell::new(section) })
        });
        self.directory.used[block / 64].fetch_or(1 << (block % 64), Relaxed);
        stripe
    }

    /// The stripes that have had a key, whichever worker owns them.
    #[inline]
    pub(super) fn used(&self) -> NumberSet {
        let Some(directory) = self.all.0.get() else { return NumberSet::default() };
        NumberSet::from_words(directory.used.each_ref().map(|word| word.load(Relaxed)))
    }

    /// Those that this worker owns.
    #[inline]
    pub(super) fn own_used(&self) -> impl Iterator<Item = usize> + use<> {
        let own = self.own;
        self.used().iter().filter(move |block| own.has(*block))
    }

    /// Tells other cores, which prefetch, where the slot's buckets are now. To be called when they may have moved.
    #[inline]
    pub(super) fn tell(&self, slot: Slot) {
        if self.is_shared {
            let place = slot.place_in_block();
            self.tell_others(slot.block(), place..place + 1);
        }
    }

    /// The same of all slots of a block.
    pub(super) fn tell_of_block(&self, block: usize) {
        if self.is_shared {
            self.tell_others(block, 0..BLOCK_SLOTS);
        }
    }

    fn tell_others(&self, number: usize, mut places: Range<usize>) {
        let (Some(directory), Some(Section { block, .. })) = (self.all.0.get(), self.get(number))
        else {
            return;
        };
        // They seldom change, and all cores have the line.
        let tell = |place: &AtomicU64, now: u64| {
            let has_changed = place.load(Relaxed) != now;
            if has_changed {
                place.store(now, Relaxed);
            }
            has_changed
        };
        let tables = match &*block.tables {
            [] => 0,
            [table] => COMPACT | table.whereabouts_of_all().to_word(),
            tables => tables.as_ptr().addr() as u64,
        };
        let has_moved = tell(&directory.tables[number], tables);
        if has_moved {
            places = 0..BLOCK_SLOTS;
        }
        let buckets = &directory.buckets[number];
        if block.is_per_slot() {
            let buckets =
                buckets.get_or_init(|| Box::new([const { AtomicU64::new(0) }; BLOCK_SLOTS]));
            for place in places {
                tell(&buckets[place], block.tables[place].whereabouts_of_all().to_word());
            }
        } else if has_moved {
            for place in buckets.get().into_iter().flatten() {
                tell(place, 0);
            }
        }
    }

    /// For the only worker. `None`: also while a task has the stripe.
    #[inline]
    fn block_at_hand(&self, block: usize) -> Option<&Block> {
        let stripe = self.directory.stripes[block].get().filter(|_| self.hold.has(block))?;
        // SAFETY: as in `get`.
        Some(unsafe { &(*stripe.section.get()).block })
    }

    /// Prefetches the slot's table, whichever core has claimed it.
    #[inline(always)]
    pub(super) fn prefetch_table(&self, slot: Slot) {
        let (block, place) = (slot.block(), slot.place_in_block());
        if !self.is_shared {
            if let Some(table) = self.block_at_hand(block).and_then(|block| block.table(slot)) {
                prefetch(table);
            }
            return;
        }
        self.hold.prefetch(block);
        let Some(buckets) = self.directory.buckets[block].get() else { return };
        prefetch(&buckets[place]);
        // Not an address if the stripe has become compact again, which does a prefetch no harm.
        let tables = self.directory.tables[block].load(Relaxed) as usize;
        prefetch(ptr::without_provenance::<SlotTable>(tables).wrapping_add(place));
    }

    /// Where the buckets of a key are, whichever core has claimed them, and the key's position there.
    #[inline]
    pub(super) fn whereabouts(&self, key: &Key<'_>) -> (Whereabouts, u32) {
        const NOWHERE: (Whereabouts, u32) = (Whereabouts::NOWHERE, 0);
        let block = key.slot.block();
        if !self.is_shared {
            let found = self.block_at_hand(block).and_then(|block| block.locate(key));
            return found.map_or(NOWHERE, |(table, position)| table.whereabouts(position));
        }
        if let Some(buckets) = self.directory.buckets[block].get()
            && let word @ 1.. = buckets[key.slot.place_in_block()].load(Relaxed)
        {
            return (Whereabouts::from_word(word), key.position());
        }
        let word = self.directory.tables[block].load(Relaxed);
        if word & COMPACT == 0 {
            return NOWHERE;
        }
        (Whereabouts::from_word(word & !COMPACT), key.compact_position())
    }

    /// The sums of a stripe, whichever worker has locked it; `None` if it never had a key.
    #[inline]
    pub(super) fn sums(&self, block: usize) -> Option<&Sums> {
        self.stripe(block).map(|stripe| &stripe.sums)
    }

    /// Those of the own blocks.
    pub(super) fn own_sums(&self) -> impl Iterator<Item = &Sums> {
        self.own_used().filter_map(|block| self.sums(block))
    }

    /// Claims a block, unless another core has it for longer than a moment.
    #[inline]
    pub(super) fn try_take(&self, block: usize) -> bool {
        self.hold.try_take(block)
    }

    /// The tables of a block that the core has claimed, if there are entries.
    pub(super) fn filled(&self, block: usize) -> Option<&Block> {
        if self.sums(block)?.len.get() == 0 {
            return None;
        }
        self.get(block).map(|section| &section.block)
    }

    /// Those of the own blocks, all of which are claimed.
    pub(super) fn own_filled(&self) -> impl Iterator<Item = &Block> {
        self.own_used().filter_map(|block| self.filled(block))
    }
}
