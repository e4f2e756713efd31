//! What client-side caching learns from a core that holds data: the keys that commands have read, and slots that leave.
//!
//! Changes of keys reach it through [`ringfort_core::keyspace::keys::Keys`].

use ringfort_cluster::slots::SlotSet;
use ringfort_core::command_table::Flags;
use ringfort_core::store::number_set::NumberSet;
use ringfort_core::tracking::parts_of;
use ringfort_server::tasks::next_round;

use super::admission::Admitted;
use super::claims::claim;
use super::core::{Core, CoreHandle};

/// Keys of these slots may change on another node from now on, also those that were not there when they were read. All cores have
/// the map that says so.
pub async fn invalidate_slots(core: CoreHandle, slots: SlotSet) {
    let blocks: NumberSet = slots.iter().map(|slot| slot.block()).collect();
    // A transaction that the former map has let in may still be reading.
    claim(&core, blocks)
        .await
        .use_once(&core, |core| core.shard.tracking.flush_broadcast_trackers());
    for part in parts_of(&blocks).iter() {
        core.borrow_mut().shard.tracking.invalidate_slots(part, |slot| slots.contains(slot));
        next_round().await;
    }
}

impl Core {
    /// To be called after a command, since a read may remove an expired key, which takes its readers along.
    #[inline(never)]
    pub fn remember_keys(&mut self, Admitted { command, context, first, .. }: &Admitted) {
        let caches = context.caller.caches && command.spec.flags.has(Flags::READONLY);
        let Some(id) = context.caller.tracker.filter(|_| caches) else { return };
        match first.filter(|_| command.spec.only_key().is_some()) {
            Some(key) => self.shard.tracking.remember(&key, id),
            None => command
                .keys()
                .for_each(|name| self.shard.tracking.remember(&self.shard.hasher.key(name), id)),
        }
    }
}
