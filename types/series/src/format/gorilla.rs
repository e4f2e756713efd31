//! Redis's compressed chunks, a variant of the encoding in "Gorilla: A Fast, Scalable, In-Memory Time
//! Series Database" (Pelkonen et al., 2015).
//!
//! The header has the first sample. Each further one is the change of the time step, and the value's
//! XOR with its predecessor. The header also has the encoder's last state, from which Redis appends.

use ringfort_store::extension::{Field, Fields, INVALID_FIELDS, LoadError};

use crate::bits::{BitReader, BitWriter, low_bits};
use crate::samples::{Sample, Samples};

/// The width of the change of the time step, by the number of 1 bits that precede it.
const CHANGE_WIDTHS: [u32; 7] = [0, 5, 8, 11, 15, 32, 64];

const LEADING_WIDTH: u32 = 5;
const LENGTH_WIDTH: u32 = 6;

/// The number of zeros on each side of the bits of an XOR that are stored.
#[derive(Clone, Copy)]
struct Window {
    leading: u32,
    trailing: u32,
}

impl Window {
    const FIRST: Window = Window { leading: 32, trailing: 32 };

    fn width(self) -> u32 {
        u64::BITS - self.leading - self.trailing
    }
}

/// Returns the fields of a chunk with these `samples`, which may be none.
pub fn save(samples: &[Sample]) -> Vec<Field> {
    let first = samples.first().copied().unwrap_or(Sample { time: 0, value: 0.0 });
    let mut data = Vec::new();
    let mut writer = BitWriter::new(&mut data);
    let mut last = first;
    let mut step = 0;
    let mut window = Window::FIRST;
    for sample in samples.iter().skip(1) {
        let next_step = sample.time - last.time;
        write_change(&mut writer, next_step.wrapping_sub(step) as i64);
        write_xor(&mut writer, sample.value.to_bits() ^ last.value.to_bits(), &mut window);
        step = next_step;
        last = *sample;
    }
    let bits = writer.finish();
    // Redis reads and writes whole words, and refuses an empty string.
    data.resize((data.len() + 1).next_multiple_of(8), 0);
    let header = [
        data.len() as u64,
        samples.len() as u64,
        bits as u64,
        first.value.to_bits(),
        first.time,
        last.time,
        step,
        last.value.to_bits(),
        window.leading.into(),
        window.trailing.into(),
    ];
    header.into_iter().map(Field::Integer).chain([Field::Bytes(data)]).collect()
}

fn write_change(writer: &mut BitWriter, change: i64) {
    let fits = |width: &u32| sign_extended(change as u64 & low_bits(*width), *width) == change;
    let ones = CHANGE_WIDTHS.iter().position(fits).expect("the last width fits all");
    let width = CHANGE_WIDTHS[ones];
    // The longest run of ones needs no zero to end it.
    writer.write(low_bits(ones as u32), (ones + 1).min(CHANGE_WIDTHS.len() - 1) as u32);
    writer.write(change as u64 & low_bits(width), width);
}

fn write_xor(writer: &mut BitWriter, xor: u64, window: &mut Window) {
    writer.write(u64::from(xor != 0), 1);
    if xor == 0 {
        return;
    }
    let leading = xor.leading_zeros().min(low_bits(LEADING_WIDTH) as u32);
    let own = Window { leading, trailing: xor.trailing_zeros() };
    let keeps_window = own.leading >= window.leading
        && own.trailing >= window.trailing
        && window.width() <= own.width() + LEADING_WIDTH + LENGTH_WIDTH;
    writer.write(u64::from(!keeps_window), 1);
    if !keeps_window {
        *window = own;
        writer.write(own.leading.into(), LEADING_WIDTH);
        writer.write((own.width() - 1).into(), LENGTH_WIDTH);
    }
    writer.write(xor >> window.trailing, window.width());
}

/// Adds the samples of the next chunk.
pub fn load(fields: &mut Fields, samples: &mut Samples) -> Result<(), LoadError> {
    let mut header = [0; 10];
    for number in &mut header {
        *number = fields.integer()?;
    }
    let [size, count, bits, mut value, mut time, ..] = header;
    let data = fields.bytes()?;
    if size != data.len() as u64 || bits > 8 * size {
        return Err(INVALID_FIELDS);
    }
    let mut reader = BitReader::new(&data);
    let mut step = 0u64;
    let mut window = Window::FIRST;
    for index in 0..count {
        if index > 0 {
            step = step.wrapping_add_signed(read_change(&mut reader));
            time = time.wrapping_add(step);
            value ^= read_xor(&mut reader, &mut window)?;
        }
        if reader.position() as u64 > bits {
            return Err(INVALID_FIELDS);
        }
        samples.put(Sample { time, value: f64::from_bits(value) });
    }
    Ok(())
}

fn read_change(reader: &mut BitReader) -> i64 {
    let ones = (1..CHANGE_WIDTHS.len()).take_while(|_| reader.read(1) == 1).count();
    let width = CHANGE_WIDTHS[ones];
    sign_extended(reader.read(width), width)
}

fn read_xor(reader: &mut BitReader, window: &mut Window) -> Result<u64, LoadError> {
    if reader.read(1) == 0 {
        return Ok(0);
    }
    if reader.read(1) == 1 {
        let leading = reader.read(LEADING_WIDTH) as u32;
        let width = reader.read(LENGTH_WIDTH) as u32 + 1;
        let trailing = u64::BITS.checked_sub(leading + width).ok_or(INVALID_FIELDS)?;
        *window = Window { leading, trailing };
    }
    Ok(reader.read(window.width()) << window.trailing)
}

fn sign_extended(bits: u64, width: u32) -> i64 {
    let unused = u64::BITS - width;
    (bits.unbounded_shl(unused) as i64).unbounded_shr(unused)
}
