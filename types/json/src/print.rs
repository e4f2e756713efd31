//! Writes values as JSON text, with the same bytes as Redis.

use ringfort_core::command::{cost, growth};
use ringfort_resp::error::{CommandResult, Error};

use crate::value::packed::{self, CONTAINER_HEAD_BYTES};
use crate::value::{Kind, Node, Number};

/// Paths can select a value many times, and indentation multiplies its size.
const REPLY_BYTES_MAX: usize = 1 << 30;
/// Text beyond this multiple of the values' size must fit `maxmemory`.
const UNRESERVED_FACTOR: usize = 16;
/// The time to print a byte of a value.
const NS_PER_BYTE: usize = 3;
/// A plain string of up to this packed size is copied with a fixed length.
const FIXED_COPY_BYTES: usize = 32;

/// Checks a reply that holds `bytes` of values or text. Fails above 1 GiB, or if printing it would
/// exceed the thread's cost limit.
pub fn check_reply(bytes: usize) -> CommandResult {
    if bytes > REPLY_BYTES_MAX {
        return Err(Error::state("ERR the JSON reply would exceed 1 GiB"));
    }
    cost::check(bytes, NS_PER_BYTE)
}

/// Fails if the `text_bytes` for values of `value_bytes` are mostly white space, and do not fit the memory.
pub fn reserve_text(text_bytes: usize, value_bytes: usize) -> CommandResult {
    growth::reserve(text_bytes.saturating_sub(UNRESERVED_FACTOR * value_bytes))
}

/// Returns a value as JSON text without white space. The caller checks the size.
pub fn text(node: Node) -> Vec<u8> {
    let mut out = Vec::with_capacity(text_capacity(node.memory_bytes()));
    value(&mut out, node);
    out
}

/// Estimates the length of the text of values that take `memory_bytes`.
#[inline]
fn text_capacity(memory_bytes: usize) -> usize {
    memory_bytes * 3 / 2 + 64
}

/// Appends a value as JSON text without white space.
pub fn value(out: &mut Vec<u8>, node: Node) {
    match node {
        Node::Packed(bytes) => packed_value(out, bytes, bytes.len()),
        Node::Large(large) => {
            let [open, close] = brackets(large.is_object());
            out.push(open);
            for (index, run) in large.runs().enumerate() {
                if index > 0 {
                    out.push(b',');
                }
                if let Some(child) = &run.child {
                    name(out, &run.bytes);
                    value(out, Node::Large(child));
                } else {
                    items(out, &run.bytes, run.bytes.len(), large.is_object());
                }
            }
            out.push(close);
        }
    }
}

/// Writes the value in the first `size` of `bytes`.
#[inline(always)]
fn packed_value(out: &mut Vec<u8>, bytes: &[u8], size: usize) {
    let value = &bytes[..size];
    if let Some((digits, places)) = packed::decimal(value) {
        return decimal(out, digits, places);
    }
    match packed::kind(value) {
        Kind::Null => out.extend_from_slice(b"null"),
        Kind::Boolean(true) => out.extend_from_slice(b"true"),
        Kind::Boolean(false) => out.extend_from_slice(b"false"),
        Kind::Number(Number::Integer(it)) => decimal(out, it, 0),
        Kind::Number(it) => number(out, it),
        Kind::String(text) if packed::is_plain_string(value) => plain_string(out, text),
        Kind::String(text) => string(out, text),
        kind @ (Kind::Array | Kind::Object) => {
            let is_object = matches!(kind, Kind::Object);
            let [open, close] = brackets(is_object);
            out.push(open);
            items(out, &bytes[CONTAINER_HEAD_BYTES..], size - CONTAINER_HEAD_BYTES, is_object);
            out.push(close);
        }
    }
}

/// Returns the opening and the closing bracket of an object or an array.
pub fn brackets(is_object: bool) -> [u8; 2] {
    if is_object { *b"{}" } else { *b"[]" }
}

/// Writes the packed items in the first `len` of `bytes`, with commas between them. The other bytes
/// let a short string be copied with a fixed length, which takes no call.
pub fn items(out: &mut Vec<u8>, bytes: &[u8], len: usize, is_object: bool) {
    let mut at = 0;
    let mut is_name = is_object;
    while at < len {
        let rest = &bytes[at..];
        let separator = if is_name { b':' } else { b',' };
        let size = packed::size(rest);
        match rest.first_chunk::<FIXED_COPY_BYTES>() {
            Some(chunk) if packed::is_plain_string(chunk) && size <= chunk.len() => {
                let start = out.len();
                out.extend_from_slice(chunk);
                // The quotation mark replaces the tag.
                out[start] = b'"';
                out.truncate(start + size);
                out.extend_from_slice(&[b'"', separator]);
            }
            _ => {
                packed_value(out, rest, size);
                out.push(separator);
            }
        }
        at += size;
        is_name = is_object && !is_name;
    }
    if len > 0 {
        out.pop();
    }
}

/// Writes a member's name with its colon, or nothing for an element.
pub fn name(out: &mut Vec<u8>, packed_name: &[u8]) {
    if !packed_name.is_empty() {
        value(out, Node::Packed(packed_name));
        out.push(b':');
    }
}

