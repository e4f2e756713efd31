//! Keeps units that have not written from holding up the node's own work.
//!
//! A read-only script may run for ever. The primary's stream, a promotion or a snapshot point would
//! wait behind it, while the node looks healthy to its peers. So each worker periodically reports
//! its [waiting requests](Requester) to the suspended units of all workers. A unit in their way:
//!
//! - continues on [copies](crate::key_copies) of its keys, if it has used only declared ones. It
//!   starts again if it then needs more;
//! - is otherwise **interrupted** once the request has waited for `read-conflict-timeout`, and
//!   starts again.
//!
//! A unit that cannot be repeated, or has had [`ATTEMPTS_MAX`] attempts, fails instead of starting
//! again. A unit that has written is left alone.

use std::rc::{Rc, Weak};

use ringfort_commands::table::{Flags, Handler, NodeCommand, SessionCommand, Spec};
use ringfort_resp::args::OwnedArgs;
use ringfort_resp::error::Error;
use ringfort_server::Scheduler;
use ringfort_store::number_set::NumberSet;

use crate::node::Node;
use crate::unit::UnitState;
use crate::worker::Worker;

/// A request must have waited this long to be reported. Most units end sooner.
const PATIENCE_MS: u64 = 10;

/// Under a steady stream of conflicting writes, further attempts would only delay that stream.
const ATTEMPTS_MAX: u8 = 3;

/// A [scan](Requester::Scan) interrupts a unit after this many times `read-conflict-timeout`.
const SCAN_TIMEOUTS: u64 = 10;

pub(crate) const INTERRUPTED: Error = Error::new(
    "TRYAGAIN Interrupted before any write, because replication, a failover or a snapshot had to \
     wait for it. See read-conflict-timeout",
);

/// Who waits for stripes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Requester {
    /// A client's task, which fails with BUSY behind a busy script.
    Client,
    /// Work that can wait, such as expiry.
    Maintenance,
    /// The scan of a snapshot, an export or an index. It outlasts all attempts of a unit, so it
    /// waits [`SCAN_TIMEOUTS`] times as long before it interrupts one.
    Scan,
    /// The primary's stream, a change of role, a handover or a snapshot point.
    Node,
}

/// What a unit has done so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Progress {
    /// It has only read.
    Repeatable,
    /// It has written no data, but has published, or changed a setting or a library's variables.
    Unrepeatable,
    Written,
}

impl Progress {
    /// Returns the least progress of a unit that has run this command. A script reports its own.
    pub fn after(spec: &Spec) -> Progress {
        use SessionCommand::{Echo, Ping, Select, Time, Unwatch};
        match spec.handler {
            _ if spec.flags.contains(Flags::WRITE) => Progress::Written,
            _ if spec.flags.contains(Flags::READONLY) => Progress::Repeatable,
            Handler::Keys(_)
            | Handler::Script(_)
            | Handler::Node(NodeCommand::Info)
            | Handler::Session(Echo | Ping | Select | Time | Unwatch) => Progress::Repeatable,
            _ => Progress::Unrepeatable,
        }
    }
}

/// What decides how a unit gives way when the node's own work waits for its locks.
pub(crate) struct Conflict {
    pub progress: Progress,
    /// The unit's declared keys, for as long as copies of them would be enough for it.
    pub keys: Option<OwnedArgs>,
    pub is_interrupted: bool,
}

impl Conflict {
    pub fn new(progress: Progress, keys: Option<OwnedArgs>) -> Conflict {
        Conflict { progress, keys, is_interrupted: false }
    }

    /// Handles the report that a request waits for the unit, and whether that `is_overdue`. If the
    /// unit must unlock now, returns the keys to copy first.
    pub fn handle_report(&mut self, is_overdue: bool) -> Option<OwnedArgs> {
        let is_repeatable = self.progress == Progress::Repeatable;
        if is_repeatable && let Some(keys) = self.keys.take() {
            return Some(keys);
        }
        self.is_interrupted |= is_overdue && self.progress != Progress::Written;
        // It may be waiting for a thread or the disk, and must not keep its locks until then.
        (self.is_interrupted && is_repeatable).then(OwnedArgs::default)
    }
}

