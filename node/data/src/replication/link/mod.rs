//! This node as a replica: the link to its primary, from connecting to applying the replication
//! stream.
//!
//! Worker 0 runs the link. It is a connection like a client's, whose commands run in order, with
//! two differences:
//!
//! - Its replies are dropped.
//! - The bytes of its commands are appended to this node's log unchanged, once the whole command or
//!   transaction has been applied.
//!
//! So the log's end is the applied offset, the acknowledged offset, and the offset from which a
//! broken link requests a partial resynchronization. The log is identical to the primary's,
//! including PING and GETACK, which is all that sub-replicas need.
//!
//! An acknowledgement is sent every second, when the primary requests one (GETACK), and when the
//! stream begins. A synchronous replica also sends one whenever it has applied something.
//!
//! **Closing.** A link ends only after every command it has started has been applied. Until then
//! its connection remains, without a socket. Input that was received but not started, including a
//! partial transaction, is dropped and requested again by the next link.

mod buffer;
mod connect;
pub mod errors;
mod follower;
pub mod incoming;
mod install;
pub mod parallel;
pub mod replay;
pub mod stream;

use std::sync::atomic::Ordering::Relaxed;

use connect::{PendingHandshake, advance_handshake};
pub use errors::StreamErrors;
use errors::break_link_after_error;
use follower::tick_follower;
pub use follower::{target_of, update_follower};
pub use incoming::{IncomingSync, SyncReport};
use incoming::{incoming, receive_sync};
pub use replay::Replay;
use replay::ReplayState;
use ringfort_core::propagation::commands::LONG_BYTES_MIN;
use ringfort_replication::replica::{self, Keepalive, LinkFacts, LinkTimer, StreamCursor};
use ringfort_resp::encode::write_command;
use ringfort_server::conditions::until_on;
use ringfort_server::tasks::on_worker;
use ringfort_server::{ConnectionId, ConnectionKind, Role, Wait};
pub use stream::validate_stored;

use crate::persistence::append_only::progress::await_sync;
use crate::replication::publish::log_grew;
use crate::shared::Shared;
use crate::worker::{Connection, Worker, WorkerHandle};

/// Tells a Ringfort primary not to wait for this node to resume its sync.
const CANCEL: [&str; 3] = ["REPLCONF", "ringfort-cancel", "1"];

/// The replication state of a connection to the primary.
pub struct PrimaryLink {
    phase: LinkPhase,
    cursor: StreamCursor,
    /// Whether a command of the primary's stream has been skipped because it changes no data. Only
    /// the first such command is written to the server log.
    has_skipped: bool,
    /// Whether the replication link is suspended, so that no further commands from the primary are
    /// started.
    held: bool,
    /// The socket to the primary is closed. The connection is removed once its started commands
    /// have been applied.
    closing: bool,
    /// The link sends its output before it closes.
    has_farewell: bool,
    /// The link was opened with a ticket of synchronous replication.
    is_synchronous: bool,
    timer: LinkTimer,
    /// The start of the log, if it has overtaken the snapshot on the second connection.
    early_log: Vec<u8>,
    /// Bytes waiting to be sent to the primary.
    output: Vec<u8>,
    pub parallel: parallel::ParallelApply,
    /// Set if this link replays commands instead of receiving them.
    replay: Option<ReplayState>,
}

type LinkPhase = replica::LinkPhase<Box<PendingHandshake>>;

impl PrimaryLink {
    fn new(phase: LinkPhase, now_ms: u64) -> PrimaryLink {
        PrimaryLink {
            phase,
            cursor: StreamCursor::default(),
            has_skipped: false,
            held: false,
            closing: false,
            has_farewell: false,
            is_synchronous: false,
            timer: LinkTimer::new(now_ms),
            early_log: Vec::new(),
            output: Vec::new(),
            parallel: parallel::ParallelApply::default(),
            replay: None,
        }
    }

    pub fn is_streaming(&self) -> bool {
        matches!(self.phase, LinkPhase::Stream)
    }

    pub fn is_held(&self) -> bool {
        self.held || !self.is_streaming()
    }

    fn send(&mut self, words: &[&str]) {
        write_command(&mut self.output, words.iter().map(|word| word.as_bytes()));
    }

