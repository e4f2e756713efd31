//! Turns received bytes into commands: parses a connection's input in batches, lets the role
//! prepare each batch, and dispatches its commands.

use ringfort_core::command_table::Command;
use ringfort_core::resp::Limits;
use ringfort_tls::looks_like_tls;

use crate::command_source::{CommandSource, FromClient};
use crate::connection::{Connection, ConnectionId, ConnectionKind, Wait};
use crate::dispatch::{Flow, dispatch};
use crate::eviction;
use crate::http;
use crate::input_buffer::InputBuffer;
use crate::outgoing;
use crate::renamed;
use crate::role::Role;
use crate::server::Server;
use crate::service::{PreparedCommand, ServiceEvent};
use crate::tls;

/// The number of commands parsed and prepared together, enough to overlap as many cache misses as a
/// CPU core can handle.
const BATCH_COMMANDS: usize = 64;

/// A connection with more than this many bytes of unsent output runs no commands until some are
/// sent.
pub const OUTPUT_PAUSE_BYTES: usize = 1 << 20;

/// Receiving stops for a waiting connection with more than this many bytes of input. It continues
/// if the connection waits for its client to read, because many clients write a whole pipeline
/// before reading the first reply.
pub const INPUT_PAUSE_BYTES: usize = 1 << 16;

/// Handles bytes received on connection `index`: runs the complete commands and buffers the rest.
pub(crate) fn received<R: Role>(role: &mut R, index: ConnectionId, data: &[u8]) {
    let server = role.server_mut();
    let Some(mut connection) = server.take_connection(index) else {
        return;
    };
    if connection.input_bytes == 0 && connection.purpose.is_client() && looks_like_tls(data) {
        // A TLS handshake would be parsed as an inline command, and both sides would wait forever.
        server.log_tls_failure(&connection.peer, &tls::AT_PLAIN_PORT);
        connection.close_after_reply = true;
    }
    connection.input_bytes += data.len() as u64;
    connection.active_ms = server.now.mono_ms();
    server.activity.note(&mut connection.active_window);
    server.stats.input_bytes += data.len() as u64;
    if connection.purpose.is_peer() {
        let stays = outgoing::received(server, &mut connection, data);
        server.put_connection(index, connection);
        if !stays {
            role.close_connection(index);
        }
        return;
    }
    if let ConnectionKind::Link(_) = connection.purpose {
        if !connection.close_after_reply {
            role.link_received(index, &mut connection, data);
        }
        return settle_link(role, index, connection);
    }
    server.watch_sending_client(&mut connection);
    if connection.is_ready_for_input() {
        run_received::<R, FromClient>(role, index, &mut connection, data);
    } else {
        connection.keep_input(data);
        if eviction::may_exceed_client_limit(role.server(), &connection, connection.input.len()) {
            role.server_mut().put_connection(index, connection);
            eviction::evict_clients(role);
            let Some(spared) = role.server_mut().take_connection(index) else {
                return;
            };
            connection = spared;
        }
        run_kept::<R, FromClient>(role, index, &mut connection);
    }
    settle_client(role, index, connection);
}

/// Runs a connection's buffered input after its wait has ended.
pub(crate) fn resumed<R: Role>(role: &mut R, index: ConnectionId) {
    let Some(mut connection) = role.server_mut().take_connection(index) else {
        return;
    };
    role.server_mut().time_budget.restart_interval();
    if let ConnectionKind::Link(_) = connection.purpose {
        role.link_resumed(index, &mut connection);
        return settle_link(role, index, connection);
    }
    run_kept::<R, FromClient>(role, index, &mut connection);
    settle_client(role, index, connection);
}

