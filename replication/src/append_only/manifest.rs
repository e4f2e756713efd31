//! The manifest of an AOF directory: which files hold the data, and in which order.
//!
//! The data is the **base** file followed by the commands of the **incremental** files. Files that
//! a rewrite has replaced are **history** until they are deleted. The manifest has one line per
//! file, in the format that Redis has used since 7.0:
//!
//! ```text
//! file appendonly.aof.2.base.rdb seq 2 type b
//! file appendonly.aof.5.incr.aof seq 5 type i
//! ```
//!
//! Source: valkey `src/aof.c`, version 9.1.

use std::fmt;

use ringfort_resp::log_text;
use ringfort_resp::request::split_words;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AofFileKind {
    Base,
    Increment,
    History,
}

/// One line of the manifest. `name` is a file in the AOF directory, never a path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ManifestEntry {
    pub name: String,
    pub sequence: u64,
    pub kind: AofFileKind,
}

impl ManifestEntry {
    /// Whether this is the last AOF file that was written to, so that a crash may have left its end
    /// incomplete. `bytes_behind` has the sizes of the files that follow it in the manifest.
    pub fn is_last(&self, bytes_behind: &[u64]) -> bool {
        // A crash while creating the next incremental file leaves that file empty. A base is always
        // complete before another file follows it.
        bytes_behind.iter().all(|bytes| *bytes == 0 && self.kind != AofFileKind::Base)
    }
}

/// The files of an AOF. Its `Display` form is the text of the manifest file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Manifest {
    pub base: Option<ManifestEntry>,
    /// The incremental files, oldest first, with increasing sequence numbers.
    pub increments: Vec<ManifestEntry>,
    pub history: Vec<ManifestEntry>,
    /// The highest sequence number used for an AOF base file so far. `last_increment` is the same
    /// for incremental files.
    last_base: u64,
    last_increment: u64,
}

/// An error from parsing an AOF manifest. The reasons match Redis's messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ManifestError {
    /// The AOF manifest line with the error, starting at 1. 0 means that the error concerns the
    /// whole file.
    pub line: usize,
    pub text: String,
    pub reason: &'static str,
}

impl fmt::Display for ManifestError {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.line {
            0 => out.write_str(self.reason),
            line => write!(out, "{}, in line {line}: '{}'", self.reason, self.text),
        }
    }
}

/// The maximum length of an AOF manifest line in bytes, including the newline.
const LINE_BYTES_MAX: usize = 1024;

impl Manifest {
    /// Parses a manifest file, and fails at the first invalid line. Lines that start with `#` are
    /// comments.
    pub fn parse(text: &[u8]) -> Result<Manifest, ManifestError> {
        let at_fault = |line, text: &[u8], reason| ManifestError {
            line,
            text: String::from_utf8_lossy(text).escape_debug().to_string(),
            reason,
        };
        if text.is_empty() {
            return Err(at_fault(0, b"", log_text::MANIFEST_EMPTY));
        }
        let mut manifest = Manifest::default();
        for (number, line) in text.split_inclusive(|byte| *byte == b'\n').enumerate() {
            let wrong = |reason| at_fault(number + 1, line, reason);
            if line.first() == Some(&b'#') {
                continue;
            }
            if line.last() != Some(&b'\n') || line.len() > LINE_BYTES_MAX {
                return Err(wrong(log_text::MANIFEST_LONG_LINE));
            }
            manifest.add(line).map_err(wrong)?;
        }
        Ok(manifest)
    }

