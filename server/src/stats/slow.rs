//! The slow log and the latency monitor, which record what took too long and when.
//!
//! Each worker has its own; SLOWLOG and LATENCY merge them.

use std::collections::{BTreeMap, VecDeque};

use ringfort_core::command_table::Command;

/// One slow command.
#[derive(Clone, Debug)]
pub struct SlowEntry {
    /// The slow log entry's ID, unique and increasing across the node.
    pub id: u64,
    /// The timestamp of the slow log entry, in microseconds since the Unix epoch.
    pub at_us: i64,
    pub took_us: u64,
    pub args: Vec<Vec<u8>>,
    /// The ID of the client that ran the slow command. Its address and name are filled in later, at
    /// the end of the iteration or by the client's worker.
    pub client: u64,
    pub peer: String,
    pub name: String,
}

/// One worker's slow log, newest entry first.
#[derive(Debug, Default)]
pub struct SlowLog {
    pub entries: VecDeque<SlowEntry>,
    /// The entry ID and client ID of each slow log entry that still lacks its client's address,
    /// because a connection is out of the connection table while its commands run.
    unnamed: Vec<(u64, u64)>,
}

/// The maximum number of arguments kept per slow log entry, as in Redis. The next constant limits
/// the bytes of each.
const ARGUMENTS_MAX: usize = 32;
const ARGUMENT_BYTES_MAX: usize = 128;

/// The number of samples that the latency monitor keeps per event.
const SAMPLES_MAX: usize = 160;

/// The latency events by name, each with its latest samples (Unix second, milliseconds) and its
/// all-time maximum.
#[derive(Clone, Debug, Default)]
pub struct LatencyMonitor {
    pub events: BTreeMap<&'static str, LatencyEvent>,
}

#[derive(Clone, Debug, Default)]
pub struct LatencyEvent {
    pub samples: VecDeque<(i64, u64)>,
    pub worst_ms: u64,
}

impl LatencyMonitor {
    /// Adds the latency events of another worker.
    pub fn merge(&mut self, other: &LatencyMonitor) {
        for (name, event) in &other.events {
            for (at_s, ms) in &event.samples {
                self.note(name, *at_s, *ms);
            }
            let own = self.events.entry(name).or_default();
            own.worst_ms = own.worst_ms.max(event.worst_ms);
            own.samples.make_contiguous().sort_unstable();
        }
    }

    /// Records that `event` took `ms` milliseconds at Unix second `at_s`. Only the worst sample of
    /// each second is kept.
    pub fn note(&mut self, event: &'static str, at_s: i64, ms: u64) {
        let event = self.events.entry(event).or_default();
        event.worst_ms = event.worst_ms.max(ms);
        match event.samples.back_mut() {
            Some((second, worst)) if *second == at_s => *worst = (*worst).max(ms),
            _ => {
                if event.samples.len() == SAMPLES_MAX {
                    event.samples.pop_front();
                }
                event.samples.push_back((at_s, ms));
            }
        }
    }
}

impl SlowEntry {
    /// Creates an entry that lacks its client's address and name.
    pub(crate) fn new(id: u64, at_us: i64, took_us: u64, command: &Command, client: u64) -> Self {
        let (args, peer, name) = (trimmed(command.shown_args()), String::new(), String::new());
        SlowEntry { id, at_us, took_us, args, client, peer, name }
    }
}

impl SlowLog {
    pub(crate) fn add(&mut self, entry: SlowEntry, entries_max: usize) {
        self.entries.push_front(entry);
        self.entries.truncate(entries_max);
    }

    /// Notes that entry `id` is to get the address of `client`, which is on this worker.
    pub(crate) fn name_later(&mut self, id: u64, client: u64) {
        self.unnamed.push((id, client));
    }

    #[inline]
    pub(crate) fn has_unnamed(&self) -> bool {
        !self.unnamed.is_empty()
    }

    /// Returns the entry IDs and client IDs given to [`SlowLog::name_later`].
    pub(crate) fn take_unnamed(&mut self) -> Vec<(u64, u64)> {
        std::mem::take(&mut self.unnamed)
    }

    pub(crate) fn name_entry(&mut self, id: u64, known: (String, String)) {
        if let Some(entry) = self.entries.iter_mut().find(|entry| entry.id == id) {
            (entry.peer, entry.name) = known;
        }
    }
}

/// Copies a command's arguments for the slow log, truncating long and surplus ones with a note.
fn trimmed<'a>(args: impl ExactSizeIterator<Item = &'a [u8]>) -> Vec<Vec<u8>> {
    let count = args.len();
    let kept = if count > ARGUMENTS_MAX { ARGUMENTS_MAX - 1 } else { count };
    let mut trimmed: Vec<Vec<u8>> = args
        .take(kept)
        .map(|arg| {
            if arg.len() <= ARGUMENT_BYTES_MAX {
                return arg.to_vec();
            }
            let mut cut = arg[..ARGUMENT_BYTES_MAX].to_vec();
            let more = arg.len() - ARGUMENT_BYTES_MAX;
            cut.extend_from_slice(format!("... ({more} more bytes)").as_bytes());
            cut
        })
        .collect();
    if kept < count {
        trimmed.push(format!("... ({} more arguments)", count - kept).into_bytes());
    }
    trimmed
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringfort_core::resp::args::OwnedArgs;

    #[test]
    fn long_commands_are_truncated() {
        let long = vec![b'x'; 200];
        let mut args = OwnedArgs::new([&b"mset"[..], &long]);
        assert_eq!(trimmed(args.args().iter())[1].len(), 128 + "... (72 more bytes)".len());
        for _ in 0..40 {
            args.push(b"k");
        }
        let kept = trimmed(args.args().iter());
        assert_eq!(kept.len(), 32);
        assert_eq!(kept[31], b"... (11 more arguments)");
    }

    #[test]
    fn worst_sample_of_each_second_is_kept() {
        let mut monitor = LatencyMonitor::default();
        monitor.note("command", 5, 10);
        monitor.note("command", 5, 30);
        monitor.note("command", 5, 20);
        monitor.note("command", 6, 1);
        let event = &monitor.events["command"];
        assert_eq!(event.samples, [(5, 30), (6, 1)]);
        assert_eq!(event.worst_ms, 30);
    }
}
