//! The `cjson` settings functions. Each takes an optional new value and returns the current value.

use super::SETTINGS;
use crate::libraries::arguments::{integer, refused, text};
use crate::libraries::kept;
use crate::lua::{LuaError, LuaType, Results, Stack};

/// The number of [`Setting`]s, which count from 1.
pub const SETTINGS_LEN: usize = Setting::MarksArrays as usize;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Setting {
    /// The `cjson` setting for whether sparse arrays are encoded as objects. Otherwise they raise
    /// an error.
    SparseIsObject = 1,
    /// The `cjson` setting that defines sparse arrays: a Lua array is sparse if its highest index
    /// exceeds its element count times this ratio. With 0, no array is sparse.
    SparseRatio,
    /// The `cjson` setting for the highest index up to which a Lua array never counts as sparse.
    SparseSafe,
    EncodeDepthMax,
    DecodeDepthMax,
    /// The `cjson` setting for the significant digits of encoded numbers.
    NumberPrecision,
    /// The `cjson.encode_keep_buffer` setting. It has no effect, because no encoding buffer is
    /// kept.
    KeepsBuffer,
    /// The `cjson` setting for how infinity and NaN are encoded. See [`ENCODE_INVALID`].
    EncodeInvalid,
    /// The `cjson` setting for whether decoding accepts numbers that are not valid JSON.
    DecodeInvalid,
    /// The `cjson` setting for whether decoded arrays get a metatable that marks them as arrays.
    MarksArrays,
}

const SWITCH: &[&str] = &["off", "on"];

/// The option names of `cjson.encode_invalid_numbers`, which select how infinity and NaN are
/// encoded: raise an error, write them anyway, or write `null`.
const ENCODE_INVALID: &[&str] = &["off", "on", "null"];

impl Setting {
    fn default(self) -> i32 {
        match self {
            Setting::SparseIsObject | Setting::EncodeInvalid | Setting::MarksArrays => 0,
            Setting::KeepsBuffer | Setting::DecodeInvalid => 1,
            Setting::SparseRatio => 2,
            Setting::SparseSafe => 10,
            Setting::EncodeDepthMax | Setting::DecodeDepthMax => 1000,
            Setting::NumberPrecision => 14,
        }
    }

    /// Returns the setting's value for the `cjson` instance of the running function.
    pub fn get(self, stack: &mut Stack) -> i32 {
        if stack.kind(SETTINGS) != LuaType::Table {
            return stack.kept(self.kept_index()) as i32 ^ self.default();
        }
        stack.push_copy(SETTINGS);
        stack.get_element(-1, self as usize);
        let value = stack.number(-1);
        stack.pop(2);
        value.map_or(self.default(), |value| value as i32)
    }

    fn set(self, stack: &mut Stack, value: i32) {
        if stack.kind(SETTINGS) != LuaType::Table {
            return stack.keep(self.kept_index(), (value ^ self.default()) as u64);
        }
        stack.push_copy(SETTINGS);
        stack.push_number(value.into());
        stack.set_element(-2, self as usize);
        stack.pop(1);
    }

    /// Returns where the global `cjson` keeps this setting, in the form of
    /// [`CjsonSettings`](super::shared::CjsonSettings). Only `cjson.new` makes a settings table.
    fn kept_index(self) -> usize {
        kept::JSON + self as usize - 1
    }
}

pub fn encode_sparse_array(stack: &mut Stack) -> Results {
    arguments(stack, 3)?;
    choose(stack, 1, Setting::SparseIsObject, SWITCH)?;
    number(stack, 2, Setting::SparseRatio, 0, i32::MAX)?;
    number(stack, 3, Setting::SparseSafe, 0, i32::MAX)?;
    Ok(3)
}

pub fn encode_max_depth(stack: &mut Stack) -> Results {
    arguments(stack, 1)?;
    number(stack, 1, Setting::EncodeDepthMax, 1, i32::MAX)
}

pub fn decode_max_depth(stack: &mut Stack) -> Results {
    arguments(stack, 1)?;
    number(stack, 1, Setting::DecodeDepthMax, 1, i32::MAX)
}

pub fn encode_number_precision(stack: &mut Stack) -> Results {
    arguments(stack, 1)?;
    number(stack, 1, Setting::NumberPrecision, 1, 14)
}