    fn add(&mut self, line: &[u8]) -> Result<(), &'static str> {
        const INVALID: &str = log_text::MANIFEST_INVALID;
        let words = split_words(line).ok_or(INVALID)?.into_iter().map(String::from_utf8);
        let words: Vec<String> = words.collect::<Result<_, _>>().map_err(|_| INVALID)?;
        // Newer versions may write more than three key-value pairs.
        if words.len() < 6 || !words.len().is_multiple_of(2) {
            return Err(INVALID);
        }
        let mut name = None;
        let mut sequence = 0;
        let mut kind = None;
        for pair in words.chunks_exact(2) {
            let key = &pair[0];
            let value = &pair[1];
            if key.eq_ignore_ascii_case("file") {
                if value.contains('/') {
                    return Err("File can't be a path, just a filename");
                }
                name = Some(value.clone()).filter(|name| !matches!(&name[..], "" | "." | ".."));
            } else if key.eq_ignore_ascii_case("seq") {
                // The limit leaves room for later sequence numbers.
                sequence = value
                    .parse()
                    .ok()
                    .filter(|number| *number <= i64::MAX as u64)
                    .ok_or(INVALID)?;
            } else if key.eq_ignore_ascii_case("type") {
                kind = Some(match value.as_bytes().first() {
                    Some(b'b') => AofFileKind::Base,
                    Some(b'i') => AofFileKind::Increment,
                    Some(b'h') => AofFileKind::History,
                    _ => return Err(log_text::MANIFEST_UNKNOWN_TYPE),
                });
            }
        }
        let (Some(name), Some(kind), 1..) = (name, kind, sequence) else { return Err(INVALID) };
        let entry = ManifestEntry { name, sequence, kind };
        match kind {
            AofFileKind::Base if self.base.is_some() => {
                return Err(log_text::MANIFEST_SECOND_BASE);
            }
            AofFileKind::Base => {
                self.last_base = sequence;
                self.base = Some(entry);
            }
            AofFileKind::Increment if sequence <= self.last_increment => {
                return Err(log_text::MANIFEST_OUT_OF_ORDER);
            }
            AofFileKind::Increment => {
                self.last_increment = sequence;
                self.increments.push(entry);
            }
            AofFileKind::History => self.history.push(entry),
        }
        Ok(())
    }

    pub fn is_empty(&self) -> bool {
        self.base.is_none() && self.increments.is_empty()
    }

    /// Iterates over the AOF's base and incremental files, in loading order.
    pub fn files(&self) -> impl Iterator<Item = &ManifestEntry> {
        self.base.iter().chain(&self.increments)
    }

    /// Whether the AOF manifest lists a file with this name, even as a history file.
    pub fn mentions(&self, name: &str) -> bool {
        self.files().chain(&self.history).any(|entry| entry.name == name)
    }

    /// Advances the AOF sequence numbers until the names of the next base and incremental files are
    /// free: not in the manifest, and not reported by `is_taken` as an existing file. `file` is
    /// `appendfilename`.
    pub fn skip_taken_names(&mut self, file: &str, is_taken: impl Fn(&str) -> bool) {
        let is_taken = |manifest: &Manifest, entry: ManifestEntry| {
            manifest.mentions(&entry.name) || is_taken(&entry.name)
        };
        while [true, false].iter().any(|is_rdb| is_taken(self, self.next_base(file, *is_rdb))) {
            self.last_base += 1;
        }
        while is_taken(self, self.next_increment(file)) {
            self.last_increment += 1;
        }
    }

    /// Creates the manifest for a single AOF, as written before Redis 7.0.
    pub fn of_single_file(name: &str) -> Manifest {
        let base = ManifestEntry { name: name.to_owned(), sequence: 1, kind: AofFileKind::Base };
        Manifest { base: Some(base), last_base: 1, ..Manifest::default() }
    }

    /// Adds an entry for the next incremental AOF file to the manifest, and returns it. No file is
    /// created. `file` is `appendfilename`.
    pub fn add_increment(&mut self, file: &str) -> ManifestEntry {
        let entry = self.next_increment(file);
        self.last_increment = entry.sequence;
        self.increments.push(entry.clone());
        entry
    }

    fn next_increment(&self, file: &str) -> ManifestEntry {
        let sequence = self.last_increment + 1;
        let name = format!("{file}.{sequence}.incr.aof");
        ManifestEntry { name, sequence, kind: AofFileKind::Increment }
    }

    /// Returns the entry for the next AOF base file, without adding it to the manifest. `file` is
    /// `appendfilename`, and `is_rdb` says whether the base is written as RDB instead of as
    /// commands.
    pub fn next_base(&self, file: &str, is_rdb: bool) -> ManifestEntry {
        let sequence = self.last_base + 1;
        let name = format!("{file}.{sequence}.base.{}", if is_rdb { "rdb" } else { "aof" });
        ManifestEntry { name, sequence, kind: AofFileKind::Base }
    }

    /// Makes `base` the AOF manifest's base file after a rewrite. The old base and the incremental
    /// files before sequence number `first` become history.
    pub fn replace(&mut self, base: ManifestEntry, first: u64) {
        self.last_base = base.sequence;
        let behind = self.increments.iter().position(|entry| entry.sequence >= first);
        let behind = behind.unwrap_or(self.increments.len());
        let replaced = self.base.replace(base).into_iter().chain(self.increments.drain(..behind));
        self.history
            .extend(replaced.map(|entry| ManifestEntry { kind: AofFileKind::History, ..entry }));
    }
}

