//! Appends propagated commands to the replication log.
//!
//! A worker logs a command's writes before it unlocks the stripes (`data/locks.rs`), and before
//! any reply or message is sent. So the log has each key's changes in order, and no client can
//! observe a write that is not in the log. A node with one worker logs once per event loop
//! iteration. The writes of a transaction or script are logged together, atomically.
//!
//! **Lifetime of the log.** It starts with the first full sync, the first slot migration to another
//! node, or the loading of an RDB file with a replication offset. On a primary without replicas it
//! ends after `repl-backlog-ttl` (`cron`).

use std::sync::atomic::Ordering::Relaxed;

use ringfort_core::propagation::commands::PropagatedCommands;
use ringfort_core::resp::args::{Args, OwnedArgs};
use ringfort_server::tasks::call_on;

use crate::data::worker::Worker;

impl Worker {
    /// Appends this worker's pending propagated commands to the replication log, unless a
    /// transaction or script is still running.
    #[inline]
    pub fn publish_propagated(&mut self) {
        if !self.keyspace.propagated.is_empty() && !self.is_inside {
            self.publish_pending();
        }
    }

    #[cold]
    fn publish_pending(&mut self) {
        self.follow_propagated();
        let (log, propagated) = (&self.shared.replication.log, &mut self.keyspace.propagated);
        let mut next = 0;
        for joined in propagated.joined() {
            log.append_propagated(propagated.runs_in(next..joined.start));
            log.append_transaction(joined.len(), propagated.runs_in(joined.clone()));
            next = joined.end;
        }
        log.append_propagated(propagated.runs_in(next..propagated.len()));
        propagated.clear();
        self.replication.has_appended = true;
        // Copying a large value can take a long time.
        self.server.clock_mut().refresh_wall_clock();
    }

    /// Appends `propagated` to the replication log without MULTI and EXEC: writes that need not be
    /// atomic, or writes to slots still being imported. Does nothing if this node has become a
    /// replica meanwhile, because the log then belongs to the primary.
    pub fn publish_apart(&mut self, propagated: &PropagatedCommands) {
        if !propagated.is_empty() && self.keyspace.propagated.enabled {
            self.shared.replication.log.append_propagated(propagated.runs());
            self.log_grew();
        }
    }

    /// Wakes the workers that send the replication log to replicas, and trims the backlog if due,
    /// provided commands have appended to the log since the last call. Call this once per event
    /// loop iteration.
    #[inline]
    pub fn notify_log_readers(&mut self) {
        if std::mem::take(&mut self.replication.has_appended) {
            self.log_grew();
        }
    }

    /// Wakes the workers that send the replication log to replicas after an append, and trims the
    /// backlog if enough has been added.
    pub fn log_grew(&mut self) {
        /// The backlog may exceed its configured size by this many bytes.
        const TRIM_BYTES: u64 = 256 << 10;
        self.wake_readers();
        let end = self.shared.replication.log.end();
        self.replication.log_written_to = end;
        if end.wrapping_sub(self.replication.log_trimmed_at) > TRIM_BYTES {
            self.replication.log_trimmed_at = end;
            self.trim_backlog();
        }
    }

    /// Trims the backlog to its configured size. Data that the slowest replica retains anyway stays
    /// available, since it may spare another replica a full sync.
    pub fn trim_backlog(&self) {
        let replication = &self.shared.replication;
        let slowest = replication.replicas().iter().map(|it| it.position.load(Relaxed)).min();
        let backlog_bytes = self.config.replication.repl_backlog_size_bytes as u64;
        match slowest {
            Some(slowest) => replication.log.trim_before(slowest, backlog_bytes),
            None => replication.log.trim(backlog_bytes),
        }
    }

    /// Moves the writes of a transaction from `propagated` to the replication log, wrapped in MULTI
    /// and EXEC if there is more than one.
    pub fn publish_transaction(&mut self, propagated: &mut PropagatedCommands) {
        if propagated.is_empty() {
            return;
        }
        self.shared.replication.log.append_transaction(propagated.len(), propagated.runs());
        propagated.clear();
        self.log_grew();
    }

    /// Appends a command that touches no key, such as PUBLISH, to the replication log after this
    /// worker's pending writes. Does nothing if propagation is off.
    pub fn replicate_keyless(&mut self, args: &Args) {
        if !self.keyspace.propagated.enabled {
            return;
        }
        let mut command = PropagatedCommands::default();
        command.enabled = true;
        command.verbatim(0, args);
        self.publish_propagated();
        for (_, bytes) in command.iter() {
            self.append_keyless(bytes);
        }
    }

    /// Replicates CLUSTER SETSLOT, so that a promoted replica knows which slots are migrating. Does
    /// nothing unless all replicas support it.
    pub fn replicate_set_slot(&mut self, args: &Args) {
        let takes_it = {
            let replicas = self.shared.replication.replicas();
            !replicas.is_empty() && replicas.iter().all(|replica| replica.reads_open_slots)
        };
        if takes_it {
            self.replicate_keyless(args);
        }
    }

    /// Sends CLUSTER SETSLOT for each migrating or importing slot to all replicas again, because a
    /// replica that has just finished a full sync does not know these states.
    pub fn repeat_open_slots(&mut self) {
        let control = self.cluster.as_ref().map(|cluster| cluster.control);
        let Some(control) = control.filter(|_| !self.shared.replication.is_replica()) else {
            return;
        };
        let worker = self.server.handle();
        self.server.spawn(async move {
            let open = call_on(&worker, control, |control| control.open_slots()).await;
            let mut worker = worker.borrow_mut();
            for words in open {
                worker
                    .replicate_set_slot(&OwnedArgs::new(words.iter().map(String::as_bytes)).args());
            }
        });
    }

    /// Appends a keyless command to the log: PING, GETACK or a slot migration notice. These can
    /// occur while writes are paused and the replication offset must not advance
    /// ([`holds_stream`](ringfort_server::pause::Pause::holds_stream)): a Redis replica takes over
    /// only at exactly the announced offset, and a saved file must not be behind the replicas. They
    /// are then buffered until the pause ends, and dropped if this node is a replica by then. All
    /// keyless commands go through here, unless the sender has paused the stream itself.
    pub fn append_keyless(&mut self, command: &[u8]) {
        if self.server.pause().holds_stream() {
            self.replication.held.extend_from_slice(command);
            return;
        }
        self.shared.replication.log.append_keyless(command);
        self.log_grew();
    }

    /// Appends the commands that [`Worker::append_keyless`] has buffered, if the stream is no
    /// longer paused. Call this when a pause changes.
    pub fn append_held(&mut self) {
        if self.replication.held.is_empty() || self.server.pause().holds_stream() {
            return;
        }
        let held = std::mem::take(&mut self.replication.held);
        // A replica never appends its own commands.
        if !self.shared.replication.is_replica() {
            self.append_keyless(&held);
        }
    }

    /// Wakes the other workers that send the log to replicas.
    fn wake_readers(&self) {
        for (worker, readers) in self.shared.replication.readers.iter().enumerate() {
            if worker != self.server.id() && readers.load(Relaxed) > 0 {
                self.server.mailbox().waker_of(worker).wake();
            }
        }
    }
}
