//! The reply parser, for connections on which this process is the client.
//!
//! The peer is untrusted and may be slow or disconnect. Input is parsed incrementally, declared
//! lengths are checked against limits, and memory is allocated for the bytes received, not the
//! lengths declared.

use memchr::memchr;

use crate::text::number;

/// A parsed RESP2 or RESP3 reply.
#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    /// A simple string, such as OK or PONG.
    Simple(Vec<u8>),
    /// An error's text, without the leading `-`.
    Error(Vec<u8>),
    Integer(i64),
    /// The bytes of a bulk string, verbatim string or big number.
    Bulk(Vec<u8>),
    Double(f64),
    Boolean(bool),
    /// A RESP null, in any of its three encodings.
    Null,
    Array(Vec<Value>),
    Set(Vec<Value>),
    /// A map, as alternating keys and values, like the equivalent RESP2 array.
    Map(Vec<Value>),
    /// An out-of-band push message, which is not a reply to a request.
    Push(Vec<Value>),
}

impl Value {
    /// Parses the first reply in `bytes`. Returns `None` if it is incomplete or invalid, or exceeds
    /// the default limits.
    pub fn parse(mut bytes: &[u8]) -> Option<Value> {
        ReplyParser::new(ReplyLimits::default()).next(&mut bytes).ok()?
    }

    /// Returns the bytes of a string or error, or `None` for other types.
    pub fn bytes(&self) -> Option<&[u8]> {
        match self {
            Value::Simple(bytes) | Value::Error(bytes) | Value::Bulk(bytes) => Some(bytes),
            _ => None,
        }
    }

    /// Returns an aggregate's elements (alternating keys and values for a map), or an empty slice
    /// for other types.
    pub fn members(&self) -> &[Value] {
        match self {
            Value::Array(members)
            | Value::Set(members)
            | Value::Map(members)
            | Value::Push(members) => members,
            _ => &[],
        }
    }

    pub fn is_error(&self) -> bool {
        matches!(self, Value::Error(_))
    }
}

/// Returns the value of `name` in a reply of alternating names and values.
pub fn field<'a>(reply: &'a Value, name: &str) -> Option<&'a Value> {
    let mut pairs = reply.members().chunks_exact(2);
    pairs.find(|pair| pair[0].bytes() == Some(name.as_bytes())).map(|pair| &pair[1])
}

/// The size and nesting limits for one reply.
#[derive(Clone, Copy, Debug)]
pub struct ReplyLimits {
    /// The maximum total size of one parsed reply in bytes, including the memory overhead of each
    /// element.
    pub bytes_max: usize,
    pub depth_max: usize,
}

impl Default for ReplyLimits {
    fn default() -> Self {
        ReplyLimits { bytes_max: 512 << 20, depth_max: 32 }
    }
}

/// Why the input is not a valid reply. The connection must be closed, because the start of the next
/// reply is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReplyError {
    #[error("unknown reply type '{}'", .0.escape_ascii())]
    UnknownType(u8),
    #[error("invalid length in reply")]
    BadLength,
    #[error("malformed value in reply")]
    BadValue,
    #[error("reply exceeds the size limit")]
    TooLong,
    #[error("reply exceeds the nesting limit")]
    TooDeep,
}

/// The maximum length in bytes of a RESP reply line that holds an integer, length or double.
const NUMBER_BYTES_MAX: usize = 64;

/// The memory overhead per element of a parsed reply, in addition to its bytes.
const MEMBER_BYTES: usize = size_of::<Value>();

/// The most memory that the reply parser reserves in advance, regardless of the length that a reply
/// declares.
const RESERVE_BYTES_MAX: usize = 1 << 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AggregateKind {
    Array,
    Set,
    Map,
    Push,
    /// A RESP3 attribute: a map of metadata about the next value. The reply parser discards it.
    Attribute,
}

#[derive(Debug)]
struct OpenAggregate {
    kind: AggregateKind,
    members: Vec<Value>,
    missing: usize,
}

/// An incremental parser for the replies on one connection.
#[derive(Debug, Default)]
pub struct ReplyParser {
    limits: ReplyLimits,
    /// The RESP aggregates, such as arrays and maps, that the reply parser has started but not
    /// completed, outermost first.
    open: Vec<OpenAggregate>,
    /// The bytes that the reply parser has received so far of an incomplete RESP line or bulk
    /// string.
    partial: Vec<u8>,
    /// The length of the bulk string being received, including its CRLF, and whether it is
    /// verbatim.
    string: Option<(usize, bool)>,
    /// The size so far of the reply being parsed, for checking against the maximum reply size.
    bytes: usize,
    /// The size of the last complete reply.
    last_bytes: usize,
    /// Whether the contents of the reply being parsed are dropped. The length in `string` is then
    /// that of the missing part.
    is_discarding: bool,
}