fn plain_string(out: &mut Vec<u8>, text: &[u8]) {
    out.push(b'"');
    out.extend_from_slice(text);
    out.push(b'"');
}

fn string(out: &mut Vec<u8>, text: &[u8]) {
    out.push(b'"');
    for part in text.split_inclusive(|byte| packed::needs_escape(*byte)) {
        let (&last, plain) = part.split_last().expect("parts are not empty");
        out.extend_from_slice(plain);
        match b"\"\\\x08\x0c\n\r\t".iter().position(|byte| *byte == last) {
            Some(index) => out.extend_from_slice(&[b'\\', b"\"\\bfnrt"[index]]),
            None if last < b' ' => out.extend_from_slice(format!("\\u{last:04x}").as_bytes()),
            None => out.push(last),
        }
    }
    out.push(b'"');
}

/// Appends a number. A float gets the shortest spelling that parses to it again.
#[inline]
pub fn number(out: &mut Vec<u8>, number: Number) {
    match number {
        Number::Integer(it) => decimal(out, it, 0),
        Number::Unsigned(it) => out.extend_from_slice(it.to_string().as_bytes()),
        // `serde_json` would write `1e+30`, where Redis has `1e30`.
        Number::Float(it) => out.extend_from_slice(ryu::Buffer::new().format_finite(it).as_bytes()),
    }
}

/// Writes `digits` with a point before the last `places` of them, unless that is 0.
#[inline(always)]
fn decimal(out: &mut Vec<u8>, digits: i64, places: usize) {
    const END: usize = 24;
    let mut text = [0; 2 * END];
    let mut start = END;
    let mut rest = digits.unsigned_abs();
    let mut prepend = |byte| {
        start -= 1;
        text[start] = byte;
    };
    for written in 1.. {
        prepend(b'0' + (rest % 10) as u8);
        rest /= 10;
        if written == places {
            prepend(b'.');
        } else if rest == 0 && written > places {
            break;
        }
    }
    if digits < 0 {
        prepend(b'-');
    }
    let end = out.len() + END - start;
    out.extend_from_slice(&text[start..start + END]);
    out.truncate(end);
}

/// The white space of JSON.GET.
#[derive(Clone, Copy, Default)]
pub struct Layout<'a> {
    /// Written after `newline`, once per level of nesting.
    pub indent: &'a [u8],
    /// Written before each item, and before the closing bracket of a container with items.
    pub newline: &'a [u8],
    /// Written after the colon of a member.
    pub space: &'a [u8],
}

/// Writes values, and containers of values, in a layout.
pub struct Printer<'a> {
    /// The text so far.
    pub out: Vec<u8>,
    layout: Layout<'a>,
    depth: usize,
    value_bytes: usize,
}

impl<'a> Printer<'a> {
    /// Fails if values of `bytes` are too much for a reply.
    pub fn new(layout: Layout<'a>, bytes: usize) -> Result<Printer<'a>, Error> {
        check_reply(bytes)?;
        let out = Vec::with_capacity(text_capacity(bytes));
        Ok(Printer { out, layout, depth: 0, value_bytes: bytes })
    }

    /// Appends a value. With white space, it can fail as [`check_reply`] does.
    pub fn value(&mut self, node: Node) -> CommandResult {
        let Layout { indent, newline, space } = self.layout;
        if indent.len() + newline.len() + space.len() == 0 || !(node.is_array() || node.is_object())
        {
            value(&mut self.out, node);
            return Ok(());
        }
        let named = node.items().map(|item| {
            let name = if node.is_object() { Some(item.name()) } else { None };
            (name, item.value)
        });
        self.container(node.is_object(), named, Printer::value)
    }

    /// Appends `nodes` as one array. Fails as [`check_reply`] does.
    pub fn array(&mut self, nodes: &[Node]) -> CommandResult {
        self.container(false, nodes.iter().map(|node| (None, *node)), Printer::value)
    }

    /// Appends a container whose items `write` prints, each after its name if it has one. Fails as
    /// `write` or [`check_reply`] does.
    pub fn container<'n, T>(
        &mut self,
        is_object: bool,
        items: impl Iterator<Item = (Option<&'n [u8]>, T)>,
        mut write: impl FnMut(&mut Self, T) -> CommandResult,
    ) -> CommandResult {
        let [open, close] = brackets(is_object);
        self.out.push(open);
        let start = self.out.len();
        self.depth += 1;
        for (name, item) in items {
            if self.out.len() > start {
                self.out.push(b',');
            }
            self.new_line()?;
            if let Some(name) = name {
                string(&mut self.out, name);
                self.out.push(b':');
                self.out.extend_from_slice(self.layout.space);
            }
            write(self, item)?;
        }
        self.depth -= 1;
        if self.out.len() > start {
            self.new_line()?;
        }
        self.out.push(close);
        Ok(())
    }

    fn new_line(&mut self) -> CommandResult {
        let bytes = self.out.len() + self.depth * self.layout.indent.len();
        check_reply(bytes)?;
        reserve_text(bytes, self.value_bytes)?;
        self.out.extend_from_slice(self.layout.newline);
        (0..self.depth).for_each(|_| self.out.extend_from_slice(self.layout.indent));
        Ok(())
    }
}
