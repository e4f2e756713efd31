//! The source side of a slot migration: produces the commands that recreate the slots' keys on the
//! target, while clients continue to modify them.
//!
//! A sweep walks the slots in hash order and sends the current state of each entry.
//!
//! - A write to a key that was already swept is forwarded as its propagated command.
//! - A write to a key that is not swept yet is not sent, because the sweep will see its result.
//! - A command with keys on both sides of the sweep (RENAME, SMOVE …) cannot be replayed on the
//!   target. Its keys are sent as they are after the command, and count as sent from then on.
//!   This includes the linked keys that the command has used.
//!
//! Nothing is copied when a migration starts. Memory is needed only for commands that are queued
//! but not taken yet. The sweep queues only about as much as is taken. The caller must bound the
//! forwarded writes ([`SlotExporter::backlog_bytes`]).

use std::collections::{BTreeMap, BTreeSet, HashSet, VecDeque};

use ringfort_core::keyspace::view::Keyspace;
use ringfort_core::propagation::commands::{FollowedLink, PropagatedCommands};
use ringfort_core::propagation::recreate::{self, restore, select};
use ringfort_resp::encode::write_command;
use ringfort_resp::slot::Slot;
use ringfort_resp::{Batch, Limits, Parser};
use ringfort_store::rdb::dump;
use ringfort_store::{EntryRef, Key, OwnedEntry, Value};

use super::large_value::LargeValueExport;
use super::target_reads::TargetReads;
use crate::table::{Command, OtherDatabase};

#[derive(Default)]
pub struct SlotExporter {
    /// The slots to migrate, in ascending order.
    slots: Vec<Slot>,
    /// The slot whose keys a slot migration is currently scanning and sending, as an index into
    /// `slots`. `database` and `position` give its progress within that slot.
    at: usize,
    database: usize,
    position: u32,
    /// Keys that a slot migration sent to the target before its scan reached them, by database.
    early: BTreeMap<usize, HashSet<Box<[u8]>>>,
    /// The commands that a slot migration has yet to send, in one queue for each worker of the
    /// target node.
    queues: Vec<TargetQueue>,
    /// A slot migration queues values of at least this many bytes by reference, and sends them in
    /// parts.
    held_bytes_min: usize,
    /// The index of the slot migration's output queue that the next call of [`SlotExporter::next`]
    /// checks first.
    next_queue: usize,
    /// After this many more bytes have been taken for sending, the slot migration continues its
    /// scan of the keys even if forwarded writes are waiting.
    sweep_after_bytes: usize,
    target_reads: TargetReads,
    /// The sweep continues until it has made up for these bytes, which forwarded writes cost the target.
    owed_bytes: usize,
    /// Scratch space for parsing propagated commands.
    parsed: Batch,
}

#[derive(Default)]
struct TargetQueue {
    queue: VecDeque<QueuedPart>,
    bytes: usize,
    /// The number of forwarded writes in `queue`.
    writes: usize,
    /// The number of large values (`QueuedPart::Held`) in a slot migration's output queue.
    held_len: usize,
    /// The number of items taken so far from a slot migration's output queue.
    taken_len: usize,
    /// The number of commands in the last batch of a slot migration's output queue. `database` is
    /// the one selected at its end.
    commands_len: usize,
    database: usize,
    /// Cold entries that have yet to be queued. Within one step of the sweep, the order of keys does
    /// not matter, so they need not split the batches of the others.
    cold: ColdBatch,
}

/// Copies of cold entries, whose values the caller must read.
#[derive(Debug, Default)]
pub struct ColdBatch {
    /// With their databases.
    pub entries: Vec<(usize, OwnedEntry)>,
    /// The size of their records.
    bytes: usize,
}

