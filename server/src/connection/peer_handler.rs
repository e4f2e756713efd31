//! The interface through which the event loop has a role handle its connections to other nodes.

use std::io;

use ringfort_net::{Stream, Token};
use ringfort_tls::PeerKind;

use crate::connection::id::ConnectionId;
use crate::connection::state::Connection;
use crate::support::listeners;

/// A [`Role`](crate::Role)'s connections to other nodes: links, whose bytes it reads and writes
/// itself, and replicas. The server owns their sockets, but knows nothing about their protocols.
pub trait Peers: Sized + 'static {
    /// The state of a link, such as one to the primary, to a backend or on the cluster bus.
    type Link: 'static;
    /// The state of a connection from a replica.
    type Replica: Default + 'static;
    /// A client's replies that wait for those of other nodes.
    type PendingReplies: PendingReplies;

    /// Whether CLIENT LIST and CLIENT KILL include the links.
    const LISTS_LINKS: bool = false;
}

/// The protocols of a role's [`Peers`]. It need not be the role itself, so another crate can
/// implement it.
pub trait PeerHandler<R: Peers> {
    /// Returns whether clients or other nodes connect to this TLS listener, or `None` if the
    /// listener has no TLS.
    fn tls_callers(_role: &R, listener: usize) -> Option<PeerKind> {
        (listener == listeners::TLS).then_some(PeerKind::Clients)
    }

    /// Offers a new connection to the role. If the role returns it, it is served as a client by the
    /// worker with the fewest connections.
    fn accepted(_role: &mut R, _listener: usize, stream: Stream) -> Option<Stream> {
        Some(stream)
    }

    /// Handles the bytes that a link has received. If they are commands, [`crate::input`] can run
    /// them.
    fn link_received(
        _role: &mut R,
        _index: ConnectionId,
        _connection: &mut Connection<R>,
        _data: &[u8],
    ) {
    }

    /// Continues with a link's buffered input, after its wait has ended.
    fn link_resumed(_role: &mut R, _index: ConnectionId, _connection: &mut Connection<R>) {}

    /// Handles the end of a connection's input. Returns true if the connection is a link that the
    /// role will close itself, after running its remaining input.
    fn link_ended(_role: &mut R, _index: ConnectionId) -> bool {
        false
    }

    /// Returns whether a link delivers data faster than the role consumes it, so that receiving
    /// must pause.
    fn is_link_ahead(_role: &R, _connection: &Connection<R>) -> bool {
        false
    }

    /// Lets the role reorder the indexes of the connections whose output is about to be sent.
    fn order_output(_role: &R, _dirty: &mut [ConnectionId]) {}

    /// Returns whether a client's output should wait for more replies from other nodes. The role
    /// must then schedule the connection's output again.
    #[inline]
    fn delays_output(_role: &mut R, _index: ConnectionId, _connection: &mut Connection<R>) -> bool {
        false
    }

    /// Sends or prepares the output of a link or a replica. Returns false to have it closed.
    fn flush_peer(_role: &mut R, _connection: &mut Connection<R>) -> bool {
        true
    }

    /// Handles the completion of a vectored send that the role has started.
    fn pieces_sent(_role: &mut R, _token: Token, _result: io::Result<()>) {}

    /// Returns the bytes retained for a replica, which count against its output limit.
    fn replica_bytes(_role: &R, _connection: &Connection<R>) -> usize {
        0
    }

    /// Returns whether the connection can be closed now. If not, the role must close it later.
    fn may_close(_role: &mut R, _index: ConnectionId, _connection: &mut Connection<R>) -> bool {
        true
    }
}

impl<R: Peers> PeerHandler<R> for () {}

/// The replies of one client that cannot be sent yet, because an earlier command was forwarded to
/// another node. A role that forwards nothing uses `()`.
pub trait PendingReplies: Default + 'static {
    /// Returns the buffer for the next reply, or `None` if it need not wait.
    #[inline]
    fn buffer(&mut self) -> Option<&mut Vec<u8>> {
        None
    }

    /// Returns the number of replies, counting consecutive finished ones as one.
    #[inline]
    fn count(&self) -> usize {
        0
    }

    /// Returns the total length of the finished replies.
    #[inline]
    fn bytes(&self) -> usize {
        0
    }

    /// Returns the memory that the finished replies hold.
    #[inline]
    fn memory_bytes(&self) -> usize {
        0
    }
}

impl PendingReplies for () {}
