//! A scalable Bloom filter: when its newest layer is full, it adds a larger one with half the error
//! rate.
//!
//! Source: Almeida et al., "Scalable Bloom Filters", 2007.

pub mod commands;
mod format;
mod layer;

use ringfort_collections::defrag::{Defragment, Mover};
use ringfort_store::DropSome;
use ringfort_store::extension::{ExtensionType, ExtensionValue, Saved};

use self::layer::{ItemHash, Layer, Shape};
use crate::{limits, paged};

pub(crate) const TYPE: ExtensionType =
    ExtensionType { name: "MBbloom--", version: 4, load: format::load, loader: None };

// The bits of `Bloom::options`. Only filters from early versions of RedisBloom lack the first two.

/// Layers are not rounded up to a power of two.
const EXACT_SIZE: u32 = 1;
const HASH_64: u32 = 4;
const NON_SCALING: u32 = 8;

#[derive(Clone, Debug)]
struct Bloom {
    /// Oldest first, and never empty.
    layers: Vec<Layer>,
    items: u64,
    options: u32,
    /// The ratio of a layer's capacity to that of the previous one.
    expansion: u32,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Insertion {
    Added,
    Present,
    /// The filter has reached its capacity and does not scale.
    Full,
    /// The next layer would be too large, or its error rate zero.
    CannotGrow,
}

impl Bloom {
    #[inline]
    fn hash(&self, item: &[u8]) -> ItemHash {
        if self.options & HASH_64 != 0 { ItemHash::wide(item) } else { ItemHash::narrow(item) }
    }

    #[inline]
    fn contains(&self, item: &[u8]) -> bool {
        let hash = self.hash(item);
        self.layers.iter().rev().any(|layer| layer.contains(hash))
    }

    #[inline]
    fn insert(&mut self, item: &[u8]) -> Insertion {
        let hash = self.hash(item);
        if self.layers.iter().rev().any(|layer| layer.contains(hash)) {
            return Insertion::Present;
        }
        if self.newest().items >= self.newest().shape.capacity {
            if !self.is_scaling() {
                return Insertion::Full;
            }
            if self.grow().is_none() {
                return Insertion::CannotGrow;
            }
        }
        self.layers.last_mut().expect("a filter has a layer").insert(hash);
        self.items = self.items.wrapping_add(1);
        Insertion::Added
    }

    #[cold]
    fn grow(&mut self) -> Option<()> {
        let Shape { capacity, error_rate, .. } = self.newest().shape;
        let capacity = capacity.checked_mul(self.expansion.into())?;
        let shape = Shape::new(capacity, error_rate / 2.0, self.options & EXACT_SIZE != 0)?;
        limits::has_room(self.bitmap_bytes(), shape.bytes()).then(|| {
            self.layers.reserve_exact(1);
            self.layers.push(Layer::empty(shape));
        })
    }

    #[inline]
    fn newest(&self) -> &Layer {
        self.layers.last().expect("a filter has a layer")
    }

    fn is_scaling(&self) -> bool {
        self.options & NON_SCALING == 0
    }

    fn bitmap_bytes(&self) -> u64 {
        self.layers.iter().map(|layer| layer.shape.bytes()).sum()
    }
}

impl ExtensionValue for Bloom {
    fn extension_type(&self) -> &'static ExtensionType {
        &TYPE
    }

    fn memory_bytes(&self) -> usize {
        let bitmaps: usize = self.layers.iter().map(|layer| layer.bitmap.memory_bytes()).sum();
        self.layers.capacity() * size_of::<Layer>() + bitmaps
    }

    fn expanded_bytes(&self) -> usize {
        self.layers.iter().map(|layer| layer.bitmap.expanded_bytes()).sum()
    }

    fn save(&self) -> Vec<Saved> {
        format::save(self)
    }
}

impl Defragment for Bloom {
    fn defragment(&mut self, mover: &mut Mover) {
        mover.vec(&mut self.layers);
        self.layers.iter_mut().for_each(|layer| layer.bitmap.defragment(mover));
    }
}

impl DropSome for Bloom {
    fn drop_some(&mut self, budget: usize) -> bool {
        paged::drop_some_of(&mut self.layers, budget, |layer| &mut layer.bitmap)
    }
}
