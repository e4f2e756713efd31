//! `dir`: an existing directory, stored as an absolute path.
//!
//! A relative path is resolved against the previous `dir` (initially the startup directory), as if
//! each `dir` line changed directory immediately. This module never changes the working directory.

use std::ffi::OsStr;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};

use ringfort_server::os_error_text;

use crate::directive::{Reason, RewriteLine, Setting, ValueSyntax};

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Directory(PathBuf);

impl Directory {
    pub fn as_path(&self) -> &Path {
        &self.0
    }
}

impl Setting for Directory {
    fn parse(current: &Self, _: &ValueSyntax, words: &[Vec<u8>]) -> Result<Self, Reason> {
        let path = current.0.join(OsStr::from_bytes(&words[0]));
        // A stat of `path/.` verifies that the path is a directory and that it may be entered.
        let entered = if words[0].is_empty() {
            Err(std::io::Error::from_raw_os_error(libc::ENOENT))
        } else {
            std::fs::metadata(path.join(".")).and_then(|_| std::fs::canonicalize(&path))
        };
        entered.map(Directory).map_err(|error| os_error_text(&error).into())
    }

    fn show(&self, _: &ValueSyntax) -> Vec<u8> {
        self.0.clone().into_os_string().into_vec()
    }

    fn lines(&self, kind: &ValueSyntax, name: &str, _: &Self) -> Vec<RewriteLine> {
        vec![RewriteLine::quoted(name, &self.show(kind), true)]
    }
}
