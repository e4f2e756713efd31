//! What the log of a synchronous shard says about its slots, and the text that holds it.
//!
//! The text is `slots@`, the primary's config epoch, and a list of entries, each after a comma:
//!
//! | Entry | Meaning |
//! | --- | --- |
//! | `first-last` | The shard owns these slots |
//! | `slot>id`, `slot<id` | The slot is MIGRATING to that node, or IMPORTING from it |
//! | `first-last?id` | The shard has keys of these slots, and either it or that node's shard owns them |
//! | `note-0?id` | A note; see the table below |
//!
//! A note has the form of an empty range, so that members with an earlier release skip it.
//!
//! | Note | Meaning |
//! | --- | --- |
//! | 1 | `id` is the other shard in the following notes |
//! | 2 | The `?` entries since the last note 2 or 3 are offered to that shard in the migration `id` |
//! | 3 | Those entries are complete copies, whose slots the node `id` has claimed |
//! | 4, 5 | The migration `id` is the last one from that shard to be accepted (4) or refused (5) |
//! | 6 | `id` is the config epoch, padded with zeros, under which the shard last owned the slots of the following notes 2 and 3 |

use std::collections::BTreeMap;
use std::fmt::Write;

use ringfort_resp::slot::Slot;

use crate::id::NodeId;
use crate::slots::{SlotSet, parse_slot};

const OTHER_SHARD: &str = "1-0";
const OFFERED: &str = "2-0";
const LOST: &str = "3-0";
const ACCEPTED: &str = "4-0";
const REFUSED: &str = "5-0";
const LAST_OWNED: &str = "6-0";

/// A synchronous shard's slots and unfinished migrations, as its primary has logged them.
#[derive(Debug, Default, PartialEq)]
pub(super) struct SlotRecord {
    pub config_epoch: u64,
    pub owned: SlotSet,
    pub migrating: BTreeMap<Slot, NodeId>,
    pub importing: BTreeMap<Slot, NodeId>,
    pub offer: Option<Offer>,
    pub lost: BTreeMap<Loss, SlotSet>,
    /// The slots of an earlier release's migrations, by the node at the other end. That release
    /// does not log which end the shard is, or whether it has all keys.
    pub undecided: BTreeMap<NodeId, SlotSet>,
    pub decisions: Decisions,
}

/// Slots that the shard has granted to another, whose decision it does not know yet.
#[derive(Debug, PartialEq)]
pub(super) struct Offer {
    pub name: NodeId,
    pub slots: SlotSet,
    pub target: NodeId,
    pub target_shard: NodeId,
    /// The shard's config epoch at the grant.
    pub owned_epoch: u64,
}

/// An unconfirmed claim of another node to slots of which the shard has all keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Loss {
    pub claimant: NodeId,
    /// The config epoch under which the shard last owned them.
    pub owned_epoch: u64,
}

/// The values of the notes that apply to later ones.
#[derive(Default)]
struct NoteContext {
    other_shard: Option<NodeId>,
    owned_epoch: Option<u64>,
}

/// A target's last decisions: the names of the migrations, by the source's shard. One of each kind
/// is enough, because a source makes no new offer until it knows the outcome of its last.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Decisions {
    pub accepted: BTreeMap<NodeId, NodeId>,
    pub refused: BTreeMap<NodeId, NodeId>,
}

impl Decisions {
    pub fn has_accepted(&self, name: NodeId) -> bool {
        self.accepted.values().any(|accepted| *accepted == name)
    }

    pub fn has_refused(&self, name: NodeId) -> bool {
        self.refused.values().any(|refused| *refused == name)
    }
}

impl SlotRecord {
    pub fn encode(&self) -> String {
        let mut text = format!("slots@{}", self.config_epoch);
        write_ranges(&mut text, &self.owned, "");
        if let Some(offer) = &self.offer {
            let Offer { name, slots, target, target_shard, owned_epoch } = offer;
            write_ranges(&mut text, slots, &format!("?{target}"));
            let _ = write!(text, ",{LAST_OWNED}?{owned_epoch:040},{OTHER_SHARD}?{target_shard}");
            let _ = write!(text, ",{OFFERED}?{name}");
        }
        for (Loss { claimant, owned_epoch }, slots) in &self.lost {
            write_ranges(&mut text, slots, &format!("?{claimant}"));
            let _ = write!(text, ",{LAST_OWNED}?{owned_epoch:040},{LOST}?{claimant}");
        }
        let Decisions { accepted, refused } = &self.decisions;
        for (note, names) in [(ACCEPTED, accepted), (REFUSED, refused)] {
            for (shard, name) in names {
                let _ = write!(text, ",{OTHER_SHARD}?{shard},{note}?{name}");
            }
        }
        for (sign, open) in [('>', &self.migrating), ('<', &self.importing)] {
            for (slot, other) in open {
                let _ = write!(text, ",{}{sign}{other}", slot.number());
            }
        }
        text
    }

