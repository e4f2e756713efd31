//! Splits the byte stream of a link into messages.

use super::bytes::Reader;
use super::decode::{MessagePrefix, decode};
use super::layout::{ID_BYTES, LIGHT_HEADER_BYTES, SENDER_AT, kind};
use super::{Error, Received};
use crate::id::NodeId;
use crate::message::{Header, NodeFlags};

/// The incremental decoder for a link: push bytes as they arrive, and take complete messages.
///
/// It buffers at most one partial message, provided that [`Frames::take`] is called until it
/// returns `None`. Messages of unknown types, from modules or later versions, are skipped without
/// being buffered.
#[derive(Debug, Default)]
pub struct Frames {
    bytes: Vec<u8>,
    /// The number of bytes at the front of the bus link's receive buffer that have already been
    /// decoded.
    taken: usize,
    /// The number of bytes yet to arrive of an unsupported cluster bus message, which are
    /// discarded.
    skip_bytes: usize,
    last_message_bytes: usize,
    message_bytes_max: usize,
    announced: NodeFlags,
}

/// A bus link's receive buffer is freed when it is empty and has more capacity than this.
const KEPT_BYTES_MAX: usize = 64 * 1024;

impl Frames {
    /// Creates a decoder that rejects messages longer than `message_bytes_max`. Normally only
    /// Pub/Sub messages exceed a few hundred KiB. The longest possible heartbeat is about 10 MiB.
    pub fn new(message_bytes_max: usize) -> Frames {
        Frames { message_bytes_max, ..Frames::default() }
    }

    /// Returns the capabilities that the peer has announced on this link, for [`super::encode()`]:
    /// [`NodeFlags::EXTENSIONS`] and [`NodeFlags::LIGHT_PUBLISH`]. On a new link to a known node,
    /// its flags in the state provide them earlier.
    pub fn announced(&self) -> NodeFlags {
        self.announced
    }

    /// Appends bytes that have arrived on the link.
    pub fn push(&mut self, bytes: &[u8]) {
        self.bytes.drain(..std::mem::take(&mut self.taken));
        let skipped = self.skip_bytes.min(bytes.len());
        self.skip_bytes -= skipped;
        self.bytes.extend_from_slice(&bytes[skipped..]);
    }

    /// Returns the next cluster bus message received, or `None` if it is incomplete. The link must
    /// be closed after an error.
    pub fn take(&mut self) -> Result<Option<Received>, Error> {
        loop {
            let rest = &self.bytes[self.taken..];
            let Some(start) = MessagePrefix::read(rest)? else {
                self.free_large_buffer();
                return Ok(None);
            };
            if !start.check(self.message_bytes_max)? {
                let skipped = start.length.min(rest.len());
                self.taken += skipped;
                self.skip_bytes = start.length - skipped;
                continue;
            }
            let Some(message) = rest.get(LIGHT_HEADER_BYTES..start.length) else { return Ok(None) };
            let received = decode(start, Reader(message))?;
            self.taken += start.length;
            self.last_message_bytes = start.length;
            if let Received::Message(message) = &received {
                self.announced = announced(self.announced, &message.header);
            }
            return Ok(Some(received));
        }
    }

    /// Returns the encoded size of the message that [`Frames::take`] returned last.
    pub fn last_message_bytes(&self) -> usize {
        self.last_message_bytes
    }

    /// Returns the number of buffered bytes that have not been decoded yet.
    pub fn held_bytes(&self) -> usize {
        self.bytes.len() - self.taken
    }

    /// Returns the sender's ID from a partially received cluster bus message. `None` until that
    /// part of the header has arrived, and for a light header, which has none.
    pub fn sender(&self) -> Option<NodeId> {
        let rest = &self.bytes[self.taken..];
        let start = MessagePrefix::read(rest).ok()??;
        if start.kind & kind::LIGHT != 0 {
            return None;
        }
        NodeId::parse(rest.get(SENDER_AT..SENDER_AT + ID_BYTES)?)
    }

    fn free_large_buffer(&mut self) {
        if self.taken == self.bytes.len() && self.bytes.capacity() > KEPT_BYTES_MAX {
            self.bytes = Vec::new();
            self.taken = 0;
        }
    }
}

/// Returns a peer's capability flags, which were `before`, updated from its message `header`.
/// Extension support is never cleared, because Redis signals it only in heartbeats.
fn announced(before: NodeFlags, header: &Header) -> NodeFlags {
    let mut announced = before;
    announced.set(NodeFlags::LIGHT_PUBLISH, header.flags.contains(NodeFlags::LIGHT_PUBLISH));
    if header.reads_extensions { announced.union(NodeFlags::EXTENSIONS) } else { announced }
}
