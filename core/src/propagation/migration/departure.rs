//! The source of a slot migration: commands that create the keys of some slots at the target, while clients go on changing
//! them.
//!
//! A sweep goes through the slots in the order of the hash, and sends each entry as it is then.
//!
//! - A change behind the sweep is sent too, as the effect that the command leaves for replicas.
//! - A change ahead of the sweep is not sent: the sweep will find its result.
//! - A command with keys on both sides (RENAME, SMOVE …) cannot be repeated at the target. So its keys are sent once more, as
//!   they are after the command. From then on they count as sent.
//!
//! Nothing is copied when a migration begins. Memory is needed only for what was swept or changed, and not fetched yet.
//! The sweep adds only about as much as is fetched. Bounding the changes is up to the caller
//! ([`Departure::backlog_bytes`]).

use std::collections::{BTreeMap, BTreeSet, HashSet, VecDeque};

use super::held::Held;
use crate::command_table::{Command, OtherDatabase};
use crate::keyspace::shard::Shard;
use crate::propagation::commands::{Effects, write_command};
use crate::propagation::recreate::{self, restore, select};
use crate::rdb::dump;
use crate::resp::{Batch, Limits, Parser};
use crate::slot::Slot;
use crate::store::{EntryRef, Key, StringValue, Value};

pub struct Departure {
    /// In ascending order.
    slots: Vec<Slot>,
    /// The slot that the sweep stands in, by its place in `slots`, which of its databases, and how far it is in that.
    at: usize,
    database: usize,
    position: u32,
    /// Keys ahead of the sweep that were sent nevertheless, by database.
    early: BTreeMap<usize, HashSet<Box<[u8]>>>,
    /// One for each shard of the target.
    lanes: Vec<Lane>,
    /// Large values that occupy so many bytes are held, and sent in parts.
    held_bytes_min: usize,
    /// The lane that is served first by the next call of [`Departure::next`].
    next_lane: usize,
    /// After this many more bytes have been taken, the sweep continues although changes are waiting.
    sweep_after_bytes: usize,
    /// Scratch space.
    parsed: Batch,
}

#[derive(Default)]
struct Lane {
    queue: VecDeque<Item>,
    bytes: usize,
    /// How many items of the queue are held values.
    held_len: usize,
    /// How many items have left the queue.
    taken_len: usize,
    /// In the last part, and the database that it stands in.
    commands_len: usize,
    database: usize,
}

/// Each part begins in database 0.
enum Item {
    Commands(Vec<u8>),
    Held(usize, Held),
}

/// Commands are gathered in parts of about so many bytes, and so many commands: what the target's shard runs at a time.
const PART_BYTES: usize = 32 << 10;
const PART_COMMANDS: usize = 200;

/// One call of [`Departure::sweep`] stops after about this many bytes, which it checks every few
/// entries.
const SWEEP_BYTES_MAX: usize = 4 * PART_BYTES;
const SWEEP_STRIDE_ENTRIES: usize = 16;

/// The ends of a departure's queues at some moment.
pub struct QueueMark(Vec<usize>);

/// What comes next of what leaves.
#[derive(Debug, PartialEq, Eq)]
pub enum Next {
    /// Commands for this shard of the target.
    Part(usize, Vec<u8>),
    /// Some more of it has been looked at. To be asked again.
    Later,
    /// The target has all there is for now.
    Nothing,
}

impl Departure {
    /// `slots` in ascending order, all of them this shard's. `lanes`: how many shards the target has.
    pub fn new(slots: Vec<Slot>, lanes: usize, held_bytes_min: usize) -> Departure {
        Departure {
            slots,
            at: 0,
            database: 0,
            position: 0,
            early: BTreeMap::new(),
            lanes: (0..lanes).map(|_| Lane::default()).collect(),
            held_bytes_min,
            next_lane: 0,
            sweep_after_bytes: 0,
            parsed: Batch::default(),
        }
    }

    /// Nothing more is sent, whatever changes: the target has everything.
    pub fn end(&mut self) {
        *self = Departure::new(Vec::new(), self.lanes.len(), self.held_bytes_min);
    }

    /// Whether all slots have been gone through. Effects may come as long as somebody writes.
    pub fn is_swept(&self) -> bool {
        self.at == self.slots.len()
    }

    /// Whether there is something to take. How much a held value will be is not known.
    pub fn has_more(&self, lane: usize) -> bool {
        !self.lanes[lane].queue.is_empty()
    }

    /// Commands that wait to be taken, in bytes.
    pub fn waiting_bytes(&self) -> usize {
        self.lanes.iter().map(|lane| lane.bytes).sum()
    }

    /// [`Self::waiting_bytes`] without the one part per lane that may wait to be filled.
    pub fn backlog_bytes(&self) -> usize {
        self.lanes.iter().map(|lane| lane.bytes.saturating_sub(PART_BYTES)).sum()
    }

    pub fn has_slot(&self, slot: Slot) -> bool {
        self.slots.binary_search(&slot).is_ok()
    }