    fn confirm(&mut self, position: u64) {
        self.send(&["REPLCONF", "ringfort-received", &position.to_string()]);
    }
}

/// Discards the replies in a link's output buffer and replaces them with the pending bytes for the
/// primary. While a send is in flight, those bytes stay with the link.
pub fn take_output(connection: &mut Connection) {
    let is_sending = connection.is_sending();
    let (ConnectionKind::Link(link), output) = connection.kind_and_output() else { return };
    output.clear();
    if !link.closing && !is_sending {
        output.append(&mut link.output);
    }
}

/// Returns whether every command from the primary that this connection has started has been
/// applied.
fn is_drained(connection: &Connection) -> bool {
    connection.wait() != Wait::Task
}

/// Suspends the link to the primary until [`end_hold`], after its started commands have finished.
/// The data then matches the end of the replication log. This also applies to a link that is
/// established later.
pub async fn hold(worker: &WorkerHandle) {
    on_worker(worker, 0, begin_hold).await;
    until_on(worker, 0, link_is_drained).await;
}

pub fn note_link_input(worker: &mut Worker, connection: &mut Connection, bytes: usize) {
    if connection.kind().link().is_some_and(PrimaryLink::is_replay) {
        return;
    }
    let now_ms = worker.server().now().mono_ms();
    let replication = &worker.node().shared.replication;
    replication.counters.input_bytes.fetch_add(bytes as u64, Relaxed);
    replication.link_io_ms.store(now_ms, Relaxed);
    if let Some(link) = connection.kind_mut().link_mut() {
        link.timer.handle_input(now_ms);
        if link.is_streaming() {
            replication.in_step_ms.store(now_ms, Relaxed);
        }
    }
}

/// Processes handshake and full sync bytes from the primary. Returns how many bytes at the end of
/// `data` belong to the command stream.
pub fn receive_from_primary(
    worker: &mut Worker,
    index: ConnectionId,
    connection: &mut Connection,
    mut data: &[u8],
) -> usize {
    while let Some(link) = connection.kind_mut().link_mut().filter(|link| !link.closing)
        && !data.is_empty()
    {
        let used = match link.phase {
            LinkPhase::Stream | LinkPhase::Finishing => return data.len(),
            LinkPhase::Handshake(_) => advance_handshake(worker, index, connection, data),
            LinkPhase::Buffering if incoming(worker).is_none() => {
                link.early_log.extend_from_slice(data);
                Some(data.len())
            }
            LinkPhase::Buffering => receive_sync(worker, true, data),
            LinkPhase::Snapshot | LinkPhase::Interleaved => receive_snapshot(worker, link, data),
        };
        worker.server_mut().mark_dirty(index, connection);
        let Some(used) = used else {
            connection.close_after_reply();
            break;
        };
        data = &data[used..];
    }
    0
}

fn receive_snapshot(worker: &mut Worker, link: &mut PrimaryLink, data: &[u8]) -> Option<usize> {
    let used = receive_sync(worker, false, data);
    match (&link.phase, used) {
        (LinkPhase::Interleaved, None) => link.send(&CANCEL),
        (LinkPhase::Interleaved, Some(_)) => {
            update_follower(worker, |it, _| it.reconnect_at_once())
        }
        _ => {}
    }
    let sync = incoming(worker)?;
    if matches!(link.phase, LinkPhase::Snapshot) && sync.is_installing() {
        link.phase = LinkPhase::Finishing;
    }
    sync.poll_confirmation(false).into_iter().for_each(|position| link.confirm(position));
    used
}

/// Returns the database that the primary's stream has selected, or an error if this node lacks it.
fn stream_database(worker: &Worker) -> Result<usize, String> {
    let (database, databases) = (worker.node().stream_database, worker.settings().databases);
    (database < databases).then_some(database).ok_or_else(|| {
        format!(
            "its stream has selected database {database}, but this node has {databases} databases"
        )
    })
}

