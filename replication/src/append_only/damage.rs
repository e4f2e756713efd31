//! Distinguishes the incomplete tail that a crash leaves in an AOF from other damage, and names the
//! likely cause of the latter.
//!
//! A crash leaves a prefix of a valid command or annotation, possibly followed by zeros where the
//! file system extended the file but lost its contents. Only such a tail may be truncated
//! automatically.

use super::scan::{self, Scanner, Tail};

/// The longest incomplete tail that a crash can leave in an AOF: twice the default limit on a
/// value's size.
const TAIL_BYTES_MAX: u64 = 1 << 30;

/// The magic bytes and descriptions of file formats, such as gzip, that may be restored in place of
/// an AOF by mistake.
const FOREIGN_FORMATS: [(&[u8], &str); 13] = [
    (b"\x1f\x8b\x08", "gzip-compressed data"),
    (b"\x28\xb5\x2f\xfd", "zstd-compressed data"),
    (b"\xfd7zXZ\0", "xz-compressed data"),
    (b"BZh", "bzip2-compressed data"),
    (b"\x04\x22\x4d\x18", "lz4-compressed data"),
    (b"PK\x03\x04", "a zip archive"),
    (b"Salted__", "data encrypted with OpenSSL"),
    (b"age-encryption.org", "data encrypted with age"),
    (b"-----BEGIN PGP", "data encrypted with PGP"),
    (b"version https://git-", "a Git LFS pointer"),
    (b"\xef\xbb\xbf", "text that an editor saved with a byte order mark"),
    (b"\xff\xfe*\0", "text that was converted to UTF-16"),
    (b"\xfe\xff\0*", "text that was converted to UTF-16"),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TailDamage {
    /// The AOF ends in a write that a crash interrupted.
    #[error("the last command or transaction is incomplete")]
    Torn,
    #[error(
        "the line endings are not CRLF, so git, an editor or a text-mode transfer has \
         probably converted them"
    )]
    ConvertedLineEndings,
    #[error("this looks like {0}")]
    ForeignFormat(&'static str),
    #[error("a command is corrupted, and valid commands follow")]
    CommandsFollow,
    #[error("more than 1 GiB cannot be parsed")]
    TooLong,
    #[error(
        "the bytes are not the beginning of a command, so the file was probably edited, \
         overwritten or corrupted on disk"
    )]
    Garbage,
}

impl TailDamage {
    /// Returns advice on recovering all the data of an AOF with this damage, if that is possible.
    /// Truncating the file would lose it.
    pub fn remedy(self) -> Option<&'static str> {
        match self {
            TailDamage::ConvertedLineEndings => {
                Some("Restore an unconverted copy, and transfer AOF files as binary")
            }
            TailDamage::ForeignFormat(_) => {
                Some("Decompress or decode the file, or restore the original")
            }
            _ => None,
        }
    }
}

/// Classifies the damage at the end of an AOF. `tail` starts with the first command or annotation
/// that is incomplete or invalid. It is empty if the file ends between two commands of a
/// transaction.
pub fn diagnose(mut tail: impl Tail) -> TailDamage {
    if tail.bytes() == 0 {
        return TailDamage::Torn;
    }
    if let Some(damage) = identify(tail.piece(0)) {
        return damage;
    }
    if tail.bytes() > TAIL_BYTES_MAX {
        return TailDamage::TooLong;
    }
    let is_torn = is_valid_prefix(&mut tail);
    // A corrupted length can make all later commands look like one incomplete value.
    match (scan::has_commands_after_damage(tail), is_torn) {
        (true, _) => TailDamage::CommandsFollow,
        (false, true) => TailDamage::Torn,
        (false, false) => TailDamage::Garbage,
    }
}

