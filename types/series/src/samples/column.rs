//! Compresses the integers of one block: its times, or its values.
//!
//! The basic form is a **frame**: the smallest number, and each number's distance from it in a fixed
//! number of bits. A column takes the shortest of three layouts:
//!
//! | Layout | Contents | Suits |
//! | --- | --- | --- |
//! | [`NUMBERS`] | A frame of the numbers | A noisy gauge |
//! | [`STEPS`] | The first number, and a frame of the differences | A counter, regular times |
//! | [`RARE_STEPS`] | The first number, the usual difference, a bit for each other one, and a frame of those | A value that seldom changes, times with a gap |
//!
//! The bytes never leave the process, so reading them needs no checks.

use super::block::BLOCK_LEN;
use crate::bits::{BitReader, BitWriter, low_bits};

const NUMBERS: u8 = 0;
const STEPS: u8 = 1;
const RARE_STEPS: u8 = 2;

/// Appends from 1 to [`BLOCK_LEN`] numbers.
pub fn write(out: &mut Vec<u8>, numbers: &[i64]) {
    let mut steps = [0; BLOCK_LEN];
    let steps = &mut steps[..numbers.len() - 1];
    for (step, (later, earlier)) in steps.iter_mut().zip(numbers[1..].iter().zip(numbers)) {
        *step = later.wrapping_sub(*earlier);
    }
    let of_steps = Frame::of(steps);
    // Numbers that only rise are at least as far apart as their steps.
    let is_rising = of_steps.width == 0 || of_steps.base >= 0;
    let of_numbers = if is_rising { of_steps } else { Frame::of(numbers) };
    let bits = steps.len() * of_steps.width.min(of_numbers.width) as usize;
    if bits > steps.len() && write_rare_steps(out, numbers[0], steps, bits) {
        return;
    }
    if of_numbers.width < of_steps.width {
        out.push(NUMBERS);
        return of_numbers.write(out, numbers);
    }
    out.push(STEPS);
    write_number(out, numbers[0]);
    of_steps.write(out, steps);
}

/// Writes the layout [`RARE_STEPS`] if it takes fewer than `bits_max`, and returns whether it has.
fn write_rare_steps(out: &mut Vec<u8>, first: i64, steps: &[i64], bits_max: usize) -> bool {
    let Some(usual) = usual_step(steps) else { return false };
    let mut rare = [0; BLOCK_LEN];
    let mut rare_len = 0;
    let mut marks = 0u128;
    for (at, step) in steps.iter().enumerate().filter(|(_, step)| **step != usual) {
        rare[rare_len] = *step;
        rare_len += 1;
        marks |= 1 << at;
    }
    let frame = Frame::of(&rare[..rare_len]);
    if steps.len() + rare_len * frame.width as usize >= bits_max {
        return false;
    }
    out.push(RARE_STEPS);
    write_number(out, first);
    write_number(out, usual);
    out.extend_from_slice(&marks.to_le_bytes()[..steps.len().div_ceil(8)]);
    frame.write(out, &rare[..rare_len]);
    true
}

/// Returns a step that is frequent in a small sample. A wrong guess costs only some compression.
fn usual_step(steps: &[i64]) -> Option<i64> {
    let sample: [i64; 8] = std::array::from_fn(|at| steps[at * steps.len() / 8]);
    let frequency = |step: &i64| sample.iter().filter(|other| *other == step).count();
    sample.into_iter().max_by_key(frequency).filter(|step| frequency(step) >= 3)
}

/// Fills `numbers`, which must be as many as were written.
pub fn read(input: &mut &[u8], numbers: &mut [i64]) {
    let layout = read_byte(input);
    if layout == NUMBERS {
        return Frame::read(input, numbers, |number| number);
    }
    let mut number = read_number(input);
    numbers[0] = number;
    let rest = &mut numbers[1..];
    let mut advance = move |step| {
        number = number.wrapping_add(step);
        number
    };
    if layout == STEPS {
        return Frame::read(input, rest, advance);
    }
    read_rare_steps(input, rest);
    rest.iter_mut().for_each(|step| *step = advance(*step));
}

fn read_rare_steps(input: &mut &[u8], steps: &mut [i64]) {
    steps.fill(read_number(input));
    let bytes = input.split_off(..steps.len().div_ceil(8)).expect("the marks follow");
    let mut marks = bytes.iter().rev().fold(0, |marks, byte| marks << 8 | u128::from(*byte));
    let mut rare = [0; BLOCK_LEN];
    let rare = &mut rare[..marks.count_ones() as usize];
    Frame::read(input, rare, |step| step);
    for step in rare {
        steps[marks.trailing_zeros() as usize] = *step;
        marks &= marks - 1;
    }
}

