//! The logs of slow commands, large requests, large replies and long waits.
//!
//! Each worker has its own; SLOWLOG and COMMANDLOG merge them.

use std::collections::VecDeque;

use ringfort_heap::buffer_bytes;
use ringfort_resp::args::Args;

use super::bounded_log::{BoundedLog, LogEntry};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommandLogKind {
    Slow,
    LargeRequest,
    LargeReply,
    /// The arguments of an entry are the cause of the wait and the name of the command.
    Wait,
}

impl CommandLogKind {
    pub(crate) const ALL: [CommandLogKind; 4] =
        [Self::Slow, Self::LargeRequest, Self::LargeReply, Self::Wait];
}

/// Which commands enter one command log, and how many it keeps.
#[derive(Clone, Copy, Debug)]
pub struct CommandLogLimits {
    /// The lowest value that is logged: nanoseconds or bytes.
    /// `u64::MAX` disables the log.
    pub threshold: u64,
    pub entries_max: usize,
}

/// How much of a command's arguments a log entry keeps.
#[derive(Clone, Copy, Debug)]
pub struct LoggedArgumentLimits {
    /// The number of arguments, including the note that replaces the others. At least 2.
    pub count_max: usize,
    /// The length of each argument.
    pub bytes_max: usize,
}

/// The resources that one command has used.
#[derive(Clone, Copy, Debug)]
pub struct CommandCost {
    pub ns: u64,
    /// The length of the command as a RESP array, even if it was sent inline.
    pub request_bytes: u64,
    pub reply_bytes: u64,
}

#[derive(Clone, Debug)]
pub struct CommandLogEntry {
    /// Unique and increasing across the node, within one kind of log.
    pub id: u64,
    /// When the command ended, in microseconds since the Unix epoch.
    pub at_us: i64,
    /// Microseconds in the logs of slow commands and waits, and bytes in the others.
    pub value: u64,
    pub args: Vec<Vec<u8>>,
    /// The ID of the client that ran the command. Its address and name are filled in later, at the
    /// end of the iteration or by the client's worker.
    pub client: u64,
    pub peer: String,
    pub name: String,
}

/// Identifies an entry among a worker's command logs, by its log and its ID.
pub(crate) type EntryId = (CommandLogKind, u64);

/// One worker's command logs.
#[derive(Debug, Default)]
pub struct CommandLogs {
    /// The log of each [`CommandLogKind`].
    logs: [BoundedLog<CommandLogEntry>; CommandLogKind::ALL.len()],
    /// The entries that still lack their client's address, each with the client's ID. The address
    /// cannot be looked up at once, because a connection is out of the table while its commands
    /// run.
    unnamed: Vec<(EntryId, u64)>,
}

impl LogEntry for CommandLogEntry {
    fn memory_bytes(&self) -> usize {
        let list_bytes = self.args.capacity() * size_of::<Vec<u8>>();
        let sizes = [list_bytes, self.peer.capacity(), self.name.capacity()];
        self.args.iter().map(Vec::capacity).chain(sizes).map(buffer_bytes).sum()
    }
}

impl CommandCost {
    pub(crate) fn new(ns: u64, args: &Args, reply_bytes: usize) -> CommandCost {
        // A type byte, the decimal number and CRLF.
        let header_bytes = |number: usize| 1 + number.max(1).ilog10() as usize + 1 + 2;
        let elements: usize = args.iter().map(|arg| header_bytes(arg.len()) + arg.len() + 2).sum();
        let request_bytes = (header_bytes(args.len()) + elements) as u64;
        CommandCost { ns, request_bytes, reply_bytes: reply_bytes as u64 }
    }
}

impl CommandLogs {
    /// Returns the entries of one log, newest first.
    pub(crate) fn entries(&self, kind: CommandLogKind) -> &VecDeque<CommandLogEntry> {
        self.logs[kind as usize].entries()
    }

    #[inline]
    pub(crate) fn memory_bytes(&self) -> usize {
        self.logs.iter().map(BoundedLog::memory_bytes).sum()
    }

    pub(crate) fn add(&mut self, kind: CommandLogKind, entry: CommandLogEntry, entries_max: usize) {
        self.logs[kind as usize].add(entry, entries_max);
    }

    pub(crate) fn shrink(&mut self, kind: CommandLogKind, entries_max: usize) {
        self.logs[kind as usize].shrink(entries_max);
    }

