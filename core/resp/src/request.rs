//! Parses requests in place, in batches.
//!
//! [`Parser::parse`] reads the complete commands at the start of a buffer into a [`Batch`] of
//! ranges. Only inline commands are copied, to unquote their words. The parser keeps its progress
//! through an incomplete command, so a command with a million arguments that arrives in pieces is
//! parsed once, not once per piece.
//!
//! Source: the RESP specification. Limits and error texts match Redis 7.2.

use std::io::Write;

use crate::args::{ArgRange, Args, OwnedArgs};

/// The size limits for a client's requests.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The maximum length of an argument, in bytes (`proto-max-bulk-len`).
    pub bulk_bytes_max: usize,
    /// Whether the client has authenticated. Until then it may send at most 10 arguments of up to
    /// 16 KiB.
    pub authenticated: bool,
}

impl Limits {
    /// For input that was already accepted once, such as the replication log or an AOF.
    pub const NONE: Limits = Limits { bulk_bytes_max: usize::MAX, authenticated: true };
}

impl Default for Limits {
    fn default() -> Self {
        Limits { bulk_bytes_max: 512 << 20, authenticated: true }
    }
}

/// The maximum length of an inline command or a header line, in bytes.
const INLINE_BYTES_MAX: usize = 64 * 1024;
const ARGUMENTS_MAX: i64 = i32::MAX as i64;

/// A protocol violation by the client. The connection is closed after the error reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProtocolError {
    MultibulkLength,
    UnauthenticatedMultibulkLength,
    ExpectedDollar(u8),
    BulkLength,
    UnauthenticatedBulkLength,
    UnbalancedQuotes,
    BigInline,
    BigMultibulkCount,
    BigBulkCount,
}

impl ProtocolError {
    /// The text of the error reply for this protocol violation (`ERR Protocol error: …`), without
    /// the leading `-`.
    pub fn text(&self) -> String {
        let what = match self {
            ProtocolError::MultibulkLength => "invalid multibulk length".into(),
            ProtocolError::UnauthenticatedMultibulkLength => {
                "unauthenticated multibulk length".into()
            }
            ProtocolError::ExpectedDollar(got) => {
                // A control character would break the error line.
                let got = if got.is_ascii_control() { ' ' } else { char::from(*got) };
                format!("expected '$', got '{got}'")
            }
            ProtocolError::BulkLength => "invalid bulk length".into(),
            ProtocolError::UnauthenticatedBulkLength => "unauthenticated bulk length".into(),
            ProtocolError::UnbalancedQuotes => "unbalanced quotes in request".into(),
            ProtocolError::BigInline => "too big inline request".into(),
            ProtocolError::BigMultibulkCount => "too big mbulk count string".into(),
            ProtocolError::BigBulkCount => "too big bulk count string".into(),
        };
        format!("ERR Protocol error: {what}")
    }
}

/// The location of one parsed command's arguments in its batch.
#[derive(Clone, Copy, Debug)]
struct Parsed {
    first: u32,
    count: u32,
    /// The offset in the input buffer just after this parsed command.
    end: u32,
    inline: bool,
}

/// The commands parsed from one buffer. It is reused across event loop iterations.
#[derive(Debug, Default)]
pub struct Batch {
    ranges: Vec<ArgRange>,
    commands: Vec<Parsed>,
    /// The unquoted copies of the arguments of the batch's inline (non-RESP) commands, which cannot
    /// be slices of the input buffer.
    inline: Vec<OwnedArgs>,
}

impl Batch {
    pub fn len(&self) -> usize {
        self.commands.len()
    }

    pub fn is_empty(&self) -> bool {
        self.commands.is_empty()
    }

    #[inline]
    pub fn clear(&mut self) {
        self.ranges.clear();
        self.commands.clear();
        self.inline.clear();
    }

    /// Returns the arguments of command `index`. `buffer` must be the one that they were parsed
    /// from.
    #[inline]
    pub fn args<'a>(&'a self, index: usize, buffer: &'a [u8]) -> Args<'a> {
        let command = self.commands[index];
        if command.inline {
            return self.inline[command.first as usize].args();
        }
        Args::new(buffer, &self.ranges[command.first as usize..][..command.count as usize])
    }

    /// Returns the buffer offset at which command `index` ends.
    pub fn end(&self, index: usize) -> usize {
        self.commands[index].end as usize
    }
}

