//! The state of the groups and their slots as text, for operators.

use std::fmt::Write;

use super::record::{Location, MoveStage};
use super::requests::MoveRequest;
use super::slot::Slot;
use super::{Machine, UnroutableReason};

impl Machine {
    /// Returns status lines for operators: one per backend group with the proxy's lease and any
    /// errors, and one per range of slots with its owner or move stage.
    pub fn describe(&self, now_ms: u64) -> Vec<String> {
        let groups = self.links.iter().map(|(group, link)| {
            let mut line = format!("group {group}: ");
            let left_ms = link.until_ms.saturating_sub(now_ms);
            let _ = match (link.is_heard(), left_ms) {
                (false, _) => write!(line, "no reply yet"),
                (true, 0) => write!(line, "no lease, gets no commands"),
                (true, _) => write!(line, "lease for {left_ms} ms, table {}", link.known.number),
            };
            if let Some(trouble) = &link.trouble {
                let _ = write!(line, "; error: {trouble}");
            }
            if let Some(mover) = self.movers.get(group).filter(|_| link.is_mover) {
                let _ =
                    write!(line, "; this proxy moves its slots, {} keys so far", mover.keys_moved);
                if let Some(trouble) = &mover.trouble {
                    let _ = write!(line, "; blocked by: {trouble}");
                }
            }
            line
        });
        groups.chain(self.runs()).collect()
    }

    fn runs(&self) -> Vec<String> {
        let mut runs: Vec<(Slot, Slot, String)> = Vec::new();
        for slot in Slot::all() {
            let place = self.describe_slot(slot);
            match runs.last_mut() {
                Some((_, last, same)) if *same == place => *last = slot,
                _ => runs.push((slot, slot, place)),
            }
        }
        let line = |(first, last, place)| match first == last {
            true => format!("slot {first}: {place}"),
            false => format!("slots {first}-{last}: {place}"),
        };
        runs.into_iter().map(line).collect()
    }

    fn describe_slot(&self, slot: Slot) -> String {
        let mut text = match self.table.get(slot).map(|record| record.place) {
            None => UnroutableReason::Unclaimed.text().to_owned(),
            Some(Location::At(group)) => format!("at group {group}"),
            Some(Location::Between { stage, from, to }) => match stage {
                MoveStage::Leaving => format!("at group {from}, will move to group {to}"),
                MoveStage::Closing => format!("closing at group {from}, to move to group {to}"),
                MoveStage::Moving => format!("moving from group {from} to group {to}"),
                MoveStage::Reversing => {
                    format!("closing, to move back from group {from} to group {to}")
                }
            },
        };
        match self.move_requests.get(&slot) {
            None => {}
            Some(MoveRequest::Move(to)) => drop(write!(text, ", move to group {to} requested")),
            Some(MoveRequest::Stay) => text.push_str(", cancellation requested"),
        }
        text
    }
}
