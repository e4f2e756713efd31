//! Finds the command boundaries in an AOF, whose bytes arrive in chunks of any length.
//!
//! A crash may leave garbage, a partial command or a partial transaction at the end of a file. The
//! file is valid up to [`Scanner::whole`]. Lines that start with `#` between commands are
//! annotations: Redis writes `#TS:` with the time, and Ringfort also writes the file's position in
//! the replication stream ([`AofPosition`]).

use ringfort_resp::text::number::parse_integer;

pub use super::annotations::{AofPosition, parse_stamp, stamp};

/// The number of leading bytes of an AOF that [`begins_with_rdb`] examines to detect an RDB
/// preamble.
pub const HEAD_BYTES: usize = 21;

/// Whether a file with these first bytes has an RDB preamble. If the magic is damaged, the preamble
/// is recognized by the version field that follows it.
pub fn begins_with_rdb(head: &[u8]) -> bool {
    let behind_magic = head.get(9..).unwrap_or_default();
    head.starts_with(b"REDIS0")
        || head.starts_with(b"VALKEY")
        || crate::rdb::envelope::is_compressed(head)
        || behind_magic.starts_with(b"\xfa\x09redis-ver")
        || behind_magic.starts_with(b"\xfa\x0avalkey-ver")
}

/// Whether an AOF's first bytes `head` are not the start of an RDB, a command or an annotation.
/// `false` for an empty file. A crash may leave an incremental file like that, but not a base. A
/// base may be a complete RDB after a damaged disk block, and must not be truncated like an
/// incomplete tail.
pub fn has_invalid_start(head: &[u8]) -> bool {
    !begins_with_rdb(head) && head.first().is_some_and(|first| !b"*#".contains(first))
}

/// An AOF parse error: the file offset at which the invalid data starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AofSyntaxError {
    pub offset: u64,
}

/// What the AOF scanner found at the start of a chunk: commands or an annotation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ScannedBytes {
    /// The AOF chunk starts with this many bytes of commands, of which the first and last may be
    /// partial.
    Commands(usize),
    /// The AOF chunk starts with this many bytes of an annotation. If they end it, also holds the
    /// whole line, which may have started in an earlier chunk.
    Annotation(usize, Option<Vec<u8>>),
}

/// The maximum length of a RESP count or length line: the type byte, the digits and CRLF.
const HEADER_BYTES_MAX: usize = 24;

/// The maximum length of an AOF annotation line. Redis does not read longer ones.
const ANNOTATION_BYTES_MAX: usize = 1024;

/// The maximum argument count of a command that the AOF scanner accepts, which is beyond any
/// server's limit.
const ARGUMENTS_MAX: i64 = i32::MAX as i64;

/// Enough bytes of a command's name to tell `multi\r\n` from any longer name.
const LONE_NAME_BYTES: usize = 8;

#[derive(Debug, Default)]
enum ScannerState {
    /// The AOF scanner is between two commands.
    #[default]
    Between,
    Annotation(Vec<u8>),
    /// The AOF scanner is in a line with the argument count (`*`) or the next argument's length
    /// (`$`). If the line started in an earlier chunk, that part is in `begun`.
    Header(u8),
    /// The AOF scanner is in a command argument, with this many bytes left, including its CRLF.
    Argument(u64),
}

/// Checks the syntax of an AOF, and tracks the offset up to which it is complete.
#[derive(Debug, Default)]
pub struct Scanner {
    state: ScannerState,
    /// The AOF file offset of the next byte to scan.
    offset: u64,
    /// The AOF file offset at which the command being scanned starts, or the next one if between
    /// commands.
    begin: u64,
    /// The file offset up to which all commands and transactions are complete.
    whole: u64,
    /// The start of a count or length line whose end is in a later chunk.
    begun: Vec<u8>,
    arguments_left: u64,
    /// The first bytes of the current AOF command's name, if the command has no arguments: enough
    /// to recognize MULTI and EXEC.
    lone_name: Option<Vec<u8>>,
    in_transaction: bool,
    /// The AOF offset after the last complete command, even inside an unfinished transaction. 0 if
    /// there was none.
    seen: u64,
}

