//! The data role's part in client-side caching: records the keys that commands read, and
//! invalidates slots that move away.
//!
//! Key changes are reported through [`ringfort_core::keyspace::keys::Keys`].

use ringfort_cluster::slots::SlotSet;
use ringfort_core::command_table::Flags;
use ringfort_core::store::number_set::NumberSet;
use ringfort_core::tracking::parts_of;
use ringfort_server::tasks::next_iteration;

use super::admission::Admitted;
use super::locks::lock;
use super::worker::{Worker, WorkerHandle};

/// Invalidates all tracked keys in `slots`, including keys that did not exist when read, because
/// another node may change them from now on. All workers must already have the new slot map.
pub async fn invalidate_slots(worker: WorkerHandle, slots: SlotSet) {
    let stripes: NumberSet = slots.iter().map(|slot| slot.stripe()).collect();
    // A transaction admitted under the previous map may still be reading.
    lock(&worker, stripes)
        .await
        .use_once(&worker, |worker| worker.keyspace.tracking.flush_broadcast_trackers());
    for part in parts_of(&stripes).iter() {
        worker.borrow_mut().keyspace.tracking.invalidate_slots(part, |slot| slots.contains(slot));
        next_iteration().await;
    }
}

impl Worker {
    /// Records the keys that a read-only command has read for a CLIENT TRACKING client that may
    /// cache them. Call this after the command, because a read may delete an expired key, which
    /// clears its trackers.
    #[inline(never)]
    pub fn remember_keys(&mut self, Admitted { command, context, first, .. }: &Admitted) {
        let caches = context.caller.caches && command.spec.flags.contains(Flags::READONLY);
        let Some(id) = context.caller.tracker.filter(|_| caches) else { return };
        match first.filter(|_| command.spec.only_key().is_some()) {
            Some(key) => self.keyspace.tracking.remember(&key, id),
            None => command.keys().for_each(|name| {
                self.keyspace.tracking.remember(&self.keyspace.hasher.key(name), id)
            }),
        }
    }
}