/// The request parser for one connection.
#[derive(Debug, Default)]
pub struct Parser {
    /// The parser's progress through a command that has only partly arrived, if any. Its argument
    /// ranges are relative to the start of the buffer.
    partial: Option<Box<Partial>>,
}

#[derive(Debug)]
struct Partial {
    ranges: Vec<ArgRange>,
    /// The number of arguments of a partly received command that are not yet parsed.
    missing: u32,
    /// The offset in the input buffer at which parsing of a partly received command resumes.
    at: usize,
    /// The input buffer length needed before parsing of a partly received command can make
    /// progress.
    wanted: usize,
}

enum ParseProgress {
    Done(usize),
    /// The command is incomplete: more bytes must arrive before it can be parsed.
    Cut,
}

impl Parser {
    /// Parses the complete commands at the start of `buffer` into `batch`, until it has `max`
    /// commands. The caller then discards the bytes up to the end of the last command that it
    /// consumed, and calls again with the remainder plus new input.
    ///
    /// Returns the number of bytes in the parsed commands and empty lines. On an error, the
    /// commands before it are in the batch and should run first.
    pub fn parse(
        &mut self,
        buffer: &[u8],
        limits: &Limits,
        max: usize,
        batch: &mut Batch,
    ) -> (usize, Result<(), ProtocolError>) {
        let mut at = 0;
        while at < buffer.len() && batch.len() < max {
            if self.partial.is_none() {
                at = short_commands(buffer, at, max, batch);
                if at == buffer.len() || batch.len() == max {
                    break;
                }
            }
            let parsed = if self.partial.is_some() {
                self.resume(buffer, limits, batch)
            } else if buffer[at] == b'*' {
                self.multibulk(buffer, at, limits, batch)
            } else {
                inline(buffer, at, batch)
            };
            match parsed {
                Ok(ParseProgress::Done(end)) => at = end,
                Ok(ParseProgress::Cut) => break,
                Err(error) => return (at, Err(error)),
            }
        }
        (at, Ok(()))
    }

    /// The minimum buffer length needed to continue the incomplete command at its start, or 0 if
    /// unknown.
    #[inline]
    pub fn wanted(&self) -> usize {
        self.partial.as_ref().map_or(0, |partial| partial.wanted)
    }

    /// The capacity to reserve for the incomplete command while [`Parser::wanted`] is known. If
    /// more arguments follow, it has room for a few options, and grows geometrically.
    pub fn expected_bytes(&self) -> usize {
        const OPTIONS_BYTES: usize = 64;
        self.partial.as_ref().map_or(0, |partial| match partial.missing {
            1 => partial.wanted,
            _ => partial.wanted + OPTIONS_BYTES.max(partial.at / 2),
        })
    }

    /// The bytes of the incomplete command at the start of `buffer` that are already parsed: its
    /// complete arguments, and the length line of the argument that is still arriving.
    pub fn parsed_bytes(&self, buffer: &[u8]) -> usize {
        let Some(partial) = &self.partial else { return 0 };
        let at = partial.at.min(buffer.len());
        let has_length = partial.wanted > 0 && at < buffer.len();
        has_length.then(|| line_number(buffer, at + 1)).flatten().map_or(at, |(_, end)| end)
    }

    /// Discards the progress through an incomplete command, so that it can be parsed again from its
    /// start.
    pub fn restart(&mut self) {
        self.partial = None;
    }

    #[inline]
    fn multibulk(
        &mut self,
        buffer: &[u8],
        start: usize,
        limits: &Limits,
        batch: &mut Batch,
    ) -> Result<ParseProgress, ProtocolError> {
        let Some((count, mut at)) = line_number(buffer, start + 1) else {
            if buffer.len() - start > INLINE_BYTES_MAX {
                return Err(ProtocolError::BigMultibulkCount);
            }
            return Ok(ParseProgress::Cut);
        };
        let count =
            count.filter(|count| *count <= ARGUMENTS_MAX).ok_or(ProtocolError::MultibulkLength)?;
        if count > 10 && !limits.authenticated {
            return Err(ProtocolError::UnauthenticatedMultibulkLength);
        }
        if count <= 0 {
            return Ok(ParseProgress::Done(at));
        }
        let first = batch.ranges.len();
        let mut missing = count as u32;
        while missing > 0 {
            match bulk(buffer, at, limits) {
                Ok(Bulk::Whole(range, end)) => {
                    batch.ranges.push(range);
                    at = end;
                    missing -= 1;
                }
                Ok(Bulk::Cut(wanted)) => {
                    // Remember the parsed part, relative to where this command begins.
                    let ranges = batch
                        .ranges
                        .drain(first..)
                        .map(|range| ArgRange { start: range.start - start as u32, len: range.len })
                        .collect();
                    let wanted = wanted.saturating_sub(start);
                    self.partial =
                        Some(Box::new(Partial { ranges, missing, at: at - start, wanted }));
                    return Ok(ParseProgress::Cut);
                }
                Err(error) => {
                    batch.ranges.truncate(first);
                    return Err(error);
                }
            }
        }
        batch.commands.push(Parsed {
            first: first as u32,
            count: count as u32,
            end: at as u32,
            inline: false,
        });
        Ok(ParseProgress::Done(at))
    }

