//! An immutable, compressed run of samples.
//!
//! Most measurements are decimals with a few digits, whose binary fractions look random. Multiplied by
//! a power of ten, they become small integers. A block does that if all its values then come back bit
//! for bit, and otherwise compresses their bits. The idea is from "ALP: Adaptive Lossless
//! floating-Point Compression" (Afroozeh, Kuffó and Boncz, 2023).
//!
//! Libraries such as pcodec fit a model to thousands of numbers. A late sample would then take tens of
//! microseconds, and a young series would stay uncompressed.

use std::sync::Arc;

use ringfort_collections::cow::COUNTS_BYTES;
use ringfort_collections::defrag::Mover;

use super::column::{self, read_byte, read_number, write_number};
use super::{Sample, Time};

/// The most samples in a block.
pub const BLOCK_LEN: usize = 128;

/// This many bytes fit in the place of a pointer. That is enough for a constant at regular times.
const INLINE_BYTES: usize = 22;

/// The powers of ten by which values are scaled. All are exact.
const SCALES: [f64; 16] =
    [1e0, 1e1, 1e2, 1e3, 1e4, 1e5, 1e6, 1e7, 1e8, 1e9, 1e10, 1e11, 1e12, 1e13, 1e14, 1e15];

/// Stands for the index of a scale if the values are not decimals.
const UNSCALED: u8 = u8::MAX;

/// Marks the first byte of a block whose times are evenly spaced. Those need no column.
const IS_REGULAR: u8 = 0x80;

/// The index of the last sample, the time from the first to the last, the scale, the column of values,
/// and the column of times since the first. The first time is the block's key in its series.
#[derive(Clone, Debug)]
pub enum Block {
    Inline([u8; INLINE_BYTES]),
    Shared(Arc<[u8]>),
}

impl Block {
    /// Compresses from 1 to [`BLOCK_LEN`] samples.
    pub fn of(samples: &[Sample]) -> Block {
        let mut numbers = [0; BLOCK_LEN];
        let numbers = &mut numbers[..samples.len()];
        let last_index = samples.len() - 1;
        let span_ms = samples[last_index].time - samples[0].time;
        let step_ms = span_ms / last_index.max(1) as Time;
        let is_regular = samples.windows(2).all(|pair| pair[1].time - pair[0].time == step_ms);
        let mut bytes = Vec::with_capacity(8 * BLOCK_LEN);
        bytes.push(last_index as u8 | if is_regular { IS_REGULAR } else { 0 });
        write_number(&mut bytes, span_ms as i64);
        bytes.push(scale(samples, numbers));
        column::write(&mut bytes, numbers);
        if !is_regular {
            for (number, sample) in numbers.iter_mut().zip(samples) {
                *number = (sample.time - samples[0].time) as i64;
            }
            column::write(&mut bytes, numbers);
        }
        if bytes.len() > INLINE_BYTES {
            return Block::Shared(Arc::from(&bytes[..]));
        }
        let mut inline = [0; INLINE_BYTES];
        inline[..bytes.len()].copy_from_slice(&bytes);
        Block::Inline(inline)
    }

    pub fn len(&self) -> usize {
        usize::from(self.bytes()[0] & !IS_REGULAR) + 1
    }

    pub fn last_time(&self, first_time: Time) -> Time {
        first_time + read_number(&mut &self.bytes()[1..]) as Time
    }

    /// Appends the block's samples to `out`.
    pub fn decode(&self, first_time: Time, out: &mut Vec<Sample>) {
        let mut input = &self.bytes()[1..];
        let span_ms = read_number(&mut input) as Time;
        let scale = SCALES.get(usize::from(read_byte(&mut input)));
        let mut numbers = [0; BLOCK_LEN];
        let numbers = &mut numbers[..self.len()];
        column::read(&mut input, numbers);
        let step_ms = span_ms / (numbers.len() - 1).max(1) as Time;
        let start = out.len();
        let pairs = numbers.iter().enumerate();
        let sample = |index, value| Sample { time: first_time + index as Time * step_ms, value };
        match scale {
            Some(1.0) => out.extend(pairs.map(|(index, number)| sample(index, *number as f64))),
            Some(scale) => {
                out.extend(pairs.map(|(index, number)| sample(index, *number as f64 / scale)))
            }
            None => out.extend(pairs.map(|(index, number)| sample(index, from_number(*number)))),
        }
        if self.bytes()[0] & IS_REGULAR == 0 {
            column::read(&mut input, numbers);
            for (sample, offset_ms) in out[start..].iter_mut().zip(numbers) {
                sample.time = first_time + *offset_ms as Time;
            }
        }
    }

