//! Turns received bytes into commands: parses a connection's input in batches, lets the role
//! prepare each batch, and dispatches its commands.

use ringfort_commands::table::Command;
use ringfort_core::propagation::commands::LONG_BYTES_MIN;
use ringfort_resp::Limits;
use ringfort_tls::looks_like_tls;

use crate::connection::id::ConnectionId;
use crate::connection::input_buffer::InputBuffer;
use crate::connection::kind::ConnectionKind;
use crate::connection::peer_handler::PeerHandler;
use crate::connection::state::{Connection, Wait};
use crate::event_loop::command_source::{CommandSource, FromClient};
use crate::event_loop::dispatch::dispatch;
use crate::event_loop::renamed;
use crate::features::eviction;
use crate::http;
use crate::role::operations::Role;
use crate::role::server::Server;
use crate::role::service::{Flow, PreparedCommand, ServiceEvent};

/// The number of commands parsed and prepared together, enough to overlap as many cache misses as a
/// CPU core can handle.
const BATCH_COMMANDS: usize = 64;

/// The log message for a peer that starts a TLS handshake on a plain-text port.
pub const TLS_AT_PLAIN_PORT: &str = "the peer speaks TLS at a port that expects plain text";

/// A waiting connection's input would grow without bound, so receiving pauses beyond this many
/// bytes. There are two exceptions.
///
/// Many clients write a whole pipeline before they read the first reply, and would deadlock. So
/// receiving continues while a connection waits for its client to read.
///
/// A client that is blocked on keys would be served after it has left, if its disconnect went
/// unnoticed. So receiving continues for it too.
pub const INPUT_PAUSE_BYTES: usize = 1 << 16;

/// Handles bytes received on connection `index`: runs the complete commands and buffers the rest.
pub fn received<R: Role>(role: &mut R, index: ConnectionId, data: &[u8]) {
    let server = role.server_mut();
    let Some(mut connection) = server.take_connection(index) else {
        return;
    };
    if connection.input_bytes() == 0 && connection.kind().is_client() && looks_like_tls(data) {
        // A TLS handshake would be parsed as an inline command, and both sides would wait forever.
        server.log_tls_failure(connection.peer(), &TLS_AT_PLAIN_PORT);
        connection.close_after_reply();
    }
    server.note_received(&mut connection, data.len());
    if connection.kind().is_peer() {
        let now_ms = server.now().mono_ms();
        let stays = server.targets_mut().received(&mut connection, data, now_ms);
        if !connection.output().is_empty() {
            server.mark_dirty(index, &mut connection);
        }
        server.put_connection(index, connection);
        if !stays {
            role.close_connection(index);
        }
        return;
    }
    if let ConnectionKind::Link(_) = connection.kind() {
        if !connection.is_closing() {
            R::PeerHandler::link_received(role, index, &mut connection, data);
        }
        return settle_link(role, index, connection);
    }
    // Check now whether the client has stopped reading. By the next periodic check, it could have
    // queued more commands than it can get replies to within its limit.
    server.favor_if_stalled(&mut connection);
    if connection.is_ready_for_input() {
        run_received::<R, FromClient>(role, index, &mut connection, data);
    } else {
        connection.keep_input(data);
        let Some(spared) = run_grown_input(role, index, connection) else { return };
        connection = spared;
    }
    if connection.awaits_long_argument(role.server().settings().query_buffer_bytes_max) {
        let server = role.server_mut();
        let bytes = connection.receive_long_argument(server.sockets_mut());
        server.note_received(&mut connection, bytes);
        let Some(spared) = run_grown_input(role, index, connection) else { return };
        connection = spared;
    }
    settle_client(role, index, connection);
}

/// Runs a client's buffered commands after its input buffer has grown. Returns the connection,
/// unless it was evicted for `maxmemory-clients`.
#[inline(never)]
fn run_grown_input<R: Role>(
    role: &mut R,
    index: ConnectionId,
    mut connection: Box<Connection<R>>,
) -> Option<Box<Connection<R>>> {
    let input_bytes = connection.input().capacity();
    if eviction::may_exceed_client_limit(role.server(), &connection, input_bytes) {
        role.server_mut().put_connection(index, connection);
        eviction::evict_clients(role);
        connection = role.server_mut().take_connection(index)?;
    }
    role.server_mut().connections_mut().charge(&mut connection);
    run_kept::<R, FromClient>(role, index, &mut connection);
    Some(connection)
}