impl ReplyParser {
    pub fn new(limits: ReplyLimits) -> Self {
        ReplyParser { limits, ..ReplyParser::default() }
    }

    /// Returns about how much memory the incomplete reply takes with the elements that it has
    /// declared so far. Between replies, returns that of the last one.
    pub fn reply_bytes(&self) -> usize {
        if self.is_idle() { self.last_bytes } else { self.bytes }
    }

    /// Frees the incomplete reply, if there is one, and keeps nothing of its remainder. It is then
    /// returned without its contents.
    pub fn discard_reply(&mut self) {
        if self.is_idle() {
            return;
        }
        self.is_discarding = true;
        self.open.iter_mut().for_each(|open| open.members = Vec::new());
        if let Some((length, _)) = &mut self.string {
            *length -= std::mem::take(&mut self.partial).len();
        }
    }

    /// Whether the parser is between replies, with no partial input.
    pub fn is_idle(&self) -> bool {
        self.open.is_empty() && self.partial.is_empty() && self.string.is_none()
    }

    /// Parses the next reply and advances `data` past the consumed bytes. Returns `None` if all of
    /// `data` was consumed without completing a reply.
    pub fn next(&mut self, data: &mut &[u8]) -> Result<Option<Value>, ReplyError> {
        while !data.is_empty() {
            let value = match self.string {
                Some((length, _)) if self.is_discarding => self.skip_string(data, length),
                Some((length, is_verbatim)) => self.take_string(data, length, is_verbatim)?,
                None => self.take_line(data)?,
            };
            if let Some(value) = value.and_then(|value| self.place(value)) {
                self.last_bytes = std::mem::take(&mut self.bytes);
                self.is_discarding = false;
                return Ok(Some(value));
            }
        }
        Ok(None)
    }

    fn count(&mut self, bytes: usize) -> Result<(), ReplyError> {
        self.bytes = self.bytes.saturating_add(bytes);
        if self.bytes > self.limits.bytes_max { Err(ReplyError::TooLong) } else { Ok(()) }
    }

    fn skip_string(&mut self, data: &mut &[u8], missing: usize) -> Option<Value> {
        let skipped = data.len().min(missing);
        *data = &data[skipped..];
        if skipped < missing {
            self.string = Some((missing - skipped, false));
            return None;
        }
        self.string = None;
        Some(Value::Bulk(Vec::new()))
    }

    fn take_string(
        &mut self,
        data: &mut &[u8],
        length: usize,
        is_verbatim: bool,
    ) -> Result<Option<Value>, ReplyError> {
        let (taken, rest) = data.split_at(data.len().min(length - self.partial.len()));
        *data = rest;
        if self.partial.is_empty() {
            self.partial.reserve_exact(length.min(taken.len().max(RESERVE_BYTES_MAX)));
        }
        self.partial.extend_from_slice(taken);
        if self.partial.len() < length {
            return Ok(None);
        }
        self.string = None;
        let mut string = std::mem::take(&mut self.partial);
        if !string.ends_with(b"\r\n") {
            return Err(ReplyError::BadValue);
        }
        string.truncate(length - 2);
        if is_verbatim {
            // Strip the three-letter format and the colon.
            if string.get(3) != Some(&b':') {
                return Err(ReplyError::BadValue);
            }
            string.drain(..4);
        }
        Ok(Some(Value::Bulk(string)))
    }

    /// Consumes `data` up to the end of a RESP line, and parses the line once it is complete.
    /// Returns its value, or `None` if the line is incomplete or starts a bulk string or aggregate.
    /// Only a line that is split across reads is copied.
    fn take_line(&mut self, data: &mut &[u8]) -> Result<Option<Value>, ReplyError> {
        let end = memchr(b'\n', data);
        let (taken, rest) = data.split_at(end.map_or(data.len(), |end| end + 1));
        *data = rest;
        let first = *self.partial.first().or(taken.first()).expect("the input is not empty");
        let is_text = matches!(first, b'+' | b'-' | b'(');
        if !is_text && self.partial.len() + taken.len() > NUMBER_BYTES_MAX {
            return Err(if is_known(first) {
                ReplyError::BadValue
            } else {
                ReplyError::UnknownType(first)
            });
        }
        self.count(taken.len())?;
        if end.is_none() {
            self.partial.extend_from_slice(taken);
            return Ok(None);
        }
        if self.partial.is_empty() {
            return self.read_line(taken);
        }
        let mut line = std::mem::take(&mut self.partial);
        line.extend_from_slice(taken);
        self.read_line(&line)
    }

