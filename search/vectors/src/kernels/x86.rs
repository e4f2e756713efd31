//! Kernels for AVX2 with FMA, and for AVX-512.

use std::arch::x86_64::*;

use super::rows::{self, Simd};
use super::{Kernel, Sums, portable};
use crate::ElementType;

/// Returns the AVX2 kernel, if the CPU can run it.
pub fn avx2<const L2: bool>(element: ElementType) -> Option<Kernel> {
    macro_rules! kernel {
        ($function:ident($($element:ident)?)) => {
            // SAFETY: the closure is returned only if the CPU has the function's two features.
            |query, rows| unsafe { $function::<L2>($(ElementType::$element,)? query, rows) }
        };
    }
    let kernel: Kernel = match element {
        ElementType::Float32 => kernel!(float32_avx2()),
        ElementType::Float64 => kernel!(portable_avx2(Float64)),
        ElementType::BFloat16 => kernel!(portable_avx2(BFloat16)),
        ElementType::Float16 => kernel!(portable_avx2(Float16)),
        ElementType::Int8 => kernel!(portable_avx2(Int8)),
        ElementType::Uint8 => kernel!(portable_avx2(Uint8)),
    };
    (is_x86_feature_detected!("avx2") && is_x86_feature_detected!("fma")).then_some(kernel)
}

/// Returns the AVX-512 kernel, if there is one for `element` and the CPU can run it.
pub fn avx512<const L2: bool>(element: ElementType) -> Option<Kernel> {
    // SAFETY: the closure is returned only if the CPU has the function's feature.
    let kernel: Kernel = |query, rows| unsafe { float32_avx512::<L2>(query, rows) };
    (element == ElementType::Float32 && is_x86_feature_detected!("avx512f")).then_some(kernel)
}

#[target_feature(enable = "avx2,fma")]
fn portable_avx2<const L2: bool>(element: ElementType, query: &[u8], rows: &[&[u8]]) -> Sums {
    portable::sums::<L2>(element, query, rows)
}

#[target_feature(enable = "avx2,fma")]
fn float32_avx2<const L2: bool>(query: &[u8], rows: &[&[u8]]) -> Sums {
    let add = |sum, a: &[u8; 32], b: &[u8; 32]| {
        // SAFETY: each array is as long as a register, and the loads need no alignment.
        let (a, b) =
            unsafe { (_mm256_loadu_ps(a.as_ptr().cast()), _mm256_loadu_ps(b.as_ptr().cast())) };
        let (a, b) = if L2 { (_mm256_sub_ps(a, b), _mm256_sub_ps(a, b)) } else { (a, b) };
        _mm256_fmadd_ps(a, b, sum)
    };
    let reduce = |first, second| {
        let eight = _mm256_add_ps(first, second);
        let four = _mm_add_ps(_mm256_castps256_ps128(eight), _mm256_extractf128_ps::<1>(eight));
        let two = _mm_add_ps(four, _mm_movehl_ps(four, four));
        _mm_cvtss_f32(_mm_add_ss(two, _mm_movehdup_ps(two)))
    };
    rows::sums::<L2, 32, _>(Simd { zero: _mm256_setzero_ps(), add, reduce }, query, rows)
}

#[target_feature(enable = "avx512f")]
fn float32_avx512<const L2: bool>(query: &[u8], rows: &[&[u8]]) -> Sums {
    let add = |sum, a: &[u8; 64], b: &[u8; 64]| {
        // SAFETY: each array is as long as a register, and the loads need no alignment.
        let (a, b) =
            unsafe { (_mm512_loadu_ps(a.as_ptr().cast()), _mm512_loadu_ps(b.as_ptr().cast())) };
        let (a, b) = if L2 { (_mm512_sub_ps(a, b), _mm512_sub_ps(a, b)) } else { (a, b) };
        _mm512_fmadd_ps(a, b, sum)
    };
    let reduce = |first, second| _mm512_reduce_add_ps(_mm512_add_ps(first, second));
    rows::sums::<L2, 64, _>(Simd { zero: _mm512_setzero_ps(), add, reduce }, query, rows)
}
