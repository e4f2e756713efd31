//! Models client writes, and tracks which of them must never be lost.
//!
//! Each write refers to the previous write in the same slot. So a node with a slot's last write has
//! all earlier ones, and a fork in the history can be distinguished from a continuation.
//!
//! A write is *confirmed* when the primary and all its replicas have it, as WAIT reports. From then
//! on it may be lost only together with the processes that have it: no node may drop the last copy
//! because another node told it to.

use std::fmt::Arguments;

use ringfort_resp::slot::Slot;

/// Identifies a client write in the cluster simulation. The default value means no write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Write(u32);

/// One copy of the simulated data, represented as the last write to each slot.
#[derive(Clone, Debug, Default)]
pub(super) struct Keys(Vec<Write>);

impl Keys {
    pub(super) fn last(&self, slot: Slot) -> Write {
        self.0.get(usize::from(slot.number())).copied().unwrap_or_default()
    }

    pub(super) fn set(&mut self, slot: Slot, last: Write) {
        let at = usize::from(slot.number());
        if at >= self.0.len() {
            self.0.resize(at + 1, Write::default());
        }
        self.0[at] = last;
    }

    /// Returns the slots that have at least one simulated write in this copy of the data.
    pub(super) fn slots(&self) -> impl Iterator<Item = Slot> {
        let written = self.0.iter().enumerate().filter(|(_, last)| **last != Write::default());
        written.filter_map(|(at, _)| Slot::new(at as u16))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.slots().next().is_none()
    }
}

/// The writes to one slot, up to and including one of them.
#[derive(Debug, Default)]
struct History {
    previous: Write,
    len: u32,
}

#[derive(Debug)]
pub(super) struct Writes {
    /// Indexed by the number of a write.
    histories: Vec<History>,
    pub(super) confirmed: Keys,
}

impl Default for Writes {
    fn default() -> Self {
        Writes { histories: vec![History::default()], confirmed: Keys::default() }
    }
}

impl Writes {
    pub(super) fn add(&mut self, before: Write) -> Write {
        self.histories.push(History { previous: before, len: self.len(before) + 1 });
        Write(self.histories.len() as u32 - 1)
    }

    /// Returns the number of simulated writes to one slot in the history that ends with `last`.
    pub(super) fn len(&self, last: Write) -> u32 {
        self.histories[last.0 as usize].len
    }

    /// Returns the last simulated write that the histories ending in `one` and `other` share.
    pub(super) fn common(&self, mut one: Write, mut other: Write) -> Write {
        while one != other {
            let longer = if self.len(one) >= self.len(other) { &mut one } else { &mut other };
            *longer = self.histories[longer.0 as usize].previous;
        }
        one
    }

    /// Asserts that the history that ends with `last` has all confirmed writes to `slot`. `event`
    /// starts the failure message.
    pub(super) fn check_confirmed(&self, slot: Slot, last: Write, event: Arguments) {
        let confirmed = self.confirmed.last(slot);
        let slot = slot.number();
        let all = self.len(confirmed);
        let kept = self.len(self.common(last, confirmed));
        assert!(kept == all, "{event}: slot {slot} has only {kept} of {all} confirmed writes");
    }
}
