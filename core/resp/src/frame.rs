//! Finds the boundaries of RESP replies, so that they can be forwarded without being decoded.

use memchr::memchr;

use super::value::{ReplyError, length, length_of_attribute};

/// The most bytes of a RESP reply line (simple string, error or number) that may arrive without a
/// line ending before the reply is rejected.
const LINE_BYTES_MAX: usize = 1 << 16;

/// An incremental scanner that finds where a RESP reply ends, without decoding it, so that it can
/// be forwarded.
#[derive(Debug)]
pub struct ReplyFrame {
    /// The offset in the reply being received at which scanning resumes. While a bulk string is
    /// incomplete, it points past the received data.
    at: usize,
    /// The number of RESP values that must still arrive to complete the reply being scanned.
    missing: usize,
}

impl Default for ReplyFrame {
    fn default() -> Self {
        ReplyFrame { at: 0, missing: 1 }
    }
}

impl ReplyFrame {
    /// Returns the length of the reply at the start of `bytes`, and resets for the next reply.
    /// Returns `None` if it is incomplete; call again with the same bytes plus new ones.
    #[inline]
    pub fn length(&mut self, bytes: &[u8]) -> Result<Option<usize>, ReplyError> {
        let (mut at, mut missing) = (self.at, self.missing);
        while missing > 0 {
            if at > 0 && at <= bytes.len() && !bytes[..at].ends_with(b"\r\n") {
                return Err(ReplyError::BadValue);
            }
            if let Some(length) = bytes.get(at..).and_then(whole_string) {
                at += length;
                missing -= 1;
                continue;
            }
            let line = match bytes.get(at..) {
                Some(rest) => line_of(rest)?,
                None => None,
            };
            let Some(line) = line else {
                (self.at, self.missing) = (at, missing);
                return Ok(None);
            };
            let text = &line[1..line.len() - 2];
            let number = || length(text);
            missing -= 1;
            at += line.len();
            match line[0] {
                b'+' | b'-' | b':' | b'_' | b'#' | b',' | b'(' => {}
                b'$' | b'=' | b'!' => {
                    if let Some(length) = number()? {
                        at = at.checked_add(length + 2).ok_or(ReplyError::BadLength)?;
                    }
                }
                b'*' | b'~' | b'>' => missing = more(missing, number()?, 1)?,
                b'%' => missing = more(missing, number()?, 2)?,
                // An attribute precedes the value that it describes, which is still missing.
                b'|' => missing = more(missing + 1, Some(length_of_attribute(text)?), 2)?,
                first => return Err(ReplyError::UnknownType(first)),
            }
        }
        if at > bytes.len() {
            // The last bulk string is incomplete.
            (self.at, self.missing) = (at, 0);
            return Ok(None);
        }
        if !bytes[..at].ends_with(b"\r\n") {
            return Err(ReplyError::BadValue);
        }
        *self = ReplyFrame::default();
        Ok(Some(at))
    }
}

/// Returns the encoded length of the complete RESP bulk string at the start of `bytes`, or `None`
/// for anything else. It is the reply scanner's fast path for the most common value.
#[inline]
fn whole_string(bytes: &[u8]) -> Option<usize> {
    const DIGITS_MAX: usize = 9;
    let digits = bytes.strip_prefix(b"$")?;
    let mut length = 0;
    for (at, byte) in digits.iter().enumerate().take(DIGITS_MAX + 1) {
        match byte {
            // The slow path rejects a leading zero, so this one must not accept it.
            b'0'..=b'9' if at > 0 && length == 0 => return None,
            b'0'..=b'9' if at < DIGITS_MAX => length = 10 * length + usize::from(byte - b'0'),
            b'\r' if at > 0 => {
                let end = 1 + at + 2 + length + 2;
                let is_whole =
                    bytes.get(at + 2) == Some(&b'\n') && bytes.get(end - 2..end) == Some(b"\r\n");
                return is_whole.then_some(end);
            }
            _ => return None,
        }
    }
    None
}

fn more(missing: usize, count: Option<usize>, each: usize) -> Result<usize, ReplyError> {
    let members = count.unwrap_or(0).checked_mul(each);
    members.and_then(|members| missing.checked_add(members)).ok_or(ReplyError::BadLength)
}

/// Returns the first RESP line of `bytes`, including its CRLF, or `None` if it is incomplete. Fails
/// if the line lacks the CR, or is incomplete and too long.
#[inline]
fn line_of(bytes: &[u8]) -> Result<Option<&[u8]>, ReplyError> {
    match memchr(b'\n', bytes) {
        Some(end) if end >= 2 && bytes[end - 1] == b'\r' => Ok(Some(&bytes[..=end])),
        Some(_) => Err(ReplyError::BadValue),
        None if bytes.len() > LINE_BYTES_MAX => Err(ReplyError::TooLong),
        None => Ok(None),
    }
}

