//! Runs GET and similar commands without locking their stripes, so that a long read on another
//! worker does not delay them, and a hot key's lock does not move between CPU cores. The store
//! copies their entries ([`Database::begin_point_read`]).
//!
//! [`Database::begin_point_read`]: ringfort_store::Database::begin_point_read

use ringfort_commands::table::{Command, Handler};
use ringfort_core::keyspace::notify::EventClasses;
use ringfort_core::keyspace::view::Keyspace;
use ringfort_store::{POINT_READ_BYTES_MAX, POINT_READ_KEYS_MAX, PointRead, PointReadLimits};

use crate::admission::Permit;
use crate::execute::Attempted;
use crate::node::{Node, SlotMap};
use crate::prepare::Prepared;
use crate::worker::{Connection, Worker};

/// When a command tries to run without locks, which decides how much it may copy.
#[derive(Clone, Copy)]
pub enum Attempt {
    /// Copying more than 2 KiB would cost more than an available lock.
    BeforeLocking,
    InsteadOfWaiting,
}

impl Attempt {
    fn entry_bytes_max(self) -> usize {
        match self {
            Attempt::BeforeLocking => 2 << 10,
            Attempt::InsteadOfWaiting => POINT_READ_BYTES_MAX,
        }
    }
}

impl<N: Node> Worker<N> {
    /// Runs a client's command without locks, if it is a point read and nothing conflicts. Returns
    /// whether it did. The command must have passed [`Worker::check_slots`].
    #[inline]
    pub(crate) fn run_unlocked(
        &mut self,
        connection: &mut Connection<N>,
        command: &Command,
        prepared: &Prepared,
        attempt: Attempt,
    ) -> bool {
        let Some(part) = command.spec.point_read else { return false };
        self.run_point_read(connection, command, prepared, part, attempt)
    }

    #[inline(never)]
    fn run_point_read(
        &mut self,
        connection: &mut Connection<N>,
        command: &Command,
        prepared: &Prepared,
        part: PointRead,
        attempt: Attempt,
    ) -> bool {
        let (Handler::Keys(handler), Some(first)) =
            (command.spec.handler, prepared.first_key_of(command))
        else {
            return false;
        };
        if self.needs_lock_to_read(connection, prepared) {
            return false;
        }
        // Log the client's earlier writes first. Otherwise the log could have another worker's
        // write before them, although this read, which follows them, has not seen it.
        self.unlock_kept();
        let context = self.context_of(connection);
        let limits =
            PointReadLimits { part, entry_bytes_max: attempt.entry_bytes_max(), now: context.now };
        let Keyspace { databases, hasher, .. } = self.keyspace_mut();
        let database = &mut databases[context.database];
        let is_copied = if command.spec.only_key().is_some() || command.args.len() == 2 {
            database.begin_point_read(std::iter::once(first), limits)
        } else if command.args.len() - 1 <= POINT_READ_KEYS_MAX {
            let keys: Vec<_> = command.keys().map(|key| hasher.key(key)).collect();
            database.prefetch_keys(&keys, false);
            database.begin_point_read(keys.into_iter(), limits)
        } else {
            false
        };
        if !is_copied {
            return false;
        }
        connection.invalidate_before_reply();
        let mut admitted = Permit::OF_POINT_READ.admit(*command, handler, context);
        admitted.first = Some(first);
        let attempted = self.attempt_in_memory(&admitted, connection.reply_buffer(), None);
        self.keyspace_mut().databases[context.database].end_point_read();
        matches!(attempted, Attempted::Done)
    }

    /// Whether a read has an effect that its lock must order against the writes of its key: client
    /// tracking, a subscriber's messages, a MONITOR line or a `keymiss` event. A slot that is being
    /// migrated key by key needs the lock for its redirections.
    #[inline]
    fn needs_lock_to_read(&self, connection: &Connection<N>, prepared: &Prepared) -> bool {
        connection.session().caller.tracker.is_some()
            || connection.is_subscriber()
            || self.server().has_monitors()
            || self.keyspace().settings.notify.contains(EventClasses::KEY_MISS)
            || self
                .slot_map()
                .is_some_and(|map| !map.serves(prepared.slot) && map.is_open(prepared.slot))
    }
}
