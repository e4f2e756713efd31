//! The end of an event loop iteration: sends pending output, enforces output limits, and closes
//! finished connections.

use ringfort_net::Token;

use crate::connection::id::ConnectionId;
use crate::connection::kind::ConnectionKind;
use crate::connection::peer_handler::{PeerHandler, PendingReplies};
use crate::connection::state::{Connection, Wait};
use crate::features::{eviction, monitor, tracking};
use crate::role::operations::Role;
use crate::role::server::Server;
use crate::role::service::ServiceEvent;
use crate::state::settings::OUTPUT_UNLIMITED_BYTES;
use crate::state::stalled::OUTPUT_PAUSE_BYTES;
use crate::support::buffer_pool::BufferPool;

/// Ends an event loop iteration: notifies the role, delivers invalidations and MONITOR
/// lines, and starts a send on each scheduled connection that has none in flight. Closes
/// connections that are finished or over their output limit.
pub fn flush<R: Role>(role: &mut R) {
    close_truncated_clients(role);
    role.server_mut().name_log_entries();
    role.handle(ServiceEvent::Sending);
    role.handle(ServiceEvent::BeforeFlush);
    if tracking::has_work(role) {
        tracking::end_iteration(role);
    }
    if role.server().monitors().has_lines() {
        monitor::send_lines(role);
    }
    let mut dirty = std::mem::take(role.server_mut().connections_mut().dirty_mut());
    R::PeerHandler::order_output(role, &mut dirty);
    for index in dirty.drain(..) {
        flush_connection(role, index);
    }
    let server = role.server_mut();
    // Closing a connection may schedule others, which are flushed in the next iteration.
    let scheduled = server.connections_mut().dirty_mut();
    std::mem::swap(scheduled, &mut dirty);
    scheduled.append(&mut dirty);
    server.mailbox_mut().flush();
    role.handle(ServiceEvent::AfterFlush);
}

fn flush_connection<R: Role>(role: &mut R, index: ConnectionId) {
    let Some(mut connection) = role.server_mut().take_connection(index) else {
        return;
    };
    connection.set_dirty(false);
    let is_peer = matches!(connection.kind(), ConnectionKind::Link(_) | ConnectionKind::Replica(_));
    if is_peer && !R::PeerHandler::flush_peer(role, &mut connection) {
        role.server_mut().put_connection(index, connection);
        role.close_connection(index);
        return;
    }
    if !connection.is_sending()
        && !connection.output().is_empty()
        && !R::PeerHandler::delays_output(role, index, &mut connection)
    {
        begin_send(role, &mut connection);
    }
    let done = connection.is_closing()
        && !connection.is_sending()
        && connection.pending_replies().count() == 0
        && connection.wait() != Wait::Task;
    let was_over_soft = connection.is_over_soft_limit();
    let over = is_over_output_limit(role, &mut connection);
    let server = role.server_mut();
    if connection.is_over_soft_limit() && !was_over_soft {
        server.over_soft_limit_mut().push(index);
    }
    server.connections_mut().charge(&mut connection);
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
    let (output, acknowledges_writes) = connection.begin_send();
    let Some(output) = role.keep_output(connection, output, acknowledges_writes) else {
        return connection.note_send_held();
    };
    match connection.take_sent_insertions() {
        Some(insertions) => role.server_mut().submit_spliced(connection.slot(), output, insertions),
        None => role.server_mut().submit(connection.slot(), output),
    }
}

/// Returns whether the connection exceeds the hard `client-output-buffer-limit`, or has exceeded
/// the soft one for too long.
fn is_over_output_limit<R: Role>(role: &R, connection: &mut Connection<R>) -> bool {
    let is_replica = connection.kind().is_replica();
    if !is_replica && !connection.kind().is_client() {
        return false;
    }
    let server = role.server();
    let limit = server.settings().output_limit(connection);
    if limit.hard_bytes == 0 && limit.soft_bytes == 0 {
        return false;
    }
    let bytes = if is_replica {
        R::PeerHandler::replica_bytes(role, connection)
    } else {
        connection.output_memory_bytes().saturating_sub(OUTPUT_UNLIMITED_BYTES)
    };
    if limit.hard_bytes > 0 && bytes > limit.hard_bytes {
        return true;
    }
    let is_over = limit.soft_bytes > 0 && bytes > limit.soft_bytes;
    connection.time_over_soft_limit_ms(is_over, server.now().mono_ms()) > limit.soft_ms
}

