//! One worker's connection table: its connections, and the lists of those that need attention.

use std::collections::HashMap;

use ringfort_net::Token;
use ringfort_resp::Protocol;

use crate::connection::held::HeldResources;
use crate::connection::id::ConnectionId;
use crate::connection::peer_handler::Peers;
use crate::connection::push::Push;
use crate::connection::state::{Charge, Connection, Wait};

/// The connections of one worker, indexed by [`ConnectionId`].
pub struct Connections<R: Peers> {
    entries: Vec<Entry<R>>,
    free: Vec<ConnectionId>,
    /// Maps client IDs to connection indexes.
    clients: HashMap<u64, ConnectionId>,
    /// Push messages for the connection whose commands are running. It is out of the worker's
    /// connection table, so they wait until it can take them between two commands.
    deferred: Vec<DeferredPush>,
    /// The connections with output to send.
    dirty: Vec<ConnectionId>,
    /// The connections whose wait has ended, and whose buffered commands are to run next.
    resumed: Vec<ConnectionId>,
    held: HeldResources,
    is_charging: bool,
    charge: Charge,
}

struct Entry<R: Peers> {
    generation: u32,
    connection: Option<Box<Connection<R>>>,
}

struct DeferredPush {
    connection: ConnectionId,
    resp2: Vec<u8>,
    resp3: Vec<u8>,
}

impl<R: Peers> Default for Connections<R> {
    fn default() -> Self {
        Connections {
            entries: Vec::new(),
            free: Vec::new(),
            clients: HashMap::new(),
            deferred: Vec::new(),
            dirty: Vec::new(),
            resumed: Vec::new(),
            held: HeldResources::default(),
            is_charging: false,
            charge: Charge::default(),
        }
    }
}

/// The mask for the 24-bit generation in a connection's token, which tells apart successive
/// connections at one index.
const GENERATION_MASK: u32 = 0x00ff_ffff;

impl<R: Peers> Connections<R> {
    /// Reserves a free index for a connection, and returns it with the connection's token.
    pub fn reserve(&mut self) -> (ConnectionId, Token) {
        let Connections { entries, free, .. } = self;
        let index = free.pop().unwrap_or_else(|| {
            entries.push(Entry { generation: 0, connection: None });
            ConnectionId(entries.len() as u32 - 1)
        });
        let generation = entries[index.0 as usize].generation;
        (index, index.token(generation))
    }

    pub fn insert(&mut self, index: ConnectionId, mut connection: Box<Connection<R>>) {
        self.charge(&mut connection);
        self.clients.insert(connection.id(), index);
        self.entries[index.0 as usize].connection = Some(connection);
    }

    /// Returns the sum of the connections' charges, which is zero without `maxmemory`.
    #[inline]
    pub fn total_charge(&self) -> Charge {
        self.charge
    }

    /// Starts or stops adding up the connections' memory, which only `maxmemory` needs.
    pub(crate) fn set_charging(&mut self, is_charging: bool) {
        if std::mem::replace(&mut self.is_charging, is_charging) == is_charging {
            return;
        }
        for connection in self.entries.iter_mut().flat_map(|entry| &mut entry.connection) {
            let charge = if is_charging { connection.charge() } else { Charge::default() };
            connection.replace_charge(charge, &mut self.charge);
        }
    }

    /// Updates [`Connections::total_charge`] for a connection that is taken out of the table.
    #[inline]
    pub(crate) fn charge(&mut self, connection: &mut Connection<R>) {
        if self.is_charging {
            connection.replace_charge(connection.charge(), &mut self.charge);
        }
    }

    /// Like [`Connections::charge`], for a connection that is in the table.
    #[inline]
    pub(crate) fn charge_at(&mut self, index: ConnectionId) {
        if self.is_charging
            && let Some(mut connection) = self.take(index)
        {
            self.charge(&mut connection);
            self.entries[index.0 as usize].connection = Some(connection);
        }
    }

