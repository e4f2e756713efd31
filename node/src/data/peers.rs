//! The data role's connections to other nodes: the link to its primary, and its replicas.

use std::io;

use ringfort_core::resp::args::Args;
use ringfort_net::{Stream, Token};
use ringfort_server::input::{self, INPUT_PAUSE_BYTES};
use ringfort_server::{CommandSource, ConnectionId, Flow, PeerHandler, Wait, lookup_error};

use super::prepare::Prepared;
use super::replication::{PrimaryLink, ReplicaSession, take_link_output};
use super::start::OWN_PORT;
use super::worker::{Connection, Worker};

impl PeerHandler for Worker {
    type Link = PrimaryLink;
    type Replica = ReplicaSession;
    type PendingReplies = ();

    fn is_listed(link: &PrimaryLink) -> bool {
        !link.is_file()
    }

    fn accepted(&mut self, listener: usize, stream: Stream) -> Option<Stream> {
        if listener != OWN_PORT {
            return Some(stream);
        }
        self.server.keep_connection(stream);
        None
    }

    fn link_received(&mut self, index: ConnectionId, connection: &mut Connection, data: &[u8]) {
        self.note_link_input(connection, data.len());
        if connection.is_ready_for_input() {
            let command_bytes = self.receive_from_primary(index, connection, data);
            let commands = &data[data.len() - command_bytes..];
            input::run_received::<_, FromPrimary>(self, index, connection, commands);
        } else {
            connection.keep_input(data);
            self.link_resumed(index, connection);
        }
    }

    fn link_resumed(&mut self, index: ConnectionId, connection: &mut Connection) {
        input::run_kept::<_, FromPrimary>(self, index, connection);
    }

    fn is_link_ahead(&self, connection: &Connection) -> bool {
        let waits = connection.wait() != Wait::None || FromPrimary::is_held(self, connection);
        waits && connection.input().len() > INPUT_PAUSE_BYTES
            || connection.kind().link().is_some_and(|link| link.is_ahead())
    }

    /// Moves replicas to the end of the connections to be flushed, because their sends are large
    /// and the kernel performs sends sequentially.
    fn order_output(&self, dirty: &mut [ConnectionId]) {
        let readers = &self.replication.readers;
        if !readers.is_empty() {
            dirty.sort_by_key(|index| readers.contains(index));
        }
    }

    fn flush_peer(&mut self, connection: &mut Connection) -> bool {
        if connection.kind().link().is_some() {
            let stays = self.settle_link(connection);
            self.store_log();
            if stays {
                take_link_output(connection);
            }
            return stays;
        }
        self.send_to_replica(connection);
        true
    }

    fn pieces_sent(&mut self, token: Token, result: io::Result<()>) {
        self.replica_send_completed(token, result);
    }

    fn replica_bytes(&self, connection: &Connection) -> usize {
        let end = self.shared.replication.log.end();
        let Some(replica) = connection.kind().replica() else { return 0 };
        let log_bytes = replica.limited_bytes(end) as usize;
        log_bytes + self.snapshot_bytes_for(replica.stage(), log_bytes)
    }

    fn may_close(&mut self, index: ConnectionId, connection: &mut Connection) -> bool {
        self.may_close_link(index, connection)
    }
}

/// The commands of the primary's stream or of an AOF. They are trusted: a replica must keep up with
/// its primary, and must apply whatever the primary has accepted.
struct FromPrimary;

impl CommandSource<Worker> for FromPrimary {
    const IS_TRUSTED: bool = true;

    fn is_held(worker: &Worker, connection: &Connection) -> bool {
        let holds = worker.replication.link_holds > 0;
        connection.kind().link().is_some_and(|link| holds && !link.is_file() || link.is_held())
    }

    #[inline]
    fn intercept(
        worker: &mut Worker,
        index: ConnectionId,
        connection: &mut Connection,
        args: &Args,
        prepared: &Prepared,
    ) -> Option<Flow> {
        worker.refuse_streamed(index, connection, args, prepared)
    }

    #[inline]
    fn on_command(worker: &mut Worker, connection: &mut Connection, end: usize) {
        worker.note_ran(connection, end);
    }

    fn on_consumed(worker: &mut Worker, connection: &mut Connection, bytes: &[u8]) {
        worker.note_begun(connection, bytes);
    }

    fn on_unknown(
        worker: &mut Worker,
        index: ConnectionId,
        link: &mut Connection,
        args: &Args,
    ) -> Flow {
        let (name, error) = (String::from_utf8_lossy(args.at(0)), lookup_error::<Worker>(args));
        worker.break_link(index, link, &format!("it sent '{name}': {}", error.0));
        Flow::Wait(Wait::None)
    }

    fn on_protocol_error(
        worker: &mut Worker,
        index: ConnectionId,
        link: &mut Connection,
        text: String,
    ) -> bool {
        worker.break_link(index, link, &text);
        false
    }
}
