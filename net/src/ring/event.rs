//! A ring's configuration and the events that it produces.

use std::io;
use std::os::fd::OwnedFd;

use crate::buffers::ReceiveBuffer;

/// The queue and buffer sizes of a worker's io_uring.
#[derive(Clone, Copy, Debug)]
pub struct RingOptions {
    /// The number of submission queue entries, a power of two. Queueing more operations in one
    /// event loop iteration costs an extra system call.
    pub entries: u32,
    /// The maximum number of receive buffers, a power of two up to 32,768.
    pub buffers: u16,
    /// The size of a receive buffer in bytes. One [`Event::Received`] carries at most this much,
    /// except for a longer TLS record.
    pub buffer_bytes: u32,
    /// [`Ring::send_pieces`](super::Ring::send_pieces) uses zero copy if the pieces average at
    /// least this many bytes and the network supports it. 0 or `usize::MAX` disables zero copy.
    ///
    /// Below 8 to 16 KiB, pinning the pages and the second completion cost more than the copy,
    /// according to measurements in compio's issue 771. Over loopback the kernel always copies.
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

/// The caller's identifier for a connection. The ring only passes it back in events.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Token(pub u64);

/// The reason why a connection will receive nothing more.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum EndReason {
    /// The peer closed its sending side.
    Eof,
    /// The socket failed with this errno.
    Errno(i32),
    /// A TLS error or alert, with its description.
    Tls(String),
}

/// An IO event, returned by `Ring::next_event`.
#[derive(Debug)]
pub enum Event {
    /// The listener with this number accepted a connection. It is not attached to an io_uring yet,
    /// so it may be handed to another worker.
    Accepted { listener: usize, socket: OwnedFd },
    /// Accepting failed with this errno, for example for lack of file descriptors. It is retried
    /// after 100 ms.
    AcceptFailed { listener: usize, errno: i32 },
    /// The connection received bytes. They arrive in order, but may be split anywhere.
    Received { token: Token, buffer: ReceiveBuffer },
    /// The connection will receive nothing more. Delivered once; the caller must still close the
    /// connection.
    Ended { token: Token, reason: EndReason },
    /// A send completed, and the buffer is returned for reuse. On success, the kernel has all of
    /// it. On error, part of it may have been sent, and the connection is unusable.
    Sent { token: Token, buffer: Vec<u8>, result: io::Result<()> },
    /// A vectored send on this connection completed, and its buffers have been dropped. `result` is
    /// as for `Sent`.
    PiecesSent { token: Token, result: io::Result<()> },
}
