//! Moving a client to another worker, between two of its commands.
//!
//! The old worker stops receiving from the socket, runs the buffered commands, and sends the
//! replies. Then it passes the socket and the session on. Requests that arrive meanwhile wait in
//! the kernel, so the client notices only a short delay.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use crate::connection::id::ConnectionId;
use crate::connection::state::Connection;
use crate::role::server::Server;
use crate::role::service::Service;
use crate::state::transit::{Arrival, Blocked};
use crate::support::message::Message;

/// A client that moves to worker `to` as soon as it is idle.
pub(crate) struct PendingMove {
    index: ConnectionId,
    generation: u32,
    to: usize,
}

impl<R: Service> Server<R> {
    /// Starts to move a [movable](Connection::is_movable) client to worker `to`.
    pub(crate) fn begin_move(&mut self, index: ConnectionId, to: usize) {
        let pending = PendingMove { index, generation: self.generation(index), to };
        self.pending_moves_mut().push(pending);
    }

    /// Passes on the departing clients that have become idle. Called at the end of an iteration.
    #[inline]
    pub(crate) fn continue_moves(&mut self) {
        if !self.pending_moves_mut().is_empty() {
            let mut pending_moves = std::mem::take(self.pending_moves_mut());
            pending_moves.retain(|pending| self.continue_move(pending));
            *self.pending_moves_mut() = pending_moves;
            self.mailbox_mut().flush();
        }
    }

    /// Gives up the unfinished moves, so that their clients are read again.
    pub(crate) fn cancel_moves(&mut self) {
        for pending in std::mem::take(self.pending_moves_mut()) {
            self.cancel_move(&pending);
        }
    }

    /// Adds the clients that other workers have passed to this one.
    pub fn admit_arrivals(&mut self) {
        for Arrival { stream, client } in self.shared().transit.take_arrivals(self.id()) {
            let (index, token) = self.connections_mut().reserve();
            let slot = self.sockets_mut().attach(token, stream);
            self.insert_connection(index, Box::new(Connection::from_portable(client, token, slot)));
            self.stats_mut().connections_moved += 1;
        }
    }

    /// Returns whether the move is still unfinished.
    #[cold]
    fn continue_move(&mut self, pending: &PendingMove) -> bool {
        let &PendingMove { index, generation, to } = pending;
        let Some(connection) = self.connection_of(index, generation) else { return false };
        if !connection.is_movable() {
            self.cancel_move(pending);
            return false;
        }
        let slot = connection.slot();
        let is_idle = connection.is_idle();
        // The end of a wait resumes receiving, so the socket is paused again on every attempt.
        self.sockets_mut().pause(slot);
        if !is_idle || self.connections().is_resumed(index) {
            return true;
        }
        let shared = Arc::clone(self.shared());
        match shared.transit.send(to, || self.take_client(index)) {
            Ok(true) => {
                shared.workers[self.id()].connections.fetch_sub(1, Relaxed);
                shared.workers[to].connections.fetch_add(1, Relaxed);
                self.mailbox_mut().send(to, Message::Arrivals);
            }
            Ok(false) => return true,
            Err(Blocked) => self.cancel_move(pending),
        }
        false
    }

    /// Removes an idle client from this worker, unless the driver is still receiving from it.
    fn take_client(&mut self, index: ConnectionId) -> Option<Arrival> {
        let slot = self.connection(index)?.slot();
        let stream = self.sockets_mut().detach(slot)?;
        let mut connection = self.take_connection(index)?;
        self.connections_mut().remove(&mut connection);
        Some(Arrival { stream, client: connection.into_portable() })
    }

    fn cancel_move(&mut self, pending: &PendingMove) {
        let connection = self.connection_of(pending.index, pending.generation);
        if let Some(slot) = connection
            .filter(|connection| !connection.is_receiving_paused())
            .map(|connection| connection.slot())
        {
            self.sockets_mut().resume(slot);
        }
    }
}
