//! One Bloom filter of fixed size. An item's bits are `first + i * step`, modulo 2^64 and then
//! modulo the number of bits.

use ringfort_collections::murmur;

use crate::paged::Paged;

// Redis rounds both to 15 digits, and sizes must equal its sizes.
#[allow(clippy::approx_constant)]
const LN_2: f64 = 0.693147180559945;
const LN_2_SQUARED: f64 = 0.480453013918201;

/// The smallest positive error rate needs 1,075 hashes.
const HASHES_MAX: u32 = 1100;

#[derive(Clone, Copy)]
pub struct ItemHash {
    first: u64,
    step: u64,
}

impl ItemHash {
    #[inline]
    pub fn wide(item: &[u8]) -> ItemHash {
        let first = murmur::hash64(item, 0xc6a4_a793_5bd1_e995);
        ItemHash { first, step: murmur::hash64(item, first) }
    }

    pub fn narrow(item: &[u8]) -> ItemHash {
        let first = murmur::hash32(item, 0x9747_b28c);
        ItemHash { first: first.into(), step: murmur::hash32(item, first).into() }
    }
}

#[derive(Clone, Copy, Debug)]
pub struct Shape {
    pub capacity: u64,
    pub error_rate: f64,
    pub bits_per_item: f64,
    pub hashes: u32,
    pub bits: u64,
    /// Unless this is zero, only the first `2^power` bits are used.
    pub power: u8,
}

impl Shape {
    /// Returns `None` if no filter has these properties.
    pub fn new(mut capacity: u64, error_rate: f64, is_exact: bool) -> Option<Shape> {
        let bits_per_item = -error_rate.ln() / LN_2_SQUARED;
        let needed = capacity as f64 * bits_per_item;
        let (mut bits, mut power) = ((needed as u64).max(1), 0);
        if !is_exact {
            power = bits.ilog2() as u8 + 1;
            bits = 1u64.checked_shl(power.into())?;
            let spare_items = (bits as f64 - needed).trunc() / bits_per_item;
            capacity = capacity.checked_add(spare_items as u64)?;
        }
        let (bits, hashes) = (bits.checked_next_multiple_of(64)?, hashes_for(bits_per_item));
        let shape = Shape { capacity, error_rate, bits_per_item, hashes, bits, power };
        (needed > 0.0 && shape.is_valid()).then_some(shape)
    }

    pub fn is_valid(&self) -> bool {
        self.error_rate > 0.0
            && self.error_rate < 1.0
            && (1..=HASHES_MAX).contains(&self.hashes)
            && self.hashes == hashes_for(self.bits_per_item)
            && self.bits.is_multiple_of(8)
            && self.bits.checked_ilog2().is_some_and(|power| power >= self.power.into())
    }

    pub fn bytes(&self) -> u64 {
        self.bits / 8
    }
}

fn hashes_for(bits_per_item: f64) -> u32 {
    (LN_2 * bits_per_item).ceil() as u32
}

#[derive(Clone, Debug)]
pub struct Layer {
    pub shape: Shape,
    pub items: u64,
    pub bitmap: Paged<u8>,
    modulus: Modulus,
}

impl Layer {
    /// The shape must be valid, and have the size of `bitmap`.
    pub fn new(shape: Shape, items: u64, bitmap: Paged<u8>) -> Layer {
        let modulus = Modulus::new(if shape.power == 0 { shape.bits } else { 1 << shape.power });
        Layer { shape, items, bitmap, modulus }
    }

    pub fn empty(shape: Shape) -> Layer {
        Layer::new(shape, 0, Paged::zeroed(shape.bytes() as usize))
    }

    #[inline]
    pub fn contains(&self, hash: ItemHash) -> bool {
        self.positions(hash).all(|(byte, mask)| self.bitmap.get(byte) & mask != 0)
    }

    #[inline]
    pub fn insert(&mut self, hash: ItemHash) {
        for (byte, mask) in self.positions(hash) {
            *self.bitmap.get_mut(byte) |= mask;
        }
        self.items += 1;
    }

    /// Returns the byte index and the mask of each of an item's bits.
    #[inline]
    fn positions(&self, hash: ItemHash) -> impl Iterator<Item = (usize, u8)> + use<> {
        let modulus = self.modulus;
        (0..u64::from(self.shape.hashes)).map(move |index| {
            let bit = modulus.reduce(hash.first.wrapping_add(index.wrapping_mul(hash.step)));
            ((bit / 8) as usize, 1 << (bit % 8))
        })
    }
}

/// Computes remainders without a division (Barrett reduction).
#[derive(Clone, Copy, Debug)]
struct Modulus {
    divisor: u64,
    reciprocal: u64,
}

impl Modulus {
    fn new(divisor: u64) -> Modulus {
        Modulus { divisor, reciprocal: u64::MAX / divisor }
    }

    #[inline]
    fn reduce(self, number: u64) -> u64 {
        // The quotient is exact or one too low.
        let quotient = ((u128::from(number) * u128::from(self.reciprocal)) >> 64) as u64;
        let rest = number - quotient * self.divisor;
        rest.min(rest.wrapping_sub(self.divisor))
    }
}
