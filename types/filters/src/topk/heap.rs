//! The k items of a Top-K, as a binary min-heap by count whose vacant entries have the count zero.
//!
//! The entries are one array, and are copied together on write: finding an item scans them anyway.

use ringfort_collections::cow::CopyOnWrite;
use ringfort_collections::defrag::Mover;

use crate::paged::slice_bytes;

pub type Item = CopyOnWrite<[u8]>;

#[derive(Clone, Debug, Default)]
pub struct Entry {
    pub fingerprint: u32,
    pub count: u32,
    pub item: Option<Item>,
}

impl Entry {
    pub fn text(&self) -> &[u8] {
        self.item.as_deref().unwrap_or_default()
    }

    fn item_bytes(&self) -> usize {
        self.item.as_ref().map_or(0, |item| slice_bytes::<u8>(item.len()))
    }
}

#[derive(Clone, Debug)]
pub struct Heap {
    /// Never empty.
    entries: CopyOnWrite<Vec<Entry>>,
    item_bytes: usize,
}

impl Heap {
    pub fn new(mut entries: Vec<Entry>) -> Heap {
        entries.shrink_to_fit();
        let item_bytes = entries.iter().map(Entry::item_bytes).sum();
        Heap { entries: CopyOnWrite::new(entries), item_bytes }
    }

    pub fn entries(&self) -> &[Entry] {
        &self.entries
    }

    pub fn lowest_count(&self) -> u32 {
        self.entries[0].count
    }

    pub fn contains(&self, item: &[u8], fingerprint: u32) -> bool {
        self.position(item, fingerprint).is_some()
    }

    /// Records an item's count, unless it is below all others. Returns the item that it replaces.
    pub fn offer(&mut self, item: &[u8], fingerprint: u32, count: u32) -> Option<Item> {
        if count < self.lowest_count() {
            return None;
        }
        let position = self.position(item, fingerprint);
        let entries = self.entries.to_mut();
        if let Some(index) = position {
            entries[index].count = count;
            sift_down(entries, index);
            return None;
        }
        let new = Entry { fingerprint, count, item: Some(Item::from_parts(&[item])) };
        self.item_bytes = self.item_bytes + new.item_bytes() - entries[0].item_bytes();
        let expelled = std::mem::replace(&mut entries[0], new);
        sift_down(entries, 0);
        expelled.item
    }

    fn position(&self, item: &[u8], fingerprint: u32) -> Option<usize> {
        self.entries.iter().rposition(|it| it.fingerprint == fingerprint && it.text() == item)
    }

    pub fn memory_bytes(&self) -> usize {
        slice_bytes::<Vec<Entry>>(1) + size_of_val(self.entries()) + self.item_bytes
    }

    pub fn defragment(&mut self, mover: &mut Mover) {
        let Some(entries) = self.entries.defragment(mover) else { return };
        mover.vec(entries);
        mover.parts(entries.iter_mut(), |mover, entry| {
            if let Some(item) = &mut entry.item {
                item.defragment(mover);
            }
        });
    }

    pub fn drop_some(&mut self, budget: usize) -> bool {
        if self.entries.is_shared() {
            return false;
        }
        let entries = self.entries.to_mut();
        entries.truncate(entries.len().saturating_sub(budget));
        !entries.is_empty()
    }
}

/// As in Redis, an entry passes an equal child only in its first step. That decides which of
/// several items with the same count is expelled.
fn sift_down(entries: &mut [Entry], start: usize) {
    let (mut parent, count) = (start, entries[start].count);
    loop {
        let children = 2 * parent + 1..entries.len().min(2 * parent + 3);
        let Some(child) = children.min_by_key(|child| entries[*child].count) else { return };
        if entries[child].count > count || entries[child].count == count && parent != start {
            return;
        }
        entries.swap(parent, child);
        parent = child;
    }
}
