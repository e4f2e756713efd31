//! `math.random` and `math.randomseed`: pseudo-random numbers, the same sequence on every machine.
//!
//! It is the sequence of `lrand48`: a linear congruential generator of 48 bits, of which the upper 31 are used.

use super::arguments::{integer, refused};
use super::kept::RANDOM;
use crate::lua::{Raise, Results, Stack};

const MASK: u64 = (1 << 48) - 1;

/// The state of one that was never seeded. What is kept is the difference from it, so that zero stands for it.
const START: u64 = 0x1234_ABCD_330E;

/// Sets both in the table on top, which has the others of `math`.
pub fn set(stack: &mut Stack) {
    stack.set_function(-1, "random", random);
    stack.set_function(-1, "randomseed", randomseed);
}

/// From 0 to below 1.
fn next(stack: &mut Stack) -> f64 {
    let state = stack.kept(RANDOM) ^ START;
    let state = state.wrapping_mul(0x5_DEEC_E66D).wrapping_add(0xB) & MASK;
    stack.keep(RANDOM, state ^ START);
    let limit = i32::MAX as u64;
    ((state >> 17) % limit) as f64 / limit as f64
}

/// Without arguments a fraction, with one an integer from 1 to it, with two one from the first to the second.
fn random(stack: &mut Stack) -> Results {
    // It goes on even if the arguments are wrong.
    let fraction = next(stack);
    let (low, high) = match stack.top() {
        0 => {
            stack.push_number(fraction);
            return Ok(1);
        }
        1 => (1, integer(stack, 1)? as i32),
        2 => (integer(stack, 1)? as i32, integer(stack, 2)? as i32),
        _ => return Err(Raise::new("wrong number of arguments")),
    };
    if low > high {
        return Err(refused(stack, stack.top(), "interval is empty"));
    }
    // Overflows as the original does: the sequence is to be the same for such ranges too.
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
    fn the_sequence_is_that_of_redis() {
        check("return math.random()", Ok("0.39646477363839"));
        check("math.random() return math.random()", Ok("0.84048536971234"));
        check("math.randomseed(0) return math.random(1000000)", Ok("170829"));
        check("math.randomseed(-5) return math.random(1000000)", Ok("816817"));
        check("math.randomseed(2^40 + 5) return math.random(1000000)", Ok("524840"));
    }

    #[test]
    fn ranges_without_numbers_are_refused() {
        let refused =
            |at| format!("user_script:1: bad argument #{at} to 'random' (interval is empty)");
        check("math.random(0)", Err(&refused(1)));
        check("math.random(3, 2)", Err(&refused(2)));
        check("math.random(1, 2, 3)", Err("user_script:1: wrong number of arguments"));
        check("return math.random(2^31, 5) % 1", Ok("0"));
    }
}
