//! Kernels in plain Rust. They are always inlined, so a caller with more target features gets
//! wider instructions.

use std::ops::{Add, Mul, Sub};

use super::{Kernel, Sums};
use crate::ElementType;
use crate::element::{widen_bfloat16, widen_float16};

/// The number of independent sums. The compiler may not reorder one sum of floats.
const LANES: usize = 16;

pub fn kernel<const L2: bool>(element: ElementType) -> Kernel {
    match element {
        ElementType::Float32 => |query, rows| sums::<L2>(ElementType::Float32, query, rows),
        ElementType::Float64 => |query, rows| sums::<L2>(ElementType::Float64, query, rows),
        ElementType::BFloat16 => |query, rows| sums::<L2>(ElementType::BFloat16, query, rows),
        ElementType::Float16 => |query, rows| sums::<L2>(ElementType::Float16, query, rows),
        ElementType::Int8 => |query, rows| sums::<L2>(ElementType::Int8, query, rows),
        ElementType::Uint8 => |query, rows| sums::<L2>(ElementType::Uint8, query, rows),
    }
}

#[inline(always)]
pub fn sums<const L2: bool>(element: ElementType, query: &[u8], rows: &[&[u8]]) -> Sums {
    let mut sums = Sums::default();
    for (result, row) in sums.iter_mut().zip(rows) {
        *result = sum::<L2>(element, query, row);
    }
    sums
}

#[inline(always)]
fn sum<const L2: bool>(element: ElementType, a: &[u8], b: &[u8]) -> f64 {
    match element {
        ElementType::Float32 => floats::<L2, 4, f32>(a, b, f32::from_le_bytes).into(),
        ElementType::Float64 => floats::<L2, 8, f64>(a, b, f64::from_le_bytes),
        ElementType::BFloat16 => floats::<L2, 2, f32>(a, b, widen_bfloat16).into(),
        ElementType::Float16 => floats::<L2, 2, f32>(a, b, widen_float16).into(),
        ElementType::Int8 => integers::<L2>(a, b, |byte| (byte as i8).into()).into(),
        ElementType::Uint8 => integers::<L2>(a, b, i32::from).into(),
    }
}

pub trait Number:
    Copy + Default + Add<Output = Self> + Sub<Output = Self> + Mul<Output = Self>
{
}
impl Number for f32 {}
impl Number for f64 {}
impl Number for i32 {}

#[inline(always)]
fn floats<const L2: bool, const BYTES: usize, T: Number>(
    a: &[u8],
    b: &[u8],
    decode: impl Fn([u8; BYTES]) -> T,
) -> T {
    let (a_blocks, a_rest) = a.as_chunks::<BYTES>().0.as_chunks::<LANES>();
    let (b_blocks, b_rest) = b.as_chunks::<BYTES>().0.as_chunks::<LANES>();
    let mut sums = [T::default(); LANES];
    for (a, b) in a_blocks.iter().zip(b_blocks) {
        for lane in 0..LANES {
            sums[lane] = sums[lane] + term::<L2, T>(decode(a[lane]), decode(b[lane]));
        }
    }
    let rest = a_rest.iter().zip(b_rest).map(|(a, b)| term::<L2, T>(decode(*a), decode(*b)));
    sums.into_iter().chain(rest).fold(T::default(), T::add)
}

#[inline(always)]
fn integers<const L2: bool>(a: &[u8], b: &[u8], decode: impl Fn(u8) -> i32) -> f32 {
    // A term is below 2^16, so the sum of a block fits in an `i32`.
    const BLOCK: usize = 1 << 15;
    let mut total = 0;
    for (a, b) in a.chunks(BLOCK).zip(b.chunks(BLOCK)) {
        let mut sum = 0i32;
        for (a, b) in a.iter().zip(b) {
            sum = sum.wrapping_add(term::<L2, i32>(decode(*a), decode(*b)));
        }
        total += i64::from(sum);
    }
    total as f32
}

#[inline(always)]
pub fn term<const L2: bool, T: Number>(a: T, b: T) -> T {
    if L2 { (a - b) * (a - b) } else { a * b }
}
