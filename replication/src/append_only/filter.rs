//! Filters a replication stream for the AOF. It removes the commands meant only for replicas:
//! pings, ACK requests, published messages and cluster updates. They are not data, so they should
//! use no disk space, and some would stop another server that loads the file.
//!
//! The stream arrives in chunks of any length. Kept commands are passed on as slices of these
//! chunks. Only a line that spans two chunks is copied.

use bytes::Bytes;
use ringfort_resp::encode::write_command;
use ringfort_resp::request::split_words;

use super::scan::header;

const NO_DATA: [&[u8]; 5] = [b"ping", b"replconf", b"publish", b"spublish", b"cluster"];

/// A filter that removes non-data commands (PING, REPLCONF, PUBLISH, SPUBLISH, CLUSTER) from a
/// replication stream before it is written to the AOF. It must start at a command boundary.
#[derive(Debug, Default)]
pub struct AofFilter {
    /// Whether the current command of the replication stream is passed on to the AOF.
    keeps: bool,
    /// The number of arguments of the current RESP command that have not started yet.
    arguments_left: usize,
    /// The number of replication stream bytes before the next RESP argument or command starts.
    bytes_left: usize,
    /// Leftover bytes from earlier chunks of the replication stream that were too few to parse.
    leftover: Vec<u8>,
}

impl AofFilter {
    /// Removes non-data commands from the next chunk of the replication stream. Calls `keep` with
    /// the parts that belong in the AOF, in order.
    pub fn sift(&mut self, mut piece: Bytes, keep: &mut impl FnMut(Bytes)) {
        while !self.leftover.is_empty() && !piece.is_empty() {
            let line = memchr::memchr(b'\n', &piece).map_or(piece.len(), |end| end + 1);
            let mut joined = std::mem::take(&mut self.leftover);
            joined.extend_from_slice(&piece.split_to(line));
            self.sift(joined.into(), keep);
        }
        let mut from = 0;
        let mut at = 0;
        let mut keep_some = |part: Bytes| {
            if !part.is_empty() {
                keep(part);
            }
        };
        while at < piece.len() {
            let rest = &piece[at..];
            if self.bytes_left == 0 && self.begin_argument(rest).is_none() {
                keep_some(piece.slice(from..at));
                let Some(line) = self.other_line(rest) else {
                    self.leftover = rest.to_vec();
                    return;
                };
                keep_some(inline_command(line).into());
                self.keeps = false;
                self.arguments_left = 0;
                self.bytes_left = line.len();
                from = at;
            }
            let taken = self.bytes_left.min(rest.len());
            if !self.keeps {
                keep_some(piece.slice(from..at));
                from = at + taken;
            }
            self.bytes_left -= taken;
            at += taken;
        }
        keep_some(piece.slice(from..));
    }

    /// Parses the RESP header at the start of `bytes`, and records how many bytes and arguments
    /// remain. At the start of a command, also reads its name to decide whether it goes into the
    /// AOF. Returns `None` if the header is incomplete or invalid.
    #[inline]
    fn begin_argument(&mut self, bytes: &[u8]) -> Option<()> {
        if self.arguments_left > 0 {
            let (length, line) = header(b'$', bytes)?;
            self.arguments_left -= 1;
            self.bytes_left = line + length + 2;
            return Some(());
        }
        let (arguments, first) = header(b'*', bytes)?;
        let (length, second) = header(b'$', &bytes[first..])?;
        self.keeps = is_data(bytes[first + second..].get(..length)?);
        self.arguments_left = arguments.checked_sub(1)?;
        self.bytes_left = first + second + length + 2;
        Some(())
    }

    /// Returns the first line of `bytes` if it is not the start of a RESP command. Returns `None`
    /// if more bytes are needed to decide.
    #[cold]
    fn other_line<'b>(&self, bytes: &'b [u8]) -> Option<&'b [u8]> {
        let mut ends = memchr::memchr_iter(b'\n', bytes);
        let line = &bytes[..=ends.next()?];
        let begins = header(b'*', line).is_some_and(|(arguments, _)| arguments > 0);
        (!begins || ends.nth(1).is_some()).then_some(line)
    }
}

#[inline]
fn is_data(name: &[u8]) -> bool {
    !NO_DATA.iter().any(|other| name.eq_ignore_ascii_case(other))
}

/// Converts an inline command to a RESP array, because an AOF may contain only arrays. Returns
/// nothing for an empty line or a non-data command.
#[cold]
fn inline_command(line: &[u8]) -> Vec<u8> {
    let words = split_words(line).unwrap_or_default();
    let mut command = Vec::new();
    if line[0] != b'*' && words.first().is_some_and(|name| is_data(name)) {
        write_command(&mut command, words.iter().map(Vec::as_slice));
    }
    command
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::select;

    use super::*;

    fn sifted(stream: &[u8], piece_bytes: usize) -> Vec<u8> {
        let mut sieve = AofFilter::default();
        let mut kept = Vec::new();
        for piece in stream.chunks(piece_bytes) {
            sieve.sift(Bytes::copy_from_slice(piece), &mut |part| kept.extend(part));
        }
        kept
    }

    const NAMES: &[(&str, bool)] = &[
        ("SET", true),
        ("exec", true),
        ("pings", true),
        ("PING", false),
        ("publish", false),
        ("Cluster", false),
    ];
    const VALUES: &[&str] = &["", "a", "\n", "*1\r\n$4\r\nPING\r\n"];

    proptest! {
        #[test]
        fn data_commands_are_kept_for_any_chunk_size(
            commands in vec((select(NAMES), vec(select(VALUES), 0..12)), 0..12), piece_bytes in 1usize..200
        ) {
            let mut stream = Vec::new();
            let mut data = Vec::new();
            for ((name, is_data), mut words) in commands {
                words.insert(0, name);
                write_command(&mut stream, words.iter().map(|word| word.as_bytes()));
                if is_data {
                    write_command(&mut data, words.iter().map(|word| word.as_bytes()));
                }
            }
            prop_assert_eq!(sifted(&stream, piece_bytes), data);
        }

        #[test]
        fn no_input_panics(stream in "([*$]?[0-9]{0,2}\r?\n?a?){0,30}", piece_bytes in 1usize..40) {
            sifted(stream.as_bytes(), piece_bytes);
        }
    }

    #[test]
    fn inline_commands_are_converted_or_dropped() {
        for piece_bytes in 1..40 {
            let kept = sifted(b"\nPING\r\n*0\r\n*-1\r\ndel k\r\n*1\r\n$4\r\nEXEC\r\n", piece_bytes);
            assert_eq!(kept, b"*2\r\n$3\r\ndel\r\n$1\r\nk\r\n*1\r\n$4\r\nEXEC\r\n");
        }
    }
}
