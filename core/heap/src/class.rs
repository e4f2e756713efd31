//! Size classes: steps of 8 bytes up to 128, and of 16 bytes up to 1,024. Above that there is one
//! class for each number of blocks that fits a slab, because finer steps would only move the waste
//! to the slab's end.

use std::alloc::Layout;

/// The largest allocation that is served from a slab of equal-sized blocks, in bytes.
pub const SMALL_BYTES_MAX: usize = 2048;

/// The size and alignment in bytes of a slab, a memory range that the allocator divides into
/// equal-sized blocks.
pub(crate) const SLAB_BYTES: usize = 64 << 10;

const FINE_BYTES_MAX: usize = 128;
const FINE_STEP: usize = 8;
const STEPPED_BYTES_MAX: usize = 1024;
pub(crate) const STEP: usize = 16;

/// The block size of each of the allocator's size classes, in ascending order.
const CLASS_BYTES: [u16; Class::COUNT] = {
    let (mut sizes, mut index, mut bytes) = ([0; Class::COUNT], 0, 0);
    while index < Class::COUNT {
        bytes = match bytes {
            ..FINE_BYTES_MAX => bytes + FINE_STEP,
            FINE_BYTES_MAX..STEPPED_BYTES_MAX => bytes + STEP,
            _ => SLAB_BYTES / (SLAB_BYTES / bytes - 1) / FINE_STEP * FINE_STEP,
        };
        sizes[index] = bytes as u16;
        index += 1;
    }
    assert!(bytes == SMALL_BYTES_MAX);
    sizes
};

/// A lookup table of the allocator's smallest size class that holds an allocation, indexed by the
/// allocation's size in units of [`FINE_STEP`].
const CLASS_OF_SIZE: [Class; SMALL_BYTES_MAX / FINE_STEP + 1] = {
    let (mut classes, mut units, mut index) = ([Class(0); _], 0, 0);
    while units < classes.len() {
        if units * FINE_STEP > CLASS_BYTES[index] as usize {
            index += 1;
        }
        classes[units] = Class(index as u8);
        units += 1;
    }
    classes
};

/// Rounds `size` up to the bytes that the allocator for keys and values really uses for it, at an
/// alignment of at most 8.
#[inline]
pub const fn rounded_size(size: usize) -> usize {
    match size {
        ..=FINE_BYTES_MAX => size.next_multiple_of(FINE_STEP),
        _ if size <= STEPPED_BYTES_MAX || size > SMALL_BYTES_MAX => size.next_multiple_of(STEP),
        _ => Class::of_size(size).bytes(),
    }
}

/// The bytes that the allocator for keys and values really uses for a block with this layout: its
/// size, rounded up for its size class and alignment.
#[inline]
pub(crate) const fn allocated_bytes(layout: Layout) -> usize {
    let mut bytes = rounded_size(layout.pad_to_align().size());
    while layout.align() > FINE_STEP && bytes & (layout.align() - 1) != 0 {
        bytes = rounded_size(bytes + 1);
    }
    bytes
}

/// The size class of a small block. Its size is a multiple of the block's alignment, so all blocks
/// of a slab are aligned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Class(u8);

impl Class {
    pub(crate) const COUNT: usize = FINE_BYTES_MAX / FINE_STEP
        + (STEPPED_BYTES_MAX - FINE_BYTES_MAX) / STEP
        + (SLAB_BYTES / STEPPED_BYTES_MAX - SLAB_BYTES / SMALL_BYTES_MAX);

    /// Returns the size class for a non-empty layout, or `None` if it is too large for a slab.
    #[inline]
    pub(crate) fn of(layout: Layout) -> Option<Class> {
        let bytes = allocated_bytes(layout);
        (bytes <= SMALL_BYTES_MAX).then(|| Class::of_size(bytes))
    }

    #[inline]
    const fn of_size(bytes: usize) -> Class {
        CLASS_OF_SIZE[bytes.div_ceil(FINE_STEP)]
    }

    pub(crate) fn all() -> impl Iterator<Item = Class> {
        (0..Class::COUNT as u8).map(Class)
    }

    #[inline]
    pub(crate) const fn index(self) -> usize {
        self.0 as usize
    }

    #[inline]
    pub(crate) const fn bytes(self) -> usize {
        CLASS_BYTES[self.index()] as usize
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
                assert!(class.bytes() >= size);
                if size <= STEPPED_BYTES_MAX {
                    assert!(class.bytes() < size + align.max(STEP));
                } else if align <= FINE_STEP {
                    let blocks_max = SLAB_BYTES / size.next_multiple_of(FINE_STEP);
                    assert_eq!(class.blocks_per_slab(), blocks_max, "{size} bytes");
                }
                assert_eq!(class.bytes() % align, 0);
            }
        }
        assert_eq!(Class::of(Layout::new::<[u8; SMALL_BYTES_MAX + 1]>()), None);
        assert_eq!(Class::of(Layout::from_size_align(1, 4096).unwrap()), None);
    }
}
