//! One worker's connection table: allocating, looking up and closing connections.

use std::collections::HashMap;
use std::sync::atomic::Ordering::Relaxed;

use ringfort_core::resp::Protocol;
use ringfort_net::Token;

use crate::connection::{Connection, ConnectionId};
use crate::outgoing;
use crate::push::Push;
use crate::role::Role;
use crate::server::Server;
use crate::service::ServiceEvent;
use crate::tracking;

pub(crate) struct Connections<R: Role> {
    places: Vec<Entry<R>>,
    free: Vec<ConnectionId>,
    /// Maps client IDs to connection indexes.
    clients: HashMap<u64, ConnectionId>,
    /// Push messages for the connection whose commands are running. It is out of the worker's
    /// connection table, so they wait until it can take them between two commands.
    late: Vec<DeferredPush>,
}

struct Entry<R: Role> {
    generation: u32,
    connection: Option<Box<Connection<R>>>,
}

struct DeferredPush {
    connection: ConnectionId,
    resp2: Vec<u8>,
    resp3: Vec<u8>,
}

impl<R: Role> Default for Connections<R> {
    fn default() -> Self {
        Connections {
            places: Vec::new(),
            free: Vec::new(),
            clients: HashMap::new(),
            late: Vec::new(),
        }
    }
}

/// The mask for the 24-bit generation in a connection's token, which tells apart successive
/// connections at one index.
const GENERATION_MASK: u32 = 0x00ff_ffff;

impl<R: Role> Server<R> {
    /// Reserves a free index for a connection, and returns it with the connection's token.
    pub fn reserve_connection(&mut self) -> (ConnectionId, Token) {
        let Connections { places, free, .. } = &mut self.connections;
        let index = free.pop().unwrap_or_else(|| {
            places.push(Entry { generation: 0, connection: None });
            ConnectionId(places.len() as u32 - 1)
        });
        let generation = places[index.0 as usize].generation;
        (index, Token(u64::from(generation) << 32 | u64::from(index.0)))
    }

    pub fn insert_connection(&mut self, index: ConnectionId, connection: Box<Connection<R>>) {
        self.connections.clients.insert(connection.id, index);
        self.connections.places[index.0 as usize].connection = Some(connection);
    }

    /// Returns the index of the connection that `token` identifies, unless it has been closed.
    #[inline]
    pub fn index_of(&self, token: Token) -> Option<ConnectionId> {
        let (index, generation) = (ConnectionId(token.0 as u32), (token.0 >> 32) as u32);
        (self.connections.places.get(index.0 as usize)?.generation == generation).then_some(index)
    }

    pub fn generation(&self, index: ConnectionId) -> u32 {
        self.connections.places[index.0 as usize].generation
    }

    #[inline]
    pub fn connection(&mut self, index: ConnectionId) -> Option<&mut Connection<R>> {
        self.connections.places.get_mut(index.0 as usize)?.connection.as_deref_mut()
    }

    /// Returns the connection at `index`, unless it has been closed since `generation` was read.
    #[inline]
    pub fn connection_of(
        &mut self,
        index: ConnectionId,
        generation: u32,
    ) -> Option<&mut Connection<R>> {
        let place = self.connections.places.get_mut(index.0 as usize)?;
        if place.generation != generation {
            return None;
        }
        place.connection.as_deref_mut()
    }

    /// Returns this worker's connection with client ID `id`. `None` if there is none, or while it
    /// is taken out of the connection table.
    pub fn client(&mut self, id: u64) -> Option<&mut Connection<R>> {
        let index = self.client_index(id)?;
        self.connection(index)
    }

    /// Returns a shared reference to the connection with client ID `id`. Returns `None` also while
    /// it is taken out of the table.
    pub(crate) fn client_in_place(&self, id: u64) -> Option<&Connection<R>> {
        self.connections.places[self.client_index(id)?.0 as usize].connection.as_deref()
    }

    pub fn client_index(&self, id: u64) -> Option<ConnectionId> {
        self.connections.clients.get(&id).copied()
    }

    /// Takes the connection out of the table, so that it and the worker can be borrowed mutably
    /// together. Return it with [`Server::put_connection`].
    #[inline]
    pub fn take_connection(&mut self, index: ConnectionId) -> Option<Box<Connection<R>>> {
        self.connections.places.get_mut(index.0 as usize)?.connection.take()
    }

    #[inline]
    pub fn put_connection(&mut self, index: ConnectionId, mut connection: Box<Connection<R>>) {
        if self.has_deferred_pushes() {
            self.deliver_deferred_pushes(index, &mut connection);
        }
        self.connections.places[index.0 as usize].connection = Some(connection);
    }

