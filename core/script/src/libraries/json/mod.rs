//! The `cjson` library: converts between Lua values and JSON.
//!
//! Matches the behaviour of lua-cjson 2.1.0 in Redis 7.0. `decode_array_with_array_mt` is from
//! Redis 8.

mod decode;
mod encode;
mod number;
mod settings;
pub mod shared;

use crate::lua::{Callable, Results, Stack};

/// The Lua stack index of the upvalue that holds a `cjson` function's settings table.
const SETTINGS: i32 = crate::lua::captured(1);

/// The metatable field that makes a table a JSON array, even if it is empty.
const ARRAY_MARK: &str = "__is_cjson_array";

pub fn push(stack: &mut Stack) {
    stack.push_nil();
    push_with_settings(stack);
}

/// Implements `cjson.new`: returns a copy of the library with separate settings.
fn new(stack: &mut Stack) -> Results {
    stack.push_table(0, 0);
    push_with_settings(stack);
    Ok(1)
}

/// Replaces the top value with a `cjson` table. The top value is the settings table to use, or nil
/// for the global `cjson` settings.
fn push_with_settings(stack: &mut Stack) {
    fn set<F: Callable>(stack: &mut Stack, name: &str, function: F) {
        stack.push_bytes(name.as_bytes());
        stack.push_copy(-3);
        stack.push_closure(function, 1);
        stack.set(-3);
    }
    stack.push_table(0, 14);
    set(stack, "encode", encode::encode);
    set(stack, "decode", decode::decode);
    set(stack, "new", new);
    set(stack, "encode_sparse_array", settings::encode_sparse_array);
    set(stack, "encode_max_depth", settings::encode_max_depth);
    set(stack, "decode_max_depth", settings::decode_max_depth);
    set(stack, "encode_number_precision", settings::encode_number_precision);
    set(stack, "encode_keep_buffer", settings::encode_keep_buffer);
    set(stack, "encode_invalid_numbers", settings::encode_invalid_numbers);
    set(stack, "decode_invalid_numbers", settings::decode_invalid_numbers);
    set(stack, "decode_array_with_array_mt", settings::decode_array_with_array_mt);
    stack.push_null();
    stack.set_field(-2, "null");
    for (name, text) in [("_NAME", "cjson"), ("_VERSION", "2.1.0")] {
        stack.push_bytes(text.as_bytes());
        stack.set_field(-2, name);
    }
    stack.replace(-2);
}

#[cfg(test)]
mod tests {
    /// Runs the Lua `source` with `cjson` loaded, and asserts that it returns or raises `result`.
    /// Give an expected error without its source location prefix.
    pub fn check(source: &str, result: Result<&str, &str>) {
        let found = crate::testing::run("cjson", super::push, source);
        let found = found.map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
        assert_eq!(
            found,
            result.map(str::to_owned).map_err(|error| format!("user_script:1: {error}")),
            "{source}"
        );
    }

    #[test]
    fn marked_arrays_stay_arrays_when_empty() {
        const ROUND_TRIP: &str = "return cjson.encode(cjson.decode('[[],{},[1,[]]]'))";
        const ENABLE: &str = "cjson.decode_array_with_array_mt(true)";
        check(ROUND_TRIP, Ok("[{},{},[1,{}]]"));
        check(&format!("{ENABLE} {ROUND_TRIP}"), Ok("[[],{},[1,[]]]"));
        check(
            &format!(
                "{ENABLE} local list = cjson.decode('[1]') list[1] = nil return cjson.encode(list)"
            ),
            Ok("[]"),
        );
        check(
            "return cjson.encode(setmetatable({7, a = 1}, {__is_cjson_array = true}))",
            Ok("[7]"),
        );
        check("return cjson.encode(setmetatable({}, {__is_cjson_array = false}))", Ok("{}"));
    }

    #[test]
    fn cjson_new_has_separate_settings() {
        check(
            "cjson.encode_number_precision(3) local own = cjson.new() own.encode_max_depth(7) \
             return own.encode(0.12345) .. cjson.encode(0.12345) .. own.encode_max_depth() .. cjson.encode_max_depth()",
            Ok("0.123450.12371000"),
        );
    }
}
