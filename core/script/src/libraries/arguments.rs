//! Checks and converts the arguments of library functions, with the same conversions and error
//! messages as Lua's built-in functions.

use crate::lua::{LuaError, LuaType, Stack};

/// Builds Lua's "bad argument" error for argument `at` of the running function, with `what` as the
/// reason. As in Lua, the message uses the name by which the function was called.
pub fn refused(stack: &Stack, at: i32, what: impl AsRef<[u8]>) -> LuaError {
    let (name, is_method) = stack.called_as().unwrap_or((b"?".to_vec(), false));
    let place = match at - i32::from(is_method) {
        0 => [b"calling '", &name[..], b"' on bad self"].concat(),
        at => [format!("bad argument #{at} to '").as_bytes(), &name, b"'"].concat(),
    };
    LuaError::Message([&place, &b" ("[..], what.as_ref(), b")"].concat())
}

fn expected(stack: &Stack, at: i32, kind: &str) -> LuaError {
    refused(stack, at, format!("{kind} expected, got {}", stack.kind_name(at)))
}

/// Returns argument `at` of the running Lua function as a number. Numeric strings are converted;
/// anything else is a "bad argument" error.
pub fn number(stack: &Stack, at: i32) -> Result<f64, LuaError> {
    stack.number(at).ok_or_else(|| expected(stack, at, "number"))
}

/// Returns the numeric argument `at` of the running Lua function, truncated to an integer. Cast the
/// result with `as i32` to match Lua functions that take a C `int`.
pub fn integer(stack: &Stack, at: i32) -> Result<i64, LuaError> {
    number(stack, at).map(truncated)
}

pub fn integer_or(stack: &Stack, at: i32, default: i64) -> Result<i64, LuaError> {
    match stack.kind(at) {
        LuaType::None | LuaType::Nil => Ok(default),
        _ => integer(stack, at),
    }
}

/// Checks that argument `at` of the running Lua function is a string. A number is converted to a
/// string in place.
pub fn text(stack: &mut Stack, at: i32) -> Result<(), LuaError> {
    match stack.kind(at) {
        LuaType::String => Ok(()),
        LuaType::Number => {
            let text = stack.text(at).unwrap_or_default();
            stack.push_bytes(&text);
            stack.replace(at);
            Ok(())
        }
        _ => Err(expected(stack, at, "string")),
    }
}

/// Truncates to an integer as x86-64 does: NaN and values out of range in either direction become
/// `i64::MIN`.
pub fn truncated(number: f64) -> i64 {
    const LIMIT: f64 = (1_u64 << 63) as f64;
    if (-LIMIT..LIMIT).contains(&number) { number as i64 } else { i64::MIN }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(source: &str, error: &str) {
        let push = |stack: &mut Stack| {
            stack.push_table(0, 1);
            stack.set_function(-1, "half", |stack| {
                let number = number(stack, 1)?;
                stack.push_number(number / 2.0);
                Ok(1)
            });
        };
        assert_eq!(crate::testing::run("ours", push, source), Err(error.to_owned()));
    }

    #[test]
    fn errors_use_the_name_the_function_was_called_by() {
        let what = "number expected, got";
        check(
            "ours.half()",
            &format!("user_script:1: bad argument #1 to 'half' ({what} no value)"),
        );
        check(
            "local f = ours.half f({})",
            &format!("user_script:1: bad argument #1 to 'f' ({what} table)"),
        );
        check("ours:half()", &format!("user_script:1: calling 'half' on bad self ({what} table)"));
        check(
            "error(select(2, pcall(ours.half, nil)), 0)",
            &format!("bad argument #1 to '?' ({what} nil)"),
        );
    }

    #[test]
    fn numbers_out_of_range_become_the_lowest_integer() {
        for (number, integer) in
            [(2.9, 2), (-2.9, -2), (1e300, i64::MIN), (-1e300, i64::MIN), (f64::NAN, i64::MIN)]
        {
            assert_eq!(truncated(number), integer);
        }
    }
}
