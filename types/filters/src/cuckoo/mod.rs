//! A cuckoo filter with 8-bit fingerprints, which adds a table when an item finds no slot.
//!
//! The order in which slots are tried is Redis's, so the same commands produce the same tables.
//!
//! Source: Fan et al., "Cuckoo Filter: Practically Better Than Bloom", 2014.

pub mod commands;
mod format;
mod table;

use ringfort_collections::defrag::{Defragment, Mover};
use ringfort_store::DropSome;
use ringfort_store::extension::{ExtensionType, ExtensionValue, Saved};

use self::table::{EMPTY, Probe, Table};
use crate::limits;
use crate::paged::{self, Paged};

pub(crate) const TYPE: ExtensionType =
    ExtensionType { name: "MBbloomCF", version: 4, load: format::load, loader: None };

const TABLES_MAX: usize = u16::MAX as usize;

#[derive(Clone, Copy, Debug)]
struct Shape {
    /// The buckets of the first table, a power of two.
    buckets: u64,
    bucket_size: u8,
    /// How many fingerprints an insertion may displace.
    iterations: u16,
    /// The ratio of a table's size to that of the previous one: a power of two, or zero if the
    /// filter does not grow.
    expansion: u16,
}

const DEFAULT_SHAPE: Shape = Shape { buckets: 512, bucket_size: 2, iterations: 20, expansion: 1 };

impl Shape {
    /// Returns the size of the table `index`, or `None` if it cannot exist.
    fn table_bytes(&self, index: usize) -> Option<u64> {
        let buckets = u64::from(self.expansion).checked_pow(index as u32)?;
        let buckets = buckets.checked_mul(self.buckets).filter(|it| it.is_power_of_two())?;
        buckets.checked_mul(self.bucket_size.into()).filter(|it| *it > 0 && index < TABLES_MAX)
    }
}

#[derive(Clone, Debug)]
struct Cuckoo {
    shape: Shape,
    /// Oldest first, and never empty.
    tables: Vec<Table>,
    items: u64,
    /// The deletions since the last compaction.
    deletions: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Insertion {
    Added,
    Present,
    /// The item found no slot, and the filter does not grow.
    Full,
    /// The next table would be too large.
    CannotGrow,
}

impl Cuckoo {
    /// Returns a filter with empty tables, or `None` if they cannot exist or exceed the limits.
    fn new(shape: Shape, tables: usize) -> Option<Cuckoo> {
        let tables = (0..tables).map(|index| {
            let bytes = shape.table_bytes(index).filter(|it| *it <= limits::ARRAY_BYTES_MAX)?;
            Some(Table::new(Paged::zeroed(bytes as usize), shape.bucket_size))
        });
        let mut tables: Vec<_> = tables.collect::<Option<_>>()?;
        tables.shrink_to_fit();
        Some(Cuckoo { shape, tables, items: 0, deletions: 0 })
    }

    fn contains(&self, probe: Probe) -> bool {
        self.tables.iter().any(|table| table.find(probe, probe.fingerprint).is_some())
    }

    fn count(&self, probe: Probe) -> usize {
        self.tables.iter().map(|table| table.count(probe)).sum()
    }

    fn insert(&mut self, probe: Probe) -> Insertion {
        let iterations = self.shape.iterations;
        let is_placed = self.tables.iter_mut().rev().any(|table| table.place(probe))
            || self.tables.last_mut().is_some_and(|table| table.displace(probe, iterations));
        if !is_placed {
            if self.shape.expansion == 0 {
                return Insertion::Full;
            }
            let bytes = self.shape.table_bytes(self.tables.len());
            let Some(bytes) = bytes.filter(|it| limits::has_room(self.table_bytes(), *it)) else {
                return Insertion::CannotGrow;
            };
            let mut table = Table::new(Paged::zeroed(bytes as usize), self.shape.bucket_size);
            table.place(probe);
            self.tables.reserve_exact(1);
            self.tables.push(table);
        }
        self.items = self.items.wrapping_add(1);
        Insertion::Added
    }

    fn remove(&mut self, probe: Probe) -> bool {
        if !self.tables.iter_mut().rev().any(|table| table.remove(probe)) {
            return false;
        }
        let compacts = self.next_removal_compacts();
        self.items = self.items.wrapping_sub(1);
        self.deletions = self.deletions.wrapping_add(1);
        if compacts {
            self.compact(false);
        }
        true
    }

    fn next_removal_compacts(&self) -> bool {
        let (deletions, items) = (self.deletions.wrapping_add(1), self.items.wrapping_sub(1));
        self.tables.len() > 1 && deletions as f64 > items as f64 * 0.1
    }

    /// Moves fingerprints to older tables, and drops the newest tables if that empties them. Unless
    /// `is_thorough`, it stops after the first table that it cannot empty.
    fn compact(&mut self, is_thorough: bool) {
        for index in (1..self.tables.len()).rev() {
            let (older, rest) = self.tables.split_at_mut(index);
            let (table, mut is_emptied) = (&mut rest[0], true);
            for slot in 0..table.slots.len() {
                let Some(probe) = table.occupant(slot) else { continue };
                if older.iter_mut().any(|older| older.place(probe)) {
                    *table.slots.get_mut(slot) = EMPTY;
                } else {
                    is_emptied = false;
                }
            }
            if is_emptied && index + 1 == self.tables.len() {
                self.tables.pop();
            } else if !is_emptied && !is_thorough {
                break;
            }
        }
        self.tables.shrink_to_fit();
        self.deletions = 0;
    }

    fn table_bytes(&self) -> u64 {
        self.tables.iter().map(|table| table.slots.len() as u64).sum()
    }
}

impl ExtensionValue for Cuckoo {
    fn extension_type(&self) -> &'static ExtensionType {
        &TYPE
    }

    fn memory_bytes(&self) -> usize {
        let slots: usize = self.tables.iter().map(|table| table.slots.memory_bytes()).sum();
        self.tables.capacity() * size_of::<Table>() + slots
    }

    fn expanded_bytes(&self) -> usize {
        self.tables.iter().map(|table| table.slots.expanded_bytes()).sum()
    }

    fn save(&self) -> Vec<Saved> {
        format::save(self)
    }
}

impl Defragment for Cuckoo {
    fn defragment(&mut self, mover: &mut Mover) {
        mover.vec(&mut self.tables);
        self.tables.iter_mut().for_each(|table| table.slots.defragment(mover));
    }
}

impl DropSome for Cuckoo {
    fn drop_some(&mut self, budget: usize) -> bool {
        paged::drop_some_of(&mut self.tables, budget, |table| &mut table.slots)
    }
}