    #[cold]
    fn resume(
        &mut self,
        buffer: &[u8],
        limits: &Limits,
        batch: &mut Batch,
    ) -> Result<ParseProgress, ProtocolError> {
        let partial = self.partial.as_mut().expect("the caller checked for a partial command");
        if buffer.len() < partial.wanted {
            return Ok(ParseProgress::Cut);
        }
        while partial.missing > 0 {
            match bulk(buffer, partial.at, limits)? {
                Bulk::Whole(range, end) => {
                    partial.ranges.push(range);
                    partial.at = end;
                    partial.missing -= 1;
                }
                Bulk::Cut(wanted) => {
                    partial.wanted = wanted;
                    return Ok(ParseProgress::Cut);
                }
            }
        }
        let whole = self.partial.take().expect("held above");
        batch.commands.push(Parsed {
            first: batch.ranges.len() as u32,
            count: whole.ranges.len() as u32,
            end: whole.at as u32,
            inline: false,
        });
        batch.ranges.extend_from_slice(&whole.ranges);
        Ok(ParseProgress::Done(whole.at))
    }
}

/// Parses commands from `start` into `batch`, until it has `max`, for as long as they are complete
/// and short: below ten arguments of less than 100 bytes each, which no limit forbids. Returns the
/// offset after the last.
#[inline(never)]
fn short_commands(buffer: &[u8], start: usize, max: usize, batch: &mut Batch) -> usize {
    let mut rest = &buffer[start..];
    let offset = |rest: &[u8]| (buffer.len() - rest.len()) as u32;
    'commands: while batch.commands.len() < max
        && let Some((&[b'*', digit @ b'1'..=b'9', b'\r', b'\n'], mut tail)) =
            rest.split_first_chunk()
    {
        let (first, count) = (batch.ranges.len(), u32::from(digit - b'0'));
        for _ in 0..count {
            let Some((len, contents)) = short_length(tail).filter(|(len, it)| it.len() >= len + 2)
            else {
                batch.ranges.truncate(first);
                break 'commands;
            };
            batch.ranges.push(ArgRange { start: offset(contents), len: len as u32 });
            tail = &contents[len + 2..];
        }
        rest = tail;
        batch.commands.push(Parsed {
            first: first as u32,
            count,
            end: offset(rest),
            inline: false,
        });
    }
    buffer.len() - rest.len()
}

/// Parses the length line of a bulk string, if it has one or two digits. Also returns the bytes
/// after the line.
#[inline(always)]
fn short_length(bytes: &[u8]) -> Option<(usize, &[u8])> {
    // Subtracting the line with zeros as digits leaves only the digits' values.
    const ONE_DIGIT: u32 = u32::from_le_bytes(*b"$0\r\n");
    const TWO_DIGITS: u32 = u32::from_le_bytes(*b"$00\r");
    let (line, rest) = bytes.split_first_chunk()?;
    let line = u32::from_le_bytes(*line);
    if let len @ ..10 = line.wrapping_sub(ONE_DIGIT).rotate_right(8) {
        return Some((len as usize, rest));
    }
    let digits = line.wrapping_sub(TWO_DIGITS).rotate_right(8);
    let (tens, ones) = (digits & 0xff, digits >> 8);
    let rest = rest.strip_prefix(b"\n")?;
    ((1..10).contains(&tens) && ones < 10).then_some(((tens * 10 + ones) as usize, rest))
}

enum Bulk {
    Whole(ArgRange, usize),
    /// The request's bulk string argument has not fully arrived. Holds the input buffer length
    /// needed, or 0 if unknown.
    Cut(usize),
}

