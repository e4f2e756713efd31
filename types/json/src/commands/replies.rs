//! Writes values as RESP types instead of JSON text.

use ringfort_resp::Reply;
use ringfort_resp::error::{CommandResult, Error};

use crate::print::{self, Layout, Printer};
use crate::value::{Kind, Node, Number};

/// The estimated bytes of a reply with RESP types, per byte of the values' memory.
pub const REPLY_BYTES_PER_BYTE: usize = 2;

/// The argument of FORMAT.
#[derive(Clone, Copy, PartialEq)]
pub enum Format {
    /// One JSON text.
    String,
    /// A JSON text for each value.
    Strings,
    /// Numbers, booleans and null as RESP types, and other values as JSON text.
    Expand1,
    /// All values as RESP types, with maps for objects.
    Expand,
}

/// The argument of FORMAT is unknown, or does not suit the command.
pub const WRONG_FORMAT: Error = Error::syntax("ERR wrong reply format");
/// A client must switch to RESP3 before it uses FORMAT.
pub const FORMAT_IN_RESP2: Error = Error::state("ERR FORMAT argument is not supported on RESP2");

impl Format {
    /// Accepts only upper case, and otherwise fails with [`WRONG_FORMAT`].
    pub fn parse(name: &[u8]) -> Result<Format, Error> {
        match name {
            b"STRING" => Ok(Format::String),
            b"STRINGS" => Ok(Format::Strings),
            b"EXPAND1" => Ok(Format::Expand1),
            b"EXPAND" => Ok(Format::Expand),
            _ => Err(WRONG_FORMAT),
        }
    }
}

/// Returns the memory of the values, from which the size of their reply is estimated.
pub fn total_bytes(nodes: &[Node]) -> usize {
    nodes.iter().map(|node| node.memory_bytes()).sum()
}

/// Writes an array of integers, with a null for each `None`.
pub fn counts(reply: &mut Reply, counts: impl ExactSizeIterator<Item = Option<usize>>) {
    reply.array_of(counts, |reply, count| {
        reply.or_null(count, |reply, count| reply.int(count as i64))
    });
}

/// Writes a signed integer as one, and any other number as a double.
pub fn number(reply: &mut Reply, number: Number) {
    match number {
        Number::Integer(number) => reply.int(number),
        number => reply.double(number.to_float()),
    }
}

/// A value that is ready to be written, so that the reply cannot fail half-way.
pub enum Prepared<'a> {
    Text(Vec<u8>),
    Expanded(Node<'a>),
}

impl<'a> Prepared<'a> {
    fn is_expanded(node: Node, format: Format) -> bool {
        let is_text = matches!(node.kind(), Kind::String(_) | Kind::Array | Kind::Object);
        format == Format::Expand || format == Format::Expand1 && !is_text
    }

    /// Prepares a value without white space. The caller must have checked the value's size.
    pub fn plain(node: Node<'a>, format: Format) -> Prepared<'a> {
        if Prepared::is_expanded(node, format) {
            Prepared::Expanded(node)
        } else {
            Prepared::Text(print::text(node))
        }
    }

    /// Prepares a value in `layout`. `printed` counts the text of all values of the reply.
    /// Fails as [`print::check_reply`] does for that total.
    pub fn new(
        node: Node<'a>,
        format: Format,
        layout: Layout,
        printed: &mut Printed,
    ) -> Result<Prepared<'a>, Error> {
        if Prepared::is_expanded(node, format) {
            return Ok(Prepared::Expanded(node));
        }
        let mut printer = Printer::new(layout, node.memory_bytes())?;
        printer.value(node)?;
        printed.text_bytes += printer.out.len();
        printed.value_bytes += node.memory_bytes();
        print::check_reply(printed.text_bytes)?;
        print::reserve_text(printed.text_bytes, printed.value_bytes)?;

        Ok(Prepared::Text(printer.out))
    }

    /// Writes one element of the reply: a bulk string for text, and otherwise RESP3's types.
    pub fn write(self, reply: &mut Reply) {
        match self {
            Prepared::Text(text) => reply.bulk(&text),
            Prepared::Expanded(node) => structured(reply, node, true),
        }
    }
}

/// The values of a reply that have been printed so far.
#[derive(Default)]
pub struct Printed {
    text_bytes: usize,
    value_bytes: usize,
}

/// Checks the size of a reply that has these values as RESP types.
pub fn check_structured(nodes: &[Node]) -> CommandResult {
    print::check_reply(REPLY_BYTES_PER_BYTE * total_bytes(nodes))
}

/// Writes a value with RESP3's maps and booleans if `is_native`, and otherwise as JSON.RESP does.
pub fn structured(reply: &mut Reply, node: Node, is_native: bool) {
    match node.kind() {
        Kind::Null => reply.null(),
        Kind::Boolean(it) if is_native => reply.boolean(it),
        Kind::Boolean(it) => reply.simple(if it { "true" } else { "false" }),
        Kind::Number(it) => number(reply, it),
        Kind::String(text) => reply.bulk(text),
        Kind::Array | Kind::Object => {
            let is_object = node.is_object();
            if !is_native {
                reply.array(1 + node.len() * (1 + usize::from(is_object)));
                reply.simple(if is_object { "{" } else { "[" });
            } else if is_object {
                reply.map(node.len());
            } else {
                reply.array(node.len());
            }
            for item in node.items() {
                if is_object {
                    reply.bulk(item.name());
                }
                structured(reply, item.value, is_native);
            }
        }
    }
}
