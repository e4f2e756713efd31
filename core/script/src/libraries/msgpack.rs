//! The `cmsgpack` library: converts between Lua values and MessagePack.
//!
//! Matches the behaviour of lua-cmsgpack 0.4.0 in Redis 7.0: the binary and extension types are not
//! supported, and large unsigned integers decode as negative numbers.

use super::DOCUMENT_BYTES;
use super::arguments::{integer, integer_or, text, truncated};
use super::window::Window;
use crate::lua::{LuaError, LuaType, Results, Stack};

/// The nesting depth at which `cmsgpack.pack` encodes a Lua table as nil, which also terminates
/// cyclic tables.
const DEPTH_MAX: usize = 16;

pub fn push(stack: &mut Stack) {
    stack.push_table(0, 8);
    stack.set_function(-1, "pack", pack);
    stack.set_function(-1, "unpack", unpack);
    stack.set_function(-1, "unpack_one", unpack_one);
    stack.set_function(-1, "unpack_limit", unpack_limit);
    for (name, text) in [
        ("_NAME", "cmsgpack"),
        ("_VERSION", "lua-cmsgpack 0.4.0"),
        ("_COPYRIGHT", "Copyright (C) 2012, Salvatore Sanfilippo"),
        ("_DESCRIPTION", "MessagePack C implementation for Lua"),
    ] {
        stack.push_bytes(text.as_bytes());
        stack.set_field(-2, name);
    }
}

/// Implements `cmsgpack.pack`: encodes all arguments, concatenated into one string.
fn pack(stack: &mut Stack) -> Results {
    let count = stack.top();
    if count == 0 {
        return Err(LuaError::argument(0, "pack", "MessagePack pack needs input."));
    }
    if stack.reserve(count).is_err() {
        return Err(LuaError::argument(0, "pack", "Too many arguments for MessagePack pack."));
    }
    let mut packer = Packer { packed: Vec::with_capacity(DOCUMENT_BYTES), steps: 0 };
    for at in 1..=count {
        stack.push_copy(at);
        packer.write(stack, 0)?;
    }
    stack.push_bytes(&packer.packed);
    Ok(1)
}

struct Packer {
    packed: Vec<u8>,
    steps: usize,
}

impl Packer {
    /// Pops the top Lua value and encodes it as MessagePack. `depth` is the number of enclosing
    /// tables.
    fn write(&mut self, stack: &mut Stack, depth: usize) -> Result<(), LuaError> {
        self.step(stack)?;
        match stack.kind(-1) {
            LuaType::String => self.write_string(stack)?,
            LuaType::Boolean => self.packed.push(0xC2 + u8::from(stack.truth(-1))),
            LuaType::Number => self.write_number(stack.number(-1).unwrap_or_default()),
            LuaType::Table if depth < DEPTH_MAX => self.write_table(stack, depth)?,
            _ => self.packed.push(0xC0),
        }
        stack.pop(1);
        Ok(())
    }

    fn step(&mut self, stack: &Stack) -> Result<(), LuaError> {
        self.steps += 1;
        stack.spend(self.steps, self.packed.len())
    }

    fn write_string(&mut self, stack: &Stack) -> Result<(), LuaError> {
        let bytes = stack.bytes(-1).unwrap_or_default();
        if bytes.len() > 1000 {
            // For shorter strings, the periodic check of the memory limit is enough.
            stack.afford(self.packed.len() + bytes.len())?;
        }
        match bytes.len() {
            length @ ..32 => self.packed.push(0xA0 | length as u8),
            length @ ..0x100 => self.packed.extend_from_slice(&[0xD9, length as u8]),
            length => self.write_length(length, 0xDA),
        }
        self.packed.extend_from_slice(bytes);
        Ok(())
    }

    /// Writes a MessagePack header: the type byte `code` and a 16-bit length, or `code + 1` and a
    /// 32-bit length if needed.
    fn write_length(&mut self, length: usize, code: u8) {
        match u16::try_from(length) {
            Ok(length) => self.write_coded(code, length.to_be_bytes()),
            Err(_) => self.write_coded(code + 1, (length as u32).to_be_bytes()),
        }
    }

    fn write_coded<const N: usize>(&mut self, code: u8, bytes: [u8; N]) {
        self.packed.push(code);
        self.packed.extend_from_slice(&bytes);
    }