    /// Returns the index of the connection that `token` identifies, unless it has been closed.
    #[inline]
    pub fn index_of(&self, token: Token) -> Option<ConnectionId> {
        let index = ConnectionId(token.0 as u32);
        let generation = (token.0 >> 32) as u32;
        (self.entries.get(index.0 as usize)?.generation == generation).then_some(index)
    }

    pub fn generation(&self, index: ConnectionId) -> u32 {
        self.entries[index.0 as usize].generation
    }

    pub fn get(&self, index: ConnectionId) -> Option<&Connection<R>> {
        self.entries.get(index.0 as usize)?.connection.as_deref()
    }

    #[inline]
    pub fn get_mut(&mut self, index: ConnectionId) -> Option<&mut Connection<R>> {
        self.entries.get_mut(index.0 as usize)?.connection.as_deref_mut()
    }

    /// Returns the connection at `index`, unless it has been closed since `generation` was read.
    #[inline]
    pub fn get_if_current(
        &mut self,
        index: ConnectionId,
        generation: u32,
    ) -> Option<&mut Connection<R>> {
        let entry = self.entries.get_mut(index.0 as usize)?;
        if entry.generation != generation {
            return None;
        }
        entry.connection.as_deref_mut()
    }

    /// Returns this worker's connection with client ID `id`. `None` if there is none, or while it
    /// is taken out of the connection table.
    pub fn client(&mut self, id: u64) -> Option<&mut Connection<R>> {
        let index = self.client_index(id)?;
        self.get_mut(index)
    }

    /// Returns a shared reference to the connection with client ID `id`. Returns `None` also while
    /// it is taken out of the table.
    pub(crate) fn client_in_place(&self, id: u64) -> Option<&Connection<R>> {
        self.get(self.client_index(id)?)
    }

    pub fn client_index(&self, id: u64) -> Option<ConnectionId> {
        self.clients.get(&id).copied()
    }

    /// Takes the connection out of the table, so that it and the worker can be borrowed mutably
    /// together. Return it with [`Connections::put`].
    #[inline]
    pub fn take(&mut self, index: ConnectionId) -> Option<Box<Connection<R>>> {
        self.entries.get_mut(index.0 as usize)?.connection.take()
    }

    /// Returns a connection to the table, and delivers the messages that were deferred meanwhile.
    #[inline]
    pub fn put(&mut self, index: ConnectionId, mut connection: Box<Connection<R>>) {
        if self.has_deferred_pushes() {
            self.deliver_deferred_pushes(index, &mut connection);
        }
        self.entries[index.0 as usize].connection = Some(connection);
    }

    /// Returns the size of the connection table, including free entries.
    pub(crate) fn capacity(&self) -> u32 {
        self.entries.len() as u32
    }

