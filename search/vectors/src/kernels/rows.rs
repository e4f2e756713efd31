//! The loop that the `f32` SIMD kernels share.
//!
//! A search waits for memory, not for arithmetic. The loop therefore reads all rows side by side,
//! which keeps more loads in flight. On an AMD EPYC with AVX2, a row of 1,536 bytes then takes
//! about 135 ns, compared with 190 ns when it is prefetched whole.

use super::portable::term;
use super::{ROWS_MAX, Sums};

/// The operations on a SIMD register of `f32` lanes.
pub struct Simd<Register, Add, Reduce> {
    pub zero: Register,
    /// Adds the terms of two operands, given as bytes, to a register.
    pub add: Add,
    /// Sums the lanes of two registers.
    pub reduce: Reduce,
}

#[inline(always)]
pub fn sums<const L2: bool, const BYTES: usize, R: Copy>(
    simd: Simd<R, impl Fn(R, &[u8; BYTES], &[u8; BYTES]) -> R, impl Fn(R, R) -> f32>,
    query: &[u8],
    rows: &[&[u8]],
) -> Sums {
    match rows.len() {
        0 => Sums::default(),
        1 => fixed::<L2, BYTES, 1, R>(simd, query, rows),
        2 => fixed::<L2, BYTES, 2, R>(simd, query, rows),
        3 => fixed::<L2, BYTES, 3, R>(simd, query, rows),
        4 => fixed::<L2, BYTES, 4, R>(simd, query, rows),
        5 => fixed::<L2, BYTES, 5, R>(simd, query, rows),
        _ => fixed::<L2, BYTES, ROWS_MAX, R>(simd, query, rows),
    }
}

#[inline(always)]
fn fixed<const L2: bool, const BYTES: usize, const ROWS: usize, R: Copy>(
    simd: Simd<R, impl Fn(R, &[u8; BYTES], &[u8; BYTES]) -> R, impl Fn(R, R) -> f32>,
    query: &[u8],
    rows: &[&[u8]],
) -> Sums {
    let (registers, tail) = query.as_chunks::<BYTES>();
    let (pairs, odd) = registers.as_chunks::<2>();
    let mut row_pairs = [pairs; ROWS];
    for row in 0..ROWS {
        row_pairs[row] = &rows[row].as_chunks::<BYTES>().0.as_chunks::<2>().0[..pairs.len()];
    }

    // Two sums for each row hide the latency of `add` when there are few rows.
    let mut partial = [[simd.zero; 2]; ROWS];
    for (at, pair) in pairs.iter().enumerate() {
        for row in 0..ROWS {
            let ([even, odd], other) = (partial[row], &row_pairs[row][at]);
            partial[row] =
                [(simd.add)(even, &pair[0], &other[0]), (simd.add)(odd, &pair[1], &other[1])];
        }
    }

    let mut sums = Sums::default();
    for row in 0..ROWS {
        let [mut first, second] = partial[row];
        let (row_odd, row_tail) = rows[row][size_of_val(pairs)..].as_chunks::<BYTES>();
        if let ([a], [b]) = (odd, row_odd) {
            first = (simd.add)(first, a, b);
        }
        let mut sum = (simd.reduce)(first, second);
        for (a, b) in tail.as_chunks().0.iter().zip(row_tail.as_chunks().0) {
            sum += term::<L2, f32>(f32::from_le_bytes(*a), f32::from_le_bytes(*b));
        }
        sums[row] = sum.into();
    }
    sums
}
