//! HyperLogLog: estimates the number of distinct elements from 16,384 six-bit registers.
//!
//! The encoding is Redis's, stored as a string value:
//!
//! ```text
//! "HYLL" | encoding: 0 dense, 1 sparse (u8) | 3 unused bytes | cached estimate (u64; top bit set: stale) | registers
//! dense:  12,288 bytes, six bits per register, lowest bits first
//! sparse: 00nnnnnn                  1 to 64 registers of 0
//!         01nnnnnn nnnnnnnn         1 to 16,384 registers of 0, high bits first
//!         1vvvvvnn                  1 to 4 registers of the same value, 1 to 32
//! ```
//!
//! The sparse encoding is converted to dense when a value needs more than five bits, or when it
//! would exceed a size limit.
//!
//! Creating a [`HyperLogLog`] from untrusted bytes validates only the header. Runs that do not
//! cover exactly all registers are detected when they are read ([`Corrupt`]). No input causes a
//! panic.
//!
//! Sources: Flajolet, Fusy, Gandouet and Meunier, "HyperLogLog" (2007); Ertl, "New cardinality
//! estimation algorithms for HyperLogLog sketches" (2017), for the estimate; `src/hyperloglog.c` of
//! Redis 7.0 for the encoding.

mod estimate;
mod sparse;

use estimate::Histogram;
use sparse::Run;

use crate::{murmur, simd};

/// Redis's seed of the element hash, which is part of the format.
const HASH_SEED: u64 = 0xadc8_3b19;

pub const REGISTERS: usize = 1 << INDEX_BITS;

const INDEX_BITS: u32 = 14;

/// The number of hash bits from which a HyperLogLog register's value is computed.
const VALUE_BITS: u32 = u64::BITS - INDEX_BITS;

const HEADER_BYTES: usize = 16;
const MAGIC: &[u8; 4] = b"HYLL";
const ENCODING: usize = 4;
const ESTIMATE: std::ops::Range<usize> = 8..16;
const OUT_OF_DATE: u8 = 1 << 7;

const REGISTER_BITS: usize = 6;
const REGISTER_MAX: u8 = (1 << REGISTER_BITS) - 1;

/// The length of a dense HyperLogLog, including its header.
pub const DENSE_BYTES: usize = HEADER_BYTES + REGISTERS * REGISTER_BITS / 8;

/// The values of all registers of a HyperLogLog, one byte each.
pub type Registers = [u8; REGISTERS];

/// The encoding of a HyperLogLog's registers: sparse or dense.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encoding {
    Dense,
    Sparse,
}

/// The error for a HyperLogLog with a valid header but invalid register data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Corrupt;

/// A view of bytes that have a valid HyperLogLog header.
#[derive(Clone, Copy, Debug)]
pub struct HyperLogLog<'a> {
    bytes: &'a [u8],
    encoding: Encoding,
}

/// One element's effect on a HyperLogLog: the register that it hashes to, and the value to which it
/// raises that register.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HllUpdate {
    index: usize,
    value: u8,
}

/// Returns the bytes of an empty, sparse HyperLogLog.
pub fn new_empty() -> Vec<u8> {
    let mut bytes = vec![0; HEADER_BYTES + 2];
    bytes[..MAGIC.len()].copy_from_slice(MAGIC);
    bytes[ENCODING] = 1;
    Run { value: 0, len: REGISTERS }.write(&mut bytes[HEADER_BYTES..]);
    bytes
}

impl HllUpdate {
    pub fn of(element: &[u8]) -> HllUpdate {
        let hash = murmur::hash64(element, HASH_SEED);
        // Set a sentinel bit, so that the count of trailing zeros is bounded.
        let rest = hash >> INDEX_BITS | 1 << VALUE_BITS;
        HllUpdate { index: hash as usize & (REGISTERS - 1), value: rest.trailing_zeros() as u8 + 1 }
    }
}

