//! Passes a worker's connections to other nodes on to its [`Node`]. The node cannot implement
//! [`PeerHandler`] for the worker itself, because both come from other crates.

use std::io;

use ringfort_net::{Stream, Token};
use ringfort_server::{ConnectionId, PeerHandler};

use crate::node::Node;
use crate::worker::{Connection, Worker};

/// The node's part of [`PeerHandler`], which documents each item.
pub trait PeerHooks<N: Node> {
    type Link: 'static;
    type Replica: Default + 'static;

    fn is_listed(link: &Self::Link) -> bool;

    fn accepted(worker: &mut Worker<N>, listener: usize, stream: Stream) -> Option<Stream>;

    fn link_received(
        worker: &mut Worker<N>,
        index: ConnectionId,
        connection: &mut Connection<N>,
        data: &[u8],
    );

    fn link_resumed(worker: &mut Worker<N>, index: ConnectionId, connection: &mut Connection<N>);

    fn is_link_ahead(worker: &Worker<N>, connection: &Connection<N>) -> bool;

    fn order_output(worker: &Worker<N>, dirty: &mut [ConnectionId]);

    fn flush_peer(worker: &mut Worker<N>, connection: &mut Connection<N>) -> bool;

    fn pieces_sent(worker: &mut Worker<N>, token: Token, result: io::Result<()>);

    fn replica_bytes(worker: &Worker<N>, connection: &Connection<N>) -> usize;

    fn may_close(
        worker: &mut Worker<N>,
        index: ConnectionId,
        connection: &mut Connection<N>,
    ) -> bool;
}

impl<N: Node> PeerHandler for Worker<N> {
    type Link = <N::Peers as PeerHooks<N>>::Link;
    type Replica = <N::Peers as PeerHooks<N>>::Replica;
    type PendingReplies = ();

    #[inline]
    fn is_listed(link: &Self::Link) -> bool {
        N::Peers::is_listed(link)
    }

    #[inline]
    fn accepted(&mut self, listener: usize, stream: Stream) -> Option<Stream> {
        N::Peers::accepted(self, listener, stream)
    }

    #[inline]
    fn link_received(&mut self, index: ConnectionId, connection: &mut Connection<N>, data: &[u8]) {
        N::Peers::link_received(self, index, connection, data)
    }

    #[inline]
    fn link_resumed(&mut self, index: ConnectionId, connection: &mut Connection<N>) {
        N::Peers::link_resumed(self, index, connection)
    }

    #[inline]
    fn is_link_ahead(&self, connection: &Connection<N>) -> bool {
        N::Peers::is_link_ahead(self, connection)
    }

    #[inline]
    fn order_output(&self, dirty: &mut [ConnectionId]) {
        N::Peers::order_output(self, dirty)
    }

    #[inline]
    fn flush_peer(&mut self, connection: &mut Connection<N>) -> bool {
        N::Peers::flush_peer(self, connection)
    }

    #[inline]
    fn pieces_sent(&mut self, token: Token, result: io::Result<()>) {
        N::Peers::pieces_sent(self, token, result)
    }

    #[inline]
    fn replica_bytes(&self, connection: &Connection<N>) -> usize {
        N::Peers::replica_bytes(self, connection)
    }

    #[inline]
    fn may_close(&mut self, index: ConnectionId, connection: &mut Connection<N>) -> bool {
        N::Peers::may_close(self, index, connection)
    }
}