impl ColdBatch {
    /// Returns the commands that recreate the entries, which must have their values by now.
    pub fn commands(&self) -> Vec<u8> {
        let mut commands = Vec::with_capacity(self.bytes);
        let mut selected = 0;
        for (database, entry) in &self.entries {
            select(&mut commands, std::mem::replace(&mut selected, *database), *database);
            write_recreation(&mut commands, entry.get());
        }
        commands
    }
}

/// An item in a slot migration's output queue: a batch of commands, a large value with its
/// database, or cold entries. Each item starts in database 0.
enum QueuedPart {
    Commands {
        bytes: Vec<u8>,
        /// The number of forwarded writes among them.
        writes: usize,
    },
    Held(usize, LargeValueExport),
    Cold(ColdBatch),
}

/// A slot migration batches commands into parts of about this many bytes and at most
/// `PART_COMMANDS` commands. A worker of the target node runs one part at a time.
const PART_BYTES: usize = 32 << 10;
const PART_COMMANDS: usize = 200;

/// One step of a slot migration's scan ([`SlotExporter::sweep`]) stops after queueing about this
/// many bytes, which it checks every few entries.
const SWEEP_BYTES_MAX: usize = 4 * PART_BYTES;
const SWEEP_STRIDE_ENTRIES: usize = 16;

/// The values of a [`ColdBatch`] are read in parallel, but only one batch at a time. So it takes a
/// whole step of the sweep.
const COLD_BATCH_BYTES: usize = SWEEP_BYTES_MAX;

/// The sweep is owed at most this much, and only makes up for it while less than this is queued.
const OWED_BYTES_MAX: usize = 1 << 20;

/// The end position of each output queue of a slot migration ([`SlotExporter`]) at one point in
/// time. It tells later whether everything queued until then has been taken.
pub struct QueuePositions(Vec<usize>);

/// The result of one step of a slot migration's source ([`SlotExporter::next`]): commands to send,
/// nothing yet, or nothing left.
#[derive(Debug)]
pub enum ExportStep {
    /// Slot migration commands to send to the target node's worker with this index.
    Part(usize, Vec<u8>),
    /// Like `Part`, once the values have been read. No later part may overtake it.
    Cold(usize, ColdBatch),
    /// The slot migration made progress, but nothing is ready to send. Call again.
    Later,
    /// The slot migration has scanned all keys and has nothing to send until the next write.
    Nothing,
}

impl SlotExporter {
    /// Creates the source's state for a migration of the hash slots `slots`, which must be in
    /// ascending order and owned by this worker. `queues` is the target node's number of workers,
    /// which get one output queue each. Values of at least `held_bytes_min` bytes are sent in
    /// parts.
    pub fn new(slots: Vec<Slot>, queues: usize, held_bytes_min: usize) -> SlotExporter {
        let queues = (0..queues).map(|_| TargetQueue::default()).collect();
        SlotExporter { slots, queues, held_bytes_min, ..SlotExporter::default() }
    }

    /// Ends a slot migration on the source: stops sending, and ignores later writes. Call it once
    /// the target has all the data.
    pub fn end(&mut self) {
        *self = SlotExporter::new(Vec::new(), self.queues.len(), self.held_bytes_min);
    }

    /// Whether the slot migration has scanned all keys of its slots. Writes may still add commands
    /// to its output queues.
    pub fn is_swept(&self) -> bool {
        self.at == self.slots.len()
    }

    /// Whether a slot migration has anything queued for the target node's worker `queue`. Byte
    /// counts cannot answer this, because a queued large value has no known size.
    pub fn has_more(&self, queue: usize) -> bool {
        !self.queues[queue].queue.is_empty()
    }

    /// Returns the total size of the commands that a slot migration has queued for the target, in
    /// bytes.
    pub fn waiting_bytes(&self) -> usize {
        self.queues.iter().map(|queue| queue.bytes).sum()
    }

    /// Returns the bytes that a slot migration has queued for the target, like
    /// [`Self::waiting_bytes`], but excludes one batch per queue, which may be waiting to fill up.
    pub fn backlog_bytes(&self) -> usize {
        self.queues.iter().map(|queue| queue.bytes.saturating_sub(PART_BYTES)).sum()
    }