    /// Marks everything that is queued now. `None`: the sweep has more to add.
    pub fn mark(&self) -> Option<QueueMark> {
        let ends = self.lanes.iter().map(|lane| lane.taken_len + lane.queue.len());
        self.is_swept().then(|| QueueMark(ends.collect()))
    }

    /// Whether everything that was queued at the mark has been taken.
    pub fn has_passed(&self, mark: &QueueMark) -> bool {
        self.lanes.iter().zip(&mark.0).all(|(lane, end)| lane.taken_len >= *end)
    }

    /// Takes in the effects of all commands on the shard, before anything is swept that they have changed.
    pub fn follow(&mut self, shard: &Shard, effects: &Effects) {
        if self.slots.is_empty() {
            return;
        }
        // Keys that are to be sent as they are now.
        let mut torn: BTreeSet<(usize, Box<[u8]>)> = BTreeSet::new();
        let mut parsed = std::mem::take(&mut self.parsed);
        for (database, bytes) in effects.iter() {
            parsed.clear();
            let _ = Parser::default().parse(bytes, &Limits::default(), 1, &mut parsed);
            let Ok(command) = Command::of(parsed.args(0, bytes)) else { continue };
            let other = command.other_database().filter(|other| *other != database);
            let (args, own) = (command.args, command.key_positions());
            let moves = command.spec.other_database == OtherDatabase::OfKey;
            let keys = || {
                let own = own.clone().map(|at| (at, if at == 2 { other } else { None }));
                let moved = other.filter(|_| moves).map(|other| (1, Some(other)));
                let places = own.chain(moved);
                places.map(|(at, other)| (other.unwrap_or(database), shard.hasher.key(args.at(at))))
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
                let lane = self.lane_of(first.slot);
                lane.add(database, |commands| commands.extend_from_slice(bytes));
            }
        }
        self.parsed = parsed;
        for (database, key) in torn {
            let key = shard.hasher.key(&key);
            if !self.has_sent(database, &key) {
                self.early.entry(database).or_default().insert(key.bytes.into());
            }
            self.send_as_it_is(shard, database, &key);
        }
    }

    /// Effects that [`Departure::follow`] was told of have been rolled back: the key is sent again as it is now.
    pub fn take_back(&mut self, shard: &Shard, database: usize, key: &[u8]) {
        let key = shard.hasher.key(key);
        if self.has_sent(database, &key) {
            self.send_as_it_is(shard, database, &key);
        }
    }

    fn send_as_it_is(&mut self, shard: &Shard, database: usize, key: &Key<'_>) {
        match shard.databases[database].get(key) {
            Some(entry) => self.send(key.slot, database, entry),
            None => self.command(key.slot, database, &[b"DEL", key.bytes]),
        }
    }

    /// Continues through the slots, until about `entries_max` entries or [`SWEEP_BYTES_MAX`] were
    /// queued.
    pub fn sweep(&mut self, shard: &Shard, entries_max: usize) {
        let (mut sent, mut queued_bytes) = (0, 0);
        let bytes_before = self.waiting_bytes();
        // Of a slot that another core has, the next time.
        while let Some(&slot) = self.slots.get(self.at)
            && sent < entries_max
            && queued_bytes < SWEEP_BYTES_MAX
            && shard.hold().try_take(slot.block())
        {
            let (database, from) = (self.database, self.position);
            let next = shard.databases[database].scan_slot(
                slot,
                from,
                (entries_max - sent).min(SWEEP_STRIDE_ENTRIES),
                |position, entry| {
                    // A table that has become smaller since begins with some that were seen.
                    let early = self.early.get_mut(&database);
                    let was_early = early.is_some_and(|early| early.remove(entry.key()));
                    if position >= from && !was_early {
                        self.send(slot, database, entry);
                    }
                    sent += 1;
                },
            );
            self.position = next.unwrap_or(0);
            if next.is_none() {
                self.database = (database + 1) % shard.databases.len();
                self.at += usize::from(self.database == 0);
            }
            queued_bytes = self.waiting_bytes() - bytes_before;
        }
        // Under continuous writes, the sweep and the changes each get about half of the link.
        self.sweep_after_bytes = (2 * queued_bytes).max(PART_BYTES);
        if self.is_swept() {
            self.early.clear();
        }
    }

    /// What to send next. Goes on through some `entries_max` entries where that is not enough to be worth sending.
    pub fn next(&mut self, shard: &Shard, entries_max: usize) -> Next {
        let is_swept = self.is_swept();
        // A held value has an unknown size, and the sweep's output would pile up behind it.
        let is_sweep_due = !is_swept
            && self.sweep_after_bytes == 0
            && self.lanes.iter().all(|lane| lane.held_len == 0);
        let is_due = |lane: &Lane| match lane.queue.front() {
            Some(Item::Held(..)) => true,
            Some(Item::Commands(part)) => {
                is_swept || lane.queue.len() > 1 || part.len() >= PART_BYTES
            }
            None => false,
        };
        // Round robin, so that writes to one lane do not starve the others.
        let mut lanes = (self.next_lane..self.lanes.len()).chain(0..self.next_lane);
        match lanes.find(|lane| is_due(&self.lanes[*lane])).filter(|_| !is_sweep_due) {
            Some(lane) => {
                self.next_lane = (lane + 1) % self.lanes.len();
                let commands = self.take(lane, PART_BYTES).expect("there is something");
                self.sweep_after_bytes = self.sweep_after_bytes.saturating_sub(commands.len());
                if commands.is_empty() { Next::Later } else { Next::Part(lane, commands) }
            }
            None if is_swept => Next::Nothing,
            None => {
                self.sweep(shard, entries_max);
                Next::Later
            }
        }
    }

