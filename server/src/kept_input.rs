//! What a client has sent and the node has not run yet: its front goes while more comes behind it.

use std::ops::Deref;

/// Room made at once for a long argument whose length was announced, in bytes.
const RESERVE_BYTES_MAX: usize = 1 << 16;

#[derive(Default)]
pub struct KeptInput {
    bytes: Vec<u8>,
    /// So many at the front have run. They go when they are half of all, so that no byte is moved more often than once for
    /// each that has run: a client that does not take its replies may have a long pipeline here.
    ran: usize,
}

impl KeptInput {
    pub fn new(buffer: Vec<u8>) -> KeptInput {
        KeptInput { bytes: buffer, ran: 0 }
    }

    /// Keeps more behind what is there already. `wanted`: what the argument that has begun needs in all. Not all that
    /// is announced comes, so the room only doubles until an eighth is there. Then it takes the
    /// final size: the last doublings would hold one and a half times the argument while they copy.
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

/// What has not run.
impl Deref for KeptInput {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes[self.ran..]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringfort_core::resp::{Batch, Limits, Parser};

    /// Twice the room was taken, and counted against `maxmemory-clients`.
    #[test]
    fn a_long_argument_takes_the_room_that_it_needs() {
        let (mut input, mut parser) = (KeptInput::default(), Parser::default());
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
    fn what_has_run_goes_and_the_rest_stays_in_order() {
        let (mut input, mut next, mut expected) = (KeptInput::default(), 0u8, Vec::new());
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