    /// Like [`Self::backlog_bytes`], plus what the target will read from its tier for those commands.
    pub fn backlog_cost(&self) -> usize {
        let writes = self.queues.iter().map(|queue| queue.writes.saturating_sub(PART_COMMANDS));
        self.backlog_bytes() + self.target_reads.bytes_for(writes.sum())
    }

    /// Notes that a part has made the target read `bytes` from its tier.
    pub fn note_target_read(&mut self, bytes: usize) {
        self.target_reads.note_read(bytes);
    }

    pub fn has_slot(&self, slot: Slot) -> bool {
        self.slots.binary_search(&slot).is_ok()
    }

    /// Returns the current end positions of a slot migration's output queues, or `None` if it has
    /// not scanned all keys yet.
    pub fn end_positions(&self) -> Option<QueuePositions> {
        let ends = self.queues.iter().map(|queue| queue.taken_len + queue.queue.len());
        self.is_swept().then(|| QueuePositions(ends.collect()))
    }

    /// Whether everything that a slot migration had queued before `positions` has been taken for
    /// sending.
    pub fn has_passed(&self, positions: &QueuePositions) -> bool {
        self.queues.iter().zip(&positions.0).all(|(queue, end)| queue.taken_len >= *end)
    }

    /// Queues for a slot migration's target those `propagated` commands that modify keys already
    /// sent. If a command has both sent and unsent keys, the current state of its keys is queued
    /// instead. The caller must pass all writes to these slots before the migration's scan can
    /// reach the keys they modified.
    pub fn follow(&mut self, keyspace: &Keyspace, propagated: &PropagatedCommands) {
        if self.slots.is_empty() {
            return;
        }
        // Keys whose commands cannot be replayed, so their current state is sent instead.
        let mut torn: BTreeSet<(usize, Box<[u8]>)> = BTreeSet::new();
        let mut parsed = std::mem::take(&mut self.parsed);
        for (database, bytes) in propagated.iter() {
            parsed.clear();
            let _ = Parser::default().parse(bytes, &Limits::NONE, 1, &mut parsed);
            let Ok(command) = Command::of(parsed.args(0, bytes)) else { continue };
            let other = command.other_database().filter(|other| *other != database);
            let (args, own) = (command.args, command.key_positions());
            let moves = command.spec.other_database == OtherDatabase::OfKey;
            let keys = || {
                let own = own.clone().map(|at| (at, if at == 2 { other } else { None }));
                let moved = other.filter(|_| moves).map(|other| (1, Some(other)));
                let places = own.chain(moved);
                places.map(|(at, other)| {
                    (other.unwrap_or(database), keyspace.hasher.key(args.at(at)))
                })
            };
            let Some((_, first)) = keys().next().filter(|(_, key)| self.has_slot(key.slot)) else {
                continue;
            };
            let (mut sent, mut missing, mut is_torn) = (false, false, false);
            for (database, key) in keys() {
                is_torn |= !torn.is_empty() && torn.contains(&(database, key.bytes.into()));
                if self.has_sent(database, &key) { sent = true } else { missing = true }
            }
            if is_torn || sent && missing {
                torn.extend(keys().map(|(database, key)| (database, key.bytes.into())));
            } else if sent {
                self.queue_of(first.slot).forward(database, bytes);
            }
        }
        self.parsed = parsed;
        self.tear_links(keyspace, propagated, &mut torn);
        for (database, key) in torn {
            let key = keyspace.hasher.key(&key);
            if !self.has_sent(database, &key) {
                self.early.entry(database).or_default().insert(key.bytes.into());
            }
            self.send_current_state(keyspace, database, &key);
            self.queue_of(key.slot).push_cold();
        }
    }

