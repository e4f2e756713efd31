//! Propagated commands: the commands that replicas run to reproduce a write.
//!
//! A handler adds each propagated command to its worker's [`PropagatedCommands`], and the node
//! appends them to the replication log. An expired or evicted key is propagated as a DEL. While no
//! log is active, `enabled` is false and propagation costs one branch.
//!
//! Rules:
//!
//! - A propagated command is deterministic: a TTL becomes an absolute time, and a random choice is
//!   replaced by its outcome.
//! - It uses only commands and options that Redis 7.0 knows, except for TTLs of hash fields and
//!   [optional](PropagatedCommands::optional) commands.
//! - A command that changed nothing is not propagated.
//! - If a command is propagated as several, they are [joined](PropagatedCommands::join_from). A
//!   crash or a failover between them would otherwise leave a state that no client has written.
//!
//! The tests in `handlers/replay.rs` run random commands on one key space and their propagated
//! commands on another, and compare the two.

use std::ops::Range;

use bytes::Bytes;
use ringfort_resp::args::Args;
use ringfort_resp::encode::{push_argument, push_line, write_command};
use ringfort_resp::text::number::parse_integer;

bitflags::bitflags! {
    /// Where a propagated command goes. The first two bits are those of `redis.set_repl`.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub struct Targets: u8 {
        const AOF = 1;
        const REPLICAS = 2;
        const BOTH = 3;
        /// The command goes to both, whatever a script has chosen.
        const FORCED = 7;
    }
}

/// The size from which a temporary copy of a value is worth avoiding.
pub const LONG_BYTES_MIN: usize = 16 << 20;

/// A command that only newer servers know.
#[derive(Clone, Copy, Debug)]
struct Optional {
    index: usize,
    /// Whether it stays in the [group](PropagatedCommands::join_from) of its client command.
    is_joined: bool,
}

/// A worker's buffer of propagated commands that are not in the replication log yet, in order and
/// encoded as RESP.
#[derive(Debug, Default)]
pub struct PropagatedCommands {
    pub enabled: bool,
    bytes: Vec<u8>,
    /// For each command buffered for replication: its database, its targets, and its end offset in
    /// `bytes`.
    ends: Vec<(u32, Targets, usize)>,
    /// The index ranges of buffered propagated commands that a replica must apply atomically,
    /// because one client command produced them. A transaction is atomic as a whole, so its ranges
    /// are ignored.
    joined: Vec<Range<usize>>,
    /// The [optional](PropagatedCommands::optional) commands, in ascending order.
    optional: Vec<Optional>,
    /// A stored string that `bytes` leaves out, with its offset there; see
    /// [`PropagatedCommands::set_by_reference`].
    reference: Option<(usize, Bytes)>,
    links: Vec<FollowedLink>,
}

/// Two keys that a propagated command has used together, although it may name only one. A slot
/// migration must send both or neither.
#[derive(Debug)]
pub struct FollowedLink {
    pub database: usize,
    pub keys: [Box<[u8]>; 2],
}

impl PropagatedCommands {
    /// Buffers the command `args` for replicas and the AOF, exactly as the client sent it in
    /// database `db`. Does nothing unless propagation is enabled.
    #[inline]
    pub fn verbatim(&mut self, db: usize, args: &Args) {
        if self.enabled {
            match args.frame() {
                Some(frame) => self.append_frame(db, frame),
                None => self.append(db, args.iter()),
            }
        }
    }

    /// Buffers the command whose name and arguments are `parts` for replicas and the AOF, to run in
    /// database `db`. Does nothing unless propagation is enabled.
    #[inline]
    pub fn command(&mut self, db: usize, parts: &[&[u8]]) {
        if self.enabled {
            self.append(db, parts.iter().copied());
        }
    }

    /// Like [`PropagatedCommands::command`], for a command that only newer servers know. An older
    /// one logs an error and continues, unless the command is in a transaction; see
    /// [`PropagatedCommands::guard_optional`]. Its first argument must be its key.
    pub fn optional(&mut self, db: usize, parts: &[&[u8]]) {
        self.append_optional(db, parts, false);
    }

    /// Like [`PropagatedCommands::optional`], for a part of a write that a newer server must apply
    /// atomically. See [`PropagatedCommands::guarded`].
    pub fn joined_optional(&mut self, db: usize, parts: &[&[u8]]) {
        self.append_optional(db, parts, true);
    }