/// The number of a unit's attempts that conflicts have ended.
#[derive(Clone, Copy, Default)]
pub(crate) struct LostAttempts(u8);

impl LostAttempts {
    pub fn any(self) -> bool {
        self.0 > 0
    }

    /// Counts an attempt. Fails if no other may follow it.
    pub fn add(&mut self, progress: Progress) -> Result<(), Error> {
        self.0 += 1;
        if progress == Progress::Repeatable && self.0 < ATTEMPTS_MAX {
            Ok(())
        } else {
            Err(INTERRUPTED)
        }
    }
}

/// The units that run as tasks on one worker.
pub(crate) struct Units<N: Node>(Vec<Weak<UnitState<N>>>);

impl<N: Node> Default for Units<N> {
    fn default() -> Self {
        Units(Vec::new())
    }
}

impl<N: Node> Units<N> {
    pub fn add(&mut self, unit: &Rc<UnitState<N>>) {
        self.0.retain(|unit| unit.strong_count() > 0);
        self.0.push(Rc::downgrade(unit));
    }

    pub fn all(&self) -> Vec<Rc<UnitState<N>>> {
        self.0.iter().filter_map(Weak::upgrade).collect()
    }
}

impl<N: Node> Worker<N> {
    /// Tells all workers which stripes this one's own work is waiting for. Runs periodically.
    pub(crate) fn report_conflicts(&mut self) {
        for (requester, timeouts) in [(Requester::Scan, SCAN_TIMEOUTS), (Requester::Node, 1)] {
            let awaited = self.stripes_awaited_by(requester, PATIENCE_MS);
            if !awaited.is_empty() {
                // Many units may be queued ahead of the request, and a timeout for each would add
                // up. So the timeout counts from when the request began to wait.
                let timeout_ms = self.settings().conflict_timeout_ms.saturating_mul(timeouts);
                let is_overdue = !self.stripes_awaited_by(requester, timeout_ms).is_empty();
                // The request may be queued behind a client's, which waits for other stripes.
                let stripes = self.keyspace().lock_set().reservations().awaited_with(awaited);
                self.post_all(move |worker| worker.resolve_conflicts(stripes, is_overdue));
            }
        }
    }

    fn resolve_conflicts(&mut self, stripes: NumberSet, is_overdue: bool) {
        for unit in self.units().all() {
            unit.yield_to(self, stripes, is_overdue);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys() -> OwnedArgs {
        OwnedArgs::new([&b"key"[..]])
    }

    /// Returns the number of keys that the unit copies, if it unlocks.
    fn report(conflict: &mut Conflict, is_overdue: bool) -> Option<usize> {
        conflict.handle_report(is_overdue).map(|keys| keys.args().len())
    }

    #[test]
    fn a_unit_with_declared_keys_unlocks_at_once() {
        let mut conflict = Conflict::new(Progress::Repeatable, Some(keys()));
        assert_eq!(report(&mut conflict, false), Some(1));
        assert!(!conflict.is_interrupted);
    }

    #[test]
    fn another_unit_is_interrupted_once_the_request_is_overdue() {
        let mut conflict = Conflict::new(Progress::Repeatable, None);
        assert_eq!(report(&mut conflict, false), None);
        assert_eq!(report(&mut conflict, true), Some(0));
        assert!(conflict.is_interrupted);
    }

    #[test]
    fn a_unit_that_has_written_is_left_alone() {
        let mut conflict = Conflict::new(Progress::Written, Some(keys()));
        assert_eq!(report(&mut conflict, true), None);
        assert!(!conflict.is_interrupted);
    }

    #[test]
    fn only_a_repeatable_unit_starts_again_and_only_twice() {
        assert!(LostAttempts::default().add(Progress::Unrepeatable).is_err());
        let mut lost = LostAttempts::default();
        let results = [(); 3].map(|()| lost.add(Progress::Repeatable).is_ok());
        assert_eq!(results, [true, true, false]);
    }
}
