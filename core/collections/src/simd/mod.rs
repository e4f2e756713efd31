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
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("avx512f") && is_x86_feature_detected!("avx512vpopcntdq") {
        // SAFETY: the function requires only the two features that were just detected.
        return unsafe { count_ones_with_avx512(bytes) };
    }
    count_ones_without_avx512(bytes)
}

fn count_ones_without_avx512(bytes: &[u8]) -> usize {
    try_avx2!(count_ones(bytes));
    scalar::count_ones(bytes)
}

/// The compiler vectorizes the scalar loop, with one instruction for 64 bytes.
#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "avx512f,avx512vpopcntdq")]
fn count_ones_with_avx512(bytes: &[u8]) -> usize {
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

/// Raises each of `values` to the matching six-bit value in `packed`, which holds four of them in
/// three bytes, lowest bits first. Ignores incomplete groups.
pub fn max_with_packed(values: &mut [u8], packed: &[u8]) {
    try_avx2!(max_with_packed(values, packed));
    scalar::max_with_packed(values, packed)
}

/// Writes the low six bits of each of `values` to `packed`, as [`max_with_packed`] reads them.
pub fn pack(values: &[u8], packed: &mut [u8]) {
    try_avx2!(pack(values, packed));
    scalar::pack(values, packed)
}

/// Adds one to `counts` for each of `values`, at the index of its low six bits.
pub fn count_values(values: &[u8], counts: &mut [usize; 64]) {
    try_avx2!(count_values(values, counts));
    scalar::count_values(values, counts)
}

/// The start of a run in a sparse HyperLogLog. The default is the first run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RunStart {
    /// The index of the run's first register.
    pub first: usize,
    /// The byte offset of the run.
    pub at: usize,
    /// The byte offset of the previous run, or 0 if there is none.
    pub before: usize,
}

/// Skips runs of a sparse HyperLogLog that end before register `index`. The caller decodes the
/// remaining runs one by one, which without AVX2 is all of them.
#[cfg_attr(not(target_arch = "x86_64"), expect(unused_variables))]
pub fn skip_runs(runs: &[u8], index: usize) -> RunStart {
    try_avx2!(skip_runs(runs, index));
    RunStart::default()
}

#[cfg(test)]
mod tests;
