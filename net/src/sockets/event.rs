//! The events that a worker's sockets produce.

use std::io;
use std::os::fd::OwnedFd;

use crate::driver::ReceiveBuffer;

/// The caller's identifier for a connection. It is only passed back in events.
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

/// An I/O event, returned by [`Sockets::next_event`](super::Sockets::next_event).
#[derive(Debug)]
pub enum Event {
    /// The listener with this number accepted a connection. It is not attached yet, so it
    /// may be handed to another worker.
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
