//! Publishes effects: appends what commands did to the replication log.
//!
//! A core publishes the effects of a command before it gives up its claim on the keys (`data/claims.rs`), and before any reply or
//! message leaves. So the log has the changes of each key in their order, and no client can know of a write that is not in the
//! log. A node with one core publishes once a round. Effects that are part of something larger, such as a transaction, are
//! published with that, as one piece.
//!
//! **When there is a log.** It begins with the first full sync, with the first slots that move to another node, or with an RDB
//! file at the start that has a replication offset. On a primary without replicas it ends after `repl-backlog-ttl` (`cron`).

use std::sync::atomic::Ordering::Relaxed;

use ringfort_core::propagation::commands::Effects;
use ringfort_core::resp::args::{Args, OwnedArgs};
use ringfort_server::tasks::at_place;

use crate::data::core::Core;

impl Core {
    /// Publishes what this core's commands did since the last time.
    #[inline]
    pub fn publish_effects(&mut self) {
        if !self.shard.effects.is_empty() && !self.is_inside {
            self.publish_pending();
        }
    }

    #[cold]
    fn publish_pending(&mut self) {
        self.follow_effects();
        let (log, effects) = (&self.shared.replication.log, &mut self.shard.effects);
        let mut next = 0;
        for joined in effects.joined() {
            log.append_effects(effects.runs_in(next..joined.start));
            log.append_transaction(joined.len(), effects.runs_in(joined.clone()));
            next = joined.end;
        }
        log.append_effects(effects.runs_in(next..effects.len()));
        effects.clear();
        self.replication.has_appended = true;
        // Copying a large value takes long.
        self.server.refresh_wall_clock();
    }

    /// Publishes effects that need not be atomic, or those on keys of slots that are still arriving. Such work may go on when
    /// this node has become a replica: then nothing is appended, as the log is the primary's.
    pub fn publish_apart(&mut self, effects: &Effects) {
        if !effects.is_empty() && self.shard.effects.enabled {
            self.shared.replication.log.append_effects(effects.runs());
            self.log_grew();
        }
    }

    /// To be called once a round: if commands have made the log longer, readers are told.
    #[inline]
    pub fn tell_of_appended(&mut self) {
        if std::mem::take(&mut self.replication.has_appended) {
            self.log_grew();
        }
    }

    /// The log has got longer: readers are told, and what the backlog does not hold any more goes.
    pub fn log_grew(&mut self) {
        /// So much more than its size may the backlog be.
        const TRIM_BYTES: u64 = 256 << 10;
        self.wake_readers();
        let end = self.shared.replication.log.end();
        self.replication.log_written_to = end;
        if end.wrapping_sub(self.replication.log_trimmed_at) > TRIM_BYTES {
            self.replication.log_trimmed_at = end;
            self.trim_backlog();
        }
    }

    /// What the slowest replica keeps in memory anyway stays in the backlog, where it may spare another one a full sync.
    pub fn trim_backlog(&self) {
        let replication = &self.shared.replication;
        let slowest = replication.replicas().iter().map(|it| it.position.load(Relaxed)).min();
        let backlog_bytes = self.config.replication.repl_backlog_size_bytes as u64;
        match slowest {
            Some(slowest) => replication.log.trim_before(slowest, backlog_bytes),
            None => replication.log.trim(backlog_bytes),
        }
    }

    /// Publishes what a transaction did; more than one command goes between MULTI and EXEC.
    pub fn publish_transaction(&mut self, effects: &mut Effects) {
        if effects.is_empty() {
            return;
        }
        self.shared.replication.log.append_transaction(effects.len(), effects.runs());
        effects.clear();
        self.log_grew();
    }

    /// Replicates a command that touches no key.
    pub fn replicate_keyless(&mut self, args: &Args) {
        if !self.shard.effects.enabled {
            return;
        }
        let mut command = Effects::default();
        command.enabled = true;
        command.verbatim(0, args);
        self.publish_effects();
        for (_, bytes) in command.iter() {
            self.append_keyless(bytes);
        }
    }

    /// CLUSTER SETSLOT, so that a replica that takes over knows which slots are open. Only if all of them take it.
    pub fn replicate_set_slot(&mut self, args: &Args) {
        let takes_it = {
            let replicas = self.shared.replication.replicas();
            !replicas.is_empty() && replicas.iter().all(|replica| replica.reads_open_slots)
        };
        if takes_it {
            self.replicate_keyless(args);
        }
    }

    /// A replica that has just got its copy of the data has not heard which slots are open: all replicas are told again.
    pub fn repeat_open_slots(&mut self) {
        let control = self.cluster.as_ref().map(|cluster| cluster.control);
        let Some(control) = control.filter(|_| !self.shared.replication.is_replica()) else {
            return;
        };
        let core = self.server.handle();
        self.server.spawn(async move {
            let open = at_place(&core, control, |control| control.open_slots()).await;
            let mut core = core.borrow_mut();
            for words in open {
                core.replicate_set_slot(&OwnedArgs::new(words.iter().map(String::as_bytes)).args());
            }
        });
    }

    /// Appends a command that belongs to no key: PING, GETACK, what replicas are told of moving slots. Such commands may come at
    /// any time, also while writes are paused and the replication offset has to stand still
    /// ([`holds_stream`](ringfort_server::pause::Pause::holds_stream)). A replica of Redis takes over only at exactly the offset
    /// that it was told, and a file must not have less than the replicas. So the commands are kept until the pause ends, and
    /// dropped if this node is a replica by then. All of them come by here, unless their sender has paused the stream itself.
    pub fn append_keyless(&mut self, command: &[u8]) {
        if self.server.pause.holds_stream() {
            self.replication.held.extend_from_slice(command);
            return;
        }
        self.shared.replication.log.append_keyless(command);
        self.log_grew();
    }

    /// A pause has begun or ended: appends what [`Core::append_keyless`] has kept, if the stream may go on.
    pub fn append_held(&mut self) {
        if self.replication.held.is_empty() || self.server.pause.holds_stream() {
            return;
        }
        let held = std::mem::take(&mut self.replication.held);
        // A replica appends nothing of its own.
        if !self.shared.replication.is_replica() {
            self.append_keyless(&held);
        }
    }

    /// Wakes the other cores that send the log to replicas.
    fn wake_readers(&self) {
        for (core, readers) in self.shared.replication.readers.iter().enumerate() {
            if core != self.server.id && readers.load(Relaxed) > 0 {
                self.server.mailbox.waker_of(core).wake();
            }
        }
    }
}