    /// Writes a number in its shortest lossless MessagePack encoding.
    fn write_number(&mut self, number: f64) {
        let integer = truncated(number);
        if integer as f64 != number {
            return match number as f32 {
                short if f64::from(short) == number => self.write_coded(0xCA, short.to_be_bytes()),
                _ => self.write_coded(0xCB, number.to_be_bytes()),
            };
        }
        match integer {
            -0x20..=0x7F => self.packed.push(integer as u8),
            0x80..=0xFF => self.write_coded(0xCC, [integer as u8]),
            0x100..=0xFFFF => self.write_coded(0xCD, (integer as u16).to_be_bytes()),
            0x1_0000..=0xFFFF_FFFF => self.write_coded(0xCE, (integer as u32).to_be_bytes()),
            0x1_0000_0000.. => self.write_coded(0xCF, integer.to_be_bytes()),
            -0x80..=-0x21 => self.write_coded(0xD0, [integer as u8]),
            -0x8000..=-0x81 => self.write_coded(0xD1, (integer as u16).to_be_bytes()),
            -0x8000_0000..=-0x8001 => self.write_coded(0xD2, (integer as u32).to_be_bytes()),
            ..=-0x8000_0001 => self.write_coded(0xD3, integer.to_be_bytes()),
        }
    }

    fn write_table(&mut self, stack: &mut Stack, depth: usize) -> Result<(), LuaError> {
        stack.reserve(4)?;
        let (count, is_list) = self.measure(stack)?;
        let (short_code, long_code) = if is_list { (0x90, 0xDC) } else { (0x80, 0xDE) };
        match count {
            ..16 => self.packed.push(short_code | count as u8),
            _ => self.write_length(count, long_code),
        }
        if is_list {
            for index in 1..=count {
                stack.get_element(-1, index);
                self.write(stack, depth + 1)?;
            }
            return Ok(());
        }
        stack.push_nil();
        while stack.next(-2) {
            stack.push_copy(-2);
            self.write(stack, depth + 1)?;
            self.write(stack, depth + 1)?;
        }
        Ok(())
    }

    /// Returns the number of entries in the table on top of the stack, and whether its keys are
    /// exactly 1 to n.
    fn measure(&mut self, stack: &mut Stack) -> Result<(usize, bool), LuaError> {
        let (mut count, mut last, mut is_list) = (0, 0.0_f64, true);
        stack.push_nil();
        while stack.next(-2) {
            self.step(stack)?;
            stack.pop(1);
            count += 1;
            let index = (stack.kind(-1) == LuaType::Number).then(|| stack.number(-1)).flatten();
            match index {
                Some(index) if index >= 1.0 && index.fract() == 0.0 => last = last.max(index),
                _ => is_list = false,
            }
        }
        Ok((count, is_list && last == count as f64))
    }
}

fn unpack(stack: &mut Stack) -> Results {
    unpack_some(stack, 0, 0)
}

/// Implements `cmsgpack.unpack_one`: returns the next offset, then the value at the given offset.
fn unpack_one(stack: &mut Stack) -> Results {
    let offset = integer_or(stack, 2, 0)?;
    unpack_some(stack, 1, offset)
}

fn unpack_limit(stack: &mut Stack) -> Results {
    let limit = integer(stack, 2)?;
    let offset = integer_or(stack, 3, 0)?;
    unpack_some(stack, limit, offset)
}

/// Decodes up to `limit` MessagePack values from byte `offset` of the first Lua argument. Returns
/// to Lua the next offset (-1 at the end of the input), then the values. If `limit` and `offset`
/// are both 0, returns all values and no offset.
fn unpack_some(stack: &mut Stack, limit: i64, offset: i64) -> Results {
    stack.set_top(stack.top().min(1));
    text(stack, 1)?;
    let length = stack.len(1);
    let shown = offset as i32;
    if limit < 0 || offset < 0 {
        let what =
            format!("Invalid request to unpack with offset of {shown} and limit of {length}.");
        return Err(LuaError::new(what));
    }
    if offset as usize > length {
        let what = format!("Start offset {shown} greater than input length {length}.");
        return Err(LuaError::new(what));
    }
    let is_all = limit == 0 && offset == 0;
    let limit = if is_all { i64::MAX } else { limit };
    let mut unpacker = Unpacker::new(offset as usize);
    let mut count = 0;
    while unpacker.input.position() < length && i64::from(count) < limit {
        unpacker.push_value(stack)?;
        count += 1;
    }
    if is_all {
        return Ok(count);
    }
    reserve(stack, "in function mp_unpack_full")?;
    let end = unpacker.input.position();
    stack.push_number(if end == length { -1.0 } else { end as f64 });
    stack.insert(2);
    Ok(count + 1)
}

