//! The commands that return values: JSON.GET, JSON.MGET and JSON.RESP.

use std::collections::HashSet;

use ringfort_core::command::context::Cx;
use ringfort_core::command::cost;
use ringfort_resp::args::Args;
use ringfort_resp::error::{CommandResult, Error, ErrorKind};

use super::access::{self, NO_PATH};
use super::replies::{self, FORMAT_IN_RESP2, Format, Prepared, WRONG_FORMAT, total_bytes};
use crate::path::{Path, Query, Search};
use crate::print::{self, Layout, Printer};
use crate::value::Node;

/// `JSON.GET key [INDENT text] [NEWLINE text] [SPACE text] [FORMAT format] [path ...]`: by default
/// replies with one JSON text, or null for a missing key. A legacy path gives its first value, a
/// JSONPath an array, and several paths an object with a member for each. Fails if the reply would
/// exceed 1 GiB.
pub fn get(cx: &mut Cx, args: &Args) -> CommandResult {
    let mut paths = Vec::new();
    let mut layout = Layout::default();
    let mut format = Format::String;
    let mut words = args.from(2).iter();
    while let Some(word) = words.next() {
        let is = |option: &str| word.eq_ignore_ascii_case(option.as_bytes());
        let mut value = || words.next().ok_or_else(|| Error::arity("json.get"));
        if is("indent") {
            layout.indent = value()?;
        } else if is("newline") {
            layout.newline = value()?;
        } else if is("space") {
            layout.space = value()?;
        } else if is("format") {
            if !cx.reply.is_resp3() && paths.is_empty() {
                return Err(FORMAT_IN_RESP2);
            }
            let chosen = Format::parse(value()?)?;
            if chosen == Format::Strings {
                return Err(WRONG_FORMAT);
            }
            format = if cx.reply.is_resp3() { chosen } else { Format::String };
        } else if !is("noescape") {
            paths.push(Path::new(access::text(word)?));
        }
    }
    cost::check(args.bytes(), cost::SCAN)?;
    let paths = if paths.is_empty() { &[Path::DEFAULT] } else { &paths[..] };
    let search = &mut access::search(&cx.keys);
    let Some(root) = access::read(&mut cx.keys, args.at(1))? else {
        cx.reply.null();
        return Ok(());
    };
    match paths {
        _ if format != Format::String => {
            let lists = paths
                .iter()
                .map(|path| Ok(select_if_valid(search, root, *path)?.unwrap_or_default()));
            let lists = lists.collect::<Result<Vec<_>, Error>>()?;
            replies::check_structured(&lists.concat())?;
            let mut printed = replies::Printed::default();
            let mut prepared = Vec::new();
            for nodes in &lists {
                let list =
                    nodes.iter().map(|node| Prepared::new(*node, format, layout, &mut printed));
                prepared.push(list.collect::<Result<Vec<_>, _>>()?);
            }
            cx.reply.array_of(prepared, |reply, list| {
                reply.array_of(list, |reply, value| value.write(reply))
            });
        }
        [path] => cx.reply.bulk(&text_of_one(path.parse()?.nodes(search, root)?, *path, layout)?),
        _ => cx.reply.bulk(&text_of_several(search, root, paths, layout)?),
    }
    Ok(())
}

fn text_of_one(nodes: Vec<Node>, path: Path, layout: Layout) -> Result<Vec<u8>, Error> {
    let nodes = if path.is_legacy { nodes.get(..1).ok_or(NO_PATH)? } else { &nodes };
    let mut printer = Printer::new(layout, total_bytes(nodes))?;
    if path.is_legacy { printer.value(nodes[0]) } else { printer.array(nodes) }?;
    Ok(printer.out)
}

/// Returns an object with a member for each distinct valid path.
fn text_of_several(
    search: &mut Search,
    root: Node,
    paths: &[Path],
    layout: Layout,
) -> Result<Vec<u8>, Error> {
    let is_legacy = paths.iter().all(|path| path.is_legacy);
    let mut members = Vec::new();
    let mut seen = HashSet::new();
    for path in paths.iter().filter(|path| seen.insert(path.text)) {
        let Some(mut nodes) = select_if_valid(search, root, *path)? else { continue };
        if is_legacy {
            nodes = vec![*nodes.first().ok_or(NO_PATH)?];
        }
        members.push((Some(path.text.as_bytes()), nodes));
    }
    let bytes: usize = members.iter().map(|(_, nodes)| total_bytes(nodes)).sum();
    let mut printer = Printer::new(layout, bytes)?;
    printer.container(true, members.into_iter(), |printer, nodes| {
        if is_legacy { printer.value(nodes[0]) } else { printer.array(&nodes) }
    })?;
    Ok(printer.out)
}

fn select_if_valid<'a>(
    search: &mut Search,
    root: Node<'a>,
    path: Path,
) -> Result<Option<Vec<Node<'a>>>, Error> {
    parse_if_valid(path)?.map(|query| query.nodes(search, root)).transpose()
}

fn parse_if_valid(path: Path<'_>) -> Result<Option<Query<'_>>, Error> {
    match path.parse() {
        Err(error) if error.kind() == ErrorKind::Syntax => Ok(None),
        query => query.map(Some),
    }
}

/// `JSON.MGET key [key ...] path`: replies with a JSON text for each key. It gives null for a
/// missing key, a key of another type, an invalid path, and a legacy path that selects nothing.
pub fn mget(cx: &mut Cx, args: &Args) -> CommandResult {
    let path = access::path(args, args.len() - 1)?;
    let search = &mut access::search(&cx.keys);
    let query = parse_if_valid(path)?;
    let mut texts = Vec::new();
    let mut bytes = 0;
    for key in args.first(args.len() - 1).from(1).iter() {
        let root = access::read(&mut cx.keys, key).unwrap_or(None);
        let nodes =
            root.zip(query.as_ref()).map(|(root, query)| query.nodes(search, root)).transpose()?;
        let nodes = nodes.filter(|nodes| !(path.is_legacy && nodes.is_empty()));
        let text = nodes.map(|nodes| text_of_one(nodes, path, Layout::default())).transpose()?;
        bytes += text.as_ref().map_or(0, Vec::len);
        print::check_reply(bytes)?;
        texts.push(text);
    }
    cx.reply.array_of(texts, |reply, text| reply.or_null(text, |reply, text| reply.bulk(&text)));
    Ok(())
}

/// `JSON.RESP key [path]`: replies with the values as RESP types. A container becomes an array
/// whose first element is `[` or `{`. A missing key gives null.
pub fn resp(cx: &mut Cx, args: &Args) -> CommandResult {
    let path = access::path(args, 2)?;
    match access::select(&mut cx.keys, args.at(1), path)? {
        None => cx.reply.null(),
        Some(nodes) if path.is_legacy => {
            replies::check_structured(nodes.get(..1).ok_or(NO_PATH)?)?;
            replies::structured(&mut cx.reply, nodes[0], false);
        }
        Some(nodes) => {
            replies::check_structured(&nodes)?;
            cx.reply.array_of(nodes, |reply, node| replies::structured(reply, node, false));
        }
    }
    Ok(())
}
