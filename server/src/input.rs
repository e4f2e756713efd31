//! Turns received bytes into commands: parses a connection's input in batches, lets the role
//! prepare each batch, and dispatches its commands.

use ringfort_core::command_table::Command;
use ringfort_core::error::Error;
use ringfort_core::resp::Limits;
use ringfort_tls::looks_like_tls;

use crate::connection::{Connection, Wait};
use crate::dispatch::{Flow, dispatch, reply_to};
use crate::eviction;
use crate::http;
use crate::input_buffer::InputBuffer;
use crate::outgoing;
use crate::renamed;
use crate::role::Role;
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
const INPUT_PAUSE_BYTES: usize = 1 << 16;

/// Handles bytes received on connection `index`: runs the complete commands and buffers the rest.
pub fn received<R: Role>(role: &mut R, index: u32, data: &[u8]) {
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
    if connection.purpose.is_link() {
        role.on_link_input(&mut connection, data.len());
    }
    role.server_mut().watch_sending_client(&mut connection);
    if connection.wait == Wait::None && connection.input.is_empty() && !connection.close_after_reply
    {
        let data = if connection.purpose.is_link() {
            let commands = role.link_received(index, &mut connection, data);
            &data[data.len() - commands..]
        } else {
            data
        };
        let used = run_input(role, index, &mut connection, data);
        if connection.purpose.is_link() {
            role.link_begun(&mut connection, &data[..used]);
        }
        if used < data.len() {
            // Take the buffer from the pool, because it is returned there once its commands have
            // run.
            if connection.input.capacity() == 0 {
                connection.input = InputBuffer::new(role.server_mut().buffers.take());
            }
            connection.input.keep(&data[used..], connection.parser.wanted());
        }
    } else {
        connection.input.keep(data, connection.parser.wanted());
        if eviction::may_exceed_client_limit(role.server(), &connection, connection.input.len()) {
            role.server_mut().put_connection(index, connection);
            eviction::evict_clients(role);
            let Some(spared) = role.server_mut().take_connection(index) else {
                return;
            };
            connection = spared;
        }
        run_kept_input(role, index, &mut connection);
    }
    settle_input(role, index, connection);
}

/// Runs a connection's buffered input after its wait has ended.
pub fn resumed<R: Role>(role: &mut R, index: u32) {
    let Some(mut connection) = role.server_mut().take_connection(index) else {
        return;
    };
    role.server_mut().time_budget.restart_interval();
    run_kept_input(role, index, &mut connection);
    settle_input(role, index, connection);
}

fn run_kept_input<R: Role>(role: &mut R, index: u32, connection: &mut Connection<R>) {
    if connection.close_after_reply {
        // After QUIT or a protocol error, further input is ignored.
        connection.input.clear();
    }
    if connection.wait != Wait::None || connection.input.is_empty() {
        return;
    }
    let mut input = std::mem::take(&mut connection.input);
    let used = run_input(role, index, connection, &input);
    if connection.purpose.is_link() {
        role.link_begun(connection, &input[..used]);
    }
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

/// Finishes processing a connection's input: closes it if it exceeds the query buffer limit, pauses
/// or resumes receiving, schedules its output, and returns it to the connection table. May evict
/// clients for `maxmemory-clients`.
fn settle_input<R: Role>(role: &mut R, index: u32, mut connection: Box<Connection<R>>) {
    let waiting_bytes = connection.input.len();
    let is_link = connection.purpose.is_link();
    // Links are exempt from the limit, or a replica's link would break at the same command forever.
    // Input that waits only for its turn is bounded by the pause below.
    let unrun_bytes = if connection.wait == Wait::NextIteration { 0 } else { waiting_bytes };
    let pending_bytes = unrun_bytes + connection.session.queued_bytes();
    if pending_bytes > role.server().settings.query_buffer_bytes_max && !is_link {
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
    let waits = connection.wait != Wait::None || is_link && role.is_link_held(&connection);
    let can_go_on = connection.wait != Wait::Output;
    // A connection that is out of time already sends faster than the worker runs its commands. More
    // input is better left in the kernel, where it does not count against `maxmemory`.
    let bytes_max = if connection.wait == Wait::NextIteration { 0 } else { INPUT_PAUSE_BYTES };
    let pause = waits && can_go_on && waiting_bytes > bytes_max
        || is_link && role.is_link_ahead(&connection);
    let server = role.server_mut();
    if pause != connection.receiving_paused {
        connection.receiving_paused = pause;
        if pause {
            server.sockets.pause(connection.slot);
        } else {
            server.sockets.resume(connection.slot);
        }
    }
    if connection.ended && connection.wait == Wait::None {
        connection.close_after_reply = true;
    }
    let has_output = !connection.output.is_empty() || connection.close_after_reply || is_link;
    if has_output {
        server.mark_dirty(index, &mut connection);
    }
    let is_over_client_limit = eviction::count_output(server, &mut connection);
    server.put_connection(index, connection);
    if is_over_client_limit {
        eviction::evict_clients(role);
    }
}

/// Parses and runs the commands at the front of `buffer`, until it is used up or the connection
/// must wait or close. A new connection's HTTP request is served instead. Returns the number of
/// bytes consumed.
fn run_input<R: Role>(
    role: &mut R,
    index: u32,
    connection: &mut Connection<R>,
    buffer: &[u8],
) -> usize {
    let is_link = connection.purpose.is_link();
    if buffer.is_empty() || is_link && role.is_link_held(connection) {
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
        if is_link {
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
        // A primary's stream and an AOF may use either the original or the new name.
        if let Some(renames) = role.server().settings.renames.as_ref().filter(|_| !is_link) {
            renamed::hide::<R>(renames, &mut prepared);
        }
        role.server_mut().start_timing();
        for (at, prepared) in prepared.iter().enumerate() {
            // Rebuild the arguments for each use, because copying a value that was just written is
            // slower.
            let args = || batch.args(at, rest);
            let refused = if is_link {
                role.link_refuses(index, connection, &args(), prepared)
            } else {
                None
            };
            let flow = if let Some(flow) = refused {
                flow
            } else if role.server_mut().must_pause_for_output(connection) && !is_link {
                Flow::Wait(Wait::Output)
            } else if let Some(spec) = R::spec_of(prepared) {
                dispatch(role, index, connection, &Command { spec, args: args() }, prepared)
            } else {
                renamed::dispatch_unknown(role, index, connection, &args())
            };
            if is_link && matches!(flow, Flow::Next | Flow::Taken(_)) {
                role.link_ran(connection, used + batch.end(at));
            }
            let (wait, done) = match flow {
                // A link is exempt, because a replica must keep up with its primary.
                Flow::Next if role.server_mut().is_out_of_time(index) && !is_link => {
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
            if is_link {
                role.on_link_error(index, connection, &error.text());
                connection.parser.restart();
                break;
            }
            reply_to(connection).error(&Error::text(error.text()));
            connection.close_after_reply = true;
            used = buffer.len();
            break;
        }
        if batch.is_empty() || used == buffer.len() {
            break;
        }
    }
    role.input_ran();
    let server = role.server_mut();
    server.batch = batch;
    server.prepared = prepared;
    used
}
