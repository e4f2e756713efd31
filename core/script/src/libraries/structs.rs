//! The `struct` library: packs numbers and strings into bytes and unpacks them, according to a
//! format string.
//!
//! | letter | value |
//! | --- | --- |
//! | `b`, `h`, `l` | a signed integer of 1, 2 or 8 bytes |
//! | `i` with a size | a signed integer of that many bytes (default: 4) |
//! | `B`, `H`, `L`, `I` | the unsigned equivalents; `T` is the same as `L` |
//! | `f`, `d` | a floating-point number of 4 or 8 bytes |
//! | `c` with a size | a string of that length |
//! | `s` | a NUL-terminated string |
//! | `x` | a byte of padding |
//! | `<`, `>` | sets the byte order |
//! | `!` | sets the alignment |
//!
//! Matches the behaviour of `struct` 0.2 as modified by Redis.

use memchr::memchr;

use super::arguments::{integer_or, number, refused, text, truncated};
use super::window::Window;
use crate::lua::{LuaError, Results, Stack};

/// The maximum size of an integer in a format string of Lua's `struct` library, in bytes.
const SIZE_MAX: usize = 32;

pub fn push(stack: &mut Stack) {
    stack.push_table(0, 3);
    stack.set_function(-1, "pack", pack);
    stack.set_function(-1, "unpack", unpack);
    stack.set_function(-1, "size", size);
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FormatItem {
    Integer {
        size: usize,
        is_signed: bool,
    },
    Float,
    Double,
    Blank,
    /// A fixed-length string in a `struct.pack` format. Length 0 packs the whole string, and
    /// unpacks as many bytes as the preceding value specifies.
    Bytes(usize),
    Text,
    /// A modifier in a `struct.pack` format, such as byte order or alignment, or an unknown letter.
    Other(u8),
}

impl FormatItem {
    /// Returns the size in bytes of an item of a `struct.pack` format, or 0 if the format does not
    /// fix it.
    fn size(self) -> usize {
        match self {
            FormatItem::Integer { size, .. } | FormatItem::Bytes(size) => size,
            FormatItem::Float => 4,
            FormatItem::Double => 8,
            FormatItem::Blank => 1,
            FormatItem::Text | FormatItem::Other(_) => 0,
        }
    }
}

const WINDOW_BYTES: usize = 16;

/// A cursor over the format string that a script passed as the first argument to a `struct` library
/// function.
struct Format {
    text: Window<WINDOW_BYTES>,
    is_big_endian: bool,
    alignment: usize,
}

impl Format {
    fn new(stack: &Stack) -> Format {
        let mut text = Window::new(0);
        text.fill(stack);
        Format { text, is_big_endian: false, alignment: 1 }
    }

    /// Returns the next byte. A zero ends a format.
    fn byte(&self) -> Option<u8> {
        self.text.copied().first().copied().filter(|byte| *byte != 0)
    }

    #[inline]
    fn advance(&mut self, stack: &Stack) -> Result<(), LuaError> {
        self.text.skip(1);
        let position = self.text.position();
        if position.is_multiple_of(WINDOW_BYTES) {
            self.text.fill(stack);
        }
        if position.is_multiple_of(512 * WINDOW_BYTES) { stack.pulse() } else { Ok(()) }
    }

    fn number(&mut self, stack: &Stack, default: usize) -> Result<usize, LuaError> {
        let mut number = None;
        while let Some(digit @ b'0'..=b'9') = self.byte() {
            let larger = number.unwrap_or(0) * 10 + usize::from(digit - b'0');
            if larger > i32::MAX as usize {
                return Err(LuaError::new("integral size overflow"));
            }
            number = Some(larger);
            self.advance(stack)?;
        }
        Ok(number.unwrap_or(default))
    }

    #[inline(always)]
    fn next(&mut self, stack: &Stack) -> Result<Option<FormatItem>, LuaError> {
        let Some(letter) = self.byte() else { return Ok(None) };
        self.advance(stack)?;
        let integer = |size| FormatItem::Integer { size, is_signed: letter.is_ascii_lowercase() };
        Ok(Some(match letter {
            b'b' | b'B' => integer(1),
            b'h' | b'H' => integer(2),
            b'l' | b'L' | b'T' => integer(8),
            b'i' | b'I' => {
                let size = self.number(stack, 4)?;
                if size > SIZE_MAX {
                    let what = format!("integral size {size} is larger than limit of {SIZE_MAX}");
                    return Err(LuaError::new(what));
                }
                integer(size)
            }
            b'f' => FormatItem::Float,
            b'd' => FormatItem::Double,
            b'x' => FormatItem::Blank,
            b'c' => FormatItem::Bytes(self.number(stack, 1)?),
            b's' => FormatItem::Text,
            _ => FormatItem::Other(letter),
        }))
    }

    /// Returns the number of padding bytes that align the `struct.pack` format `item` at offset
    /// `position` of the packed data.
    fn padding(&self, item: FormatItem, position: usize) -> usize {
        if item.size() == 0 || matches!(item, FormatItem::Bytes(_)) {
            return 0;
        }
        // This does not truly align sizes that are not powers of two, but existing data is packed
        // this way.
        let size = item.size().min(self.alignment);
        (size - (position & (size - 1))) & (size - 1)
    }

    fn set(&mut self, stack: &Stack, letter: u8) -> Result<(), LuaError> {
        match letter {
            b' ' => {}
            b'>' => self.is_big_endian = true,
            b'<' => self.is_big_endian = false,
            b'!' => {
                let alignment = self.number(stack, 8)?;
                if !alignment.is_power_of_two() {
                    let what = format!("alignment {alignment} is not a power of 2");
                    return Err(LuaError::new(what));
                }
                self.alignment = alignment;
            }
            _ => {
                let what = [b"invalid format option '", &[letter][..], b"'"].concat();
                return Err(refused(stack, 1, what));
            }
        }
        Ok(())
    }

    /// Appends `bits` as a number of `size` bytes, in the format's byte order.
    fn append(&self, result: &mut Vec<u8>, bits: u64, size: usize) {
        let bytes = (0..size).map(|at| bits.unbounded_shr(8 * at as u32) as u8);
        if self.is_big_endian { result.extend(bytes.rev()) } else { result.extend(bytes) }
    }

    /// Returns the least significant eight of a number's `bytes`, which are in the format's order.
    fn bits(&self, bytes: &[u8]) -> u64 {
        let add = |bits: u64, byte: &u8| bits << 8 | u64::from(*byte);
        if self.is_big_endian { bytes.iter().fold(0, add) } else { bytes.iter().rfold(0, add) }
    }
}

/// Converts to `u64` as x86-64 does. Negative numbers yield their two's complement.
fn to_unsigned(number: f64) -> u64 {
    const LIMIT: f64 = (1_u64 << 63) as f64;
    if number >= 2.0 * LIMIT {
        0
    } else if number >= LIMIT {
        number as u64
    } else {
        truncated(number) as u64
    }
}

fn pack(stack: &mut Stack) -> Results {
    text(stack, 1)?;
    // A missing argument is reported as nil.
    stack.push_nil();
    let mut format = Format::new(stack);
    let mut result = Vec::with_capacity(64);
    let mut argument = 2;
    while let Some(item) = format.next(stack)? {
        result.resize(result.len() + format.padding(item, result.len()), 0);
        match item {
            FormatItem::Integer { size, .. } => {
                format.append(&mut result, to_unsigned(number(stack, argument)?), size);
            }
            FormatItem::Float => {
                let bits = (number(stack, argument)? as f32).to_bits();
                format.append(&mut result, bits.into(), 4);
            }
            FormatItem::Double => format.append(&mut result, number(stack, argument)?.to_bits(), 8),
            FormatItem::Blank => result.push(0),
            FormatItem::Bytes(size) => {
                text(stack, argument)?;
                let bytes = stack.bytes(argument).unwrap_or_default();
                let size = if size == 0 { bytes.len() } else { size };
                let Some(bytes) = bytes.get(..size) else {
                    // For compatibility, the message names the following argument.
                    return Err(refused(stack, argument + 1, "string too short"));
                };
                stack.afford(result.len() + size)?;
                result.extend_from_slice(bytes);
            }
            FormatItem::Text => {
                text(stack, argument)?;
                let bytes = stack.bytes(argument).unwrap_or_default();
                stack.afford(result.len() + bytes.len() + 1)?;
                result.extend_from_slice(bytes);
                result.push(0);
            }
            FormatItem::Other(letter) => format.set(stack, letter)?,
        }
        argument += i32::from(!matches!(item, FormatItem::Blank | FormatItem::Other(_)));
    }
    stack.push_bytes(&result);
    Ok(1)
}

fn unpack(stack: &mut Stack) -> Results {
    text(stack, 1)?;
    text(stack, 2)?;
    let length = stack.len(2);
    let Some(mut position) = (integer_or(stack, 3, 1)? as usize).checked_sub(1) else {
        return Err(refused(stack, 3, "offset must be 1 or greater"));
    };
    let mut format = Format::new(stack);
    let mut results = 0;
    let check = |stack: &Stack, position: usize, size: usize| match position.checked_add(size) {
        Some(end) if end <= length => Ok(position..end),
        _ => Err(refused(stack, 2, "data string too short")),
    };
    while let Some(item) = format.next(stack)? {
        position = position.saturating_add(format.padding(item, position));
        let mut part = check(stack, position, item.size())?;
        // A function starts with 20 free slots.
        if results >= 16 {
            stack.reserve(2).map_err(|_| LuaError::new("stack overflow (too many results)"))?;
        }
        let data = stack.bytes(2).unwrap_or_default();
        let bytes = &data[part.clone()];
        match item {
            FormatItem::Integer { size, is_signed } => {
                stack.push_number(integer(format.bits(bytes), size, is_signed));
            }
            FormatItem::Float => {
                stack.push_number(f32::from_bits(format.bits(bytes) as u32).into())
            }
            FormatItem::Double => stack.push_number(f64::from_bits(format.bits(bytes))),
            FormatItem::Bytes(size) => {
                if size == 0 {
                    let Some(size) = stack.number(-1).filter(|_| results > 0) else {
                        return Err(LuaError::new("format 'c0' needs a previous size"));
                    };
                    stack.pop(1);
                    results -= 1;
                    part = check(stack, position, to_unsigned(size) as usize)?;
                }
                stack.push_part(2, part.clone())?;
            }
            FormatItem::Text => {
                let Some(size) = memchr(0, &data[position..]) else {
                    return Err(LuaError::new("unfinished string in data"));
                };
                stack.push_part(2, position..position + size)?;
                part.end = position + size + 1;
            }
            FormatItem::Blank => {}
            FormatItem::Other(letter) => format.set(stack, letter)?,
        }
        results += i32::from(!matches!(item, FormatItem::Blank | FormatItem::Other(_)));
        position = part.end;
    }
    stack.push_number((position + 1) as f64);
    Ok(results + 1)
}

/// Converts an integer that had `size` bytes.
fn integer(value: u64, size: usize, is_signed: bool) -> f64 {
    if !is_signed {
        return value as f64;
    }
    let unused_bits = 64 - 8 * size.clamp(1, 8);
    ((value << unused_bits) as i64 >> unused_bits) as f64
}

fn size(stack: &mut Stack) -> Results {
    text(stack, 1)?;
    let mut format = Format::new(stack);
    let mut position = 0;
    while let Some(item) = format.next(stack)? {
        match item {
            FormatItem::Text => return Err(refused(stack, 1, "option 's' has no fixed size")),
            FormatItem::Bytes(0) => return Err(refused(stack, 1, "option 'c0' has no fixed size")),
            // Unknown letters and digits have size 0.
            FormatItem::Other(letter) if !letter.is_ascii_alphanumeric() => {
                format.set(stack, letter)?
            }
            _ => position += format.padding(item, position) + item.size(),
        }
    }
    stack.push_number(position as f64);
    Ok(1)
}

#[cfg(test)]
mod tests {
    fn run(source: &str) -> Result<String, String> {
        let result = crate::testing::run("struct", super::push, source)?;
        Ok(String::from_utf8_lossy(&result).into_owned())
    }

    /// Calls `struct.pack` with `arguments`, a Lua argument list, and asserts that the result in
    /// hexadecimal is `bytes`.
    fn check_packed(arguments: &str, bytes: &str) {
        let source = format!(
            "return (struct.pack({arguments}):gsub('.', function(c) return ('%02x'):format(c:byte()) end))"
        );
        assert_eq!(run(&source), Ok(bytes.to_owned()), "{arguments}");
    }

    fn check(expression: &str, result: &str) {
        let source = format!("return table.concat({{{expression}}}, '|')");
        assert_eq!(run(&source), Ok(result.to_owned()), "{expression}");
    }

    fn check_error(source: &str, error: &str) {
        assert_eq!(run(source), Err(format!("user_script:1: {error}")), "{source}");
    }

    #[test]
    fn values_are_packed_in_both_byte_orders() {
        check_packed("'>I2i4bB', 258, -2, -1, 300", "0102fffffffeff2c");
        check_packed("'<I2 >I2', 258, 258", "02010102");
        check_packed("'>i9', -1", "00ffffffffffffffff");
        check_packed("'>fd', 1.5, -2.25", "3fc00000c002000000000000");
        check_packed("'sc0c2x', 'ab', 'cd', 'efg'", "6162006364656600");
        check_packed("'>LL', 2^63, 2^64", "80000000000000000000000000000000");
    }

    #[test]
    fn items_are_aligned() {
        check_packed("'!4bi', 1, 2", "0100000002000000");
        check("struct.size('!bd'), struct.size('bd'), struct.size('!8bi3i')", "16|9|12");
    }

    #[test]
    fn packed_values_are_unpacked() {
        check(
            "struct.unpack('>I2i4bB', struct.pack('>I2i4bB', 258, -2, -1, 300))",
            "258|-2|-1|44|9",
        );
        check("struct.unpack('>fd', struct.pack('>fd', 1.5, -2.25))", "1.5|-2.25|13");
        check(r"struct.unpack('Bc0sb', '\002abcd\000e')", "ab|cd|101|8");
        check("struct.unpack('c1', 'abc', 3)", "c|4");
        check(r"struct.unpack('<i3', '\255\255\255')", "-1|4");
    }

    #[test]
    fn invalid_sizes_are_rejected() {
        let short = "bad argument #2 to 'unpack' (data string too short)";
        check_error("struct.unpack('c2147483647', 'abc')", short);
        check_error(r"struct.unpack('bc0', '\255abc')", short);
        check_error("struct.unpack('!8d', 'abcdefghijkl', -1)", short);
        check_error("struct.unpack('c0', 'abc')", "format 'c0' needs a previous size");
        check_error("struct.pack('c4', 'abc')", "bad argument #3 to 'pack' (string too short)");
        check_error("struct.pack('i33', 1)", "integral size 33 is larger than limit of 32");
        check_error("struct.pack('i2147483648', 1)", "integral size overflow");
        check_error("struct.size('!3')", "alignment 3 is not a power of 2");
        check_error(
            "struct.unpack(('b'):rep(9000), ('a'):rep(9000))",
            "stack overflow (too many results)",
        );
    }

    #[test]
    fn invalid_formats_and_missing_arguments_are_rejected() {
        check_error("struct.pack('z')", "bad argument #1 to 'pack' (invalid format option 'z')");
        check_error("struct.size('s')", "bad argument #1 to 'size' (option 's' has no fixed size)");
        check_error("struct.pack('b')", "bad argument #2 to 'pack' (number expected, got nil)");
    }
}
