//! Sends a task's long reply in parts, as fast as its client reads.
//!
//! Copying or sending it at once would delay the worker's other clients, and a reply that is still
//! being produced need not be in memory as a whole.

use ringfort_net::clock::monotonic_us;

use super::conditions::{until, until_or_deadline};
use super::operations::Role;
use super::tasks::Handle;
use crate::connection::id::ConnectionId;
use crate::connection::session::ReplyMode;
use crate::connection::state::Connection;

/// How long a part waits for a client that has an output or memory limit. Waiting forever would
/// hide the reply from those limits, so the part then joins the unsent output, and the limits can
/// close a client that has stopped reading.
const PATIENCE_US: u64 = 10_000;

/// A client whose socket makes no progress for this long has stopped reading. TCP reveals reads
/// only in steps of up to about 100 KB, so a shorter time would include clients that are just slow.
const STALL_US: u64 = 5_000_000;

/// How often a part that waits for its client checks the socket's progress.
const PROGRESS_CHECK_US: u64 = 250_000;

/// The reply to the command for which a connection waits.
pub struct LongReply<R: Role> {
    pub(super) worker: Handle<R>,
    pub(super) index: ConnectionId,
    pub(super) generation: u32,
}

impl<R: Role> LongReply<R> {
    /// Sends the next bytes of the reply. Returns `false` if the connection has closed or wants no
    /// reply.
    pub async fn send(&self, bytes: &[u8]) -> bool {
        self.send_paced(bytes, 0, || false).await
    }

    /// Like [`LongReply::send`]. While a part waits, counts the `source_bytes` of the rest of the
    /// reply as the client's memory. Disconnects a client that has stopped reading once
    /// `is_in_the_way`.
    pub async fn send_paced(
        &self,
        bytes: &[u8],
        source_bytes: usize,
        is_in_the_way: impl Fn() -> bool,
    ) -> bool {
        let Some(is_limited) = self.begin() else { return false };
        let part_bytes = self.worker.borrow().server().settings().reply_part_bytes();
        // With limits, the parts soon join the output and are counted there, so counting them here
        // would count them twice.
        let waiting_bytes = if is_limited { 0 } else { (bytes.len() + source_bytes) as isize };
        self.charge(waiting_bytes);
        for part in bytes.chunks(part_bytes) {
            if is_limited {
                self.has_room_within(PATIENCE_US).await;
            } else {
                self.wait_for_room(&is_in_the_way).await;
            }
            let mut role = self.worker.borrow_mut();
            let server = role.server_mut();
            let Some(connection) = server.connection_of(self.index, self.generation) else {
                return false;
            };
            connection.reply_buffer().extend_from_slice(part);
            server.list_dirty(self.index);
        }
        self.charge(-waiting_bytes);
        true
    }

    /// Sends the rest of a long reply, and returns no bytes. A short reply is returned unsent, as
    /// the task's result.
    pub async fn end(self, rest: Vec<u8>) -> Vec<u8> {
        let is_short = {
            let mut role = self.worker.borrow_mut();
            let connection = role.server_mut().connection_of(self.index, self.generation);
            connection.is_none_or(|connection| !connection.is_mid_reply())
                && !is_long(&*role, &rest)
        };
        if is_short {
            return rest;
        }
        self.send(&rest).await;
        drop(rest);
        let is_sent = |connection: &Connection<R>| {
            !connection.is_mid_reply() || connection.output().is_empty() && !connection.is_sending()
        };
        until(&self.worker, self.closed_or(is_sent)).await;
        let mut role = self.worker.borrow_mut();
        if let Some(connection) = role.server_mut().connection_of(self.index, self.generation) {
            connection.set_mid_reply(false);
        }
        Vec::new()
    }

    /// Changes the client's memory by `bytes`.
    fn charge(&self, bytes: isize) {
        let mut role = self.worker.borrow_mut();
        if let Some(connection) = role.server_mut().connection_of(self.index, self.generation) {
            let reply_bytes = &mut connection.session_mut().registry_bytes;
            *reply_bytes = reply_bytes.saturating_add_signed(bytes);
            role.server_mut().connections_mut().charge_at(self.index);
        }
    }

    /// Waits until the previous part is being sent.
    ///
    /// A full socket accepts more only after megabytes have left, so one part can wait very long
    /// for a client that reads steadily. Only a socket without any progress therefore counts as
    /// stalled.
    async fn wait_for_room(&self, is_in_the_way: impl Fn() -> bool) {
        let mut last_progress = None;
        let mut progressed_us = monotonic_us();
        while !self.has_room_within(PROGRESS_CHECK_US).await {
            let progress = self.send_progress();
            let now_us = monotonic_us();
            if progress != last_progress {
                last_progress = progress;
                progressed_us = now_us;
            }
            if now_us - progressed_us >= STALL_US && is_in_the_way() {
                return self.disconnect();
            }
        }
    }

    fn disconnect(&self) {
        let mut role = self.worker.borrow_mut();
        let connection = role.server_mut().connection_of(self.index, self.generation);
        let Some(connection) = connection else { return };
        crate::warning!(
            "Disconnecting client id={} addr={}: it has stopped reading a long reply, and other \
             clients need its thread",
            connection.id(),
            connection.peer()
        );
        role.server_mut().stats_mut().output_limit_disconnections += 1;
        role.close_connection(self.index);
    }

    /// Like [`LongReply::wait_for_room`], but returns `false` after `patience_us`.
    async fn has_room_within(&self, patience_us: u64) -> bool {
        let has_room = self.closed_or(|connection| connection.output().is_empty());
        until_or_deadline(&self.worker, monotonic_us() + patience_us, has_room).await
    }

    /// Returns a counter that changes when the client receives more, or `None` if it has left.
    fn send_progress(&self) -> Option<u64> {
        let mut role = self.worker.borrow_mut();
        let server = role.server_mut();
        let slot = server.connection_of(self.index, self.generation)?.slot();
        Some(server.sockets().send_progress(slot))
    }

    /// Keeps other output out of the reply. Returns whether limits apply to the client, or `None`
    /// if it wants no reply.
    fn begin(&self) -> Option<bool> {
        let mut role = self.worker.borrow_mut();
        let server = role.server_mut();
        let connection = server.connection_of(self.index, self.generation)?;
        let is_silent =
            matches!(connection.session().reply_mode, ReplyMode::Off | ReplyMode::Skipping);
        if is_silent || !connection.kind().is_client() {
            return None;
        }
        connection.write_invalidations();
        connection.hold_future_pushes();
        connection.set_mid_reply(true);
        let mut connection = server.take_connection(self.index)?;
        // A client may write its whole pipeline before it reads, and would deadlock if receiving
        // stayed paused.
        connection.pause_receiving(server.sockets_mut(), false);
        server.mark_dirty(self.index, &mut connection);
        let settings = server.settings();
        let is_limited = settings.output_limit(&connection).lowest_bytes().is_some()
            || settings.client_bytes_max > 0;
        server.put_connection(self.index, connection);
        Some(is_limited)
    }

    fn closed_or<T>(&self, test: T) -> impl Fn(&mut R) -> bool + use<R, T>
    where
        T: Fn(&Connection<R>) -> bool,
    {
        let index = self.index;
        let generation = self.generation;
        move |role| {
            role.server_mut()
                .connection_of(index, generation)
                .is_none_or(|connection| test(connection))
        }
    }
}

pub(super) fn is_long(role: &impl Role, reply: &[u8]) -> bool {
    reply.len() > role.server().settings().reply_part_bytes()
}
