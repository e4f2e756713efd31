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
//! stream begins. A synchronous replica also sends one whenever it has applied something, or with
//! `appendfsync always` whenever it has synced something.
//!
//! A replica that has input but applies none is **stalled**, and so is one that falls behind
//! because it nearly always waits for locks. It then sends no periodic acknowledgement, so that its
//! primary does not count it as good.
//!
//! A link that ends still applies the commands that have arrived; see the module `closing`.

mod buffer;
mod closing;
mod connect;
mod follower;
pub(crate) mod incoming;
mod install;
pub(crate) mod parallel;
mod protection;
mod watch;

use std::sync::atomic::Ordering::Relaxed;

use closing::{close_channel, close_link, has_open_link, send_cancel};
pub use closing::{forget_link, may_close_link, note_link_ended, stop};
use connect::{PendingHandshake, advance_handshake};
pub use follower::{target_of, update_follower};
pub use incoming::{IncomingSync, SyncReport};
use incoming::{incoming, receive_sync};
use ringfort_apply::errors::{FatalError, take_fatal};
use ringfort_apply::history::adopt_dialect;
use ringfort_core::propagation::commands::LONG_BYTES_MIN;
use ringfort_core::propagation::dialect::Dialect;
use ringfort_persistence::append_only::progress::await_sync;
use ringfort_replication::append_only::relative_ttls::with_absolute_ttls;
use ringfort_replication::handshake::OLDER_REPLICA;
use ringfort_replication::replica::{self, LinkTimer, StreamCursor};
use ringfort_replication::synchronous::{Record, Words};
use ringfort_resp::args::Args;
use ringfort_resp::encode::write_command;
use ringfort_resp::log_text;
use ringfort_server::holds::Actions;
use ringfort_server::{Connection, ConnectionKind, Peers, Wait};
pub use watch::watch_link;

use crate::join::log_with_records;
use crate::publish::log_grew;
use crate::{Context, LinksShared};

/// Tells a Ringfort primary not to wait for this node to resume its sync.
const CANCEL: [&str; 3] = ["REPLCONF", "ringfort-cancel", "1"];

/// The replication state of a connection to the primary.
pub struct PrimaryLink {
    phase: LinkPhase,
    cursor: StreamCursor,
    /// Whether a command of the primary's stream has been skipped because it changes no data. Only
    /// the first such command is written to the server log.
    has_skipped: bool,
    /// No further command may start, because a command or the full sync has failed.
    is_broken: bool,
    /// The socket is shut down. The connection is removed once it [is finished](is_finished).
    closing: bool,
    /// No further input will arrive.
    has_ended: bool,
    /// Whether the input's complete commands have all started and ended.
    pub has_run_input: bool,
    /// The link sends its output before it closes.
    flushes_before_closing: bool,
    /// The link was opened with a ticket of synchronous replication.
    is_synchronous: bool,
    timer: LinkTimer,
    /// The start of the log, if it has overtaken the snapshot on the second connection.
    early_log: Vec<u8>,
    /// Bytes waiting to be sent to the primary.
    output: Vec<u8>,
    /// The state of applying the stream on several workers.
    pub parallel: parallel::ParallelApply,
}

type LinkPhase = replica::LinkPhase<Box<PendingHandshake>>;

impl PrimaryLink {
    fn new(phase: LinkPhase, now_ms: u64) -> PrimaryLink {
        PrimaryLink {
            phase,
            cursor: StreamCursor::default(),
            has_skipped: false,
            is_broken: false,
            closing: false,
            has_ended: false,
            has_run_input: false,
            flushes_before_closing: false,
            is_synchronous: false,
            timer: LinkTimer::new(now_ms),
            early_log: Vec::new(),
            output: Vec::new(),
            parallel: parallel::ParallelApply::default(),
        }
    }

    /// Returns whether the handshake and any full sync are over, so that the input is commands.
    pub fn is_streaming(&self) -> bool {
        matches!(self.phase, LinkPhase::Stream)
    }

    /// Returns whether the link's own state keeps it from starting commands.
    pub fn is_held(&self) -> bool {
        self.is_broken || !self.is_streaming()
    }

