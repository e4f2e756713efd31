//! What goes into a ring and comes out of it: its sizes and its events.

use std::io;
use std::os::fd::OwnedFd;

use crate::buffers::ReceiveBuffer;

/// Sizes of a ring.
#[derive(Clone, Copy, Debug)]
pub struct RingOptions {
    /// Submission queue entries, a power of two. More operations than this in one round cost a further enter.
    pub entries: u32,
    /// The most receive buffers that the ring grows to, a power of two up to 32,768.
    pub buffers: u16,
    /// Bytes of one receive buffer: the most that one [`Event::Received`] carries, but for a longer record of TLS.
    pub buffer_bytes: u32,
    /// Pieces of [`Ring::send_pieces`](super::Ring::send_pieces) at least so long on average are sent without the
    /// kernel copying them, where the network can do that. 0 or `usize::MAX`: never.
    ///
    /// Below 8 to 16 KiB, pinning the pages and the second completion cost more than the copy, by what others measured
    /// (compio's issue 771); over loopback the kernel always copies.
    pub zero_copy_bytes_min: usize,
}

impl Default for RingOptions {
    fn default() -> Self {
        RingOptions {
            entries: 512,
            buffers: 512,
            buffer_bytes: 8 * 1024,
            zero_copy_bytes_min: 16 * 1024,
        }
    }
}

/// The node's name for a connection; the ring only hands it back.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Token(pub u64);

/// Why nothing more will be received.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum EndReason {
    /// The peer closed its sending side.
    Eof,
    /// The socket failed with this errno.
    Errno(i32),
    /// A bad record or an alert, in words.
    Tls(String),
}

/// What a round brought.
#[derive(Debug)]
pub enum Event {
    /// A connection on the listener of that number. Not attached yet: it may go to another core.
    Accepted { listener: usize, socket: OwnedFd },
    /// Accepting failed with this errno (out of descriptors, say); it is tried again after 100 ms.
    AcceptFailed { listener: usize, errno: i32 },
    /// Bytes, in order. Frames may be cut anywhere.
    Received { token: Token, buffer: ReceiveBuffer },
    /// Nothing more will be received. Once per connection; the connection is still to be closed.
    Ended { token: Token, reason: EndReason },
    /// The send is over: the whole buffer is with the kernel, or an error (some of it may have been sent, the
    /// connection is useless). The buffer comes back for reuse.
    Sent { token: Token, buffer: Vec<u8>, result: io::Result<()> },
    /// The send of pieces is over, as with `Sent`, and the pieces are dropped.
    PiecesSent { token: Token, result: io::Result<()> },
}
