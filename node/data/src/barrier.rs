//! Drives a worker's [output barrier](ringfort_replication::barrier) from the AOF and the quorum.
//!
//! Held output counts as a send in flight. The connection's later replies queue behind it, within
//! the usual limits on output, and the client cannot move to another worker.
//!
//! If the AOF or the quorum fails, the writes can be neither acknowledged nor undone. Their clients
//! get an error that says so, and are closed.

use ringfort_net::Token;
use ringfort_replication::barrier::Until;
use ringfort_server::Role;

use crate::replication::ack::wake_ack_waiters;
use crate::replication::link::acknowledge_sync;
use crate::replication::synchronous::gate::{self, Failure, Verdict};
use crate::worker::{Connection, DataNode, Worker};

pub struct HeldOutput {
    token: Token,
    bytes: Vec<u8>,
    /// The position of the first reply that a failure replaces.
    start: usize,
}

/// Returns `bytes` if they may be sent now, and otherwise holds them.
#[inline(always)]
pub fn keep_output(
    worker: &mut Worker,
    connection: &mut Connection,
    mut bytes: Vec<u8>,
    writes: bool,
) -> Option<Vec<u8>> {
    let is_gated = worker.node().replication.gate.has_marks();
    let verdict = if is_gated { gate::decide(worker, connection, writes) } else { None };
    if verdict.is_none() && !writes {
        return Some(bytes);
    }
    if let Some(insertions) = connection.take_sent_insertions() {
        insertions.copy_into(&mut bytes);
    }
    if let Some(Verdict::Fail { start, reason }) = verdict {
        bytes = gate::fail(worker, connection, bytes, start, reason);
    }
    let DataNode { barrier, persistence, .. } = worker.node_mut();
    let token = connection.token();
    if let Some(Verdict::Hold { offset, until, start }) = verdict {
        barrier.hold(offset, until, HeldOutput { token, bytes, start });
    } else {
        let Some(offset) = persistence.aof.unstored_end() else { return Some(bytes) };
        barrier.hold(offset, Until::Written, HeldOutput { token, bytes, start: 0 });
        persistence.aof.note_held();
    }
    None
}

/// Stores the new part of the log, and sends the output that may leave. Runs before each flush.
#[inline]
pub fn advance(worker: &mut Worker) {
    let node = worker.node_mut();
    if node.replication.gate.is_open() {
        node.replication.gate.begin_flush(node.replication.log_written_to);
        if has_committed(node) {
            release_committed(worker);
        }
    }
    let (node, server, _) = worker.parts();
    if node.persistence.aof.refresh(&node.shared.persistence.append_only) {
        // Replies do not wait for an AOF that was closed.
        node.barrier.release_written(u64::MAX, |it| server.send_kept(it.token, it.bytes));
    }
    node.persistence.aof.store(&node.shared.history.log);
    if has_aof_news(node) {
        release_written(worker);
        if worker.node_mut().persistence.aof.poll_synced() {
            wake_ack_waiters(worker);
            acknowledge_sync(worker);
        }
    }
}

#[inline]
pub fn has_committed(node: &DataNode) -> bool {
    node.barrier.awaited().committed.is_some_and(|it| it <= node.shared.synchronous.commit.offset())
}

#[inline]
pub fn has_aof_news(node: &DataNode) -> bool {
    let held = node.barrier.awaited().written;
    node.persistence.aof.has_news(&node.shared.persistence.append_only, held)
}

#[inline(never)]
fn release_committed(worker: &mut Worker) {
    let (node, server, _) = worker.parts();
    let (committed, aof) = (node.shared.synchronous.commit.offset(), &node.persistence.aof);
    let send = |it: HeldOutput| server.send_kept(it.token, it.bytes);
    let unwritten = node.barrier.release_committed(committed, aof.stored(), send);
    (0..unwritten).for_each(|_| aof.note_held());
}

fn release_written(worker: &mut Worker) {
    let (node, server, _) = worker.parts();
    // In this order, no write that was stored before the failure gets the error.
    let (failure, stored) = (node.persistence.aof.failure(), node.persistence.aof.stored());
    node.barrier.release_written(stored, |it| server.send_kept(it.token, it.bytes));
    let Some(failure) = failure else { return };
    node.barrier.release_written(u64::MAX, |HeldOutput { token, mut bytes, .. }| {
        // Output to the primary remains valid, so only clients get the error.
        if let Some(index) = server.index_of(token)
            && let Some(connection) = server.connection(index)
            && connection.kind().is_client()
        {
            let text = format!(
                "-MISCONF Errors writing to the AOF file: {failure}. Commands without a reply may have taken effect\r\n"
            );
            bytes = text.into_bytes();
            connection.discard_output();
            connection.close_after_reply();
        }
        server.send_kept(token, bytes);
    });
}

/// Fails the output that is uncommitted and whose deadline is at most `now_ms`.
pub fn fail_uncommitted(worker: &mut Worker, now_ms: u64, reason: Failure) {
    if worker.node().barrier.next_deadline_ms().is_none_or(|it| it > now_ms) {
        return;
    }
    release_committed(worker);
    for HeldOutput { token, bytes, start } in worker.node_mut().barrier.take_overdue(now_ms) {
        let Some(index) = worker.server().index_of(token) else { continue };
        let Some(mut connection) = worker.server_mut().take_connection(index) else { continue };
        let bytes = gate::fail(worker, &mut connection, bytes, start, reason);
        worker.server_mut().put_connection(index, connection);
        match bytes.is_empty() {
            true => worker.close_connection(index),
            false => worker.server_mut().send_kept(token, bytes),
        }
    }
}