fn become_streaming(worker: &mut Worker, index: ConnectionId, connection: &mut Connection) {
    let now_ms = worker.server().now().mono_ms();
    let Some(link) = connection.kind_mut().link_mut() else { return };
    link.phase = LinkPhase::Stream;
    worker.node().shared.replication.in_step_ms.store(now_ms, Relaxed);
    link.cursor = StreamCursor::acknowledging();
    link.timer.handle_input(now_ms);
    connection.parser_mut().restart();
    update_follower(worker, |follower, _| follower.handle_streaming());
    match stream_database(worker) {
        Ok(database) => connection.session_mut().database = database,
        Err(fault) => break_link(worker, index, connection, &fault),
    }
}

// --- The stream ------------------------------------------------------------------------------

/// Advances the link's position in the primary's stream past a command that has run or started,
/// unless a transaction is open. The command ends `end` bytes into the current input.
pub fn note_ran(connection: &mut Connection, end: usize) {
    let in_transaction = connection.session().in_transaction();
    if let Some(link) = connection.kind_mut().link_mut() {
        link.cursor.handle_command(end, in_transaction);
    }
}

/// Buffers the bytes of started commands from the primary until they can be appended to the
/// replication log.
pub fn note_begun(connection: &mut Connection, bytes: &[u8]) {
    let Some(link) = connection.kind_mut().link_mut() else { return };
    // In a simulation, applying takes so long that a burst makes the link lag.
    #[cfg(test)]
    ringfort_net::simulation::advance_us(bytes.len() as u64 / 8);
    match link.is_file() {
        true => link.cursor.handle_started_unlogged(bytes.len()),
        false => link.cursor.handle_started(bytes),
    }
}

/// Appends the applied commands from the primary to this replica's replication log and answers
/// a pending GETACK. Runs at the end of an event loop iteration. Returns false if the link is
/// closing and its connection can now be removed.
pub fn settle_link(worker: &mut Worker, connection: &mut Connection) -> bool {
    // A command that runs as a task may not have been applied yet.
    let is_settled = is_drained(connection);
    if is_settled {
        break_link_after_error(worker, connection);
    }
    let database = connection.session().database;
    let Some(link) = connection.kind_mut().link_mut() else { return true };
    let log = &worker.node().shared.history.log;
    let append = |bytes: &[u8]| {
        // The log has pages of its own, and cannot reuse those of the command's input.
        if bytes.len() >= LONG_BYTES_MIN {
            ringfort_heap::purge_now(bytes.len());
        }
        log.append_raw(bytes);
    };
    if is_settled && !link.is_file() && link.cursor.log_applied(append) {
        worker.node_mut().stream_database = database;
        if !link.is_replay() {
            update_follower(worker, |follower, _| follower.handle_applied());
        }
        log_grew(worker);
        // The primary's clients wait for a synchronous replica, so it does not wait to be asked.
        if link.is_synchronous {
            link.timer.handle_ack_sent(worker.server().now().mono_ms());
            push_ack(&mut link.output, &worker.node().shared);
        }
    }
    if link.cursor.poll_ack() {
        link.timer.handle_ack_sent(worker.server().now().mono_ms());
        push_ack(&mut link.output, &worker.node().shared);
        // The primary may be asking on behalf of WAITAOF.
        await_sync(worker);
    }
    !(link.closing && is_settled)
}

/// Records a REPLCONF GETACK from the primary. It is answered once the preceding commands have
/// been applied.
pub fn acknowledge(connection: &mut Connection) {
    if let Some(link) = connection.kind_mut().link_mut().filter(|link| !link.is_replay()) {
        link.cursor.handle_getack();
    }
}

/// Reports the newly synced AOF offset to the primary, if this worker has the link.
pub fn acknowledge_sync(worker: &mut Worker) {
    let Some(index) = worker.node().replication.link_index else { return };
    let (node, server, _) = worker.parts();
    let link = server.connection(index).and_then(|it| it.kind_mut().link_mut());
    if let Some(link) = link.filter(|link| link.is_streaming()) {
        push_ack(&mut link.output, &node.shared);
        server.list_dirty(index);
    }
}

