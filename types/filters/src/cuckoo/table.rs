//! One table of a cuckoo filter: a power of two of buckets, each with a few fingerprints.

use ringfort_collections::murmur;

use std::ops::Range;

use crate::paged::Paged;

pub const EMPTY: u8 = 0;

/// A fingerprint, and a hash whose low bits select one of its two buckets.
#[derive(Clone, Copy)]
pub struct Probe {
    pub fingerprint: u8,
    hash: u64,
}

impl Probe {
    pub fn of(item: &[u8]) -> Probe {
        let hash = murmur::hash64(item, 0);
        Probe { fingerprint: (hash % 255) as u8 + 1, hash }
    }

    /// Selects the other bucket. Doing that twice returns to the first.
    fn alternate(self) -> Probe {
        Probe { hash: self.hash ^ (u64::from(self.fingerprint) * 0x5bd1_e995), ..self }
    }
}

#[derive(Clone, Debug)]
pub struct Table {
    pub slots: Paged<u8>,
    bucket_mask: u32,
    bucket_size: u8,
}

impl Table {
    pub fn new(slots: Paged<u8>, bucket_size: u8) -> Table {
        let bucket_mask = (slots.len() / usize::from(bucket_size) - 1) as u32;
        Table { slots, bucket_mask, bucket_size }
    }

    pub fn buckets(&self) -> u64 {
        u64::from(self.bucket_mask) + 1
    }

    /// Returns the first slot in the two buckets of `probe` that holds `content`.
    pub fn find(&self, probe: Probe, content: u8) -> Option<usize> {
        self.candidates(probe).find(|slot| self.slots.get(*slot) == content)
    }

    pub fn count(&self, probe: Probe) -> usize {
        self.candidates(probe).filter(|slot| self.slots.get(*slot) == probe.fingerprint).count()
    }

    /// Stores the fingerprint if one of its buckets has a free slot.
    pub fn place(&mut self, probe: Probe) -> bool {
        self.replace(probe, EMPTY, probe.fingerprint)
    }

    pub fn remove(&mut self, probe: Probe) -> bool {
        self.replace(probe, probe.fingerprint, EMPTY)
    }

    /// Stores the fingerprint by moving up to `iterations` others to their alternate buckets.
    /// Leaves the table unchanged if that frees no slot.
    pub fn displace(&mut self, mut probe: Probe, iterations: u16) -> bool {
        for step in 0..iterations {
            probe = self.exchange(probe, step).alternate();
            if let Some(slot) = self.bucket(probe).find(|slot| self.slots.get(*slot) == EMPTY) {
                *self.slots.get_mut(slot) = probe.fingerprint;
                return true;
            }
        }
        for step in (0..iterations).rev() {
            probe = self.exchange(probe.alternate(), step);
        }
        false
    }

    /// Returns the fingerprint in `slot` with its bucket, which also locates it in smaller tables.
    pub fn occupant(&self, slot: usize) -> Option<Probe> {
        let fingerprint = self.slots.get(slot);
        (fingerprint != EMPTY)
            .then(|| Probe { fingerprint, hash: (slot / usize::from(self.bucket_size)) as u64 })
    }

    /// Swaps the fingerprint with one in its bucket. Successive steps take successive slots.
    fn exchange(&mut self, probe: Probe, step: u16) -> Probe {
        let slot = self.bucket(probe).start + usize::from(step % u16::from(self.bucket_size));
        let fingerprint = std::mem::replace(self.slots.get_mut(slot), probe.fingerprint);
        Probe { fingerprint, ..probe }
    }

    fn replace(&mut self, probe: Probe, old: u8, new: u8) -> bool {
        let Some(slot) = self.find(probe, old) else { return false };
        *self.slots.get_mut(slot) = new;
        true
    }

    fn candidates(&self, probe: Probe) -> impl Iterator<Item = usize> + use<> {
        self.bucket(probe).chain(self.bucket(probe.alternate()))
    }

    fn bucket(&self, probe: Probe) -> Range<usize> {
        let size = usize::from(self.bucket_size);
        let start = (probe.hash as u32 & self.bucket_mask) as usize * size;
        start..start + size
    }
}
