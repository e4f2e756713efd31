//! Drives a worker's [output barrier](ringfort_replication::barrier) from the AOF and the quorum.
//!
//! Held output counts as a send in flight. The connection's later replies queue behind it, within
//! the usual limits on output, and the client cannot move to another worker.
//!
//! If the AOF or the quorum fails, the writes can be neither acknowledged nor undone. Their clients
//! get an error that says so, and are closed.

use ringfort_commands::table::Command;
use ringfort_config::AppendFsync;
use ringfort_net::{Ticks, Token};
use ringfort_persistence::append_only::{AofProgress, wait_for_local_writes};
use ringfort_replication::barrier::Until;
use ringfort_server::{Connection, Server, WaitCause};

use crate::ack::wake_ack_waiters;
use crate::link::acknowledge_sync;
use crate::serve::has_log_to_send;
use crate::synchronous::commit;
use crate::synchronous::gate::{self, Failure, Verdict};
use crate::{Context, Replication};

/// A connection's replies that wait for the AOF or for a commit.
pub struct HeldOutput {
    token: Token,
    bytes: Vec<u8>,
    /// The position of the first reply that a failure replaces.
    start: usize,
    since: Ticks,
}

impl HeldOutput {
    /// Sends the output. Its whole wait counts for `cause`, which has ended last.
    fn send(self, server: &mut Server<impl Context>, cause: WaitCause) {
        server.note_wait(cause, self.since, self.token);
        server.send_kept(self.token, self.bytes);
    }
}

/// Applies the worker's configuration. Call this at startup and after each change.
pub fn configure(cx: &mut impl Context) {
    let persistence = &cx.config().persistence;
    let syncs_each_write = persistence.appendonly && persistence.appendfsync == AppendFsync::Always;
    cx.replication_mut().gate.set_syncs_each_write(syncs_each_write);
}

/// With `appendfsync always`, a client must not see a write that a crash can still lose. So the
/// reply to a command that reads data waits for the AOF, like that to a write.
#[inline(never)]
pub fn note_read<C: Context>(cx: &C, connection: &mut Connection<C>, command: &Command) {
    if is_exempt(cx) {
        return;
    }
    let reads = connection.session().runs_any(command, |command| command.spec.uses_data());
    connection.note_writes(false, reads);
}

/// A replica's crash loses no write of its primary. A failing AOF would keep all reads from being
/// answered.
fn is_exempt(cx: &impl Context) -> bool {
    cx.keyspace().settings.is_replica || cx.persistence().aof().is_stuck()
}

/// Returns whether output that reveals a write must wait for its fsync.
pub fn awaits_fsync(cx: &impl Context) -> bool {
    cx.replication().gate.syncs_each_write() && !is_exempt(cx)
}

/// Makes a subscriber's output wait for the write that a message or keyspace event announces.
pub fn note_message(cx: &mut impl Context, subscriber: Token) {
    let Some(index) = cx.server().index_of(subscriber) else { return };
    if cx.replication().gate.is_open() {
        gate::note_message(cx, index, subscriber);
    }
    let awaits_fsync = awaits_fsync(cx);
    if let Some(connection) = cx.server_mut().connection(index) {
        connection.note_writes(false, awaits_fsync);
    }
}

/// Returns `bytes` if they may be sent now, and otherwise holds them.
#[inline(always)]
pub fn keep_output<C: Context>(
    cx: &mut C,
    connection: &mut Connection<C>,
    mut bytes: Vec<u8>,
    writes: bool,
) -> Option<Vec<u8>> {
    let is_gated = cx.replication().gate.has_dependencies();
    let verdict = if is_gated { gate::decide(cx, connection, writes) } else { None };
    let is_local = writes && needs_rewrite(cx, connection);
    let is_unstored = writes && cx.persistence().aof().unstored_end().is_some();
    if verdict.is_none() && !is_unstored && !is_local {
        return Some(bytes);
    }
    if let Some(insertions) = connection.take_sent_insertions() {
        insertions.copy_into(&mut bytes);
    }
    if verdict.is_none() && is_local {
        send_after_rewrite(cx, connection.token(), bytes);
        return None;
    }
    if let Some(Verdict::Fail { start, reason }) = verdict {
        bytes = gate::fail(cx, connection, bytes, start, reason);
    }
    let token = connection.token();
    let since = Ticks::now();
    if let Some(Verdict::Hold { offset, until, start }) = verdict {
        cx.replication_mut().barrier.hold(offset, until, HeldOutput { token, bytes, start, since });
    } else {
        let Some(offset) = cx.persistence().aof().unstored_end() else { return Some(bytes) };
        cx.replication_mut().barrier.hold(
            offset,
            Until::Written,
            HeldOutput { token, bytes, start: 0, since },
        );
        cx.persistence().aof().note_held();
    }
    None
}

/// Returns whether a write of this connection must be on disk before its reply, but is not in the log.
#[inline]
fn needs_rewrite<C: Context>(cx: &C, connection: &Connection<C>) -> bool {
    cx.replication().gate.syncs_each_write()
        && cx.history().is_replica()
        && cx.history().has_local_writes()
        && connection.kind().is_client()
}

