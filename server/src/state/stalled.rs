//! A larger output allowance for a client that has stopped reading its replies.
//!
//! A client with 1 MiB of unsent replies normally runs no commands until some are sent. Redis has
//! no such pause, so a client may rely on commands taking effect behind replies that it has not
//! read. If its socket makes no progress for a while, it may therefore have 16 MiB, or
//! `maxmemory-clients` if that is more. Only one client per worker gets this allowance at a time,
//! and none if `maxmemory` is set, where it would cause evictions.
//!
//! A paused client's input is still received, because the client may not read before it has written
//! its whole pipeline. Piling up commands instead of replies would let it escape
//! `client-output-buffer-limit`. So once its input exceeds half of the hard limit, the commands
//! run, as in Redis, and their replies count against that limit.

use ringfort_net::Sockets;

use crate::connection::id::ConnectionId;
use crate::connection::peer_handler::Peers;
use crate::connection::state::{Connection, Wait};
use crate::connection::table::Connections;
use crate::state::settings::Settings;

/// A connection with more than this many bytes of unsent output runs no commands until some are
/// sent.
pub const OUTPUT_PAUSE_BYTES: usize = 1 << 20;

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

impl StalledClients {
    /// Returns whether a connection has too much unsent output to run another command. If so,
    /// remembers it as a candidate for the larger limit. `input_bytes` have yet to run.
    #[inline]
    pub(crate) fn must_pause<R: Peers>(
        &mut self,
        connection: &Connection<R>,
        input_bytes: usize,
        settings: &Settings,
    ) -> bool {
        connection.waiting_output_bytes() > OUTPUT_PAUSE_BYTES
            && input_bytes <= paused_input_bytes_max(connection, settings)
            && self.is_over_allowance(connection, settings)
    }

    #[cold]
    fn is_over_allowance<R: Peers>(
        &mut self,
        connection: &Connection<R>,
        settings: &Settings,
    ) -> bool {
        if self.favored == Some((connection.index(), connection.id())) {
            let allowance_bytes = STALLED_PAUSE_BYTES.max(settings.client_bytes_max);
            return connection.waiting_output_bytes() as u64 > allowance_bytes;
        }
        self.last_paused = Some(connection.index());
        true
    }

    /// Takes the larger limit back once its client no longer needs it. Returns the connection that
    /// may get it next.
    pub(crate) fn review<R: Peers>(
        &mut self,
        connections: &mut Connections<R>,
        settings: &Settings,
    ) -> Option<ConnectionId> {
        self.favored = self.favored.filter(|(index, id)| {
            let client = connections.get_mut(*index).filter(|client| client.id() == *id);
            settings.maxmemory_bytes == 0
                && client.is_some_and(|client| client.waiting_output_bytes() > OUTPUT_PAUSE_BYTES)
        });
        self.last_paused
    }

    /// Ends the wait of a client that is paused for unsent output and has stopped reading, with a
    /// larger limit, unless another client on this worker has that limit or `maxmemory` is set.
    /// Also ends the wait of a client with too much input. Returns whether the wait has ended.
    #[cold]
    pub(crate) fn favor<R: Peers>(
        &mut self,
        connection: &mut Connection<R>,
        settings: &Settings,
        sockets: &mut Sockets,
        now_ms: u64,
    ) -> bool {
        if connection.input().len() > paused_input_bytes_max(connection, settings) {
            connection.set_wait(Wait::None);
            return true;
        }
        // Without a send in progress the replies wait for the AOF, not for the client.
        if self.last_paused != Some(connection.index())
            || self.favored.is_some()
            || settings.maxmemory_bytes > 0
            || !sockets.is_sending(connection.slot())
        {
            return false;
        }
        let client_id = connection.id();
        let progress = sockets.send_progress(connection.slot());
        self.watched
            .take_if(|watched| (watched.client_id, watched.progress) != (client_id, progress));
        let first = WatchedSend { client_id, progress, since_ms: now_ms };
        if now_ms - self.watched.get_or_insert(first).since_ms < STALL_MS {
            return false;
        }
        self.favored = Some((connection.index(), client_id));
        connection.set_wait(Wait::None);
        true
    }
}

#[cold]
fn paused_input_bytes_max<R: Peers>(connection: &Connection<R>, settings: &Settings) -> usize {
    match settings.output_limit(connection).hard_bytes {
        // Without a hard limit, nothing would bound the replies, which can be far larger than their
        // commands. So the client stays paused.
        0 => usize::MAX,
        bytes => (bytes / 2).max(OUTPUT_PAUSE_BYTES),
    }
}
