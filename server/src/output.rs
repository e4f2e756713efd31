//! The end of an event loop iteration: sends pending output, enforces output limits, and closes
//! finished connections.

use ringfort_net::Token;

use crate::buffer_pool::BufferPool;
use crate::connection::{Connection, ConnectionId, ConnectionKind, Wait};
use crate::eviction;
use crate::input::OUTPUT_PAUSE_BYTES;
use crate::monitor;
use crate::role::Role;
use crate::server::Server;
use crate::settings::OutputLimit;
use crate::tracking;
use crate::{PendingReplies, ServiceEvent};

/// The bytes of a client's output that do not count against `client-output-buffer-limit`, like the
/// static reply buffer of a Redis client. The limits are meant for slow readers, not for a single
/// reply.
pub const OUTPUT_UNLIMITED_BYTES: usize = 16 << 10;

/// One worker's lists of connections whose output needs attention: ready to send, over the
/// soft limit or truncated.
#[derive(Debug, Default)]
pub(crate) struct Output {
    /// Connections with output to send.
    dirty: Vec<ConnectionId>,
    /// The indexes of the connections over their soft output limit. They are rechecked
    /// periodically, because the limit's time may run out while they are otherwise idle.
    over_soft_limit: Vec<ConnectionId>,
    /// The IDs of clients whose reply was truncated at the output limit; see
    /// [`close_on_output_limit`].
    truncated_clients: Vec<u64>,
}

/// Ends an event loop iteration: notifies the role, delivers invalidations and MONITOR
/// lines, and starts a send on each scheduled connection that has none in flight. Closes
/// connections that are finished or over their output limit.
pub fn flush<R: Role>(role: &mut R) {
    close_truncated_clients(role);
    role.server_mut().name_slow_entries();
    role.handle(ServiceEvent::Sending);
    role.handle(ServiceEvent::BeforeFlush);
    if tracking::has_work(role) {
        tracking::end_iteration(role);
    }
    if role.server().monitors.has_lines() {
        monitor::send_lines(role);
    }
    let mut dirty = std::mem::take(&mut role.server_mut().output.dirty);
    role.order_output(&mut dirty);
    for index in dirty.drain(..) {
        flush_connection(role, index);
    }
    let server = role.server_mut();
    // Closing a connection may schedule others, which are flushed in the next iteration.
    std::mem::swap(&mut server.output.dirty, &mut dirty);
    server.output.dirty.append(&mut dirty);
    server.mailbox.flush();
    role.handle(ServiceEvent::AfterFlush);
}

fn flush_connection<R: Role>(role: &mut R, index: ConnectionId) {
    let Some(mut connection) = role.server_mut().take_connection(index) else {
        return;
    };
    connection.is_dirty = false;
    let is_peer =
        matches!(connection.purpose, ConnectionKind::Link(_) | ConnectionKind::Replica(_));
    if is_peer && !role.flush_peer(&mut connection) {
        role.server_mut().put_connection(index, connection);
        role.close_connection(index);
        return;
    }
    if !connection.is_sending
        && !connection.output.is_empty()
        && !role.delays_output(index, &mut connection)
    {
        begin_send(role, &mut connection);
    }
    let done = connection.close_after_reply
        && !connection.is_sending
        && connection.pending_replies.count() == 0
        && connection.wait != Wait::Task;
    let was_over_soft = connection.over_soft_limit_since_ms.is_some();
    let over = is_over_output_limit(role, &mut connection);
    let server = role.server_mut();
    if connection.over_soft_limit_since_ms.is_some() && !was_over_soft {
        server.output.over_soft_limit.push(index);
    }
    // Published messages make a client's output grow without any input of its own.
    let is_over_client_limit = eviction::count_output(server, &mut connection);
    server.put_connection(index, connection);
    if over {
        server.note_output_limit(index);
    }
    if done || over {
        role.close_connection(index);
    } else if is_over_client_limit {
        eviction::evict_clients(role);
    }
}

