//! `math.random` and `math.randomseed`, with the same pseudo-random sequence on every machine.
//!
//! The sequence is that of `lrand48`: a 48-bit linear congruential generator whose upper 31 bits
//! are used.

use super::arguments::{integer, refused};
use super::kept::RANDOM;
use crate::lua::{LuaError, Results, Stack};

const MASK: u64 = (1 << 48) - 1;

/// The state of the `math.random` generator before it is seeded. The stored state is XORed with
/// this value, so a stored zero means unseeded.
const START: u64 = 0x1234_ABCD_330E;

/// Installs `random` and `randomseed` in Lua's `math` table, which is on top of the stack.
pub fn set(stack: &mut Stack) {
    stack.set_function(-1, "random", random);
    stack.set_function(-1, "randomseed", randomseed);
}

/// Seeds a generator that is still in its initial state. Otherwise all interpreters of a node would
/// return the same numbers, which scripts use to make names unique.
pub fn seed_once(stack: &mut Stack, seed: u64) {
    if stack.kept(RANDOM) == 0 {
        stack.keep(RANDOM, seed & MASK);
    }
}

/// Advances the generator of Lua's `math.random` and returns a number in `[0, 1)`.
fn next(stack: &mut Stack) -> f64 {
    let state = stack.kept(RANDOM) ^ START;
    let state = state.wrapping_mul(0x5_DEEC_E66D).wrapping_add(0xB) & MASK;
    stack.keep(RANDOM, state ^ START);
    let limit = i32::MAX as u64;
    ((state >> 17) % limit) as f64 / limit as f64
}

/// Implements `math.random`. Returns a fraction without arguments, an integer from 1 to `m` with
/// one argument, and an integer from `m` to `n` with two.
fn random(stack: &mut Stack) -> Results {
    // The generator advances even if the arguments are invalid.
    let fraction = next(stack);
    let (low, high) = match stack.top() {
        0 => {
            stack.push_number(fraction);
            return Ok(1);
        }
        1 => (1, integer(stack, 1)? as i32),
        2 => (integer(stack, 1)? as i32, integer(stack, 2)? as i32),
        _ => return Err(LuaError::new("wrong number of arguments")),
    };
    if low > high {
        return Err(refused(stack, stack.top(), "interval is empty"));
    }
    // Wrap on overflow as Redis does, so that the sequence also matches for very wide ranges.
    let width = high.wrapping_sub(low).wrapping_add(1);
    stack.push_number((fraction * f64::from(width)).floor() + f64::from(low));
    Ok(1)
}

fn randomseed(stack: &mut Stack) -> Results {
    let seed = integer(stack, 1)? as u32;
    stack.keep(RANDOM, (u64::from(seed) << 16 | 0x330E) ^ START);
    Ok(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(source: &str, result: Result<&str, &str>) {
        let push = |stack: &mut Stack| {
            stack.push_table(0, 2);
            set(stack);
        };
        let result = result.map(|text| text.as_bytes().to_vec()).map_err(str::to_owned);
        assert_eq!(crate::testing::run("math", push, source), result, "{source}");
    }

    #[test]
    fn sequence_matches_redis() {
        check("return math.random()", Ok("0.39646477363839"));
        check("math.random() return math.random()", Ok("0.84048536971234"));
        check("math.randomseed(0) return math.random(1000000)", Ok("170829"));
        check("math.randomseed(-5) return math.random(1000000)", Ok("816817"));
        check("math.randomseed(2^40 + 5) return math.random(1000000)", Ok("524840"));
    }

    #[test]
    fn empty_ranges_are_rejected() {
        let refused =
            |at| format!("user_script:1: bad argument #{at} to 'random' (interval is empty)");
        check("math.random(0)", Err(&refused(1)));
        check("math.random(3, 2)", Err(&refused(2)));
        check("math.random(1, 2, 3)", Err("user_script:1: wrong number of arguments"));
        check("return math.random(2^31, 5) % 1", Ok("0"));
    }
}
