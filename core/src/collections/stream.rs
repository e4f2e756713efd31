//! A stream: an append-only log of entries, and the consumer groups that read it.
//!
//! Entries lie in nodes, listpacks in the format of Redis, and nodes in an ordered map. So to append, or to remove at the front,
//! touches one node. An entry is found by its id in O(log n) of the nodes, then by a walk through one. Groups know entries by id
//! only.
//!
//! **Clones.** A clone costs a step for each group and consumer, however long the stream is. It shares nodes and pending entries,
//! which lie in copy-on-write maps (`sorted_chunks`), and copies the last node where that is small. The first write to a shared
//! part copies that part: for an entry its node, for a pending entry the chunk of up to 64 that it lies in, once in the group and
//! once with its consumer; and for each the pointers above it, a few hundred at most.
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
mod range;
#[cfg(test)]
mod tests;
mod trim;

pub use group::{Consumer, ConsumerId, Group, Pending};
pub use groups::{GroupMut, Groups};
pub use id::StreamId;
pub use log::{AppendError, EntryLog, NewId, NodeLimits};
pub use node::{Entry, Fields};
pub use range::{Range, RangeBack};
pub use trim::{Keep, Trim};

use crate::maintenance::defrag::{Defragment, Mover};

/// The entries and the groups. They are apart so that a group can be changed while entries are read. Cloning costs by
/// the number of consumers, not of entries.
#[derive(Clone, Debug, Default)]
pub struct Stream {
    pub log: EntryLog,
    pub groups: Groups,
}

impl Stream {
    /// How many live entries there are.
    pub fn len(&self) -> usize {
        self.log.len() as usize
    }

    pub fn is_empty(&self) -> bool {
        self.log.is_empty()
    }

    /// About what is allocated, in bytes, without the structure itself, as if nothing were shared with a clone. O(1).
    pub fn memory_bytes(&self) -> usize {
        self.log.memory_bytes() + self.groups.memory_bytes()
    }

    /// Frees about `budget` allocations. The stream must be used for nothing else any more. `true`: something is left.
    pub fn drop_some(&mut self, budget: usize) -> bool {
        self.log.drop_some(budget) || self.groups.drop_some(budget)
    }
}

impl Defragment for Stream {
    fn defragment(&mut self, mover: &mut Mover) {
        self.log.nodes.defragment(mover);
    }
}
