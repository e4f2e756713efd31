//! Tables that FLUSHALL or a similar operation removed from a database, to be freed incrementally.

use super::stripe_tables::StripeTables;

/// The hash tables, with their keys and values, that a flush removed from a database and that are
/// not freed yet. Dropping it frees everything at once; [`DetachedTables::drop_some`] frees
/// incrementally.
#[derive(Default)]
pub struct DetachedTables {
    stripes: Vec<StripeTables>,
    len: usize,
    memory_bytes: usize,
}

impl DetachedTables {
    pub(super) fn add(&mut self, stripe: StripeTables, len: usize, memory_bytes: usize) {
        self.len += len;
        self.memory_bytes += memory_bytes;
        self.stripes.push(stripe);
    }

    /// Returns the number of entries of a flushed database that have not been freed yet.
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.stripes.is_empty()
    }

    /// Returns the bytes that a flushed database's hash tables and entries occupied at the time of
    /// the flush.
    pub fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    /// Frees about `entries` entries of a flushed database, exceeding that by at most one hash
    /// table segment. Returns whether anything is left.
    pub fn drop_some(&mut self, entries: usize) -> bool {
        let mut left = entries;
        while let Some(stripe) = self.stripes.last_mut() {
            for table in &mut stripe.tables {
                while table.len() > 0 {
                    if left == 0 {
                        return true;
                    }
                    let dropped = table.drop_some(left);
                    self.len -= dropped;
                    left = left.saturating_sub(dropped);
                }
            }
            let due_keys = stripe.due_keys.as_mut();
            if due_keys.is_some_and(|due| due.field_expiries.drop_some(left.max(1))) {
                return true;
            }
            self.stripes.pop();
        }
        false
    }
}