/// Runs the commands in `data` without copying them, and buffers those that cannot run yet. The
/// connection must be [ready for input](Connection::is_ready_for_input).
#[inline]
pub fn run_received<R: Role, S: CommandSource<R>>(
    role: &mut R,
    index: ConnectionId,
    connection: &mut Connection<R>,
    data: &[u8],
) {
    let used = run_input::<R, S>(role, index, connection, data);
    S::on_consumed(role, connection, &data[..used]);
    if used < data.len() {
        // Take the buffer from the pool, because it is returned there once its commands have run.
        if connection.input.capacity() == 0 {
            connection.input = InputBuffer::new(role.server_mut().buffers.take());
        }
        connection.keep_input(&data[used..]);
    }
}

/// Runs the connection's buffered commands, unless it is waiting.
pub fn run_kept<R: Role, S: CommandSource<R>>(
    role: &mut R,
    index: ConnectionId,
    connection: &mut Connection<R>,
) {
    if connection.close_after_reply {
        // After QUIT or a protocol error, further input is ignored.
        connection.input.clear();
    }
    if connection.wait != Wait::None || connection.input.is_empty() {
        return;
    }
    let mut input = std::mem::take(&mut connection.input);
    let used = run_input::<R, S>(role, index, connection, &input);
    S::on_consumed(role, connection, &input[..used]);
    input.has_run(used);
    if input.is_empty() {
        role.server_mut().buffers.reuse(input.into_buffer());
    } else {
        if used > 0 && connection.wait == Wait::None {
            input.shrink_to_incomplete_command(connection.parser.wanted());
        }
        connection.input = input;
    }
}

/// Finishes processing a link's input, and returns it to the connection table. The query buffer
/// limit does not apply, or a replica's link would break at the same command forever.
fn settle_link<R: Role>(role: &mut R, index: ConnectionId, mut connection: Box<Connection<R>>) {
    let pauses = role.is_link_ahead(&connection);
    let server = role.server_mut();
    settle_receiving(server, &mut connection, pauses);
    server.mark_dirty(index, &mut connection);
    finish_input(role, index, connection);
}

/// Finishes processing a client's input: closes it if it exceeds the query buffer limit, pauses or
/// resumes receiving, schedules its output, and returns it to the connection table.
fn settle_client<R: Role>(role: &mut R, index: ConnectionId, mut connection: Box<Connection<R>>) {
    let waiting_bytes = connection.input.len();
    // Input that waits only for its turn is bounded by the pause below.
    let unrun_bytes = if connection.wait == Wait::NextIteration { 0 } else { waiting_bytes };
    let pending_bytes = unrun_bytes + connection.session.queued_bytes();
    if pending_bytes > role.server().settings.query_buffer_bytes_max {
        crate::warning!(
            "Closing client that reached max query buffer length: id={} addr={}",
            connection.id,
            connection.peer
        );
        let server = role.server_mut();
        server.stats.query_limit_disconnections += 1;
        server.put_connection(index, connection);
        role.close_connection(index);
        return;
    }
    // A connection that is out of time already sends faster than the worker runs its commands. More
    // input is better left in the kernel, where it does not count against `maxmemory`.
    let bytes_max = if connection.wait == Wait::NextIteration { 0 } else { INPUT_PAUSE_BYTES };
    let pauses = !matches!(connection.wait, Wait::None | Wait::Output) && waiting_bytes > bytes_max;
    let server = role.server_mut();
    settle_receiving(server, &mut connection, pauses);
    if !connection.output.is_empty() || connection.close_after_reply {
        server.mark_dirty(index, &mut connection);
    }
    finish_input(role, index, connection);
}

/// Pauses or resumes receiving, and has the connection closed if all of its input has run.
#[inline]
fn settle_receiving<R: Role>(server: &mut Server<R>, connection: &mut Connection<R>, pauses: bool) {
    if pauses != connection.receiving_paused {
        connection.receiving_paused = pauses;
        if pauses {
            server.sockets.pause(connection.slot);
        } else {
            server.sockets.resume(connection.slot);
        }
    }
    if connection.ended && connection.wait == Wait::None {
        connection.close_after_reply = true;
    }
}

