//! A worker's side of the AOF: holds back replies until their writes are stored, and notifies
//! commands that wait for a sync.
//!
//! A held reply counts as a pending send, so the connection's later replies queue behind it.
//! Connections that have only read are not delayed.
//!
//! When the AOF fails, writes that have run but are not stored can be neither acknowledged nor
//! undone. Their connections get an error that says so instead of their pending replies, and are
//! closed.

use std::collections::VecDeque;
use std::sync::Arc;

use ringfort_net::Token;
use ringfort_server::lock;

use crate::persistence::Dependents;
use crate::persistence::append_only::{AppendOnly, Appender};
use crate::worker::{Connection, DataNode, Worker};

#[derive(Default)]
pub struct HeldReplies {
    /// This worker's cached AOF appender, which its held replies wait for, or `None` without an
    /// AOF. The next field is its [`AppendOnly::generation`].
    appender: Option<Arc<Appender>>,
    generation: u64,
    /// The replies held back until the AOF has their writes, ordered by replication log offset.
    replies: VecDeque<Reply>,
    /// The end of the replication log when this worker last checked. It covers all writes answered
    /// in this event loop iteration.
    log_end: u64,
    /// The replication log offset whose fsync to the AOF a WAITAOF client or the primary is waiting
    /// for, if any. `synced_seen` is the last synced offset reported to them.
    awaited: Option<u64>,
    synced_seen: Option<u64>,
}

struct Reply {
    /// The reply may be sent once the AOF has stored the replication log up to this offset.
    offset: u64,
    token: Token,
    bytes: Vec<u8>,
}

impl HeldReplies {
    /// Returns whether new writes must wait for the AOF. If that is failing, they are refused instead.
    #[inline]
    pub fn delays_writes(&self) -> bool {
        self.appender.as_ref().is_some_and(|it| it.is_far_behind() && !it.is_failing())
    }

    /// Returns whether the AOF has made work for this worker: a held reply can be released, an
    /// awaited fsync has advanced, or the appender has changed.
    #[inline]
    pub fn has_news(&self, file: &AppendOnly) -> bool {
        let Some(appender) = &self.appender else { return false };
        let may_leave = |first: &Reply| appender.stored() >= first.offset || appender.is_stuck();
        self.replies.front().is_some_and(may_leave)
            || self.awaited.is_some() && appender.synced() != self.synced_seen
            || self.generation != file.generation()
    }

    /// Returns whether the AOF has made work for a worker that has announced it is about to sleep;
    /// see [`HeldReplies::has_news`]. If replies or an fsync are awaited, also registers `worker`
    /// to be woken by later progress.
    pub fn has_news_or_waits(&self, file: &AppendOnly, worker: usize) -> bool {
        if let Some(appender) = &self.appender
            && (!self.replies.is_empty() || self.awaited.is_some() || appender.is_far_behind())
        {
            appender.wait(worker);
        }
        self.has_news(file)
    }
}

/// Writes the new part of the replication log to the AOF, or has its writer thread do so. Then
/// releases the replies whose writes are stored, and notifies WAITAOF clients and the primary
/// of fsyncs. Runs at the end of each event loop iteration.
#[inline]
pub fn serve_append_only(worker: &mut Worker) {
    if worker.node().persistence.kept.generation
        != worker.node().shared.persistence.append_only.generation()
    {
        change_appender(worker);
    }
    store_log(worker);
    if worker.node().persistence.kept.has_news(&worker.node().shared.persistence.append_only) {
        send_stored_replies(worker);
        notify_synced(worker);
    }
}

#[inline]
pub fn store_log(worker: &mut Worker) {
    let node = worker.node_mut();
    let kept = &mut node.persistence.kept;
    if let Some(appender) = &kept.appender {
        kept.log_end = node.shared.history.log.end();
        appender.store(kept.log_end);
    }
}

/// Holds back `bytes`, the replies to a connection that has written, until the AOF has its
/// writes. Returns them if they can be sent now, and `None` if they are held.
#[inline]
pub fn keep_replies(
    worker: &mut Worker,
    connection: &Connection,
    bytes: Vec<u8>,
) -> Option<Vec<u8>> {
    let kept = &mut worker.node_mut().persistence.kept;
    let Some(appender) = kept.appender.as_ref().filter(|it| it.stored() < kept.log_end) else {
        return Some(bytes);
    };
    kept.replies.push_back(Reply { offset: kept.log_end, token: connection.token(), bytes });
    appender.gather.note_kept();
    None
}

/// Sends replies that were held back for another reason, once the AOF has the log up to `offset`.
pub fn send_when_stored(worker: &mut Worker, token: Token, offset: u64, bytes: Vec<u8>) {
    let kept = &mut worker.node_mut().persistence.kept;
    let Some(appender) = kept.appender.as_ref().filter(|it| it.stored() < offset) else {
        return worker.server_mut().send_kept(token, bytes);
    };
    let at = kept.replies.partition_point(|reply| reply.offset <= offset);
    kept.replies.insert(at, Reply { offset, token, bytes });
    appender.gather.note_kept();
}

/// Arranges for WAITAOF clients and the primary to be notified of each AOF fsync, until the
/// current end of the replication log is synced.
pub fn await_sync(worker: &mut Worker) {
    worker.node_mut().persistence.kept.awaited = Some(worker.node().shared.history.log.end());
}

#[cold]
fn change_appender(worker: &mut Worker) {
    let (node, server, _) = worker.parts();
    let (file, kept) = (&node.shared.persistence.append_only, &mut node.persistence.kept);
    let appender = lock(&file.appender);
    (kept.appender, kept.generation) = (appender.clone(), file.generation());
    drop(appender);
    kept.synced_seen = None;
    kept.replies.drain(..).for_each(|reply| server.send_kept(reply.token, reply.bytes));
}

fn send_stored_replies(worker: &mut Worker) {
    let (node, server, _) = worker.parts();
    let HeldReplies { appender: Some(appender), replies, .. } = &mut node.persistence.kept else {
        return;
    };
    let failure = appender.failure().filter(|_| appender.is_stuck());
    let stored = appender.stored();
    let count = replies.partition_point(|reply| reply.offset <= stored);
    replies.drain(..count).for_each(|reply| server.send_kept(reply.token, reply.bytes));
    let Some(failure) = failure else { return };
    for mut reply in replies.drain(..) {
        let index = server.index_of(reply.token);
        // Output to the primary remains valid, so only clients get the error.
        if let Some(connection) = index.and_then(|index| server.connection(index))
            && connection.kind().is_client()
        {
            let text = format!(
                "-MISCONF Errors writing to the AOF file: {failure}. Commands without a reply may have taken effect\r\n"
            );
            reply.bytes = text.into_bytes();
            connection.discard_output();
            connection.close_after_reply();
        }
        server.send_kept(reply.token, reply.bytes);
    }
}

fn notify_synced(worker: &mut Worker) {
    let kept = &mut worker.node_mut().persistence.kept;
    let synced = kept.appender.as_ref().and_then(|appender| appender.synced());
    if kept.awaited.is_some() && std::mem::replace(&mut kept.synced_seen, synced) != synced {
        kept.awaited.take_if(|awaited| synced >= Some(*awaited));
        DataNode::on_aof_synced(worker);
    }
}
