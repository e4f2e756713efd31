//! A command's arguments, as slices of the buffer in which they were received.
//!
//! Parsing a command copies nothing: [`Args`] borrows the receive buffer (or a message between
//! workers, or a queued transaction) and a list of ranges into it.

use std::ops::Index;

/// The byte range of one command argument in its buffer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ArgRange {
    pub start: u32,
    pub len: u32,
}

impl ArgRange {
    /// The start and exclusive end offsets of a command argument in its buffer.
    #[inline]
    fn bounds(self) -> (usize, usize) {
        (self.start as usize, self.start as usize + self.len as usize)
    }
}

/// The arguments of one command, starting with the command name.
#[derive(Clone, Copy, Debug)]
pub struct Args<'a> {
    buffer: &'a [u8],
    ranges: &'a [ArgRange],
}

impl<'a> Args<'a> {
    /// Creates a view of a command's arguments. `ranges` must be within `buffer`. Reading an
    /// argument outside it panics.
    pub fn new(buffer: &'a [u8], ranges: &'a [ArgRange]) -> Self {
        Args { buffer, ranges }
    }

    pub fn len(&self) -> usize {
        self.ranges.len()
    }

    pub fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    /// Returns argument `index`, borrowed from the buffer. Panics if it is out of range.
    #[inline]
    pub fn at(&self, index: usize) -> &'a [u8] {
        let (start, end) = self.ranges[index].bounds();
        &self.buffer[start..end]
    }

    pub fn get(&self, index: usize) -> Option<&'a [u8]> {
        (index < self.len()).then(|| self.at(index))
    }

    pub fn iter(&self) -> impl ExactSizeIterator<Item = &'a [u8]> + Clone + use<'a> {
        let this = *self;
        (0..this.len()).map(move |index| this.at(index))
    }

    /// Returns the arguments from index `first` onwards.
    pub fn from(&self, first: usize) -> Args<'a> {
        Args { buffer: self.buffer, ranges: &self.ranges[first.min(self.len())..] }
    }

    /// Returns the first `count` arguments, or all if there are fewer.
    pub fn first(&self, count: usize) -> Args<'a> {
        Args { buffer: self.buffer, ranges: &self.ranges[..count.min(self.len())] }
    }

    /// Returns the command's original RESP bytes, so that they can be copied in one step. Returns
    /// `None` unless the buffer holds exactly these arguments as an array of bulk strings, as
    /// nearly all clients send them.
    #[inline]
    pub fn frame(&self) -> Option<&'a [u8]> {
        let (first, others) = self.ranges.split_first()?;
        let (start, mut end) = first.bounds();
        let before = strip_line(self.buffer.get(..start)?, b'$', end - start)?;
        let frame_start = strip_line(before, b'*', self.ranges.len())?.len();
        for range in others {
            let (start, next_end) = range.bounds();
            if !is_bulk_separator(self.buffer.get(end..start)?, next_end - start) {
                return None;
            }
            end = next_end;
        }
        let frame = self.buffer.get(frame_start..end + LINE_END.len())?;
        frame.ends_with(LINE_END).then_some(frame)
    }

    /// Whether argument `index` equals `word`, ignoring case. Anything from a NUL byte onwards is
    /// ignored, because Redis and Valkey compare C strings and valkey-cli sends such an argument.
    #[inline]
    pub fn is(&self, index: usize, word: &str) -> bool {
        let text = self.get(index).and_then(|arg| arg.split_at_checked(word.len()));
        text.is_some_and(|(text, rest)| {
            rest.first().is_none_or(|byte| *byte == 0) && text.eq_ignore_ascii_case(word.as_bytes())
        })
    }

    /// Returns the value that `words` pairs with argument `index`, compared as in [`Args::is`].
    #[inline]
    pub fn choice<T: Copy>(&self, index: usize, words: &[(&str, T)]) -> Option<T> {
        words.iter().find(|(word, _)| self.is(index, word)).map(|(_, value)| *value)
    }

    /// Returns an upper bound of the command's length as a RESP array, in constant time.
    #[inline]
    pub fn frame_bytes_max(&self) -> usize {
        /// Covers the header and CRLF of an argument, and the array's header.
        const FRAMING_BYTES_MAX: usize = 32;
        let (Some(first), Some(last)) = (self.ranges.first(), self.ranges.last()) else { return 0 };
        last.bounds().1 - first.bounds().0 + FRAMING_BYTES_MAX * self.len()
    }

    /// Sum of the lengths of all arguments, in bytes.
    pub fn bytes(&self) -> usize {
        self.ranges.iter().map(|range| range.len as usize).sum()
    }
}

const LINE_END: &[u8] = b"\r\n";

/// If `bytes` ends with the RESP header line for type `kind` and `number`, returns the bytes before
/// that line.
#[inline]
fn strip_line(bytes: &[u8], kind: u8, number: usize) -> Option<&[u8]> {
    match number {
        0..10 => {
            let (before, line) = bytes.split_last_chunk()?;
            (*line == [kind, b'0' + number as u8, b'\r', b'\n']).then_some(before)
        }
        _ => strip_long_line(bytes, kind, number),
    }
}

#[inline(never)]
fn strip_long_line(bytes: &[u8], kind: u8, number: usize) -> Option<&[u8]> {
    let rest = bytes.strip_suffix(LINE_END)?;
    let rest = rest.strip_suffix(itoa::Buffer::new().format(number).as_bytes())?;
    rest.strip_suffix(&[kind])
}

