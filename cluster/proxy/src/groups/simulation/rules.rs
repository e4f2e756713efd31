//! Invariants that are checked whenever a command runs and at the end of a run.

use super::{Location, Slot, SlotRecord, TAGS, World, group, slot};
use crate::groups::MoveStage;

impl World {
    /// Returns the slot's newest ownership record at any simulated backend group, or at any proxy
    /// if all groups have evicted it.
    fn record(&self, slot: Slot) -> Option<SlotRecord> {
        let stored = self.nodes.iter().filter_map(|node| node.record(slot));
        let known = self.proxies.iter().filter_map(|proxy| proxy.machine.as_ref()?.table.get(slot));
        stored.max_by_key(|it| it.epoch).or_else(|| known.max_by_key(|it| it.epoch))
    }

    /// Asserts that simulated backend group `at` is the right one to run a command on `key`: it
    /// owns the slot or, during a move, is the target and the key has left the source. Does nothing
    /// after a failover.
    pub(super) fn check_command(&self, at: usize, key: &[u8]) {
        if !self.is_strict {
            return;
        }
        let record = self.record(Slot::of(key)).expect("the slot has a record");
        let name = String::from_utf8_lossy(key);
        let has = match record.place {
            // Commands of the move that is being reversed may still be in flight.
            Location::Between { stage: MoveStage::Moving, from, to }
            | Location::Between { stage: MoveStage::Reversing, from: to, to: from } => {
                let left = self.nodes[from.index()].keys().get(key);
                assert!(left.is_none(), "{name} is used at group {at} before it has moved");
                to
            }
            place => place.owner(),
        };
        assert_eq!(has, group(at), "a command for {name} runs at the wrong group: {record}");
    }

    /// Asserts that `value`, which a simulated read of `key` returned, is the last one written.
    /// Does nothing after a failover.
    pub(super) fn check_read(&self, key: &[u8], value: Option<u64>) {
        if self.is_strict {
            let name = String::from_utf8_lossy(key);
            assert_eq!(value, self.truth.get(key).copied(), "value read from {name}");
        }
    }

    pub(super) fn check_migration(&self, from: usize, to: usize, key: &[u8]) {
        if self.is_strict {
            let record = self.record(Slot::of(key)).expect("the slot has a record");
            let moving =
                Location::Between { stage: MoveStage::Moving, from: group(from), to: group(to) };
            let name = String::from_utf8_lossy(key);
            let reversing =
                Location::Between { stage: MoveStage::Reversing, from: group(to), to: group(from) };
            assert!(
                [moving, reversing].contains(&record.place),
                "{name} moves from group {from} to group {to}: {record}"
            );
        }
    }

    /// Describes the first way in which the proxy simulation has not converged, such as a slot that
    /// is still moving, or a proxy that is dead or routes by an old map. Returns `None` if it has
    /// converged.
    pub(super) fn find_disagreement(&self) -> Option<String> {
        for tag in 0..TAGS {
            let slot = slot(tag);
            let Some(record) = self.record(slot) else {
                return Some(format!("{slot} has no record"));
            };
            let Location::At(owner) = record.place else {
                return Some(format!("{slot}: {record}"));
            };
            for (number, proxy) in self.proxies.iter().enumerate() {
                let Some(machine) = &proxy.machine else {
                    return Some(format!("{number} is dead"));
                };
                if machine.table.get(slot) != Some(record) {
                    return Some(format!("proxy {number} does not know of {slot}: {record}"));
                }
                if !machine.wishes.is_empty() {
                    return Some(format!(
                        "proxy {number} has pending requests: {:?}",
                        machine.describe(0)
                    ));
                }
                if proxy
                    .workers
                    .iter()
                    .any(|worker| worker.route(slot, self.clock.now_ms) != Some(owner))
                {
                    return Some(format!(
                        "a worker of proxy {number} has no route to {slot}: {record}"
                    ));
                }
            }
        }
        None
    }

    /// Asserts that the proxy simulation has converged, and that each key is at the backend group
    /// that owns its slot and has the value last written.
    pub(super) fn check_outcome(&self) {
        assert_eq!(self.find_disagreement(), None);
        for (at, node) in self.nodes.iter().enumerate() {
            for (key, value) in node.keys() {
                let place = self.record(Slot::of(key)).expect("the slot has a record").place;
                let name = String::from_utf8_lossy(key);
                assert_eq!(place, Location::At(group(at)), "{name} is left behind at group {at}");
                assert_eq!(self.truth.get(key), Some(value), "{name}");
            }
        }
        let keys: usize = self.nodes.iter().map(|node| node.keys().len()).sum();
        assert_eq!(keys, self.truth.len(), "keys are missing");
    }

    /// Asserts that the proxy simulation has converged after failovers, and resumes its invariant
    /// checks with the current data as the expected state.
    pub(super) fn be_strict_again(&mut self) {
        assert_eq!(self.find_disagreement(), None);
        self.truth.clear();
        for at in 0..self.nodes.len() {
            for (key, value) in self.nodes[at].keys() {
                if self.record(Slot::of(key)).expect("the slot has a record").place
                    == Location::At(group(at))
                {
                    self.truth.insert(key.clone(), *value);
                }
            }
        }
        self.is_strict = true;
    }
}
