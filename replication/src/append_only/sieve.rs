//! Takes out of a replication stream what is meant for replicas only: signs of life, requests for acknowledgements, published
//! messages, news of the cluster. They are no data, so they should cost no disk, and some would stop another server that reads the
//! file.
//!
//! The stream comes in pieces of any length. What stays is handed on as parts of these pieces; only a line that is cut in two is copied.

use bytes::Bytes;
use ringfort_core::propagation::commands::write_command;
use ringfort_core::resp::request::split_words;

use super::scan::header;

const NO_DATA: [&[u8]; 5] = [b"ping", b"replconf", b"publish", b"spublish", b"cluster"];

/// Begins between two commands.
#[derive(Debug, Default)]
pub struct Sieve {
    /// The command that has begun stays.
    keeps: bool,
    /// Of that command: arguments that have not begun, and bytes up to the next.
    arguments_left: usize,
    bytes_left: usize,
    /// The end of earlier pieces that was too short to be understood.
    cut: Vec<u8>,
}

impl Sieve {
    /// Calls `keep` with all that stays of the next piece, in order.
    pub fn sift(&mut self, mut piece: Bytes, keep: &mut impl FnMut(Bytes)) {
        while !self.cut.is_empty() && !piece.is_empty() {
            let line = memchr::memchr(b'\n', &piece).map_or(piece.len(), |end| end + 1);
            let mut joined = std::mem::take(&mut self.cut);
            joined.extend_from_slice(&piece.split_to(line));
            self.sift(joined.into(), keep);
        }
        let (mut from, mut at) = (0, 0);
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
                    self.cut = rest.to_vec();
                    return;
                };
                keep_some(inline_command(line).into());
                (self.keeps, self.arguments_left, self.bytes_left, from) =
                    (false, 0, line.len(), at);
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

    /// `bytes` begin with an argument, or with a command and its name. `None`: they do not, or not yet.
    #[inline]
    fn begin_argument(&mut self, bytes: &[u8]) -> Option<()> {
        if self.arguments_left > 0 {
            let (length, line) = header(b'$', bytes)?;
            (self.arguments_left, self.bytes_left) = (self.arguments_left - 1, line + length + 2);
            return Some(());
        }
        let (arguments, first) = header(b'*', bytes)?;
        let (length, second) = header(b'$', &bytes[first..])?;
        self.keeps = is_data(bytes[first + second..].get(..length)?);
        self.arguments_left = arguments.checked_sub(1)?;
        self.bytes_left = first + second + length + 2;
        Some(())
    }

    /// The line that `bytes` begin with, unless more bytes may make an argument of them.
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

/// A primary may send empty lines, and commands as people type them. A file has arrays only.
#[cold]
fn inline_command(line: &[u8]) -> Vec<u8> {
    let (words, mut command) = (split_words(line).unwrap_or_default(), Vec::new());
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
        let (mut sieve, mut kept) = (Sieve::default(), Vec::new());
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
        fn the_data_stays_wherever_the_stream_is_cut(
            commands in vec((select(NAMES), vec(select(VALUES), 0..12)), 0..12), piece_bytes in 1usize..200
        ) {
            let (mut stream, mut data) = (Vec::new(), Vec::new());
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
        fn no_bytes_make_it_panic(stream in "([*$]?[0-9]{0,2}\r?\n?a?){0,30}", piece_bytes in 1usize..40) {
            sifted(stream.as_bytes(), piece_bytes);
        }
    }

    #[test]
    fn what_is_no_array_becomes_one_or_goes() {
        for piece_bytes in 1..40 {
            let kept = sifted(b"\nPING\r\n*0\r\n*-1\r\ndel k\r\n*1\r\n$4\r\nEXEC\r\n", piece_bytes);
            assert_eq!(kept, b"*2\r\n$3\r\ndel\r\n$1\r\nk\r\n*1\r\n$4\r\nEXEC\r\n");
        }
    }
}
