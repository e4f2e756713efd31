//! A larger output allowance for a client that has stopped reading its replies.
//!
//! A client with 1 MiB of unsent replies normally runs no commands until some are sent. Redis has
//! no such pause, so a client may rely on commands taking effect behind replies that it has not
//! read. If its socket makes no progress for a while, it may therefore have 16 MiB, or
//! `maxmemory-clients` if that is more. Only one client per worker gets this allowance at a time,
//! and none if `maxmemory` is set, where it would cause evictions.

use crate::connection::{Connection, ConnectionId, Wait};
use crate::input::OUTPUT_PAUSE_BYTES;
use crate::role::Role;
use crate::server::Server;

const STALLED_PAUSE_BYTES: u64 = 16 << 20;

/// A client that is paused for unsent output counts as no longer reading once its send has made no
/// progress for this many milliseconds.
const STALL_MS: u64 = 20;

#[derive(Debug, Default)]
pub(crate) struct StalledClients {
    /// The index of the connection that was last paused for having too much unsent output.
    last_paused: Option<ConnectionId>,
    watched: Option<WatchedSend>,
    /// The index and CLIENT ID of the one client on this worker that may exceed the usual amount of
    /// unsent output because it has stopped reading, if any.
    favored: Option<(ConnectionId, u64)>,
}

/// The send in flight to a client that is paused for unsent output, and since when it has made no
/// progress.
#[derive(Debug)]
struct WatchedSend {
    client_id: u64,
    progress: u64,
    since_ms: u64,
}

impl<R: Role> Server<R> {
    /// Returns whether a connection has too much unsent output to run another command. If so,
    /// remembers it as a candidate for the larger limit of a client that has stopped reading.
    #[inline]
    pub(crate) fn must_pause_for_output(&mut self, connection: &Connection<R>) -> bool {
        connection.waiting_output_bytes() > OUTPUT_PAUSE_BYTES
            && self.is_over_output_allowance(connection)
    }

    #[cold]
    fn is_over_output_allowance(&mut self, connection: &Connection<R>) -> bool {
        if self.stalled.favored == Some((connection.index(), connection.id)) {
            let allowance_bytes = STALLED_PAUSE_BYTES.max(self.settings.client_bytes_max);
            return connection.waiting_output_bytes() as u64 > allowance_bytes;
        }
        self.stalled.last_paused = Some(connection.index());
        true
    }

    /// Lets a client that has stopped reading but still sends input resume with a larger limit on
    /// unsent output. Runs when a connection has received input: waiting for the periodic work
    /// would let it queue more commands than that limit can answer.
    #[inline]
    pub(crate) fn watch_sending_client(&mut self, connection: &mut Connection<R>) {
        if connection.wait == Wait::Output && self.stalled.last_paused == Some(connection.index()) {
            self.favor_if_stalled(connection);
        }
    }

    /// Raises the limit on unsent output for a client that is paused at that limit and whose send
    /// has made no progress. Called periodically.
    pub(crate) fn watch_stalled_clients(&mut self) {
        let is_in_use = self.stalled.favored.is_some_and(|(index, id)| {
            self.connection(index).is_some_and(|connection| {
                connection.id == id && connection.waiting_output_bytes() > OUTPUT_PAUSE_BYTES
            })
        });
        if !is_in_use || self.settings.maxmemory_bytes > 0 {
            self.stalled.favored = None;
        }
        let Some(index) = self.stalled.last_paused else { return };
        let Some(mut connection) = self.take_connection(index) else { return };
        if connection.wait == Wait::Output && self.favor_if_stalled(&mut connection) {
            self.resume.push(index);
        }
        self.put_connection(index, connection);
    }

    /// Resumes a client that is paused for unsent output and has stopped reading, with a larger
    /// limit, unless another client on this worker has that limit or `maxmemory` is set. Returns
    /// whether it did.
    #[cold]
    fn favor_if_stalled(&mut self, connection: &mut Connection<R>) -> bool {
        // Without a send in progress the replies wait for the AOF, not for the client.
        if self.stalled.favored.is_some()
            || self.settings.maxmemory_bytes > 0
            || !self.sockets.is_sending(connection.slot)
        {
            return false;
        }
        let (client_id, progress) = (connection.id, self.sockets.send_progress(connection.slot));
        let now_ms = self.now.mono_ms();
        self.stalled.watched.take_if(|it| (it.client_id, it.progress) != (client_id, progress));
        let first = WatchedSend { client_id, progress, since_ms: now_ms };
        if now_ms - self.stalled.watched.get_or_insert(first).since_ms < STALL_MS {
            return false;
        }
        self.stalled.favored = Some((connection.index(), client_id));
        connection.wait = Wait::None;
        true
    }
}