/// Whether `bytes` is exactly the CRLF and bulk header that precede an argument of `length` bytes.
/// Short lengths take one comparison, because a node with replicas checks every argument of every
/// write.
#[inline]
fn is_bulk_separator(bytes: &[u8], length: usize) -> bool {
    match length {
        0..10 => *bytes == [b'\r', b'\n', b'$', b'0' + length as u8, b'\r', b'\n'],
        10..100 => {
            let (tens, ones) = (b'0' + (length / 10) as u8, b'0' + (length % 10) as u8);
            *bytes == [b'\r', b'\n', b'$', tens, ones, b'\r', b'\n']
        }
        _ => strip_long_line(bytes, b'$', length) == Some(LINE_END),
    }
}

impl Index<usize> for Args<'_> {
    type Output = [u8];
    #[inline]
    fn index(&self, index: usize) -> &[u8] {
        self.at(index)
    }
}

/// Arguments that own their buffer, for a queued command of a transaction or a message to another
/// worker.
#[derive(Clone, Debug, Default)]
pub struct OwnedArgs {
    buffer: Vec<u8>,
    ranges: Vec<ArgRange>,
}

impl OwnedArgs {
    pub fn new<'a>(parts: impl IntoIterator<Item = &'a [u8]>) -> Self {
        let mut owned = OwnedArgs::default();
        for part in parts {
            owned.push(part);
        }
        owned
    }

    pub fn push(&mut self, part: &[u8]) {
        self.ranges.push(ArgRange { start: self.buffer.len() as u32, len: part.len() as u32 });
        self.buffer.extend_from_slice(part);
    }

    /// Removes all arguments, keeping the capacity.
    pub fn clear(&mut self) {
        self.buffer.clear();
        self.ranges.clear();
    }

    pub fn args(&self) -> Args<'_> {
        Args::new(&self.buffer, &self.ranges)
    }

    /// Allocated memory, in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.buffer.capacity() + self.ranges.capacity() * size_of::<ArgRange>()
    }
}

impl From<Args<'_>> for OwnedArgs {
    fn from(args: Args<'_>) -> Self {
        let (buffer, ranges) = (Vec::with_capacity(args.bytes()), Vec::with_capacity(args.len()));
        let mut owned = OwnedArgs { buffer, ranges };
        args.iter().for_each(|part| owned.push(part));
        owned
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::encode::write_command;
    use crate::{Batch, Limits, Parser};

    #[test]
    fn arguments_are_slices_in_order() {
        let owned = OwnedArgs::new([&b"SET"[..], b"key", b""]);
        let args = owned.args();
        assert_eq!(args.len(), 3);
        assert_eq!(&args[1], b"key");
        assert_eq!(args.at(2), b"");
        assert!(args.is(0, "set") && !args.is(1, "set") && !args.is(9, "set"));
        let as_in_c = OwnedArgs::new([&b"slotsrange\0"[..], b"slots", b"\0slots"]);
        assert!(as_in_c.args().is(0, "SLOTSRANGE"));
        assert!(!as_in_c.args().is(1, "slotsrange") && !as_in_c.args().is(2, "slots"));
        assert_eq!(args.from(1).iter().collect::<Vec<_>>(), [&b"key"[..], b""]);
        assert_eq!(args.bytes(), 6);
        assert_eq!(args.frame(), None);
    }

    /// Parses the requests in `bytes` and returns the original RESP bytes of the last complete
    /// command, or `None` if it is an inline command.
    fn frame_in(bytes: &[u8]) -> Option<Vec<u8>> {
        let limits = Limits { bulk_bytes_max: 1 << 20, authenticated: true };
        let mut batch = Batch::default();
        let (_, parsed) = Parser::default().parse(bytes, &limits, 9, &mut batch);
        assert!(parsed.is_ok() && !batch.is_empty(), "{}", bytes.escape_ascii());
        batch.args(batch.len() - 1, bytes).frame().map(<[u8]>::to_vec)
    }

    #[test]
    fn frame_is_found_only_for_resp_arrays() {
        let set = b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$12\r\nhello, world\r\n";
        assert_eq!(frame_in(set).unwrap(), set);
        // The command is between another command and the start of the next.
        let between = [&b"*1\r\n$4\r\nPING\r\n"[..], set, b"*2\r\n$3"].concat();
        assert_eq!(frame_in(&between).unwrap(), set);
        assert_eq!(frame_in(b"SET k v\r\n"), None);
    }

    #[test]
    fn subset_of_arguments_has_no_frame() {
        let set = b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$12\r\nhello, world\r\n";
        let mut batch = Batch::default();
        Parser::default().parse(set, &Limits::default(), 9, &mut batch).1.unwrap();
        let args = batch.args(0, set);
        assert_eq!((args.from(1).frame(), args.first(2).frame()), (None, None));
        assert_eq!(args.from(3).frame(), None);
    }

    proptest! {
        #[test]
        fn frame_equals_the_encoded_arguments(
            parts in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..150), 1..12),
        ) {
            let mut bytes = Vec::new();
            write_command(&mut bytes, parts.iter().map(Vec::as_slice));
            prop_assert_eq!(frame_in(&bytes), Some(bytes));
        }
    }
}
