//! One worker's CPU time and network traffic per slot, for CLUSTER SLOT-STATS.

use ringfort_commands::table::{Command, Handler, NodeCommand};
use ringfort_core::propagation::commands::PropagatedCommands;
use ringfort_resp::slot::{SLOTS, Slot, slot_of};
use ringfort_resp::{Batch, Limits, Parser};
use ringfort_server::CommandCost;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SlotCounters {
    pub cpu_ns: u64,
    pub bytes_in: u64,
    pub bytes_out: u64,
}

pub struct SlotUsage {
    /// Indexed by slot number.
    counters: Box<[SlotCounters]>,
    /// The number of replicas, each of which is sent every propagated command.
    replicas: u64,
    /// Scratch space for parsing propagated commands.
    batch: Batch,
}

impl SlotCounters {
    pub fn add(&mut self, other: SlotCounters) {
        self.cpu_ns += other.cpu_ns;
        self.bytes_in += other.bytes_in;
        self.bytes_out += other.bytes_out;
    }
}

impl SlotUsage {
    pub(super) fn new() -> SlotUsage {
        let counters = vec![SlotCounters::default(); SLOTS].into();
        SlotUsage { counters, replicas: 0, batch: Batch::default() }
    }

    pub(super) fn set_replicas(&mut self, replicas: usize) {
        self.replicas = replicas as u64;
    }

    pub(super) fn add_command(&mut self, command: &Command, cost: CommandCost) {
        let CommandCost { ns: cpu_ns, request_bytes: bytes_in, reply_bytes: bytes_out } = cost;
        if let Some(slot) = slot_of_command(command) {
            self.counters[usize::from(slot.number())].add(SlotCounters {
                cpu_ns,
                bytes_in,
                bytes_out,
            });
        }
    }

    #[cold]
    pub(super) fn add_propagated(&mut self, propagated: &PropagatedCommands) {
        if self.replicas == 0 {
            return;
        }
        for (_, frame) in propagated.iter() {
            self.batch.clear();
            let (_, parsed) = Parser::default().parse(frame, &Limits::NONE, 1, &mut self.batch);
            if parsed.is_ok()
                && !self.batch.is_empty()
                && let Ok(command) = Command::of(self.batch.args(0, frame))
                && let Some(slot) = slot_of_command(&command)
            {
                let bytes = frame.len() as u64 * self.replicas;
                self.counters[usize::from(slot.number())].bytes_out += bytes;
            }
        }
    }

    /// Returns the slots that commands have used, with their counters.
    pub fn used(&self) -> impl Iterator<Item = (Slot, SlotCounters)> {
        let all = Slot::all().zip(self.counters.iter().copied());
        all.filter(|(_, counters)| *counters != SlotCounters::default())
    }

    /// Resets the counters of the slots for which `resets` returns true.
    pub fn reset_where(&mut self, resets: impl Fn(Slot) -> bool) {
        for (_, counters) in Slot::all().zip(&mut self.counters).filter(|(slot, _)| resets(*slot)) {
            *counters = SlotCounters::default();
        }
    }
}

/// Returns the slot of a command's keys or shard channels, if it has any.
fn slot_of_command(command: &Command) -> Option<Slot> {
    use NodeCommand::{Spublish, Ssubscribe, Sunsubscribe};
    let name = match command.spec.handler {
        Handler::Node(Spublish | Ssubscribe | Sunsubscribe) => command.args.get(1),
        _ => command.keys().next(),
    };
    name.map(slot_of)
}