/// Holds the reply to a write on a writable replica until a rewrite has stored it.
#[cold]
fn send_after_rewrite(cx: &mut impl Context, token: Token, bytes: Vec<u8>) {
    let handle = cx.task_handle();
    cx.spawn(async move {
        let since = Ticks::now();
        let is_stored = wait_for_local_writes(&handle).await;
        let cx = &mut *handle.borrow_mut();
        cx.server_mut().note_wait(WaitCause::Aof, since, token);
        match is_stored {
            true => cx.server_mut().send_kept(token, bytes),
            false => send_failure(cx.server_mut(), token, bytes, "the rewrite has failed"),
        }
    });
}

/// Replaces a client's held output with an error, and closes its connection.
fn send_failure<C: Context>(server: &mut Server<C>, token: Token, mut bytes: Vec<u8>, cause: &str) {
    // Output to the primary remains valid, so only clients get the error.
    if let Some(index) = server.index_of(token)
        && let Some(connection) = server.connection(index)
        && connection.kind().is_client()
    {
        let text = format!(
            "-MISCONF Errors writing to the AOF file: {cause}. Commands without a reply may have taken effect\r\n"
        );
        bytes = text.into_bytes();
        connection.discard_output();
        connection.close_after_reply();
    }
    server.send_kept(token, bytes);
}

/// Stores the new part of the log, and sends the output that may leave. Runs before each flush.
#[inline]
pub fn advance(cx: &mut impl Context) {
    let replication = cx.replication_mut();
    if replication.gate.is_open() {
        replication.gate.begin_flush(replication.log_written_to);
        if has_committed(cx) {
            release_committed(cx);
        }
    }
    if cx.persistence_mut().aof_mut().refresh() {
        // Neither replies nor WAITAOF wait for an AOF that was closed.
        release_written_to(cx, u64::MAX);
        wake_ack_waiters(cx);
    }
    cx.persistence_mut().aof_mut().store();
    if has_aof_news(cx) {
        release_written(cx);
        if cx.persistence_mut().aof_mut().poll_synced() {
            commit::synced(cx);
            wake_ack_waiters(cx);
            acknowledge_sync(cx);
        }
    }
}

/// Returns whether there is output or log to send, so that the worker must not sleep.
#[inline]
pub fn has_work(cx: &impl Context) -> bool {
    has_log_to_send(cx) || has_committed(cx) || has_aof_news(cx)
}

/// Like [`has_work`], for worker `id`, which has announced that it will sleep. Also registers the
/// offsets that it waits for, so that later progress wakes it.
#[inline]
pub fn has_work_or_waits(replication: &Replication, aof: &AofProgress, id: usize) -> bool {
    let shared = &replication.shared;
    let awaited = replication.barrier.awaited();
    !replication.readers.is_empty() && shared.history.log.readable_end() != replication.log_end_seen
        || awaited
            .committed
            .is_some_and(|offset| shared.synchronous.commit.await_offset(id, offset))
        || aof.has_news_or_waits(awaited.written, id)
}

#[inline]
fn has_committed(cx: &impl Context) -> bool {
    let Replication { barrier, shared, .. } = cx.replication();
    barrier.awaited().committed.is_some_and(|offset| offset <= shared.synchronous.commit.offset())
}

#[inline]
fn has_aof_news(cx: &impl Context) -> bool {
    cx.persistence().aof().has_news(cx.replication().barrier.awaited().written)
}

#[inline(never)]
fn release_committed(cx: &mut impl Context) {
    let committed = cx.replication().shared.synchronous.commit.offset();
    let stored = cx.persistence().aof().stored();
    let (Replication { barrier, .. }, server) = cx.replication_and_server();
    let send = |held: HeldOutput| held.send(server, WaitCause::Quorum);
    let unwritten = barrier.release_committed(committed, stored, send);
    for _ in 0..unwritten {
        cx.persistence().aof().note_held();
    }
}

fn release_written_to(cx: &mut impl Context, offset: u64) {
    let (Replication { barrier, .. }, server) = cx.replication_and_server();
    barrier.release_written(offset, |held| held.send(server, WaitCause::Aof));
}

fn release_written(cx: &mut impl Context) {
    // Read the failure before the offset. Otherwise a write that is stored between the two reads,
    // just before the failure, would get the error.
    let failure = cx.persistence().aof().failure();
    let stored = cx.persistence().aof().stored();
    release_written_to(cx, stored);
    let Some(failure) = failure else { return };
    let (Replication { barrier, .. }, server) = cx.replication_and_server();
    barrier
        .release_written(u64::MAX, |held| send_failure(server, held.token, held.bytes, &failure));
}

/// Fails the output that is uncommitted and whose deadline is at most `now_ms`.
pub fn fail_uncommitted(cx: &mut impl Context, now_ms: u64, reason: Failure) {
    if cx.replication().barrier.next_deadline_ms().is_none_or(|deadline_ms| deadline_ms > now_ms) {
        return;
    }
    release_committed(cx);
    for held in cx.replication_mut().barrier.take_overdue(now_ms) {
        let HeldOutput { token, bytes, start, since } = held;
        cx.server_mut().note_wait(WaitCause::Quorum, since, token);
        let Some(index) = cx.server().index_of(token) else { continue };
        let Some(mut connection) = cx.server_mut().take_connection(index) else { continue };
        let bytes = gate::fail(cx, &mut connection, bytes, start, reason);
        cx.server_mut().put_connection(index, connection);
        match bytes.is_empty() {
            true => cx.close_connection(index),
            false => cx.server_mut().send_kept(token, bytes),
        }
    }
}
