//! The `f32` kernel for NEON.

use std::arch::aarch64::*;
use std::arch::is_aarch64_feature_detected;

use super::rows::{self, Simd};
use super::{Kernel, Sums};
use crate::ElementType;

/// Returns the NEON kernel, if there is one for `element` and the CPU can run it.
pub fn kernel<const L2: bool>(element: ElementType) -> Option<Kernel> {
    // SAFETY: the closure is returned only if the CPU has the function's feature.
    let kernel: Kernel = |query, rows| unsafe { float32::<L2>(query, rows) };
    let usable = cfg!(target_endian = "little") && is_aarch64_feature_detected!("neon");
    (element == ElementType::Float32 && usable).then_some(kernel)
}

#[target_feature(enable = "neon")]
fn float32<const L2: bool>(query: &[u8], rows: &[&[u8]]) -> Sums {
    let add = |sum, a: &[u8; 16], b: &[u8; 16]| {
        // SAFETY: each array is as long as a register, and byte loads need no alignment.
        let (a, b) = unsafe { (vld1q_u8(a.as_ptr()), vld1q_u8(b.as_ptr())) };
        let (a, b) = (vreinterpretq_f32_u8(a), vreinterpretq_f32_u8(b));
        let (a, b) = if L2 { (vsubq_f32(a, b), vsubq_f32(a, b)) } else { (a, b) };
        vfmaq_f32(sum, a, b)
    };
    let reduce = |first, second| vaddvq_f32(vaddq_f32(first, second));
    rows::sums::<L2, 16, _>(Simd { zero: vdupq_n_f32(0.0), add, reduce }, query, rows)
}
