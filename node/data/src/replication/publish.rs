//! The node's own commands in the replication log, and trimming the log. The engine appends the
//! writes of clients.
//!
//! **Lifetime of the log.** It starts with the first full sync, the first slot migration to another
//! node, or the loading of an RDB file with a replication offset. On a primary without replicas it
//! ends after `repl-backlog-ttl` (`cron`).

use std::sync::atomic::Ordering::Relaxed;

use ringfort_core::propagation::commands::PropagatedCommands;
use ringfort_resp::args::{Args, OwnedArgs};
use ringfort_server::lock;
use ringfort_server::tasks::call_on;

use crate::replication::synchronous::commit;
use crate::throttle;
use crate::worker::Worker;

/// Appends `propagated` to the replication log without MULTI and EXEC: writes that need not be
/// atomic, or writes to slots still being imported. Does nothing if this node has become a
/// replica meanwhile, because the log then belongs to the primary.
pub fn publish_apart(worker: &mut Worker, propagated: &PropagatedCommands) {
    if !propagated.is_empty() && worker.keyspace().propagated.enabled {
        worker.node().shared.history.log.append_propagated(propagated.runs());
        log_grew(worker);
    }
}

/// Wakes the workers that send the replication log to replicas after an append, and trims the
/// backlog if enough has been added.
pub fn log_grew(worker: &mut Worker) {
    /// The backlog may exceed its configured size by this many bytes.
    const TRIM_BYTES: u64 = 256 << 10;
    wake_readers(worker);
    throttle::update_pressure(worker);
    let end = worker.node().shared.history.log.end();
    worker.node_mut().replication.log_written_to = end;
    if end.wrapping_sub(worker.node().replication.log_trimmed_at) > TRIM_BYTES {
        worker.node_mut().replication.log_trimmed_at = end;
        trim_backlog(worker);
    }
}

/// Trims the backlog to its configured size. Data that the slowest replica retains anyway stays
/// available, since it may spare another replica a full sync.
pub fn trim_backlog(worker: &Worker) {
    let shared = &worker.node().shared;
    let slowest = shared.replication.replicas().iter().map(|it| it.position.load(Relaxed)).min();
    let transfers = lock(&shared.replication.transfers);
    let slowest = transfers.iter().map(|it| it.replica.position.load(Relaxed)).chain(slowest).min();
    drop(transfers);
    let slowest = slowest.into_iter().chain(commit::retained_offset(worker)).min();
    let backlog_bytes = worker.node().config.replication.repl_backlog_size_bytes as u64;
    match slowest {
        Some(slowest) => shared.history.log.trim_before(slowest, backlog_bytes),
        None => shared.history.log.trim(backlog_bytes),
    }
}

/// Appends a command that touches no key, such as PUBLISH, to the replication log after this
/// worker's pending writes. Does nothing if propagation is off.
pub fn replicate_keyless(worker: &mut Worker, args: &Args) {
    if !worker.keyspace().propagated.enabled {
        return;
    }
    let mut command = PropagatedCommands::default();
    command.enabled = true;
    command.verbatim(0, args);
    worker.publish_propagated();
    for (_, bytes) in command.iter() {
        append_keyless(worker, bytes);
    }
}

/// Replicates CLUSTER SETSLOT, so that a promoted replica knows which slots are migrating. Does
/// nothing unless all replicas support it.
pub fn replicate_set_slot(worker: &mut Worker, args: &Args) {
    let takes_it = {
        let replicas = worker.node().shared.replication.replicas();
        !replicas.is_empty() && replicas.iter().all(|replica| replica.reads_open_slots)
    };
    if takes_it {
        replicate_keyless(worker, args);
    }
}

/// Sends CLUSTER SETSLOT for each migrating or importing slot to all replicas again, because a
/// replica that has just finished a full sync does not know these states.
pub fn repeat_open_slots(worker: &mut Worker) {
    let control = worker.node().cluster.as_ref().map(|cluster| cluster.control);
    let Some(control) = control.filter(|_| !worker.node().shared.history.is_replica()) else {
        return;
    };
    let handle = worker.server().handle();
    worker.server_mut().spawn(async move {
        let open = call_on(&handle, control, |control| control.open_slots()).await;
        let mut worker = handle.borrow_mut();
        for words in open {
            replicate_set_slot(
                &mut worker,
                &OwnedArgs::new(words.iter().map(String::as_bytes)).args(),
            );
        }
    });
}

/// Appends a keyless command to the log: PING, GETACK or a slot migration notice. These can
/// occur while writes are paused and the replication offset must not advance
/// ([`holds_stream`](ringfort_server::pause::Pause::holds_stream)): a Redis replica takes over
/// only at exactly the announced offset, and a saved file must not be behind the replicas. They
/// are then buffered until the pause ends, and dropped if this node is a replica by then. All
/// keyless commands go through here, unless the sender has paused the stream itself.
pub fn append_keyless(worker: &mut Worker, command: &[u8]) {
    if worker.server().pause().holds_stream() {
        worker.node_mut().replication.held.extend_from_slice(command);
        return;
    }
    append_during_pause(worker, command);
}

/// Like [`append_keyless`], even while the stream is paused.
pub fn append_during_pause(worker: &mut Worker, command: &[u8]) {
    // The node may have been demoted while the caller waited, and the log is then its primary's.
    if !worker.keyspace().settings.is_replica {
        worker.node().shared.history.log.append_keyless(command);
        log_grew(worker);
    }
}

/// Appends the commands that [`append_keyless`] has buffered, if the stream is no
/// longer paused. Call this when a pause changes.
pub fn append_held(worker: &mut Worker) {
    if worker.node().replication.held.is_empty() || worker.server().pause().holds_stream() {
        return;
    }
    let held = std::mem::take(&mut worker.node_mut().replication.held);
    // A replica never appends its own commands.
    if !worker.node().shared.history.is_replica() {
        append_keyless(worker, &held);
    }
}

/// Wakes the other workers that send the log to replicas.
fn wake_readers(worker: &Worker) {
    for (other, readers) in worker.node().shared.replication.readers.iter().enumerate() {
        if other != worker.server().id() && readers.load(Relaxed) > 0 {
            worker.server().mailbox().waker_of(other).wake();
        }
    }
}
