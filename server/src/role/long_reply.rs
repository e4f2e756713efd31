//! Sends a task's long reply in parts, as fast as its client reads.
//!
//! Copying or sending it at once would delay the worker's other clients, and a reply that is still
//! being produced need not be in memory as a whole.

use super::conditions::{until, until_or_deadline};
use super::operations::Role;
use super::tasks::Handle;
use crate::connection::id::ConnectionId;
use crate::connection::session::ReplyMode;
use crate::connection::state::Connection;

/// How long a part waits for a client to which limits apply. It then joins the unsent output, so
/// that the limits can close a client that has stopped reading.
const PATIENCE_US: u64 = 10_000;

/// A client that takes no part of its reply for this long has stopped reading.
const STALL_US: u64 = 1_000_000;

/// The reply to the command for which a connection waits.
pub struct LongReply<R: Role> {
    pub(super) worker: Handle<R>,
    pub(super) index: ConnectionId,
    pub(super) generation: u32,
}

impl<R: Role> LongReply<R> {
    /// Sends the next bytes of the reply. Returns `false` if no client wants them.
    pub async fn send(&self, bytes: &[u8]) -> bool {
        self.send_paced(bytes, |_| ()).await
    }

    /// Like [`LongReply::send`]. Tells `on_stall` when the client stops reading, and when it resumes.
    pub async fn send_paced(&self, bytes: &[u8], mut on_stall: impl FnMut(bool)) -> bool {
        let Some(is_limited) = self.begin() else { return false };
        let part_bytes = self.worker.borrow().server().settings().reply_part_bytes();
        for part in bytes.chunks(part_bytes) {
            let has_room = self.closed_or(|it| it.output().is_empty());
            let patience_us = if is_limited { PATIENCE_US } else { STALL_US };
            let deadline_us = ringfort_net::clock::monotonic_us() + patience_us;
            if !until_or_deadline(&self.worker, deadline_us, has_room).await && !is_limited {
                on_stall(true);
                until(&self.worker, self.closed_or(|it| it.output().is_empty())).await;
                on_stall(false);
            }
            let mut role = self.worker.borrow_mut();
            let server = role.server_mut();
            let Some(connection) = server.connection_of(self.index, self.generation) else {
                return false;
            };
            connection.reply_buffer().extend_from_slice(part);
            server.list_dirty(self.index);
        }
        true
    }

    /// Sends the rest of a long reply, and returns no bytes. A short reply is returned unsent, as
    /// the task's result.
    pub async fn end(self, rest: Vec<u8>) -> Vec<u8> {
        let is_short = {
            let mut role = self.worker.borrow_mut();
            let connection = role.server_mut().connection_of(self.index, self.generation);
            connection.is_none_or(|it| !it.is_mid_reply()) && !is_long(&*role, &rest)
        };
        if is_short {
            return rest;
        }
        self.send(&rest).await;
        drop(rest);
        let is_sent =
            |it: &Connection<R>| !it.is_mid_reply() || it.output().is_empty() && !it.is_sending();
        until(&self.worker, self.closed_or(is_sent)).await;
        let mut role = self.worker.borrow_mut();
        if let Some(connection) = role.server_mut().connection_of(self.index, self.generation) {
            connection.set_mid_reply(false);
        }
        Vec::new()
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
        // A client may write its whole pipeline before it reads.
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
        let (index, generation) = (self.index, self.generation);
        move |role| role.server_mut().connection_of(index, generation).is_none_or(|it| test(it))
    }
}

pub(super) fn is_long(role: &impl Role, reply: &[u8]) -> bool {
    reply.len() > role.server().settings().reply_part_bytes()
}