    fn append_optional(&mut self, db: usize, parts: &[&[u8]], is_joined: bool) {
        if self.enabled {
            self.optional.push(Optional { index: self.len(), is_joined });
            self.append(db, parts.iter().copied());
        }
    }

    /// Buffers `SET key value options…` without copying `value`. Until
    /// [`PropagatedCommands::copy_reference`], only [`PropagatedCommands::pieces_in`] may read the
    /// buffer.
    pub fn set_by_reference(&mut self, db: usize, key: &[u8], value: Bytes, options: &[&[u8]]) {
        self.copy_reference();
        push_line(&mut self.bytes, b'*', 3 + options.len());
        [b"SET", key].iter().for_each(|part| push_argument(&mut self.bytes, part));
        push_line(&mut self.bytes, b'$', value.len());
        self.reference = Some((self.bytes.len(), value));
        self.bytes.extend_from_slice(b"\r\n");
        options.iter().for_each(|part| push_argument(&mut self.bytes, part));
        self.ends.push((db as u32, Targets::BOTH, self.bytes.len()));
    }

    /// Whether the buffer refers to a stored string; see [`PropagatedCommands::set_by_reference`].
    #[inline]
    pub fn has_reference(&self) -> bool {
        self.reference.is_some()
    }

    /// Copies the string that the buffer refers to, if any, into its command.
    #[inline]
    pub fn copy_reference(&mut self) {
        let Some((at, value)) = self.reference.take() else { return };
        self.bytes = [&self.bytes[..at], &value, &self.bytes[at..]].concat();
        self.ends.iter_mut().filter(|it| it.2 > at).for_each(|it| it.2 += value.len());
    }

    /// Like [`PropagatedCommands::runs_in`], but a piece may end within a command.
    pub fn pieces_in(&self, numbers: Range<usize>) -> impl Iterator<Item = (usize, &[u8])> + Clone {
        let mut end = numbers.start.checked_sub(1).map_or(0, |before| self.ends[before].2);
        self.runs_in(numbers).flat_map(move |(database, run)| {
            let start = end;
            end += run.len();
            let pieces: [&[u8]; 3] = match &self.reference {
                Some((at, value)) if (start..end).contains(at) => {
                    [&run[..at - start], value, &run[at - start..]]
                }
                _ => [run, &[], &[]],
            };
            pieces.map(|piece| (database, piece))
        })
    }

    /// Like [`PropagatedCommands::command`], for the deletion of expired data. A script cannot hold
    /// it back, because later writes would then find the old value on a replica.
    pub fn expiry(&mut self, db: usize, parts: &[&[u8]]) {
        if self.enabled {
            write_command(&mut self.bytes, parts.iter().copied());
            self.ends.push((db as u32, Targets::FORCED, self.bytes.len()));
        }
    }

    /// Sends the commands from index `first` onward only to `targets`, except for expiries.
    #[inline]
    pub fn restrict_from(&mut self, first: usize, targets: Targets) {
        for (_, own, _) in self.ends[first..].iter_mut().filter(|it| it.1 != Targets::FORCED) {
            *own = targets;
        }
    }

    /// Returns whether any command does not go to both the AOF and the replicas.
    pub fn is_restricted(&self) -> bool {
        self.ends.iter().any(|(_, targets, _)| !targets.contains(Targets::BOTH))
    }

    /// Returns the commands that go to `target`, like [`PropagatedCommands::iter`].
    pub fn only_for(&self, target: Targets) -> Vec<(usize, &[u8])> {
        let all = self.iter().zip(&self.ends);
        all.filter(|(_, (_, targets, _))| targets.contains(target)).map(|it| it.0).collect()
    }

    /// Wraps each optional command in a script that ignores its failure. Call this for the commands
    /// of a transaction, because an unknown one would make a server discard them all.
    pub fn guard_optional(&mut self) {
        if let Some(guarded) = self.guarded(0..self.len()) {
            *self = guarded;
        }
    }