#[inline]
fn begin_send<R: Role>(role: &mut R, connection: &mut Connection<R>) {
    let mut output = std::mem::take(&mut connection.output);
    connection.is_sending = true;
    connection.sending_bytes = output.len();
    if let Some(invalidations) = &mut connection.invalidations {
        invalidations.note_send(output.capacity());
    }
    if connection.acknowledges_writes {
        // Replies that are still outstanding may acknowledge further writes.
        connection.acknowledges_writes =
            connection.wait == Wait::Task || connection.pending_replies.count() > 0;
        match role.keep_output(connection, output) {
            Some(now) => output = now,
            None => return,
        }
    }
    let server = role.server_mut();
    connection.output_bytes += output.len() as u64;
    server.stats.output_bytes += output.len() as u64;
    server.sockets.send(connection.slot, output);
}

/// Returns whether the connection exceeds the hard `client-output-buffer-limit`, or has exceeded
/// the soft one for too long.
fn is_over_output_limit<R: Role>(role: &R, connection: &mut Connection<R>) -> bool {
    let is_replica = connection.purpose.is_replica();
    if !is_replica && !connection.purpose.is_client() {
        return false;
    }
    let server = role.server();
    let limit = server.output_limit(connection);
    if limit.hard_bytes == 0 && limit.soft_bytes == 0 {
        return false;
    }
    let bytes = if is_replica {
        role.replica_bytes(connection)
    } else {
        connection.output_memory_bytes().saturating_sub(OUTPUT_UNLIMITED_BYTES)
    };
    if limit.hard_bytes > 0 && bytes > limit.hard_bytes {
        return true;
    }
    let now_ms = server.now.mono_ms();
    is_over_soft_limit(limit, bytes, &mut connection.over_soft_limit_since_ms, now_ms)
}

fn is_over_soft_limit(
    limit: OutputLimit,
    bytes: usize,
    since_ms: &mut Option<u64>,
    now_ms: u64,
) -> bool {
    if limit.soft_bytes == 0 || bytes <= limit.soft_bytes {
        *since_ms = None;
        return false;
    }
    now_ms - *since_ms.get_or_insert(now_ms) > limit.soft_ms
}

/// Disconnects client `id`, on any worker, because its reply was truncated at the output limit.
/// None of that reply is sent. The close is deferred to the flush, because the connection may be
/// running commands now.
#[cold]
pub fn close_on_output_limit<R: Role>(role: &mut R, id: u64) {
    role.server_mut().output.truncated_clients.push(id);
    role.post_all(move |role| role.server_mut().output.truncated_clients.push(id));
}

/// Closes the clients whose reply was truncated at the output limit. Also runs before messages from
/// other workers are served, so that CLIENT LIST never shows such a client.
#[inline]
pub(crate) fn close_truncated_clients<R: Role>(role: &mut R) {
    if role.server().output.truncated_clients.is_empty() {
        return;
    }
    for client in std::mem::take(&mut role.server_mut().output.truncated_clients) {
        if let Some(index) = role.server().client_index(client) {
            role.server_mut().note_output_limit(index);
            role.close_connection(index);
        }
    }
}

impl<R: Role> Server<R> {
    fn output_limit(&self, connection: &Connection<R>) -> OutputLimit {
        let session = &connection.session;
        if connection.purpose.is_replica() {
            self.settings.output_replica
        } else if session.subscriptions + session.shard_subscriptions > 0 {
            self.settings.output_pubsub
        } else {
            self.settings.output_normal
        }
    }

    /// Returns the size above which a single reply exceeds the connection's hard output limit.
    pub fn reply_bytes_max(&self, connection: &Connection<R>) -> usize {
        match self.output_limit(connection).hard_bytes {
            0 => usize::MAX,
            bytes => bytes.saturating_add(OUTPUT_UNLIMITED_BYTES),
        }
    }

    /// Returns whether any connection is scheduled for the output flush at the end of the event
    /// loop iteration.
    pub(crate) fn has_dirty(&self) -> bool {
        !self.output.dirty.is_empty()
    }

    /// Schedules a connection, which the caller has taken out of the connection table, for the
    /// output flush at the end of this event loop iteration.
    #[inline]
    pub fn mark_dirty(&mut self, index: ConnectionId, connection: &mut Connection<R>) {
        if !connection.is_dirty {
            connection.is_dirty = true;
            self.output.dirty.push(index);
        }
    }

