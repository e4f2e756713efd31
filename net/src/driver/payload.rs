//! The data of one send, and the position up to which it has been sent.

use bytes::Bytes;

/// The maximum number of bytes in one system call or io_uring operation. The rest of a longer
/// payload follows in further ones.
const SEND_BYTES_MAX: usize = 1 << 30;

/// The same for replies. The kernel keeps copying them for as long as a fast client makes room.
pub(super) const REPLY_BYTES_MAX: usize = 2 << 20;

/// The maximum number of iovecs that sendmsg(2) accepts (`UIO_MAXIOV`).
const VECTORS_MAX: usize = 1024;

/// The data of one send: a single buffer, or several *pieces* for a vectored send.
pub(crate) enum Payload {
    Buffer(Vec<u8>),
    Pieces(Vec<Bytes>),
    Spliced(Box<Spliced>),
}

/// A buffer, and the strings that are sent in between its bytes.
pub(crate) struct Spliced {
    pub(crate) buffer: Vec<u8>,
    /// Each string with the offset in `buffer` at which it belongs, in ascending order.
    pub(crate) insertions: Vec<(usize, Bytes)>,
}

impl Spliced {
    /// Parts of the buffer alternate with insertions.
    fn piece(&self, at: usize) -> Option<&[u8]> {
        let next = self.insertions.get(at / 2);
        if at % 2 == 1 {
            return next.map(|(_, string)| &string[..]);
        }
        let start = if at == 0 { 0 } else { self.insertions.get(at / 2 - 1)?.0 };
        Some(&self.buffer[start..next.map_or(self.buffer.len(), |(offset, _)| *offset)])
    }
}

impl Payload {
    fn piece(&self, at: usize) -> Option<&[u8]> {
        match self {
            Payload::Buffer(buffer) => (at == 0).then_some(buffer),
            Payload::Pieces(pieces) => pieces.get(at).map(|piece| &piece[..]),
            Payload::Spliced(spliced) => spliced.piece(at),
        }
    }
}

/// A payload with a cursor that separates its processed bytes from the rest.
pub(crate) struct Unsent {
    payload: Payload,
    /// The cursor is at byte `offset` of this piece. A single buffer counts as one piece.
    piece: usize,
    offset: usize,
}

impl Unsent {
    pub(crate) fn new(payload: Payload) -> Unsent {
        Unsent { payload, piece: 0, offset: 0 }
    }

    pub(crate) fn payload(&self) -> &Payload {
        &self.payload
    }

    pub(crate) fn into_payload(self) -> Payload {
        self.payload
    }

    /// Iterates over the bytes after the cursor in non-empty slices, up to `bytes_max` in total.
    pub(crate) fn slices(&self, mut bytes_max: usize) -> impl Iterator<Item = &[u8]> {
        let mut offset = self.offset;
        (self.piece..)
            .map_while(|at| self.payload.piece(at))
            .map(move |piece| &piece[std::mem::take(&mut offset)..])
            .filter(|rest| !rest.is_empty())
            .map_while(move |rest| {
                let taken = rest.len().min(bytes_max);
                bytes_max -= taken;
                (taken > 0).then(|| &rest[..taken])
            })
    }

    /// Iterates over as many unsent slices as one sendmsg takes.
    pub(super) fn next_message(&self) -> impl Iterator<Item = &[u8]> {
        let is_reply = !matches!(self.payload, Payload::Pieces(_));
        self.slices(if is_reply { REPLY_BYTES_MAX } else { SEND_BYTES_MAX }).take(VECTORS_MAX)
    }

    /// Moves the cursor past `bytes` bytes, and past any empty pieces that follow.
    pub(crate) fn advance(&mut self, mut bytes: usize) {
        while let Some(piece) = self.payload.piece(self.piece) {
            let rest = piece.len() - self.offset;
            if bytes < rest {
                self.offset += bytes;
                return;
            }
            bytes -= rest;
            self.piece += 1;
            self.offset = 0;
        }
        debug_assert_eq!(bytes, 0, "more bytes were sent than were queued");
    }

    /// Whether [`Unsent::advance`] has reached the end.
    pub(crate) fn is_done(&self) -> bool {
        self.payload.piece(self.piece).is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn unsent(lengths: &[usize]) -> (Unsent, Vec<u8>) {
        let mut bytes = (0..=250).cycle();
        let pieces: Vec<Bytes> =
            lengths.iter().map(|length| bytes.by_ref().take(*length).collect()).collect();
        let whole = pieces.concat();
        (Unsent::new(Payload::Pieces(pieces)), whole)
    }

    /// Sends pieces of these lengths to a simulated kernel that accepts `taken_max` bytes per
    /// operation. Returns the iovec lengths of each operation.
    fn check(lengths: &[usize], taken_max: usize) -> Vec<Vec<usize>> {
        let (mut unsent, expected) = unsent(lengths);
        let mut sent = Vec::new();
        let mut operations = Vec::new();
        loop {
            let message: Vec<&[u8]> = unsent.next_message().collect();
            operations.push(message.iter().map(|slice| slice.len()).collect());
            let before = sent.len();
            sent.extend(message.concat().into_iter().take(taken_max));
            unsent.advance(sent.len() - before);
            if unsent.is_done() {
                assert_eq!(sent, expected);
                return operations;
            }
        }
    }

    #[test]
    fn partial_send_resumes_at_the_right_byte() {
        assert_eq!(check(&[3, 4], 100), [vec![3, 4]]);
        assert_eq!(check(&[3, 4], 3), [vec![3, 4], vec![4], vec![1]]);
        assert_eq!(check(&[3, 4], 2), [vec![3, 4], vec![1, 4], vec![3], vec![1]]);
        assert_eq!(check(&[3], 1).len(), 3);
    }

    #[test]
    fn empty_pieces_take_no_vector() {
        assert_eq!(check(&[], 1), [Vec::<usize>::new()]);
        assert_eq!(check(&[0, 0], 1), [Vec::<usize>::new()]);
        assert_eq!(check(&[0, 2, 0, 1, 0], 2), [vec![2, 1], vec![1]]);
    }

    #[test]
    fn excess_iovecs_go_into_the_next_operation() {
        let operations = check(&[1; VECTORS_MAX * 2 + 1], usize::MAX);
        assert_eq!(operations.iter().map(Vec::len).collect::<Vec<_>>(), [1024, 1024, 1]);
    }

    #[test]
    fn insertions_are_sent_at_their_offsets() {
        let insertions =
            [(0, "1"), (2, "22"), (2, "3"), (3, "4")].map(|(at, text)| (at, text.into()));
        for buffer in ["abc", "abcd"] {
            let spliced = Spliced { buffer: buffer.into(), insertions: insertions.to_vec() };
            let mut unsent = Unsent::new(Payload::Spliced(Box::new(spliced)));
            let mut sent = Vec::new();
            while !unsent.is_done() {
                sent.push(unsent.next_message().next().unwrap()[0]);
                unsent.advance(1);
            }
            assert_eq!(sent, ["1ab223c4", &buffer[3..]].concat().as_bytes());
        }
    }

    #[test]
    fn slices_stop_at_the_byte_limit() {
        let (mut unsent, whole) = unsent(&[3, 0, 4, 5]);
        unsent.advance(1);
        assert_eq!(unsent.slices(5).collect::<Vec<_>>(), [&whole[1..3], &whole[3..6]]);
        assert_eq!(unsent.slices(2).collect::<Vec<_>>(), [&whole[1..3]]);
    }
}