#[inline(always)]
fn bulk(buffer: &[u8], start: usize, limits: &Limits) -> Result<Bulk, ProtocolError> {
    let (len, at) = match short_length(&buffer[start..]) {
        Some((len, contents)) => (len, buffer.len() - contents.len()),
        None => match bulk_length(buffer, start, limits)? {
            Some(found) => found,
            None => return Ok(Bulk::Cut(0)),
        },
    };
    let end = at + len + 2;
    if buffer.len() < end {
        return Ok(Bulk::Cut(end));
    }
    Ok(Bulk::Whole(ArgRange { start: at as u32, len: len as u32 }, end))
}

/// Parses the length line of the bulk string at `start`. Returns the length and the offset of the
/// contents, or `None` if the line is incomplete.
#[inline(never)]
fn bulk_length(
    buffer: &[u8],
    start: usize,
    limits: &Limits,
) -> Result<Option<(usize, usize)>, ProtocolError> {
    match buffer[start..] {
        [] => Ok(None),
        [b'$', ..] => match line_number(buffer, start + 1) {
            None if buffer.len() - start > INLINE_BYTES_MAX => Err(ProtocolError::BigBulkCount),
            None => Ok(None),
            Some((len, at)) => {
                let len = len
                    .and_then(|len| usize::try_from(len).ok())
                    .filter(|len| *len <= limits.bulk_bytes_max)
                    .ok_or(ProtocolError::BulkLength)?;
                if len > 16 * 1024 && !limits.authenticated {
                    return Err(ProtocolError::UnauthenticatedBulkLength);
                }
                Ok(Some((len, at)))
            }
        },
        // As in Redis, report the error only once the line is complete.
        [other, ..] => match memchr::memchr(b'\r', &buffer[start..]) {
            Some(_) => Err(ProtocolError::ExpectedDollar(other)),
            None if buffer.len() - start > INLINE_BYTES_MAX => Err(ProtocolError::BigBulkCount),
            None => Ok(None),
        },
    }
}

/// Parses the line at `start` as an integer. Returns it (`None` if invalid) with the offset of the
/// next line, or an outer `None` if the line is incomplete.
#[inline(always)]
fn line_number(buffer: &[u8], start: usize) -> Option<(Option<i64>, usize)> {
    // One digit, the usual count of arguments.
    if let Some(&[digit @ b'0'..=b'9', b'\r', b'\n']) = buffer.get(start..start + 3) {
        return Some((Some(i64::from(digit - b'0')), start + 3));
    }
    long_line_number(buffer, start)
}

#[inline(never)]
fn long_line_number(buffer: &[u8], start: usize) -> Option<(Option<i64>, usize)> {
    let end = start + memchr::memchr(b'\r', &buffer[start..])?;
    if end + 1 >= buffer.len() {
        return None;
    }
    Some((crate::text::number::parse_integer(&buffer[start..end]), end + 2))
}

#[cold]
fn inline(buffer: &[u8], start: usize, batch: &mut Batch) -> Result<ParseProgress, ProtocolError> {
    let Some(len) = memchr::memchr(b'\n', &buffer[start..]) else {
        if buffer.len() - start > INLINE_BYTES_MAX {
            return Err(ProtocolError::BigInline);
        }
        return Ok(ParseProgress::Cut);
    };
    let end = start + len + 1;
    let line = &buffer[start..start + len];
    let words = split_words(line.strip_suffix(b"\r").unwrap_or(line))
        .ok_or(ProtocolError::UnbalancedQuotes)?;
    if !words.is_empty() {
        batch.commands.push(Parsed {
            first: batch.inline.len() as u32,
            count: words.len() as u32,
            end: end as u32,
            inline: true,
        });
        batch.inline.push(OwnedArgs::new(words.iter().map(Vec::as_slice)));
    }
    Ok(ParseProgress::Done(end))
}

/// Splits a line into words with shell-like quoting: `"…"` with `\n \r \t \b \a \xHH` escapes, and
/// `'…'` with `\'`. Returns `None` if a quote is unclosed, or a closing quote is not followed by
/// whitespace.
///
/// Configuration files use the same syntax.
pub fn split_words(line: &[u8]) -> Option<Vec<Vec<u8>>> {
    let mut words = Vec::new();
    let mut rest = line;
    loop {
        while let [space, tail @ ..] = rest
            && (space.is_ascii_whitespace() || *space == 0x0b)
        {
            rest = tail;
        }
        if rest.is_empty() || rest[0] == 0 {
            return Some(words);
        }
        let mut word = Vec::new();
        loop {
            match rest {
                [] | [0 | b' ' | b'\t' | b'\n' | b'\r', ..] => break,
                [quote @ (b'"' | b'\''), tail @ ..] => {
                    rest = quoted(tail, *quote, &mut word)?;
                    break;
                }
                [byte, tail @ ..] => {
                    word.push(*byte);
                    rest = tail;
                }
            }
        }
        words.push(word);
    }
}

