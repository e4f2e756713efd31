//! The table from each slot to its owner's ID.

use std::collections::BTreeMap;

use ringfort_resp::slot::{SLOTS, Slot};

use crate::id::NodeId;
use crate::slots::SlotSet;

/// The owner of each cluster slot. Node IDs are 40 bytes, so each slot stores an index into the
/// list of IDs, `names`.
#[derive(Clone, Debug)]
pub(super) struct Owners {
    of_slot: Box<[u16; SLOTS]>,
    names: Vec<NodeId>,
    len: usize,
}

const NO_OWNER: u16 = u16::MAX;

/// The length at which the list of slot owners' node IDs is compacted. It exceeds the slot count,
/// so some entries are always unused by then.
const NAMES_MAX: usize = SLOTS + 1024;

impl Default for Owners {
    fn default() -> Self {
        Owners { of_slot: Box::new([NO_OWNER; SLOTS]), names: Vec::new(), len: 0 }
    }
}

impl Owners {
    pub(super) fn of(&self, slot: Slot) -> Option<&NodeId> {
        self.names.get(usize::from(self.of_slot[usize::from(slot.number())]))
    }

    /// Returns the number of slots that have an owner.
    pub(super) fn assigned_len(&self) -> usize {
        self.len
    }

    /// Divides `slots` among their owners. `None` gets those without one.
    pub(super) fn split(&self, slots: &SlotSet) -> BTreeMap<Option<NodeId>, SlotSet> {
        let mut parts: BTreeMap<_, SlotSet> = BTreeMap::new();
        for (first, last) in slots.ranges() {
            let mut start = usize::from(first.number());
            let numbers = &self.of_slot[start..=usize::from(last.number())];
            for run in numbers.chunk_by(|left, right| left == right) {
                let owner = self.names.get(usize::from(run[0])).copied();
                parts.entry(owner).or_default().insert_range(start..start + run.len());
                start += run.len();
            }
        }
        parts
    }

    pub(super) fn set(&mut self, slot: Slot, owner: Option<NodeId>) {
        let number = owner.map_or(NO_OWNER, |id| self.number_of(id));
        self.set_number(slot, number);
    }

    pub(super) fn set_all(&mut self, slots: &SlotSet, owner: Option<NodeId>) {
        let number = owner.map_or(NO_OWNER, |id| self.number_of(id));
        slots.iter().for_each(|slot| self.set_number(slot, number));
    }

    fn set_number(&mut self, slot: Slot, number: u16) {
        let place = &mut self.of_slot[usize::from(slot.number())];
        self.len = self.len + usize::from(number != NO_OWNER) - usize::from(*place != NO_OWNER);
        *place = number;
    }

    fn number_of(&mut self, id: NodeId) -> u16 {
        // Search from the end, because slots are assigned in long runs to one owner.
        if let Some(at) = self.names.iter().rposition(|name| *name == id) {
            return at as u16;
        }
        if self.names.len() == NAMES_MAX {
            self.drop_unused_names();
        }
        self.names.push(id);
        (self.names.len() - 1) as u16
    }

    /// Removes the node IDs that own no slot from the list of slot owners (`names`), and renumbers
    /// the slots' indexes. At most as many IDs as slots remain.
    fn drop_unused_names(&mut self) {
        let mut kept: Vec<NodeId> = Vec::new();
        let mut numbers = vec![NO_OWNER; self.names.len()];
        for place in self.of_slot.iter_mut().filter(|place| **place != NO_OWNER) {
            let number = &mut numbers[usize::from(*place)];
            if *number == NO_OWNER {
                *number = kept.len() as u16;
                kept.push(self.names[usize::from(*place)]);
            }
            *place = *number;
        }
        self.names = kept;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::tests::{id, slot};

    #[test]
    fn owner_table_is_compacted_when_full() {
        let mut owners = Owners::default();
        owners.set(slot(0), Some(id(0)));
        for number in 1..18_000 {
            owners.set(slot(1), Some(id(number)));
        }
        assert_eq!((owners.of(slot(0)), owners.of(slot(1))), (Some(&id(0)), Some(&id(17_999))));
    }
}
