//! Converts replies to Lua values, and Lua values to replies.

use ringfort_resp::error::Error;
use ringfort_resp::text::number::parse_integer;
use ringfort_resp::{Protocol, Reply};

use crate::libraries::arguments::truncated;
use crate::lua::{LuaError, LuaType, Stack};

/// Converts the first RESP reply in `bytes` to a Lua value and pushes it. Returns the remaining
/// bytes. This process wrote the reply, so it is well-formed, but it may have been truncated at the
/// size limit.
pub fn push<'r>(stack: &mut Stack, bytes: &'r [u8]) -> Result<&'r [u8], LuaError> {
    stack.reserve(8)?;
    let Some(end) = memchr::memchr(b'\r', bytes) else {
        return Err(LuaError::new("not enough memory"));
    };
    let (kind, line, rest) = (bytes[0], &bytes[1..end], &bytes[end + 2..]);
    let count = || parse_integer(line).unwrap_or(-1);
    let text = |skipped: usize| {
        let length = count() as usize;
        (&rest[skipped.min(length)..length], &rest[length + 2..])
    };
    match kind {
        b'$' if count() >= 0 => {
            let (text, rest) = text(0);
            stack.push_bytes(text);
            return Ok(rest);
        }
        b':' => stack.push_number(parse_integer(line).unwrap_or_default() as f64),
        b'+' => push_field(stack, "ok", |stack| stack.push_bytes(line)),
        b'-' => push_error(stack, line, true),
        b'*' | b'>' if count() >= 0 => return push_list(stack, count() as usize, rest),
        b'$' | b'*' => stack.push_boolean(false),
        b'_' => stack.push_nil(),
        b'#' => stack.push_boolean(line == b"t"),
        b',' => push_field(stack, "double", |stack| stack.push_number(double(line))),
        b'(' => push_field(stack, "big_number", |stack| stack.push_bytes(line)),
        b'=' => {
            let (text, rest_after) = text(4);
            push_field(stack, "verbatim_string", |stack| {
                push_field(stack, "string", |stack| stack.push_bytes(text));
                stack.push_bytes(&rest[..3]);
                stack.set_field(-2, "format");
            });
            return Ok(rest_after);
        }
        b'%' | b'~' => {
            let is_map = kind == b'%';
            stack.push_table(0, 1);
            let rest = push_keyed(stack, count().max(0) as usize, rest, is_map)?;
            stack.set_field(-2, if is_map { "map" } else { "set" });
            return Ok(rest);
        }
        // Scripts do not see attributes.
        b'|' => {
            let rest = push_keyed(stack, count().max(0) as usize, rest, true)?;
            stack.pop(1);
            return push(stack, rest);
        }
        _ => unreachable!("invalid RESP type byte {}", kind.escape_ascii()),
    }
    Ok(rest)
}

fn double(line: &[u8]) -> f64 {
    std::str::from_utf8(line).ok().and_then(|text| text.parse().ok()).unwrap_or(f64::NAN)
}

fn push_list<'r>(
    stack: &mut Stack,
    count: usize,
    mut rest: &'r [u8],
) -> Result<&'r [u8], LuaError> {
    stack.push_table(count, 0);
    for index in 1..=count {
        stack.spend(index, rest.len())?;
        rest = match split_short_string(rest) {
            Some((text, rest)) => {
                stack.push_bytes(text);
                rest
            }
            None => push(stack, rest)?,
        };
        stack.set_element(-2, index);
    }
    Ok(rest)
}

/// Splits off a bulk string of less than 100 bytes, as most elements are.
#[inline]
fn split_short_string(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = match bytes {
        [b'$', ones @ b'0'..=b'9', b'\r', _, rest @ ..] => (ones - b'0', rest),
        [b'$', tens @ b'0'..=b'9', ones, b'\r', _, rest @ ..] => {
            ((tens - b'0') * 10 + (ones - b'0'), rest)
        }
        _ => return None,
    };
    let (text, rest) = rest.split_at_checked(length.into())?;
    Some((text, rest.get(2..)?))
}