    /// Returns the commands whose indexes are in `numbers` as [`PropagatedCommands::guard_optional`]
    /// leaves them, or `None` if none of them is optional.
    pub fn guarded(&self, numbers: Range<usize>) -> Option<PropagatedCommands> {
        let first = self.optional.partition_point(|optional| optional.index < numbers.start);
        let mut optional = self.optional[first..].iter().map(|optional| optional.index).peekable();
        if !numbers.contains(optional.peek()?) {
            return None;
        }
        let mut guarded = PropagatedCommands { enabled: self.enabled, ..Default::default() };
        for index in numbers {
            let is_optional = optional.next_if_eq(&index).is_some();
            let pieces = self.pieces_in(index..index + 1).map(|(_, bytes)| bytes);
            for bytes in pieces.filter(|bytes| !bytes.is_empty()) {
                match is_optional {
                    true => push_guarded(&mut guarded.bytes, bytes),
                    false => guarded.bytes.extend_from_slice(bytes),
                }
            }
            let (database, targets, _) = self.ends[index];
            guarded.ends.push((database, targets, guarded.bytes.len()));
        }
        Some(guarded)
    }

    #[inline(never)]
    fn append_frame(&mut self, db: usize, frame: &[u8]) {
        ringfort_resp::copy::extend(&mut self.bytes, frame);
        self.ends.push((db as u32, Targets::BOTH, self.bytes.len()));
    }

