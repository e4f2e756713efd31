//! Keeps a unit that has not written from holding up a change of the node's role.
//!
//! Replication and snapshots wait for a unit, as in Redis. But a read-only script may run for ever,
//! and a change of role or a slot handover must not wait for it. Nor must a load that refuses all
//! commands meanwhile, even SCRIPT KILL. So while one of those is in progress, each worker reports
//! the node's own requests that have waited for `read-conflict-timeout`. A suspended script in their
//! way is **interrupted**: it fails, unless its unit has written.

use ringfort_commands::table::{Flags, Handler, NodeCommand, SessionCommand, Spec};
use ringfort_resp::error::Error;
use ringfort_server::Scheduler;
use ringfort_server::holds::Actions;
use ringfort_store::number_set::NumberSet;

use crate::key_access::KeyAccess;
use crate::node::Node;
use crate::worker::Worker;

/// A request must have waited this long to be reported, whatever the timeout. Most units end sooner.
const PATIENCE_MS: u64 = 10;

pub(crate) const INTERRUPTED: Error = Error::new(
    "TRYAGAIN Interrupted before any write, because a change of role or a load had to wait for \
     it. See read-conflict-timeout",
);

/// Who waits for stripes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Requester {
    /// A client's task, which fails with BUSY behind a busy script.
    Client,
    /// Work that can wait, such as expiry or the scan of a snapshot.
    Maintenance,
    /// The primary's stream, a change of role, a handover or a snapshot point.
    Node,
}

/// What a unit has done so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Progress {
    /// It has only read.
    Repeatable,
    /// It has written no data, but has published, ended its watches, or changed a setting or a
    /// library's variables.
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

impl<N: Node> Worker<N> {
    /// Interrupts the units that this worker's part of a change of role waits for. Runs periodically.
    pub(crate) fn report_conflicts(&mut self) {
        // Many units may be queued ahead of the request, and a timeout for each would add up. So the
        // timeout counts from when the request began to wait.
        let timeout_ms = self.settings().conflict_timeout_ms.max(PATIENCE_MS);
        let awaited = self.stripes_awaited_by(Requester::Node, timeout_ms);
        if awaited.is_empty() {
            return;
        }
        if self.holds().forbid(Actions::DELAY)
            || N::is_changing_role(self)
            || N::is_data_partial(self)
        {
            // The request may be queued behind a client's, which waits for other stripes.
            let stripes = self.keyspace().lock_set().reservations().awaited_with(awaited);
            self.post_all(move |worker| worker.interrupt_units(stripes));
        }
    }

    fn interrupt_units(&mut self, stripes: NumberSet) {
        for unit in self.units().all() {
            unit.interrupt_if_holding(self, stripes);
        }
    }
}
