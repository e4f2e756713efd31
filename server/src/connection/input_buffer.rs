//! A connection's buffer of unprocessed input, consumed from the front while more is appended.

use std::ops::Deref;

/// The smallest step by which an input buffer's capacity grows for a long argument, unless the
/// announced length needs less.
const RESERVE_BYTES_MAX: usize = 1 << 16;

/// A buffer with up to this capacity is not worth shrinking. It holds a typical receive and the
/// incomplete command before it.
const UNSHRUNK_BYTES_MAX: usize = 16 << 10;

#[derive(Default)]
pub struct InputBuffer {
    bytes: Vec<u8>,
    /// The number of already processed bytes at the front of the input buffer. They are removed
    /// once they exceed half the buffer, so that moving the rest takes amortized constant time. A
    /// client that does not read its replies may have a long pipeline here.
    consumed: usize,
}

impl InputBuffer {
    pub fn new(buffer: Vec<u8>) -> InputBuffer {
        InputBuffer { bytes: buffer, consumed: 0 }
    }

    /// Appends received bytes.
    pub fn keep(&mut self, data: &[u8]) {
        ringfort_resp::copy::extend(&mut self.bytes, data);
    }

    /// Makes room for at least `bytes` more of an incomplete command, whose `expected` length is
    /// known from its headers. `previous` is the length of the connection's last long command.
    ///
    /// A client could announce a huge length and never send it, so at first the capacity only
    /// doubles. But doubling to the end would hold 1.5 times the argument during the last copy. The
    /// buffer therefore grows to its final size once an eighth has arrived, or at once if the
    /// previous command was at least half as long.
    pub fn reserve_for(&mut self, expected: usize, bytes: usize, previous: usize) {
        let len = self.len() + bytes;
        if self.consumed + len > self.bytes.capacity() {
            self.bytes.drain(..std::mem::take(&mut self.consumed));
            let doubled = expected.min(len + len.max(RESERVE_BYTES_MAX));
            let is_credible = len >= expected / 8 || previous >= expected / 2;
            let room = if is_credible { expected } else { doubled };
            self.bytes.reserve_exact(room - self.len());
        }
    }

    /// Returns the underlying vector, to append to it.
    pub fn bytes_mut(&mut self) -> &mut Vec<u8> {
        &mut self.bytes
    }

    /// Removes the first `bytes` of the unprocessed input.
    pub fn has_run(&mut self, bytes: usize) {
        self.consumed += bytes;
        if self.consumed > self.bytes.len() / 2 {
            self.bytes.drain(..self.consumed);
            self.consumed = 0;
        }
    }

    /// Shrinks the buffer when only an incomplete command is left, which needs `wanted` bytes.
    /// Otherwise each connection in a burst would keep several times the size of a receive.
    pub fn shrink_to_incomplete_command(&mut self, wanted: usize) {
        let needed = wanted.max(self.len());
        if self.capacity() > UNSHRUNK_BYTES_MAX.max(2 * needed) {
            let mut bytes = Vec::with_capacity(needed);
            bytes.extend_from_slice(self);
            *self = InputBuffer::new(bytes);
        }
    }

    pub fn clear(&mut self) {
        self.bytes.clear();
        self.consumed = 0;
    }

    pub fn capacity(&self) -> usize {
        self.bytes.capacity()
    }

    pub fn into_buffer(self) -> Vec<u8> {
        self.bytes
    }
}

/// Dereferences to the unprocessed bytes.
impl Deref for InputBuffer {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        &self.bytes[self.consumed..]
    }
}

#[cfg(test)]
mod tests {
    use ringfort_resp::{Batch, Limits, Parser};

    use super::*;

    /// Regression: a long argument that arrives in pieces must not grow the input buffer to twice
    /// its size, which would count against `maxmemory-clients`.
    #[test]
    fn long_argument_allocates_only_its_size() {
        let mut input = InputBuffer::default();
        let mut parser = Parser::default();
        let command = [&b"*1\r\n$1000000\r\n"[..], &[b'x'; 1_000_000], b"\r\n"].concat();
        for piece in command.chunks(10_000) {
            if parser.wanted() >= input.len() + piece.len() {
                input.reserve_for(parser.expected_bytes(), piece.len(), 0);
            }
            input.keep(piece);
            let is_trusted = input.len() >= command.len() / 8;
            assert!(is_trusted || input.capacity() <= 2 * input.len() + RESERVE_BYTES_MAX);
            let mut batch = Batch::default();
            parser.parse(&input, &Limits::default(), 1, &mut batch).1.unwrap();
        }
        assert_eq!((input.len(), input.capacity()), (command.len(), command.len()));
    }

    /// Regression: the buffer must not grow by one argument at a time, which copies it for each.
    #[test]
    fn many_long_arguments_grow_the_buffer_geometrically() {
        let mut input = InputBuffer::default();
        let mut parser = Parser::default();
        let argument = [&b"$20000\r\n"[..], &[b'x'; 20_000], b"\r\n"].concat();
        let command = [b"*500\r\n".to_vec(), argument.repeat(500)].concat();
        let mut capacities = Vec::new();
        for piece in command.chunks(8192) {
            if parser.wanted() >= input.len() + piece.len() {
                input.reserve_for(parser.expected_bytes(), piece.len(), 0);
            }
            input.keep(piece);
            capacities.push(input.capacity());
            parser.parse(&input, &Limits::default(), 1, &mut Batch::default()).1.unwrap();
        }
        capacities.dedup();
        assert!(capacities.len() < 20, "{capacities:?}");
    }

    #[test]
    fn an_incomplete_command_keeps_only_the_capacity_that_it_needs() {
        let mut input = InputBuffer::default();
        input.keep(&[vec![b'x'; 40_000], b"rest".to_vec()].concat());
        input.has_run(40_000);
        input.shrink_to_incomplete_command(30_000);
        assert_eq!(input.capacity(), 40_004);
        input.shrink_to_incomplete_command(10_000);
        assert_eq!((&*input, input.capacity()), (&b"rest"[..], 10_000));
    }

    #[test]
    fn consumed_input_is_dropped_and_the_rest_keeps_its_order() {
        let mut input = InputBuffer::default();
        let mut next = 0u8;
        let mut expected = Vec::new();
        for round in 0..200 {
            for _ in 0..round % 7 {
                input.keep(&[next, next]);
                expected.extend([next, next]);
                next = next.wrapping_add(1);
            }
            let consumed = expected.len().min(round % 5);
            input.has_run(consumed);
            expected.drain(..consumed);
            assert_eq!(*input, expected[..]);
            assert!(input.bytes.len() <= 2 * expected.len() + 1);
        }
    }
}
