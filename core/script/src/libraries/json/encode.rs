//! `cjson.encode`: Lua values to JSON.

use std::io::Write as _;

use ringfort_resp::text::printf::write_general;

use super::ARRAY_MARK;
use super::settings::Setting;
use crate::libraries::DOCUMENT_BYTES;
use crate::libraries::arguments::refused;
use crate::lua::{LuaError, LuaType, Results, Stack};

pub fn encode(stack: &mut Stack) -> Results {
    if stack.top() != 1 {
        return Err(refused(stack, 1, "expected 1 argument"));
    }
    let mut encoder = Encoder {
        json: Vec::with_capacity(DOCUMENT_BYTES),
        steps: 0,
        depth_max: Setting::EncodeDepthMax.get(stack) as usize,
        sparse_is_object: Setting::SparseIsObject.get(stack) != 0,
        sparse_ratio: Setting::SparseRatio.get(stack),
        sparse_safe: Setting::SparseSafe.get(stack),
        precision: Setting::NumberPrecision.get(stack) as usize,
        invalid_numbers: Setting::EncodeInvalid.get(stack),
    };
    encoder.write(stack)?;
    stack.push_bytes(&encoder.json);
    Ok(1)
}

struct Encoder {
    json: Vec<u8>,
    steps: usize,
    depth_max: usize,
    sparse_is_object: bool,
    sparse_ratio: i32,
    sparse_safe: i32,
    precision: usize,
    invalid_numbers: i32,
}

/// A Lua table that is still being encoded as JSON. It is on the Lua stack. For an object, the last
/// key is above it.
enum EncodeFrame {
    List { written: usize, length: usize },
    Object { is_begun: bool },
}

impl Encoder {
    /// Pops the top Lua value and encodes it as JSON. Uses an explicit stack instead of recursion,
    /// because the script controls the nesting depth.
    fn write(&mut self, stack: &mut Stack) -> Result<(), LuaError> {
        let mut open = Vec::new();
        loop {
            if stack.kind(-1) == LuaType::Table {
                open.push(self.begin(stack, open.len() + 1)?);
            } else {
                self.write_plain(stack)?;
                stack.pop(1);
            }
            while let Some(innermost) = open.last_mut() {
                if self.push_next(stack, innermost)? {
                    break;
                }
                stack.pop(1);
                open.pop();
            }
            if open.is_empty() {
                return Ok(());
            }
        }
    }

    fn begin(&mut self, stack: &mut Stack, depth: usize) -> Result<EncodeFrame, LuaError> {
        if depth > self.depth_max || stack.reserve(3).is_err() {
            return Err(LuaError::new(format!("Cannot serialise, excessive nesting ({depth})")));
        }
        if let Some(length) = self.list_length(stack)? {
            self.json.push(b'[');
            return Ok(EncodeFrame::List { written: 0, length });
        }
        self.json.push(b'{');
        stack.push_nil();
        Ok(EncodeFrame::Object { is_begun: false })
    }

    /// Advances the JSON encoding of the Lua table `open`: writes any comma and object key, pushes
    /// the next value on the Lua stack and returns `true`. If none is left, writes the closing
    /// bracket and returns `false`.
    fn push_next(&mut self, stack: &mut Stack, open: &mut EncodeFrame) -> Result<bool, LuaError> {
        self.steps += 1;
        stack.spend(self.steps, self.json.len())?;
        match open {
            EncodeFrame::List { written, length } if written == length => {
                self.json.push(b']');
                return Ok(false);
            }
            EncodeFrame::List { written, .. } => {
                if *written > 0 {
                    self.json.push(b',');
                }
                *written += 1;
                stack.get_element(-1, *written);
            }
            EncodeFrame::Object { is_begun } => {
                if !stack.next(-2) {
                    self.json.push(b'}');
                    return Ok(false);
                }
                if std::mem::replace(is_begun, true) {
                    self.json.push(b',');
                }
                self.write_key(stack)?;
            }
        }
        Ok(true)
    }

