//! The end of every atomic unit: its writes are logged, its events published, its blocked clients
//! served and its changes indexed, all before its keys are unlocked.
//!
//! A single command leaves its effects in the worker's key space, and its guard commits them
//! ([`Worker::commit`]). A transaction, script or long write [records](Worker::record) them in one
//! [`Effects`] value, and hands that over at its end ([`Worker::commit_unit`]).
//!
//! So the log has each key's changes in order, and no client can observe a write that is not in the
//! log. A node with one worker logs single commands once per event loop iteration, and before any
//! reply or message is sent.

use std::ops::Range;

use ringfort_core::keyspace::effects::Effects;
use ringfort_core::propagation::commands::{LONG_BYTES_MIN, PropagatedCommands, Targets};
use ringfort_replication::log::{Log, Runs};
use ringfort_store::Exclusive;

use crate::node::Node;
use crate::worker::Worker;

/// A single worker logs all writes of an iteration together, unless they exceed this size, because
/// the buffer keeps its capacity.
const UNLOGGED_BYTES_MAX: usize = 64 << 10;

impl<N: Node> Worker<N> {
    /// Finishes the commands that have run under the current guard. Their keys must be locked.
    #[inline(always)]
    pub(crate) fn commit(&mut self) {
        self.serve_waiters();
        let propagated = &self.keyspace().propagated;
        // A slot migration may have to read linked keys, which needs their locks.
        if !propagated.is_empty()
            && (self.server().workers() > 1
                || propagated.bytes_len() > UNLOGGED_BYTES_MAX
                || !propagated.links().is_empty())
        {
            self.publish_propagated();
        }
        if let Some(changes) = self.keyspace_mut().observed().take_changes() {
            N::on_keys_changed(self, changes);
        }
    }

    /// Runs `work` as part of a unit, and collects its effects in `effects`.
    #[inline]
    pub fn record<T>(&mut self, effects: &mut Effects, work: impl FnOnce(&mut Self) -> T) -> T {
        // A single worker may have earlier writes pending, on which the unit can depend.
        self.publish_propagated();
        self.keyspace_mut().swap_effects(effects);
        let result = self.as_part_of_unit(work);
        self.keyspace_mut().swap_effects(effects);
        effects.propagated.copy_reference();
        result
    }

    /// Logs the writes of a unit as one transaction, and publishes its events and messages. The
    /// guard of its keys does the rest.
    ///
    /// If the unit's `exclusive` lock were released earlier, the next exclusive unit could commit
    /// first. If it were released later, a holder of all stripes could find it taken. So it ends
    /// here.
    pub(crate) fn commit_unit(&mut self, mut effects: Effects, exclusive: Option<Exclusive>) {
        if effects.events.messages().is_empty() {
            self.log_unit(&mut effects);
        } else {
            self.publish_key_events();
            let messages = effects.events.take_messages();
            let events = std::mem::take(&mut effects.events.list);
            self.send_held(&events, messages, |worker| worker.log_unit(&mut effects));
        }
        self.keyspace_mut().add_effects(effects);
        self.publish_key_events();
        drop(exclusive);
    }

    fn log_unit(&mut self, effects: &mut Effects) {
        if effects.propagated.is_empty() {
            return;
        }
        self.record(effects, N::on_propagated);
        let is_small = effects.propagated.bytes_len() <= UNLOGGED_BYTES_MAX;
        self.log_transaction(&mut effects.propagated);
        // Keep the buffer for the next unit.
        if is_small && self.keyspace().propagated.is_empty() {
            std::mem::swap(&mut self.keyspace_mut().propagated, &mut effects.propagated);
        }
    }

    /// Moves `propagated` to the log, wrapped in MULTI and EXEC if it has more than one command.
    fn log_transaction(&mut self, propagated: &mut PropagatedCommands) {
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

    /// Appends this worker's pending propagated commands to the replication log, unless they
    /// belong to an unfinished unit.
    #[inline]
    pub fn publish_propagated(&mut self) {
        if !self.keyspace().propagated.is_empty() && !self.is_inside() {
            self.publish_pending();
        }
    }

    #[inline(never)]
    fn publish_pending(&mut self) {
        N::on_propagated(self);
        let log = &self.shared().log;
        let propagated = &self.keyspace().propagated;
        let bytes = propagated.bytes_len();
        if bytes >= LONG_BYTES_MIN {
            // The log has pages of its own, and cannot reuse those of the command's input.
            ringfort_heap::purge_now(bytes);
            append(log, propagated, |numbers| propagated.pieces_in(numbers));
        } else if let Some((database, command)) = propagated.only_command() {
            log.append_run(database, command);
        } else {
            append(log, propagated, |numbers| propagated.runs_in(numbers));
        }
        self.cron_mut().allowance.note_logged(bytes);
        self.keyspace_mut().propagated.clear();
        self.note_appended();
        // Copying a large value can take a long time.
        if bytes > UNLOGGED_BYTES_MAX {
            self.server_mut().clock_mut().refresh_wall_clock();
        }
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
        match propagated.guarded(joined.clone()) {
            Some(guarded) => log.append_transaction(guarded.len(), guarded.runs()),
            None => log.append_transaction(joined.len(), bytes_of(joined.clone())),
        };
        next = joined.end;
    }
    log.append_propagated(bytes_of(next..propagated.len()));
}
