//! The part of a client connection that follows it to another worker.

use ringfort_net::{ConnectionSlot, Token};
use ringfort_resp::Parser;

use super::{Connection, LastCommand, Wait};
use crate::connection::input_buffer::InputBuffer;
use crate::connection::kind::ConnectionKind;
use crate::connection::peer_handler::{Peers, PendingReplies};
use crate::connection::session::Session;

/// A client between two commands, without its socket.
pub(crate) struct PortableClient {
    id: u64,
    session: Session,
    /// The start of the next command, if it has arrived in part.
    input: InputBuffer,
    parser: Parser,
    peer: String,
    local: String,
    file: i32,
    created_ms: u64,
    active_ms: u64,
    last_command: LastCommand,
    has_written: bool,
    acknowledges_writes: bool,
    commands: u64,
    input_bytes: u64,
    output_bytes: u64,
}

impl<R: Peers> Connection<R> {
    /// Keeps the connection on its worker, because its client has chosen that one.
    pub(crate) fn forbid_moves(&mut self) {
        self.is_bound = true;
    }

    /// Whether the connection can change workers once it is [idle](Connection::is_idle). It cannot
    /// while its worker's tables refer to it, or while it waits for something that may take long,
    /// because its socket is not read during a move.
    pub(crate) fn is_movable(&self) -> bool {
        let is_registered = self.is_subscriber()
            || self.session.monitor
            || !self.session.watched.is_empty()
            || self.invalidations.is_some();
        matches!(self.kind, ConnectionKind::Client)
            && matches!(self.wait, Wait::None | Wait::NextIteration | Wait::Stripes | Wait::Task)
            && !(is_registered || self.is_blocked() || self.is_bound)
            && !(self.is_closing || self.has_ended)
    }

    /// Whether the connection waits for nothing, and all of its replies have been sent.
    pub(crate) fn is_idle(&self) -> bool {
        self.wait == Wait::None
            && !(self.is_sending() || self.is_dirty)
            && self.output.is_empty()
            && self.held_pushes.is_none()
            && self.pending_replies.count() == 0
    }

    /// Returns the state that another worker needs to continue serving the client. The connection
    /// must be movable and idle, because its output and its wait are dropped.
    pub(crate) fn into_portable(self) -> PortableClient {
        PortableClient {
            commands: self.started_commands(),
            peer: self.peer().into(),
            local: self.local().into(),
            id: self.id,
            session: self.session,
            input: self.input,
            parser: self.parser,
            file: self.file,
            created_ms: self.created_ms,
            active_ms: self.active_ms,
            last_command: self.last_command,
            has_written: self.has_written,
            acknowledges_writes: self.acknowledges_writes,
            input_bytes: self.input_bytes,
            output_bytes: self.output_bytes,
        }
    }

    pub(crate) fn from_portable(
        client: PortableClient,
        token: Token,
        slot: ConnectionSlot,
    ) -> Self {
        let PortableClient { id, session, file, peer, local, created_ms, .. } = client;
        Connection {
            input: client.input,
            parser: client.parser,
            active_ms: client.active_ms,
            last_command: client.last_command,
            has_written: client.has_written,
            acknowledges_writes: client.acknowledges_writes,
            commands: client.commands,
            input_bytes: client.input_bytes,
            output_bytes: client.output_bytes,
            ..Connection::new(id, token, slot, session, file, peer, local, created_ms)
        }
    }
}
