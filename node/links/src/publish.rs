//! The node's own commands in the replication log, and trimming the log. The engine appends the
//! writes of clients.
//!
//! **Lifetime of the log.** It starts with the first full sync, the first slot migration to another
//! node, or the loading of an RDB file with a replication offset. On a primary without replicas it
//! ends after `repl-backlog-ttl` (`maintenance`).

use std::sync::atomic::Ordering::Relaxed;

use ringfort_core::propagation::commands::PropagatedCommands;
use ringfort_resp::args::Args;
use ringfort_server::holds::Actions;
use ringfort_server::lock;
use ringfort_store::number_set::NumberSet;

use crate::synchronous::commit;
use crate::{Context, pressure};

/// Appends `propagated` to the replication log without MULTI and EXEC: writes that need not be
/// atomic, or writes to slots still being imported. Does nothing if this node has become a
/// replica meanwhile, because the log then belongs to the primary.
pub fn publish_apart(cx: &mut impl Context, propagated: &PropagatedCommands) {
    if !propagated.is_empty() && cx.keyspace().propagated.enabled {
        cx.history().log.append_propagated(propagated.runs());
        log_grew(cx);
    }
}

/// Wakes the workers that send the replication log to replicas after an append, and trims the
/// backlog if enough has been added.
pub fn log_grew(cx: &mut impl Context) {
    /// The backlog may exceed its configured size by this many bytes.
    const TRIM_BYTES: u64 = 256 << 10;
    wake_readers(cx);
    pressure::update(cx);
    let end = cx.history().log.written_end();
    cx.replication_mut().log_written_to = end;
    let trimmed_at = &cx.replication().shared.log_trimmed_at;
    if end.abs_diff(trimmed_at.load(Relaxed)) > TRIM_BYTES {
        trimmed_at.store(end, Relaxed);
        trim_backlog(cx);
    }
}

/// Trims the backlog to its configured size. Data that the slowest replica retains anyway stays
/// available, since it may spare another replica a full sync.
pub fn trim_backlog(cx: &impl Context) {
    let shared = &cx.replication().shared;
    let slowest = shared.replicas().iter().map(|replica| replica.position.load(Relaxed)).min();
    let transfers = lock(&shared.transfers);
    let slowest = transfers
        .iter()
        .map(|transfer| transfer.replica.position.load(Relaxed))
        .chain(slowest)
        .min();
    drop(transfers);
    let slowest = slowest.into_iter().chain(commit::retained_offset(cx)).min();
    let backlog_bytes = cx.config().replication.repl_backlog_size_bytes as u64;
    match slowest {
        Some(slowest) => shared.history.log.trim_before(slowest, backlog_bytes),
        None if may_replicas_return(cx) => shared.history.log.trim(backlog_bytes),
        None => shared.history.log.trim(backlog_bytes.min(UNUSED_BACKLOG_BYTES)),
    }
}

/// The default size. It bounds the backlog of a node that has a log only for its AOF.
const UNUSED_BACKLOG_BYTES: u64 = 1 << 20;

fn may_replicas_return(cx: &impl Context) -> bool {
    let shared = &cx.replication().shared;
    if shared.was_backlog_needed.load(Relaxed) || !cx.config().persistence.appendonly {
        return true;
    }
    // A restarted primary does not know whether it had replicas.
    let has_restarted = shared.history.identity().replid2().is_some();
    shared.history.is_replica() || has_restarted && !has_backlog_expired(cx)
}

/// Whether the backlog has been unneeded for `repl-backlog-ttl`.
pub(crate) fn has_backlog_expired(cx: &impl Context) -> bool {
    let ttl_ms = (cx.config().replication.repl_backlog_ttl_seconds as u64).saturating_mul(1000);
    let idle_since_ms = cx.replication().shared.idle_since_ms.load(Relaxed);
    let idle_ms = cx.now().mono_ms().saturating_sub(idle_since_ms);
    idle_since_ms != 0 && ttl_ms != 0 && idle_ms >= ttl_ms
}

/// Appends a command that touches no key, such as PUBLISH, to the replication log after this
/// worker's pending writes. Does nothing if propagation is off.
pub fn replicate_keyless(cx: &mut impl Context, args: &Args) {
    if !cx.keyspace().propagated.enabled {
        return;
    }
    let mut command = PropagatedCommands::default();
    command.enabled = true;
    command.verbatim(0, args);
    cx.publish_propagated();
    for (_, bytes) in command.iter() {
        append_keyless(cx, bytes);
    }
}

/// Replicates CLUSTER SETSLOT, so that a promoted replica knows which slots are migrating. Does
/// nothing unless all replicas support it.
pub fn replicate_set_slot(cx: &mut impl Context, args: &Args) {
    let is_supported = {
        let replicas = cx.replication().shared.replicas();
        !replicas.is_empty() && replicas.iter().all(|replica| replica.reads_open_slots)
    };
    if is_supported {
        replicate_keyless(cx, args);
    }
}

/// Appends a keyless command to the log: PING, GETACK or a slot migration notice. These can
/// occur while writes are paused and the replication offset must not advance
/// ([`Actions::APPEND`]): a Redis replica takes over only at exactly the announced offset, and a
/// saved file must not be behind the replicas. They are then buffered until the pause ends, and
/// dropped if this node is a replica by then. All keyless commands go through here, unless the
/// sender has paused the stream itself.
pub fn append_keyless(cx: &mut impl Context, command: &[u8]) {
    if cx.holds().forbid(Actions::APPEND) {
        cx.replication_mut().held.extend_from_slice(command);
        return;
    }
    append_during_pause(cx, command);
}

/// Like [`append_keyless`], even while the stream is paused.
pub fn append_during_pause(cx: &mut impl Context, command: &[u8]) {
    // The node may have been demoted while the caller waited, and the log is then its primary's.
    if !cx.keyspace().settings.is_replica {
        cx.history().log.append_keyless(command);
        log_grew(cx);
    }
}

/// Appends the commands that [`append_keyless`] has buffered, unless a hold still forbids that.
pub fn append_held(cx: &mut impl Context) {
    if cx.replication().held.is_empty() || cx.holds().forbid(Actions::APPEND) {
        return;
    }
    let held = std::mem::take(&mut cx.replication_mut().held);
    // A replica never appends its own commands.
    if !cx.history().is_replica() {
        append_keyless(cx, &held);
    }
}

/// Wakes the other workers that send the log to replicas.
fn wake_readers(cx: &impl Context) {
    let words = cx.replication().shared.readers.each_ref().map(|word| word.load(Relaxed));
    for other in NumberSet::from_words(words).iter().filter(|other| *other != cx.id()) {
        cx.waker_of(other).wake();
    }
}
