//! Detects the type of a file from its first bytes, and from its name if they are inconclusive.

use std::io;

use ringfort_cluster::id::NodeId;
use ringfort_config::is_first_word;
use ringfort_replication::append_only::scan;
use ringfort_replication::synchronous::State;
use ringfort_resp::text::utf8::without_byte_order_mark;

use super::input::CheckedFile;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum FileKind {
    /// An RDB. It may be the preamble of an AOF, which is known only after reading it to its end.
    Rdb,
    AppendOnly,
    Manifest,
    NodesConf,
    QuorumState,
    Configuration,
    Users,
}

pub fn of(input: &CheckedFile) -> io::Result<FileKind> {
    let head = input.piece(0)?;
    let named = by_name(&input.path.file_name().unwrap_or_default().to_string_lossy());
    if scan::begins_with_rdb(&head) {
        // The name matters here: garbage after the RDB is an error in an AOF, but not in a
        // snapshot.
        return Ok(named.filter(|kind| *kind == FileKind::AppendOnly).unwrap_or(FileKind::Rdb));
    }
    if is_command(&head) {
        return Ok(FileKind::AppendOnly);
    }
    if State::is_file(&head) {
        return Ok(FileKind::QuorumState);
    }
    let text = without_byte_order_mark(&head);
    let lines = text.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii);
    let lines = lines.filter(|line| line.first().is_some_and(|first| *first != b'#'));
    let kinds: Vec<Option<FileKind>> = lines.map(by_line).collect();
    let by_first_line = kinds.first().copied().flatten();
    // In a binary file, a line that looks like a directive is only part of a value.
    let is_text = !text.contains(&0);
    let by_any_line = kinds.iter().find_map(|kind| *kind).filter(|_| is_text);
    let is_all_comments = kinds.is_empty() && !head.is_empty();
    let by_data_name = named.filter(|kind| *kind != FileKind::Configuration);
    let kind = by_first_line.or(by_data_name).or(by_any_line).or(named);
    match kind.or(is_all_comments.then_some(FileKind::Configuration)) {
        // A configuration file may also contain `user` lines.
        Some(FileKind::Users)
            if named == Some(FileKind::Configuration)
                || named.is_none() && kinds.contains(&Some(FileKind::Configuration)) =>
        {
            Ok(FileKind::Configuration)
        }
        Some(kind) => Ok(kind),
        None if head.is_empty() => {
            Err(io::Error::other("the file is empty and its name does not indicate its type"))
        }
        None => Err(io::Error::other(
            "unknown file type: not an RDB, AOF, manifest, nodes.conf, quorum state, configuration \
             or ACL file. If its start is damaged, give it a name that ends in .rdb, .aof, \
             .manifest, .conf or .acl",
        )),
    }
}

/// Whether `bytes` start like an AOF command or annotation.
pub fn is_command(bytes: &[u8]) -> bool {
    matches!(bytes, [b'*', b'0'..=b'9', ..])
        || bytes.starts_with(b"#TS:")
        || bytes.starts_with(b"#PLACE:")
}

pub fn first_word(line: &[u8]) -> &[u8] {
    line.split(u8::is_ascii_whitespace).next().unwrap_or_default()
}

fn by_line(line: &[u8]) -> Option<FileKind> {
    match first_word(line) {
        b"file" => Some(FileKind::Manifest),
        b"user" => Some(FileKind::Users),
        word if word == b"vars" || NodeId::parse(word).is_some() => Some(FileKind::NodesConf),
        word => is_first_word(word).then_some(FileKind::Configuration),
    }
}

fn by_name(name: &str) -> Option<FileKind> {
    // Search from the end and skip unknown suffixes, such as that of the copy `dump.rdb.1`.
    name.rsplit('.').find_map(|part| match part {
        "rdb" if name.contains(".base.") => Some(FileKind::AppendOnly),
        "rdb" => Some(FileKind::Rdb),
        "aof" => Some(FileKind::AppendOnly),
        "manifest" => Some(FileKind::Manifest),
        "acl" => Some(FileKind::Users),
        "conf" if name.starts_with("nodes") => Some(FileKind::NodesConf),
        "conf" if name.starts_with("quorum") => Some(FileKind::QuorumState),
        "conf" => Some(FileKind::Configuration),
        _ => None,
    })
}
