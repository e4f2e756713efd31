//! XXH32 with seed 0, the checksum of LZ4 frames.
//!
//! Source: "xxHash fast digest algorithm", the specification in the xxHash repository.

const PRIME_1: u32 = 0x9e37_79b1;
const PRIME_2: u32 = 0x85eb_ca77;
const PRIME_3: u32 = 0xc2b2_ae3d;
const PRIME_4: u32 = 0x27d4_eb2f;
const PRIME_5: u32 = 0x1656_67b1;

/// The number of bytes that one round consumes: a word for each accumulator.
const ROUND_BYTES: usize = 16;

pub(super) struct Xxh32 {
    accumulators: [u32; 4],
    /// The input after the last complete round.
    pending: Vec<u8>,
    total_bytes: u64,
}

impl Xxh32 {
    pub fn new() -> Xxh32 {
        let accumulators = [PRIME_1.wrapping_add(PRIME_2), PRIME_2, 0, PRIME_1.wrapping_neg()];
        Xxh32 { accumulators, pending: Vec::new(), total_bytes: 0 }
    }

    pub fn of(bytes: &[u8]) -> u32 {
        let mut hash = Xxh32::new();
        hash.update(bytes);
        hash.digest()
    }

    pub fn update(&mut self, bytes: &[u8]) {
        self.total_bytes += bytes.len() as u64;
        let (first, rest) = bytes.split_at(bytes.len().min(ROUND_BYTES - self.pending.len()));
        self.pending.extend_from_slice(first);
        if self.pending.len() < ROUND_BYTES {
            return;
        }
        mix(&mut self.accumulators, &self.pending);
        let (rounds, rest) = rest.as_chunks::<ROUND_BYTES>();
        rounds.iter().for_each(|round| mix(&mut self.accumulators, round));
        self.pending.clear();
        self.pending.extend_from_slice(rest);
    }

    pub fn digest(&self) -> u32 {
        let mut hash = if self.total_bytes < ROUND_BYTES as u64 {
            PRIME_5
        } else {
            let rotated = self.accumulators.iter().zip([1, 7, 12, 18]);
            rotated.map(|(value, bits)| value.rotate_left(bits)).fold(0, u32::wrapping_add)
        };
        hash = hash.wrapping_add(self.total_bytes as u32);
        let (words, bytes) = self.pending.as_chunks::<4>();
        for word in words {
            hash = hash.wrapping_add(u32::from_le_bytes(*word).wrapping_mul(PRIME_3));
            hash = hash.rotate_left(17).wrapping_mul(PRIME_4);
        }
        for byte in bytes {
            hash = hash.wrapping_add(u32::from(*byte).wrapping_mul(PRIME_5));
            hash = hash.rotate_left(11).wrapping_mul(PRIME_1);
        }
        hash = (hash ^ (hash >> 15)).wrapping_mul(PRIME_2);
        hash = (hash ^ (hash >> 13)).wrapping_mul(PRIME_3);
        hash ^ (hash >> 16)
    }
}

fn mix(accumulators: &mut [u32; 4], round: &[u8]) {
    for (accumulator, word) in accumulators.iter_mut().zip(round.as_chunks::<4>().0) {
        let sum = accumulator.wrapping_add(u32::from_le_bytes(*word).wrapping_mul(PRIME_2));
        *accumulator = sum.rotate_left(13).wrapping_mul(PRIME_1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn digest_does_not_depend_on_how_the_input_is_split(bytes: Vec<u8>, size in 1..40usize) {
            let mut hash = Xxh32::new();
            bytes.chunks(size).for_each(|chunk| hash.update(chunk));
            proptest::prop_assert_eq!(hash.digest(), Xxh32::of(&bytes));
        }
    }
}
