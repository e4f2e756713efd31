//! File names that determine how startup parses a file.
//!
//! Startup never guesses from the content: it parses `users.acl` as an ACL file even if the file
//! holds a valid configuration. For these names the content must not decide in `check` either.

use std::io;

use ringfort_replication::append_only::scan::begins_with_rdb;

use super::input::CheckedFile;
use super::kind::{self, FileKind};

/// Returns the file type that a conventional name such as `nodes.conf` or `*.acl` implies, or else
/// the type detected from the content.
pub fn kind_of(input: &CheckedFile) -> io::Result<FileKind> {
    let name = input.path.file_name().unwrap_or_default().to_string_lossy();
    match by_name(&name) {
        // A snapshot is unmistakable, and its report is more useful than a syntax error in line 1.
        Some(FileKind::Configuration) if begins_with_rdb(&input.piece(0)?) => Ok(FileKind::Rdb),
        Some(kind) => Ok(kind),
        None => kind::of(input),
    }
}

fn by_name(name: &str) -> Option<FileKind> {
    let is_port = |text: &str| text.parse::<u16>().is_ok();
    match name.rsplit_once('.')? {
        (_, "acl") => Some(FileKind::Users),
        // The base of an AOF may hold commands.
        (stem, "rdb") if !stem.ends_with(".base") => Some(FileKind::Rdb),
        ("nodes", "conf") => Some(FileKind::NodesConf),
        (stem, "conf") if stem.strip_prefix("nodes-").is_some_and(is_port) => {
            Some(FileKind::NodesConf)
        }
        ("quorum", "conf") => Some(FileKind::QuorumState),
        ("redis" | "valkey" | "ringfort" | "sentinel" | "proxy", "conf") => {
            Some(FileKind::Configuration)
        }
        _ => None,
    }
}