/// Disconnects client `id`, on any worker, because its reply was truncated at the output limit.
/// None of that reply is sent. The close is deferred to the flush, because the connection may be
/// running commands now.
#[cold]
pub fn close_on_output_limit<R: Role>(role: &mut R, id: u64) {
    role.server_mut().truncated_clients_mut().push(id);
    role.post_all(move |role| role.server_mut().truncated_clients_mut().push(id));
}

/// Closes the clients whose reply was truncated at the output limit. Also runs before messages from
/// other workers are served, so that CLIENT LIST never shows such a client.
#[inline]
pub(crate) fn close_truncated_clients<R: Role>(role: &mut R) {
    if role.server_mut().truncated_clients_mut().is_empty() {
        return;
    }
    for client in std::mem::take(role.server_mut().truncated_clients_mut()) {
        if let Some(index) = role.server().connections().client_index(client) {
            role.server_mut().note_output_limit(index);
            role.close_connection(index);
        }
    }
}

impl<R: Role> Server<R> {
    /// Schedules the connections that are over their soft output limit for the flush, which closes
    /// them if the limit's time has run out. Called periodically.
    pub(crate) fn watch_soft_limits(&mut self) {
        let mut over = std::mem::take(self.over_soft_limit_mut());
        over.retain(|index| {
            self.connection(*index).is_some_and(|connection| connection.is_over_soft_limit())
        });
        over.iter().for_each(|index| self.list_dirty(*index));
        *self.over_soft_limit_mut() = over;
    }

    /// Returns whether a client has commands that only wait for the server. Redis would have run
    /// them already, so they run even if the client's socket has failed.
    pub(crate) fn has_commands_to_run(&mut self, index: ConnectionId) -> bool {
        let is_resumed = self.connections().is_resumed(index);
        let Some(connection) = self.connection(index) else { return false };
        let has_input = !connection.input().is_empty();
        let has_commands = match connection.wait() {
            Wait::Paused => false,
            Wait::None => is_resumed && has_input,
            Wait::Task => has_input || !connection.is_mid_reply(),
            _ => has_input,
        };
        has_commands && connection.kind().is_client() && connection.blocked_on().is_none()
    }

    /// Counts and logs that a client is being closed for exceeding its output limit.
    fn note_output_limit(&mut self, index: ConnectionId) {
        self.stats_mut().output_limit_disconnections += 1;
        if let Some(connection) = self.connection(index) {
            let id = connection.id();
            let peer = connection.peer();
            let text = format!(
                "Disconnecting client id={id} addr={peer}: its replies exceed the output buffer \
                 limit"
            );
            match connection.kind().is_replica() {
                true => crate::event!(Sync, Warning, "{text}"),
                false => crate::warning!("{text}"),
            }
        }
    }
}

/// Handles a completed send: recycles the buffer, and resumes or closes the connection.
pub fn sent<R: Role>(role: &mut R, token: Token, buffer: Vec<u8>, result: std::io::Result<()>) {
    let server = role.server_mut();
    let now_ms = server.now().mono_ms();
    let index = server.index_of(token);
    // A spare buffer counts against `maxmemory`. If the invalidations of evicted keys left large
    // ones behind, those would cause more evictions.
    let is_dropped = server.settings().maxmemory_bytes > 0
        && buffer.capacity() > BufferPool::BYTES
        && index.and_then(|index| server.connection(index)).is_some_and(|connection| {
            connection.invalidations().is_some_and(|invalidations| invalidations.is_sending())
        });
    if is_dropped {
        drop(buffer);
    } else {
        server.buffers_mut().reuse(buffer);
    }
    let Some(index) = index else {
        return;
    };
    if result.is_err() && !server.has_commands_to_run(index) {
        role.close_connection(index);
        return;
    }
    let Some(connection) = server.connection(index) else {
        return;
    };
    connection.end_send();
    if connection.kind().is_client() {
        connection.note_active(now_ms);
    }
    let continues = connection.wait() == Wait::Output
        && connection.waiting_output_bytes() <= OUTPUT_PAUSE_BYTES;
    if continues {
        connection.set_wait(Wait::None);
    }
    let has_more = !connection.output().is_empty()
        || connection.is_closing()
        || !connection.kind().is_client();
    if has_more {
        server.list_dirty(index);
    } else {
        // An idle connection holds no output buffer.
        let idle = std::mem::take(connection.output_mut());
        server.buffers_mut().reuse(idle);
    }
    server.connections_mut().charge_at(index);
    if continues {
        server.connections_mut().resume(index);
    }
}
