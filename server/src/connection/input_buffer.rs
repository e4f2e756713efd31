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
    ran: usize,
}

impl InputBuffer {
    pub fn new(buffer: Vec<u8>) -> InputBuffer {
        InputBuffer { bytes: buffer, ran: 0 }
    }

    /// Appends `data`. `wanted` is the total size that the incomplete argument needs. An announced
    /// length may never arrive, so the capacity only doubles until an eighth has been received.
    /// Then it grows to the final size, because the last doublings would hold 1.5 times the
    /// argument while copying.
    pub fn keep(&mut self, data: &[u8], wanted: usize) {
        let len = self.len() + data.len();
        if self.ran + len > self.bytes.capacity() && wanted >= len {
            let doubled = wanted.min(len + len.max(RESERVE_BYTES_MAX));
            let room = if len >= wanted / 8 { wanted } else { doubled };
            self.bytes.reserve_exact(room - self.len());
        }
        self.bytes.extend_from_slice(data);
    }

    pub fn has_run(&mut self, bytes: usize) {
        self.ran += bytes;
        if self.ran > self.bytes.len() / 2 {
            self.bytes.drain(..self.ran);
            self.ran = 0;
        }
    }

    /// Frees the capacity that the commands which have just run needed, if only an incomplete one
    /// is left. `wanted` is as for [`Self::keep`]. Otherwise each connection in a burst would hold
    /// several times the size of a receive.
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
        self.ran = 0;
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

    fn deref(&self) -> &[u8] {
        &self.bytes[self.ran..]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringfort_core::resp::{Batch, Limits, Parser};

    /// Regression: a long argument that arrives in pieces must not grow the input buffer to twice
    /// its size, which would count against `maxmemory-clients`.
    #[test]
    fn long_argument_allocates_only_its_size() {
        let (mut input, mut parser) = (InputBuffer::default(), Parser::default());
        let command = [&b"*1\r\n$1000000\r\n"[..], &[b'x'; 1_000_000], b"\r\n"].concat();
        for piece in command.chunks(10_000) {
            input.keep(piece, parser.wanted());
            let is_trusted = input.len() >= command.len() / 8;
            assert!(is_trusted || input.capacity() <= 2 * input.len() + RESERVE_BYTES_MAX);
            let mut batch = Batch::default();
            parser.parse(&input, &Limits::default(), 1, &mut batch).1.unwrap();
        }
        assert_eq!((input.len(), input.capacity()), (command.len(), command.len()));
    }

    #[test]
    fn an_incomplete_command_keeps_only_the_capacity_that_it_needs() {
        let mut input = InputBuffer::default();
        input.keep(&[vec![b'x'; 40_000], b"rest".to_vec()].concat(), 0);
        input.has_run(40_000);
        input.shrink_to_incomplete_command(30_000);
        assert_eq!(input.capacity(), 40_004);
        input.shrink_to_incomplete_command(10_000);
        assert_eq!((&*input, input.capacity()), (&b"rest"[..], 10_000));
    }

    #[test]
    fn consumed_input_is_dropped_and_the_rest_keeps_its_order() {
        let (mut input, mut next, mut expected) = (InputBuffer::default(), 0u8, Vec::new());
        for round in 0..200 {
            for _ in 0..round % 7 {
                input.keep(&[next, next], 0);
                expected.extend([next, next]);
                next = next.wrapping_add(1);
            }
            let ran = expected.len().min(round % 5);
            input.has_run(ran);
            expected.drain(..ran);
            assert_eq!(*input, expected[..]);
            assert!(input.bytes.len() <= 2 * expected.len() + 1);
        }
    }
}
