//! Appends propagated commands to the replication log.
//!
//! A worker logs a command's writes before it unlocks the stripes ([`crate::locks`]), and before
//! any reply or message is sent. So the log has each key's changes in order, and no client can
//! observe a write that is not in the log. A node with one worker logs once per event loop
//! iteration. The writes of a transaction or script are logged together, atomically.

use std::ops::Range;

use ringfort_core::propagation::commands::{LONG_BYTES_MIN, PropagatedCommands, Targets};
use ringfort_replication::log::{Log, Runs};

use crate::node::Node;
use crate::worker::Worker;

impl<N: Node> Worker<N> {
    /// Appends this worker's pending propagated commands to the replication log, unless a
    /// transaction or script is still running.
    #[inline]
    pub fn publish_propagated(&mut self) {
        if !self.keyspace().propagated.is_empty() && !self.is_inside() {
            self.publish_pending();
        }
    }

    #[cold]
    fn publish_pending(&mut self) {
        N::on_propagated(self);
        let (log, propagated) = (&self.shared().log, &self.keyspace().propagated);
        if propagated.bytes_len() < LONG_BYTES_MIN {
            append(log, propagated, |numbers| propagated.runs_in(numbers));
        } else {
            // The log has pages of its own, and cannot reuse those of the command's input.
            ringfort_heap::purge_now(propagated.bytes_len());
            append(log, propagated, |numbers| propagated.pieces_in(numbers));
        }
        let bytes = propagated.bytes_len();
        self.cron_mut().allowance.note_logged(bytes);
        self.keyspace_mut().propagated.clear();
        self.note_appended();
        // Copying a large value can take a long time.
        self.server_mut().clock_mut().refresh_wall_clock();
    }

    /// Wakes the workers that send the replication log to replicas, and trims the backlog if due,
    /// provided commands have appended to the log since the last call. Call this once per event
    /// loop iteration.
    #[inline]
    pub(crate) fn notify_log_readers(&mut self) {
        if self.take_appended() {
            N::on_log_grown(self);
        }
    }

    /// Moves the writes of a transaction from `propagated` to the replication log, wrapped in MULTI
    /// and EXEC if there is more than one.
    pub(crate) fn publish_transaction(&mut self, propagated: &mut PropagatedCommands) {
        if propagated.is_empty() {
            return;
        }
        propagated.guard_optional();
        self.cron_mut().allowance.note_logged(propagated.bytes_len());
        let log = &self.shared().log;
        if propagated.is_restricted() {
            log.append_split(
                &propagated.only_for(Targets::REPLICAS),
                &propagated.only_for(Targets::AOF),
            );
        } else {
            log.append_transaction(propagated.len(), propagated.runs());
        }
        propagated.clear();
        N::on_log_grown(self);
    }

    /// Takes this worker's pending propagated commands, after reporting them to any outgoing slot
    /// migrations, for a caller that appends them to the replication log together with others.
    pub fn take_propagated(&mut self) -> PropagatedCommands {
        N::on_propagated(self);
        self.keyspace_mut().propagated.take()
    }
}

/// Appends `propagated` to the log. `bytes_of` returns the encoding of a range of its commands.
#[inline]
fn append<'p, I: Runs<'p>>(
    log: &Log,
    propagated: &PropagatedCommands,
    bytes_of: impl Fn(Range<usize>) -> I,
) {
    let mut next = 0;
    for joined in propagated.joined() {
        log.append_propagated(bytes_of(next..joined.start));
        log.append_transaction(joined.len(), bytes_of(joined.clone()));
        next = joined.end;
    }
    log.append_propagated(bytes_of(next..propagated.len()));
}