/// Runs a connection's buffered input after its wait has ended.
pub fn resumed<R: Role>(role: &mut R, index: ConnectionId) {
    let Some(mut connection) = role.server_mut().take_connection(index) else {
        return;
    };
    role.server_mut().restart_time_budget_interval();
    if let ConnectionKind::Link(_) = connection.kind() {
        R::PeerHandler::link_resumed(role, index, &mut connection);
        release_held(role, &connection);
        return settle_link(role, index, connection);
    }
    // New input may have run since the connection was resumed, and be waiting now.
    let has_ended = connection.wait() == Wait::None;
    let ended_wait = if has_ended { role.server_mut().end_open_wait(index) } else { None };
    run_kept::<R, FromClient>(role, index, &mut connection);
    if let Some(wait) = ended_wait {
        role.server_mut().settle_wait(index, wait);
    }
    release_held(role, &connection);
    if connection.input().is_empty() {
        // A task may have taken the last commands.
        let input = std::mem::take(connection.input_mut());
        role.server_mut().buffers_mut().reuse(input.into_buffer());
    }
    settle_client(role, index, connection);
}

#[inline]
fn release_held<R: Role>(role: &mut R, connection: &Connection<R>) {
    let held = role.server_mut().connections_mut().held_mut();
    held.release(connection.index(), connection.wait(), connection.started_commands());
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
    role.handle(ServiceEvent::InputRan);
    S::on_consumed(role, connection, &data[..used]);
    if used < data.len() {
        // Take the buffer from the pool, because it is returned there once its commands have run.
        if connection.input().capacity() == 0 {
            *connection.input_mut() = InputBuffer::new(role.server_mut().buffers_mut().take());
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
    if connection.is_closing() {
        // After QUIT or a protocol error, further input is ignored.
        connection.input_mut().clear();
    }
    if connection.wait() != Wait::None || connection.input().is_empty() {
        return;
    }
    let mut input = std::mem::take(connection.input_mut());
    let used = run_input::<R, S>(role, index, connection, &input);
    S::on_consumed(role, connection, &input[..used]);
    input.has_run(used);
    if input.is_empty() {
        role.server_mut().buffers_mut().reuse(input.into_buffer());
    } else {
        if used > 0 && connection.wait() == Wait::None || used >= LONG_BYTES_MIN {
            input.shrink_to_incomplete_command(connection.parser().wanted());
        }
        *connection.input_mut() = input;
    }
    // This logs the last writes. It comes after freeing a long command's input, so that the input
    // and its copy in the log do not use memory at the same time.
    role.handle(ServiceEvent::InputRan);
}

/// Finishes processing a link's input, and returns it to the connection table. The query buffer
/// limit does not apply, or a replica's link would break at the same command forever.
fn settle_link<R: Role>(role: &mut R, index: ConnectionId, mut connection: Box<Connection<R>>) {
    let pauses = R::PeerHandler::is_link_ahead(role, &connection);
    let server = role.server_mut();
    settle_receiving(server, &mut connection, pauses);
    server.mark_dirty(index, &mut connection);
    finish_input(role, index, connection);
}

/// Finishes processing a client's input: closes it if it exceeds the query buffer limit, pauses or
/// resumes receiving, schedules its output, and returns it to the connection table.
fn settle_client<R: Role>(role: &mut R, index: ConnectionId, mut connection: Box<Connection<R>>) {
    let waiting_bytes = connection.input().len();
    // Input that waits only for the next iteration does not count against the limit, because the
    // pause below bounds it.
    let unrun_bytes = if connection.wait() == Wait::NextIteration { 0 } else { waiting_bytes };
    let pending_bytes = unrun_bytes + connection.session().queued_bytes();
    if pending_bytes > role.server().settings().query_buffer_bytes_max {
        crate::warning!(
            "Disconnecting client id={} addr={}: its input exceeds the query buffer limit",
            connection.id(),
            connection.peer()
        );
        let server = role.server_mut();
        server.stats_mut().query_limit_disconnections += 1;
        server.put_connection(index, connection);
        role.close_connection(index);
        return;
    }
    // A connection that is out of time already sends faster than the worker runs its commands. More
    // input is better left in the kernel.
    let bytes_max = if connection.wait() == Wait::NextIteration { 0 } else { INPUT_PAUSE_BYTES };
    let pauses = waiting_bytes > bytes_max
        && !connection.waits_only_for_client()
        && !connection.is_blocked_on_keys();
    let server = role.server_mut();
    settle_receiving(server, &mut connection, pauses);
    if !connection.output().is_empty() || connection.is_closing() {
        server.mark_dirty(index, &mut connection);
    } else if connection.is_blocked_on_keys() {
        // It may be idle for long, and no send will return its buffer.
        server.buffers_mut().reuse(std::mem::take(connection.output_mut()));
    }
    finish_input(role, index, connection);
}

/// Pauses or resumes receiving, and has the connection closed if all of its input has run.
#[inline]
fn settle_receiving<R: Role>(server: &mut Server<R>, connection: &mut Connection<R>, pauses: bool) {
    connection.pause_receiving(server.sockets_mut(), pauses);
    if connection.has_ended() && connection.wait() == Wait::None {
        connection.close_after_reply();
    }
}

/// Returns a connection to the table. May evict clients for `maxmemory-clients`.
#[inline(always)]
fn finish_input<R: Role>(role: &mut R, index: ConnectionId, mut connection: Box<Connection<R>>) {
    let server = role.server_mut();
    server.connections_mut().charge(&mut connection);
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
    if !connection.has_run_command()
        && let Some(used) = http::take_request(role, connection, buffer)
    {
        return used;
    }
    let server = role.server_mut();
    if connection.output_capacity() == 0 {
        *connection.output_mut() = server.buffers_mut().take();
    }
    let mut scratch = server.take_scratch();
    let (batch, prepared) = &mut *scratch;
    let mut used = 0;
    'batches: loop {
        let authenticated = connection.session().authenticated;
        let mut limits = Limits { authenticated, ..role.server().settings().limits };
        if S::IS_TRUSTED {
            limits.bulk_bytes_max = usize::MAX;
        }
        batch.clear();
        let rest = &buffer[used..];
        // Parse one command at a time before authentication, because AUTH changes the limits for
        // the next one. Likewise after a task: if the next command starts one too, the rest of the
        // batch would be parsed in vain.
        let follows_task = connection.take_follows_task();
        let max = if authenticated && !follows_task { BATCH_COMMANDS } else { 1 };
        let (span, parsed) = connection.parser_mut().parse(rest, &limits, max, batch);
        prepared.clear();
        role.prepare(connection.session(), batch, rest, prepared);
        if !S::IS_TRUSTED
            && let Some(renames) = &role.server().settings().renames
        {
            renamed::hide::<R>(renames, prepared);
        }
        role.server_mut().clock_mut().start_timing();
        for (at, prepared) in prepared.iter().enumerate() {
            // Rebuild the arguments for each use, because copying a value that was just written is
            // slower.
            let args = || batch.args(at, rest);
            let flow = if let Some(flow) = S::intercept(role, index, connection, &args(), prepared)
            {
                flow
            } else if !S::IS_TRUSTED
                && role.server_mut().must_pause_for_output(connection, rest.len())
            {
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
                Flow::Wait(wait) => {
                    // The wait for output begins before the command is dispatched.
                    if wait != Wait::Output {
                        connection.note_retry();
                    }
                    if !S::IS_TRUSTED
                        && let Some(cause) = wait.cause()
                    {
                        role.server_mut().open_wait(connection, cause);
                    }
                    (wait, if at == 0 { 0 } else { batch.end(at - 1) })
                }
                Flow::Taken(wait) => (wait, batch.end(at)),
                Flow::Close => {
                    connection.close_after_reply();
                    (Wait::None, rest.len())
                }
            };
            connection.set_wait(wait);
            connection.parser_mut().restart();
            used += done;
            break 'batches;
        }
        used += span;
        if let Err(error) = parsed {
            match S::on_protocol_error(role, connection, error.text()) {
                true => used = buffer.len(),
                false => connection.parser_mut().restart(),
            }
            break;
        }
        if batch.is_empty() || used == buffer.len() {
            break;
        }
    }
    role.server_mut().put_scratch(scratch);
    used
}