pub fn encode_keep_buffer(stack: &mut Stack) -> Results {
    arguments(stack, 1)?;
    choose(stack, 1, Setting::KeepsBuffer, SWITCH)
}

pub fn encode_invalid_numbers(stack: &mut Stack) -> Results {
    arguments(stack, 1)?;
    choose(stack, 1, Setting::EncodeInvalid, ENCODE_INVALID)
}

pub fn decode_invalid_numbers(stack: &mut Stack) -> Results {
    arguments(stack, 1)?;
    choose(stack, 1, Setting::DecodeInvalid, SWITCH)
}

pub fn decode_array_with_array_mt(stack: &mut Stack) -> Results {
    arguments(stack, 1)?;
    choose(stack, 1, Setting::MarksArrays, SWITCH)
}

/// Pads the running Lua function's arguments to `count` with nil. Fails if there are more than
/// `count`.
fn arguments(stack: &mut Stack, count: i32) -> Result<(), LuaError> {
    if stack.top() > count {
        return Err(refused(stack, count + 1, "found too many arguments"));
    }
    stack.set_top(count);
    Ok(())
}

fn number(stack: &mut Stack, at: i32, setting: Setting, min: i32, max: i32) -> Results {
    if stack.kind(at) != LuaType::Nil {
        let value = integer(stack, at)? as i32;
        if !(min..=max).contains(&value) {
            // The message always names argument 1, whichever argument is out of range.
            return Err(refused(stack, 1, format!("expected integer between {min} and {max}")));
        }
        setting.set(stack, value);
    }
    let value = setting.get(stack);
    stack.push_number(value.into());
    Ok(1)
}

/// Updates the `cjson` option `setting` from Lua argument `at` unless that is nil, then pushes its
/// value. The argument is one of the names in `options`. `false` and `true` stand for the first
/// two, also in the pushed value.
fn choose(stack: &mut Stack, at: i32, setting: Setting, options: &[&str]) -> Results {
    match stack.kind(at) {
        LuaType::Nil => {}
        LuaType::Boolean => setting.set(stack, stack.truth(at).into()),
        _ => {
            text(stack, at)?;
            let bytes = stack.bytes(at).unwrap_or_default();
            let name = bytes.split(|byte| *byte == 0).next().unwrap_or_default();
            let Some(index) = options.iter().position(|option| option.as_bytes() == name) else {
                return Err(refused(stack, at, [b"invalid option '", name, b"'"].concat()));
            };
            setting.set(stack, index as i32);
        }
    }
    match setting.get(stack) {
        value @ 0..=1 => stack.push_boolean(value == 1),
        value => stack.push_bytes(options[value as usize].as_bytes()),
    }
    Ok(1)
}

#[cfg(test)]
mod tests {
    use super::super::tests::check;

    #[test]
    fn settings_can_be_read_and_changed() {
        check(
            "return cjson.encode_max_depth() .. cjson.encode_max_depth(2147483647)",
            Ok("10002147483647"),
        );
        check("return cjson.encode_number_precision('3.9')", Ok("3"));
        check("cjson.encode_keep_buffer('off') return cjson.encode_keep_buffer()", Ok("false"));
        check(
            "cjson.encode_invalid_numbers('null') return cjson.encode_invalid_numbers()",
            Ok("null"),
        );
        check(
            "return table.concat({select(2, cjson.encode_sparse_array(true, nil, 5))}, ' ')",
            Ok("2 5"),
        );
    }

    #[test]
    fn invalid_settings_are_rejected() {
        let refused = |source, function, at, what| {
            check(source, Err(&format!("bad argument #{at} to '{function}' ({what})")));
        };
        refused(
            "cjson.encode_number_precision(15)",
            "encode_number_precision",
            1,
            "expected integer between 1 and 14",
        );
        refused(
            "cjson.encode_sparse_array(nil, 3, -3)",
            "encode_sparse_array",
            1,
            "expected integer between 0 and 2147483647",
        );
        refused(
            "cjson.encode_sparse_array(1, 2, 3, 4)",
            "encode_sparse_array",
            4,
            "found too many arguments",
        );
        refused(
            "cjson.decode_invalid_numbers('null')",
            "decode_invalid_numbers",
            1,
            "invalid option 'null'",
        );
    }
}