/// Returns a connection to the table. May evict clients for `maxmemory-clients`.
#[inline(always)]
fn finish_input<R: Role>(role: &mut R, index: ConnectionId, mut connection: Box<Connection<R>>) {
    let server = role.server_mut();
    let is_over_client_limit = eviction::count_output(server, &mut connection);
    server.put_connection(index, connection);
    if is_over_client_limit {
        eviction::evict_clients(role);
    }
}

/// Parses and runs the commands at the front of `buffer`, until it is used up or the connection
/// must wait or close. A new connection's HTTP request is served instead. Returns the number of
/// bytes consumed.
fn run_input<R: Role, S: CommandSource<R>>(
    role: &mut R,
    index: ConnectionId,
    connection: &mut Connection<R>,
    buffer: &[u8],
) -> usize {
    if buffer.is_empty() || S::is_held(role, connection) {
        return 0;
    }
    if connection.commands == 0
        && let Some(used) = http::take_request(role, index, connection, buffer)
    {
        return used;
    }
    let server = role.server_mut();
    if connection.output.capacity() == 0 {
        connection.output = server.buffers.take();
    }
    let mut batch = std::mem::take(&mut server.batch);
    let mut prepared = std::mem::take(&mut server.prepared);
    let mut used = 0;
    'batches: loop {
        let authenticated = connection.session.authenticated;
        let mut limits = Limits { authenticated, ..role.server().settings.limits };
        if S::IS_TRUSTED {
            limits.bulk_bytes_max = usize::MAX;
        }
        batch.clear();
        let rest = &buffer[used..];
        // Parse one command at a time before authentication, because AUTH changes the limits for
        // the next one.
        let max = if authenticated { BATCH_COMMANDS } else { 1 };
        let (span, parsed) = connection.parser.parse(rest, &limits, max, &mut batch);
        prepared.clear();
        role.prepare(&connection.session, &batch, rest, &mut prepared);
        if let Some(renames) = role.server().settings.renames.as_ref().filter(|_| !S::IS_TRUSTED) {
            renamed::hide::<R>(renames, &mut prepared);
        }
        role.server_mut().start_timing();
        for (at, prepared) in prepared.iter().enumerate() {
            // Rebuild the arguments for each use, because copying a value that was just written is
            // slower.
            let args = || batch.args(at, rest);
            let flow = if let Some(flow) = S::intercept(role, index, connection, &args(), prepared)
            {
                flow
            } else if !S::IS_TRUSTED && role.server_mut().must_pause_for_output(connection) {
                Flow::Wait(Wait::Output)
            } else if let Some(spec) = prepared.spec() {
                dispatch(role, index, connection, &Command { spec, args: args() }, prepared)
            } else {
                renamed::dispatch_unknown::<R, S>(role, index, connection, &args())
            };
            if S::IS_TRUSTED && matches!(flow, Flow::Next | Flow::Taken(_)) {
                S::on_command(role, connection, used + batch.end(at));
            }
            let (wait, done) = match flow {
                Flow::Next if !S::IS_TRUSTED && role.server_mut().is_out_of_time(index) => {
                    (Wait::NextIteration, batch.end(at))
                }
                Flow::Next => continue,
                Flow::Wait(wait) => (wait, if at == 0 { 0 } else { batch.end(at - 1) }),
                Flow::Taken(wait) => (wait, batch.end(at)),
                Flow::Close => {
                    connection.close_after_reply = true;
                    (Wait::None, rest.len())
                }
            };
            connection.wait = wait;
            connection.parser.restart();
            used += done;
            break 'batches;
        }
        used += span;
        if let Err(error) = parsed {
            role.server_mut().stats.protocol_errors += 1;
            match S::on_protocol_error(role, index, connection, error.text()) {
                true => used = buffer.len(),
                false => connection.parser.restart(),
            }
            break;
        }
        if batch.is_empty() || used == buffer.len() {
            break;
        }
    }
    role.handle(ServiceEvent::InputRan);
    let server = role.server_mut();
    server.batch = batch;
    server.prepared = prepared;
    used
}