    /// Parses a complete RESP line. Returns its value, or `None` if the line starts a bulk string
    /// or aggregate whose contents follow.
    fn read_line(&mut self, line: &[u8]) -> Result<Option<Value>, ReplyError> {
        let (first, rest) = line.split_first().expect("a line contains at least its newline");
        if !is_known(*first) {
            return Err(ReplyError::UnknownType(*first));
        }
        let text = rest.strip_suffix(b"\r\n").ok_or(ReplyError::BadValue)?;
        let value = match first {
            b'+' => Value::Simple(text.to_vec()),
            b'-' => Value::Error(text.to_vec()),
            b'(' => Value::Bulk(text.to_vec()),
            b':' => Value::Integer(number::parse_integer(text).ok_or(ReplyError::BadValue)?),
            b'_' if text.is_empty() => Value::Null,
            b'#' if text == b"t" => Value::Boolean(true),
            b'#' if text == b"f" => Value::Boolean(false),
            b',' => Value::Double(double(text).ok_or(ReplyError::BadValue)?),
            b'$' | b'=' | b'!' => {
                let Some(length) = length(text)? else { return Ok(Some(Value::Null)) };
                self.count(length)?;
                self.string = Some((length + 2, *first == b'='));
                return Ok(None);
            }
            b'*' => return self.open(AggregateKind::Array, length(text)?),
            b'~' => return self.open(AggregateKind::Set, length(text)?),
            b'%' => return self.open(AggregateKind::Map, length(text)?),
            b'>' => return self.open(AggregateKind::Push, length(text)?),
            b'|' => return self.open(AggregateKind::Attribute, Some(length_of_attribute(text)?)),
            _ => return Err(ReplyError::BadValue),
        };
        Ok(Some(value))
    }

    fn open(
        &mut self,
        kind: AggregateKind,
        count: Option<usize>,
    ) -> Result<Option<Value>, ReplyError> {
        let Some(count) = count else { return Ok(Some(Value::Null)) };
        let is_paired = matches!(kind, AggregateKind::Map | AggregateKind::Attribute);
        let missing = if is_paired { count.saturating_mul(2) } else { count };
        self.count(missing.saturating_mul(MEMBER_BYTES))?;
        if self.open.len() == self.limits.depth_max {
            return Err(ReplyError::TooDeep);
        }
        let reserved = if self.is_discarding { 0 } else { RESERVE_BYTES_MAX / MEMBER_BYTES };
        let members = Vec::with_capacity(missing.min(reserved));
        if missing == 0 {
            return Ok(closed(kind, members));
        }
        self.open.push(OpenAggregate { kind, members, missing });
        Ok(None)
    }

    /// Adds a parsed RESP value to the innermost unfinished aggregate (such as an array), closing
    /// each aggregate that this completes. Returns the top-level reply if that is now complete,
    /// which is the value itself if no aggregate is open.
    fn place(&mut self, mut value: Value) -> Option<Value> {
        while let Some(open) = self.open.last_mut() {
            if !self.is_discarding {
                open.members.push(value);
            }
            open.missing -= 1;
            if open.missing > 0 {
                return None;
            }
            let open = self.open.pop().expect("the loop condition found an open aggregate");
            value = closed(open.kind, open.members)?;
        }
        Some(value)
    }
}

fn closed(kind: AggregateKind, members: Vec<Value>) -> Option<Value> {
    match kind {
        AggregateKind::Array => Some(Value::Array(members)),
        AggregateKind::Set => Some(Value::Set(members)),
        AggregateKind::Map => Some(Value::Map(members)),
        AggregateKind::Push => Some(Value::Push(members)),
        AggregateKind::Attribute => None,
    }
}

fn is_known(first: u8) -> bool {
    b"+-:$*_#,(=!~%>|".contains(&first)
}

/// Parses the length in a RESP bulk string or aggregate header. Returns `None` for -1, which means
/// null.
pub(super) fn length(text: &[u8]) -> Result<Option<usize>, ReplyError> {
    match number::parse_integer(text) {
        Some(-1) => Ok(None),
        Some(length) => usize::try_from(length).map(Some).map_err(|_| ReplyError::BadLength),
        None => Err(ReplyError::BadLength),
    }
}

