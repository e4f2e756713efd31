//! The commands that describe values: their type, length, names and size.

use ringfort_core::command::context::Cx;
use ringfort_core::command::cost;
use ringfort_resp::Reply;
use ringfort_resp::args::Args;
use ringfort_resp::error::{CommandResult, Error, ErrorKind};

use super::access::{self, NO_KEY, NO_PATH, expected, no_path_or};
use super::replies;
use crate::path::Path;
use crate::print;
use crate::value::{Kind, Node, Number};

/// The estimated RESP framing of one name in the reply of JSON.OBJKEYS.
const NAME_FRAMING_BYTES: usize = 8;

/// Like [`access::select`], except that an invalid legacy path selects nothing.
fn select_leniently<'k>(
    keys: &'k mut ringfort_core::keyspace::keys::Keys,
    name: &[u8],
    path: Path,
) -> Result<Option<Vec<Node<'k>>>, Error> {
    match access::select(keys, name, path) {
        Err(error) if path.is_legacy && error.kind() == ErrorKind::Syntax => Ok(None),
        selected => selected,
    }
}

/// `JSON.TYPE key [path]`: replies with the names of the types, where `number` means a float. RESP3
/// wraps the reply in one more array.
pub fn type_of(cx: &mut Cx, args: &Args) -> CommandResult {
    let path = access::path(args, 2)?;
    let nodes = select_leniently(&mut cx.keys, args.at(1), path)?;
    let write = |reply: &mut Reply, node: &Node| {
        reply.text(match node.kind() {
            Kind::Null => "null",
            Kind::Boolean(_) => "boolean",
            Kind::Number(Number::Float(_)) => "number",
            Kind::Number(_) => "integer",
            Kind::String(_) => "string",
            Kind::Array => "array",
            Kind::Object => "object",
        });
    };
    if cx.reply.is_resp3() {
        cx.reply.array(1);
    }
    cx.reply.or_null(nodes, |reply, nodes| {
        if path.is_legacy {
            reply.or_null(nodes.first(), write);
        } else {
            reply.array_of(&nodes, write);
        }
    });
    Ok(())
}

/// `JSON.STRLEN key [path]`: replies with lengths in bytes. Another type gives null, or an error
/// for a legacy path.
pub fn strlen(cx: &mut Cx, args: &Args) -> CommandResult {
    let len =
        |node: &Node| if let Kind::String(text) = node.kind() { Some(text.len()) } else { None };
    lengths(cx, args, len, || expected("string"))
}

/// `JSON.ARRLEN key [path]`: replies with the numbers of elements. Another type gives null, or an
/// error for a legacy path.
pub fn arrlen(cx: &mut Cx, args: &Args) -> CommandResult {
    let len = |node: &Node| if node.is_array() { Some(node.len()) } else { None };
    lengths(cx, args, len, || no_path_or("not an array"))
}

fn lengths(
    cx: &mut Cx,
    args: &Args,
    len: fn(&Node) -> Option<usize>,
    other: fn() -> Error,
) -> CommandResult {
    let path = access::path(args, 2)?;
    match access::select(&mut cx.keys, args.at(1), path)? {
        None if path.is_legacy => cx.reply.null(),
        Some(nodes) if path.is_legacy => {
            cx.reply.int(len(nodes.first().ok_or(NO_PATH)?).ok_or_else(other)? as i64);
        }
        nodes => replies::counts(&mut cx.reply, nodes.ok_or(NO_KEY)?.iter().map(len)),
    }
    Ok(())
}

/// `JSON.OBJLEN key [path]`: replies with the numbers of members. Another type gives null, or an
/// error for a legacy path.
pub fn objlen(cx: &mut Cx, args: &Args) -> CommandResult {
    let path = access::path(args, 2)?;
    let len = |node: &Node| if node.is_object() { Some(node.len()) } else { None };
    let nodes = select_leniently(&mut cx.keys, args.at(1), path)?;
    if !path.is_legacy {
        let nodes = nodes.ok_or_else(|| no_path_or("not an object"))?;
        replies::counts(&mut cx.reply, nodes.iter().map(len));
    } else if let Some(node) = nodes.unwrap_or_default().first() {
        cx.reply.int(len(node).ok_or_else(|| expected("object"))? as i64);
    } else {
        cx.reply.null();
    }
    Ok(())
}

/// `JSON.OBJKEYS key [path]`: replies with the names of each object, in their stored order. Another
/// type gives null, or an error for a legacy path.
pub fn objkeys(cx: &mut Cx, args: &Args) -> CommandResult {
    let path = access::path(args, 2)?;
    let nodes = select_leniently(&mut cx.keys, args.at(1), path)?;
    let mut nodes = if path.is_legacy { nodes.unwrap_or_default() } else { nodes.ok_or(NO_KEY)? };
    if path.is_legacy {
        nodes.truncate(1);
    }
    let mut bytes = 0;
    for object in nodes.iter().filter(|node| node.is_object()) {
        cost::check(object.len(), cost::READ)?;
        bytes +=
            object.items().map(|item| NAME_FRAMING_BYTES + item.packed_name.len()).sum::<usize>();
        print::check_reply(bytes)?;
    }
    let write = |reply: &mut Reply, node: &Node| {
        if node.is_object() {
            reply.array(node.len());
            node.items().for_each(|item| reply.bulk(item.name()));
        } else {
            reply.null();
        }
    };
    match nodes.first() {
        _ if !path.is_legacy => cx.reply.array_of(&nodes, write),
        Some(node) if !node.is_object() => return Err(no_path_or("not an object")),
        first => cx.reply.or_null(first, write),
    }
    Ok(())
}

/// `JSON.DEBUG MEMORY key [path]`: replies with the memory of each selected value, in bytes. A
/// missing key gives an empty array, or 0 for a legacy path.
pub fn debug_memory(cx: &mut Cx, args: &Args) -> CommandResult {
    let path = access::path(args, 3)?;
    match access::select(&mut cx.keys, args.at(2), path)? {
        None if path.is_legacy => cx.reply.int(0),
        Some(nodes) if path.is_legacy => {
            cx.reply.int(nodes.first().ok_or(NO_PATH)?.memory_bytes() as i64)
        }
        nodes => {
            let sizes = nodes.unwrap_or_default().into_iter().map(|node| Some(node.memory_bytes()));
            replies::counts(&mut cx.reply, sizes);
        }
    }
    Ok(())
}