/// Closes the link to the primary, and logs `reason`, because its stream cannot be applied. The
/// data and the replication offset stay unchanged. If the link is a replay, stops that
/// instead.
pub fn break_link(
    worker: &mut Worker,
    index: ConnectionId,
    connection: &mut Connection,
    reason: &str,
) {
    if connection.kind_mut().link_mut().is_some_and(|link| link.refuse_replay(reason)) {
        return;
    }
    log_broken_stream(&worker.node().shared, reason);
    update_follower(worker, |follower, now_ms| follower.handle_fault(reason, now_ms));
    if let Some(link) = connection.kind_mut().link_mut() {
        link.held = true;
    }
    connection.close_after_reply();
    worker.server_mut().mark_dirty(index, connection);
}

fn log_broken_stream(shared: &Shared, reason: &str) {
    ringfort_server::warning!(
        "== CRITICAL == This replica cannot follow its master's replication stream: {reason}"
    );
    shared.replication.counters.unknown_commands.fetch_add(1, Relaxed);
}

/// Returns whether a connection can be removed now. If it is the link to the primary and one of
/// its commands is still running, closes only the socket and returns false.
pub fn may_close_link(
    worker: &mut Worker,
    index: ConnectionId,
    connection: &mut Connection,
) -> bool {
    let drained = is_drained(connection);
    let Some(link) = connection.kind_mut().link_mut() else { return true };
    if drained {
        return true;
    }
    if !link.closing {
        link.closing = true;
        worker.server_mut().sockets_mut().close(connection.slot());
        connection.discard_input();
    }
    worker.server_mut().mark_dirty(index, connection);
    false
}

/// Cleans up after the connection to the primary has closed: logs the applied commands, and tells
/// the follower.
pub fn forget_link(worker: &mut Worker, connection: &mut Connection) {
    settle_link(worker, connection);
    let Some(link) = connection.kind_mut().take_link() else { return };
    connection.session_mut().transaction = None;
    if link.is_replay() {
        return;
    }
    if worker.node().replication.link_index != Some(connection.index()) {
        return forget_channel(worker, connection.index());
    }
    worker.node_mut().replication.link_index = None;
    update_follower(worker, |follower, now_ms| follower.handle_link_closed(now_ms));
    close_channel(worker);
    ringfort_server::warning!("Connection with master lost.");
}

/// Handles the end of the second connection. That is expected once the RDB has arrived.
fn forget_channel(worker: &mut Worker, index: ConnectionId) {
    let was_current = worker.node_mut().replication.channel_index.take_if(|it| *it == index);
    if was_current.is_some() && !incoming(worker).is_some_and(|sync| sync.is_installing()) {
        update_follower(worker, |it, _| it.abort_sync("the connection for the snapshot was lost"));
        close_link(worker);
    }
}

/// Closes the second connection, unless it is being served now.
fn close_channel(worker: &mut Worker) {
    if let Some(index) = worker.node().replication.channel_index
        && worker.server_mut().connection(index).is_some()
    {
        worker.node_mut().replication.channel_index = None;
        worker.close_connection(index);
    }
}

/// Returns the main connection's link, unless it is being served now.
fn main_link(worker: &mut Worker) -> Option<&mut PrimaryLink> {
    let index = worker.node().replication.link_index?;
    worker.server_mut().connection(index)?.kind_mut().link_mut()
}

/// Stops following the primary, and starts closing the link.
pub fn stop(worker: &mut Worker) {
    // The primary would otherwise wait for this node to resume its sync.
    send_cancel(worker);
    update_follower(worker, |follower, _| follower.stop());
    close_link(worker);
}

/// Has an interleaved link tell the primary that its sync is cancelled, before it closes.
fn send_cancel(worker: &mut Worker) {
    if let Some(link) =
        main_link(worker).filter(|link| matches!(link.phase, LinkPhase::Interleaved))
    {
        link.send(&CANCEL);
        link.has_farewell = true;
    }
}

pub fn begin_hold(worker: &mut Worker) {
    worker.node_mut().replication.link_holds += 1;
}

pub fn end_hold(worker: &mut Worker) {
    worker.node_mut().replication.link_holds -= 1;
    if let Some(index) =
        worker.node().replication.link_index.filter(|_| worker.node().replication.link_holds == 0)
    {
        worker.server_mut().connections_mut().resume(index);
    }
}