/// Parses `count` entries of a RESP map (if `is_map`) or set from `rest`, and pushes them as a Lua
/// table. Set members become keys with the value `true`. Returns the remaining bytes.
fn push_keyed<'r>(
    stack: &mut Stack,
    count: usize,
    mut rest: &'r [u8],
    is_map: bool,
) -> Result<&'r [u8], LuaError> {
    stack.push_table(0, count);
    for index in 1..=count {
        stack.spend(index, rest.len())?;
        rest = push(stack, rest)?;
        if is_map {
            rest = push(stack, rest)?;
        } else {
            stack.push_boolean(true);
        }
        if stack.kind(-2) == LuaType::Nil {
            stack.pop(2);
        } else {
            stack.set(-3);
        }
    }
    Ok(rest)
}

/// Pushes a table with the single field `name`. The closure `value` pushes that field's value.
fn push_field(stack: &mut Stack, name: &str, value: impl FnOnce(&mut Stack)) {
    stack.push_table(0, 1);
    value(stack);
    stack.set_field(-2, name);
}

/// Pushes an error table, `{err = text}`. `is_counted` marks an error that is already in the error
/// statistics, so that it is not counted again if the script returns it.
pub fn push_error(stack: &mut Stack, text: &[u8], is_counted: bool) {
    push_field(stack, "err", |stack| stack.push_bytes(text));
    if is_counted {
        stack.push_boolean(true);
        stack.set_field(-2, IS_COUNTED);
    }
}

const IS_COUNTED: &str = "ignore_error_stats_update";

/// Returns whether the error table on top of the stack is marked as already counted in the error
/// statistics.
pub fn is_counted(stack: &mut Stack) -> bool {
    stack.get_field(-1, IS_COUNTED);
    let is_counted = stack.truth(-1);
    stack.pop(1);
    is_counted
}

/// Pops the top Lua value and writes it as a RESP reply. `protocol` is the RESP version selected by
/// the script, which determines how booleans are converted. Returns whether the value is an error
/// that the error statistics have already counted. Fails if the script is aborted meanwhile.
pub fn write(stack: &mut Stack, reply: &mut Reply, protocol: Protocol) -> Result<bool, LuaError> {
    let mut conversion = Conversion { protocol, values: 0, abort: None };
    let is_counted = write_value(stack, reply, &mut conversion);
    conversion.abort.map_or(Ok(is_counted), Err)
}

/// The state of a conversion. An abort is kept here, because results would enlarge the frames of a
/// recursion that is thousands of levels deep.
struct Conversion {
    protocol: Protocol,
    /// The number of values so far.
    values: usize,
    abort: Option<LuaError>,
}

impl Conversion {
    /// Counts an element, lets the script yield now and then, and returns whether to continue.
    fn continues(&mut self, stack: &Stack, reply: &mut Reply) -> bool {
        self.values += 1;
        if self.values.is_multiple_of(10_000) && self.abort.is_none() {
            self.abort = stack.pulse().err();
        }
        self.abort.is_none() && reply.has_room()
    }
}

fn write_value(stack: &mut Stack, reply: &mut Reply, conversion: &mut Conversion) -> bool {
    let mut is_known_error = false;
    if stack.reserve(6).is_err() || !reply.has_room() {
        reply.error(&Error::new("ERR reached lua stack limit"));
        stack.pop(1);
        return false;
    }
    match stack.kind(-1) {
        LuaType::String => reply.bulk(stack.bytes(-1).unwrap_or_default()),
        LuaType::Number => reply.int(truncated(stack.number(-1).unwrap_or_default())),
        LuaType::Boolean => match (conversion.protocol, stack.truth(-1)) {
            (Protocol::Resp3, value) => reply.boolean(value),
            (Protocol::Resp2, true) => reply.int(1),
            (Protocol::Resp2, false) => reply.null(),
        },
        LuaType::Table => is_known_error = write_table(stack, reply, conversion),
        _ => reply.null(),
    }
    stack.pop(1);
    is_known_error
}

