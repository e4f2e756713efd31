//! Finds out which groups have the keys of each slot, when no group stores a slot map.
//!
//! A first startup cannot be told apart from the loss of the map at every group. After such a loss,
//! the configured slots would hide the keys of slots that had been moved. So the groups are scanned
//! first, and a slot goes to another group if that has keys of it and the configured one has none.
//! A group that refuses SCAN holds that up, unless it has no keys.

use std::collections::BTreeMap;

use ringfort_resp::{RemoteError, Value};

use super::action::{Action, CallPurpose, GroupsOutput};
use super::record::Group;
use super::slot::Slot;
use super::{CALM_MS, RETRY_MS, refusal, scripts};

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
    /// The error for the last SCAN. The next request then counts the group's keys instead.
    refusal: Option<String>,
    has_warned: bool,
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
                let command = match scan.refusal {
                    Some(_) => scripts::count_keys(),
                    None => scripts::scan(scan.cursor.as_deref().unwrap_or(b"0")),
                };
                out.ask(group, command, CallPurpose::Census(group));
            }
        }
        is_complete
    }

    /// Takes the reply to the last request to `group`. It is `None` if the group has not answered.
    pub fn handle_reply(
        &mut self,
        now_ms: u64,
        group: Group,
        reply: Option<&Value>,
        out: &mut GroupsOutput,
    ) {
        let scan = self.scans.entry(group).or_default();
        scan.is_asked = false;
        let Some(reply) = reply.filter(|reply| !is_temporary_error(reply)) else {
            scan.rests_until_ms = now_ms + RETRY_MS;
            return;
        };
        if let Some(refusal) = scan.refusal.take() {
            scan.is_done = *reply == Value::Integer(0);
            scan.rests_until_ms = now_ms + CALM_MS;
            if !scan.is_done && !scan.has_warned {
                scan.has_warned = true;
                out.actions.push_back(Action::Warn(format!(
                    "No slot is served, because no group stores a slot map, and group {group} may \
                     have keys but refuses SCAN ({refusal}). Allow SCAN there until the proxy has \
                     built the map"
                )));
            }
            return;
        }
        let Some(page) = scripts::Page::read(reply) else {
            scan.refusal = Some(refusal(reply));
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

/// Such an error passes without an operator.
fn is_temporary_error(reply: &Value) -> bool {
    use RemoteError::{Busy, Loading, PrimaryDown};
    let Value::Error(text) = reply else { return false };
    matches!(RemoteError::of(text), Busy | Loading | PrimaryDown)
}

#[test]
fn only_an_empty_group_may_refuse_scan() {
    let group = Group::new(0).unwrap();
    let outcome = |replies: &[&Value]| {
        let mut census = Census::default();
        let mut out = GroupsOutput::default();
        for reply in replies {
            census.handle_reply(0, group, Some(reply), &mut out);
        }
        (census.scans[&group].is_done, out.actions.len())
    };
    let loading = Value::Error(b"LOADING the dataset"[..].into());
    let refused = Value::Error(b"NOPERM no SCAN"[..].into());
    assert_eq!(outcome(&[&loading, &loading]), (false, 0));
    assert_eq!(outcome(&[&refused, &Value::Integer(0)]), (true, 0));
    assert_eq!(outcome(&[&refused, &Value::Integer(3), &refused, &refused]), (false, 1));
}