    /// Encodes a command and appends it to the buffer of propagated commands. Not inlined, so that
    /// callers contain only the `enabled` check, which is all that a node without replicas runs.
    #[inline(never)]
    fn append<'p>(&mut self, db: usize, parts: impl ExactSizeIterator<Item = &'p [u8]> + Clone) {
        write_command(&mut self.bytes, parts);
        self.ends.push((db as u32, Targets::BOTH, self.bytes.len()));
    }

    /// Discards all but the first `count` of the buffered propagated commands.
    pub fn truncate(&mut self, count: usize) {
        if count == 0 {
            self.links.clear();
        }
        self.copy_reference();
        self.ends.truncate(count);
        self.bytes.truncate(self.ends.last().map_or(0, |(.., end)| *end));
        self.joined.retain(|joined| joined.end <= count);
        self.optional.retain(|optional| optional.index < count);
    }

    /// Marks the buffered propagated commands from index `first` onward as a group that a replica
    /// must apply atomically, because a single client command produced them.
    #[inline]
    pub fn join_from(&mut self, first: usize) {
        if self.len() > first + 1 {
            self.join_several(first);
        }
    }

    /// Leaves out the expiries that precede the write, which are valid without it, and the optional
    /// commands that are not worth a script.
    #[cold]
    fn join_several(&mut self, first: usize) {
        let is_expiry = |(_, targets, _): &&(u32, Targets, usize)| *targets == Targets::FORCED;
        let mut start = first + self.ends[first..].iter().take_while(is_expiry).count();
        let apart = self.optional.iter().filter(|optional| !optional.is_joined);
        let apart = apart.map(|optional| optional.index).filter(|index| *index >= first);
        for end in apart.chain([self.ends.len()]) {
            if end > start + 1 {
                self.joined.push(start..end);
            }
            start = end + 1;
        }
    }

    /// Returns the index ranges of the buffered commands that a replica must apply atomically, in
    /// order.
    pub fn joined(&self) -> &[Range<usize>] {
        &self.joined
    }

    /// Iterates over the buffered propagated commands, oldest first, yielding each one's database
    /// and RESP encoding.
    pub fn iter(&self) -> impl Iterator<Item = (usize, &[u8])> {
        assert!(self.reference.is_none(), "a command lacks its value");
        let mut start = 0;
        self.ends.iter().map(move |&(db, _, end)| {
            let command = &self.bytes[start..end];
            start = end;
            (db as usize, command)
        })
    }

    /// Iterates over the RESP encoding of the buffered commands like [`PropagatedCommands::iter`],
    /// but yields consecutive commands for the same database as one slice, with that database.
    pub fn runs(&self) -> impl Iterator<Item = (usize, &[u8])> + Clone {
        self.runs_in(0..self.len())
    }

    /// Iterates over the buffered commands whose indexes are in `numbers`. Like
    /// [`PropagatedCommands::runs`], it yields each database with the RESP encoding of its
    /// consecutive commands.
    pub fn runs_in(&self, numbers: Range<usize>) -> impl Iterator<Item = (usize, &[u8])> + Clone {
        let mut start = numbers.start.checked_sub(1).map_or(0, |before| self.ends[before].2);
        self.ends[numbers].chunk_by(|(one, ..), (next, ..)| one == next).map(move |run| {
            let (database, _, end) = run[run.len() - 1];
            let commands = &self.bytes[start..end];
            start = end;
            (database as usize, commands)
        })
    }

    /// Returns the database and the encoding of the only command, if there is exactly one.
    #[inline]
    pub fn only_command(&self) -> Option<(usize, &[u8])> {
        match self.ends[..] {
            [(database, ..)] if self.reference.is_none() => Some((database as usize, &self.bytes)),
            _ => None,
        }
    }

    /// Returns the number of propagated commands in the buffer.
    #[inline]
    pub fn len(&self) -> usize {
        self.ends.len()
    }

    /// Returns the total size of the buffered propagated commands, in bytes.
    #[inline]
    pub fn bytes_len(&self) -> usize {
        self.bytes.len() + self.reference.as_ref().map_or(0, |(_, value)| value.len())
    }

    /// Takes all propagated commands out of the buffer. Does not change whether propagation is
    /// enabled.
    pub fn take(&mut self) -> PropagatedCommands {
        self.copy_reference();
        let empty = PropagatedCommands { enabled: self.enabled, ..PropagatedCommands::default() };
        std::mem::replace(self, empty)
    }

    pub fn note_link(&mut self, database: usize, keys: [&[u8]; 2]) {
        if self.enabled {
            self.links.push(FollowedLink { database, keys: keys.map(Box::from) });
        }
    }

    pub fn links(&self) -> &[FollowedLink] {
        &self.links
    }

    /// Appends the propagated commands of another buffer.
    pub fn append_all(&mut self, later: PropagatedCommands) {
        self.links.extend(later.links);
        let first = self.ends.len();
        self.joined.extend(later.joined.iter().map(|it| first + it.start..first + it.end));
        let moved = |optional: &Optional| Optional { index: first + optional.index, ..*optional };
        self.optional.extend(later.optional.iter().map(moved));
        if self.is_empty() {
            (self.bytes, self.ends) = (later.bytes, later.ends);
            return;
        }
        let start = self.bytes.len();
        self.bytes.extend_from_slice(&later.bytes);
        self.ends.extend(later.ends.iter().map(|&(db, targets, end)| (db, targets, start + end)));
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.ends.is_empty()
    }

    pub fn clear(&mut self) {
        self.reference = None;
        self.bytes.clear();
        self.ends.clear();
        self.joined.clear();
        self.optional.clear();
        self.links.clear();
    }

    /// Frees the unused capacity of the buffer of propagated commands, which an earlier large
    /// command or batch left behind.
    pub fn shrink_to_fit(&mut self) {
        self.bytes.shrink_to_fit();
        self.ends.shrink_to_fit();
        self.joined.shrink_to_fit();
        self.optional.shrink_to_fit();
    }
}

/// Appends an EVAL that runs the encoded `command` and ignores its failure. It declares the key, so
/// that a replica locks nothing else.
fn push_guarded(out: &mut Vec<u8>, command: &[u8]) {
    const SCRIPT: [&[u8]; 3] = [b"EVAL", b"redis.pcall(unpack(ARGV))", b"1"];
    let (count, words) = split_header(command);
    let (name_bytes, name) = split_header(words);
    let (key_bytes, key) = split_header(&name[name_bytes + 2..]);
    push_line(out, b'*', SCRIPT.len() + 1 + count);
    SCRIPT.iter().for_each(|part| push_argument(out, part));
    push_argument(out, &key[..key_bytes]);
    out.extend_from_slice(words);
}

