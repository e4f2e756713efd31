//! Bounds the published messages and keyspace events that are on their way between threads.
//!
//! The bound is node-wide, because a message can be in many inboxes at once. While the
//! backlog is full, publishers wait, and so does whatever raises keyspace events: writes, active
//! expiry and background eviction. Delivery needs no lock, so the backlog always drains.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};

use ringfort_commands::table::Command;
use ringfort_core::keyspace::notify::EventClasses;
use ringfort_server::conditions::{until, wake_all};
use ringfort_server::{ConnectionId, Flow, Service, Wait};

use crate::node::Node;
use crate::worker::{Connection, Worker};

const BACKLOG_BYTES_MAX: usize = 2 << 20;

#[derive(Default)]
pub struct MessageBacklog {
    bytes: AtomicUsize,
    has_waiters: AtomicBool,
}

impl MessageBacklog {
    pub fn add(&self, bytes: usize) {
        self.bytes.fetch_add(bytes, SeqCst);
    }

    /// Returns whether the caller must wake all workers.
    #[must_use]
    pub fn remove(&self, bytes: usize) -> bool {
        self.bytes.fetch_sub(bytes, SeqCst) - bytes <= BACKLOG_BYTES_MAX / 2
            && self.has_waiters.load(SeqCst)
            && self.has_waiters.swap(false, SeqCst)
    }

    /// If this returns true, the workers are woken once half of the backlog is free.
    pub fn is_full(&self) -> bool {
        let is_full = || self.bytes.load(SeqCst) > BACKLOG_BYTES_MAX;
        is_full() && {
            self.has_waiters.store(true, SeqCst);
            // The backlog may have drained before the flag was set.
            is_full()
        }
    }
}

impl<N: Node> Worker<N> {
    pub(super) fn leave_backlog(&mut self, bytes: usize) {
        if self.shared().message_backlog.remove(bytes) {
            wake_all(self);
        }
    }

    /// Returns whether publishers must wait.
    pub fn is_publishing_backlogged(&self) -> bool {
        self.shared().message_backlog.is_full()
    }

    /// Makes the connection wait if its command may publish or raise events. Call this while
    /// [`PubSub::are_events_backlogged`](super::PubSub::are_events_backlogged).
    #[cold]
    pub(crate) fn delay_event_source(
        &mut self,
        index: ConnectionId,
        connection: &Connection<N>,
        command: &Command,
    ) -> Option<Flow> {
        let reports_misses = self.keyspace().settings.notify.contains(EventClasses::KEY_MISS);
        let raises = |command: &Command| {
            self.may_write(command) || reports_misses && command.spec.uses_data()
        };
        connection.session().runs_any(command, raises).then(|| self.wait_for_backlog(index))
    }

    pub(super) fn wait_for_backlog(&mut self, index: ConnectionId) -> Flow {
        let handle = self.server().handle();
        let has_room = |worker: &mut Self| {
            !worker.pubsub().are_events_backlogged && !worker.is_publishing_backlogged()
        };
        self.server_mut().suspend(
            index,
            Wait::Backlog,
            async move { until(&handle, has_room).await },
        )
    }

    /// Resumes whatever raises events once the backlog has room.
    #[inline]
    pub(crate) fn end_backlog_waits(&mut self) {
        if self.pubsub().are_events_backlogged && !self.is_publishing_backlogged() {
            self.pubsub_mut().are_events_backlogged = false;
            if self.cron().unevicted_bytes.is_some() {
                self.cron_mut().request_eviction();
            }
        }
    }
}