impl Scanner {
    /// Creates an AOF scanner whose first byte is at `offset` in the file.
    pub fn new(offset: u64) -> Scanner {
        Scanner { offset, begin: offset, whole: offset, ..Scanner::default() }
    }

    /// Returns the AOF offset after the last complete command, transaction or annotation scanned so
    /// far. The file is valid up to there.
    pub fn whole(&self) -> u64 {
        self.whole
    }

    /// Returns the offset at which the AOF's incomplete last command starts if the file ends here,
    /// or the current offset if there is none.
    pub fn rest(&self) -> u64 {
        match self.state {
            ScannerState::Between => self.offset,
            _ => self.begin,
        }
    }

    /// Returns the AOF file offset of the next byte to scan.
    pub fn offset(&self) -> u64 {
        self.offset
    }

    /// Whether the partly scanned AOF line could still be completed to a RESP header or annotation
    /// that a server writes. `true` outside such a line. [`Scanner::next`] validates a line only at
    /// its end.
    pub fn can_be_completed(&self) -> bool {
        match &self.state {
            ScannerState::Between | ScannerState::Argument(_) => true,
            ScannerState::Header(sign) => {
                let completed = |end: &[u8]| header(*sign, &[&self.begun[..], end].concat());
                let found = completed(b"1\r\n").or(completed(b"\r\n")).or(completed(b"\n"));
                self.begun.is_empty() || found.is_some_and(|(count, _)| count > 0 || *sign == b'$')
            }
            ScannerState::Annotation(line) => {
                let line = line.strip_suffix(b"\r").unwrap_or(line);
                let continues = |name: &[u8], is_valid: fn(&u8) -> bool| {
                    name.starts_with(line)
                        || line.strip_prefix(name).is_some_and(|rest| rest.iter().all(is_valid))
                };
                let is_text = |byte: &u8| !byte.is_ascii_control();
                continues(b"#TS:", u8::is_ascii_digit)
                    || continues(b"#OFFSET:", u8::is_ascii_digit)
                    || continues(b"#REPLOFFSET:", u8::is_ascii_digit)
                    || continues(b"#QUORUM:", is_text)
                    || continues(b"#DIALECT:", is_text)
                    || continues(b"#FILTERS:", is_text)
                    || continues(b"#PLACE:", |byte| byte.is_ascii_alphanumeric() || *byte == b':')
            }
        }
    }

    /// Whether the bytes scanned so far end outside any command, annotation and transaction.
    pub fn is_whole(&self) -> bool {
        self.whole == self.offset
    }

    /// Whether the scanner is between a MULTI and its EXEC.
    pub fn in_transaction(&self) -> bool {
        self.in_transaction
    }

    /// Scans the start of the next AOF chunk `bytes`, which must not be empty, and returns how many
    /// bytes are commands or an annotation. Call it again with the remaining bytes. Valid commands
    /// that precede an error are returned before the error.
    pub fn next(&mut self, bytes: &[u8]) -> Result<ScannedBytes, AofSyntaxError> {
        self.scan(bytes).or_else(|fault| match self.whole.saturating_sub(self.offset) {
            0 => Err(fault),
            // Return the valid commands first. The next call finds the error again.
            whole => {
                *self = Scanner { seen: self.seen, ..Scanner::new(self.whole) };
                Ok(ScannedBytes::Commands(whole as usize))
            }
        })
    }