    pub fn iter(&self) -> impl Iterator<Item = (ConnectionId, &Connection<R>)> {
        let entries = self.entries.iter().enumerate();
        entries.filter_map(|(index, entry)| {
            Some((ConnectionId(index as u32), entry.connection.as_deref()?))
        })
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut Connection<R>> {
        let entries = self.entries.iter_mut();
        entries.filter_map(|entry| entry.connection.as_deref_mut())
    }

    /// Appends a pub/sub message to the output of the connection that `token` identifies, unless it
    /// is closing. If the connection is taken out of the table to run commands, delivery is
    /// deferred.
    pub fn push(&mut self, token: Token, push: &mut Push) {
        let Some(index) = self.index_of(token) else { return };
        let Some(connection) = self.get_mut(index) else {
            let [resp2, resp3] =
                [Protocol::Resp2, Protocol::Resp3].map(|protocol| push.encoded(protocol).to_vec());
            return self.deferred.push(DeferredPush { connection: index, resp2, resp3 });
        };
        if connection.is_closing() {
            return;
        }
        connection.push_shared(push.encoded(connection.session().protocol));
        self.list_dirty(index);
    }

    /// Returns whether any pub/sub messages are deferred because their connection is taken out of
    /// the connection table.
    #[inline]
    pub fn has_deferred_pushes(&self) -> bool {
        !self.deferred.is_empty()
    }

    /// Appends to the connection's output the pub/sub messages that were deferred while it was out
    /// of the connection table.
    #[cold]
    pub fn deliver_deferred_pushes(&mut self, index: ConnectionId, connection: &mut Connection<R>) {
        let protocol = connection.session().protocol;
        let mut taken = false;
        for deferred in self.deferred.extract_if(.., |deferred| deferred.connection == index) {
            let bytes = if protocol == Protocol::Resp3 { &deferred.resp3 } else { &deferred.resp2 };
            connection.push_buffer().extend_from_slice(bytes);
            taken = true;
        }
        if taken {
            self.mark_dirty(index, connection);
        }
    }

    /// Frees the entry of a connection that was taken out of the table.
    pub(crate) fn remove(&mut self, connection: &mut Connection<R>) {
        connection.replace_charge(Charge::default(), &mut self.charge);
        self.held.release(connection.index(), Wait::None, 0);
        self.clients.remove(&connection.id());
        let entry = &mut self.entries[connection.index().0 as usize];
        entry.generation = entry.generation.wrapping_add(1) & GENERATION_MASK;
        self.free.push(connection.index());
    }

    /// Schedules a connection, which the caller has taken out of the table, for the output flush at
    /// the end of this event loop iteration.
    #[inline]
    pub fn mark_dirty(&mut self, index: ConnectionId, connection: &mut Connection<R>) {
        if !connection.set_dirty(true) {
            self.dirty.push(index);
        }
    }

    /// Schedules connection `index` for the output flush at the end of this event loop iteration.
    pub fn list_dirty(&mut self, index: ConnectionId) {
        if self.get_mut(index).is_some_and(|connection| !connection.set_dirty(true)) {
            self.dirty.push(index);
        }
    }

    /// Appends out-of-band bytes, such as MONITOR lines, to the output of connection `index`, and
    /// schedules its flush.
    pub(crate) fn deliver(&mut self, index: ConnectionId, bytes: &[u8]) {
        if let Some(connection) = self.get_mut(index) {
            match connection.is_mid_reply() {
                true => connection.push_buffer().extend_from_slice(bytes),
                false => connection.reply_buffer().extend_from_slice(bytes),
            }
            self.list_dirty(index);
        }
    }

    /// Schedules the buffered input of connection `index` to run in this iteration.
    pub fn resume(&mut self, index: ConnectionId) {
        self.resumed.push(index);
    }

    /// Returns whether connection `index` is about to run its buffered input.
    pub fn is_resumed(&self, index: ConnectionId) -> bool {
        self.resumed.contains(&index)
    }

    #[inline]
    pub fn held_mut(&mut self) -> &mut HeldResources {
        &mut self.held
    }

    /// Resumes connection `index` if it is still waiting for the reason `wait`.
    pub fn end_wait(&mut self, index: ConnectionId, wait: Wait) {
        if let Some(connection) = self.get_mut(index).filter(|connection| connection.wait() == wait)
        {
            connection.set_wait(Wait::None);
            self.resume(index);
        }
    }

    /// Returns whether any connection is to be flushed or resumed.
    #[inline]
    pub(crate) fn has_work(&self) -> bool {
        !self.dirty.is_empty() || !self.resumed.is_empty()
    }

    /// Returns the connections to flush. The event loop swaps this list with an empty one.
    #[inline]
    pub(crate) fn dirty_mut(&mut self) -> &mut Vec<ConnectionId> {
        &mut self.dirty
    }

    /// Returns the connections to resume. The event loop swaps this list with an empty one.
    #[inline]
    pub(crate) fn resumed_mut(&mut self) -> &mut Vec<ConnectionId> {
        &mut self.resumed
    }
}