    /// Parses the text in the log. Returns `None` if it is malformed.
    pub fn decode(text: &str) -> Option<SlotRecord> {
        let mut entries = text.strip_prefix("slots@")?.split_terminator(',');
        let config_epoch = entries.next()?.parse().ok()?;
        let mut record = SlotRecord { config_epoch, ..SlotRecord::default() };
        let mut context = NoteContext::default();
        for entry in entries {
            if let Some((slot, other)) = entry.split_once('>') {
                record.migrating.insert(read_slot(slot)?, read_id(other)?);
            } else if let Some((slot, other)) = entry.split_once('<') {
                record.importing.insert(read_slot(slot)?, read_id(other)?);
            } else if let Some((range, id)) = entry.split_once('?') {
                record.add_entry_with_id(range, read_id(id)?, &mut context)?;
            } else {
                record.owned = record.owned.with(&read_range(entry)?);
            }
        }
        Some(record)
    }

    fn add_entry_with_id(
        &mut self,
        range: &str,
        id: NodeId,
        context: &mut NoteContext,
    ) -> Option<()> {
        match range {
            OTHER_SHARD => context.other_shard = Some(id),
            LAST_OWNED => context.owned_epoch = Some(id.as_str().parse().ok()?),
            OFFERED => {
                let (target, slots) = self.undecided.pop_first()?;
                let target_shard = context.other_shard?;
                let owned_epoch = context.owned_epoch?;
                self.offer = Some(Offer { name: id, slots, target, target_shard, owned_epoch });
            }
            LOST => {
                let loss = Loss { claimant: id, owned_epoch: context.owned_epoch? };
                self.lost.insert(loss, self.undecided.remove(&id)?);
            }
            ACCEPTED => _ = self.decisions.accepted.insert(context.other_shard?, id),
            REFUSED => _ = self.decisions.refused.insert(context.other_shard?, id),
            _ => {
                let slots = read_range(range)?;
                // A later release may have more notes.
                if !slots.is_empty() {
                    let undecided = self.undecided.entry(id).or_default();
                    *undecided = undecided.with(&slots);
                }
            }
        }
        Some(())
    }
}

fn write_ranges(text: &mut String, slots: &SlotSet, suffix: &str) {
    for (first, last) in slots.ranges() {
        let _ = write!(text, ",{}-{}{suffix}", first.number(), last.number());
    }
}

fn read_slot(text: &str) -> Option<Slot> {
    parse_slot(text.as_bytes()).ok()
}

fn read_id(text: &str) -> Option<NodeId> {
    NodeId::parse(text.as_bytes())
}

fn read_range(text: &str) -> Option<SlotSet> {
    let (first, last) = text.split_once('-')?;
    let numbers = read_slot(first)?.number()..=read_slot(last)?.number();
    Some(numbers.filter_map(Slot::new).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(number: u8) -> NodeId {
        NodeId::from_random([number; 20])
    }

    fn slots(range: &str) -> SlotSet {
        read_range(range).unwrap()
    }

    fn full_record() -> SlotRecord {
        let offered = slots("10-12").with(&slots("14-14"));
        SlotRecord {
            config_epoch: 7,
            owned: slots("0-5"),
            migrating: BTreeMap::from([(Slot::new(5).unwrap(), id(1))]),
            importing: BTreeMap::from([(Slot::new(6).unwrap(), id(1))]),
            offer: Some(Offer {
                name: id(9),
                slots: offered,
                target: id(1),
                target_shard: id(2),
                owned_epoch: 6,
            }),
            lost: BTreeMap::from([
                (Loss { claimant: id(1), owned_epoch: 3 }, slots("20-21")),
                (Loss { claimant: id(1), owned_epoch: 5 }, slots("30-30")),
            ]),
            undecided: BTreeMap::new(),
            decisions: Decisions {
                accepted: BTreeMap::from([(id(2), id(7)), (id(3), id(6))]),
                refused: BTreeMap::from([(id(2), id(8))]),
            },
        }
    }

    #[test]
    fn a_record_survives_encoding() {
        assert_eq!(SlotRecord::decode(&full_record().encode()), Some(full_record()));
    }

    /// An earlier release reads each `?` entry as a range and a node ID.
    #[test]
    fn notes_are_empty_ranges() {
        let text = full_record().encode();
        let mut undecided = SlotSet::default();
        for (range, id) in text.split(',').filter_map(|entry| entry.split_once('?')) {
            assert!(read_id(id).is_some(), "{id}");
            undecided = undecided.with(&slots(range));
        }
        let numbers: Vec<u16> = undecided.iter().map(Slot::number).collect();
        assert_eq!(numbers, [10, 11, 12, 14, 20, 21, 30]);
    }

    #[test]
    fn entries_without_a_note_are_undecided() {
        let record = SlotRecord::decode(&format!("slots@3,0-1,2-4?{0},99-0?{0}", id(1))).unwrap();
        assert_eq!(record.undecided, BTreeMap::from([(id(1), slots("2-4"))]));
        assert_eq!(record.offer, None);
    }

    #[test]
    fn a_note_without_its_subject_is_rejected() {
        for note in [OFFERED, LOST, ACCEPTED, REFUSED] {
            assert_eq!(SlotRecord::decode(&format!("slots@3,{note}?{}", id(1))), None, "{note}");
        }
    }
}
