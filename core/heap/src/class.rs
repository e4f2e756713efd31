//! Size classes: steps of 8 bytes up to 128, and of 16 bytes above.

use std::alloc::Layout;

/// The largest block that comes from a slab.
pub const SMALL_BYTES_MAX: usize = 2048;

/// The size and alignment of a slab.
pub(crate) const SLAB_BYTES: usize = 64 << 10;

const FINE_BYTES_MAX: usize = 128;
const FINE_STEP: usize = 8;
pub(crate) const STEP: usize = 16;

/// The bytes that the data heap uses for a block that is aligned to 8 or less.
#[inline]
pub const fn rounded_size(size: usize) -> usize {
    let step = if size <= FINE_BYTES_MAX { FINE_STEP } else { STEP };
    (size + step - 1) & !(step - 1)
}

/// The bytes that the data heap uses for a block with this layout, at any alignment.
#[inline]
pub(crate) const fn allocated_bytes(layout: Layout) -> usize {
    rounded_size(layout.pad_to_align().size())
}

/// The size class of a small block. Its size is a multiple of the block's alignment, so all blocks
/// of a slab are aligned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Class(u8);

impl Class {
    pub(crate) const COUNT: usize = Class::of_size(SMALL_BYTES_MAX).index() + 1;

    /// Returns the size class for a non-empty layout, or `None` if it is too large for a slab.
    #[inline]
    pub(crate) fn of(layout: Layout) -> Option<Class> {
        let bytes = allocated_bytes(layout);
        (bytes <= SMALL_BYTES_MAX).then(|| Class::of_size(bytes))
    }

    #[inline]
    const fn of_size(bytes: usize) -> Class {
        let number = match bytes <= FINE_BYTES_MAX {
            true => bytes / FINE_STEP,
            false => (bytes + FINE_BYTES_MAX) / STEP,
        };
        Class((number - 1) as u8)
    }

    pub(crate) fn all() -> impl Iterator<Item = Class> {
        (0..Class::COUNT as u8).map(Class)
    }

    #[inline]
    pub(crate) const fn index(self) -> usize {
        self.0 as usize
    }

    pub(crate) fn bytes(self) -> usize {
        let number = self.index() + 1;
        match number * FINE_STEP <= FINE_BYTES_MAX {
            true => number * FINE_STEP,
            false => number * STEP - FINE_BYTES_MAX,
        }
    }

    pub(crate) fn blocks_per_slab(self) -> usize {
        SLAB_BYTES / self.bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_small_layout_has_a_tight_and_aligned_class() {
        for align in [1, 8, 16, 64, 2048] {
            for size in 1..=SMALL_BYTES_MAX {
                let layout = Layout::from_size_align(size, align).unwrap();
                let class = Class::of(layout).unwrap();
                assert!(class.index() < Class::COUNT);
                assert_eq!(class.bytes(), allocated_bytes(layout));
                assert!((size..size + align.max(STEP)).contains(&class.bytes()));
                assert_eq!(class.bytes() % align, 0);
            }
        }
        assert_eq!(Class::of(Layout::new::<[u8; SMALL_BYTES_MAX + 1]>()), None);
        assert_eq!(Class::of(Layout::from_size_align(1, 4096).unwrap()), None);
    }
}
