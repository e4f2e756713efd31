//! What operators ask for: that slots move to a group, or that they stay where they are.
//!
//! A request is kept until the slot's record says the same, or until it is too late. From then on all proxies know of it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::RangeInclusive;

use ringfort_core::resp::Value;

use super::action::Purpose;
use super::record::{Epoch, Group, Location, Record, Stage};
use super::scripts::{self, Changed, Expected};
use super::slot::Slot;
use super::{LEASE_MS, Machine, RETRY_MS};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Wish {
    Move(Group),
    Stay,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    NoSuchGroup(Group),
    /// Slots go from 0 to 1023, the lower one first.
    NoSuchSlots,
    /// No group has any of them, or has said so yet.
    NotClaimed,
}

impl fmt::Display for Refusal {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Refusal::NoSuchGroup(group) => write!(out, "there is no group {group}"),
            Refusal::NoSuchSlots => {
                out.write_str("slots are numbers from 0 to 1023, the lower one first")
            }
            Refusal::NotClaimed => out.write_str("no group is known to have these slots"),
        }
    }
}

impl std::error::Error for Refusal {}

impl Wish {
    /// What the record has to become. `None`: nothing, or nothing yet.
    fn next(self, place: Location) -> Option<Location> {
        use Stage::{Closing, Leaving, Moving, Reversing};
        match (self, place) {
            (Wish::Move(to), Location::At(from)) if from != to => {
                Some(Location::Between { stage: Leaving, from, to })
            }
            (Wish::Stay, Location::Between { stage: Leaving | Closing, from, .. }) => {
                Some(Location::At(from))
            }
            (Wish::Move(wanted), Location::Between { stage, from, to }) if wanted == from => {
                match stage {
                    Leaving | Closing => Some(Location::At(from)),
                    Moving => Some(Location::Between { stage: Reversing, from: to, to: from }),
                    Reversing => None,
                }
            }
            _ => None,
        }
    }

    fn is_settled(self, place: Location) -> bool {
        match (self, place) {
            (Wish::Move(wanted), Location::At(to) | Location::Between { to, .. }) => wanted == to,
            (Wish::Stay, _) => self.next(place).is_none(),
        }
    }
}

impl Machine {
    /// Begins to move slots to a group. Those that are on the way to another one go on from there. How far it is, `describe`
    /// says; it goes on if this proxy ends, as soon as the groups know of it.
    ///
    /// A running move is reversed once all of its slots are wanted back at its source.
    pub fn move_slots(
        &mut self,
        now_ms: u64,
        slots: RangeInclusive<u16>,
        to: Group,
    ) -> Result<(), Refusal> {
        if !self.links.contains_key(&to) {
            return Err(Refusal::NoSuchGroup(to));
        }
        self.wish(now_ms, slots, Wish::Move(to))
    }

    /// Leaves slots where they are, unless their keys are already moving.
    pub fn keep_slots(&mut self, now_ms: u64, slots: RangeInclusive<u16>) -> Result<(), Refusal> {
        self.wish(now_ms, slots, Wish::Stay)
    }

    fn wish(&mut self, now_ms: u64, slots: RangeInclusive<u16>, wish: Wish) -> Result<(), Refusal> {
        if slots.is_empty() || Slot::new(*slots.end()).is_none() {
            return Err(Refusal::NoSuchSlots);
        }
        self.now_ms = now_ms;
        let claimed = slots.filter_map(Slot::new).filter(|slot| self.table.get(*slot).is_some());
        let claimed: Vec<Slot> = claimed.collect();
        if claimed.is_empty() {
            return Err(Refusal::NotClaimed);
        }
        self.wishes.extend(claimed.into_iter().map(|slot| (slot, wish)));
        self.go_on();
        Ok(())
    }

    /// Greater than any that was here, for new records.
    pub(super) fn next_epoch(&mut self, than: impl Iterator<Item = Epoch>) -> Epoch {
        let writer = u64::from(crc32fast::hash(self.id.as_bytes()));
        self.epoch = than.fold(Epoch::default(), Epoch::max).after(self.epoch, writer);
        self.epoch
    }

    /// Writes what is wanted of slots, at the groups that have them.
    pub(super) fn write_wishes(&mut self) {
        let table = &self.table;
        self.wishes.retain(|slot, wish| {
            table.get(*slot).is_none_or(|record| !wish.is_settled(record.place))
        });
        if self.wishes.is_empty() || self.now_ms < self.wishes_ms {
            return;
        }
        self.wishes_ms = self.now_ms + RETRY_MS;
        let asked = self.out.calls.values().filter_map(|purpose| match purpose {
            Purpose::Wish(group) => Some(*group),
            _ => None,
        });
        let asked: BTreeSet<Group> = asked.collect();
        let mut wanted: BTreeMap<Group, Vec<(Slot, Record, Location)>> = BTreeMap::new();
        let continuing = self.continuing_moves();
        for (slot, wish) in &self.wishes {
            let Some(record) = self.table.get(*slot) else { continue };
            if continuing.contains(&record.place) {
                continue;
            }
            let owner = record.arbiter();
            if let Some(place) = wish.next(record.place).filter(|_| !asked.contains(&owner)) {
                wanted.entry(owner).or_default().push((*slot, record, place));
            }
        }
        for (group, changes) in wanted {
            self.change(group, &changes, Purpose::Wish(group));
        }
    }

    /// Running moves with a slot that is not wanted back. Reversing only their other slots would
    /// make two nodes send each other keys, and each MIGRATE would wait for the other to time out.
    fn continuing_moves(&self) -> Vec<Location> {
        let mut places = Vec::new();
        for (slot, Record { place, .. }) in self.table.iter() {
            if let Location::Between { stage: Stage::Moving, from, .. } = place
                && self.wishes.get(&slot) != Some(&Wish::Move(from))
                && !places.contains(&place)
            {
                places.push(place);
            }
        }
        places
    }

    /// Asks for new places of slots, each if its record is still the one known here. The call, and the epoch of all new records.
    pub(super) fn change(
        &mut self,
        group: Group,
        changes: &[(Slot, Record, Location)],
        purpose: Purpose,
    ) -> super::Call {
        let epoch = self.next_epoch(changes.iter().map(|(_, record, _)| record.epoch));
        let changes = changes.iter().map(|(slot, known, place)| {
            (*slot, Expected::Exactly(known.epoch), Record { epoch, place: *place })
        });
        let command = scripts::change(LEASE_MS, &changes.collect::<Vec<_>>());
        self.out.ask(group, command, purpose)
    }

    pub(super) fn handle_wish(&mut self, group: Group, reply: Option<&Value>) {
        // What was written comes with the table, and so does what was in the way.
        if let (Some(_), Some(link)) = (reply.and_then(Changed::read), self.links.get_mut(&group)) {
            link.hurry(0);
        }
    }
}
