//! Loops over bitmaps and HyperLogLog registers, with AVX2 where the CPU has it.
//!
//! The binary is built for baseline x86-64, which lacks even POPCNT, so each function chooses
//! between `avx2` and `scalar` at run time. Other architectures use `scalar`, which is written so
//! that the compiler can vectorize it. The functions are safe for any input.

#[cfg(target_arch = "x86_64")]
mod avx2;
mod scalar;

/// Returns the result of an `avx2` function from the calling function, if the CPU can run it.
macro_rules! try_avx2 {
    ($function:ident($($argument:ident),*)) => {
        #[cfg(target_arch = "x86_64")]
        if is_x86_feature_detected!("avx2") && is_x86_feature_detected!("popcnt") {
            // SAFETY: the functions in `avx2` require only the two features that were just
            // detected.
            return unsafe { avx2::$function($($argument),*) };
        }
    };
}

/// Counts the set bits.
pub fn count_ones(bytes: &[u8]) -> usize {
    try_avx2!(count_ones(bytes));
    scalar::count_ones(bytes)
}

/// Returns the index of the first byte that differs from `skipped`.
pub fn find_other_byte(bytes: &[u8], skipped: u8) -> Option<usize> {
    try_avx2!(find_other_byte(bytes, skipped));
    scalar::find_other_byte(bytes, skipped)
}

/// Replaces each byte of `result` with `operation` of it and the matching byte of `source`, up to
/// the shorter length.
pub fn pairwise(result: &mut [u8], source: &[u8], operation: impl Fn(u8, u8) -> u8) {
    try_avx2!(pairwise(result, source, operation));
    scalar::pairwise(result, source, operation)
}

#[cfg(test)]
mod tests;
