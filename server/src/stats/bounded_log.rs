//! A list of the latest entries that knows its memory use, for the command logs and ACL LOG.

use std::collections::VecDeque;

use ringfort_heap::buffer_bytes;

pub(crate) trait LogEntry {
    /// The memory that the entry points to.
    fn memory_bytes(&self) -> usize;
}

#[derive(Debug)]
pub(crate) struct BoundedLog<E> {
    /// Newest first.
    entries: VecDeque<E>,
    /// The sum of [`LogEntry::memory_bytes`].
    entry_bytes: usize,
}

impl<E> Default for BoundedLog<E> {
    fn default() -> Self {
        BoundedLog { entries: VecDeque::new(), entry_bytes: 0 }
    }
}

impl<E: LogEntry> BoundedLog<E> {
    /// Returns the entries, newest first.
    pub(crate) fn entries(&self) -> &VecDeque<E> {
        &self.entries
    }

    #[inline]
    pub(crate) fn memory_bytes(&self) -> usize {
        self.entry_bytes + buffer_bytes(self.entries.capacity() * size_of::<E>())
    }

    /// Adds the newest entry, and drops the oldest ones beyond `entries_max`.
    pub(crate) fn add(&mut self, entry: E, entries_max: usize) {
        // Dropping first keeps a full log from doubling its capacity.
        self.drop_oldest(entries_max.saturating_sub(1));
        if entries_max > 0 {
            self.entry_bytes += entry.memory_bytes();
            self.entries.push_front(entry);
        }
    }

    /// Drops the oldest entries beyond `entries_max`, and frees the room that they had in the list.
    pub(crate) fn shrink(&mut self, entries_max: usize) {
        self.drop_oldest(entries_max);
        self.entries.shrink_to(entries_max);
    }

    pub(crate) fn remove(&mut self, index: usize) -> Option<E> {
        let entry = self.entries.remove(index)?;
        self.entry_bytes -= entry.memory_bytes();
        Some(entry)
    }

    /// Applies `change` to the entry at `index`, if there is one.
    pub(crate) fn update(&mut self, index: usize, change: impl FnOnce(&mut E)) {
        let Some(entry) = self.entries.get_mut(index) else { return };
        self.entry_bytes -= entry.memory_bytes();
        change(entry);
        self.entry_bytes += entry.memory_bytes();
    }

    fn drop_oldest(&mut self, entries_max: usize) {
        let kept = self.entries.len().min(entries_max);
        for dropped in self.entries.drain(kept..) {
            self.entry_bytes -= dropped.memory_bytes();
        }
    }
}