    /// The next commands for a shard of the target, in order; of a large value about `bytes_max` bytes. `None`: there are none
    /// for now.
    pub fn take(&mut self, lane: usize, bytes_max: usize) -> Option<Vec<u8>> {
        let lane = &mut self.lanes[lane];
        match lane.queue.front_mut()? {
            Item::Held(database, held) => {
                let mut commands = Vec::new();
                select(&mut commands, 0, *database);
                let selected_len = commands.len();
                let is_last = held.write_some(&mut commands, bytes_max);
                if commands.len() == selected_len {
                    commands.clear();
                }
                if is_last {
                    lane.queue.pop_front();
                    lane.held_len -= 1;
                    lane.taken_len += 1;
                }
                Some(commands)
            }
            Item::Commands(_) => {
                let Some(Item::Commands(commands)) = lane.queue.pop_front() else {
                    unreachable!("just seen")
                };
                lane.bytes -= commands.len();
                lane.taken_len += 1;
                Some(commands)
            }
        }
    }

    /// Whether the target has the key, or knows that it is not there.
    fn has_sent(&self, database: usize, key: &Key<'_>) -> bool {
        let Ok(place) = self.slots.binary_search(&key.slot) else { return false };
        (place, database, key.position()) < (self.at, self.database, self.position)
            || self.early.get(&database).is_some_and(|early| early.contains(key.bytes))
    }

    fn lane_of(&mut self, slot: Slot) -> &mut Lane {
        let lanes = self.lanes.len();
        &mut self.lanes[slot.shard(lanes)]
    }

    fn command(&mut self, slot: Slot, database: usize, parts: &[&[u8]]) {
        let lane = self.lane_of(slot);
        lane.add(database, |commands| write_command(commands, parts.iter().copied()));
    }

    /// An entry as it is now, whatever the target has under its key.
    fn send(&mut self, slot: Slot, database: usize, entry: EntryRef<'_>) {
        if let Some(held) = Held::of(&entry, self.held_bytes_min) {
            let lane = self.lane_of(slot);
            lane.push(Item::Held(database, held));
            lane.held_len += 1;
            return;
        }
        let (key, mut digits) = (entry.key(), itoa::Buffer::new());
        let expire_at = entry.expire_at();
        let time = digits.format(expire_at.unwrap_or(0)).as_bytes();
        match entry.value() {
            Value::String(value) => {
                let mut digits = itoa::Buffer::new();
                let value = match value {
                    StringValue::Bytes(bytes) => bytes,
                    StringValue::Integer(number) => digits.format(number).as_bytes(),
                };
                let parts = [&b"SET"[..], key, value, b"PXAT", time];
                let count = if expire_at.is_some() { 5 } else { 3 };
                self.command(slot, database, &parts[..count]);
            }
            _ => {
                let payload = dump::dump(&entry, recreate::FORMAT);
                self.command(slot, database, &restore(key, time, &payload));
            }
        }
    }
}

impl Lane {
    fn push(&mut self, item: Item) {
        /// Parts in a shorter queue are about to be sent, and not worth a copy.
        const SHORT_QUEUE_LEN: usize = 4;
        // The limits count bytes of commands, so a long queue must not occupy much more. A part of
        // short commands uses a tenth of its buffer, which `shrink_to_fit` may leave in place.
        if self.queue.len() >= SHORT_QUEUE_LEN
            && let Some(Item::Commands(last)) = self.queue.back_mut()
            && last.capacity() > last.len() + last.len() / 8
        {
            *last = last.as_slice().into();
        }
        self.queue.push_back(item);
    }

    /// Adds a command, which runs in `database`.
    fn add(&mut self, database: usize, write: impl FnOnce(&mut Vec<u8>)) {
        let has_room = self.commands_len < PART_COMMANDS
            && matches!(self.queue.back(), Some(Item::Commands(last)) if last.len() < PART_BYTES);
        if !has_room {
            // The allocator hands buffers of one size from one part to the next; those that grow take fresh memory.
            self.push(Item::Commands(Vec::with_capacity(2 * PART_BYTES)));
            (self.commands_len, self.database) = (0, 0);
        }
        self.commands_len += 1;
        let Some(Item::Commands(last)) = self.queue.back_mut() else { unreachable!("just made") };
        let before = last.len();
        select(last, std::mem::replace(&mut self.database, database), database);
        write(last);
        self.bytes += last.len() - before;
    }
}
