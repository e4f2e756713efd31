//! Effects: the commands that a write propagates to replicas, so that they reach the same state.
//!
//! A command hands each effect to its shard's [`Effects`]; the node appends them to the replication log. A key that expires or is
//! evicted has an effect too, a DEL. While no log is active, `enabled` is false and an effect costs one branch.
//!
//! Rules:
//!
//! - An effect is deterministic: a time to live becomes an absolute time, a random choice its outcome.
//! - It uses commands and options that Redis 7.0 knows. Only those for TTLs of hash fields are newer.
//! - A command that changed nothing has none.
//!
//! The tests in `commands/replay.rs` run random commands on one shard and their effects on another, and compare the two.

use std::ops::Range;

use crate::resp::args::Args;

/// The effects of the commands a shard ran since they were last taken, in order, as RESP commands.
#[derive(Debug, Default)]
pub struct Effects {
    pub enabled: bool,
    bytes: Vec<u8>,
    /// (database, end in `bytes`) of each command.
    ends: Vec<(u32, usize)>,
    /// Ranges of neighbours, by number, that a replica must see atomically. The effects of a transaction are atomic as a whole:
    /// there the ranges are not needed, and get lost on the way.
    joined: Vec<Range<usize>>,
}

impl Effects {
    /// The command as the client sent it.
    #[inline]
    pub fn verbatim(&mut self, db: usize, args: &Args) {
        if self.enabled {
            match args.frame() {
                Some(frame) => self.append_frame(db, frame),
                None => self.append(db, args.iter()),
            }
        }
    }

    /// A command put together from `parts`.
    #[inline]
    pub fn command(&mut self, db: usize, parts: &[&[u8]]) {
        if self.enabled {
            self.append(db, parts.iter().copied());
        }
    }

    #[inline(never)]
    fn append_frame(&mut self, db: usize, frame: &[u8]) {
        self.bytes.extend_from_slice(frame);
        self.ends.push((db as u32, self.bytes.len()));
    }

    /// Out of line, so that a command of a node without replicas carries only the branch.
    #[inline(never)]
    fn append<'p>(&mut self, db: usize, parts: impl ExactSizeIterator<Item = &'p [u8]> + Clone) {
        write_command(&mut self.bytes, parts);
        self.ends.push((db as u32, self.bytes.len()));
    }

    /// Forgets all but the first `count`.
    pub fn truncate(&mut self, count: usize) {
        self.ends.truncate(count);
        self.bytes.truncate(self.ends.last().map_or(0, |(_, end)| *end));
        self.joined.retain(|joined| joined.end <= count);
    }

    /// All effects from number `first` on belong together: they are of one command.
    pub fn join_from(&mut self, first: usize) {
        if self.len() > first + 1 {
            self.joined.push(first..self.len());
        }
    }

    /// The numbers of the effects that belong together, in order.
    pub fn joined(&self) -> &[Range<usize>] {
        &self.joined
    }

    /// (database, RESP command) of each effect, oldest first.
    pub fn iter(&self) -> impl Iterator<Item = (usize, &[u8])> {
        let mut start = 0;
        self.ends.iter().map(move |&(db, end)| {
            let command = &self.bytes[start..end];
            start = end;
            (db as usize, command)
        })
    }

    /// The same, neighbours in one database together: (database, RESP commands).
    pub fn runs(&self) -> impl Iterator<Item = (usize, &[u8])> {
        self.runs_in(0..self.len())
    }

    /// As [`Effects::runs`], of the effects with these numbers.
    pub fn runs_in(&self, numbers: Range<usize>) -> impl Iterator<Item = (usize, &[u8])> {
        let mut start = numbers.start.checked_sub(1).map_or(0, |before| self.ends[before].1);
        self.ends[numbers].chunk_by(|(one, _), (next, _)| one == next).map(move |run| {
            let (database, end) = run[run.len() - 1];
            let commands = &self.bytes[start..end];
            start = end;
            (database as usize, commands)
        })
    }

    /// How many commands there are.
    pub fn len(&self) -> usize {
        self.ends.len()
    }

    /// The size of all commands together.
    #[inline]
    pub fn bytes_len(&self) -> usize {
        self.bytes.len()
    }

    /// Moves all effects out; `enabled` stays as it is.
    pub fn take(&mut self) -> Effects {
        Effects {
            enabled: self.enabled,
            bytes: std::mem::take(&mut self.bytes),
            ends: std::mem::take(&mut self.ends),
            joined: std::mem::take(&mut self.joined),
        }
    }

    /// Appends effects that arose elsewhere.
    pub fn append_all(&mut self, later: Effects) {
        self.joined.clear();
        if self.is_empty() {
            (self.bytes, self.ends) = (later.bytes, later.ends);
            return;
        }
        let start = self.bytes.len();
        self.bytes.extend_from_slice(&later.bytes);
        self.ends.extend(later.ends.iter().map(|&(database, end)| (database, start + end)));
    }

    pub fn is_empty(&self) -> bool {
        self.ends.is_empty()
    }

    pub fn clear(&mut self) {
        self.bytes.clear();
        self.ends.clear();
        self.joined.clear();
    }

    /// Frees the capacity that an earlier large command or batch left behind.
    pub fn shrink_to_fit(&mut self) {
        self.bytes.shrink_to_fit();
        self.ends.shrink_to_fit();
        self.joined.shrink_to_fit();
    }
}

/// Appends a command as an array of bulk strings.
#[inline]
pub fn write_command<'p>(
    out: &mut Vec<u8>,
    parts: impl ExactSizeIterator<Item = &'p [u8]> + Clone,
) {
    /// The longest length line, with its `$` and line end, and the line end behind the part.
    const FRAME_BYTES_MAX: usize = 25;
    let bytes: usize = parts.clone().map(|part| part.len() + FRAME_BYTES_MAX).sum();
    out.reserve(bytes + FRAME_BYTES_MAX);
    push_line(out, b'*', parts.len());
    for part in parts {
        push_line(out, b'$', part.len());
        out.extend_from_slice(part);
        out.extend_from_slice(b"\r\n");
    }
}

/// A type byte, a number, a line end. Nearly all numbers have one digit or two.
#[inline]
fn push_line(out: &mut Vec<u8>, kind: u8, number: usize) {
    match number {
        0..10 => out.extend_from_slice(&[kind, b'0' + number as u8, b'\r', b'\n']),
        10..100 => {
            let (tens, ones) = (b'0' + (number / 10) as u8, b'0' + (number % 10) as u8);
            out.extend_from_slice(&[kind, tens, ones, b'\r', b'\n']);
        }
        _ => {
            out.push(kind);
            out.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
            out.extend_from_slice(b"\r\n");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn effects_are_kept_in_order_only_when_somebody_listens() {
        let mut effects = Effects::default();
        effects.command(0, &[b"DEL", b"a"]);
        assert!(effects.is_empty());
        effects.enabled = true;
        effects.command(0, &[b"DEL", b"a"]);
        effects.command(3, &[b"PING"]);
        let all: Vec<_> = effects.iter().collect();
        assert_eq!(
            all,
            [(0, &b"*2\r\n$3\r\nDEL\r\n$1\r\na\r\n"[..]), (3, b"*1\r\n$4\r\nPING\r\n")]
        );
        effects.command(3, &[b"PING"]);
        let runs: Vec<_> = effects.runs().map(|(db, bytes)| (db, bytes.len())).collect();
        assert_eq!((runs, effects.len()), (vec![(0, 20), (3, 28)], 3));
    }
}