    /// Schedules connection `index` for the output flush at the end of this event loop iteration.
    pub fn list_dirty(&mut self, index: ConnectionId) {
        if let Some(connection) = self.connection(index)
            && !connection.is_dirty
        {
            connection.is_dirty = true;
            self.output.dirty.push(index);
        }
    }

    /// Appends out-of-band bytes, such as MONITOR lines, to the output of connection `index`, and
    /// schedules its flush.
    pub fn deliver(&mut self, index: ConnectionId, bytes: &[u8]) {
        if let Some(connection) = self.connection(index) {
            connection.reply_buffer().extend_from_slice(bytes);
            self.list_dirty(index);
        }
    }

    /// Sends output that [`Service::keep_output`](crate::Service::keep_output) held back, if its connection is still open.
    pub fn send_kept(&mut self, token: Token, output: Vec<u8>) {
        let connection = self.index_of(token).and_then(|index| self.connection(index));
        let Some(connection) = connection else { return self.buffers.reuse(output) };
        connection.sending_bytes = output.len();
        connection.output_bytes += output.len() as u64;
        let slot = connection.slot;
        self.stats.output_bytes += output.len() as u64;
        self.sockets.send(slot, output);
    }

    /// Schedules the connections that are over their soft output limit for the flush, which closes
    /// them if the limit's time has run out. Called periodically.
    pub(crate) fn watch_soft_limits(&mut self) {
        let mut over = std::mem::take(&mut self.output.over_soft_limit);
        over.retain(|index| {
            let is_over = self
                .connection(*index)
                .is_some_and(|connection| connection.over_soft_limit_since_ms.is_some());
            if is_over {
                self.list_dirty(*index);
            }
            is_over
        });
        self.output.over_soft_limit = over;
    }

    /// Counts and logs that a client is being closed for exceeding its output limit.
    fn note_output_limit(&mut self, index: ConnectionId) {
        self.stats.output_limit_disconnections += 1;
        if let Some(connection) = self.connection(index) {
            crate::warning!(
                "Client id={} addr={} closed for overcoming of output buffer limits.",
                connection.id,
                connection.peer
            );
        }
    }
}

/// Handles a completed send: recycles the buffer, and resumes or closes the connection.
pub fn sent<R: Role>(role: &mut R, token: Token, buffer: Vec<u8>, result: std::io::Result<()>) {
    let server = role.server_mut();
    let (now_ms, index) = (server.now.mono_ms(), server.index_of(token));
    // A spare buffer counts against `maxmemory`. If the invalidations of evicted keys left large
    // ones behind, those would cause more evictions.
    let is_dropped = server.settings.maxmemory_bytes > 0
        && buffer.capacity() > BufferPool::BYTES
        && index.and_then(|index| server.connection(index)).is_some_and(|connection| {
            connection.invalidations.as_ref().is_some_and(|it| it.is_sending())
        });
    if is_dropped {
        drop(buffer);
    } else {
        server.buffers.reuse(buffer);
    }
    let Some(index) = index else {
        return;
    };
    let Some(connection) = server.connection(index) else {
        return;
    };
    if result.is_err() {
        role.close_connection(index);
        return;
    }
    connection.is_sending = false;
    connection.sending_bytes = 0;
    if connection.purpose.is_client() {
        connection.active_ms = now_ms;
    }
    if let Some(invalidations) = &mut connection.invalidations {
        invalidations.note_sent();
    }
    let goes_on =
        connection.wait == Wait::Output && connection.waiting_output_bytes() <= OUTPUT_PAUSE_BYTES;
    if goes_on {
        connection.wait = Wait::None;
    }
    let has_more = !connection.output.is_empty()
        || connection.close_after_reply
        || !connection.purpose.is_client();
    if has_more {
        server.list_dirty(index);
    } else {
        // An idle connection holds no output buffer.
        let idle = std::mem::take(&mut connection.output);
        server.buffers.reuse(idle);
    }
    if goes_on {
        server.resume.push(index);
    }
}