impl fmt::Display for Manifest {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        for entry in self.base.iter().chain(&self.history).chain(&self.increments) {
            let kind = match entry.kind {
                AofFileKind::Base => 'b',
                AofFileKind::Increment => 'i',
                AofFileKind::History => 'h',
            };
            out.write_str("file ")?;
            write_word(out, &entry.name)?;
            writeln!(out, " seq {} type {kind}", entry.sequence)?;
        }
        Ok(())
    }
}

/// Writes a word, quoted and escaped if it contains spaces, quotes or other special bytes.
fn write_word(out: &mut fmt::Formatter<'_>, word: &str) -> fmt::Result {
    match word.bytes().all(|byte| byte.is_ascii_graphic() && !b"\"'\\".contains(&byte)) {
        true => out.write_str(word),
        false => write!(out, "\"{}\"", word.as_bytes().escape_ascii()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "appendonly.aof";

    #[test]
    fn rewrite_turns_earlier_files_into_history() {
        let mut manifest = Manifest::default();
        manifest.replace(manifest.next_base(FILE, true), 1);
        manifest.add_increment(FILE);
        assert_eq!(
            manifest.to_string(),
            "file appendonly.aof.1.base.rdb seq 1 type b\nfile appendonly.aof.1.incr.aof seq 1 type i\n"
        );
        let first = manifest.add_increment(FILE).sequence;
        let names: Vec<_> = manifest.files().map(|entry| &entry.name[15..]).collect();
        assert_eq!(names, ["1.base.rdb", "1.incr.aof", "2.incr.aof"]);
        manifest.replace(manifest.next_base(FILE, false), first);
        let text = "file appendonly.aof.2.base.aof seq 2 type b\nfile appendonly.aof.1.base.rdb seq 1 type h\n\
                    file appendonly.aof.1.incr.aof seq 1 type h\nfile appendonly.aof.2.incr.aof seq 2 type i\n";
        assert_eq!(manifest.to_string(), text);
        assert_eq!(Manifest::parse(text.as_bytes()), Ok(manifest));
    }

    #[test]
    fn redis_manifests_are_parsed() {
        let text = b"# made by hand\nfile \"my file.1.base.rdb\" seq 1 type b startoffset 12\nFILE x seq 3 type i\r\n";
        let manifest = Manifest::parse(text).unwrap();
        assert_eq!(manifest.base.as_ref().unwrap().name, "my file.1.base.rdb");
        assert_eq!(manifest.increments[0].sequence, 3);
        assert_eq!(Manifest::parse(manifest.to_string().as_bytes()), Ok(manifest));
    }

    proptest::proptest! {
        #[test]
        fn any_file_name_round_trips(file in "[a \n\t\"'\\\\é#\x01]{1,20}") {
            let mut manifest = Manifest::default();
            manifest.add_increment(&file);
            assert_eq!(Manifest::parse(manifest.to_string().as_bytes()), Ok(manifest));
        }

        #[test]
        fn any_parsed_manifest_round_trips(
            text in "(file [a\"'\\\\ x0.]{1,5} seq [0-9]{1,20} type [bihx].?\n){0,4}"
        ) {
            if let Ok(manifest) = Manifest::parse(text.as_bytes()) {
                assert_eq!(Manifest::parse(manifest.to_string().as_bytes()), Ok(manifest));
            }
        }
    }

    #[test]
    fn error_messages_match_redis() {
        let long = format!("file {} seq 1 type b\n", "x".repeat(LINE_BYTES_MAX));
        for (text, reason) in [
            ("", "Found an empty AOF manifest"),
            ("file a seq 1 type b", "The AOF manifest file contains too long line"),
            (&long, "The AOF manifest file contains too long line"),
            ("\n", "Invalid AOF manifest file format"),
            ("file a seq 1\n", "Invalid AOF manifest file format"),
            ("file a seq 1 type b more\n", "Invalid AOF manifest file format"),
            ("file a seq 0 type b\n", "Invalid AOF manifest file format"),
            ("file \"a seq 1 type b\n", "Invalid AOF manifest file format"),
            ("file .. seq 1 type b\n", "Invalid AOF manifest file format"),
            ("file ../a seq 1 type b\n", "File can't be a path, just a filename"),
            ("file a seq 1 type x\n", "Unknown AOF file type"),
            ("file a seq 1 type b\nfile b seq 2 type b\n", "Found duplicate base file information"),
            ("file a seq 2 type i\nfile b seq 2 type i\n", "Found a non-monotonic sequence number"),
        ] {
            assert_eq!(Manifest::parse(text.as_bytes()).unwrap_err().reason, reason, "{text:?}");
        }
    }
}
