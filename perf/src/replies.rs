//! Counts the replies in a RESP2 or RESP3 stream that arrives in arbitrary chunks, without storing
//! them. An array counts as one reply, and an empty array as a null reply. A RESP3 push message
//! is counted apart from the replies.

/// The maximum length of an unfinished RESP line that the reply counter buffers before it fails.
/// The benchmarks never receive longer ones.
const LINE_BYTES_MAX: usize = 512;

/// The counts of the RESP replies that were completed in one chunk of received bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct ReplyCounts {
    pub replies: u64,
    /// The number of RESP replies that were null, such as from a GET of a missing key, or an empty
    /// array.
    pub nulls: u64,
    pub errors: u64,
    /// The number of RESP3 push messages. They are not included in `replies`.
    pub pushes: u64,
}

#[derive(Default)]
pub struct ReplyCounter {
    /// The number of bytes of the current RESP bulk string that are still to be skipped, including
    /// its CRLF.
    value_bytes_left: usize,
    /// The number of array elements that remain before the current RESP reply is complete.
    elements_left: u64,
    /// The buffered start of a RESP line whose end has not been received yet. Usually empty.
    line: Vec<u8>,
    /// Whether the current top-level value is a push message.
    is_push: bool,
    /// The number in the first line of the latest reply.
    last_size: u64,
    pub first_error: Option<String>,
}

impl ReplyCounter {
    /// Consumes the next chunk of a RESP reply stream, and returns how many replies, nulls and
    /// errors it completed. Fails with a description if it is not valid RESP.
    pub fn take(&mut self, mut bytes: &[u8]) -> Result<ReplyCounts, String> {
        let mut counts = ReplyCounts::default();
        while !bytes.is_empty() {
            if self.value_bytes_left > 0 {
                let part = self.value_bytes_left.min(bytes.len());
                self.value_bytes_left -= part;
                bytes = &bytes[part..];
                if self.value_bytes_left == 0 {
                    self.finish_one(&mut counts);
                }
                continue;
            }
            let Some(end) = bytes.iter().position(|byte| *byte == b'\n') else {
                self.line.extend_from_slice(bytes);
                if self.line.len() > LINE_BYTES_MAX {
                    return Err("reply line too long".to_owned());
                }
                break;
            };
            let (line, rest) = bytes.split_at(end + 1);
            bytes = rest;
            if self.line.is_empty() {
                self.take_line(line, &mut counts)?;
            } else {
                self.line.extend_from_slice(line);
                let whole = std::mem::take(&mut self.line);
                self.take_line(&whole, &mut counts)?;
            }
        }
        Ok(counts)
    }

    /// Returns the size of the latest reply: the value of a non-negative integer, or the length of
    /// a bulk string, array, set or map. It is 0 for a status or a null.
    pub fn last_size(&self) -> u64 {
        self.last_size
    }

    fn take_line(&mut self, line: &[u8], counts: &mut ReplyCounts) -> Result<(), String> {
        if self.elements_left == 0 {
            self.is_push = line[0] == b'>';
            if !self.is_push {
                self.last_size = length(line) as u64;
            }
        }
        match line[0] {
            b'+' | b':' | b',' | b'#' => self.finish_one(counts),
            b'_' => self.finish_null(counts),
            b'-' => {
                counts.errors += 1;
                if self.first_error.is_none() {
                    self.first_error = Some(String::from_utf8_lossy(line).trim().to_owned());
                }
                self.finish_one(counts);
            }
            b'$' | b'*' if line[1] == b'-' => self.finish_null(counts),
            b'$' | b'=' => self.value_bytes_left = length(line).saturating_add(2),
            b'*' | b'~' | b'>' => self.begin_aggregate(length(line) as u64, counts),
            b'%' => self.begin_aggregate((length(line) as u64).saturating_mul(2), counts),
            _ => {
                return Err(format!(
                    "invalid RESP reply: {}",
                    String::from_utf8_lossy(line).trim()
                ));
            }
        }
        Ok(())
    }

    fn begin_aggregate(&mut self, elements: u64, counts: &mut ReplyCounts) {
        if elements == 0 {
            self.finish_null(counts);
        } else {
            // A nested aggregate replaces one pending element of its parent.
            self.elements_left = self.elements_left.saturating_sub(1).saturating_add(elements);
        }
    }

    /// Accounts for one complete RESP value: decrements the number of pending array elements, and
    /// adds a reply or a push message to `counts` if none remain.
    fn finish_one(&mut self, counts: &mut ReplyCounts) {
        self.elements_left = self.elements_left.saturating_sub(1);
        if self.elements_left > 0 {
            return;
        }
        if self.is_push {
            counts.pushes += 1;
        } else {
            counts.replies += 1;
        }
    }

    fn finish_null(&mut self, counts: &mut ReplyCounts) {
        counts.nulls += u64::from(self.elements_left == 0);
        self.finish_one(counts);
    }
}

fn length(line: &[u8]) -> usize {
    let digits = line[1..].iter().take_while(|byte| byte.is_ascii_digit());
    digits.fold(0usize, |length, digit| {
        length.saturating_mul(10).saturating_add(usize::from(digit - b'0'))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const STREAM: &[u8] =
        b"+OK\r\n$3\r\na\nb\r\n$-1\r\n:12\r\n-ERR x\r\n$0\r\n\r\n_\r\n$12\r\n012345678901\r\n*0\r\n\
        *2\r\n*2\r\n:1\r\n$-1\r\n$1\r\na\r\n*-1\r\n";

    #[test]
    fn replies_are_counted_for_any_chunk_size() {
        let expected = ReplyCounts { replies: 11, nulls: 4, errors: 1, pushes: 0 };
        for piece in 1..STREAM.len() {
            let mut counter = ReplyCounter::default();
            let mut total = ReplyCounts::default();
            for bytes in STREAM.chunks(piece) {
                let counts = counter.take(bytes).unwrap();
                total.replies += counts.replies;
                total.nulls += counts.nulls;
                total.errors += counts.errors;
            }
            assert_eq!(total, expected, "chunks of {piece} bytes");
            assert_eq!(counter.first_error.as_deref(), Some("-ERR x"));
        }
    }

    #[test]
    fn push_messages_are_counted_apart_from_resp3_replies() {
        let mut counter = ReplyCounter::default();
        let stream = b"=5\r\ntxt:a\r\n%2\r\n+a\r\n,1.5\r\n+b\r\n~1\r\n#t\r\n\
            >3\r\n$1\r\nx\r\n*1\r\n:7\r\n_\r\n";
        let expected = ReplyCounts { replies: 2, nulls: 0, errors: 0, pushes: 1 };
        assert_eq!(counter.take(stream), Ok(expected));
        assert_eq!(counter.last_size(), 2, "the length of the map");
    }

    #[test]
    fn invalid_resp_is_rejected() {
        assert!(ReplyCounter::default().take(b"!1\r\n").is_err());
        assert!(ReplyCounter::default().take(b"\n").is_err());
        assert!(ReplyCounter::default().take(&[b'+'; 1000]).is_err());
    }
}
