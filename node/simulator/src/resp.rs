//! RESP as the simulated clients see it, independent of the node's own parser.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;

/// A command's name and arguments.
pub type Words = Vec<Bytes>;

pub fn words(line: &str) -> Words {
    line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect()
}

pub fn number(word: &[u8]) -> i64 {
    std::str::from_utf8(word).ok().and_then(|text| text.parse().ok()).expect("a number")
}

pub fn encode(command: &[Bytes], to: &mut Vec<u8>) {
    ringfort_resp::encode::write_command(to, command.iter().map(|word| &word[..]));
}

/// A reply. RESP2 and RESP3 have the same form here, and so do simple and bulk strings.
#[derive(Clone, PartialEq)]
pub enum Frame {
    Null,
    Integer(i64),
    Text(Bytes),
    Error(String),
    Array(Vec<Frame>),
    Push(Vec<Frame>),
}

impl Frame {
    pub const OK: Frame = Frame::Text(Bytes::from_static(b"OK"));

    /// Removes a frame from the front of `input`. Returns `None` if it is incomplete.
    pub fn parse(input: &mut &[u8]) -> Option<Frame> {
        let end = input.windows(2).position(|pair| pair == b"\r\n")?;
        let (kind, line, mut rest) = (input[0], &input[1..end], &input[end + 2..]);
        let frame = match kind {
            b'_' => Frame::Null,
            b'$' | b'*' if line == b"-1" => Frame::Null,
            b':' => Frame::Integer(number(line)),
            b'#' => Frame::Integer((line == b"t").into()),
            b'+' => Frame::Text(Bytes::copy_from_slice(line)),
            b'-' => Frame::Error(String::from_utf8_lossy(line).into_owned()),
            b'$' => {
                let (text, after) = rest.split_at_checked(number(line) as usize)?;
                rest = after.get(2..)?;
                Frame::Text(Bytes::copy_from_slice(text))
            }
            b'*' | b'>' | b'%' => {
                let count = number(line) * if kind == b'%' { 2 } else { 1 };
                let items = (0..count).map(|_| Frame::parse(&mut rest)).collect::<Option<_>>()?;
                if kind == b'>' { Frame::Push(items) } else { Frame::Array(items) }
            }
            _ => panic!("invalid RESP: {}", input[..end].escape_ascii()),
        };
        *input = rest;
        Some(frame)
    }

    pub fn is_error_with(&self, word: &str) -> bool {
        matches!(self, Frame::Error(text) if text.contains(word))
    }

    /// Returns the total, and each key with its value, of a reply to FT.SEARCH in either protocol.
    pub fn found(&self) -> (i64, BTreeMap<Bytes, Bytes>) {
        let (mut total, mut words, mut rest) = (-1, Vec::new(), vec![self]);
        while let Some(frame) = rest.pop() {
            match frame {
                Frame::Integer(number) => total = *number,
                Frame::Text(word)
                    if matches!(word[..], [_, b':', ..] | [b'v', b'0'..=b'9', ..]) =>
                {
                    words.push(word.clone())
                }
                Frame::Array(items) => rest.extend(items.iter().rev()),
                _ => {}
            }
        }
        (total, words.chunks(2).map(|pair| (pair[0].clone(), pair[1].clone())).collect())
    }

    pub fn into_words(self) -> Words {
        let Frame::Array(items) = self else { panic!("{self:?} is not an array") };
        let word = |item| match item {
            Frame::Text(word) => word,
            other => panic!("{other:?} is not a string"),
        };
        items.into_iter().map(word).collect()
    }
}

/// Returns the start of a word, for messages.
pub fn shown(word: &[u8]) -> String {
    const BYTES_MAX: usize = 24;
    match word.get(..BYTES_MAX) {
        Some(start) => format!("{}…({})", start.escape_ascii(), word.len()),
        None => word.escape_ascii().to_string(),
    }
}

pub fn shown_command(command: &[Bytes]) -> String {
    command.iter().map(|word| shown(word)).collect::<Vec<_>>().join(" ")
}

impl fmt::Debug for Frame {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Frame::Null => f.write_str("null"),
            Frame::Integer(number) => number.fmt(f),
            Frame::Text(text) => write!(f, "'{}'", shown(text)),
            Frame::Error(text) => write!(f, "-{text}"),
            Frame::Array(items) | Frame::Push(items) => items.fmt(f),
        }
    }
}