/// Parses the number of pairs in a RESP3 attribute's header. Unlike other lengths, it cannot be
/// null (-1).
pub(super) fn length_of_attribute(text: &[u8]) -> Result<usize, ReplyError> {
    length(text)?.ok_or(ReplyError::BadLength)
}

fn double(text: &[u8]) -> Option<f64> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn limits() -> ReplyLimits {
        ReplyLimits { bytes_max: 10_000, depth_max: 4 }
    }

    /// Parses all replies in `data`, fed in pieces of `step` bytes.
    fn parse(data: &[u8], step: usize) -> Result<Vec<Value>, ReplyError> {
        let mut parser = ReplyParser::new(limits());
        let mut values = Vec::new();
        for mut piece in data.chunks(step.max(1)) {
            while let Some(value) = parser.next(&mut piece)? {
                values.push(value);
            }
            assert!(parser.partial.capacity() <= 2 * RESERVE_BYTES_MAX);
        }
        Ok(values)
    }

    #[track_caller]
    fn check(data: &str, expected: &[Value]) {
        for step in [1, 2, 7, data.len()] {
            assert_eq!(parse(data.as_bytes(), step).as_deref(), Ok(expected), "by {step}");
        }
    }

    fn bulk(text: &str) -> Value {
        Value::Bulk(text.into())
    }

    #[test]
    fn a_reply_can_be_discarded_at_any_byte() {
        let first = b"*3\r\n$5\r\nhello\r\n%1\r\n+name\r\n=7\r\ntxt:abc\r\n:7\r\n";
        let data = [&first[..], b"*1\r\n$4\r\nnext\r\n"].concat();
        for (cut, step) in (1..first.len()).flat_map(|cut| [(cut, 1), (cut, 100)]) {
            let mut parser = ReplyParser::new(limits());
            assert_eq!(parser.next(&mut &data[..cut]), Ok(None));
            let mut values = Vec::new();
            parser.discard_reply();
            for mut piece in data[cut..].chunks(step) {
                while let Some(value) = parser.next(&mut piece).unwrap() {
                    values.push(value);
                }
            }
            let expected = [Value::Array(Vec::new()), Value::Array(vec![bulk("next")])];
            assert_eq!(values, expected, "after {cut} bytes, by {step}");
        }
    }

    #[test]
    fn a_declared_length_counts_before_its_bytes_arrive() {
        let mut parser = ReplyParser::new(limits());
        assert_eq!(parser.next(&mut &b"$5000\r\n"[..]), Ok(None));
        assert_eq!(parser.reply_bytes(), 5007);
    }

    #[test]
    fn every_type_parses_however_it_is_split() {
        check(
            "+OK\r\n-ERR no\r\n:-7\r\n",
            &[Value::Simple(b"OK".to_vec()), Value::Error(b"ERR no".to_vec()), Value::Integer(-7)],
        );
        check(
            "$3\r\na\r\n\r\n$0\r\n\r\n=7\r\ntxt:abc\r\n(123\r\n",
            &[bulk("a\r\n"), bulk(""), bulk("abc"), bulk("123")],
        );
        check(
            "$-1\r\n*-1\r\n_\r\n#t\r\n#f\r\n,1.5\r\n,inf\r\n",
            &[
                Value::Null,
                Value::Null,
                Value::Null,
                Value::Boolean(true),
                Value::Boolean(false),
                Value::Double(1.5),
                Value::Double(f64::INFINITY),
            ],
        );
        let pair = Value::Map(vec![bulk("k"), Value::Set(vec![Value::Integer(1)])]);
        check(
            "%1\r\n$1\r\nk\r\n~1\r\n:1\r\n*0\r\n>1\r\n+x\r\n",
            &[pair, Value::Array(Vec::new()), Value::Push(vec![Value::Simple(b"x".to_vec())])],
        );
    }

    #[test]
    fn attributes_are_skipped_at_any_depth() {
        let two = Value::Array(vec![Value::Integer(1), Value::Integer(2)]);
        check("|1\r\n+ttl\r\n:9\r\n*2\r\n:1\r\n|0\r\n:2\r\n", &[two]);
    }

    #[test]
    fn invalid_replies_are_rejected_early() {
        #[track_caller]
        fn check(data: &str, error: ReplyError) {
            assert_eq!(parse(data.as_bytes(), 3), Err(error), "{data:?}");
        }
        check("HTTP/1.1 400 Bad Request\r\n", ReplyError::UnknownType(b'H'));
        check("$x\r\n", ReplyError::BadLength);
        check("$-2\r\n", ReplyError::BadLength);
        check("$20000\r\n", ReplyError::TooLong);
        check("*9999999999\r\n", ReplyError::TooLong);
        check("$1\r\nabc\r\n", ReplyError::BadValue);
        check(":1\n", ReplyError::BadValue);
        check("#x\r\n", ReplyError::BadValue);
        check("*1\r\n*1\r\n*1\r\n*1\r\n*1\r\n", ReplyError::TooDeep);
        check(&format!(":{}", "1".repeat(100)), ReplyError::BadValue);
        check(&format!("+{}", "x".repeat(20_000)), ReplyError::TooLong);
    }

    fn encode(value: &Value, out: &mut Vec<u8>) {
        let list = |out: &mut Vec<u8>, mark: char, count: usize, members: &[Value]| {
            out.extend_from_slice(format!("{mark}{count}\r\n").as_bytes());
            members.iter().for_each(|member| encode(member, out));
        };
        match value {
            Value::Simple(text) => out.extend([b"+", &text[..], b"\r\n"].concat()),
            Value::Error(text) => out.extend([b"-", &text[..], b"\r\n"].concat()),
            Value::Integer(number) => out.extend_from_slice(format!(":{number}\r\n").as_bytes()),
            Value::Bulk(bytes) => {
                out.extend_from_slice(format!("${}\r\n", bytes.len()).as_bytes());
                out.extend([&bytes[..], b"\r\n"].concat());
            }
            Value::Double(number) => out.extend_from_slice(format!(",{number}\r\n").as_bytes()),
            Value::Boolean(is) => out.extend_from_slice(if *is { b"#t\r\n" } else { b"#f\r\n" }),
            Value::Null => out.extend_from_slice(b"_\r\n"),
            Value::Array(members) => list(out, '*', members.len(), members),
            Value::Set(members) => list(out, '~', members.len(), members),
            Value::Push(members) => list(out, '>', members.len(), members),
            Value::Map(members) => list(out, '%', members.len() / 2, members),
        }
    }

    fn values() -> impl Strategy<Value = Value> {
        let leaf = prop_oneof![
            "[ -~]{0,8}".prop_map(|text| Value::Simple(text.into_bytes())),
            "[ -~]{0,8}".prop_map(|text| Value::Error(text.into_bytes())),
            any::<i64>().prop_map(Value::Integer),
            prop::collection::vec(any::<u8>(), 0..20).prop_map(Value::Bulk),
            (-1e6..1e6).prop_map(Value::Double),
            any::<bool>().prop_map(Value::Boolean),
            Just(Value::Null),
        ];
        leaf.prop_recursive(3, 20, 4, |inner| {
            let members = || prop::collection::vec(inner.clone(), 0..4);
            let pairs = prop::collection::vec((inner.clone(), inner.clone()), 0..3);
            prop_oneof![
                members().prop_map(Value::Array),
                members().prop_map(Value::Set),
                members().prop_map(Value::Push),
                pairs.prop_map(|pairs| {
                    Value::Map(pairs.into_iter().flat_map(|(name, value)| [name, value]).collect())
                }),
            ]
        })
    }

    proptest! {
        #[test]
        fn replies_round_trip(
            expected in prop::collection::vec(values(), 0..4),
            step in 1usize..40,
        ) {
            let mut data = Vec::new();
            expected.iter().for_each(|value| encode(value, &mut data));
            prop_assert_eq!(parse(&data, step), Ok(expected));
        }

        /// Parses randomly corrupted replies whole and in pieces. The parser's buffer must stay
        /// bounded, and if both attempts succeed, their results must be equal.
        #[test]
        fn corrupted_input_parses_the_same_in_pieces(
            values in prop::collection::vec(values(), 0..3),
            changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..6),
            noise in prop::collection::vec(any::<u8>(), 0..30),
            step in 1usize..20,
        ) {
            let mut data = Vec::new();
            values.iter().for_each(|value| encode(value, &mut data));
            for (at, byte) in changes {
                if !data.is_empty() {
                    let at = at.index(data.len());
                    data[at] = byte;
                }
            }
            data.extend(noise);
            let (whole, pieces) = (parse(&data, data.len()), parse(&data, step));
            if let (Ok(whole), Ok(pieces)) = (whole, pieces) {
                // Compare as text, because a double may be NaN.
                prop_assert_eq!(format!("{whole:?}"), format!("{pieces:?}"));
            }
        }
    }
}
