//! Intset: a small set of integers, stored as one sorted array.
//!
//! The layout is identical to Redis's, so it is copied to and from RDB files unchanged:
//!
//! ```text
//! bytes per integer: 2, 4 or 8 (u32) | number of integers (u32) | integers, ascending
//! ```
//!
//! All numbers are little-endian. All integers have the width of the widest one ever inserted.
//!
//! Reads and edits assume valid bytes, so untrusted input must pass [`validate`] first. Invalid
//! bytes can cause a panic or wrong results, but no out-of-bounds access.
//!
//! Deliberately absent: the rules for converting to another encoding.
//!
//! Source: `src/intset.c` of Redis 7.2.

use super::buffer::Buffer;

const HEADER_BYTES: usize = 8;

/// Returns the bytes of an empty intset.
pub const fn new_empty() -> [u8; HEADER_BYTES] {
    [2, 0, 0, 0, 0, 0, 0, 0]
}

/// A read-only view of a valid intset.
#[derive(Clone, Copy, Debug)]
pub struct Intset<'a> {
    bytes: &'a [u8],
}

impl<'a> Intset<'a> {
    #[inline]
    pub fn new(bytes: &'a [u8]) -> Intset<'a> {
        Intset { bytes }
    }

    #[inline]
    pub fn len(self) -> usize {
        u32::from_le_bytes([self.bytes[4], self.bytes[5], self.bytes[6], self.bytes[7]]) as usize
    }

    #[inline]
    pub fn is_empty(self) -> bool {
        self.len() == 0
    }

    #[inline]
    pub fn contains(self, integer: i64) -> bool {
        self.search(integer).is_ok()
    }

    /// Returns the integer at `index`, in ascending order.
    ///
    /// Panics if `index` is out of range.
    #[inline]
    pub fn nth(self, index: usize) -> i64 {
        match self.width() {
            2 => i16::from_le_bytes(self.read(index)).into(),
            4 => i32::from_le_bytes(self.read(index)).into(),
            _ => i64::from_le_bytes(self.read(index)),
        }
    }

    /// Iterates over the integers in ascending order.
    #[inline]
    pub fn iter(
        self,
    ) -> impl DoubleEndedIterator<Item = i64> + ExactSizeIterator + Clone + use<'a> {
        (0..self.len()).map(move |index| self.nth(index))
    }

    #[inline]
    fn width(self) -> usize {
        self.bytes[0].into()
    }

    #[inline]
    fn read<const WIDTH: usize>(self, index: usize) -> [u8; WIDTH] {
        *self.bytes[HEADER_BYTES + index * WIDTH..].first_chunk().expect("an integer")
    }

    /// Binary search: returns `Ok` with the integer's index, or `Err` with the index at which to
    /// insert it.
    #[inline]
    fn search(self, integer: i64) -> Result<usize, usize> {
        match self.width() {
            2 => self.search_by(integer, |bytes| i16::from_le_bytes(bytes).into()),
            4 => self.search_by(integer, |bytes| i32::from_le_bytes(bytes).into()),
            _ => self.search_by(integer, i64::from_le_bytes),
        }
    }

    #[inline]
    fn search_by<const WIDTH: usize>(
        self,
        integer: i64,
        decode: impl Fn([u8; WIDTH]) -> i64,
    ) -> Result<usize, usize> {
        let integers = &self.bytes[HEADER_BYTES..].as_chunks().0[..self.len()];
        // Fast path: sets are often filled in ascending order.
        if integers.last().is_none_or(|last| decode(*last) < integer) {
            return Err(integers.len());
        }
        // The standard library's search has no data-dependent branches to mispredict.
        integers.binary_search_by_key(&integer, |bytes| decode(*bytes))
    }
}

/// A mutable view of a valid intset in any [`Buffer`].
#[derive(Debug)]
pub struct IntsetMut<'b, B> {
    buffer: &'b mut B,
}

impl<'b, B: Buffer> IntsetMut<'b, B> {
    #[inline]
    pub fn new(buffer: &'b mut B) -> IntsetMut<'b, B> {
        IntsetMut { buffer }
    }

    #[inline]
    pub fn view(&self) -> Intset<'_> {
        Intset::new(self.buffer.bytes())
    }

    /// Inserts an integer and returns whether it is new. Shifts all greater integers, and rewrites
    /// the whole set if the integer needs a larger width.
    pub fn insert(&mut self, integer: i64) -> bool {
        let width = width_of(integer);
        if width > self.view().width() {
            self.widen(width);
        }
        let Err(index) = self.view().search(integer) else { return false };
        let (len, width) = (self.view().len(), self.view().width());
        let at = HEADER_BYTES + index * width;
        self.buffer.splice(at, 0, width);
        let bytes = self.buffer.bytes_mut();
        bytes[at..at + width].copy_from_slice(&integer.to_le_bytes()[..width]);
        set_len(bytes, len + 1);
        true
    }

    /// Removes an integer and returns whether it was present. Shifts all greater integers. The
    /// width never shrinks.
    pub fn remove(&mut self, integer: i64) -> bool {
        let Ok(index) = self.view().search(integer) else { return false };
        let (len, width) = (self.view().len(), self.view().width());
        self.buffer.splice(HEADER_BYTES + index * width, width, 0);
        set_len(self.buffer.bytes_mut(), len - 1);
        true
    }

    /// Re-encodes all integers with the larger `width`, in bytes.
    fn widen(&mut self, width: usize) {
        let (len, narrow) = (self.view().len(), self.view().width());
        let end = self.buffer.bytes().len();
        self.buffer.splice(end, 0, len * (width - narrow));
        // Work backwards, so that no integer is overwritten before it is moved.
        for index in (0..len).rev() {
            let integer = self.view().nth(index).to_le_bytes();
            let at = HEADER_BYTES + index * width;
            self.buffer.bytes_mut()[at..at + width].copy_from_slice(&integer[..width]);
        }
        self.buffer.bytes_mut()[0] = width as u8;
    }
}

