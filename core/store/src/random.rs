//! A small random number generator for sampling keys. The caller keeps its state.

/// Advances the generator and returns its next number (`xorshift64*`, Vigna 2016). `state` must not
/// be zero.
#[inline]
pub fn next_random(state: &mut u64) -> u64 {
    *state ^= *state >> 12;
    *state ^= *state << 25;
    *state ^= *state >> 27;
    state.wrapping_mul(0x2545_f491_4f6c_dd1d)
}

/// Maps a uniform random number to one below `bound`.
#[inline]
pub fn below(random: u64, bound: usize) -> usize {
    ((u128::from(random) * bound as u128) >> u64::BITS) as usize
}