/// Appends `word` in double quotes, escaped so that [`split_words`] returns exactly these bytes.
pub fn quote_into(out: &mut Vec<u8>, word: &[u8]) {
    out.push(b'"');
    for &byte in word {
        match byte {
            b'"' | b'\\' => out.extend_from_slice(&[b'\\', byte]),
            b'\n' => out.extend_from_slice(b"\\n"),
            b'\r' => out.extend_from_slice(b"\\r"),
            b'\t' => out.extend_from_slice(b"\\t"),
            7 => out.extend_from_slice(b"\\a"),
            8 => out.extend_from_slice(b"\\b"),
            b' '..=b'~' => out.push(byte),
            _ => write!(out, "\\x{byte:02x}").expect("writing to a Vec cannot fail"),
        }
    }
    out.push(b'"');
}

/// Appends to `word` the unescaped bytes of `rest` before the closing `quote`, and returns those
/// after it.
fn quoted<'a>(mut rest: &'a [u8], quote: u8, word: &mut Vec<u8>) -> Option<&'a [u8]> {
    loop {
        let (byte, tail) = match (quote, rest) {
            (_, []) => return None,
            (_, [byte, tail @ ..]) if *byte == quote => return after_quote(tail),
            (b'"', [b'\\', b'x', high, low, tail @ ..])
                if high.is_ascii_hexdigit() && low.is_ascii_hexdigit() =>
            {
                let digit = |hex: u8| char::from(hex).to_digit(16).expect("a hex digit") as u8;
                (digit(*high) << 4 | digit(*low), tail)
            }
            (b'"', [b'\\', escaped, tail @ ..]) => match escaped {
                b'n' => (b'\n', tail),
                b'r' => (b'\r', tail),
                b't' => (b'\t', tail),
                b'b' => (0x08, tail),
                b'a' => (0x07, tail),
                other => (*other, tail),
            },
            (_, [b'\\', byte @ b'\'', tail @ ..] | [byte, tail @ ..]) => (*byte, tail),
        };
        word.push(byte);
        rest = tail;
    }
}