    fn scan(&mut self, bytes: &[u8]) -> Result<ScannedBytes, AofSyntaxError> {
        let mut at = 0;
        while at < bytes.len() {
            let rest = &bytes[at..];
            match &mut self.state {
                ScannerState::Between if rest[0] == b'#' => {
                    if at > 0 {
                        break;
                    }
                    self.begin = self.offset;
                    self.state = ScannerState::Annotation(Vec::new());
                }
                ScannerState::Between if rest[0] == b'*' => {
                    if let Some(command) = whole_command(rest) {
                        at += command;
                        self.command_ended(at);
                        continue;
                    }
                    self.begin = self.offset + at as u64;
                    self.state = ScannerState::Header(b'*');
                }
                ScannerState::Between if at > 0 => break,
                ScannerState::Between => return Err(AofSyntaxError { offset: self.offset }),
                ScannerState::Annotation(_) => return self.annotation(rest),
                ScannerState::Header(sign) => {
                    let sign = *sign;
                    let fault = AofSyntaxError { offset: self.begin };
                    let seen = &rest[..rest.len().min(HEADER_BYTES_MAX)];
                    let end = seen.iter().position(|byte| *byte == b'\n');
                    let taken = end.map_or(seen.len(), |end| end + 1);
                    at += taken;
                    if end.is_some() && self.begun.is_empty() {
                        self.header_ended(sign, &rest[..taken]).ok_or(fault)?;
                        continue;
                    }
                    self.begun.extend_from_slice(&rest[..taken]);
                    if self.begun.len() > HEADER_BYTES_MAX {
                        return Err(fault);
                    }
                    if end.is_some() {
                        let line = std::mem::take(&mut self.begun);
                        self.header_ended(sign, &line).ok_or(fault)?;
                    }
                }
                ScannerState::Argument(left) => {
                    let taken = (*left).min(rest.len() as u64);
                    // Check the CRLF, because a crash may leave zeros in place of the end of the
                    // file.
                    let line_end = &b"\r\n"[2 - (*left).min(2) as usize..];
                    let found = &rest[left.saturating_sub(2).min(taken) as usize..taken as usize];
                    if !line_end.starts_with(found) {
                        return Err(AofSyntaxError { offset: self.begin });
                    }
                    *left -= taken;
                    let is_over = *left == 0;
                    if let Some(name) = &mut self.lone_name
                        && name.len() < LONE_NAME_BYTES
                    {
                        name.extend_from_slice(&rest[..(taken as usize).min(LONE_NAME_BYTES)]);
                    }
                    at += taken as usize;
                    if is_over && !self.argument_ended(at) {
                        self.in_transaction = false;
                        return Err(AofSyntaxError { offset: self.whole });
                    }
                }
            }
        }
        self.offset += at as u64;
        Ok(ScannedBytes::Commands(at))
    }

    fn annotation(&mut self, rest: &[u8]) -> Result<ScannedBytes, AofSyntaxError> {
        let ScannerState::Annotation(line) = &mut self.state else {
            unreachable!("the caller checked the state")
        };
        let before = line.len();
        let end = rest.iter().position(|byte| *byte == b'\n');
        let taken = end.map_or(rest.len(), |end| end + 1);
        if before + taken > ANNOTATION_BYTES_MAX {
            return Err(AofSyntaxError { offset: self.offset - before as u64 });
        }
        line.extend_from_slice(&rest[..taken]);
        self.offset += taken as u64;
        let whole = end.map(|_| std::mem::take(line));
        if whole.is_some() {
            self.state = ScannerState::Between;
            if !self.in_transaction {
                self.whole = self.offset;
            }
        }
        Ok(ScannedBytes::Annotation(taken, whole))
    }

    /// Advances the AOF scanner past a complete RESP count (`*`) or length (`$`) `line`; `sign` is
    /// the expected type byte. Returns `None` if it is not a number in the valid range.
    fn header_ended(&mut self, sign: u8, line: &[u8]) -> Option<()> {
        let digits = line.strip_suffix(b"\r\n")?.strip_prefix(&[sign])?;
        if sign == b'*' {
            let arguments =
                parse_integer(digits).filter(|count| (1..=ARGUMENTS_MAX).contains(count))?;
            self.arguments_left = arguments as u64;
            self.lone_name = (arguments == 1).then(Vec::new);
            self.state = ScannerState::Header(b'$');
        } else {
            let length = parse_integer(digits).filter(|length| *length >= 0)?;
            self.state = ScannerState::Argument(length as u64 + 2);
        }
        Some(())
    }