#[inline]
fn set_len(bytes: &mut [u8], len: usize) {
    bytes[4..8].copy_from_slice(&(len as u32).to_le_bytes());
}

#[inline]
fn width_of(integer: i64) -> usize {
    match integer {
        -0x8000..0x8000 => 2,
        -0x8000_0000..0x8000_0000 => 4,
        _ => 8,
    }
}

/// The error for bytes that are not a valid intset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Invalid;

/// Validates untrusted bytes as an intset, so that they can be read and edited. Returns the number
/// of integers.
pub fn validate(bytes: &[u8]) -> Result<usize, Invalid> {
    if bytes.len() < HEADER_BYTES || !matches!(bytes[..4], [2 | 4 | 8, 0, 0, 0]) {
        return Err(Invalid);
    }
    let intset = Intset::new(bytes);
    let len = intset.len();
    // Both are less than 2^32, so the product fits.
    if bytes.len() - HEADER_BYTES != len * intset.width() {
        return Err(Invalid);
    }
    if intset.iter().is_sorted_by(|one, next| one < next) { Ok(len) } else { Err(Invalid) }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    fn integer() -> impl Strategy<Value = i64> {
        prop_oneof![
            -20i64..20,
            (0i64..4).prop_map(|around| 0x7ffe + around),
            (0i64..4).prop_map(|around| -0x8002 + around),
            (0i64..4).prop_map(|around| 0x7fff_fffe + around),
            (0i64..4).prop_map(|around| -0x8000_0002 + around),
            Just(i64::MIN),
            Just(i64::MAX),
        ]
    }

    fn check(bytes: &[u8], model: &BTreeSet<i64>) {
        assert_eq!(validate(bytes), Ok(model.len()));
        let intset = Intset::new(bytes);
        assert_eq!((intset.len(), intset.is_empty()), (model.len(), model.is_empty()));
        assert!(intset.iter().eq(model.iter().copied()));
        assert!(intset.iter().rev().eq(model.iter().rev().copied()));
    }

    proptest! {
        #[test]
        fn intset_behaves_like_a_set(
            narrow in prop::collection::vec((any::<bool>(), -5i64..5), 0..20),
            wide in prop::collection::vec((any::<bool>(), integer()), 0..40),
        ) {
            let (mut bytes, mut model) = (new_empty().to_vec(), BTreeSet::new());
            for (inserts, integer) in narrow.into_iter().chain(wide) {
                prop_assert_eq!(Intset::new(&bytes).contains(integer), model.contains(&integer));
                let mut intset = IntsetMut::new(&mut bytes);
                if inserts {
                    prop_assert_eq!(intset.insert(integer), model.insert(integer));
                } else {
                    prop_assert_eq!(intset.remove(integer), model.remove(&integer));
                }
                check(&bytes, &model);
            }
        }

        #[test]
        fn validated_bytes_are_safe_to_use(
            width in prop_oneof![Just(2u8), Just(4), Just(8), any::<u8>()], len in 0u8..5,
            integers in prop::collection::vec(any::<u8>(), 0..40),
        ) {
            for bytes in [[&[width, 0, 0, 0, len, 0, 0, 0], &integers[..]].concat(), integers] {
                if validate(&bytes).is_ok() {
                    check(&bytes, &Intset::new(&bytes).iter().collect());
                    let mut edited = bytes.clone();
                    IntsetMut::new(&mut edited).insert(0);
                    IntsetMut::new(&mut edited).insert(i64::MAX);
                    IntsetMut::new(&mut edited).remove(i64::MIN);
                    prop_assert!(validate(&edited).is_ok());
                }
            }
        }
    }

    #[test]
    fn integers_are_laid_out_as_in_redis() {
        let mut bytes = new_empty().to_vec();
        for integer in [5, -1, 300] {
            assert!(IntsetMut::new(&mut bytes).insert(integer));
        }
        // The intset in redis-server 7.0's DUMP payload after `SADD s 5 -1 300`.
        assert_eq!(bytes, b"\x02\0\0\0\x03\0\0\0\xff\xff\x05\0\x2c\x01");
        assert!(IntsetMut::new(&mut bytes).insert(-70000));
        assert_eq!(
            bytes,
            b"\x04\0\0\0\x04\0\0\0\x90\xee\xfe\xff\xff\xff\xff\xff\x05\0\0\0\x2c\x01\0\0"
        );
        // The width never shrinks.
        assert!(IntsetMut::new(&mut bytes).remove(-70000));
        assert_eq!(bytes[0], 4);
    }

    #[test]
    fn invalid_intsets_are_rejected() {
        assert_eq!(validate(b"\x02\0\0\0\x02\0\0\0\x01\0\x02\0"), Ok(2));
        let wrong: [&[u8]; 8] = [
            b"",
            b"\x02\0\0\0\0\0\0",
            b"\x03\0\0\0\0\0\0\0",
            b"\x02\x01\0\0\0\0\0\0",
            b"\x02\0\0\0\x01\0\0\0",
            b"\x02\0\0\0\x01\0\0\0\x01\0\x02\0",
            b"\x02\0\0\0\x02\0\0\0\x01\0\x01\0",
            b"\x02\0\0\0\x02\0\0\0\x02\0\x01\0",
        ];
        for bytes in wrong {
            assert_eq!(validate(bytes), Err(Invalid), "{bytes:?}");
        }
        // A huge declared length is rejected without any work.
        assert_eq!(validate(b"\x08\0\0\0\xff\xff\xff\xff"), Err(Invalid));
    }
}
