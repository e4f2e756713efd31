//! Loads cold values for a transaction or script that has begun, and bounds their memory.
//!
//! Such a unit cannot be refused any more, because it would be left half done, and its locks keep
//! demotion away from its keys. One that changes many cold values would bring them all into memory.
//! So before each wait for a value, it moves those that it has loaded first back to the tier. It
//! keeps the latest, which it may well change again.
//!
//! A loaded value may end up at any key: through RENAME or COPY, or because a script reads it and
//! writes it elsewhere. So after the unit's first wait, every value that it enlarges counts as loaded.

use std::sync::Arc;

use ringfort_commands::table::Command;
use ringfort_core::account::Reservation;
use ringfort_server::WaitCause;
use ringfort_server::tasks::next_iteration;
use ringfort_store::Fingerprint;
use ringfort_tier::Room;

use super::SharedTier;
use super::budget::LARGE_BYTES;
use super::demotion::Next;
use crate::admission::Admitted;
use crate::execute::Attempted;
use crate::node::Node;
use crate::scripts::Reports;
use crate::unit::Unit;
use crate::worker::Worker;

/// On a full node, a unit keeps this fraction of `maxmemory` of the values that it has changed, but
/// at least [`LARGE_BYTES`].
const KEPT_FRACTION: u64 = 16;

/// A unit lets other clients run after it has moved this much, or examined this many keys.
const STEP_BYTES: usize = 128 << 10;
const STEP_KEYS: usize = 256;

/// Waits for a command's cold values and attempts it again, which leaves it done or long. Keep the
/// reservation until the values are released.
pub(crate) async fn attempt_when_read<N: Node>(
    unit: &Unit<N>,
    admitted: &Admitted<'_>,
    reply: &mut Vec<u8>,
    mut reports: Option<&mut Reports>,
) -> (Attempted, Option<Reservation>) {
    let shared = Arc::clone(&unit.client.worker.borrow_mut().own_tier().shared);
    demote_loaded(unit, &shared).await;
    let mut attempt = |worker: &mut Worker<N>| {
        worker.server_mut().clock_mut().start_timing();
        worker.attempt_in_unit(admitted, reply, reports.as_deref_mut())
    };
    let mut reservation = None;
    let mut attempted = unit.with(&mut attempt);
    while let Attempted::Cold(mut reads) = attempted {
        if reads.bytes() > LARGE_BYTES && reservation.is_none() {
            let reserved = shared.read_budget().large_in_units.reserve(reads.bytes(), LARGE_BYTES);
            reservation = Some(reads.release_during(reserved).await);
        }
        unit.client.wait_for(WaitCause::Tier, reads.done()).await;
        attempted = unit.with(&mut attempt);
    }
    (attempted, reservation)
}

/// Moves the unit's oldest values back to the tier, as far as the memory needs that.
async fn demote_loaded<N: Node>(unit: &Unit<N>, shared: &Arc<SharedTier>) {
    loop {
        let progress = shared.progress.next();
        match unit.with(|worker| worker.demote_some_loaded(shared)) {
            Next::Continue => next_iteration().await,
            Next::Wait => progress.await,
            Next::End => break,
        }
    }
}

/// A key of a write, and the size of its value before that.
pub(crate) struct SizeBefore {
    key: Fingerprint,
    bytes: usize,
}

impl<N: Node> Worker<N> {
    /// Does [`Worker::attempt_in_memory`] in a unit that has waited for a value.
    #[cold]
    pub(super) fn attempt_noting_growth(
        &mut self,
        admitted: &Admitted,
        out: &mut Vec<u8>,
        reports: Option<&mut Reports>,
    ) -> Attempted {
        let sizes = self.sizes_before(&admitted.command);
        let attempted = self.attempt_in_memory(admitted, out, reports);
        self.note_growth(&sizes);
        attempted
    }

    /// Measures the locked keys of `command` for [`Worker::note_growth`], if it is a write and its
    /// unit has waited for a value.
    pub(crate) fn sizes_before(&self, command: &Command) -> Vec<SizeBefore> {
        let keyspace = self.keyspace();
        if keyspace.loaded_keys.is_none() || !command.spec.may_write() {
            return Vec::new();
        }
        let keys = command.keys().map(|name| keyspace.hasher.key(name).fingerprint());
        keys.map(|key| SizeBefore { key, bytes: self.movable_bytes_named(key) }).collect()
    }

    /// Updates the unit's list of keys after a write.
    pub(crate) fn note_growth(&mut self, sizes: &[SizeBefore]) {
        for before in sizes {
            let bytes = self.movable_bytes_named(before.key);
            let Some(list) = &mut self.keyspace_mut().loaded_keys else { return };
            if bytes == 0 {
                list.remove(before.key);
            } else {
                list.push(before.key, bytes.saturating_sub(before.bytes));
            }
        }
    }

    /// Returns the bytes that [`Worker::demote_named`] would free.
    fn movable_bytes_named(&self, key: Fingerprint) -> usize {
        let sizes = self.settings().tier.value_sizes.clone();
        let mut bytes = 0;
        for database in self.keyspace().databases.iter() {
            if let Some(entry) = database.find_by_fingerprint(key) {
                bytes += database.movable_bytes(entry, &sizes).unwrap_or(0);
            }
        }
        bytes
    }

    /// Runs as part of a unit, with access to all its keys. The first call starts its list of them.
    fn demote_some_loaded(&mut self, shared: &Arc<SharedTier>) -> Next {
        let maxmemory = self.settings().maxmemory;
        if maxmemory == 0 {
            return Next::End;
        }
        let kept_bytes_max = LARGE_BYTES.max((maxmemory / KEPT_FRACTION) as usize);
        let mut demoted_bytes = 0;
        for _ in 0..STEP_KEYS {
            let kept_bytes = self.keyspace_mut().loaded_keys.get_or_insert_default().bytes();
            if kept_bytes <= kept_bytes_max || !self.is_over_memory() {
                return Next::End;
            }
            if demoted_bytes >= STEP_BYTES {
                break;
            }
            shared.start_writing(false);
            match shared.tier().room_without_collector() {
                Room::Free => {}
                Room::Busy => return Next::Wait,
                // The unit must run to its end, whatever memory that takes.
                Room::Full | Room::Blocked | Room::Failing => return Next::End,
            }
            let list = self.keyspace_mut().loaded_keys.get_or_insert_default();
            let key = list.pop_oldest().expect("a list with bytes has keys");
            demoted_bytes += self.demote_named(key, shared);
        }
        Next::Continue
    }

    /// Demotes the locked `key` in all databases, because MOVE or SWAPDB may have taken its value
    /// to another one. Returns the bytes that this has freed.
    fn demote_named(&mut self, key: Fingerprint, shared: &SharedTier) -> usize {
        let sizes = self.settings().tier.value_sizes.clone();
        let mut scratch = Vec::new();
        let mut demoted_keys = 0;
        let mut demoted_bytes = 0;
        for database in &mut self.keyspace_mut().databases {
            let entry = database.find_by_fingerprint(key);
            if let Some(bytes) = entry.and_then(|entry| database.movable_bytes(entry, &sizes))
                && database.demote(key, shared.tier(), &mut scratch)
            {
                demoted_keys += 1;
                demoted_bytes += bytes;
            }
        }
        shared.note_demoted(demoted_bytes as u64);
        self.own_tier().reads.count(|counters| counters.demotions += demoted_keys);
        demoted_bytes
    }
}
