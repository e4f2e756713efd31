//! Invariants that are checked whenever a command runs and at the end of a run.

use ringfort_simulation::ensure;

use super::proxy::Worker;
use super::*;

impl World {
    /// Returns the slot's newest ownership record at any simulated backend group, or at any proxy
    /// if all groups have evicted it.
    fn record(&self, slot: Slot) -> Option<SlotRecord> {
        let stored = self.nodes.iter().filter_map(|node| node.record(slot));
        let known = self.proxies.iter().filter_map(|proxy| proxy.machine.as_ref()?.table.get(slot));
        stored.max_by_key(|record| record.epoch).or_else(|| known.max_by_key(|record| record.epoch))
    }

    fn place(&self, key: &[u8]) -> Location {
        self.record(Slot::of(key)).expect("the slot has a record").place
    }

    /// Asserts that simulated backend group `at` is the right one to run a command on `key`: it
    /// owns the slot or, during a move, is the target and the key has left the source. Does nothing
    /// after a failover.
    pub(super) fn check_command(&self, at: usize, key: &[u8]) {
        if !self.is_strict {
            return;
        }
        let place = self.place(key);
        let name = key.escape_ascii();
        let has = match place {
            // Commands of the move that is being reversed may still be in flight.
            Location::Between { stage: MoveStage::Moving, from, to }
            | Location::Between { stage: MoveStage::Reversing, from: to, to: from } => {
                let left = self.nodes[from.index()].data.keys.get(key);
                assert!(left.is_none(), "{name} is used at group {at} before it has moved");
                to
            }
            place => place.owner(),
        };
        assert_eq!(has, group(at), "a command for {name} runs at the wrong group: {place:?}");
    }

    /// Asserts that `value`, which a simulated read of `key` returned, is the last one written.
    /// Does nothing after a failover.
    pub(super) fn check_read(&self, key: &[u8], value: Option<u64>) {
        if self.is_strict {
            assert_eq!(value, self.truth.get(key).copied(), "read from {}", key.escape_ascii());
        }
    }

    pub(super) fn check_migration(&self, from: usize, to: usize, key: &[u8]) {
        if self.is_strict {
            let place = self.place(key);
            let name = key.escape_ascii();
            let from = group(from);
            let to = group(to);
            let is_right = place == Location::Between { stage: MoveStage::Moving, from, to }
                || place == Location::Between { stage: MoveStage::Reversing, from: to, to: from };
            assert!(is_right, "{name} moves from group {from} to group {to}: {place:?}");
        }
    }

    /// Fails with the first way in which `slot` has not converged: it is moving, or a proxy is dead
    /// or routes by an old map.
    pub(super) fn slot_convergence(&self, slot: Slot) -> Result<(), String> {
        let record = self.record(slot).ok_or_else(|| format!("{slot} has no record"))?;
        let Location::At(owner) = record.place else { return Err(format!("{slot}: {record}")) };
        for (at, proxy) in self.proxies.iter().enumerate() {
            let machine = proxy.machine.as_ref().ok_or_else(|| format!("proxy {at} is dead"))?;
            ensure!(machine.table.get(slot) == Some(record), "proxy {at} lacks {slot}: {record}");
            ensure!(
                machine.move_requests.is_empty(),
                "proxy {at} has requests: {:?}",
                machine.describe(0)
            );
            let routes = |worker: &Worker| worker.routes_to(slot, self.clock.now_ms, owner);
            ensure!(proxy.workers.iter().all(routes), "proxy {at} misroutes {slot}: {record}");
        }
        Ok(())
    }

    /// Asserts that the proxy simulation has converged, and that each key is at the backend group
    /// that owns its slot and has the value last written.
    pub(super) fn check_outcome(&self) {
        assert_eq!(self.convergence(), Ok(()));
        for (at, node) in self.nodes.iter().enumerate() {
            for (key, value) in &node.data.keys {
                let place = self.place(key);
                let name = key.escape_ascii();
                assert_eq!(place, Location::At(group(at)), "{name} is left behind at group {at}");
                assert_eq!(self.truth.get(key), Some(value), "{name}");
            }
        }
        let keys: usize = self.nodes.iter().map(|node| node.data.keys.len()).sum();
        assert_eq!(keys, self.truth.len(), "keys are missing");
    }

    /// Asserts that the proxy simulation has converged after failovers, and resumes its invariant
    /// checks with the current data as the expected state.
    pub(super) fn be_strict_again(&mut self) {
        assert_eq!(self.convergence(), Ok(()));
        self.truth.clear();
        for at in 0..self.nodes.len() {
            for (key, value) in &self.nodes[at].data.keys {
                if self.place(key) == Location::At(group(at)) {
                    self.truth.insert(key.clone(), *value);
                }
            }
        }
        self.is_strict = true;
    }
}
