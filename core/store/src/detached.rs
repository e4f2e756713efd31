//! Tables that FLUSHALL or a similar operation removed from a database, to be freed incrementally.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::entry::OwnedEntry;
use super::stripe_tables::StripeTables;
use super::table::SlotTable;

/// The hash tables, with their keys and values, that a flush removed from a database and that are
/// not freed yet. Dropping it frees everything at once; [`DetachedTables::drop_some`] frees
/// incrementally.
#[derive(Default)]
pub struct DetachedTables {
    stripes: Vec<StripeTables>,
    captured: Vec<CapturedTables>,
    len: usize,
}

impl DetachedTables {
    pub(super) fn add(&mut self, stripe: StripeTables) {
        self.len += stripe.tables.iter().map(SlotTable::len).sum::<usize>();
        self.stripes.push(stripe);
    }

    /// Takes the hash tables out of `stripe`, and shares them with a snapshot that needs the entries
    /// whose phase is not `phase`.
    pub(super) fn share(&mut self, stripe: &mut StripeTables, phase: bool) -> CapturedTables {
        let tables = std::mem::take(&mut stripe.tables).into_vec();
        let shared = Arc::new(Mutex::new(Remains { tables, phase, needed: Vec::new() }));
        self.captured.push(CapturedTables(Arc::clone(&shared)));
        CapturedTables(shared)
    }

    /// Returns the number of entries of a flushed database that have not been freed yet, except
    /// for those in tables that a snapshot shares.
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.stripes.is_empty()
    }

    /// Frees about `entries` entries of a flushed database, exceeding that by at most one hash
    /// table segment. Returns whether anything is left.
    pub fn drop_some(&mut self, entries: usize) -> bool {
        let mut left = entries;
        while let Some(captured) = self.captured.last() {
            if left == 0 {
                return true;
            }
            let sifted = captured.lock().sift_segment();
            match sifted {
                Some(count) => left = left.saturating_sub(count),
                None => drop(self.captured.pop()),
            }
        }
        while let Some(stripe) = self.stripes.last_mut() {
            for table in &mut stripe.tables {
                while table.len() > 0 {
                    if left == 0 {
                        return true;
                    }
                    let dropped = table.pop_segment().map_or(0, |segment| segment.len());
                    self.len -= dropped;
                    left = left.saturating_sub(dropped);
                }
            }
            let due_keys = stripe.due_keys.as_mut();
            if due_keys.is_some_and(|due| due.field_expiries.drop_some(left.max(1))) {
                return true;
            }
            if stripe.labels.as_mut().is_some_and(|index| index.drop_some(left.max(1))) {
                return true;
            }
            self.stripes.pop();
        }
        false
    }
}

/// Flushed hash tables with entries that a snapshot has yet to serialize. If only the snapshot
/// emptied them, a stalled one would keep all their entries in memory. So [`DetachedTables`]
/// empties them too, and frees the entries that the snapshot does not need.
pub(super) struct CapturedTables(Arc<Mutex<Remains>>);

struct Remains {
    tables: Vec<SlotTable>,
    phase: bool,
    /// The entries for the snapshot that have left `tables`.
    needed: Vec<OwnedEntry>,
}

impl CapturedTables {
    /// Removes up to `count` entries for the snapshot. Returns them with the number of entries that
    /// it has examined, or `None` if none are left.
    pub(super) fn take_some(&self, count: usize) -> Option<(Vec<OwnedEntry>, usize)> {
        let mut remains = self.lock();
        let examined = if remains.needed.is_empty() { remains.sift_segment()? } else { 0 };
        let first = remains.needed.len().saturating_sub(count);
        Some((remains.needed.drain(first..).collect(), examined))
    }

    fn lock(&self) -> MutexGuard<'_, Remains> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Remains {
    /// Removes one segment. Keeps the entries that the snapshot needs, and frees the others.
    /// Returns the number of both, or `None` if no segment is left.
    fn sift_segment(&mut self) -> Option<usize> {
        loop {
            if let Some(mut segment) = self.tables.last_mut()?.pop_segment() {
                let count = segment.len();
                let entries = segment.take_all().into_iter();
                self.needed.extend(entries.filter(|entry| entry.get().phase() != self.phase));
                return Some(count);
            }
            self.tables.pop();
        }
    }
}
