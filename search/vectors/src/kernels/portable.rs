//! Kernels in plain Rust. They are always inlined, so a caller with more target features gets
//! wider instructions.

use std::ops::{Add, Mul, Sub};

use super::Kernel;
use crate::ElementType;
use crate::element::{widen_bfloat16, widen_float16};

/// The number of independent sums. The compiler may not reorder one sum of floats.
const LANES: usize = 16;

pub fn kernel<const L2: bool>(element: ElementType) -> Kernel {
    match element {
        ElementType::Float32 => |a, b| sum::<L2>(ElementType::Float32, a, b),
        ElementType::Float64 => |a, b| sum::<L2>(ElementType::Float64, a, b),
        ElementType::BFloat16 => |a, b| sum::<L2>(ElementType::BFloat16, a, b),
        ElementType::Float16 => |a, b| sum::<L2>(ElementType::Float16, a, b),
        ElementType::Int8 => |a, b| sum::<L2>(ElementType::Int8, a, b),
        ElementType::Uint8 => |a, b| sum::<L2>(ElementType::Uint8, a, b),
    }
}

#[inline(always)]
pub fn sum<const L2: bool>(element: ElementType, a: &[u8], b: &[u8]) -> f64 {
    match element {
        ElementType::Float32 => floats::<L2, 4, f32>(a, b, f32::from_le_bytes).into(),
        ElementType::Float64 => floats::<L2, 8, f64>(a, b, f64::from_le_bytes),
        ElementType::BFloat16 => floats::<L2, 2, f32>(a, b, widen_bfloat16).into(),
        ElementType::Float16 => floats::<L2, 2, f32>(a, b, widen_float16).into(),
        ElementType::Int8 => integers::<L2>(a, b, |byte| (byte as i8).into()).into(),
        ElementType::Uint8 => integers::<L2>(a, b, i32::from).into(),
    }
}

/// The loop of the `f32` SIMD kernels, whose registers have `BYTES` bytes. Returns four sums, which
/// hide the latency of `add`, and the sum of the elements after the last full register.
#[inline(always)]
pub fn four_sums<const L2: bool, const BYTES: usize, Register: Copy>(
    a: &[u8],
    b: &[u8],
    zero: Register,
    add: impl Fn(Register, &[u8; BYTES], &[u8; BYTES]) -> Register,
) -> ([Register; 4], f32) {
    let ((a, a_tail), (b, b_tail)) = (a.as_chunks::<BYTES>(), b.as_chunks::<BYTES>());
    let ((a_blocks, a_rest), (b_blocks, b_rest)) = (a.as_chunks::<4>(), b.as_chunks::<4>());
    let mut sums = [zero; 4];
    for (a, b) in a_blocks.iter().zip(b_blocks) {
        for lane in 0..4 {
            sums[lane] = add(sums[lane], &a[lane], &b[lane]);
        }
    }
    for (a, b) in a_rest.iter().zip(b_rest) {
        sums[0] = add(sums[0], a, b);
    }
    let mut tail = 0.0;
    for (a, b) in a_tail.as_chunks().0.iter().zip(b_tail.as_chunks().0) {
        tail += term::<L2, f32>(f32::from_le_bytes(*a), f32::from_le_bytes(*b));
    }
    (sums, tail)
}

trait Number: Copy + Default + Add<Output = Self> + Sub<Output = Self> + Mul<Output = Self> {}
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
fn term<const L2: bool, T: Number>(a: T, b: T) -> T {
    if L2 { (a - b) * (a - b) } else { a * b }
}
