//! Slot records, which say where a slot is. Groups store one record per slot, and proxies cache
//! them.
//!
//! Each change to a slot creates a record with a higher epoch, and the higher epoch wins. So the
//! order, origin and duplication of records do not matter.

use std::collections::BTreeMap;
use std::fmt;

use super::slot::Slot;

/// A primary and its replicas, identified by a number that is the same in every proxy's
/// configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Group(u16);

impl Group {
    /// Creates a backend group ID. Returns `None` unless `number` is below the slot count, a bound
    /// that keeps per-group tables small.
    pub fn new(number: u16) -> Option<Group> {
        (number < super::slot::SLOTS).then_some(Group(number))
    }

    pub fn index(self) -> usize {
        usize::from(self.0)
    }
}

impl fmt::Display for Group {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(out)
    }
}

/// The version number of a slot's ownership record; the higher one wins. The low bits identify the
/// writer, so that two independent proxies do not use the same epoch for different records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Epoch(u64);

const WRITER_BITS: u32 = 16;
/// The upper bound for the epoch of a slot ownership record. The proxy's Lua scripts compare epochs
/// as doubles, which are exact up to this value.
const EPOCH_MAX: u64 = 1 << 53;

impl Epoch {
    pub(super) fn number(self) -> u64 {
        self.0
    }

    /// Returns a version number (epoch) for a slot ownership record that is greater than both
    /// `self` and `other`. Its low bits come from `writer`, which identifies the proxy.
    pub fn after(self, other: Epoch, writer: u64) -> Epoch {
        let count = (self.max(other).0 >> WRITER_BITS) + 1;
        Epoch(count << WRITER_BITS | writer & ((1 << WRITER_BITS) - 1))
    }
}

impl fmt::Display for Epoch {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(out)
    }
}

/// The stage of a slot move.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MoveStage {
    /// An operator has requested a slot move. Commands still go to the source group.
    Leaving,
    /// The proxies hold new commands for the slot until those in flight have been answered.
    Closing,
    /// The slot's keys are being migrated. A command goes to the target after its keys have been
    /// moved.
    Moving,
    /// A slot move is being reversed: the keys were moving from `to` to `from`, and are about to
    /// move back. Commands wait as in `Closing`, but both groups hold keys, so the slot cannot
    /// reopen before it is `Moving`.
    Reversing,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Location {
    At(Group),
    Between { stage: MoveStage, from: Group, to: Group },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlotRecord {
    pub epoch: Epoch,
    pub place: Location,
}

impl Location {
    /// Returns the group that owns the slot, which during a move is the source.
    pub fn owner(self) -> Group {
        match self {
            Location::At(group) | Location::Between { from: group, .. } => group,
        }
    }
}

impl SlotRecord {
    /// Returns the backend group that decides the next change to this slot ownership record, by
    /// compare-and-swap: the target while keys are moving, otherwise the owner.
    pub fn arbiter(self) -> Group {
        match self.place {
            Location::Between { stage: MoveStage::Moving, to, .. } => to,
            place => place.owner(),
        }
    }

    pub fn is_closing(self) -> bool {
        matches!(
            self.place,
            Location::Between { stage: MoveStage::Closing | MoveStage::Reversing, .. }
        )
    }

    /// Parses a slot ownership record as a backend group stores it. Returns `None` if it is
    /// malformed or in a newer format.
    pub fn read(text: &[u8]) -> Option<SlotRecord> {
        let words: Vec<&str> = std::str::from_utf8(text).ok()?.split(' ').collect();
        let group = |word: &str| Group::new(word.parse().ok()?);
        let stage = |word: &str| match word {
            "leaving" => Some(MoveStage::Leaving),
            "closing" => Some(MoveStage::Closing),
            "moving" => Some(MoveStage::Moving),
            "reversing" => Some(MoveStage::Reversing),
            _ => None,
        };
        let (epoch, place) = match words[..] {
            [epoch, "at", at] => (epoch, Location::At(group(at)?)),
            [epoch, word, from, to] => {
                let stage = stage(word)?;
                let from = group(from)?;
                let to = group(to)?;
                (epoch, Location::Between { stage, from, to })
            }
            _ => return None,
        };
        let epoch = epoch.parse().ok().filter(|epoch| (1..EPOCH_MAX).contains(epoch))?;
        Some(SlotRecord { epoch: Epoch(epoch), place })
    }
}

impl fmt::Display for SlotRecord {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let epoch = self.epoch;
        match self.place {
            Location::At(group) => write!(out, "{epoch} at {group}"),
            Location::Between { stage, from, to } => {
                let stage = match stage {
                    MoveStage::Leaving => "leaving",
                    MoveStage::Closing => "closing",
                    MoveStage::Moving => "moving",
                    MoveStage::Reversing => "reversing",
                };
                write!(out, "{epoch} {stage} {from} {to}")
            }
        }
    }
}

/// The newest known ownership record of each slot: the backend group that has it, or the groups it
/// is moving between.
#[derive(Clone, Debug, Default)]
pub struct RecordTable(BTreeMap<Slot, SlotRecord>);

impl RecordTable {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn get(&self, slot: Slot) -> Option<SlotRecord> {
        self.0.get(&slot).copied()
    }

    pub fn iter(&self) -> impl Iterator<Item = (Slot, SlotRecord)> {
        self.0.iter().map(|(slot, record)| (*slot, *record))
    }

    /// Stores `record` as the slot's ownership record if it has a higher epoch than the known one,
    /// or none is known. Returns whether it was stored.
    pub fn merge(&mut self, slot: Slot, record: SlotRecord) -> bool {
        let is_newer = self.get(slot).is_none_or(|known| known.epoch < record.epoch);
        if is_newer {
            self.0.insert(slot, record);
        }
        is_newer
    }

    /// Builds a table from `words`, a Lua script's reply of alternating slot numbers and ownership
    /// records. Invalid pairs are skipped.
    pub fn read(words: &[ringfort_resp::Value]) -> RecordTable {
        let mut table = RecordTable::default();
        for pair in words.chunks_exact(2) {
            let slot =
                pair[0].bytes().and_then(|slot| std::str::from_utf8(slot).ok()?.parse().ok());
            let record = pair[1].bytes().and_then(SlotRecord::read);
            if let Some(slot) = slot.and_then(Slot::new)
                && let Some(record) = record
            {
                table.merge(slot, record);
            }
        }
        table
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_round_trip() {
        for text in [
            "65537 at 3",
            "1 leaving 0 1023",
            "9 closing 2 1",
            "9 reversing 2 1",
            "9007199254740991 moving 1 2",
        ] {
            assert_eq!(SlotRecord::read(text.as_bytes()).unwrap().to_string(), text);
        }
        for text in
            ["", "at 3", "0 at 1", "9007199254740992 at 1", "1 at 1024", "1 gone 1 2", "1 at"]
        {
            assert_eq!(SlotRecord::read(text.as_bytes()), None, "{text}");
        }
    }

    #[test]
    fn epochs_increase_and_differ_between_writers() {
        let first = Epoch::default().after(Epoch::default(), 7);
        let one = first.after(first, 1);
        let other = first.after(first, u64::MAX);
        assert!(first < one && one < other && other < one.after(other, 0));
    }
}