fn link_is_drained(worker: &mut Worker) -> bool {
    if incoming(worker).is_some_and(|sync| sync.is_replaying()) {
        return false;
    }
    let Some(index) = worker.node().replication.link_index else { return true };
    let Some(mut connection) = worker.server_mut().take_connection(index) else { return true };
    let drained = is_drained(&connection);
    if drained {
        settle_link(worker, &mut connection);
    }
    worker.server_mut().put_connection(index, connection);
    drained
}

/// Starts closing the link to the primary, if there is one.
fn close_link(worker: &mut Worker) {
    let Some(index) = worker.node().replication.link_index else { return };
    let Some(connection) = worker.server_mut().connection(index) else { return };
    if connection.kind().link().is_some_and(|link| link.has_farewell) {
        connection.close_after_reply();
        worker.server_mut().list_dirty(index);
    } else {
        worker.close_connection(index);
    }
}

fn has_link(worker: &Worker) -> bool {
    worker.node().replication.link_index.is_some()
}

/// Periodically sends acknowledgements or keepalives to the primary, and closes a link that has
/// timed out.
pub fn watch_link(worker: &mut Worker) {
    let timeout_ms = u64::from(worker.node().config.replication.repl_timeout_seconds) * 1000;
    tick_follower(worker);
    let replication = &worker.node().replication;
    for index in [replication.channel_index, replication.link_index].into_iter().flatten() {
        let Some(mut connection) = worker.server_mut().take_connection(index) else { continue };
        let is_alive = watch_connection(worker, &mut connection, timeout_ms);
        worker.server_mut().mark_dirty(index, &mut connection);
        worker.server_mut().put_connection(index, connection);
        if !is_alive {
            ringfort_server::warning!("MASTER timeout: no data nor PING received...");
            worker.close_connection(index);
        }
    }
}

/// Returns false if the connection has timed out.
fn watch_connection(worker: &mut Worker, connection: &mut Connection, timeout_ms: u64) -> bool {
    let (now_ms, is_paused) = (worker.server().now().mono_ms(), connection.is_receiving_paused());
    let is_main = worker.node().replication.link_index == Some(connection.index());
    let Some(link) = connection.kind_mut().link_mut().filter(|it| !it.closing) else { return true };
    link.cursor.shrink();
    let is_installing = incoming(worker).is_some_and(|sync| sync.is_installing());
    let has_channel = worker.node().replication.channel_index.is_some();
    let facts = LinkFacts { is_main, has_channel, is_installing, is_paused };
    match link.timer.tick(&link.phase, facts, now_ms) {
        Some(Keepalive::Newline) => link.output.push(b'\n'),
        Some(Keepalive::Confirmation) => {
            let position = incoming(worker).and_then(|sync| sync.poll_confirmation(true));
            position.into_iter().for_each(|position| link.confirm(position));
        }
        Some(Keepalive::Ack) => push_ack(&mut link.output, &worker.node().shared),
        None => {}
    }
    !link.timer.has_expired(timeout_ms, now_ms)
}

/// Appends a REPLCONF ACK to `output`, with the synced offset (FACK) if there is an AOF.
fn push_ack(output: &mut Vec<u8>, shared: &Shared) {
    let applied = shared.history.log.end().to_string();
    let synced = shared.persistence.append_only.synced().map(|synced| synced.to_string());
    let mut words = vec!["REPLCONF", "ACK", &applied];
    words.extend(synced.iter().flat_map(|synced| ["FACK", synced]));
    write_command(output, words.into_iter().map(str::as_bytes));
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: an acknowledgement queued while a send is in flight must go out with the next
    /// send, and not be discarded with the replies.
    #[test]
    fn ack_queued_during_a_send_goes_out_with_the_next_send() {
        let mut connection = Connection::for_test();
        let mut link = PrimaryLink::new(LinkPhase::Stream, 0);
        link.output = b"an ack".to_vec();
        *connection.kind_mut() = ConnectionKind::Link(Box::new(link));
        connection.begin_own_send();
        for _ in 0..2 {
            connection.output_mut().extend_from_slice(b"+OK\r\n");
            take_output(&mut connection);
            assert_eq!(connection.output(), b"");
        }
        connection.end_send();
        take_output(&mut connection);
        assert_eq!(connection.output(), b"an ack");
    }
}