fn reserve(stack: &mut Stack, what: &str) -> Result<(), LuaError> {
    stack.reserve(1).map_err(|_| LuaError::new(format!("stack overflow ({what})")))
}

/// Small, because `unpack_one` may read a single byte of a long string.
const WINDOW_BYTES: usize = 512;

/// A MessagePack decoder for the string that a script passed as the first argument.
struct Unpacker {
    input: Window<WINDOW_BYTES>,
    steps: usize,
}

/// The result of reading one MessagePack item.
enum MsgpackItem {
    /// A decoded MessagePack scalar, already pushed on the Lua stack.
    Plain,
    /// The header of a MessagePack array with this many elements. `Map` is the same for key-value
    /// pairs.
    List(usize),
    Map(usize),
}

/// A Lua table that the MessagePack decoder is still filling. It is on the Lua stack, with the
/// index or key of the next value above it.
struct UnpackFrame {
    is_map: bool,
    /// The items of this MessagePack array or map that are still to be read. For a map, keys and
    /// values both count.
    left: usize,
    /// The total number of elements, if the MessagePack container being decoded is an array.
    length: usize,
}

impl Unpacker {
    fn new(at: usize) -> Unpacker {
        Unpacker { input: Window::new(at), steps: 0 }
    }

    /// Decodes one MessagePack value and pushes it on the Lua stack. Uses an explicit stack instead
    /// of recursion, because the script controls the nesting depth.
    fn push_value(&mut self, stack: &mut Stack) -> Result<(), LuaError> {
        let mut open: Vec<UnpackFrame> = Vec::new();
        loop {
            self.steps += 1;
            stack.spend(self.steps, 0)?;
            let item = self.read(stack)?;
            let mut is_whole = matches!(item, MsgpackItem::Plain);
            match item {
                MsgpackItem::Plain => {}
                MsgpackItem::List(length) => {
                    stack.push_table(0, 0);
                    reserve(stack, "in function mp_decode_to_lua_array")?;
                    open.push(UnpackFrame { is_map: false, left: length, length });
                }
                MsgpackItem::Map(length) => {
                    stack.push_table(0, 0);
                    open.push(UnpackFrame { is_map: true, left: 2 * length, length });
                }
            }
            while let Some(innermost) = open.last_mut() {
                if is_whole {
                    innermost.put(stack)?;
                }
                if innermost.left > 0 {
                    innermost.push_index(stack);
                    break;
                }
                open.pop();
                is_whole = true;
            }
            if open.is_empty() {
                return Ok(());
            }
        }
    }

    fn read(&mut self, stack: &mut Stack) -> Result<MsgpackItem, LuaError> {
        let [code] = self.take(stack)?;
        reserve(stack, "too many return values at once; use unpack_one or unpack_limit instead.")?;
        match code {
            0x00..=0x7F | 0xE0.. => stack.push_number((code as i8).into()),
            0x80..=0x8F => return Ok(MsgpackItem::Map((code & 0xF).into())),
            0x90..=0x9F => return Ok(MsgpackItem::List((code & 0xF).into())),
            0xA0..=0xBF => self.push_string(stack, (code & 0x1F).into())?,
            0xC0 => stack.push_nil(),
            0xC2 | 0xC3 => stack.push_boolean(code == 0xC3),
            0xCA => stack.push_number(f32::from_be_bytes(self.take(stack)?).into()),
            0xCB => stack.push_number(f64::from_be_bytes(self.take(stack)?)),
            0xCC => stack.push_number(u8::from_be_bytes(self.take(stack)?).into()),
            0xCD => stack.push_number(u16::from_be_bytes(self.take(stack)?).into()),
            0xCE => stack.push_number(u32::from_be_bytes(self.take(stack)?).into()),
            0xD0 => stack.push_number(i8::from_be_bytes(self.take(stack)?).into()),
            0xD1 => stack.push_number(i16::from_be_bytes(self.take(stack)?).into()),
            0xD2 => stack.push_number(i32::from_be_bytes(self.take(stack)?).into()),
            0xCF | 0xD3 => stack.push_number(i64::from_be_bytes(self.take(stack)?) as f64),
            0xD9 => {
                let [length] = self.take(stack)?;
                self.push_string(stack, length.into())?;
            }
            0xDA | 0xDB => {
                let length = self.take_length(stack, code)?;
                self.push_string(stack, length)?;
            }
            0xDC | 0xDD => return self.take_length(stack, code).map(MsgpackItem::List),
            0xDE | 0xDF => return self.take_length(stack, code).map(MsgpackItem::Map),
            _ => return Err(LuaError::new("Bad data format in input.")),
        }
        Ok(MsgpackItem::Plain)
    }

