//! Samples a worker's state for the history and the event log.
//!
//! Holds are sampled instead of reported where they start, because some start and end thousands of
//! times per second. Only those that last for a while are of interest.

use crate::role::operations::Role;
use crate::role::server::Server;
use crate::state::holds::{Cause, Causes};
use crate::stats::history::Counts;
use crate::support::mutex::lock;

const HISTORY_PERIOD_MS: u64 = 1000;

/// Shorter delays are normal on a busy machine.
const STALL_MS_MIN: u64 = 250;

/// The holds that clients notice, each with its effect and reason.
const REPORTED_HOLDS: [(Cause, &str); 17] = [
    (Cause::Unsaved, "refusing writes, because the snapshot cannot be saved"),
    (Cause::Unwritten, "refusing writes, because the AOF cannot be written"),
    (Cause::FewReplicas, "refusing writes, because of min-replicas-to-write"),
    (Cause::NoQuorum, "refusing writes, for lack of a quorum"),
    (Cause::Stale, "refusing reads, because the link to the primary is down"),
    (Cause::Loading, "refusing commands, while the data is loaded"),
    (Cause::Busy, "refusing commands, because of a long script"),
    (Cause::ClientPause, "delaying writes, because of CLIENT PAUSE"),
    (Cause::ClientPauseAll, "delaying all commands, because of CLIENT PAUSE"),
    (Cause::Failover, "delaying writes, for a failover"),
    (Cause::Shutdown, "delaying writes, for a shutdown"),
    (Cause::Doubt, "delaying writes, until the cluster confirms this primary"),
    (Cause::Restart, "delaying writes, until the replicas have reconnected"),
    (Cause::SlotMove, "delaying writes, for a slot migration"),
    (Cause::Promotion, "delaying writes, for the promotion"),
    (Cause::Takeover, "delaying commands, for the promotion"),
    (Cause::AofBehind, "delaying the replication stream, until the AOF has caught up"),
];

#[derive(Debug, Default)]
pub(crate) struct Recorder {
    history_due_ms: u64,
    counts: Counts,
    holds: Causes,
}

impl Recorder {
    /// Runs periodically, `late_ms` after it was due.
    pub(crate) fn run<R: Role>(&mut self, role: &R, late_ms: u64) {
        let server = role.server();
        if late_ms >= STALL_MS_MIN {
            note_stall(server, late_ms);
        }
        if server.id() == 0 {
            self.note_holds(role);
        }
        if server.now().mono_ms() >= self.history_due_ms {
            self.add_to_history(role);
        }
    }

    fn note_holds<R: Role>(&mut self, role: &R) {
        let holds = Causes(role.server().holds().causes().0 | role.node_holds().0);
        let before = std::mem::replace(&mut self.holds, holds);
        for (cause, effect) in REPORTED_HOLDS {
            match (before.has(cause), holds.has(cause)) {
                (false, true) => crate::event!(Hold, Notice, "Started {effect}"),
                (true, false) => crate::event!(Hold, Notice, "Stopped {effect}"),
                _ => {}
            }
        }
    }

    fn add_to_history<R: Role>(&mut self, role: &R) {
        let server = role.server();
        let now_ms = server.now().mono_ms();
        self.history_due_ms = now_ms + HISTORY_PERIOD_MS;
        let counts = Counts {
            commands: server.stats().commands,
            command_ns: server.command_stats().commands_ns() + server.waits().total_ns(),
            evicted_keys: role.evicted_keys(),
            errors: server.command_stats().error_replies,
        };
        let before = std::mem::replace(&mut self.counts, counts);
        let memory_bytes = server.memory_bytes();
        lock(&server.shared().history).add(now_ms, before, counts, memory_bytes);
    }
}

fn note_stall<R: Role>(server: &Server<R>, ms: u64) {
    if server.id() < server.workers() {
        crate::event!(Stall, Notice, "Worker {} was stalled for {ms} ms", server.id());
    } else {
        crate::event!(Stall, Notice, "The control thread was stalled for {ms} ms");
    }
}
