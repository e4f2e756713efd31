//! What kind of file something is: by how it begins, and by its name only where that says nothing.

use std::io;

use ringfort_cluster::id::NodeId;
use ringfort_replication::append_only::scan;

use super::input::Input;
use crate::config::is_first_word;

/// What some editors put in front of a text.
pub const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Commands may follow it, which shows only at its end.
    Rdb,
    AppendOnly,
    Manifest,
    NodesConf,
    Configuration,
    Users,
}

pub fn of(input: &Input) -> io::Result<Kind> {
    let head = input.piece(0)?;
    let named = by_name(&input.path.file_name().unwrap_or_default().to_string_lossy());
    if scan::begins_with_rdb(&head) {
        // To an append-only file rubbish behind its RDB is damage, to a snapshot it is not.
        return Ok(named.filter(|kind| *kind == Kind::AppendOnly).unwrap_or(Kind::Rdb));
    }
    if is_command(&head) {
        return Ok(Kind::AppendOnly);
    }
    let text = head.strip_prefix(BYTE_ORDER_MARK).unwrap_or(&head);
    let lines = text.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii);
    let lines = lines.filter(|line| line.first().is_some_and(|first| *first != b'#'));
    let kinds: Vec<Option<Kind>> = lines.map(by_line).collect();
    let by_first_line = kinds.first().copied().flatten();
    // In what is no text, a line is some value's.
    let is_text = !text.contains(&0);
    let by_any_line = kinds.iter().find_map(|kind| *kind).filter(|_| is_text);
    let is_all_comments = kinds.is_empty() && !head.is_empty();
    let by_data_name = named.filter(|kind| *kind != Kind::Configuration);
    let kind = by_first_line.or(by_data_name).or(by_any_line).or(named);
    match kind.or(is_all_comments.then_some(Kind::Configuration)) {
        // A configuration may have users too.
        Some(Kind::Users)
            if named == Some(Kind::Configuration)
                || named.is_none() && kinds.contains(&Some(Kind::Configuration)) =>
        {
            Ok(Kind::Configuration)
        }
        Some(kind) => Ok(kind),
        None if head.is_empty() => {
            Err(io::Error::other("it is empty, and its name does not say what it is for"))
        }
        None => Err(io::Error::other(
            "it is no snapshot, append-only file, manifest, nodes.conf, configuration or ACL file. If its beginning is \
             damaged, a name that ends with .rdb, .aof, .manifest, .conf or .acl says what it was",
        )),
    }
}

/// Whether these bytes begin as a command or an annotation of an append-only file does.
pub fn is_command(bytes: &[u8]) -> bool {
    matches!(bytes, [b'*', b'0'..=b'9', ..])
        || bytes.starts_with(b"#TS:")
        || bytes.starts_with(b"#PLACE:")
}

pub fn first_word(line: &[u8]) -> &[u8] {
    line.split(u8::is_ascii_whitespace).next().unwrap_or_default()
}

fn by_line(line: &[u8]) -> Option<Kind> {
    match first_word(line) {
        b"file" => Some(Kind::Manifest),
        b"user" => Some(Kind::Users),
        word if word == b"vars" || NodeId::parse(word).is_some() => Some(Kind::NodesConf),
        word => is_first_word(word).then_some(Kind::Configuration),
    }
}

fn by_name(name: &str) -> Option<Kind> {
    // From the end, past what the name of a copy has there: `dump.rdb.1`.
    name.rsplit('.').find_map(|part| match part {
        "rdb" if name.contains(".base.") => Some(Kind::AppendOnly),
        "rdb" => Some(Kind::Rdb),
        "aof" => Some(Kind::AppendOnly),
        "manifest" => Some(Kind::Manifest),
        "acl" => Some(Kind::Users),
        "conf" if name.starts_with("nodes") => Some(Kind::NodesConf),
        "conf" => Some(Kind::Configuration),
        _ => None,
    })
}