/// Iterates over the raw bytes of each element of an array reply. Panics if the reply is incomplete
/// or invalid.
pub fn members(array: &[u8]) -> impl Iterator<Item = &[u8]> {
    let header = line_of(array).ok().flatten().expect("a complete reply");
    let mut rest = &array[header.len()..];
    std::iter::from_fn(move || {
        if rest.is_empty() {
            return None;
        }
        let length = ReplyFrame::default().length(rest).ok().flatten().expect("a complete reply");
        let (member, behind) = rest.split_at(length);
        rest = behind;
        Some(member)
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::{ReplyLimits, ReplyParser};

    /// Returns the lengths of the replies in `data`, fed in pieces of `step` bytes.
    fn lengths(data: &[u8], step: usize) -> Result<Vec<usize>, ReplyError> {
        let (mut frame, mut found, mut start) = (ReplyFrame::default(), Vec::new(), 0);
        let mut end = 0;
        while end < data.len() {
            end = (end + step).min(data.len());
            while start < end
                && let Some(length) = frame.length(&data[start..end])?
            {
                found.push(length);
                start += length;
            }
        }
        Ok(found)
    }

    #[track_caller]
    fn check(replies: &[&str]) {
        let data = replies.concat();
        let expected: Vec<usize> = replies.iter().map(|reply| reply.len()).collect();
        for step in 1..=data.len() {
            assert_eq!(
                lengths(data.as_bytes(), step).as_ref(),
                Ok(&expected),
                "{data:?} by {step}"
            );
        }
    }

    #[test]
    fn reply_boundaries_are_found() {
        check(&["+OK\r\n", "$-1\r\n", "$0\r\n\r\n", "$5\r\na\r\nbc\r\n", ":17\r\n", "-ERR no\r\n"]);
        check(&["*2\r\n$1\r\na\r\n*0\r\n", "*-1\r\n", "*0\r\n", "_\r\n"]);
        check(&["%1\r\n+a\r\n~2\r\n:1\r\n,1.5\r\n", ">2\r\n+message\r\n=5\r\ntxt:a\r\n", "#t\r\n"]);
        check(&["|1\r\n+ttl\r\n:5\r\n*1\r\n|1\r\n+a\r\n+b\r\n:3\r\n", "(123456\r\n"]);
    }

    #[test]
    fn invalid_replies_are_rejected() {
        for data in [
            "hello\r\n",
            "$x\r\n",
            "$1\r\nabc\r\n",
            "\r\n",
            "*1\r\n?\r\n",
            "+OK\n",
            "$-2\r\n",
            "|-1\r\n",
        ] {
            assert!(lengths(data.as_bytes(), data.len()).is_err(), "{data:?}");
        }
        let endless = [b'+'; LINE_BYTES_MAX + 2];
        assert_eq!(lengths(&endless, 1000), Err(ReplyError::TooLong));
        let many = format!("*2\r\n%{}\r\n", usize::MAX / 2 + 1);
        assert!(lengths(many.as_bytes(), many.len()).is_err());
    }

    #[test]
    fn array_is_split_into_its_elements() {
        let array = b"*3\r\n$1\r\na\r\n*1\r\n:1\r\n$-1\r\n";
        let found: Vec<&[u8]> = members(array).collect();
        assert_eq!(found, [&b"$1\r\na\r\n"[..], b"*1\r\n:1\r\n", b"$-1\r\n"]);
    }

    fn reply() -> impl Strategy<Value = Vec<u8>> {
        let leaf = prop_oneof![
            "[+:,#_$=%*~>|(!-][a-z0-9.-]{0,3}\r\n".prop_map(String::into_bytes),
            prop::collection::vec(any::<u8>(), 0..20).prop_map(|text| [
                format!("${}\r\n", text.len()).as_bytes(),
                &text,
                b"\r\n"
            ]
            .concat()),
        ];
        leaf.prop_recursive(3, 20, 4, |inner| {
            (prop::sample::select(b"*%~|".to_vec()), prop::collection::vec(inner, 0..5)).prop_map(
                |(kind, members)| {
                    let count =
                        if matches!(kind, b'%' | b'|') { members.len() / 2 } else { members.len() };
                    [format!("{}{count}\r\n", kind as char).into_bytes(), members.concat()].concat()
                },
            )
        })
    }

    proptest! {
        /// For every reply that the parser accepts, the framer finds the same end, however the
        /// input is split.
        #[test]
        fn frames_agree_with_the_parser(
            data in prop::collection::vec(reply(), 1..5).prop_map(|replies| replies.concat()),
            step in 1..50usize,
        ) {
            let mut parser = ReplyParser::new(ReplyLimits::default());
            let (mut rest, mut expected) = (&data[..], Vec::new());
            let mut start = data.len();
            while let Ok(Some(_)) = parser.next(&mut rest) {
                expected.push(start - rest.len());
                start = rest.len();
            }
            let mut found = Vec::new();
            let (mut frame, mut rest) = (ReplyFrame::default(), &data[..]);
            while let Ok(Some(length)) = frame.length(rest) {
                found.push(length);
                rest = &rest[length..];
            }
            prop_assert!(found.starts_with(&expected), "{expected:?} {found:?}");
            if let Ok(lengths) = lengths(&data, step) {
                prop_assert_eq!(lengths, found);
            }
        }
    }

    /// Regression: a bulk string's length with a leading zero is invalid, even if the whole string
    /// has arrived.
    #[test]
    fn length_with_a_leading_zero_is_rejected_however_it_is_split() {
        let reply = b"$01\r\na\r\n";
        for received in 5..=reply.len() {
            let length = ReplyFrame::default().length(&reply[..received]);
            assert_eq!(length, Err(ReplyError::BadLength), "{received}");
        }
        assert_eq!(ReplyFrame::default().length(b"$0\r\n\r\n"), Ok(Some(6)));
    }
}
