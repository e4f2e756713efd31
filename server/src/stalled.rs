//! A larger output allowance for a client that has stopped reading its replies.
//!
//! A client with 1 MiB of unsent replies normally runs no commands until some are sent. Redis has
//! no such pause, so a client may rely on commands taking effect behind replies that it has not
//! read. If its socket makes no progress for a maintenance tick, it may therefore have 16 MiB. Only
//! one client per worker gets this allowance at a time, and none if `maxmemory` is set, where it
//! would cause evictions.

use crate::connection::{Connection, Wait};
use crate::input::OUTPUT_PAUSE_BYTES;
use crate::role::Role;
use crate::server::Server;

const STALLED_PAUSE_BYTES: usize = 16 << 20;

#[derive(Debug, Default)]
pub(crate) struct StalledClients {
    /// The connection that paused last.
    last_paused: Option<u32>,
    /// The paused connection at the last tick, with its send progress at that time.
    watched: Option<(u32, u64)>,
    /// The index and client ID of the connection that has the larger allowance.
    favored: Option<(u32, u64)>,
}

impl<R: Role> Server<R> {
    /// Whether a connection has too much unsent output to run another command.
    #[inline]
    pub(crate) fn must_pause_for_output(&mut self, connection: &Connection<R>) -> bool {
        connection.waiting_output_bytes() > OUTPUT_PAUSE_BYTES && self.has_no_more_room(connection)
    }

    #[cold]
    fn has_no_more_room(&mut self, connection: &Connection<R>) -> bool {
        if self.stalled.favored == Some((connection.index(), connection.id)) {
            return connection.waiting_output_bytes() > STALLED_PAUSE_BYTES;
        }
        self.stalled.last_paused = Some(connection.index());
        true
    }

    /// Grants the larger output allowance to a paused client whose send has made no progress.
    /// Called periodically.
    pub(crate) fn watch_stalled_clients(&mut self) {
        let is_allowed = self.settings.maxmemory_bytes == 0;
        let is_in_use = self.stalled.favored.is_some_and(|(index, id)| {
            self.connection(index).is_some_and(|connection| {
                connection.id == id && connection.waiting_output_bytes() > OUTPUT_PAUSE_BYTES
            })
        });
        if is_allowed && is_in_use {
            return;
        }
        self.stalled.favored = None;
        let watched = self.stalled.watched.take();
        let Some(index) = self.stalled.last_paused.filter(|_| is_allowed) else { return };
        let paused = self.connection(index).filter(|connection| connection.wait == Wait::Output);
        let Some((slot, id)) = paused.map(|connection| (connection.slot, connection.id)) else {
            return;
        };
        // Without a send in progress the replies wait for the AOF, not for the client.
        if !self.ring.is_sending(slot) {
            return;
        }
        self.stalled.watched = Some((index, self.ring.send_progress(slot)));
        if self.stalled.watched == watched {
            self.stalled.favored = Some((index, id));
            self.end_wait(index, Wait::Output);
        }
    }
}