fn after_quote(rest: &[u8]) -> Option<&[u8]> {
    let ends_word = |byte: &u8| byte.is_ascii_whitespace() || matches!(byte, 0 | 0x0b);
    rest.first().is_none_or(ends_word).then_some(rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_lengths_are_those_of_the_general_parser() {
        let bytes = *b"$#%/019:\r\n\x0c\x0e\x00\xff";
        for number in 0..bytes.len().pow(5) {
            let line = [0, 1, 2, 3, 4].map(|at| bytes[number / bytes.len().pow(at) % bytes.len()]);
            let general = bulk_length(&line, 0, &Limits::default()).ok().flatten();
            let expected = general.filter(|(_, end)| line[end - 1] == b'\n');
            assert_eq!(
                short_length(&line).map(|(len, rest)| (len, 5 - rest.len())),
                expected,
                "{line:?}"
            );
        }
    }
    use proptest::prelude::*;

    /// Feeds `input` to the request parser in pieces of `piece` bytes, as a connection would.
    /// Returns the arguments of each parsed command, and the protocol error that stopped parsing,
    /// if any.
    fn feed(
        input: &[u8],
        piece: usize,
        limits: &Limits,
    ) -> (Vec<Vec<Vec<u8>>>, Option<ProtocolError>) {
        let (mut parser, mut batch, mut buffer) = (Parser::default(), Batch::default(), Vec::new());
        let mut commands = Vec::new();
        for chunk in input.chunks(piece.max(1)) {
            buffer.extend_from_slice(chunk);
            loop {
                batch.clear();
                let (used, result) = parser.parse(&buffer, limits, 3, &mut batch);
                for index in 0..batch.len() {
                    commands.push(batch.args(index, &buffer).iter().map(<[u8]>::to_vec).collect());
                }
                buffer.drain(..used);
                if let Err(error) = result {
                    return (commands, Some(error));
                }
                if used == 0 {
                    break;
                }
            }
        }
        (commands, None)
    }

    fn words(commands: &[&[&str]]) -> Vec<Vec<Vec<u8>>> {
        commands.iter().map(|c| c.iter().map(|w| w.as_bytes().to_vec()).collect()).collect()
    }

    #[track_caller]
    fn check(input: &[u8], expected: &[&[&str]], error: Option<ProtocolError>) {
        for piece in 1..=input.len() {
            let (commands, got) = feed(input, piece, &Limits::default());
            assert_eq!(commands, words(expected), "in pieces of {piece}");
            assert_eq!(got, error, "in pieces of {piece}");
        }
    }

    #[test]
    fn commands_parse_however_they_are_split() {
        check(
            b"*2\r\n$3\r\nGET\r\n$1\r\nk\r\n*0\r\n*-1\r\nping\r\n\r\n*1\r\n$12\r\nabcdefghijkl\r\nset 'a b' \"c\\x41\\n\"\n",
            &[&["GET", "k"], &["ping"], &["abcdefghijkl"], &["set", "a b", "cA\n"]],
            None,
        );
    }

    #[test]
    fn protocol_error_follows_the_valid_commands() {
        use ProtocolError::*;
        check(b"PING\r\n*a\r\n", &[&["PING"]], Some(MultibulkLength));
        check(b"*9999999999\r\n", &[], Some(MultibulkLength));
        check(b"*1\r\n$-1\r\n", &[], Some(BulkLength));
        check(b"*1\r\n$x\r\n", &[], Some(BulkLength));
        check(b"*1\r\n$536870913\r\n", &[], Some(BulkLength));
        check(b"*1\r\n!4\r\n", &[], Some(ExpectedDollar(b'!')));
        check(b"set 'a\r\n", &[], Some(UnbalancedQuotes));
        check(b"set \"a\"b\r\n", &[], Some(UnbalancedQuotes));
    }

    #[test]
    fn overlong_lines_are_rejected() {
        let long = vec![b'a'; 70_000];
        assert_eq!(feed(&long, 1000, &Limits::default()).1, Some(ProtocolError::BigInline));
        let mut count = b"*".to_vec();
        count.extend(vec![b'1'; 70_000]);
        assert_eq!(
            feed(&count, 1000, &Limits::default()).1,
            Some(ProtocolError::BigMultibulkCount)
        );
        let mut bulk = b"*1\r\n$".to_vec();
        bulk.extend(vec![b'1'; 70_000]);
        assert_eq!(feed(&bulk, 1000, &Limits::default()).1, Some(ProtocolError::BigBulkCount));
    }

    #[test]
    fn unauthenticated_clients_have_tighter_limits() {
        let limits = Limits { authenticated: false, ..Limits::default() };
        assert_eq!(
            feed(b"*11\r\n", 9, &limits).1,
            Some(ProtocolError::UnauthenticatedMultibulkLength)
        );
        assert_eq!(
            feed(b"*1\r\n$16385\r\n", 99, &limits).1,
            Some(ProtocolError::UnauthenticatedBulkLength)
        );
    }

    proptest! {
        #[test]
        fn random_bytes_never_panic(input in proptest::collection::vec(any::<u8>(), 0..300), piece in 1usize..40) {
            feed(&input, piece, &Limits::default());
        }

        #[test]
        fn almost_resp_never_panics(input in "(\\*[0-9]{1,2}\r\n|\\$[0-9]{1,2}\r\n|[a-z]{0,9}\r\n|'|\")*", piece in 1usize..40) {
            feed(input.as_bytes(), piece, &Limits::default());
        }

        #[test]
        fn commands_round_trip(
            commands in proptest::collection::vec(
                proptest::collection::vec(proptest::collection::vec(any::<u8>(), 0..40), 1..8), 0..8),
            piece in 1usize..100,
        ) {
            let mut input = Vec::new();
            for command in &commands {
                input.extend(format!("*{}\r\n", command.len()).bytes());
                for arg in command {
                    input.extend(format!("${}\r\n", arg.len()).bytes());
                    input.extend(arg);
                    input.extend(b"\r\n");
                }
            }
            let (parsed, error) = feed(&input, piece, &Limits::default());
            prop_assert_eq!(parsed, commands);
            prop_assert_eq!(error, None);
        }
    }
}
