//! The sums behind all distances, in the widest instructions that the CPU has.
//!
//! A kernel takes a query and a few rows, all as unaligned little-endian bytes. For each row it
//! returns the dot product, or with `L2` the squared Euclidean distance. A result depends neither
//! on the other rows nor on which operand is the query. `f32` has explicit SIMD code; the other
//! types use `portable`, which the compiler vectorizes.

#[cfg(target_arch = "aarch64")]
mod neon;
mod portable;
#[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
mod rows;
#[cfg(target_arch = "x86_64")]
mod x86;

use crate::ElementType;

/// The most rows in one call. Their sums just fit in AVX2's registers.
pub const ROWS_MAX: usize = 6;

/// One result for each row, then zeros.
pub type Sums = [f64; ROWS_MAX];

/// Takes up to [`ROWS_MAX`] rows of the query's length. It may panic on others.
pub type Kernel = fn(query: &[u8], rows: &[&[u8]]) -> Sums;

const LINE_BYTES: usize = 64;

/// Returns the fastest kernel for this CPU.
pub fn fastest<const L2: bool>(element: ElementType) -> Kernel {
    supported::<L2>(element).pop().expect("the portable kernel runs everywhere")
}

/// Returns the kernels that this CPU can run, slowest first.
fn supported<const L2: bool>(element: ElementType) -> Vec<Kernel> {
    let mut kernels = vec![portable::kernel::<L2>(element)];
    #[cfg(target_arch = "x86_64")]
    kernels.extend([x86::avx2::<L2>(element), x86::avx512::<L2>(element)].into_iter().flatten());
    #[cfg(target_arch = "aarch64")]
    kernels.extend(neon::kernel::<L2>(element));
    kernels
}

/// Asks the CPU to load every cache line of `value`.
#[inline(always)]
pub fn prefetch<T: ?Sized>(value: &T) {
    let start = std::ptr::from_ref(value).cast::<u8>();
    let end = start.wrapping_add(size_of_val(value));
    let mut line = start.wrapping_sub(start.addr() % LINE_BYTES);
    while line < end {
        #[cfg(target_arch = "x86_64")]
        // SAFETY: a prefetch has no observable effect and never faults, whatever the address.
        unsafe {
            use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
            _mm_prefetch::<_MM_HINT_T0>(line.cast());
        }
        #[cfg(target_arch = "aarch64")]
        // SAFETY: as above. The intrinsic for this instruction is not stable.
        unsafe {
            std::arch::asm!(
                "prfm pldl1keep, [{}]",
                in(reg) line.addr(),
                options(nomem, nostack, preserves_flags),
            );
        }
        line = line.wrapping_add(LINE_BYTES);
    }
}

#[cfg(test)]
mod tests;