    /// Returns the size of the connection table, including free entries.
    pub(crate) fn connection_places(&self) -> u32 {
        self.connections.places.len() as u32
    }

    pub fn connections(&self) -> impl Iterator<Item = (ConnectionId, &Connection<R>)> {
        let places = self.connections.places.iter().enumerate();
        places.filter_map(|(index, place)| {
            Some((ConnectionId(index as u32), place.connection.as_deref()?))
        })
    }

    pub fn connections_mut(&mut self) -> impl Iterator<Item = &mut Connection<R>> {
        let places = self.connections.places.iter_mut();
        places.filter_map(|place| place.connection.as_deref_mut())
    }

    /// Appends a pub/sub message to the output of the connection that `token` identifies, unless it
    /// is closing. If the connection is taken out of the table to run commands, delivery is
    /// deferred.
    pub fn push(&mut self, token: Token, push: &mut Push) {
        let Some(index) = self.index_of(token) else { return };
        let Some(connection) = self.connection(index) else {
            self.connections.late.push(DeferredPush {
                connection: index,
                resp2: push.encoded(Protocol::Resp2).to_vec(),
                resp3: push.encoded(Protocol::Resp3).to_vec(),
            });
            return;
        };
        if connection.close_after_reply {
            return;
        }
        let bytes = push.encoded(connection.session.protocol);
        connection.push_buffer().extend_from_slice(bytes);
        self.list_dirty(index);
    }

    /// Returns whether any pub/sub messages are deferred because their connection is taken out of
    /// the connection table.
    #[inline]
    pub fn has_deferred_pushes(&self) -> bool {
        !self.connections.late.is_empty()
    }

    /// Appends to the connection's output the pub/sub messages that were deferred while it was out
    /// of the connection table.
    #[cold]
    pub fn deliver_deferred_pushes(&mut self, index: ConnectionId, connection: &mut Connection<R>) {
        let protocol = connection.session.protocol;
        let mut taken = false;
        self.connections.late.retain(|late| {
            if late.connection != index {
                return true;
            }
            let bytes = if protocol == Protocol::Resp3 { &late.resp3 } else { &late.resp2 };
            connection.push_buffer().extend_from_slice(bytes);
            taken = true;
            false
        });
        if taken {
            self.mark_dirty(index, connection);
        }
    }
}

/// Closes connection `index` on behalf of client `by`, as for CLIENT KILL. The socket is shut down
/// at once, so `by` can rely on that when it gets its reply. A client that kills itself is closed
/// after its reply.
pub(crate) fn kill<R: Role>(role: &mut R, index: ConnectionId, by: u64) {
    let Some(connection) = role.server_mut().connection(index) else { return };
    if connection.id == by {
        // A client that kills itself gets its reply first.
        connection.close_after_reply = true;
        return;
    }
    let slot = connection.slot;
    role.server_mut().sockets.hang_up(slot);
    role.close_connection(index);
}

/// Closes connection `index` immediately and releases its session's state; see
/// [`Role::close_connection`].
pub(crate) fn close<R: Role>(role: &mut R, index: ConnectionId) {
    role.server_mut().name_slow_entries();
    let Some(mut connection) = role.server_mut().take_connection(index) else {
        return;
    };
    if !role.may_close(index, &mut connection) {
        role.server_mut().put_connection(index, connection);
        return;
    }
    if let Some(call) = connection.blocked_on {
        role.server_mut().calls.finish(call, ());
    }
    role.handle(ServiceEvent::ConnectionClosed(index, &mut connection));
    forget_session(role, &mut connection);
    tracking::closed(role, &connection);
    let server = role.server_mut();
    outgoing::closed(server, &mut connection);
    server.sockets.close(connection.slot);
    let Connections { places, free, clients, .. } = &mut server.connections;
    clients.remove(&connection.id);
    let place = &mut places[index.0 as usize];
    place.generation = place.generation.wrapping_add(1) & GENERATION_MASK;
    free.push(index);
    server.shared.clients.fetch_sub(1, Relaxed);
    server.shared.workers[server.id].connections.fetch_sub(1, Relaxed);
}

/// Releases the session's state outside the connection: watches, subscriptions, tracking and
/// MONITOR.
pub(crate) fn forget_session<R: Role>(role: &mut R, connection: &mut Connection<R>) {
    if role.server().has_deferred_pushes() {
        let index = connection.index();
        role.server_mut().deliver_deferred_pushes(index, connection);
    }
    role.handle(ServiceEvent::SessionEnded(connection));
    tracking::end(role, connection);
    if connection.session.monitor {
        role.server_mut().end_monitor(connection);
    }
}