/// Returns the count or length in the first line of `encoded`, and the bytes after that line.
fn split_header(encoded: &[u8]) -> (usize, &[u8]) {
    let line_end = memchr::memchr(b'\r', encoded).expect("the encoding has a header");
    let number = parse_integer(&encoded[1..line_end]).expect("the header is a number");
    (number as usize, &encoded[line_end + 2..])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_optional_commands_are_guarded() {
        let enabled = || PropagatedCommands { enabled: true, ..Default::default() };
        let (mut propagated, mut later, mut expected) = (enabled(), enabled(), enabled());
        propagated.optional(0, &[b"ROLLED", b"BACK"]);
        propagated.truncate(0);
        propagated.command(0, &[b"DEL", b"a"]);
        later.optional(3, &[b"NEW", b"a"]);
        later.command(3, &[b"DEL", b"b"]);
        propagated.append_all(later);
        propagated.guard_optional();
        expected.command(0, &[b"DEL", b"a"]);
        expected.command(3, &[b"EVAL", b"redis.pcall(unpack(ARGV))", b"1", b"a", b"NEW", b"a"]);
        expected.command(3, &[b"DEL", b"b"]);
        assert!(propagated.iter().eq(expected.iter()));
    }

    /// Regression: a value and its optional TTL form one group, in which the TTL is guarded.
    #[test]
    fn a_joined_optional_command_is_guarded_in_its_group() {
        let mut propagated = PropagatedCommands { enabled: true, ..Default::default() };
        propagated.optional(0, &[b"EARLIER", b"a"]);
        propagated.command(0, &[b"OLD", b"b"]);
        propagated.joined_optional(0, &[b"NEW", b"b"]);
        propagated.join_from(1);
        assert_eq!(propagated.joined().first(), Some(&(1..3)));
        assert!(propagated.guarded(1..2).is_none());
        let mut expected = PropagatedCommands { enabled: true, ..Default::default() };
        expected.command(0, &[b"OLD", b"b"]);
        expected.command(0, &[b"EVAL", b"redis.pcall(unpack(ARGV))", b"1", b"b", b"NEW", b"b"]);
        assert!(propagated.guarded(1..3).unwrap().iter().eq(expected.iter()));
    }

    #[test]
    fn commands_are_buffered_in_order_only_when_enabled() {
        let mut propagated = PropagatedCommands::default();
        propagated.command(0, &[b"DEL", b"a"]);
        assert!(propagated.is_empty());
        propagated.enabled = true;
        propagated.command(0, &[b"DEL", b"a"]);
        propagated.command(3, &[b"PING"]);
        let all: Vec<_> = propagated.iter().collect();
        assert_eq!(
            all,
            [(0, &b"*2\r\n$3\r\nDEL\r\n$1\r\na\r\n"[..]), (3, b"*1\r\n$4\r\nPING\r\n")]
        );
        propagated.command(3, &[b"PING"]);
        let runs: Vec<_> = propagated.runs().map(|(db, bytes)| (db, bytes.len())).collect();
        assert_eq!((runs, propagated.len()), (vec![(0, 20), (3, 28)], 3));
    }

    #[test]
    fn a_referenced_value_reads_like_a_copied_one() {
        let enabled = || PropagatedCommands { enabled: true, ..Default::default() };
        let (mut propagated, mut expected) = (enabled(), enabled());
        for database in [0, 0, 3] {
            propagated.set_by_reference(database, b"k", "value".into(), &[b"KEEPTTL"]);
            expected.command(database, &[b"SET", b"k", b"value", b"KEEPTTL"]);
            for buffer in [&mut propagated, &mut expected] {
                buffer.command(0, &[b"DEL", b"a"]);
            }
            for first in 0..expected.len() {
                let pieces = propagated.pieces_in(first..expected.len()).flat_map(|it| it.1);
                assert!(pieces.eq(expected.iter().skip(first).flat_map(|it| it.1)));
            }
        }
        assert!(propagated.take().iter().eq(expected.iter()));
    }

    #[test]
    fn a_group_leaves_out_earlier_expiries_and_optional_commands() {
        let mut propagated = PropagatedCommands { enabled: true, ..Default::default() };
        propagated.command(0, &[b"SET", b"earlier", b"1"]);
        propagated.expiry(0, &[b"DEL", b"expired"]);
        propagated.command(0, &[b"DEL", b"list"]);
        propagated.command(0, &[b"RPUSH", b"list", b"1"]);
        propagated.optional(0, &[b"NEWER"]);
        propagated.command(0, &[b"DEL", b"list"]);
        propagated.command(0, &[b"RPUSH", b"list", b"2"]);
        propagated.join_from(1);
        assert_eq!(propagated.joined(), [2..4, 5..7]);
    }
}