    /// Returns the JSON array length (highest index) of the Lua table on top of the stack, or
    /// `None` if it must be encoded as an object. An empty table is an object. So is a table with
    /// an index wider than 31 bits, for which lua-cjson may lose elements. An excessively sparse
    /// array is an object or an error, depending on the settings. A table that its metatable marks as
    /// an array always is one, of Lua's length.
    fn list_length(&mut self, stack: &mut Stack) -> Result<Option<usize>, LuaError> {
        if stack.get_metatable(-1) {
            stack.get_field(-1, ARRAY_MARK);
            let is_marked = stack.truth(-1);
            stack.pop(2);
            if is_marked {
                return Ok(Some(stack.len(-1)));
            }
        }
        let (mut count, mut last) = (0_u64, 0.0_f64);
        stack.push_nil();
        while stack.next(-2) {
            self.steps += 1;
            stack.spend(self.steps, self.json.len())?;
            let index = (stack.kind(-2) == LuaType::Number).then(|| stack.number(-2)).flatten();
            let index = index.filter(|index| {
                (1.0..=f64::from(i32::MAX)).contains(index) && index.fract() == 0.0
            });
            let Some(index) = index else {
                stack.pop(2);
                return Ok(None);
            };
            count += 1;
            last = last.max(index);
            stack.pop(1);
        }
        let last = last as u64;
        let is_sparse = self.sparse_ratio > 0
            && last > count * self.sparse_ratio as u64
            && last > self.sparse_safe as u64;
        if is_sparse && !self.sparse_is_object {
            return Err(refuse(stack, -1, "excessively sparse array"));
        }
        Ok((last > 0 && !is_sparse).then_some(last as usize))
    }

    /// Writes a JSON object's key, which is just below the top of the Lua stack.
    fn write_key(&mut self, stack: &Stack) -> Result<(), LuaError> {
        match stack.kind(-2) {
            LuaType::String => self.write_string(stack, -2)?,
            LuaType::Number => {
                self.json.push(b'"');
                self.write_number(stack, -2)?;
                self.json.push(b'"');
            }
            _ => return Err(refuse(stack, -2, "table key must be a number or string")),
        }
        self.json.push(b':');
        Ok(())
    }

    /// Writes the top Lua value, which must not be a table, as JSON.
    fn write_plain(&mut self, stack: &Stack) -> Result<(), LuaError> {
        match stack.kind(-1) {
            LuaType::String => return self.write_string(stack, -1),
            LuaType::Number => return self.write_number(stack, -1),
            LuaType::Boolean if stack.truth(-1) => self.json.extend_from_slice(b"true"),
            LuaType::Boolean => self.json.extend_from_slice(b"false"),
            LuaType::Nil => self.json.extend_from_slice(b"null"),
            _ if stack.is_null(-1) => self.json.extend_from_slice(b"null"),
            _ => return Err(refuse(stack, -1, "type not supported")),
        }
        Ok(())
    }

    fn write_number(&mut self, stack: &Stack, at: i32) -> Result<(), LuaError> {
        let number = stack.number(at).unwrap_or_default();
        match self.invalid_numbers {
            _ if number.is_finite() => write_general(&mut self.json, number, self.precision),
            0 => return Err(refuse(stack, at, "must not be NaN or Inf")),
            1 if number.is_nan() => self.json.extend_from_slice(b"nan"),
            1 => write_general(&mut self.json, number, self.precision),
            _ => self.json.extend_from_slice(b"null"),
        }
        Ok(())
    }

    fn write_string(&mut self, stack: &Stack, at: i32) -> Result<(), LuaError> {
        let mut rest = stack.bytes(at).unwrap_or_default();
        if rest.len() > 1000 {
            // For shorter strings, the periodic check of the memory limit is enough.
            stack.afford(self.json.len() + rest.len())?;
        }
        self.json.push(b'"');
        while let Some(length) = first_escaped(rest) {
            self.steps += 1;
            stack.spend(self.steps, self.json.len())?;
            self.json.extend_from_slice(&rest[..length]);
            match rest[length] {
                byte @ (b'"' | b'\\' | b'/') => self.json.extend_from_slice(&[b'\\', byte]),
                0x08 => self.json.extend_from_slice(b"\\b"),
                b'\t' => self.json.extend_from_slice(b"\\t"),
                b'\n' => self.json.extend_from_slice(b"\\n"),
                0x0C => self.json.extend_from_slice(b"\\f"),
                b'\r' => self.json.extend_from_slice(b"\\r"),
                byte => write!(self.json, "\\u{byte:04x}").expect("writing to a Vec cannot fail"),
            }
            rest = &rest[length + 1..];
        }
        self.json.extend_from_slice(rest);
        self.json.push(b'"');
        Ok(())
    }
}

fn is_escaped(byte: u8) -> bool {
    (byte < 0x20) | (byte == b'"') | (byte == b'\\') | (byte == b'/') | (byte == 0x7F)
}

