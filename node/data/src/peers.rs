//! The data role's connections to other nodes: the link to its primary, and its replicas.

use std::io;

use ringfort_engine::{PeerHooks, Prepared};
use ringfort_net::clock::monotonic_us;
use ringfort_net::{Stream, Token};
use ringfort_replication::apply::PLAN_BYTES_MAX;
use ringfort_resp::args::Args;
use ringfort_server::input::{self, INPUT_PAUSE_BYTES};
use ringfort_server::{CommandSource, ConnectionId, Flow, Wait, lookup_error};

use crate::replication::buffer_limits::snapshot_bytes_for;
use crate::replication::link::incoming::is_ahead;
use crate::replication::link::parallel::{PLAN_BYTES_MIN, plan_ahead, start_plan};
use crate::replication::link::stream::refuse_streamed;
use crate::replication::link::{
    break_link, may_close_link, note_begun, note_link_input, note_ran, receive_from_primary,
    settle_link,
};
use crate::replication::serve::{replica_send_completed, send_to_replica};
use crate::replication::{PrimaryLink, ReplicaSession, take_link_output};
use crate::start::OWN_PORT;
use crate::worker::{Connection, DataNode, Worker};

pub struct Peers;

impl PeerHooks<DataNode> for Peers {
    type Link = PrimaryLink;
    type Replica = ReplicaSession;

    fn is_listed(link: &PrimaryLink) -> bool {
        !link.is_replay()
    }

    fn accepted(worker: &mut Worker, listener: usize, stream: Stream) -> Option<Stream> {
        if listener != OWN_PORT {
            return Some(stream);
        }
        worker.server_mut().keep_connection(stream);
        None
    }

    fn link_received(
        worker: &mut Worker,
        index: ConnectionId,
        connection: &mut Connection,
        data: &[u8],
    ) {
        note_link_input(worker, connection, data.len());
        if connection.is_ready_for_input() {
            let command_bytes = receive_from_primary(worker, index, connection, data);
            let commands = &data[data.len() - command_bytes..];
            let is_short = commands.len() < PLAN_BYTES_MIN && !is_planning(connection);
            if is_short || worker.server().workers() == 1 {
                return input::run_received::<_, FromPrimary>(worker, index, connection, commands);
            }
            connection.keep_input(commands);
        } else {
            connection.keep_input(data);
        }
        Self::link_resumed(worker, index, connection);
    }

    fn link_resumed(worker: &mut Worker, index: ConnectionId, connection: &mut Connection) {
        if connection.wait() != Wait::None {
            return plan_ahead(connection);
        }
        if start_plan(worker, index, connection, FromPrimary::is_held) {
            return;
        }
        let start_us = monotonic_us();
        input::run_kept::<_, FromPrimary>(worker, index, connection);
        if let Some(link) = connection.kind_mut().link_mut() {
            link.parallel.note_busy(start_us, monotonic_us());
        }
    }

    fn is_link_ahead(worker: &Worker, connection: &Connection) -> bool {
        let waits = connection.wait() != Wait::None || FromPrimary::is_held(worker, connection);
        let bytes_max = if is_planning(connection) { PLAN_BYTES_MAX } else { INPUT_PAUSE_BYTES };
        let is_dispatching =
            connection.kind().link().is_some_and(|it| it.parallel.is_dispatching());
        waits && connection.input().len() > bytes_max
            || is_dispatching && connection.is_receiving_paused()
            || connection.kind().link().is_some_and(|link| is_ahead(worker, link))
    }

    /// Moves replicas to the end of the connections to be flushed, because their sends are large
    /// and the kernel performs sends sequentially.
    fn order_output(worker: &Worker, dirty: &mut [ConnectionId]) {
        let readers = &worker.node().replication.readers;
        if !readers.is_empty() {
            dirty.sort_by_key(|index| readers.contains(index));
        }
    }

    fn flush_peer(worker: &mut Worker, connection: &mut Connection) -> bool {
        if connection.kind().link().is_some() {
            let stays = settle_link(worker, connection);
            let node = worker.node_mut();
            node.persistence.aof.store(&node.shared.history.log);
            if stays {
                take_link_output(connection);
            }
            return stays;
        }
        send_to_replica(worker, connection);
        true
    }

    fn pieces_sent(worker: &mut Worker, token: Token, result: io::Result<()>) {
        replica_send_completed(worker, token, result);
    }

    fn replica_bytes(worker: &Worker, connection: &Connection) -> usize {
        let end = worker.node().shared.history.log.end();
        let Some(replica) = connection.kind().replica() else { return 0 };
        let log_bytes = replica.limited_bytes(end) as usize;
        log_bytes + snapshot_bytes_for(worker, replica.stage(), log_bytes)
    }

    fn may_close(worker: &mut Worker, index: ConnectionId, connection: &mut Connection) -> bool {
        may_close_link(worker, index, connection)
    }
}

fn is_planning(connection: &Connection) -> bool {
    connection.kind().link().is_some_and(|link| link.parallel.is_active())
}

/// The commands of the primary's stream or of an AOF. They are trusted: a replica must keep up with
/// its primary, and must apply whatever the primary has accepted.
struct FromPrimary;

impl CommandSource<Worker> for FromPrimary {
    const IS_TRUSTED: bool = true;

    fn is_held(worker: &Worker, connection: &Connection) -> bool {
        let holds = worker.node().replication.link_holds > 0;
        connection.kind().link().is_some_and(|link| holds && !link.is_replay() || link.is_held())
    }

    #[inline]
    fn intercept(
        worker: &mut Worker,
        index: ConnectionId,
        connection: &mut Connection,
        args: &Args,
        prepared: &Prepared,
    ) -> Option<Flow> {
        refuse_streamed(worker, index, connection, args, prepared)
    }

    #[inline]
    fn on_command(_: &mut Worker, connection: &mut Connection, end: usize) {
        note_ran(connection, end);
    }

    fn on_consumed(_: &mut Worker, connection: &mut Connection, bytes: &[u8]) {
        note_begun(connection, bytes);
    }

    fn on_unknown(
        worker: &mut Worker,
        index: ConnectionId,
        link: &mut Connection,
        args: &Args,
    ) -> Flow {
        let (name, error) = (String::from_utf8_lossy(args.at(0)), lookup_error::<Worker>(args));
        break_link(worker, index, link, &format!("it sent '{name}': {}", error.0));
        Flow::Wait(Wait::None)
    }

    fn on_protocol_error(
        worker: &mut Worker,
        index: ConnectionId,
        link: &mut Connection,
        text: String,
    ) -> bool {
        break_link(worker, index, link, &text);
        false
    }
}
