//! Searches the backlog for writes that a replica without hash field TTLs would lose.
//!
//! After a failover or a restart, a primary does not know of such a replica until it connects. It
//! may have logged [unguarded](crate::older_replicas) writes by then, and so may an earlier primary.
//! Only the log itself tells which of them the replica has missed.

use ringfort_replication::log::Reader;
use ringfort_resp::text::number;

/// The search blocks its worker, so it ends after this many bytes.
const SEARCHED_BYTES_MAX: usize = 64 << 20;

/// No line that matters is longer.
const LINE_BYTES_MAX: usize = 32;

/// Returns whether `reader`, which is at the start of a command, is followed by an HSETEX, or by a
/// transaction with an unguarded change of a field's TTL.
pub fn has_unguarded_write(mut reader: Reader) -> bool {
    let mut search = Search::default();
    let mut left_bytes = SEARCHED_BYTES_MAX;
    while let Some(bytes) = reader.read(left_bytes) {
        if search.finds_in(&bytes) {
            return true;
        }
        left_bytes -= bytes.len();
    }
    false
}

/// The next part of the stream.
#[derive(Clone, Copy, Default)]
enum Expected {
    /// The header of a command, or of one of its arguments.
    #[default]
    Header,
    NameHeader,
    Name,
    /// The remaining bytes of an argument, with its line ending.
    Argument(usize),
}

/// Reads the names of commands from a stream that arrives in pieces, and skips their arguments.
///
/// The request parser needs a whole command in one buffer. It would need a copy of each large value,
/// and would miss an HSETEX that ends beyond `SEARCHED_BYTES_MAX`. So this reads the stream itself.
#[derive(Default)]
struct Search {
    expected: Expected,
    line: Vec<u8>,
    is_in_transaction: bool,
}

impl Search {
    fn finds_in(&mut self, mut bytes: &[u8]) -> bool {
        while let Some((&byte, rest)) = bytes.split_first() {
            if let Expected::Argument(left) = self.expected {
                let skipped = left.min(bytes.len());
                bytes = &bytes[skipped..];
                self.expected = match left - skipped {
                    0 => Expected::Header,
                    left => Expected::Argument(left),
                };
                continue;
            }
            bytes = rest;
            if byte == b'\n' {
                if self.end_line() {
                    return true;
                }
            } else if byte != b'\r' && self.line.len() < LINE_BYTES_MAX {
                self.line.push(byte.to_ascii_uppercase());
            }
        }
        false
    }

    /// Returns whether the line is the name of a command that makes the replica lose data.
    fn end_line(&mut self) -> bool {
        let mut is_lost = false;
        self.expected = match (self.expected, self.line.as_slice()) {
            (Expected::NameHeader, _) => Expected::Name,
            (Expected::Name, name) => {
                match name {
                    b"MULTI" => self.is_in_transaction = true,
                    b"EXEC" => self.is_in_transaction = false,
                    b"HSETEX" => is_lost = true,
                    // Outside a transaction, the replica loses only the TTL.
                    b"HPEXPIREAT" | b"HPERSIST" => is_lost = self.is_in_transaction,
                    _ => {}
                }
                Expected::Header
            }
            (_, [b'*', ..]) => Expected::NameHeader,
            (_, [b'$', digits @ ..]) => {
                let length = number::integer(digits).unwrap_or(0);
                Expected::Argument(usize::try_from(length).unwrap_or(0) + 2)
            }
            _ => Expected::Header,
        };
        self.line.clear();
        is_lost
    }
}

#[cfg(test)]
mod tests {
    use ringfort_resp::encode::write_command;

    use super::*;

    #[test]
    fn only_unguarded_writes_are_found_in_pieces_of_any_size() {
        let cases: [(&[&str], bool); 6] = [
            (&["SET a 1", "HSETEX h PXAT 1 FIELDS 1 f v"], true),
            (&["MULTI", "SET a ", "HPEXPIREAT h 1 FIELDS 1 f", "EXEC"], true),
            (&["multi", "hpersist h FIELDS 1 f", "exec"], true),
            (&["MULTI", "SET a 1", "EXEC", "HPEXPIREAT h 1 FIELDS 1 f"], false),
            (&["MULTI", "EVAL script 1 h HPERSIST h FIELDS 1 f", "EXEC"], false),
            (&["SET a \r\n*1\r\n$6\r\nHSETEX\r\n"], false),
        ];
        for (commands, expected) in cases {
            let mut stream = Vec::new();
            for command in commands {
                let words: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
                write_command(&mut stream, words.into_iter());
            }
            for size in 1..=stream.len() {
                let mut search = Search::default();
                let is_found = stream.chunks(size).any(|piece| search.finds_in(piece));
                assert_eq!(is_found, expected, "{commands:?} in pieces of {size}");
            }
        }
    }
}