    /// Whether the input is a stream of commands that can be applied, now or after the full sync.
    fn takes_commands(&self) -> bool {
        !self.is_broken && matches!(self.phase, LinkPhase::Stream | LinkPhase::Finishing)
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
pub fn take_output(connection: &mut Connection<impl Peers<Link = PrimaryLink>>) {
    let is_sending = connection.is_sending();
    let (ConnectionKind::Link(link), output) = connection.kind_and_output() else { return };
    output.clear();
    if !link.closing && !is_sending {
        output.append(&mut link.output);
    }
}

/// Returns whether every command from the primary that this connection has started has been
/// applied.
fn is_drained(connection: &Connection<impl Context>) -> bool {
    connection.wait() != Wait::Task
}

/// Returns whether the link may have complete commands that it has yet to apply.
fn has_pending_commands(connection: &Connection<impl Context>) -> bool {
    let has_run_input = connection.kind().link().is_some_and(|link| link.has_run_input);
    connection.wait() != Wait::None || !has_run_input && !connection.input().is_empty()
}

/// Returns whether a link that is ending has applied everything that it can.
fn is_finished(connection: &Connection<impl Context>) -> bool {
    match connection.kind().link() {
        Some(link) if link.takes_commands() && !connection.is_closing() => {
            link.has_ended && !has_pending_commands(connection)
        }
        _ => is_drained(connection),
    }
}

/// Records that `bytes` have arrived from the primary, for the link's timeout and for INFO.
pub fn note_link_input<C: Context>(cx: &mut C, connection: &mut Connection<C>, bytes: usize) {
    let now_ms = cx.now().mono_ms();
    let replication = &cx.replication().shared;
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
pub fn receive_from_primary<C: Context>(
    cx: &mut C,
    connection: &mut Connection<C>,
    mut data: &[u8],
) -> usize {
    while let Some(link) = connection.kind_mut().link_mut().filter(|link| !link.is_broken)
        && !data.is_empty()
    {
        let used = match link.phase {
            LinkPhase::Stream | LinkPhase::Finishing => return data.len(),
            LinkPhase::Handshake(_) => advance_handshake(cx, connection, data),
            LinkPhase::Buffering if incoming(cx).is_none() => {
                link.early_log.extend_from_slice(data);
                Some(data.len())
            }
            LinkPhase::Buffering => receive_sync(cx, true, data),
            LinkPhase::Snapshot | LinkPhase::Interleaved => receive_snapshot(cx, link, data),
        };
        cx.server_mut().mark_dirty(connection.index(), connection);
        let Some(used) = used else {
            connection.close_after_reply();
            break;
        };
        data = &data[used..];
    }
    0
}

fn receive_snapshot(cx: &mut impl Context, link: &mut PrimaryLink, data: &[u8]) -> Option<usize> {
    let used = receive_sync(cx, false, data);
    match (&link.phase, used) {
        (LinkPhase::Interleaved, None) => link.send(&CANCEL),
        (LinkPhase::Interleaved, Some(_)) => {
            update_follower(cx, |follower, _| follower.reconnect_at_once())
        }
        _ => {}
    }
    let sync = incoming(cx)?;
    if matches!(link.phase, LinkPhase::Snapshot) && sync.is_installing() {
        link.phase = LinkPhase::Finishing;
    }
    if let Some(position) = sync.poll_confirmation(false) {
        link.confirm(position);
    }
    used
}

/// Returns the database that the primary's stream has selected, or an error if this node lacks it.
fn stream_database(cx: &impl Context) -> Result<usize, String> {
    let database = cx.stream().database;
    let databases = cx.settings().databases;
    if database >= databases {
        return Err(format!(
            "its stream has selected database {database}, but this node has {databases} databases"
        ));
    }
    Ok(database)
}

/// Switches the link to the command stream, after a full sync or a partial resynchronization.
fn become_streaming<C: Context>(cx: &mut C, connection: &mut Connection<C>) {
    let now_ms = cx.now().mono_ms();
    let Some(link) = connection.kind_mut().link_mut() else { return };
    link.phase = LinkPhase::Stream;
    cx.replication().shared.in_step_ms.store(now_ms, Relaxed);
    link.cursor = StreamCursor::acknowledging();
    link.timer.handle_input(now_ms);
    connection.parser_mut().restart();
    adopt_dialect(cx);
    cx.replication_mut().settings_failures = 0;
    update_follower(cx, |follower, _| follower.handle_streaming());
    match stream_database(cx) {
        Ok(database) => connection.session_mut().database = database,
        Err(fault) => break_link(cx, connection, &fault),
    }
}

/// Advances the link's position in the primary's stream past a command that has run or started,
/// unless a transaction is open. The command ends `end` bytes into the current input.
pub fn note_ran(connection: &mut Connection<impl Context>, end: usize) {
    let in_transaction = connection.session().in_transaction();
    if let Some(link) = connection.kind_mut().link_mut() {
        link.cursor.handle_command(end, in_transaction);
    }
}

/// Buffers the bytes of started commands from the primary until they can be appended to the
/// replication log.
pub fn note_begun<C: Context>(cx: &mut C, connection: &mut Connection<C>, bytes: &[u8]) {
    if bytes.is_empty() {
        return;
    }
    let Some(link) = connection.kind_mut().link_mut() else { return };
    cx.stream_mut().is_applying = true;
    // In a simulation, applying takes so long that a burst makes the link lag.
    #[cfg(feature = "simulation")]
    {
        const APPLIED_BYTES_PER_US: u64 = 8;
        ringfort_net::simulation::advance_us(bytes.len() as u64 / APPLIED_BYTES_PER_US);
    }
    link.cursor.handle_started(bytes);
}

/// Appends the applied commands from the primary to this replica's replication log and answers
/// a pending GETACK. Runs at the end of an event loop iteration. Returns false if the link is
/// closing and its connection can now be removed.
pub fn settle_link<C: Context>(cx: &mut C, connection: &mut Connection<C>) -> bool {
    // A command that runs as a task may not have been applied yet, but all earlier ones have.
    let is_settled = is_drained(connection);
    if is_settled {
        break_link_after_error(cx, connection);
    }
    let is_finished = is_finished(connection);
    let database = connection.session().database;
    let Some(link) = connection.kind_mut().link_mut() else { return true };
    if link.cursor.log_applied(!is_settled, |bytes| log_applied(cx, bytes, database)) {
        update_follower(cx, |follower, _| follower.handle_applied());
        // The primary's clients wait for a synchronous replica, so it does not wait to be asked.
        if link.is_synchronous {
            if cx.replication().shared.synchronous.machine().acknowledges_only_synced() {
                await_sync(cx);
            } else {
                link.timer.handle_ack_sent(cx.now().mono_ms());
                push_ack(&mut link.output, &cx.replication().shared);
            }
        }
    }
    if is_settled && link.is_streaming() {
        cx.stream_mut().is_applying = false;
    }
    if link.cursor.poll_ack() {
        link.timer.handle_ack_sent(cx.now().mono_ms());
        push_ack(&mut link.output, &cx.replication().shared);
        // The primary may be asking on behalf of WAITAOF.
        await_sync(cx);
    }
    !(link.closing && is_finished)
}

/// Appends applied commands of the primary's stream to the log. They end in `database`.
fn log_applied(cx: &mut impl Context, bytes: &[u8], database: usize) {
    // The log allocates its own pages, and cannot reuse the memory that a long command's input has
    // freed. Return that memory to the system first, so that both are not resident.
    if bytes.len() >= LONG_BYTES_MIN {
        ringfort_heap::purge_now(bytes.len());
    }
    if !cx.replication().records.is_empty() {
        log_with_records(cx, bytes);
    } else if cx.history().dialect() == Dialect::RedisStack {
        // This is also the dialect of Redis 6, whose TTLs are relative.
        let now_ms = cx.now().wall_ms;
        cx.history().log.append_raw_split(bytes, || with_absolute_ttls(bytes, now_ms));
    } else {
        cx.history().log.append_raw(bytes);
    }
    cx.stream_mut().database = database;
    if !cx.replication().is_link_starved {
        cx.replication().shared.progress_ms.store(cx.now().mono_ms(), Relaxed);
    }
    log_grew(cx);
}

/// Closes the link if its last command failed in a way that requires it, and excludes that command
/// from the replication offset. Returns whether it did.
#[inline]
pub fn break_link_after_error<C: Context>(cx: &mut C, connection: &mut Connection<C>) -> bool {
    if !connection.kind().link().is_some_and(PrimaryLink::is_streaming) {
        return false;
    }
    let Some(error) = take_fatal(cx, false, || connection.last_command() == "exec") else {
        return false;
    };
    if let Some(link) = connection.kind_mut().link_mut() {
        link.cursor.handle_failure();
    }
    break_link(cx, connection, &error.reason);
    forget_history_if_partial(cx, &error);
    true
}

/// Forces a full sync if the data matches no offset after `error`.
fn forget_history_if_partial(cx: &mut impl Context, error: &FatalError) {
    if error.is_partial {
        ringfort_server::warning!(
            "A transaction or batch was applied only in part. A full sync is required."
        );
        lose_data(&cx.replication().shared);
        update_follower(cx, |follower, now_ms| follower.handle_partial_write(now_ms));
    }
}

/// Records that the data matches no offset of any history, so that only a full sync can follow.
fn lose_data(shared: &LinksShared) {
    shared.history.update(|history| history.lose_data(ringfort_process::random::replid()));
    shared.synchronous.machine().handle_data_lost();
}

/// Logs the first command of this link that is skipped.
pub fn note_skipped(connection: &mut Connection<impl Context>, name: &str) {
    if let Some(link) = connection.kind_mut().link_mut()
        && !link.has_skipped
    {
        link.has_skipped = true;
        ringfort_server::notice!(
            "Skipping '{name}' in the primary's stream because it changes no data. Further skipped \
             commands are not logged"
        );
    }
}

/// Returns whether no further command of the primary's stream may start now.
#[inline]
pub fn is_stream_held(cx: &impl Context) -> bool {
    // A promotion or a shutdown waits for the link's last commands, and a failing disk would block
    // it. Those commands add little to the AOF's backlog, so they run once the node has stopped
    // following.
    cx.holds().forbid(Actions::STREAM_INTAKE)
        && (cx.holds().forbid(Actions::STREAM) || cx.replication().shared.follower().is_following())
}

/// Runs the link's buffered input, which a hold may have delayed until now.
pub fn resume_link(cx: &mut impl Context) {
    if let Some(index) = cx.replication().link_index {
        cx.server_mut().connections_mut().resume(index);
    }
}

/// Keeps the record of synchronous replication that a REPLCONF GETACK may carry, until it is
/// logged.
pub fn take_record(cx: &mut impl Context, args: &Args) {
    if let Some(text) = args.get(2)
        && args.is(1, "getack")
        && let Some(record) = Record::decode(text)
    {
        cx.replication_mut().records.push(record);
    }
}

/// Records a REPLCONF GETACK from the primary. It is answered once the preceding commands have
/// been applied.
pub fn acknowledge(connection: &mut Connection<impl Context>) {
    if let Some(link) = connection.kind_mut().link_mut() {
        link.cursor.handle_getack();
    }
}

/// Reports the newly synced AOF offset to the primary, if this worker has the link.
pub fn acknowledge_sync(cx: &mut impl Context) {
    let Some(index) = cx.replication().link_index else { return };
    let (replication, server) = cx.replication_and_server();
    let link = server.connection(index).and_then(|connection| connection.kind_mut().link_mut());
    if let Some(link) = link.filter(|link| link.is_streaming()) {
        push_ack(&mut link.output, &replication.shared);
        server.list_dirty(index);
    }
}

/// Closes the link to the primary, and logs `reason`, because its stream cannot be applied. The
/// data and the replication offset stay unchanged.
pub fn break_link<C: Context>(cx: &mut C, connection: &mut Connection<C>, reason: &str) {
    log_broken_stream(&cx.replication().shared, reason);
    update_follower(cx, |follower, now_ms| follower.handle_fault(reason, now_ms));
    if let Some(link) = connection.kind_mut().link_mut() {
        link.is_broken = true;
        update_follower(cx, |follower, _| follower.handle_failed_command());
    }
    connection.close_after_reply();
    cx.server_mut().mark_dirty(connection.index(), connection);
}

fn log_broken_stream(shared: &LinksShared, reason: &str) {
    ringfort_server::event!(
        Sync,
        Warning,
        "{} This replica cannot follow its master's replication stream: {reason}",
        log_text::CRITICAL
    );
    shared.counters.unknown_commands.fetch_add(1, Relaxed);
}

/// Returns the main connection's link, unless it is being served now.
fn main_link(cx: &mut impl Context) -> Option<&mut PrimaryLink> {
    let index = cx.replication().link_index?;
    cx.server_mut().connection(index)?.kind_mut().link_mut()
}

/// Appends a REPLCONF ACK to `output`, with the synced offset (FACK) if there is an AOF.
fn push_ack(output: &mut Vec<u8>, shared: &LinksShared) {
    let mut applied = shared.history.log.end();
    let synced = shared.persistence.aof().synced();
    if shared.synchronous.is_member() && shared.synchronous.machine().acknowledges_only_synced() {
        applied = applied.min(synced.unwrap_or(0));
    }
    let applied = applied.to_string();
    let synced = synced.map(|synced| synced.to_string());
    let mut words = vec!["REPLCONF", "ACK", &applied];
    words.extend(synced.iter().flat_map(|synced| ["FACK", synced]));
    if shared.has_older_replica.load(Relaxed) {
        words.extend([OLDER_REPLICA, "1"]);
    }
    write_command(output, words.into_iter().map(str::as_bytes));
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Node;

    impl Peers for Node {
        type Link = PrimaryLink;
        type Replica = ();
        type PendingReplies = ();
    }

    /// Regression: an acknowledgement queued while a send is in flight must go out with the next
    /// send, and not be discarded with the replies.
    #[test]
    fn ack_queued_during_a_send_goes_out_with_the_next_send() {
        let mut connection = Connection::<Node>::detached();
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
