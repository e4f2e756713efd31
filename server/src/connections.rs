//! The connections of one core: their places, how they are found, and how they end.

use std::collections::HashMap;
use std::sync::atomic::Ordering::Relaxed;

use ringfort_core::resp::Protocol;
use ringfort_net::Token;

use crate::connection::Connection;
use crate::outgoing;
use crate::push::Push;
use crate::role::Role;
use crate::server::Server;
use crate::tracking;

pub(crate) struct Connections<R: Role> {
    places: Vec<Entry<R>>,
    free: Vec<u32>,
    /// CLIENT ID → connection.
    clients: HashMap<u64, u32>,
    /// Messages for the connection whose commands are being run: it is not in its place, so they wait until it
    /// can take them, between two commands.
    late: Vec<Late>,
}

struct Entry<R: Role> {
    generation: u32,
    connection: Option<Box<Connection<R>>>,
}

struct Late {
    connection: u32,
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

/// Token generations are 24 bits wide.
const GENERATION_MASK: u32 = 0x00ff_ffff;

impl<R: Role> Server<R> {
    /// A free place for a connection and the token that names it.
    pub fn reserve_connection(&mut self) -> (u32, Token) {
        let Connections { places, free, .. } = &mut self.connections;
        let index = free.pop().unwrap_or_else(|| {
            places.push(Entry { generation: 0, connection: None });
            places.len() as u32 - 1
        });
        let generation = places[index as usize].generation;
        (index, Token(u64::from(generation) << 32 | u64::from(index)))
    }

    pub fn insert_connection(&mut self, index: u32, connection: Box<Connection<R>>) {
        self.connections.clients.insert(connection.id, index);
        self.connections.places[index as usize].connection = Some(connection);
    }

    /// The place of the connection that `token` names, if it is still there.
    #[inline]
    pub fn index_of(&self, token: Token) -> Option<u32> {
        let (index, generation) = (token.0 as u32, (token.0 >> 32) as u32);
        (self.connections.places.get(index as usize)?.generation == generation).then_some(index)
    }

    pub fn generation(&self, index: u32) -> u32 {
        self.connections.places[index as usize].generation
    }

    #[inline]
    pub fn connection(&mut self, index: u32) -> Option<&mut Connection<R>> {
        self.connections.places.get_mut(index as usize)?.connection.as_deref_mut()
    }

    /// The connection at `index` if it is the same one as when `generation` was read.
    #[inline]
    pub fn connection_of(&mut self, index: u32, generation: u32) -> Option<&mut Connection<R>> {
        let place = self.connections.places.get_mut(index as usize)?;
        if place.generation != generation {
            return None;
        }
        place.connection.as_deref_mut()
    }

    /// The connection of client `id`.
    pub fn client(&mut self, id: u64) -> Option<&mut Connection<R>> {
        let index = self.client_index(id)?;
        self.connection(index)
    }

    /// The same to look at. `None`: also while it is being worked on.
    pub(crate) fn client_in_place(&self, id: u64) -> Option<&Connection<R>> {
        self.connections.places[self.client_index(id)? as usize].connection.as_deref()
    }

    pub fn client_index(&self, id: u64) -> Option<u32> {
        self.connections.clients.get(&id).copied()
    }

    /// Takes the connection out, to work on it and the core at the same time; put back with
    /// [`Server::put_connection`].
    #[inline]
    pub fn take_connection(&mut self, index: u32) -> Option<Box<Connection<R>>> {
        self.connections.places.get_mut(index as usize)?.connection.take()
    }

    #[inline]
    pub fn put_connection(&mut self, index: u32, mut connection: Box<Connection<R>>) {
        if self.has_late() {
            self.take_late(index, &mut connection);
        }
        self.connections.places[index as usize].connection = Some(connection);
    }

    /// Places for connections, used or free.
    pub fn connection_places(&self) -> u32 {
        self.connections.places.len() as u32
    }

    pub fn connections(&self) -> impl Iterator<Item = (u32, &Connection<R>)> {
        let places = self.connections.places.iter().enumerate();
        places.filter_map(|(index, place)| Some((index as u32, place.connection.as_deref()?)))
    }

    pub fn connections_mut(&mut self) -> impl Iterator<Item = &mut Connection<R>> {
        let places = self.connections.places.iter_mut();
        places.filter_map(|place| place.connection.as_deref_mut())
    }

    /// Gives a connection a published message; later, if it is being worked on.
    pub fn push(&mut self, token: Token, push: &mut Push) {
        let Some(index) = self.index_of(token) else { return };
        let Some(connection) = self.connection(index) else {
            self.connections.late.push(Late {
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

    /// Whether pushes wait for a connection that is being worked on.
    #[inline]
    pub fn has_late(&self) -> bool {
        !self.connections.late.is_empty()
    }

    /// Gives a connection that was being worked on the pushes that came meanwhile.
    #[cold]
    pub fn take_late(&mut self, index: u32, connection: &mut Connection<R>) {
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

/// Ends a connection on the order of the client with the id `by`, who may rely on that when it is answered.
pub(crate) fn kill<R: Role>(role: &mut R, index: u32, by: u64) {
    let Some(connection) = role.server_mut().connection(index) else { return };
    if connection.id == by {
        // It reads its reply first.
        connection.close_after_reply = true;
        return;
    }
    let slot = connection.slot;
    role.server_mut().ring.hang_up(slot);
    role.close_connection(index);
}

/// See [`Role::close_connection`].
pub(crate) fn close<R: Role>(role: &mut R, index: u32) {
    role.server_mut().name_slow_entries();
    let Some(mut connection) = role.server_mut().take_connection(index) else {
        return;
    };
    if !role.may_close(index, &mut connection) {
        role.server_mut().put_connection(index, connection);
        return;
    }
    if let Some(call) = connection.blocked_on {
        role.server_mut().calls.finish(call, Box::new(()));
    }
    role.forget_connection(index, &mut connection);
    forget_session(role, &mut connection);
    tracking::closed(role, &connection);
    let server = role.server_mut();
    outgoing::closed(server, &mut connection);
    server.ring.close(connection.slot);
    let Connections { places, free, clients, .. } = &mut server.connections;
    clients.remove(&connection.id);
    let place = &mut places[index as usize];
    place.generation = place.generation.wrapping_add(1) & GENERATION_MASK;
    free.push(index);
    server.shared.clients.fetch_sub(1, Relaxed);
    server.shared.cores[server.id].connections.fetch_sub(1, Relaxed);
}

/// Undoes what the session holds outside the connection.
pub(crate) fn forget_session<R: Role>(role: &mut R, connection: &mut Connection<R>) {
    if role.server().has_late() {
        let index = connection.token.0 as u32;
        role.server_mut().take_late(index, connection);
    }
    role.forget_session(connection);
    tracking::end(role, connection);
    if connection.session.monitor {
        role.server_mut().end_monitor(connection);
    }
}
