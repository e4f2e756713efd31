//! The `bit` library: bitwise operations on signed 32-bit integers.
//!
//! Matches the behaviour of Lua BitOp 1.0.2, which Redis bundles.

use super::arguments::number;
use crate::lua::{LuaError, LuaType, Results, Stack};

pub fn push(stack: &mut Stack) {
    stack.push_table(0, 12);
    stack.set_function(-1, "tobit", |stack| change(stack, |bits| bits));
    stack.set_function(-1, "bnot", |stack| change(stack, |bits| !bits));
    stack.set_function(-1, "bswap", |stack| change(stack, u32::swap_bytes));
    stack.set_function(-1, "band", |stack| join(stack, |left, right| left & right));
    stack.set_function(-1, "bor", |stack| join(stack, |left, right| left | right));
    stack.set_function(-1, "bxor", |stack| join(stack, |left, right| left ^ right));
    stack.set_function(-1, "lshift", |stack| shift(stack, u32::wrapping_shl));
    stack.set_function(-1, "rshift", |stack| shift(stack, u32::wrapping_shr));
    stack.set_function(-1, "arshift", |stack| {
        shift(stack, |bits, by| (bits as i32).wrapping_shr(by) as u32)
    });
    stack.set_function(-1, "rol", |stack| shift(stack, u32::rotate_left));
    stack.set_function(-1, "ror", |stack| shift(stack, u32::rotate_right));
    stack.set_function(-1, "tohex", tohex);
}

/// Returns the low 32 bits of the numeric Lua argument `at`, after rounding it to the nearest
/// integer (ties to even).
fn bits(stack: &Stack, at: i32) -> Result<u32, LuaError> {
    /// Adding this value to a double rounds it to an integer: no mantissa bits remain for a
    /// fraction, so the low bits of the sum are those of the rounded integer.
    const SHIFT: f64 = (3_u64 << 51) as f64;
    Ok((number(stack, at)? + SHIFT).to_bits() as u32)
}

fn push_bits(stack: &mut Stack, bits: u32) -> Results {
    stack.push_number((bits as i32).into());
    Ok(1)
}

fn change(stack: &mut Stack, change: fn(u32) -> u32) -> Results {
    let bits = bits(stack, 1)?;
    push_bits(stack, change(bits))
}

fn join(stack: &mut Stack, join: fn(u32, u32) -> u32) -> Results {
    let mut joined = bits(stack, 1)?;
    // Iterate in reverse, so that the error names the last invalid argument.
    for at in (2..=stack.top()).rev() {
        joined = join(joined, bits(stack, at)?);
    }
    push_bits(stack, joined)
}

/// Implements the shifts and rotations of Lua's `bit` library: applies `shift` to the first
/// argument and the low five bits of the second, and pushes the result.
fn shift(stack: &mut Stack, shift: fn(u32, u32) -> u32) -> Results {
    let (value, by) = (bits(stack, 1)?, bits(stack, 2)? & 31);
    push_bits(stack, shift(value, by))
}

/// Implements `bit.tohex`. The second argument is the number of digits. A negative count selects
/// upper case.
fn tohex(stack: &mut Stack) -> Results {
    let value = bits(stack, 1)?;
    let digits = if stack.kind(2) == LuaType::None { 8 } else { bits(stack, 2)? as i32 };
    let text = if digits < 0 { format!("{value:08X}") } else { format!("{value:08x}") };
    let count = digits.unsigned_abs().min(8) as usize;
    stack.push_bytes(&text.as_bytes()[8 - count..]);
    Ok(1)
}

#[cfg(test)]
mod tests {
    fn check(source: &str, result: &str) {
        let result = result.as_bytes().to_vec();
        assert_eq!(crate::testing::run("bit", super::push, source), Ok(result), "{source}");
    }

    #[test]
    fn numbers_convert_to_signed_32_bit_integers() {
        check("return bit.tobit(0xffffffff)", "-1");
        check("return bit.tobit(2^40 + 7.5)", "8");
        check("return bit.tobit(2.5)", "2");
        check("return bit.tobit(-1.5)", "-2");
        check("return bit.tobit(1e300)", "-2013235812");
        check("return bit.tobit(0/0)", "0");
    }

    #[test]
    fn bitwise_operations_shifts_and_rotations() {
        check("return bit.band(15, '9', 3)", "1");
        check("return bit.bor(1, 2, 4)", "7");
        check("return bit.bxor(1, 3)", "2");
        check("return bit.bnot(0)", "-1");
        check("return bit.bswap(0x12345678)", "2018915346");
        check("return bit.lshift(1, 33)", "2");
        check("return bit.rshift(-1, 28)", "15");
        check("return bit.arshift(-256, 4)", "-16");
        check("return bit.rol(0x12345678, 12)", "1164411171");
        check("return bit.ror(0x12345678, 12)", "1736516421");
    }

    #[test]
    fn tohex_returns_the_requested_number_of_digits() {
        check("return bit.tohex(255)", "000000ff");
        check("return bit.tohex(255, -4)", "00FF");
        check("return bit.tohex(-1, 100)", "ffffffff");
        check("return bit.tohex(1, -2^31)", "00000001");
        check("return bit.tohex(1, 0)", "");
    }

    #[test]
    fn error_names_the_last_invalid_argument() {
        let error = crate::testing::run("bit", super::push, "bit.band(1, {}, 'x')");
        let what = "user_script:1: bad argument #3 to 'band' (number expected, got string)";
        assert_eq!(error, Err(what.to_owned()));
    }
}
