//! A stream: an append-only log of entries, and the consumer groups that read it.
//!
//! Entries are stored in nodes, which are listpacks in Redis's format, and the nodes in an ordered
//! map. Appending or removing at the front touches one node. A lookup by ID takes O(log n) in the
//! number of nodes, plus a scan of one node. Groups refer to entries only by ID.
//!
//! **Clones.** Cloning costs one step per group, consumer and producer, whatever the length.
//! Nodes and pending entries are shared through copy-on-write maps (`sorted_chunks`); only a small
//! last node is copied. The first write to a shared part copies it: an entry's node, or a pending
//! entry's chunk of up to 64 in both the group and the consumer. It also copies at most a few
//! hundred pointers in the tree above.
//!
//! Deliberately absent: keys, commands, clocks, blocking.

mod counter;
mod group;
mod groups;
mod id;
mod log;
mod memory;
mod node;
mod nodes;
mod pending_ids;
mod producers;
mod range;
mod references;
#[cfg(test)]
mod tests;
mod trim;

pub use group::{Consumer, ConsumerId, Group, Pending};
pub use groups::{GroupMut, Groups};
pub use id::StreamId;
pub use log::{AppendError, EntryLog, NewId, NodeLimits};
pub use node::{Entry, Fields};
pub use producers::{Producer, ProducerLimits, Producers};
pub use range::{Range, RangeBack};
pub use references::{References, TrimPlan};
pub use trim::{Trim, TrimThreshold};

use crate::defrag::{Defragment, Mover};

/// A stream's entries and consumer groups. They are separate fields so that a group can be modified
/// while entries are borrowed. The cost of cloning depends on the number of consumers, not entries.
#[derive(Clone, Debug, Default)]
pub struct Stream {
    pub log: EntryLog,
    pub groups: Groups,
    /// The state of idempotent XADD, or `None` if the stream has never used it.
    pub producers: Option<Box<Producers>>,
}

impl Stream {
    /// The number of entries in the stream, excluding deleted ones.
    pub fn len(&self) -> usize {
        self.log.len() as usize
    }

    pub fn is_empty(&self) -> bool {
        self.log.is_empty()
    }

    /// Whether the stream has state that only RDB 14 can store: idempotent producers, or entries
    /// released by XNACK. O(1).
    pub fn is_extended(&self) -> bool {
        self.producers.is_some() || self.groups.has_released()
    }

    /// Approximate allocated memory in bytes, excluding this struct and counting shared parts in
    /// full. O(1).
    pub fn memory_bytes(&self) -> usize {
        let producers = self.producers.as_ref().map_or(0, |it| it.memory_bytes());
        self.log.memory_bytes() + self.groups.memory_bytes() + producers
    }

    /// Frees about `budget` of the stream's nodes, pending entries or consumers, to drop it
    /// incrementally. Returns whether any remain. After the first call, no other method may be
    /// used.
    pub fn drop_some(&mut self, budget: usize) -> bool {
        self.log.drop_some(budget)
            || self.groups.drop_some(budget)
            || self.producers.as_mut().is_some_and(|it| it.drop_some(budget))
    }
}

impl Defragment for Stream {
    fn defragment(&mut self, mover: &mut Mover) {
        self.log.nodes.defragment(mover);
    }
}
