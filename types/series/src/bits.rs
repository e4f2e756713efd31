//! Bit streams, with the lowest bit of each byte first.

/// Appends bits to a buffer. The last ones arrive only with [`BitWriter::finish`].
pub struct BitWriter<'a> {
    out: &'a mut Vec<u8>,
    word: u64,
    used: u32,
}

impl<'a> BitWriter<'a> {
    pub fn new(out: &'a mut Vec<u8>) -> BitWriter<'a> {
        BitWriter { out, word: 0, used: 0 }
    }

    /// Appends `value`, which must fit in `width` bits.
    #[inline]
    pub fn write(&mut self, value: u64, width: u32) {
        self.word |= value << self.used;
        let free = u64::BITS - self.used;
        if width < free {
            self.used += width;
            return;
        }
        self.out.extend_from_slice(&self.word.to_le_bytes());
        self.word = value.unbounded_shr(free);
        self.used = width - free;
    }

    /// Fills the last byte with zeros. Returns the length of the buffer in bits, without those.
    pub fn finish(self) -> usize {
        let bits = 8 * self.out.len() + self.used as usize;
        self.out.extend_from_slice(&self.word.to_le_bytes()[..self.used.div_ceil(8) as usize]);
        bits
    }
}

/// Reads bits, which are zeros beyond the end.
pub struct BitReader<'a> {
    bytes: &'a [u8],
    position: usize,
}

impl<'a> BitReader<'a> {
    pub fn new(bytes: &'a [u8]) -> BitReader<'a> {
        BitReader { bytes, position: 0 }
    }

    /// Returns the number of bits that have been read.
    pub fn position(&self) -> usize {
        self.position
    }

    /// Reads `width` bits, at most 64.
    #[inline]
    pub fn read(&mut self, width: u32) -> u64 {
        let rest = self.bytes.get(self.position / 8..).unwrap_or_default();
        let word = match rest.first_chunk() {
            Some(bytes) => u128::from_le_bytes(*bytes),
            None => rest.iter().rev().fold(0, |word, byte| word << 8 | u128::from(*byte)),
        };
        let bits = (word >> (self.position % 8)) as u64;
        self.position += width as usize;
        bits & low_bits(width)
    }
}

/// Returns a mask of the lowest `width` bits.
#[inline]
pub fn low_bits(width: u32) -> u64 {
    u64::MAX.unbounded_shr(u64::BITS - width)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn numbers_of_any_width_come_back(numbers in prop::collection::vec((any::<u64>(), 0..=64u32), 0..40)) {
            let mut bytes = Vec::new();
            let mut writer = BitWriter::new(&mut bytes);
            numbers.iter().for_each(|(value, width)| writer.write(value & low_bits(*width), *width));
            let bits = writer.finish();
            let mut reader = BitReader::new(&bytes);
            for (value, width) in numbers {
                prop_assert_eq!(reader.read(width), value & low_bits(width));
            }
            prop_assert_eq!(reader.position(), bits);
            prop_assert_eq!(bytes.len(), bits.div_ceil(8));
        }
    }
}