    /// Adds both keys of a link to `torn` if the target cannot have followed it as this node has.
    fn tear_links(
        &self,
        keyspace: &Keyspace,
        propagated: &PropagatedCommands,
        torn: &mut BTreeSet<(usize, Box<[u8]>)>,
    ) {
        loop {
            let len_before = torn.len();
            for FollowedLink { database, keys } in propagated.links() {
                let hashed = keys.each_ref().map(|name| keyspace.hasher.key(name));
                if !self.has_slot(hashed[0].slot) {
                    continue;
                }
                let are_sent = hashed.map(|key| self.has_sent(*database, &key));
                let both = keys.clone().map(|name| (*database, name));
                if are_sent[0] != are_sent[1] || both.iter().any(|key| torn.contains(key)) {
                    torn.extend(both);
                }
            }
            // A key that has just become torn may have an earlier link.
            if torn.len() == len_before {
                return;
            }
        }
    }

    fn send_current_state(&mut self, keyspace: &Keyspace, database: usize, key: &Key<'_>) {
        match keyspace.databases[database].get(key) {
            Some(entry) => self.send(key.slot, database, entry),
            None => self.command(key.slot, database, &[b"DEL", key.bytes]),
        }
    }

    /// Continues a slot migration's scan of the keys, until about `entries_max` entries or
    /// [`SWEEP_BYTES_MAX`] bytes are queued for the target.
    pub fn sweep(&mut self, keyspace: &Keyspace, entries_max: usize) {
        let (mut sent, mut queued_bytes) = (0, 0);
        let bytes_before = self.waiting_bytes();
        // If another worker has locked the slot's stripe, retry in the next call.
        while let Some(&slot) = self.slots.get(self.at)
            && sent < entries_max
            && queued_bytes < SWEEP_BYTES_MAX
            && keyspace.lock_set().try_lock_in_background(slot.stripe())
        {
            let (database, from) = (self.database, self.position);
            let limit = (entries_max - sent).min(SWEEP_STRIDE_ENTRIES);
            let next =
                keyspace.databases[database].scan_slot(slot, from, limit, |position, entry| {
                    // If the table has shrunk, the scan repeats some entries before `from`.
                    let early = self.early.get_mut(&database);
                    let was_early = early.is_some_and(|early| early.remove(entry.key()));
                    if position >= from && !was_early {
                        self.send(slot, database, entry);
                    }
                    sent += 1;
                });
            self.position = next.unwrap_or(0);
            if next.is_none() {
                self.database = (database + 1) % keyspace.databases.len();
                self.at += usize::from(self.database == 0);
            }
            queued_bytes = self.waiting_bytes() - bytes_before;
        }
        self.queues.iter_mut().for_each(TargetQueue::push_cold);
        // Under continuous writes, the sweep and the changes each get about half of the link.
        self.sweep_after_bytes = (2 * queued_bytes).max(PART_BYTES);
        self.owed_bytes = self.owed_bytes.saturating_sub(self.sweep_after_bytes);
        if self.is_swept() {
            self.early.clear();
        }
    }

