//! A core's part: replies that wait until what they tell of is stored, and those who wait for a sync.
//!
//! Replies wait as a send that has not begun: what the connection is answered next comes behind them. Connections that have only read
//! are not held up.
//!
//! When the file fails, writes that have run and are not stored can be neither confirmed nor taken back. Their connections get an error
//! that says so in place of all that they are owed, and are closed.

use std::collections::VecDeque;
use std::sync::Arc;

use ringfort_net::Token;

use super::super::lock;
use super::{AppendOnly, Appender};
use crate::data::core::{Connection, Core};

#[derive(Default)]
pub struct Kept {
    /// The one that the offsets below are of, and its [`AppendOnly::generation`].
    appender: Option<Arc<Appender>>,
    generation: u64,
    /// In the order of their offsets.
    replies: VecDeque<Reply>,
    /// The end of the log when this core last looked, which was behind all that its replies of this round tell of.
    log_end: u64,
    /// Somebody waits until the log is on the disk up to here, and knows how far it was.
    awaited: Option<u64>,
    synced_seen: Option<u64>,
}

struct Reply {
    /// It may leave when the log is stored up to here.
    offset: u64,
    token: Token,
    bytes: Vec<u8>,
}

impl Kept {
    /// Whether somebody need not wait any more.
    #[inline]
    pub fn has_news(&self, file: &AppendOnly) -> bool {
        let Some(appender) = &self.appender else { return false };
        let may_leave = |first: &Reply| appender.stored() >= first.offset || appender.is_stuck();
        self.replies.front().is_some_and(may_leave)
            || self.awaited.is_some() && appender.synced() != self.synced_seen
            || self.generation != file.generation()
    }

    /// The same for `core` when others know that it is about to sleep. Later news wakes it.
    pub fn has_news_or_waits(&self, file: &AppendOnly, core: usize) -> bool {
        if let Some(appender) = &self.appender
            && (!self.replies.is_empty() || self.awaited.is_some())
        {
            appender.wait(core);
        }
        self.has_news(file)
    }
}

impl Core {
    /// At the end of a round: what the log has more is stored, and those go on who waited for that.
    #[inline]
    pub fn serve_append_only(&mut self) {
        if self.replication.kept.generation != self.shared.replication.append_only.generation() {
            self.change_appender();
        }
        self.store_log();
        if self.replication.kept.has_news(&self.shared.replication.append_only) {
            self.send_stored_replies();
            self.tell_of_sync();
        }
    }

    #[inline]
    pub fn store_log(&mut self) {
        let kept = &mut self.replication.kept;
        if let Some(appender) = &kept.appender {
            kept.log_end = self.shared.replication.log.end();
            appender.store(kept.log_end);
        }
    }

    /// Keeps the replies of a connection that has written, if they have to wait.
    #[inline]
    pub fn keep_replies(&mut self, connection: &Connection, bytes: Vec<u8>) -> Option<Vec<u8>> {
        let kept = &mut self.replication.kept;
        let Some(appender) = kept.appender.as_ref().filter(|it| it.stored() < kept.log_end) else {
            return Some(bytes);
        };
        kept.replies.push_back(Reply { offset: kept.log_end, token: connection.token, bytes });
        appender.gather.note_kept();
        None
    }

    /// WAITAOF and the primary are told of each sync, until all that the log has now is on the disk.
    pub fn await_sync(&mut self) {
        self.replication.kept.awaited = Some(self.shared.replication.log.end());
    }

    #[cold]
    fn change_appender(&mut self) {
        let (file, kept) = (&self.shared.replication.append_only, &mut self.replication.kept);
        let appender = lock(&file.appender);
        (kept.appender, kept.generation) = (appender.clone(), file.generation());
        drop(appender);
        kept.synced_seen = None;
        kept.replies.drain(..).for_each(|reply| self.server.send_kept(reply.token, reply.bytes));
    }

    fn send_stored_replies(&mut self) {
        let Kept { appender: Some(appender), replies, .. } = &mut self.replication.kept else {
            return;
        };
        let failure = appender.failure().filter(|_| appender.is_stuck());
        let stored = appender.stored();
        let count = replies.partition_point(|reply| reply.offset <= stored);
        replies.drain(..count).for_each(|reply| self.server.send_kept(reply.token, reply.bytes));
        let Some(failure) = failure else { return };
        for mut reply in replies.drain(..) {
            let index = self.server.index_of(reply.token);
            // What a primary is told is true all the same.
            if let Some(connection) = index.and_then(|index| self.server.connection(index))
                && connection.purpose.is_client()
            {
                let text = format!(
                    "-MISCONF Errors writing to the AOF file: {failure}. Commands without a reply may have taken effect\r\n"
                );
                reply.bytes = text.into_bytes();
                connection.output.clear();
                connection.close_after_reply = true;
            }
            self.server.send_kept(reply.token, reply.bytes);
        }
    }

    fn tell_of_sync(&mut self) {
        let kept = &mut self.replication.kept;
        let synced = kept.appender.as_ref().and_then(|appender| appender.synced());
        if kept.awaited.is_some() && std::mem::replace(&mut kept.synced_seen, synced) != synced {
            kept.awaited.take_if(|awaited| synced >= Some(*awaited));
            self.wake_ack_waiters();
            self.acknowledge_sync();
        }
    }
}