#[derive(Clone, Copy)]
struct Frame {
    base: i64,
    /// The low bits that all numbers have in common, such as those of a size in whole pages.
    shift: u32,
    width: u32,
}

impl Frame {
    fn of(numbers: &[i64]) -> Frame {
        let first = numbers.first().copied().unwrap_or(0);
        let differing = numbers.iter().fold(0, |bits, number| bits | (number ^ first));
        if differing == 0 {
            return Frame { base: first, shift: 0, width: 0 };
        }
        let extend = |(min, max): (i64, i64), number: &i64| (min.min(*number), max.max(*number));
        let (base, max) = numbers.iter().fold((first, first), extend);
        let shift = differing.trailing_zeros();
        Frame { base, shift, width: (max.abs_diff(base) >> shift).ilog2() + 1 }
    }

    fn write(self, out: &mut Vec<u8>, numbers: &[i64]) {
        write_number(out, self.base);
        out.push(self.width as u8);
        if self.width == 0 {
            return;
        }
        out.push(self.shift as u8);
        let mut writer = BitWriter::new(out);
        for number in numbers {
            writer.write(number.wrapping_sub(self.base) as u64 >> self.shift, self.width);
        }
        writer.finish();
    }

    /// Fills `out` with what `convert` makes of each number.
    #[inline]
    fn read(input: &mut &[u8], out: &mut [i64], mut convert: impl FnMut(i64) -> i64) {
        let base = read_number(input);
        let width = u32::from(read_byte(input));
        if width == 0 {
            return out.fill_with(|| convert(base));
        }
        let factor = 1i64 << read_byte(input);
        let packed = input
            .split_off(..(out.len() * width as usize).div_ceil(8))
            .expect("the numbers follow");
        let number =
            |distance: u64| convert(base.wrapping_add((distance as i64).wrapping_mul(factor)));
        unpack(packed, width, out, number);
    }
}

/// Reads numbers of `width` bits. This is most of the time of a range query.
#[inline]
fn unpack(packed: &[u8], width: u32, out: &mut [i64], mut convert: impl FnMut(u64) -> i64) {
    /// The most bits that a word has, wherever in its first byte they begin.
    const WORD_WIDTH_MAX: u32 = 57;
    const PACKED_BYTES_MAX: usize = 8 * BLOCK_LEN;
    if width > WORD_WIDTH_MAX {
        let mut reader = BitReader::new(packed);
        return out.fill_with(|| convert(reader.read(width)));
    }
    // With the padding and the remainder, the loop needs no bounds check.
    let mut padded = [0; PACKED_BYTES_MAX + 8];
    padded[..packed.len()].copy_from_slice(packed);
    let mask = low_bits(width);
    let mut position = 0;
    out.fill_with(|| {
        let word = padded[position / 8 % PACKED_BYTES_MAX..].first_chunk().expect("it is padded");
        let bits = u64::from_le_bytes(*word) >> (position % 8);
        position += width as usize;
        convert(bits & mask)
    });
}

/// Appends a number in seven bits per byte, with its sign in the lowest bit.
pub fn write_number(out: &mut Vec<u8>, number: i64) {
    let mut bits = ((number << 1) ^ (number >> 63)) as u64;
    while bits >= 0x80 {
        out.push(bits as u8 | 0x80);
        bits >>= 7;
    }
    out.push(bits as u8);
}

pub fn read_number(input: &mut &[u8]) -> i64 {
    let mut bits = 0;
    for shift in (0..).step_by(7) {
        let byte = read_byte(input);
        bits |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            break;
        }
    }
    (bits >> 1) as i64 ^ -((bits & 1) as i64)
}

pub fn read_byte(input: &mut &[u8]) -> u8 {
    *input.split_off_first().expect("the block is complete")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn any_numbers_come_back(
            first: i64,
            steps in prop::collection::vec(
                prop_oneof![20 => Just(1000), 2 => -50..50i64, 1 => any::<i64>()], 0..BLOCK_LEN),
            is_cumulative: bool,
        ) {
            let mut numbers = vec![first];
            for step in steps {
                let origin = if is_cumulative { numbers[numbers.len() - 1] } else { first };
                numbers.push(origin.wrapping_add(step));
            }
            let mut bytes = Vec::new();
            write(&mut bytes, &numbers);
            bytes.push(u8::MAX);
            let mut input = &bytes[..];
            let mut found = vec![0; numbers.len()];
            read(&mut input, &mut found);
            prop_assert_eq!(found, numbers);
            prop_assert_eq!(input, [u8::MAX]);
        }
    }
}
