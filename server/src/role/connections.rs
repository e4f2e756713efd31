//! Adding and removing a server's connections, and shorthands for the common operations of its
//! connection table.

use std::os::fd::AsRawFd;
use std::sync::atomic::Ordering::Relaxed;

use ringfort_net::{ConnectionSlot, Stream, Token, listen};
use ringfort_resp::Insertions;

use crate::connection::id::ConnectionId;
use crate::connection::kind::ConnectionKind;
use crate::connection::session::Session;
use crate::connection::state::Connection;
use crate::role::server::Server;
use crate::role::service::Service;

impl<R: Service> Server<R> {
    /// Creates the connection for a socket that this process has opened itself, with `output`
    /// queued, and returns its index. It counts towards the number of clients.
    pub fn attach_own(
        &mut self,
        stream: Stream,
        session: Session,
        kind: ConnectionKind<R>,
        output: Vec<u8>,
    ) -> ConnectionId {
        self.shared().clients.fetch_add(1, Relaxed);
        self.shared().workers[self.id()].connections.fetch_add(1, Relaxed);
        let (index, mut connection) = self.attach(stream, session, kind);
        *connection.output_mut() = output;
        self.insert_connection(index, connection);
        index
    }

    /// Registers the socket with the worker's driver and creates its connection. The caller must
    /// still insert that in the connection table, at the returned index.
    pub(crate) fn attach(
        &mut self,
        stream: Stream,
        session: Session,
        kind: ConnectionKind<R>,
    ) -> (ConnectionId, Box<Connection<R>>) {
        let file = stream.as_raw_fd();
        if let Err(error) = listen::configure_connection(file, self.settings().tcp_keepalive_s) {
            crate::verbose!("Could not set socket options: {error}");
        }
        let peer = listen::peer_address(file);
        let local = listen::local_address(file);
        let id = self.shared().next_client.fetch_add(1, Relaxed);
        let (index, token) = self.connections_mut().reserve();
        let slot = self.sockets_mut().attach(token, stream);
        let now_ms = self.now().mono_ms();
        let mut connection = Connection::new(id, token, slot, session, file, peer, local, now_ms);
        *connection.kind_mut() = kind;
        (index, Box::new(connection))
    }

    /// Closes the socket of a connection that was taken out of the table, and frees its entry.
    pub(crate) fn detach(&mut self, connection: &mut Connection<R>) {
        if let ConnectionKind::Peer(peer) = connection.kind_mut() {
            self.targets_mut().closed(peer);
        }
        self.sockets_mut().close(connection.slot());
        self.connections_mut().remove(connection);
        self.shared().clients.fetch_sub(1, Relaxed);
        self.shared().workers[self.id()].connections.fetch_sub(1, Relaxed);
    }

    /// Sends `output`, which the caller has taken from the connection in `slot`.
    #[inline]
    pub(crate) fn submit(&mut self, slot: ConnectionSlot, output: Vec<u8>) {
        self.note_sent(output.len());
        self.sockets_mut().send(slot, output);
    }

    /// Like [`Server::submit`], for output that leaves out long strings.
    pub(crate) fn submit_spliced(
        &mut self,
        slot: ConnectionSlot,
        output: Vec<u8>,
        insertions: Insertions,
    ) {
        self.note_sent(output.len() + insertions.bytes());
        self.sockets_mut().send_spliced(slot, output, insertions.into_strings());
    }

    /// Sends output that [`Service::keep_output`] held back, if its connection is still open.
    pub fn send_kept(&mut self, token: Token, output: Vec<u8>) {
        let connection = self.index_of(token).and_then(|index| self.connection(index));
        let Some(connection) = connection else { return self.buffers_mut().reuse(output) };
        connection.note_submitted(output.len());
        let slot = connection.slot();
        self.submit(slot, output);
    }
}

/// Shorthands for the methods of [`Connections`](crate::Connections).
impl<R: Service> Server<R> {
    #[inline]
    pub fn connection(&mut self, index: ConnectionId) -> Option<&mut Connection<R>> {
        self.connections_mut().get_mut(index)
    }

    #[inline]
    pub fn connection_of(
        &mut self,
        index: ConnectionId,
        generation: u32,
    ) -> Option<&mut Connection<R>> {
        self.connections_mut().get_if_current(index, generation)
    }

    #[inline]
    pub fn generation(&self, index: ConnectionId) -> u32 {
        self.connections().generation(index)
    }

    #[inline]
    pub fn index_of(&self, token: Token) -> Option<ConnectionId> {
        self.connections().index_of(token)
    }

    #[inline]
    pub fn insert_connection(&mut self, index: ConnectionId, connection: Box<Connection<R>>) {
        self.connections_mut().insert(index, connection);
    }

    #[inline]
    pub fn take_connection(&mut self, index: ConnectionId) -> Option<Box<Connection<R>>> {
        self.connections_mut().take(index)
    }

    #[inline]
    pub fn put_connection(&mut self, index: ConnectionId, connection: Box<Connection<R>>) {
        self.connections_mut().put(index, connection);
    }

    #[inline]
    pub fn mark_dirty(&mut self, index: ConnectionId, connection: &mut Connection<R>) {
        self.connections_mut().mark_dirty(index, connection);
    }

    #[inline]
    pub fn list_dirty(&mut self, index: ConnectionId) {
        self.connections_mut().list_dirty(index);
    }
}