impl<'a> HyperLogLog<'a> {
    /// Creates a view of an encoded HyperLogLog. Returns `None` if `bytes` has no valid header.
    pub fn new(bytes: &'a [u8]) -> Option<HyperLogLog<'a>> {
        if bytes.len() < HEADER_BYTES || !bytes.starts_with(MAGIC) {
            return None;
        }
        let encoding = match bytes[ENCODING] {
            0 if bytes.len() == DENSE_BYTES => Encoding::Dense,
            1 => Encoding::Sparse,
            _ => return None,
        };
        Some(HyperLogLog { bytes, encoding })
    }

    pub fn encoding(self) -> Encoding {
        self.encoding
    }

    /// Returns the cardinality cached in the HyperLogLog's header, or `None` if it is stale.
    pub fn stored_estimate(self) -> Option<u64> {
        let bytes: [u8; 8] = *self.bytes[ESTIMATE].first_chunk()?;
        (bytes[7] & OUT_OF_DATE == 0).then_some(u64::from_le_bytes(bytes))
    }

    /// Computes the cardinality estimate from the registers, ignoring the cached one.
    pub fn estimate(self) -> Result<u64, Corrupt> {
        if self.encoding == Encoding::Dense {
            return Ok(estimate_of(&self.registers()?));
        }
        let mut histogram = Histogram::default();
        self.each_run(|_, run| histogram.add(run.value, run.len))?;
        Ok(histogram.estimate())
    }

    #[inline]
    pub fn registers(self) -> Result<Registers, Corrupt> {
        let mut registers = [0; REGISTERS];
        self.merge_into(&mut registers)?;
        Ok(registers)
    }

    /// Sets each of `registers` to the maximum of its value and this HyperLogLog's. After an error,
    /// some may have changed.
    pub fn merge_into(self, registers: &mut Registers) -> Result<(), Corrupt> {
        if self.encoding == Encoding::Dense {
            simd::max_with_packed(registers, &self.bytes[HEADER_BYTES..]);
            return Ok(());
        }
        self.each_run(|first, run| {
            if run.value > 0 {
                let covered = &mut registers[first..first + run.len];
                covered.iter_mut().for_each(|register| *register = run.value.max(*register));
            }
        })
    }

    /// Calls `f` with each run of a sparse HyperLogLog and the index of its first register. Fails,
    /// possibly after some calls, unless the runs cover exactly all registers.
    pub fn each_run(self, f: impl FnMut(usize, Run)) -> Result<(), Corrupt> {
        sparse::each_run(&self.bytes[HEADER_BYTES..], f)
    }

    #[inline]
    fn dense_register(self, index: usize) -> u8 {
        let bit = index * REGISTER_BITS;
        let at = HEADER_BYTES + bit / 8;
        let next = self.bytes.get(at + 1).copied().unwrap_or(0);
        let bits = u16::from_le_bytes([self.bytes[at], next]);
        (bits >> (bit % 8)) as u8 & REGISTER_MAX
    }
}

/// Whether applying `mark`, an element's register and value, would increase that register of the
/// HyperLogLog encoded in `bytes`.
pub fn would_raise(bytes: &[u8], mark: HllUpdate) -> Result<bool, Corrupt> {
    let log = HyperLogLog::new(bytes).ok_or(Corrupt)?;
    match log.encoding {
        Encoding::Dense => Ok(log.dense_register(mark.index) < mark.value),
        Encoding::Sparse => {
            let at = sparse::find(&bytes[HEADER_BYTES..], mark.index).ok_or(Corrupt)?;
            Ok(at.run.value < mark.value)
        }
    }
}

/// Raises a register of the HyperLogLog in `bytes` to the value in `mark`, if that is greater.
/// Returns whether it changed, in which case the cached estimate is marked stale. A sparse
/// HyperLogLog becomes dense if it cannot hold the value or would exceed `sparse_max` bytes.
pub fn raise(bytes: &mut Vec<u8>, mark: HllUpdate, sparse_max: usize) -> Result<bool, Corrupt> {
    let log = HyperLogLog::new(bytes).ok_or(Corrupt)?;
    match log.encoding {
        Encoding::Dense if log.dense_register(mark.index) >= mark.value => return Ok(false),
        Encoding::Dense => raise_dense(bytes, mark),
        Encoding::Sparse => {
            let location = sparse::find(&bytes[HEADER_BYTES..], mark.index).ok_or(Corrupt)?;
            if location.run.value >= mark.value {
                return Ok(false);
            }
            if !sparse::raise(bytes, location, mark, sparse_max) {
                make_dense(bytes)?;
                raise_dense(bytes, mark);
            }
        }
    }
    set_out_of_date(bytes);
    Ok(true)
}

/// Overwrites a register of a dense HyperLogLog in place. The caller checks that the value is
/// greater; see [`raise`].
pub fn raise_dense(bytes: &mut [u8], mark: HllUpdate) {
    let bit = mark.index * REGISTER_BITS;
    let (at, shift) = (HEADER_BYTES + bit / 8, bit % 8);
    for (byte, place) in bytes[at..].iter_mut().take(2).zip([0, 8]) {
        let mask = u16::from(REGISTER_MAX) << shift >> place;
        let value = u16::from(mark.value & REGISTER_MAX) << shift >> place;
        *byte = *byte & !(mask as u8) | value as u8;
    }
}

/// Converts a sparse HyperLogLog to the dense encoding. Does nothing if it is already dense.
pub fn make_dense(bytes: &mut Vec<u8>) -> Result<(), Corrupt> {
    let log = HyperLogLog::new(bytes).ok_or(Corrupt)?;
    if log.encoding == Encoding::Dense {
        return Ok(());
    }
    let registers = log.registers()?;
    bytes[ENCODING] = 0;
    bytes.resize(DENSE_BYTES, 0);
    simd::pack(&registers, &mut bytes[HEADER_BYTES..]);
    Ok(())
}

/// Writes a dense HyperLogLog with `registers` and a stale estimate to `bytes`, which must be
/// [`DENSE_BYTES`] long and start with a valid header or with zeros.
pub fn write_dense(bytes: &mut [u8], registers: &Registers) {
    bytes[..MAGIC.len()].copy_from_slice(MAGIC);
    bytes[ENCODING] = 0;
    set_out_of_date(bytes);
    simd::pack(registers, &mut bytes[HEADER_BYTES..]);
}

/// Merges `registers` into the HyperLogLog encoded in `bytes`, keeping each maximum, and marks the
/// cached estimate as stale. A sparse one that would exceed `sparse_max` bytes becomes dense, as in
/// [`raise`].
pub fn raise_all(
    bytes: &mut Vec<u8>,
    registers: &Registers,
    sparse_max: usize,
) -> Result<(), Corrupt> {
    let mut increases = HyperLogLog::new(bytes).ok_or(Corrupt)?.registers()?;
    simd::pairwise(&mut increases, registers, |own, new| new.saturating_sub(own));
    // The runs depend on the order of the updates, so they are applied one by one as in Redis.
    let mut index = 0;
    while let Some(unchanged) = simd::find_other_byte(&increases[index..], 0) {
        index += unchanged;
        raise(bytes, HllUpdate { index, value: registers[index] }, sparse_max)?;
        index += 1;
    }
    set_out_of_date(bytes);
    Ok(())
}

/// Estimates the cardinality from a plain array of registers.
pub fn estimate_of(registers: &Registers) -> u64 {
    Histogram::of(registers).estimate()
}

/// Caches the cardinality `estimate` in a HyperLogLog's header and clears the stale flag.
pub fn store_estimate(bytes: &mut [u8], estimate: u64) {
    bytes[ESTIMATE].copy_from_slice(&estimate.to_le_bytes());
}

/// Marks the cardinality cached in a HyperLogLog's header as stale.
pub fn set_out_of_date(bytes: &mut [u8]) {
    bytes[ESTIMATE.end - 1] |= OUT_OF_DATE;
}

/// Runs a quick check that the sparse and dense HyperLogLog encodings agree and estimate
/// accurately. Returns whether it passed.
pub fn self_test() -> bool {
    let (mut sparse, mut dense) = (new_empty(), new_empty());
    if make_dense(&mut dense).is_err() {
        return false;
    }
    for number in 1..=20_000u64 {
        let mark = HllUpdate::of(&number.to_le_bytes());
        if raise(&mut sparse, mark, 3_000) != raise(&mut dense, mark, 0) {
            return false;
        }
        if number.is_power_of_two() || number % 5_000 == 0 {
            let of = |bytes| HyperLogLog::new(bytes).and_then(|log| log.estimate().ok());
            // Allow six times the standard error (1.04 / √16,384), plus one for very small counts.
            let error_max = number * 6 / 123 + 1;
            let right = of(&dense).is_some_and(|found| found.abs_diff(number) <= error_max);
            if !right || of(&sparse) != of(&dense) {
                return false;
            }
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn registers(bytes: &[u8]) -> Registers {
        HyperLogLog::new(bytes).unwrap().registers().unwrap()
    }

    fn mark() -> impl Strategy<Value = HllUpdate> {
        let index = prop_oneof![0..REGISTERS, 0..40usize, REGISTERS - 10..REGISTERS];
        let value = prop_oneof![6 => 1..4u8, 1 => 1..33u8, 1 => Just(51u8)];
        (index, value).prop_map(|(index, value)| HllUpdate { index, value })
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn both_encodings_match_a_plain_array(
            marks in prop::collection::vec(mark(), 0..150),
            sparse_max in prop::sample::select(&[30usize, 200, 3_000][..]),
            wide in any::<bool>(),
        ) {
            let (mut sparse, mut dense) = (new_empty(), new_empty());
            make_dense(&mut dense).unwrap();
            let mut model = [0; REGISTERS];
            for mut mark in marks {
                mark.value = if wide { mark.value } else { mark.value.min(32) };
                let raises = model[mark.index] < mark.value;
                model[mark.index] = model[mark.index].max(mark.value);
                for bytes in [&mut sparse, &mut dense] {
                    store_estimate(bytes, 7);
                    prop_assert_eq!(would_raise(bytes, mark), Ok(raises));
                    prop_assert_eq!(raise(bytes, mark, sparse_max), Ok(raises));
                    let stored = HyperLogLog::new(bytes).unwrap().stored_estimate();
                    prop_assert_eq!(stored, (!raises).then_some(7));
                }
                let is_sparse = HyperLogLog::new(&sparse).unwrap().encoding() == Encoding::Sparse;
                prop_assert!(!is_sparse || sparse.len() <= sparse_max);
            }
            prop_assert!(registers(&sparse) == model && registers(&dense) == model);
            let estimate = HyperLogLog::new(&sparse).unwrap().estimate().unwrap();
            prop_assert_eq!(estimate, HyperLogLog::new(&dense).unwrap().estimate().unwrap());
            prop_assert_eq!(estimate, estimate_of(&model));
            let mut merged = new_empty();
            raise_all(&mut merged, &model, sparse_max).unwrap();
            prop_assert!(registers(&merged) == model);
        }

        #[test]
        fn merging_equals_raising_each_register_in_order(
            own in prop::collection::vec(mark(), 0..6),
            other in prop::collection::vec(mark(), 0..200),
            sparse_max in prop::sample::select(&[0usize, 200, 3_000][..]),
        ) {
            let mut merged = new_empty();
            for mark in own {
                raise(&mut merged, mark, sparse_max).unwrap();
            }
            let mut registers = [0; REGISTERS];
            other.iter().for_each(|mark| registers[mark.index] = mark.value.min(32));
            let mut expected = merged.clone();
            for (index, value) in registers.into_iter().enumerate().filter(|pair| pair.1 > 0) {
                raise(&mut expected, HllUpdate { index, value }, sparse_max).unwrap();
            }
            set_out_of_date(&mut expected);
            raise_all(&mut merged, &registers, sparse_max).unwrap();
            prop_assert_eq!(merged, expected);
        }

        #[test]
        fn arbitrary_bytes_never_panic(
            tail in prop::collection::vec(any::<u8>(), 0..80),
            mark in mark(),
        ) {
            let mut bytes = [&new_empty()[..HEADER_BYTES], &tail].concat();
            let log = HyperLogLog::new(&bytes).unwrap();
            let is_whole = log.estimate().is_ok();
            prop_assert_eq!(log.merge_into(&mut [0; REGISTERS]).is_ok(), is_whole);
            prop_assert!(raise(&mut bytes, mark, 60).is_ok() || !is_whole);
            let _ = make_dense(&mut bytes);
        }
    }

    #[test]
    fn invalid_headers_are_rejected() {
        let mut dense = new_empty();
        make_dense(&mut dense).unwrap();
        assert_eq!(dense.len(), 12_304);
        for bytes in [&b""[..], b"HYLL", b"HELL\x01...........", &dense[..12_303]] {
            assert!(HyperLogLog::new(bytes).is_none());
        }
        dense[ENCODING] = 2;
        assert!(HyperLogLog::new(&dense).is_none());
    }

    #[test]
    fn the_self_test_passes() {
        assert!(self_test());
    }

    #[test]
    fn writing_dense_registers_matches_raising_them() {
        let registers: Registers = std::array::from_fn(|index| (index % 51) as u8);
        let mut raised = new_empty();
        raise_all(&mut raised, &registers, 0).unwrap();
        for mut bytes in [Vec::new(), new_empty()] {
            bytes.resize(DENSE_BYTES, 0);
            write_dense(&mut bytes, &registers);
            assert!(bytes == raised);
        }
    }
}