    /// Advances the AOF scanner past an argument that ends at index `at` of the current chunk.
    /// After a command's last argument, tracks MULTI and EXEC and updates the valid offset. Returns
    /// `false` for a MULTI inside a transaction, which means that an EXEC is missing.
    fn argument_ended(&mut self, at: usize) -> bool {
        self.arguments_left -= 1;
        if self.arguments_left > 0 {
            self.state = ScannerState::Header(b'$');
            return true;
        }
        self.state = ScannerState::Between;
        if let Some(name) = self.lone_name.take() {
            if name.eq_ignore_ascii_case(b"multi\r\n") {
                if self.in_transaction {
                    return false;
                }
                self.in_transaction = true;
            } else if name.eq_ignore_ascii_case(b"exec\r\n") {
                self.in_transaction = false;
            }
        }
        self.command_ended(at);
        true
    }

    fn command_ended(&mut self, at: usize) {
        self.seen = self.offset + at as u64;
        if !self.in_transaction {
            self.whole = self.seen;
        }
    }
}

/// The fast path: returns the length in bytes of the RESP command at the start of `bytes`, if it is
/// complete, valid and has more than one word.
#[inline]
fn whole_command(bytes: &[u8]) -> Option<usize> {
    let (arguments, mut at) = header(b'*', bytes).filter(|(arguments, _)| *arguments > 1)?;
    for _ in 0..arguments {
        let (length, line) = header(b'$', &bytes[at..])?;
        at += line + length + 2;
        bytes.get(at - 2..at).filter(|end| *end == b"\r\n")?;
    }
    Some(at)
}

/// The end of an AOF, starting at the first incomplete or invalid command. It need not be in memory
/// all at once.
pub trait Tail {
    fn bytes(&self) -> u64;

    /// Returns bytes of an AOF's damaged tail starting at `offset`, which must be before the end:
    /// at least [`TAIL_PIECE_BYTES_MIN`], or all that remain.
    fn piece(&mut self, offset: u64) -> &[u8];
}

impl Tail for &[u8] {
    fn bytes(&self) -> u64 {
        self.len() as u64
    }

    fn piece(&mut self, offset: u64) -> &[u8] {
        &self[offset as usize..]
    }
}

/// The minimum size of a chunk read from an AOF's damaged tail, so that a RESP count or length line
/// is never split.
pub const TAIL_PIECE_BYTES_MIN: usize = HEADER_BYTES_MAX;

/// Whether valid commands follow the damage in `tail`, which means that it is not the result of a
/// crash.
///
/// A truncated value may contain commands, and a corrupted length makes the following commands look
/// like a value. The end of the file distinguishes the two: in the second case it is the end of a
/// command, and in the first only by chance.
pub fn has_commands_after_damage(mut tail: impl Tail) -> bool {
    let claimed = claimed_bytes(&mut tail);
    let end = tail.bytes();
    let mut at = 1;
    while at < end {
        let piece = tail.piece(at);
        let Some(skipped) = memchr::memchr(b'*', piece) else {
            at += piece.len() as u64;
            continue;
        };
        at += skipped as u64;
        let mut scanner = Scanner::new(at);
        while scanner.offset < end
            && scanner.seen <= claimed
            && scanner.next(tail.piece(scanner.offset)).is_ok()
        {}
        if scanner.seen > claimed || scanner.seen > 0 && scanner.whole == end {
            return true;
        }
        at = scanner.seen.max(at + 1);
    }
    false
}