    pub(crate) fn annotate_newest(&mut self, kind: CommandLogKind, note: &str) {
        let note = format!("... ({note})").into_bytes();
        self.logs[kind as usize].update(0, |entry| entry.args.push(note));
    }

    /// Notes that an entry is to get the address of `client`, which is on this worker.
    pub(crate) fn name_later(&mut self, entry: EntryId, client: u64) {
        self.unnamed.push((entry, client));
    }

    #[inline]
    pub(crate) fn has_unnamed(&self) -> bool {
        !self.unnamed.is_empty()
    }

    /// Returns the entries and client IDs given to [`CommandLogs::name_later`].
    pub(crate) fn take_unnamed(&mut self) -> Vec<(EntryId, u64)> {
        std::mem::take(&mut self.unnamed)
    }

    pub(crate) fn name_entry(&mut self, (kind, id): EntryId, known: (String, String)) {
        let log = &mut self.logs[kind as usize];
        if let Some(index) = log.entries().iter().position(|entry| entry.id == id) {
            log.update(index, |entry| (entry.peer, entry.name) = known);
        }
    }
}

impl LoggedArgumentLimits {
    /// Copies a command's arguments for a log entry, truncating long and surplus ones with a note.
    pub(crate) fn trim<'a>(self, args: impl ExactSizeIterator<Item = &'a [u8]>) -> Vec<Vec<u8>> {
        let count = args.len();
        let kept = if count > self.count_max { self.count_max - 1 } else { count };
        let cut = |arg: &[u8]| match arg.len().saturating_sub(self.bytes_max) {
            0 => arg.to_vec(),
            more => {
                [&arg[..self.bytes_max], format!("... ({more} more bytes)").as_bytes()].concat()
            }
        };
        let mut trimmed: Vec<Vec<u8>> = args.take(kept).map(cut).collect();
        if kept < count {
            trimmed.push(format!("... ({} more arguments)", count - kept).into_bytes());
        }
        trimmed
    }
}

#[cfg(test)]
mod tests {
    use ringfort_resp::args::OwnedArgs;

    use super::*;

    #[test]
    fn the_memory_of_a_log_follows_its_entries() {
        const KIND: CommandLogKind = CommandLogKind::Slow;
        let mut logs = CommandLogs::default();
        for id in 0..10 {
            let entry = CommandLogEntry {
                id,
                at_us: 0,
                value: 0,
                args: vec![vec![b'x'; 1024]],
                client: 1,
                peer: String::new(),
                name: String::new(),
            };
            logs.add(KIND, entry, 4);
            logs.annotate_newest(KIND, "note");
            logs.name_entry((KIND, id), ("127.0.0.1:1".to_owned(), "n".repeat(1024)));
        }
        let ids: Vec<u64> = logs.entries(KIND).iter().map(|entry| entry.id).collect();
        assert_eq!(ids, [9, 8, 7, 6]);
        assert!((4 * 2048..5 * 2048).contains(&logs.memory_bytes()));
        logs.shrink(KIND, 1);
        assert!((2048..2 * 2048).contains(&logs.memory_bytes()));
        logs.shrink(KIND, 0);
        assert_eq!(logs.memory_bytes(), 0);
    }

    #[test]
    fn long_commands_are_truncated() {
        let limits = LoggedArgumentLimits { count_max: 32, bytes_max: 128 };
        let long = vec![b'x'; 200];
        let mut args = OwnedArgs::new([&b"mset"[..], &long]);
        assert_eq!(limits.trim(args.args().iter())[1].len(), 128 + "... (72 more bytes)".len());
        for _ in 0..40 {
            args.push(b"k");
        }
        let kept = limits.trim(args.args().iter());
        assert_eq!(kept.len(), 32);
        assert_eq!(kept[31], b"... (11 more arguments)");
    }

    #[test]
    fn request_size_is_that_of_the_resp_array_and_within_its_quick_bound() {
        let args = OwnedArgs::new([&b"SET"[..], b"", b"0123456789"]);
        let frame = "*3\r\n$3\r\nSET\r\n$0\r\n\r\n$10\r\n0123456789\r\n";
        assert_eq!(CommandCost::new(0, &args.args(), 0).request_bytes, frame.len() as u64);
        assert!(args.args().frame_bytes_max() >= frame.len());
    }
}