/// Writes the table on top of the stack as a reply, without popping it. A field such as `err`, `ok`
/// or `map` selects the reply type. The default is an array. Returns whether it is an error that
/// has already been counted.
fn write_table(stack: &mut Stack, reply: &mut Reply, conversion: &mut Conversion) -> bool {
    if is_short_list(stack) {
        write_list(stack, reply, conversion);
        return false;
    }
    let mut has = |name, kind| {
        stack.get_field(-1, name);
        let has = stack.kind(-1) == kind;
        if !has {
            stack.pop(1);
        }
        has
    };
    if has("err", LuaType::String) {
        reply.error_line(stack.bytes(-1).unwrap_or_default());
        stack.pop(1);
        return is_counted(stack);
    }
    if has("ok", LuaType::String) {
        reply.simple_line(stack.bytes(-1).unwrap_or_default());
    } else if has("double", LuaType::Number) {
        reply.double(stack.number(-1).unwrap_or_default());
    } else if has("big_number", LuaType::String) {
        let digits = String::from_utf8_lossy(stack.bytes(-1).unwrap_or_default());
        reply.big_number(&digits.replace(['\r', '\n'], " "));
    } else if has("verbatim_string", LuaType::Table) {
        stack.get_field(-1, "format");
        stack.get_field(-2, "string");
        let format = stack.bytes(-2).and_then(|format| std::str::from_utf8(format).ok());
        let format = format.filter(|format| format.len() == 3).unwrap_or("txt");
        reply.verbatim(format, stack.bytes(-1).unwrap_or_default());
        stack.pop(2);
    } else if has("map", LuaType::Table) {
        write_keyed(stack, reply, conversion, true);
    } else if has("set", LuaType::Table) {
        write_keyed(stack, reply, conversion, false);
    } else {
        write_list(stack, reply, conversion);
        return false;
    }
    stack.pop(1);
    false
}

/// Returns whether the table on top of the stack has only a few keys, which are all numbers. That
/// takes less time than looking up each name that selects a reply type.
fn is_short_list(stack: &mut Stack) -> bool {
    const KEYS_MAX: usize = 8;
    stack.get_element(-1, KEYS_MAX + 1);
    // That nil is also the key with which the iteration starts.
    if stack.kind(-1) == LuaType::Nil {
        for _ in 0..=KEYS_MAX {
            if !stack.next(-2) {
                return true;
            }
            stack.pop(1);
            if stack.kind(-1) != LuaType::Number {
                break;
            }
        }
    }
    stack.pop(1);
    false
}

/// Writes the table on top of the stack as an array, up to its first nil element.
fn write_list(stack: &mut Stack, reply: &mut Reply, conversion: &mut Conversion) {
    let is_present = |index: &usize| {
        stack.get_element(-1, *index);
        let is_present = stack.kind(-1) != LuaType::Nil;
        stack.pop(1);
        is_present
    };
    let count = (1..).take_while(is_present).count();
    reply.array(count);
    for index in 1..=count {
        stack.get_element(-1, index);
        write_value(stack, reply, conversion);
        if !conversion.continues(stack, reply) {
            return;
        }
    }
}

/// Writes the table on top of the stack as a map, or writes its keys as a set.
fn write_keyed(stack: &mut Stack, reply: &mut Reply, conversion: &mut Conversion, is_map: bool) {
    let mut count = 0;
    stack.push_nil();
    while stack.next(-2) {
        stack.pop(1);
        count += 1;
    }
    if is_map {
        reply.map(count)
    } else {
        reply.set(count)
    }
    stack.push_nil();
    while stack.next(-2) {
        stack.push_copy(-2);
        write_value(stack, reply, conversion);
        if is_map {
            write_value(stack, reply, conversion);
        } else {
            stack.pop(1)
        }
        if !conversion.continues(stack, reply) {
            stack.pop(1);
            return;
        }
    }
}