/// Returns the total length in bytes that the RESP command at the start of an AOF's damaged `tail`
/// declares, as far as its headers can be parsed. 0 if the first header is invalid.
fn claimed_bytes(tail: &mut impl Tail) -> u64 {
    let mut header_at = |sign, at| {
        let found = (at < tail.bytes()).then(|| header(sign, tail.piece(at))).flatten();
        found.map(|(number, line)| (number as u64, line as u64))
    };
    let Some((arguments, mut at)) = header_at(b'*', 0) else { return 0 };
    for _ in 0..arguments {
        let Some((length, line)) = header_at(b'$', at) else { break };
        at += line + length + 2;
    }
    at
}

/// Parses the line at the start of `bytes` as `sign` followed by a number. Returns the number and
/// the line's length, or `None` if the line is incomplete or invalid.
#[inline(always)]
pub(super) fn header(sign: u8, bytes: &[u8]) -> Option<(usize, usize)> {
    /// The maximum number of digits in a RESP count or length, low enough that sums of these
    /// numbers cannot overflow.
    const DIGITS_MAX: usize = 12;
    let (_, digits) = bytes.split_first().filter(|(first, _)| **first == sign)?;
    let value = |digit: u8| usize::from(digit - b'0');
    match *digits {
        [ones @ b'0'..=b'9', b'\r', b'\n', ..] => Some((value(ones), 4)),
        [tens @ b'1'..=b'9', ones @ b'0'..=b'9', b'\r', b'\n', ..] => {
            Some((10 * value(tens) + value(ones), 5))
        }
        _ => {
            let end =
                digits.iter().take(DIGITS_MAX).take_while(|byte| byte.is_ascii_digit()).count();
            let number = parse_integer(&digits[..end])?;
            digits[end..].starts_with(b"\r\n").then_some((number as usize, end + 3))
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::identity::Replid;

    /// Scans the AOF `bytes` in chunks of `piece_bytes`. Returns the scanner, the concatenated
    /// command bytes, the annotation lines and any error.
    fn scan(
        bytes: &[u8],
        piece_bytes: usize,
    ) -> (Scanner, Vec<u8>, Vec<Vec<u8>>, Option<AofSyntaxError>) {
        let mut scanner = Scanner::new(0);
        let mut commands = Vec::new();
        let mut annotations = Vec::new();
        for piece in bytes.chunks(piece_bytes) {
            let mut rest = piece;
            while !rest.is_empty() {
                let taken = match scanner.next(rest) {
                    Ok(ScannedBytes::Commands(taken)) => {
                        commands.extend_from_slice(&rest[..taken]);
                        taken
                    }
                    Ok(ScannedBytes::Annotation(taken, line)) => {
                        annotations.extend(line);
                        taken
                    }
                    Err(fault) => return (scanner, commands, annotations, Some(fault)),
                };
                assert!(taken > 0, "it goes on");
                rest = &rest[taken..];
            }
        }
        (scanner, commands, annotations, None)
    }

    const SET: &[u8] = b"*3\r\n$3\r\nSET\r\n$3\r\n#*$\r\n$0\r\n\r\n";
    const TRANSACTION: &[u8] =
        b"*1\r\n$5\r\nMULTI\r\n*2\r\n$4\r\nincr\r\n$1\r\na\r\n*1\r\n$4\r\nexec\r\n";

    /// Builds an AOF with one item per entry of `kinds`: 0 is a command, 1 a transaction and 2 an
    /// annotation. Returns it with the item boundaries: 0, then each item's end offset.
    fn file(kinds: &[u8]) -> (Vec<u8>, Vec<usize>) {
        let mut bytes = Vec::new();
        let mut ends = vec![0];
        for kind in kinds {
            bytes.extend_from_slice([SET, TRANSACTION, b"#TS:1700000000\r\n"][*kind as usize]);
            ends.push(bytes.len());
        }
        (bytes, ends)
    }

    proptest! {
        /// Wherever a file is truncated, it is valid up to the last complete command, transaction
        /// or annotation.
        #[test]
        fn truncated_file_is_valid_up_to_its_last_complete_item(
            kinds in proptest::collection::vec(0u8..3, 0..6), cut in 0.0..1.0f64, piece_bytes in 1usize..40
        ) {
            let (bytes, ends) = file(&kinds);
            let cut = (bytes.len() as f64 * cut) as usize;
            let (scanner, _, _, fault) = scan(&bytes[..cut], piece_bytes);
            prop_assert_eq!(fault, None);
            let whole = ends.iter().rfind(|end| **end <= cut).copied().unwrap();
            prop_assert_eq!(scanner.whole(), whole as u64);
            prop_assert_eq!(scanner.is_whole(), whole == cut);
        }

        /// Garbage appended to a valid AOF is reported at its first byte, and everything before it
        /// is returned.
        #[test]
        fn garbage_is_reported_at_its_start(
            kinds in proptest::collection::vec(0u8..3, 0..6), rubbish in "[^*#].{0,40}", piece_bytes in 1usize..40
        ) {
            let (mut bytes, _) = file(&kinds);
            let whole = bytes.len() as u64;
            bytes.extend_from_slice(rubbish.as_bytes());
            let (scanner, commands, annotations, fault) = scan(&bytes, piece_bytes);
            prop_assert_eq!(fault, Some(AofSyntaxError { offset: whole }));
            prop_assert_eq!(scanner.whole(), whole);
            let lines: usize = annotations.iter().map(Vec::len).sum();
            prop_assert_eq!((commands.len() + lines) as u64, whole);
        }

        #[test]
        fn no_input_panics(bytes in proptest::collection::vec(any::<u8>(), 0..200), piece_bytes in 1usize..40) {
            scan(&bytes, piece_bytes);
            has_commands_after_damage(&bytes[..]);
        }
    }

    #[test]
    fn invalid_headers_are_reported_at_the_start_of_their_command() {
        for wrong in [
            "*0\r\n",
            "*-1\r\n",
            "*x\r\n",
            "*1\n",
            "*99999999999999999999999999",
            "*1\r\n*1\r\n",
            "*1\r\n$-1\r\n",
            "*1\r\n$01\r\n",
            "*1\r\n$4\r\nPING\0\0\0\0",
            "*1\r\n$4\r\nPING\r\0",
            "*2\r\n$3\r\nDEL\r\n$01\r\nk\r\n",
            "*2\r\n$3\r\nDEL\r\n$1\r\nk\r\0",
        ] {
            let bytes = [SET, wrong.as_bytes()].concat();
            for piece_bytes in [1, 7, 1000] {
                let (_, commands, _, fault) = scan(&bytes, piece_bytes);
                assert_eq!(fault, Some(AofSyntaxError { offset: SET.len() as u64 }), "{wrong:?}");
                assert!(commands.starts_with(SET), "{wrong:?}");
            }
        }
    }

    #[test]
    fn truncated_value_is_distinguished_from_corrupted_length() {
        let long: &[u8] = b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$900\r\n";
        let check = |parts: &[&[u8]]| has_commands_after_damage(&parts.concat()[..]);
        assert!(!check(&[long, SET, SET, &SET[..9]]));
        assert!(!check(&[long, SET, SET, &[0; 2000]]));
        assert!(check(&[long, b"value\r\n", SET, SET]));
        assert!(check(&[long, b"value\r\n", &SET.repeat(100), &SET[..9]]));
        assert!(check(&[b"!!!", SET, &SET[..9]]));
    }

    #[test]
    fn place_annotation_round_trips() {
        let replid = Replid::parse(&[b'a'; 40]).unwrap();
        let place = AofPosition { replid, offset: 17, database: 3, checksum: 0xab };
        assert_eq!(AofPosition::parse(place.line().as_bytes()), Some(place));
        assert_eq!(AofPosition::parse(b"#TS:17\r\n"), None);
        assert_eq!(AofPosition::parse(place.line().replace(":3", ":3:4").as_bytes()), None);
        assert_eq!(AofPosition::parse(format!("#PLACE:{replid}:17:3\r\n").as_bytes()), None);
    }
}
