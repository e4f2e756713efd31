//! Finds out which groups have the keys of each slot, when no group stores a slot map.
//!
//! A first startup cannot be told apart from the loss of the map at every group. After such a loss,
//! the configured slots would hide the keys of slots that had been moved. So the groups are scanned
//! first, and a slot goes to another group if that has keys of it and the configured one has none.

use std::collections::BTreeMap;

use ringfort_resp::{RemoteError, Value};

use super::action::{CallPurpose, GroupsOutput};
use super::record::Group;
use super::slot::Slot;
use super::{RETRY_MS, scripts};

/// A full scan would delay the first startup in front of large groups. So it ends after this many
/// pages, unless the keys so far contradict the configured slots.
const SAMPLE_PAGES: u32 = 100;

#[derive(Default)]
pub(super) struct Census {
    scans: BTreeMap<Group, GroupScan>,
    /// How many keys of each slot have been found at each group.
    keys: BTreeMap<Slot, BTreeMap<Group, u64>>,
}

#[derive(Default)]
struct GroupScan {
    /// `None` before the first page.
    cursor: Option<Vec<u8>>,
    pages: u32,
    is_asked: bool,
    is_done: bool,
    rests_until_ms: u64,
}

impl Census {
    /// Requests the next page of each of `groups` that is still needed. Returns whether the census
    /// is complete. `home` has the configured slots.
    pub fn advance(
        &mut self,
        now_ms: u64,
        groups: &[Group],
        home: &BTreeMap<Slot, Group>,
        out: &mut GroupsOutput,
    ) -> bool {
        let needs_all_keys = !self.displaced(home).is_empty();
        let mut is_complete = true;
        for &group in groups {
            let scan = self.scans.entry(group).or_default();
            if scan.is_done || scan.pages >= SAMPLE_PAGES && !needs_all_keys {
                continue;
            }
            is_complete = false;
            if !scan.is_asked && now_ms >= scan.rests_until_ms {
                scan.is_asked = true;
                let command = scripts::scan(scan.cursor.as_deref().unwrap_or(b"0"));
                out.ask(group, command, CallPurpose::Census(group));
            }
        }
        is_complete
    }

    /// Counts the keys in a reply to SCAN. `reply` is `None` if the group has not answered.
    pub fn handle_page(&mut self, now_ms: u64, group: Group, reply: Option<&Value>) {
        let scan = self.scans.entry(group).or_default();
        scan.is_asked = false;
        let Some(reply) = reply.filter(|reply| !is_temporary_error(reply)) else {
            scan.rests_until_ms = now_ms + RETRY_MS;
            return;
        };
        let Some(page) = scripts::Page::read(reply) else {
            // A group that refuses SCAN cannot have taken part in a move.
            scan.is_done = true;
            return;
        };
        scan.pages += 1;
        scan.is_done = page.cursor == b"0";
        scan.cursor = Some(page.cursor.to_vec());
        for key in page.keys {
            *self.keys.entry(Slot::of(key)).or_default().entry(group).or_default() += 1;
        }
    }

    /// Returns the slots that have keys, but none at their configured group. Each comes with the
    /// group that has most of them.
    pub fn displaced(&self, home: &BTreeMap<Slot, Group>) -> BTreeMap<Slot, Group> {
        let mut displaced = BTreeMap::new();
        for (slot, counts) in &self.keys {
            if home.get(slot).is_some_and(|configured| !counts.contains_key(configured))
                && let Some((group, _)) = counts.iter().max_by_key(|(_, count)| **count)
            {
                displaced.insert(*slot, *group);
            }
        }
        displaced
    }

    /// Returns the number of slots that have keys at several groups.
    pub fn divided_slots(&self) -> usize {
        self.keys.values().filter(|counts| counts.len() > 1).count()
    }
}

/// Taking such an error for a refusal of SCAN would hide the group's keys.
fn is_temporary_error(reply: &Value) -> bool {
    use RemoteError::{Busy, Loading, PrimaryDown};
    let Value::Error(text) = reply else { return false };
    matches!(RemoteError::of(text), Busy | Loading | PrimaryDown)
}

#[test]
fn a_group_that_is_loading_is_scanned_again() {
    let group = Group::new(0).unwrap();
    let mut census = Census::default();
    census.handle_page(0, group, Some(&Value::Error(b"LOADING the dataset"[..].into())));
    assert!(!census.scans[&group].is_done);
    census.handle_page(0, group, Some(&Value::Error(b"NOPERM no SCAN"[..].into())));
    assert!(census.scans[&group].is_done);
}