    /// Returns the bytes that it has allocated.
    pub fn memory_bytes(&self) -> usize {
        match self {
            Block::Inline(_) => 0,
            Block::Shared(bytes) => ringfort_heap::rounded_size(COUNTS_BYTES + bytes.len()),
        }
    }

    pub fn defragment(&mut self, mover: &mut Mover) {
        if let Block::Shared(bytes) = self {
            mover.arc_slice(bytes);
        }
    }

    fn bytes(&self) -> &[u8] {
        match self {
            Block::Inline(bytes) => bytes,
            Block::Shared(bytes) => bytes,
        }
    }
}

/// Fills `numbers` with the values as integers, and returns the index of their scale.
fn scale(samples: &[Sample], numbers: &mut [i64]) -> u8 {
    let mut first_index = 0;
    let mut misfit = samples[0].value;
    while let Some(index) =
        (first_index..SCALES.len()).find(|index| scaled(misfit, SCALES[*index]).1 == 0)
    {
        // This loop has no branch, so that it is vectorized.
        let mut errors = 0;
        for (number, sample) in numbers.iter_mut().zip(samples) {
            let (integer, error) = scaled(sample.value, SCALES[index]);
            *number = integer;
            errors |= error;
        }
        if errors == 0 {
            return index as u8;
        }
        let mut values = samples.iter().map(|it| it.value);
        misfit =
            values.find(|value| scaled(*value, SCALES[index]).1 != 0).expect("there was an error");
        first_index = index + 1;
    }
    numbers.iter_mut().zip(samples).for_each(|(number, sample)| *number = to_number(sample.value));
    UNSCALED
}

/// Returns `value` times `scale` as an integer, and a number that is 0 if dividing that integer gives
/// the same bits again.
#[inline]
fn scaled(value: f64, scale: f64) -> (i64, u64) {
    /// Adding this rounds a number below 2^51, and leaves it in the low bits of the sum.
    const ROUNDER: f64 = (3u64 << 51) as f64;
    let sum = value * scale + ROUNDER;
    let wrong_exponent = (sum.to_bits() ^ ROUNDER.to_bits()) >> (f64::MANTISSA_DIGITS - 1);
    let wrong_bits = ((sum - ROUNDER) / scale).to_bits() ^ value.to_bits();
    (sum.to_bits().wrapping_sub(ROUNDER.to_bits()) as i64, wrong_exponent | wrong_bits)
}

/// Moves the sign to the lowest bit, so that values of a similar size are close whatever their signs.
fn to_number(value: f64) -> i64 {
    value.to_bits().rotate_left(1) as i64 ^ i64::MIN
}

fn from_number(number: i64) -> f64 {
    f64::from_bits(((number ^ i64::MIN) as u64).rotate_right(1))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn value() -> impl Strategy<Value = f64> {
        prop_oneof![
            30 => (-10_000..10_000).prop_map(|cents| f64::from(cents) / 100.0),
            1 => any::<i64>().prop_map(|number| number as f64),
            1 => Just(-0.0),
            1 => any::<u64>().prop_map(f64::from_bits),
        ]
    }

    proptest! {
        #[test]
        fn samples_come_back_bit_for_bit(
            times in prop::collection::btree_set(prop_oneof![9 => 0..5000u64, 1 => any::<u64>()], 1..=BLOCK_LEN),
            values in prop::collection::vec(value(), 1..20),
        ) {
            let pairs = times.iter().zip(values.iter().cycle());
            let samples = Vec::from_iter(pairs.map(|(time, value)| Sample { time: *time, value: *value }));
            let block = Block::of(&samples);
            let mut found = Vec::new();
            block.decode(samples[0].time, &mut found);
            let bits = |all: &[Sample]| Vec::from_iter(all.iter().map(|it| (it.time, it.value.to_bits())));
            prop_assert_eq!(bits(&found), bits(&samples));
            prop_assert_eq!(block.last_time(samples[0].time), samples[samples.len() - 1].time);
        }
    }
}
