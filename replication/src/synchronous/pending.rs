//! An index of the uncommitted part of the log: for each slot, the end of its last write.
//!
//! A read must wait only for the writes that it can have seen (rule 4). The index is built from the
//! log when a read needs it, so writes do not pay for it.

use ringfort_commands::table::{self, Command, Flags, Handler};
use ringfort_resp::slot::{SLOTS, Slot, slot_of};
use ringfort_resp::{Batch, Limits, Parser};

use crate::log::Log;

/// More unindexed bytes than this count as a write to every slot, because parsing them would stall
/// the worker.
pub const INDEXED_BYTES_MAX: u64 = 4 << 20;

/// The offsets that must be committed before a read is answered.
#[derive(Debug, Default)]
pub struct PendingWrites {
    indexed_to: u64,
    /// Empty until it is first needed.
    by_slot: Vec<u64>,
    /// The end of the last write that may have changed any slot, such as FLUSHALL.
    of_all_slots: u64,
    last: u64,
}

impl PendingWrites {
    /// Indexes the writes between `commit` and the end of `log`. `commit` must be the end of a
    /// command, and must not decrease.
    pub fn update(&mut self, log: &Log, commit: u64) {
        let from = self.indexed_to.max(commit);
        let end = log.end();
        if from >= end {
            return;
        }
        self.indexed_to = end;
        let reader = (end - from <= INDEXED_BYTES_MAX).then(|| log.reader_at(from)).flatten();
        let Some(mut reader) = reader else { return self.add_to_all_slots(end) };
        let mut bytes = Vec::with_capacity((end - from) as usize);
        while let Some(piece) = reader.read(reader.available(end) as usize) {
            bytes.extend_from_slice(&piece);
        }
        if self.add_commands(&bytes, from) != end {
            self.add_to_all_slots(end);
        }
    }

    /// Returns the offset that must be committed before a read of `slot` is answered.
    pub fn of_slot(&self, slot: Slot) -> u64 {
        let own = self.by_slot.get(usize::from(slot.number())).copied();
        own.unwrap_or(0).max(self.of_all_slots)
    }

    /// Returns the offset that must be committed before a read of unknown keys is answered.
    pub fn of_any_slot(&self) -> u64 {
        self.last
    }

    /// Indexes `bytes`, which start at `offset`. Returns the offset after the last whole command.
    fn add_commands(&mut self, mut bytes: &[u8], mut offset: u64) -> u64 {
        const BATCH_COMMANDS: usize = 64;
        let mut batch = Batch::default();
        self.by_slot.resize(SLOTS, 0);
        loop {
            batch.clear();
            let _ = Parser::default().parse(bytes, &Limits::NONE, BATCH_COMMANDS, &mut batch);
            let Some(last) = batch.len().checked_sub(1) else { return offset };
            for at in 0..=last {
                let args = batch.args(at, bytes);
                let end = offset + batch.end(at) as u64;
                match table::resolve(&args) {
                    Ok(spec) if !spec.uses_data() => {}
                    Ok(spec) if spec.flags.contains(Flags::LINKED_KEYS) => {
                        self.add_to_all_slots(end)
                    }
                    Ok(spec) if matches!(spec.handler, Handler::Keys(_)) => {
                        let command = Command { spec, args };
                        for key in command.keys() {
                            self.by_slot[usize::from(slot_of(key).number())] = end;
                        }
                        self.last = end;
                    }
                    _ => self.add_to_all_slots(end),
                }
            }
            bytes = &bytes[batch.end(last)..];
            offset += batch.end(last) as u64;
        }
    }

    fn add_to_all_slots(&mut self, end: u64) {
        self.of_all_slots = end;
        self.last = end;
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use ringfort_resp::encode::write_command;

    use super::*;

    const KEYS: [&str; 3] = ["a", "b", "c"];

    /// Commands, and the keys that they may change.
    const COMMANDS: [(&str, &[&str]); 9] = [
        ("SET a 1", &["a"]),
        ("DEL b", &["b"]),
        ("SMOVE b c 1", &["b", "c"]),
        ("TS.ADD a 1 1", &KEYS),
        ("MSET a 1 c 2", &["a", "c"]),
        ("FLUSHALL", &KEYS),
        ("NOSUCHCOMMAND a", &KEYS),
        ("PING", &[]),
        ("REPLCONF GETACK *", &[]),
    ];

    fn started_log() -> Log {
        let log = Log::default();
        log.start(0);
        log
    }

    fn append(log: &Log, line: &str) -> u64 {
        let mut bytes = Vec::new();
        write_command(
            &mut bytes,
            line.split(' ').map(str::as_bytes).collect::<Vec<_>>().into_iter(),
        );
        log.append_raw(&bytes)
    }

    proptest! {
        #[test]
        fn a_read_waits_exactly_for_the_last_uncommitted_write_to_its_slot(
            steps in prop::collection::vec((0..COMMANDS.len(), 0..4usize, any::<bool>()), 1..200),
        ) {
            let log = started_log();
            let mut pending = PendingWrites::default();
            let mut ends = vec![0];
            let mut last_write = [0; KEYS.len()];
            let mut commit = 0;
            for (command, lag, reads) in steps {
                let (line, changed) = COMMANDS[command];
                ends.push(append(&log, line));
                for (key, last) in KEYS.iter().zip(&mut last_write) {
                    *last = if changed.contains(key) { log.end() } else { *last };
                }
                commit = commit.max(ends[ends.len().saturating_sub(1 + lag)]);
                if !reads {
                    continue;
                }
                pending.update(&log, commit);
                for (key, last) in KEYS.iter().zip(last_write) {
                    let awaited = pending.of_slot(slot_of(key.as_bytes()));
                    prop_assert_eq!(awaited.max(commit), last.max(commit));
                }
                let last = last_write.into_iter().fold(commit, u64::max);
                prop_assert_eq!(pending.of_any_slot().max(commit), last);
            }
        }
    }

    #[test]
    fn a_long_uncommitted_log_holds_every_slot() {
        let log = started_log();
        let mut pending = PendingWrites::default();
        let end = append(&log, &format!("SET a {}", "x".repeat(INDEXED_BYTES_MAX as usize)));
        pending.update(&log, 0);
        assert_eq!(pending.of_slot(slot_of(b"b")), end);
    }
}
