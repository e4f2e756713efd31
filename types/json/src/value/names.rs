//! The hash index of a large object, from each name to the member's position.

use std::sync::LazyLock;

use hashbrown::HashTable;

/// Its keys are random, and do not affect the order of members.
static HASHER: LazyLock<std::hash::RandomState> = LazyLock::new(Default::default);

/// Stores hashes and positions but no names, so the caller must compare the name at a position.
#[derive(Clone, Debug, Default)]
pub struct Names {
    table: HashTable<Slot>,
}

#[derive(Clone, Copy, Debug)]
struct Slot {
    /// Growing the table would otherwise have to find every name.
    hash: u32,
    position: u32,
}

fn hash_of(name: &[u8]) -> u32 {
    std::hash::BuildHasher::hash_one(&*HASHER, name) as u32
}

/// The table uses the lowest and the highest bits.
fn widen(hash: u32) -> u64 {
    u64::from(hash) << 32 | u64::from(hash)
}

impl Names {
    /// Returns an empty index that takes `names` names without growing.
    pub fn with_capacity(names: usize) -> Names {
        Names { table: HashTable::with_capacity(names) }
    }

    /// Returns the number of indexed names.
    pub fn len(&self) -> usize {
        self.table.len()
    }

    /// Returns the size of the table's allocation, including its free capacity.
    pub fn memory_bytes(&self) -> usize {
        self.table.allocation_size()
    }

    /// Returns the positions at which `name` may be.
    pub fn candidates(&self, name: &[u8]) -> impl Iterator<Item = usize> + use<'_> {
        let hash = hash_of(name);
        self.table
            .iter_hash(widen(hash))
            .filter(move |slot| slot.hash == hash)
            .map(|slot| slot.position as usize)
    }

    /// Adds a name, unless `is_at` finds it at another position.
    pub fn insert(&mut self, name: &[u8], position: usize, is_at: impl Fn(usize) -> bool) {
        let hash = hash_of(name);
        let is_same = |slot: &Slot| slot.hash == hash && is_at(slot.position as usize);
        let slot = Slot { hash, position: position as u32 };
        self.table.entry(widen(hash), is_same, |slot| widen(slot.hash)).or_insert(slot);
    }

    /// Panics unless `name` is indexed at `position`.
    pub fn remove(&mut self, name: &[u8], position: usize) {
        let hash = hash_of(name);
        let is_same = |slot: &Slot| slot.hash == hash && slot.position as usize == position;
        self.table.find_entry(widen(hash), is_same).expect("every member is indexed").remove();
    }
}