    /// Returns the next batch of commands that a slot migration must send. If none is ready, or the
    /// scan of the keys is due, scans about `entries_max` entries instead.
    pub fn next(&mut self, keyspace: &Keyspace, entries_max: usize) -> ExportStep {
        let is_swept = self.is_swept();
        let is_owed = self.owed_bytes > 0 && self.waiting_bytes() < OWED_BYTES_MAX;
        // A queued large value has an unknown size, and the sweep's output would pile up behind it.
        let is_sweep_due = !is_swept
            && (self.sweep_after_bytes == 0 || is_owed)
            && self.queues.iter().all(|queue| queue.held_len == 0);
        let is_due = |queue: &TargetQueue| match queue.queue.front() {
            Some(QueuedPart::Held(..) | QueuedPart::Cold(_)) => true,
            Some(QueuedPart::Commands { bytes: part, .. }) => {
                is_swept || queue.queue.len() > 1 || part.len() >= PART_BYTES
            }
            None => false,
        };
        // Round robin, so that writes to one channel do not starve the others.
        let mut queues = (self.next_queue..self.queues.len()).chain(0..self.next_queue);
        match queues.find(|queue| is_due(&self.queues[*queue])).filter(|_| !is_sweep_due) {
            Some(queue) => {
                self.next_queue = (queue + 1) % self.queues.len();
                if let Some(batch) = self.queues[queue].take_cold() {
                    self.sweep_after_bytes = self.sweep_after_bytes.saturating_sub(batch.bytes);
                    return ExportStep::Cold(queue, batch);
                }
                let commands = self.take(queue, PART_BYTES).expect("the queue is not empty");
                self.sweep_after_bytes = self.sweep_after_bytes.saturating_sub(commands.len());
                if commands.is_empty() {
                    ExportStep::Later
                } else {
                    ExportStep::Part(queue, commands)
                }
            }
            None if is_swept => ExportStep::Nothing,
            None => {
                self.sweep(keyspace, entries_max);
                ExportStep::Later
            }
        }
    }

    /// Takes a slot migration's next commands for the target node's worker `queue`, in order. A
    /// large value yields about `bytes_max` bytes per call. Returns `None` if the queue is empty,
    /// or begins with cold entries.
    pub fn take(&mut self, queue: usize, bytes_max: usize) -> Option<Vec<u8>> {
        let queue = &mut self.queues[queue];
        match queue.queue.front_mut()? {
            QueuedPart::Cold(_) => None,
            QueuedPart::Held(database, held) => {
                let mut commands = Vec::new();
                select(&mut commands, 0, *database);
                let selected_len = commands.len();
                let is_last = held.write_some(&mut commands, bytes_max);
                if commands.len() == selected_len {
                    commands.clear();
                }
                if is_last {
                    queue.queue.pop_front();
                    queue.held_len -= 1;
                    queue.taken_len += 1;
                }
                Some(commands)
            }
            QueuedPart::Commands { .. } => {
                let Some(QueuedPart::Commands { bytes: commands, writes }) =
                    queue.queue.pop_front()
                else {
                    unreachable!("just seen")
                };
                queue.bytes -= commands.len();
                queue.writes -= writes;
                queue.taken_len += 1;
                self.target_reads.note_sent(writes);
                let owed_bytes = self.owed_bytes + self.target_reads.bytes_for(writes);
                self.owed_bytes = owed_bytes.min(OWED_BYTES_MAX);
                Some(commands)
            }
        }
    }

    /// Whether the key's state, present or absent, has already been queued for the slot migration's
    /// target.
    fn has_sent(&self, database: usize, key: &Key<'_>) -> bool {
        let Ok(place) = self.slots.binary_search(&key.slot) else { return false };
        (place, database, key.position()) < (self.at, self.database, self.position)
            || self.early.get(&database).is_some_and(|early| early.contains(key.bytes))
    }

    fn queue_of(&mut self, slot: Slot) -> &mut TargetQueue {
        let queues = self.queues.len();
        &mut self.queues[slot.worker(queues)]
    }

    fn command(&mut self, slot: Slot, database: usize, parts: &[&[u8]]) {
        let queue = self.queue_of(slot);
        queue.add(database, |commands| write_command(commands, parts.iter().copied()));
    }

    /// Queues commands for a slot migration's target that recreate the key `entry` in its current
    /// state, replacing any value there. A large value is queued by reference, to be sent in parts.
    fn send(&mut self, slot: Slot, database: usize, entry: EntryRef<'_>) {
        if let Some(record) = entry.record_id() {
            let queue = self.queue_of(slot);
            queue.cold.entries.push((database, entry.copy_as(entry.key())));
            queue.cold.bytes += record.bytes();
            queue.bytes += record.bytes();
            if queue.cold.bytes >= COLD_BATCH_BYTES {
                queue.push_cold();
            }
            return;
        }
        if let Some(held) = LargeValueExport::of(&entry, self.held_bytes_min) {
            let queue = self.queue_of(slot);
            queue.push(QueuedPart::Held(database, held));
            queue.held_len += 1;
            return;
        }
        self.queue_of(slot).add(database, |commands| write_recreation(commands, entry));
    }
}

