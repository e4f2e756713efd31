//! The data role's connections to other nodes: the link to its primary, and its replicas.

use std::io;

use ringfort_apply::filter::{Action, classify, unknown_command};
use ringfort_apply::plans::PLAN_BYTES_MIN;
use ringfort_engine::Prepared;
use ringfort_net::Token;
use ringfort_net::clock::monotonic_us;
use ringfort_replication::apply::PLAN_BYTES_MAX;
use ringfort_resp::args::Args;
use ringfort_server::input::{self, INPUT_PAUSE_BYTES};
use ringfort_server::{
    CommandSource, Connection, ConnectionId, Flow, PeerHandler, Wait, start_task,
};

use crate::Context;
use crate::buffer_limits::snapshot_bytes_for;
use crate::link::incoming::{buffer_bytes_max, is_ahead};
use crate::link::parallel::{plan_ahead, start_plan};
use crate::link::{
    break_link, break_link_after_error, is_stream_held, may_close_link, note_begun,
    note_link_ended, note_link_input, note_ran, note_skipped, receive_from_primary, settle_link,
    take_output,
};
use crate::serve::{replica_send_completed, send_to_replica};

/// Handles the event loop's calls for the link to the primary and for replicas.
pub struct Peers;

impl<C: Context> PeerHandler<C> for Peers {
    fn link_received(cx: &mut C, index: ConnectionId, connection: &mut Connection<C>, data: &[u8]) {
        note_link_input(cx, connection, data.len());
        if connection.is_ready_for_input() {
            let command_bytes = receive_from_primary(cx, connection, data);
            let commands = &data[data.len() - command_bytes..];
            let is_short = commands.len() < PLAN_BYTES_MIN && !is_planning(connection);
            if is_short || cx.workers() == 1 {
                input::run_received::<_, FromPrimary>(cx, index, connection, commands);
                return note_run(cx, connection);
            }
            connection.keep_input(commands);
        } else {
            connection.keep_input(data);
        }
        Self::link_resumed(cx, index, connection);
    }

    fn link_resumed(cx: &mut C, index: ConnectionId, connection: &mut Connection<C>) {
        match connection.wait() {
            Wait::None => run_kept(cx, index, connection),
            _ => plan_ahead(connection),
        }
        note_run(cx, connection);
    }

    fn link_ended(cx: &mut C, index: ConnectionId) -> bool {
        note_link_ended(cx, index)
    }

    fn is_link_ahead(cx: &C, connection: &Connection<C>) -> bool {
        let waits = connection.wait() != Wait::None || FromPrimary::is_held(cx, connection);
        let mut bytes_max =
            if is_planning(connection) { PLAN_BYTES_MAX } else { INPUT_PAUSE_BYTES };
        // A script may keep the stream waiting for long. Writes that stayed with the primary
        // meanwhile would be lost if it failed.
        if cx.replication().is_link_starved {
            bytes_max = bytes_max.max(buffer_bytes_max(cx));
        }
        let is_dispatching =
            connection.kind().link().is_some_and(|link| link.parallel.is_dispatching());
        waits && connection.input().len() > bytes_max
            || is_dispatching && connection.is_receiving_paused()
            || connection.kind().link().is_some_and(|link| is_ahead(cx, link))
    }

    /// Moves replicas to the end of the connections to be flushed, because their sends are large
    /// and the kernel performs sends sequentially.
    fn order_output(cx: &C, dirty: &mut [ConnectionId]) {
        let readers = &cx.replication().readers;
        if !readers.is_empty() {
            dirty.sort_by_key(|index| readers.contains(index));
        }
    }

    fn flush_peer(cx: &mut C, connection: &mut Connection<C>) -> bool {
        if connection.kind().link().is_some() {
            let stays = settle_link(cx, connection);
            cx.persistence_mut().aof_mut().store();
            if stays {
                take_output(connection);
            }
            return stays;
        }
        send_to_replica(cx, connection);
        true
    }

    fn pieces_sent(cx: &mut C, token: Token, result: io::Result<()>) {
        replica_send_completed(cx, token, result);
    }

    fn replica_bytes(cx: &C, connection: &Connection<C>) -> usize {
        let end = cx.history().log.readable_end();
        let Some(replica) = connection.kind().replica() else { return 0 };
        let log_bytes = replica.limited_bytes(end) as usize;
        log_bytes + snapshot_bytes_for(cx, replica.stage(), log_bytes)
    }

    fn may_close(cx: &mut C, _: ConnectionId, connection: &mut Connection<C>) -> bool {
        may_close_link(cx, connection)
    }
}

/// Runs the buffered input of a link that is not waiting.
fn run_kept<C: Context>(cx: &mut C, index: ConnectionId, connection: &mut Connection<C>) {
    if start_plan(cx, connection, FromPrimary::is_held) {
        return;
    }
    let start_us = monotonic_us();
    input::run_kept::<_, FromPrimary>(cx, index, connection);
    if let Some(link) = connection.kind_mut().link_mut() {
        link.parallel.note_busy(start_us, monotonic_us());
    }
}

/// Records whether the link has just run all the complete commands of its input.
fn note_run<C: Context>(cx: &C, connection: &mut Connection<C>) {
    let has_run_input = connection.wait() == Wait::None && !FromPrimary::is_held(cx, connection);
    if let Some(link) = connection.kind_mut().link_mut() {
        link.has_run_input = has_run_input;
    }
}

fn is_planning(connection: &Connection<impl Context>) -> bool {
    connection.kind().link().is_some_and(|link| link.parallel.is_active())
}

/// The commands of the primary's stream. They are trusted: a replica must keep up with
/// its primary, and must apply whatever the primary has accepted.
struct FromPrimary;

impl<C: Context> CommandSource<C> for FromPrimary {
    const IS_TRUSTED: bool = true;

    fn is_held(cx: &C, connection: &Connection<C>) -> bool {
        is_stream_held(cx) || connection.kind().link().is_some_and(|link| link.is_held())
    }

    #[inline]
    fn intercept(
        cx: &mut C,
        index: ConnectionId,
        connection: &mut Connection<C>,
        args: &Args,
        prepared: &Prepared,
    ) -> Option<Flow> {
        // Replies to the primary are discarded.
        connection.output_mut().clear();
        if break_link_after_error(cx, connection) {
            return Some(Flow::Wait(Wait::None));
        }
        match classify(cx, args, prepared.spec, false, connection.session().in_transaction()) {
            Ok(Action::Run) => None,
            Ok(Action::Skip(name)) => {
                note_skipped(connection, name);
                Some(Flow::Next)
            }
            Ok(Action::DropSlots(slots)) => {
                Some(start_task(cx, index, connection, async move |client| {
                    C::drop_keys(&client.worker, &slots).await;
                    Vec::new()
                }))
            }
            Err(fault) => {
                break_link(cx, connection, &fault);
                Some(Flow::Wait(Wait::None))
            }
        }
    }

    #[inline]
    fn on_command(_: &mut C, connection: &mut Connection<C>, end: usize) {
        note_ran(connection, end);
    }

    fn on_consumed(cx: &mut C, connection: &mut Connection<C>, bytes: &[u8]) {
        note_begun(cx, connection, bytes);
    }

    fn on_unknown(cx: &mut C, link: &mut Connection<C>, args: &Args) -> Flow {
        break_link(cx, link, &unknown_command(args));
        Flow::Wait(Wait::None)
    }

    fn on_protocol_error(cx: &mut C, link: &mut Connection<C>, text: String) -> bool {
        break_link(cx, link, &text);
        false
    }
}