    /// Reads the length of a MessagePack string, array or map: 16 bits if its type byte `code` is
    /// even, and otherwise 32.
    fn take_length(&mut self, stack: &Stack, code: u8) -> Result<usize, LuaError> {
        Ok(match code % 2 {
            0 => u16::from_be_bytes(self.take(stack)?).into(),
            _ => u32::from_be_bytes(self.take(stack)?) as usize,
        })
    }

    fn push_string(&mut self, stack: &mut Stack, length: usize) -> Result<(), LuaError> {
        let start = self.input.position();
        let end = start + length;
        match self.input.copied().get(..length) {
            Some(text) => stack.push_bytes(text),
            None if end > stack.len(1) => return Err(missing()),
            None => stack.push_part(1, start..end)?,
        }
        self.input.skip(length);
        Ok(())
    }

    #[inline]
    fn take<const N: usize>(&mut self, stack: &Stack) -> Result<[u8; N], LuaError> {
        if self.input.copied().len() < N {
            self.input.fill(stack);
        }
        let taken = *self.input.copied().first_chunk().ok_or_else(missing)?;
        self.input.skip(N);
        Ok(taken)
    }
}

fn missing() -> LuaError {
    LuaError::new("Missing bytes in input.")
}

impl UnpackFrame {
    /// Pops a decoded MessagePack value into the Lua table being filled. A map key stays on the
    /// stack until its value is read.
    fn put(&mut self, stack: &mut Stack) -> Result<(), LuaError> {
        self.left -= 1;
        if self.is_map && self.left % 2 == 1 {
            // This is a key. Its value comes next.
            return Ok(());
        }
        let what = match stack.kind(-2) {
            LuaType::Nil => "nil",
            LuaType::Number if stack.number(-2).is_some_and(f64::is_nan) => "NaN",
            _ => "",
        };
        if !what.is_empty() {
            stack.push_bytes(format!("table index is {what}").as_bytes());
            return Err(LuaError::Value);
        }
        stack.set(-3);
        Ok(())
    }

