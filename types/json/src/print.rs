//! Writes values as JSON text, with the same bytes as Redis.

use ringfort_core::command::cost;
use ringfort_resp::error::{CommandResult, Error};

use crate::value::{Items, Kind, Node, Number, packed};

/// Paths can select a value many times, and indentation multiplies its size.
const REPLY_BYTES_MAX: usize = 1 << 30;
const NS_PER_BYTE: usize = 3;

/// Checks a reply that holds `bytes` of values or text.
pub fn check_reply(bytes: usize) -> CommandResult {
    if bytes > REPLY_BYTES_MAX {
        return Err(Error::state("ERR the JSON reply would exceed 1 GiB"));
    }
    cost::check(bytes, NS_PER_BYTE)
}

pub fn text(node: Node) -> Vec<u8> {
    let mut out = Vec::with_capacity(node.memory_bytes() * 3 / 2 + 16);
    value(&mut out, node);
    out
}

#[inline(always)]
pub fn value(out: &mut Vec<u8>, node: Node) {
    match node {
        Node::Packed(bytes) if packed::is_plain_string(bytes) => plain_string(out, bytes),
        _ => other_value(out, node),
    }
}

fn other_value(out: &mut Vec<u8>, node: Node) {
    if let Node::Packed(bytes) = node
        && let Some((digits, places)) = packed::decimal(bytes)
    {
        return decimal(out, digits, places);
    }
    match node.kind() {
        Kind::Null => out.extend_from_slice(b"null"),
        Kind::Boolean(true) => out.extend_from_slice(b"true"),
        Kind::Boolean(false) => out.extend_from_slice(b"false"),
        Kind::Number(it) => number(out, it),
        Kind::String(text) => string(out, text),
        Kind::Array | Kind::Object => {
            let [open, close] = brackets(node.is_object());
            out.push(open);
            items(out, node.items());
            out.push(close);
        }
    }
}

pub fn brackets(is_object: bool) -> [u8; 2] {
    if is_object { *b"{}" } else { *b"[]" }
}

/// Writes items with commas between them.
pub fn items(out: &mut Vec<u8>, items: Items) {
    let start = out.len();
    for item in items {
        name(out, item.packed_name);
        value(out, item.value);
        out.push(b',');
    }
    out.truncate(start.max(out.len().saturating_sub(1)));
}

/// Writes a member's name with its colon, or nothing for an element.
#[inline(always)]
pub fn name(out: &mut Vec<u8>, packed_name: &[u8]) {
    if !packed_name.is_empty() {
        value(out, Node::Packed(packed_name));
        out.push(b':');
    }
}

#[inline(always)]
fn plain_string(out: &mut Vec<u8>, value: &[u8]) {
    out.push(b'"');
    out.extend_from_slice(packed::string(value));
    out.push(b'"');
}

fn string(out: &mut Vec<u8>, text: &[u8]) {
    out.push(b'"');
    for part in text.split_inclusive(|it| packed::needs_escape(*it)) {
        let (&last, plain) = part.split_last().expect("parts are not empty");
        out.extend_from_slice(plain);
        match b"\"\\\x08\x0c\n\r\t".iter().position(|it| *it == last) {
            Some(index) => out.extend_from_slice(&[b'\\', b"\"\\bfnrt"[index]]),
            None if last < b' ' => out.extend_from_slice(format!("\\u{last:04x}").as_bytes()),
            None => out.push(last),
        }
    }
    out.push(b'"');
}

#[inline]
pub fn number(out: &mut Vec<u8>, number: Number) {
    match number {
        Number::Integer(it) => out.extend_from_slice(itoa::Buffer::new().format(it).as_bytes()),
        Number::Unsigned(it) => out.extend_from_slice(itoa::Buffer::new().format(it).as_bytes()),
        // `serde_json` would write `1e+30`, where Redis has `1e30`.
        Number::Float(it) => out.extend_from_slice(ryu::Buffer::new().format_finite(it).as_bytes()),
    }
}

fn decimal(out: &mut Vec<u8>, digits: i64, places: usize) {
    if digits < 0 {
        out.push(b'-');
    }
    let mut buffer = itoa::Buffer::new();
    let digits = buffer.format(digits.unsigned_abs()).as_bytes();
    let (whole, fraction) = digits.split_at(digits.len().saturating_sub(places));
    out.extend_from_slice(if whole.is_empty() { b"0" } else { whole });
    out.push(b'.');
    out.resize(out.len() + places - fraction.len(), b'0');
    out.extend_from_slice(fraction);
}

/// The white space of JSON.GET.
#[derive(Clone, Copy, Default)]
pub struct Layout<'a> {
    pub indent: &'a [u8],
    pub newline: &'a [u8],
    pub space: &'a [u8],
}

/// Writes values, and containers of values, in a layout.
pub struct Printer<'a> {
    pub out: Vec<u8>,
    layout: Layout<'a>,
    depth: usize,
}

impl<'a> Printer<'a> {
    /// Fails if values of `bytes` are too much for a reply.
    pub fn new(layout: Layout<'a>, bytes: usize) -> Result<Printer<'a>, Error> {
        check_reply(bytes)?;
        Ok(Printer { out: Vec::with_capacity(bytes * 3 / 2 + 16), layout, depth: 0 })
    }

    pub fn value(&mut self, node: Node) -> CommandResult {
        let Layout { indent, newline, space } = self.layout;
        if indent.len() + newline.len() + space.len() == 0 || !(node.is_array() || node.is_object())
        {
            value(&mut self.out, node);
            return Ok(());
        }
        let named = node.items().map(|it| (node.is_object().then(|| it.name()), it.value));
        self.container(node.is_object(), named, Printer::value)
    }

    pub fn array(&mut self, nodes: &[Node]) -> CommandResult {
        self.container(false, nodes.iter().map(|it| (None, *it)), Printer::value)
    }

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
        check_reply(self.out.len() + self.depth * self.layout.indent.len())?;
        self.out.extend_from_slice(self.layout.newline);
        (0..self.depth).for_each(|_| self.out.extend_from_slice(self.layout.indent));
        Ok(())
    }
}