/// Recognizes from the first damaged bytes of an AOF whether it is in a foreign format, such as
/// gzip, or has converted line endings. Returns `None` otherwise.
pub fn identify(head: &[u8]) -> Option<TailDamage> {
    if let Some((_, format)) = FOREIGN_FORMATS.iter().find(|(magic, _)| head.starts_with(magic)) {
        return Some(TailDamage::ForeignFormat(format));
    }
    let count = head.strip_prefix(b"*")?;
    let digits = count.iter().take_while(|byte| byte.is_ascii_digit()).count();
    let is_converted = matches!(count[digits..], [b'\n', ..] | [b'\r', b'\r' | b'$', ..]);
    (digits > 0 && is_converted).then_some(TailDamage::ConvertedLineEndings)
}

/// Whether the damaged end of an AOF, without its trailing zeros, could be completed to a command
/// or an annotation.
fn is_valid_prefix(tail: &mut impl Tail) -> bool {
    let mut at = 0;
    let mut end = 0;
    while at < tail.bytes() {
        let piece = tail.piece(at);
        if let Some(last) = piece.iter().rposition(|byte| *byte != 0) {
            end = at + last as u64 + 1;
        }
        at += piece.len() as u64;
    }
    let mut scanner = Scanner::new(0);
    while scanner.offset() < end {
        let piece = tail.piece(scanner.offset());
        let length = (end - scanner.offset()).min(piece.len() as u64);
        if scanner.next(&piece[..length as usize]).is_err() {
            return false;
        }
    }
    scanner.can_be_completed()
}

#[cfg(test)]
mod tests {
    use super::*;

    const SET: &[u8] = b"*3\r\n$3\r\nSET\r\n$12\r\nkey\0\0\r\n#*$ab\r\n$0\r\n\r\n";

    #[test]
    fn every_prefix_of_a_valid_write_is_torn_with_or_without_zeros() {
        let place = format!("#PLACE:{}:17:3:00ff00ff00ff00ff\r\n", "a1".repeat(20));
        let annotations: [&[u8]; 6] = [
            b"#TS:1700000000\r\n",
            b"#OFFSET:17\r\n",
            b"#REPLOFFSET:17\r\n",
            b"#QUORUM:0:5 1-0\r\n",
            b"#DIALECT:redis\r\n",
            b"#FILTERS:bf-error-rate 0.01\r\n",
        ];
        for valid in [SET, place.as_bytes()].into_iter().chain(annotations) {
            for length in 0..valid.len() {
                for zeros in [0, 1, 5000] {
                    let tail = [&valid[..length], &vec![0; zeros]].concat();
                    assert_eq!(diagnose(&tail[..]), TailDamage::Torn, "{}", tail.escape_ascii());
                }
            }
        }
    }

    #[test]
    fn nothing_else_is_torn() {
        use TailDamage::*;
        for (tail, expected) in [
            (&b"x"[..], Garbage),
            (b"\n", Garbage),
            (b"\0\0\0x", Garbage),
            (b"*x", Garbage),
            (b"*0", Garbage),
            (b"*\r", Garbage),
            (b"*3\r\nSET", Garbage),
            (b"*3\r\n$-", Garbage),
            (b"*3\r\n$03", Garbage),
            (b"*3\r\n$3\r\nSETx", Garbage),
            (b"*3\r\n$3\0\0\0x", Garbage),
            (b"# a comment", Garbage),
            (b"#TS:x", Garbage),
            (b"*1\n$4\nPING\n", ConvertedLineEndings),
            (b"*1\r\r\n$4\r\r\n", ConvertedLineEndings),
            (b"*1\r$4\rPING\r", ConvertedLineEndings),
            (b"\x1f\x8b\x08\0\0\0", ForeignFormat("gzip-compressed data")),
            (&[b"\0\0\0", SET].concat(), CommandsFollow),
        ] {
            assert_eq!(diagnose(tail), expected, "{}", tail.escape_ascii());
        }
    }

    proptest::proptest! {
        #[test]
        fn no_input_panics(tail in "([*$#]?[0-9]{0,2}\r?\n?[a\0]?){0,20}") {
            diagnose(tail.as_bytes());
        }
    }
}