/// Returns the position of the first byte that a JSON string must escape.
fn first_escaped(text: &[u8]) -> Option<usize> {
    // Without branches in a chunk, so that it is vectorized.
    let is_plain =
        |chunk: &&[u8; 16]| !chunk.iter().fold(false, |any, byte| any | is_escaped(*byte));
    let plain = 16 * text.as_chunks().0.iter().take_while(is_plain).count();
    text[plain..].iter().position(|byte| is_escaped(*byte)).map(|at| plain + at)
}

fn refuse(stack: &Stack, at: i32, why: &str) -> LuaError {
    LuaError::new(format!("Cannot serialise {}: {why}", stack.kind_name(at)))
}

#[cfg(test)]
mod tests {
    use super::super::tests::check;

    fn encodes(value: &str, json: &str) {
        check(&format!("return cjson.encode({value})"), Ok(json));
    }

    fn fails(source: &str, error: &str) {
        check(source, Err(error));
    }

    #[test]
    fn scalars_are_encoded() {
        encodes("nil", "null");
        encodes("cjson.null", "null");
        encodes("true", "true");
        encodes("12345678901234", "12345678901234");
        encodes("123456789012345", "1.2345678901234e+14");
        encodes("-0.5", "-0.5");
        encodes("0 * -1", "-0");
        encodes(
            r#""a/\"\\\0\8\9\10\11\12\13\31\127é\255""#.replace("\\255", "").as_str(),
            r#""a\/\"\\\u0000\b\t\n\u000b\f\r\u001f\u007fé""#,
        );
    }

    #[test]
    fn tables_encode_as_arrays_or_objects() {
        encodes("{}", "{}");
        encodes("{1, {2, {}}, 'x'}", r#"[1,[2,{}],"x"]"#);
        encodes("{[3] = 1}", "[null,null,1]");
        encodes("{a = {1}}", r#"{"a":[1]}"#);
        encodes("{[0] = 1}", r#"{"0":1}"#);
        encodes("{[1.5] = 1}", r#"{"1.5":1}"#);
        encodes("{[1e10] = 1}", r#"{"10000000000":1}"#);
    }

    #[test]
    fn sparse_arrays_are_rejected_or_encoded_as_objects() {
        encodes("{[10] = 1}", "[null,null,null,null,null,null,null,null,null,1]");
        fails("cjson.encode({[11] = 1})", "Cannot serialise table: excessively sparse array");
        check("cjson.encode_sparse_array(true) return cjson.encode({[11] = 1})", Ok(r#"{"11":1}"#));
        check(
            "cjson.encode_sparse_array(true, 3, 2) return cjson.encode({[3] = 1})",
            Ok("[null,null,1]"),
        );
        check("cjson.encode_sparse_array(true, 0) return #cjson.encode({[11] = 1})", Ok("53"));
    }

    #[test]
    fn non_finite_numbers_follow_the_setting() {
        fails("cjson.encode({1 / 0})", "Cannot serialise number: must not be NaN or Inf");
        let set = |how, json| {
            let source = format!(
                "cjson.encode_invalid_numbers({how}) return cjson.encode({{0 / 0, 1 / 0, -1 / 0}})"
            );
            check(&source, Ok(json));
        };
        set("true", "[nan,inf,-inf]");
        set("'null'", "[null,null,null]");
    }

    #[test]
    fn unsupported_types_are_rejected() {
        fails("cjson.encode({type})", "Cannot serialise function: type not supported");
        fails(
            "cjson.encode({[true] = 1})",
            "Cannot serialise boolean: table key must be a number or string",
        );
        fails("cjson.encode()", "bad argument #1 to 'encode' (expected 1 argument)");
    }

    #[test]
    fn nesting_is_limited_by_the_setting_and_the_lua_stack() {
        fails(
            "local t = {} t[1] = t cjson.encode(t)",
            "Cannot serialise, excessive nesting (1001)",
        );
        let deep = "cjson.encode_max_depth(10000) local t = {}";
        fails(
            &format!("{deep} t[1] = t cjson.encode(t)"),
            "Cannot serialise, excessive nesting (7998)",
        );
        fails(
            &format!("{deep} t.a = t cjson.encode(t)"),
            "Cannot serialise, excessive nesting (4000)",
        );
    }

    #[test]
    fn output_over_the_memory_limit_fails_early() {
        let long = "local s = ('x'):rep(1100000) for _ = 1, 6 do s = s .. s end";
        fails(&format!("{long} cjson.encode({{s, s, s}})"), "not enough memory");
    }
}