    fn push_index(&self, stack: &mut Stack) {
        if !self.is_map {
            stack.push_number((self.length - self.left + 1) as f64);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(source: &str, result: Result<&[u8], &str>) {
        let found = crate::testing::run("cmsgpack", push, source);
        assert_eq!(found, result.map(<[u8]>::to_vec).map_err(str::to_owned), "{source}");
    }

    #[test]
    fn values_may_cross_the_end_of_the_window() {
        let source = "for shift = 0, 600 do
                local values = {('x'):rep(shift), 0.1, 'text', 70000, ('y'):rep(700), 3}
                local copy = cmsgpack.unpack(cmsgpack.pack(values))
                for at = 1, #values do assert(copy[at] == values[at]) end
            end
            return 'same'";
        check(source, Ok(b"same"));
    }

    fn packs(values: &str, packed: &[u8]) {
        check(&format!("return cmsgpack.pack({values})"), Ok(packed));
    }

    fn unpacks(source: &str, text: &str) {
        let joined = "local function join(...) local t = {...} for i = 1, select('#', ...) do t[i] = tostring(t[i]) end \
                      return table.concat(t, ' ') end";
        check(&format!("{joined} return join({source})"), Ok(text.as_bytes()));
    }

    fn fails(source: &str, error: &str) {
        check(source, Err(&format!("user_script:1: {error}")));
    }

    #[test]
    fn numbers_use_the_shortest_encoding() {
        packs("0, 127, -1, -32", &[0, 127, 0xFF, 0xE0]);
        packs("128, 255, 256", &[0xCC, 128, 0xCC, 255, 0xCD, 1, 0]);
        packs("65536, 2^32", &[0xCE, 0, 1, 0, 0, 0xCF, 0, 0, 0, 1, 0, 0, 0, 0]);
        packs("-33, -128, -129", &[0xD0, 0xDF, 0xD0, 0x80, 0xD1, 0xFF, 0x7F]);
        packs(
            "-32769, -2^31 - 1",
            &[0xD2, 255, 255, 127, 255, 0xD3, 255, 255, 255, 255, 127, 255, 255, 255],
        );
        packs("0.5, 2^63", &[0xCA, 0x3F, 0, 0, 0, 0xCA, 0x5F, 0, 0, 0]);
        packs("0.1", &[0xCB, 0x3F, 0xB9, 0x99, 0x99, 0x99, 0x99, 0x99, 0x9A]);
    }

    #[test]
    fn strings_tables_booleans_and_nil_are_packed() {
        packs("nil, false, true, type", &[0xC0, 0xC2, 0xC3, 0xC0]);
        packs("'ab', {}, {1, {2}}, {a = 1}", b"\xA2ab\x90\x92\x01\x91\x02\x81\xA1a\x01");
        packs("{[2] = 1}", &[0x81, 2, 1]);
        let start = |value: &str, start: &[u8]| {
            check(&format!("return cmsgpack.pack({value}):sub(1, {})", start.len()), Ok(start));
        };
        start("('x'):rep(32)", &[0xD9, 32, b'x']);
        start("('x'):rep(256)", &[0xDA, 1, 0, b'x']);
        start("('x'):rep(65536)", &[0xDB, 0, 1, 0, 0, b'x']);
        start("{1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16}", &[0xDC, 0, 16, 1]);
        fails("cmsgpack.pack()", "bad argument #0 to 'pack' (MessagePack pack needs input.)");
    }

    #[test]
    fn tables_nested_sixteen_deep_pack_as_nil() {
        let packed = [[0x91; 16].as_slice(), &[0xC0]].concat();
        check("local t = {} t[1] = t return cmsgpack.pack(t)", Ok(&packed));
    }

    #[test]
    fn pack_and_unpack_round_trip() {
        let values =
            "nil, true, -1, 200, -200, 70000, -70000, 2^40, -2^40, 0.5, 0.1, 'ab', ('x'):rep(40)";
        let text = "nil true -1 200 -200 70000 -70000 1099511627776 -1099511627776 0.5 0.1 ab";
        unpacks(
            &format!("cmsgpack.unpack(cmsgpack.pack({values}))"),
            &format!("{text} {}", "x".repeat(40)),
        );
        let table = "cmsgpack.unpack(cmsgpack.pack({1, {a = {}, b = 'c'}, 3}))";
        unpacks(&format!("#{table}, {table}[2].b, #{table}[2].a"), "3 c 0");
        unpacks("cmsgpack.unpack('\\207\\255\\255\\255\\255\\255\\255\\255\\255')", "-1");
    }

    #[test]
    fn partial_unpack_returns_the_next_offset() {
        unpacks("cmsgpack.unpack_one('abc')", "1 97");
        unpacks("cmsgpack.unpack_one('abc', 2)", "-1 99");
        unpacks("cmsgpack.unpack_limit('abc', 2, 0)", "2 97 98");
        unpacks("cmsgpack.unpack_limit('abc', 0, 1)", "1");
        unpacks("cmsgpack.unpack_limit('abc', 0)", "97 98 99");
        fails("cmsgpack.unpack_one('abc', 4)", "Start offset 4 greater than input length 3.");
        fails(
            "cmsgpack.unpack_one('abc', -1)",
            "Invalid request to unpack with offset of -1 and limit of 3.",
        );
    }

    #[test]
    fn invalid_input_is_rejected() {
        for (packed, error) in [
            ("\\193", "Bad data format in input."),
            ("\\162a", "Missing bytes in input."),
            ("\\221\\255\\255\\255\\255\\1", "Missing bytes in input."),
            ("\\219\\255\\255\\255\\255a", "Missing bytes in input."),
        ] {
            fails(&format!("cmsgpack.unpack('{packed}')"), error);
        }
        check("cmsgpack.unpack('\\129\\192\\1')", Err("table index is nil"));
        check("cmsgpack.unpack('\\129\\202\\127\\192\\0\\0\\1')", Err("table index is NaN"));
    }

    #[test]
    fn lua_stack_limits_nesting_and_result_count() {
        unpacks("type(cmsgpack.unpack(('\\145'):rep(3990) .. '\\1'))", "table");
        fails(
            "cmsgpack.unpack(('\\145'):rep(4010) .. '\\1')",
            "stack overflow (in function mp_decode_to_lua_array)",
        );
        fails(
            "cmsgpack.unpack(('\\1'):rep(8010))",
            "stack overflow (too many return values at once; use unpack_one or unpack_limit instead.)",
        );
    }

    #[test]
    fn output_over_the_memory_limit_fails_early() {
        let long = "local s = ('x'):rep(1100000) for _ = 1, 6 do s = s .. s end";
        fails(&format!("{long} cmsgpack.pack(s, s, s)"), "not enough memory");
    }
}
