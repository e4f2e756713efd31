//! The slow log and the latency monitor, which record what took too long and when.
//!
//! Each worker has its own; SLOWLOG and LATENCY merge them.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::Ordering::Relaxed;

use ringfort_core::command_table::{Command, Flags};

use crate::role::Role;
use crate::server::Server;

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

impl SlowLog {
    fn name_entry(&mut self, id: u64, known: (String, String)) {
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

/// Records a command that took `ns` nanoseconds, from the client with ID `client`, in the slow log
/// and the latency monitor, in each if it reaches that threshold.
#[cold]
pub fn note<R: Role>(role: &mut R, command: &Command, client: u64, ns: u64) {
    let spec = command.spec;
    let us = ringfort_net::clock::wall_clock_us();
    let server = role.server_mut();
    let settings = &server.settings;
    if settings.latency_ms > 0 && ns / 1_000_000 >= settings.latency_ms {
        let event = if spec.flags.contains(Flags::FAST) { "fast-command" } else { "command" };
        server.latency.note(event, us / 1_000_000, ns / 1_000_000);
    }
    if ns < settings.slow_ns
        || spec.flags.contains(Flags::SKIP_SLOWLOG)
        || settings.slowlog_max == 0
    {
        return;
    }
    let id = server.shared.next_slow_entry.fetch_add(1, Relaxed);
    let took_us = ns / 1000;
    let (peer, name) = Default::default();
    let entry = SlowEntry {
        id,
        at_us: us,
        took_us,
        args: trimmed(command.shown_args()),
        client,
        peer,
        name,
    };
    server.slow.entries.push_front(entry);
    server.slow.entries.truncate(server.settings.slowlog_max);
    if server.client_index(client).is_some() {
        server.slow.unnamed.push((id, client));
        return;
    }
    let (own, workers) = (server.id, server.workers);
    for home in (0..workers).filter(|home| *home != own) {
        ask_name(role, home, client, id);
    }
}

/// Asks worker `home` for the address and name of the client of slow log entry `id`. The request is
/// sent before the command's reply, so the client is still connected.
fn ask_name<R: Role>(role: &mut R, home: usize, client: u64, id: u64) {
    let asker = role.server().id;
    role.post(home, move |home| {
        let Some(known) = home.server_mut().name_of(client) else {
            return;
        };
        home.post(asker, move |role| {
            role.server_mut().slow.name_entry(id, known);
        });
    });
}

impl<R: Role> Server<R> {
    /// Fills in the address and name in the slow log entries of this worker's clients. Called
    /// before a connection closes and at the end of an iteration.
    #[inline]
    pub(crate) fn name_slow_entries(&mut self) {
        if self.slow.unnamed.is_empty() {
            return;
        }
        for (id, client) in std::mem::take(&mut self.slow.unnamed) {
            if let Some(known) = self.name_of(client) {
                self.slow.name_entry(id, known);
            }
        }
    }

    fn name_of(&mut self, client: u64) -> Option<(String, String)> {
        let connection = self.client(client)?;
        Some((connection.peer.clone(), connection.session.name.clone()))
    }

    /// Records that `event` took `took_us` microseconds in the latency monitor, if that reaches
    /// `latency-monitor-threshold`.
    pub fn note_latency(&mut self, event: &'static str, took_us: u64) {
        let ms = took_us / 1000;
        if self.settings.latency_ms > 0 && ms >= self.settings.latency_ms {
            self.latency.note(event, self.now.wall_ms / 1000, ms);
        }
    }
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