/// Appends a command that gives the key of `entry` its value and expiry time.
fn write_recreation(out: &mut Vec<u8>, entry: EntryRef<'_>) {
    let (key, mut digits) = (entry.key(), itoa::Buffer::new());
    let expire_at = entry.expire_at();
    let time = digits.format(expire_at.unwrap_or(0)).as_bytes();
    match entry.value() {
        Value::String(value) => {
            let count = if expire_at.is_some() { 5 } else { 3 };
            value.with_bytes(|value| {
                let words = [&b"SET"[..], key, value, b"PXAT", time];
                write_command(out, words[..count].iter().copied());
            });
        }
        _ => {
            let payload = dump::dump(&entry, recreate::FORMAT);
            write_command(out, restore(key, time, &payload).into_iter());
        }
    }
}

impl TargetQueue {
    fn push_cold(&mut self) {
        if !self.cold.entries.is_empty() {
            let batch = std::mem::take(&mut self.cold);
            self.push(QueuedPart::Cold(batch));
        }
    }

    /// Takes the first item if it consists of cold entries.
    fn take_cold(&mut self) -> Option<ColdBatch> {
        let QueuedPart::Cold(batch) = self.queue.front_mut()? else { return None };
        let batch = std::mem::take(batch);
        self.queue.pop_front();
        self.bytes -= batch.bytes;
        self.taken_len += 1;
        Some(batch)
    }

    fn push(&mut self, item: QueuedPart) {
        /// In a slot migration's output queue with fewer items than this, the batches are about to
        /// be sent, so compacting them is not worth a copy.
        const SHORT_QUEUE_LEN: usize = 4;
        // The limits count bytes of commands, so a long queue must not occupy much more. A part of
        // short commands uses a tenth of its buffer, which `shrink_to_fit` may leave in place.
        if self.queue.len() >= SHORT_QUEUE_LEN
            && let Some(QueuedPart::Commands { bytes: last, .. }) = self.queue.back_mut()
            && last.capacity() > last.len() + last.len() / 8
        {
            *last = last.as_slice().into();
        }
        self.queue.push_back(item);
    }

    fn forward(&mut self, database: usize, command: &[u8]) {
        self.add(database, |commands| commands.extend_from_slice(command));
        if let Some(QueuedPart::Commands { writes, .. }) = self.queue.back_mut() {
            *writes += 1;
            self.writes += 1;
        }
    }

    /// Appends the command that `write` encodes to the last batch of a slot migration's output
    /// queue, or to a new batch if that one is full. Adds a SELECT of `database` first if needed.
    fn add(&mut self, database: usize, write: impl FnOnce(&mut Vec<u8>)) {
        let has_room = self.commands_len < PART_COMMANDS
            && matches!(self.queue.back(), Some(QueuedPart::Commands { bytes: last, .. }) if last.len() < PART_BYTES);
        if !has_room {
            // The allocator reuses buffers of a fixed size between parts. Growing buffers would
            // need fresh memory.
            self.push(QueuedPart::Commands {
                bytes: Vec::with_capacity(2 * PART_BYTES),
                writes: 0,
            });
            (self.commands_len, self.database) = (0, 0);
        }
        self.commands_len += 1;
        let Some(QueuedPart::Commands { bytes: last, .. }) = self.queue.back_mut() else {
            unreachable!("just made")
        };
        let before = last.len();
        select(last, std::mem::replace(&mut self.database, database), database);
        write(last);
        self.bytes += last.len() - before;
    }
}
